//! Failures: what happens to a task after a nack or an expired lease. It is tried again, or it is dead.

use z4_types::limits::MAX_ATTEMPTS_DEFAULT;
use z4_types::{Duration, Millis, TaskId, TaskState};

use crate::bucket::Bucket;
use crate::clock::Elapsed;
use crate::command::Retry;
use crate::events::event::{EventKind, Facts};
use crate::lifecycle::index::FoundTask;
use crate::lifecycle::{Status, backoff};
use crate::outcome::Settled;
use crate::rows::stored_texts::StoredText;
use crate::rows::{State, Texts, key, read_unlabelled_body};
use crate::workflow::dependencies::Ending;
use crate::{Fault, Store};

/// When a failed task is tried again, if it has attempts left.
#[derive(Debug, Clone, Copy)]
pub(super) enum NextTry {
    /// The task is tried again after the back-off of its retry policy.
    ByPolicy,
    /// The task is tried again after a delay that the consumer has chosen.
    After(Duration),
    /// The task is tried again at once.
    Now,
    /// The task is not tried again: it is dead, even if it has attempts left.
    Never,
}

impl Bucket {
    /// Ends the lease of a task and counts a failure. The task is tried again, or it is dead. A dead task loses
    /// its TTL: the queue's `dead_retention` says how long it is kept. If a newer task with the same key is waiting,
    /// that one runs instead, and this one is cancelled.
    pub(super) fn fail(
        &mut self,
        store: &mut dyn Store,
        id: TaskId,
        leased: &State,
        next_try: NextTry,
        texts: Texts<'_>,
    ) -> Result<Settled, Fault> {
        let leased = &self.pass_key_on_if_needed(store, id, leased)?;
        let mut state = State { failures: leased.failures.saturating_add(1), ..*leased };
        let (mut max_attempts, policy) = leased.policy.map_or_else(|| policy(store, id), Ok)?;
        if let Some(present) =
            self.present_max_attempts(store, id)?.filter(|present| *present != max_attempts)
        {
            max_attempts = present;
            state.policy = Some((present, policy));
        }
        let wait = match next_try {
            NextTry::ByPolicy => backoff::wait(&policy, state.failures, id),
            NextTry::After(delay) => delay,
            NextTry::Now | NextTry::Never => Duration(0),
        };
        let due = (self.time().wall + wait).min(Millis::MAX_NAMEABLE);
        if let Some(due) = self.yield_to_next(store, id, leased, due, texts.last_error)? {
            return Ok(Settled::Retried(due));
        }
        self.remove_lease(store, leased)?;
        if matches!(next_try, NextTry::Never) || state.failures >= max_attempts {
            self.end_group_lease(leased)?;
            self.move_if_wanted(store, id)?;
            self.queue_mut(state.queue)?.deaths += 1;
            self.die(store, id, Some(leased), state, texts)?;
            return Ok(Settled::Dead);
        }
        let facts = || Facts::failed(&state, texts.last_error, Some(due));
        self.emit(store, state.queue, id, EventKind::Failed, facts)?;
        if self.may_hold(leased)? {
            return self.hold_up(store, id, Some(leased), &mut state, due, texts).map(Settled::Retried);
        }

        // A group waits for only one failed task. The others of its run must keep their places too.
        let due = if leased.history.is_in_run && wait.0 == 0 { leased.next_try } else { due };
        self.wait_out(&mut state, wait);
        self.wait_again(store, id, Some(leased), &mut state, due, texts).map(Settled::Retried)
    }

    /// Makes an open task that is not leased dead, without an attempt.
    pub(crate) fn kill(
        &mut self,
        store: &mut dyn Store,
        id: TaskId,
        found: &FoundTask,
        reason: StoredText<'_>,
    ) -> Result<(), Fault> {
        let mut texts = if found.has_state { self.texts(store, id)? } else { Default::default() };
        texts.last_error = reason.to_string();

        self.remove_from_indexes(store, id, &found.state)?;
        let state = State { ttl_at: Millis::NEVER, retry_at: None, ..found.state };
        self.die(store, id, found.has_state.then_some(&found.state), state, texts.as_texts())
    }

    /// Makes a task dead that has left the index of its state. `before` is its state row, if it has one.
    fn die(
        &mut self,
        store: &mut dyn Store,
        id: TaskId,
        before: Option<&State>,
        mut state: State,
        texts: Texts<'_>,
    ) -> Result<(), Fault> {
        self.count_in_batch(store, id, state.phase(), TaskState::Dead)?;
        let now = self.time().wall;
        state.status = Status::Dead { since: now };

        // A task on its way to another queue must neither succeed here after all, nor be deleted before it is there.
        let stays = self.refuse_if_moving(store, id)?.is_none();
        state.takes_late_ack &= stays;
        let kept = self.queue(state.queue)?.effective.dead_retention.filter(|_| stays);
        let until = kept.map_or(Millis::NEVER, |kept| (now + kept).min(Millis::MAX_NAMEABLE));
        self.set_ttl(store, id, &mut state, until);
        self.write_state(store, id, before, &state, texts);

        self.count_dead(store, id, &state)?;
        self.notify_waiters(id, TaskState::Dead, None, || texts.last_error.to_owned());
        self.notify_dependents(store, id, state.queue, Ending::Failed)?;
        self.emit(store, state.queue, id, EventKind::Dead, || Facts::failed(&state, texts.last_error, None))
    }

    /// Notes in `state` that a task waits for this duration, no matter whether the wall clock is set meanwhile.
    /// Zero: it does not wait.
    pub(super) fn wait_out(&self, state: &mut State, wait: Duration) {
        state.is_dated = false;
        state.retry_at = match wait {
            Duration(0) => None,
            wait => Some((self.time().elapsed + wait).min(Elapsed::MAX_NAMEABLE)),
        };
    }

    /// Puts a task back into its queue, so that it can be leased from `due` on. Returns that time, or the latest
    /// possible date if `due` is later. `before` is the content of the task's state row, if it has one.
    pub(super) fn wait_again(
        &mut self,
        store: &mut dyn Store,
        id: TaskId,
        before: Option<&State>,
        state: &mut State,
        due: Millis,
        texts: Texts<'_>,
    ) -> Result<Millis, Fault> {
        let due = due.min(Millis::MAX_NAMEABLE);
        state.status = Status::WAITING;
        state.next_try = due;
        self.get_in_line(store, id, before, state, texts)?;
        Ok(due)
    }

    /// Puts a failed task of a serial group back to the front of its group, where the others have to wait for it. It
    /// is tried again when the wall clock shows `until`, which is returned. If somebody sets the clock, it still
    /// waits for the same duration.
    pub(super) fn hold_up(
        &mut self,
        store: &mut dyn Store,
        id: TaskId,
        before: Option<&State>,
        state: &mut State,
        until: Millis,
        texts: Texts<'_>,
    ) -> Result<Millis, Fault> {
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
        store: &mut dyn Store,
        id: TaskId,
        before: Option<&State>,
        state: &mut State,
        texts: Texts<'_>,
    ) -> Result<(), Fault> {
        self.write_state(store, id, before, state, texts);
        self.schedule(store, id, &FoundTask { state: *state, has_state: true })
    }
}

/// Reads from the task's body row how many attempts it has and how long it waits between them.
fn policy(store: &dyn Store, id: TaskId) -> Result<(u32, Retry), Fault> {
    let value =
        store.get(&key::body(id))?.ok_or_else(|| Fault::corrupt(format!("task {id} lost its body row")))?;
    let item = read_unlabelled_body(&value)?;
    Ok((item.max_attempts.unwrap_or(MAX_ATTEMPTS_DEFAULT), item.retry.unwrap_or_default()))
}
