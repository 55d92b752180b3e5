//! What happens to a task if its lease ends and its consumer has not reported anything.
//!
//! A worker runs sixteen tasks, and one of them crashes it. If we counted a failure for all, fifteen healthy tasks would
//! lose an attempt. If we counted none, the culprit would crash workers for ever. We cannot see which one it was, so a
//! *managed* consumer helps (ADR-0032):
//!
//! | the lease ends because | the task |
//! |---|---|
//! | the attempt has reached its time limit | has failed, and waits as its retry policy says |
//! | the same, but a managed consumer has said nothing about the task, so another one may have kept it from beginning | is interrupted |
//! | it has expired or its consumer is lost, and the task ran alone or the consumer is not managed | has failed, and is due at once |
//! | the same, in all other cases | is *interrupted*: it returns to its place without a failure |
//!
//! A task that was interrupted twice in a row must run alone. So the culprit is found, and the others get through.
//!
//! The consumer may still be alive and finish the task. Except after a time limit, its ack then counts, as long as nothing
//! else has happened to the task.

use z4_types::{Duration, PlantedBug, TaskId};

use super::fail::NextTry;
use crate::bucket::Bucket;
use crate::news::Revocation;
use crate::outcome::Settled;
use crate::rows::{State, Texts};
use crate::{Fault, Store};

impl Bucket {
    /// Ends a lease whose time is over.
    pub(super) fn end_overdue(
        &mut self,
        store: &mut dyn Store,
        id: TaskId,
        state: &State,
    ) -> Result<Settled, Fault> {
        if state.at < state.deadline {
            return self.end_unreported(store, id, state, "lease expired");
        }
        self.revoke(store, id, state, Revocation::TimeLimit)?;
        if !state.is_blamed && !state.has_begun {
            let state = State { interruptions: state.interruptions.saturating_add(1), ..*state };
            return self.release(store, id, &state, Duration(0));
        }
        let state = State { interruptions: 0, ..*state };
        self.fail_because(store, id, &state, NextTry::ByPolicy, "time limit reached")
    }

    /// Ends a lease because of its consumer. `why` begins the task's last error, if it has failed.
    pub(super) fn end_unreported(
        &mut self,
        store: &mut dyn Store,
        id: TaskId,
        state: &State,
        why: &str,
    ) -> Result<Settled, Fault> {
        self.revoke(store, id, state, Revocation::LeaseLost)?;
        let interruptions = state.interruptions.saturating_add(1);
        let state = State { interruptions, takes_late_ack: true, ..*state };
        if state.is_blamed || PlantedBug::NeighboursBlamed.is_on() {
            self.fail_because(store, id, &state, NextTry::Now, why)
        } else {
            self.release(store, id, &state, Duration(0))
        }
    }

    fn fail_because(
        &mut self,
        store: &mut dyn Store,
        id: TaskId,
        state: &State,
        next_try: NextTry,
        why: &str,
    ) -> Result<Settled, Fault> {
        let before = self.texts(store, id)?;
        let last_error = [why, " (consumer ", &before.consumer, ")"].concat();
        self.delivery_ended(store, state, Some(&last_error))?;
        let settled =
            self.fail(store, id, state, next_try, Texts { last_error: &last_error, ..before.as_texts() })?;
        self.queue_mut(state.queue)?.stats.lease_expired += 1;
        Ok(settled)
    }
}
