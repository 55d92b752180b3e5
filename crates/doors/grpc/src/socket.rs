//! The socket of a client, which can be closed from outside.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::task::yield_now;
use z4_proto::gather::Gather;

use crate::connections::{Connections, Link};
use crate::handlers::Handlers;
use crate::turns::Turns;

/// An accepted connection. When it is dropped, another one can take its place.
pub(crate) struct Socket {
    stream: Gather<TcpStream>,
    link: Link,
    turns: Turns,
    handlers: Handlers,
    /// Ends when the handlers of earlier requests have run.
    pause: Option<oneshot::Receiver<()>>,
    /// Ends when this connection has to be closed.
    end: oneshot::Receiver<()>,
}

impl Socket {
    /// Registers an accepted connection. If there is no place for it, returns None and closes it.
    pub(crate) fn new(stream: TcpStream, connections: &Connections) -> Option<Self> {
        let (link, end) = connections.enter()?;
        // Small answers should be sent at once. If this setting fails, they are late, but not wrong.
        if let Err(error) = stream.set_nodelay(true) {
            tracing::debug!(%error, "cannot set TCP_NODELAY");
        }
        Some(Self {
            stream: Gather::new(stream),
            link,
            turns: Turns::default(),
            handlers: Handlers::default(),
            pause: None,
            end,
        })
    }

    pub(crate) fn link(&self) -> &Link {
        &self.link
    }

    pub(crate) fn handlers(&self) -> &Handlers {
        &self.handlers
    }

    /// Returns `poll`. But if that is pending and the connection has to be closed, returns an error.
    fn unless_closed<T>(&mut self, cx: &mut Context<'_>, poll: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if poll.is_pending() && Pin::new(&mut self.end).poll(cx).is_ready() {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        poll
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
        if self.turns.is_over() {
            // The HTTP/2 library may ask again at once, so it is not enough to wake our own task.
            let (over, pause) = oneshot::channel();
            self.pause = Some(pause);
            let handlers = self.handlers.clone();
            tokio::spawn(async move {
                // Goes on after the tasks that are waiting now. Those are usually all of the handlers.
                yield_now().await;
                handlers.caught_up().await;
                drop::<oneshot::Sender<()>>(over);
            });
        }
        if let Some(pause) = &mut self.pause {
            // It ends with an error, because nothing is ever sent.
            drop(ready!(Pin::new(pause).poll(cx)));
            self.pause = None;
        }
        let (room, before) = (self.turns.room(), buf.filled().len());
        let poll = if room >= buf.remaining() {
            Pin::new(&mut self.stream).poll_read(cx, buf)
        } else {
            let mut part = ReadBuf::new(buf.initialize_unfilled_to(room));
            let poll = Pin::new(&mut self.stream).poll_read(cx, &mut part);
            let count = part.filled().len();
            buf.advance(count);
            poll
        };
        self.turns.follow(&buf.filled()[before..]);
        self.unless_closed(cx, poll)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let poll = Pin::new(&mut self.stream).poll_write(cx, buf);
        self.unless_closed(cx, poll)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
