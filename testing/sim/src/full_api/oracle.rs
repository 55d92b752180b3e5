//! Checks every command in the log: was its outcome allowed, and are the rows right afterwards?
//!
//! The judge is a second, simple implementation of what queues promise. It sees every command and its outcome, in the
//! order of the log, and keeps its own idea of every queue and task. When a task is leased, it checks that the task
//! could be delivered; when a command is refused, it checks that there was a reason. At the end of each entry it
//! compares what the entry touched with the rows: states, times, counters, settings, etags.
//!
//! Sometimes a command does not tell which tasks it acted on. For example, a purge stops at its limit. Such tasks are
//! *doubted*: the judge reads their state from the rows, and only reports what could not have happened in any case.
//!
//! Besides those of `checks.rs`, it reports these violations:
//!
//! - `LIMIT`: more tasks are leased, at once or over time, than the settings allow
//! - `ORDER`: a task is delivered before another one that must come first
//! - `IDLE`: a lease returns fewer tasks than it could
//! - `PAUSE`: a paused queue delivers tasks
//! - `ETAG`: a condition on an etag holds but is refused, or does not hold but is accepted
//! - `SLOT`: a schedule fires twice for the same time, not at all, in the wrong order, or against its overlap policy
//! - `AFTER`: a task is delivered before one that it waits for, or is never told that this one has ended
//! - `KEY`: two open tasks of a queue have the same key, or a key is used again too early
//!
//! # Invariants
//! - `open` of a queue holds exactly its tasks that have not ended.
//! # Not here
//! - Fair shares between groups: see `tests/sim/shares.rs`. Queues without settings: see `model.rs`.
//! # Caveats
//! - If a queue has a circuit breaker, the judge reads from the rows whether it is open. It only checks that nothing is
//!   delivered then.
//! - Finished tasks that are kept are not modelled. `TaskMachine::check` counts them.

mod change;
mod create;
mod dependencies;
mod events;
mod keys;
mod lease;
pub mod schedules;
mod settle;
pub mod slots;
pub mod state;

use std::collections::{BTreeMap, BTreeSet};

use z4_tasks::command::{Command, FireSchedule, TargetTask, TaskRef};
use z4_tasks::outcome::CommandOutcome;
use z4_tasks::{EventKind, LeaseOwner, Policies, RowReader, TaskMachine};
use z4_types::{
    BucketId, DurationMs, LeaseToken, Millis, QueueName, RequestId, ShardTime, TaskId, TaskState,
};

use crate::checks::{CheckResult, Violation, ensure};
use crate::model::TaskTag;
use crate::report::CoverageCounts;
use dependencies::compare_waits;
use state::KeyStatus;
use state::{LateAck, ModelTaskState, PauseState, QueueModel, TaskModel, row, state_of};

/// How a purged task has ended, as text for [`ModelTaskState::Ended`]. The key of such a task can be used again at
/// once.
const PURGE: &str = "a purge";

/// The names of all queues that the judge checks begin with this.
///
/// Queues are placed by the hash of their names, so another prefix would change what the recorded seeds do.
pub const PREFIX: &str = "lively/";

/// The expected state of all queues and tasks of a shard. See the module documentation.
#[derive(Debug, Default)]
pub struct TaskOracle {
    /// The wall time of the shard.
    pub now: Millis,
    /// The elapsed time of the shard. Unlike wall time, it never goes back.
    elapsed: Millis,
    /// The wall clock time that the leader wrote into the current log entry.
    stamp: Millis,
    /// Whether the wall clock was set, and the shard is still moving tasks to their new times.
    moving: bool,
    /// Whether the shard was moving tasks at any point in the current entry. Some queues deliver nothing meanwhile.
    is_reordering: bool,
    /// Tasks that must stay due although the wall clock was set back, with their etags. They were due already, and
    /// have no fixed date.
    still_due: BTreeMap<TaskId, u64>,
    /// The latest wall time so far. Times that were computed before the clock was set back can be as late as this.
    pub latest: Millis,
    /// When each task was created, in elapsed time.
    created_at: BTreeMap<TaskId, Millis>,
    /// The token of the newest lease of each bucket.
    tokens: BTreeMap<BucketId, LeaseToken>,
    /// The newest policies.
    pub policies: Policies,
    /// The queues that exist.
    pub queues: BTreeMap<QueueName, QueueModel>,
    /// All tasks that were ever created.
    pub tasks: BTreeMap<TaskId, TaskModel>,
    /// Tasks that wait for other tasks.
    blocked: BTreeSet<TaskId>,
    /// The task of each tag. A tag is the client's number for a task.
    tags: BTreeMap<TaskTag, TaskId>,
    /// The latest commands with which leaders let schedules create tasks. Clients send some of them again.
    pub fires: Vec<FireSchedule>,
    /// The highest etag of each deleted queue, and of each deleted schedule (by queue and name).
    deleted_etags: BTreeMap<(QueueName, Option<String>), u64>,
    /// Tasks that were created by running a schedule by hand, by request id.
    runs: BTreeMap<RequestId, TaskId>,
    /// When runs by hand were buffered, in elapsed time. Only cluster version 3 remembers their request ids.
    buffered_runs: BTreeMap<RequestId, Millis>,
    version: z4_types::ClusterVersion,
    /// All leases so far: the task, and the end of the lease when it was granted.
    pub leases: BTreeMap<(BucketId, LeaseToken), (TaskId, Millis)>,
    /// The consumers that the leases were granted to, if they have an id.
    owners: BTreeMap<(BucketId, LeaseToken), LeaseOwner>,
    /// When each consumer last got a lease, in elapsed time. It was certainly connected then.
    last_leased: BTreeMap<LeaseOwner, Millis>,
    /// Tasks that the current log entry has changed or used.
    touched: BTreeSet<TaskId>,
    doubted: BTreeSet<TaskId>,
    touched_queues: BTreeSet<QueueName>,
    /// Schedules that the current log entry has changed or used.
    touched_schedules: BTreeSet<(QueueName, String)>,
    /// The events that each queue must have recorded for the current log entry.
    expected_events: BTreeMap<QueueName, Vec<(EventKind, TaskId)>>,
    /// While a purge is checked: tasks that a later command of the same entry has used. So the purge cannot have
    /// removed them.
    used_later: BTreeSet<TaskId>,
}

impl TaskOracle {
    /// Checks the outcomes of a log entry that was just applied, and what the entry did to the rows.
    ///
    /// # Errors
    /// The first violation.
    pub fn entry(
        &mut self,
        machine: &TaskMachine,
        rows: &dyn RowReader,
        (stamp, commands): (ShardTime, &[Command]),
        outcomes: &[CommandOutcome],
        reached: &mut CoverageCounts,
    ) -> CheckResult {
        self.version = machine.version();
        self.set_time(machine.time(), rows);
        self.stamp = stamp.wall;
        let moves = std::mem::replace(&mut self.moving, machine.is_moving());
        self.is_reordering = moves || self.moving;
        if self.is_reordering {
            self.doubt_places();
        }
        let has_old_notices = self.open_notices() > 0;
        for (at, (command, outcome)) in commands.iter().zip(outcomes).enumerate() {
            if let Command::Purge(purge) = command {
                let behind = &commands[at + 1..];
                self.used_later = named_later(behind, &outcomes[at + 1..]);
                let again = |other: &Command| match other {
                    Command::Purge(other) => other.queue == purge.queue,
                    // These may cancel the schedule's previous task.
                    Command::RunSchedule(run) => run.queue == purge.queue,
                    Command::Fire(fire) => fire.queue == purge.queue,
                    // This may replace a task that has the same key.
                    Command::Create { queue, tasks, .. } => {
                        *queue == purge.queue && tasks.iter().any(|task| task.key.is_some())
                    }
                    _ => false,
                };
                if behind.iter().any(again) {
                    // Nobody can tell which of these commands ended which task.
                    let open = self.queues.get(&purge.queue).map(|queue| queue.open.clone());
                    open.into_iter().flatten().for_each(|id| self.doubt(id));
                }
                self.doubt_cancelled_by_key(behind, &outcomes[at + 1..]);
            }
            self.command(rows, command, outcome, reached)?;
            self.release_slots();
        }
        self.release_groups(false, reached);
        self.notify_some(has_old_notices, reached);
        self.adopt(machine, rows);
        self.compare(machine, rows, reached)?;
        if self.moving { Ok(()) } else { self.stay_due(reached) }
    }

    /// Notes that tasks are uncertain whose keys these commands have cancelled. The answer does not say which task that
    /// was, so a purge before them may or may not have removed it.
    fn doubt_cancelled_by_key(&mut self, commands: &[Command], outcomes: &[CommandOutcome]) {
        for (command, outcome) in commands.iter().zip(outcomes) {
            if let (Command::CancelIf(asked), CommandOutcome::Cancelled(answers)) = (command, outcome) {
                let cancelled = asked.iter().zip(answers).filter(|(_, answer)| answer.is_ok());
                cancelled.for_each(|(target, _)| self.doubt_holders(target));
            }
        }
    }

    /// Moves the time forward. If the wall clock was set meanwhile, everything that lasts for some duration (leases,
    /// pauses, rates) now ends at a different wall time.
    fn set_time(&mut self, time: ShardTime, rows: &dyn RowReader) {
        // What the wall clock would show now if nobody had set it.
        let unset = ShardTime::new(time.elapsed, self.now.0.wrapping_sub(self.elapsed.0).cast_signed());
        let begins = self.elapsed == Millis(0);
        (self.now, self.elapsed) = (time.wall, time.elapsed);
        self.latest = self.latest.max(time.wall).max(unset.wall);
        if begins || unset == time {
            return;
        }
        let move_on = |at: &mut Millis| *at = time.wall_at(unset.elapsed_at(*at));
        self.moving = true;
        for (id, task) in &mut self.tasks {
            if task.state == ModelTaskState::Waiting && task.due <= unset.wall && !task.is_dated {
                self.still_due.insert(*id, task.etag);
            }
            if let ModelTaskState::Leased { until, .. } = &mut task.state {
                move_on(until);

                // In a queue with serial groups, its place moves back with those of the waiting tasks. That also
                // changes its etag.
                self.touched.insert(*id);
                let shifted = Millis(task.due.0.saturating_sub(unset.wall.since(time.wall).0 + 1));
                if row(rows, *id).is_some_and(|info| info.due == shifted) {
                    task.due = shifted;
                }
            }
            task.held.iter_mut().for_each(move_on);
        }
        for queue in self.queues.values_mut() {
            queue.rests.values_mut().for_each(move_on);
            queue.used.values_mut().filter_map(|used| used.1.as_mut()).for_each(move_on);
            queue.meters.values_mut().chain([&mut queue.meter]).for_each(|meter| move_on(&mut meter.at));
            if let PauseState::Breaker(until) = &mut queue.pause {
                move_on(until);
            }
        }
    }

    /// Notes that the judge does not know the times of waiting tasks any more, because the shard is moving them.
    /// They are read from the rows instead.
    fn doubt_places(&mut self) {
        let waits =
            |(id, task): (&TaskId, &TaskModel)| (task.state == ModelTaskState::Waiting).then_some(*id);
        let all: Vec<TaskId> = self.tasks.iter().filter_map(waits).collect();
        all.into_iter().for_each(|id| self.doubt(id));
    }

    /// Checks that tasks without a fixed date that were due when the clock was set back are still due.
    fn stay_due(&mut self, reached: &mut CoverageCounts) -> CheckResult {
        for (id, etag) in std::mem::take(&mut self.still_due) {
            let task = &self.tasks[&id];
            let is_late = task.state == ModelTaskState::Waiting && !task.is_dated && task.due > self.now;
            // It may have failed again since then, or a client may have moved it to a later time.
            ensure!(
                !is_late || task.deliveries > 0 || task.etag != etag,
                "P2",
                "task {id} was due when the clock was set back, but now waits until {}",
                task.due
            );
            reached.reach("due task stayed due when the clock was set");
        }
        Ok(())
    }

    fn command(
        &mut self,
        rows: &dyn RowReader,
        command: &Command,
        outcome: &CommandOutcome,
        reached: &mut CoverageCounts,
    ) -> CheckResult {
        match (command, outcome) {
            (Command::Create { queue, tasks, .. }, CommandOutcome::Created(answers)) => {
                self.created(queue, tasks, answers, reached)
            }
            (Command::Lease { queue, owner, max, max_bytes, ttl, .. }, CommandOutcome::Leased(leased)) => {
                if *owner != LeaseOwner::NONE && !leased.picks.is_empty() {
                    self.owners
                        .extend(leased.picks.iter().map(|pick| ((pick.id.bucket(), pick.token), *owner)));
                    self.last_leased.insert(*owner, self.elapsed);
                }
                self.leased(queue, *max, *max_bytes, *ttl, leased, reached)
            }
            (Command::Settle(asked), CommandOutcome::Settled(answers)) => {
                self.settled(asked, answers, reached)
            }
            (Command::Advance { .. }, CommandOutcome::Advanced { more, .. }) => {
                self.advanced(*more, reached);
                Ok(())
            }
            (Command::Cancel(ids), CommandOutcome::Cancelled(answers)) => ids
                .iter()
                .zip(answers)
                .try_for_each(|(id, answer)| self.cancelled(&TargetTask::id(*id, None), answer, reached)),
            (Command::CancelIf(asked), CommandOutcome::Cancelled(answers)) => asked
                .iter()
                .zip(answers)
                .try_for_each(|(target, answer)| self.cancelled(target, answer, reached)),
            (Command::Redrive(asked), CommandOutcome::Redriven(answers)) => asked
                .iter()
                .zip(answers)
                .try_for_each(|((target, delay), answer)| self.redriven(target, *delay, answer, reached)),
            (Command::UpdateTask(update), CommandOutcome::Updated(answer)) => {
                self.updated(update, answer, reached)
            }
            (Command::RunNow(asked), CommandOutcome::MadeDue(answers)) => asked
                .iter()
                .zip(answers)
                .try_for_each(|(target, answer)| self.ran_now(target, answer, reached)),
            (Command::SetQueue(set), CommandOutcome::QueueSet(answer)) => {
                self.queue_set(set, answer, reached)
            }
            (Command::DeleteQueue { queue, etag }, CommandOutcome::QueueDeleted(answer)) => {
                self.queue_deleted(queue, *etag, answer, reached)
            }
            (Command::SetPolicies(policies), CommandOutcome::PoliciesSet(version)) => {
                self.policies_set(policies, *version, reached)
            }
            (Command::Pause(pause), CommandOutcome::QueuePaused(answer)) => {
                self.paused(pause, answer, reached)
            }
            (Command::Purge(purge), CommandOutcome::Purged(answer)) => {
                self.purged(rows, purge, answer, reached)
            }
            (Command::SetGroup(set), CommandOutcome::GroupSet(answer)) => {
                self.group_set(set, answer, reached)
            }
            (Command::SetSchedule(set), CommandOutcome::ScheduleSet(answer)) => {
                self.schedule_set(set, answer, reached)
            }
            (Command::DeleteSchedule { queue, name, etag }, CommandOutcome::ScheduleDeleted(answer)) => {
                self.schedule_deleted(queue, name, *etag, answer, reached)
            }
            (Command::PauseSchedule(pause), CommandOutcome::SchedulePaused(answer)) => {
                self.schedule_paused(pause, answer, reached)
            }
            (Command::RunSchedule(run), CommandOutcome::ScheduleRun(answer)) => {
                self.schedule_run(rows, run, answer, reached)
            }
            (Command::Fire(fire), CommandOutcome::SlotFired(fired)) => {
                self.fired(rows, fire, *fired, reached)
            }
            _ => Err(Violation::new(
                "STATE",
                format!("{command:?} has an outcome of another kind: {outcome:?}"),
            )),
        }
    }

    /// Returns a queue if it exists and is checked by the judge, and notes that the current log entry has used it.
    fn queue(&mut self, name: &QueueName) -> Option<&mut QueueModel> {
        let queue = self.queues.get_mut(name)?;
        self.touched_queues.insert(name.clone());
        Some(queue)
    }

    fn queue_of(&mut self, id: TaskId) -> &mut QueueModel {
        let name = &self.tasks[&id].queue;
        self.touched_queues.insert(name.clone());
        self.queues.get_mut(name).expect("a queue with open tasks exists")
    }

    /// Returns a task if the judge is certain of its state. None if it is uncertain, or if the task belongs to a
    /// queue that the judge does not check.
    fn sure(&self, id: TaskId) -> Option<&TaskModel> {
        if self.doubted.contains(&id) { None } else { self.tasks.get(&id) }
    }

    /// Returns whether the judge still knows the task's etag. It does not if the current log entry has changed the
    /// task.
    fn knows_etag(&self, id: TaskId) -> bool {
        !self.touched.contains(&id)
    }

    /// Notes what happened to a task, so that the events of its queue can be compared with it.
    fn expect_event(&mut self, id: TaskId, kind: EventKind) {
        let queue = self.tasks[&id].queue.clone();
        self.expected_events.entry(queue).or_default().push((kind, id));
    }

    fn doubt(&mut self, id: TaskId) {
        self.touched.insert(id);
        self.doubted.insert(id);
    }

    fn change(&mut self, id: TaskId, change: impl FnOnce(&mut TaskModel)) {
        self.touched.insert(id);
        let task = self.tasks.get_mut(&id).expect("it is judged");
        let before = task.state;
        change(task);
        let (is_open, name) = (task.state.is_open(), task.queue.clone());
        if !is_open {
            task.ended_at.get_or_insert(self.elapsed);
        }
        let key = task.key.clone().filter(|key| key.1.0 > 0);
        let keeps = task.state != ModelTaskState::Ended(PURGE) && task.key_status != KeyStatus::Surrendered;
        let knows_window = task.key_status == KeyStatus::Original;
        let until = (self.now + key.as_ref().map_or(DurationMs(0), |key| key.1)).min(Millis::MAX_NAMEABLE);
        // Of two tasks with a key, the one that ends last reserves it.
        let until = (knows_window && (is_open || self.other_holder(id).is_none())).then_some(until);
        // There is no queue if it was deleted after the task had ended.
        if let Some(queue) = self.queues.get_mut(&name) {
            if is_open {
                queue.open.insert(id);
            } else if queue.open.remove(&id)
                && let Some((name, _)) = key.filter(|_| keeps)
            {
                queue.used.insert(name, (id, until));
            }
        }
        self.touched_queues.insert(name);
        self.record_end(id, before);
    }

    /// Reads the state of some tasks from the rows: those whose state the judge could not predict for certain.
    fn adopt(&mut self, machine: &TaskMachine, rows: &dyn RowReader) {
        // They are read in the order of their ids, because a task has a higher id than the tasks that it waits for.
        while let Some(id) = self.doubted.pop_first() {
            self.doubt_behind(id);
            let info = row(rows, id);
            self.change(id, |task| {
                (task.state, task.held, task.late_ack) = (state_of(info.as_ref()), None, LateAck::Unsure);
                if let Some(info) = &info {
                    (task.due, task.deliveries) = (info.due, info.deliveries);
                    (task.deliver_at, task.held) = (info.deliver_at, info.held_until);
                    (task.failures, task.expires) = (info.failures, info.expires_at);
                    (task.priority, task.max_attempts) = (info.priority.0, info.max_attempts);
                    task.payload = info.payload.len() as u64;
                    if task.key.is_some() && info.key.is_none() {
                        task.key_status = KeyStatus::Surrendered;
                    }
                }
            });
            self.adopt_waits(machine, rows, id);
            // The counters of the judge may have missed what happened to it, so they are read from the rows as well.
            if !self.tasks[&id].state.is_open() {
                self.unsure_key(id);
            }
            if let Some(queue) = self.queues.get_mut(&self.tasks[&id].queue) {
                queue.recount = true;
            }
        }
    }

    /// Compares everything that the current log entry has changed or used with the rows.
    fn compare(
        &mut self,
        machine: &TaskMachine,
        rows: &dyn RowReader,
        reached: &mut CoverageCounts,
    ) -> CheckResult {
        self.compare_schedules(machine, rows)?;
        for id in std::mem::take(&mut self.touched) {
            self.compare_task(rows, id)?;
        }
        for name in std::mem::take(&mut self.touched_queues) {
            self.compare_events(rows, &name, reached)?;
            self.compare_queue(machine, &name, reached)?;
        }
        self.expected_events.clear();
        Ok(())
    }

    fn compare_task(&mut self, rows: &dyn RowReader, id: TaskId) -> CheckResult {
        let Some(task) = self.tasks.get_mut(&id) else { return Ok(()) };
        let info = row(rows, id);
        if let Some(info) = info.as_ref().filter(|info| info.state == TaskState::Blocked) {
            compare_waits(id, task, info.blockers)?;
        }
        let state = state_of(info.as_ref());
        let (Some(info), true) = (info, task.state.is_open()) else {
            ensure!(
                !state.is_open() && !task.state.is_open(),
                "P4",
                "task {id} is {state:?} but must be {:?}",
                task.state
            );
            return Ok(());
        };
        ensure!(state == task.state, "P4", "task {id} is {state:?} but must be {:?}", task.state);
        ensure!(
            info.held_until == task.held,
            "ORDER",
            "task {id} holds up its group until {:?} but must do so until {:?}",
            info.held_until,
            task.held
        );
        ensure!(
            info.deliver_at == task.deliver_at,
            "P4",
            "task {id} is to be delivered at {}, but somebody has asked for {}",
            info.deliver_at,
            task.deliver_at
        );
        let found = (info.due, info.deliveries, info.failures, info.priority.0, info.max_attempts);
        let known = (task.due, task.deliveries, task.failures, task.priority, task.max_attempts);
        ensure!(
            found == known,
            "P4",
            "task {id}: due, deliveries, failures, priority and attempts are {found:?} but must be {known:?}"
        );
        let known = task.expires.filter(|_| state != ModelTaskState::Dead);
        ensure!(
            info.expires_at == known,
            "P4",
            "task {id} expires at {:?} but must expire at {known:?}",
            info.expires_at
        );
        ensure!(
            info.group == task.group && info.queue == task.queue,
            "STATE",
            "task {id} of queue {} is in group {:?} of queue {}",
            task.queue,
            info.group,
            info.queue
        );
        let etag = info.revision;
        ensure!(etag >= task.etag, "ETAG", "the etag of task {id} went back from {} to {etag}", task.etag);
        task.etag = etag;
        Ok(())
    }

    fn compare_queue(
        &mut self,
        machine: &TaskMachine,
        name: &QueueName,
        reached: &mut CoverageCounts,
    ) -> CheckResult {
        let (config, awaited) = (machine.config(name), self.awaited(name));
        let Some(queue) = self.queues.get_mut(name) else {
            ensure!(config.is_none(), "STATE", "queue {name} was deleted but exists");
            return Ok(());
        };
        let (Some(config), Some(stats)) = (config, machine.stats(name)) else {
            return Err(Violation::new("STATE", format!("queue {name} does not exist any more")));
        };
        ensure!(
            *config.effective == queue.effective && config.settings == queue.settings,
            "STATE",
            "queue {name} has settings {:?} (effective: {:?}) but must have {:?} (effective: {:?})",
            config.settings,
            config.effective,
            queue.settings,
            queue.effective
        );
        ensure!(
            config.etag == queue.etag,
            "ETAG",
            "queue {name} has etag {} but must have {}",
            config.etag,
            queue.etag
        );
        let pause = match config.paused.as_ref().map(|paused| paused.until) {
            None => PauseState::No,
            Some(None) => PauseState::Asked,
            Some(Some(until)) => PauseState::Breaker(until),
        };
        if matches!(pause, PauseState::Breaker(_)) && pause != queue.pause {
            reached.reach("breaker opened");
        }
        ensure!(
            queue.has_breaker || pause == queue.pause,
            "PAUSE",
            "the pause of queue {name} is {pause:?} but must be {:?}",
            queue.pause
        );
        ensure!(
            queue.effective.breaker.is_some() || !matches!(pause, PauseState::Breaker(_)),
            "PAUSE",
            "queue {name} is paused by a circuit breaker that it no longer has"
        );
        queue.pause = pause;
        if std::mem::take(&mut queue.recount) {
            queue.stats = stats;
        }
        let mut known = queue.stats;
        (known.waiting, known.leased, known.dead, known.finished) = (0, 0, 0, stats.finished);
        known.recent = stats.recent;
        // The machine checks the bytes against its own rows.
        (known.blocked, known.awaited, known.bytes) = (0, awaited, stats.bytes);
        for id in &queue.open {
            match self.tasks[id].state {
                ModelTaskState::Waiting => known.waiting += 1,
                ModelTaskState::Blocked => known.blocked += 1,
                ModelTaskState::Leased { .. } => known.leased += 1,
                ModelTaskState::Dead => known.dead += 1,
                ModelTaskState::Ended(_) => {}
            }
        }
        ensure!(stats == known, "P4", "queue {name} counts {stats:?} but must count {known:?}");
        Ok(())
    }

    /// Compares everything that the judge knows with the rows.
    ///
    /// # Errors
    /// The first difference.
    pub fn check_all(&mut self, machine: &TaskMachine, rows: &dyn RowReader) -> CheckResult {
        self.touched = self.tasks.keys().copied().collect();
        self.touched_queues = self.queues.keys().cloned().collect();
        let schedules = self.queues.iter().flat_map(|(name, queue)| {
            queue.schedules.keys().map(|schedule| (name.clone(), schedule.clone()))
        });
        self.touched_schedules = schedules.collect();
        self.compare(machine, rows, &mut CoverageCounts::default())
    }
}

/// Returns the id of the task that a command names. If the command names a key instead, returns an id that no task
/// has.
fn id_of(target: &TargetTask) -> TaskId {
    match &target.which {
        TaskRef::Id(id) => *id,
        TaskRef::Key { .. } => TaskId::default(),
    }
}

/// Returns the tasks that these commands have used successfully, which shows that these tasks existed.
fn named_later(commands: &[Command], outcomes: &[CommandOutcome]) -> BTreeSet<TaskId> {
    fn done<'a, T: 'a, E: 'a>(
        ids: impl Iterator<Item = TaskId> + 'a,
        answers: &'a [Result<T, E>],
    ) -> impl Iterator<Item = TaskId> + 'a {
        ids.zip(answers).filter(|(_, answer)| answer.is_ok()).map(|(id, _)| id)
    }
    let mut named = BTreeSet::new();
    for (command, outcome) in commands.iter().zip(outcomes) {
        match (command, outcome) {
            (_, CommandOutcome::Leased(leased)) => named.extend(leased.picks.iter().map(|pick| pick.id)),
            (Command::Settle(asked), CommandOutcome::Settled(answers)) => {
                named.extend(done(asked.iter().map(|one| one.id), answers));
            }
            (Command::Cancel(ids), CommandOutcome::Cancelled(answers)) => {
                named.extend(done(ids.iter().copied(), answers));
            }
            (Command::CancelIf(asked), CommandOutcome::Cancelled(answers)) => {
                named.extend(done(asked.iter().map(id_of), answers));
            }
            (Command::Redrive(asked), CommandOutcome::Redriven(answers)) => {
                named.extend(done(asked.iter().map(|one| id_of(&one.0)), answers));
            }
            (Command::RunNow(asked), CommandOutcome::MadeDue(answers)) => {
                named.extend(done(asked.iter().map(id_of), answers));
            }
            (Command::UpdateTask(_), CommandOutcome::Updated(Ok(updated))) => drop(named.insert(updated.id)),
            _ => {}
        }
    }
    named
}
