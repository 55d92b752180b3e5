//! A reference copy of a shard: it applies each entry of the log once, in memory, and is never restarted.
//!
//! Real hosts restart, load their rows, and rebuild what they keep in memory; the twin never does. So its outcomes are
//! what was decided at each place of the log, and every replica must have the same rows at the same index, byte for
//! byte. If a host forgets something in a restart, the comparison finds it, even if the host is the only one.
//!
//! # Not here
//! - Whether the outcomes are right: see `oracle.rs`, which does not trust this machine either.

use z4_tasks::outcome::CommandOutcome;
use z4_tasks::{MemoryStore, RowReader, TaskMachine, decode_entry};
use z4_types::{Index, LogEntry, ShardId};

use super::oracle::TaskOracle;
use crate::checks::{CheckResult, Violation, ensure};
use crate::report::CoverageCounts;

/// A row key that is greater than the keys of all rows about tasks.
const END: &[u8] = &[0xff];

/// A reference copy of one shard. It applies the shard's log in memory and is never restarted. See the module
/// documentation.
pub struct ReferenceShard {
    shard: ShardId,
    machine: TaskMachine,
    store: MemoryStore,
    applied: Index,
    /// Checks that the outcomes of all commands are allowed.
    pub judge: TaskOracle,
}

impl ReferenceShard {
    /// Returns the reference copy of an empty shard.
    #[must_use]
    pub fn new(shard: ShardId) -> Self {
        let store = MemoryStore::new();
        let machine = TaskMachine::open(&store).expect("an empty store is a new shard");
        Self { shard, machine, store, applied: Index(0), judge: TaskOracle::default() }
    }

    /// Applies an entry, checks the outcomes, and returns them.
    ///
    /// # Errors
    /// The first violation.
    pub fn apply(
        &mut self,
        entry: &LogEntry,
        reached: &mut CoverageCounts,
    ) -> Result<Vec<CommandOutcome>, Violation> {
        let fault = |fault: z4_tasks::ReplicaFault| Violation::new("STATE", fault.what);
        let (stamp, commands) = decode_entry(&entry.data).map_err(fault)?;
        let outcomes = self.machine.apply(&mut self.store, &entry.data).map_err(fault)?;
        self.machine.take_touched().for_each(drop);
        self.applied = entry.index;
        let judged = self.judge.entry(&self.machine, &self.store, (stamp, &commands), &outcomes, reached);
        judged.map(|()| outcomes).map_err(|violation| {
            let what = format!("entry {} of shard {}: {}", entry.index, self.shard, violation.what);
            Violation::new(violation.promise, what)
        })
    }

    /// Compares the rows of a replica with those of this reference copy, if both have applied the same log entries.
    ///
    /// # Errors
    /// The inner error is a violation of P11 with the first row that differs. The outer one is an error of the
    /// replica's storage, which the caller must judge.
    pub fn compare(
        &self,
        rows: &dyn RowReader,
        applied: Index,
    ) -> Result<CheckResult, z4_tasks::ReplicaFault> {
        if applied != self.applied {
            return Ok(Ok(()));
        }
        let (mut theirs, mut ours) = (Vec::new(), Vec::new());
        rows.scan(&[], Some(END), &mut |key, value| {
            theirs.push((key.to_vec(), value.to_vec()));
            true
        })?;
        self.store.scan(&[], Some(END), &mut |key, value| {
            ours.push((key.to_vec(), value.to_vec()));
            true
        })?;
        if theirs == ours {
            return Ok(Ok(()));
        }
        let at = theirs.iter().zip(&ours).take_while(|(a, b)| a == b).count();
        let show =
            |rows: &[(Vec<u8>, Vec<u8>)]| rows.get(at).map(|(key, value)| format!("{key:x?} = {value:x?}"));
        Ok(Err(Violation::new(
            "P11",
            format!(
                "shard {} at entry {applied}: row {at} is {:?}; on a machine that never restarted it is {:?}",
                self.shard,
                show(&theirs),
                show(&ours)
            ),
        )))
    }

    /// Checks the rows of this reference copy.
    ///
    /// # Errors
    /// A violation of STATE if they contradict each other.
    pub fn check(&mut self) -> CheckResult {
        let wrong = self.machine.check(&self.store);
        ensure!(wrong.is_ok(), "STATE", "shard {}, twin: {wrong:?}", self.shard);
        self.judge.check_all(&self.machine, &self.store)
    }
}
