//! Ports on loopback that no other test can get.
//!
//! The usual way to find a free port is to bind port 0, read the number and close the socket. But then the kernel may
//! give the same number to another test, before our server has started or while it restarts. So we keep the socket. It
//! has `SO_REUSEADDR` and never listens: the kernel does not choose its number for anybody else, a server can still
//! listen on it, and connections are refused while no server does.

use tokio::net::{TcpListener, TcpSocket};

use crate::wait::until_blocking;

/// A TCP port that is reserved until this is dropped.
#[derive(Debug)]
pub struct Port {
    number: u16,
    _socket: TcpSocket,
}

impl Port {
    /// Reserves a port that the kernel chooses.
    ///
    /// # Panics
    /// Panics if the system has no free port or file descriptor.
    #[must_use]
    pub fn reserve() -> Self {
        Self::bind(0).expect("the system has a free port")
    }

    /// Reserves the port `number` if nobody listens on it, or else one that the kernel chooses. Tests should use
    /// [`Port::reserve`], because two callers can get the same number here as long as neither listens.
    ///
    /// # Panics
    /// Panics if the system has no free port or file descriptor.
    #[must_use]
    pub fn prefer(number: u16) -> Self {
        // Outside Linux, binding all addresses succeeds although somebody listens on loopback.
        let can_listen = |port: &Self| std::net::TcpListener::bind(port.address()).is_ok();
        Self::bind(number).ok().filter(can_listen).unwrap_or_else(Self::reserve)
    }

    fn bind(number: u16) -> std::io::Result<Self> {
        let socket = TcpSocket::new_v4()?;
        socket.set_reuseaddr(true)?;
        // Not 127.0.0.1, because only Linux lets two sockets bind exactly the same address.
        socket.bind(([0, 0, 0, 0], number).into())?;
        Ok(Self { number: socket.local_addr()?.port(), _socket: socket })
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
    async fn a_port_stays_reserved_while_nobody_listens() {
        let port = Port::reserve();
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
    async fn a_preferred_port_is_taken_only_if_nobody_listens() {
        let port = Port::reserve();
        assert_eq!(Port::prefer(port.number()).number(), port.number());
        let _listener = port.listen();
        assert_ne!(Port::prefer(port.number()).number(), port.number());
    }
}
