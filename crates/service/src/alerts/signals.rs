//! Alerts that follow from how this host's counters grow: refusals, damage, and saturated threads.
//! `sampler.rs` reads the counters.

use std::collections::VecDeque;
use std::time::Duration;

use z4_host::PoolKind;
use z4_types::alerts::{Alert, Condition};
use z4_types::{DurationMs, HostId, Millis};

/// Refusals are reported until there have been none for this long.
const REFUSALS_SHOWN_FOR: DurationMs = DurationMs::from_secs(60);
/// Refusals for a shorter time are ordinary backpressure, after which clients retry.
const REFUSING_MIN: DurationMs = DurationMs::from_secs(10);
/// Damage is usually repaired at once, but somebody should still hear about the disk.
const DAMAGE_SHOWN_FOR: DurationMs = DurationMs::from_secs(3_600);
/// A thread is saturated if it works for more than this share of the time.
const SATURATED: f64 = 0.9;
/// The load of threads is averaged over this many samples, which cover half a minute.
const LOAD_SAMPLES: usize = 15;
/// The time of a sync is counted when the sync ends. A sample can therefore show more work than fits into it, but one
/// that shows far more is the end of a hang, which has its own alert.
const LOG_LOAD_MAX: f64 = 2.0;

/// What the latest samples have shown.
#[derive(Debug, Default)]
pub(crate) struct HostSignals {
    /// In the order of [`PoolKind::ALL`].
    pools: Vec<GrowingCounter>,
    /// How much of the webhook pool was in use at its last refusal.
    webhook_pool_full_at: usize,
    refused_tasks: GrowingCounter,
    damage: GrowingCounter,
    /// The rates of the latest [`LOAD_SAMPLES`] samples, oldest first.
    loads: VecDeque<ThreadLoad>,
}

/// One reading of the host's counters.
pub(super) struct CounterSample {
    /// In the order of [`PoolKind::ALL`].
    pub(super) pool_refusals: Vec<u64>,
    pub(super) webhook_pool_used: usize,
    pub(super) refused_tasks: u64,
    pub(super) damage_found: u64,
}

/// Remembers when a counter has grown.
#[derive(Debug, Clone, Copy, Default)]
struct GrowingCounter {
    count: u64,
    /// When the present series of increases began, and the time of the last one.
    series: Option<(Millis, Millis)>,
}

/// The totals of the threads that all shards share, or their increase per second.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct ThreadLoad {
    pub(super) driver_seconds: f64,
    pub(super) log_seconds: f64,
    pub(super) compaction_seconds: f64,
    pub(super) stalled_seconds: f64,
    pub(super) syncs: f64,
}

impl HostSignals {
    pub(super) fn sample(&mut self, sample: &CounterSample, now: Millis) {
        self.pools.resize_with(sample.pool_refusals.len(), GrowingCounter::default);
        self.sample_webhook_pool(
            sample.pool_refusals[PoolKind::Webhooks as usize],
            sample.webhook_pool_used,
            now,
        );
        for (pool, count) in self.pools.iter_mut().zip(&sample.pool_refusals) {
            pool.sample(*count, REFUSALS_SHOWN_FOR, now);
        }
        self.refused_tasks.sample(sample.refused_tasks, REFUSALS_SHOWN_FOR, now);
        self.damage.sample(sample.damage_found, DAMAGE_SHOWN_FOR, now);
    }

    /// A webhook that finds no room is not tried again until a request ends, which can take half an hour. So the pool
    /// counts as refusing for as long as it stays that full.
    fn sample_webhook_pool(&mut self, refusals: u64, used: usize, now: Millis) {
        let pool = &mut self.pools[PoolKind::Webhooks as usize];
        if refusals > pool.count {
            self.webhook_pool_full_at = used;
        } else if used < self.webhook_pool_full_at {
            self.webhook_pool_full_at = 0;
        }
        if self.webhook_pool_full_at > 0 {
            pool.grew(REFUSALS_SHOWN_FOR, now);
        }
    }

    pub(super) fn sample_load(&mut self, rates: ThreadLoad) {
        self.loads.push_back(ThreadLoad { log_seconds: rates.log_seconds.min(LOG_LOAD_MAX), ..rates });
        if self.loads.len() > LOAD_SAMPLES {
            self.loads.pop_front();
        }
    }

    fn saturated_thread(&self) -> Option<&'static str> {
        if self.loads.len() < LOAD_SAMPLES {
            return None;
        }
        ThreadLoad::from_fn(|field| self.loads.iter().map(field).sum::<f64>() / LOAD_SAMPLES as f64)
            .saturated_thread()
    }

    pub(super) fn alerts(&self, host: &HostId, now: Millis) -> Vec<Alert> {
        let mut alerts = Vec::new();
        for (kind, pool) in PoolKind::ALL.iter().zip(&self.pools) {
            let Some(lasted) = pool.lasted(REFUSALS_SHOWN_FOR, now) else { continue };
            if lasted >= REFUSING_MIN {
                let text = format!(
                    "host {host} is rejecting work because its pool {} is full; raise Z4_MEMORY, or add hosts",
                    kind.name()
                );
                alerts.push(Condition::PoolFull.alert(&host.0, text));
            }
        }

        if self.refused_tasks.lasted(REFUSALS_SHOWN_FOR, now).is_some_and(|lasted| lasted >= REFUSING_MIN) {
            let text = "new tasks are being rejected, because queues have reached their task or group limits";
            alerts.push(Condition::TasksRefused.alert("", text));
        }
        if self.damage.lasted(DAMAGE_SHOWN_FOR, now).is_some() {
            let text = format!(
                "host {host} has found damaged data within the last hour; if this recurs, replace its disk"
            );
            alerts.push(Condition::DamageFound.alert(&host.0, text));
        }
        if let Some(thread) = self.saturated_thread() {
            let text =
                format!("the {thread} thread of host {host} is saturated, and all its shards wait for it");
            alerts.push(Condition::HostBusy.alert(&host.0, text));
        }
        alerts
    }
}

impl GrowingCounter {
    fn sample(&mut self, count: u64, gap_max: DurationMs, now: Millis) {
        if std::mem::replace(&mut self.count, count) < count {
            self.grew(gap_max, now);
        }
    }

    fn grew(&mut self, gap_max: DurationMs, now: Millis) {
        let continued = self.series.filter(|_| self.lasted(gap_max, now).is_some());
        self.series = Some((continued.map_or(now, |(began, _)| began), now));
    }

    /// Returns for how long the counter has kept growing, unless that ended more than `gap_max` ago.
    fn lasted(&self, gap_max: DurationMs, now: Millis) -> Option<DurationMs> {
        let (began, last) = self.series?;
        (now.0.abs_diff(last.0) < gap_max.0).then(|| last.since(began))
    }
}

impl ThreadLoad {
    pub(super) fn rates(self, before: Self, elapsed: Duration) -> Self {
        Self::from_fn(|field| (field(&self) - field(&before)) / elapsed.as_secs_f64())
    }

    /// Computes each field by calling `compute` with that field's getter.
    fn from_fn(compute: impl Fn(fn(&Self) -> f64) -> f64) -> Self {
        Self {
            driver_seconds: compute(|load| load.driver_seconds),
            log_seconds: compute(|load| load.log_seconds),
            compaction_seconds: compute(|load| load.compaction_seconds),
            stalled_seconds: compute(|load| load.stalled_seconds),
            syncs: compute(|load| load.syncs),
        }
    }

    /// The log is always at work under steady load, and the compaction takes its time while it can. So these two count
    /// only when writes wait for them.
    fn saturated_thread(self) -> Option<&'static str> {
        let are_syncs_slow = self.syncs < 100.0;
        let are_writes_stalled = self.stalled_seconds > 0.05;
        if self.driver_seconds > SATURATED {
            Some("driver")
        } else if self.log_seconds > SATURATED && are_syncs_slow {
            Some("log")
        } else {
            (self.compaction_seconds > SATURATED && are_writes_stalled).then_some("compaction")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_log_or_compaction_counts_only_if_writes_wait_for_it() {
        let idle = ThreadLoad { syncs: 2_000.0, ..ThreadLoad::default() };
        for (load, expected) in [
            (ThreadLoad { driver_seconds: 0.8, ..idle }, None),
            (ThreadLoad { driver_seconds: 0.95, ..idle }, Some("driver")),
            (ThreadLoad { log_seconds: 1.0, ..idle }, None),
            (ThreadLoad { log_seconds: 1.0, syncs: 25.0, ..idle }, Some("log")),
            (ThreadLoad { compaction_seconds: 1.0, ..idle }, None),
            (ThreadLoad { compaction_seconds: 1.0, stalled_seconds: 0.2, ..idle }, Some("compaction")),
        ] {
            assert_eq!(load.saturated_thread(), expected, "{load:?}");
        }
    }

    #[test]
    fn a_saturated_log_is_reported_only_while_its_disk_is_slow() {
        let mut signals = HostSignals::default();
        let mut verdict_after = |samples, log_seconds| {
            for _ in 0..samples {
                signals.sample_load(ThreadLoad { log_seconds, syncs: 20.0, ..ThreadLoad::default() });
            }
            signals.saturated_thread()
        };
        assert_eq!(verdict_after(LOAD_SAMPLES, 1.0), Some("log"));
        assert_eq!(verdict_after(2, 0.05), None, "the disk has recovered");

        assert_eq!(verdict_after(LOAD_SAMPLES, 0.0), None, "a sync hangs");
        assert_eq!(verdict_after(1, LOAD_SAMPLES as f64), None, "the sync has ended");
    }

    #[test]
    fn a_webhook_pool_is_reported_for_as_long_as_its_requests_hang() {
        let mut signals =
            HostSignals { pools: vec![GrowingCounter::default(); PoolKind::ALL.len()], ..Default::default() };
        let mut is_reported = |used, seconds: u64| {
            let now = Millis(seconds * 1_000);
            signals.sample_webhook_pool(1, used, now);
            signals.pools[PoolKind::Webhooks as usize].sample(1, REFUSALS_SHOWN_FOR, now);
            !signals.alerts(&HostId("a".into()), now).is_empty()
        };
        let samples = [(95, 0), (95, 50), (95, 100), (95, 150), (3, 160), (95, 220)];
        assert_eq!(samples.map(|(used, at)| is_reported(used, at)), [false, true, true, true, true, false]);
    }

    #[test]
    fn a_burst_of_refusals_is_quiet_and_lasting_ones_are_reported_until_they_end() {
        let mut signals = HostSignals::default();
        let mut is_reported = |count, seconds: u64| {
            let now = Millis(seconds * 1_000);
            signals.refused_tasks.sample(count, REFUSALS_SHOWN_FOR, now);
            !signals.alerts(&HostId("a".into()), now).is_empty()
        };
        let samples = [(500, 0), (900, 2), (900, 30), (901, 100), (902, 130), (902, 180), (902, 200)];
        assert_eq!(
            samples.map(|(count, at)| is_reported(count, at)),
            [false, false, false, false, true, true, false]
        );
    }
}
