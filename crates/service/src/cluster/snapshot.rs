//! The state of the replicas and queues of this host, for `info`, `diagnostic` and metrics.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

use z4_host::{Error, Handle, ReplicaStatus};
use z4_task_shard::{Rates, RowsRef, TaskShard};
use z4_tasks::{DueCounts, QueueStats};
use z4_types::QueueName;

/// A snapshot of the host's state contains at most this many queues.
const SNAPSHOT_QUEUES_MAX: usize = 1_000;
/// For how many queues a snapshot of the host's state tells when tasks are due. Each takes some hundred rows, which
/// are read on the driver's thread.
const SNAPSHOT_DUE_MAX: usize = 20;

/// The state of a host.
#[derive(Debug, Clone)]
pub struct Snapshot {
    /// All replicas on this host.
    pub replicas: Vec<ReplicaStatus>,
    /// The counters of the queues with the largest backlogs, largest first. At most a thousand.
    pub queues: Vec<(QueueName, QueueStats)>,
    /// How many tasks per second were created, delivered and acknowledged in the queues with the largest backlogs.
    /// Contains only queues that this host leads and that were in use lately.
    pub rates: BTreeMap<QueueName, Rates>,
    /// How many tasks are due now and soon, for the first twenty of the queues in `queues`.
    pub due: Vec<(QueueName, DueCounts)>,
    /// The number of queues on this host.
    pub queues_total: usize,
    /// The sum of the counters of all queues.
    pub totals: QueueStats,
    /// The size of the database file after the last checkpoint, bytes.
    pub base_bytes: u64,
}

pub(super) async fn snapshot(handle: &Handle) -> Result<Snapshot, Error> {
    let (base_bytes, now) = (handle.runner_metrics().base_bytes.load(Relaxed), handle.wall());
    let taken = handle.router().local.look(move |driver| {
        let (mut queues, mut queues_total, mut totals) = (Vec::new(), 0, QueueStats::default());
        driver.for_each(|_, machine, _| {
            if let Some(shard) = machine.native::<TaskShard>() {
                let machine = shard.machine();
                queues.extend(machine.largest(SNAPSHOT_QUEUES_MAX));
                queues_total += machine.queue_count();
                totals = totals.plus(&machine.totals());
            }
        });
        queues.sort_by_key(|(_, stats)| std::cmp::Reverse(stats.backlog()));
        queues.truncate(SNAPSHOT_QUEUES_MAX);
        let (mut due, mut rates) = (Vec::new(), BTreeMap::new());
        driver.for_each(|_, machine, store| {
            if let Some(shard) = machine.native::<TaskShard>() {
                let here = queues.iter().map(|(queue, _)| (queue.clone(), shard.rates(queue, now)));
                rates.extend(here.filter(|(_, rates)| *rates != Rates::default()));
                let (machine, rows) = (shard.machine(), RowsRef(store));
                // The result is None if the queue belongs to another shard. Queues that cannot be read now are
                // left out.
                let here = queues.iter().take(SNAPSHOT_DUE_MAX).filter_map(|(queue, _)| {
                    let counts = machine.due(&rows, queue, now).ok()??;
                    Some((queue.clone(), counts))
                });
                due.extend(here);
            }
        });
        Snapshot { replicas: driver.status(), queues, rates, due, queues_total, totals, base_bytes }
    });
    taken.await
}
