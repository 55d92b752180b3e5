//! Ticks: which replicas get one, and which hibernate instead.
//!
//! A follower hibernates while its leader agrees that there is nothing to do. A leader needs the agreement of all other
//! members, except those on hosts that are down. It never hibernates without a majority, because then it must step
//! down.
//!
//! # Not here
//! - Why this is safe, and how hosts find out that they agree: `hibernation.rs`.

use z4_consensus::{HEARTBEAT_TICKS, Node};
use z4_types::ShardId;

use super::Driver;
use crate::frame_part::FramePart;
use crate::hibernation::{IdleClaim, PartnerStatus};
use crate::machine::StateMachine;

/// The clocks of hibernating shards are updated once in this many ticks. In between, the wall clock cannot be corrected
/// by so much that it seems to have been set.
const CLOCK_TICKS: u64 = 20;

impl<M: StateMachine> Driver<M> {
    /// Returns whether the replica of `shard` hibernates: it is idle, gets no ticks, and nothing has happened to it
    /// since the last one.
    #[must_use]
    pub fn is_hibernating(&self, shard: ShardId) -> bool {
        !self.hibernation.active().contains(&shard)
            && !self.dirty.contains(&shard)
            && self.replicas.contains_key(&shard)
    }

    /// Tells all state machines, also those that hibernate, that a test has moved the clock forward.
    pub fn clock_moved(&mut self, by: z4_types::DurationMs) {
        self.replicas
            .values_mut()
            .for_each(|local| local.machine.tell(move |machine| machine.clock_moved(by)));
        self.dirty.extend(self.replicas.keys());
    }

    /// Gives a tick to every replica that needs one, and sends the heartbeats that stand in for the others.
    pub(super) fn tick_replicas(&mut self) {
        self.ticks += 1;
        for shard in self.hibernation.tick() {
            let missed = self.hibernation.missed_ticks(shard);
            let hibernates = self.may_hibernate(shard);
            self.hibernation.set_hibernating(shard, hibernates);
            let Some(local) = self.replicas.get_mut(&shard).filter(|_| !hibernates) else { continue };
            if let Some(missed) = missed {
                local.consensus.resume(missed as usize);
            }
            local.tick(self.now, self.mono_ns);
            self.collected.records.extend(local.commit_record());
            self.dirty.insert(shard);
        }
        if self.ticks.is_multiple_of(HEARTBEAT_TICKS as u64) {
            for (host, heartbeat) in self.hibernation.heartbeats() {
                self.post.put_for_host(host, &FramePart::Heartbeat(heartbeat));
            }
        }
        if self.ticks.is_multiple_of(CLOCK_TICKS) {
            for local in self.replicas.values_mut() {
                local.clock.tick(local.machine.time(), self.now, self.mono_ns);
            }
        }
    }

    /// Updates the claims of a replica, and returns whether it can do without this tick.
    fn may_hibernate(&mut self, shard: ShardId) -> bool {
        let Some(local) = self.replicas.get(&shard).filter(|local| local.is_idle()) else {
            self.hibernation.withdraw(shard);
            return false;
        };
        let node = &local.consensus;
        let at = (node.term(), node.last());
        if !self.hibernation.count_idle(shard, at) {
            return false;
        }
        let mut ask = |partner, follower| match self.post.host_of(shard, partner) {
            Some(host) => self.hibernation.claim(host, IdleClaim::new(shard, follower, at)),
            None => PartnerStatus::Differs,
        };
        if node.is_leader() {
            followers_agree(node, |follower| ask(follower, follower))
        } else {
            ask(node.leader(), node.replica()) == PartnerStatus::Agrees
        }
    }
}

/// Asks all other members, and returns whether `leader` may hibernate. Its view of their progress does not change while
/// it hibernates, so that view must be true by now.
fn followers_agree(leader: &Node, mut ask: impl FnMut(u64) -> PartnerStatus) -> bool {
    let (mut settled, mut voters) = (true, 1);
    for peer in leader.progress().iter().filter(|peer| peer.replica != leader.replica()) {
        match ask(peer.replica) {
            PartnerStatus::Agrees if peer.recent_active && peer.matched == leader.last() => {
                voters += usize::from(!peer.learner);
            }
            PartnerStatus::Silent if !peer.recent_active => {}
            _ => settled = false,
        }
    }
    settled && 2 * voters > leader.membership().voters.len()
}
