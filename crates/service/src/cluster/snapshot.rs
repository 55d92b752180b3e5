//! The state of the replicas and queues of this host, for `diagnostic`.

use std::collections::BTreeMap;

use z4_host::{Error, Handle, ReplicaStatus};
use z4_task_shard::{Rates, TaskShard};
use z4_tasks::QueueStats;
use z4_types::QueueName;

/// A snapshot of the host's state contains at most this many queues.
const SNAPSHOT_QUEUES_MAX: usize = 1_000;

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
    /// The number of queues on this host.
    pub queues_total: usize,
}

pub(super) async fn snapshot(handle: &Handle) -> Result<Snapshot, Error> {
    let now = handle.wall();
    let taken = handle.router().local.look(move |driver| {
        let (mut queues, mut queues_total) = (Vec::new(), 0);
        driver.for_each(|_, machine, _| {
            if let Some(shard) = machine.native::<TaskShard>() {
                queues.extend(shard.machine().largest(SNAPSHOT_QUEUES_MAX));
                queues_total += shard.machine().queue_count();
            }
        });
        queues.sort_by_key(|(_, stats)| std::cmp::Reverse(stats.backlog()));
        queues.truncate(SNAPSHOT_QUEUES_MAX);
        let mut rates = BTreeMap::new();
        driver.for_each(|_, machine, _| {
            if let Some(shard) = machine.native::<TaskShard>() {
                let here = queues.iter().map(|(queue, _)| (queue.clone(), shard.rates(queue, now)));
                rates.extend(here.filter(|(_, rates)| *rates != Rates::default()));
            }
        });
        Snapshot { replicas: driver.status(), queues, rates, queues_total }
    });
    taken.await
}
