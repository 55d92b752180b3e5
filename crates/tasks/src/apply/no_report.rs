//! What happens to a task if its lease ends and its consumer has not reported anything.
//!
//! A worker runs sixteen tasks, and one of them crashes it. If we counted a failure for all, fifteen healthy tasks
//! would lose an attempt. If we counted none, the culprit would crash workers for ever. We cannot see which one it was,
//! so a *managed* consumer helps (ADR-0032):
//!
//! | the lease ends because | the task |
//! |---|---|
//! | the attempt has reached its time limit | has failed, and waits as its retry policy says |
//! | the same, but a managed consumer has said nothing about the task, so another one may have kept it from beginning | is interrupted |
//! | its consumer is not managed, or the task ran alone when the connection broke | has failed, and is due at once |
//! | its consumer has fallen silent, and the task ran alone after two interruptions | the same |
//! | anything else | is *interrupted*: it returns to its place without a failure |
//!
//! A task that was interrupted twice in a row must run alone. So the culprit is found, and the others get through.
//!
//! The consumer may still be alive and finish the task. Except after a time limit, its ack then counts, as long as
//! nothing else has happened to the task.

use z4_types::limits::INTERRUPTIONS_TO_ISOLATE;
use z4_types::{DurationMs, PlantedBug, TaskId};

use super::fail::NextTry;
use crate::bucket::Bucket;
use crate::codec::RawReport;
use crate::lifecycle::notifications::RevocationReason;
use crate::outcome::SettleResult;
use crate::rows::stored_texts::StoredText;
use crate::rows::{RunFlags, State, Texts};
use crate::{AttemptOutcome, ReplicaFault, RowStore};

/// Why a lease ends without a report.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum UnreportedReason {
    /// The consumer's connection has broken, as it does in a crash.
    Lost,
    /// We have not heard from the consumer. It may only be busy or cut off.
    Silent,
    /// It was not extended.
    Expired,
}

impl Bucket {
    /// Ends a lease whose time is over.
    pub(super) fn end_overdue(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        state: &State,
    ) -> Result<SettleResult, ReplicaFault> {
        if state.lease().until < state.lease().deadline {
            return self.end_unreported(store, id, state, UnreportedReason::Expired);
        }
        self.revoke(store, id, state, RevocationReason::TimeLimit)?;
        if state.run == RunFlags::Held {
            let state = State { interruptions: state.interruptions.saturating_add(1), ..*state };
            return self.release(store, id, &state, DurationMs(0));
        }
        let state = State { interruptions: 0, ..*state };
        self.fail_because(store, id, &state, NextTry::ByPolicy, |consumer| StoredText::TimeLimit { consumer })
    }

    /// Ends a lease because of its consumer.
    pub(super) fn end_unreported(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        state: &State,
        how: UnreportedReason,
    ) -> Result<SettleResult, ReplicaFault> {
        self.revoke(store, id, state, RevocationReason::LeaseLost)?;
        let has_failed = match state.run {
            RunFlags::Held | RunFlags::Begun => PlantedBug::NeighboursBlamed.is_on(),
            RunFlags::Alone => {
                how == UnreportedReason::Lost || state.interruptions >= INTERRUPTIONS_TO_ISOLATE
            }
            RunFlags::Unmanaged => true,
        };
        let interruptions = state.interruptions.saturating_add(1);
        let state = State { interruptions, takes_late_ack: true, ..*state };
        if has_failed {
            self.fail_because(store, id, &state, NextTry::Now, |consumer| match how {
                UnreportedReason::Expired => StoredText::LeaseExpired { consumer },
                UnreportedReason::Lost | UnreportedReason::Silent => StoredText::ConsumerLost { consumer },
            })
        } else {
            self.release(store, id, &state, DurationMs(0))
        }
    }

    fn fail_because(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        state: &State,
        next_try: NextTry,
        why: impl FnOnce(&str) -> StoredText<'_>,
    ) -> Result<SettleResult, ReplicaFault> {
        let before = self.texts(store, id)?;
        let last_error = why(&before.consumer).to_string();
        self.delivery_ended(store, state, Some(&last_error))?;

        let mut state = *state;
        self.end_attempt(store, id, &mut state, AttemptOutcome::Failed, &last_error, &RawReport::default())?;
        let settled =
            self.fail(store, id, &state, next_try, Texts { last_error: &last_error, ..before.as_texts() })?;
        self.queue_mut(state.queue)?.stats.lease_expired += 1;
        Ok(settled)
    }
}
