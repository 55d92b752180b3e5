//! Decides whether ordinary turns run on the driver's thread or in the pool.
//!
//! A turn in the pool costs two switches between threads, and its shard cannot propose meanwhile. That pays only if the
//! driver is short of time, several shards have work, and the turn takes much longer than the switches.
//!
//! The driver has less to do once its turns are in the pool. So the load counts their time wherever they run, or the
//! decision would change with every window.
//!
//! Sources: ADR-0089.

use std::collections::BTreeMap;

use z4_types::ShardId;

/// How often the decision is revisited.
const WINDOW_NS: u64 = 100_000_000;
/// Turns move to the pool if the load is above the first percentage, and back if it is below the second. Requests
/// arrive in bursts, so shards wait for each other long before the driver is saturated.
const BUSY_PERCENT: u64 = 30;
const CALM_PERCENT: u64 = 20;
/// They also stay on the driver's thread if a single shard has more than this percentage of their time. Nothing could
/// run beside that shard's turns.
const SINGLE_SHARD_PERCENT: u64 = 80;
/// A shard whose average turn is shorter than this stays on the driver's thread.
const POOL_TURN_NS_MIN: u64 = 25_000;

/// How busy the driver is, and with which shards. Times are nanoseconds of [`z4_env::Clock::unmoved_ns`].
#[derive(Default)]
pub(super) struct DriverLoad {
    window_began_ns: u64,
    /// How long the driver has worked in this window, plus the time of the turns in the pool.
    work_ns: u64,
    turns: BTreeMap<ShardId, TurnTimes>,
    is_busy: bool,
    /// The shards whose turns go to the pool in this window, in ascending order.
    pooled: Vec<ShardId>,
}

#[derive(Default)]
struct TurnTimes {
    count: u64,
    total_ns: u64,
}

impl DriverLoad {
    /// Returns whether the turns of `shard` should run in the pool.
    pub(super) fn wants_pool(&self, shard: ShardId) -> bool {
        self.pooled.binary_search(&shard).is_ok()
    }

    /// Records a turn on the driver's thread. It doesn't add to the load, because [`DriverLoad::note_busy`] includes
    /// it.
    pub(super) fn note_turn(&mut self, shard: ShardId, took_ns: u64) {
        let times = self.turns.entry(shard).or_default();
        times.count += 1;
        times.total_ns += took_ns;
    }

    pub(super) fn note_pool_turn(&mut self, shard: ShardId, took_ns: u64) {
        self.work_ns += took_ns;
        self.note_turn(shard, took_ns);
    }

    /// Notes that the driver has worked for `busy_ns`, and begins the next window if it is time.
    pub(super) fn note_busy(&mut self, busy_ns: u64, now_ns: u64) {
        self.work_ns += busy_ns;
        let window_ns = now_ns - self.window_began_ns;
        if window_ns < WINDOW_NS {
            return;
        }

        let load_percent = std::mem::take(&mut self.work_ns) * 100 / window_ns;
        self.is_busy = load_percent > if self.is_busy { CALM_PERCENT } else { BUSY_PERCENT };
        self.window_began_ns = now_ns;

        let turns = std::mem::take(&mut self.turns);
        let totals_ns = turns.values().map(|times| times.total_ns);
        let busiest_ns = totals_ns.clone().max().unwrap_or(0);
        let is_spread = busiest_ns * 100 <= totals_ns.sum::<u64>() * SINGLE_SHARD_PERCENT;

        self.pooled.clear();
        if self.is_busy && is_spread {
            let worthwhile =
                turns.iter().filter(|(_, times)| times.total_ns >= times.count * POOL_TURN_NS_MIN);
            self.pooled.extend(worthwhile.map(|(shard, _)| *shard));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a window with 100 turns of each shard, of these lengths, and 10 ms of other work. Returns the shards that
    /// are in the pool afterwards.
    fn window(load: &mut DriverLoad, turns_us: &[u64]) -> Vec<u32> {
        let mut busy_ns = 10_000_000;
        for (shard, turn_us) in (1..).map(ShardId).zip(turns_us) {
            for _ in 0..100 {
                if load.wants_pool(shard) {
                    load.note_pool_turn(shard, turn_us * 1_000);
                } else {
                    load.note_turn(shard, turn_us * 1_000);
                    busy_ns += turn_us * 1_000;
                }
            }
        }
        load.note_busy(busy_ns, load.window_began_ns + WINDOW_NS);
        load.pooled.iter().map(|shard| shard.0).collect()
    }

    #[test]
    fn turns_move_to_the_pool_while_the_driver_would_be_busy() {
        let mut load = DriverLoad::default();
        assert_eq!(window(&mut load, &[100, 100]), [0; 0]);
        assert_eq!(window(&mut load, &[150, 100]), [1, 2]);
        assert_eq!(window(&mut load, &[150, 100]), [1, 2], "an idle driver does not take them back");
        assert_eq!(window(&mut load, &[60, 60]), [1, 2]);
        assert_eq!(window(&mut load, &[50, 50]), [0; 0]);
    }

    #[test]
    fn short_turns_and_those_of_a_single_busy_shard_stay() {
        assert_eq!(window(&mut DriverLoad::default(), &[300, 24, 300]), [1, 3]);
        assert_eq!(window(&mut DriverLoad::default(), &[800, 100]), [0; 0]);
    }
}
