//! The life cycle of a task. Every transition from one state to another is in this file.
//!
//! ```text
//!  create ─▶ blocked ─▶ waiting ◀──▶ leased ─▶ done
//!     └──────────────────▲   ▲         │
//!                            └─ dead ◀─┘       any unfinished state ─▶ cancelled, expired or purged
//! ```
//! A command in `apply/` decides *whether* a task changes state. The functions here make the change, and inform each
//! feature that depends on it:
//!
//! | transition | key | dependents | batch | schedule | waiting callers | event |
//! |---|---|---|---|---|---|---|
//! | `block` | (1) | (1) | (1) | (1) | (1) | (1) |
//! | `remove_blocker` | (2) | (2) | (2) | (2) | (2) | updated |
//! | `lease_one` | (2) | (2) | (2) | (2) | (2) | leased |
//! | `park` | (2) | (2) | (2) | (2) | (2) | none |
//! | `wait_again`, `hold_up` | (2, 3) | (2) | (2) | (2) | (2) | from the command |
//! | `die`, `kill` | kept (3) | told of a failure (4) | dead | may fire | told | dead |
//! | `restore_dead` | (1) | (1) | (1) | may fire | (1) | (1) |
//! | `revive` | held (6) | (4) | open again | (5) | told at its death | redriven |
//! | `end`: done | window starts | told of a success | succeeded | may fire | told | acked |
//! | `end`: otherwise | window starts | told of a failure | cancelled | may fire | told | cancelled, expired |
//! | `purge_one` | free at once | told of a failure | cancelled | may fire | told | cancelled |
//!
//! 1. The task is new, so nothing waits for it yet. Its creation takes the key, joins the batch and emits the event.
//! 2. These features do not distinguish between blocked, waiting and leased tasks.
//! 3. If a newer task waits for the key, `workflow/unique_keys.rs` decides first which of the two continues.
//! 4. Dependents with `OnDependencyFailure::Wait` ignore deaths and redrives. All others are told only once.
//! 5. A schedule looks at its last task again before it fires.
//! 6. A task that gave up its key at its death must get it back first, or the redrive is refused.
//!
//! # Invariants
//! - Replicas compare the order of their writes, so the order of the steps in each function is a released format.
//! # Not here
//! - Whether one task may stand in for another: `workflow/relationships.rs`.
//! - The index rows of each state: `lifecycle/index.rs`.
//! - What remains of a finished task: `lifecycle/retention.rs`, `lifecycle/recent.rs` and `lifecycle/tombstones.rs`.
//! - Erasure, which is a cancellation followed by a purge: `apply/erase.rs`.
//! - Rebuilding a lost state: `salvage/tasks.rs`.

pub(crate) mod attempt_info;
pub(crate) mod attempts;
pub(crate) mod backoff;
pub(crate) mod cause;
pub(crate) mod counter_ranges;
pub(crate) mod index;
pub(crate) mod lease_absence;
pub(crate) mod lease_owner;
pub(crate) mod notifications;
pub(crate) mod recent;
pub(crate) mod retention;
pub(crate) mod shared_leases;
mod status;
pub(crate) mod tombstones;

pub(crate) use status::{LeaseTerm, Status};

use std::fmt::Display;

use z4_types::limits::INTERRUPTIONS_TO_ISOLATE;
use z4_types::{ClusterVersion, DurationMs, Millis, TaskId, TaskState};

use crate::bucket::Bucket;
use crate::clock::Elapsed;
use crate::codec::RawLease;
use crate::command::OnDependencyFailure;
use crate::events::event::{EventDetails, EventKind};
use crate::fair::GroupNumber;
use crate::health::FailureKind;
use crate::queue::decrease;
use crate::rows::stored_texts::StoredText;
use crate::rows::{AttemptHistory, GroupMember, RunFlags, ScheduledRow, State, Texts, key};
use crate::task_types::TypeHash;
use crate::workflow::dependencies::{DependencyOutcome, OpenDependency, final_end};
use crate::{ReplicaFault, RowStore};
use index::{FoundTask, put_state};
use notifications::RevocationReason;

/// A waiting task that is due and could be leased, as its row describes it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Candidate {
    /// The group of the task, if it has one. The scheduler has then already removed the task from the group's waiting
    /// tasks.
    pub(crate) group: Option<GroupNumber>,
    pub(crate) priority: u8,
    /// The due time of the task, by the wall clock. Waiting tasks are sorted by it.
    pub(crate) place: Millis,
    pub(crate) id: TaskId,
    pub(crate) row: ScheduledRow,
    /// The type of the task, if it comes from a parked line.
    pub(crate) parked: Option<TypeHash>,
}

/// How a task finishes.
#[derive(Clone, Copy)]
pub(crate) struct TaskEnding<'a> {
    /// Done, cancelled or expired.
    pub(crate) outcome: TaskState,
    pub(crate) result: Option<&'a [u8]>,
    /// Replaces the task's last error.
    pub(crate) reason: Option<&'a dyn Display>,
    /// The texts in the task's state row, if the caller has read them already.
    pub(crate) texts: Option<Texts<'a>>,
}

impl TaskEnding<'_> {
    pub(crate) fn of(outcome: TaskState) -> Self {
        Self { outcome, result: None, reason: None, texts: None }
    }
}

/// Transitions between the open states.
impl Bucket {
    /// Stores a new task that has to wait for others.
    pub(crate) fn block(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        state: &mut State,
        blockers: &[OpenDependency],
        on_failure: OnDependencyFailure,
    ) -> Result<(), ReplicaFault> {
        debug_assert!(!blockers.is_empty(), "nothing would unblock the task");
        state.status = Status::Blocked { blockers: blockers.len() as u32 };
        self.add_edges(store, id, blockers, on_failure)?;
        self.write_state(store, id, None, state, Texts::default());
        self.queue_mut(state.queue)?.stats.blocked += 1;
        Ok(())
    }

    /// Counts down the dependencies of a blocked task. After the last one, the task is waiting.
    pub(crate) fn remove_blocker(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        found: &FoundTask,
    ) -> Result<(), ReplicaFault> {
        let mut state = found.state;
        let blockers = state
            .blockers()
            .checked_sub(1)
            .ok_or_else(|| ReplicaFault::corrupt(format!("task {id} has more edges than it counts")))?;
        let texts = self.texts(store, id)?;
        if blockers > 0 {
            state.status = Status::Blocked { blockers };
            self.write_state(store, id, Some(&found.state), &state, texts.as_texts());
            return Ok(());
        }

        decrease(&mut self.queue_mut(state.queue)?.stats.blocked, "blocked")?;

        // The task is due from now on. Otherwise it would seem to be late.
        let now = self.time().wall;
        // A task without a date or a delay does not wait for the time of its creation if the clock was set back.
        let is_immediate = !state.is_dated && state.next_try == id.created_at();
        let due = if is_immediate { now } else { state.next_try.max(now) }.min(Millis::MAX_NAMEABLE);
        state.is_dated &= due == state.next_try;

        state.status = Status::WAITING;
        state.next_try = due;
        self.write_state(store, id, Some(&found.state), &state, texts.as_texts());
        self.schedule(store, id, &FoundTask { state, has_state: true })?;
        self.emit(store, state.queue, id, EventKind::Updated, || EventDetails::placed(&state, None))
    }

    /// Leases a waiting task, and returns its new state.
    #[inline]
    pub(crate) fn lease_one(
        &mut self,
        store: &mut dyn RowStore,
        candidate: &Candidate,
        until: Elapsed,
        command: &RawLease<'_>,
    ) -> Result<State, ReplicaFault> {
        let RawLease { consumer, owner, is_managed, .. } = *command;
        let Candidate { group, priority, place, id, row, .. } = *candidate;
        let queue = id.queue();
        let takes_runs = self.takes_runs(queue, command)?;
        let is_in_run = takes_runs && group.is_some();
        let mut state = State {
            status: Status::Leased(LeaseTerm { until, deadline: Elapsed::NEVER }),
            has_key: row.has_key,
            queue,
            priority,
            // These hold if the task was never changed. Otherwise it has a state row, and they are replaced below.
            deliver_at: place,
            next_try: place,
            is_dated: row.is_dated,
            retry_at: None,
            deliveries: 0,
            failures: 0,
            payload_bytes: row.payload_bytes,
            token: self.next_lease_token(),
            ttl_at: row.ttl_at,
            revision: 0,
            result_bytes: None,
            member: group.map_or(GroupMember::None, GroupMember::Leased),
            policy: None,
            interruptions: 0,
            run: if is_managed { RunFlags::Held } else { RunFlags::Unmanaged },
            takes_late_ack: false,
            time_limit: row.durations.time_limit,
            keep: row.durations.keep,
            history: self.begin_attempt(AttemptHistory::default(), is_in_run),
        };
        let has_visibility_timeout = command.in_runs && !takes_runs;
        state.history.has_visibility_timeout = has_visibility_timeout;
        self.unschedule_chosen(store, candidate, &state)?;

        // The counts and limits of earlier attempts carry over.
        if row.has_state {
            let value = store
                .get(&key::state(id))?
                .ok_or_else(|| ReplicaFault::corrupt(format!("the state row of task {id} is missing")))?;
            let (before, texts) = State::read(id, &value)?;
            state.deliver_at = before.deliver_at;
            state.deliveries = before.deliveries.saturating_add(1);
            state.failures = before.failures;
            state.policy = before.policy;
            state.history =
                AttemptHistory { has_visibility_timeout, ..self.begin_attempt(before.history, is_in_run) };
            (state.interruptions, state.time_limit, state.keep) =
                (before.interruptions, before.time_limit, before.keep);
            // A task that must run alone may wait long for that. Its time begins when its consumer says so.
            if !is_managed || state.interruptions < INTERRUPTIONS_TO_ISOLATE {
                self.start_attempt(&mut state, is_managed)?;
            }
            state.revision = before.revision.saturating_add(1);
            self.buffer.clear();
            state.write(Texts { consumer, ..texts }, &mut self.buffer);
            drop(value);
            put_state(store, id, Some(&before), &state, &self.buffer);
            if before.retry_at.is_some() {
                store.delete(&key::retry(id));
            }
        } else {
            state.deliveries = 1;
            self.start_attempt(&mut state, is_managed)?;
            self.write_state(store, id, None, &state, Texts { consumer, ..Texts::default() });
        }

        self.start_lease(store, id, &state, owner, true)?;
        self.join_run(id, &state)?;
        let stats = &mut self.queue_mut(queue)?.stats;
        stats.deliveries += 1;
        stats.redelivered += u64::from(state.deliveries > 1);
        let shown_until = self.time().wall_at(state.lease().until);
        self.emit(store, queue, id, EventKind::Leased, || {
            EventDetails::delivered(&state, consumer, shown_until)
        })?;
        Ok(state)
    }

    /// Stores that the scheduler has moved a waiting task to a parked line.
    pub(crate) fn park(
        &mut self,
        store: &mut dyn RowStore,
        candidate: &Candidate,
        task_type: TypeHash,
    ) -> Result<(), ReplicaFault> {
        let Candidate { group, id, .. } = *candidate;
        let found = self.find(store, id)?.ok_or_else(|| {
            ReplicaFault::corrupt(format!("an index contains task {id}, which does not exist"))
        })?;
        let texts = if found.has_state { self.texts(store, id)? } else { Default::default() };
        self.unschedule_chosen(store, candidate, &found.state)?;

        let state = State { status: Status::Parked(task_type), retry_at: None, ..found.state };
        self.write_state(store, id, found.has_state.then_some(&found.state), &state, texts.as_texts());
        self.add_parked_rows(store, id, &state, group.unwrap_or(GroupNumber::UNGROUPED), task_type)
    }

    /// Notes in `state` that a task waits for this duration, no matter whether the wall clock is set meanwhile.
    /// Zero: it does not wait.
    pub(crate) fn wait_out(&self, state: &mut State, wait: DurationMs) {
        state.is_dated = false;
        state.retry_at = match wait {
            DurationMs(0) => None,
            wait => Some((self.time().elapsed + wait).min(Elapsed::MAX_NAMEABLE)),
        };
    }

    /// Puts a task back into its queue, so that it can be leased from `due` on. Returns that time, or the latest
    /// possible date if `due` is later. `before` is the content of the task's state row, if it has one.
    pub(crate) fn wait_again(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        before: Option<&State>,
        state: &mut State,
        due: Millis,
        texts: Texts<'_>,
    ) -> Result<Millis, ReplicaFault> {
        let due = due.min(Millis::MAX_NAMEABLE);
        state.status = Status::WAITING;
        state.next_try = due;
        self.get_in_line(store, id, before, state, texts)?;
        Ok(due)
    }

    /// Puts a failed task of a serial group back to the front of its group, where the others have to wait for it. It
    /// is tried again when the wall clock shows `until`, which is returned. If somebody sets the clock, it still
    /// waits for the same duration.
    pub(crate) fn hold_up(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        before: Option<&State>,
        state: &mut State,
        until: Millis,
        texts: Texts<'_>,
    ) -> Result<Millis, ReplicaFault> {
        let until = until.min(Millis::MAX_NAMEABLE);
        let hold_end = self.time().elapsed_at(until);
        state.status = Status::Waiting { holds_group_until: hold_end.nonzero() };
        self.get_in_line(store, id, before, state, texts)?;
        self.hold_group(store, id, state, hold_end)?;
        Ok(until)
    }

    /// Puts a task back into its queue, and writes its state.
    fn get_in_line(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        before: Option<&State>,
        state: &mut State,
        texts: Texts<'_>,
    ) -> Result<(), ReplicaFault> {
        self.write_state(store, id, before, state, texts);
        self.schedule(store, id, &FoundTask { state: *state, has_state: true })
    }
}

/// Death and redrive.
impl Bucket {
    /// Makes an open task that is not leased dead, without an attempt.
    pub(crate) fn kill(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        found: &FoundTask,
        reason: StoredText<'_>,
    ) -> Result<(), ReplicaFault> {
        let mut texts = if found.has_state { self.texts(store, id)? } else { Default::default() };
        texts.last_error = reason.to_string();

        self.remove_from_indexes(store, id, &found.state)?;
        let state = State { ttl_at: Millis::NEVER, retry_at: None, ..found.state };
        self.die(store, id, found.has_state.then_some(&found.state), state, texts.as_texts())
    }

    /// Makes a task dead that has left the index of its state. `before` is its state row, if it has one.
    pub(crate) fn die(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        before: Option<&State>,
        mut state: State,
        texts: Texts<'_>,
    ) -> Result<(), ReplicaFault> {
        self.count_in_batch(store, id, state.phase(), TaskState::Dead)?;
        let now = self.time().wall;
        state.status = Status::Dead { since: now };
        self.queue(state.queue)?.health.task_died(now);

        // A task on its way to another queue must neither succeed here after all, nor be deleted before it is there.
        let stays = self.refuse_if_moving(store, id)?.is_none();
        state.takes_late_ack &= stays;
        let kept = self.queue(state.queue)?.effective.dead_retention.filter(|_| stays);
        let until = kept.map_or(Millis::NEVER, |kept| (now + kept).min(Millis::MAX_NAMEABLE));
        self.set_ttl(store, id, &mut state, until);
        self.write_state(store, id, before, &state, texts);

        self.count_dead(store, id, &state)?;
        self.notify_waiters(id, TaskState::Dead, None, || texts.last_error.to_owned());
        self.notify_dependents(store, id, state.queue, DependencyOutcome::Failed)?;
        self.emit(store, state.queue, id, EventKind::Dead, || {
            EventDetails::failed(&state, texts.last_error, None)
        })
    }

    /// Stores an imported task that was dead when it was exported.
    pub(crate) fn restore_dead(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        mut state: State,
        since: Millis,
        texts: Texts<'_>,
    ) -> Result<(), ReplicaFault> {
        state.status = Status::Dead { since };
        let stays = self.version < ClusterVersion::THIRD || self.refuse_if_moving(store, id)?.is_none();
        let kept = self.queue(state.queue)?.effective.dead_retention.filter(|_| stays);
        let until = kept.map_or(Millis::NEVER, |kept| (self.time().wall + kept).min(Millis::MAX_NAMEABLE));
        self.set_ttl(store, id, &mut state, until);
        self.write_state(store, id, None, &state, texts);
        self.count_dead(store, id, &state)
    }

    /// Gives a dead task a new set of attempts, and returns when the first one is due.
    pub(crate) fn revive(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        dead: State,
        delay: DurationMs,
    ) -> Result<Millis, ReplicaFault> {
        self.count_in_batch(store, id, TaskState::Dead, TaskState::Waiting)?;
        let texts = self.texts(store, id)?;
        self.remove_from_indexes(store, id, &dead)?;

        let policy = self.policy_now(store, id, dead.queue)?;
        let due = self.time().wall + delay;
        let mut state = State {
            failures: 0,
            interruptions: 0,
            takes_late_ack: false,
            ttl_at: Millis::NEVER,
            policy,
            ..dead
        };

        // A follow-up can arrive dead, before its date.
        let awaits_date =
            self.version >= ClusterVersion::THIRD && dead.deliveries == 0 && dead.deliver_at > due;
        let due = if awaits_date { dead.deliver_at } else { due };
        if awaits_date {
            state.retry_at = None;
        } else {
            self.wait_out(&mut state, delay);
        }
        let due = self.wait_again(store, id, Some(&dead), &mut state, due, texts.as_texts())?;
        self.emit(store, state.queue, id, EventKind::Redriven, || EventDetails::due(due))?;
        Ok(due)
    }
}

/// Final transitions.
impl Bucket {
    pub(crate) fn cancel_one(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        found: &FoundTask,
    ) -> Result<(), ReplicaFault> {
        self.end(store, id, found, TaskEnding::of(TaskState::Cancelled))
    }

    /// Cancels a task, and stores `reason` as its last error.
    pub(crate) fn cancel_because(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        found: &FoundTask,
        reason: &dyn Display,
    ) -> Result<(), ReplicaFault> {
        self.end(
            store,
            id,
            found,
            TaskEnding { reason: Some(reason), ..TaskEnding::of(TaskState::Cancelled) },
        )
    }

    /// Ends a task whose TTL is over, or deletes a dead or finished one that has been kept long enough. `group` is set
    /// if the scheduler no longer counts the task among the waiting tasks of that group.
    pub(crate) fn expire(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        group: Option<GroupNumber>,
    ) -> Result<(), ReplicaFault> {
        let mut found: FoundTask = self.find(store, id)?.ok_or_else(|| {
            ReplicaFault::corrupt(format!("an index contains task {id}, which does not exist"))
        })?;
        if found.state.phase().is_finished() {
            // Before its TTL, the task is being evicted because its queue has too many, which is a hard limit.
            let is_due = found.state.ttl_at <= self.time().wall;
            if is_due
                && (self.keep_for_readers(store, id, &found)?
                    || self.return_to_retention(store, id, &found.state)?)
            {
                return Ok(());
            }
            return self.remove(store, id, &found);
        }
        if let Some(number) = group {
            found.state.member = GroupMember::Leased(number);
        }
        self.end(store, id, &found, TaskEnding::of(TaskState::Expired))?;
        let now = self.time().wall;
        let queue = self.queue_mut(found.state.queue)?;
        // A dead task that `dead_retention` removes was reported when it died.
        if found.state.phase() != TaskState::Dead {
            queue.health.outcomes.set_back(FailureKind::Expired, id, now);
        }
        Ok(())
    }

    /// Finishes an open or dead task as done, cancelled or expired.
    pub(crate) fn end(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        found: &FoundTask,
        ending: TaskEnding<'_>,
    ) -> Result<(), ReplicaFault> {
        let TaskEnding { outcome, result, reason, .. } = ending;
        let state = &found.state;
        debug_assert!(!state.phase().is_finished(), "a task finishes only once");
        self.emit_end(store, id, state, outcome)?;
        self.notify_waiters(id, outcome, result, || reason.map(ToString::to_string).unwrap_or_default());

        // A consumer knows about its own ack, and a success is too common to get a tombstone.
        if outcome != TaskState::Done {
            let has_expired = outcome == TaskState::Expired;
            self.revoke(
                store,
                id,
                state,
                if has_expired { RevocationReason::Expired } else { RevocationReason::Cancelled },
            )?;
            let has_died = has_expired && state.phase() == TaskState::Dead;
            self.write_tombstone(store, id, if has_died { TaskState::Dead } else { outcome })?;
        }

        // The key is in the task's body, so it must be freed before that may be deleted.
        self.end_relationships(store, id, state.phase(), outcome)?;
        self.free_key(store, id, state, true)?;

        self.retain_or_remove(store, id, found, ending)?;
        self.count_outcome(id, outcome)
    }

    /// Removes a task in any state. Unlike a cancelled task it is never kept, and its key is free at once. The caller
    /// writes the tombstone, which can cover many tasks.
    pub(crate) fn purge_one(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        found: &FoundTask,
    ) -> Result<(), ReplicaFault> {
        let state = &found.state;
        if !state.phase().is_finished() {
            self.revoke(store, id, state, RevocationReason::Cancelled)?;
            self.notify_waiters(id, TaskState::Cancelled, None, String::new);
            self.free_key(store, id, state, false)?;
            self.end_relationships(store, id, state.phase(), TaskState::Cancelled)?;
            self.count_outcome(id, TaskState::Cancelled)?;
            self.emit_end(store, id, state, TaskState::Cancelled)?;
        }
        self.remove(store, id, found)
    }

    /// Reports a task's final outcome to its dependents and its batch.
    #[inline(always)]
    fn end_relationships(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        from: TaskState,
        outcome: TaskState,
    ) -> Result<(), ReplicaFault> {
        let ending =
            if outcome == TaskState::Done { DependencyOutcome::Done } else { DependencyOutcome::Failed };
        if from == TaskState::Dead {
            // The dependents that do not wait for a redrive were told when it died.
            self.stop_moving(store, id)?;
        } else {
            self.notify_dependents(store, id, id.queue(), ending)?;
        }
        if self.version >= ClusterVersion::SECOND {
            self.notify_dependents(store, final_end(id), id.queue(), ending)?;
        }
        self.remove_result_reader(store, id)?;
        self.count_in_batch(store, id, from, outcome)
    }

    #[inline]
    fn count_outcome(&mut self, id: TaskId, outcome: TaskState) -> Result<(), ReplicaFault> {
        let stats = &mut self.queue_mut(id.queue())?.stats;
        match outcome {
            TaskState::Done => stats.acked += 1,
            TaskState::Cancelled => stats.cancelled += 1,
            TaskState::Expired => stats.expired += 1,
            open => unreachable!("{open} is not an outcome"),
        }
        Ok(())
    }
}

impl State {
    /// Returns the state of this task after it has ended at the wall time `at`.
    fn ended(&self, outcome: TaskState, at: Millis, result: Option<&[u8]>) -> Self {
        let mut history = self.history;
        let is_cut_short = history.is_unrecorded && outcome != TaskState::Done;
        if is_cut_short {
            history.run_micros = history.micros_until(at);
        }
        let result_bytes = result.map(|result| result.len() as u32);
        Self {
            status: Status::Finished { outcome, at },
            ttl_at: Millis::NEVER,
            result_bytes,
            retry_at: None,
            history,
            ..*self
        }
    }
}
