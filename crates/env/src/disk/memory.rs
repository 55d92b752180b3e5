//! A disk in memory. It can have the same faults as real ones, and with the same seed, it behaves the same again.
//!
//! A new [`MemoryDisk`] never fails, and any number of threads can use it. So a real host can run on it and touch no
//! file.
//!
//! The simulator and crash tests turn faults on. After a power failure, everything that was synced is still there.
//! Everything else may be lost, kept, or partly written; this is decided for each sector and each file name (see
//! `inode.rs` and `directory.rs`). Tests keep a second handle to the disk, with which they can cut the power, restart,
//! flip bits, fill the disk and read its counters.
//!
//! ```
//! use std::path::Path;
//! use z4_env::{Disk, MemoryDisk, OpenMode};
//!
//! let disk = MemoryDisk::new(7);
//! disk.create_dir_all(Path::new("data"))?;
//! let file = disk.open(Path::new("data/log"), OpenMode::CreateNew)?;
//! file.write_all_at(b"promised", 0)?;
//! file.sync_data()?;
//! disk.sync_dir(Path::new("data"))?;
//! disk.crash();
//! assert!(file.len().is_err(), "handles from before the crash no longer work");
//! disk.restart();
//! assert_eq!(disk.open(Path::new("data/log"), OpenMode::Read)?.len()?, 8);
//! # Ok::<(), std::io::Error>(())
//! ```
//!
//! # Not here
//! - Renames to another directory (these fail), links and permissions: z4 does not use them.
//! - Writes to the wrong place, reads of old data, and syncs that report success without writing. A single host cannot
//!   protect itself against these.
//!
//! Source: Rebello et al. (ATC 2020) for failed syncs.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use xxhash_rust::xxh3::Xxh3;

use crate::{DirLock, Disk, File, FilesystemSpace, OpenMode, Rng};

mod directory;
mod faults;
mod file;
mod inode;
mod state;
#[cfg(test)]
mod tests;

pub use faults::{DiskCounters, DiskFaults, DiskOp, InjectedFault};
use file::MemoryFile;
use state::{DiskCallOutcome, PlannedFault, State, down, eio, missing};

/// A handle to a simulated disk. Clones are handles to the same disk.
#[derive(Clone)]
pub struct MemoryDisk(Arc<Mutex<State>>);

/// Where [`MemoryDisk::rot_random`] flipped a bit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BitRot {
    /// The path of the file with the flipped bit.
    pub path: PathBuf,
    /// The position of the changed byte in the file.
    pub offset: u64,
}

impl MemoryDisk {
    /// Returns an empty disk. `seed` decides which faults happen.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(State::new(seed))))
    }

    /// Returns a copy of the disk with a new seed. It contains the writes that were not synced yet, but no open
    /// handles and no locks. With copies, a test can try many different crashes at the same point.
    #[must_use]
    pub fn copy(&self, seed: u64) -> Self {
        let mut state = self.state().clone();
        state.generation += 1;
        state.locks.clear();
        state.reseed(seed);
        Self(Arc::new(Mutex::new(state)))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// Cuts the power. Sectors, file lengths and names that were not synced may be lost. All open handles and locks
    /// become invalid, and every call fails until [`Self::restart`]. Does nothing if the power is already off.
    pub fn crash(&self) {
        let mut state = self.state();
        if state.up {
            state.crash();
        }
    }

    /// Ends the process like kill -9: handles and locks become invalid, but no write is lost, because the page cache
    /// survives.
    pub fn kill(&self) {
        let mut state = self.state();
        if state.up {
            state.kill();
        }
    }

    /// Turns the power on again. Old handles stay invalid. A crash that was scheduled earlier is cancelled.
    pub fn restart(&self) {
        let mut state = self.state();
        state.up = true;
        state.crash_at = None;
        state.planned.take_if(|(_, plan)| matches!(plan, PlannedFault::Crash));
    }

    /// Returns whether the disk works. It does not work after a crash or kill until it is restarted.
    #[must_use]
    pub fn is_up(&self) -> bool {
        self.state().up
    }

    /// Sets the chances of faults.
    pub fn set_faults(&self, faults: DiskFaults) {
        self.state().faults = faults;
    }

    /// Returns the current chances of faults.
    #[must_use]
    pub fn faults(&self) -> DiskFaults {
        self.state().faults.clone()
    }

    /// Sets what happens when a call takes long: `pass` gets the time in nanoseconds, and should move a simulated clock
    /// forward. Without it, no call takes long.
    pub fn on_stall(&self, pass: impl Fn(u64) + Send + Sync + 'static) {
        self.state().on_stall = Some(Arc::new(pass));
    }

    /// Makes the `nth` call of kind `op` from now on fail with the error EIO. 1 is the next one.
    pub fn fail_nth(&self, op: DiskOp, nth: u64) {
        let mut state = self.state();
        let at = state.counters.op(op) + nth;
        state.eio_at.insert((op, at));
    }

    /// Cuts the power at the `nth` call from now on, after a part of its effect. 1 is the next one.
    pub fn crash_after(&self, nth: u64) {
        let mut state = self.state();
        state.crash_at = Some(state.counters.ops() + nth);
    }

    /// Like [`Self::crash_after`], but does not count the calls that only read.
    pub fn crash_at_change(&self, nth: u64) {
        self.state().planned = Some((nth, PlannedFault::Crash));
    }

    /// Saves a copy of the disk right before the `nth` call from now on that does not only read. So a test can let its
    /// code run to the end without an error, and then see what a crash at that point would have left.
    pub fn copy_at_change(&self, nth: u64) {
        self.state().planned = Some((nth, PlannedFault::Copy));
    }

    /// Returns the copy that [`Self::copy_at_change`] has asked for. If there were too few calls, cancels it.
    #[must_use]
    pub fn take_copy(&self) -> Option<Self> {
        let mut state = self.state();
        state.planned = None;
        state.saved.take().map(|saved| Self(Arc::new(Mutex::new(*saved))))
    }

    /// Cancels all scheduled faults that have not happened yet. The chances of faults stay the same.
    pub fn disarm(&self) {
        let mut state = self.state();
        state.eio_at.clear();
        state.crash_at = None;
        state.planned = None;
    }

    /// Limits the size of the disk to `bytes`; `None`: no limit. Files take whole blocks of 4 KiB. When the disk is
    /// full, a write stores what fits and fails with ENOSPC.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.state().set_capacity(bytes);
    }

    /// Sets whether every write fails with ENOSPC, even if it only replaces data. That is how a full file system
    /// behaves if it copies on write.
    pub fn set_full(&self, is_full: bool) {
        self.state().is_full = is_full;
    }

    /// Returns the space that all files take, bytes.
    #[must_use]
    pub fn used_bytes(&self) -> u64 {
        self.state().used_bytes()
    }

    /// Flips one bit of the byte at `offset` in `path`, both on the disk and in the page cache. Works even if the
    /// power is off.
    ///
    /// # Errors
    /// `NotFound` if there is no such file, `UnexpectedEof` if `offset` is beyond its end.
    pub fn rot(&self, path: &Path, offset: u64) -> io::Result<()> {
        let mut state = self.state();
        let id = state.find(path).ok_or_else(|| missing(path))?;
        if offset >= state.inode(id).len() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let bit = u32::try_from(state.rot.below(8)).expect("below 8");
        state.inode_mut(id).rot(offset, bit);
        state.counters.fired(InjectedFault::Rot);
        Ok(())
    }

    /// Makes every read of the byte at `offset` in `path` fail with EIO, as a bad sector does.
    ///
    /// # Errors
    /// `NotFound` if there is no such file.
    pub fn make_unreadable(&self, path: &Path, offset: u64) -> io::Result<()> {
        let mut state = self.state();
        let id = state.find(path).ok_or_else(|| missing(path))?;
        state.inode_mut(id).bad_byte = Some(offset);
        Ok(())
    }

    /// Flips a random bit in one of the files that `filter` accepts. Every byte is equally likely. Returns which
    /// byte it was, or `None` if these files are empty.
    pub fn rot_random(&self, filter: impl Fn(&Path) -> bool) -> Option<BitRot> {
        let files: Vec<_> = self.files().into_iter().filter(|(path, _)| filter(path)).collect();
        let total: u64 = files.iter().map(|(_, len)| len).sum();
        if total == 0 {
            return None;
        }
        let mut at = self.state().rot.below(total);
        for (path, len) in files {
            if at < len {
                self.rot(&path, at).expect("the file was there a moment ago");
                return Some(BitRot { path, offset: at });
            }
            at -= len;
        }
        unreachable!("the offset is below the sum of the lengths")
    }

    /// Returns all files with their lengths, in the order of their paths. Works even if the power is off, and does
    /// not count as a call to the disk.
    #[must_use]
    pub fn files(&self) -> Vec<(PathBuf, u64)> {
        self.state().files().map(|(path, inode)| (path, inode.len())).collect()
    }

    /// Returns the whole content of a file.
    ///
    /// # Errors
    /// As [`Disk::open`] and [`File::read_exact_at`].
    pub fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let file = self.open(path, OpenMode::Read)?;
        let mut bytes = vec![0; file.len()? as usize];
        file.read_exact_at(&mut bytes, 0).map(|()| bytes)
    }

    /// Replaces the whole content of a file and syncs it. Creates the file if it is missing.
    ///
    /// # Errors
    /// As [`Disk::open`] and [`File::write_all_at`].
    pub fn write(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        let file = self.open(path, OpenMode::CreateOrOpen)?;
        file.set_len(0)?;
        file.write_all_at(bytes, 0)?;
        file.sync_data()
    }

    /// Returns a hash of all file names, lengths and contents as a reader would see them. Equal runs have equal
    /// digests.
    #[must_use]
    pub fn digest(&self) -> u64 {
        let mut hash = Xxh3::new();
        for (path, inode) in self.state().files() {
            hash.update(path.as_os_str().as_encoded_bytes());
            hash.update(&[0]);
            hash.update(&inode.len().to_le_bytes());
            inode.visit(|bytes| hash.update(bytes));
        }
        hash.digest()
    }

    /// Returns how often each call was made and each fault happened.
    #[must_use]
    pub fn counters(&self) -> DiskCounters {
        self.state().counters.clone()
    }
}

impl Default for MemoryDisk {
    fn default() -> Self {
        Self::new(0)
    }
}

impl fmt::Debug for MemoryDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.files()).finish()
    }
}

impl Disk for MemoryDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        let mut state = self.state();
        let fate = state.begin(DiskOp::Open)?;
        if fate == DiskCallOutcome::Eio {
            return Err(eio());
        }
        let found = state.find(path);
        let opened = match (mode, found) {
            (OpenMode::CreateNew, Some(_)) => {
                Err(io::Error::new(io::ErrorKind::AlreadyExists, path.display().to_string()))
            }
            (_, Some(id)) => Ok(id),
            (OpenMode::CreateNew | OpenMode::CreateOrOpen, None)
                if fate == DiskCallOutcome::Crash && !state.coin() =>
            {
                Err(down())
            }
            (OpenMode::CreateNew | OpenMode::CreateOrOpen, None) => state.create(path),
            (OpenMode::Read | OpenMode::Write, None) => Err(missing(path)),
        };
        if fate == DiskCallOutcome::Crash {
            state.crash();
            return Err(down());
        }
        let inode = opened?;
        state.inode_mut(inode).handles += 1;
        let generation = state.generation;
        drop(state);
        Ok(Arc::new(MemoryFile { disk: self.clone(), inode, generation, writable: mode != OpenMode::Read }))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state();
        match state.begin(DiskOp::SyncDir)? {
            DiskCallOutcome::Go => state.make_dirs(path),
            DiskCallOutcome::Eio => Err(eio()),
            DiskCallOutcome::Crash => {
                if state.coin() {
                    // If a file is in the way, that error does not matter, because the call crashes anyway.
                    let _ = state.make_dirs(path);
                }
                state.crash();
                Err(down())
            }
        }
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut state = self.state();
        state.begin_whole(DiskOp::Look)?;
        state.list(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.state();
        let fate = state.begin(DiskOp::Rename)?;
        if fate == DiskCallOutcome::Eio {
            return Err(eio());
        }
        let done =
            if fate == DiskCallOutcome::Go || state.coin() { rename(&mut state, from, to) } else { Ok(()) };
        if fate == DiskCallOutcome::Crash {
            state.crash();
            return Err(down());
        }
        done
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state();
        let fate = state.begin(DiskOp::Remove)?;
        if fate == DiskCallOutcome::Eio {
            return Err(eio());
        }
        let done =
            if fate == DiskCallOutcome::Go || state.coin() { remove(&mut state, path) } else { Ok(()) };
        if fate == DiskCallOutcome::Crash {
            state.crash();
            return Err(down());
        }
        done
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let mut state = self.state();
        state.begin_whole(DiskOp::SyncDir)?;
        state.sync_dir(dir)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        let mut state = self.state();
        state.begin_whole(DiskOp::Look)?;
        Ok(state.find(path).is_some() || state.is_dir(path))
    }

    fn space(&self, _path: &Path) -> io::Result<FilesystemSpace> {
        let mut state = self.state();
        state.begin_whole(DiskOp::Look)?;
        let free = state.free_bytes();
        Ok(FilesystemSpace { free, total: free + state.used_bytes(), filesystem: 0 })
    }

    fn lock_dir(&self, dir: &Path) -> io::Result<Box<dyn DirLock>> {
        let mut state = self.state();
        state.begin_whole(DiskOp::Open)?;
        state.directory(dir)?;
        let path = dir.join("LOCK");
        if !state.locks.insert(dir.to_owned()) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        if state.find(&path).is_none() {
            state.create(&path)?;
        }
        let generation = state.generation;
        drop(state);
        Ok(Box::new(MemoryLock { disk: self.clone(), dir: dir.to_owned(), generation }))
    }
}

fn rename(state: &mut State, from: &Path, to: &Path) -> io::Result<()> {
    if from.parent() != to.parent() {
        return Err(io::Error::new(
            io::ErrorKind::CrossesDevices,
            "the simulated disk renames within a directory",
        ));
    }
    if state.find(from).is_none() {
        return Err(missing(from));
    }
    if state.is_dir(to) {
        return Err(io::Error::new(io::ErrorKind::IsADirectory, to.display().to_string()));
    }
    let (_, new) = state.entry(to)?;
    let (directory, old) = state.entry(from)?;
    directory.rename(old, new);
    Ok(())
}

fn remove(state: &mut State, path: &Path) -> io::Result<()> {
    if state.find(path).is_none() {
        return Err(missing(path));
    }
    let (directory, name) = state.entry(path)?;
    directory.unlink(name);
    Ok(())
}

struct MemoryLock {
    disk: MemoryDisk,
    dir: PathBuf,
    generation: u64,
}

impl DirLock for MemoryLock {}

impl Drop for MemoryLock {
    fn drop(&mut self) {
        let mut state = self.disk.state();
        if state.generation == self.generation {
            state.locks.remove(&self.dir);
        }
    }
}
