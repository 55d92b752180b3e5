//! Admits the commands other than pushes that create, change or move tasks.

use std::collections::BTreeSet;
use std::iter::once;

use z4_access::{Resource, Verb};
use z4_tasks::command::{
    Command, ExportedState, FollowUp, ImportTasks, LeaseVerdict, NewTask, OnDependencyFailure, RunSchedule,
    SetSchedule, Settlement, TargetTask, UpdateTask,
};
use z4_tasks::outcome::CommandRefusal;
use z4_tasks::{
    DependencyStatuses, HandOverOffer, HandOverSender, OpenBatch, RequeueCommand, RequeueRequest, RowReader,
    SourceRow, SourceRowId,
};
use z4_types::{
    BucketId, ClusterVersion, DurationMs, ErrorKind, Failure, Millis, QueueName, ReplicaFault, TaskId,
    labels, reason,
};

use super::Admitted;
use super::rules::{QuotaRule, drop_trusted_labels};
use crate::call::CallContext;
use crate::ids::QUEUE_OF;
use crate::queues::names_a_receiver;
use crate::refusals::valid;
use crate::session::Session;
use crate::storage_ledger::StorageArea;
use crate::usage::Amount;

/// How long a task waits if its follow-ups exceeded a quota. Each new attempt runs its handler again.
const OVER_QUOTA_DELAY: DurationMs = DurationMs::from_secs(60);

/// An existing task, and the queue that it moves to.
#[derive(Clone)]
pub(crate) struct TaskMove {
    pub(crate) id: TaskId,
    pub(crate) to: QueueName,
}

/// What happens to an ack whose follow-ups exceed a quota that will have room again by itself.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum OverQuota {
    /// Its task is released.
    Release,
    /// Admission fails with `Overloaded`, and the caller repeats the ack later.
    Wait,
}

impl Session {
    /// Admits an outbox row that was inserted `waited` ago.
    ///
    /// # Errors
    /// `Invalid` or `Denied` if the row is bad. Any other error is not the row's fault.
    pub fn admit_outbox_row(
        &self,
        mut row: SourceRow,
        waited: DurationMs,
    ) -> Result<Admitted<SourceRow>, Failure> {
        drop_trusted_labels(&mut row.task);
        self.admit(QuotaRule::Deferred, once((&row.queue, &row.task)))?;
        valid(row.task.check_for_hand_over())?;
        if row.task.batch().is_some() {
            let what = "an outbox row cannot join a batch; push the task directly";
            return Err(Failure::invalid("options.metadata", reason::FIELD_INVALID, what));
        }

        // This comes last, because validation would refuse a TTL that is used up.
        row.task.count_wait(waited);
        Ok(Admitted(row))
    }

    /// Counts admitted rows against the quotas. A row can be selected many times before it is offered.
    pub(crate) fn admit_offer(
        &self,
        Admitted(offer): Admitted<HandOverOffer>,
    ) -> Result<Admitted<Command>, Failure> {
        self.authorize_push(&offer.queue)?;
        self.count_push(Amount::of(offer.rows.iter().map(|(_, task)| task)))?;
        Ok(Admitted(Command::Offer(Box::new(offer))))
    }

    /// Admits a batch's first tasks and its callbacks.
    pub(crate) fn admit_batch(&self, mut open: OpenBatch) -> Result<Admitted<Command>, Failure> {
        for follow_up in open.tasks.iter_mut().chain(&mut open.on_success).chain(&mut open.on_end) {
            drop_trusted_labels(&mut follow_up.task);
        }
        self.authorize_push(&open.queue)?;
        valid(open.check())?;
        self.admit(QuotaRule::Strict, open.follow_ups().map(queue_and_task))?;
        Ok(Admitted(Command::OpenBatch(Box::new(open))))
    }

    /// Admits a settlement. An ack with unacceptable follow-ups becomes a nack or a release, and comes with a refusal.
    pub(crate) fn admit_settlement(
        &self,
        mut settlement: Settlement,
        over_quota: OverQuota,
    ) -> Result<(Admitted<Settlement>, Option<CommandRefusal>), Failure> {
        let refusal = self.admit_follow_ups(&mut settlement.verdict, over_quota)?;
        self.prepare_report(&mut settlement);
        Ok((Admitted(settlement), refusal))
    }

    /// Admits a schedule's template, on behalf of all the tasks that it will create.
    pub(crate) fn admit_schedule(&self, set: SetSchedule) -> Result<Admitted<Command>, Failure> {
        self.admit(QuotaRule::Deferred, once((&set.queue, &set.schedule.template)))?;
        Ok(Admitted(Command::SetSchedule(Box::new(set))))
    }

    /// Admits a manual run of a schedule with this template.
    pub(crate) fn admit_schedule_run(
        &self,
        run: RunSchedule,
        template: &NewTask,
    ) -> Result<Admitted<Command>, Failure> {
        self.admit(QuotaRule::Strict, once((&run.queue, template)))?;

        // The command is small, but the task is as large as the template.
        self.count_growth(StorageArea::Queues, template.weight())?;
        Ok(Admitted(Command::RunSchedule(run)))
    }

    /// Admits the move of a dead letter from the queue `from` back to its origin.
    pub(crate) fn admit_send_back(
        &self,
        id: TaskId,
        from: &QueueName,
        origin: QueueName,
    ) -> Result<Admitted<TaskMove>, Failure> {
        self.authorize_move(Resource::Queue(from.as_str()), &origin)?;
        Ok(Admitted(TaskMove { id, to: origin }))
    }

    /// Admits a requeue. Without `to`, each task has its own destination: see [`Session::admit_requeued_task`].
    pub(crate) fn admit_requeue(
        &self,
        queue: &QueueName,
        to: Option<QueueName>,
        per_second: Option<u64>,
    ) -> Result<Admitted<Command>, Failure> {
        // Whoever moves a task to a queue of their own can read it there. A consumer could do that anyway.
        let source = Resource::Queue(queue.as_str());
        if !self.allows(Verb::Consume, source) {
            self.authorize(Verb::ReadPayloads, source)?;
        }
        if let Some(to) = &to {
            self.authorize_push(to)?;
        }
        if to.as_ref() == Some(queue) {
            return Err(Failure::invalid(
                "destination",
                reason::FIELD_INVALID,
                "is the source queue; choose a different queue",
            ));
        }

        let is_checked = to.is_some() || self.allows(Verb::Push, Resource::Queues("*"));
        let user = (!is_checked).then(|| self.name().to_owned());
        Ok(Admitted(Command::Requeue(
            queue.clone(),
            RequeueCommand::Start(RequeueRequest { to, per_second, user }),
        )))
    }

    /// Admits one move of a requeue, with the current rights of the user who started it. The error says why it stays.
    pub(crate) fn admit_requeued_task(
        &self,
        order: &RequeueRequest,
        id: TaskId,
        to: QueueName,
    ) -> Result<Admitted<TaskMove>, String> {
        if let Some(user) = &order.user {
            let session = self.service().session_of(user);
            if !session.is_ok_and(|session| session.allows(Verb::Push, Resource::Queue(to.as_str()))) {
                return Err(format!("user {user} may not push to queue {to}"));
            }
        }
        Ok(Admitted(TaskMove { id, to }))
    }

    fn admit_follow_ups(
        &self,
        verdict: &mut LeaseVerdict,
        over_quota: OverQuota,
    ) -> Result<Option<CommandRefusal>, Failure> {
        // The state machine checks that a follow-up joins no batch but that of its own task.
        let LeaseVerdict::AckThen { follow_ups, result } = &mut *verdict else { return Ok(None) };
        for follow_up in &mut *follow_ups {
            drop_trusted_labels(&mut follow_up.task);
        }
        let Err(failure) = self.admit(QuotaRule::Overdraft, follow_ups.iter().map(queue_and_task)) else {
            return Ok(None);
        };

        // The rate recovers. So do the estimates of what is stored, which include earlier attempts to store this ack.
        let may_wait = over_quota == OverQuota::Wait && failure.kind == ErrorKind::Overloaded;
        if may_wait
            && self.has_measured_room(result.len(), follow_ups.iter().map(|follow_up| &follow_up.task))?
        {
            return Err(failure);
        }

        let reason = format!("the follow-ups were refused: {}", failure.message);
        *verdict = match failure.kind {
            // An exhausted quota is not the task's fault, so it must not count as a failure.
            ErrorKind::Overloaded => LeaseVerdict::Release { delay: OVER_QUOTA_DELAY },
            ErrorKind::Denied | ErrorKind::Conflict => {
                LeaseVerdict::Nack { delay: None, slow_group: None, reason: reason.clone() }
            }
            // Another host or another moment will do, and the handler need not run again for that.
            _ => return Err(failure),
        };
        Ok(Some(CommandRefusal::FollowUpsRefused(reason)))
    }
}

impl CallContext<'_> {
    /// Admits exported tasks.
    pub(crate) async fn admit_import(
        self,
        queue: QueueName,
        mut tasks: Vec<(NewTask, ExportedState)>,
    ) -> Result<Admitted<ImportTasks>, Failure> {
        self.drop_unusable_sources(&mut tasks).await?;
        let after: BTreeSet<_> = tasks.iter().flat_map(|(task, _)| task.awaited()).collect();
        self.authorize_dependencies(&after).await?;
        for (task, past) in &mut tasks {
            self.admit_imported_batch(&queue, task, past).await?;

            // Older hosts would ignore this flag.
            past.is_dead_letter &= self.handle().registry().has_version(ClusterVersion::THIRD);
        }

        self.session.admit(QuotaRule::Strict, tasks.iter().map(|(task, _)| (&queue, task)))?;
        Ok(Admitted(ImportTasks { queue, standings: DependencyStatuses::new(), tasks }))
    }

    /// Leaves out the finished dependencies that the caller may not use, or that older hosts could not decode. They
    /// block nothing, and their queues may be gone, so they must not fail the import.
    async fn drop_unusable_sources(self, tasks: &mut [(NewTask, ExportedState)]) -> Result<(), Failure> {
        for (task, past) in tasks.iter_mut().filter(|(_, past)| !past.done_dependencies.is_empty()) {
            let is_authorized = match self.authorize_dependencies(&past.done_dependencies).await {
                Err(failure) if failure.kind == ErrorKind::Denied => false,
                authorized => authorized.map(|()| true)?,
            };
            if is_authorized && self.handle().registry().has_version(ClusterVersion::THIRD) {
                continue;
            }

            let done = std::mem::take(&mut past.done_dependencies);
            task.after.retain(|id| !done.contains(id));
            if task.after.is_empty() {
                task.on_failure = OnDependencyFailure::default();
            }
        }
        Ok(())
    }

    /// A cancelled task that comes back counts in its batch again, so that must be one of the caller's batches.
    async fn admit_imported_batch(
        self,
        queue: &QueueName,
        task: &mut NewTask,
        past: &ExportedState,
    ) -> Result<(), Failure> {
        let Some(batch) = task.batch() else { return Ok(()) };
        let mut denied = match self.authorize_tasks(&[Verb::Push, Verb::Consume], once(batch)).await {
            Err(failure) if failure.kind == ErrorKind::Denied => failure,
            authorized => return authorized,
        };

        // An undo must keep the batch (P22). A task from elsewhere never had one here, so it can do without.
        let origin = self.aside().ask(past.id.bucket(), &QUEUE_OF, past.id).await?;
        let is_undo = origin.is_some_and(|(name, next)| name == *queue && past.id.counter() < next);
        if is_undo && !past.state.is_finished() {
            denied.message += ". One of the tasks to import belongs to this batch; use --without-batch to drop their batch membership";
            return Err(denied);
        }
        task.metadata.retain(|(name, _)| name != labels::BATCH);
        Ok(())
    }

    /// Admits new payloads and labels for existing tasks. The state machine ignores changes to a task's batch and
    /// origin (`labels::updated`), so those labels need no permission here.
    pub(crate) async fn admit_updates(
        self,
        updates: Vec<UpdateTask>,
    ) -> Result<Vec<Admitted<UpdateTask>>, Failure> {
        let targets = Vec::from_iter(updates.iter().map(|update| &update.target.which));
        if updates.iter().any(|update| names_a_receiver(update.metadata.as_deref())) {
            self.tasks().may(Verb::ReadPayloads, targets.clone()).await?;
        }
        self.tasks().may(Verb::Change, targets).await?;
        updates.iter().try_for_each(|update| valid(update.check()))?;

        for payload in updates.iter().filter_map(|update| update.payload.as_ref()) {
            self.session.count_push(Amount { tasks: 0, bytes: payload.len() as u64 })?;
        }
        Ok(updates.into_iter().map(Admitted).collect())
    }
}

/// A command that consists of admitted parts is admitted too.
impl Admitted<Command> {
    pub(crate) fn settle(settlements: Vec<Admitted<Settlement>>) -> Self {
        Self(Command::Settle(unwrapped(settlements)))
    }

    pub(crate) fn update(update: Admitted<UpdateTask>) -> Self {
        Self(Command::UpdateTask(Box::new(update.0)))
    }

    pub(crate) fn import(import: Admitted<ImportTasks>) -> Self {
        Self(Command::Import(Box::new(import.0)))
    }

    pub(crate) fn send_back(moves: Vec<Admitted<TaskMove>>) -> Self {
        Self(Command::SendBack(
            moves.into_iter().map(|Admitted(TaskMove { id, to })| (TargetTask::id(id, None), to)).collect(),
        ))
    }

    pub(crate) fn requeue(queue: QueueName, id: u64, moves: Vec<Admitted<TaskMove>>) -> Self {
        let tasks = moves.into_iter().map(|Admitted(task)| (task.id, task.to)).collect();
        Self(Command::Requeue(queue, RequeueCommand::Send { id, tasks }))
    }
}

impl Admitted<ImportTasks> {
    pub(crate) fn set_standings(&mut self, standings: DependencyStatuses) {
        self.0.standings = standings;
    }

    /// Removes the first `count` tasks.
    pub(crate) fn skip(&mut self, count: usize) {
        self.0.tasks.drain(..count);
    }
}

/// Reads a bucket's outgoing rows, which were admitted before they were written. See [`z4_tasks::outgoing`].
pub(crate) fn outgoing_rows(
    store: &dyn RowReader,
    bucket: BucketId,
    skipped: &BTreeSet<QueueName>,
    last: Option<SourceRowId>,
    now: Millis,
) -> Result<Vec<Admitted<SourceRow>>, ReplicaFault> {
    Ok(z4_tasks::outgoing(store, bucket, skipped, last, now)?.into_iter().map(Admitted).collect())
}

/// Groups admitted rows into offers. See [`HandOverSender::selected`].
pub(crate) fn offers(
    sender: &mut HandOverSender,
    rows: Vec<Admitted<SourceRow>>,
) -> Vec<Admitted<HandOverOffer>> {
    sender.selected(unwrapped(rows)).into_iter().map(Admitted).collect()
}

fn unwrapped<T>(parts: Vec<Admitted<T>>) -> Vec<T> {
    parts.into_iter().map(|part| part.0).collect()
}

fn queue_and_task(follow_up: &FollowUp) -> (&QueueName, &NewTask) {
    (&follow_up.queue, &follow_up.task)
}
