//! A consumer on the host that leads its shard.

use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use z4_host::{Error, PoolKind, PoolPermit};
use z4_task_shard::{ConsumerId, ConsumerOptions, DisconnectReason, WriteRequest};
use z4_types::{DurationMs, QueueName, ShardId};

use super::credit::{CreditBacklog, GrantAction};
use super::deliveries::Sink;
use crate::rpc::RpcContext;
use crate::service::Service;

/// This many declared task types take about as much memory as a consumer, and count as one.
const TYPES_PER_PLACE: usize = 256;

/// What a shard needs to know about a new consumer.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct OpenConsumer {
    pub(super) queue: QueueName,
    pub(super) name: String,
    pub(super) lease: DurationMs,
    pub(super) terms: ConsumerOptions,
}

/// What a consumer tells its shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum ConsumerCommand {
    /// It can take this many more tasks and bytes.
    Credit(u32, u64),
    /// It wants no more tasks, but keeps its leases.
    Close,
    /// It is gone.
    Leave(DisconnectReason),
}

/// A consumer that a shard on this host knows. If it is dropped without a `Leave`, we have lost the host that it came
/// through.
pub(super) struct LocalConsumer {
    service: Service,
    shard: ShardId,
    id: ConsumerId,
    backlog: Arc<Mutex<CreditBacklog>>,
    _place: PoolPermit,
}

impl LocalConsumer {
    /// Opens a consumer. It gets no tasks until it has credit. If the shard refuses it, `sink` is told.
    pub(super) fn open(context: RpcContext<'_>, opening: OpenConsumer, sink: Sink) -> Result<Self, Error> {
        let (table, OpenConsumer { queue, name, lease, terms }) = (&context.service.0.consumers, opening);
        let places = 1 + terms.types.listed().len() / TYPES_PER_PLACE;
        let place = context.service.pool(PoolKind::Consumers).take(context.claim, places)?;
        let id = ConsumerId(table.number());
        context.local().write(
            context.shard,
            WriteRequest::Open { consumer: id, queue, name, lease, terms, sink: Box::new(sink) },
        );
        Ok(Self {
            service: context.service.clone(),
            shard: context.shard,
            id,
            backlog: Arc::default(),
            _place: place,
        })
    }

    pub(super) fn tell(&self, order: ConsumerCommand) {
        let consumer = self.id;
        let write = match order {
            ConsumerCommand::Credit(tasks, bytes) => return self.credit(tasks, bytes),
            ConsumerCommand::Close => WriteRequest::Close { consumer },
            ConsumerCommand::Leave(how) => WriteRequest::Leave { consumer, how },
        };
        self.service.handle().router().local.write(self.shard, write);
    }

    fn credit(&self, tasks: u32, bytes: u64) {
        let (shard, consumer) = (self.shard, self.id);
        let action = self.backlog.lock().add((tasks, bytes));
        if action == GrantAction::HoldBack {
            return;
        }
        self.service.handle().router().local.write(shard, WriteRequest::Credit { consumer, tasks, bytes });

        if action == GrantAction::SendAndWait {
            let (service, backlog) = (self.service.clone(), Arc::clone(&self.backlog));
            tokio::spawn(async move {
                let local = &service.handle().router().local;
                if local.look_at(shard, |_| ()).await.is_ok() {
                    let (tasks, bytes) = backlog.lock().caught_up();
                    local.write(shard, WriteRequest::Credit { consumer, tasks, bytes });
                }
            });
        }
    }
}

impl Drop for LocalConsumer {
    fn drop(&mut self) {
        // If the consumer has left already, the shard no longer knows it.
        self.tell(ConsumerCommand::Leave(DisconnectReason::Displaced));
    }
}
