//! The body of a request over HTTP/2, between the connection and the code that reads it.
//!
//! A method that is busy stops reading its stream, and flow control then stops the client after 64 KiB. But if the
//! client sends small messages, those are thousands of frames. The HTTP/2 library takes a few hundred unread small
//! frames for an attack, because each costs it much more than its bytes, and closes the connection.
//!
//! So the connection takes frames out of the library as they arrive, and joins the small ones. It does not tell the
//! client that there is room again. That happens only when the method has read them.
//!
//! # Invariants
//! - What waits here counts against the windows of its stream and its connection, so it is limited by them.
//!
//! Sources: RFC 9113, §5.2; `data_frame_budget` in the documentation of the crate `h2`.

use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use bytes::{Bytes, BytesMut};
use h2::{FlowControl, Reason, RecvStream};
use http_body::Frame;
use parking_lot::Mutex;
use tonic::Status;

/// Shorter frames are copied together if they have to wait.
const JOINED_BYTES_MAX: usize = 4 << 10;

/// The body of a request. See the documentation of the module.
pub(crate) struct InboundBody {
    arrived: Arc<Mutex<Arrived>>,
    window: FlowControl,
}

/// Fills an [`InboundBody`]. It ends with the request, or when nobody reads that any more.
pub(crate) struct InboundWriter {
    frames: RecvStream,
    arrived: Arc<Mutex<Arrived>>,
}

#[derive(Default)]
struct Arrived {
    frames: VecDeque<Bytes>,
    /// The small frames that have come after all of `frames`.
    joined: BytesMut,
    /// Whether nothing more is added, because the request has ended or its reader is gone.
    has_ended: bool,
    /// Why the request has ended early.
    error: Option<Status>,
    reader: Option<Waker>,
    filler: Option<Waker>,
}

impl InboundBody {
    /// Returns the body that has these frames, and a future that must run unless all of them are there already.
    pub(crate) fn new(mut frames: RecvStream) -> (Self, Option<InboundWriter>) {
        let this = Self { arrived: Arc::default(), window: frames.flow_control().clone() };
        let mut filling = InboundWriter { frames, arrived: Arc::clone(&this.arrived) };
        let is_whole = Pin::new(&mut filling).poll(&mut Context::from_waker(Waker::noop())).is_ready();
        (this, (!is_whole).then_some(filling))
    }
}

impl http_body::Body for InboundBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let mut arrived = self.arrived.lock();
        let Some(data) = arrived.pop() else {
            if arrived.has_ended {
                return Poll::Ready(arrived.error.take().map(Err));
            }
            arrived.reader = Some(cx.waker().clone());
            return Poll::Pending;
        };
        drop(arrived);
        // This fails only if the stream is gone, which the next frame tells.
        drop(self.window.release_capacity(data.len()));
        Poll::Ready(Some(Ok(Frame::data(data))))
    }
}

impl Drop for InboundBody {
    fn drop(&mut self) {
        let mut arrived = self.arrived.lock();
        let unread: usize = std::iter::from_fn(|| arrived.pop()).map(|data| data.len()).sum();
        arrived.has_ended = true;
        arrived.filler.take().into_iter().for_each(Waker::wake);
        drop(arrived);
        if unread > 0 {
            // The answer can go on for long, and other streams need the window of the connection.
            drop(self.window.release_capacity(unread));
        }
    }
}

impl Future for InboundWriter {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let Self { frames, arrived } = self.get_mut();
        let mut arrived = arrived.lock();
        arrived.filler = Some(cx.waker().clone());
        while !arrived.has_ended {
            match ready!(frames.poll_data(cx)) {
                Some(Ok(data)) => arrived.push(data),
                Some(Err(error)) if error.reason() != Some(Reason::NO_ERROR) => {
                    arrived.end(Some(error.into()))
                }
                _ => arrived.end(None),
            }
            arrived.reader.take().into_iter().for_each(Waker::wake);
        }
        arrived.filler = None;
        Poll::Ready(())
    }
}

impl Drop for InboundWriter {
    fn drop(&mut self) {
        let mut arrived = self.arrived.lock();
        if !arrived.has_ended {
            arrived.end(Some(Status::unknown("the connection was closed")));
            arrived.reader.take().into_iter().for_each(Waker::wake);
        }
    }
}

impl Arrived {
    fn push(&mut self, data: Bytes) {
        let waits = !self.frames.is_empty() || !self.joined.is_empty();
        if data.is_empty() || waits && data.len() < JOINED_BYTES_MAX {
            return self.joined.extend_from_slice(&data);
        }
        let before = std::mem::take(&mut self.joined).freeze();
        self.frames.extend([before, data].into_iter().filter(|data| !data.is_empty()));
    }

    fn pop(&mut self) -> Option<Bytes> {
        self.frames
            .pop_front()
            .or_else(|| (!self.joined.is_empty()).then(|| std::mem::take(&mut self.joined).freeze()))
    }

    fn end(&mut self, error: Option<Status>) {
        (self.has_ended, self.error) = (true, error);
    }
}
