//! Ends the leases of consumers that are gone (ADR-0013).
//!
//! A closed connection does not prove that a worker has died: a proxy may be restarting, while the tasks run on. So
//! leases normally last until they expire (ADR-0079). The leader ends them earlier in three cases:
//!
//! | the consumer | its leases end |
//! |---|---|
//! | has said goodbye | at once |
//! | has been silent for a whole lease duration | after [`ABSENCE`] |
//! | has lost its connection, and its queue has a `takeover_delay` | after that delay |
//!
//! For this, the leader looks through all leases of the shard. It checks some of them with each entry. One pass is for
//! all such consumers together, and after a pass over many leases there is a pause. So the work is limited, however
//! many leases there are and however many consumers leave.
//!
//! Nothing here is replicated, and it does not have to be exact: if a lease was settled in the meantime, ending it is
//! refused. A new leader makes one pass to find the holders of leases in queues with a takeover delay. For those who
//! have not connected to it, the delay starts over.
//!
//! # Invariants
//! - A consumer has one connection. A new one replaces the old one. Its epoch says which is newer, not its arrival.
//! - The leases of consumers that are connected, or may still come back, are not touched. But a consumer that has
//!   come back says which leases it knows. The others were lost on their way to it, so they are given back.
//! # Not here
//! - Which consumers get tasks: `delivery.rs`.
//! - Other consumers that this leader has never met. Their leases simply run out: `expiry.rs`.

use std::collections::{BTreeMap, BTreeSet};

use z4_tasks::command::{LeaseVerdict, Settlement};
use z4_tasks::{LeaseOwner, ReplicaFault, RowReader, StoredLease};
use z4_types::limits::{CONSUMER_ABSENCE_MS, OUTAGE_GRACE_MS};
use z4_types::{DurationMs, ErrorKind, Failure, LeaseToken, Millis, PlantedBug, QueueName, TaskId, reason};

use super::delivery::ConsumerId;
use super::requests::DisconnectReason;

/// The grace period in which a disconnected consumer can reconnect and keep its leases.
const ABSENCE: DurationMs = DurationMs(CONSUMER_ABSENCE_MS);
/// How many leases are checked with one log entry, to find those of consumers that are gone. This takes less than a
/// millisecond.
const LOOK_MAX: usize = 2_000;
/// After a pass over all leases there is a pause of one millisecond for each of this many leases. So passes take a
/// few percent of the driver's time.
const LOOKED_PER_MS: u64 = 500;

/// The owner of leases in one queue. A [`LeaseOwner`] is a weak hash, so a user of another queue could forge it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ScopedOwner {
    owner: LeaseOwner,
    queue: QueueName,
}

impl ScopedOwner {
    pub(super) fn new(queue: &QueueName, owner: LeaseOwner) -> Self {
        Self { owner, queue: queue.clone() }
    }

    /// Returns whether this stands for leases that belong to no consumer.
    fn is_nobody(&self) -> bool {
        self.owner == LeaseOwner::NONE
    }
}

/// A connected consumer.
#[derive(Debug, Clone, Copy)]
struct ConnectedOwner {
    epoch: u64,
    stream: ConsumerId,
    /// Whether the consumer may have leases.
    holds: bool,
    /// For a managed consumer: the duration of its leases.
    renewal: Option<DurationMs>,
    /// Whether this leader has stood still since the consumer connected.
    has_seen_stall: bool,
}

/// A consumer whose connection is lost.
#[derive(Debug, Clone, Copy)]
struct DisconnectedOwner {
    epoch: u64,
    /// Until when it can come back. `Millis::NEVER` until the time is known.
    until: Millis,
    /// Until when those of its leases that run out are spared.
    spared_until: Millis,
    is_managed: bool,
    /// Whether it may not have crashed. If we have stood still, it may have given up on us.
    is_silent: bool,
    /// How long it may need to come back.
    absence: DurationMs,
    /// How long after its disconnect its leases end. `None`: they last until they expire.
    takeover_delay: Option<DurationMs>,
}

/// What to do with the leases of a consumer.
#[derive(Debug, Clone)]
struct LeaseCleanup {
    fate: CleanupReason,
    /// End only leases with a smaller token than this one: the others belong to a newer connection of the consumer.
    /// `None`: end all of them.
    before: Option<LeaseToken>,
}

#[derive(Debug, Clone)]
enum CleanupReason {
    /// The consumer has not come back in time.
    Lost { is_silent: bool },
    /// The consumer has said goodbye.
    Left,
    /// The consumer is back, and still has these leases, in ascending order.
    Back(Vec<LeaseToken>),
}

/// A pass over all leases, which ends those of consumers that are gone.
#[derive(Debug)]
struct Pass {
    /// The last lease that was checked.
    after: Option<StoredLease>,
    looked_at: u64,
    wanted: BTreeMap<ScopedOwner, LeaseCleanup>,
    /// Whether it also looks for owners that only an earlier leader has met.
    seeks_unknown_owners: bool,
}

/// The owners of leases. See the documentation of the module.
#[derive(Debug, Default)]
pub(super) struct LeaseOwners {
    here: BTreeMap<ScopedOwner, ConnectedOwner>,
    /// The owner of each connected stream. Invariant: contains the streams of `here`.
    streams: BTreeMap<ConsumerId, ScopedOwner>,
    away: BTreeMap<ScopedOwner, DisconnectedOwner>,
    /// Consumers that were lost since the last tick, and whether they had seen a stall.
    just_gone: Vec<(ScopedOwner, bool)>,
    /// The entries of `away`, ordered by time. Some of these consumers may have come back.
    terms: BTreeSet<(Millis, ScopedOwner)>,
    /// Consumers that have seen a stall can come back until this time: they may have given us up, and need longer then.
    /// `Millis::NEVER` until the time is known.
    stall_grace: Millis,
    /// What the next pass over all leases must do, for each owner.
    wanted: BTreeMap<ScopedOwner, LeaseCleanup>,
    /// Whether the next pass must look for owners that only an earlier leader has met.
    has_inherited_leases: bool,
    pass: Option<Pass>,
    /// The next pass over all leases must not start before this time.
    rest_until: Millis,
}

/// Returns the error that ends the older of two streams with the same owner.
pub(super) fn replaced() -> Failure {
    let what = "another worker has connected to this queue with the same id; give each worker its own id";
    Failure::new(ErrorKind::Conflict, reason::CONSUMER_REPLACED, what)
}

impl LeaseOwners {
    /// Notes that this leader now serves leases that another one has granted.
    pub(super) fn inherit_leases(&mut self) {
        self.has_inherited_leases = true;
    }

    /// Notes that this leader has stood still.
    pub(super) fn stalled(&mut self) {
        self.stall_grace = Millis::NEVER;
        self.here.values_mut().for_each(|here| here.has_seen_stall = true);
        for (owner, away) in &mut self.away {
            (away.until, away.spared_until) = (Millis::NEVER, Millis::NEVER);
            self.just_gone.push((owner.clone(), true));
        }
        // They all come again above.
        self.just_gone.retain(|(_, has_seen_stall)| *has_seen_stall);
    }

    /// Returns the stream of a consumer, if it is connected.
    pub(super) fn stream(&self, owner: &ScopedOwner) -> Option<ConsumerId> {
        self.here.get(owner).map(|here| here.stream)
    }

    /// Returns what to do with a lease of this consumer whose time is over. `None`: let it expire.
    pub(super) fn overdue(&self, owner: &ScopedOwner, now: Millis) -> Option<LeaseVerdict> {
        match (self.here.get(owner), self.away.get(owner)) {
            (Some(here), _) => here.renewal.map(|ttl| LeaseVerdict::Renew { ttl }),
            // If it has crashed, its tasks must not reach their time limits before we know.
            (None, Some(away)) if now < away.spared_until => {
                away.is_managed.then_some(LeaseVerdict::Spare { ttl: DurationMs(2 * ABSENCE.0) })
            }
            // For the same reason: it has gone, perhaps before we became the leader.
            (None, _) => (!owner.is_nobody()).then_some(LeaseVerdict::Silent),
        }
    }

    /// Forgets a consumer whose bucket is leaving, without ending its leases.
    pub(super) fn forget(&mut self, stream: ConsumerId) {
        if let Some(owner) = self.streams.remove(&stream) {
            self.here.remove(&owner);
            self.wanted.remove(&owner);
        }
    }

    /// Returns whether the owner has opened another stream since the one with this epoch.
    pub(super) fn has_newer(&self, owner: &ScopedOwner, epoch: u64) -> bool {
        let (here, away) = (self.here.get(owner), self.away.get(owner));
        epoch > 0
            && (here.is_some_and(|here| here.epoch > epoch) || away.is_some_and(|away| away.epoch > epoch))
    }

    /// Adds a consumer that has connected. `held` are the leases it knows, if it was connected before. `renewal` is
    /// its lease duration, if it is managed. It `may_hold` leases that we do not know of. Returns its earlier stream,
    /// which the new one replaces.
    pub(super) fn came(
        &mut self,
        owner: ScopedOwner,
        epoch: u64,
        stream: ConsumerId,
        held: Option<Vec<LeaseToken>>,
        renewal: Option<DurationMs>,
        may_hold: bool,
    ) -> Option<ConsumerId> {
        if owner.is_nobody() {
            return None;
        }
        let was_away = self.away.remove(&owner).is_some();
        let before = self.here.get(&owner).map(|here| here.stream);
        if let Some(before) = before {
            self.streams.remove(&before);
        }
        let holds = held.is_some() || was_away || before.is_some() || may_hold;
        self.here
            .insert(owner.clone(), ConnectedOwner { epoch, stream, holds, renewal, has_seen_stall: false });
        self.streams.insert(stream, owner.clone());
        if let Some(mut held) = held {
            held.sort_unstable();
            self.wanted.insert(owner, LeaseCleanup { fate: CleanupReason::Back(held), before: None });
        } else if self
            .wanted
            .get(&owner)
            .is_some_and(|wanted| matches!(wanted.fate, CleanupReason::Lost { .. }))
        {
            // It is late, but its leases were not checked yet.
            self.wanted.remove(&owner);
        }
        before
    }

    /// Notes that the first task of a lease was delivered to this stream.
    pub(super) fn granted(&mut self, stream: ConsumerId, first: LeaseToken) {
        let Some(owner) = self.streams.get(&stream) else { return };
        if let Some(here) = self.here.get_mut(owner) {
            here.holds = true;
        }
        let passing = self.pass.as_mut().and_then(|pass| pass.wanted.get_mut(owner));
        for wanted in self.wanted.get_mut(owner).into_iter().chain(passing) {
            wanted.before.get_or_insert(first);
        }
    }

    /// Notes that a stream has ended. `takeover_delay` is the setting of its queue.
    pub(super) fn went(
        &mut self,
        stream: ConsumerId,
        how: DisconnectReason,
        takeover_delay: Option<DurationMs>,
    ) {
        let Some(owner) = self.streams.remove(&stream) else { return };
        let here = self.here.remove(&owner).expect("a consumer with a stream is not gone");
        if !here.holds {
            return;
        }
        if how == DisconnectReason::Goodbye {
            self.wanted.insert(owner, LeaseCleanup { fate: CleanupReason::Left, before: None });
        } else {
            // We may notice the loss of a host sooner than its workers do.
            let is_displaced = how == DisconnectReason::Displaced && here.renewal.is_some();
            let absence = if is_displaced { DurationMs(OUTAGE_GRACE_MS) } else { ABSENCE };
            let takeover_delay = match how {
                DisconnectReason::Silent => Some(absence),
                _ if is_displaced => takeover_delay.map(|delay| delay.max(absence)),
                _ => takeover_delay,
            };

            // Other leases have half of their duration left. One that its time limit cuts short gets as long, within
            // the grace of an outage: its handler may have ended in time.
            let half_lease = DurationMs(here.renewal.map_or(0, |lease| lease.0 / 2).min(OUTAGE_GRACE_MS));
            let absence = absence.max(takeover_delay.map_or(half_lease, |delay| delay.min(half_lease)));
            self.away.insert(
                owner.clone(),
                DisconnectedOwner {
                    epoch: here.epoch,
                    until: Millis::NEVER,
                    spared_until: Millis::NEVER,
                    is_managed: here.renewal.is_some(),
                    is_silent: how != DisconnectReason::Broken || here.has_seen_stall,
                    absence,
                    takeover_delay,
                },
            );
            self.just_gone.push((owner, here.has_seen_stall));
        }
    }

    /// Returns when [`LeaseOwners::look`] should be called next.
    pub(super) fn next_look(&self) -> Option<Millis> {
        if self.pass.is_some() || !self.just_gone.is_empty() {
            return Some(Millis(0));
        }
        let wanted = self.needs_pass().then_some(Millis(0));
        let first = self.terms.first().map(|(at, _)| *at);
        let next = [wanted, first].into_iter().flatten().min();
        next.map(|at| at.max(self.rest_until))
    }

    /// Updates the time. Returns whether there are leases to end.
    pub(super) fn tick(&mut self, now: Millis) -> bool {
        if self.stall_grace == Millis::NEVER {
            self.stall_grace = now + DurationMs(OUTAGE_GRACE_MS);
        }
        for (owner, has_seen_stall) in std::mem::take(&mut self.just_gone) {
            if let Some(away) = self.away.get_mut(&owner).filter(|away| away.until == Millis::NEVER) {
                if PlantedBug::LeaseGrantedTwice.is_on() {
                    away.takeover_delay = Some(DurationMs(0));
                }
                let earliest = if has_seen_stall { self.stall_grace } else { now };
                away.spared_until = (now + away.absence).max(earliest);
                away.until = (now + away.takeover_delay.unwrap_or(away.absence)).max(earliest);
                self.terms.insert((away.until, owner));
            }
        }
        while self.terms.first().is_some_and(|(until, _)| *until <= now) {
            let (until, owner) = self.terms.pop_first().expect("has a first entry");
            if let Some(&DisconnectedOwner { is_silent, takeover_delay, .. }) =
                self.away.get(&owner).filter(|away| away.until == until)
            {
                self.away.remove(&owner);
                if takeover_delay.is_some() {
                    self.wanted.insert(
                        owner,
                        LeaseCleanup { fate: CleanupReason::Lost { is_silent }, before: None },
                    );
                }
            }
        }
        if self.pass.is_none() && now >= self.rest_until && self.needs_pass() {
            self.pass = Some(Pass {
                after: None,
                looked_at: 0,
                wanted: std::mem::take(&mut self.wanted),
                seeks_unknown_owners: std::mem::take(&mut self.has_inherited_leases),
            });
        }
        self.pass.is_some()
    }

    /// Checks the next leases, and returns the commands that end those of consumers that are gone. It skips the leases
    /// for which `queue_of` returns no queue.
    ///
    /// # Errors
    /// If storage fails.
    pub(super) fn look<'m>(
        &mut self,
        rows: &dyn RowReader,
        now: Millis,
        queue_of: impl Fn(TaskId) -> Option<&'m QueueName>,
        takeover_delay_of: impl Fn(&QueueName) -> Option<DurationMs>,
    ) -> Result<Vec<Settlement>, ReplicaFault> {
        let Some(mut pass) = self.pass.take() else { return Ok(Vec::new()) };
        let mut words = Vec::new();
        let after = z4_tasks::leases(rows, pass.after, LOOK_MAX, |lease| {
            pass.looked_at += 1;
            let Some(queue) = queue_of(lease.id) else { return };
            let owner = ScopedOwner::new(queue, lease.owner);
            if let Some(verdict) = pass.judge(&owner, &lease) {
                words.push(Settlement::new(lease.id, lease.token, verdict));
            } else if pass.seeks_unknown_owners
                && self.is_unknown(&owner)
                && let Some(delay) = takeover_delay_of(queue)
            {
                self.await_return(owner, delay);
            }
        })?;
        if after.is_some() {
            self.pass = Some(Pass { after, ..pass });
            return Ok(words);
        }
        self.rest_until = now + DurationMs(pass.looked_at / LOOKED_PER_MS);
        Ok(words)
    }

    fn needs_pass(&self) -> bool {
        !self.wanted.is_empty() || self.has_inherited_leases
    }

    fn is_unknown(&self, owner: &ScopedOwner) -> bool {
        !owner.is_nobody() && !self.here.contains_key(owner) && !self.away.contains_key(owner)
    }

    /// Starts the takeover delay of an owner that has not connected to this leader. It may still be looking for us.
    fn await_return(&mut self, owner: ScopedOwner, takeover_delay: DurationMs) {
        let away = DisconnectedOwner {
            epoch: 0,
            until: Millis::NEVER,
            spared_until: Millis::NEVER,
            is_managed: true,
            is_silent: true,
            // The grace of the outage spares its leases (`expiry.rs`).
            absence: DurationMs(0),
            takeover_delay: Some(takeover_delay.max(DurationMs(OUTAGE_GRACE_MS))),
        };
        self.away.insert(owner.clone(), away);
        self.just_gone.push((owner, false));
    }
}

impl Pass {
    /// Returns how to end a lease, or None if it stays.
    fn judge(&self, owner: &ScopedOwner, lease: &StoredLease) -> Option<LeaseVerdict> {
        let LeaseCleanup { fate, before } = self.wanted.get(owner)?;
        if before.is_some_and(|before| lease.token >= before) {
            return None;
        }
        let release = LeaseVerdict::Release { delay: DurationMs(0) };
        match fate {
            CleanupReason::Lost { is_silent: true } => Some(LeaseVerdict::Silent),
            CleanupReason::Lost { is_silent: false } => Some(LeaseVerdict::Lost),
            CleanupReason::Left => Some(release),
            CleanupReason::Back(held) => held.binary_search(&lease.token).is_err().then_some(release),
        }
    }
}
