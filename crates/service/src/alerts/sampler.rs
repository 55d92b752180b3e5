//! The job that reads this host's counters for `signals.rs`.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use tokio::time::{Instant, sleep};
use z4_host::{JobSpec, PoolKind};

use super::signals::{CounterSample, ThreadLoad};
use crate::service::Service;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);
/// The load of threads is averaged over this long.
const LOAD_WINDOW: Duration = Duration::from_secs(30);

pub(super) fn start(service: &Service) {
    service.handle().spawn_job(JobSpec::new("alert-signals"), service, async |service: Service, _| {
        let mut window = (Instant::now(), thread_load(&service));
        while !service.handle().is_stopping() {
            sleep(SAMPLE_INTERVAL).await;
            let sample = counters(&service);
            service.0.signals.lock().sample(&sample, service.handle().wall());

            let (began, before) = window;
            if began.elapsed() >= LOAD_WINDOW {
                let load = thread_load(&service);
                service.0.signals.lock().saturated_thread =
                    load.rates(before, began.elapsed()).saturated_thread();
                window = (Instant::now(), load);
            }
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
