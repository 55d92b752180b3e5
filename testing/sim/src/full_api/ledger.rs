//! Compares what clients were told with the log: every answer must be in the log, and a command that certainly failed
//! must not be.
//!
//! A command is identified by its bytes. Several calls can have the same bytes. Then each of their answers must match
//! the outcome of a different command in the log (P1), and the log must not contain more of these commands than were
//! sent and may have succeeded (D2). A delivery is identified by its lease.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use z4_tasks::outcome::CommandOutcome;
use z4_types::{BucketId, LeaseToken, Millis, ShardId, TaskId};

use super::reference_shard::ReferenceShard;
use crate::checks::{CheckResult, ensure};

/// All calls of clients whose commands have the same bytes.
#[derive(Debug, Default)]
struct Calls {
    /// How many of these calls were sent and may have succeeded.
    possible: usize,
    told: Vec<CommandOutcome>,
    logged: Vec<CommandOutcome>,
}

/// What clients did and were told. See the module documentation.
#[derive(Debug, Default)]
pub struct ClientLedger {
    calls: BTreeMap<(ShardId, Bytes), Calls>,
    delivered: BTreeMap<(BucketId, LeaseToken), (TaskId, Millis)>,
    /// How many answers clients got, all of which are compared with the log.
    pub told: u64,
}

impl ClientLedger {
    /// Notes that a command is about to be sent.
    pub fn sending(&mut self, shard: ShardId, command: &Bytes) {
        self.calls.entry((shard, command.clone())).or_default().possible += 1;
    }

    /// Notes that a command certainly had no effect.
    pub fn failed(&mut self, shard: ShardId, command: &Bytes) {
        self.calls.entry((shard, command.clone())).or_default().possible -= 1;
    }

    /// Notes the answer to a command.
    pub fn told(&mut self, shard: ShardId, command: &Bytes, outcome: CommandOutcome) {
        self.told += 1;
        self.calls.entry((shard, command.clone())).or_default().told.push(outcome);
    }

    /// Notes the outcome of a command in the log. Commands that no client sent are ignored.
    pub fn logged(&mut self, shard: ShardId, command: Bytes, outcome: CommandOutcome) {
        if let Some(calls) = self.calls.get_mut(&(shard, command)) {
            calls.logged.push(outcome);
        }
    }

    /// Notes that a task was delivered to a client.
    ///
    /// # Errors
    /// A violation of P3 if the same lease was delivered before.
    pub fn delivered(&mut self, token: LeaseToken, id: TaskId, until: Millis) -> CheckResult {
        let before = self.delivered.insert((id.bucket(), token), (id, until));
        ensure!(before.is_none(), "P3", "lease {token} of task {id} was delivered twice");
        Ok(())
    }

    /// Compares everything that clients were told with the log. `twins` must have applied every entry of it.
    ///
    /// # Errors
    /// A violation of P1, D2 or T1.
    pub fn check(&self, twins: &BTreeMap<ShardId, ReferenceShard>) -> CheckResult {
        for ((shard, _), calls) in &self.calls {
            ensure!(
                calls.logged.len() <= calls.possible,
                "D2",
                "shard {shard}: at most {} commands can have taken effect, but the log has {}: {:?}",
                calls.possible,
                calls.logged.len(),
                calls.logged.last()
            );
            let mut taken = BTreeSet::new();
            for told in &calls.told {
                let mut fits = (0..calls.logged.len()).filter(|at| calls.logged[*at] == *told);
                let place = fits.find(|at| !taken.contains(at));
                ensure!(
                    place.is_some(),
                    "P1",
                    "shard {shard}: a client was told {told:?}, but the log has {:?}",
                    calls.logged
                );
                taken.extend(place);
            }
        }
        for (place, (id, until)) in &self.delivered {
            let lease = twins.values().find_map(|twin| twin.judge.leases.get(place));
            ensure!(
                lease == Some(&(*id, *until)),
                "T1",
                "task {id} was delivered with lease {} until {until}, but the log has {lease:?}",
                place.1
            );
        }
        Ok(())
    }
}
