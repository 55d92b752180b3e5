//! Extend: a lease lasts longer. Its consumer can also report progress, or say whether the task runs alone.
//!
//! # Invariants
//! - The token stays the same.
//! - Only z4 itself can move a lease past its time limit: after an outage, or while an ack has to wait.

use z4_types::limits::{INTERRUPTIONS_TO_ISOLATE, LEASE_MS_MAX, LEASE_MS_MIN, PROGRESS_BYTES_MAX};
use z4_types::{DurationMs, TaskId, TaskState};

use super::no_report::UnreportedReason;
use crate::bucket::Bucket;
use crate::clock::Elapsed;
use crate::codec::cut;
use crate::events::event::{EventDetails, EventKind};
use crate::lifecycle::{LeaseTerm, Status};
use crate::outcome::SettleResult;
use crate::rows::{RunFlags, State, Texts};
use crate::{ReplicaFault, RowStore};

impl Bucket {
    /// Sets the end of a lease to `ttl` from now. Zero means the lease duration of the queue. This can also shorten
    /// the lease, but not below the minimum for new leases. If `progress` is given, it replaces what the consumer last
    /// reported. The caller has checked the lease.
    pub(super) fn extend(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        state: &State,
        ttl: DurationMs,
        progress: Option<&str>,
    ) -> Result<SettleResult, ReplicaFault> {
        let extended = state.leased_until(self.lease_end(state, ttl)?);
        let run =
            if state.run == RunFlags::Held && state.has_deadline() { RunFlags::Begun } else { state.run };
        self.change_lease(store, id, state, &State { run, ..extended }, progress)
    }

    /// Keeps a task from other consumers for `span`. If its lease has expired, it gets a later date instead of a new
    /// lease, which could break a concurrency limit. Either way its consumer can still ack it.
    pub(super) fn withhold(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        state: &State,
        span: DurationMs,
    ) -> Result<SettleResult, ReplicaFault> {
        if state.phase() == TaskState::Leased {
            return match span {
                DurationMs(0) => self.end_unreported(store, id, state, UnreportedReason::Expired),
                _ => self.extend(store, id, state, span, None),
            };
        }

        // A message that is visible already must not lose its place.
        if state.history.has_visibility_timeout && span.0 == 0 && state.next_try <= self.time().wall {
            return Ok(SettleResult::Extended(self.time().wall));
        }

        let texts = self.texts(store, id)?;
        self.unschedule(store, id, state)?;
        let mut later = *state;
        self.wait_out(&mut later, span);
        let due =
            self.wait_again(store, id, Some(state), &mut later, self.time().wall + span, texts.as_texts())?;
        self.emit(store, state.queue, id, EventKind::Updated, || EventDetails::placed(&later, None))?;
        Ok(SettleResult::Extended(due))
    }

    /// Extends a lease for a consumer that is too busy to do so. A task whose time limit has not started yet is left
    /// out, or a consumer that hangs would keep it for ever.
    pub(super) fn renew(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        state: &State,
        ttl: DurationMs,
    ) -> Result<SettleResult, ReplicaFault> {
        let has_limit = state.time_limit.0 > 0 || self.queue(state.queue)?.effective.time_limit.is_some();
        let is_left_out =
            has_limit && !state.has_deadline() && state.interruptions >= INTERRUPTIONS_TO_ISOLATE;
        let renewed = if is_left_out { *state } else { state.leased_until(self.lease_end(state, ttl)?) };
        self.change_lease(store, id, state, &renewed, None)
    }

    /// Extends a lease, and notes whether its task is to blame if the consumer is lost.
    pub(super) fn set_alone(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        state: &State,
        ttl: DurationMs,
        is_alone: bool,
    ) -> Result<SettleResult, ReplicaFault> {
        let extended = state.leased_until(self.lease_end(state, ttl)?);
        let mut changed = State { run: if is_alone { RunFlags::Alone } else { RunFlags::Begun }, ..extended };
        if is_alone && !state.has_deadline() {
            self.start_attempt(&mut changed, false)?;
        }
        self.change_lease(store, id, state, &changed, None)
    }

    /// Makes sure that neither a lease nor its time limit ends before `ttl` from now.
    pub(super) fn spare(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        state: &State,
        ttl: DurationMs,
    ) -> Result<SettleResult, ReplicaFault> {
        let at = self.lease_end(state, ttl)?.max(state.lease().until);
        let now = self.time().elapsed;
        let earlier = self.absences.total(state.token, now);
        let term = LeaseTerm { until: at, deadline: state.lease().deadline.max(at) };
        let spared = State { status: Status::Leased(term), ..*state };
        let settled = self.change_lease(store, id, state, &spared, None)?;

        // If the lease was long enough already, it has just been renewed, and its holder is not absent.
        if at > state.lease().until {
            self.absences.extend(state.token, earlier, now, at);
        }
        Ok(settled)
    }

    fn lease_end(&self, state: &State, ttl: DurationMs) -> Result<Elapsed, ReplicaFault> {
        let ttl = if ttl.0 == 0 { self.queue(state.queue)?.effective.lease_duration } else { ttl };
        Ok(self.time().elapsed + DurationMs(ttl.0.clamp(LEASE_MS_MIN, LEASE_MS_MAX)))
    }

    fn change_lease(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        state: &State,
        changed: &State,
        progress: Option<&str>,
    ) -> Result<SettleResult, ReplicaFault> {
        if changed != state || progress.is_some() {
            let before = self.texts(store, id)?;
            let progress = progress.map_or(&*before.progress, |progress| cut(progress, PROGRESS_BYTES_MAX));
            let texts = Texts { progress, ..before.as_texts() };
            let (probe, owner) = (self.queue(state.queue)?.served.probe, self.owner(store, id, state)?);
            self.remove_lease(store, state)?;
            self.queue_mut(state.queue)?.served.probe = probe;
            self.write_state(store, id, Some(state), changed, texts);
            // The row may have existed before: an extension can return to an earlier end. So it is not inserted as
            // a new key.
            self.start_lease(store, id, changed, owner, false)?;
        }
        Ok(SettleResult::Extended(self.time().wall_at(changed.lease().until)))
    }
}
