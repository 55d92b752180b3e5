//! Finds the follow-ups and batch callbacks that match the filter of an erasure.
//!
//! Like a search, this goes through the buckets in their order, so a page token stays valid when they move.

use serde::{Deserialize, Serialize};
use z4_access::Names;
use z4_filter::Fields;
use z4_host::{Destination, Error, Repeat};
use z4_tasks::command::{Due, NewTask};
use z4_tasks::{PendingTask, Read};
use z4_types::{BucketId, BucketSet, Failure, Millis, Priority, TaskId, TaskState, hex, labels, unhex};

use super::{ErasureItem, ErasurePlan};
use crate::call::Call;
use crate::refusals::bad_token;
use crate::step::{Ranges, Step};
use crate::tasks::filters;

/// How many bytes of rows a page reads. That is at most a few thousand tasks.
const PAGE_BYTES_MAX: usize = 256 << 10;

/// What one shard is asked to search.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct PendingRequest {
    filter: String,
    /// The caller's rights must cover both the queue that stores a task and the one that will get it.
    allowed: Ranges,
    /// The caller must have asked for one of those two queues.
    selected: Ranges,
    buckets: BucketSet,
    /// Where to begin in the first bucket.
    from: Vec<u8>,
}

/// What one shard has found.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct PendingResponse {
    items: Vec<ErasureItem>,
    /// Where it has stopped, unless it has read all its buckets.
    stopped: Option<(BucketId, Vec<u8>)>,
}

pub(crate) static FIND_PENDING: Step<PendingRequest, PendingResponse> =
    Step::new("tasks.find_pending", |here, request| {
        Box::pin(here.view(request.buckets, move |rows, now| read(rows, &request, now)))
    });

/// Returns a page from one shard.
pub(super) async fn find(
    call: Call<'_>,
    filter: &str,
    allowed: &Names,
    selected: &Names,
    page_token: &str,
) -> Result<ErasurePlan, Failure> {
    let token = unhex(page_token).ok_or_else(bad_token)?;
    let (first, from) = token.split_first_chunk().unwrap_or((&[0; 2], &[]));
    let first = BucketId::new(u16::from_be_bytes(*first)).ok_or_else(bad_token)?;

    let registry = call.handle().registry();
    let shard = Destination::Bucket(first).shard(&registry)?;
    let unread: BucketSet = BucketSet::ALL.iter().filter(|bucket| *bucket >= first).collect();
    let buckets =
        unread.iter().take_while(|bucket| registry.buckets.holder(*bucket) == Some(shard)).collect();
    let request = PendingRequest {
        filter: filter.to_owned(),
        allowed: allowed.ranges().to_vec(),
        selected: selected.ranges().to_vec(),
        buckets,
        from: from.to_vec(),
    };
    let found = call.run(call.route(shard, Repeat::Reads), &FIND_PENDING, || request.clone()).await?;

    let next = found.stopped.or_else(|| Some((unread.without(&buckets).first()?, Vec::new())));
    let token = next.map(|(bucket, from)| hex(&bucket.number().to_be_bytes()) + &hex(&from));
    Ok(ErasurePlan { items: found.items, next_page_token: token.unwrap_or_default() })
}

fn read(rows: &dyn Read, request: &PendingRequest, now: Millis) -> Result<PendingResponse, Error> {
    let filter = filters::parse(&request.filter, now)?;
    let allowed = Names::from_iter(request.allowed.clone());
    let selected = Names::from_iter(request.selected.clone());
    let matches = |pending: &PendingTask| {
        let queues = [&pending.source, &pending.follow_up.queue].map(|queue| queue.as_str().as_bytes());
        let is_allowed = queues.iter().all(|queue| allowed.contains(queue));
        let is_selected = queues.iter().any(|queue| selected.contains(queue));
        is_allowed
            && is_selected
            && filter.matches(&PendingFields { task: &pending.follow_up.task, since: pending.since })
    };

    let mut items = Vec::new();
    let mut from = &request.from[..];
    let mut room = PAGE_BYTES_MAX;
    for bucket in request.buckets.iter() {
        let page = z4_tasks::pending_tasks(rows, bucket, std::mem::take(&mut from), room)?;
        for pending in page.tasks.into_iter().filter(matches) {
            items.push(ErasureItem { target: pending.target, queue: pending.source, state: None });
        }
        if let Some(next) = page.next {
            return Ok(PendingResponse { items, stopped: Some((bucket, next)) });
        }
        room = room.saturating_sub(page.bytes);
    }
    Ok(PendingResponse { items, stopped: None })
}

/// Shows a pending task to filters as a waiting task that was created when its row was.
struct PendingFields<'a> {
    task: &'a NewTask,
    since: Millis,
}

impl Fields for PendingFields<'_> {
    fn id(&self) -> TaskId {
        // No real task has the counter 0.
        TaskId::new(self.since, 0, 0)
    }

    fn state(&self) -> TaskState {
        TaskState::Waiting
    }

    fn priority(&self) -> Priority {
        self.task.priority.unwrap_or_default()
    }

    fn deliver_at(&self) -> Millis {
        match self.task.due {
            Due::Now => self.since,
            Due::At(at) => at,
            Due::After(delay) => self.since + delay,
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

    fn payload(&self) -> &[u8] {
        &self.task.payload
    }

    fn metadata(&self, name: &str) -> Option<&str> {
        labels::get(&self.task.metadata, name)
    }
}
