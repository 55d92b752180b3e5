//! The socket of a client, which can be closed from outside.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll};

use bytes::{Buf as _, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};
use tokio::sync::oneshot;
use z4_net::{AlpnProtocol, HostTls, Stream};
use z4_proto::gather::CoalescingSocket;

use crate::connections::ClientConnection;
use crate::frames::{FrameTracker, PREFACE};

/// An accepted connection. When it is dropped, another one can take its place.
pub(crate) struct Socket {
    stream: CoalescingSocket<Stream>,
    link: ClientConnection,
    /// The bytes that were read to find out the protocol. They are read again.
    first: BytesMut,
    /// Set if the client speaks HTTP/2.
    frames: Option<FrameTracker>,
    turn: ReadPause,
    /// Ends when this connection has to be closed.
    end: oneshot::Receiver<()>,
}

/// How many calls are accepted while the socket is full. Their responses wait in the HTTP/2 library, where nothing
/// else counts them.
const BLOCKED_CALLS_MAX: usize = 128;

/// Pauses the reading of a socket: until the frames that it has read are taken (`frames.rs`), or until its client
/// reads some responses.
#[derive(Clone, Default)]
pub(crate) struct ReadPause(Arc<PauseState>);

#[derive(Default)]
struct PauseState {
    is_paused: AtomicBool,
    /// Whether the last write had to wait.
    is_write_blocked: AtomicBool,
    /// How many calls were accepted since everything was last written.
    blocked_calls: AtomicUsize,
}

impl ReadPause {
    pub(crate) fn count_call(&self) {
        self.0.blocked_calls.fetch_add(1, Relaxed);
    }

    /// Ends the pause of the socket, and returns whether there was one. Nothing else wakes its task then. If too many
    /// responses are unwritten, the socket pauses instead, and the blocked write wakes the task.
    pub(crate) fn begin_next(&self) -> bool {
        if !self.0.is_write_blocked.load(Relaxed) {
            self.0.blocked_calls.store(0, Relaxed);
        }
        let must_wait = self.0.blocked_calls.load(Relaxed) >= BLOCKED_CALLS_MAX;
        self.0.is_paused.swap(must_wait, Relaxed) && !must_wait
    }

    fn note_write<T>(&self, poll: &Poll<T>) {
        self.0.is_write_blocked.store(poll.is_pending(), Relaxed);
    }
}

impl Socket {
    /// Does the TLS handshake if the host is secured. The connection has its place already, and loses it like an idle
    /// one.
    pub(crate) async fn open(
        stream: Stream,
        (link, mut end): (ClientConnection, oneshot::Receiver<()>),
        tls: Option<&HostTls>,
    ) -> io::Result<Self> {
        let secured = match tls {
            Some(tls) => tokio::select! {
                secured = tls.accept_client(stream, AlpnProtocol::Http) => secured,
                _ = &mut end => Err(io::ErrorKind::ConnectionAborted.into()),
            },
            None => Ok(stream),
        };
        let stream = secured.inspect_err(|_| link.closed())?;
        link.meet(stream.remote());
        Ok(Self {
            stream: CoalescingSocket::new(stream),
            link,
            first: BytesMut::new(),
            frames: None,
            turn: ReadPause::default(),
            end,
        })
    }

    /// Waits until the first bytes show whether the client speaks HTTP/2, which begins with a fixed text.
    pub(crate) async fn speaks_http2(&mut self) -> io::Result<bool> {
        let (mut first, mut count) = ([0; PREFACE.len()], 0);
        while count < PREFACE.len() && PREFACE.starts_with(&first[..count]) {
            match self.read(&mut first[count..]).await? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                more => count += more,
            }
        }
        self.first.extend_from_slice(&first[..count]);
        self.frames = (first == PREFACE).then(FrameTracker::new);
        Ok(self.frames.is_some())
    }

    pub(crate) fn link(&self) -> &ClientConnection {
        &self.link
    }

    pub(crate) fn turn(&self) -> &ReadPause {
        &self.turn
    }

    /// Returns `poll`. But if that is pending and the connection has to be closed, returns an error.
    fn unless_closed<T>(&mut self, cx: &mut Context<'_>, poll: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if poll.is_ready() {
            return poll;
        }
        if !self.end.is_terminated() && std::task::ready!(Pin::new(&mut self.end).poll(cx)).is_ok() {
            self.stream.get_ref().reset_on_drop();
        }
        Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()))
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        self.link.closed();
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.frames.as_mut().is_some_and(FrameTracker::is_over) || self.turn.0.is_paused.load(Relaxed) {
            self.turn.0.is_paused.store(true, Relaxed);
            return Poll::Pending;
        }
        let (room, before) =
            (self.frames.as_ref().map_or(usize::MAX, FrameTracker::room), buf.filled().len());
        let poll = if !self.first.is_empty() {
            let count = self.first.len().min(buf.remaining());
            buf.put_slice(&self.first[..count]);
            self.first.advance(count);
            Poll::Ready(Ok(()))
        } else if room >= buf.remaining() {
            Pin::new(&mut self.stream).poll_read(cx, buf)
        } else {
            let mut part = ReadBuf::new(buf.initialize_unfilled_to(room));
            let poll = Pin::new(&mut self.stream).poll_read(cx, &mut part);
            let count = part.filled().len();
            buf.advance(count);
            poll
        };
        if buf.filled().len() > before {
            self.link().heard();
        }
        if let Some(frames) = &mut self.frames {
            frames.follow(&mut buf.filled_mut()[before..]);
        }
        self.unless_closed(cx, poll)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let poll = Pin::new(&mut self.stream).poll_write(cx, buf);
        self.turn.note_write(&poll);
        self.unless_closed(cx, poll)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let poll = Pin::new(&mut self.stream).poll_flush(cx);
        self.turn.note_write(&poll);
        self.unless_closed(cx, poll)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let poll = Pin::new(&mut self.stream).poll_shutdown(cx);
        self.unless_closed(cx, poll)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reading_pauses_after_some_calls_whose_responses_cannot_be_written() {
        let pause = ReadPause::default();
        let round = |write: Poll<()>, calls: usize| {
            (0..calls).for_each(|_| pause.count_call());
            pause.note_write(&write);
            (pause.begin_next(), pause.0.is_paused.load(Relaxed))
        };
        assert_eq!(round(Poll::Ready(()), 2 * BLOCKED_CALLS_MAX), (false, false));
        assert_eq!(round(Poll::Pending, BLOCKED_CALLS_MAX - 1), (false, false));
        assert_eq!(round(Poll::Pending, 1), (false, true));
        assert_eq!(round(Poll::Ready(()), 0), (true, false), "the task must be woken");
    }
}
