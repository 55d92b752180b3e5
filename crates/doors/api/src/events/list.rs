//! List the events of a queue, and wait for the first one if the caller wants that.
//!
//! # Invariants
//! - A call that waits registers as a watcher before it reads. So no event between the two is missed.
//! - A call that waits has a fixed place in the events. So it misses none if it is repeated at another leader or shard.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};
use z4_grpc::{Call, Destination};
use z4_host::{EventsRequest, Watcher};
use z4_proto::reason;
use z4_proto::status::Failure;
use z4_proto::v1;
use z4_tasks::{EventPage, Events, Position, ResumeToken, Start};
use z4_types::limits::LIST_PAGE_MAX;
use z4_types::{BucketId, Kind, QueueName};

use crate::convert::{duration, event_filter, events_start, pb_duration, pb_event, queue_name, resume_token};
use crate::moves::{follow, wait_left};

/// How long a call can wait for the first event.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(60);
/// How many events a page has if the caller does not say.
const PAGE_DEFAULT: u32 = 100;

/// Returns a page of events for a call that does not belong to a watch stream. If it has to wait for an event, it
/// counts towards the limit of waiting calls.
pub(super) async fn once(
    call: Call<'_>,
    mut request: v1::ListEventsRequest,
) -> Result<v1::ListEventsResponse, Failure> {
    let asked = request.wait.map(|span| duration(span, "wait")).transpose()?;
    let Some(asked) = asked else { return follow(call, request, list).await };
    let (began, _waiting) = (Instant::now(), call.wait()?);
    if request.from == v1::EventsFrom::Now as i32 {
        let now = follow(call, v1::ListEventsRequest { wait: None, ..request.clone() }, list).await?;
        (request.resume_token, request.from) = (now.resume_token, v1::EventsFrom::Unspecified as i32);
    }
    follow(call, request, |call, request| {
        let wait = Some(pb_duration(wait_left(asked, WAIT_MAX, began)));
        list(call, v1::ListEventsRequest { wait, ..request })
    })
    .await
}

pub(super) async fn list(
    call: Call<'_>,
    request: v1::ListEventsRequest,
) -> Result<v1::ListEventsResponse, Failure> {
    let queue = queue_name(&request.queue, "queue")?;
    let bucket = Destination::Buckets(BucketId::of(&queue));
    call.serve(bucket, request, |request| here(call, queue, request)).await
}

async fn here(
    call: Call<'_>,
    queue: QueueName,
    request: v1::ListEventsRequest,
) -> Result<v1::ListEventsResponse, Failure> {
    let wait = request.wait.map(|span| duration(span, "wait")).transpose()?;
    let wait = wait.map_or(Duration::ZERO, |span| Duration::from_millis(span.0).min(WAIT_MAX));
    let asked = if request.page_size == 0 { PAGE_DEFAULT } else { request.page_size.min(LIST_PAGE_MAX) };
    let mut query = EventsRequest {
        start: events_start(&queue, &request.resume_token, request.from)?,
        filter: event_filter(&request.types, &request.task_id)?,
        limit: asked as usize,
        queue,
    };
    let until = call.deadline.within(wait);
    let watcher = if wait.is_zero() {
        None
    } else {
        let watcher = call.handle().watch_events(query.queue.clone());
        Some(watcher.map_err(|error| call.door.failure(&error))?)
    };
    loop {
        let page = page(&query.queue, call.read(call.handle().events(query.clone())).await?)?;
        query.start = Start::At(page.next);
        if page.events.is_empty() {
            match &watcher {
                Some(_) if page.more && Instant::now() < until => continue,
                Some(watcher) if !page.more && happened(call, watcher, until).await? => continue,
                _ => {}
            }
        }
        let EventPage { events, next, more } = page;
        let queue = &query.queue;
        return Ok(v1::ListEventsResponse {
            events: events.into_iter().map(|event| pb_event(queue, next, event)).collect(),
            resume_token: token(queue, next),
            more,
            forwarded_to: String::new(),
        });
    }
}

/// Waits for a new event until `until`. Returns whether there is one.
async fn happened(call: Call<'_>, watcher: &Watcher, until: Instant) -> Result<bool, Failure> {
    tokio::select! {
        biased;
        happened = watcher.happened() => happened.map(|()| true).map_err(|why| call.door.failure(&why)),
        () = call.door.stopping() => Ok(false),
        () = sleep_until(until) => Ok(false),
    }
}

fn token(queue: &QueueName, position: Position) -> String {
    resume_token(&ResumeToken { queue: queue.clone(), position })
}

/// Converts the events that were found into a page for the client, or returns the error if there is none.
fn page(queue: &QueueName, found: Events) -> Result<EventPage, Failure> {
    Err(match found {
        Events::Page(page) => return Ok(page),
        Events::NoQueue => {
            let what =
                format!("queue {queue} does not exist: no task was ever created in it, or it was deleted");
            Failure::new(Kind::NotFound, reason::QUEUE_NOT_FOUND, what)
        }
        Events::Off => {
            let what = format!(
                "queue {queue} does not keep events; turn them on with `z4t queue set {queue} --events-kept N`"
            );
            Failure::new(Kind::Conflict, reason::EVENTS_OFF, what)
        }
        Events::Compacted { oldest } => {
            let what = format!(
                "the next events after this resume token are no longer kept: there were too many, or events were turned off, or \
                 queue {queue} was deleted. The oldest event is {}; continue from {}",
                oldest.sequence(),
                token(queue, oldest)
            );
            Failure::new(Kind::Conflict, reason::EVENTS_COMPACTED, what)
        }
        Events::Ahead => {
            let what = "is newer than the last event, so it belongs to another queue or to deleted data; start without it";
            Failure::invalid("resume_token", reason::RESUME_TOKEN_INVALID, what)
        }
    })
}
