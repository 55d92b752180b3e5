//! A TCP connection, real or simulated.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use crate::simulation::{self, SimulatedSocket};

pub(crate) enum Socket {
    Real(TcpStream),
    Simulated(Box<dyn SimulatedSocket>),
}

macro_rules! delegate {
    ($this:expr, $method:ident($($argument:expr),*)) => {
        match $this.get_mut() {
            Socket::Real(socket) => Pin::new(socket).$method($($argument),*),
            Socket::Simulated(socket) => Pin::new(socket).$method($($argument),*),
        }
    };
}

impl Socket {
    pub(crate) fn real(socket: TcpStream) -> Self {
        // Our protocols collect small messages themselves, so the system should send at once. If this setting fails,
        // messages are late, but not wrong.
        if let Err(error) = socket.set_nodelay(true) {
            tracing::debug!(%error, "cannot set TCP_NODELAY");
        }
        Self::Real(socket)
    }

    #[expect(clippy::disallowed_methods, reason = "the one place that connects")]
    pub(crate) async fn connect(target: SocketAddr) -> io::Result<Self> {
        match simulation::current() {
            Some(network) => network.connect(target).await.map(Self::Simulated),
            None => TcpStream::connect(target).await.map(Self::real),
        }
    }

    /// Waits for the next byte without consuming it. Returns `None` at the end of the stream.
    pub(crate) async fn peek(&self) -> io::Result<Option<u8>> {
        match self {
            Self::Real(socket) => {
                let mut next = [0];
                let count = socket.peek(&mut next).await?;
                Ok((count > 0).then_some(next[0]))
            }
            Self::Simulated(socket) => poll_fn(|cx| socket.poll_peek(cx)).await,
        }
    }

    pub(crate) fn reset_on_drop(&self) {
        match self {
            Self::Real(socket) => {
                if let Err(error) = socket.set_zero_linger() {
                    tracing::debug!(%error, "cannot set SO_LINGER");
                }
            }
            Self::Simulated(socket) => socket.reset_on_drop(),
        }
    }
}

impl AsyncRead for Socket {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        delegate!(self, poll_read(cx, buf))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        delegate!(self, poll_write(cx, buf))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        delegate!(self, poll_write_vectored(cx, bufs))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        delegate!(self, poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        delegate!(self, poll_shutdown(cx))
    }
}
