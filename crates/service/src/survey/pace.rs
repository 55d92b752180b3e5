//! How often a host surveys its queues: as often as is useful, but with about a hundredth of a core at most.
//!
//! | a round takes | nobody looks | somebody looks |
//! |---|---|---|
//! | up to 2 ms | every 5 s | at each call, unless the last round was a moment ago |
//! | up to 10 ms | every 5 s | every second |
//! | longer | every 5 s, or less often | a hundred times as long apart as a round takes, at most 30 s |

use std::time::Duration;

use z4_types::Millis;

/// The time from one round to the next is this many times the time that a round takes.
const REST_FACTOR: u32 = 100;
/// A call can wait for a round that takes this long, and nobody will notice.
const CHEAP: Duration = Duration::from_millis(2);
/// A call for alerts waits even for such a round. Somebody who has just paused a queue expects `z4t status` to say so.
const AFFORDABLE: Duration = Duration::from_millis(100);
/// The shortest time between rounds that no call waits for.
const PERIOD_MIN: Duration = Duration::from_secs(1);
/// The longest time between rounds. The history would have a gap after a minute.
const PERIOD_MAX: Duration = Duration::from_secs(30);
/// For the history there is a round this often, twice in each step.
const BEAT_MS: u64 = 5_000;
/// These rounds begin so much before a multiple of the beat, so that each step is read shortly before its end.
const BEAT_EARLY_MS: u64 = 500;

/// What the last rounds have cost.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct SurveyPace {
    costs: [Duration; 2],
}

impl SurveyPace {
    /// Notes for how long a round has kept threads busy.
    pub(super) fn paid(&mut self, cost: Duration) {
        self.costs = [self.costs[1], cost];
    }

    /// One slow round says little. It may have read from the disk, or another thread may have taken its core.
    pub(super) fn cost(&self) -> Duration {
        self.costs[0].min(self.costs[1])
    }

    fn period(&self) -> Duration {
        (self.cost() * REST_FACTOR).clamp(PERIOD_MIN, PERIOD_MAX)
    }

    /// Returns how old a survey may be. If it is older, a call waits for a new one.
    pub(super) fn age_max(&self) -> Duration {
        if self.cost() <= CHEAP { self.cost() * REST_FACTOR } else { 2 * self.period() }
    }

    /// Returns how old a survey may be for a call that lists alerts.
    pub(super) fn age_max_for_alerts(&self) -> Duration {
        if self.cost() <= AFFORDABLE { Duration::ZERO } else { self.age_max() }
    }

    /// Returns whether it is time for a round, `since` the last one began. The clock showed `then`, and shows `now`.
    pub(super) fn is_due(&self, since: Duration, (then, now): (Millis, Millis), need: SurveyDemand) -> bool {
        let beat = |at: Millis| (at.0 + BEAT_EARLY_MS) / BEAT_MS;
        let is_eager = need.is_unsettled || (need.is_watched && self.cost() > CHEAP);
        let has_rested = since >= (self.cost() * REST_FACTOR).min(PERIOD_MAX);
        (is_eager && since >= self.period()) || (has_rested && beat(then) != beat(now))
    }
}

/// Why rounds should be more frequent than the history needs.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct SurveyDemand {
    /// A call has asked for a survey lately.
    pub(super) is_watched: bool,
    /// The last round could not use some replica, because it had no leader or was behind.
    pub(super) is_unsettled: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how many rounds there are in five minutes.
    fn rounds(cost_ms: u64, is_watched: bool) -> usize {
        let pace = SurveyPace { costs: [Duration::from_millis(cost_ms); 2] };
        let (need, mut last) = (SurveyDemand { is_watched, ..SurveyDemand::default() }, 0);
        let is_round = |now: &u64| {
            let is_due = pace.is_due(Duration::from_millis(now - last), (Millis(last), Millis(*now)), need);
            last = if is_due { *now } else { last };
            is_due
        };
        (1..=3_000).map(|tick| tick * 100).filter(is_round).count()
    }

    #[test]
    fn rounds_are_frequent_only_if_they_are_cheap_and_somebody_looks() {
        assert_eq!([1, 5, 20, 200, 5_000].map(|cost| rounds(cost, false)), [60, 60, 60, 15, 10]);
        assert_eq!([1, 5, 20, 200, 5_000].map(|cost| rounds(cost, true)), [60, 300, 150, 15, 10]);
    }

    #[test]
    fn one_slow_round_does_not_make_the_numbers_older() {
        let mut pace = SurveyPace::default();
        [1, 1, 400].into_iter().for_each(|cost| pace.paid(Duration::from_millis(cost)));
        assert_eq!(pace.age_max(), Duration::from_millis(100));
        pace.paid(Duration::from_millis(40));
        assert_eq!(pace.age_max(), Duration::from_secs(8));
    }
}
