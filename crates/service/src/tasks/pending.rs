//! Finds the follow-ups and batch callbacks that are not tasks yet, for erasures, purges and lists.
//!
//! Like a search, this goes through the buckets in their order, so a page token stays valid when they move.

use serde::{Deserialize, Serialize};
use z4_access::{GrantTarget, NameSet, Resource, TargetKind, Verb};
use z4_filter::TaskFields;
use z4_host::{Error, Idempotency, RouteDestination};
use z4_tasks::command::{DueTime, ErasureTarget, NewTask};
use z4_tasks::{PendingTask, RowReader};
use z4_types::{
    BucketId, BucketSet, ClusterVersion, Failure, Millis, Priority, QueueName, TaskId, TaskState, hex,
    labels, unhex,
};

use super::TaskApi;
use crate::call::CallContext;
use crate::refusals::bad_token;
use crate::rpc::{NameRanges, Rpc};
use crate::tasks::filters;

/// How many bytes of rows a page reads. That is at most a few thousand tasks.
const PAGE_BYTES_MAX: usize = 256 << 10;

/// A follow-up or a callback that has not been created yet.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct PendingTaskInfo {
    /// How an erasure names it.
    pub target: ErasureTarget,
    /// The queue that stores it.
    pub source: QueueName,
    /// The queue that will get it.
    pub destination: QueueName,
    /// When it was stored.
    pub since: Millis,
    /// The batch that counts it.
    pub batch: Option<TaskId>,
    /// Its line of JSON, if it was exported.
    pub line: Option<String>,
}

/// A page of pending tasks. It can be empty although more follow.
#[derive(Debug, Clone)]
pub struct PendingTaskPage {
    /// What was found.
    pub tasks: Vec<PendingTaskInfo>,
    /// Where to continue. Empty at the end.
    pub next_page_token: String,
}

/// Which pending tasks to find.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct PendingQuery {
    pub(super) filter: String,
    /// The caller's rights must cover both the queue that stores a task and the one that will get it.
    pub(super) allowed: NameRanges,
    /// The caller must have asked for one of those two queues.
    pub(super) selected: NameRanges,
    /// The tasks for this queue are exported.
    pub(super) exported: Option<QueueName>,
}

/// What one shard is asked to search.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct PendingRequest {
    query: PendingQuery,
    buckets: BucketSet,
    /// Where to begin in the first bucket.
    from: Vec<u8>,
}

/// One shard's matches.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct PendingResponse {
    items: Vec<PendingTaskInfo>,
    /// Where to resume, or `None` if the shard has read all its buckets.
    stopped: Option<(BucketId, Vec<u8>)>,
}

pub(crate) static FIND_PENDING: Rpc<PendingRequest, PendingResponse> =
    Rpc::new("tasks.find_pending", |context, request| {
        Box::pin(context.view(request.buckets, move |rows, now| read(rows, &request, now)))
    });

impl TaskApi<'_> {
    /// Lists the tasks that are on their way to or from a queue. With `exports`, the incoming ones have lines.
    pub async fn list_pending(
        self,
        queue: &QueueName,
        exports: bool,
        page_token: &str,
    ) -> Result<PendingTaskPage, Failure> {
        self.0.authorize(Verb::Read, Resource::Queue(queue.as_str()))?;
        if exports {
            self.0.authorize(Verb::ReadPayloads, Resource::Queue(queue.as_str()))?;
        }
        self.0.require_version(ClusterVersion::THIRD, "listing pending tasks").await?;

        let query = PendingQuery {
            filter: String::new(),
            allowed: self.0.session.allowed_names(Verb::Read, TargetKind::Queues)?.ranges().to_vec(),
            selected: GrantTarget::Queues(queue.as_str().into()).names(TargetKind::Queues).ranges().to_vec(),
            exported: exports.then(|| queue.clone()),
        };
        let mut page = find(self.0.aside(), query, page_token).await?;
        // A callback belongs to its batch until it is sent.
        page.tasks.retain(|task| matches!(task.target, ErasureTarget::Outgoing(_)));

        let exported = page.tasks.iter().filter(|task| task.line.is_some()).count() as u64;
        if exported > 0 {
            let text = || format!("export the pending tasks of queue {queue}");
            self.0.audit_series("tasks-exported", queue.as_str(), exported, text).await;
        }
        Ok(page)
    }
}

/// Returns a page from one shard.
pub(super) async fn find(
    call: CallContext<'_>,
    query: PendingQuery,
    page_token: &str,
) -> Result<PendingTaskPage, Failure> {
    let token = unhex(page_token).ok_or_else(bad_token)?;
    let (first, from) = token.split_first_chunk().unwrap_or((&[0; 2], &[]));
    let first = BucketId::new(u16::from_be_bytes(*first)).ok_or_else(bad_token)?;

    let registry = call.handle().registry();
    let shard = RouteDestination::Bucket(first).shard(&registry)?;
    let unread: BucketSet = BucketSet::ALL.iter().filter(|bucket| *bucket >= first).collect();
    let buckets =
        unread.iter().take_while(|bucket| registry.buckets.holder(*bucket) == Some(shard)).collect();
    let request = PendingRequest { query, buckets, from: from.to_vec() };
    let found = call.run(call.route(shard, Idempotency::Reads), &FIND_PENDING, || request.clone()).await?;

    let next = found.stopped.or_else(|| Some((unread.without(&buckets).first()?, Vec::new())));
    let token = next.map(|(bucket, from)| hex(&bucket.number().to_be_bytes()) + &hex(&from));
    Ok(PendingTaskPage { tasks: found.items, next_page_token: token.unwrap_or_default() })
}

fn read(rows: &dyn RowReader, request: &PendingRequest, now: Millis) -> Result<PendingResponse, Error> {
    let filter = filters::parse(&request.query.filter, now)?;
    let allowed = NameSet::from_iter(request.query.allowed.clone());
    let selected = NameSet::from_iter(request.query.selected.clone());
    let matches = |pending: &PendingTask| {
        let queues = [&pending.source, &pending.follow_up.queue].map(|queue| queue.as_str().as_bytes());
        let is_allowed = queues.iter().all(|queue| allowed.contains(queue));
        let is_selected = queues.iter().any(|queue| selected.contains(queue));
        is_allowed
            && is_selected
            && filter.matches(&PendingFields {
                task: &pending.follow_up.task,
                since: pending.since,
                is_sent: matches!(pending.target, ErasureTarget::Outgoing(_)),
            })
    };

    let mut items = Vec::new();
    let mut from = &request.from[..];
    let mut room = PAGE_BYTES_MAX;
    for bucket in request.buckets.iter() {
        let page = z4_tasks::pending_tasks(rows, bucket, std::mem::take(&mut from), room)?;
        for pending in page.tasks.into_iter().filter(matches) {
            let is_exported = request.query.exported.as_ref() == Some(&pending.follow_up.queue);
            let line = if is_exported { pending.export() } else { None };
            items.push(PendingTaskInfo {
                target: pending.target,
                source: pending.source,
                destination: pending.follow_up.queue,
                since: pending.since,
                batch: pending.follow_up.task.batch(),
                line: line.map(|line| serde_json::to_string(&line).expect("all keys are strings")),
            });
        }
        if let Some(next) = page.next {
            return Ok(PendingResponse { items, stopped: Some((bucket, next)) });
        }
        room = room.saturating_sub(page.bytes);
    }
    Ok(PendingResponse { items, stopped: None })
}

/// Shows a pending task to filters as a task that was created when its row was.
struct PendingFields<'a> {
    task: &'a NewTask,
    since: Millis,
    /// False for a callback whose batch has not finished.
    is_sent: bool,
}

impl TaskFields for PendingFields<'_> {
    fn id(&self) -> TaskId {
        // No real task has the counter 0.
        TaskId::new(self.since, 0, 0)
    }

    fn state(&self) -> TaskState {
        if self.is_sent { TaskState::Waiting } else { TaskState::Blocked }
    }

    fn priority(&self) -> Priority {
        self.task.priority.unwrap_or_default()
    }

    fn deliver_at(&self) -> Millis {
        match self.task.due {
            DueTime::Now => self.since,
            DueTime::At(at) => at,
            DueTime::After(delay) => self.since + delay,
        }
    }

    fn next_try(&self) -> Millis {
        self.deliver_at()
    }

    fn deliveries(&self) -> u32 {
        0
    }

    fn failures(&self) -> u32 {
        0
    }

    fn key(&self) -> &str {
        self.task.key.as_ref().map_or("", |key| &key.name)
    }

    fn group(&self) -> &str {
        self.task.group.as_deref().unwrap_or_default()
    }

    fn consumer(&self) -> &'static str {
        ""
    }

    fn last_error(&self) -> &'static str {
        ""
    }

    fn labels(&self) -> impl Iterator<Item = &str> {
        self.task.metadata.iter().map(|(_, value)| value.as_str())
    }

    fn cause(&self) -> String {
        String::new()
    }

    fn variant(&self) -> String {
        String::new()
    }

    fn ended_at(&self) -> Option<Millis> {
        None
    }

    fn payload(&self) -> &[u8] {
        &self.task.payload
    }

    fn metadata(&self, name: &str) -> Option<&str> {
        labels::get(&self.task.metadata, name)
    }
}
