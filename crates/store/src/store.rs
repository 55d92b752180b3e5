//! The store of a host: opens the base, opens shards in it, and writes checkpoints.
//!
//! # Invariants
//! - A checkpoint skips the frozen changes of a shard that was replaced or deleted in the meantime. They belong to rows
//!   that no longer exist, and would bring back deleted ones.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::{Mutex, MutexGuard};
use z4_env::Disk;
use z4_types::ShardId;

use crate::base::{self, Base};
use crate::{
    CompletedCheckpoint, Error, FrozenChanges, MergeStep, PreparedMerge, ReadView, ShardMeta, ShardStore,
};

/// Settings of a store.
#[derive(Debug, Clone)]
pub struct Config {
    /// The data directory. It is created if it does not exist. The caller must have locked it.
    pub dir: PathBuf,
    /// The size of the block cache, bytes. There is also a filter cache, which can grow to twice this size.
    pub cache_bytes: usize,
    /// The usual size of a section of the base, bytes. A merge needs free disk space of up to five times this. It can
    /// be changed between two starts.
    pub section_bytes: u64,
}

impl Config {
    /// Returns the default settings for a store in `dir`.
    #[must_use]
    pub fn new(dir: impl Into<PathBuf>) -> Self {
        Self { dir: dir.into(), cache_bytes: 48 << 20, section_bytes: 16 << 20 }
    }

    /// Returns whether there is a base, also an empty one.
    ///
    /// # Errors
    /// Any error of the disk.
    pub fn exists(&self, disk: &dyn Disk) -> std::io::Result<bool> {
        Ok(disk.exists(&self.manifest_path())?
            || disk.exists(&self.manifest_path().with_file_name(base::NAME_COPY))?)
    }

    /// Returns the path of the file that every base has, also an empty one.
    #[must_use]
    pub fn manifest_path(&self) -> PathBuf {
        base::manifest_path(&self.dir)
    }
}

/// The size of the base.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskUsage {
    /// Disk space that its runs take, bytes.
    pub allocated: u64,
    /// An estimate of the length of all keys and values, bytes.
    pub live: u64,
}

/// The stored rows of all shards of one host. Clones share them.
#[derive(Clone)]
#[doc(alias("LSM tree", "SSTable"))]
pub struct Store(Arc<Inner>);

struct Inner {
    dir: PathBuf,
    base: Base,
    next_id: AtomicU64,
    staging: Mutex<()>,
}

impl Store {
    /// Opens the base in `config.dir`, or creates an empty one.
    ///
    /// # Errors
    /// `Corrupt`, `Unsupported` (newer format), or an error of the disk.
    pub fn open(disk: Arc<dyn Disk>, config: Config) -> Result<Self, Error> {
        let base = Base::open(disk, &config)?;
        Ok(Self(Arc::new(Inner {
            dir: config.dir,
            base,
            next_id: AtomicU64::new(1),
            staging: Mutex::new(()),
        })))
    }

    /// Compresses new runs and snapshots whenever `may` returns true, which it must not while a host could still run
    /// release 0.1.0. Only the first call counts. Without any, nothing is compressed.
    pub fn compress_if(&self, may: impl Fn() -> bool + Send + Sync + 'static) {
        self.base().compress_if(Box::new(may));
    }

    /// Returns whether compressed bytes may be written now.
    #[must_use]
    pub fn compresses(&self) -> bool {
        self.base().compresses()
    }

    /// Ends all writing, also for the clones of this store. Call this before you unlock the directory.
    pub fn close(&self) {
        self.base().close();
    }

    /// Returns the metadata of every shard in the base.
    ///
    /// # Errors
    /// None today. Reserved for a base that cannot be read.
    pub fn shards(&self) -> Result<BTreeMap<ShardId, ShardMeta>, Error> {
        Ok(self.base().metas())
    }

    /// Opens the rows of a shard. Changes are collected in memory until the next checkpoint. A shard that does not
    /// exist yet has no rows. Open each shard only once at a time.
    ///
    /// # Errors
    /// None today. Reserved for a base that cannot be read.
    pub fn shard(&self, id: ShardId) -> Result<ShardStore, Error> {
        Ok(ShardStore::open(self.clone(), id, self.base().generation(id)))
    }

    /// Returns a view of a shard as of its last checkpoint. Unlike [`ShardStore::view`], this costs the shard nothing.
    #[must_use]
    pub fn checkpointed(&self, id: ShardId) -> ReadView {
        let stored = self.base().generation(id).stored();
        ReadView::new(id, stored.meta.clone(), Vec::new(), stored)
    }

    /// Writes the changes of several shards to the base, in one durable transaction. [`ShardStore::freeze`]
    /// returns the changes of a shard. This takes long: call it on a background thread. If a shard was replaced or
    /// deleted after its changes were frozen, they are skipped, and are not in the result.
    ///
    /// On success, call [`ShardStore::installed`] on each shard whose changes were frozen, and on `Overloaded`
    /// [`ShardStore::abandoned`]. On any other error the process should end.
    ///
    /// # Errors
    /// `Overloaded` if the disk is full; `Corrupt` or `Internal` otherwise.
    #[doc(alias = "flush")]
    pub fn checkpoint(&self, frozen: &[FrozenChanges]) -> Result<CompletedCheckpoint, Error> {
        let (frozen, rows) = self.base().checkpoint(frozen)?;
        Ok(CompletedCheckpoint { frozen, rows })
    }

    /// Does one step of the work that keeps reads fast and gives space back to the file system: it merges runs, or
    /// empties files that are mostly unused. A step takes up to a second, and checkpoints wait for it. Returns false if
    /// there is nothing to do, or no room for it.
    ///
    /// Call it on a background thread until it returns false, after each checkpoint and also every few seconds. If
    /// nobody does, checkpoints do the most urgent steps themselves.
    ///
    /// # Errors
    /// `Corrupt` or `Internal`: the process should end.
    #[doc(alias("compaction", "compact"))]
    pub fn maintain(&self) -> Result<bool, Error> {
        self.base().maintain()
    }

    /// Like [`Store::maintain`], but checkpoints go on during the step, unless the disk is nearly full. Pass a prepared
    /// merge to [`Store::commit_merge`]. Until then, no other merge begins.
    ///
    /// # Errors
    /// As [`Store::maintain`].
    pub fn prepare_merge(&self) -> Result<MergeStep, Error> {
        self.base().prepare_merge()
    }

    /// Makes a merge durable, together with what checkpoints have added since it began. If its rows were replaced
    /// meanwhile, it is discarded. Returns false if the disk had no room for it.
    ///
    /// # Errors
    /// As [`Store::maintain`].
    pub fn commit_merge(&self, merge: PreparedMerge) -> Result<bool, Error> {
        self.base().commit_merge(merge)
    }

    /// Returns whether so much work has piled up that the next checkpoint should wait for the merge that is under way.
    ///
    /// # Errors
    /// If the free space of the disk cannot be read.
    pub fn must_await_merge(&self) -> Result<bool, Error> {
        self.base().must_await_merge()
    }

    /// Begins to remove from the files all rows that checkpoints have deleted or overwritten so far.
    /// [`Store::maintain`] does the work. Like [`Store::is_vacuuming`], this waits for a running commit.
    pub fn begin_vacuum(&self) {
        self.base().begin_vacuum();
    }

    /// Returns whether a file of the base may still hold a row that was deleted before [`Store::begin_vacuum`].
    #[must_use]
    pub fn is_vacuuming(&self) -> bool {
        self.base().is_vacuuming()
    }

    /// Durably removes the metadata and all rows of a shard. If the shard has an open [`ShardStore`], drop it before
    /// this call, or call [`ShardStore::reset_to_base`] after it. A checkpoint that is being written skips the
    /// shard.
    ///
    /// # Errors
    /// `Overloaded` if the disk is full (call again); `Corrupt` or `Internal` otherwise.
    pub fn delete_shard(&self, id: ShardId) -> Result<(), Error> {
        self.remove_attachments(id, z4_types::Index(u64::MAX))
            .map_err(|error| Error::io(self.dir(), &error))?;
        self.base().delete(id)
    }

    /// Reads the rows of all shards from the disk, so that damage is found. After every few blocks it calls `goes_on`
    /// with their bytes, and ends if that returns false. This takes long.
    pub fn scrub(&self, goes_on: &mut dyn FnMut(u64) -> bool) {
        self.base().scrub(goes_on);
    }

    /// Returns a number that grows whenever a reader finds new damage. [`ShardStore::damage`] says where.
    #[must_use]
    pub fn damage_found(&self) -> u64 {
        self.base().damage_found()
    }

    /// Returns false if a disk read that began before the last successful check is still pending. So it keeps
    /// returning false while a read hangs, on whichever thread. Only one thread may call it.
    #[must_use]
    pub fn check_reads(&self) -> bool {
        self.base().check_reads()
    }

    /// Like [`Store::check_reads`], but only for reads inside [`crate::with_urgent_reads`]. Only one thread may call
    /// it.
    #[must_use]
    pub fn check_urgent_reads(&self) -> bool {
        self.base().check_urgent_reads()
    }

    /// Returns the ranges of keys that the last checkpoint of a shard cannot read. This reads all its damaged runs.
    #[must_use]
    pub fn gaps(&self, shard: ShardId) -> Vec<crate::KeyRange> {
        self.base().generation(shard).stored().gaps()
    }

    /// Reads what is left of one damaged section of a shard's last checkpoint. `turn` chooses among several.
    #[must_use]
    pub fn salvage(&self, shard: ShardId, turn: usize) -> Option<crate::RepairPatch> {
        self.base().salvage(shard, turn)
    }

    /// Durably replaces a damaged section. Does nothing if the shard has had a checkpoint since [`Store::salvage`].
    ///
    /// # Errors
    /// As [`Store::checkpoint`].
    pub fn patch(&self, patch: crate::RepairPatch) -> Result<(), Error> {
        self.base().patch(patch)
    }

    /// Returns the size of the base.
    #[must_use]
    pub fn base_bytes(&self) -> DiskUsage {
        self.base().bytes()
    }

    pub(crate) fn next_id(&self) -> u64 {
        self.0.next_id.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns the disk that the store is on.
    #[must_use]
    pub fn disk(&self) -> &Arc<dyn Disk> {
        self.base().disk()
    }

    /// Keeps a vacuum from removing a staging file while that is being opened.
    pub(crate) fn lock_staging(&self) -> MutexGuard<'_, ()> {
        self.0.staging.lock()
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.0.dir
    }

    pub(crate) fn base(&self) -> &Base {
        &self.0.base
    }
}
