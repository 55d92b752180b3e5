//! The whole simulated disk: directories, files, locks, scheduled faults, and whether the power is on.
//!
//! Every call starts with [`State::begin`], which counts it, may let it stall, and decides its [`DiskCallOutcome`]. If
//! the power is to fail during the call, the call takes part of its effect first and then calls [`State::crash`], as a
//! real power failure can leave half a write behind.
//!
//! # Invariants
//! - While the power is off, no call has an effect. Handles and locks from before a crash never work again.
//! - `free_blocks` is the capacity minus the blocks of all files, including open files without a name.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::directory::{Directory, InodeId};
use super::faults::{DiskCounters, DiskFaults, DiskOp, InjectedFault};
use super::inode::{BLOCK, Inode};
use crate::{Rng, SeededRng};

/// The capacity of a simulated disk by default: 1 TiB.
const CAPACITY_DEFAULT: u64 = 1 << 40;
/// Largest file size, bytes. Without it, a wrong offset would allocate gigabytes of block table instead of failing.
const FILE_BYTES_MAX: u64 = 16 << 30;
const PPM: u64 = 1_000_000;

/// What happens to a call to the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DiskCallOutcome {
    Go,
    Eio,
    Crash,
}

/// What a test has planned for a later call that changes the disk.
#[derive(Clone, Copy)]
pub(crate) enum PlannedFault {
    Crash,
    Copy,
}

#[derive(Clone)]
pub(crate) struct State {
    /// How many crashes and kills there were. Handles remember this number, so that old ones can be refused.
    pub(crate) generation: u64,
    pub(crate) up: bool,
    dirs: BTreeMap<PathBuf, Directory>,
    inodes: BTreeMap<InodeId, Inode>,
    /// Files that are durably unlinked, but still open.
    orphans: Vec<InodeId>,
    next_inode: InodeId,
    pub(crate) locks: BTreeSet<PathBuf>,
    capacity_blocks: u64,
    free_blocks: u64,
    /// Whether all writes are refused, however many blocks are free.
    pub(crate) is_full: bool,
    pub(crate) faults: DiskFaults,
    /// Calls that fail with EIO: their kind, and their number among the calls of this kind.
    pub(crate) eio_at: BTreeSet<(DiskOp, u64)>,
    /// The number of the call at which the power fails.
    pub(crate) crash_at: Option<u64>,
    /// What happens at a later call that changes the disk, and at which one. 1 is the next.
    pub(crate) planned: Option<(u64, PlannedFault)>,
    /// The copy that [`PlannedFault::Copy`] has made.
    pub(crate) saved: Option<Box<Self>>,
    pub(crate) counters: DiskCounters,
    pub(crate) on_stall: Option<Arc<dyn Fn(u64) + Send + Sync>>,
    chance: SeededRng,
    damage: SeededRng,
    pub(crate) rot: SeededRng,
}

impl State {
    pub(crate) fn new(seed: u64) -> Self {
        let rng = SeededRng::new(seed);
        let capacity_blocks = CAPACITY_DEFAULT / BLOCK as u64;
        Self {
            generation: 0,
            up: true,
            dirs: BTreeMap::new(),
            inodes: BTreeMap::new(),
            orphans: Vec::new(),
            next_inode: 1,
            locks: BTreeSet::new(),
            capacity_blocks,
            free_blocks: capacity_blocks,
            is_full: false,
            faults: DiskFaults::default(),
            eio_at: BTreeSet::new(),
            crash_at: None,
            planned: None,
            saved: None,
            counters: DiskCounters::default(),
            on_stall: None,
            chance: rng.fork(1),
            damage: rng.fork(2),
            rot: rng.fork(3),
        }
    }

    /// Sets a new seed. The content of the disk stays.
    pub(crate) fn reseed(&mut self, seed: u64) {
        let rng = SeededRng::new(seed);
        (self.chance, self.damage, self.rot) = (rng.fork(1), rng.fork(2), rng.fork(3));
    }

    /// Counts a call and decides what happens to it.
    pub(crate) fn begin(&mut self, op: DiskOp) -> io::Result<DiskCallOutcome> {
        if !self.up {
            return Err(down());
        }
        self.counters.called(op);
        if self.crash_at.is_some_and(|at| self.counters.ops() >= at) {
            self.crash_at = None;
            return Ok(DiskCallOutcome::Crash);
        }
        if !matches!(op, DiskOp::Read | DiskOp::Look) {
            match self.planned.take() {
                Some((..=1, PlannedFault::Crash)) => return Ok(DiskCallOutcome::Crash),
                Some((..=1, PlannedFault::Copy)) => self.saved = Some(Box::new(self.clone())),
                later => self.planned = later.map(|(nth, plan)| (nth - 1, plan)),
            }
        }
        if self.draw(self.faults.stall_ppm)
            && let Some(pass) = &self.on_stall
        {
            pass(self.chance.below(u64::from(self.faults.stall_ms_max) * 1_000_000 + 1));
            self.counters.fired(InjectedFault::Stall);
        }
        let scheduled = self.eio_at.remove(&(op, self.counters.op(op)));
        if scheduled || self.draw(self.faults.eio_ppm(op)) {
            self.counters.fired(InjectedFault::eio(op));
            return Ok(DiskCallOutcome::Eio);
        }
        Ok(DiskCallOutcome::Go)
    }

    /// Like [`State::begin`], but for calls that have their whole effect or none. They either succeed or return the
    /// error.
    pub(crate) fn begin_whole(&mut self, op: DiskOp) -> io::Result<()> {
        match self.begin(op)? {
            DiskCallOutcome::Go => Ok(()),
            DiskCallOutcome::Eio => Err(eio()),
            DiskCallOutcome::Crash => {
                self.crash();
                Err(down())
            }
        }
    }

    fn draw(&mut self, ppm: u32) -> bool {
        ppm > 0 && self.chance.chance(u64::from(ppm), PPM)
    }

    /// Cuts the power. Everything that was not synced may be lost.
    pub(crate) fn crash(&mut self) {
        self.counters.fired(InjectedFault::Crash);
        for directory in self.dirs.values_mut() {
            directory.crash(self.faults.names_in_any_order, &mut self.damage, &mut self.counters);
        }
        for inode in self.inodes.values_mut() {
            inode.crash(&mut self.damage, &mut self.counters);
        }
        self.stop();
    }

    /// Simulates that the process is killed. The page cache survives, so nothing is lost.
    pub(crate) fn kill(&mut self) {
        self.counters.fired(InjectedFault::Kill);
        for inode in self.inodes.values_mut() {
            inode.handles = 0;
        }
        self.stop();
    }

    fn stop(&mut self) {
        self.up = false;
        self.generation += 1;
        self.locks.clear();

        // No file is open now, and a crash may have undone any creation.
        let reachable = BTreeSet::from_iter(self.dirs.values().flat_map(Directory::reachable));
        self.inodes.retain(|id, _| reachable.contains(id));
        self.orphans.clear();
        self.count_free_blocks();
    }

    /// Gives up one handle of a file.
    pub(crate) fn close(&mut self, id: InodeId) {
        self.inode_mut(id).handles -= 1;
        self.delete_orphans();
    }

    /// Makes the names in a directory durable.
    pub(crate) fn sync_dir(&mut self, path: &Path) -> io::Result<()> {
        let nameless = self.directory(path)?.sync();
        self.orphans.extend(nameless);
        self.delete_orphans();
        Ok(())
    }

    /// Deletes the orphans that are not open.
    fn delete_orphans(&mut self) {
        let closed = Vec::from_iter(self.orphans.extract_if(.., |id| self.inodes[id].handles == 0));
        for id in closed {
            let blocks = self.inodes.remove(&id).expect("an orphan is listed once").allocated();
            // A full disk may hold more than its capacity, if that was lowered.
            if self.free_blocks == 0 { self.count_free_blocks() } else { self.free_blocks += blocks }
        }
    }

    fn count_free_blocks(&mut self) {
        self.free_blocks = self.capacity_blocks.saturating_sub(self.used_bytes() / BLOCK as u64);
    }

    pub(crate) fn set_capacity(&mut self, bytes: Option<u64>) {
        self.capacity_blocks = bytes.unwrap_or(CAPACITY_DEFAULT) / BLOCK as u64;
        self.count_free_blocks();
    }

    pub(crate) fn free_bytes(&self) -> u64 {
        self.free_blocks * BLOCK as u64
    }

    pub(crate) fn used_bytes(&self) -> u64 {
        self.inodes.values().map(Inode::allocated).sum::<u64>() * BLOCK as u64
    }

    // Functions about file names.

    /// Returns the directory that contains `path`, and the name of the file in it.
    pub(crate) fn entry<'a>(&mut self, path: &'a Path) -> io::Result<(&mut Directory, &'a str)> {
        let name = path.file_name().and_then(OsStr::to_str).ok_or_else(|| invalid(path))?;
        let parent = path.parent().ok_or_else(|| invalid(path))?;
        Ok((self.directory(parent)?, name))
    }

    pub(crate) fn directory(&mut self, path: &Path) -> io::Result<&mut Directory> {
        if is_root(path) {
            return Ok(self.dirs.entry(path.to_owned()).or_default());
        }
        self.dirs.get_mut(path).ok_or_else(|| missing(path))
    }

    pub(crate) fn make_dirs(&mut self, path: &Path) -> io::Result<()> {
        for dir in path.ancestors() {
            if !is_root(dir) && self.find(dir).is_some() {
                return Err(io::Error::new(io::ErrorKind::NotADirectory, dir.display().to_string()));
            }
        }
        for dir in path.ancestors() {
            self.dirs.entry(dir.to_owned()).or_default();
        }
        Ok(())
    }

    /// Returns the file at `path`, if there is one.
    pub(crate) fn find(&self, path: &Path) -> Option<InodeId> {
        let name = path.file_name()?.to_str()?;
        self.dirs.get(path.parent()?)?.names().get(name).copied()
    }

    pub(crate) fn is_dir(&self, path: &Path) -> bool {
        is_root(path) || self.dirs.contains_key(path)
    }

    /// Creates an empty file.
    pub(crate) fn create(&mut self, path: &Path) -> io::Result<InodeId> {
        if self.is_dir(path) {
            return Err(io::Error::new(io::ErrorKind::IsADirectory, path.display().to_string()));
        }
        let id = self.next_inode;
        let (directory, name) = self.entry(path)?;
        directory.link(name, id);
        self.next_inode += 1;
        self.inodes.insert(id, Inode::default());
        Ok(id)
    }

    /// Returns the names of files and directories in `dir`, sorted.
    pub(crate) fn list(&mut self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names: Vec<String> = self.directory(dir)?.names().keys().cloned().collect();
        // Paths sort by component, so a directory's descendants come right after it.
        let later = self.dirs.range(dir.to_owned()..).map(|(path, _)| path);
        let below = later.take_while(|path| path.starts_with(dir));
        let children = below.filter(|path| path.parent() == Some(dir));
        names.extend(children.filter_map(|path| Some(path.file_name()?.to_str()?.to_owned())));
        names.sort_unstable();
        Ok(names)
    }

    /// Returns all files that have a name, in the order of their paths.
    pub(crate) fn files(&self) -> impl Iterator<Item = (PathBuf, &Inode)> {
        self.dirs.iter().flat_map(|(dir, entries)| {
            entries.names().iter().map(|(name, id)| (dir.join(name), &self.inodes[id]))
        })
    }

    // Functions about the content of files.

    pub(crate) fn inode(&self, id: InodeId) -> &Inode {
        self.inodes.get(&id).expect("a handle or a name keeps its file")
    }

    pub(crate) fn inode_mut(&mut self, id: InodeId) -> &mut Inode {
        self.inodes.get_mut(&id).expect("a handle or a name keeps its file")
    }

    /// Writes as much as fits. Then the kernel may write something on its own.
    pub(crate) fn write(&mut self, id: InodeId, data: &[u8], offset: u64) -> io::Result<()> {
        if offset.saturating_add(data.len() as u64) > FILE_BYTES_MAX {
            return Err(io::Error::from_raw_os_error(EFBIG));
        }
        let inode = self.inodes.get_mut(&id).expect("a handle keeps its file");
        let written = if self.is_full { 0 } else { inode.write(data, offset, &mut self.free_blocks) };
        if written < data.len() {
            self.counters.fired(InjectedFault::DiskFull);
            return Err(io::Error::from_raw_os_error(ENOSPC));
        }
        if self.faults.writeback_ppm > 0
            && self.chance.chance(u64::from(self.faults.writeback_ppm), PPM)
            && inode.write_back(&mut self.chance)
        {
            self.counters.fired(InjectedFault::Writeback);
        }
        Ok(())
    }

    /// Writes the first part of `data`, of random length, for a call that fails.
    pub(crate) fn write_partly(&mut self, id: InodeId, data: &[u8], offset: u64) {
        let prefix = self.chance.below(data.len() as u64 + 1) as usize;
        // An error here does not matter, because the call fails anyway.
        let _ = self.write(id, &data[..prefix], offset);
    }

    pub(crate) fn set_len(&mut self, id: InodeId, len: u64) -> io::Result<()> {
        if len > FILE_BYTES_MAX {
            return Err(io::Error::from_raw_os_error(EFBIG));
        }
        let inode = self.inodes.get_mut(&id).expect("a handle keeps its file");
        inode.set_len(len, &mut self.free_blocks);
        Ok(())
    }

    pub(crate) fn fail_sync(&mut self, id: InodeId) {
        let inode = self.inodes.get_mut(&id).expect("a handle keeps its file");
        inode.fail_sync(&mut self.chance);
    }

    /// Returns true in half of all cases. Decides whether a call during which the power fails takes effect first.
    pub(crate) fn coin(&mut self) -> bool {
        self.chance.chance(1, 2)
    }
}

const EIO: i32 = 5;
const EFBIG: i32 = 27;
const ENOSPC: i32 = 28;

/// Returns the error for a disk that cannot read or write.
pub(crate) fn eio() -> io::Error {
    io::Error::from_raw_os_error(EIO)
}

/// Returns the error for calls while the power is off, or through a handle from before a crash.
pub(crate) fn down() -> io::Error {
    io::Error::other("the simulated machine is down")
}

pub(crate) fn missing(path: &Path) -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, format!("{}: no such file or directory", path.display()))
}

fn invalid(path: &Path) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, format!("{}: not a file name", path.display()))
}

fn is_root(path: &Path) -> bool {
    path.parent().is_none()
}
