//! The list of consumers. Each shard's leader knows who is connected or polls, and its rows say who holds leases.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use z4_access::{Resource, TargetKind, Verb};
use z4_host::Idempotency;
use z4_task_shard::{ConsumerInfo, ConsumerOrigin, ViewRows};
use z4_tasks::LeaseOwner;
use z4_types::{BucketId, BucketSet, ErrorKind, Failure, QueueName, ReplicaFault, ShardId};

use crate::rpc::Rpc;
use crate::tasks::TaskApi;

/// How many of a consumer's tasks are named.
const TASKS_SHOWN_MAX: usize = 16;

/// How many consumers of a shard are listed that are known only by their leases. Each lease may have another name.
const HOLDERS_MAX: usize = 10_000;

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

pub(super) static LIST: Rpc<Option<QueueName>, Vec<ConsumerInfo>> =
    Rpc::new("consumer.list", |context, queue| {
        Box::pin(async move {
            let bucket = queue.as_ref().map(BucketId::of);
            let of = queue.clone();
            let (_, (known, buckets)) = context
                .read(bucket, move |tasks| {
                    let in_use = tasks.shard.machine().next_tokens().map(|(bucket, _)| bucket);
                    let buckets: Vec<_> =
                        in_use.filter(|other| bucket.is_none_or(|bucket| bucket == *other)).collect();
                    Ok((tasks.shard.consumers(of.as_ref(), tasks.now.wall), buckets))
                })
                .await?;

            // A bucket that is leaving still has its rows, which are good enough here.
            let count =
                move |rows: &ViewRows<'_>, _| Ok(with_leases(rows, known.clone(), &buckets, queue.as_ref())?);
            context.view(BucketSet::NONE, count).await
        })
    });

/// Counts the leases of the known consumers, and adds a consumer for each other name that holds some.
fn with_leases(
    rows: &ViewRows<'_>,
    mut consumers: Vec<ConsumerInfo>,
    buckets: &[BucketId],
    of: Option<&QueueName>,
) -> Result<Vec<ConsumerInfo>, ReplicaFault> {
    let length_max = consumers.len() + HOLDERS_MAX;
    let mut by_owner = BTreeMap::new();
    let mut by_name = BTreeMap::new();
    for (at, consumer) in consumers.iter().enumerate() {
        by_owner.extend((consumer.owner != LeaseOwner::NONE).then_some((consumer.owner, at)));
        by_name.insert((consumer.queue.clone(), consumer.name.clone()), at);
    }

    let mut count = |lease: z4_tasks::StoredLease| {
        let mut place = by_owner.get(&lease.owner).copied();
        if place.is_none()
            && let Some(holder) =
                z4_tasks::holder_of(rows, lease.id)?.filter(|(queue, _)| of.is_none_or(|of| of == queue))
        {
            if !by_name.contains_key(&holder) && consumers.len() < length_max {
                let (queue, name) = holder.clone();
                by_name.insert(holder.clone(), consumers.len());
                consumers.push(ConsumerInfo::without_stream(queue, name, ConsumerOrigin::default()));
            }
            place = by_name.get(&holder).copied();
        }
        if let Some(consumer) = place.map(|at| &mut consumers[at]) {
            consumer.held += 1;
            consumer.tasks.extend((consumer.tasks.len() < TASKS_SHOWN_MAX).then_some(lease.id));
        }
        Ok::<_, ReplicaFault>(())
    };
    for bucket in buckets {
        let mut counted = Ok(());
        z4_tasks::leases_in(rows, *bucket, |lease| {
            counted = count(lease);
            counted.is_ok()
        })?;
        counted?;
    }
    Ok(consumers)
}

impl TaskApi<'_> {
    /// Returns the consumers of a queue, or of all queues that the caller may read.
    pub async fn consumers(self, queue: Option<&QueueName>) -> Result<ConsumerList, Failure> {
        let (call, mut list) = (self.0.aside(), ConsumerList::default());
        if let Some(queue) = queue {
            call.authorize(Verb::Read, Resource::Queue(queue.as_str()))?;
            call.queues().refuse_pattern(queue).await?;
            list.consumers = call.ask(BucketId::of(queue), &LIST, Some(queue.clone())).await?;
        } else {
            let names = call.session.allowed_names(Verb::Read, TargetKind::Queues)?;
            call.handle().router().refuse_if_idle()?;
            let registry = call.handle().registry();
            for shard in
                BucketId::all().filter_map(|bucket| registry.buckets.holder(bucket)).collect::<BTreeSet<_>>()
            {
                let mut way = call.route(shard, Idempotency::Reads);
                if call.handle().leader(shard).is_none() {
                    way.deadline = call.deadline.within(ELECTION);
                }
                match call.run(way, &LIST, || None).await {
                    Ok(some) => list.consumers.extend(some),
                    Err(failure) if failure.kind == ErrorKind::Unavailable => list.without_leader.push(shard),
                    Err(failure) => return Err(failure),
                }
            }
            list.consumers.retain(|consumer| names.contains(consumer.queue.as_str().as_bytes()));
        }
        list.consumers.sort_by(|a, b| (&a.queue, &a.name).cmp(&(&b.queue, &b.name)));
        Ok(list)
    }
}
