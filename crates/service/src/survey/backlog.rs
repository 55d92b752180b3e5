//! Tells a backlog that needs somebody from one that will go away by itself.
//!
//! The age of the oldest task cannot do that: it grows during a bulk load that is draining well, just as it does when
//! all workers hang. So each survey notes whether tasks were delivered, whether a limit held them back, and whether
//! fewer are due than a few minutes ago.
//!
//! This is part of a shard's history. So every replica has it, and one that restarts gets it from the others.

use serde::{Deserialize, Serialize};
use z4_tasks::{QueueSample, longest_expected_run};
use z4_types::{DurationMs, Millis};

/// The due tasks are compared over this long. Over a shorter time, chance would decide.
const WINDOW: DurationMs = DurationMs::from_secs(5 * 60);
/// A backlog is growing if it has not shrunk in three windows.
const GROWING_AFTER: DurationMs = DurationMs(3 * WINDOW.0);
/// Bursts make a backlog rise and fall. It is growing if this many bursts in a row have each begun with more tasks
/// left.
const RISING_BURSTS_MIN: u32 = 3;

/// What the backlog of a late queue does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum BacklogTrend {
    /// It is too recent to judge.
    New,
    /// A rate or concurrency limit holds it back.
    Throttled,
    /// Consumers are catching up.
    Shrinking,
    /// Consumers take tasks, but are not catching up.
    Growing,
    /// Nothing is being delivered.
    Stalled,
}

/// What one survey has seen of a queue.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct BacklogSample {
    pub(super) due: u64,
    pub(super) leased: u64,
    pub(super) deliveries: u64,
    /// Whether a pause or a limit holds back the late tasks.
    pub(super) is_held: bool,
    pub(super) is_paused: bool,
    pub(super) longest_success: Option<DurationMs>,
}

/// See the documentation of the module. A time of 0 means never.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct BacklogWatch {
    longest_success: Option<DurationMs>,
    deliveries: u64,
    delivered_at: Millis,
    held_at: Millis,
    shrank_at: Millis,
    /// Since when the backlog has been seen outside of a pause.
    began_at: Millis,
    /// When the present window began, and how many tasks were due then.
    window_start: Millis,
    window_due: u64,
    bursts: BurstWatch,
}

/// Follows the low points of a backlog that rises and falls.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
struct BurstWatch {
    was_falling: bool,
    /// How many tasks were left when the last burst began, when that was, and how long after the one before.
    low: u64,
    began_at: Millis,
    interval: DurationMs,
    /// How many bursts in a row have begun with more tasks than the one before.
    rising: u32,
}

impl From<&QueueSample> for BacklogSample {
    fn from(queue: &QueueSample) -> Self {
        Self {
            due: queue.due.due,
            leased: queue.stats.leased,
            deliveries: queue.stats.deliveries,
            is_held: queue.is_held || queue.are_late_groups_held,
            is_paused: queue.is_paused,
            longest_success: queue.longest_success,
        }
    }
}

impl BacklogWatch {
    pub(super) fn observe(&mut self, sample: BacklogSample, now: Millis) {
        let clock_was_set_back = now < self.window_start;
        if clock_was_set_back {
            *self = Self::default();
        }

        if std::mem::replace(&mut self.deliveries, sample.deliveries) != sample.deliveries || sample.is_paused
        {
            self.delivered_at = now;
        }
        self.longest_success = sample.longest_success.or(self.longest_success);
        if sample.is_held {
            self.held_at = now;
        }

        let is_beginning = self.window_due == 0 || sample.is_paused;
        if is_beginning {
            self.began_at = now;
            self.bursts = BurstWatch::default();
        }
        if is_beginning || now.since(self.window_start) >= WINDOW {
            if sample.due < self.window_due {
                self.shrank_at = now;
            }
            self.bursts.observe(self.window_due, sample.due, now);
            self.window_start = now;
            self.window_due = sample.due;
        }
    }

    /// Returns the trend of a backlog. `oldest_due` is when its oldest task became due.
    pub(super) fn trend(&self, sample: BacklogSample, oldest_due: Millis, now: Millis) -> BacklogTrend {
        // Workers that are busy with long tasks show no progress until these end.
        let is_working = sample.leased > 0;
        let busy_for = if is_working { longest_expected_run(self.longest_success) } else { DurationMs(0) };
        // A limit lets a task through now and then, so not every survey finds the queue held.
        let is_throttled = now.since(self.held_at) < WINDOW;

        // Hanging workers fill a concurrency limit too.
        let is_idle = now.since(self.delivered_at.max(oldest_due)) >= busy_for.max(WINDOW);
        if is_idle && (is_working || !is_throttled) {
            return BacklogTrend::Stalled;
        }

        let growing_after = busy_for.max(GROWING_AFTER);
        if is_throttled {
            BacklogTrend::Throttled
        } else if self.bursts.is_growing(now) {
            BacklogTrend::Growing
        } else if self.shrank_at > self.began_at && now.since(self.shrank_at) < growing_after {
            BacklogTrend::Shrinking
        } else if now.since(self.began_at.max(oldest_due)) < growing_after {
            BacklogTrend::New
        } else {
            BacklogTrend::Growing
        }
    }
}

impl BurstWatch {
    /// Notes how many tasks were due at the beginning and at the end of a window.
    fn observe(&mut self, before: u64, after: u64, now: Millis) {
        if after > before && self.was_falling {
            self.rising = if before > self.low { self.rising + 1 } else { 0 };
            self.low = before;
            self.interval = now.since(std::mem::replace(&mut self.began_at, now));
        }
        if after < self.low {
            self.rising = 0;
        }
        if after != before {
            self.was_falling = after < before;
        }
    }

    /// If the next burst is long overdue, the backlog is simply draining.
    fn is_growing(&self, now: Millis) -> bool {
        self.rising >= RISING_BURSTS_MIN && now.since(self.began_at).0 <= self.interval.0.saturating_mul(2)
    }
}

#[cfg(test)]
mod tests {
    use super::BacklogTrend::{Growing, New, Shrinking, Stalled, Throttled};
    use super::*;

    /// Watches a backlog for three hours, and returns each new trend with its minute.
    fn trends(
        longest_success_minutes: u64,
        sample: impl Fn(u64) -> BacklogSample,
    ) -> Vec<(u64, BacklogTrend)> {
        let (start, mut watch) = (Millis(1 << 40), BacklogWatch::default());
        let longest_success = Some(DurationMs::from_secs(longest_success_minutes * 60));
        let mut trends = Vec::from_iter((0..180).map(|minute| {
            let now = start + DurationMs::from_secs(minute * 60);
            let sample = BacklogSample { longest_success, ..sample(minute) };
            watch.observe(sample, now);
            (minute, watch.trend(sample, start, now))
        }));
        trends.dedup_by_key(|(_, trend)| *trend);
        trends
    }

    fn working(due: u64, deliveries: u64) -> BacklogSample {
        BacklogSample { due, deliveries, leased: 1, ..BacklogSample::default() }
    }

    #[test]
    fn healthy_backlogs_never_count_as_growing_or_stalled() {
        assert_eq!(trends(1, |minute| working(1_000 - minute, minute)), [(0, New), (5, Shrinking)]);
        assert_eq!(trends(40, |minute| working(20 - minute / 40, minute / 40)), [(0, New), (40, Shrinking)]);

        let second_load = |minute| working(1_000 - minute + if minute >= 62 { 5_000 } else { 0 }, minute);
        assert_eq!(trends(1, second_load), [(0, New), (5, Shrinking)]);

        let at_limit = |minute| BacklogSample { is_held: minute % 3 == 0, ..working(100 + minute, minute) };
        assert_eq!(trends(1, at_limit), [(0, Throttled)]);
        let one_a_day = |_| BacklogSample { is_held: true, leased: 0, ..working(100, 1) };
        assert_eq!(trends(1, one_a_day), [(0, Throttled)]);
    }

    #[test]
    fn workers_that_fall_behind_or_stop_are_noticed() {
        assert_eq!(trends(1, |minute| working(100 + minute, minute)), [(0, New), (15, Growing)]);
        let bursts_for_two_hours =
            |minute: u64| working(1_000 * (1 + minute.min(120) / 15) - 4 * minute, minute);
        assert_eq!(
            trends(1, bursts_for_two_hours),
            [(0, New), (5, Shrinking), (45, Growing), (151, Shrinking)]
        );

        let stops = |minute: u64| working(1_000 - minute.min(30), minute.min(30));
        assert_eq!(trends(1, stops), [(0, New), (5, Shrinking), (35, Stalled)]);
        let hangs_at_limit = |_| BacklogSample { is_held: true, ..working(100, 1) };
        assert_eq!(trends(4, hangs_at_limit), [(0, Throttled), (12, Stalled)]);
    }
}
