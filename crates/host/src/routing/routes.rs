//! What a host has learned about the way to the replicas of shards: how far away each host is, which replicas have
//! failed lately, and who was named as the leader.
//!
//! Zones say little about distance, so we measure it. Hosts ask each other for the time every five seconds anyway, and
//! the round trip of that question is the distance. All of this is only a hint: a wrong one costs a second attempt.
//!
//! # Not here
//! - Making the attempts: `routing.rs`.

use std::collections::BTreeMap;
use std::time::Duration;

use z4_types::{HostId, ShardId};

/// For how long a replica that has failed is asked last, nanoseconds.
const AVOIDED_NS: u64 = 10_000_000_000;

/// The shortest time between two searches for the leader of a shard, nanoseconds.
const SEARCH_GAP_NS: u64 = 35_000_000;

/// See the documentation of the module.
#[derive(Debug, Default)]
pub(crate) struct Routes {
    /// The smoothed round trip to each host that answered when it was last asked.
    round_trips: BTreeMap<HostId, Duration>,
    /// The replicas that have failed, and until when they are asked last.
    avoided: BTreeMap<ShardId, BTreeMap<HostId, u64>>,
    /// The host that was last named as the leader of a shard.
    leaders: BTreeMap<ShardId, HostId>,
    /// When the replicas of a shard may be asked for its leader again.
    next_search: BTreeMap<ShardId, u64>,
}

impl Routes {
    /// Notes a round trip to `host`, or that it has not answered. One slow answer changes the order only a little.
    pub(crate) fn measured(&mut self, host: &HostId, took: Option<Duration>) {
        let before = self.round_trips.remove(host);
        if let Some(took) = took {
            self.round_trips.insert(host.clone(), (3 * before.unwrap_or(took) + took) / 4);
        }
    }

    /// Notes that the replica on `host` could not answer a read.
    pub(crate) fn avoid(&mut self, shard: ShardId, host: &HostId, now_ns: u64) {
        self.avoided.entry(shard).or_default().insert(host.clone(), now_ns + AVOIDED_NS);
    }

    /// Notes whom another host has named as the leader.
    pub(crate) fn set_leader(&mut self, shard: ShardId, host: HostId) {
        self.leaders.insert(shard, host);
    }

    /// Notes that `host` has not answered as the leader.
    pub(crate) fn doubt_leader(&mut self, shard: ShardId, host: &HostId) {
        if self.leader(shard) == Some(host) {
            self.leaders.remove(&shard);
        }
    }

    /// Returns whether it is time to ask the replicas again who leads. All calls that wait for a shard share one
    /// search.
    pub(crate) fn may_search(&mut self, shard: ShardId, now_ns: u64) -> bool {
        let next = self.next_search.entry(shard).or_default();
        let is_time = *next <= now_ns;
        if is_time {
            *next = now_ns + SEARCH_GAP_NS;
        }
        is_time
    }

    /// Returns the host that was last named as the leader.
    pub(crate) fn leader(&self, shard: ShardId) -> Option<&HostId> {
        self.leaders.get(&shard)
    }

    /// Returns the nearest healthy one of the `replicas`, or else the nearest. Each is given as its host and whether
    /// the registry has it as healthy.
    pub(crate) fn nearest<'h>(
        &self,
        own: &HostId,
        shard: ShardId,
        replicas: impl Iterator<Item = (&'h HostId, bool)>,
        now_ns: u64,
    ) -> Option<&'h HostId> {
        let avoided = self.avoided.get(&shard);
        let rank = |(host, is_healthy): &(&HostId, bool)| {
            let distance =
                if *host == own { Some(Duration::ZERO) } else { self.round_trips.get(host).copied() };
            let is_avoided = avoided.and_then(|hosts| hosts.get(host)).is_some_and(|until| now_ns < *until);
            (distance.is_none(), is_avoided, !is_healthy, distance)
        };
        replicas.min_by_key(rank).map(|(host, _)| host)
    }

    /// Forgets old failures, and all leaders for which a hint is no longer `needed`.
    pub(crate) fn forget_old(&mut self, needed: impl Fn(ShardId) -> bool, now_ns: u64) {
        self.leaders.retain(|shard, _| needed(*shard));
        self.next_search.retain(|_, next| now_ns < *next);
        self.avoided.retain(|_, hosts| hosts.values().any(|until| now_ns < *until));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nearest_healthy_replica_is_asked_first() {
        let [own, far, near] = ["own", "far", "near"].map(|name| HostId(name.into()));
        let (mut routes, shard, ms) = (Routes::default(), ShardId(5), |ms| Some(Duration::from_millis(ms)));
        routes.measured(&far, ms(30));
        routes.measured(&near, ms(2));
        let first = |routes: &Routes, replicas: &[(&HostId, bool)], now_ns| {
            routes.nearest(&own, shard, replicas.iter().copied(), now_ns).expect("there are replicas").clone()
        };
        let both = [(&far, true), (&near, true)];
        assert_eq!(first(&routes, &both, 0), near);
        assert_eq!(first(&routes, &[(&near, true), (&own, true)], 0), own);
        assert_eq!(first(&routes, &[(&far, true), (&own, false)], 0), far);
        routes.measured(&near, ms(60));
        assert_eq!(first(&routes, &both, 0), near, "one slow answer is not enough");
        routes.avoid(shard, &near, 0);
        assert_eq!(first(&routes, &both, 1), far);
        assert_eq!(first(&routes, &both, AVOIDED_NS), near, "it gets another chance");
        routes.measured(&near, None);
        assert_eq!(first(&routes, &both, AVOIDED_NS), far);
    }
}
