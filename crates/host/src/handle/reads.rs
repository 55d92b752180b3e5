//! Reads that see all earlier changes (linearizable reads). The leader answers them after a majority has confirmed
//! that it is still the leader.
//!
//! Small reads are answered on the driver's thread. Lists and pages of queues take longer. They are read on another
//! thread from a frozen view, so that nobody has to wait for them.
//!
//! # Not here
//! - Reads from any replica, without the leader: `stale.rs`.

use std::sync::Arc;

use tokio::sync::oneshot;
use z4_multiraft::Input;
use z4_store::View;
use z4_tasks::{Fault, ListFilter, Page, PageToken, QueueInfo, QueueStats, TaskInfo};
use z4_types::limits::LIST_PAGE_MAX;
use z4_types::{BucketId, BucketSet, Kind, Millis, QueueName, TaskId};

use super::Handle;
use crate::error::Error;
use crate::machine::{TasksShown, read_tasks, read_view};
use crate::rows::ViewRows;
use crate::shard::Reply;

/// If a request to list tasks has a test, about this many tasks are tested for one page, or up to a thousand more.
/// This takes about a tenth of a second.
const LOOKED_MAX: usize = 10_000;
/// If the request has a test, tasks are read at most this many times for a page. Each time, up to a thousand tasks
/// or 2 MiB are read.
const READS_MAX: usize = 32;
/// If the request has a test, a page ends when its tasks have this many bytes. The last read can add 2 MiB.
const PASSED_BYTES_MAX: usize = 1 << 20;

/// A request for a list of tasks.
#[derive(Debug, Clone)]
pub struct ListRequest {
    /// The queue.
    pub queue: QueueName,
    /// Which tasks to list.
    pub filter: ListFilter,
    /// Marks the end of the previous page. None for the first page.
    pub after: Option<PageToken>,
    /// The largest number of tasks to return. Without a test, there are never more than a thousand.
    pub limit: u32,
    /// Lists only tasks that pass this test. The number of tasks that are tested for a page is limited, so a page can
    /// be empty although there are more.
    pub test: Option<Test>,
}

/// A function that decides whether a task is listed. It does not run on the driver's thread.
#[derive(Clone)]
pub struct Test(Arc<dyn Fn(&TaskInfo) -> bool + Send + Sync>);

impl Test {
    /// Returns a test that calls `passes`.
    pub fn new(passes: impl Fn(&TaskInfo) -> bool + Send + Sync + 'static) -> Self {
        Self(Arc::new(passes))
    }
}

impl std::fmt::Debug for Test {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Test")
    }
}

impl Handle {
    /// Returns everything that is known about a task, and the wall time of the answer. Linearizable.
    ///
    /// # Errors
    /// `TaskNotFound`, `NoSuchShard`, or as [`Handle::create`].
    pub async fn get(&self, id: TaskId) -> Result<(Millis, TaskInfo), Error> {
        let bucket = id.bucket();
        let (now, found) = self.read(bucket, move |tasks| z4_tasks::get(&tasks.rows(), id)).await?;
        found.map(|info| (now, info)).ok_or(Error::TaskNotFound(id))
    }

    /// Returns a page of the tasks of a queue, ordered by due time, and the wall time of the answer. This does not
    /// create the queue.
    ///
    /// # Errors
    /// `QueueNotFound`, or as [`Handle::create`].
    pub async fn list(&self, request: ListRequest) -> Result<(Millis, Page), Error> {
        let bucket = BucketId::of(&request.queue);
        let queue = request.queue.clone();
        let (now, page) = self.view(bucket.into(), Arc::new(move |view: &View| page(view, &request))).await?;
        page.map(|page| (now, page)).ok_or(Error::QueueNotFound(queue))
    }

    /// Returns the counters of a queue, and the wall time of the answer. This does not create the queue.
    /// Linearizable.
    ///
    /// # Errors
    /// `QueueNotFound`, or as [`Handle::create`].
    pub async fn queue(&self, queue: QueueName) -> Result<(Millis, QueueInfo), Error> {
        let bucket = BucketId::of(&queue);
        let asked = queue.clone();
        let (now, info) = self.read(bucket, move |tasks| z4_tasks::queue(&tasks.rows(), &asked)).await?;
        info.map(|info| (now, info)).ok_or(Error::QueueNotFound(queue))
    }

    /// Returns whether a task of `queue` is due now. False if there is no such queue.
    ///
    /// # Errors
    /// As [`Handle::create`].
    pub async fn has_due(&self, queue: QueueName) -> Result<bool, Error> {
        let bucket = BucketId::of(&queue);
        let next = move |tasks: TasksShown<'_>| tasks.shard.machine().next_due(&tasks.rows(), &queue);
        let (now, due) = self.read(bucket, next).await?;
        Ok(due.is_some_and(|at| at <= now))
    }

    /// Returns up to `limit` queues after `after`, ordered by name, with their counters. One shard must hold all
    /// `buckets`.
    ///
    /// # Errors
    /// As [`Handle::create`].
    pub async fn queues_of(
        &self,
        buckets: BucketSet,
        after: Option<QueueName>,
        limit: usize,
    ) -> Result<Vec<(QueueName, QueueStats)>, Error> {
        let page = Arc::new(move |view: &View| {
            z4_tasks::queues_in(&ViewRows(view), &buckets, after.as_ref(), limit)
        });
        let (_, infos) = self.view(buckets, page).await?;
        Ok(infos.into_iter().map(|info: QueueInfo| (info.name, info.stats)).collect())
    }

    /// Reads from a bucket whose shard this host leads. Returns the wall time of the answer, and the result of `look`.
    /// That function runs on the driver's thread, so it must be quick.
    pub(super) async fn read<T: Send + 'static>(
        &self,
        bucket: BucketId,
        look: impl FnOnce(TasksShown<'_>) -> Result<T, Fault> + Send + 'static,
    ) -> Result<(Millis, T), Error> {
        let permit = self.permit(0)?;
        let (sender, answer) = oneshot::channel();
        let reply = move |found| {
            drop(sender.send(found));
            // The memory belongs to the call, not to the caller. If the caller stops waiting, the call still exists.
            drop(permit);
        };
        let shard = self.shard_of_bucket(bucket);
        let look = move |tasks: TasksShown<'_>| {
            if !tasks.shard.machine().serves(bucket) {
                return Ok(Err(Error::BucketMoved(bucket)));
            }
            let now = tasks.now.wall;
            look(tasks).map(|found| Ok((now, found)))
        };
        self.shared.runner.send(Input::Read(shard, read_tasks(shard, reply, look)));
        answer.await.unwrap_or(Err(Error::Stopping)).map_err(Error::about_bucket)?
    }

    /// Reads a frozen view of buckets whose shard this host leads, on another thread. Returns the wall time of the answer,
    /// and the result.
    pub(super) async fn view<T: Send + 'static>(
        &self,
        buckets: BucketSet,
        read: Arc<impl Fn(&View) -> Result<T, Fault> + Send + Sync + 'static>,
    ) -> Result<(Millis, T), Error> {
        let shard = self.shard_of_bucket(buckets.first().unwrap_or_default());
        let held: BucketSet = self.registry().buckets.of(shard).collect();
        let checked = move |_: Millis, view: &View| {
            let served = held.without(&z4_tasks::move_state(&ViewRows(view))?.closed);
            match buckets.without(&served).first() {
                Some(bucket) => Ok(Err(Error::BucketMoved(bucket))),
                None => read(view).map(Ok),
            }
        };
        let ask = |reply| self.shared.runner.send(Input::Read(shard, read_view(shard, reply)));
        let (now, found) = self.viewed(ask, Arc::new(checked)).await.map_err(Error::about_bucket)?;
        Ok((now, found?))
    }

    /// Gets a view with `ask`, and reads it on another thread. Returns what `ask` says about the view, and the
    /// result. The memory counts as used until the view is gone, even if the caller has stopped waiting. If the
    /// database has dropped the view in the meantime, a new one is taken, once.
    pub(super) async fn viewed<S: Copy + Send + 'static, T: Send + 'static>(
        &self,
        ask: impl Fn(Reply<(S, View)>),
        read: Arc<impl Fn(S, &View) -> Result<T, Fault> + Send + Sync + 'static>,
    ) -> Result<(S, T), Error> {
        let permit = self.permit(0)?;
        // The semaphore is never closed.
        let turn =
            Arc::clone(&self.shared.machines.views).acquire_owned().await.map_err(|_| Error::Stopping)?;
        let held = Arc::new((permit, turn));
        let mut retried = false;
        loop {
            let (reply, answer) = oneshot::channel();
            let with_view = Arc::clone(&held);
            ask(Box::new(move |answer: Result<(S, View), Error>| {
                // Dropping the view also gives back the memory.
                drop(reply.send(answer.map(|(said, view)| (said, view, with_view))));
            }));
            let (said, view, held) = answer.await.unwrap_or(Err(Error::Stopping))?;
            let read = Arc::clone(&read);
            let result = blocking(move || {
                let result = read(said, &view).map_err(storage);
                drop(view);
                drop(held);
                result
            })
            .await;
            match result {
                Err(Error::Storage(Kind::Unavailable, _)) if !retried => retried = true,
                result => return result.map(|found| (said, found)),
            }
        }
    }
}

/// Reads a page from a view. Returns None if there is no such queue.
pub(super) fn page(view: &View, request: &ListRequest) -> Result<Option<Page>, Fault> {
    let ListRequest { queue, filter, after, limit, test } = request;
    let rows = ViewRows(view);
    if z4_tasks::queue(&rows, queue)?.is_none() {
        return Ok(None);
    }
    match test {
        None => z4_tasks::list(&rows, queue, *filter, after.as_ref(), *limit).map(Some),
        Some(test) => tested_page(&rows, request, test).map(Some),
    }
}

/// Reads tasks until enough have passed the test, or enough were tested.
fn tested_page(rows: &ViewRows<'_>, request: &ListRequest, test: &Test) -> Result<Page, Fault> {
    let limit = request.limit.max(1) as usize;
    let mut page = Page { tasks: Vec::new(), next: request.after };
    let (mut looked, mut bytes) = (0, 0);
    for _ in 0..READS_MAX {
        let found = z4_tasks::list(rows, &request.queue, request.filter, page.next.as_ref(), LIST_PAGE_MAX)?;
        looked += found.tasks.len();
        for task in found.tasks.into_iter().filter(|task| (test.0)(task)) {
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

pub(super) fn storage(error: Fault) -> Error {
    Error::Storage(error.kind, error.what)
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    tokio::task::spawn_blocking(work).await.unwrap_or(Err(Error::Stopping))
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::config::Config;
    use crate::machine_calls::VIEWS_MAX;
    use crate::running::Host;
    use z4_tasks::command::{Due, NewTask};

    pub(in crate::handle) fn task(due: Due) -> NewTask {
        NewTask { payload: vec![7; 10].into(), due, ..NewTask::default() }
    }

    #[tokio::test]
    async fn queues_are_listed_in_pages_and_reads_release_their_memory() {
        let dir = tempfile::tempdir().expect("a directory");
        let host = Host::start_alone(&Config::single("one", dir.path()), |_| {}).expect("starts");
        assert!(host.wait_until_serving(std::time::Duration::from_secs(60)), "leads its shards");
        let handle = host.handle();
        let names: Vec<_> = (0..10).map(|n| QueueName::new(&format!("q{n}")).expect("valid")).collect();
        for (at, name) in names.iter().enumerate() {
            let tasks = vec![task(Due::Now); at + 1];
            handle.create(name.clone(), None, &tasks).await.expect("creates");
        }
        let mut listed = Vec::new();
        for shard in (1..=4).map(z4_types::ShardId) {
            let buckets = handle.registry().buckets.of(shard).collect();
            let mut last = None;
            while let page = handle.queues_of(buckets, last.clone(), 3).await.expect("a page")
                && !page.is_empty()
            {
                assert!(page.len() <= 3);
                last = page.last().map(|(name, _)| name.clone());
                listed.extend(page.into_iter().map(|(name, _)| name));
            }
        }
        listed.sort();
        assert_eq!(listed, names);
        let request =
            |queue| ListRequest { queue, filter: ListFilter::default(), after: None, limit: 100, test: None };
        let (_, page) = handle.list(request(names[4].clone())).await.expect("a page");
        assert_eq!(page.tasks.len(), 5);
        let unknown = QueueName::new("unknown").expect("valid");
        assert_eq!(
            handle.list(request(unknown.clone())).await.err(),
            Some(Error::QueueNotFound(unknown)),
            "and it is not created"
        );
        let snapshot = handle.snapshot().await.expect("a snapshot");
        assert_eq!((snapshot.queues_total, snapshot.totals.waiting), (10, 55));
        assert_eq!(snapshot.queues[0].0, names[9], "the largest backlog first");
        assert_eq!(
            (handle.request_bytes(), handle.shared.machines.views.available_permits()),
            (0, VIEWS_MAX)
        );
        host.stop().expect("stops");
    }
}
