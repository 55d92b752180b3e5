//! An answer that is being sent. It uses memory until the client has read it.
//!
//! HTTP/2 lets a client say how much it is ready to read. If it says "nothing" and asks for a thousand pages of
//! tasks, the server has to keep a thousand pages. So an answer is counted when it is made, and cut into pieces
//! that stop counting when the socket has taken them. If unread answers have used up their memory, an answer to a
//! unary call is refused, a stream waits before it makes its next message, and connections that do not read are
//! closed (`connections.rs`).
//!
//! Unary answers of a few KiB do not count, because the number of calls limits them. All messages of a stream count,
//! since HTTP/2 buffers many of them for a client that has granted a large window. The streams of workers and of lease
//! renewals can use the pool's reserve for acks, so that a slow watcher costs nobody a lease.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt as _};
use http_body::{Body as _, Frame, SizeHint};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Sleep, sleep};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::HeaderMap;
use z4_host::ClaimPurpose;
use z4_proto::status::FailureExt as _;
use z4_service::{PoolClaim, PoolPermit, Session};
use z4_types::Failure;

use crate::call_counts::CallRecorder;
use crate::connections::{ClientConnection, OpenCallGuard, POLL_INTERVAL, UNAUTHENTICATED, UnreadBytes};
use crate::meter::MessagePermits;

/// Unary answers of up to this size (in bytes) do not count towards the limit for unread answers.
pub(crate) const FREE_BYTES: usize = 4 << 10;
/// An answer that is larger than `FREE_BYTES` is sent in pieces of this size, in bytes.
const PIECE_BYTES: usize = 64 << 10;

/// The places that an open call takes up on its port and its connection. Dropping them makes room for other calls.
pub(crate) enum CallSlots {
    Client {
        /// A place in the pool `streams` if the call lasts, and otherwise in `calls`.
        place: PoolPermit,
        lasts: bool,
        _busy: OpenCallGuard,
    },
    /// See `login.rs`.
    Unauthenticated { _place: OwnedSemaphorePermit },
}

impl CallSlots {
    /// Returns whose shares the call uses.
    pub(crate) fn claim(&self) -> PoolClaim {
        match self {
            Self::Client { place, .. } => place.claim(),
            Self::Unauthenticated { .. } => UNAUTHENTICATED,
        }
    }
}

/// Converts a failure into the status that the clients of an API expect.
pub(crate) type ToStatus = fn(Failure) -> Status;

/// The HTTP body of an answer to a gRPC call. It limits how much unread data can wait for slow clients.
pub(crate) struct AnswerBody {
    body: Body,
    /// Whether the answer is a stream, which can have many messages.
    streams: bool,
    /// Which reserves of the pool for answers the stream can use.
    purpose: ClaimPurpose,
    link: ClientConnection,
    /// The part of a large message that was not sent yet.
    rest: Option<(Bytes, UnreadBytes)>,
    /// If the next data of `body` was already counted as unread: that count.
    counted: Option<UnreadBytes>,
    /// Set while a stream pauses because too many answers are unread.
    pause: Option<Pin<Box<Sleep>>>,
    ended: bool,
    end: CallRecorder,
    places: Option<CallSlots>,
    _request: Option<MessagePermits>,
    /// Returns the last frame of a stream, when its user was removed or has lost a right.
    revoked: Option<BoxFuture<'static, Option<Frame<Bytes>>>>,
}

/// A part of an answer. Its bytes count as unread by the client until this value is dropped.
struct Counted {
    bytes: Bytes,
    _unread: UnreadBytes,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl AnswerBody {
    /// Returns the HTTP body for the answer to a call. Dropping the body ends the call.
    pub(crate) fn new(
        body: Body,
        streams: bool,
        link: ClientConnection,
        end: CallRecorder,
        places: Option<CallSlots>,
    ) -> Self {
        Self {
            body,
            streams,
            purpose: ClaimPurpose::Other,
            link,
            rest: None,
            counted: None,
            pause: None,
            ended: false,
            end,
            places,
            _request: None,
            revoked: None,
        }
    }

    /// Passes on the counter for the first bytes of `body`, if there is one already, so that these bytes are not
    /// counted twice against the limit for answers that clients have not read.
    pub(crate) fn with_counted(self, counted: Option<UnreadBytes>) -> Self {
        Self { counted, ..self }
    }

    /// Lets a stream use the reserve for acks, if its method has that `purpose`.
    pub(crate) fn of_method(self, purpose: ClaimPurpose) -> Self {
        if purpose == ClaimPurpose::Ack { Self { purpose, ..self } } else { self }
    }

    /// Counts the memory of the request until the answer ends.
    pub(crate) fn keeping(self, request: Option<MessagePermits>) -> Self {
        Self { _request: request, ..self }
    }

    /// Ends a stream when the login of `session` does. A gRPC call gets a `status` then, and plain HTTP simply ends.
    pub(crate) fn until_revoked(self, session: Option<Session>, status: Option<ToStatus>) -> Self {
        let last = async move |session: Session| {
            let (failure, mut trailers) = (session.revoked().await, HeaderMap::new());
            status?(failure).add_header(&mut trailers).ok().map(|()| Frame::trailers(trailers))
        };
        Self {
            revoked: session
                .filter(|_| self.streams)
                .map(|session| async move { last(session).await }.boxed()),
            ..self
        }
    }

    /// Returns whether the response may wait for its client. A refusal has no slots, so it takes one of the few that
    /// its connection has for calls without a login.
    pub(crate) fn keep_waiting(&mut self) -> bool {
        if self.places.is_none() {
            let permit = self.link.unauthenticated_permit().ok();
            self.places = permit.map(|permit| CallSlots::Unauthenticated { _place: permit });
        }
        self.places.is_some()
    }

    /// Returns the next piece of a large message.
    fn piece(&mut self) -> Option<Frame<Bytes>> {
        let (bytes, unread) = self.rest.as_mut()?;
        let count = bytes.len().min(PIECE_BYTES);
        let piece = Counted { bytes: bytes.split_to(count), _unread: unread.split(count) };
        if bytes.is_empty() {
            self.rest = None;
        }
        Some(Frame::data(Bytes::from_owner(piece)))
    }

    /// Waits until clients have read enough earlier answers, so that a stream can send its next message.
    fn poll_room(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if !self.streams {
            return Poll::Ready(());
        }
        loop {
            if let Some(pause) = &mut self.pause {
                ready!(pause.as_mut().poll(cx));
                self.pause = None;
            }
            if !self.link.must_wait(self.purpose) {
                return Poll::Ready(());
            }
            self.pause = Some(Box::pin(sleep(POLL_INTERVAL)));
        }
    }

    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if let Some(piece) = self.piece() {
            return Poll::Ready(Some(Ok(piece)));
        }
        if self.ended {
            return Poll::Ready(None);
        }
        if let Some(Poll::Ready(last)) = self.revoked.as_mut().map(|revoked| revoked.as_mut().poll(cx)) {
            (self.ended, self.body) = (true, Body::empty());
            return Poll::Ready(last.map(Ok));
        }
        ready!(self.poll_room(cx));
        let frame = match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
            Some(Ok(frame)) => frame,
            other => return Poll::Ready(other),
        };
        let bytes = match frame.into_data() {
            Ok(bytes) => bytes,
            Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
        };
        if bytes.is_empty() || (bytes.len() <= FREE_BYTES && !self.streams) {
            return Poll::Ready(Some(Ok(Frame::data(bytes))));
        }
        let unread = match &mut self.counted {
            Some(counted) => Ok(counted.split(bytes.len())),
            None if self.streams => Ok(self.link.stream_for(self.purpose, bytes.len())),
            None => self.link.answer(bytes.len()),
        };
        match unread {
            Ok(unread) => {
                self.rest = Some((bytes, unread));
                Poll::Ready(self.piece().map(Ok))
            }
            Err(failure) => {
                self.ended = true;
                let mut trailers = HeaderMap::new();
                let status = failure.to_status().add_header(&mut trailers);
                Poll::Ready(Some(status.map(|()| Frame::trailers(trailers))))
            }
        }
    }
}

impl http_body::Body for AnswerBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let poll = self.poll_next(cx);
        match &poll {
            Poll::Ready(Some(Ok(frame))) => {
                if let Some(trailers) = frame.trailers_ref() {
                    self.end.see(trailers);
                }
            }
            Poll::Ready(Some(Err(status))) => self.end.count(status.code()),
            _ => {}
        }
        poll
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_none() && (self.ended || self.body.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
