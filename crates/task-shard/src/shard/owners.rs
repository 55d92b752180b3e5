//! Ends the leases of consumers that are gone (ADR-0013).
//!
//! If the connection of a consumer breaks, the consumer may only be on its way to another host. So it has [`ABSENCE`]
//! to come back. A new leader does not know any consumers yet. It gives all of them the same time, from when it
//! became the leader. After that, or at once if a consumer has said goodbye, the leader looks through all leases of
//! the shard and ends those of consumers that are gone. It checks some of them with each entry. One pass is for all
//! such consumers together, and after a pass over many leases there is a pause. So the work is limited, however many
//! leases there are and however many consumers leave.
//!
//! Nothing here is replicated, and it does not have to be exact: if a lease was settled in the meantime, ending it is
//! refused.
//!
//! # Invariants
//! - A consumer has one connection. A new one replaces the old one.
//! - The leases of consumers that are connected, or may still come back, are not touched. But a consumer that has
//!   come back says which leases it knows. The others were lost on their way to it, so they are given back.
//! # Not here
//! - Which consumers get tasks: `delivery.rs`.

use std::collections::{BTreeMap, VecDeque};

use z4_tasks::command::{Settlement, Verdict};
use z4_tasks::{Fault, Lease, Owner, Read};
use z4_types::limits::CONSUMER_ABSENCE_MS;
use z4_types::{BucketSet, Duration, Millis, PlantedBug, Token};

use super::delivery::ConsumerId;

/// How long a consumer that has lost its connection has to come back. After that, its leases end.
const ABSENCE: Duration = Duration(CONSUMER_ABSENCE_MS);
/// How many leases are checked with one log entry, to find those of consumers that are gone. This takes less than a
/// millisecond.
const LOOK_MAX: usize = 2_000;
/// After a pass over all leases there is a pause of one millisecond for each of this many leases. So passes take a
/// few percent of the driver's time.
const LOOKED_PER_MS: u64 = 500;

/// A connected consumer.
#[derive(Debug, Clone, Copy)]
struct Here {
    stream: ConsumerId,
    /// Whether the consumer may have leases.
    holds: bool,
}

/// What to do with the leases of a consumer.
#[derive(Debug, Clone)]
struct Wanted {
    fate: Fate,
    /// End only leases with a smaller token than this one: the others belong to a newer connection of the consumer. `None`:
    /// end all of them.
    before: Option<Token>,
}

#[derive(Debug, Clone)]
enum Fate {
    /// The consumer has not come back in time.
    Lost,
    /// The consumer has said goodbye.
    Left,
    /// The consumer is back, and still has these leases, in ascending order.
    Back(Vec<Token>),
}

/// A pass over all leases, which ends those of consumers that are gone.
#[derive(Debug)]
struct Pass {
    /// The last lease that was checked.
    after: Option<Lease>,
    looked_at: u64,
    wanted: BTreeMap<Owner, Wanted>,
    /// In these buckets, a lease also ends if its consumer has never connected to this leader.
    strangers: BucketSet,
}

/// The owners of leases. See the documentation of the module.
#[derive(Debug, Default)]
pub(super) struct Owners {
    here: BTreeMap<Owner, Here>,
    /// The owner of each connected stream. Invariant: contains the streams of `here`.
    streams: BTreeMap<ConsumerId, Owner>,
    /// Until when each lost consumer can come back. `Millis::NEVER` until the time is known.
    away: BTreeMap<Owner, Millis>,
    /// Consumers that were lost since the last tick.
    just_gone: Vec<Owner>,
    /// The entries of `away`, ordered by time. Some of these consumers may have come back.
    terms: VecDeque<(Millis, Owner)>,
    /// The buckets that this leader has begun to serve since the last tick.
    just_arrived: Option<BucketSet>,
    /// Until when the earlier consumers of such buckets can connect, ordered by time.
    strangers: VecDeque<(Millis, BucketSet)>,
    /// What the next pass over all leases must do, for each owner.
    wanted: BTreeMap<Owner, Wanted>,
    pass: Option<Pass>,
    /// The next pass over all leases must not start before this time.
    rest_until: Millis,
}

impl Owners {
    /// Notes that this host has become the leader. It does not know any consumers yet.
    pub(super) fn lead(&mut self) {
        *self = Self { just_arrived: Some(BucketSet::ALL), ..Self::default() };
    }

    /// Notes that this host is not the leader any more.
    pub(super) fn follow(&mut self) {
        *self = Self::default();
    }

    /// Notes that buckets have arrived. Their consumers get the same time to connect as with a new leader.
    pub(super) fn expect_strangers(&mut self, buckets: &BucketSet) {
        self.just_arrived = Some(self.just_arrived.unwrap_or(BucketSet::NONE).union(buckets));
        let passing = self.pass.as_mut().map(|pass| &mut pass.strangers);
        for earlier in self.strangers.iter_mut().map(|(_, earlier)| earlier).chain(passing) {
            *earlier = earlier.without(buckets);
        }
    }

    /// Returns whether a consumer that this leader does not know may have leases.
    fn has_strangers(&self) -> bool {
        self.just_arrived.is_some()
            || !self.strangers.is_empty()
            || self.pass.as_ref().is_some_and(|pass| pass.strangers != BucketSet::NONE)
    }

    /// Forgets a consumer whose bucket is leaving, without ending its leases.
    pub(super) fn forget(&mut self, stream: ConsumerId) {
        if let Some(owner) = self.streams.remove(&stream) {
            self.here.remove(&owner);
            self.wanted.remove(&owner);
        }
    }

    /// Adds a consumer that has connected. `held` are the leases it knows, if it was connected before. Returns the
    /// earlier stream of this consumer, which the new one replaces.
    pub(super) fn came(
        &mut self,
        owner: Owner,
        stream: ConsumerId,
        held: Option<Vec<Token>>,
    ) -> Option<ConsumerId> {
        if owner == Owner::NONE {
            return None;
        }
        let was_away = self.away.remove(&owner).is_some();
        let before = self.here.get(&owner).map(|here| here.stream);
        if let Some(before) = before {
            self.streams.remove(&before);
        }
        let holds = held.is_some() || was_away || before.is_some() || self.has_strangers();
        self.here.insert(owner, Here { stream, holds });
        self.streams.insert(stream, owner);
        if let Some(mut held) = held {
            held.sort_unstable();
            self.wanted.insert(owner, Wanted { fate: Fate::Back(held), before: None });
        } else if self.wanted.get(&owner).is_some_and(|wanted| matches!(wanted.fate, Fate::Lost)) {
            // It is late, but its leases were not checked yet.
            self.wanted.remove(&owner);
        }
        before
    }

    /// Notes that the first task of a lease was delivered to this stream.
    pub(super) fn granted(&mut self, stream: ConsumerId, first: Token) {
        let Some(owner) = self.streams.get(&stream) else { return };
        if let Some(here) = self.here.get_mut(owner) {
            here.holds = true;
        }
        let passing = self.pass.as_mut().and_then(|pass| pass.wanted.get_mut(owner));
        for wanted in self.wanted.get_mut(owner).into_iter().chain(passing) {
            wanted.before.get_or_insert(first);
        }
    }

    /// Notes that a stream has ended: either the consumer has said goodbye (`in_order`), or its connection was lost.
    pub(super) fn went(&mut self, stream: ConsumerId, in_order: bool) {
        let Some(owner) = self.streams.remove(&stream) else { return };
        let here = self.here.remove(&owner).expect("a consumer with a stream is not gone");
        if !here.holds {
            return;
        }
        if in_order {
            self.wanted.insert(owner, Wanted { fate: Fate::Left, before: None });
        } else {
            self.away.insert(owner, Millis::NEVER);
            self.just_gone.push(owner);
        }
    }

    /// Returns when [`Owners::look`] should be called next.
    pub(super) fn next_look(&self) -> Option<Millis> {
        if self.pass.is_some() || !self.just_gone.is_empty() || self.just_arrived.is_some() {
            return Some(Millis(0));
        }
        let strangers = self.strangers.front().map(|(at, _)| *at);
        let wanted = (!self.wanted.is_empty()).then_some(Millis(0));
        let first = self.terms.front().map(|(at, _)| *at);
        let next = [strangers, wanted, first].into_iter().flatten().min();
        next.map(|at| at.max(self.rest_until))
    }

    /// Updates the time. Returns whether there are leases to end.
    pub(super) fn tick(&mut self, now: Millis) -> bool {
        for owner in std::mem::take(&mut self.just_gone) {
            if let Some(until) = self.away.get_mut(&owner).filter(|until| **until == Millis::NEVER) {
                *until = now + ABSENCE;
                self.terms.push_back((*until, owner));
            }
        }
        if let Some(buckets) = self.just_arrived.take() {
            let wait = if PlantedBug::LeaseGrantedTwice.is_on() { Duration(0) } else { ABSENCE };
            self.strangers.push_back((now + wait, buckets));
        }
        while let Some(&(until, owner)) = self.terms.front()
            && until <= now
        {
            self.terms.pop_front();
            if self.away.get(&owner) == Some(&until) {
                self.away.remove(&owner);
                self.wanted.insert(owner, Wanted { fate: Fate::Lost, before: None });
            }
        }
        let overdue = self.strangers.partition_point(|(at, _)| *at <= now);
        if self.pass.is_none() && now >= self.rest_until && (overdue > 0 || !self.wanted.is_empty()) {
            let strangers =
                self.strangers.drain(..overdue).fold(BucketSet::NONE, |all, (_, more)| all.union(&more));
            let wanted = std::mem::take(&mut self.wanted);
            self.pass = Some(Pass { after: None, looked_at: 0, wanted, strangers });
        }
        self.pass.is_some()
    }

    /// Checks the next leases, and returns the commands that end those of consumers that are gone.
    ///
    /// # Errors
    /// If storage fails.
    pub(super) fn look(&mut self, rows: &dyn Read, now: Millis) -> Result<Vec<Settlement>, Fault> {
        let Some(mut pass) = self.pass.take() else { return Ok(Vec::new()) };
        let mut words = Vec::new();
        let after = z4_tasks::leases(rows, pass.after, LOOK_MAX, |lease| {
            pass.looked_at += 1;
            if let Some(verdict) = self.judge(&pass, &lease) {
                words.push(Settlement { id: lease.id, token: lease.token, verdict });
            }
        })?;
        if after.is_some() {
            self.pass = Some(Pass { after, ..pass });
            return Ok(words);
        }
        self.rest_until = now + Duration(pass.looked_at / LOOKED_PER_MS);
        Ok(words)
    }

    /// Returns how to end a lease, or None if it stays.
    fn judge(&self, pass: &Pass, lease: &Lease) -> Option<Verdict> {
        let Lease { owner, token, .. } = *lease;
        let release = Verdict::Release { delay: Duration(0) };
        if owner == Owner::NONE {
            return None;
        }
        if let Some(Wanted { fate, before }) = pass.wanted.get(&owner) {
            if before.is_some_and(|before| token >= before) {
                return None;
            }
            return match fate {
                Fate::Lost => Some(Verdict::Lost),
                Fate::Left => Some(release),
                Fate::Back(held) => held.binary_search(&token).is_err().then_some(release),
            };
        }
        let is_known = self.here.contains_key(&owner)
            || self.away.contains_key(&owner)
            || self.wanted.contains_key(&owner);
        (pass.strangers.contains(lease.id.bucket()) && !is_known).then_some(Verdict::Lost)
    }
}
