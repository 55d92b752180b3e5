//! A simulated directory: the file names that a reader sees, the names that are durable, and the operations in between.
//!
//! Creating, renaming and removing a file takes effect at once for readers, and is added to a list of pending
//! operations. Syncing the directory makes all of them durable. After a crash, the first operations of the list are
//! kept and the rest is lost, as in a file system with a journal: an operation is never kept if an earlier one of the
//! same directory is lost. Different directories are independent of each other. `DiskFaults::names_in_any_order` gives
//! up that order.
//!
//! # Caveats
//! - On ext4, syncing a new file also makes its name durable. POSIX does not promise this, so it is not the case here.

use std::collections::{BTreeMap, BTreeSet};

use super::faults::{DiskCounters, InjectedFault};
use crate::{Rng, SeededRng};

/// The number of a file. It is never used again.
pub(crate) type InodeId = u64;

#[derive(Debug, Clone)]
enum NameOp {
    Link(String, InodeId),
    Rename(String, String, InodeId),
    Unlink(String),
}

/// A directory. Subdirectories are not listed here, because they are durable as soon as they are created
/// (`Disk::create_dir_all`).
#[derive(Debug, Clone, Default)]
pub(crate) struct Directory {
    now: BTreeMap<String, InodeId>,
    durable: BTreeMap<String, InodeId>,
    /// Creations, renames and removals of files that are not durable yet. Invariant: applying them to `durable` in
    /// order gives `now`.
    pending: Vec<NameOp>,
}

impl NameOp {
    fn apply(&self, names: &mut BTreeMap<String, InodeId>) {
        match self {
            Self::Link(name, inode) => {
                names.insert(name.clone(), *inode);
            }
            Self::Rename(from, to, inode) => {
                names.remove(from);
                names.insert(to.clone(), *inode);
            }
            Self::Unlink(name) => {
                names.remove(name);
            }
        }
    }
}

impl Directory {
    /// Returns the names that a reader sees, sorted, with their files.
    pub(crate) fn names(&self) -> &BTreeMap<String, InodeId> {
        &self.now
    }

    pub(crate) fn link(&mut self, name: &str, inode: InodeId) {
        self.perform(NameOp::Link(name.to_owned(), inode));
    }

    /// Renames a file. The caller must have checked that `from` exists. Renaming a file to its own name has no effect.
    pub(crate) fn rename(&mut self, from: &str, to: &str) {
        if from != to {
            self.perform(NameOp::Rename(from.to_owned(), to.to_owned(), self.now[from]));
        }
    }

    pub(crate) fn unlink(&mut self, name: &str) {
        self.perform(NameOp::Unlink(name.to_owned()));
    }

    fn perform(&mut self, op: NameOp) {
        op.apply(&mut self.now);
        self.pending.push(op);
    }

    /// Makes all operations durable. Returns the files that are now unlinked for good.
    pub(crate) fn sync(&mut self) -> BTreeSet<InodeId> {
        let mut nameless = BTreeSet::from_iter(self.reachable());
        for op in self.pending.drain(..) {
            op.apply(&mut self.durable);
        }
        assert_eq!(self.durable, self.now, "synced names are the names readers see");

        for named in self.now.values() {
            nameless.remove(named);
        }
        nameless
    }

    /// Simulates a crash: keeps only the first few of the operations that are not durable yet, anything from none to
    /// all. With `any_order`, it may keep some of the later ones too.
    pub(crate) fn crash(&mut self, any_order: bool, rng: &mut SeededRng, counters: &mut DiskCounters) {
        if !self.pending.is_empty() {
            let kept = rng.below(self.pending.len() as u64 + 1) as usize;
            for (nth, op) in self.pending.drain(..).enumerate() {
                if nth < kept || (any_order && rng.chance(1, 2)) {
                    op.apply(&mut self.durable);
                    counters.fired(InjectedFault::NameKept);
                } else {
                    counters.fired(InjectedFault::NameLost);
                }
            }
        }
        self.now.clone_from(&self.durable);
    }

    /// Returns the files that have a name in this directory, or could have one after a crash.
    pub(crate) fn reachable(&self) -> impl Iterator<Item = InodeId> {
        let linked = self.pending.iter().filter_map(|op| match op {
            NameOp::Link(_, inode) => Some(inode),
            NameOp::Rename(..) | NameOp::Unlink(_) => None,
        });
        self.durable.values().chain(linked).copied()
    }
}
