//! The queue of an outgoing lane. Any thread adds frames, and the lane's task sends them. Frames and bytes are limited.
//!
//! Adding a frame never blocks. Only a frame that is added to an empty queue wakes the sender. The sender checks the
//! queue again before it sleeps, so it misses none.
//!
//! Waking the sender costs more than writing a small frame. So while it sleeps, it leaves its connection here, and
//! whoever adds a small frame writes it. The sender is woken only for what the socket does not take at once (ADR-0036).
//!
//! While a host cannot be reached, its queue keeps only the frames since the last attempt but one ([`Queue::age`]). So
//! a vote survives a short interruption, but a host that returns after an hour does not get the heartbeats of an hour.

use std::collections::VecDeque;
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tokio::io::AsyncWriteExt as _;
use tokio::sync::Notify;
use tokio::time::timeout;
use z4_net::StreamWriter;

use crate::batch::Batch;
use crate::frame::Kind;
use crate::status::TrafficCount;

/// Frames are sent in batches. Once a batch has this many bytes, no more frames are added. If a connection breaks,
/// at most one batch is lost.
const BATCH_BYTES: usize = 1 << 20;
/// Larger frames are left to the sender, because their checksum and their encryption would hold up the caller.
const DIRECT_BYTES_MAX: usize = 16 << 10;

/// The writing half of a connection, and what has still to be written to it.
pub(crate) struct Wire {
    pub writer: StreamWriter,
    pub batch: Batch,
}

impl Wire {
    /// Writes the batch. If the future is dropped, the next call goes on where this one has stopped.
    pub(crate) async fn write(&mut self) -> std::io::Result<()> {
        self.batch.seal();
        self.writer.write_all_buf(&mut self.batch).await?;
        self.writer.flush().await
    }
}

/// The frames that wait to be sent on one connection to another host.
pub(crate) struct Queue {
    frames_max: usize,
    bytes_max: usize,
    frame_bytes_max: usize,
    state: Mutex<State>,
    /// Notified when a frame is added to an empty queue, and when the queue closes.
    wake: Notify,
}

#[derive(Default)]
struct State {
    frames: VecDeque<Bytes>,
    /// Sum of the lengths of `frames`, in bytes.
    bytes: usize,
    /// How many of the waiting frames were already there when the last attempt to connect failed.
    aged: usize,
    closed: bool,
    /// The connection, while the sender sleeps.
    wire: Option<Wire>,
    /// Whether a frame could not be written to `wire` completely. The sender writes the rest, or meets the same error.
    is_stuck: bool,
    sent: TrafficCount,
    dropped: TrafficCount,
}

/// How many frames of a connection were sent, were dropped, and are waiting to be sent.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Counters {
    pub sent: TrafficCount,
    pub dropped: TrafficCount,
    pub waiting: TrafficCount,
}

impl Queue {
    /// Creates an empty queue for at most `frames_max` frames with `bytes_max` bytes together. A single frame may
    /// have at most `frame_bytes_max` bytes.
    pub(crate) fn new(frames_max: usize, bytes_max: usize, frame_bytes_max: usize) -> Self {
        Self { frames_max, bytes_max, frame_bytes_max, state: Mutex::default(), wake: Notify::new() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Adds a frame to the queue. If the frame does not fit or the queue is closed, drops the frame and returns
    /// false.
    pub(crate) fn push(&self, body: Bytes) -> bool {
        let mut state = self.state();
        // A single frame always fits, as the limit on bytes may be lower than the largest frame.
        let full = !state.frames.is_empty()
            && (state.frames.len() >= self.frames_max || state.bytes + body.len() > self.bytes_max);
        if full || state.closed || body.len() > self.frame_bytes_max {
            state.dropped.add(1, body.len());
            return false;
        }
        let first = state.frames.is_empty();
        if let State { wire: Some(wire), is_stuck: is_stuck @ false, sent, .. } = &mut *state
            && first
            && body.len() <= DIRECT_BYTES_MAX
        {
            sent.add(1, body.len());
            wire.batch.push(Kind::Data, body);
            let written = pin!(wire.write()).poll(&mut Context::from_waker(Waker::noop()));
            if !matches!(written, Poll::Ready(Ok(()))) {
                *is_stuck = true;
                self.wake.notify_one();
            }
            return true;
        }
        state.bytes += body.len();
        state.frames.push_back(body);
        drop(state);
        if first {
            self.wake.notify_one();
        }
        true
    }

    /// Moves waiting frames into `batch` until the batch is large enough. Returns how many frames were moved.
    pub(crate) fn take(&self, batch: &mut Batch) -> TrafficCount {
        let mut taken = TrafficCount::default();
        let mut bodies = {
            let mut state = self.state();
            let fits = state
                .frames
                .iter()
                .take_while(|body| {
                    let fits = (taken.bytes as usize) < BATCH_BYTES;
                    if fits {
                        taken.add(1, body.len());
                    }
                    fits
                })
                .count();
            let rest = state.frames.split_off(fits);
            state.bytes -= taken.bytes as usize;
            state.aged = state.aged.saturating_sub(fits);
            std::mem::replace(&mut state.frames, rest)
        };
        // Compute checksums and copy without the lock, so that the driver can add frames meanwhile.
        bodies.drain(..).for_each(|body| batch.push(Kind::Data, body));
        taken
    }

    /// Counts frames that were written to the socket as sent.
    pub(crate) fn written(&self, frames: TrafficCount) {
        let mut state = self.state();
        state.sent.add(frames.frames, frames.bytes as usize);
    }

    /// Counts frames as dropped, because their connection broke.
    pub(crate) fn lost(&self, frames: TrafficCount) {
        let mut state = self.state();
        state.dropped.add(frames.frames, frames.bytes as usize);
    }

    /// Called after a failed attempt to connect to the host. Drops the frames that were already there at the
    /// previous failed attempt.
    pub(crate) fn age(&self) {
        let mut state = self.state();
        for _ in 0..state.aged {
            let body = state.frames.pop_front().expect("`aged` counts frames");
            state.bytes -= body.len();
            state.dropped.add(1, body.len());
        }
        state.aged = state.frames.len();
    }

    /// Waits until there may be a new frame, or the queue was closed. Meanwhile others can write to `wire`. Returns it
    /// with what they have left, and with a ping if the time `beat` has passed.
    pub(crate) async fn wait(&self, wire: Wire, beat: Duration) -> Wire {
        /// Closes the connection if the wait is cancelled.
        struct Lent<'q>(&'q Queue);

        impl Drop for Lent<'_> {
            fn drop(&mut self) {
                let mut state = self.0.state();
                (state.wire, state.is_stuck) = (None, false);
            }
        }

        let _lent = Lent(self);
        self.state().wire = Some(wire);
        let woken = timeout(beat, self.wake.notified()).await;
        let mut wire = self.state().wire.take().expect("a queue has one sender");
        if woken.is_err() {
            wire.batch.push(Kind::Ping, Bytes::new());
        }
        wire
    }

    /// Refuses new frames from now on. Those in the queue can still be sent.
    pub(crate) fn close(&self) {
        self.state().closed = true;
        self.wake.notify_one();
    }

    /// Returns whether the queue was closed.
    pub(crate) fn is_closed(&self) -> bool {
        self.state().closed
    }

    /// Returns how many frames were sent, were dropped, and are waiting to be sent.
    pub(crate) fn counters(&self) -> Counters {
        let state = self.state();
        let waiting = TrafficCount { frames: state.frames.len() as u64, bytes: state.bytes as u64 };
        Counters { sent: state.sent, dropped: state.dropped, waiting }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Buf;

    use super::*;

    fn body(len: usize) -> Bytes {
        Bytes::from(vec![0; len])
    }

    #[test]
    fn a_full_queue_drops_by_frames_and_by_bytes_but_takes_any_single_frame() {
        let queue = Queue::new(3, 100, 1_000);
        assert!(queue.push(body(500)));
        assert!(!queue.push(body(1)));
        let mut batch = Batch::default();
        assert_eq!(queue.take(&mut batch), TrafficCount { frames: 1, bytes: 500 });
        assert!((0..3).all(|_| queue.push(body(1))));
        assert!(!queue.push(body(1)));
        assert!(!queue.push(body(1_001)));
        let seen = queue.counters();
        assert_eq!(seen.dropped, TrafficCount { frames: 3, bytes: 1_003 });
        assert_eq!(seen.waiting, TrafficCount { frames: 3, bytes: 3 });
    }

    #[tokio::test]
    async fn frames_stay_whole_and_in_order_if_the_socket_takes_only_a_part_of_one() {
        use tokio::io::AsyncReadExt as _;

        let (queue, (writer, mut reader)) = (Queue::new(100, 1_000, 100), tokio::io::duplex(64));
        let wire = Wire { writer: Box::new(writer), batch: Batch::default() };
        let mut waiting = pin!(queue.wait(wire, Duration::from_secs(3_600)));
        let mut context = Context::from_waker(Waker::noop());
        assert!(waiting.as_mut().poll(&mut context).is_pending());
        assert!(queue.push(body(1)));
        assert!(waiting.as_mut().poll(&mut context).is_pending(), "the sender is not needed");
        assert!(queue.push(body(100)) && queue.push(body(2)));
        let Poll::Ready(mut wire) = waiting.poll(&mut context) else { panic!("the sender was not woken") };
        assert_eq!(queue.take(&mut wire.batch).frames, 1);
        tokio::spawn(async move { wire.write().await });
        let mut read = Vec::new();
        reader.read_to_end(&mut read).await.expect("is in memory");
        let frame = |len| [&crate::frame::head(Kind::Data, &body(len))[..], &body(len)].concat();
        assert_eq!(read, [1, 100, 2].map(frame).concat());
    }

    #[test]
    fn a_batch_is_bounded_and_takes_in_order() {
        let queue = Queue::new(100, 10 << 20, 10 << 20);
        (0..4).for_each(|_| assert!(queue.push(body(BATCH_BYTES / 2))));
        let mut batch = Batch::default();
        assert_eq!(queue.take(&mut batch).frames, 2);
        assert_eq!(queue.take(&mut batch).frames, 2);
        assert_eq!(queue.take(&mut batch).frames, 0);
        batch.seal();
        assert_eq!(batch.remaining(), 2 * BATCH_BYTES + 4 * crate::frame::HEAD_BYTES);
    }

    #[test]
    fn a_frame_survives_one_failure_and_not_two() {
        let queue = Queue::new(100, 1_000, 100);
        assert!(queue.push(body(1)));
        queue.age();
        assert!(queue.push(body(2)));
        queue.age();
        assert_eq!(queue.counters().waiting, TrafficCount { frames: 1, bytes: 2 });
        assert_eq!(queue.counters().dropped, TrafficCount { frames: 1, bytes: 1 });
        queue.take(&mut Batch::default());
        queue.age();
        assert!(queue.push(body(3)));
        queue.age();
        assert_eq!(queue.counters().waiting, TrafficCount { frames: 1, bytes: 3 });
    }

    #[test]
    fn a_closed_queue_gives_out_what_it_has_and_takes_no_more() {
        let queue = Queue::new(100, 1_000, 100);
        assert!(queue.push(body(1)));
        queue.close();
        assert!(!queue.push(body(1)));
        assert!(queue.is_closed());
        assert_eq!(queue.take(&mut Batch::default()).frames, 1);
    }
}
