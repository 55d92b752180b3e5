//! The rows of a shard on disk: sections (key ranges), each a stack of runs (SSTables). And how a key is found there.

use std::sync::Arc;

use super::block::{Block, Value};
use super::filter;
use super::run::{Run, RunSummary, bound};
use crate::{Error, ShardMeta};

/// A shard as of one commit.
#[derive(Default)]
pub(crate) struct StoredShard {
    pub(crate) meta: ShardMeta,
    /// Invariant: their starts ascend. Keys below the first start belong to the first section.
    pub(super) sections: Vec<Section>,
}

/// The rows from one key up to the start of the next section.
#[derive(Clone, Default)]
pub(super) struct Section {
    pub(super) start: Vec<u8>,
    /// Oldest first. Invariant: there is at least one, and the oldest has no tombstones.
    pub(super) runs: Vec<Arc<Run>>,
}

impl StoredShard {
    pub(crate) fn is_empty(&self) -> bool {
        self.sections.is_empty()
    }

    /// Estimates the length of all keys and values, bytes. Compressed rows count with their size on disk.
    pub(crate) fn bytes_about(&self) -> u64 {
        self.sections.iter().map(Section::live_bytes).sum()
    }

    pub(super) fn runs(&self) -> impl Iterator<Item = &Arc<Run>> {
        self.sections.iter().flat_map(|section| &section.runs)
    }

    /// Panics if sections or runs are out of order. Lookups would then miss rows, or find old values.
    pub(super) fn assert_order(&self) {
        for (at, section) in self.sections.iter().enumerate() {
            let end = self.sections.get(at + 1).map(|next| &next.start);
            assert!(at > 0 || section.start.is_empty(), "the first section starts at the least key");
            assert!(end.is_none_or(|end| section.start < *end), "the starts of sections ascend");

            // Runs are numbered as they are written, and keep their number when they move.
            assert!(!section.runs.is_empty(), "a section has a run");
            let is_oldest_first =
                section.runs.is_sorted_by(|older, newer| older.summary.number < newer.summary.number);
            assert!(is_oldest_first, "newer runs lie on top of older ones");

            // Bounds are cut short, so that of a last key can equal that of the next start.
            for RunSummary { first, last, .. } in section.runs.iter().map(|run| &run.summary) {
                assert!(bound(&section.start) <= &first[..], "a run begins in its section");
                assert!(end.is_none_or(|end| &last[..] <= bound(end)), "a run ends in its section");
            }
        }
    }

    /// Returns the position of the section for `key`; 0 if there is none.
    pub(super) fn position(&self, key: &[u8]) -> usize {
        self.sections.partition_point(|section| &section.start[..] <= key).saturating_sub(1)
    }

    pub(super) fn runs_for(&self, key: &[u8]) -> &[Arc<Run>] {
        self.sections.get(self.position(key)).map_or(&[], |section| &section.runs)
    }
}

impl Section {
    /// Returns the size of all rows and tombstones.
    pub(super) fn size(&self) -> u64 {
        self.runs.iter().map(|run| run.summary.size).sum()
    }

    /// Estimates how much smaller the section gets if all its runs are merged.
    pub(super) fn garbage(&self) -> u64 {
        self.runs.iter().map(|run| run.summary.garbage).sum::<u64>().min(self.size())
    }

    fn live_bytes(&self) -> u64 {
        let size = self.size();
        let on_disk = self.runs.iter().map(|run| run.summary.bytes).sum::<u64>().min(size);
        (u128::from(size - self.garbage()) * u128::from(on_disk) / u128::from(size.max(1))) as u64
    }

    /// Returns whether `key` is certainly greater than all keys of the section.
    pub(super) fn is_before(&self, key: &[u8]) -> bool {
        self.runs.iter().rev().all(|run| &run.summary.last[..] < bound(key))
    }
}

/// Finds single keys. It remembers the leaf of the last one, so neighbours cost little.
pub(crate) struct Lookup<'s> {
    stored: &'s StoredShard,
    /// The number of a run, and one of its leaves.
    leaf: Option<(u64, Arc<Block>)>,
}

impl<'s> Lookup<'s> {
    pub(crate) fn new(stored: &'s StoredShard) -> Self {
        Self { stored, leaf: None }
    }

    /// Returns the value of `key`, or `None` if it does not exist.
    pub(crate) fn get(&mut self, key: &[u8]) -> Result<Value<'_>, Error> {
        let hash = filter::hash(key);
        for (age, run) in self.stored.runs_for(key).iter().enumerate().rev() {
            if run.covers(key)
                && let Some(row) = self.find(run, key, hash, run.is_filtered(age))?
            {
                return Ok(self.leaf.as_ref().and_then(|(_, leaf)| leaf.value(row)));
            }
        }
        Ok(None)
    }

    /// Returns the row of `key` in `self.leaf`, if the run has it.
    fn find(&mut self, run: &Run, key: &[u8], hash: u64, asks_filter: bool) -> Result<Option<usize>, Error> {
        if let Some((_, leaf)) = self.leaf.as_ref().filter(|(number, _)| *number == run.summary.number) {
            match leaf.search(key) {
                Ok(row) => return Ok(Some(row)),
                Err(row) if row > 0 && row < leaf.rows() => return Ok(None),
                Err(_) => {}
            }
        }
        if let Some(row) = run.pinned().get(&hash).filter(|row| row.search(key).is_ok()) {
            self.leaf = Some((run.summary.number, Arc::clone(row)));
            return Ok(Some(0));
        }
        let mut found = None;
        if (!asks_filter || run.may_have(hash).unwrap_or(true))
            && let Some(place) = run.leaf_for(key)?
        {
            let leaf = run.block(place, true)?;
            found = leaf.search(key).ok();
            self.leaf = Some((run.summary.number, leaf));
        }
        run.note_lookup(found.is_some());
        Ok(found)
    }
}
