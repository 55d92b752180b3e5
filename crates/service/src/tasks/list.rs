//! Lists the tasks of a queue in order of `deliver_at`, page by page.
//!
//! For the state machine, scheduled and due tasks have the same state. Only the shard's clock tells them apart. So the
//! filter is worked out when the view is there, with the time of that view.
//!
//! # Not here
//! - What a page token contains: `z4-tasks`. Stale lists have other tokens: `stale.rs`.

use bytes::Bytes;
use futures_util::future::try_join_all;
use serde::{Deserialize, Serialize};
use z4_access::{Resource, Verb};
use z4_host::{Error, Idempotency};
use z4_tasks::command::TaskRef;
use z4_tasks::{ListFilter, PageToken, RowReader, TaskInfo, TaskListPage};
use z4_types::limits::LIST_PAGE_MAX;
use z4_types::{BucketId, DurationMs, ErrorKind, Failure, Millis, QueueName, ReplicaFault, hex, unhex};

use super::TaskApi;
use super::filters::{self, ListCriteria};
use super::stale::{self, Staleness};
use crate::refusals::{bad_token, of_queue};
use crate::rpc::Rpc;

/// If a request to list tasks has a test, about this many tasks are tested for one page, or up to a thousand more.
/// This takes about a tenth of a second.
const LOOKED_MAX: usize = 10_000;
/// If the request has a test, tasks are read at most this many times for a page. Each time, up to a thousand tasks
/// or 2 MiB are read.
const READS_MAX: usize = 32;
/// If the request has a test, a page ends when its tasks have this many bytes. The last read can add 2 MiB.
const PASSED_BYTES_MAX: usize = 1 << 20;
/// The results of a page have at most this many bytes. With its tasks, that is less than gRPC clients accept.
const RESULTS_BYTES_MAX: usize = 512 << 10;
/// How many results are fetched at the same time.
const RESULTS_AT_ONCE: usize = 16;

/// Which tasks to list.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct TaskListQuery {
    /// The queue.
    pub queue: QueueName,
    /// The states and times of the tasks.
    pub bounds: ListFilter,
    /// Whether only scheduled or only due tasks are wanted.
    pub timing: DueFilter,
    /// A filter in the language of `z4-filter`, or empty. The number of tasks that are tested for a page is limited, so
    /// a page can be empty although there are more.
    pub filter: String,
    /// The largest number of tasks on a page. Without a filter, there are never more than a thousand.
    pub limit: u32,
    /// Whether to begin with the latest `deliver_at`.
    pub newest_first: bool,
}

/// Which of the waiting tasks to list.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DueFilter {
    /// All of them.
    Any,
    /// Those whose time has come.
    Due,
    /// The others.
    Scheduled,
}

/// A page of tasks.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct TaskPage {
    /// The tasks.
    pub tasks: Vec<TaskInfo>,
    /// The time that decides which of them are due.
    pub now: Millis,
    /// Where the next page begins. Empty after the last one.
    pub next_page_token: String,
    /// Set if the list is stale.
    pub staleness: Option<Staleness>,
}

type Paging = (TaskListQuery, Option<PageToken>, Option<Millis>);

/// The arguments are the listing, the end of the previous page, and the time for the filter if it is fixed already.
pub(super) static LIST: Rpc<Paging, (Millis, TaskListPage)> =
    Rpc::new("tasks.list", |context, (listing, after, at)| {
        let bucket = BucketId::of(&listing.queue);
        Box::pin(context.view(bucket.into(), move |rows, now| {
            let now = at.unwrap_or(now);
            Ok((now, of_queue(&listing.queue, listing.page(rows, after, now)?)?))
        }))
    });

impl TaskApi<'_> {
    /// Returns a page of tasks. Each page is linearizable. `page_token` is empty for the first one.
    pub async fn list(self, listing: TaskListQuery, page_token: &str) -> Result<TaskPage, Failure> {
        self.check_list(&listing)?;
        let (now, mut page) =
            self.0.ask(BucketId::of(&listing.queue), &LIST, (listing, after(page_token)?, None)).await?;
        self.hide_payloads(&mut page.tasks);
        let next_page_token = page.next.map(|token| hex(&token.to_bytes())).unwrap_or_default();
        Ok(TaskPage { tasks: page.tasks, now, next_page_token, staleness: None })
    }

    /// Returns a page of tasks as the nearest replica knows them. No page is older than the one before it.
    pub async fn list_stale(self, listing: TaskListQuery, page_token: &str) -> Result<TaskPage, Failure> {
        self.check_list(&listing)?;
        let (way, before) = (
            self.0.route(BucketId::of(&listing.queue), Idempotency::Reads),
            stale::Position::of(page_token)?,
        );
        let mut page = self.0.run(way.stale(), &stale::LIST, || (listing.clone(), before)).await?;
        self.hide_payloads(&mut page.tasks);
        Ok(page)
    }

    fn check_list(self, listing: &TaskListQuery) -> Result<(), Failure> {
        let queue = Resource::Queue(listing.queue.as_str());
        self.0.authorize(Verb::Read, queue)?;
        filters::check(self.0, queue, &listing.filter)
    }

    /// Returns the results of the tasks on a page, in their order. If they are large, it shortens the page.
    pub async fn results(self, page: &mut TaskPage) -> Result<Vec<Bytes>, Failure> {
        let mut bytes = 0;
        let fitting = page.tasks.iter().position(|task| {
            bytes += task.result_bytes.unwrap_or(0) as usize;
            bytes > RESULTS_BYTES_MAX
        });
        if let Some(fitting) = fitting {
            page.tasks.truncate(fitting);
            page.next_page_token = hex(&PageToken::after(&page.tasks[fitting - 1]).to_bytes());
        }

        let mut results = Vec::with_capacity(page.tasks.len());
        for tasks in page.tasks.chunks(RESULTS_AT_ONCE) {
            results
                .extend(try_join_all(Vec::from_iter(tasks.iter().map(|task| self.result_of(task)))).await?);
        }
        Ok(results)
    }

    async fn result_of(self, task: &TaskInfo) -> Result<Bytes, Failure> {
        if task.result_bytes.is_none() {
            return Ok(Bytes::new());
        }
        match self.get(TaskRef::Id(task.id)).await {
            Ok(found) => Ok(found.result.unwrap_or_default()),
            // The task was deleted a moment ago. Its `result_bytes` still show that it had a result.
            Err(failure) if failure.kind == ErrorKind::NotFound => Ok(Bytes::new()),
            Err(failure) => Err(failure),
        }
    }
}

impl TaskListQuery {
    fn read(
        &self,
        rows: &dyn RowReader,
        bounds: ListFilter,
        after: Option<PageToken>,
        limit: u32,
    ) -> Result<TaskListPage, ReplicaFault> {
        let list = if self.newest_first { z4_tasks::list_newest } else { z4_tasks::list };
        list(rows, &self.queue, bounds, after.as_ref(), limit)
    }

    /// Reads the page that follows `after`, at the time `now`. Returns None if there is no such queue.
    pub(super) fn page(
        &self,
        rows: &dyn RowReader,
        after: Option<PageToken>,
        now: Millis,
    ) -> Result<Option<TaskListPage>, Error> {
        if z4_tasks::queue(rows, &self.queue)?.is_none() {
            return Ok(None);
        }
        let next = Some(now + DurationMs(1));
        let bounds = match self.timing {
            DueFilter::Any => self.bounds,
            DueFilter::Due => ListFilter { tried_to: next, ..self.bounds },
            DueFilter::Scheduled => ListFilter { tried_from: next, ..self.bounds },
        };
        Ok(Some(match filters::wanted(&self.filter, bounds, now)? {
            None => TaskListPage { tasks: Vec::new(), next: None },
            // Backwards, due and scheduled tasks are only told apart when they have been read.
            Some(ListCriteria { filter, test: None })
                if !self.newest_first || self.timing == DueFilter::Any =>
            {
                self.read(rows, filter, after, self.limit)?
            }
            Some(wanted) => self.tested_page(rows, after, &wanted)?,
        }))
    }

    /// Reads tasks until enough have passed the test, or enough were tested.
    fn tested_page(
        &self,
        rows: &dyn RowReader,
        after: Option<PageToken>,
        wanted: &ListCriteria,
    ) -> Result<TaskListPage, ReplicaFault> {
        let limit = self.limit.max(1) as usize;
        let mut page = TaskListPage { tasks: Vec::new(), next: after };
        let (mut looked, mut bytes) = (0, 0);
        for _ in 0..READS_MAX {
            let found = self.read(rows, wanted.filter, page.next, LIST_PAGE_MAX)?;
            looked += found.tasks.len();
            for task in found.tasks.into_iter().filter(|task| wanted.passes(task)) {
                if page.tasks.len() == limit {
                    page.next = page.tasks.last().map(PageToken::after);
                    return Ok(page);
                }
                bytes += task.weight();
                page.tasks.push(task);
            }
            page.next = found.next;
            let enough = page.tasks.len() == limit || looked >= LOOKED_MAX || bytes >= PASSED_BYTES_MAX;
            if page.next.is_none() || enough {
                break;
            }
        }
        Ok(page)
    }
}

pub(super) fn after(text: &str) -> Result<Option<PageToken>, Failure> {
    if text.is_empty() {
        return Ok(None);
    }
    let bytes = unhex(text).ok_or_else(bad_token)?;
    stale::refuse_token(&bytes)?;
    PageToken::from_bytes(&bytes).map(Some).map_err(|_| bad_token())
}
