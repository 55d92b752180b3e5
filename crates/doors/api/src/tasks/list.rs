//! List the tasks of a queue in order of `deliver_at`, page by page.
//!
//! For the state machine, scheduled and due tasks have the same state. Only the shard's clock tells them apart. So
//! a list with a filter, or of one of these states, reads the clock first and then limits the due time.
//!
//! # Not here
//! - What a page token contains: `z4-tasks`. Here it is only converted to hexadecimal text. Stale lists have other
//!   tokens: `stale.rs`.

use z4_grpc::Call;
use z4_host::ListRequest;
use z4_proto::reason;
use z4_proto::status::Failure;
use z4_proto::v1;
use z4_tasks::{ListFilter, PageToken};
use z4_types::limits::LIST_PAGE_MAX;
use z4_types::{BucketId, Duration, Millis, QueueName};

use super::stale;
use crate::convert::{millis, queue_name};
use crate::filters::{self, Wanted};
use crate::messages;

pub(crate) use z4_types::{hex, unhex};

/// How many tasks a page has if the caller does not say.
const PAGE_DEFAULT: u32 = 100;

pub(super) async fn list(
    call: Call<'_>,
    request: v1::ListTasksRequest,
) -> Result<v1::ListTasksResponse, Failure> {
    let queue = queue_name(&request.queue, "queue")?;
    let bucket = BucketId::of(&queue);
    if request.stale {
        return call.serve_stale(bucket, request, |request| stale::list(call, queue.clone(), request)).await;
    }
    call.serve(bucket, request, |request| here(call, queue, request)).await
}

async fn here(
    call: Call<'_>,
    queue: QueueName,
    request: v1::ListTasksRequest,
) -> Result<v1::ListTasksResponse, Failure> {
    let query = Query::of(&request)?;
    let after = page_token(&request.page_token)?;
    let limit = query.limit;
    let (mut wanted, mut split_at) = (Wanted { filter: query.filter, test: None }, None);
    if query.depends_on_clock() || !request.filter.is_empty() {
        let (now, _) = call.read(call.handle().queue(queue.clone())).await?;
        let Some(found) = filters::wanted(&request.filter, query.filter_at(now), now)? else {
            return Ok(v1::ListTasksResponse::default());
        };
        (wanted, split_at) = (found, Some(now));
    }
    let Wanted { filter, test } = wanted;
    let (now, page) =
        call.read(call.handle().list(ListRequest { queue, filter, after, limit, test })).await?;
    // If the caller asks for scheduled tasks, all are shown as scheduled, even if one has become due between the
    // two reads.
    let now = split_at.unwrap_or(now);
    Ok(v1::ListTasksResponse {
        tasks: page.tasks.into_iter().map(|task| messages::task(task, now)).collect(),
        next_page_token: page.next.map(|token| hex(&token.to_bytes())).unwrap_or_default(),
        freshness: None,
        forwarded_to: String::new(),
    })
}

/// What a request to list tasks asks for, except its queue and its page.
#[derive(Debug, Clone, Copy)]
pub(super) struct Query {
    state: v1::TaskState,
    /// The filter without the current time. It does not distinguish scheduled tasks from due ones;
    /// [`Query::filter_at`] does.
    pub(super) filter: ListFilter,
    pub(super) limit: u32,
}

impl Query {
    /// Reads what a list request asks for.
    ///
    /// # Errors
    /// If a field of the request is not valid.
    pub(super) fn of(request: &v1::ListTasksRequest) -> Result<Self, Failure> {
        let from = request.from.map(|time| millis(time, "from")).transpose()?;
        let to = request.to.map(|time| millis(time, "to")).transpose()?;
        let state = v1::TaskState::try_from(request.state).map_err(|_| {
            let what = format_args!("{} is not a TaskState; use a number from 0 to 8", request.state);
            Failure::invalid("state", reason::FIELD_INVALID, what)
        })?;
        let filter = ListFilter { states: state.stored(), from, to, ..ListFilter::OPEN };
        filters::check(&request.filter)?;
        Ok(Self { state, filter, limit: page_size(request.page_size) })
    }

    /// Returns whether only scheduled tasks are asked for, or only due ones.
    pub(super) fn depends_on_clock(self) -> bool {
        matches!(self.state, v1::TaskState::Due | v1::TaskState::Scheduled)
    }

    /// Returns the filter for the time `now`, which also distinguishes scheduled tasks from due ones.
    pub(super) fn filter_at(self, now: Millis) -> ListFilter {
        let next = Some(now + Duration(1));
        match self.state {
            v1::TaskState::Due => ListFilter { tried_to: next, ..self.filter },
            v1::TaskState::Scheduled => ListFilter { tried_from: next, ..self.filter },
            _ => self.filter,
        }
    }
}

/// Returns how many items a page has. If the caller asks for more than the limit, it gets the limit, as AIP-158
/// recommends.
pub(crate) fn page_size(asked: u32) -> u32 {
    if asked == 0 { PAGE_DEFAULT } else { asked.min(LIST_PAGE_MAX) }
}

/// Returns the failure for a token that we have never returned.
pub(crate) fn bad_token() -> Failure {
    let what = "is not a token that z4 has returned; start again without it";
    Failure::invalid("page_token", reason::PAGE_TOKEN_INVALID, what)
}

fn page_token(text: &str) -> Result<Option<PageToken>, Failure> {
    if text.is_empty() {
        return Ok(None);
    }
    let bytes = unhex(text).ok_or_else(bad_token)?;
    stale::refuse_token(&bytes)?;
    PageToken::from_bytes(&bytes).map(Some).map_err(|_| bad_token())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_token_can_be_written_as_text_and_read_back() {
        assert_eq!(unhex(&hex(&[0, 15, 16, 255])), Some(vec![0, 15, 16, 255]));
        for wrong in ["0", "0g", "é", "ffff"] {
            assert!(page_token(wrong).is_err());
        }
    }
}
