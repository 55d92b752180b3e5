//! Brings the responses of a watch stream to its connection, in batches.
//!
//! If a hundred watchers of a stream watch the same key, one change makes a hundred small responses. Handed over one
//! by one, each would cost a switch between tasks, an HTTP/2 frame and often a system call. Responses that are ready
//! together share these costs.
//!
//! # Invariants
//! - Only one batch waits for the connection. So a client that does not read costs little memory.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::sync::mpsc;
use tonic::Status;

use crate::pb;

/// A batch ends with the response that makes it larger than this, bytes. It is encoded in less than 0.1 ms.
pub(super) const BATCH_BYTES: usize = 32 << 10;

pub(super) type Sender = mpsc::Sender<Result<Vec<pb::WatchResponse>, Status>>;

/// The responses of a watch stream, one by one.
pub(crate) struct Responses {
    batches: mpsc::Receiver<Result<Vec<pb::WatchResponse>, Status>>,
    /// What is left of the current batch.
    rest: std::vec::IntoIter<pb::WatchResponse>,
}

pub(super) fn channel() -> (Sender, Responses) {
    let (sender, batches) = mpsc::channel(1);
    (sender, Responses { batches, rest: Default::default() })
}

impl tokio_stream::Stream for Responses {
    type Item = Result<pb::WatchResponse, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            if let Some(response) = self.rest.next() {
                return Poll::Ready(Some(Ok(response)));
            }
            // A quiet stream should not keep the memory of its last batch.
            self.rest = Default::default();
            let Some(batch) = ready!(self.batches.poll_recv(context)) else { return Poll::Ready(None) };
            self.rest = batch?.into_iter();
        }
    }
}
