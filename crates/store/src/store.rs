//! The store of a host: opens the base, opens shards in it, and writes checkpoints.
//!
//! # Invariants
//! - One thread writes the base at a time (`writer`). Readers share a snapshot of the last commit (`current`).
//! - If a commit fails because the disk is full, the base is reopened at its last commit before the call returns.
//! - A checkpoint skips the frozen changes of a shard that was replaced or deleted in the meantime. They belong to rows
//!   that no longer exist, and would bring back deleted ones.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};

use z4_env::Disk;
use z4_types::ShardId;

use crate::base::{self, Base, Health, ShardRows, Snapshot};
use crate::{Done, Error, Frozen, Meta, ShardStore};

/// Default of [`Config::cache_bytes`], bytes.
const CACHE_BYTES: usize = 48 << 20;

/// Settings of a store.
#[derive(Debug, Clone)]
pub struct Config {
    /// Directory of the database file. It is created if it does not exist. The caller must have locked it.
    pub dir: PathBuf,
    /// Memory for pages of the database file, bytes. Up to half of it may hold pages that a checkpoint is about to
    /// write.
    pub cache_bytes: usize,
}

impl Config {
    /// Returns the default settings for a store in `dir`.
    #[must_use]
    pub fn new(dir: impl Into<PathBuf>) -> Self {
        Self { dir: dir.into(), cache_bytes: CACHE_BYTES }
    }
}

/// The size of the database file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BaseBytes {
    /// Disk space that the database file takes, bytes. The length of the file is greater, because it grows in
    /// advance.
    pub allocated: u64,
    /// Length of all keys and values in the database file, bytes.
    pub live: u64,
}

/// The stored rows of all shards of one host, in one database file. Clones share it.
#[derive(Clone)]
pub struct Store(Arc<Inner>);

struct Inner {
    disk: Arc<dyn Disk>,
    config: Config,
    /// The open database file. `None` if it could not be opened again after an error.
    writer: Mutex<Option<Base>>,
    /// Whether the file was closed for good. Changes only while `writer` is locked.
    closed: AtomicBool,
    current: RwLock<Arc<Snapshot>>,
    next_id: AtomicU64,
    /// How often the rows of each shard were replaced or deleted since the database file was opened. Shards that are
    /// missing here: never. Changes only while `writer` is locked.
    generations: Mutex<BTreeMap<ShardId, u64>>,
}

impl Store {
    /// Opens the database file in `config.dir`, or creates an empty one.
    ///
    /// # Errors
    /// `Corrupt`, `Unsupported` (newer format), or an error of the disk.
    pub fn open(disk: Arc<dyn Disk>, config: Config) -> Result<Self, Error> {
        disk.create_dir_all(&config.dir).map_err(|error| Health::new(base::path(&config.dir)).io(&error))?;
        let base = Base::open(&*disk, &config.dir, config.cache_bytes)?;
        let current = RwLock::new(Arc::new(base.snapshot()?));
        Ok(Self(Arc::new(Inner {
            disk,
            config,
            writer: Mutex::new(Some(base)),
            closed: AtomicBool::new(false),
            current,
            next_id: AtomicU64::new(1),
            generations: Mutex::default(),
        })))
    }

    /// Closes the database file, also for all clones of this store. Call this before you unlock the directory.
    /// Otherwise the last clone closes the file, which writes to it, perhaps after somebody else has opened it.
    pub fn close(&self) {
        let mut writer = self.0.writer.lock().unwrap_or_else(PoisonError::into_inner);
        self.0.closed.store(true, Ordering::Relaxed);
        *writer = None;
    }

    /// Returns the metadata of every shard in the database file.
    ///
    /// # Errors
    /// None today. Reserved for a database file that cannot be read.
    pub fn shards(&self) -> Result<BTreeMap<ShardId, Meta>, Error> {
        Ok(self.current().shards().iter().map(|(shard, (meta, _))| (*shard, meta.clone())).collect())
    }

    /// Opens the rows of a shard. Changes are collected in memory until the next checkpoint. A shard that does not
    /// exist yet has no rows. Open each shard only once at a time.
    ///
    /// # Errors
    /// None today. Reserved for a database file that cannot be read.
    pub fn shard(&self, id: ShardId) -> Result<ShardStore, Error> {
        Ok(ShardStore::open(self.clone(), id, self.generation(id), self.current()))
    }

    /// Writes the changes of several shards to the database file, in one durable transaction. [`ShardStore::freeze`]
    /// returns the changes of a shard. This takes long: call it on a background thread. If a shard was replaced or
    /// deleted after its changes were frozen, they are skipped, and are not in the result.
    ///
    /// On success, call [`ShardStore::installed`] on every shard of the host. On `Overloaded`, call
    /// [`ShardStore::abandoned`] on each shard whose changes were frozen. On any other error the process should end.
    ///
    /// # Errors
    /// `Overloaded` if the disk is full; `Corrupt` or `Internal` otherwise.
    pub fn checkpoint(&self, frozen: &[Frozen]) -> Result<Done, Error> {
        let (outcome, written) = self.write(|base| {
            let written: Vec<Frozen> =
                frozen.iter().filter(|set| set.generation == self.generation(set.shard)).cloned().collect();
            let shards: Vec<_> = written
                .iter()
                .map(|set| ShardRows { shard: set.shard, layers: &set.layers, meta: &set.meta })
                .collect();
            let before = self.current();
            Ok((base.write(&shards, |shard| before.size_of(shard))?, written))
        })?;
        Ok(Done { frozen: written, rows: outcome.rows })
    }

    /// Durably removes the metadata and all rows of a shard. If the shard has an open [`ShardStore`], drop it before
    /// this call, or call [`ShardStore::reset_to_base`] after it. A checkpoint that is being written skips the
    /// shard.
    ///
    /// # Errors
    /// `Overloaded` if the disk is full (call again); `Corrupt` or `Internal` otherwise.
    pub fn delete_shard(&self, id: ShardId) -> Result<(), Error> {
        self.remove_attachments(id, z4_types::Index(u64::MAX))
            .map_err(|error| Health::new(self.dir().into()).io(&error))?;
        self.write(|base| {
            self.end_generation(id);
            base.remove_shard(id)
        })
    }

    /// Returns the size of the database file.
    ///
    /// # Errors
    /// `Internal` if the size of the file cannot be read.
    pub fn base_bytes(&self) -> Result<BaseBytes, Error> {
        let live = base::live_bytes(self.current().shards());
        let allocated = self.writer()?.as_ref().expect("writer() opened it").allocated_bytes()?;
        Ok(BaseBytes { allocated, live })
    }

    pub(crate) fn next_id(&self) -> u64 {
        self.0.next_id.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns the disk that the store is on.
    #[must_use]
    pub fn disk(&self) -> &Arc<dyn Disk> {
        &self.0.disk
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.0.config.dir
    }

    /// Returns how often the rows of `shard` were replaced or deleted.
    pub(crate) fn generation(&self, shard: ShardId) -> u64 {
        self.generations().get(&shard).copied().unwrap_or(0)
    }

    /// Notes that the rows of the shard were replaced or deleted: changes that were frozen before are not written
    /// any more. The caller must hold the lock of `writer`.
    pub(crate) fn end_generation(&self, shard: ShardId) {
        *self.generations().entry(shard).or_insert(0) += 1;
    }

    fn generations(&self) -> MutexGuard<'_, BTreeMap<ShardId, u64>> {
        self.0.generations.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the rows of the database file as of the last commit.
    pub(crate) fn current(&self) -> Arc<Snapshot> {
        Arc::clone(&self.0.current.read().unwrap_or_else(PoisonError::into_inner))
    }

    fn set_current(&self, snapshot: Snapshot) {
        *self.0.current.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(snapshot);
    }

    /// Returns the rows of the database file after it was opened again, if `old` failed because the disk was full.
    /// Waits until the file is open again. Returns `None` if `old` failed for another reason.
    pub(crate) fn reopened_after(&self, old: &Snapshot) -> Option<Arc<Snapshot>> {
        if !matches!(old.health().failure(), Some(Error::Full { .. })) {
            return None;
        }
        drop(self.writer().ok()?);
        let current = self.current();
        (!Arc::ptr_eq(current.health(), old.health())).then_some(current)
    }

    /// Locks the open database file for writing. If the file could not be opened again after an earlier error, tries
    /// it once more.
    fn writer(&self) -> Result<MutexGuard<'_, Option<Base>>, Error> {
        let mut writer = self.0.writer.lock().unwrap_or_else(PoisonError::into_inner);
        if self.0.closed.load(Ordering::Relaxed) {
            return Err(Health::new(base::path(self.dir())).io(&std::io::Error::other("the store is closed")));
        }
        if writer.is_none() {
            let base = Base::open(&*self.0.disk, &self.0.config.dir, self.0.config.cache_bytes)?;
            self.set_current(base.snapshot()?);
            *writer = Some(base);
        }
        Ok(writer)
    }

    /// Runs one commit to the database file, and makes its result visible to readers.
    pub(crate) fn write<T>(&self, commit: impl FnOnce(&Base) -> Result<T, Error>) -> Result<T, Error> {
        let mut writer = self.writer()?;
        let base = writer.as_ref().expect("writer() opened it");
        let result = commit(base).and_then(|done| Ok((done, base.snapshot()?)));
        match result {
            Ok((done, snapshot)) => {
                self.set_current(snapshot);
                Ok(done)
            }
            Err(error) => {
                if let Error::Full { .. } = error {
                    tracing::warn!(%error, "no space for the base to grow; reopening it at its last commit");
                    *writer = None;
                    drop(writer);
                    // If this fails for the same reason, the next call tries again.
                    self.writer()
                        .map(drop)
                        .or_else(|again| if again.kind() == error.kind() { Ok(()) } else { Err(again) })?;
                }
                Err(error)
            }
        }
    }
}
