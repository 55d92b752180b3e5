//! What a host of a cluster sends to clients, in order, with marks that tell which log entry each answer belongs to.
//!
//! The driver calls a function after each entry that it has applied. This function puts a mark into the same list as
//! the answers. So every answer before a mark was caused by that entry, unless it is the answer to a read or a refusal.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use z4_host::{Error, ReplySender};
use z4_store::ReadView;
use z4_task_shard::{ConsumerId, Delivery, DeliverySink};
use z4_tasks::outcome::{CommandRefusal, SettleResult};
use z4_tasks::{QueueStats, TaskInfo};
use z4_types::{Index, Millis, QueueName, ShardId, TaskId};

/// The number of a client's request.
pub type CallId = u64;

type All<T> = Result<Vec<Result<T, CommandRefusal>>, Error>;

/// A message from a host to a client. Between these messages there are marks that show which log entries were
/// applied.
pub enum Message {
    /// Not a message but a mark: this entry of this shard was applied. It follows the messages that the entry
    /// caused.
    Applied(ShardId, Index),
    /// The answer to a create request.
    Created(CallId, All<TaskId>),
    /// The answer to settlements.
    Settled(CallId, All<SettleResult>),
    /// The answer to cancels.
    Cancelled(CallId, All<()>),
    /// The answer to a get request.
    Got(CallId, Result<(Millis, Option<Box<TaskInfo>>), Error>),
    /// The answer to a list request: a view of the data, from which the tasks are then read.
    Viewed(CallId, Result<(Millis, ReadView), Error>),
    /// The answer to a request for the counters of a shard.
    Counted(CallId, Result<Vec<(QueueName, QueueStats)>, Error>),
    /// Tasks for a consumer.
    Delivered(ConsumerId, Vec<Delivery>),
    /// The host has disconnected a consumer.
    Closed(ConsumerId),
}

/// Everything that a host has sent and nobody has read yet.
#[derive(Clone, Default)]
pub struct Messages(Arc<Mutex<Vec<Message>>>);

impl Messages {
    /// Adds a message to clients, or a mark.
    pub fn put(&self, message: Message) {
        self.0.lock().push(message);
    }

    /// Returns everything that has arrived since the last call.
    #[must_use]
    pub fn take(&self) -> Vec<Message> {
        std::mem::take(&mut *self.0.lock())
    }

    /// Returns the callback that receives the answer to a request.
    pub fn reply<T: Send + 'static>(
        &self,
        message: impl FnOnce(Result<T, Error>) -> Message + Send + 'static,
    ) -> ReplySender<T> {
        let messages = self.clone();
        Box::new(move |answer| messages.put(message(answer)))
    }
}

/// Receives the deliveries for a consumer.
pub struct ConsumerSink {
    /// The id of the consumer that gets the deliveries.
    pub id: ConsumerId,
    /// Where the deliveries are put.
    pub messages: Messages,
    /// False if the consumer has vanished without a goodbye.
    pub alive: Arc<AtomicBool>,
}

impl DeliverySink for ConsumerSink {
    fn deliver(&mut self, tasks: Vec<Delivery>) -> bool {
        let alive = self.alive.load(Ordering::Relaxed);
        if alive {
            self.messages.put(Message::Delivered(self.id, tasks));
        }
        alive
    }

    fn closed(&mut self, _why: Error) {
        self.messages.put(Message::Closed(self.id));
    }
}

impl Message {
    /// Returns the message that tells a client the answer to a get request.
    #[must_use]
    pub fn got(call: CallId, answer: Result<(Millis, Option<TaskInfo>), Error>) -> Self {
        Self::Got(call, answer.map(|(now, info)| (now, info.map(Box::new))))
    }

    /// Returns the id of the request that this message answers, if it is an answer.
    #[must_use]
    pub fn call(&self) -> Option<CallId> {
        match self {
            Self::Created(call, _)
            | Self::Settled(call, _)
            | Self::Cancelled(call, _)
            | Self::Got(call, _)
            | Self::Viewed(call, _)
            | Self::Counted(call, _) => Some(*call),
            Self::Applied(..) | Self::Delivered(..) | Self::Closed(_) => None,
        }
    }
}
