//! Lists the tasks that wait for others, so that a preview can name what a cancel takes with it (ADR-0043).
//!
//! We ask the buckets of the tasks which buckets wait for them, and then ask those. The dependents are ordered by their
//! bucket, and then by the task that they wait for. The page token has both ids of the last pair.
//!
//! # Not here
//! - Dependents of dependents. The caller asks again, so that the work of one call is bounded.

use std::collections::{BTreeMap, BTreeSet};

use z4_access::{Resource, Verb};
use z4_tasks::DependentTask;
use z4_types::{BucketId, BucketSet, Failure, TaskId};

use super::TaskApi;
use super::removal::check_count;
use crate::refusals::bad_token;
use crate::rpc::Rpc;

/// How many dependents a page has. With the longest names of queues, that is below 2 MiB.
const PAGE_DEPENDENTS: usize = 5_000;

/// Tasks that are waited for, each with the last of its dependents that the caller has already.
type Awaited = Vec<(TaskId, Option<TaskId>)>;
/// For each bucket, the tasks that it waits for.
type Waiting = BTreeMap<BucketId, BTreeSet<TaskId>>;

pub(super) static AWAITED: Rpc<Vec<TaskId>, Waiting> = Rpc::new("tasks.awaited", |context, ids| {
    Box::pin(context.view(BucketSet::from_iter(ids.iter().map(|id| id.bucket())), move |rows, _| {
        let mut waiting = Waiting::new();
        for &id in &ids {
            for bucket in z4_tasks::buckets_with_dependents(rows, id)? {
                waiting.entry(bucket).or_default().insert(id);
            }
        }
        Ok(waiting)
    }))
});

pub(super) static DEPENDENTS: Rpc<(BucketId, Awaited, usize), Vec<DependentTask>> =
    Rpc::new("tasks.followers", |context, (bucket, awaited, limit)| {
        Box::pin(context.view(bucket.into(), move |rows, _| {
            let mut found = Vec::new();
            for &(id, after) in &awaited {
                found.extend(z4_tasks::dependents(rows, bucket, id, after, limit - found.len())?);
                if found.len() >= limit {
                    break;
                }
            }
            Ok(found)
        }))
    });

impl TaskApi<'_> {
    /// Returns a page of the tasks that wait directly for one of `ids`, and the token of the next page.
    pub async fn dependents(
        self,
        ids: &[TaskId],
        page_token: &str,
    ) -> Result<(Vec<DependentTask>, String), Failure> {
        check_count(ids.len())?;
        self.0.authorize_tasks(&[Verb::Read], ids.iter().copied()).await?;
        let last = last_pair(page_token)?;
        let start = last.map(|(waits_for, dependent)| (dependent.bucket(), waits_for));

        let mut found = Vec::new();
        for (bucket, ids) in self.waiting_for(ids).await? {
            let rest = ids.into_iter().filter(|id| Some((bucket, *id)) >= start);
            let after = |id| last.filter(|_| start == Some((bucket, id))).map(|(_, dependent)| dependent);
            let awaited: Awaited = rest.map(|id| (id, after(id))).collect();

            let room = PAGE_DEPENDENTS - found.len();
            if room > 0 && !awaited.is_empty() {
                found.extend(self.0.ask(bucket, &DEPENDENTS, (bucket, awaited, room)).await?);
            }
        }

        let may_know = |queue: &str| self.0.session.allows(Verb::Read, Resource::Queue(queue));
        for dependent in &mut found {
            dependent.queue.take_if(|queue| !may_know(queue.as_str()));
        }
        let next = found.get(PAGE_DEPENDENTS - 1).map(|last| format!("{}.{}", last.waits_for, last.id));
        Ok((found, next.unwrap_or_default()))
    }

    async fn waiting_for(self, ids: &[TaskId]) -> Result<Waiting, Failure> {
        let mut by_bucket = BTreeMap::<BucketId, Vec<TaskId>>::new();
        for &id in BTreeSet::from_iter(ids) {
            by_bucket.entry(id.bucket()).or_default().push(id);
        }

        let mut waiting = Waiting::new();
        for (home, ids) in by_bucket {
            for (bucket, awaited) in self.0.ask(home, &AWAITED, ids).await? {
                waiting.entry(bucket).or_default().extend(awaited);
            }
        }
        Ok(waiting)
    }
}

/// Reads a page token: a task, and its dependent.
fn last_pair(token: &str) -> Result<Option<(TaskId, TaskId)>, Failure> {
    if token.is_empty() {
        return Ok(None);
    }
    let pair =
        token.split_once('.').and_then(|(task, dependent)| task.parse().ok().zip(dependent.parse().ok()));
    pair.map(Some).ok_or_else(bad_token)
}
