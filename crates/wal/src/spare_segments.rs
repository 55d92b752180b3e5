//! Spares: files that are filled with zeros in advance, so that appending to them changes neither their length nor
//! their blocks.
//!
//! `fallocate` alone would not be enough: it reserves the blocks, but the first write to each still changes metadata.
//! So every byte is written once. As this takes long, the caller runs [`SegmentPreallocator`] on a background thread.
//! It writes in small parts with pauses, because one sync of 64 MiB delayed the syncs of the log by up to 100 ms.
//!
//! # Invariants
//! - A file named `.spare` has its full length on disk: it was written and synced as `.tmp` first, or was a segment.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use z4_env::{Disk, OpenMode};

/// How many bytes of zeros are written at once when a spare file is created. After each such write there is a
/// pause, so that others can use the disk.
const CHUNK: usize = 256 << 10;
/// Old segments are kept as spares up to this many times the number that is created in advance.
const KEPT_PER_TARGET: usize = 4;

/// The spare files of a log: files that are already filled with zeros and will become parts of the log.
pub(crate) struct SpareSegments {
    dir: PathBuf,
    segment_bytes: u64,
    target: usize,
    pool: Mutex<Pool>,
}

#[derive(Default)]
struct Pool {
    ready: VecDeque<u64>,
    /// The least number of files that were ready at any time since [`SpareSegments::take_unneeded`].
    unused: usize,
    /// The name of the next spare file. Each name is used once per process. The number in this name has no meaning:
    /// the file gets its real number when it becomes part of the log.
    next: u64,
}

impl SpareSegments {
    pub(crate) fn new(dir: &Path, segment_bytes: u64, target: usize, found: Vec<u64>) -> Self {
        let next = found.iter().max().map_or(1, |n| n + 1);
        let pool = Mutex::new(Pool { ready: found.into(), unused: 0, next });
        Self { dir: dir.to_owned(), segment_bytes, target, pool }
    }

    /// Returns the path of a spare file.
    pub(crate) fn path(&self, name: u64) -> PathBuf {
        self.dir.join(format!("{name:016x}.spare"))
    }

    pub(crate) fn take(&self) -> Option<u64> {
        let mut pool = self.pool.lock();
        let name = pool.ready.pop_front();
        pool.unused = pool.unused.min(pool.ready.len());
        name
    }

    /// Takes the files beyond the target that nobody has needed since the last call.
    pub(crate) fn take_unneeded(&self) -> Vec<u64> {
        let mut pool = self.pool.lock();
        let count = pool.unused.saturating_sub(self.target);
        let names = pool.ready.drain(..count).collect();
        pool.unused = pool.ready.len();
        names
    }

    pub(crate) fn put(&self, name: u64) {
        self.pool.lock().ready.push_back(name);
    }

    pub(crate) fn new_name(&self) -> u64 {
        let mut pool = self.pool.lock();
        pool.next += 1;
        pool.next - 1
    }

    pub(crate) fn ready(&self) -> usize {
        self.pool.lock().ready.len()
    }

    pub(crate) fn wanted(&self) -> bool {
        self.ready() < self.target
    }

    /// Returns whether an old segment should become a spare. A checkpoint frees many at once, and a busy log will
    /// need them again soon.
    pub(crate) fn has_room(&self) -> bool {
        self.ready() < self.target * KEPT_PER_TARGET
    }
}

/// Creates spare files for a log, one per call. Clones create spare files for the same log.
#[derive(Clone)]
pub struct SegmentPreallocator {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) spares: Arc<SpareSegments>,
}

impl SegmentPreallocator {
    /// Creates one spare file and makes it durable. Returns false if there are enough already. Call this on one
    /// background thread, each time a log file is full or was recycled. If two threads call it at once, they may
    /// create one file too many.
    ///
    /// # Errors
    /// Any error of the system, most likely `StorageFull`. The unfinished file is removed, and the log itself is not
    /// affected.
    pub fn make(&self) -> io::Result<bool> {
        if !self.spares.wanted() {
            return Ok(false);
        }
        let name = self.spares.new_name();
        let unfinished = self.spares.dir.join(format!("{name:016x}.spare.tmp"));
        let made = self.write(&unfinished, name);
        match made {
            Ok(()) => self.spares.put(name),
            // The first error matters. If the file stays, the next start removes it.
            Err(_) => drop(self.disk.remove(&unfinished)),
        }
        made.map(|()| true)
    }

    fn write(&self, unfinished: &Path, name: u64) -> io::Result<()> {
        let file = self.disk.open(unfinished, OpenMode::CreateNew)?;
        let zeros = vec![0; CHUNK.min(usize::try_from(self.spares.segment_bytes).unwrap_or(CHUNK))];
        let mut at = 0;
        while at < self.spares.segment_bytes {
            let n = (zeros.len() as u64).min(self.spares.segment_bytes - at);
            file.write_all_at(&zeros[..n as usize], at)?;
            at += n;
            file.give_way()?;
        }
        file.sync_data()?;
        self.disk.rename(unfinished, &self.spares.path(name))?;
        self.disk.sync_dir(&self.spares.dir)
    }
}
