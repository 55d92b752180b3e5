//! The base: one redb database in a file with checksums. Only this module uses redb.
//!
//! A new base is created under a temporary name and renamed once it is complete, so a crash leaves a whole base or
//! none. redb refuses all further work after a failed write; after a full disk we therefore reopen the [`Base`], which
//! returns it to its last commit.
//!
//! # Not here
//! - What a commit contains: `write` and `replace`. Reading: `snapshot`. Checksums: `container`.
//!
//! Sources: redb 4.4, `docs/design.md` and `src/tree_store/page_store/{header,page_manager}.rs`.

mod container;
mod health;
mod replace;
mod snapshot;
mod write;

use std::cell::Cell;
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use redb::{Database, ReadableDatabase, TableDefinition};
use z4_env::{Disk, OpenMode};

use crate::Error;
use container::Container;
pub(crate) use health::Health;
pub(crate) use snapshot::{Cursor, Snapshot};
pub(crate) use write::{ShardRows, live_bytes};

/// Name of the database file in the data directory.
const FILE: &str = "base.redb";
/// Name of a new database file until it is complete.
const FILE_NEW: &str = "base.redb.new";

type Bytes = &'static [u8];
const ROWS: TableDefinition<'static, Bytes, Bytes> = TableDefinition::new("rows");
const SHARDS: TableDefinition<'static, u32, Bytes> = TableDefinition::new("groups");

/// An open database file, which has the rows of all shards as of the last checkpoint. Dropping it closes the file
/// cleanly, unless something failed.
pub(crate) struct Base {
    db: Database,
    container: Container,
    health: Arc<Health>,
    /// Bytes of the rows that the last checkpoint has removed. We do not know that after opening, and assume the whole file.
    removed_bytes: Cell<u64>,
}

impl Base {
    /// Opens the database file in the existing directory `dir`, or creates an empty one.
    ///
    /// # Errors
    /// `Corrupt`, `NewerFormat`, or any error of the disk.
    pub(crate) fn open(disk: &dyn Disk, dir: &Path, cache_bytes: usize) -> Result<Self, Error> {
        let path = dir.join(FILE);
        let io = |error: std::io::Error| Health::new(path.clone()).io(&error);
        if !disk.exists(&path).map_err(io)? {
            Self::create(disk, dir, &path, cache_bytes)?;
        }
        let file = disk.open(&path, OpenMode::Write).map_err(io)?;
        let health = Arc::new(Health::new(path));
        let container = Container::open(file, Arc::clone(&health))?;
        let db = Self::database(&container, &health, cache_bytes)?;
        let removed_bytes = Cell::new(container.allocated_bytes()?);
        Ok(Self { db, container, health, removed_bytes })
    }

    fn create(disk: &dyn Disk, dir: &Path, path: &Path, cache_bytes: usize) -> Result<(), Error> {
        let making = dir.join(FILE_NEW);
        let health = Arc::new(Health::new(making.clone()));
        let io = |error: std::io::Error| health.io(&error);
        let file = disk.open(&making, OpenMode::CreateOrOpen).map_err(io)?;
        let container = Container::create(Arc::clone(&file), Arc::clone(&health))?;
        let db = Self::database(&container, &health, cache_bytes)?;
        write::create_tables(&db, &health)?;
        drop(db);
        file.sync_data().map_err(|error| health.sync(&error))?;
        disk.rename(&making, path).map_err(io)?;
        disk.sync_dir(dir).map_err(|error| health.sync(&error))
    }

    /// Opens the redb database in the container. redb may panic on a damaged file, although we verify each page before
    /// it parses it. We turn such a panic into an error, because an operator needs a clear message, not a backtrace.
    fn database(container: &Container, health: &Health, cache_bytes: usize) -> Result<Database, Error> {
        let container = container.clone();
        let open = move || {
            Database::builder()
                .set_cache_size(cache_bytes)
                .set_repair_callback(|session| {
                    tracing::warn!(
                        progress = session.progress(),
                        "rebuilding the allocator state of the base"
                    );
                })
                .create_with_backend(container)
        };
        match std::panic::catch_unwind(AssertUnwindSafe(open)) {
            Ok(opened) => opened.map_err(|error| health.database(error)),
            Err(_) => Err(health.corrupt("redb cannot parse the database".into())),
        }
    }

    /// Returns a reader of the rows as of the last commit.
    pub(crate) fn snapshot(&self) -> Result<Snapshot, Error> {
        let transaction = self.db.begin_read().map_err(|error| self.health.database(error))?;
        Snapshot::new(&transaction, Arc::clone(&self.health))
    }

    pub(crate) fn health(&self) -> &Arc<Health> {
        &self.health
    }

    /// Returns the disk space that the file takes, bytes.
    pub(crate) fn allocated_bytes(&self) -> Result<u64, Error> {
        self.container.allocated_bytes()
    }
}

/// Returns the path of the database file in `dir`.
pub(crate) fn path(dir: &Path) -> PathBuf {
    dir.join(FILE)
}

/// Returns the key under which the database file stores a shard's row: the number of the shard, and then `key`.
pub(crate) fn row_key(shard: u32, key: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(SHARD_BYTES + key.len());
    bytes.extend_from_slice(&shard.to_be_bytes());
    bytes.extend_from_slice(key);
    bytes
}

/// Length of the shard number that begins each key, bytes.
pub(crate) const SHARD_BYTES: usize = 4;
