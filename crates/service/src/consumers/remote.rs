//! A consumer that is connected to another host than the leader of its shard. There it is a *guest*.
//!
//! ```text
//! client ── follower ──┬─ STAY ────> leader     open as long as the consumer lives
//!                      ├─ TELL ────>            credit, close, leave: one call at a time, in their order
//!                      └─ FETCH ───>            a message of tasks, when the client has taken the ones before
//! ```
//! If the follower dies, its connection ends, and `STAY` with it. The shard then treats the consumer as lost, like one
//! whose own connection has broken. Tasks that the client does not read wait on the leader, within its limits for
//! consumers.
//!
//! # Invariants
//! - Each task that arrives here is passed on or given back, also after the consumer has left.
//! - Tasks that no client is ready for take at most half of the follower's outbox. So stalled clients hold up nobody
//!   else.

use std::sync::Arc;

use tokio::sync::{Mutex, Notify, Semaphore};
use z4_host::{ELECTION_WAIT, Error, PoolClaim};
use z4_task_shard::{Delivery, DeliverySink as _, DisconnectReason};
use z4_types::{ErrorKind, Failure, HostId, RequestId, ShardId, reason};

use super::credit;
use super::deliveries::{ConsumerEvent, DeliveryStream, Sink, arrivals, release};
use super::local::{ConsumerCommand, LocalConsumer, OpenConsumer};
use crate::rpc::{Rpc, RpcContext};
use crate::service::Service;

/// How many bytes of tasks are fetched at a time, and how many such messages can wait for the client.
const MESSAGE_BYTES: usize = 256 << 10;
const MESSAGES_AHEAD: usize = 2;
/// About the largest message. Its last task may have the largest payload.
const MESSAGE_BYTES_MAX: usize = MESSAGE_BYTES + z4_types::limits::PAYLOAD_BYTES_MAX;

/// A consumer of a shard on this host that is connected to another host.
pub(super) struct RemoteConsumer {
    consumer: LocalConsumer,
    arrivals: Mutex<DeliveryStream>,
}

/// A guest's commands that wait for the next call to its leader. Credit grants are merged, so the list stays short.
#[derive(Default)]
pub(super) struct PendingOrders {
    orders: parking_lot::Mutex<Vec<ConsumerCommand>>,
    added: Notify,
}

/// Removes a guest when it is dropped.
struct RemoteConsumerGuard<'a>(&'a Service, RequestId);

static STAY: Rpc<(RequestId, OpenConsumer), ()> = Rpc::new("consumer.stay", |context, (id, opening)| {
    Box::pin(async move {
        if !context.service.handle().leads(context.shard) {
            return Err(Error::NotLeader(context.shard));
        }
        let (sink, arrivals) = arrivals(context.service.clone(), Arc::default());
        let guest = RemoteConsumer {
            consumer: LocalConsumer::open(context, opening, sink)?,
            arrivals: Mutex::new(arrivals),
        };
        context.service.0.consumers.guests().insert(id, Arc::new(guest));
        let _staying = RemoteConsumerGuard(context.service, id);
        std::future::pending().await
    })
});

static TELL: Rpc<(RequestId, Vec<ConsumerCommand>), ()> =
    Rpc::new("consumer.tell", |context, (id, orders)| {
        Box::pin(async move {
            guest(context, id).map(|guest| orders.into_iter().for_each(|order| guest.consumer.tell(order)))
        })
    });

/// The answer is None when the consumer has left.
static FETCH: Rpc<RequestId, Option<ConsumerEvent>> = Rpc::new("consumer.fetch", |context, id| {
    Box::pin(async move {
        let guest = guest(context, id)?;
        let mut arrivals = guest.arrivals.lock().await;
        std::future::poll_fn(|cx| arrivals.poll_message(cx, MESSAGE_BYTES)).await.transpose()
    })
});

pub(super) fn offer(service: &Service) {
    STAY.offer(service);
    TELL.offer(service);
    FETCH.offer(service);
}

fn guest(context: RpcContext<'_>, id: RequestId) -> Result<Arc<RemoteConsumer>, Error> {
    context.service.0.consumers.guests().get(&id).cloned().ok_or(Error::NotLeader(context.shard))
}

impl PendingOrders {
    pub(super) fn push(&self, order: ConsumerCommand) {
        let mut orders = self.orders.lock();
        match (orders.last_mut(), order) {
            (
                Some(ConsumerCommand::Credit(tasks, bytes)),
                ConsumerCommand::Credit(more_tasks, more_bytes),
            ) => {
                (*tasks, *bytes) = credit::sum((*tasks, *bytes), (more_tasks, more_bytes));
            }
            _ => orders.push(order),
        }
        drop(orders);
        self.added.notify_one();
    }

    /// Waits for orders, and takes all of them.
    async fn take(&self) -> Vec<ConsumerCommand> {
        loop {
            let orders = std::mem::take(&mut *self.orders.lock());
            if !orders.is_empty() {
                return orders;
            }
            self.added.notified().await;
        }
    }
}

impl Drop for RemoteConsumerGuard<'_> {
    fn drop(&mut self) {
        let guest = self.0.0.consumers.guests().remove(&self.1);
        drop(guest);
    }
}

/// Opens a consumer on `host`, and serves it in the background. Returns where to send its orders; the last must be
/// `Leave`.
pub(super) async fn open(
    service: &Service,
    claim: PoolClaim,
    (host, shard): (HostId, ShardId),
    opening: OpenConsumer,
    mut sink: Sink,
) -> Result<Arc<PendingOrders>, Error> {
    let id = service.handle().router().local.request_id();

    // The user pays for this call only. The others must not be refused once the consumer is open.
    let mut staying = Box::pin(STAY.send(claim, service, &host, shard, &(id, opening)));
    // Calls begin in their order. So if this one is answered, the guest is there.
    let greeting = TELL.send(PoolClaim::NO_USER, service, &host, shard, &(id, Vec::new()));
    tokio::select! {
        biased;
        refused = &mut staying => refused?,
        greeted = greeting => greeted?,
    }
    let orders = Arc::new(PendingOrders::default());
    let sender = Arc::clone(&orders);
    let visit = Visit { service: service.clone(), host, shard, id };
    tokio::spawn(async move {
        let serving = async { tokio::try_join!(visit.tell(&orders), visit.fetch(&sink)) };
        let ended = tokio::select! {
            ended = staying => ended,
            ended = serving => ended.map(drop),
        };
        match ended {
            Ok(()) => {}
            Err(Error::Unanswered(host) | Error::Unreachable(host, _)) => {
                let what = format!("the stream from the leader, host {host}, broke; open it again");
                sink.closed(
                    Failure::new(ErrorKind::Unavailable, reason::NO_LEADER, what)
                        .with_retry_after(ELECTION_WAIT)
                        .into(),
                );
            }
            Err(error) => sink.closed(error),
        }
    });
    Ok(sender)
}

/// The follower's side of a guest.
struct Visit {
    service: Service,
    host: HostId,
    shard: ShardId,
    id: RequestId,
}

impl Visit {
    /// Sends the consumer's orders until it is gone. Those that arrive during a call go together with the next one.
    async fn tell(&self, orders: &PendingOrders) -> Result<(), Error> {
        loop {
            let some = orders.take().await;
            if some.contains(&ConsumerCommand::Leave(DisconnectReason::Displaced)) {
                // This ends the visit without a word.
                return Err(Error::Stopping);
            }
            let has_left = some.iter().any(|order| matches!(order, ConsumerCommand::Leave(_)));
            TELL.send(PoolClaim::NO_USER, &self.service, &self.host, self.shard, &(self.id, some)).await?;
            if has_left {
                return Ok(());
            }
        }
    }

    /// Fetches tasks as fast as the client takes them, until the consumer has left.
    async fn fetch(&self, sink: &Sink) -> Result<(), Error> {
        let (turns, outbox) = (Arc::new(Semaphore::new(MESSAGES_AHEAD)), &self.service.0.tasks.outbox);
        loop {
            let turn = Arc::clone(&turns).acquire_owned().await.ok();
            let ahead = (outbox.free() > outbox.limit() / 2).then(|| outbox.take_always(MESSAGE_BYTES_MAX));
            if ahead.is_none() {
                sink.wanted().await;
            }
            let mut fetching = std::pin::pin!(FETCH.send(
                PoolClaim::NO_USER,
                &self.service,
                &self.host,
                self.shard,
                &self.id
            ));
            let fetched = tokio::select! {
                fetched = &mut fetching => fetched,
                () = sink.wanted() => {
                    drop(ahead);
                    fetching.await
                }
            };
            let mut tasks = match fetched? {
                None => return Ok(()),
                Some(ConsumerEvent::Tasks(tasks)) => tasks,
                Some(ConsumerEvent::Recall(recall)) => {
                    sink.pass_recall(recall);
                    continue;
                }
            };
            let held = Arc::new(outbox.take_always(tasks.iter().map(Delivery::weight).sum()));
            tasks.iter_mut().for_each(|task| task.held = Some(Arc::clone(&held)));
            release(&self.service, sink.pass(tasks, turn).unwrap_or_default());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn p10_credit_that_waits_for_the_leader_is_added_up() {
        let orders = PendingOrders::default();
        for _ in 0..1_000 {
            orders.push(ConsumerCommand::Credit(1, 2));
        }
        orders.push(ConsumerCommand::Close);
        assert_eq!(orders.take().await, [ConsumerCommand::Credit(1_000, 2_000), ConsumerCommand::Close]);
    }
}
