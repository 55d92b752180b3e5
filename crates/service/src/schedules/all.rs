//! Lists the schedules of all queues. The leader of each shard returns a whole page, and we keep the first of all
//! these.
//!
//! As in `queues/list.rs`, each shard is asked for exactly its part of the buckets that are still unread. So a bucket
//! that moves is read once. One thing is different: a shard's page can be short because its payloads are large. Then we
//! do not know what that shard has after its last schedule, so our page must end there too, whatever the other shards
//! have returned.

use serde::{Deserialize, Serialize};
use z4_access::{NameSet, TargetKind, Verb};
use z4_host::{Idempotency, RetryBackoff, RouteDestination};
use z4_tasks::ScheduleInfo;
use z4_types::{BucketSet, Failure, Millis, QueueName};

use super::ScheduleApi;
use crate::refusals::has_moved;
use crate::rpc::{NameRanges, Rpc, RpcMessage};

/// A page ends when its tasks have this many bytes. Without a limit, it would grow with the number of shards.
const PAGE_BYTES: usize = 1 << 20;

/// A page of the schedules of all queues.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct SchedulePage {
    /// The schedules, sorted by queue and name.
    pub schedules: Vec<ScheduleInfo>,
    /// Whether there are more after the last one.
    pub has_more: bool,
    /// The wall time of the answer.
    pub now: Millis,
}

/// The buckets, the queues that the caller may read, the last schedule of the page before, and the limit.
type Part = (BucketSet, NameRanges, Option<(QueueName, String)>, usize);

pub(super) static PART: Rpc<Part, SchedulePage> =
    Rpc::new("schedules.all", |context, (buckets, names, after, limit)| {
        let names = NameSet::from_iter(names);
        Box::pin(context.view(buckets, move |rows, now| {
            let after = after.as_ref().map(|(queue, name)| (queue, name.as_str()));
            let wanted = |queue: &str| names.contains(queue.as_bytes());
            let (schedules, has_more) = z4_tasks::schedules_in(rows, &buckets, &wanted, after, limit)?;
            Ok(SchedulePage { schedules, has_more, now })
        }))
    });

impl ScheduleApi<'_> {
    /// Returns up to `limit` schedules of all queues that the caller may read. There are fewer if they are large.
    /// `after` is the queue and the name of the last schedule on the page before.
    pub async fn list_all(
        self,
        after: Option<(QueueName, String)>,
        limit: usize,
    ) -> Result<SchedulePage, Failure> {
        let names = self.0.session.allowed_names(Verb::Read, TargetKind::Queues)?;
        let mut page = SchedulePage::default();
        let part = |buckets| (buckets, names.ranges().to_vec(), after.clone(), limit);
        self.read_all_buckets(&PART, part, |found| page.merge(found, limit)).await?;

        page.schedules = page.schedules.into_iter().map(|found| self.shown(found)).collect();
        Ok(page)
    }

    /// Runs `rpc` on one shard after the other until each bucket has been read once, and gives the answers to `take`.
    pub(super) async fn read_all_buckets<A: RpcMessage, R: RpcMessage>(
        self,
        rpc: &Rpc<A, R>,
        arguments: impl Fn(BucketSet) -> A + Sync,
        mut take: impl FnMut(R),
    ) -> Result<(), Failure> {
        let call = self.0.aside();
        let mut unread = call.queues().buckets_of(&[])?;
        let mut pauses = RetryBackoff::default();
        while let Some(first) = unread.first() {
            let registry = call.handle().registry();
            let shard = RouteDestination::Bucket(first).shard(&registry)?;
            let buckets = unread.intersection(&registry.buckets.of(shard).collect());
            match call.run(call.route(shard, Idempotency::Reads), rpc, || arguments(buckets)).await {
                Ok(found) => {
                    take(found);
                    unread = unread.without(&buckets);
                }
                Err(failure) if has_moved(&failure) => call.pause(&mut pauses, failure).await?,
                Err(failure) => return Err(failure),
            }
        }
        Ok(())
    }
}

impl SchedulePage {
    /// Adds the page of another shard, and keeps the first schedules of both.
    fn merge(&mut self, other: Self, limit: usize) {
        let end = [&*self, &other]
            .into_iter()
            .filter_map(|page| page.schedules.last().filter(|_| page.has_more))
            .map(|last| (last.queue.clone(), last.name.clone()))
            .min();
        self.now = self.now.max(other.now);
        self.schedules.extend(other.schedules);
        self.schedules.sort_by(|a, b| (&a.queue, &a.name).cmp(&(&b.queue, &b.name)));
        let mut bytes = 0;
        let fits = |found: &&ScheduleInfo| {
            let had_room = bytes < PAGE_BYTES;
            bytes += found.schedule.template.weight();
            had_room && end.as_ref().is_none_or(|(queue, name)| (&found.queue, &found.name) <= (queue, name))
        };
        let kept = self.schedules.iter().take(limit).take_while(fits).count();
        self.has_more = end.is_some() || kept < self.schedules.len();
        self.schedules.truncate(kept);
    }
}
