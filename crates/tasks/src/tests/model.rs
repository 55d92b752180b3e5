//! Compares the state machine with a simple model: a list of tasks that is searched from start to end for
//! everything.

mod after;
mod compare;
mod events;
mod follow;
mod keys;
mod queues;
mod replicas;
mod schedules;
mod steps;

use std::collections::BTreeMap;

use proptest::prelude::*;
use z4_types::limits::{LEASE_MS_MAX, LEASE_MS_MIN, LEASE_TASKS_MAX, REQUEST_WINDOW_MS};
use z4_types::{
    BucketId, ClusterVersion, DurationMs, LeaseToken, Millis, Priority, QueueName, RequestId, ShardTime,
    TaskId, TaskState,
};

use super::moving;
use super::strict::StrictStore;
use crate::command::{
    Command, DueTime, LeaseVerdict, NewTask, OnDependencyFailure, RetryPolicy, Settlement, TargetTask,
    TaskRef, UpdateTask,
};
use crate::lifecycle::backoff;
use crate::outcome::{
    CommandOutcome, CommandRefusal, CreatedTask, FireScheduleResult, LeaseResult, LeasedTask,
    RunScheduleResult, SettleResult, UpdatedTask,
};
use crate::{EntryBuilder, GroupSettings, Policies, QueueSettings, TaskMachine, get};
use compare::compare;
use keys::Claimed;
use steps::{command, step, time_step};

/// All times are multiples of this many milliseconds, so that things often happen at exactly the same moment.
const GRAIN: u64 = 50;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Waiting,
    Blocked,
    Leased { until: u64, token: u64 },
    Dead,
    Finished { end: TaskState, at: u64 },
}

#[derive(Debug, Clone)]
struct Task {
    id: TaskId,
    queue: QueueName,
    new: NewTask,
    priority: Priority,
    max_attempts: u32,
    retry: RetryPolicy,
    /// When the user wants the task to be delivered.
    deliver_at: u64,
    /// When the task is tried next. Waiting tasks are sorted by this.
    place: u64,
    ttl_at: u64,
    /// When this failed task is tried again, if the other tasks of its serial group have to wait for that.
    held: Option<u64>,
    state: State,
    deliveries: u32,
    failures: u32,
    revision: u64,
    interruptions: u8,
    /// The token of a lease that has ended without a report, as long as its ack would count.
    late_token: Option<u64>,
}

#[derive(Default)]
struct Queue {
    /// The number of the queue within its bucket. All queues of the model are in the same bucket.
    number: u32,
    etag: u64,
    settings: QueueSettings,
    paused: bool,
    groups: BTreeMap<String, GroupSettings>,
    /// Whether the queue has a stream of life-cycle events. Opening a stream uses up a lease token, because both
    /// get their numbers from the same counter.
    stream: bool,
}

#[derive(Default)]
struct Model {
    now: u64,
    queues: BTreeMap<QueueName, Queue>,
    policies: Policies,
    tasks: Vec<Task>,
    counter: u64,
    token: u64,
    /// The keys that are still reserved although their tasks have ended: queue, key, task, and until when.
    windows: BTreeMap<(QueueName, String), (TaskId, u64)>,
    /// The requests whose answers are remembered: whether it was a batch, the request id, the time, and the answer.
    requests: Vec<(bool, RequestId, u64, Vec<TaskId>)>,
    /// Until when groups are paused, by queue and group.
    slowed: BTreeMap<(QueueName, String), u64>,
    deliveries: follow::Deliveries,
    waits: after::Waits,
    schedules: schedules::All,
    /// The highest etag that any deleted queue or schedule had.
    spent: u64,
    gone: after::Gone,
}

impl Model {
    /// Applies a command to the model. If the model cannot say which tasks a lease will get, it checks the tasks in
    /// `answer` and uses them.
    fn apply(
        &mut self,
        now: u64,
        command: &Command,
        answer: &CommandOutcome,
        store: &StrictStore,
    ) -> Result<CommandOutcome, TestCaseError> {
        self.now = self.now.max(now);
        let is_ignored =
            matches!(command, Command::SetPolicies(policies) if !policies.replace(&self.policies));
        let outcome = match (command, answer) {
            (Command::Lease { queue, max, max_bytes, .. }, CommandOutcome::Leased(leased))
                if !self.knows(queue) =>
            {
                let waits = |id| {
                    let info = get(store, id).expect("reads");
                    info.is_some_and(|info| info.state == TaskState::Waiting)
                };
                self.follow(leased, (*max, *max_bytes), waits)?;
                answer.clone()
            }
            _ => self.command(command),
        };
        if is_ignored || !concerns_the_bucket(command) {
            // Work that is left over is done by the next command.
            return Ok(outcome);
        }
        self.release_holds();
        self.process_endings(64);
        self.evict();
        self.open_streams();
        self.release_slots();
        Ok(outcome)
    }

    /// Returns a queue. Creates it if necessary, with the smallest free queue number.
    fn make(&mut self, name: &QueueName) -> &mut Queue {
        let is_free = |number: &u32| self.queues.values().all(|queue| queue.number != *number);
        let number = (0..).find(is_free).expect("few queues");
        self.queues.entry(name.clone()).or_insert_with(|| Queue { number, ..Queue::default() })
    }

    /// Returns the id of the newest task, which must be in this queue.
    fn id_in(&self, queue: &QueueName) -> TaskId {
        let number = u32::from(BucketId::of(queue).number()) << 16 | self.queues[queue].number;
        TaskId::new(Millis(self.now), number, self.counter)
    }

    fn command(&mut self, command: &Command) -> CommandOutcome {
        match command {
            Command::SetSchedule(_)
            | Command::DeleteSchedule { .. }
            | Command::PauseSchedule(_)
            | Command::RunSchedule(_)
            | Command::Fire(_) => self.on_schedule(command),
            Command::Move(_) | Command::Link(_) | Command::CreateLinked { .. } => {
                unreachable!("the model has a single bucket")
            }
            Command::FreeKey { .. }
            | Command::PurgeIf(_)
            | Command::Erase(_)
            | Command::Withdraw(_)
            | Command::Import(_)
            | Command::Offer(_)
            | Command::CreateIf(..)
            | Command::Requeue(..)
            | Command::ForgetOutgoing(..)
            | Command::SendBack(_)
            | Command::OpenBatch(_)
            | Command::Batch(..) => {
                unreachable!("scripts test this")
            }
            Command::Create { queue, request, tasks } => {
                CommandOutcome::Created(self.answer(queue, *request, tasks))
            }
            Command::Lease { queue, max, max_bytes, ttl, .. } => self.lease(queue, *max, *max_bytes, *ttl),
            Command::Settle(settlements) => {
                CommandOutcome::Settled(settlements.iter().map(|one| self.settle(one)).collect())
            }
            Command::Cancel(ids) => {
                CommandOutcome::Cancelled(ids.iter().map(|id| self.cancel(*id)).collect())
            }
            Command::Advance { limit } => self.advance(*limit),
            Command::SetQueue(set) => CommandOutcome::QueueSet(self.set(set)),
            Command::DeleteQueue { queue, etag } => CommandOutcome::QueueDeleted(self.delete(queue, *etag)),
            Command::SetPolicies(policies) => {
                if policies.version > self.policies.version {
                    self.policies = policies.clone();
                }
                CommandOutcome::PoliciesSet(self.policies.version)
            }
            Command::Pause(pause) => CommandOutcome::QueuePaused(match self.queues.get_mut(&pause.queue) {
                Some(queue) => {
                    queue.paused = pause.paused;
                    Ok(())
                }
                None => Err(CommandRefusal::QueueNotFound(pause.queue.clone())),
            }),
            Command::Purge(purge) => CommandOutcome::Purged(self.purge(purge)),
            Command::CancelIf(tasks) => {
                CommandOutcome::Cancelled(tasks.iter().map(|target| self.cancel_if(target)).collect())
            }
            Command::Redrive(tasks) => CommandOutcome::Redriven(
                tasks.iter().map(|(target, delay)| self.redrive(target, *delay)).collect(),
            ),
            Command::UpdateTask(update) => CommandOutcome::Updated(self.update(update)),
            Command::RunNow(targets) => {
                CommandOutcome::MadeDue(targets.iter().map(|target| self.run_now(target)).collect())
            }
            Command::SetGroup(set) => CommandOutcome::GroupSet(match self.queues.get_mut(&set.queue) {
                Some(queue) => {
                    let settings = queue.groups.entry(set.group.clone()).or_default();
                    settings.patch(&set.patch);
                    Ok(*settings)
                }
                None => Err(CommandRefusal::QueueNotFound(set.queue.clone())),
            }),
        }
    }

    fn target(&self, target: &TargetTask) -> Result<usize, CommandRefusal> {
        let id = match &target.which {
            TaskRef::Id(id) => *id,
            TaskRef::Key { queue, key } => match self.holder(queue, key) {
                Some((id, None)) => id,
                _ => {
                    return Err(CommandRefusal::KeyNotFound {
                        queue: queue.clone(),
                        key: key.as_str().into(),
                    });
                }
            },
        };
        let position = self.open(id).ok_or(CommandRefusal::NotFound(id))?;
        let revision = self.tasks[position].revision;
        match target.etag {
            Some(given) if given != revision => {
                Err(CommandRefusal::TaskChanged { id, etag: revision, given })
            }
            _ => Ok(position),
        }
    }

    fn redrive(&mut self, target: &TargetTask, delay: DurationMs) -> Result<Millis, CommandRefusal> {
        let position = self.target(target)?;
        let effective = self.effective(&self.tasks[position].queue);
        let task = &mut self.tasks[position];
        if task.state != State::Dead {
            return Err(CommandRefusal::TaskNotDead(task.id));
        }
        self.reclaim_key(position)?;
        let task = &mut self.tasks[position];
        task.max_attempts = task.new.max_attempts.unwrap_or(effective.max_attempts);
        task.retry = task.new.retry.unwrap_or(effective.retry);
        (task.state, task.failures, task.place) = (State::Waiting, 0, self.now + delay.0);
        (task.interruptions, task.late_token) = (0, None);
        task.revision += 1;
        Ok(Millis(task.place))
    }

    fn waiting(&mut self, target: &TargetTask) -> Result<&mut Task, CommandRefusal> {
        let position = self.target(target)?;
        let task = &mut self.tasks[position];
        match task.state {
            State::Leased { until, .. } => {
                Err(CommandRefusal::TaskLeased { id: task.id, until: Millis(until) })
            }
            State::Dead => Err(CommandRefusal::TaskDead(task.id)),
            _ => Ok(task),
        }
    }

    fn update(&mut self, update: &UpdateTask) -> Result<UpdatedTask, CommandRefusal> {
        let now = self.now;
        let position = self.target(&update.target)?;
        // The content of a dead task can be corrected.
        let is_correction = self.tasks[position].state == State::Dead && update.due.is_none();
        let task = if is_correction { &mut self.tasks[position] } else { self.waiting(&update.target)? };
        let due = match update.due {
            None => None,
            Some(DueTime::Now) => Some(now),
            Some(DueTime::At(at)) => Some(at.0),
            Some(DueTime::After(delay)) => Some(now + delay.0),
        };
        if let Some(due) = due {
            let before = task.deliver_at;
            task.move_to(due, now);
            if update.due == Some(DueTime::Now) {
                task.deliver_at = before.min(due);
            }
        }
        task.priority = update.priority.unwrap_or(task.priority);
        task.new.payload = update.payload.clone().unwrap_or(task.new.payload.clone());
        task.new.metadata = update.metadata.clone().unwrap_or(task.new.metadata.clone());
        if update.priority.is_some() || update.payload.is_some() || update.metadata.is_some() {
            task.late_token = None;
        }
        task.revision += 1;
        Ok(UpdatedTask { id: task.id, etag: task.revision, next_try: Millis(task.next_try()) })
    }

    fn run_now(&mut self, target: &TargetTask) -> Result<UpdatedTask, CommandRefusal> {
        let now = self.now;
        let (id, state) = self.waiting(target).map(|task| (task.id, task.state))?;
        if state == State::Blocked {
            let new = &self.tasks[self.open(id).expect("it waits")].new;
            let blockers = self.waits.count(id);
            let first = new.after.iter().find(|blocker| self.waits.edges.contains(&(**blocker, id)));
            return Err(CommandRefusal::TaskBlocked { id, blockers, first: *first.expect("it is blocked") });
        }
        let task = self.waiting(target)?;
        let mut due = task.next_try();
        if due > now {
            let before = task.deliver_at;
            task.move_to(now, now);
            task.deliver_at = before.min(now);
            task.revision += 1;
            due = now;
        }
        let (updated, of) = (
            UpdatedTask { id: task.id, etag: task.revision, next_try: Millis(due) },
            (task.queue.clone(), task.new.group.clone().unwrap_or_default()),
        );
        self.slowed.remove(&of);
        Ok(updated)
    }

    /// Ends the task at this position in the model's list of tasks. The task is removed, unless its queue keeps
    /// finished tasks.
    fn end(&mut self, position: usize, end: TaskState) {
        let task = &self.tasks[position];
        let is_alone = self.other_holder(task.id).is_none();
        if let Some(key) = task.new.key.as_deref().filter(|key| key.window.0 > 0 && is_alone) {
            let (of, until) = ((task.queue.clone(), key.name.clone()), self.now + key.window.0);
            self.windows.insert(of, (task.id, until));
        }
        let (id, was) = (self.tasks[position].id, self.tasks[position].state);
        if end != TaskState::Done {
            self.gone.failed.insert(id, self.now);
        }
        if was != State::Dead {
            self.notify_dependents(id, end == TaskState::Done);
        }
        let keeps = self.effective(&self.tasks[position].queue).retention.age.0 > 0;
        if keeps {
            let task = &mut self.tasks[position];
            (task.state, task.ttl_at) = (State::Finished { end, at: self.now }, u64::MAX);
            task.held = None;
            task.revision += 1;
        } else {
            self.tasks.remove(position);
        }
    }

    fn evict(&mut self) {
        for queue in self.queues.keys().cloned().collect::<Vec<_>>() {
            let retention = self.effective(&queue).retention;
            let ended = |task: &Task| match task.state {
                State::Finished { at, .. } if task.queue == queue => Some(at),
                _ => None,
            };
            let mut kept: Vec<(u64, TaskId)> =
                self.tasks.iter().filter_map(|task| Some((ended(task)?, task.id))).collect();
            kept.sort_unstable();
            let over = retention.count.map_or(0, |count| kept.len().saturating_sub(count as usize));
            let now = self.now;
            let goes = |place: usize, at: u64| place < over || at + retention.age.0 <= now;
            let gone: Vec<TaskId> =
                (0..).zip(&kept).filter(|(n, (at, _))| goes(*n, *at)).map(|(_, kept)| kept.1).collect();
            self.tasks.retain(|task| !gone.contains(&task.id));
        }
    }

    fn open(&self, id: TaskId) -> Option<usize> {
        let is_open = |task: &Task| !matches!(task.state, State::Finished { .. });
        self.tasks.iter().position(|task| task.id == id && is_open(task))
    }

    fn recall(&self, batch: bool, request: RequestId) -> Option<Vec<TaskId>> {
        let fresh = |at: u64| self.now < at + REQUEST_WINDOW_MS;
        let mut known = self.requests.iter();
        known
            .find(|known| known.0 == batch && known.1 == request && fresh(known.2))
            .map(|known| known.3.clone())
    }

    fn answer(
        &mut self,
        queue: &QueueName,
        request: Option<RequestId>,
        tasks: &[NewTask],
    ) -> Vec<Result<CreatedTask, CommandRefusal>> {
        match request.and_then(|request| self.recall(true, request)) {
            Some(ids) if ids.len() != tasks.len() => {
                vec![Err(CommandRefusal::RequestReused { then: ids.len(), now: tasks.len() }); tasks.len()]
            }
            Some(ids) if !ids.contains(&TaskId(0)) => ids.into_iter().map(|id| Ok(id.into())).collect(),
            known => self.create(queue, request, tasks, &known.unwrap_or_default()),
        }
    }

    fn create(
        &mut self,
        queue: &QueueName,
        request: Option<RequestId>,
        tasks: &[NewTask],
        known: &[TaskId],
    ) -> Vec<Result<CreatedTask, CommandRefusal>> {
        let mut ids = Vec::new();
        let mut new_ones = false;
        for (n, new) in tasks.iter().enumerate() {
            if let Some(id) = known.get(n).filter(|id| **id != TaskId(0)) {
                ids.push(Ok((*id).into()));
                continue;
            }
            if let Some(known) = new.request.and_then(|request| self.recall(false, request)) {
                ids.push(Ok(known[0].into()));
                new_ones = true;
                continue;
            }
            self.make(queue);
            let effective = self.effective(queue);
            let mut behind = None;
            let replaced = match new.key.as_deref().map(|key| self.claim(queue, key, new)) {
                Some(Err(refusal)) => {
                    ids.push(Err(refusal));
                    continue;
                }
                Some(Ok(Claimed::By(id))) => {
                    new_ones = true;
                    if let Some(request) = new.request {
                        self.requests.push((false, request, self.now, vec![id]));
                    }
                    ids.push(Ok(CreatedTask { id, existed: true }));
                    continue;
                }
                Some(Ok(Claimed::From(id))) => Some(id),
                Some(Ok(Claimed::Behind(id))) => {
                    behind = Some(id);
                    None
                }
                Some(Ok(Claimed::Free)) | None => None,
            };
            let new = &match behind {
                Some(id) => NewTask { after: vec![id], on_failure: OnDependencyFailure::Run, ..new.clone() },
                None => new.clone(),
            };
            let blockers = match self.blockers(new, replaced) {
                Ok(blockers) => blockers,
                Err(refusal) => {
                    ids.push(Err(refusal));
                    continue;
                }
            };
            let is_backlog = |task: &&Task| {
                task.queue == *queue
                    && Some(task.id) != replaced
                    && matches!(task.state, State::Waiting | State::Blocked | State::Leased { .. })
            };
            let backlog = self.tasks.iter().filter(is_backlog).count() as u64;
            if let Some(limit) = effective.max_backlog.filter(|limit| backlog >= *limit) {
                ids.push(Err(CommandRefusal::BacklogFull { queue: queue.clone(), limit }));
                continue;
            }
            new_ones = true;
            if let Some(id) = replaced {
                let position = self.open(id).expect("it holds the key");
                self.end(position, TaskState::Cancelled);
            }
            if let Some(key) = &new.key {
                self.windows.remove(&(queue.clone(), key.name.clone()));
            }
            self.counter += 1;
            let id = self.id_in(queue);
            let deliver_at = due_at(new, self.now);
            self.tasks.push(Task {
                id,
                queue: queue.clone(),
                new: new.clone(),
                priority: new.priority.unwrap_or(effective.priority),
                max_attempts: new.max_attempts.unwrap_or(effective.max_attempts),
                retry: new.retry.unwrap_or(effective.retry),
                deliver_at,
                place: deliver_at,
                ttl_at: match (new.ttl, effective.ttl) {
                    (Some(ttl), _) => self.now + ttl.0,
                    (None, Some(ttl)) => deliver_at.max(self.now) + ttl.0,
                    (None, None) => u64::MAX,
                },
                interruptions: 0,
                late_token: None,
                held: None,
                state: if blockers.is_empty() { State::Waiting } else { State::Blocked },
                deliveries: 0,
                failures: 0,
                revision: u64::from(!blockers.is_empty()),
            });
            self.waits.edges.extend(blockers.into_iter().map(|blocker| (blocker, id)));
            if let Some(request) = new.request {
                self.requests.push((false, request, self.now, vec![id]));
            }
            ids.push(Ok(id.into()));
        }
        if let Some(request) = request
            && new_ones
        {
            self.requests.retain(|known| !known.0 || known.1 != request);
            let answer = ids.iter().map(|id| id.as_ref().map_or(TaskId(0), |made| made.id)).collect();
            self.requests.push((true, request, self.now, answer));
        }
        ids
    }

    fn lease(&mut self, queue: &QueueName, max: u32, max_bytes: u64, ttl: DurationMs) -> CommandOutcome {
        let ttl = if ttl.0 == 0 { self.effective(queue).lease_duration } else { ttl };
        let until = self.now + ttl.0.clamp(LEASE_MS_MIN, LEASE_MS_MAX);
        let most = self.effective(queue).concurrency.map_or(u64::MAX, u64::from);
        let room = most.saturating_sub(self.leased(queue, None));
        let max = u64::from(max.min(LEASE_TASKS_MAX)).min(room);
        let paused = room == 0 || self.queues.get(queue).is_some_and(|queue| queue.paused);
        let mut due: Vec<usize> = (0..self.tasks.len())
            .filter(|_| !paused)
            .filter(|&n| self.tasks[n].queue == *queue && self.tasks[n].state == State::Waiting)
            .filter(|&n| self.tasks[n].place <= self.now)
            .collect();
        due.sort_by_key(|&n| (self.tasks[n].priority, self.tasks[n].place, self.tasks[n].id));
        let (mut picks, mut bytes, mut expired) = (Vec::new(), 0, Vec::new());
        for n in due {
            let task = &mut self.tasks[n];
            if task.ttl_at <= self.now {
                expired.push(task.id);
                continue;
            }
            bytes += task.new.payload.len() as u64;
            if picks.len() as u64 == max || (!picks.is_empty() && bytes > max_bytes) {
                break;
            }
            self.token += 1;
            task.deliveries += 1;
            task.late_token = None;
            task.revision += 1;
            (task.state, task.held) = (State::Leased { until, token: self.token }, None);
            picks.push(LeasedTask {
                id: task.id,
                token: LeaseToken(self.token),
                deliver_at: Millis(task.deliver_at),
                due: Millis(task.place),
                deliveries: task.deliveries,
                failures: task.failures,
                interruptions: task.interruptions,
                has_time_limit: false,
                time_limit: None,
                expires_soon: task.ttl_at <= self.now + z4_types::limits::EXPIRES_SOON_MS,
                max_attempts: None,
                payload_bytes: task.new.payload.len() as u32,
            });
        }
        for id in expired {
            let position = self.open(id).expect("it waits");
            self.end(position, TaskState::Expired);
        }
        CommandOutcome::Leased(LeaseResult { queue: queue.clone(), until: Millis(until), picks, stop: None })
    }

    fn settle(&mut self, settlement: &Settlement) -> Result<SettleResult, CommandRefusal> {
        let Settlement { id, token, verdict, .. } = settlement;
        let now = self.now;
        let position = self.open(*id).ok_or(CommandRefusal::NotFound(*id))?;
        let effective = self.effective(&self.tasks[position].queue);
        let (fatal, lease_duration) = (effective.non_retryable, effective.lease_duration);
        let task = &self.tasks[position];
        let is_late_ack = task.late_token == Some(token.0)
            && matches!(verdict, LeaseVerdict::Ack | LeaseVerdict::AckWith { .. });
        if !is_late_ack && !matches!(task.state, State::Leased { token: held, .. } if held == token.0) {
            return Err(CommandRefusal::LeaseLost { id: *id, token: *token });
        }
        if let (LeaseVerdict::Nack { slow_group: Some(span), .. }, Some(group)) = (verdict, &task.new.group) {
            let (queue, group) = (task.queue.clone(), group.clone());
            self.slow(&queue, &group, now + span.0);
        }
        let task = &mut self.tasks[position];
        Ok(match verdict {
            LeaseVerdict::AckIfLeased | LeaseVerdict::Withhold { .. } | LeaseVerdict::Throttle { .. } => {
                unreachable!("the scripts cover these")
            }
            LeaseVerdict::Ack | LeaseVerdict::AckWith { .. } | LeaseVerdict::AckThen { .. } => {
                self.end(position, TaskState::Done);
                SettleResult::Acked
            }
            LeaseVerdict::Nack { delay, reason, .. } => {
                task.interruptions = 0;
                self.fail(position, *delay, fatal.contains(reason))
            }
            LeaseVerdict::NackDead { .. } => {
                task.interruptions = 0;
                self.fail(position, None, true)
            }
            LeaseVerdict::Release { delay } => {
                let (failed, place) = (task.failures > 0, task.place);
                let due = if delay.0 == 0 { place } else { now + delay.0 };
                if let Some(due) = self.yield_to_next(position, due) {
                    return Ok(SettleResult::Released(Millis(due)));
                }
                self.tasks[position].revision += 1;
                if failed || delay.0 > 0 {
                    self.again(position, due);
                } else {
                    self.tasks[position].state = State::Waiting;
                }
                SettleResult::Released(Millis(due))
            }
            LeaseVerdict::Unsent => {
                task.revision += 1;
                task.deliveries -= 1;
                let (failed, place) = (task.failures > 0, task.place);
                if failed {
                    self.again(position, place);
                } else {
                    task.state = State::Waiting;
                }
                SettleResult::Released(Millis(place))
            }
            LeaseVerdict::Silent | LeaseVerdict::Lost => self.lose(position),
            LeaseVerdict::Renew { .. }
            | LeaseVerdict::Overdue
            | LeaseVerdict::Spare { .. }
            | LeaseVerdict::Alone { .. } => {
                unreachable!("scripts test these")
            }
            LeaseVerdict::Extend { ttl } | LeaseVerdict::ExtendWith { ttl, .. } => {
                let ttl = if ttl.0 == 0 { lease_duration } else { *ttl };
                let until = now + ttl.0.clamp(LEASE_MS_MIN, LEASE_MS_MAX);
                let told = matches!(verdict, LeaseVerdict::ExtendWith { .. });
                let moved = task.state != State::Leased { until, token: token.0 };
                task.revision += u64::from(told || moved);
                task.state = State::Leased { until, token: token.0 };
                SettleResult::Extended(Millis(until))
            }
        })
    }

    fn cancel(&mut self, id: TaskId) -> Result<(), CommandRefusal> {
        let position = self.open(id).ok_or(CommandRefusal::NotFound(id))?;
        self.end(position, TaskState::Cancelled);
        Ok(())
    }

    fn advance(&mut self, limit: u32) -> CommandOutcome {
        let now = self.now;
        let mut left = limit as usize;
        self.tasks.sort_by_key(|task| (task.ttl_at, task.id));
        let is_expired = |task: &Task| task.ttl_at <= now && task.state != State::Dead;
        let expired: Vec<TaskId> =
            self.tasks.iter().filter(|task| is_expired(task)).map(|task| task.id).take(left).collect();
        left -= expired.len();
        for id in expired {
            let position = self.open(id).expect("it is open");
            self.end(position, TaskState::Expired);
        }
        let key = |task: &Task| match task.state {
            State::Leased { until, token } if until <= now => Some((until, token)),
            _ => None,
        };
        let mut lapsed: Vec<usize> =
            (0..self.tasks.len()).filter(|&n| key(&self.tasks[n]).is_some()).collect();
        lapsed.sort_by_key(|&n| key(&self.tasks[n]));
        let mut dead = 0;
        let due: Vec<TaskId> = lapsed.iter().take(left).map(|&n| self.tasks[n].id).collect();
        for id in due {
            let n = self.open(id).expect("its lease has run out just now");
            dead += u32::from(self.lose(n) == SettleResult::Dead);
        }
        self.process_endings(left - lapsed.len().min(left));
        let more = self.tasks.iter().any(|task| is_expired(task) || key(task).is_some());
        let more = more || !self.waits.endings.is_empty();
        CommandOutcome::Advanced { more, dead }
    }

    /// Ends a lease without a report.
    fn lose(&mut self, position: usize) -> SettleResult {
        let task = &mut self.tasks[position];
        let State::Leased { token, .. } = task.state else { unreachable!("it is leased") };
        (task.late_token, task.interruptions) = (Some(token), task.interruptions.saturating_add(1));
        self.fail(position, Some(DurationMs(0)), false)
    }

    fn fail(&mut self, position: usize, delay: Option<DurationMs>, is_final: bool) -> SettleResult {
        let task = &self.tasks[position];
        let wait = match delay {
            _ if is_final => DurationMs(0),
            Some(delay) => delay,
            None => backoff::wait(&task.retry, task.failures + 1, task.id),
        };
        let due = self.now + wait.0;
        if let Some(due) = self.yield_to_next(position, due) {
            return SettleResult::Retried(Millis(due));
        }
        let task = &mut self.tasks[position];
        task.failures += 1;
        task.revision += 1;
        if is_final || task.failures >= task.max_attempts {
            (task.state, task.ttl_at) = (State::Dead, u64::MAX);
            let id = task.id;
            self.surrender_key(position);
            self.notify_dependents(id, false);
            return SettleResult::Dead;
        }
        self.again(position, due);
        SettleResult::Retried(Millis(due))
    }

    /// Makes a leased task wait again until `due`. If its group is serial, the task keeps its place in the order of
    /// the group.
    fn again(&mut self, position: usize, due: u64) {
        let task = &self.tasks[position];
        let holds = self.is_serial(task) && self.hold(&task.queue, follow::group(task)).is_none();
        let task = &mut self.tasks[position];
        task.state = State::Waiting;
        if holds {
            task.held = Some(due.max(1));
        } else {
            task.place = due;
        }
    }
}

impl Task {
    /// Returns when the task is tried next.
    fn next_try(&self) -> u64 {
        self.held.unwrap_or(0).max(self.place)
    }

    /// Changes when the user wants the task to be delivered.
    fn move_to(&mut self, due: u64, now: u64) {
        self.wait_until(due, now);
        self.deliver_at = due;
    }

    /// Changes when the task is tried next. If the task is postponed, it also expires later by the same amount.
    fn wait_until(&mut self, due: u64, now: u64) {
        let later = due.saturating_sub(self.next_try().max(now));
        self.ttl_at = self.ttl_at.saturating_add(later);
        match &mut self.held {
            Some(until) => *until = due,
            None => self.place = due,
        }
    }
}

/// Returns whether a command is about a task or a queue of the one bucket that the model checks.
fn concerns_the_bucket(command: &Command) -> bool {
    let has = |id: &TaskId| id.bucket() == BucketId::of(&steps::queue(0));
    let names = |target: &TargetTask| match &target.which {
        TaskRef::Id(id) => has(id),
        TaskRef::Key { .. } => true,
    };
    match command {
        Command::Settle(settlements) => settlements.iter().any(|settlement| has(&settlement.id)),
        Command::Cancel(ids) => ids.iter().any(has),
        Command::CancelIf(targets) | Command::RunNow(targets) => targets.iter().any(names),
        Command::Redrive(tasks) => tasks.iter().any(|(target, _)| names(target)),
        Command::UpdateTask(update) => names(&update.target),
        _ => true,
    }
}

fn due_at(new: &NewTask, now: u64) -> u64 {
    match new.due {
        DueTime::Now => now,
        DueTime::At(at) => at.0,
        DueTime::After(delay) => now + delay.0,
    }
}

proptest! {
    #![proptest_config(super::fixed(400))]

    #[test]
    fn the_machine_answers_like_the_model(
        steps in proptest::collection::vec((step(), time_step()), 1..60),
        // The difference between elapsed time and the wall clock must not matter.
        behind in prop_oneof![Just(0), 1..10_000_000_u64],
        // Each restart can also move the bucket to another shard, with a different elapsed time.
        moves in any::<bool>(),
    ) {
        let mut store = StrictStore::default();
        let mut machine = TaskMachine::open(&store).expect("empty");
        let mut model = Model::default();
        let (mut ids, mut tokens) = (Vec::new(), Vec::new());
        let mut readers = events::Readers::default();
        let mut lookout = compare::Lookout::default();
        let (mut now, mut behind) = (0i64, behind);
        for (step, elapsed) in steps {
            now = (now + elapsed).max(0);
            let command = match &step {
                steps::Step::OnSchedule(step) => Some(model.of_schedule(step)),
                step => command(step, &ids, &tokens),
            };
            let Some(command) = command else {
                if moves && now > 0 {
                    behind = (behind + 7_654_321) % 10_000_000;
                    let wall = machine.time().wall;
                    let time = ShardTime { wall, elapsed: wall + DurationMs(behind) };
                    (machine, store) = moving::to_new_shard(&machine, &store, BucketId::of(&steps::queue(0)), time);
                } else {
                    machine = TaskMachine::open(&store).expect("opens");
                }
                lookout = compare::Lookout::default();
                continue;
            };
            let wall = Millis(now as u64);
            let mut entry = EntryBuilder::new(ShardTime { wall, elapsed: wall + DurationMs(behind) })
                .with_version(ClusterVersion::NEWEST);
            entry.push(&command);
            let outcomes = machine.apply(&mut store, &entry.finish()).expect("a built entry applies");
            let expected = model.apply(now as u64, &command, &outcomes[0], &store)?;
            prop_assert_eq!(&outcomes[..], &[expected]);
            machine.check(&store).map_err(TestCaseError::fail)?;
            prop_assert_eq!(machine.time().wall, Millis(model.now));
            match &outcomes[0] {
                CommandOutcome::Created(created) => ids.extend(created.iter().flatten().map(|made| made.id)),
                CommandOutcome::SlotFired(FireScheduleResult::Created(id)) | CommandOutcome::ScheduleRun(Ok(RunScheduleResult::Created(id))) => {
                    ids.push(*id);
                }
                CommandOutcome::Leased(leased) => tokens.extend(leased.picks.iter().map(|pick| (pick.id, pick.token))),
                _ => {}
            }
            compare(&model, &machine, &store)?;
            lookout.look(&mut machine, &store)?;
            readers.follow(&model, &store)?;
            model.compare_schedules(&machine, &store)?;
        }
    }
}
