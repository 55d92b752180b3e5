//! Notices that a shard has stood still although it had a leader.
//!
//! Timers that have run out meanwhile say nothing about the clients, who could not be heard. So the state machine is
//! told before it acts on them. There are three signs of a stall:
//! - The leader gets its turn much later than it has asked for, because its disk was busy.
//! - Its entries are not applied, because its followers or its state machine hang. It still gets its turns then. But a
//!   client that waits for the answer to one renewal sends no other.
//! - The whole process has stood still until just before a deadline. The turn is on time, but the renewals are still in
//!   the sockets.
//!
//! If every write takes two seconds, every turn looks like a stall, and no lease would ever end. So after several in a
//! row we take that for the pace of this shard, and only long stalls count until it is quick again.
//!
//! Sources: ADR-0032, ADR-0046.

use std::collections::BTreeMap;

use z4_types::{Index, Millis, ShardId};

/// How long a shard must stand still for a stall. A busy host is some milliseconds late.
const STALL_NS: u64 = 1_000_000_000;
/// The same after [`IN_A_ROW_MAX`] stalls.
const LONG_STALL_NS: u64 = 5_000_000_000;
/// With this many stalls in a row, clients have had several commits for their renewals.
const IN_A_ROW_MAX: u32 = 8;
/// How long clients need after a stall. The next one is "in a row" if it begins sooner.
const RECOVERY_NS: u64 = 3_000_000_000;

/// Watches the leaders of a host. All times are nanoseconds of [`z4_env::Clock::unmoved_ns`].
#[derive(Debug, Default)]
pub(super) struct StallDetector {
    leaders: BTreeMap<ShardId, Watch>,
    /// When the driver will run again at the latest, if nothing stops it.
    next_pass_ns: Option<u64>,
}

#[derive(Debug, Default)]
struct Watch {
    /// When the leader wants its next turn.
    turn_ns: Option<u64>,
    applied: Index,
    /// Since when entries wait while `applied` has not moved.
    waiting_ns: Option<u64>,
    /// The longest standstill that has ended since the last turn.
    stood_ns: u64,
    /// When the last stall was seen, and what was applied then.
    last: Option<(u64, Index)>,
    in_a_row: u32,
}

impl StallDetector {
    /// Notes that the driver runs, which it does at least once in `tick_ns`.
    pub(super) fn pass(&mut self, now_ns: u64, tick_ns: u64) {
        let expected_ns = self.next_pass_ns.replace(now_ns.saturating_add(tick_ns));
        let stood_ns = expected_ns.map_or(0, |at| now_ns.saturating_sub(at));
        if stood_ns <= STALL_NS {
            return;
        }
        for watch in self.leaders.values_mut() {
            if watch.turn_ns.is_some_and(|at| at < now_ns + RECOVERY_NS) {
                watch.stood_ns = watch.stood_ns.max(stood_ns);
            }
        }
    }

    /// Notes how far the replica of `shard` has come, and the `last` entry of its log if it leads.
    pub(super) fn progress(&mut self, shard: ShardId, applied: Index, last: Option<Index>, now_ns: u64) {
        let Some(last) = last else {
            self.leaders.remove(&shard);
            return;
        };
        let watch = self.leaders.entry(shard).or_default();
        if std::mem::replace(&mut watch.applied, applied) != applied
            && let Some(since) = watch.waiting_ns.take()
        {
            watch.stood_ns = watch.stood_ns.max(now_ns.saturating_sub(since));
        }
        if applied < last {
            watch.waiting_ns.get_or_insert(now_ns);
        }
    }

    /// Notes that the leader of `shard` wants a turn at `deadline`, if any. `wall` and `now_ns` are the present.
    pub(super) fn expect(&mut self, shard: ShardId, deadline: Option<Millis>, wall: Millis, now_ns: u64) {
        let Some(watch) = self.leaders.get_mut(&shard) else { return };
        watch.turn_ns = deadline.map(|at| match at.since(wall).0 {
            // It may have been waiting for a while already.
            0 => watch.turn_ns.map_or(now_ns, |earlier| earlier.min(now_ns)),
            ms => now_ns.saturating_add(ms.saturating_mul(1_000_000)),
        });
    }

    /// Notes that the leader of `shard` gets its turn. Returns whether it has stalled since its last one, or still
    /// does.
    pub(super) fn has_stalled(&mut self, shard: ShardId, now_ns: u64) -> bool {
        let Some(watch) = self.leaders.get_mut(&shard) else { return false };
        let age = |since: Option<u64>| since.map_or(0, |at| now_ns.saturating_sub(at));
        let stood_ns =
            std::mem::take(&mut watch.stood_ns).max(age(watch.turn_ns.take())).max(age(watch.waiting_ns));
        if stood_ns <= STALL_NS {
            return false;
        }

        // One stall can be seen at many turns. It is another one only if something was applied in between.
        watch.in_a_row = match watch.last.replace((now_ns, watch.applied)) {
            Some((seen_ns, applied)) if now_ns < seen_ns + RECOVERY_NS + stood_ns => {
                watch.in_a_row.saturating_add((applied != watch.applied).into())
            }
            _ => 1,
        };
        watch.in_a_row <= IN_A_ROW_MAX || stood_ns > LONG_STALL_NS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHARD: ShardId = ShardId(1);
    const SECOND: u64 = 1_000_000_000;

    fn leading() -> StallDetector {
        let mut stalls = StallDetector::default();
        stalls.progress(SHARD, Index(1), Some(Index(1)), 0);
        stalls
    }

    #[test]
    fn a_turn_is_late_by_the_first_deadline_that_has_passed() {
        let mut stalls = leading();
        stalls.expect(SHARD, Some(Millis(5_000)), Millis(0), 0);
        assert!(!stalls.has_stalled(SHARD, 6 * SECOND));
        stalls.expect(SHARD, Some(Millis(7_000)), Millis(6_000), 6 * SECOND);
        stalls.expect(SHARD, Some(Millis(7_000)), Millis(9_000), 9 * SECOND);
        assert!(stalls.has_stalled(SHARD, 9 * SECOND));
        assert!(!stalls.has_stalled(SHARD, 99 * SECOND), "it has asked for nothing since");
    }

    #[test]
    fn a_leader_stalls_as_long_as_its_entry_is_not_applied() {
        let mut stalls = leading();
        stalls.progress(SHARD, Index(1), Some(Index(2)), 0);
        assert!((11..40).all(|tenths| stalls.has_stalled(SHARD, tenths * SECOND / 10)));
        stalls.progress(SHARD, Index(2), Some(Index(2)), 4 * SECOND);
        assert!(stalls.has_stalled(SHARD, 4 * SECOND), "the time for clients begins now");
        assert!(!stalls.has_stalled(SHARD, 4 * SECOND));
    }

    #[test]
    fn a_pause_of_the_process_counts_if_it_ends_just_before_a_deadline() {
        for (deadline, counts) in [(5_001, true), (60_000, false)] {
            let mut stalls = leading();
            stalls.pass(0, SECOND / 10);
            stalls.expect(SHARD, Some(Millis(deadline)), Millis(0), 0);
            stalls.pass(5 * SECOND, SECOND / 10);
            assert_eq!(stalls.has_stalled(SHARD, 5 * SECOND), counts);
        }
    }

    #[test]
    fn on_a_disk_that_stays_slow_only_long_stalls_count() {
        let mut stalls = leading();
        let commit = |number: &u64| {
            stalls.progress(SHARD, Index(*number), Some(Index(number + 1)), 2 * number * SECOND);
            stalls.has_stalled(SHARD, 2 * number * SECOND)
        };
        assert_eq!((1..=20).filter(commit).count(), IN_A_ROW_MAX as usize);
        assert!(stalls.has_stalled(SHARD, 48 * SECOND));
    }
}
