//! The events of a queue: in pages, or live.
//!
//! A live stream remembers the token of the last batch that it has returned. If its connection breaks, it opens
//! another one and continues after that batch, so no event is lost or repeated. If you want to continue after a
//! restart of your program, save the token of the last batch that you have processed.
//!
//! # Caveats
//! - The stream moves on as soon as it has returned a batch. It does not know whether you have processed it.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use tonic::Streaming;
use z4_proto::MESSAGE_BYTES_MAX;
use z4_proto::convert;
use z4_proto::v1::events_client::EventsClient;
use z4_proto::{reason, v1};
use z4_types::{ErrorKind, LeaseToken, Millis, TaskId};

use crate::backoff::Backoff;
use crate::call::{Idempotency, deadline, learn};
use crate::channel::Channel;
use crate::client::incomplete;
use crate::endpoints::RouteKey;
use crate::task::pb_duration;
use crate::tls::FailedAddresses;
use crate::{Client, Error, EventType};

/// If nothing has arrived for this many heartbeats, the stream is closed and opened again.
const HEARTBEATS_MISSED_MAX: u32 = 3;

/// Where to begin with the events of a queue.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum EventsFrom {
    /// Begin with the oldest event that the queue has kept.
    Earliest,
    /// Begin with the next event that happens.
    #[default]
    Now,
    /// Begin after the event or the batch that has this resume token.
    Token(String),
}

/// Which events to watch; see [`Client::watch`].
#[derive(Debug, Clone)]
pub struct WatchEvents {
    /// The name of the queue.
    pub queue: String,
    /// Where to begin: with old events, with new ones, or after a token.
    pub from: EventsFrom,
    /// Watch only events of these types. Empty for all types.
    pub types: Vec<EventType>,
    /// Watch only events of this task.
    pub task: Option<TaskId>,
    /// The longest time between two batches, 1 s to 60 s. If nothing has happened, an empty batch is sent.
    pub heartbeat: Duration,
    /// How long to try to connect again after the connection has broken. Before the first batch, the client's
    /// deadline applies if it is shorter.
    #[doc(alias = "timeout")]
    pub patience: Duration,
}

impl WatchEvents {
    /// Asks for all events of `queue` from now on, with a heartbeat of 5 s and a patience of 60 s.
    #[must_use]
    pub fn new(queue: impl Into<String>) -> Self {
        Self {
            queue: queue.into(),
            from: EventsFrom::Now,
            types: Vec::new(),
            task: None,
            heartbeat: Duration::from_secs(5),
            patience: Duration::from_secs(60),
        }
    }
}

/// An event: one step in the life of a task.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Event {
    /// The number of the event within its queue.
    pub sequence: u64,
    /// When the event happened, by the shard's clock.
    pub time: Millis,
    /// The id of the task.
    pub task: TaskId,
    /// What happened.
    pub event: EventType,
    /// When the task is tried next. Only set if the event is that the task was created, updated, redriven or
    /// released, or that it has failed.
    pub next_try: Option<Millis>,
    /// The priority of the task. Only set if the event is that the task was created or updated.
    pub priority: Option<u8>,
    /// The group of the task. Only set if the event is that the task was created.
    pub group: Option<String>,
    /// The key of the task. Only set if the event is that the task was created.
    pub key: Option<String>,
    /// The name of the consumer that has leased the task.
    pub consumer: Option<String>,
    /// The token of the lease that began or ended.
    pub token: Option<LeaseToken>,
    /// How often the task was delivered so far. Only set if the event is that a consumer has leased the task.
    pub deliveries: Option<u32>,
    /// How often the task has failed so far. Only set if the event is a failure.
    pub failures: Option<u32>,
    /// When the lease of the task ends. Only set if the event is that a consumer has leased the task.
    pub lease_until: Option<Millis>,
    /// Why the task has failed, up to 256 bytes.
    pub reason: Option<String>,
    /// The token of this event. With [`EventsFrom::Token`] you can continue after it.
    pub resume_token: String,
}

impl Event {
    fn from_pb(pb: v1::Event) -> Result<Self, Error> {
        let time = |at: Option<z4_proto::Timestamp>| at.map(|at| convert::millis(at, "event")).transpose();
        let text = |text: String| Some(text).filter(|text| !text.is_empty());
        let count = |count: u32| Some(count).filter(|count| *count > 0);
        Ok(Self {
            sequence: pb.sequence,
            time: time(pb.time)?.ok_or_else(|| incomplete("time of an event"))?,
            task: convert::task_id(&pb.task_id, "task_id")?,
            // A newer server may have event types that this version does not know.
            event: EventType::try_from(pb.r#type).unwrap_or(EventType::Unspecified),
            next_try: time(pb.next_try)?,
            priority: pb.priority.map(|priority| u8::try_from(priority).unwrap_or(u8::MAX)),
            group: text(pb.group),
            key: text(pb.key),
            consumer: text(pb.consumer),
            token: Some(LeaseToken(pb.lease_token)).filter(|token| token.0 > 0),
            deliveries: count(pb.deliveries),
            failures: count(pb.failures),
            lease_until: time(pb.lease_until)?,
            reason: text(pb.reason),
            resume_token: pb.resume_token,
        })
    }
}

/// Some events, in the order in which they happened.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct EventBatch {
    /// The events. Empty if nothing has happened.
    pub events: Vec<Event>,
    /// The token of this batch. With [`EventsFrom::Token`] you can continue after it.
    pub resume_token: String,
    /// Whether there are more events already. Only set by [`Client::list_events`].
    pub more: bool,
}

impl EventBatch {
    fn new(events: Vec<v1::Event>, resume_token: String, more: bool) -> Result<Self, Error> {
        let events = events.into_iter().map(Event::from_pb).collect::<Result<_, _>>()?;
        Ok(Self { events, resume_token, more })
    }
}

fn events(channel: Channel) -> EventsClient<Channel> {
    EventsClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX)
}

fn start(from: &EventsFrom) -> (String, i32) {
    match from {
        EventsFrom::Earliest => (String::new(), v1::EventsFrom::Earliest as i32),
        EventsFrom::Now => (String::new(), v1::EventsFrom::Now as i32),
        EventsFrom::Token(token) => (token.clone(), v1::EventsFrom::Unspecified as i32),
    }
}

impl Client {
    /// Returns up to `limit` events without waiting for new ones. The heartbeat and patience of `wish` are ignored.
    ///
    /// # Errors
    /// `NotFound`; `Conflict` with reason `EVENTS_OFF` if the queue keeps no events, or `EVENTS_COMPACTED` if the
    /// events after the token were deleted; `Invalid` with reason `RESUME_TOKEN_INVALID`; any other kind.
    pub async fn list_events(&self, wish: &WatchEvents, limit: u32) -> Result<EventBatch, Error> {
        let (resume_token, from) = start(&wish.from);
        let request = v1::ListEventsRequest {
            queue: wish.queue.clone(),
            resume_token,
            from,
            types: wish.types.iter().map(|kind| *kind as i32).collect(),
            task_id: wish.task.map(|task| task.to_string()).unwrap_or_default(),
            page_size: limit,
            wait: None,
            last: 0,
        };
        let about = RouteKey::Queue(&wish.queue);
        let send = |c, r| async move { events(c).list_events(r).await };
        let reply = self.call(about, Idempotency::Always, request, send).await?;
        self.endpoints().leads(about, &reply.forwarded_to);
        EventBatch::new(reply.events, reply.resume_token, reply.more)
    }

    /// Returns a live stream of a queue's events. Nothing is sent before you ask for the first batch.
    ///
    /// ```no_run
    /// # async fn example(client: z4_client::Client) -> Result<(), z4_client::Error> {
    /// use z4_client::{EventsFrom, WatchEvents};
    ///
    /// let mut watch = client.watch(WatchEvents { from: EventsFrom::Earliest, ..WatchEvents::new("acme/emails") });
    /// loop {
    ///     let batch = watch.next().await?;
    ///     for event in batch.events {
    ///         println!("{} {:?} {}", event.sequence, event.event, event.task);
    ///     }
    ///     // Save batch.resume_token together with what you have done with the events.
    /// }
    /// # }
    /// ```
    pub fn watch(&self, wish: WatchEvents) -> EventStream {
        EventStream { client: self.clone(), wish, open: None, began: false }
    }
}

/// A live stream of events; see [`Client::watch`].
pub struct EventStream {
    client: Client,
    /// Which events to watch, and where to continue after a lost connection. That position changes with each batch.
    wish: WatchEvents,
    open: Option<Open>,
    /// Whether the stream has received a batch already. If so, we know that the server and the queue exist.
    began: bool,
}

struct Open {
    address: String,
    stream: Streaming<v1::WatchResponse>,
}

impl std::fmt::Debug for EventStream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("EventStream").field("wish", &self.wish).finish_non_exhaustive()
    }
}

impl EventStream {
    /// Returns the token with which you can continue later. None if there was no batch yet.
    #[must_use]
    pub fn resume_token(&self) -> Option<&str> {
        match &self.wish.from {
            EventsFrom::Token(token) => Some(token),
            _ => None,
        }
    }

    /// Waits for the next batch of events. If nothing happens during a heartbeat, the batch is empty. If the
    /// connection breaks, this opens another one.
    ///
    /// Dropping the future loses nothing, so you can use it in a `select!`.
    ///
    /// # Errors
    /// As [`Client::list_events`]. Temporary errors are returned only when they last longer than
    /// [`WatchEvents::patience`]. You can call it again after any error.
    pub async fn next(&mut self) -> Result<EventBatch, Error> {
        let patience = self.wish.patience;
        let patience = if self.began { patience } else { patience.min(self.client.timeout()) };
        let until = Instant::now() + patience;
        let (mut backoff, mut refused) = (Backoff::default(), 0);
        let mut round = FailedAddresses::default();
        loop {
            let (address, error) = match self.receive().await {
                Ok(batch) => return Ok(batch),
                Err(failed) => failed,
            };
            self.open = None;
            let endpoints = self.client.endpoints();
            let error = round.failed(endpoints, &address, error);
            let led = learn(endpoints, RouteKey::Queue(&self.wish.queue), &address, &error);
            let error = round.most_telling(error);
            refused += usize::from(error.reason() == reason::UNREACHABLE);
            let nobody = !self.began && self.client.fails_fast() && refused >= endpoints.len();
            if !error.is_retryable() || nobody {
                return Err(error);
            }
            let wait = if led { Duration::ZERO } else { backoff.next(endpoints.asked_to_wait(&error)) };
            if Instant::now() + wait >= until {
                return Err(error);
            }
            sleep(wait).await;
        }
    }

    /// Receives a batch. Opens a stream if there is none.
    #[expect(clippy::result_large_err, reason = "only the caller in this file sees the error")]
    async fn receive(&mut self) -> Result<EventBatch, (String, Error)> {
        let open = match &mut self.open {
            Some(open) => open,
            none => none.insert(open(&self.client, &self.wish).await?),
        };
        let address = open.address.clone();
        let failed = |error| (address.clone(), error);
        let silence = self.wish.heartbeat.saturating_mul(HEARTBEATS_MISSED_MAX).max(self.client.timeout());
        let message = match timeout(silence, open.stream.message()).await {
            Ok(Ok(Some(message))) => message,
            Ok(Ok(None)) => {
                let what = format!("{address} closed the event stream");
                return Err(failed(Error::new(ErrorKind::Unavailable, reason::DRAINING, what)));
            }
            Ok(Err(status)) => return Err(failed(status.into())),
            Err(_) => return Err(failed(deadline(&address, silence, Idempotency::Always))),
        };
        self.client.endpoints().leads(RouteKey::Queue(&self.wish.queue), &message.forwarded_to);
        // Hosts can join while the stream is open, and we need them if this one fails.
        self.client.look_around();
        let batch = EventBatch::new(message.events, message.resume_token, false).map_err(failed)?;
        self.wish.from = EventsFrom::Token(batch.resume_token.clone());
        self.began = true;
        Ok(batch)
    }
}

#[expect(clippy::result_large_err, reason = "only the caller in this file sees the error")]
async fn open(client: &Client, wish: &WatchEvents) -> Result<Open, (String, Error)> {
    let (resume_token, from) = start(&wish.from);
    let request = v1::WatchRequest {
        queue: wish.queue.clone(),
        resume_token,
        from,
        types: wish.types.iter().map(|kind| *kind as i32).collect(),
        task_id: wish.task.map(|task| task.to_string()).unwrap_or_default(),
        heartbeat: Some(pb_duration(wish.heartbeat)),
    };
    client.find_host(false).await;
    let (address, channel) = client.endpoints().to(RouteKey::Queue(&wish.queue));
    let opened = timeout(client.timeout(), async { events(channel).watch(request).await }).await;
    match opened {
        Ok(Ok(response)) => {
            client.look_around();
            Ok(Open { address, stream: response.into_inner() })
        }
        Ok(Err(status)) => Err((address, status.into())),
        Err(_) => {
            let error = deadline(&address, client.timeout(), Idempotency::Always);
            Err((address, error))
        }
    }
}
