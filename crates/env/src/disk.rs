//! Files and directories, with the durability guarantees of a POSIX disk and no more.
//!
//! Written data is durable after [`File::sync_data`]. A created, renamed or removed file name is durable after
//! [`Disk::sync_dir`] of its directory. Until then, a crash may keep, lose or tear every single 512-byte sector. If a
//! sync fails, the data is lost and the sync must never be tried again (Rebello et al., ATC 2020): the caller ends the
//! process.

use std::io;
use std::path::Path;
use std::sync::Arc;

mod io_priority;
mod memory;
mod real;
mod waits;
pub use io_priority::{IoPriority, IoPriorityHandle};
pub use memory::{BitRot, DiskCounters, DiskFaults, DiskOp, InjectedFault, MemoryDisk};
pub use real::RealDisk;
pub use waits::DiskWaitTime;

/// How a file is opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OpenMode {
    /// Read only; the file must exist.
    Read,
    /// Read and write; the file must exist.
    Write,
    /// Read and write; the file must not exist.
    CreateNew,
    /// Read and write; created if missing.
    CreateOrOpen,
}

/// The size of a filesystem, and how much of it is free.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FilesystemSpace {
    /// Free space for ordinary users, bytes.
    pub free: u64,
    /// Total size, bytes.
    pub total: u64,
    /// Identifies the filesystem: paths with the same number share their space.
    pub filesystem: u64,
}

/// What tells a file from a copy of it. A field is None if the system does not provide it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FileOrigin {
    /// An opaque value that is fixed when the file is created. Renames, reboots and block-level snapshots preserve it;
    /// `cp` and `tar` do not.
    pub birth_stamp: Option<u64>,
    /// The running kernel, the device and the inode. No two files share these, but a reboot changes them.
    pub location: Option<String>,
}

/// An open file. Each read and write names its position in the file, so `&self` is enough.
#[expect(clippy::len_without_is_empty, reason = "a length may fail to be read; it is no collection")]
pub trait File: Send + Sync {
    /// Fills `buffer` with the data at `offset`.
    ///
    /// # Errors
    /// `UnexpectedEof` if the file ends before the buffer is full; any error of the system.
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;
    /// Reads like [`File::read_exact_at`]. Returns whether it had to wait for the device, or cannot tell.
    ///
    /// # Errors
    /// As [`File::read_exact_at`].
    fn read_noting_wait(&self, buffer: &mut [u8], offset: u64) -> io::Result<bool> {
        self.read_exact_at(buffer, offset).map(|()| true)
    }
    /// Writes all of `data` at `offset`, and extends the file if needed. Durable only after a sync.
    ///
    /// # Errors
    /// Any error of the system. What the file contains in this range is then unknown.
    fn write_all_at(&self, data: &[u8], offset: u64) -> io::Result<()>;
    /// Makes the data and the length durable (fdatasync).
    ///
    /// # Errors
    /// Any error of the system. The caller must treat unsynced data as lost.
    fn sync_data(&self) -> io::Result<()>;
    /// Keeps a large write from slowing down others. If the calling thread has the lowest disk priority
    /// ([`IoPriority::Last`]), this waits until everything written so far is on the disk, and then pauses for twice
    /// that time. Other threads only wait for what they had written before their last call. It does not replace a sync.
    ///
    /// # Errors
    /// As [`File::sync_data`], and just as final: the next sync may not report this error again.
    fn give_way(&self) -> io::Result<()> {
        Ok(())
    }
    /// Prepares the last close of a removed file, whose contents nobody may need any more. Freeing a gigabyte at once
    /// holds up all syncs on its disk for a fifth of a second. So a thread with the lowest disk priority cuts the file
    /// down piece by piece, with pauses. Otherwise, or if the file is not open for writing, this does nothing.
    fn free_slowly(&self) {}
    /// Asks the system to load `length` bytes at `offset` into its cache, and does not wait for them. It is only a
    /// hint.
    fn read_ahead(&self, _offset: u64, _length: u64) {}
    /// Drops a part of the file from the cache of the operating system, so that the next read comes from the disk.
    fn uncache(&self, _offset: u64, _length: u64) {}
    /// Reads the whole file.
    ///
    /// # Errors
    /// Any error of the system.
    fn read_all(&self) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; self.len()? as usize];
        self.read_exact_at(&mut bytes, 0).map(|()| bytes)
    }
    /// Returns the length of the file, bytes.
    ///
    /// # Errors
    /// Any error of the system.
    fn len(&self) -> io::Result<u64>;
    /// Shortens the file to `len` bytes, or extends it with zeros.
    ///
    /// # Errors
    /// Any error of the system.
    fn set_len(&self, len: u64) -> io::Result<()>;
}

/// Holds the lock on a data directory; dropping it releases the directory.
pub trait DirLock: Send + Sync {}

/// A tree of directories and files.
pub trait Disk: Send + Sync {
    /// Opens a file.
    ///
    /// # Errors
    /// `NotFound`, `AlreadyExists`, or any error of the system.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>>;
    /// Returns as much as is known about the origin of a file.
    fn origin(&self, _path: &Path) -> FileOrigin {
        FileOrigin::default()
    }
    /// Creates a directory and its parents, and makes their names durable.
    ///
    /// # Errors
    /// Any error of the system.
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;
    /// Returns the sorted names in a directory. If it does not exist, the error is `NotFound`.
    ///
    /// # Errors
    /// Any error of the system.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;
    /// Renames a file, replacing `to` if it exists. Durable after `sync_dir`.
    ///
    /// # Errors
    /// Any error of the system.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file. Durable after `sync_dir`.
    ///
    /// # Errors
    /// Any error of the system.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Removes a directory with everything in it. Durable after `sync_dir` of its parent. Simulated disks only
    /// remove the files that are directly in it.
    ///
    /// # Errors
    /// `NotFound`, or any error of the system.
    fn remove_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.list(dir)?.iter().try_for_each(|name| self.remove(&dir.join(name)))?;
        self.sync_dir(dir)
    }
    /// Makes created, renamed and removed names in `dir` durable.
    ///
    /// # Errors
    /// Any error of the system.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
    /// Returns whether `path` exists.
    ///
    /// # Errors
    /// Any error of the system.
    fn exists(&self, path: &Path) -> io::Result<bool>;
    /// Returns the size and the free space of the filesystem that contains `path`.
    ///
    /// # Errors
    /// Any error of the system.
    fn space(&self, path: &Path) -> io::Result<FilesystemSpace>;
    /// Locks the directory `dir` exclusively, through its file `LOCK`. The lock also ends when the process ends, in
    /// whatever way.
    ///
    /// # Errors
    /// `WouldBlock` if another process holds it.
    fn lock_dir(&self, dir: &Path) -> io::Result<Box<dyn DirLock>>;
}
