//! The leader's background jobs: schedules, links, hand-overs, batches, requeues and bucket moves.
//!
//! These commands are valid only within their protocols, so they are derived from the rows, as in `z4-service`. What is
//! random is when each step is taken, and whether it arrives late or twice.

use std::collections::BTreeSet;

use z4_types::{BucketId, BucketSet, Millis, QueueName, RequestId, TaskId, TaskState, labels};

use super::cluster::{Cluster, Proposal, Shard, buckets};
use super::kinds::{
    BatchStepKind, FiringKind, LinkStepKind, MoveStepKind, RequeueStateKind, RequeueStepKind, SourceKind,
};
use super::promises::StoredTask;
use super::values::QUEUES;
use crate::codec::StoredValue as _;
use crate::command::{Command, ErasureTarget, FireSchedule, NewTask, ScheduleFiring};
use crate::outcome::CommandOutcome;
use crate::rows::key;
use crate::{
    Batch, BatchCommand, DependencyLinkCommand, DependencyLinkResult, DependencyStatuses, HandOverOffer,
    HandOverReceipt, HandOverSource, HandOverWithdrawal, MoveAttempt, MoveCommand, MoveOperation, MovePhase,
    RequeueCommand, RequeueRequest, RequeueState, SourceRow, SourceRowId,
};

/// A bucket move that the registry has begun.
#[derive(Clone, Copy)]
pub(super) struct BucketMove {
    number: u64,
    bucket: BucketId,
    source: usize,
}

impl Cluster<'_> {
    /// Takes the next step of all links, hand-overs and batches.
    pub(super) fn run_background_jobs(&mut self) {
        let jobs: [fn(&mut Self, &QueueName) -> Option<Command>; 4] =
            [Self::notify, |this, _| this.forget_notices(), Self::offer_outgoing, Self::forget_outgoing];
        for queue in &*QUEUES {
            for job in jobs {
                if let Some(command) = job(self, queue) {
                    self.propose(vec![command]);
                }
            }
        }
        for id in self.seen.batches.clone() {
            self.propose(self.next_batch_steps(id));
        }
    }

    pub(super) fn slot_after(&mut self, time: Millis) -> Option<Millis> {
        Some(time + self.duration()).filter(|slot| time < *slot && *slot <= Millis::MAX_NAMEABLE)
    }

    pub(super) fn fire(&mut self, queue: &QueueName) -> Option<Command> {
        self.pass_time();
        let replica = self.replica_of(queue);
        let due = self.any_of(replica.machine.due_slots(&replica.store, self.now(), 10).expect("reads"))?;
        let firing = match FiringKind::draw(self.case) {
            _ if due.buffered => ScheduleFiring::Buffered { due: self.now() },
            FiringKind::Slot => {
                ScheduleFiring::Slot { due: due.slot + due.jitter, next: self.slot_after(due.slot) }
            }
            FiringKind::Late => ScheduleFiring::Late {
                slots: self.count().into(),
                last: self.now(),
                next: self.slot_after(self.now()),
            },
            FiringKind::Buffered => return None,
        };
        Some(Command::Fire(FireSchedule {
            queue: due.queue,
            name: due.name,
            etag: due.etag,
            slot: due.slot,
            firing,
        }))
    }

    /// Links the dependencies that new tasks have in other buckets.
    pub(super) fn link<'t>(
        &mut self,
        queue: &QueueName,
        tasks: impl Iterator<Item = &'t NewTask>,
    ) -> DependencyStatuses {
        let bucket = BucketId::of(queue);
        let awaited =
            BTreeSet::from_iter(tasks.flat_map(NewTask::awaited).filter(|id| id.bucket() != bucket));
        let mut standings = DependencyStatuses::new();
        if !awaited.is_empty() {
            for outcome in self
                .propose(vec![Command::Link(DependencyLinkCommand::Link(bucket, Vec::from_iter(awaited)))])
            {
                if let CommandOutcome::Linked(DependencyLinkResult::Standings(some)) = outcome {
                    standings.extend(some);
                }
            }
        }
        standings
    }

    pub(super) fn link_step(&mut self, queue: &QueueName) -> Option<Command> {
        match LinkStepKind::draw(self.case) {
            LinkStepKind::Link => {
                Some(Command::Link(DependencyLinkCommand::Link(BucketId::of(queue), self.list(Self::id))))
            }
            LinkStepKind::Notify => self.notify(queue),
            LinkStepKind::Forget => self.forget_notices(),
        }
    }

    fn notify(&mut self, queue: &QueueName) -> Option<Command> {
        let replica = self.replica_of(queue);
        let notices = replica.machine.notices(&replica.store, &BucketSet::NONE, 100).expect("reads");
        (!notices.is_empty()).then_some(Command::Link(DependencyLinkCommand::Notify(notices)))
    }

    fn forget_notices(&mut self) -> Option<Command> {
        let handled = std::mem::take(&mut self.seen.handled_notices);
        (!handled.is_empty()).then_some(Command::Link(DependencyLinkCommand::Forget(handled)))
    }

    pub(super) fn any_offer(&mut self, queue: QueueName) -> Option<Command> {
        match SourceKind::draw(self.case) {
            SourceKind::Bucket => self.offer_outgoing(&queue),
            SourceKind::Outbox => {
                let mut rows = self
                    .list(|this| (SourceRowId { number: this.next_number(), tag: 0 }, this.follow_up().task));
                rows.retain(|(_, task)| task.check_for_hand_over().is_ok());
                self.offer(HandOverSource::Outbox(1), queue, rows)
            }
        }
    }

    fn offer_outgoing(&mut self, from: &QueueName) -> Option<Command> {
        // The rows of a receipt must be deleted before the next ones are selected.
        if let Some(forget) = self.forget_outgoing(from) {
            return Some(forget);
        }

        let rows = self.outgoing(from);
        let to = self.any_of(rows.iter().collect())?.queue.clone();
        let rows = rows.into_iter().filter(|row| row.queue == to).map(|row| (row.id, row.task)).collect();
        self.offer(HandOverSource::Bucket(BucketId::of(from)), to, rows)
    }

    fn offer(
        &mut self,
        source: HandOverSource,
        queue: QueueName,
        rows: Vec<(SourceRowId, NewTask)>,
    ) -> Option<Command> {
        for id in rows.iter().filter_map(|(_, task)| task.batch()) {
            if self.batch(id).is_some_and(|batch| batch.finished.is_none()) {
                self.join_batch(id, &queue)?;
            }
        }
        let version = self.receipt(source, BucketId::of(&queue)).version;
        Some(Command::Offer(Box::new(HandOverOffer { source, version, queue, rows })))
    }

    pub(super) fn withdraw(&mut self, from: &QueueName) -> Option<Command> {
        if let Some(forget) = self.forget_outgoing(from) {
            return Some(forget);
        }

        let rows = self.outgoing(from);
        let SourceRow { id, queue, .. } = self.any_of(rows.iter().collect())?.clone();
        let source = BucketId::of(from);
        let version = self.receipt(HandOverSource::Bucket(source), BucketId::of(&queue)).version;
        let is_leaving = |task: &&StoredTask| task.is_moving && task.info.queue == *from;
        let moving =
            self.seen.tasks.values().filter(is_leaving).map(|task| ErasureTarget::Task(task.info.id));
        let target = self.any_of(moving.chain([ErasureTarget::Outgoing(id)]).collect())?;
        let row = crate::withdrawable(&self.replica_of(from).store, &queue, &[target]).expect("reads")[0]?;
        let request = RequestId(self.next_number().into());
        Some(Command::Withdraw(HandOverWithdrawal { source, version, queue, rows: vec![row], request }))
    }

    pub(super) fn forget_outgoing(&mut self, from: &QueueName) -> Option<Command> {
        let bucket = BucketId::of(from);
        let mut taken =
            Vec::from_iter(buckets().flat_map(|to| self.receipt(HandOverSource::Bucket(bucket), to).rows));
        let waiting = self.outgoing(from);
        taken.retain(|id| waiting.iter().any(|row| row.id == *id));
        (!taken.is_empty()).then_some(Command::ForgetOutgoing(bucket, taken))
    }

    fn outgoing(&self, from: &QueueName) -> Vec<SourceRow> {
        let store = &self.replica_of(from).store;
        crate::outgoing(store, BucketId::of(from), &BTreeSet::new(), None, self.now()).expect("reads")
    }

    fn receipt(&self, source: HandOverSource, to: BucketId) -> HandOverReceipt {
        HandOverReceipt::load(&self.replica(to).store, &key::receipt(to, source))
            .expect("reads")
            .unwrap_or_default()
    }

    pub(super) fn batch(&self, id: TaskId) -> Option<Batch> {
        crate::batch(&self.replica(id.bucket()).store, id).expect("reads")
    }

    /// Lets a queue join a batch. Returns `None` if that fails.
    pub(super) fn join_batch(&mut self, id: TaskId, queue: &QueueName) -> Option<()> {
        if !self.batch(id)?.queues.contains(queue) {
            let bucket = BucketId::of(queue);
            let has_part = self.batch(id)?.buckets().contains(&bucket);
            let mut succeeds = |step| {
                self.propose(vec![Command::Batch(id, step)]).contains(&CommandOutcome::Changed(Ok(())))
            };
            succeeds(BatchCommand::OpenPart(bucket)).then_some(())?;
            if !succeeds(BatchCommand::Join(queue.clone())) {
                // As in the service: the batch has never heard of this part, so nobody else would drop it.
                if !has_part {
                    succeeds(BatchCommand::DropPart(bucket));
                }
                return None;
            }
        }
        Some(())
    }

    pub(super) fn batch_step(&mut self, queue: &QueueName) -> Option<Command> {
        let id = self.batch_id();
        match BatchStepKind::draw(self.case) {
            BatchStepKind::Close => Some(Command::Batch(id, BatchCommand::Close)),
            BatchStepKind::Cancel => Some(Command::Batch(id, BatchCommand::Cancel)),
            BatchStepKind::Retry => Some(Command::Batch(id, BatchCommand::Retry)),
            // A deposed leader's reopening can arrive at any time.
            BatchStepKind::Reopen if self.version >= z4_types::ClusterVersion::THIRD => {
                Some(Command::Batch(id, BatchCommand::Reopen))
            }
            BatchStepKind::OpenPart | BatchStepKind::Join => self.join_batch(id, queue).and(None),
            BatchStepKind::Sweep
            | BatchStepKind::Seal
            | BatchStepKind::Reopen
            | BatchStepKind::Unseal
            | BatchStepKind::Ended
            | BatchStepKind::DropPart
            | BatchStepKind::Archive => self.any_of(self.next_batch_steps(id)),
        }
    }

    fn next_batch_steps(&self, id: TaskId) -> Vec<Command> {
        let unarchived = Batch::load(&self.replica(id.bucket()).store, &key::batch(id)).expect("reads");
        let Some(batch) = unarchived else { return Vec::new() };
        let part =
            |bucket| (bucket, crate::batch_part(&self.replica(bucket).store, bucket, id).expect("reads"));
        let parts: crate::BucketBatchStates = batch.buckets().into_iter().map(part).collect();
        let steps = batch.next_steps(&parts, self.version);

        let is_running = crate::BatchCounts::of(&parts).open > 0 && !batch.is_cancelled;
        let refuses_pushes = parts.values().flatten().any(|part| part.is_sealed);
        assert!(!(is_running && refuses_pushes && steps.is_empty()), "a running batch stays sealed");
        steps.into_iter().map(|step| Command::Batch(id, step)).collect()
    }

    pub(super) fn requeue_step(&mut self, queue: QueueName) -> Option<Command> {
        let last =
            self.replica_of(&queue).machine.config(&queue).and_then(|mut config| config.requeues.pop());
        let step = match (RequeueStepKind::draw(self.case), last) {
            (RequeueStepKind::Start, _) | (_, None) => RequeueCommand::Start(RequeueRequest {
                to: Some(self.case.pick(&*QUEUES)).filter(|to| *to != queue),
                per_second: self.maybe(4, Self::count).map(u64::from),
                user: self.maybe(4, Self::name),
            }),
            (RequeueStepKind::Send, Some(requeue)) => {
                let limit = self.count() as usize;
                let waiting =
                    self.tasks().filter(|task| task.queue == queue && task.state == TaskState::Waiting);
                let tasks = waiting.filter_map(|task| {
                    Some((task.id, requeue.order.to.clone().or_else(|| labels::origin(&task.metadata))?))
                });
                RequeueCommand::Send {
                    id: requeue.id,
                    tasks: tasks.filter(|(_, to)| QUEUES.contains(to)).take(limit).collect(),
                }
            }
            (RequeueStepKind::End, Some(requeue)) => {
                let state = match RequeueStateKind::draw(self.case) {
                    RequeueStateKind::Done => RequeueState::Done,
                    RequeueStateKind::Cancelled => RequeueState::Cancelled,
                    RequeueStateKind::Failed => RequeueState::Failed(self.text()),
                    RequeueStateKind::Running => return None,
                };
                RequeueCommand::End { id: requeue.id, state }
            }
        };
        Some(Command::Requeue(queue, step))
    }

    /// Continues the running move, or begins to move the bucket of this queue.
    pub(super) fn take_move_steps(&mut self, queue: &QueueName) {
        if self.shards.len() == 1 {
            self.add_shard();
        }
        if self.bucket_move.is_none() {
            let bucket = BucketId::of(queue);
            let number = self.next_number();
            self.bucket_move = Some(BucketMove { number, bucket, source: self.owner(bucket) });
        }
        for _ in 0..self.case.pick(&[12, 1, 3, 5]) {
            self.take_move_step();
        }
    }

    /// Adds a shard that refuses all buckets. So we need no router, and can send each command to both shards.
    fn add_shard(&mut self) {
        self.shards.push(Shard::new(self.now(), Millis(5_000)));
        let attempt = MoveAttempt { number: self.next_number(), count: 1 };
        self.propose_step(1, attempt, MoveOperation::Prepare(buckets().collect(), 1));
        self.propose_step(1, attempt, MoveOperation::Settle(BucketSet::NONE));
    }

    pub(super) fn take_move_step(&mut self) {
        let Some(BucketMove { number, bucket, source }) = self.bucket_move else { return };
        let target = 1 - source;
        let [sending, receiving] =
            [source, target].map(|shard| self.shards[shard].leader.machine.move_state().clone());
        let attempt = MoveAttempt { number, count: sending.attempt.count };
        let limit = self.case.pick(&[1_000, 20, 3]);
        let start = MoveOperation::Start(bucket.into());

        // A move is disturbed by a new leader, a slow target, or a rescue.
        match (MoveStepKind::draw(self.case), &sending.phase) {
            (MoveStepKind::Start, _) => return self.propose_step(source, attempt, start),
            (MoveStepKind::Thaw, &MovePhase::Frozen(round, _)) => {
                return self.propose_step(source, attempt, MoveOperation::Thaw(round));
            }
            (MoveStepKind::Halt | MoveStepKind::Settle, _) => return self.halt_move(bucket),
            (MoveStepKind::Prepare | MoveStepKind::Rows | MoveStepKind::Freeze | MoveStepKind::Thaw, _)
            | (MoveStepKind::Release | MoveStepKind::Adopt | MoveStepKind::Delete, _) => {}
        }

        match (sending.phase, receiving.phase) {
            _ if sending.attempt != attempt => self.propose_step(source, attempt, start),
            (MovePhase::Done, _) => self.bucket_move = None,
            (MovePhase::Released(frozen), MovePhase::Receiving(..)) => {
                self.propose_step(target, attempt, MoveOperation::Adopt(frozen))
            }
            (MovePhase::Released(_) | MovePhase::Deleting(_), _) => {
                self.propose_step(source, attempt, MoveOperation::Delete(limit))
            }
            (phase, MovePhase::Receiving(chunks, _)) if receiving.attempt == attempt => {
                let replica = &mut self.shards[source].leader;
                let chunk =
                    replica.machine.next_chunk(&replica.store, attempt, chunks, limit).expect("reads");
                let Some(chunk) = chunk else { return self.propose_step(source, attempt, start) };
                self.propose_step(target, attempt, MoveOperation::Rows(chunks, chunk.rows));
                match phase {
                    MovePhase::Sending(round) if chunk.is_complete => {
                        self.propose_step(source, attempt, MoveOperation::Freeze(round))
                    }
                    MovePhase::Frozen(round, _) if chunk.is_complete => {
                        self.propose_step(source, attempt, MoveOperation::Release(round))
                    }
                    _ => {}
                }
            }
            _ => self.propose_step(target, attempt, MoveOperation::Prepare(bucket.into(), limit)),
        }
    }

    /// Ends the move as a rescue does: each bucket stays in the shard that has served it last.
    fn halt_move(&mut self, moving: BucketId) {
        self.bucket_move = None;

        // A rescue leaves the other copy on disk until the bucket returns, and `TaskMachine::check` rejects such rows.
        let attempt = MoveAttempt { number: self.next_number(), count: 1 };
        self.propose_step(1 - self.owner(moving), attempt, MoveOperation::Prepare(moving.into(), u32::MAX));

        let attempt = MoveAttempt { number: self.next_number(), count: 0 };
        for shard in 0..self.shards.len() {
            let own = buckets().filter(|bucket| self.owner(*bucket) == shard).collect();
            self.propose_step(shard, attempt, MoveOperation::Halt);
            self.propose_step(shard, attempt, MoveOperation::Settle(own));
        }
    }

    fn propose_step(&mut self, shard: usize, attempt: MoveAttempt, step: MoveOperation) {
        let name = (MoveStepKind::ALL.name_of)(&step);
        let before = self.shards[shard].leader.machine.move_state().clone();
        let commands = vec![Command::Move(Box::new(MoveCommand { attempt, step }))];
        self.submit(Proposal { shard: Some(shard), commands });
        if *self.shards[shard].leader.machine.move_state() != before {
            self.case.reach(name);
        }
    }
}
