//! A process's view of a [`MemoryDisk`], in which any call can fail with any error.
//!
//! # Not here
//! - Power loss, torn writes, bit rot and limited capacity: `MemoryDisk` has those.

use std::io;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use z4_env::disk::DiskOp;
use z4_env::{DirLock, Disk, File, FileOrigin, FilesystemSpace, MemoryDisk, OpenMode};

use super::chance::{one_in, pick};
use super::process::Process;

/// These numbers are the same on Linux and macOS.
const ENOSPC: i32 = 28;
/// EPERM, EIO, ENOMEM, EACCES, ENFILE, EMFILE, EFBIG, ENOSPC and EROFS.
const ERRNOS: [i32; 9] = [1, 5, 12, 13, 23, 24, 27, ENOSPC, 30];

/// How a disk's calls fail.
#[derive(Debug, Clone, Copy)]
pub enum DiskFailure {
    /// No file can be created, although there is free space.
    NoInodes,
    /// Calls of one kind fail without any effect.
    Calls {
        /// The kind of call.
        op: DiskOp,
        /// The error.
        errno: i32,
        /// One in so many calls fails.
        odds: u64,
    },
}

/// See the module's documentation.
#[derive(Clone)]
pub struct FaultyDisk {
    /// The files.
    pub disk: MemoryDisk,
    /// Once this process is dead, all calls fail.
    pub process: Arc<Process>,
    /// The current fault, if any.
    pub failure: Arc<Mutex<Option<DiskFailure>>>,
    /// The birth stamp of all files outside the log. It changes when they are copied.
    pub birth_stamp: u64,
    /// The birth stamp of the log's files.
    pub log_birth_stamp: u64,
}

struct FaultyFile {
    disk: FaultyDisk,
    file: Arc<dyn File>,
}

impl DiskFailure {
    /// Draws a kind of call, an error and a frequency.
    #[must_use]
    pub fn random() -> Self {
        use DiskOp::{Look, Open, Read, Remove, Rename, SetLen, Sync, SyncDir, Write};
        let op = pick(&[Open, Read, Write, SetLen, Sync, Rename, Remove, SyncDir, Look]);
        Self::Calls { op, errno: pick(&ERRNOS), odds: pick(&[1, 1, 3, 20]) }
    }
}

impl FaultyDisk {
    fn check(&self, call: DiskOp) -> io::Result<()> {
        if !self.process.is_alive() {
            return Err(io::Error::other("the process is dead"));
        }
        match *self.failure.lock() {
            Some(DiskFailure::Calls { op, errno, odds }) if op == call && one_in(odds) => {
                Err(io::Error::from_raw_os_error(errno))
            }
            _ => Ok(()),
        }
    }
}

impl Disk for FaultyDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        self.check(DiskOp::Open)?;
        let may_create = matches!(mode, OpenMode::CreateNew | OpenMode::CreateOrOpen);
        if may_create
            && matches!(*self.failure.lock(), Some(DiskFailure::NoInodes))
            && !self.disk.exists(path)?
        {
            return Err(io::Error::from_raw_os_error(ENOSPC));
        }
        Ok(Arc::new(FaultyFile { disk: self.clone(), file: self.disk.open(path, mode)? }))
    }

    /// Without a location, every start looks like one after a reboot.
    fn origin(&self, path: &Path) -> FileOrigin {
        let is_log = path.parent().is_some_and(|dir| dir.ends_with("wal"));
        FileOrigin {
            birth_stamp: Some(if is_log { self.log_birth_stamp } else { self.birth_stamp }),
            location: None,
        }
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.check(DiskOp::SyncDir)?;
        self.disk.create_dir_all(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.check(DiskOp::Look)?;
        self.disk.list(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.check(DiskOp::Rename)?;
        self.disk.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.check(DiskOp::Remove)?;
        self.disk.remove(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.check(DiskOp::SyncDir)?;
        self.disk.sync_dir(dir)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.check(DiskOp::Look)?;
        self.disk.exists(path)
    }

    fn space(&self, path: &Path) -> io::Result<FilesystemSpace> {
        self.check(DiskOp::Look)?;
        self.disk.space(path)
    }

    fn lock_dir(&self, dir: &Path) -> io::Result<Box<dyn DirLock>> {
        self.check(DiskOp::Open)?;
        self.disk.lock_dir(dir)
    }
}

impl File for FaultyFile {
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.disk.check(DiskOp::Read)?;
        self.file.read_exact_at(buffer, offset)
    }

    fn write_all_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        self.disk.check(DiskOp::Write)?;
        self.file.write_all_at(data, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.disk.check(DiskOp::Sync)?;
        self.file.sync_data()
    }

    fn len(&self) -> io::Result<u64> {
        self.disk.check(DiskOp::Look)?;
        self.file.len()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.disk.check(DiskOp::SetLen)?;
        self.file.set_len(len)
    }
}
