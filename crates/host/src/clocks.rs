//! Compares the wall clocks of the hosts, and warns if one is wrong.
//!
//! A host asks another one for the time, and its own clock measures how long the answer takes:
//! ```text
//! our clock     12:00:00.000 ── question ──┐                ┌── answer ──> 12:00:00.020
//! their clock                              └─ 12:00:05.010 ─┘
//! ```
//! We do not know when exactly they read their clock, so we assume the middle: 12:00:00.010 by our clock. So their
//! clock is 5.000 s ahead, give or take half of the round trip, which is 10 ms. NTP computes it in the same way
//! (RFC 5905 §8). Only the newest answer counts. So a clock that is set is noticed with the next answer.
//!
//! # When a clock is wrong
//! A clock counts as wrong if it is certainly more than [`OFF_MS`] away, and as right again if it is certainly
//! less than [`BACK_MS`] away. Because of the gap between the two, a clock close to the limit does not cause a
//! warning every time.
//!
//! # What happens then
//! All hosts use the time that most clocks show (`z4-multiraft`, `clock.rs`). Still, a host with a wrong clock
//! should not lead: if it lost its connections to the others, it would have only its own clock. So it hands over
//! its leaderships and gets no new ones (`controller.rs`).
//!
//! # Invariants
//! - Only an answer can change whether a clock counts as wrong.
//! - There is at most one warning per host in [`SAY_AGAIN_NS`]. After a warning, there is one message when the
//!   clock is right again.
//! # Not here
//! - Asking the other hosts: `cluster/clocks.rs`. Setting clocks: that is the job of NTP on each host.
//! # Caveats
//! - A host can be elected although its clock is wrong. It proposes nothing until it has compared clocks, but waits
//!   for that only some seconds.
//! - If there are only two clocks, nobody can tell which one is wrong. With more clocks, a host that differs from most
//!   others in the same direction knows that its own clock is the wrong one.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use z4_registry::Registry;
use z4_types::alerts::{Alert, Condition};
use z4_types::{HostId, Millis};

/// A wall clock that differs by more than this counts as wrong, in milliseconds. With NTP, clocks differ by a few
/// milliseconds only.
const OFF_MS: u64 = 1_000;
/// A clock that was wrong counts as right again when it differs by less than this, in milliseconds.
const BACK_MS: u64 = 500;
/// The time between two warnings about the same clock, nanoseconds.
const SAY_AGAIN_NS: u64 = 60_000_000_000;
/// How long another host's reply about its clock is used, nanoseconds. By then, several newer replies should have
/// come. If not, its clock counts as unknown.
const FRESH_NS: u64 = 30_000_000_000;
/// How many other clocks are needed to tell whose clock is wrong.
const WITNESSES_MIN: usize = 2;

/// The wall clock of another host, compared with ours.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PeerClock {
    /// How far the clock of the other host is ahead of ours, in milliseconds. Negative if it is behind.
    pub offset_ms: i64,
    /// By how many milliseconds `offset_ms` can be wrong, if nobody has set a clock since it was measured.
    pub uncertainty_ms: u64,
    /// How many milliseconds ago the clocks were compared.
    pub age_ms: u64,
    /// Whether the clocks differ by so much that this host warns about it.
    pub off: bool,
}

/// Another host's reply when asked for its clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ClockSample {
    /// The wall clock of the other host.
    pub(crate) theirs: Millis,
    /// Our wall clock when the reply arrived.
    pub(crate) ours: Millis,
    /// Our monotonic clock when the reply arrived, nanoseconds.
    pub(crate) at_ns: u64,
    /// The time from asking the other host until its reply arrived.
    pub(crate) took: Duration,
}

/// News about clocks that should be written to the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ClockWarning {
    /// The clock of a host is wrong, or still is.
    Off {
        /// The host whose clock is wrong.
        peer: HostId,
        /// How far the wrong clock is ahead of ours, in milliseconds. Negative if it is behind.
        offset_ms: i64,
        /// The warning for operators: which clock, how much, and what to do.
        text: String,
    },
    /// The clock of a host was wrong and is right again.
    Back {
        /// The host whose clock is right again.
        peer: HostId,
        /// How far the clock is ahead of ours now, in milliseconds. Negative if it is behind.
        offset_ms: i64,
    },
}

/// The wall clocks of all other hosts.
#[derive(Debug)]
pub(crate) struct PeerClocks {
    own: HostId,
    peers: BTreeMap<HostId, Watched>,
}

/// The clock of one other host.
#[derive(Debug, Default)]
struct Watched {
    offset_ms: i64,
    uncertainty_ms: u64,
    /// The wall clock of the other host minus our monotonic clock, nanoseconds. This does not change if somebody
    /// sets our wall clock.
    wall_ns: i128,
    /// Our monotonic clock when the other host's last reply arrived, nanoseconds.
    heard_ns: u64,
    off: bool,
    /// Our monotonic clock at the last warning about the other host's clock, nanoseconds.
    said_ns: Option<u64>,
    /// Whether there was a warning about the other host's clock since that clock was last right.
    warned: bool,
}

impl ClockSample {
    /// Returns how far the clock of the other host is ahead of ours, and by how much this can be wrong, both in
    /// milliseconds.
    fn offset(&self) -> (i64, u64) {
        let half_us = i128::try_from(self.took.as_micros() / 2).unwrap_or(i128::MAX);
        let middle_us = (i128::from(self.ours.0) * 1_000).saturating_sub(half_us);
        let offset_us = (i128::from(self.theirs.0) * 1_000).saturating_sub(middle_us);
        let offset_ms = offset_us.div_euclid(1_000).clamp(i128::from(i64::MIN), i128::from(i64::MAX)) as i64;
        // Two milliseconds more, because both clocks and the half of the round trip are rounded down.
        let uncertainty_ms = u64::try_from(half_us / 1_000).unwrap_or(u64::MAX).saturating_add(2);
        (offset_ms, uncertainty_ms)
    }
}

impl PeerClocks {
    /// Creates the list of other hosts' clocks for the host `own`. It is empty at first.
    pub(crate) fn new(own: HostId) -> Self {
        Self { own, peers: BTreeMap::new() }
    }

    /// Forgets the clocks of all hosts that are not in `hosts`.
    pub(crate) fn keep<T>(&mut self, hosts: &BTreeMap<HostId, T>) {
        self.peers.retain(|host, _| hosts.contains_key(host));
    }

    /// Takes one reply, without waiting for the end of its [round](Self::round).
    pub(crate) fn hear(&mut self, peer: &HostId, exchange: &ClockSample) {
        self.peers.entry(peer.clone()).or_default().take(exchange, exchange.at_ns);
    }

    /// Takes the replies of all hosts that were asked for their clocks at the same time. The last one came at
    /// `now_ns`. Returns what should be written to the log.
    pub(crate) fn round(
        &mut self,
        exchanges: impl IntoIterator<Item = (HostId, ClockSample)>,
        now_ns: u64,
    ) -> Vec<ClockWarning> {
        let heard: BTreeMap<HostId, ClockSample> = exchanges.into_iter().collect();
        for (peer, exchange) in &heard {
            self.peers.entry(peer.clone()).or_default().take(exchange, now_ns);
        }
        // This comes after all answers were taken, because only then it is clear whose clock is wrong.
        let mut news = Vec::new();
        for peer in heard.into_keys() {
            let text = self.warning(&peer, now_ns);
            let Some(watched) = self.peers.get_mut(&peer) else { continue };
            let offset_ms = watched.offset_ms;
            if let Some(text) = text
                && watched.said_ns.is_none_or(|said| now_ns.saturating_sub(said) >= SAY_AGAIN_NS)
            {
                (watched.said_ns, watched.warned) = (Some(now_ns), true);
                news.push(ClockWarning::Off { peer, offset_ms, text });
            } else if !watched.off && watched.warned {
                watched.warned = false;
                news.push(ClockWarning::Back { peer, offset_ms });
            }
        }
        news
    }

    /// Returns the clocks that are known at `now_ns`.
    pub(crate) fn known(&self, now_ns: u64) -> BTreeMap<HostId, PeerClock> {
        self.fresh(now_ns).map(|(peer, watched)| (peer.clone(), watched.seen(now_ns))).collect()
    }

    /// Returns the wall clocks that are known at `now_ns`, each minus our monotonic clock, in nanoseconds.
    pub(crate) fn walls(&self, now_ns: u64) -> Vec<i128> {
        self.fresh(now_ns).map(|(_, watched)| watched.wall_ns).collect()
    }

    /// Returns whether the clock of `host` differs from most others. False if there are too few clocks to tell.
    pub(crate) fn disagrees(&self, host: &HostId, now_ns: u64) -> bool {
        self.fresh(now_ns).count() >= WITNESSES_MIN && self.unfit(now_ns).contains(host)
    }

    /// Returns the hosts that should not lead because of their clocks. If our own clock is the wrong one, that is
    /// only this host.
    pub(crate) fn unfit(&self, now_ns: u64) -> BTreeSet<HostId> {
        if self.is_odd(now_ns) {
            return BTreeSet::from([self.own.clone()]);
        }
        self.fresh(now_ns).filter(|(_, watched)| watched.off).map(|(peer, _)| peer.clone()).collect()
    }

    /// Returns a warning for each clock that is wrong, with what to do.
    pub(crate) fn alerts(&self, now_ns: u64) -> Vec<Alert> {
        let is_odd = self.is_odd(now_ns);
        let alert = |peer: &HostId| {
            let suspect = if is_odd { &self.own } else { peer };
            Some(Condition::ClockWrong.alert(&suspect.0, self.warning(peer, now_ns)?))
        };
        self.peers.keys().filter_map(alert).collect()
    }

    #[cfg(test)]
    fn warnings(&self, now_ns: u64) -> Vec<String> {
        self.alerts(now_ns).into_iter().map(|alert| alert.text).collect()
    }

    fn fresh(&self, now_ns: u64) -> impl Iterator<Item = (&HostId, &Watched)> {
        self.peers.iter().filter(move |(_, watched)| watched.is_fresh(now_ns))
    }

    fn warning(&self, peer: &HostId, now_ns: u64) -> Option<String> {
        let watched = self.peers.get(peer).filter(|watched| watched.off && watched.is_fresh(now_ns))?;
        let Self { own, .. } = self;
        let seconds = watched.offset_ms.unsigned_abs() as f64 / 1e3;
        let way = if watched.offset_ms > 0 { "ahead of" } else { "behind" };
        let odd = if self.is_odd(now_ns) {
            format!("; most hosts differ from {own} in the same way, so check that host first")
        } else {
            String::new()
        };
        let meanwhile = if self.fresh(now_ns).count() >= WITNESSES_MIN {
            "Until the clocks agree, due times follow the clock of the majority of hosts"
        } else {
            "With only two clocks to compare, z4 cannot tell which is right"
        };
        Some(format!(
            "the wall clock of host {peer} is {seconds:.3} s {way} that of host {own}: check that NTP runs on both \
             (timedatectl, chronyc tracking){odd}. {meanwhile}"
        ))
    }

    /// Returns whether our own clock is the wrong one: most of the others differ from it in the same direction.
    fn is_odd(&self, now_ns: u64) -> bool {
        let (mut all, mut ahead, mut behind) = (0, 0, 0);
        for (_, watched) in self.fresh(now_ns) {
            all += 1;
            match watched.off {
                true if watched.offset_ms > 0 => ahead += 1,
                true => behind += 1,
                false => {}
            }
        }
        all >= WITNESSES_MIN && 2 * usize::max(ahead, behind) > all
    }
}

impl Watched {
    fn take(&mut self, exchange: &ClockSample, now_ns: u64) {
        (self.offset_ms, self.uncertainty_ms) = exchange.offset();
        // A slow exchange must not make tasks early. So we take our own time if theirs may be the same, and otherwise
        // the earliest that theirs can be.
        let wall = if self.offset_ms.unsigned_abs() <= self.uncertainty_ms {
            exchange.ours
        } else {
            exchange.theirs
        };
        self.wall_ns = i128::from(wall.0) * 1_000_000 - i128::from(exchange.at_ns);
        self.heard_ns = now_ns;
        let away = self.offset_ms.unsigned_abs();
        self.off = if self.off {
            away.saturating_add(self.uncertainty_ms) >= BACK_MS
        } else {
            away.saturating_sub(self.uncertainty_ms) > OFF_MS
        };
    }

    fn is_fresh(&self, now_ns: u64) -> bool {
        now_ns.saturating_sub(self.heard_ns) <= FRESH_NS
    }

    fn seen(&self, now_ns: u64) -> PeerClock {
        PeerClock {
            offset_ms: self.offset_ms,
            uncertainty_ms: self.uncertainty_ms,
            age_ms: now_ns.saturating_sub(self.heard_ns) / 1_000_000,
            off: self.off,
        }
    }
}

/// Returns whether the clock of `other` counts on the host `own`. The standby must not outvote the main region.
pub(crate) fn counts(registry: &Registry, own: &HostId, other: &HostId) -> bool {
    registry.is_standby(own) || !registry.is_standby(other)
}

/// Returns how many clocks count on the host `own`.
pub(crate) fn counted(registry: &Registry, own: &HostId) -> usize {
    registry.members().filter(|host| counts(registry, own, &host.id)).count()
}

#[cfg(test)]
mod tests;
