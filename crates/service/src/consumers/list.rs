//! The list of consumers. Each shard's leader knows who is connected, and its rows say what each of them holds.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use z4_access::{Realm, Resource, Verb};
use z4_host::Repeat;
use z4_task_shard::ConsumerInfo;
use z4_tasks::Owner;
use z4_types::{BucketId, BucketSet, Failure, Kind, QueueName, ShardId, TaskId};

use crate::step::Step;
use crate::tasks::Tasks;

/// How many of a consumer's tasks are named.
const TASKS_SHOWN_MAX: usize = 16;

/// How long we wait for a shard to elect a leader. A new one has no consumers yet anyway.
const ELECTION: Duration = Duration::from_millis(250);

/// The consumers of a cluster.
#[derive(Debug, Clone, Default)]
pub struct ConsumerList {
    /// The consumers, ordered by queue and name.
    pub consumers: Vec<ConsumerInfo>,
    /// The shards whose consumers are missing, because they have no leader.
    pub without_leader: Vec<ShardId>,
}

pub(super) static LIST: Step<Option<QueueName>, Vec<ConsumerInfo>> =
    Step::new("consumer.list", |here, queue| {
        Box::pin(async move {
            let (_, mut consumers) = here
                .read(queue.as_ref().map(BucketId::of), move |tasks| {
                    Ok(tasks.shard.consumers(queue.as_ref()))
                })
                .await?;
            let buckets: BTreeSet<BucketId> =
                consumers.iter().map(|consumer| BucketId::of(&consumer.queue)).collect();
            // A bucket that is leaving still has its rows, which are good enough here.
            let count = move |rows: &z4_task_shard::ViewRows<'_>, _| {
                let mut held: BTreeMap<Owner, (u32, Vec<TaskId>)> = BTreeMap::new();
                for bucket in &buckets {
                    z4_tasks::leases_in(rows, *bucket, |lease| {
                        let (count, tasks) = held.entry(lease.owner).or_default();
                        *count += 1;
                        tasks.extend((tasks.len() < TASKS_SHOWN_MAX).then_some(lease.id));
                        true
                    })?;
                }
                Ok(held)
            };
            let mut held = here.view(BucketSet::NONE, count).await?;
            for consumer in consumers.iter_mut().filter(|consumer| consumer.owner != Owner::NONE) {
                (consumer.held, consumer.tasks) = held.remove(&consumer.owner).unwrap_or_default();
            }
            Ok(consumers)
        })
    });

impl Tasks<'_> {
    /// Returns the consumers of a queue, or of all queues that the caller may read. Callers of [`Tasks::lease`] are
    /// left out.
    pub async fn consumers(self, queue: Option<&QueueName>) -> Result<ConsumerList, Failure> {
        let (call, mut list) = (self.0.aside(), ConsumerList::default());
        if let Some(queue) = queue {
            call.authorize(Verb::Read, Resource::Queue(queue.as_str()))?;
            list.consumers = call.ask(BucketId::of(queue), &LIST, Some(queue.clone())).await?;
        } else {
            let names = call.session.allowed_names(Verb::Read, Realm::Queues)?;
            call.handle().router().refuse_if_idle()?;
            let registry = call.handle().registry();
            for shard in
                BucketId::all().filter_map(|bucket| registry.buckets.holder(bucket)).collect::<BTreeSet<_>>()
            {
                let mut way = call.route(shard, Repeat::Reads);
                if call.handle().leader(shard).is_none() {
                    way.deadline = call.deadline.within(ELECTION);
                }
                match call.run(way, &LIST, || None).await {
                    Ok(some) => list.consumers.extend(some),
                    Err(failure) if failure.kind == Kind::Unavailable => list.without_leader.push(shard),
                    Err(failure) => return Err(failure),
                }
            }
            list.consumers.retain(|consumer| names.contains(consumer.queue.as_str().as_bytes()));
        }
        list.consumers.sort_by(|a, b| (&a.queue, &a.name).cmp(&(&b.queue, &b.name)));
        Ok(list)
    }
}
