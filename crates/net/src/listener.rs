//! A port that accepts connections.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream, ToSocketAddrs};

use crate::descriptors::{RESERVE_FROM_CLIENTS, RESERVE_FROM_HOSTS, is_reserved};
use crate::simulation::SimulatedListener;
use crate::socket::Socket;
use crate::stream::Stream;

/// How long to wait after the system has failed to accept a connection, most likely because there are no free file
/// descriptors. Without a pause, the next attempt would fail as well.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// An open port. Dropping it closes the port, but not the connections that it has accepted.
#[derive(Debug)]
pub struct Listener(Port);

#[derive(Debug)]
enum Port {
    Real(TcpListener),
    Simulated(Box<dyn SimulatedListener>),
}

impl Listener {
    /// Opens a port at `address`. With port 0, the system chooses one.
    ///
    /// # Errors
    /// If the address is not valid, is in use, or may not be used.
    pub async fn bind(address: impl ToSocketAddrs) -> io::Result<Self> {
        TcpListener::bind(address).await.and_then(with_long_backlog).map(Self::from)
    }

    /// Wraps a port of a simulated network.
    #[doc(hidden)]
    #[must_use]
    pub fn simulated(port: Box<dyn SimulatedListener>) -> Self {
        Self(Port::Simulated(port))
    }

    /// Returns the address of the port.
    ///
    /// # Errors
    /// Any error of the system.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        match &self.0 {
            Port::Real(port) => port.local_addr(),
            Port::Simulated(port) => Ok(port.address()),
        }
    }

    /// Waits for the next connection, and returns it with the address of the other side. If the system fails to accept
    /// it, logs that and returns `None` after a pause; the caller should go on. Dropping the future loses no
    /// connection. Also returns `None`, and closes the connection, if the process has few file descriptors left.
    pub async fn accept(&self) -> Option<(Stream, SocketAddr)> {
        self.accept_leaving(RESERVE_FROM_CLIENTS).await
    }

    /// Does the same as [`Listener::accept`] for the peer port, which still gets descriptors when clients get none.
    pub async fn accept_host(&self) -> Option<(Stream, SocketAddr)> {
        self.accept_leaving(RESERVE_FROM_HOSTS).await
    }

    #[expect(clippy::disallowed_methods, reason = "the one place that accepts")]
    async fn accept_leaving(&self, reserve: usize) -> Option<(Stream, SocketAddr)> {
        let port = match &self.0 {
            Port::Real(port) => port,
            Port::Simulated(port) => {
                let (socket, from) = std::future::poll_fn(|cx| port.poll_accept(cx)).await;
                return Some((Stream::new(Socket::Simulated(socket), from), from));
            }
        };
        match port.accept().await {
            Ok((socket, _)) if is_reserved(descriptor(&socket), reserve) => {
                // Connections that a port has told to end need a turn to do so.
                drop(socket);
                tokio::task::yield_now().await;
                None
            }
            Ok((socket, from)) => Some((Stream::new(Socket::real(socket), from), from)),
            Err(error) => {
                let port = self.local_addr().ok().map(|address| address.port());
                tracing::warn!(port, %error, "cannot accept a connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                None
            }
        }
    }
}

/// The system drops a connection that does not fit into the backlog, and its client tries again only after a second.
/// The default of 128 is too short for a fleet. With many more, clients would give up before it is their turn.
#[cfg(unix)]
fn with_long_backlog(listener: TcpListener) -> io::Result<TcpListener> {
    let socket = std::os::fd::OwnedFd::from(listener.into_std()?);
    tokio::net::TcpSocket::from_std_stream(socket.into()).listen(1_024)
}

#[cfg(not(unix))]
fn with_long_backlog(listener: TcpListener) -> io::Result<TcpListener> {
    Ok(listener)
}

#[cfg(unix)]
fn descriptor(socket: &TcpStream) -> usize {
    std::os::fd::AsRawFd::as_raw_fd(socket) as usize
}

/// Only clients run on other systems.
#[cfg(not(unix))]
fn descriptor(_: &TcpStream) -> usize {
    0
}

/// For programs and tests that have opened the port themselves.
impl From<TcpListener> for Listener {
    fn from(socket: TcpListener) -> Self {
        Self(Port::Real(socket))
    }
}
