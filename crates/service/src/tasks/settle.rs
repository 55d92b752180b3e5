//! Ends and extends leases.
//!
//! An ack's result or follow-ups can be rejected temporarily, because a disk is full, a quota is exceeded, or too many
//! follow-ups are pending. `settle` reports that to its caller. On a `Work` stream the handler has already returned, so
//! the ack waits instead: the dispatcher repeats it, and we keep its lease and its time limit from ending (P4, P13).
//!
//! # Caveats
//! - Follow-ups don't wait if the *measured* storage has no room for them, because the worker may be the only one
//!   that can make room. Their task is released.
//! - Each attempt to store follow-ups counts toward the push rate.
//!
//! Sources: ADR-0092.

use std::collections::BTreeSet;

use z4_access::Verb;
use z4_tasks::command::{LeaseVerdict, Settlement};
use z4_tasks::outcome::{CommandRefusal, SettleResult};
use z4_types::limits::{LEASE_MS_MIN, OUTGOING_BYTES_MAX, REASON_BYTES_MAX};
use z4_types::{DurationMs, ErrorKind, Failure, LeaseToken, TaskId};

use super::split::each;
use super::{PerTaskResults, TaskApi};
use crate::admission::{Admitted, OverQuota};
use crate::ids::QUEUE_OF;
use crate::queues::COUNTS;
use crate::refusals::valid;
use crate::rpc::outcome;

/// After each attempt to store a waiting ack, its time limit lasts at least this long.
const RETRY_WINDOW_MIN: DurationMs = DurationMs::from_secs(10);

/// The results of settling a batch from a `Work` stream.
pub(crate) struct WorkerSettlements {
    /// An ack that has to wait is refused for [lack of room](CommandRefusal::is_lack_of_room).
    pub(crate) answers: PerTaskResults<SettleResult>,
    /// The quota that an ack is waiting for, if any.
    pub(crate) exceeded_quota: Option<Failure>,
}

impl TaskApi<'_> {
    /// Ends or extends leases, as their consumers ask. They can belong to any shards. After `OutcomeUnknown` it is safe
    /// to repeat the call: for those that were settled, the answer is then `LeaseLost` or `NotFound`.
    pub async fn settle(self, settlements: Vec<Settlement>) -> Result<PerTaskResults<SettleResult>, Failure> {
        self.0.authorize_tasks(&[Verb::Consume], settlements.iter().map(|settlement| settlement.id)).await?;
        settlements.iter().try_for_each(|settlement| valid(settlement.check()))?;
        let session = self.0.session;
        session
            .count_results(settlements.iter().map(|settlement| charged_bytes(&settlement.verdict)).sum())?;

        let admit = |settlement| session.admit_settlement(settlement, OverQuota::Release);
        let admitted = settlements.into_iter().map(admit).collect::<Result<_, _>>()?;
        self.propose_settlements(admitted).await
    }

    /// Like [`Self::settle`], for a caller that repeats the acks that have to wait. `ttl` is the duration of its
    /// leases, or zero for that of the queue. With `may_be_backed_up`, we first ask whether follow-ups can be stored.
    /// The settlements at the positions `shed` only stand in for waiting acks, and are never proposed.
    pub(crate) async fn settle_for_worker(
        self,
        settlements: Vec<Settlement>,
        shed: &BTreeSet<usize>,
        ttl: DurationMs,
        may_be_backed_up: bool,
    ) -> Result<WorkerSettlements, Failure> {
        let denied = self.denied_tasks(&settlements).await?;
        let is_backed_up = may_be_backed_up && self.are_follow_ups_backed_up(&settlements).await;
        let session = self.0.session;
        let leases = Vec::from_iter(settlements.iter().map(|settlement| (settlement.id, settlement.token)));

        let mut admitted = Vec::with_capacity(settlements.len());
        let (mut refused, mut exceeded_quota) = (Vec::new(), None);
        for (at, settlement) in settlements.into_iter().enumerate() {
            let (id, token) = leases[at];
            if denied.contains(&id) {
                refused.push((at, CommandRefusal::LeaseLost { id, token }));
                continue;
            }
            valid(settlement.check())?;
            if shed.contains(&at) {
                refused.push((at, CommandRefusal::NoRoomForResult(id)));
                continue;
            }
            if is_backed_up && has_follow_ups(&settlement) {
                refused.push((at, CommandRefusal::FollowUpsBackedUp(id)));
                continue;
            }

            let counted = session.count_results(charged_bytes(&settlement.verdict));
            match counted.and_then(|()| session.admit_settlement(settlement, OverQuota::Wait)) {
                Ok(one) => admitted.push(one),
                Err(failure) if failure.kind == ErrorKind::Overloaded => {
                    refused.push((at, CommandRefusal::NoRoomForResult(id)));
                    exceeded_quota = Some(failure);
                }
                Err(failure) => return Err(failure),
            }
        }

        let mut answers = self.propose_settlements(admitted).await?;
        for (at, refusal) in refused {
            answers.insert(at, Err(refusal));
        }
        for (at, id) in self.keep_waiting_leases(&leases, &answers, ttl).await {
            answers[at] = Err(CommandRefusal::NotFound(id));
        }
        Ok(WorkerSettlements { answers, exceeded_quota })
    }

    /// Returns whether the state machine would refuse the follow-ups of these settlements, which are of one queue. To
    /// find that out by proposing them would write them to every replica's log, and charge them to the user's quotas.
    async fn are_follow_ups_backed_up(self, settlements: &[Settlement]) -> bool {
        let Some(id) = settlements.iter().find(|each| has_follow_ups(each)).map(|each| each.id) else {
            return false;
        };

        // If a read fails, the proposal will tell us.
        let Ok(Some((queue, _))) = self.0.aside().ask(id.bucket(), &QUEUE_OF, id).await else { return false };
        let counts = self.0.aside().ask(id.bucket(), &COUNTS, queue).await;
        counts.is_ok_and(|(_, counts)| counts.stats.outgoing_bytes >= OUTGOING_BYTES_MAX)
    }

    /// Extends the leases and time limits of the acks that have to wait by `ttl`. Returns the positions and ids of
    /// those whose tasks have ended, for example because they were purged.
    async fn keep_waiting_leases(
        self,
        leases: &[(TaskId, LeaseToken)],
        answers: &PerTaskResults<SettleResult>,
        ttl: DurationMs,
    ) -> Vec<(usize, TaskId)> {
        let is_waiting = |at: &usize| answers[*at].as_ref().is_err_and(CommandRefusal::is_lack_of_room);
        let waiting = Vec::from_iter((0..answers.len()).filter(is_waiting));
        if waiting.is_empty() {
            return Vec::new();
        }

        // Only `Spare` can move a time limit. But it counts as the worker's absence, and would use up the lease's grace
        // after an outage. Any other change of the lease clears that count, so we shorten it and restore it.
        // The handler has returned, so we also say that the task is not to blame for a crash.
        let verdicts = [
            LeaseVerdict::Spare { ttl: RETRY_WINDOW_MIN },
            LeaseVerdict::Spare { ttl },
            LeaseVerdict::Alone { ttl: DurationMs(LEASE_MS_MIN), is_alone: false },
            LeaseVerdict::Extend { ttl },
        ];
        let extensions = waiting.iter().flat_map(|at| {
            let (id, token) = leases[*at];
            verdicts.clone().map(|verdict| Settlement::new(id, token, verdict))
        });

        // The other verdicts have been stored, so a failure here must not hide their answers.
        let extended = self.settle(extensions.collect()).await.unwrap_or_default();
        let ended = waiting.into_iter().zip(extended.chunks(verdicts.len()));
        ended
            .filter(|(_, answers)| matches!(answers[0], Err(CommandRefusal::NotFound(_))))
            .map(|(at, _)| (at, leases[at].0))
            .collect()
    }

    /// Returns the tasks that the caller may not settle, such as those of a deleted queue. We reject these
    /// individually, so that the rest of the batch is still stored.
    async fn denied_tasks(self, settlements: &[Settlement]) -> Result<BTreeSet<TaskId>, Failure> {
        let mut denied = BTreeSet::new();
        if self.may_settle(settlements).await? {
            return Ok(denied);
        }
        for settlement in settlements {
            if !self.may_settle(std::slice::from_ref(settlement)).await? {
                denied.insert(settlement.id);
            }
        }
        Ok(denied)
    }

    async fn may_settle(self, settlements: &[Settlement]) -> Result<bool, Failure> {
        match self
            .0
            .authorize_tasks(&[Verb::Consume], settlements.iter().map(|settlement| settlement.id))
            .await
        {
            Err(failure) if failure.kind == ErrorKind::Denied => Ok(false),
            authorized => authorized.map(|()| true),
        }
    }

    /// Proposes settlements. If one comes with a refusal, that is its answer once it has taken effect.
    async fn propose_settlements(
        self,
        admitted: Vec<(Admitted<Settlement>, Option<CommandRefusal>)>,
    ) -> Result<PerTaskResults<SettleResult>, Failure> {
        let (admitted, refusals): (Vec<_>, Vec<_>) = admitted.into_iter().unzip();
        let mut answers =
            each(self.0, admitted, |settlement| settlement.id.bucket(), Admitted::settle, outcome!(Settled))
                .await?;
        for (answer, refusal) in answers.iter_mut().zip(refusals) {
            if let Some(refusal) = refusal
                && answer.is_ok()
            {
                *answer = Err(refusal);
            }
        }
        Ok(answers)
    }
}

fn has_follow_ups(settlement: &Settlement) -> bool {
    matches!(&settlement.verdict, LeaseVerdict::AckThen { follow_ups, .. } if !follow_ups.is_empty())
}

/// Returns how much of the storage quota a verdict's result needs. A result that is no longer than an error message is
/// admitted like one. Otherwise a user far above the quota could not drain the backlog that takes up its space.
fn charged_bytes(verdict: &LeaseVerdict) -> usize {
    match verdict {
        LeaseVerdict::AckWith { result } | LeaseVerdict::AckThen { result, .. }
            if result.len() > REASON_BYTES_MAX =>
        {
            result.len()
        }
        _ => 0,
    }
}
