//! The creates that wait to share a request. A channel keeps them, and `batching.rs` sends them.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;
use tonic::Status;
use z4_proto::v1;

/// The answer for one task of a batch. None if the task was not created, and has to be sent alone.
pub(crate) type CreateResult = Option<Result<v1::CreateTaskResponse, Status>>;

/// The creates on one connection. Its clones share them.
#[derive(Debug, Clone, Default)]
pub(crate) struct CreateBatcher {
    /// Invariant: has only queues with a request under way.
    pub(crate) lanes: Arc<Mutex<HashMap<String, QueueCreates>>>,
}

/// The creates for one queue.
#[derive(Debug, Default)]
pub(crate) struct QueueCreates {
    /// How many requests are under way, counting the batches that are not sent yet.
    pub(crate) turns: usize,
    /// The batch that takes more tasks.
    pub(crate) open: Option<Batch>,
    /// Dropping this sends the newest batch.
    pub(crate) hold: Option<oneshot::Sender<()>>,
}

pub(crate) type Batch = Arc<Mutex<Vec<BatchedCreate>>>;

/// A task in a batch, and its caller.
#[derive(Debug)]
pub(crate) struct BatchedCreate {
    pub(crate) task: v1::NewTask,
    pub(crate) until: Instant,
    pub(crate) caller: oneshot::Sender<CreateResult>,
}
