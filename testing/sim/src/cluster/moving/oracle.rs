//! Checks the logs of all task shards together, in the order in which their entries were first applied.
//!
//! - `MOVE-OWNER`: at most one shard serves a bucket at any time, and at the end it is the one that the registry names.
//! - `MOVE-COPY`: when the source releases buckets, the target has exactly the same rows of them.
//! - `AFTER`: a task is leased only after those that it waits for were acked, whatever their buckets.
//! - `P3` to `P6`, across shards: a lease stays valid and is the only one, every task is acked once, and a repeated
//!   request creates nothing.

use std::collections::{BTreeMap, BTreeSet};

use z4_registry::Registry;
use z4_tasks::command::{Command, LeaseVerdict};
use z4_tasks::outcome::{CommandOutcome, CommandRefusal};
use z4_tasks::{
    HandOverOffer, HandOverSource, ListFilter, MemoryStore, MoveCommand, MoveOperation, MovePhase, MoveState,
    OfferResult, RowReader, TaskMachine, decode_entry,
};
use z4_types::limits::REQUEST_WINDOW_MS;
use z4_types::{
    BucketId, BucketSet, LeaseToken, LogEntry, Millis, QueueName, RequestId, ShardId, TaskId, TaskStates,
};

use super::promises::Promises;
use crate::checks::{CheckResult, Violation, ensure};
use crate::report::CoverageCounts;

#[derive(Default)]
pub(super) struct MoveOracle {
    /// A copy of each shard, which is never restarted.
    shards: BTreeMap<ShardId, (TaskMachine, MemoryStore)>,
    /// The shard that serves each bucket. Frozen buckets are missing.
    owners: BTreeMap<BucketId, ShardId>,
    /// The tasks that each request has created, and the wall time at which it has.
    requests: BTreeMap<RequestId, (Vec<TaskId>, Millis)>,
    /// The tasks that are not acked yet, with their leases.
    open: BTreeMap<TaskId, Option<LeaseToken>>,
    acked: BTreeSet<TaskId>,
    /// The tasks that each task waits for.
    after: BTreeMap<TaskId, Vec<TaskId>>,
    /// How many tasks have died.
    dead: u64,
    pub(super) promises: Promises,
}

impl MoveOracle {
    pub(super) fn new(first: &Registry) -> Self {
        let owners =
            BucketId::all().filter_map(|bucket| Some((bucket, first.buckets.holder(bucket)?))).collect();
        Self { owners, ..Self::default() }
    }

    pub(super) fn open_tasks(&self) -> usize {
        self.open.len()
    }

    pub(super) fn has_notices(&self) -> bool {
        self.shards
            .values()
            .any(|(machine, store)| machine.notices(store, &BucketSet::NONE, 1) != Ok(Vec::new()))
    }

    /// Returns whether this bucket, or any, has outgoing rows.
    pub(super) fn has_outgoing(&self, bucket: Option<BucketId>) -> bool {
        let mut all = self.shards.values().map(|(machine, _)| machine.buckets_with_jobs());
        all.any(|buckets| bucket.map_or(buckets != BucketSet::NONE, |bucket| buckets.contains(bucket)))
    }

    /// Returns whether this task would move to a dead-letter queue, and has no dependents.
    pub(super) fn may_die(&self, id: TaskId) -> bool {
        let target =
            |machine: &TaskMachine| machine.config(machine.queue_of(id)?.0)?.settings.dead_letter_queue;
        self.promises.kept.contains(&id) && self.shards.values().any(|(machine, _)| target(machine).is_some())
    }

    pub(super) fn leases(&self, bucket: BucketId) -> impl Iterator<Item = (TaskId, LeaseToken)> {
        self.open
            .iter()
            .filter(move |(id, _)| id.bucket() == bucket)
            .filter_map(|(id, lease)| Some((*id, (*lease)?)))
    }

    pub(super) fn apply(
        &mut self,
        shard: ShardId,
        entry: &LogEntry,
        reached: &mut CoverageCounts,
    ) -> CheckResult {
        let broken = |fault: z4_tasks::ReplicaFault| Violation::new("STATE", fault.what);
        let new = || {
            (
                TaskMachine::open(&MemoryStore::new()).expect("an empty store is a new shard"),
                MemoryStore::new(),
            )
        };
        let (machine, store) = self.shards.entry(shard).or_insert_with(new);
        let mut state = machine.move_state().clone();
        let outcomes = machine.apply(store, &entry.data).map_err(broken)?;
        let (time, commands) = decode_entry(&entry.data).map_err(broken)?;
        let mut all: Vec<_> = commands.into_iter().zip(outcomes).collect();
        all.sort_by_key(|(command, _)| matches!(command, Command::Move(_)));
        for pair in all {
            match pair {
                (Command::Move(step), CommandOutcome::MoveState(after)) => {
                    reached.reach(describe(&step, &state, &after));
                    self.stepped(shard, &state, &after, reached)?;
                    state = *after;
                }
                (_, CommandOutcome::BucketMoved(bucket)) => {
                    ensure!(
                        self.owners.get(&bucket) != Some(&shard),
                        "MOVE-OWNER",
                        "shard {shard} refuses its bucket {bucket}"
                    );
                    reached.reach("command for a closed bucket refused");
                }
                (Command::Offer(offer), CommandOutcome::Taken(taken)) => {
                    self.offered(shard, &offer, &taken, reached)?
                }
                (Command::ForgetOutgoing(..), _) => self.promises.steps += 1,
                (_, CommandOutcome::LinksTooOld) => reached.reach("create overtaken by a notice"),
                (Command::CreateLinked { queue, request, tasks, .. }, outcome) => {
                    reached.reach("create with links");
                    self.served(shard, time.wall, Command::Create { queue, request, tasks }, outcome)?;
                }
                (command, outcome) => self.served(shard, time.wall, command, outcome)?,
            }
        }
        Ok(())
    }

    /// Finds the tasks that an offer has created. It looks at the rows, and does not trust the answer.
    fn offered(
        &mut self,
        shard: ShardId,
        offer: &HandOverOffer,
        taken: &OfferResult,
        reached: &mut CoverageCounts,
    ) -> CheckResult {
        self.must_own(shard, BucketId::of(&offer.queue))?;
        self.promises.steps += 1;
        if offer.rows.first().is_some_and(|(row, _)| !taken.receipt.rows.contains(row)) {
            reached.reach("outdated offer refused");
        }

        let (machine, store) = &self.shards[&shard];
        let filter =
            ListFilter { states: TaskStates::OPEN, from: None, to: None, tried_from: None, tried_to: None };
        let page = z4_tasks::list(store, &offer.queue, filter, None, 1_000).expect("memory does not fail");
        for task in page.tasks {
            // Tasks that were pushed have no payload.
            if task.payload.is_empty() || self.promises.kept.contains(&task.id) {
                continue;
            }
            self.promises.keep(&task)?;
            self.open.insert(task.id, None);
            self.after.insert(task.id, Vec::new());

            reached.reach(match offer.source {
                HandOverSource::Outbox(_) => "outbox row handed over",
                HandOverSource::Bucket(_) if task.metadata.is_empty() => "follow-up handed over",
                HandOverSource::Bucket(_) => "dead letter handed over",
            });
            let moves = machine.move_state();
            if matches!(moves.phase, MovePhase::Sending(_)) && moves.buckets.contains(task.id.bucket()) {
                reached.reach("hand-over into a moving bucket");
            }
        }
        Ok(())
    }

    fn settled(&mut self, id: TaskId, verdict: &LeaseVerdict) {
        self.open.remove(&id);
        match verdict {
            LeaseVerdict::Ack => drop(self.acked.insert(id)),
            LeaseVerdict::AckThen { follow_ups, .. } => {
                self.acked.insert(id);
                follow_ups.iter().for_each(|follow_up| self.promises.make(&follow_up.task));
            }
            LeaseVerdict::NackDead { .. } => {
                self.dead += 1;
                self.promises.make_for_dead(id);
            }
            _ => drop(self.open.insert(id, None)),
        }
    }

    fn stepped(
        &mut self,
        shard: ShardId,
        before: &MoveState,
        after: &MoveState,
        reached: &mut CoverageCounts,
    ) -> CheckResult {
        if before.closed != after.closed {
            self.owners.retain(|bucket, owner| *owner != shard || !after.closed.contains(*bucket));
        }
        for bucket in before.closed.without(&after.closed).iter() {
            let other = self.owners.insert(bucket, shard);
            ensure!(
                other.is_none(),
                "MOVE-OWNER",
                "bucket {bucket} is served by shard {shard} and by {other:?}"
            );
        }
        if let (MovePhase::Frozen(..), MovePhase::Released(_)) = (&before.phase, &after.phase) {
            let copies =
                self.shards.values().filter(|(machine, _)| machine.move_state().attempt == after.attempt);
            let rows: Vec<_> = copies.map(|(_, store)| rows_of(store, &after.buckets)).collect();
            ensure!(
                rows.len() == 2 && rows[0] == rows[1],
                "MOVE-COPY",
                "the copy of {:?} differs in {:?}",
                after.buckets,
                after.attempt
            );
            if self.open.iter().any(|(id, lease)| lease.is_some() && after.buckets.contains(id.bucket())) {
                reached.reach("leased task moved");
            }
        }
        Ok(())
    }

    fn served(
        &mut self,
        shard: ShardId,
        now: Millis,
        command: Command,
        outcome: CommandOutcome,
    ) -> CheckResult {
        match (command, outcome) {
            (Command::Create { queue, request: Some(request), tasks }, CommandOutcome::Created(made)) => {
                self.must_own(shard, BucketId::of(&queue))?;
                let after = made
                    .iter()
                    .zip(tasks)
                    .filter_map(|(made, task)| Some((made.as_ref().ok()?.id, task.after)));
                self.after.extend(after);
                let ids: Vec<TaskId> = made.into_iter().flatten().map(|made| made.id).collect();
                if let Some((first, at)) = self.requests.get(&request) {
                    if *first == ids {
                        return Ok(());
                    }
                    ensure!(
                        now.0.abs_diff(at.0) >= REQUEST_WINDOW_MS,
                        "P6",
                        "{request:?} has created {first:?} and {ids:?}"
                    );
                }
                for id in &ids {
                    ensure!(
                        !self.acked.contains(id) && self.open.insert(*id, None).is_none(),
                        "P6",
                        "id {id} is used twice"
                    );
                }
                self.requests.insert(request, (ids, now));
            }
            (Command::Lease { queue, .. }, CommandOutcome::Leased(leased)) => {
                self.must_own(shard, BucketId::of(&queue))?;
                for pick in leased.picks {
                    let before = self.open.insert(pick.id, Some(pick.token));
                    ensure!(before.is_some(), "P5", "task {} is delivered after its ack", pick.id);
                    ensure!(before == Some(None), "P3", "task {} has two leases", pick.id);
                    let open = self.after[&pick.id].iter().find(|other| !self.acked.contains(other));
                    ensure!(open.is_none(), "AFTER", "task {} is leased before {open:?} has ended", pick.id);
                }
            }
            (Command::Settle(all), CommandOutcome::Settled(results)) => {
                for (one, result) in all
                    .iter()
                    .zip(results)
                    .filter(|(_, result)| !matches!(result, Err(CommandRefusal::BucketMoved(_))))
                {
                    self.must_own(shard, one.id.bucket())?;
                    let is_valid = self.open.get(&one.id) == Some(&Some(one.token));
                    ensure!(result.is_ok() == is_valid, "P3", "{one:?} was answered with {result:?}");
                    if is_valid {
                        self.settled(one.id, &one.verdict);
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn must_own(&self, shard: ShardId, bucket: BucketId) -> CheckResult {
        let owner = self.owners.get(&bucket);
        ensure!(
            owner == Some(&shard),
            "MOVE-OWNER",
            "shard {shard} is used for bucket {bucket}, which belongs to {owner:?}"
        );
        Ok(())
    }

    /// Checks that routes and counters are right, and that no old rows are left.
    pub(super) fn end(&self, registry: &Registry, queues: &[QueueName]) -> CheckResult {
        self.promises.end()?;
        for bucket in BucketId::all() {
            self.must_own(registry.buckets.holder(bucket).expect("the cluster is formed"), bucket)?;
        }
        for (shard, (machine, store)) in &self.shards {
            ensure!(
                machine.move_state().phase == MovePhase::Done,
                "LIVE",
                "shard {shard} has not finished its move"
            );
            machine.check(store).map_err(|what| Violation::new("STATE", what))?;
        }
        let stats =
            queues.iter().filter_map(|queue| self.shards.get(&registry.shard_of(queue))?.0.stats(queue));
        let counted = stats.fold((0, 0), |sum, stats| (sum.0 + stats.pushed, sum.1 + stats.acked));
        let tasks = self.acked.len() as u64;
        ensure!(
            counted == (tasks + self.dead, tasks),
            "P4",
            "{tasks} tasks were created and acked, but the queues count {counted:?}"
        );
        Ok(())
    }
}

/// Returns what a step has done, as one of the states in `REACHED`.
fn describe(step: &MoveCommand, before: &MoveState, after: &MoveState) -> &'static str {
    match (&step.step, &before.phase) {
        _ if step.attempt.number < before.attempt.number => "step of an earlier move ignored",
        (MoveOperation::Start(_), MovePhase::Sending(_)) => "started again while copying",
        (MoveOperation::Start(_), MovePhase::Frozen(..)) => "started again while frozen",
        (MoveOperation::Start(_), MovePhase::Released(_)) => "started again after the release",
        (MoveOperation::Start(_), MovePhase::Deleting(_)) => "started again while deleting",
        _ if before == after => "late or repeated step ignored",
        (MoveOperation::Prepare(..), MovePhase::Clearing(_)) => "rows of an earlier attempt cleared",
        (MoveOperation::Thaw(_), _) => "thawed because the target was silent",
        (MoveOperation::Adopt(_), _) => "buckets adopted",
        _ => "other step taken",
    }
}

fn rows_of(store: &MemoryStore, buckets: &BucketSet) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut rows = Vec::new();
    let mut visit = |key: &[u8], value: &[u8]| {
        if let [_, high, low, ..] = *key
            && BucketId::new(u16::from_be_bytes([high, low])).is_some_and(|bucket| buckets.contains(bucket))
        {
            rows.push((key.to_vec(), value.to_vec()));
        }
        true
    };
    store.scan(&[], Some(&[u8::MAX]), &mut visit).expect("memory does not fail");
    rows
}
