//! Watch the events of a queue as they happen.
//!
//! A watch is a series of calls for the next page . Each is answered by the host that leads the shard
//! at that time, so the stream continues when the leader changes. The next page is only asked for when the client
//! has taken the previous one. So a slow client uses no more memory. It only falls behind, and is told so if
//! events that it has not seen are deleted.
//!
//! # Invariants
//! - A message contains events and the token behind them. A client that has the message has seen everything up to
//!   its token.
//! - There are at most two pages of a watch in memory: one that is being sent, and one that waits.
//! # Caveats
//! - If the shard has no leader for longer than `TIMEOUT`, the stream ends, and the client has to open it again.

use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use z4_proto::status::FailureExt as _;
use z4_proto::{reason, v1};
use z4_service::{PoolKind, PoolPermit, RespondingHost, RetryBackoff, Session};
use z4_types::Failure;

use super::list;
use crate::convert::{duration, event_filter, events_start, pb_duration, queue_name};

/// How many events one message of a watch stream can have. These are usually 20 KiB, and enough for a hundred
/// thousand events per second.
const PAGE_EVENTS: u32 = 64;
/// How often a message is sent even if there are no events, if the client does not say.
const HEARTBEAT_DEFAULT: Duration = Duration::from_secs(5);
const HEARTBEAT_MIN: Duration = Duration::from_secs(1);
const HEARTBEAT_MAX: Duration = Duration::from_secs(60);
/// How long one request for the next events waits for an event. This is much less than its deadline.
const WAIT: Duration = Duration::from_secs(5);
/// How long to wait for a leader. An election takes less, so after this time the client should try another host.
const TIMEOUT: Duration = Duration::from_secs(15);

type Reply = Result<v1::WatchResponse, Status>;

/// Opens a watch stream. A background task (of tokio) fetches the events.
///
/// # Errors
/// If the request is not valid, or there are too many streams. Errors of the queue are reported in the stream.
pub(super) fn watch(session: Session, request: v1::WatchRequest) -> Result<ReceiverStream<Reply>, Failure> {
    let queue = queue_name(&request.queue, "queue")?;
    events_start(&queue, &request.resume_token, request.from)?;
    event_filter(&request.types, &request.task_id)?;
    let heartbeat = request.heartbeat.map(|span| duration(span, "heartbeat")).transpose()?;
    let heartbeat = heartbeat.map_or(HEARTBEAT_DEFAULT, |span| Duration::from_millis(span.0));
    if !(HEARTBEAT_MIN..=HEARTBEAT_MAX).contains(&heartbeat) {
        let what = format_args!("is {heartbeat:?}; use {HEARTBEAT_MIN:?} to {HEARTBEAT_MAX:?}");
        return Err(Failure::invalid("heartbeat", reason::DURATION_OUT_OF_RANGE, what));
    }
    if session.service().is_stopping() {
        return Err(z4_host::Error::Stopping.into());
    }
    let place = session.take(PoolKind::EventWatches, 1)?;
    let pages = Pages {
        session,
        request: v1::ListEventsRequest {
            queue: request.queue,
            resume_token: request.resume_token,
            from: request.from,
            types: request.types,
            task_id: request.task_id,
            page_size: PAGE_EVENTS,
            wait: None,
            last: 0,
        },
    };
    let (replies, stream) = mpsc::channel(1);
    tokio::spawn(run(pages, heartbeat, replies, place));
    Ok(ReceiverStream::new(stream))
}

/// Sends pages until the client is gone or an error ends the stream.
async fn run(mut pages: Pages, heartbeat: Duration, replies: mpsc::Sender<Reply>, _place: PoolPermit) {
    let mut due = Instant::now();
    loop {
        // We only ask for a page when the client has room for it.
        let Ok(room) = replies.reserve().await else { return };
        let page = tokio::select! {
            page = pages.next(due) => page,
            () = replies.closed() => return,
        };
        match page {
            Ok(page) => room.send(Ok(page)),
            Err(failure) => return room.send(Err(failure.to_status())),
        }
        due = Instant::now() + heartbeat;
    }
}

/// Fetches the events of one watch stream, page by page.
struct Pages {
    session: Session,
    /// The request for the next page.
    request: v1::ListEventsRequest,
}

impl Pages {
    /// Waits for the next page with events. If nothing has happened by the time `due`, returns an empty page.
    async fn next(&mut self, due: Instant) -> Result<v1::WatchResponse, Failure> {
        loop {
            let left = due.saturating_duration_since(Instant::now());
            let wait = u64::try_from(left.min(WAIT).as_millis()).unwrap_or(0);
            self.request.wait = (wait > 0).then(|| pb_duration(z4_types::DurationMs(wait)));
            let page = self.page().await?;
            // If the watch began with "now", it has a fixed place from here on.
            self.request.resume_token.clone_from(&page.resume_token);
            self.request.from = v1::EventsFrom::Unspecified as i32;
            if !page.events.is_empty() || wait == 0 {
                let v1::ListEventsResponse { events, resume_token, forwarded_to, .. } = page;
                return Ok(v1::WatchResponse { events, resume_token, forwarded_to });
            }
        }
    }

    /// Asks for a page until a leader of the shard has answered.
    async fn page(&self) -> Result<v1::ListEventsResponse, Failure> {
        let (until, service) = (Instant::now() + TIMEOUT, self.session.service());
        let (mut pauses, answerer) = (RetryBackoff::default(), RespondingHost::default());
        loop {
            let page = list(self.session.call().noting(&answerer), self.request.clone()).await;
            match page {
                _ if service.is_stopping() => return Err(z4_host::Error::Stopping.into()),
                Ok(page) => {
                    return Ok(v1::ListEventsResponse { forwarded_to: answerer.address(service), ..page });
                }
                Err(failure) if failure.kind.is_temporary() && Instant::now() < until => {
                    self.session.call().pause(&mut pauses, failure).await?
                }
                Err(failure) => return Err(failure),
            }
        }
    }
}
