//! Outgoing messages: collects the parts for other replicas in frames for their hosts.
//!
//! All parts of a pass for the same host travel in one frame. So a thousand busy shards need no more frames than a
//! single one. Urgent parts get frames of their own.
//!
//! No commit waits for a host of the standby. So its entries are collected until the next tick: a frame for each push
//! would cost the leader as much as another voter does.
//!
//! # Invariants
//! - Parts of the same urgency keep their order.
//! - A part for a replica whose host is not known is dropped. The consensus engine repeats what matters.

use std::collections::{BTreeMap, BTreeSet};

use z4_env::Frame;
use z4_types::{HostId, ShardId};

use crate::frame_part::{FramePart, HealingMessage};

/// Messages for a host are collected in a frame until it has this many bytes. A single message can be larger.
const FRAME_BYTES: usize = 1 << 20;
/// A frame of urgent messages is complete when it has this many bytes. That is small, so that the next frame does
/// not have to wait.
const URGENT_FRAME_BYTES: usize = 64 << 10;
/// A frame for the standby does not wait for the tick once it has this many bytes. So waiting limits no throughput.
const STANDBY_FRAME_BYTES: usize = 64 << 10;

/// For how many replicas of a shard we remember on which host they run. No shard has nearly as many.
const ROUTES_MAX: usize = 1_024;

/// The outgoing messages of a driver. See the documentation of the module.
#[derive(Default)]
pub(crate) struct OutgoingMessages {
    /// The host of each replica, by shard and replica id, as a position in `hosts`.
    routes: BTreeMap<ShardId, BTreeMap<u64, usize>>,
    /// All hosts that were ever named, with their frames that are not complete yet: the normal one and the urgent
    /// one.
    hosts: Vec<(HostId, [Vec<u8>; 2])>,
    /// Complete frames, in order, with the position of the host.
    closed: Vec<(usize, Frame)>,
    /// The hosts of the standby.
    pub(crate) standby: BTreeSet<HostId>,
    /// Whether there has been a tick since frames were last taken.
    pub(crate) has_ticked: bool,
}

impl OutgoingMessages {
    /// Sets on which host each replica of a shard runs.
    pub(crate) fn set_routes(&mut self, shard: ShardId, routes: &BTreeMap<u64, HostId>) {
        let routes = routes.iter().map(|(replica, host)| (*replica, self.position(host))).collect();
        self.routes.insert(shard, routes);
    }

    fn position(&mut self, host: &HostId) -> usize {
        self.hosts.iter().position(|(known, _)| known == host).unwrap_or_else(|| {
            self.hosts.push((host.clone(), [Vec::new(), Vec::new()]));
            self.hosts.len() - 1
        })
    }

    /// Returns whether a message of `replica` may come from `host`. If the replica is not known yet, its first
    /// message decides on which host it is.
    pub(crate) fn stands_on(&mut self, shard: ShardId, replica: u64, host: &HostId) -> bool {
        let routes = self.routes.get(&shard);
        if let Some(at) = routes.and_then(|routes| routes.get(&replica)) {
            return self.hosts[*at].0 == *host;
        }
        if routes.is_some_and(|routes| routes.len() >= ROUTES_MAX) {
            return false;
        }
        let at = self.position(host);
        self.routes.entry(shard).or_default().insert(replica, at);
        true
    }

    pub(crate) fn forget(&mut self, shard: ShardId) {
        self.routes.remove(&shard);
    }

    /// Returns the replicas of `shard` on `host`.
    pub(crate) fn replicas_on(&self, shard: ShardId, host: &HostId) -> impl Iterator<Item = u64> + '_ {
        let at = self.hosts.iter().position(|(known, _)| known == host);
        let routes = self.routes.get(&shard).into_iter().flatten();
        routes.filter(move |(_, on)| Some(**on) == at).map(|(replica, _)| *replica)
    }

    /// Returns the host of a replica, if it is known.
    pub(crate) fn host_of(&self, shard: ShardId, replica: u64) -> Option<&HostId> {
        Some(&self.hosts[*self.routes.get(&shard)?.get(&replica)?].0)
    }

    /// Adds a part that is for `host` itself, and not for one of its replicas.
    pub(crate) fn put_for_host(&mut self, host: &HostId, part: &FramePart) {
        let host = self.position(host);
        self.append(host, ShardId(0), part, part.is_urgent());
    }

    /// Adds a part to the frame for the host of its replica.
    pub(crate) fn put(&mut self, shard: ShardId, part: &FramePart) {
        self.put_as(shard, part, part.is_urgent());
    }

    /// Returns the replicas of `shard` whose hosts are known.
    pub(crate) fn replicas(&self, shard: ShardId) -> impl Iterator<Item = u64> {
        self.routes.get(&shard).into_iter().flat_map(|routes| routes.keys().copied())
    }

    /// Adds a part to the urgent frame or the other one, so that it arrives before the next part there.
    pub(crate) fn put_as(&mut self, shard: ShardId, part: &FramePart, urgent: bool) {
        let Some(&host) = self.routes.get(&shard).and_then(|routes| routes.get(&part.to())) else {
            return;
        };
        self.append(host, shard, part, urgent);
    }

    fn append(&mut self, host: usize, shard: ShardId, part: &FramePart, urgent: bool) {
        let frame = &mut self.hosts[host].1[usize::from(urgent)];
        part.encode(shard, frame);
        let enough = if urgent { URGENT_FRAME_BYTES } else { FRAME_BYTES };

        // Release 0.2.0 does not know this message, and drops whatever follows it in the frame.
        let must_be_last = matches!(part, FramePart::Healing { what: HealingMessage::Failed(_), .. });
        if frame.len() >= enough || must_be_last {
            let body = std::mem::take(frame);
            self.closed.push((host, Frame { urgent, body }));
        }
    }

    /// Returns the frames that are waiting to be sent, each with its host.
    pub(crate) fn take(&mut self) -> Vec<(HostId, Frame)> {
        let has_ticked = std::mem::take(&mut self.has_ticked);
        for (at, (host, open)) in self.hosts.iter_mut().enumerate() {
            let bulk_waits =
                !has_ticked && open[0].len() < STANDBY_FRAME_BYTES && self.standby.contains(host);
            for (urgent, frame) in [(true, 1), (false, 0)] {
                if !open[frame].is_empty() && (urgent || !bulk_waits) {
                    self.closed.push((at, Frame { urgent, body: std::mem::take(&mut open[frame]) }));
                }
            }
        }
        let closed = std::mem::take(&mut self.closed);
        closed.into_iter().map(|(host, frame)| (self.hosts[host].0.clone(), frame)).collect()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use z4_types::Index;

    use super::*;
    use crate::frame_part::FrameParts;

    fn host(name: &str) -> HostId {
        HostId(name.into())
    }

    #[test]
    fn parts_of_many_shards_share_a_frame_for_each_host_and_lane_and_keep_their_order() {
        let mut post = OutgoingMessages::default();
        for shard in 0..3 {
            let routes = [(10 + u64::from(shard), host("a")), (20 + u64::from(shard), host("b"))];
            post.set_routes(ShardId(shard), &routes.into_iter().collect());
        }
        let digest = |to, index| FramePart::Digest { to, index: Index(index), digest: 0 };
        for shard in 0..3_u32 {
            post.put(ShardId(shard), &digest(10 + u64::from(shard), 1));
            post.put(ShardId(shard), &digest(20 + u64::from(shard), 2));
            post.put(ShardId(shard), &FramePart::Chunk { to: 10 + u64::from(shard), bytes: Bytes::new() });
            post.put(ShardId(shard), &digest(99, 3));
        }
        // The parts for replica 99 were dropped, because its host is not known.
        let frames = post.take();
        let seen: Vec<(&str, bool)> = frames.iter().map(|(to, frame)| (&*to.0, frame.urgent)).collect();
        assert_eq!(seen, [("a", true), ("a", false), ("b", true)]);
        for (_, frame) in frames {
            let shards: Vec<u32> = FrameParts::new(frame.body.into())
                .expect("ours")
                .map(|part| part.expect("whole").0.0)
                .collect();
            assert_eq!(shards, [0, 1, 2]);
        }
        assert!(post.take().is_empty());
        assert_eq!(post.replicas_on(ShardId(1), &host("b")).collect::<Vec<_>>(), [21]);
    }

    #[test]
    fn small_parts_for_the_standby_wait_for_the_tick() {
        let mut post = OutgoingMessages { standby: [host("far")].into(), ..OutgoingMessages::default() };
        post.set_routes(ShardId(1), &[(1, host("far"))].into());
        let chunk = |bytes| FramePart::Chunk { to: 1, bytes: vec![0; bytes].into() };

        post.put(ShardId(1), &chunk(100));
        assert!(post.take().is_empty());
        post.has_ticked = true;
        assert_eq!(post.take().len(), 1);

        post.put(ShardId(1), &chunk(STANDBY_FRAME_BYTES));
        assert_eq!(post.take().len(), 1);
    }

    #[test]
    fn a_replica_writes_from_the_host_it_stands_on_and_a_flood_of_new_ones_is_bounded() {
        let mut post = OutgoingMessages::default();
        post.set_routes(ShardId(1), &[(1, host("a")), (2, host("b"))].into_iter().collect());
        assert!(post.stands_on(ShardId(1), 1, &host("a")) && !post.stands_on(ShardId(1), 1, &host("b")));
        assert!(post.stands_on(ShardId(1), 3, &host("c")), "placed since");
        assert!(!post.stands_on(ShardId(1), 3, &host("a")), "replicas never move");
        let taken = (10..10 + 2 * ROUTES_MAX as u64).filter(|id| post.stands_on(ShardId(1), *id, &host("a")));
        assert_eq!(taken.count(), ROUTES_MAX - 3);
    }

    #[test]
    fn a_full_frame_is_closed_and_the_next_part_begins_another() {
        let mut post = OutgoingMessages::default();
        post.set_routes(ShardId(1), &[(1, host("a"))].into_iter().collect());
        for _ in 0..5 {
            post.put(ShardId(1), &FramePart::Chunk { to: 1, bytes: vec![0; FRAME_BYTES / 2].into() });
        }
        let sizes: Vec<usize> =
            post.take().iter().map(|(_, frame)| frame.body.len() / (FRAME_BYTES / 2)).collect();
        assert_eq!(sizes, [2, 2, 1]);
    }
}
