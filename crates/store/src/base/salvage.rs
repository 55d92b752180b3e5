//! What is left of a shard whose damage cannot be repaired, as rows that can be read and changed (ADR-0042).
//!
//! A block that cannot be read is a *hole* in its run. It may have had a change of any key in its range. But most of
//! those keys are not affected: a newer run has them, or the filter of the run says that it had no such key. The others
//! are *doubtful*. If an older run has a doubtful row, we show that, and leave it to the state machine.
//!
//! # Caveats
//! - The damaged sections and all changes are in memory. Nothing is written before [`Store::stage_salvage`].
//! - Only damage that was found before counts. Reads fail at any other.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

use super::damage::joined;
use super::run::Run;
use super::{KeyRange, Row, StoredShard, filter};
use crate::delta::Layer;
use crate::meta::digest;
use crate::stack::{self, BaseAccess as _};
use crate::working_set::DISCARDED;
use crate::{Error, ReadView, RowVisitor, ShardMeta, SnapshotReader, StagedSnapshot, Store};

/// A salvage fails if its rows take more memory than this.
const MEMORY_BYTES_MAX: usize = 2 << 30;

/// See the documentation of the module.
pub struct ShardSalvage {
    /// The working set over the sections that have no damage.
    intact: ReadView,
    /// What is left of the damaged sections. It lies below the working set.
    remains: Layer,
    changes: Layer,
    digest: u64,
    holes: Vec<(KeyRange, Arc<Run>)>,
    /// The ranges of the holes, without what other replicas have filled. They ascend and do not overlap.
    gaps: Vec<KeyRange>,
    /// Keys in the gaps whose last change is known.
    certain: BTreeSet<Vec<u8>>,
}

impl ShardSalvage {
    /// Reads the damaged sections of `view`.
    ///
    /// # Errors
    /// If they do not fit into memory.
    pub fn of(view: &ReadView) -> Result<Self, Error> {
        let stored = view.stored();
        let sections = stored.sections.iter().filter(|section| !section.is_damaged()).cloned().collect();
        let intact = Arc::new(StoredShard { meta: stored.meta.clone(), sections });
        let mut this = Self {
            intact: ReadView::new(view.shard(), view.meta().clone(), view.layers.clone(), intact),
            remains: Layer::default(),
            changes: Layer::default(),
            digest: view.meta().digest,
            holes: Vec::new(),
            gaps: stored.gaps(),
            certain: BTreeSet::new(),
        };

        for run in
            stored.sections.iter().filter(|section| section.is_damaged()).flat_map(|section| &section.runs)
        {
            this.read_run(run);
            this.check_memory()?;
        }
        // A failing disk may have lost more between our two readings.
        this.gaps = joined(this.holes.iter().map(|(keys, _)| keys.clone()).collect());

        // This also changes the digest, so that these rows never pass for the ones before the damage.
        this.delete(DISCARDED);
        Ok(this)
    }

    /// Adds the rows of a run, after those of all older ones.
    fn read_run(&mut self, run: &Arc<Run>) {
        let mut key = Vec::new();
        run.walk(&mut |found| {
            match found {
                Ok(leaf) => {
                    for row in 0..leaf.rows() {
                        leaf.copy_key(row, &mut key);
                        match leaf.value(row) {
                            Some(value) => self.remains.put(&key, value),
                            None => self.remains.delete(&key, || true),
                        }
                        if is_within(&self.gaps, &key) {
                            self.certain.insert(key.clone());
                        }
                    }
                }
                Err(keys) => {
                    self.certain.retain(|key| !keys.contains(key) || !may_have(run, key));
                    self.holes.push((keys, Arc::clone(run)));
                }
            }
            true
        });
    }

    /// Returns the ranges of keys that contain all doubtful rows, in ascending order.
    #[must_use]
    pub fn gaps(&self) -> &[KeyRange] {
        &self.gaps
    }

    /// Returns whether the last change of this row may be lost.
    #[must_use]
    pub fn is_doubtful(&self, key: &[u8]) -> bool {
        let is_known = || self.certain.contains(key) || stack::find(self.intact.layers(), key).is_some();
        let may_be_in = |(keys, run): &(KeyRange, Arc<Run>)| {
            is_within(std::slice::from_ref(keys), key) && may_have(run, key)
        };
        is_within(&self.gaps, key) && !is_known() && self.holes.iter().any(may_be_in)
    }

    /// Returns the first rows of `keys` that are not doubtful, and the key before which they are complete.
    ///
    /// # Errors
    /// As [`ShardSalvage::get`].
    pub fn certain_rows(&self, keys: &KeyRange, bytes_max: usize) -> Result<(Vec<Row>, Vec<u8>), Error> {
        let mut rows = Vec::new();
        let mut bytes = 0;
        let mut until = keys.end.clone();
        self.scan(&keys.start, Some(&keys.end), &mut |key, value| {
            if bytes >= bytes_max {
                until = key.to_vec();
                return false;
            }
            if !self.is_doubtful(key) {
                rows.push((key.to_vec(), value.to_vec()));
                bytes += key.len() + value.len();
            }
            true
        })?;
        Ok((rows, until))
    }

    /// Takes the [`ShardSalvage::certain_rows`] of `keys` from another replica with the same state, which has
    /// `their_gaps`.
    ///
    /// # Errors
    /// As [`ShardSalvage::get`].
    pub fn fill(&mut self, keys: &KeyRange, rows: Vec<Row>, their_gaps: &[KeyRange]) -> Result<(), Error> {
        // Outside of its gaps, the other replica also knows which rows do not exist.
        let complete = without(vec![keys.clone()], their_gaps);
        let mut own = Vec::new();
        for keys in &complete {
            self.scan(&keys.start, Some(&keys.end), &mut |key, _| {
                own.push(key.to_vec());
                true
            })?;
        }
        for key in own {
            self.delete(&key);
        }

        for (key, value) in rows {
            self.put(&key, &value);
            self.certain.insert(key);
        }
        self.gaps = without(std::mem::take(&mut self.gaps), &complete);
        Ok(())
    }

    /// Returns the value of `key`.
    ///
    /// # Errors
    /// `Corrupt` at new damage, `Internal` if the changes take too much memory.
    pub fn get(&self, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>, Error> {
        self.check_memory()?;
        stack::get(self.layers(), &self.intact, key)
    }

    /// Visits the rows with `from <= key < to` in key order, until `visit` returns false.
    ///
    /// # Errors
    /// As [`ShardSalvage::get`].
    pub fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: &mut RowVisitor<'_>) -> Result<(), Error> {
        self.check_memory()?;
        stack::scan(|| self.layers(), &self.intact, from, to, visit)
    }

    /// Adds or replaces a row.
    pub fn put(&mut self, key: &[u8], value: &[u8]) {
        self.digest = digest::mutation(self.digest, digest::PUT, key, Some(value));
        self.changes.put(key, value);
    }

    /// Removes a row, if it exists.
    pub fn delete(&mut self, key: &[u8]) {
        self.digest = digest::mutation(self.digest, digest::DELETE, key, None);
        self.changes.delete(key, || false);
    }

    fn layers(&self) -> impl Iterator<Item = &Layer> {
        [&self.changes].into_iter().chain(self.intact.layers()).chain([&self.remains])
    }

    fn check_memory(&self) -> Result<(), Error> {
        if self.remains.bytes() + self.changes.bytes() <= MEMORY_BYTES_MAX {
            return Ok(());
        }
        let detail = format!("a salvage would need more than {} GiB of memory", MEMORY_BYTES_MAX >> 30);
        Err(Error::Io { file: "base".into(), detail })
    }
}

impl Store {
    /// Writes all rows of a salvage as a snapshot that can be installed.
    ///
    /// # Errors
    /// `Corrupt` at new damage, `Overloaded` if the disk is full.
    pub fn stage_salvage(&self, salvage: ShardSalvage) -> Result<StagedSnapshot, Error> {
        let ShardSalvage { intact, remains, changes, digest, .. } = salvage;
        let layers = [&[Arc::new(changes)], &intact.layers[..], &[Arc::new(remains)]].concat();
        let meta = ShardMeta { digest, ..intact.meta().clone() };
        let mut reader = SnapshotReader::new(ReadView::new(intact.shard(), meta, layers, intact.stored()));

        // An earlier attempt may have left a file.
        self.stage(intact.shard(), reader.stream())?.discard()?;
        let mut staging = self.stage(intact.shard(), reader.stream())?;
        while let Some(chunk) = reader.next_chunk()? {
            staging.append(&chunk)?;
        }
        staging.finish()
    }
}

fn may_have(run: &Run, key: &[u8]) -> bool {
    // The filter can be damaged too.
    run.may_have(filter::hash(key)).unwrap_or(true)
}

fn is_within(ranges: &[KeyRange], key: &[u8]) -> bool {
    ranges
        .get(ranges.partition_point(|range| &range.end[..] <= key))
        .is_some_and(|range| &range.start[..] <= key)
}

/// Returns the parts of `ranges` that are in none of the `others`.
fn without(mut ranges: Vec<KeyRange>, others: &[KeyRange]) -> Vec<KeyRange> {
    for other in others {
        let split = |range: &KeyRange| {
            let before = range.start.clone()..(&range.end).min(&other.start).clone();
            let after = (&range.start).max(&other.end).clone()..range.end.clone();
            [before, after]
        };
        ranges = ranges.iter().flat_map(split).filter(|range| !range.is_empty()).collect();
    }
    ranges
}
