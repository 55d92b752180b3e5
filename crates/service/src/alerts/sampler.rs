//! The job that reads this host's counters for `signals.rs`.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use tokio::time::{Instant, sleep};
use z4_host::{JobSpec, PoolKind};

use super::signals::{CounterSample, ThreadLoad};
use crate::service::Service;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);

pub(super) fn start(service: &Service) {
    service.handle().spawn_job(JobSpec::new("alert-signals"), service, async |service: Service, _| {
        let mut previous = (Instant::now(), thread_load(&service));
        while !service.handle().is_stopping() {
            sleep(SAMPLE_INTERVAL).await;
            let (sample, load) = (counters(&service), thread_load(&service));
            let (sampled_at, before) = std::mem::replace(&mut previous, (Instant::now(), load));

            let mut signals = service.0.signals.lock();
            signals.sample(&sample, service.handle().wall());
            signals.sample_load(load.rates(before, sampled_at.elapsed()));
        }
    });
}

fn counters(service: &Service) -> CounterSample {
    CounterSample {
        pool_refusals: PoolKind::ALL.iter().map(|kind| service.pool(*kind).refusals()).collect(),
        webhook_pool_used: service.pool(PoolKind::Webhooks).used(),
        refused_tasks: service.0.denials.counts().tasks,
        damage_found: service.handle().runner_metrics().damage_found.load(Relaxed),
    }
}

fn thread_load(service: &Service) -> ThreadLoad {
    let metrics = service.handle().runner_metrics();
    let seconds = |ns: &AtomicU64| ns.load(Relaxed) as f64 / 1e9;
    ThreadLoad {
        driver_seconds: seconds(&metrics.driver_busy_ns),
        log_seconds: seconds(&metrics.log_busy_ns),
        compaction_seconds: seconds(&metrics.compaction_busy_ns),
        stalled_seconds: seconds(&metrics.stalled_ns),
        syncs: metrics.fsync.buckets().map(|(_, count)| count).sum::<u64>() as f64,
    }
}
