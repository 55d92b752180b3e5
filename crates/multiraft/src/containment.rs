//! Applies an entry so that a failed check or a panic costs one command, and not the host (P21).
//!
//! An entry that fails is rolled back. We then look for a *remedy* in dry runs. The machine remembers what it was doing
//! when it failed, so the next run leaves that out, and so on until the entry passes:
//! ```text
//! entry 41    timers · push a · push b · ack c
//! dry run 1   fails in the timer of task 7         quarantine task 7
//! dry run 2   fails in push b                      reject command 2
//! dry run 3   passes                               the remedy: quarantine task 7, and reject command 2
//! ```
//! Some work is done once for all commands, at the end of the entry. If that fails, we bisect the commands.
//!
//! A dry run starts from a machine that has just read its rows. So its result does not depend on a replica's caches,
//! and replicas with the same rows and the same bug find the same remedy.
//!
//! # Invariants
//! - After a failure, the rows and the digest are those from before the entry.
//! - A remedy takes effect only after it was committed to the log.
//!
//! # Not here
//! - Agreeing on the remedy: `replica/bugs.rs`. When a scope is quarantined: `bug_log.rs` in `z4-machine`.
//!
//! Sources: ADR-0067.

mod remedy;

use std::collections::BTreeSet;
use std::sync::Arc;

use z4_machine::bug_log::{self, BugLog, FailedWork, WorkScope};
use z4_store::ShardStore;
use z4_types::{CaughtFault, ErrorKind, LogEntry, Millis, ReplicaFault, ShardId, ShardTime};

pub(crate) use remedy::Remedy;
pub use remedy::is_remedy;

/// After this many failures in one entry, the failing command is rejected together with all that follow it. Each
/// failure takes a dry run of the whole entry, while the shard waits.
const FAILURES_MAX: usize = 256;

/// A state machine that can leave out the work in which it has failed. Commands are named by their position in the
/// entry.
pub trait BugContainment {
    /// Rebuilds the machine from its rows, including the bug log, while callers and consumers stay. The commands
    /// in `rejected` are left out of the next entry.
    ///
    /// # Errors
    /// If storage fails or the rows cannot be understood.
    fn recover(&mut self, store: &ShardStore, rejected: &BTreeSet<u32>) -> Result<(), ReplicaFault>;

    /// Applies an entry without telling anybody.
    ///
    /// # Errors
    /// As [`crate::StateMachine::apply`].
    fn dry_run(&mut self, store: &mut ShardStore, entry: &LogEntry) -> Result<(), ReplicaFault>;

    /// Returns the time at which an entry is applied, and its number of commands.
    ///
    /// # Errors
    /// If the entry cannot be read.
    fn outline(&self, entry: &LogEntry) -> Result<(ShardTime, u32), ReplicaFault>;

    /// After a failed dry run, returns the command that was running, if any.
    fn running_command(&self) -> Option<u32>;

    /// Returns the smallest work to leave out: what a failed dry run was doing, or else the given command.
    fn culprit(&self, entry: &LogEntry, command: Option<u32>) -> Option<FailedWork>;
}

/// The bugs that a replica knows of.
#[derive(Debug, Clone)]
pub struct ShardBugs {
    /// The shard of the replica.
    pub shard: ShardId,
    /// The bugs that the replicas have contained together.
    pub log: Arc<BugLog>,
    /// The latest failure of this replica for which there was no remedy, and when it was last in effect.
    pub unremedied: Option<(CaughtFault, Millis)>,
}

/// Why an entry was not applied.
#[derive(Debug)]
pub(crate) enum ApplyError {
    /// Storage has failed, or a machine that is not containable.
    Fault(ReplicaFault),
    /// A check has failed or the code has panicked, although the rows could be read.
    Bug(Box<(CaughtFault, EntryDiagnosis)>),
}

/// What the dry runs of a failed entry have shown.
#[derive(Debug)]
pub(crate) enum EntryDiagnosis {
    /// The entry passes as it is. The cause was in memory, or in what only a leader does.
    NotReproduced,
    /// The entry passes with this remedy.
    Remedied(Remedy),
    /// Nothing helps. The machine may be unusable until it has other rows.
    NoRemedy,
}

impl From<ReplicaFault> for ApplyError {
    fn from(fault: ReplicaFault) -> Self {
        Self::Fault(fault)
    }
}

/// Returns whether a fault is a logic error. Checksums guard all stored bytes, and the store remembers their failures.
pub(crate) fn is_bug(fault: &ReplicaFault, store: &ShardStore) -> bool {
    fault.kind == ErrorKind::Corrupt && !store.is_damaged()
}

/// Reads the bug log of a shard.
pub(crate) fn read_bug_log(store: &ShardStore) -> Result<BugLog, ReplicaFault> {
    BugLog::decode(store.get(bug_log::KEY)?.as_deref())
}

/// Prepares the rows and the machine for the entry that `remedy` is for.
pub(crate) fn enact(
    machine: &mut dyn BugContainment,
    store: &mut ShardStore,
    remedy: &Remedy,
) -> Result<(), ReplicaFault> {
    store.put(bug_log::KEY, &remedy.log.encode());
    machine.recover(store, &remedy.rejected)
}

/// Diagnoses an entry that has failed and was rolled back. `agreed` is the remedy that the log has for it already.
///
/// # Errors
/// If storage fails.
#[cold]
pub(crate) fn diagnose(
    machine: &mut dyn BugContainment,
    store: &mut ShardStore,
    entry: &LogEntry,
    agreed: Option<&Remedy>,
) -> Result<EntryDiagnosis, ReplicaFault> {
    let mut runs = DryRuns { machine, store, entry };
    let diagnosis = CaughtFault::catch(|| {
        let diagnosis = match agreed {
            Some(remedy) if runs.failure_with(remedy)?.is_none() => EntryDiagnosis::NotReproduced,
            Some(_) => EntryDiagnosis::NoRemedy,
            None => runs.find_remedy()?,
        };
        runs.machine.recover(runs.store, &BTreeSet::new())?;
        Ok(diagnosis)
    });

    match diagnosis {
        Err(caught) if is_bug(&caught.fault, runs.store) => Ok(EntryDiagnosis::NoRemedy),
        diagnosis => diagnosis.map_err(|caught| caught.fault),
    }
}

struct DryRuns<'a> {
    machine: &'a mut dyn BugContainment,
    store: &'a mut ShardStore,
    entry: &'a LogEntry,
}

impl DryRuns<'_> {
    fn find_remedy(&mut self) -> Result<EntryDiagnosis, ReplicaFault> {
        let (now, commands) = self.machine.outline(self.entry)?;
        let mut remedy = Remedy::new(self.entry.index, self.store.digest(), read_bug_log(self.store)?);

        // Background work can still fail after all commands are rejected, so it gets as many runs again.
        for failures in 0..2 * FAILURES_MAX {
            let Some(failure) = self.failure_with(&remedy)? else {
                return Ok(if failures == 0 {
                    EntryDiagnosis::NotReproduced
                } else {
                    EntryDiagnosis::Remedied(remedy)
                });
            };

            let mut command = self.machine.running_command();
            let mut culprit = self.machine.culprit(self.entry, command);
            if culprit.is_none() {
                command = self.bisect(&remedy, commands)?;
                culprit = self.machine.culprit(self.entry, command);
            }
            let Some(culprit) = culprit else { break };

            match (command, culprit.scope) {
                (Some(position), _) if failures >= FAILURES_MAX => remedy.rejected.extend(position..commands),
                (Some(position), WorkScope::Command { .. }) => _ = remedy.rejected.insert(position),
                _ => {}
            }
            remedy.log.record(culprit, &failure, now);
        }
        Ok(EntryDiagnosis::NoRemedy)
    }

    /// Returns a command with which the entry begins to fail, or `None` if it fails without any. The machine is left
    /// in that failure.
    fn bisect(&mut self, remedy: &Remedy, commands: u32) -> Result<Option<u32>, ReplicaFault> {
        let mut run_first = |kept| {
            let mut shortened = remedy.clone();
            shortened.rejected.extend(kept..commands);
            self.failure_with(&shortened)
        };

        // The entry fails with its first `failing` commands, and passes with the first `low - 1`.
        let mut low = 0;
        let mut failing = commands;
        while low < failing {
            let kept = low.midpoint(failing);
            match run_first(kept)? {
                Some(_) => failing = kept,
                None => low = kept + 1,
            }
        }
        run_first(failing)?;
        Ok(failing.checked_sub(1))
    }

    /// Makes one dry run. The rows are rolled back, but the machine is left where it has stopped.
    fn failure_with(&mut self, remedy: &Remedy) -> Result<Option<CaughtFault>, ReplicaFault> {
        let savepoint = self.store.savepoint();
        let prepared = CaughtFault::catch(|| enact(self.machine, self.store, remedy));
        let result = prepared.map(|()| CaughtFault::catch(|| self.machine.dry_run(self.store, self.entry)));
        self.store.roll_back(savepoint);

        match result {
            Ok(Ok(())) => Ok(None),
            Ok(Err(caught)) if is_bug(&caught.fault, self.store) => Ok(Some(caught)),
            Ok(Err(caught)) | Err(caught) => Err(caught.fault),
        }
    }
}
