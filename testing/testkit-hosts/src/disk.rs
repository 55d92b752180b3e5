//! Real files without `fsync`, for hosts inside a test.
//!
//! All tests share one disk, where a sync can take seconds. A host whose log write takes half a second longer than its
//! peers' gives up its shards, so leaders would change at random. These tests never lose the page cache, so they cannot
//! observe whether a file was synced.
//!
//! # Not here
//! - Power loss: `z4-sim`. Servers that tests start as processes sync as usual.

use std::io;
use std::path::Path;
use std::sync::Arc;

use z4_env::{DirLock, Disk, File, FileOrigin, FilesystemSpace, OpenMode, RealDisk};

/// A [`RealDisk`] whose syncs return immediately.
pub(crate) struct UnsyncedDisk;

struct UnsyncedFile(Arc<dyn File>);

impl Disk for UnsyncedDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(UnsyncedFile(RealDisk.open(path, mode)?)))
    }

    fn origin(&self, path: &Path) -> FileOrigin {
        RealDisk.origin(path)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        RealDisk.create_dir_all(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        RealDisk.list(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        RealDisk.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        RealDisk.remove(path)
    }

    fn remove_dir_all(&self, dir: &Path) -> io::Result<()> {
        RealDisk.remove_dir_all(dir)
    }

    fn sync_dir(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        RealDisk.exists(path)
    }

    fn space(&self, path: &Path) -> io::Result<FilesystemSpace> {
        RealDisk.space(path)
    }

    fn lock_dir(&self, dir: &Path) -> io::Result<Box<dyn DirLock>> {
        RealDisk.lock_dir(dir)
    }
}

impl File for UnsyncedFile {
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.0.read_exact_at(buffer, offset)
    }

    fn read_noting_wait(&self, buffer: &mut [u8], offset: u64) -> io::Result<bool> {
        self.0.read_noting_wait(buffer, offset)
    }

    fn write_all_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        self.0.write_all_at(data, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn free_slowly(&self) {
        self.0.free_slowly();
    }

    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }
}
