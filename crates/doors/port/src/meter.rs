//! Counts the bytes of a request against the budget while they arrive.
//!
//! ```text
//!   HTTP/2 ──frames──► Meter ──frames──► tonic, one message ──► method          (unary calls)
//!                        │  └────────────► Messages, each with its share ──► method (streams)
//!                        └ counts every byte, and estimates the memory that the message will need
//! ```
//!
//! The share of a unary call is given back when the call is answered. For streams we do not use tonic's own
//! reader. It keeps the buffer of the largest message for as long as the stream is open, and no budget could ever
//! get that back. See `messages.rs`.
//!
//! Readers allocate memory for a message as soon as they see its length. So a large message is kept here until it
//! is complete, in a buffer that grows with what arrives.
//!
//! # Invariants
//! - No byte of a message is passed on before it is counted. Shares are in the order of the messages.
//! - If a message misses its [`UploadDeadline`], its call ends. So a stalled client cannot hold on to memory.
//!
//! Sources: gRPC over HTTP/2, "Length-Prefixed-Message".

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http_body::{Body as _, Frame, SizeHint};
use parking_lot::Mutex;
use tokio::time::{Instant, Sleep, sleep_until};
use tonic::Status;
use tonic::body::Body;
use z4_proto::reason;
use z4_proto::status::FailureExt as _;
use z4_types::{ErrorKind, Failure};

use crate::budget::{Budget, MessagePermit};
use crate::schema::{DECODED_BYTES_MAX, Method, Reader, Schema};

/// The minimum sustained upload rate, in bytes per second. Our flow-control window permits this rate at round-trip
/// times of up to two seconds.
const UPLOAD_RATE_MIN: u64 = 32 << 10;
/// How far an upload can fall behind that rate.
pub(crate) const UPLOAD_LAG_MAX: Duration = Duration::from_secs(10);
/// How long a client can pause within a message. A lost packet is sent again earlier than that, even twice.
pub(crate) const PIECE_MAX: Duration = Duration::from_secs(4);
/// How many bytes gRPC puts in front of each message: a flag and the length.
pub(crate) const PREFIX_BYTES: usize = 5;
/// Messages with more bytes than this are collected here until they are complete. Shorter ones are passed on piece
/// by piece.
const PASSED_BYTES_MAX: usize = 1 << 20;
/// A small message can need much memory when it is decoded. It counts as at least that memory divided by this
/// number.
const DECODED_PART: usize = 8;
/// Even an empty message of a stream counts as this many bytes, because its permit and its place in a queue take
/// memory.
const MESSAGE_BYTES_MIN: usize = 128;

/// The memory that is counted for each message that has arrived, until its reader takes it over.
pub(crate) type MessagePermits = Arc<Mutex<VecDeque<MessagePermit>>>;

/// Why a request ended early.
#[derive(Debug)]
pub enum RequestAborted {
    /// The server refuses the request. The client gets this failure.
    Refused(Failure),
    /// The client has cancelled the call or is gone, so there is nobody to tell.
    Gone(Status),
}

impl From<Failure> for RequestAborted {
    fn from(failure: Failure) -> Self {
        Self::Refused(failure)
    }
}

/// The body of a request, counted while it arrives.
pub(crate) struct MeteredBody {
    inner: Body,
    budget: Budget,
    /// The method that is called. None for the answers of other hosts.
    of: Option<(Schema, Method)>,
    shares: MessagePermits,
    prefix: [u8; PREFIX_BYTES],
    /// How many bytes of `prefix` have arrived.
    have: usize,
    /// Whether a whole message has arrived.
    has_message: bool,
    /// The message that is arriving.
    message: Option<Arriving>,
    /// What has arrived of a large message so far.
    kept: BytesMut,
    /// A timer that ends when the client is too slow. None while we are not waiting for more data.
    late: Option<Pin<Box<Sleep>>>,
    /// Why the next message is refused. This is reported after everything before it was passed on.
    refused: Option<Failure>,
}

struct Arriving {
    share: MessagePermit,
    reader: Option<Reader>,
    length: usize,
    /// The least that the message counts as.
    bytes_min: usize,
    /// How many bytes of the message are still missing.
    left: usize,
    deadline: UploadDeadline,
}

/// The deadline of an upload, which moves as data arrives.
///
/// With a fixed timeout, a large message could never get through a slow or high-latency link. Instead, each piece
/// extends the deadline. It is never more than `UPLOAD_LAG_MAX` away, so a client cannot start fast and then stall.
pub(crate) struct UploadDeadline(Option<Instant>);

impl UploadDeadline {
    /// Creates a deadline. Its clock starts at the first call to `next_piece_by`.
    pub(crate) fn new() -> Self {
        Self(None)
    }

    /// Credits `bytes` that have just arrived, and returns the deadline for the next piece.
    pub(crate) fn next_piece_by(&mut self, bytes: usize) -> Instant {
        let now = Instant::now();
        let earned = Duration::from_micros(bytes as u64 * 1_000_000 / UPLOAD_RATE_MIN);
        let latest = now + UPLOAD_LAG_MAX;
        let end = self.0.map_or(latest, |end| latest.min(end + earned));
        self.0 = Some(end);
        end.min(now + PIECE_MAX)
    }
}

impl MeteredBody {
    /// Returns a body whose messages count against the budget.
    pub(crate) fn new(inner: Body, budget: Budget) -> Self {
        Self {
            inner,
            budget,
            of: None,
            shares: MessagePermits::default(),
            prefix: [0; PREFIX_BYTES],
            have: 0,
            has_message: false,
            message: None,
            kept: BytesMut::new(),
            late: None,
            refused: None,
        }
    }

    /// Makes this body also estimate how much memory the requests of `method` will need when they are decoded.
    pub(crate) fn of(self, schema: &Schema, method: Method) -> Self {
        Self { of: Some((schema.clone(), method)), ..self }
    }

    pub(crate) fn shares(&self) -> MessagePermits {
        Arc::clone(&self.shares)
    }

    /// Takes over the memory that is counted for the earliest message.
    pub(crate) fn next_share(&self) -> Option<MessagePermit> {
        self.shares.lock().pop_front()
    }

    /// Waits for a frame. `None` at the end of the body.
    pub(crate) fn poll_next(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, RequestAborted>>> {
        loop {
            if let Some(failure) = self.refused.take() {
                return Poll::Ready(Some(Err(RequestAborted::Refused(failure))));
            }
            let Poll::Ready(frame) = Pin::new(&mut self.inner).poll_frame(cx) else {
                if self.late.is_none() && self.is_unary() {
                    self.late = Some(Box::pin(sleep_until(Instant::now() + UPLOAD_LAG_MAX)));
                }
                let late = self.late.as_mut().is_some_and(|late| late.as_mut().poll(cx).is_ready());
                return if late {
                    Poll::Ready(Some(Err(RequestAborted::Refused(too_slow()))))
                } else {
                    Poll::Pending
                };
            };
            let frame = match frame {
                // If the last message is incomplete, its reader notices that.
                None if self.kept.is_empty() => return Poll::Ready(None),
                None => return Poll::Ready(Some(Ok(Frame::data(std::mem::take(&mut self.kept).freeze())))),
                Some(Err(gone)) => return Poll::Ready(Some(Err(RequestAborted::Gone(gone)))),
                Some(Ok(frame)) => frame,
            };
            let mut data = match frame.into_data() {
                Ok(data) => data,
                Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
            };
            let passing = match self.admit(&data) {
                Ok(passing) => passing,
                Err((good, failure)) => {
                    self.refused = Some(failure);
                    data.truncate(good);
                    good
                }
            };
            let front = self.pass(data.split_to(passing));
            if self.refused.is_some() {
                self.kept = BytesMut::new();
            } else {
                self.kept.extend_from_slice(&data);
            }
            if !front.is_empty() {
                return Poll::Ready(Some(Ok(Frame::data(front))));
            }
        }
    }

    /// Returns the data to pass on. This is `front`, and before it the collected beginning of a large message, if
    /// one ends in `front`.
    fn pass(&mut self, front: Bytes) -> Bytes {
        if self.kept.is_empty() || front.is_empty() {
            return front;
        }
        self.kept.extend_from_slice(&front);
        std::mem::take(&mut self.kept).freeze()
    }

    /// Returns whether the request consists of a single message. Such a message has to begin and end in time.
    /// Otherwise a call without a request would keep its place for nothing.
    fn is_unary(&self) -> bool {
        self.of.as_ref().is_some_and(|(_, method)| !method.client_streams)
    }

    /// Returns whether a large message is arriving.
    fn is_large(&self) -> bool {
        self.message.as_ref().is_some_and(|message| message.length > PASSED_BYTES_MAX)
    }

    /// Counts `data`. Returns how many of its bytes can be passed on now: either all, or those before a large
    /// message that is still incomplete.
    ///
    /// # Errors
    /// Why a message is refused, and how many bytes come before it.
    fn admit(&mut self, data: &[u8]) -> Result<usize, (usize, Failure)> {
        let (mut at, mut began) = (0, 0);
        while at < data.len() || self.message.as_ref().is_some_and(|message| message.left == 0) {
            let Some(message) = &mut self.message else {
                let count = (PREFIX_BYTES - self.have).min(data.len() - at);
                self.prefix[self.have..self.have + count].copy_from_slice(&data[at..at + count]);
                if self.have == 0 {
                    began = at;
                }
                (self.have, at) = (self.have + count, at + count);
                if self.have == PREFIX_BYTES {
                    self.message = Some(self.begin().map_err(|failure| (began, failure))?);
                    self.have = 0;
                }
                continue;
            };
            let count = message.left.min(data.len() - at);
            message.take(&data[at..at + count]).map_err(|failure| (began, failure))?;
            at += count;
            if message.left > 0 {
                break;
            }
            if let Some(Arriving { share, .. }) = self.message.take() {
                self.shares.lock().push_back(share);
                self.has_message = true;
            }
        }
        // Most messages arrive in one piece and need no timer.
        match &mut self.message {
            None => self.late = None,
            Some(message) => {
                let until = message.deadline.next_piece_by(data.len());
                match &mut self.late {
                    Some(late) => late.as_mut().reset(until),
                    None => self.late = Some(Box::pin(sleep_until(until))),
                }
            }
        }
        Ok(if self.is_large() { began } else { data.len() })
    }

    /// Starts a new message, after its `prefix` has arrived.
    ///
    /// # Errors
    /// `Invalid` if the message is too long, or is the second message of a unary call.
    fn begin(&self) -> Result<Arriving, Failure> {
        if self.has_message && self.is_unary() {
            let what = "the request must contain exactly one message";
            return Err(Failure::new(ErrorKind::Invalid, reason::STREAM_PROTOCOL, what));
        }

        let [_, length @ ..] = self.prefix;
        let length = u32::from_be_bytes(length) as usize;
        let share = self.budget.announce(length)?;
        let reader = self.of.as_ref().map(|(schema, method)| schema.reader(*method));
        let bytes_min = if self.is_unary() { 0 } else { MESSAGE_BYTES_MIN };
        Ok(Arriving { share, reader, length, bytes_min, left: length, deadline: UploadDeadline::new() })
    }
}

impl Arriving {
    /// Counts the next bytes of a message.
    ///
    /// # Errors
    /// `Overloaded` if there is no memory for them. `Invalid` if the message would need too much memory when it is
    /// decoded.
    fn take(&mut self, data: &[u8]) -> Result<(), Failure> {
        self.share.grow(data.len())?;
        self.left -= data.len();
        let Some(reader) = &mut self.reader else { return Ok(()) };
        let decoded = reader.read(data);
        if decoded > DECODED_BYTES_MAX {
            let what = format!(
                "the message has too many items: decoding them would need more than {DECODED_BYTES_MAX} \
                 bytes. Split it into smaller batches"
            );
            return Err(Failure::new(ErrorKind::Invalid, reason::BATCH_TOO_LARGE, what));
        }
        if self.left == 0 {
            self.share.grow((decoded / DECODED_PART).max(self.bytes_min).saturating_sub(self.length))?;
        }
        Ok(())
    }
}

pub(crate) fn too_slow() -> Failure {
    let what = format!(
        "the request did not arrive in time, so nothing was done: send at least {} KiB per second, with pauses of at most {PIECE_MAX:?}",
        UPLOAD_RATE_MIN >> 10
    );
    Failure::new(ErrorKind::OutcomeUnknown, reason::DEADLINE_EXCEEDED, what)
}

impl http_body::Body for MeteredBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        Poll::Ready(ready!(self.poll_next(cx)).map(|frame| {
            frame.map_err(|broken| match broken {
                RequestAborted::Refused(failure) => failure.to_status(),
                RequestAborted::Gone(status) => status,
            })
        }))
    }

    fn is_end_stream(&self) -> bool {
        self.refused.is_none() && self.kept.is_empty() && self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;

    /// A request body that consists of these frames and then never ends.
    struct Frames(VecDeque<Bytes>);

    impl http_body::Body for Frames {
        type Data = Bytes;
        type Error = Status;

        fn poll_frame(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
            self.0.pop_front().map_or(Poll::Pending, |bytes| Poll::Ready(Some(Ok(Frame::data(bytes)))))
        }
    }

    fn metered(budget: &Budget, frames: impl IntoIterator<Item = Bytes>) -> MeteredBody {
        MeteredBody::new(Body::new(Frames(frames.into_iter().collect())), budget.clone())
    }

    fn message(length: usize) -> Vec<u8> {
        let announced = u32::try_from(length).expect("small").to_be_bytes();
        [&[0][..], &announced, &vec![7; length]].concat()
    }

    async fn next(meter: &mut MeteredBody) -> Result<Bytes, Failure> {
        match poll_fn(|cx| meter.poll_next(cx)).await.expect("never ends") {
            Ok(frame) => Ok(frame.into_data().expect("is data")),
            Err(RequestAborted::Refused(failure)) => Err(failure),
            Err(RequestAborted::Gone(status)) => panic!("{status:?}"),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_message_that_stops_arriving_is_refused() {
        let budget = Budget::new();
        let mut half = message(100);
        half.truncate(50);
        let mut meter = metered(&budget, [half.into()]);
        next(&mut meter).await.expect("passes");
        assert_eq!(
            budget.pool.used(),
            45,
            "only bytes that have arrived count, not those that were announced"
        );
        let begun = Instant::now();
        let failure = next(&mut meter).await.expect_err("no more comes");
        assert_eq!((&*failure.reason, begun.elapsed()), (reason::DEADLINE_EXCEEDED, PIECE_MAX));
        drop(meter);
        assert_eq!(budget.pool.used(), 0);
    }

    /// Sends a message of 1 MiB: `head` bytes at once, then `rate` bytes every second. Returns when it was refused.
    async fn refused_after(head: usize, rate: usize) -> Option<Duration> {
        let mut rest = Bytes::from(message(PASSED_BYTES_MAX));
        let mut meter = metered(&Budget::new(), [rest.split_to(head)]);
        next(&mut meter).await.expect("passes");

        let begun = Instant::now();
        while !rest.is_empty() {
            if tokio::time::timeout(Duration::from_secs(1), next(&mut meter)).await.is_ok() {
                return Some(begun.elapsed());
            }
            meter.inner = Body::new(Frames([rest.split_to(rate.min(rest.len()))].into()));
            next(&mut meter).await.expect("passes");
        }
        None
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_message_can_take_long_but_cannot_trickle() {
        assert_eq!(refused_after(100, UPLOAD_RATE_MIN as usize).await, None);
        for head in [100, PASSED_BYTES_MAX - 1_000] {
            let elapsed = refused_after(head, 1).await.expect("is refused");
            assert_eq!(elapsed.as_secs(), UPLOAD_LAG_MAX.as_secs(), "after a head of {head} bytes");
        }
    }

    #[tokio::test]
    async fn large_messages_pass_when_they_are_complete_and_small_ones_do_not_wait_for_them() {
        let budget = Budget::new();
        let sizes = [10, PASSED_BYTES_MAX + 1, PASSED_BYTES_MAX + 2, 0, 20, PASSED_BYTES_MAX + 3, 30];
        let all: Vec<u8> = sizes.into_iter().flat_map(message).collect();
        for piece in [1_001, 65_536, PASSED_BYTES_MAX, all.len()] {
            let mut meter = metered(&budget, all.chunks(piece).map(Bytes::copy_from_slice));
            let mut came = Vec::new();
            while came.len() < all.len() {
                let frame = next(&mut meter).await.expect("passes");
                assert!(
                    frame.len() <= 2 * PASSED_BYTES_MAX + piece,
                    "no data should pile up: {}",
                    frame.len()
                );
                came.extend_from_slice(&frame);
            }
            assert!(came == all, "the same bytes in the same order");
            let shares = std::iter::from_fn(|| meter.next_share()).map(|share| share.bytes());
            assert_eq!(shares.collect::<Vec<_>>(), sizes);
        }
        assert_eq!(budget.pool.used(), 0);
    }

    #[tokio::test]
    async fn a_large_message_for_which_there_is_no_room_is_refused_and_holds_nothing() {
        let budget = Budget::new();
        let mut held = budget.announce(12 << 20).expect("free");
        held.grow(12 << 20).expect("room");
        let mut held = vec![held];
        while let Ok(mut share) = budget.announce(1 << 20) {
            if share.grow(1 << 20).is_err() {
                break;
            }
            held.push(share);
        }
        assert_eq!(budget.pool.used(), budget.pool.size());
        let all = [message(0), message(2 << 20)].concat();
        let mut meter = metered(&budget, all.chunks(1 << 16).map(Bytes::copy_from_slice));
        assert_eq!(next(&mut meter).await.expect("needs no room").len(), PREFIX_BYTES);
        let failure = next(&mut meter).await.expect_err("no room");
        assert_eq!((failure.kind, &*failure.reason), (ErrorKind::Overloaded, reason::OVERLOADED));
        drop(held);
        assert_eq!(budget.pool.used(), 0);
    }

    #[tokio::test]
    async fn empty_messages_count_and_a_unary_call_has_only_one() {
        let schema = Schema::new(tonic_health::pb::FILE_DESCRIPTOR_SET);
        let (_, mut method) = schema.methods().next().expect("it has methods");
        let budget = Budget::new();
        let flood = || metered(&budget, [message(0).repeat(1_000).into()]);

        method.client_streams = true;
        let mut stream = flood().of(&schema, method);
        next(&mut stream).await.expect("passes");
        assert!(budget.pool.used() >= 1_000 * size_of::<MessagePermit>());

        method.client_streams = false;
        let mut unary = flood().of(&schema, method);
        assert_eq!(next(&mut unary).await.expect("the first passes").len(), PREFIX_BYTES);
        assert_eq!(next(&mut unary).await.expect_err("is refused").kind, ErrorKind::Invalid);
    }
}
