//! The attempts of one type over time: the last hour by minutes, and the last day by half hours.
//!
//! Attempts are counted in the present minute. When the next one begins, that is added to the past. Most counts are
//! small, so the past is kept encoded, in about an eighth of the memory.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use z4_types::{DurationMs, Millis};

use super::stats::AttemptStats;

/// How a timeline is divided into steps. They are numbered from 1970, so all hosts have the same.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TimelineResolution {
    /// An hour in minutes.
    Minutes,
    /// A day in half hours.
    HalfHours,
}

/// See the documentation of the module. A copy shares the past with its original.
#[derive(Debug, Clone, Default)]
pub struct AttemptTimeline {
    /// When the minute of `present` began.
    present_at: Millis,
    present: AttemptStats,
    past: Arc<PastSteps>,
}

#[derive(Debug, Clone, Default)]
struct PastSteps {
    /// For each resolution, the steps that have attempts.
    steps: [BTreeMap<u64, Box<[u8]>>; 2],
    /// All minutes, also those that are forgotten.
    total: AttemptStats,
}

impl TimelineResolution {
    /// Returns the length of a step.
    #[must_use]
    pub const fn step(self) -> DurationMs {
        match self {
            Self::Minutes => DurationMs::from_secs(60),
            Self::HalfHours => DurationMs::from_secs(1_800),
        }
    }

    /// Returns the steps that are kept at `now`.
    #[must_use]
    pub fn steps_until(self, now: Millis) -> RangeInclusive<u64> {
        let count = match self {
            Self::Minutes => 60,
            Self::HalfHours => 48,
        };
        let last = now.0 / self.step().0;
        last.saturating_sub(count - 1)..=last
    }
}

impl AttemptTimeline {
    /// Returns the steps with attempts in the hour or day until `now`. The same step can come twice.
    pub fn steps(
        &self,
        resolution: TimelineResolution,
        now: Millis,
    ) -> impl Iterator<Item = (u64, AttemptStats)> {
        let wanted = resolution.steps_until(now);
        let step = self.present_at.0 / resolution.step().0;
        let has_present = self.present.attempts() > 0 && wanted.contains(&step);
        let past =
            self.past.steps[resolution as usize].range(wanted).map(|(step, bytes)| (*step, decode(bytes)));
        past.chain(has_present.then(|| (step, self.present.clone())))
    }

    /// Returns where an attempt that ends at `now` is counted.
    #[inline]
    pub(super) fn at(&mut self, now: Millis) -> &mut AttemptStats {
        let minute = Millis(now.0 - now.0 % TimelineResolution::Minutes.step().0);
        if minute != self.present_at {
            self.begin(minute);
        }
        &mut self.present
    }

    /// Adds all attempts that were ever counted here to `total`.
    pub(super) fn add_total_to(&self, total: &mut AttemptStats) {
        total.add(&self.past.total);
        total.add(&self.present);
    }

    /// Takes over the day of a timeline that has had no attempt in the last hour.
    pub(super) fn inherit(&mut self, other: &Self, now: Millis) {
        for (step, stats) in other.steps(TimelineResolution::HalfHours, now) {
            Arc::make_mut(&mut self.past).add(TimelineResolution::HalfHours, step, &stats, now);
        }
    }

    #[cold]
    fn begin(&mut self, minute: Millis) {
        let ended_at = std::mem::replace(&mut self.present_at, minute);
        let ended = std::mem::take(&mut self.present);
        if ended.attempts() == 0 {
            return;
        }

        let past = Arc::make_mut(&mut self.past);
        past.total.add(&ended);
        for resolution in [TimelineResolution::Minutes, TimelineResolution::HalfHours] {
            past.add(resolution, ended_at.0 / resolution.step().0, &ended, minute);
        }
    }
}

impl PastSteps {
    fn add(&mut self, resolution: TimelineResolution, step: u64, stats: &AttemptStats, now: Millis) {
        let steps = &mut self.steps[resolution as usize];
        let mut sum = steps.get(&step).map(|bytes| decode(bytes)).unwrap_or_default();
        sum.add(stats);
        steps.insert(step, postcard::to_vec(&sum).expect("all lengths are known").into());

        // The next step stays too, because the clocks of two shards can differ a little.
        let kept = resolution.steps_until(now);
        steps.retain(|step, _| (*kept.start()..=kept.end() + 1).contains(step));
    }
}

fn decode(bytes: &[u8]) -> AttemptStats {
    postcard::from_bytes(bytes).expect("this process has encoded it")
}
