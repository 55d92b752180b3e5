//! Notices that a leader gets its turn much later than it has asked for, because the process or its disk has stood
//! still.
//!
//! Timers that have run out meanwhile say nothing about the clients, who could not be heard. So the state machine is
//! told before it acts on them.

use std::collections::BTreeMap;

use z4_types::{Millis, ShardId};

/// How late a turn must be to count as a stall. A busy host is some milliseconds late.
const STALL_NS: u64 = 1_000_000_000;

/// When each leader wants its next turn, in nanoseconds of [`z4_env::Clock::unmoved_ns`].
#[derive(Debug, Default)]
pub(super) struct Stalls(BTreeMap<ShardId, u64>);

impl Stalls {
    /// Notes that the leader of `shard` wants a turn at `deadline`, if any. `wall` and `now_ns` are the present.
    pub(super) fn expect(&mut self, shard: ShardId, deadline: Option<Millis>, wall: Millis, now_ns: u64) {
        match deadline.map(|at| at.since(wall).0) {
            None => drop(self.0.remove(&shard)),
            // It may have been waiting for a while already.
            Some(0) => drop(self.0.entry(shard).and_modify(|at| *at = now_ns.min(*at)).or_insert(now_ns)),
            Some(ms) => drop(self.0.insert(shard, now_ns.saturating_add(ms.saturating_mul(1_000_000)))),
        }
    }

    /// Notes that the leader of `shard` gets its turn. Returns whether that is much too late.
    pub(super) fn is_late(&mut self, shard: ShardId, now_ns: u64) -> bool {
        self.0.remove(&shard).is_some_and(|at| now_ns.saturating_sub(at) > STALL_NS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_turn_is_late_by_the_first_deadline_that_has_passed() {
        let (mut stalls, shard, second) = (Stalls::default(), ShardId(1), 1_000_000_000);
        stalls.expect(shard, Some(Millis(5_000)), Millis(0), 0);
        assert!(!stalls.is_late(shard, 6 * second));
        stalls.expect(shard, Some(Millis(7_000)), Millis(6_000), 6 * second);
        stalls.expect(shard, Some(Millis(7_000)), Millis(9_000), 9 * second);
        assert!(stalls.is_late(shard, 9 * second));
        assert!(!stalls.is_late(shard, 99 * second), "it has asked for nothing since");
    }
}
