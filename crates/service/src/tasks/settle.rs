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

/// After each attempt to store a waiting ack, its time limit lasts at least this long. That is generous, because the
/// handler has returned, and a reconnect with thousands of acks can delay the next attempt a lot.
const RETRY_WINDOW_MIN: DurationMs = DurationMs::from_secs(300);

/// What a `Work` stream asks for one lease.
pub(crate) enum WorkerSettlement {
    Store(Settlement),
    /// Keeps the lease of a waiting ack that was shed, until its worker sends that ack again.
    KeepLease(TaskId, LeaseToken),
    /// Stops extending the lease of a shed ack, and leaves it to the worker or to its expiry.
    Forget(TaskId, LeaseToken),
}

/// What has become of a [`WorkerSettlement`].
pub(crate) enum WorkerAnswer {
    /// The shard's answer. If it [lacks room](CommandRefusal::is_lack_of_room), the ack waits.
    Settled(Result<SettleResult, CommandRefusal>),
    /// The ack waits for this quota.
    OverQuota(Failure),
    /// The ack waits for its worker.
    AwaitsResend,
}

impl WorkerSettlement {
    fn lease(&self) -> (TaskId, LeaseToken) {
        match *self {
            Self::Store(Settlement { id, token, .. })
            | Self::KeepLease(id, token)
            | Self::Forget(id, token) => (id, token),
        }
    }

    fn has_follow_ups(&self) -> bool {
        let Self::Store(Settlement { verdict: LeaseVerdict::AckThen { follow_ups, .. }, .. }) = self else {
            return false;
        };
        !follow_ups.is_empty()
    }
}

impl WorkerAnswer {
    fn is_waiting(&self) -> bool {
        match self {
            Self::Settled(settled) => settled.as_ref().is_err_and(CommandRefusal::is_lack_of_room),
            Self::OverQuota(_) | Self::AwaitsResend => true,
        }
    }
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
    pub(crate) async fn settle_for_worker(
        self,
        settlements: Vec<WorkerSettlement>,
        ttl: DurationMs,
        may_be_backed_up: bool,
    ) -> Result<Vec<WorkerAnswer>, Failure> {
        let leases = Vec::from_iter(settlements.iter().map(WorkerSettlement::lease));
        let denied = self.denied_tasks(&leases).await?;
        let is_backed_up = may_be_backed_up && self.are_follow_ups_backed_up(&settlements).await;
        let session = self.0.session;

        let mut admitted = Vec::with_capacity(settlements.len());
        let mut not_proposed = Vec::new();
        for (at, settlement) in settlements.into_iter().enumerate() {
            let (id, token) = leases[at];
            let answer = match settlement {
                _ if denied.contains(&id) => {
                    WorkerAnswer::Settled(Err(CommandRefusal::LeaseLost { id, token }))
                }
                _ if is_backed_up && settlement.has_follow_ups() => {
                    WorkerAnswer::Settled(Err(CommandRefusal::FollowUpsBackedUp(id)))
                }
                WorkerSettlement::Forget(..) => {
                    WorkerAnswer::Settled(Err(CommandRefusal::LeaseLost { id, token }))
                }
                WorkerSettlement::KeepLease(..) => WorkerAnswer::AwaitsResend,
                WorkerSettlement::Store(settlement) => {
                    valid(settlement.check())?;
                    let counted = session.count_results(charged_bytes(&settlement.verdict));
                    match counted.and_then(|()| session.admit_settlement(settlement, OverQuota::Wait)) {
                        Ok(one) => {
                            admitted.push(one);
                            continue;
                        }
                        Err(failure) if failure.kind == ErrorKind::Overloaded => {
                            WorkerAnswer::OverQuota(failure)
                        }
                        Err(failure) => return Err(failure),
                    }
                }
            };
            not_proposed.push((at, answer));
        }

        let proposed = self.propose_settlements(admitted).await?;
        let mut answers = Vec::from_iter(proposed.into_iter().map(WorkerAnswer::Settled));
        for (at, answer) in not_proposed {
            answers.insert(at, answer);
        }
        self.keep_waiting_leases(&leases, &mut answers, ttl).await;
        Ok(answers)
    }

    /// Returns whether the state machine would refuse the follow-ups of these settlements, which are of one queue. To
    /// find that out by proposing them would write them to every replica's log, and charge them to the user's quotas.
    async fn are_follow_ups_backed_up(self, settlements: &[WorkerSettlement]) -> bool {
        let Some((id, _)) =
            settlements.iter().find(|each| each.has_follow_ups()).map(WorkerSettlement::lease)
        else {
            return false;
        };

        // If a read fails, the proposal will tell us.
        let Ok(Some((queue, _))) = self.0.aside().ask(id.bucket(), &QUEUE_OF, id).await else { return false };
        let counts = self.0.aside().ask(id.bucket(), &COUNTS, queue).await;
        counts.is_ok_and(|(_, counts)| counts.stats.outgoing_bytes >= OUTGOING_BYTES_MAX)
    }

    /// Extends the lease of each waiting ack by `ttl`, and postpones its time limit. If the task no longer exists, for
    /// example after a purge, the ack's answer becomes `NotFound`.
    async fn keep_waiting_leases(
        self,
        leases: &[(TaskId, LeaseToken)],
        answers: &mut [WorkerAnswer],
        ttl: DurationMs,
    ) {
        let waiting = Vec::from_iter(leases.iter().zip(answers).filter(|(_, answer)| answer.is_waiting()));
        if waiting.is_empty() {
            return;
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
        let extensions = waiting.iter().flat_map(|((id, token), _)| {
            verdicts.clone().map(|verdict| Settlement::new(*id, *token, verdict))
        });

        // The other verdicts have been stored, so a failure here must not hide their answers.
        let extended = self.settle(extensions.collect()).await.unwrap_or_default();
        for ((_, answer), results) in waiting.into_iter().zip(extended.chunks(verdicts.len())) {
            if let Err(CommandRefusal::NotFound(id)) = results[0] {
                *answer = WorkerAnswer::Settled(Err(CommandRefusal::NotFound(id)));
            }
        }
    }

    /// Returns the tasks that the caller may not settle, such as those of a deleted queue. We reject these
    /// individually, so that the rest of the batch is still stored.
    async fn denied_tasks(self, leases: &[(TaskId, LeaseToken)]) -> Result<BTreeSet<TaskId>, Failure> {
        let mut denied = BTreeSet::new();
        if self.may_settle(leases).await? {
            return Ok(denied);
        }
        for &(id, token) in leases {
            if !self.may_settle(&[(id, token)]).await? {
                denied.insert(id);
            }
        }
        Ok(denied)
    }

    async fn may_settle(self, leases: &[(TaskId, LeaseToken)]) -> Result<bool, Failure> {
        match self.0.authorize_tasks(&[Verb::Consume], leases.iter().map(|(id, _)| *id)).await {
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
