//! An answer of one message that is too large to keep in memory.
//!
//! gRPC puts the length of a message in front of it, and protobuf lets a message be the concatenation of smaller ones.
//! So a method that knows the length can produce the message piece by piece, as fast as the client reads it. The pieces
//! count as unread like the messages of a stream (`response.rs`).

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::stream::{BoxStream, Stream, StreamExt as _};
use http_body::Frame;
use parking_lot::Mutex;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::HeaderMap;

/// Put this into the extensions of a method's response, and it is sent in place of the response's message.
#[derive(Clone)]
pub struct StreamedResponse(Arc<Mutex<Option<Pieces>>>);

/// The frames of the answer. None after the trailers.
struct Pieces(Option<BoxStream<'static, Result<Bytes, Status>>>);

impl StreamedResponse {
    /// Returns an answer whose encoded `pieces` have `length` bytes together. An error ends the call with that status.
    pub fn new(length: u32, pieces: impl Stream<Item = Result<Bytes, Status>> + Send + 'static) -> Self {
        let prefix = Bytes::from([&[0][..], &length.to_be_bytes()].concat());
        let all = futures_util::stream::iter([Ok(prefix)]).chain(pieces).boxed();
        Self(Arc::new(Mutex::new(Some(Pieces(Some(all))))))
    }

    pub(crate) fn into_body(self) -> Body {
        self.0.lock().take().map_or_else(Body::empty, Body::new)
    }
}

impl http_body::Body for Pieces {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let Some(pieces) = &mut self.0 else { return Poll::Ready(None) };
        let status = match ready!(pieces.poll_next_unpin(cx)) {
            Some(Ok(piece)) => return Poll::Ready(Some(Ok(Frame::data(piece)))),
            Some(Err(status)) => status,
            None => Status::ok(""),
        };
        self.0 = None;
        let mut trailers = HeaderMap::new();
        Poll::Ready(Some(status.add_header(&mut trailers).map(|()| Frame::trailers(trailers))))
    }
}
