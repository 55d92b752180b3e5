//! Searches all queues for the tasks that match a filter.
//!
//! There is no index over all queues, so a search goes through them: by bucket, within a bucket by name, and within a
//! queue by `deliver_at`. This order does not depend on which shard holds a bucket. So the page token is just a place
//! in it, and stays valid while buckets move. Each step takes the following buckets as far as one shard holds them.
//!
//! A call ends when its page is full, or after [`WORK`]. So a page can be empty although more follow.
//!
//! # Not here
//! - Which tasks of a queue are read: `search/reading.rs`.

mod reading;

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use z4_access::{NameSet, Resource, TargetKind, Verb};
use z4_host::{Idempotency, RetryBackoff, RouteDestination};
use z4_tasks::TaskInfo;
use z4_types::limits::LIST_PAGE_MAX;
use z4_types::{BucketId, BucketSet, Failure, Millis, TaskId, hex, reason, unhex};

use super::{TaskApi, filters};
use crate::refusals::{bad_token, has_moved};
use crate::rpc::{NameRanges, Rpc};

/// For about this long a call goes on searching.
const WORK: Duration = Duration::from_millis(200);
/// A page ends when its tasks have this many bytes. The last one can add a little more than 1 MiB.
const PAGE_BYTES_MAX: usize = 1 << 20;
/// The first byte of a page token. The tokens of other calls begin with other bytes.
const TOKEN_VERSION: u8 = 4;

/// A page of the tasks that a search has found.
#[derive(Debug, Clone, Default)]
pub struct SearchPage {
    /// Each task, with the time that decides whether it is due. Those of one queue come together.
    pub tasks: Vec<(TaskInfo, Millis)>,
    /// Where the search goes on. Empty when all queues have been searched.
    pub next_page_token: String,
}

/// Which tasks a search looks at.
pub(super) struct SearchScope {
    /// The names of their queues.
    pub(super) names: NameSet,
    /// Whether finished tasks are included, whatever fields the filter uses.
    pub(super) has_all_states: bool,
}

/// Where a search continues within a bucket. The default is the beginning.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Place {
    /// The queues with smaller names are done.
    queue: String,
    /// The `deliver_at` and the id of the last task of this queue that is done.
    after: Option<(Millis, TaskId)>,
}

/// What one shard is asked to search.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct ShardSearch {
    filter: String,
    /// The names of the queues that the caller may read.
    names: NameRanges,
    buckets: BucketSet,
    /// Where to begin in the first of the buckets.
    from: Place,
    room: ScanBudget,
    #[serde(with = "z4_types::SinceVersion::<3>")]
    has_all_states: bool,
}

/// What is left of the limits of a call.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct ScanBudget {
    tasks: usize,
    bytes: usize,
    time: Duration,
}

/// What one shard has found.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ShardMatches {
    tasks: Vec<TaskInfo>,
    now: Millis,
    /// Where it has stopped, unless it has searched all of its buckets.
    stopped: Option<(BucketId, Place)>,
}

pub(super) static SEARCH: Rpc<ShardSearch, ShardMatches> = Rpc::new("tasks.search", |context, part| {
    Box::pin(context.view(part.buckets, move |rows, now| reading::search(rows, &part, now)))
});

impl TaskApi<'_> {
    /// Returns up to `limit` tasks that match `filter`, from all queues that the caller may read. `page_token` is empty
    /// for the first page. Finished tasks are found if the filter names their state, or uses `id`, `key` or `metadata`.
    pub async fn search(self, filter: &str, limit: u32, page_token: &str) -> Result<SearchPage, Failure> {
        let scope = SearchScope { names: self.searchable_names(filter)?, has_all_states: false };
        self.search_in(&scope, filter, limit, page_token).await
    }

    /// Returns the queues in which the caller may use this filter.
    pub(super) fn searchable_names(self, filter: &str) -> Result<NameSet, Failure> {
        let call = self.0;
        let mut names = call.session.allowed_names(Verb::Read, TargetKind::Queues)?;
        filters::check(call, Resource::Any(TargetKind::Queues), filter)?;
        if filters::parse(filter, Millis(0))?.bounds().needs().has(z4_filter::Field::Payload) {
            names = names.intersection(&call.session.allowed_names(Verb::ReadPayloads, TargetKind::Queues)?);
        }
        Ok(names)
    }

    /// Searches queues for which the caller's rights have been checked.
    pub(super) async fn search_in(
        self,
        scope: &SearchScope,
        filter: &str,
        limit: u32,
        page_token: &str,
    ) -> Result<SearchPage, Failure> {
        let call = self.0.aside();
        let began = Instant::now();
        let (mut unread, mut from) = unread(filter, page_token)?;
        call.handle().router().refuse_if_idle()?;

        let mut room =
            ScanBudget { tasks: limit.clamp(1, LIST_PAGE_MAX) as usize, bytes: PAGE_BYTES_MAX, time: WORK };
        let mut page = SearchPage::default();
        let mut pauses = RetryBackoff::default();
        let mut has_advanced = false;
        while let Some(first) = unread.first().filter(|_| !room.is_used_up()) {
            // Buckets are read in their order, so that a page token stays valid when they move.
            let registry = call.handle().registry();
            let shard = RouteDestination::Bucket(first).shard(&registry)?;
            let buckets: BucketSet =
                unread.iter().take_while(|bucket| registry.buckets.holder(*bucket) == Some(shard)).collect();
            let names = scope.names.ranges().to_vec();
            let part = ShardSearch {
                filter: filter.to_owned(),
                names,
                buckets,
                from: from.clone(),
                room,
                has_all_states: scope.has_all_states,
            };

            let found = match call.run(call.route(shard, Idempotency::Reads), &SEARCH, || part.clone()).await
            {
                Ok(found) => found,
                Err(failure) if has_moved(&failure) && !has_advanced => {
                    call.pause(&mut pauses, failure).await?;
                    continue;
                }
                // The caller gets what we have. If the trouble lasts, the next call reports it.
                Err(failure) if has_advanced && failure.kind.is_temporary() => break,
                Err(failure) => return Err(failure),
            };

            for mut task in found.tasks {
                room.take(&task);
                self.hide_payloads([&mut task]);
                page.tasks.push((task, found.now));
            }

            // If the shard has used up the room, the next page begins where it has stopped.
            if let Some((bucket, place)) = found.stopped {
                unread = unread.iter().filter(|other| *other >= bucket).collect();
                from = place;
                break;
            }
            unread = unread.without(&buckets);
            from = Place::default();
            has_advanced = true;
            room.time = WORK.saturating_sub(began.elapsed());
        }

        page.next_page_token = unread.first().map(|bucket| token(bucket, &from)).unwrap_or_default();
        Ok(page)
    }
}

impl ScanBudget {
    fn take(&mut self, task: &TaskInfo) {
        self.tasks = self.tasks.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(task.weight());
    }

    fn is_used_up(&self) -> bool {
        self.tasks == 0 || self.bytes == 0 || self.time.is_zero()
    }
}

/// Checks a request. Returns the buckets that are still to be searched, and the place in the first of them.
fn unread(filter: &str, page_token: &str) -> Result<(BucketSet, Place), Failure> {
    let filter = filters::parse(filter, Millis(0))?;
    if filter.is_empty() {
        let what = "is empty; specify which tasks to find, such as key = order-17 or state = dead";
        return Err(Failure::invalid("filter", reason::FILTER_INVALID, what));
    }
    let (first, place): (u16, Place) = match unhex(page_token).ok_or_else(bad_token)?.as_slice() {
        [] => Default::default(),
        [TOKEN_VERSION, rest @ ..] => postcard::from_bytes(rest).map_err(|_| bad_token())?,
        _ => return Err(bad_token()),
    };
    let first = BucketId::new(first).ok_or_else(bad_token)?;
    let possible = filter.required().id.map_or(BucketSet::ALL, |id| id.bucket().into());
    Ok((possible.iter().filter(|bucket| *bucket >= first).collect(), place))
}

fn token(bucket: BucketId, place: &Place) -> String {
    hex(&postcard::to_vec(&(TOKEN_VERSION, bucket.number(), place)).expect("the lengths are known"))
}
