//! Lists the events of a queue, and waits for the first one if the caller wants that.
//!
//! A page is read on the driver's thread. That is quick, because readers usually want the newest events, which are in
//! memory.
//!
//! # Invariants
//! - A call that waits registers as a watcher before it reads. Both go through the same inbox, so no event is missed.
//! - A call that waits has a fixed place in the events. So it misses none if it is repeated at another leader or shard.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};
use z4_access::{Resource, Verb};
use z4_host::{Error, Idempotency, PoolKind};
use z4_task_shard::{EventsRequest, WatcherId, WatcherWaker, WriteRequest};
use z4_tasks::{EventStart, ReadEventsResult};
use z4_types::{BucketId, Failure};

use super::QueueApi;
use crate::rpc::{Rpc, RpcContext};

/// How long a call can wait for the first event.
pub const EVENTS_WAIT_MAX: Duration = Duration::from_secs(60);

pub(super) static EVENTS: Rpc<(EventsRequest, Duration), ReadEventsResult> =
    Rpc::new("queues.events", |context, (request, wait)| Box::pin(events(context, request, wait)));

/// Removes a watcher from its shard when it is dropped.
struct Watching<'a>(RpcContext<'a>, WatcherId);

impl QueueApi<'_> {
    /// Returns a page of the events of a queue. If there are none yet, waits for `wait` at most, or until the host
    /// stops.
    pub async fn events(
        self,
        mut request: EventsRequest,
        wait: Duration,
    ) -> Result<ReadEventsResult, Failure> {
        let (call, bucket, began) = (self.0, BucketId::of(&request.queue), Instant::now());
        call.authorize(Verb::Read, Resource::Queue(request.queue.as_str()))?;
        if wait.is_zero() {
            return call.ask(bucket, &EVENTS, (request, wait)).await;
        }
        if request.start == EventStart::Now {
            match call.ask(bucket, &EVENTS, (request.clone(), Duration::ZERO)).await? {
                ReadEventsResult::Page(page) => request.start = EventStart::At(page.next),
                none => return Ok(none),
            }
        }
        let arguments = || (request.clone(), call.deadline.wait_left(wait.min(EVENTS_WAIT_MAX), began));
        tokio::select! {
            biased;
            events = call.run(call.route(bucket, Idempotency::Reads), &EVENTS, arguments) => events,
            () = call.service().stopping() => call.ask(bucket, &EVENTS, (request.clone(), Duration::ZERO)).await,
        }
    }
}

async fn events(
    context: RpcContext<'_>,
    mut request: EventsRequest,
    wait: Duration,
) -> Result<ReadEventsResult, Error> {
    let (until, bell) = (Instant::now() + wait, Arc::new(WatcherWaker::default()));
    let _watching = if wait.is_zero() {
        None
    } else {
        let place = context.place(PoolKind::EventWaits)?;
        let watcher = WatcherId(context.service.0.consumers.number());
        context.local().write(
            context.shard,
            WriteRequest::Watch { watcher, queue: request.queue.clone(), bell: Arc::clone(&bell) },
        );
        Some((place, Watching(context, watcher)))
    };
    loop {
        let EventsRequest { queue, start, filter, limit } = request.clone();
        let reading = context.read([BucketId::of(&queue)], move |tasks| {
            z4_tasks::events(&tasks.rows(), &queue, start, &filter, limit)
        });
        let (_, found) = reading.await?;
        let ReadEventsResult::Page(page) = &found else { return Ok(found) };
        if !page.events.is_empty() || Instant::now() >= until {
            return Ok(found);
        }
        request.start = EventStart::At(page.next);
        if !page.more {
            let Ok(rung) = timeout_at(until, bell.rung()).await else { return Ok(found) };
            rung?;
        }
    }
}

impl Drop for Watching<'_> {
    fn drop(&mut self) {
        self.0.local().write(self.0.shard, WriteRequest::Unwatch { watcher: self.1 });
    }
}
