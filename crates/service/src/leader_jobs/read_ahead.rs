//! Loads the bodies of tasks from the disk in the minute before they come due.
//!
//! The driver reads a body when it delivers the task, and waits for the disk if it is not in memory. That allows only a
//! few thousand tasks a second. Asked in advance, the disk reads many at the same time. And it has a minute for a peak
//! that is more than it can read in a second.
//!
//! # Caveats
//! - This is only for queues that have a consumer and a large backlog. Tasks that were overdue before are not loaded.
//! - In the long run, the disk must manage one read for each task whose body the operating system has not cached.

use std::collections::{BTreeMap, VecDeque};

use tokio::time::{MissedTickBehavior, interval};
use z4_host::{PinnedRows, ReadFreshness, ReadView, applied};
use z4_task_shard::{ShardRowsRef, TaskShard, ViewRows};
use z4_tasks::bodies_coming_due;
use z4_types::{DurationMs, Failure, Index, Millis, QueueName, ShardId, ShardKind};

use crate::refusals::rethrow;
use crate::service::Service;

const ROUND: std::time::Duration = std::time::Duration::from_millis(500);
/// How long before its time a task is loaded. If it is not delivered, it is kept for as long after its time.
const AHEAD: DurationMs = DurationMs(60_000);
/// How much memory the loaded bodies of a host can take.
const BYTES_MAX: usize = 64 << 20;
/// If that memory is full, we only ask the operating system to cache a body, this long before its task is due.
const AHEAD_IF_FULL: DurationMs = DurationMs(3_000);
/// A round loads the tasks of a queue that come due within this time, but at most this many.
const SLICE: DurationMs = DurationMs(2_000);
const TASKS_MAX: usize = 200_000;
/// A smaller backlog lies in so few places that they are soon all in memory.
const WAITING_MIN: u64 = 10_000;

/// A queue whose tasks should be loaded.
struct QueueToLoad {
    queue: QueueName,
    view: ReadView,
    now: Millis,
    /// The tasks before this time have been delivered, or are given up.
    head: Millis,
}

/// What is loaded of one queue.
struct Loaded {
    until: Millis,
    /// The bodies, each slice with the time at which it ends.
    slices: VecDeque<(Millis, PinnedRows)>,
}

/// Runs until the host stops.
pub(super) async fn run(service: Service) -> Result<(), Failure> {
    let (mut loaded, mut rounds) = (BTreeMap::new(), interval(ROUND));
    rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while !service.handle().is_stopping() {
        rounds.tick().await;
        let wanted = wanted(&service).await;
        if !wanted.is_empty() || !loaded.is_empty() {
            loaded = z4_host::run_blocking(move || load(wanted, loaded)).await.map_err(rethrow)?;
        }
    }
    Ok(())
}

async fn wanted(service: &Service) -> Vec<QueueToLoad> {
    let (handle, registry) = (service.handle(), service.handle().registry());
    let shards = registry.shards.iter().filter(|shard| shard.kind == ShardKind::TASKS);
    let led: Vec<ShardId> = shards.map(|shard| shard.id).filter(|shard| handle.leads(*shard)).collect();
    let mut wanted = Vec::new();
    for shard in led {
        let found = handle.router().local.look_at(shard, move |driver| {
            let store = driver.store().clone();
            let (ReadFreshness { now, .. }, shown) = applied(driver, shard, Index(0)).ok()?;
            let tasks = shown.machine.native::<TaskShard>()?;
            let of_queue = |queue| {
                let next = tasks.machine().next_due(&ShardRowsRef(shown.store), &queue).ok().flatten();
                let head = next.unwrap_or(now).clamp(Millis(now.0.saturating_sub(AHEAD.0)), now);
                QueueToLoad { queue, view: store.checkpointed(shard), now, head }
            };
            Some(tasks.consumed_queues(WAITING_MIN).into_iter().map(of_queue).collect::<Vec<_>>())
        });
        wanted.extend(found.await.ok().flatten().unwrap_or_default());
    }
    wanted
}

/// Drops what is no longer needed, and loads the next slice of each queue.
fn load(wanted: Vec<QueueToLoad>, mut before: BTreeMap<QueueName, Loaded>) -> BTreeMap<QueueName, Loaded> {
    let mut bytes: usize =
        before.values().flat_map(|loaded| &loaded.slices).map(|(_, rows)| rows.bytes()).sum();
    let is_shared = wanted.len() > 1;
    let next = |QueueToLoad { queue, view, now, head }| {
        // If the clock was set back, we begin again.
        let known = before.remove(&queue).filter(|loaded| loaded.until <= now + AHEAD);
        let mut loaded = known.unwrap_or(Loaded { until: now, slices: VecDeque::new() });
        loaded.slices.retain(|(end, rows)| head < *end && rows.bytes() > 0);

        // As in a pool, a queue may hold three quarters of what the others leave.
        let own: usize = loaded.slices.iter().map(|(_, rows)| rows.bytes()).sum();
        let free = BYTES_MAX.saturating_sub(bytes);
        let room = if is_shared { free.saturating_sub((free + own) / 4) } else { free };

        let from = loaded.until.max(head);
        let to = (from + SLICE).min(now + if room > 0 { AHEAD } else { AHEAD_IF_FULL });
        if from < to {
            // Errors are left to the delivery, which meets them too.
            let mut keys =
                bodies_coming_due(&ViewRows(&view), &queue, from..to, TASKS_MAX).unwrap_or_default();
            keys.sort_unstable();
            let rows = view.pin(&keys, room).unwrap_or_default();
            (loaded.until, bytes) = (to, bytes + rows.bytes());
            loaded.slices.push_back((to, rows));
        }
        (queue, loaded)
    };
    wanted.into_iter().map(next).collect()
}
