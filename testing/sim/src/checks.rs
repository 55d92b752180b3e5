//! Violations, and the checks that need no model: all replicas have the same digest at the same index, and terms and
//! indexes never go back.
//!
//! Each violation names the promise that was broken:
//!
//! - `P1`: an answer is sent only after its entry is durable
//! - `P2`: no task is delivered early
//! - `P3`: a task has one lease at a time
//! - `P4`: a task is delivered until it ends
//! - `P5`: a task is not delivered after its ack
//! - `P6`: a request creates its tasks once
//! - `P8`: nothing is lost, unless the host refuses to start and names the damaged file
//! - `P11`: equal indexes have equal digests and rows
//! - `P12`: the host's time follows the wall clock
//! - `C5`: terms, commit indexes and applied indexes never go back
//! - `D2`: a command that failed has no effect
//! - `T1`: only tasks that were pushed are delivered, with the content that was pushed
//! - `T10`: tasks are delivered in order
//! - `KV-LIN`, `KV-MODEL`, `KV-WATCH`, `KV-LEASE`: the promises of the key-value store (see `kv.rs`)
//! - `REG-LIN`: the history of a register is linearizable (see `cluster/register.rs`)
//! - `PLACE`: replicas are where their placement says (see `cluster/placement.rs`)
//! - `SLEEP`: idle shards hibernate, and wake up in time (see `cluster/hibernation.rs`)
//! - `LIVE`: the system makes progress
//! - `STATE`: the rows do not contradict each other
//! - `FAULT`: the host ends, or refuses to start, only if there is a reason
//! - `PANIC`: nothing panics

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use z4_host::HostMachine;
use z4_multiraft::{DigestObserver, Driver, ReplicaStatus};
use z4_task_shard::ShardRowsRef;
use z4_types::{Index, ShardId, Term};

use crate::full_api::EntryCollector;

/// A promise of z4 that was broken in a simulation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The name of the promise, from the list in the module documentation.
    pub promise: &'static str,
    /// A description of what happened.
    pub what: String,
}

impl Violation {
    /// Returns a violation of `promise`.
    pub fn new(promise: &'static str, what: impl Into<String>) -> Self {
        Self { promise, what: what.into() }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.promise, self.what)
    }
}

/// The result of a check: nothing, or the promise that was broken.
pub type CheckResult = Result<(), Violation>;

/// Returns a violation from the surrounding function unless the condition is true.
macro_rules! ensure {
    ($holds:expr, $promise:literal, $($text:tt)*) => {
        if !$holds {
            return Err($crate::checks::Violation::new($promise, format!($($text)*)));
        }
    };
}
pub(crate) use ensure;

/// The digest of the state after every entry that was applied, in all shards. All replicas must have the same
/// digests. Clones share the data.
#[derive(Debug, Clone, Default)]
pub struct StateDigests {
    seen: Arc<Mutex<Seen>>,
    /// Collects every entry that is added to these digests.
    pub tap: EntryCollector,
}

#[derive(Debug, Default)]
struct Seen {
    by_index: BTreeMap<(ShardId, Index), u64>,
    repeated: u64,
    wrong: Option<Violation>,
}

impl StateDigests {
    fn seen(&self) -> MutexGuard<'_, Seen> {
        self.seen.lock()
    }

    /// Returns a function that the host's driver calls after each applied entry. It compares the digest with the one
    /// that another replica had after the same entry. If `learn` is set, it also stores the digests of entries that
    /// no replica has applied before.
    pub fn watch(&self, learn: bool) -> DigestObserver {
        let shared = self.clone();
        Box::new(move |shard, entry, digest| {
            let index = entry.index;
            if learn {
                shared.tap.see(shard, entry);
            }
            let seen = &mut *shared.seen();
            match seen.by_index.get(&(shard, index)) {
                Some(first) if *first == digest => seen.repeated += 1,
                Some(first) => {
                    let what = format!(
                        "shard {shard}, entry {index}: digest {digest:016x}, was {first:016x} before"
                    );
                    seen.wrong.get_or_insert(Violation::new("P11", what));
                }
                None if learn => drop(seen.by_index.insert((shard, index), digest)),
                None => {}
            }
        })
    }

    /// Returns how often an entry was applied again with the same digest.
    #[must_use]
    pub fn repeated(&self) -> u64 {
        self.seen().repeated
    }

    /// Returns how many different entries were applied.
    #[must_use]
    pub fn entries(&self) -> u64 {
        self.seen().by_index.len() as u64
    }

    /// Returns the index of the last entry of `shard` that was applied.
    #[must_use]
    pub fn last(&self, shard: ShardId) -> Index {
        let seen = self.seen();
        let last = seen.by_index.range((shard, Index(0))..=(shard, Index(u64::MAX))).next_back();
        last.map_or(Index(0), |((_, index), _)| *index)
    }

    /// Returns an error if replicas ever had different digests after the same entry.
    ///
    /// # Errors
    /// A violation of P11; see the documentation of the module.
    pub fn check(&self) -> CheckResult {
        self.seen().wrong.clone().map_or(Ok(()), Err)
    }
}

/// The highest term, commit index and applied index of each shard that were seen so far. They must never go back.
#[derive(Debug, Clone, Default)]
pub struct RaftProgress(BTreeMap<ShardId, (Term, Index, Index)>);

impl RaftProgress {
    /// Checks that no term or index of a host's shards has gone back. After a restart, the indexes may be lower
    /// until the log was replayed; `recovered` says that this is over.
    ///
    /// # Errors
    /// A violation of C5; see the documentation of the module.
    pub fn check(&mut self, replicas: &[ReplicaStatus], recovered: bool) -> CheckResult {
        for status in replicas {
            let seen = self.0.entry(status.shard).or_default();
            let shard = status.shard;
            ensure!(
                status.applied <= status.commit
                    && status.commit <= status.last
                    && status.durable <= status.applied,
                "C5",
                "shard {shard}: durable {} <= applied {} <= commit {} <= last {} does not hold",
                status.durable,
                status.applied,
                status.commit,
                status.last
            );
            ensure!(
                status.term >= seen.0,
                "C5",
                "shard {shard}: the term went from {} to {}",
                seen.0,
                status.term
            );
            seen.0 = status.term;
            if !recovered {
                continue;
            }
            ensure!(
                status.commit >= seen.1,
                "C5",
                "shard {shard}: the commit index went from {} to {}",
                seen.1,
                status.commit
            );
            ensure!(
                status.applied >= seen.2,
                "C5",
                "shard {shard}: the applied index went from {} to {}",
                seen.2,
                status.applied
            );
            (seen.1, seen.2) = (status.commit, status.applied);
        }
        Ok(())
    }
}

/// Checks all rows of all shards with tasks against each other and against what the host keeps in memory.
///
/// # Errors
/// A description of the first contradiction.
pub fn check_machines(driver: &mut Driver<HostMachine>) -> Result<(), String> {
    let mut wrong = Ok(());
    driver.for_each(|shard, machine, store| {
        if let Some(tasks) = machine.native::<z4_task_shard::TaskShard>()
            && wrong.is_ok()
        {
            wrong =
                tasks.machine().check(&ShardRowsRef(store)).map_err(|what| format!("shard {shard}: {what}"));
        }
    });
    wrong
}
