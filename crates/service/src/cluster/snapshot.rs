//! The state of the replicas and queues of this host, for `diagnostic`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use z4_host::{Error, HostHandle, ReplicaStatus};
use z4_task_shard::{QueueRates, TaskShard};
use z4_tasks::QueueStats;
use z4_types::{Index, QueueName, ShardId, ShardKind};

/// A snapshot of the host's state contains at most this many queues.
const SNAPSHOT_QUEUES_MAX: usize = 1_000;
/// A shard that stays busy for this long is left out. It may be the reason why somebody asks.
const BUSY_WAIT: Duration = Duration::from_secs(1);

/// The state of a host.
#[derive(Debug, Clone)]
pub struct HostSnapshot {
    /// All replicas on this host.
    pub replicas: Vec<ReplicaStatus>,
    /// The counters of the queues with the largest backlogs, largest first. At most a thousand.
    pub queues: Vec<(QueueName, QueueStats)>,
    /// How many tasks per second were created, delivered and acknowledged in the queues with the largest backlogs.
    /// Contains only queues that this host leads and that were in use lately.
    pub rates: BTreeMap<QueueName, QueueRates>,
    /// The number of queues on this host.
    pub queues_total: usize,
    /// The task shards that could not be read in time. Their queues are missing above.
    pub unread_shards: Vec<ShardId>,
}

pub(super) async fn snapshot(handle: &HostHandle) -> Result<HostSnapshot, Error> {
    let now = handle.wall();
    let local = &handle.router().local;
    let replicas = local.look(|driver| driver.status()).await?;

    let mut queues = Vec::new();
    let mut queues_total = 0;
    let mut unread_shards = Vec::new();
    let registry = handle.registry();
    for replica in &replicas {
        let read = |tasks: &mut TaskShard| {
            (tasks.machine().largest(SNAPSHOT_QUEUES_MAX), tasks.machine().queue_count())
        };
        let Some((largest, count)) = read_tasks(handle, replica.shard, read).await else {
            unread_shards.extend(registry.has_task_shard(replica.shard).then_some(replica.shard));
            continue;
        };
        queues.extend(largest);
        queues_total += count;
    }
    queues.sort_by_key(|(_, stats)| std::cmp::Reverse(stats.backlog()));
    queues.truncate(SNAPSHOT_QUEUES_MAX);

    let names: Arc<[QueueName]> = queues.iter().map(|(queue, _)| queue.clone()).collect();
    let mut rates = BTreeMap::new();
    for replica in &replicas {
        let names = Arc::clone(&names);
        let read = move |tasks: &mut TaskShard| {
            let all = names.iter().map(|queue| (queue.clone(), tasks.rates(queue, now)));
            all.filter(|(_, rates)| *rates != QueueRates::default()).collect::<Vec<_>>()
        };
        rates.extend(read_tasks(handle, replica.shard, read).await.unwrap_or_default());
    }
    Ok(HostSnapshot { replicas, queues, rates, queues_total, unread_shards })
}

/// Returns None if `shard` has no tasks that can be read now.
async fn read_tasks<T: Send + 'static>(
    handle: &HostHandle,
    shard: ShardId,
    read: impl FnOnce(&mut TaskShard) -> T + Send + 'static,
) -> Option<T> {
    handle.registry().shard(shard).filter(|shard| shard.kind == ShardKind::TASKS)?;
    let reading =
        handle.router().local.read_stale(shard, Index(0), |_, shown| Ok(shown.machine.native().map(read)));
    tokio::time::timeout(BUSY_WAIT, reading).await.ok()?.ok()?
}
