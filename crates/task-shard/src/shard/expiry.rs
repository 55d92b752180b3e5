//! When leases expire, and which ones the leader spares (ADR-0032).
//!
//! A lease that runs out says that its consumer has not extended it. That is not always the consumer's fault. We may
//! have been the ones who were away: the leader has changed, or the process has stood still. And a consumer that is too
//! busy to extend its leases is not dead, as long as its connection answers. So before the leader proposes an `Advance`
//! command, it looks at the leases that this would end, and extends some of them in the same entry:
//!
//! | the lease | is extended |
//! |---|---|
//! | is older than an outage that ended less than ten seconds ago | until these ten seconds are over |
//! | belongs to a managed consumer that is connected, or may just be reconnecting | by its lease duration (`lease_owners.rs`) |
//!
//! A holder that stays away gets these ten seconds once, however many outages there are. They are given in steps, so
//! that the next leader knows how many of them the holder has really had (`lease_absence.rs` in `z4-tasks`).
//!
//! This costs nothing as long as consumers extend their leases themselves.
//!
//! # Caveats
//! - A lease is not seen while its entry is in flight. If that takes longer than the lease, it expires.

use std::collections::BTreeMap;

use z4_tasks::command::{Command, LeaseVerdict, Settlement};
use z4_tasks::{EntryBuilder, ReplicaFault, StoredLease, TaskMachine};
use z4_types::limits::OUTAGE_GRACE_MS;
use z4_types::{BucketId, BucketSet, DurationMs, Index, LeaseToken, Millis, PlantedBug, ShardTime};

use super::lease_owners::ScopedOwner;
use super::{TaskShard, Waiter};
use crate::rows::ShardRowsRef;

/// How many leases and tasks one log entry can end or delete because their time is over. The next entry continues
/// with the rest.
const ADVANCE_LIMIT: u32 = 2_000;

/// How long leases last at least after an outage that has ended during the grace of another one. With a full grace each
/// time, no lease would ever expire on a host that stalls every few seconds.
const FURTHER_GRACE: DurationMs = DurationMs(3_000);

/// For how long a lease is spared at a time. Each step costs a write, and an outage within one step goes unnoticed.
const SPARE_STEP: DurationMs = DurationMs(2_000);

/// The times during which consumers could not reach this leader.
#[derive(Debug, Default)]
pub(super) struct Outages {
    /// The buckets whose outage has just ended, and the last entry that was in flight then. It may contain leases, so
    /// we note the outage only when it has been applied.
    ended: Option<(BucketSet, Option<Index>)>,
    /// For each bucket: leases with a smaller token than this one are spared until this elapsed time.
    graces: BTreeMap<BucketId, (LeaseToken, Millis)>,
    /// When the last of the `graces` is over.
    until: Millis,
}

impl Outages {
    /// Notes that consumers can reach these buckets again.
    pub(super) fn begin(&mut self, buckets: BucketSet, inflight: Option<Index>) {
        let (earlier, before) = self.ended.unwrap_or((BucketSet::NONE, None));
        self.ended = Some((earlier.union(&buckets), inflight.max(before)));
    }

    /// Returns whether consumers from before an outage may still be on their way to us.
    pub(super) fn is_recent(&self) -> bool {
        self.ended.is_some() || !self.graces.is_empty()
    }

    /// Returns whether an outage has to be noted now. `inflight` is the first entry that is not applied yet.
    pub(super) fn must_note(&self, inflight: Option<Index>) -> bool {
        self.ended.is_some_and(|(_, last)| inflight.is_none_or(|first| Some(first) > last))
    }

    fn tick(&mut self, machine: &TaskMachine, inflight: Option<Index>, now: Millis) {
        if self.until <= now {
            self.graces.clear();
        }
        if self.must_note(inflight)
            && let Some((buckets, _)) = self.ended.take()
            && !PlantedBug::OutageEndsLeases.is_on()
        {
            for (bucket, token) in machine.next_tokens().filter(|(bucket, _)| buckets.contains(*bucket)) {
                let running = self.graces.get(&bucket).map(|(_, until)| *until).filter(|until| now < *until);
                let until =
                    running.map_or(now + DurationMs(OUTAGE_GRACE_MS), |until| until.max(now + FURTHER_GRACE));
                self.graces.insert(bucket, (token, until));
                self.until = self.until.max(until);
            }
        }
    }

    /// Returns for how much longer a lease is spared, if it is.
    fn grace(&self, lease: &StoredLease, now: Millis) -> Option<DurationMs> {
        let (token, until) = *self.graces.get(&lease.id.bucket())?;
        (lease.token < token && now < until).then(|| until.since(now))
    }
}

impl TaskShard {
    pub(super) fn first_inflight(&self) -> Option<Index> {
        self.inflight.front().map(|(index, ..)| *index)
    }

    /// Returns the wall time at which the next `Advance` command should be proposed. If the clock was set since the
    /// last entry, that is now.
    pub(super) fn next_advance(
        &self,
        rows: &ShardRowsRef<'_>,
        now: ShardTime,
    ) -> Result<Option<Millis>, ReplicaFault> {
        if self.advancing || self.is_stopping || self.outages.ended.is_some() {
            return Ok(None);
        }
        if now.elapsed < self.advance_from {
            return Ok(Some(now.wall_at(self.advance_from)));
        }
        if now.ahead_ms() != self.machine.time().ahead_ms() {
            return Ok(Some(now.wall));
        }
        self.machine.next_deadline(rows)
    }

    /// Adds the commands for what is due because time has passed, if anything is.
    pub(super) fn advance(
        &mut self,
        rows: &ShardRowsRef<'_>,
        now: ShardTime,
        entry: &mut EntryBuilder,
    ) -> Result<(), ReplicaFault> {
        self.outages.tick(&self.machine, self.first_inflight(), now.elapsed);
        if self.next_advance(rows, now)?.is_none_or(|at| at > now.wall) {
            return Ok(());
        }

        // The leases that a quarantine hides must be judged before they expire, so one entry only ends the quarantine.
        if self.machine.quarantine().next_end().is_some_and(|end| end <= now.elapsed) {
            entry.push(&Command::Advance { limit: 0 });
            self.packed.push(Waiter::Advance);
            self.advancing = true;
            return Ok(());
        }

        let overdue = self.machine.overdue_leases(rows, now, ADVANCE_LIMIT as usize)?;
        let word = |lease: &StoredLease, verdict| Settlement::new(lease.id, lease.token, verdict);
        let mut spared = Vec::new();
        for lease in &overdue {
            // That a quarantine has refused a report is not the task's failure.
            let mut verdicts = self.judge_overdue(lease, now);
            if let Some(is_final) = self.unsettled.remove(&(lease.id, lease.token))
                && (is_final || !matches!(verdicts[0], Some(LeaseVerdict::Renew { .. })))
            {
                verdicts = [Some(LeaseVerdict::Release { delay: DurationMs(0) }), None];
            }
            spared.extend(verdicts.into_iter().flatten().map(|verdict| word(lease, verdict)));
        }
        if !spared.is_empty() {
            entry.push(&Command::Settle(spared));
            self.packed.push(Waiter::Nobody);
        }
        entry.push(&if overdue.len() < ADVANCE_LIMIT as usize {
            Command::Advance { limit: ADVANCE_LIMIT }
        } else {
            // There may be more, and an `Advance` would end those too, before we have looked at them.
            Command::Settle(overdue.iter().map(|lease| word(lease, LeaseVerdict::Overdue)).collect())
        });
        self.packed.push(Waiter::Advance);
        self.advancing = true;
        Ok(())
    }

    /// Returns what to do with a lease whose time is over, in this order. Without a verdict, it expires.
    fn judge_overdue(&self, lease: &StoredLease, now: ShardTime) -> [Option<LeaseVerdict>; 2] {
        let unused = DurationMs(OUTAGE_GRACE_MS.saturating_sub(self.machine.absence(lease, now).0));
        let has_had_its_grace = unused == DurationMs(0);
        let grace = self.outages.grace(lease, now.elapsed).filter(|_| !has_had_its_grace);
        let step = grace.map(|left| LeaseVerdict::Spare { ttl: left.min(unused).min(SPARE_STEP) });

        let owner = self.machine.queue_of(lease.id).map(|(queue, _)| ScopedOwner::new(queue, lease.owner));
        match owner.and_then(|owner| self.owners.overdue(&owner, now.elapsed)) {
            // The renewal tells all replicas that the holder is back. Only the step can move a time limit.
            renewal @ Some(LeaseVerdict::Renew { .. }) => [renewal, step],
            // Each stall gives a lost connection more time, which must not go on for ever either.
            Some(LeaseVerdict::Spare { .. }) if has_had_its_grace => [Some(LeaseVerdict::Silent), None],
            otherwise => [step.or(otherwise), None],
        }
    }
}
