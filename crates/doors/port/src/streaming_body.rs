//! The body of a streaming request. A method finds it in the extensions, so that
//! [`MessageStream`](crate::MessageStream) can read it instead of tonic.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body::Frame;
use parking_lot::Mutex;
use tonic::Status;

use crate::meter::MeteredBody;

/// The body of a streaming request. tonic reads it, unless somebody takes it first.
#[derive(Clone)]
pub(crate) struct StreamingBody(Arc<Mutex<Option<MeteredBody>>>);

impl StreamingBody {
    pub(crate) fn new(meter: MeteredBody) -> Self {
        Self(Arc::new(Mutex::new(Some(meter))))
    }

    /// Takes the body. Returns None if it was taken before.
    pub(crate) fn take(&self) -> Option<MeteredBody> {
        self.0.lock().take()
    }
}

impl http_body::Body for StreamingBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let mut body = self.0.lock();
        let Some(meter) = body.as_mut() else { return Poll::Ready(None) };
        // tonic asks for more when it has decoded the previous message. So the memory of that one is free again.
        while meter.next_share().is_some() {}
        Pin::new(meter).poll_frame(cx)
    }
}
