//! Hibernation: replicas of idle shards get no ticks, and one heartbeat between two hosts stands in for all of theirs.
//!
//! # The problem
//! A Raft leader tells each follower five times a second that it is alive, and each follower answers. With a thousand
//! shards, that is twenty thousand messages per second in a cluster that does nothing.
//!
//! # The simplest solution, and why it is not enough
//! The leader could tell its followers to stop their election timers until its host falls silent. But a host can be
//! alive while its replica no longer leads: the host was restarted, or the replica was removed or has stepped down.
//! Each such case needs a message that wakes the followers. If that message is lost, the shard never has a leader
//! again.
//!
//! # Our solution
//! Hosts send no orders. They compare their state, again and again. A replica that has been idle for a second makes a
//! [`IdleClaim`] for each of its *partners*: "I am idle in this term, and everything up to this index is committed".
//! The partners of a leader are the other members, and the partner of a follower is its leader. A replica hibernates
//! only as long as its partners make the same claim.
//!
//! ```text
//! host A claims to B: {shard 7, shard 8}       7 hibernates on both hosts
//! host B claims to A: {shard 7}                8 gets ticks on both, so Raft brings B's replica up to date
//! ```
//! Every heartbeat between hosts has a digest of the sender's claims. The claims themselves are sent only while the
//! receiver does not have them. If the heartbeats stop, the claims no longer count, and the replicas get the ticks that
//! they have missed since the last one. So an election starts just as early as without hibernation.
//!
//! A hibernating replica still takes requests and messages at once. It only lacks ticks, and Raft is safe however ticks
//! are timed. So a mistake in this module can delay a shard, but cannot damage it.
//!
//! # Invariants
//! - `Link::own` has exactly the claims that are listed in `Idleness::claims`.
//! - If anything changes that a replica's hibernation depends on, its shard is in `active` at the next tick.
//!
//! # Not here
//! - When a replica is idle, and which partners it can do without: `driver/ticks.rs`.
//!
//! Sources: ADR-0023.

use std::collections::{BTreeMap, BTreeSet};

use z4_types::{HostId, Index, PlantedBug, ShardId, Term};

/// For how many ticks a replica must be idle before it says so. A shard with a write every second never changes its
/// claims.
const IDLE_TICKS: u32 = 10;
/// After this many ticks without a heartbeat, the claims of a host no longer count. That is two lost heartbeats, and
/// half of the shortest election timeout.
const SILENT_TICKS: u32 = 5;
/// How many claims a host makes to another one, so that they fit into an urgent frame. Further shards get ticks.
pub(crate) const CLAIMS_MAX: usize = 1 << 16;

/// The statement that a leader and one follower have nothing to tell each other. Both compute the same value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct IdleClaim {
    pub(crate) shard: ShardId,
    /// A hash of the shard, the follower, the term and the last index. The term implies the leader.
    pub(crate) hash: u64,
}

/// What a host regularly tells another one with which it shares idle shards.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Heartbeat {
    /// The digest of the sender's claims.
    pub(crate) digest: u64,
    /// The digest of the receiver's claims, as the sender knows them.
    pub(crate) known: u64,
    /// The sender's claims. Empty if the receiver has them already, or does not answer.
    pub(crate) claims: Vec<IdleClaim>,
}

/// What the host of a partner says about a claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PartnerStatus {
    Agrees,
    Differs,
    Silent,
}

/// Which replicas of a host hibernate, and why they may. See the documentation of the module.
#[derive(Debug, Default)]
pub(crate) struct Hibernation {
    /// The shards that the next tick must look at. All others hibernate.
    active: BTreeSet<ShardId>,
    idle: BTreeMap<ShardId, Idleness>,
    links: BTreeMap<HostId, Link>,
}

/// The state of a replica that was idle at its last tick.
#[derive(Debug, Default)]
struct Idleness {
    /// The term and the last index of the replica.
    at: (Term, Index),
    /// For how many ticks these have not changed.
    ticks: u32,
    claims: Vec<(HostId, IdleClaim)>,
    hibernates: bool,
}

/// The claims between this host and another one.
#[derive(Debug, Default)]
struct Link {
    own: Claims,
    theirs: Claims,
    /// The two digests in the last heartbeat of the other host.
    their_digest: u64,
    they_know: u64,
    /// Ticks since the last heartbeat of the other host, up to [`SILENT_TICKS`].
    silence: u32,
    /// Ticks between the last two heartbeats of the other host.
    gap: u32,
}

/// A set of claims. Invariant: `digest` is the exclusive or of their hashes.
#[derive(Debug, Default)]
struct Claims {
    all: BTreeSet<IdleClaim>,
    digest: u64,
}

impl IdleClaim {
    pub(crate) fn new(shard: ShardId, follower: u64, (term, last): (Term, Index)) -> Self {
        let mix = |hash: u64, number: u64| {
            let product = (hash ^ number).wrapping_mul(0x9E37_79B9_7F4A_7C15);
            product ^ (product >> 32)
        };
        Self {
            shard,
            hash: [last.0, term.0, follower, u64::from(shard.0), 0].into_iter().fold(u64::MAX, mix),
        }
    }
}

impl Hibernation {
    /// Notes that something has happened to a replica, so that the next tick looks at it.
    pub(crate) fn touch(&mut self, shard: ShardId) {
        self.active.insert(shard);
    }

    /// Returns the shards that get ticks, or to which something has happened since the last tick.
    pub(crate) fn active(&self) -> &BTreeSet<ShardId> {
        &self.active
    }

    /// Counts a tick. Returns the shards to look at. Each hibernates from now on, unless it is touched again.
    pub(crate) fn tick(&mut self) -> BTreeSet<ShardId> {
        for link in self.links.values_mut().filter(|link| !link.is_silent()) {
            link.silence += 1;
            if link.is_silent() && !PlantedBug::SleepsThroughSilence.is_on() {
                link.replace_theirs(Claims::default(), &mut self.active);
            }
        }
        std::mem::take(&mut self.active)
    }

    /// Counts a tick at which a replica is idle with this term and last index. Returns whether it has been so for long
    /// enough to make claims.
    pub(crate) fn count_idle(&mut self, shard: ShardId, at: (Term, Index)) -> bool {
        if self.idle.get(&shard).is_some_and(|idle| idle.at != at) {
            self.withdraw(shard);
        }
        let idle = self.idle.entry(shard).or_insert_with(|| Idleness { at, ..Idleness::default() });
        idle.ticks = idle.ticks.saturating_add(1);
        idle.ticks > IDLE_TICKS
    }

    /// Makes a claim of an idle replica to `host`, if it was not made before. Returns what that host says about it.
    pub(crate) fn claim(&mut self, host: &HostId, claim: IdleClaim) -> PartnerStatus {
        let idle = self.idle.get_mut(&claim.shard).expect("only idle replicas make claims");
        let link = self.links.entry(host.clone()).or_default();
        if !link.own.all.contains(&claim) {
            if link.own.all.len() >= CLAIMS_MAX {
                return PartnerStatus::Differs;
            }
            link.own.insert(claim);
            idle.claims.push((host.clone(), claim));
        }
        if link.theirs.all.contains(&claim) {
            PartnerStatus::Agrees
        } else if link.is_silent() {
            PartnerStatus::Silent
        } else {
            PartnerStatus::Differs
        }
    }

    /// Takes back the claims of a replica that is no longer idle, or was removed.
    pub(crate) fn withdraw(&mut self, shard: ShardId) {
        for (host, claim) in self.idle.remove(&shard).into_iter().flat_map(|idle| idle.claims) {
            self.links.get_mut(&host).expect("links are never removed").own.remove(claim);
        }
    }

    /// Notes whether a replica is left out of this tick.
    pub(crate) fn set_hibernating(&mut self, shard: ShardId, hibernates: bool) {
        if let Some(idle) = self.idle.get_mut(&shard) {
            idle.hibernates = hibernates;
        }
    }

    /// If a replica was left out of the last tick: returns how many ticks ago its partners certainly agreed with it,
    /// not counting the current tick.
    pub(crate) fn missed_ticks(&self, shard: ShardId) -> Option<u32> {
        let idle = self.idle.get(&shard).filter(|idle| idle.hibernates)?;
        let links = idle.claims.iter().map(|(host, _)| &self.links[host]);
        // The last heartbeat may be the one that no longer agreed. Then the one before it counts.
        Some(links.map(|link| link.gap.max(link.silence.saturating_sub(1))).max().unwrap_or(0))
    }

    /// Takes the heartbeat of another host.
    pub(crate) fn hear(&mut self, from: &HostId, heartbeat: Heartbeat) {
        let link = self.links.entry(from.clone()).or_default();
        if link.is_silent() {
            // Leaders that hibernate without this host must bring its replicas up to date.
            self.active.extend(link.own.all.iter().map(|claim| claim.shard));
        }
        link.gap = std::mem::take(&mut link.silence);
        (link.their_digest, link.they_know) = (heartbeat.digest, heartbeat.known);
        if heartbeat.digest != link.theirs.digest {
            // If the claims were left out, we know none now. Our next heartbeat says so, and then they are sent.
            link.replace_theirs(Claims::of(heartbeat.claims), &mut self.active);
        }
    }

    /// Returns the heartbeats to send. Hosts that share no idle shards send each other none.
    pub(crate) fn heartbeats(&self) -> impl Iterator<Item = (&HostId, Heartbeat)> {
        self.links.iter().filter_map(|(host, link)| Some((host, link.heartbeat()?)))
    }
}

impl Link {
    fn is_silent(&self) -> bool {
        self.silence >= SILENT_TICKS
    }

    /// Replaces the claims of the other host, and adds the shards for which that makes a difference to `active`.
    fn replace_theirs(&mut self, claims: Claims, active: &mut BTreeSet<ShardId>) {
        active.extend(self.theirs.all.difference(&claims.all).map(|claim| claim.shard));
        self.theirs = claims;
    }

    fn heartbeat(&self) -> Option<Heartbeat> {
        let lacks_claims = !self.is_silent() && self.they_know != self.own.digest;
        let awaits_answer = !self.is_silent() && self.their_digest != 0;
        (lacks_claims || awaits_answer || !self.own.all.is_empty()).then(|| Heartbeat {
            digest: self.own.digest,
            known: self.theirs.digest,
            claims: if lacks_claims { self.own.all.iter().copied().collect() } else { Vec::new() },
        })
    }
}

impl Claims {
    fn of(claims: Vec<IdleClaim>) -> Self {
        let all = BTreeSet::from_iter(claims);
        Self { digest: all.iter().fold(0, |digest, claim| digest ^ claim.hash), all }
    }

    fn insert(&mut self, claim: IdleClaim) {
        if self.all.insert(claim) {
            self.digest ^= claim.hash;
        }
    }

    fn remove(&mut self, claim: IdleClaim) {
        if self.all.remove(&claim) {
            self.digest ^= claim.hash;
        }
    }
}
