//! A TCP connection: two pipes, each with a window and with arrival times for its data.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, IoSlice};
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};
use z4_net::simulation::SimulatedSocket;

use super::network::with_network;
use super::process::Process;

/// A writer blocks when this much is unread.
const WINDOW_BYTES: usize = 256 << 10;
/// Longer writes are partial.
const SEGMENT_BYTES_MAX: usize = 32 << 10;
/// All shorter writes count as `SMALL_SEGMENT_COST`. TLS uses real random numbers, so the length of a handshake varies
/// by a few bytes, and that must not affect the run.
const SMALL_SEGMENT_BYTES: usize = 3_000;
const SMALL_SEGMENT_COST: usize = 200;

/// One direction of a connection.
pub(super) struct Pipe {
    writer: Arc<Process>,
    reader: Arc<Process>,
    state: Mutex<PipeState>,
}

struct PipeState {
    segments: VecDeque<Segment>,
    unread_cost: usize,
    is_finished: bool,
    is_reset: bool,
    resets_on_drop: bool,
    has_lost_reader: bool,
    arrival: Pin<Box<Sleep>>,
    waiting_reader: Option<Waker>,
    waiting_writer: Option<Waker>,
}

struct Segment {
    arrives: Instant,
    cost: usize,
    data: Bytes,
}

pub(super) struct Socket {
    incoming: Arc<Pipe>,
    outgoing: Arc<Pipe>,
}

impl Pipe {
    pub(super) fn new(writer: &Arc<Process>, reader: &Arc<Process>) -> Arc<Self> {
        let state = PipeState {
            segments: VecDeque::new(),
            unread_cost: 0,
            is_finished: false,
            is_reset: false,
            resets_on_drop: false,
            has_lost_reader: false,
            arrival: Box::pin(sleep(Duration::ZERO)),
            waiting_reader: None,
            waiting_writer: None,
        };
        Arc::new(Self { writer: Arc::clone(writer), reader: Arc::clone(reader), state: Mutex::new(state) })
    }

    pub(super) fn touches(&self, ip: IpAddr) -> bool {
        self.writer.machine.ip == ip || self.reader.machine.ip == ip
    }

    pub(super) fn reset(&self) {
        self.change(|state| state.is_reset = true);
    }

    /// Lets both ends look again, because their link or their processes have changed.
    pub(super) fn wake(&self) {
        self.change(|_| {});
    }

    fn change(&self, change: impl FnOnce(&mut PipeState)) {
        let mut state = self.state.lock();
        change(&mut state);
        wake(&mut state.waiting_reader);
        wake(&mut state.waiting_writer);
    }

    fn is_link_broken(&self) -> bool {
        with_network(|network| network.link(self.writer.machine.ip, self.reader.machine.ip).is_broken)
    }

    /// Waits until the first segment has arrived, or the stream has ended without one.
    fn poll_readable(&self, cx: &mut Context<'_>) -> Poll<io::Result<MutexGuard<'_, PipeState>>> {
        let mut state = self.state.lock();
        state.waiting_reader = Some(cx.waker().clone());
        if self.reader.is_alive() && self.is_link_broken() {
            return Poll::Pending;
        }
        if state.is_reset || !self.reader.is_alive() {
            return Poll::Ready(Err(ErrorKind::ConnectionReset.into()));
        }

        match state.segments.front().map(|segment| segment.arrives) {
            Some(arrives) if arrives > Instant::now() => {
                state.arrival.as_mut().reset(arrives);
                ready!(state.arrival.as_mut().poll(cx));
            }
            None if !state.is_finished && self.writer.is_alive() => return Poll::Pending,
            _ => {}
        }
        Poll::Ready(Ok(state))
    }
}

fn wake(waiter: &mut Option<Waker>) {
    if let Some(waiter) = waiter.take() {
        waiter.wake();
    }
}

impl Socket {
    pub(super) fn new(incoming: &Arc<Pipe>, outgoing: &Arc<Pipe>) -> Self {
        Self { incoming: Arc::clone(incoming), outgoing: Arc::clone(outgoing) }
    }
}

impl SimulatedSocket for Socket {
    fn poll_peek(&self, cx: &mut Context<'_>) -> Poll<io::Result<Option<u8>>> {
        self.incoming.poll_readable(cx).map_ok(|state| state.segments.front().map(|segment| segment.data[0]))
    }

    fn reset_on_drop(&self) {
        self.outgoing.state.lock().resets_on_drop = true;
    }
}

impl AsyncRead for Socket {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let state = &mut *ready!(self.incoming.poll_readable(cx))?;
        let Some(segment) = state.segments.front_mut() else { return Poll::Ready(Ok(())) };
        out.put_slice(&segment.data.split_to(segment.data.len().min(out.remaining())));
        if segment.data.is_empty() {
            state.unread_cost -= segment.cost;
            state.segments.pop_front();
            wake(&mut state.waiting_writer);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(data)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let pipe = &self.outgoing;
        let mut state = pipe.state.lock();

        // As with TCP, the first write to a closed peer succeeds. The writer only learns of it from the answering RST.
        let is_abandoned = state.has_lost_reader || !pipe.reader.is_alive();
        let is_refused =
            is_abandoned && state.segments.front().is_some_and(|first| first.arrives < Instant::now());
        let is_full = state.unread_cost >= WINDOW_BYTES;
        let has_seen_reset =
            (state.is_reset || is_refused || (is_abandoned && is_full)) && !pipe.is_link_broken();
        if has_seen_reset || state.is_finished || !pipe.writer.is_alive() {
            return Poll::Ready(Err(ErrorKind::BrokenPipe.into()));
        }
        if is_full {
            state.waiting_writer = Some(cx.waker().clone());
            return Poll::Pending;
        }

        let mut data = Vec::new();
        for slice in slices {
            data.extend_from_slice(&slice[..slice.len().min(SEGMENT_BYTES_MAX - data.len())]);
        }
        let written = data.len();
        if written > 0 {
            let cost = if written < SMALL_SEGMENT_BYTES { SMALL_SEGMENT_COST } else { written };
            let arrives = with_network(|network| {
                network.transmit(pipe.writer.machine.ip, pipe.reader.machine.ip, cost)
            });
            state.unread_cost += cost;
            state.segments.push_back(Segment { arrives, cost, data: data.into() });
            wake(&mut state.waiting_reader);
        }
        Poll::Ready(Ok(written))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.outgoing.change(|state| state.is_finished = true);
        Poll::Ready(Ok(()))
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        self.incoming.change(|state| state.has_lost_reader = true);
        self.outgoing.change(|state| {
            state.is_finished = true;
            // On a healthy link, what was written has already left the machine, and arrives before the RST.
            state.is_reset |= state.resets_on_drop && self.outgoing.is_link_broken();
        });
    }
}
