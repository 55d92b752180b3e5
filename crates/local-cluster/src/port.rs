//! Ports on loopback that no other test can get.
//!
//! The usual way to find a free port is to bind port 0, read the number and close the socket. But then the kernel may
//! give the same number to another test, before our server has started or while it restarts. So we keep the socket. It
//! has `SO_REUSEADDR` and never listens: the kernel does not choose its number for anybody else, a server can still
//! listen on it, and connections are refused while no server does.
//!
//! macOS does not refuse connections to such a socket, but ignores them, so a killed server would appear to hang. There
//! we choose a number that the kernel never assigns, and hold the UDP port with that number as a lock.

use std::io;
use std::net::{Ipv4Addr, UdpSocket};
use std::ops::Range;
use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::net::{TcpListener, TcpSocket};

use crate::wait::until_blocking;

/// These numbers are below the ephemeral ports, and above those that the guide's examples use.
const UNASSIGNED: Range<u16> = 23_000..32_000;

/// A TCP port that is reserved until this is dropped.
#[derive(Debug)]
pub struct ReservedPort {
    number: u16,
    _socket: OwnedFd,
}

impl ReservedPort {
    /// Reserves a free port.
    ///
    /// # Panics
    /// Panics if the system has no free port or file descriptor.
    #[must_use]
    pub fn reserve() -> Self {
        let port = if cfg!(target_os = "linux") { Self::bind(0).ok() } else { Self::lock_any() };
        port.expect("the system has a free port")
    }

    /// Reserves the port `number` if nobody listens on it, or else any free port. Tests should use
    /// [`ReservedPort::reserve`], because two callers can get the same number here as long as neither listens.
    ///
    /// # Panics
    /// Panics if the system has no free port or file descriptor.
    #[must_use]
    pub fn prefer(number: u16) -> Self {
        let port = if cfg!(target_os = "linux") { Self::bind(number) } else { Self::lock(number) };
        port.unwrap_or_else(|_| Self::reserve())
    }

    fn bind(number: u16) -> io::Result<Self> {
        let socket = TcpSocket::new_v4()?;
        socket.set_reuseaddr(true)?;
        socket.bind(([0, 0, 0, 0], number).into())?;
        Ok(Self { number: socket.local_addr()?.port(), _socket: socket.as_fd().try_clone_to_owned()? })
    }

    fn lock(number: u16) -> io::Result<Self> {
        let lock = UdpSocket::bind((Ipv4Addr::LOCALHOST, number))?;
        drop(std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, number))?);
        z4_net::check_overlap((Ipv4Addr::LOCALHOST, number).into())?;
        Ok(Self { number, _socket: lock.into() })
    }

    fn lock_any() -> Option<Self> {
        // Numbers are not reused soon, because clients of their last owner may still be reconnecting.
        static TRIED: AtomicUsize = AtomicUsize::new(0);
        let first = std::process::id() as usize * 101;
        UNASSIGNED.into_iter().find_map(|_| {
            let offset = (first + TRIED.fetch_add(1, Ordering::Relaxed)) % UNASSIGNED.len();
            Self::lock(UNASSIGNED.start + offset as u16).ok()
        })
    }

    /// Returns the number of the port.
    #[must_use]
    pub fn number(&self) -> u16 {
        self.number
    }

    /// Returns `127.0.0.1:NUMBER`.
    #[must_use]
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.number)
    }

    /// Listens on the port. If an earlier listener is still being closed by another thread, waits for that.
    ///
    /// # Panics
    /// Panics outside of a Tokio runtime, or if the earlier listener stays open.
    #[must_use]
    pub fn listen(&self) -> TcpListener {
        let listener =
            until_blocking("the port is free", || std::net::TcpListener::bind(self.address()).map(Some));
        listener.set_nonblocking(true).and_then(|()| TcpListener::from_std(listener)).expect("a runtime")
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpStream;

    use super::*;

    #[tokio::test]
    #[cfg_attr(not(target_os = "linux"), ignore = "other systems use a lock")]
    async fn a_port_stays_reserved_while_nobody_listens() {
        let port = ReservedPort::reserve();
        for _ in 0..2 {
            // A process that another test is spawning keeps our previous listener open until its `exec`.
            crate::until("nobody listens", async || TcpStream::connect(port.address()).await.is_err()).await;
            let _listener = port.listen();
            TcpStream::connect(port.address()).await.expect("connects");
        }
        let stranger = TcpSocket::new_v4().expect("a socket");
        assert!(stranger.bind(([127, 0, 0, 1], port.number()).into()).is_err());
    }

    #[tokio::test]
    async fn a_locked_port_refuses_connections_and_other_owners() {
        let port = ReservedPort::lock_any().expect("a free port");
        assert!(ReservedPort::lock(port.number()).is_err());
        crate::until("nobody listens", async || TcpStream::connect(port.address()).await.is_err()).await;

        let _listener = port.listen();
        TcpStream::connect(port.address()).await.expect("connects");
    }

    #[tokio::test]
    #[cfg_attr(not(target_os = "linux"), ignore = "only Linux lets two sockets bind the same address")]
    async fn a_preferred_port_is_taken_only_if_nobody_listens() {
        let port = ReservedPort::reserve();
        assert_eq!(ReservedPort::prefer(port.number()).number(), port.number());
        let _listener = port.listen();
        assert_ne!(ReservedPort::prefer(port.number()).number(), port.number());
    }
}
