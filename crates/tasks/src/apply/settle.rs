//! Settle: consumers report what became of the tasks that they have leased. Each report succeeds or fails on its
//! own.
//!
//! A lease is valid until something ends it, even if its time is over: nobody else can have the task before that. An
//! ack can count even later (`no_report.rs`).

use z4_machine::bug_log::WorkScope;
use z4_types::limits::REASON_BYTES_MAX;
use z4_types::{ClusterVersion, TaskId, TaskState, cut};

use super::fail::NextTry;
use super::no_report::UnreportedReason;
use crate::bucket::Bucket;
use crate::codec::{RawReport, RawSettlement, RawVerdict};
use crate::lifecycle::index::state_row;
use crate::outcome::{CommandRefusal, SettleResult};
use crate::rows::stored_texts::StoredText;
use crate::rows::{State, Texts, key};
use crate::{AttemptOutcome, ReplicaFault, RowStore, TaskNotification};

impl Bucket {
    pub(super) fn settle(
        &mut self,
        store: &mut dyn RowStore,
        settlement: RawSettlement<'_>,
    ) -> Result<Result<SettleResult, CommandRefusal>, ReplicaFault> {
        let RawSettlement { id, token, verdict, .. } = settlement;
        let mut row = std::mem::take(&mut self.settled_row);
        let settled =
            self.isolated(WorkScope::Task(id), |bucket| bucket.settle_task(store, settlement, &mut row))?;
        self.settled_row = row;

        Ok(settled.unwrap_or_else(|| {
            let keeps_lease = matches!(
                verdict,
                RawVerdict::Extend { .. }
                    | RawVerdict::Alone { .. }
                    | RawVerdict::Renew { .. }
                    | RawVerdict::Spare { .. }
                    | RawVerdict::Throttle { .. }
            );
            self.notifications.push(TaskNotification::Unsettled(id, token, !keeps_lease));

            // Hosts of 0.2.0 could not read the precise refusal.
            let is_known = self.version >= ClusterVersion::THIRD;
            Err(if is_known {
                CommandRefusal::Quarantined(id)
            } else {
                CommandRefusal::LeaseLost { id, token }
            })
        }))
    }

    #[inline]
    fn settle_task(
        &mut self,
        store: &mut dyn RowStore,
        settlement: RawSettlement<'_>,
        row: &mut Vec<u8>,
    ) -> Result<Result<SettleResult, CommandRefusal>, ReplicaFault> {
        let RawSettlement { id, verdict, report, .. } = settlement;
        let (state, texts) = match self.held(store, &settlement, row)? {
            Err(refusal) => return Ok(Err(refusal)),
            Ok(held) => held,
        };

        let follow_ups = settlement.follow_ups()?;
        if !follow_ups.is_empty()
            && let Some(why) = self.refuse_follow_ups(store, id, &follow_ups)?
        {
            // Backpressure is not the task's failure (P13). Hosts of 0.2.0 count it as one, and replicas must agree.
            if matches!(why, StoredText::TooManyOutgoing) && self.version >= ClusterVersion::THIRD {
                return Ok(Err(CommandRefusal::FollowUpsBackedUp(id)));
            }

            // A late ack has no attempt that could fail.
            let reason = why.to_string();
            if state.phase() == TaskState::Leased {
                let nack = RawVerdict::Nack { delay: None, slow_group: None, reason: &reason };
                self.carry_out(store, id, state, texts, nack, &report)?;
            }
            return Ok(Err(CommandRefusal::FollowUpsRefused(reason)));
        }
        for follow_up in follow_ups {
            self.send(store, state.queue, follow_up)?;
        }
        self.carry_out(store, id, state, texts, verdict, &report).map(Ok)
    }

    fn carry_out(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        mut state: State,
        texts: Texts<'_>,
        verdict: RawVerdict<'_>,
        report: &RawReport<'_>,
    ) -> Result<SettleResult, ReplicaFault> {
        let reported = match verdict {
            RawVerdict::Ack { .. } | RawVerdict::AckIfLeased => Some((AttemptOutcome::Succeeded, "")),
            RawVerdict::Nack { reason, .. } | RawVerdict::NackDead { reason } => {
                Some((AttemptOutcome::Failed, cut(reason, REASON_BYTES_MAX)))
            }
            _ => None,
        };
        if let Some((outcome, error)) = reported {
            self.end_attempt(store, id, &mut state, outcome, error, report)?;
        }

        match verdict {
            RawVerdict::Ack { result } => self.ack(store, id, &state, texts, result),
            RawVerdict::AckIfLeased => self.ack(store, id, &state, texts, None),
            RawVerdict::Withhold { span } => self.withhold(store, id, &state, span),
            RawVerdict::Nack { delay, slow_group, reason } => {
                let next_try = delay.map_or(NextTry::ByPolicy, NextTry::After);
                self.nack(store, id, &state, next_try, slow_group, reason)
            }
            RawVerdict::NackDead { reason } => self.nack(store, id, &state, NextTry::Never, None, reason),
            RawVerdict::Release { delay } => self.release_with_report(store, id, &state, delay, report),
            RawVerdict::Throttle { pause } => self.throttle_group(store, id, &state, pause),
            RawVerdict::Unsent => self.unsent(store, id, &state),
            RawVerdict::Lost => self.end_unreported(store, id, &state, UnreportedReason::Lost),
            RawVerdict::Silent => self.end_unreported(store, id, &state, UnreportedReason::Silent),
            RawVerdict::Overdue => self.end_overdue(store, id, &state),
            RawVerdict::Renew { ttl } => self.renew(store, id, &state, ttl),
            RawVerdict::Spare { ttl } => self.spare(store, id, &state, ttl),
            RawVerdict::Alone { ttl, is_alone } => self.set_alone(store, id, &state, ttl, is_alone),
            RawVerdict::Extend { ttl, progress } => self.extend(store, id, &state, ttl, progress),
        }
    }

    /// Returns the state of a task if the settlement is valid: it must have the token of the task's last lease,
    /// and this lease must not have ended. Copies the state row to `row`, so that its texts outlive the next write.
    fn held<'r>(
        &self,
        store: &dyn RowStore,
        settlement: &RawSettlement<'_>,
        row: &'r mut Vec<u8>,
    ) -> Result<Result<(State, Texts<'r>), CommandRefusal>, ReplicaFault> {
        let RawSettlement { id, token, verdict, .. } = *settlement;
        if let Some(value) = state_row(store, id)? {
            row.clear();
            row.extend_from_slice(&value);
            let (state, texts) = State::read(id, row)?;
            let is_valid = match (state.phase(), verdict) {
                (TaskState::Leased, RawVerdict::Overdue) => state.lease().until <= self.time().elapsed,
                (TaskState::Leased, _) => true,
                (TaskState::Waiting | TaskState::Dead, RawVerdict::Ack { .. }) => state.takes_late_ack,
                // In a serial group, a later date would let other tasks overtake this one.
                (TaskState::Waiting, RawVerdict::Withhold { .. }) => {
                    state.takes_late_ack && !state.history.is_in_run && state.holds_group_until().is_none()
                }
                _ => false,
            };
            if is_valid && state.is_meant_by(settlement) {
                return Ok(Ok((state, texts)));
            }
            if state.phase().is_finished() {
                // A finished task may still be stored. The answer must be the same as if it had been deleted.
                return Ok(Err(CommandRefusal::NotFound(id)));
            }
        } else if store.get(&key::body(id))?.is_none() {
            return Ok(Err(CommandRefusal::NotFound(id)));
        }
        Ok(Err(CommandRefusal::LeaseLost { id, token }))
    }
}
