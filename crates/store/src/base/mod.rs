//! The base: the part of the LSM tree that is on disk, in sorted runs (SSTables) that are merged (compacted) lazily.
//!
//! # The problem
//! A timer can be set for any time, so keys arrive in random order. In a tree that is updated in place, each of them
//! lands in another leaf. Once the tree is larger than a checkpoint, thirty new bytes cost a page of four thousand.
//!
//! # Sections and runs
//! So nothing is updated in place. The keys of a shard are divided into *sections* of about 16 MiB. A checkpoint writes
//! the changes of a section as a sorted *run*, which lies on top of its older runs. A deleted row becomes a
//! *tombstone*. Readers look at the newest run first. In the background, runs of similar size are merged, so there are
//! only a few.
//!
//! ```text
//!             bodies, in the order of their keys      |  the schedule, in random order
//!                                                     |  ▪        ▪        ▪▪          newest
//!                                                     |  ▪▪▪▪     ▪▪▪▪     ▪▪▪▪
//!  ▪▪▪▪▪▪▪▪   ▪▪▪▪▪▪▪▪   ▪▪▪▪▪▪▪▪   ▪▪▪▪              |  ▪▪▪▪▪▪▪▪ ▪▪▪▪▪▪▪▪ ▪▪▪▪▪▪▪▪    oldest
//!  section    section    section    section              section  section  section
//! ```
//!
//! Each section is merged by itself. So no merge takes long or needs much free space, rows that do not change are not
//! written again, and the tombstones at the head of a queue go as soon as they are a fifth of their section.
//!
//! # Commits
//! Runs are written to new files and synced. Then a new *manifest*, which lists all runs, replaces the old one by a
//! rename. Files that the new manifest does not list are removed, which gives their space back to the file system.
//!
//! # Invariants
//! - The manifest is renamed only when the contents and the names of its files are durable. A file is removed only when
//!   a manifest without it is durable.
//! - A commit that finds the disk full changes nothing. After any other failure of a commit, there are no more commits.
//! - A merge does not change what a reader sees.
//!
//! # Not here
//! - What to merge: `plan`. Merging while checkpoints go on: `compaction`. Writing: `write`. Reading: `section` and
//!   `cursor`. Bytes: `block`, `run` and `manifest`.
//!
//! Sources: O'Neil et al., "The Log-Structured Merge-Tree" (1996); ADR-0034.

mod block;
mod compaction;
mod cursor;
mod damage;
mod files;
mod filter;
mod manifest;
mod pending_reads;
mod pinned;
mod plan;
mod read_ahead;
mod run;
mod salvage;
mod section;
#[cfg(test)]
mod tests;
mod vacuum;
mod write;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard, RwLock};
use z4_env::Disk;
use z4_types::{ErrorKind, PlantedBug, ShardId};

use crate::background::sharing_cpu;
use crate::merge::merged_changes;
use crate::{Config, DiskUsage, Error, FrozenChanges, ShardMeta};
use compaction::PendingMerge;
pub use compaction::{MergeStep, PreparedMerge};
pub(crate) use cursor::Cursor;
pub use damage::{KeyRange, RepairPatch, Row};
use files::{Directory, RunFile};
use manifest::Manifest;
pub(crate) use manifest::NAME_COPY;
pub use pending_reads::with_urgent_reads;
pub use pinned::PinnedRows;
use plan::Planner;
pub use salvage::ShardSalvage;
use section::Section;
pub(crate) use section::{Lookup, StoredShard};
use vacuum::VacuumPhase;
use write::{SectionSplitter, Writer, without_first_start};

/// Name of the base's directory in the data directory.
const DIR: &str = "base";

/// New states of shards; `None` for one that is deleted.
type Changes = BTreeMap<ShardId, Option<Arc<StoredShard>>>;

/// An open base.
pub(crate) struct Base {
    directory: Directory,
    /// Locked during a commit, and while a checkpoint prepares one. Most merges prepare theirs without it.
    writing: Mutex<Writing>,
    /// Locked only briefly, so that readers never wait for the disk.
    published: Mutex<Published>,
}

#[derive(Default)]
struct Writing {
    /// Why there can be no more commits.
    ended: Option<Error>,
    /// Files that were removed, but may still have readers. The last close of a file frees its space, which takes
    /// milliseconds, so it is not left to them.
    removed: Vec<Arc<RunFile>>,
    /// Set if there was nothing to merge or move since the last commit, while the disk had plenty of room.
    is_tidy: bool,
    vacuum: VacuumPhase,
    /// Set while a merge is being prepared without the lock. No other merge begins meanwhile.
    pending_merge: Option<PendingMerge>,
}

impl Writing {
    /// Takes the removed files that have no readers left.
    fn take_unread(&mut self) -> Vec<Arc<RunFile>> {
        self.removed.extract_if(.., |file| Arc::strong_count(file) == 1).collect()
    }
}

fn free(unread: Vec<Arc<RunFile>>) {
    sharing_cpu(unread.into_iter()).for_each(|removed| removed.file.free_slowly());
}

struct Published {
    manifest: Arc<Manifest>,
    generations: BTreeMap<ShardId, Arc<Generation>>,
    next_generation: u64,
}

/// The rows of a shard, from one replacement or deletion to the next. Afterwards they stay as they were.
#[derive(Default)]
pub(crate) struct Generation {
    /// No other generation of any shard in this base has this number.
    pub(crate) number: u64,
    stored: RwLock<Arc<StoredShard>>,
}

impl Generation {
    /// Returns the shard as of the last commit.
    pub(crate) fn stored(&self) -> Arc<StoredShard> {
        Arc::clone(&self.stored.read())
    }
}

/// Returns the path of the manifest below a data directory.
pub(crate) fn manifest_path(data_dir: &Path) -> PathBuf {
    data_dir.join(DIR).join(manifest::NAME)
}

impl Base {
    /// Opens the base, or creates an empty one. Removes what an interrupted commit has left.
    pub(crate) fn open(disk: Arc<dyn Disk>, config: &Config) -> Result<Self, Error> {
        let directory = Directory::new(disk, config.dir.join(DIR), config.section_bytes, config.cache_bytes);
        directory.disk.create_dir_all(&directory.path).map_err(|error| Error::io(&directory.path, &error))?;
        // If the process was killed after a rename, the manifest that we are about to trust is not durable yet.
        directory.sync()?;

        // Even an empty base has a manifest. If we went on without it, we would remove all runs as leftovers.
        let found = Manifest::read(&directory)?;
        let mut files = directory.list()?;
        if found.is_none() && !files.is_empty() {
            return Err(Error::corrupt(&manifest_path(&config.dir), "the file is missing"));
        }
        let is_new = found.is_none();
        let manifest = Arc::new(found.unwrap_or_default());

        // Files that the manifest does not list are left over from a crash. An older copy of the manifest may still
        // list them, so it goes first.
        let is_stale = !manifest::is_whole(&directory);
        if is_stale && !is_new {
            manifest::drop_older_copy(&directory)?;
        }
        files.retain(|(number, _)| !manifest.files.contains_key(number));
        directory.remove(files.iter().map(|(_, path)| path))?;

        // An empty commit writes the manifest and its copy anew.
        let published = Mutex::new(Published { manifest, generations: BTreeMap::new(), next_generation: 0 });
        let base = Self { directory, writing: Mutex::default(), published };
        if is_stale {
            let writer = Writer::new(&base.directory);
            match base.commit(&mut base.writing.lock(), writer, Changes::new(), false) {
                // A host must be able to start on a full disk. One good manifest is enough for that.
                Err(error) if !is_new && error.kind() == ErrorKind::Overloaded => {}
                result => result?,
            }
        }
        Ok(base)
    }

    /// Waits for the current commit, and refuses all later ones.
    pub(crate) fn close(&self) {
        let closed = Error::io(&self.directory.path, &std::io::Error::other("the store is closed"));
        self.writing.lock().ended.get_or_insert(closed);
    }

    pub(crate) fn disk(&self) -> &Arc<dyn Disk> {
        &self.directory.disk
    }

    pub(crate) fn compress_if(&self, may: Box<dyn Fn() -> bool + Send + Sync>) {
        self.directory.may_compress.get_or_init(|| may);
    }

    pub(crate) fn compresses(&self) -> bool {
        self.directory.compresses()
    }

    pub(crate) fn metas(&self) -> BTreeMap<ShardId, ShardMeta> {
        self.manifest().shards.iter().map(|(shard, stored)| (*shard, stored.meta.clone())).collect()
    }

    pub(crate) fn bytes(&self) -> DiskUsage {
        let manifest = self.manifest();
        DiskUsage { allocated: manifest.file_bytes(), live: manifest.live_bytes() }
    }

    /// Returns the present generation of a shard, which has no rows if the shard does not exist.
    pub(crate) fn generation(&self, shard: ShardId) -> Arc<Generation> {
        let Published { manifest, generations, next_generation } = &mut *self.published.lock();
        Arc::clone(generations.entry(shard).or_insert_with(|| {
            *next_generation += 1;
            let stored = manifest.shards.get(&shard).cloned().unwrap_or_default();
            Arc::new(Generation { number: *next_generation, stored: RwLock::new(stored) })
        }))
    }

    /// Commits those of `frozen` whose generation has not ended. Returns them, and how many rows were written.
    pub(crate) fn checkpoint(&self, frozen: &[FrozenChanges]) -> Result<(Vec<FrozenChanges>, u64), Error> {
        let mut writing = self.writing()?;
        // This slows down a flood of changes to the speed of merging.
        while self.is_behind()? && self.catch_up(&mut writing)? {}

        let mut writer = Writer::new(&self.directory);
        let mut changes = Changes::new();
        let mut written = Vec::new();
        for set in frozen {
            // The shard may have been replaced or deleted since these changes were frozen.
            let generation = self.generation(set.shard);
            if generation.number != set.generation {
                continue;
            }

            let sections = writer.add(&generation.stored(), merged_changes(&set.layers))?;
            let mut meta = set.meta.clone();
            if PlantedBug::AppliedNotInCheckpoint.is_on() {
                meta.applied = meta.applied.next();
            }
            let earlier = changes.insert(set.shard, Some(Arc::new(StoredShard { meta, sections })));
            assert!(earlier.is_none(), "a checkpoint has at most one frozen set per shard");
            written.push(set.clone());
        }

        let rows = writer.rows;
        self.commit(&mut writing, writer, changes, false)?;
        Ok((written, rows))
    }

    /// Replaces the metadata and all rows of a shard. `fill` passes the new rows to its argument, in key order.
    /// Checkpoints go on meanwhile.
    pub(crate) fn replace(
        &self,
        shard: ShardId,
        meta: ShardMeta,
        fill: impl FnOnce(&mut dyn FnMut(&[u8], &[u8]) -> Result<(), Error>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        drop(self.writing()?);
        let mut writer = Writer::new(&self.directory);
        let mut cutter = SectionSplitter::default();
        fill(&mut |key, value| cutter.push(&mut writer, key, value))?;
        let mut sections = without_first_start(cutter.finish(&mut writer)?);
        if PlantedBug::SnapshotKeepsOldRows.is_on() {
            let old = self.generation(shard).stored();
            let runs = old.runs().chain(sections.iter().flat_map(|section| &section.runs)).cloned().collect();
            sections = vec![Section { start: Vec::new(), runs }];
            sections.retain(|section| !section.runs.is_empty());
        }
        let changes = Changes::from([(shard, Some(Arc::new(StoredShard { meta, sections })))]);
        self.commit(&mut *self.writing()?, writer, changes, true)
    }

    pub(crate) fn delete(&self, shard: ShardId) -> Result<(), Error> {
        self.commit(&mut *self.writing()?, Writer::new(&self.directory), Changes::from([(shard, None)]), true)
    }

    fn planner(&self) -> Result<Planner, Error> {
        let Directory { disk, path, section_bytes, .. } = &self.directory;
        let free_bytes = disk.space(path).map_err(|error| Error::io(path, &error))?.free;
        Ok(Planner { section_bytes: *section_bytes, free_bytes })
    }

    fn manifest(&self) -> Arc<Manifest> {
        Arc::clone(&self.published.lock().manifest)
    }

    fn writing(&self) -> Result<MutexGuard<'_, Writing>, Error> {
        let mut writing = self.writing.lock();
        free(writing.take_unread());
        writing.ended.clone().map_or(Ok(writing), Err)
    }

    /// Makes `changes` durable, and then visible. If `is_replacement` is set, their shards begin a new generation.
    fn commit(
        &self,
        writing: &mut Writing,
        writer: Writer<'_>,
        changes: Changes,
        is_replacement: bool,
    ) -> Result<(), Error> {
        // The planted bug breaks the order too, but it is there to test the simulator's checkers.
        if cfg!(debug_assertions) && !PlantedBug::SnapshotKeepsOldRows.is_on() {
            for stored in changes.values().flatten() {
                stored.assert_order();
            }
        }

        let old = self.manifest();
        let mut shards = old.shards.clone();
        for (shard, stored) in &changes {
            match stored {
                Some(stored) => shards.insert(*shard, Arc::clone(stored)),
                None => shards.remove(shard),
            };
        }

        // After a failed write or sync we do not know what the disk has. Only a full disk is sure to have changed
        // nothing.
        let new = Arc::new(Manifest::new(shards));
        if let Err(error) = self.persist(writer, &new) {
            writing.ended = (error.kind() != ErrorKind::Overloaded).then(|| error.clone());
            return Err(error);
        }

        // Readers see the commit only now that it is durable. Those of a replaced shard keep its old rows.
        let mut published = self.published.lock();
        for (shard, stored) in changes {
            if is_replacement {
                published.generations.remove(&shard);
            } else if let (Some(generation), Some(stored)) = (published.generations.get(&shard), stored) {
                *generation.stored.write() = stored;
            }
        }
        published.manifest = Arc::clone(&new);
        drop(published);

        // No durable manifest lists these files any more. Views may still read them, so they stay open.
        let unused = old.files.values().filter(|file| !new.files.contains_key(&file.number));
        writing.removed.extend(unused.clone().cloned());
        // This commit is durable in any case, so an error is left for the next one.
        writing.ended = self
            .directory
            .remove(unused.map(|file| &file.path))
            .err()
            .filter(|error| error.kind() != ErrorKind::Overloaded);
        writing.is_tidy = false;
        Ok(())
    }

    fn persist(&self, mut writer: Writer<'_>, manifest: &Manifest) -> Result<(), Error> {
        let directory = &self.directory;

        // All that the manifest lists must be durable before it is: the contents of the files, and their names.
        writer.lasting.sync()?;
        writer.passing.sync()?;
        let [written, copy] = manifest.write(directory)?;
        if !writer.lasting.is_empty() || !writer.passing.is_empty() {
            directory.sync()?;
        }

        // This rename is the commit.
        let renamed = directory.disk.rename(&written, &directory.path.join(manifest::NAME));
        let renamed = renamed.map_err(|error| Error::io(&written, &error));
        // After any other error, the rename may have happened all the same.
        if !matches!(renamed, Err(Error::Full { .. })) {
            writer.lasting.keep();
            writer.passing.keep();
        }
        renamed?;

        // The commit has happened, so this error must not look like a full disk.
        directory
            .disk
            .rename(&copy, &directory.path.join(manifest::NAME_COPY))
            .map_err(|error| Error::sync(&copy, &error))?;
        if PlantedBug::ManifestNotSynced.is_on() { Ok(()) } else { directory.sync() }
    }
}
