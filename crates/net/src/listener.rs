//! A port that accepts connections.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use tokio::net::{TcpListener, TcpSocket, TcpStream, ToSocketAddrs, lookup_host};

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
        let addresses: Vec<SocketAddr> = lookup_host(address).await?.collect();
        // The Linux kernel already checks this.
        if cfg!(target_os = "macos") {
            addresses.iter().try_for_each(|address| check_overlap(*address))?;
        }
        TcpListener::bind(&addresses[..]).await.and_then(with_long_backlog).map(Self::from)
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

/// Checks that the port isn't already in use on an overlapping address, such as `0.0.0.0` for `127.0.0.1`.
///
/// macOS lets one server listen on all addresses and another on a specific one, and the latter gets the connections.
/// `z4 dev` would then silently take over the clients of a real server. macOS only rejects an exact match, so we probe
/// the wildcard or loopback addresses ourselves.
///
/// # Errors
/// `AddrInUse` if the port is taken.
pub fn check_overlap(address: SocketAddr) -> io::Result<()> {
    let overlapping: [IpAddr; 2] = if address.ip().is_unspecified() {
        [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()]
    } else {
        [Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()]
    };
    let probe = |ip: IpAddr| {
        let socket = if ip.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        // Connections that linger after a restart must not count.
        socket.set_reuseaddr(true)?;
        socket.bind((ip, address.port()).into())
    };

    // Ignore other errors: the machine may not have IPv6.
    let mut errors = overlapping.into_iter().filter_map(|ip| probe(ip).err());
    errors.find(|error| error.kind() == io::ErrorKind::AddrInUse).map_or(Ok(()), Err)
}

/// The system drops a connection that does not fit into the backlog, and its client tries again only after a second.
/// The default of 128 is too short for a fleet. With many more, clients would give up before it is their turn.
#[cfg(unix)]
fn with_long_backlog(listener: TcpListener) -> io::Result<TcpListener> {
    let socket = std::os::fd::OwnedFd::from(listener.into_std()?);
    TcpSocket::from_std_stream(socket.into()).listen(1_024)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_port_cannot_be_taken_over_at_an_overlapping_address() -> io::Result<()> {
        let (any, loopback) = (Ipv4Addr::UNSPECIFIED, Ipv4Addr::LOCALHOST);
        for (first, second) in [(any, loopback), (loopback, any)] {
            check_overlap((first, 0).into())?;
            let server = Listener::bind((first, 0)).await?;
            let address = SocketAddr::from((second, server.local_addr()?.port()));

            let in_use = Err(io::ErrorKind::AddrInUse);
            assert_eq!(check_overlap(address).map_err(|error| error.kind()), in_use);
            assert_eq!(Listener::bind(address).await.map(drop).map_err(|error| error.kind()), in_use);
        }
        Ok(())
    }
}
