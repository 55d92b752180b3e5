//! Loads the bodies of tasks from the disk a few seconds before they come due.
//!
//! The driver reads a body when it delivers the task, and waits for the disk if the operating system does not have it in
//! memory. That allows only a few thousand tasks a second. Asked in advance, the disk reads many at the same time.
//!
//! # Caveats
//! - This is only for queues that have a consumer and a large backlog. Tasks that are overdue already are not loaded.

use std::collections::BTreeMap;

use tokio::time::{MissedTickBehavior, interval};
use z4_host::applied;
use z4_task_shard::{TaskShard, ViewRows};
use z4_tasks::bodies_coming_due;
use z4_types::{Duration, Index, Millis, QueueName, ShardId, ShardKind};

use crate::service::Service;

const ROUND: std::time::Duration = std::time::Duration::from_millis(500);
/// How long before its time a task is loaded. The operating system must keep it until then, with its neighbours.
const AHEAD: Duration = Duration(5_000);
/// A smaller backlog lies in so few places that they are soon all in memory.
const WAITING_MIN: u64 = 10_000;
/// How many tasks of one queue are loaded in a round, at most.
const TASKS_MAX: usize = 200_000;

/// Runs until the host stops.
pub(super) async fn run(service: Service) {
    // For each queue, the time up to which its tasks were loaded.
    let mut loaded = BTreeMap::<QueueName, Millis>::new();
    let mut rounds = interval(ROUND);
    rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while !service.handle().is_stopping() {
        rounds.tick().await;
        let (handle, registry) = (service.handle(), service.handle().registry());
        let shards = registry.shards.iter().filter(|shard| shard.kind == ShardKind::TASKS);
        let led: Vec<ShardId> = shards.map(|shard| shard.id).filter(|shard| handle.leads(*shard)).collect();
        let found = handle.router().local.look(move |driver| {
            let store = driver.store().clone();
            let busy = |shard| {
                let (freshness, shown) = applied(driver, shard, Index(0)).ok()?;
                let queues = shown.machine.native::<TaskShard>()?.consumed_queues(WAITING_MIN);
                (!queues.is_empty()).then(|| (store.checkpointed(shard), queues, freshness.now))
            };
            led.into_iter().filter_map(busy).collect::<Vec<_>>()
        });
        let (Ok(found), before) = (found.await, std::mem::take(&mut loaded)) else { continue };
        for (view, queues, now) in found {
            let from = |queue: QueueName| (before.get(&queue).map_or(now, |until| now.max(*until)), queue);
            let wanted: Vec<_> = queues.into_iter().map(from).collect();
            loaded.extend(wanted.iter().map(|(_, queue)| (queue.clone(), now + AHEAD)));
            // Errors are left to the delivery, which meets them too.
            let load = move || {
                for (from, queue) in wanted {
                    let bodies = bodies_coming_due(&ViewRows(&view), &queue, from..now + AHEAD, TASKS_MAX);
                    bodies.iter().flatten().for_each(|key| drop(view.read_ahead(key)));
                }
            };
            drop(tokio::task::spawn_blocking(load).await);
        }
    }
}
