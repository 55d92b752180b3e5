//! The hook through which the server simulation replaces TCP and DNS. Everything above them, including TLS, is real.
//!
//! Like `z4_env::simulation`, it has no effect in a build without debug assertions.
//!
//! Sources: ADR-0075.

use std::cell::RefCell;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite};

thread_local! {
    static CURRENT: RefCell<Option<Arc<dyn SimulatedNetwork>>> = const { RefCell::new(None) };
}

/// A network operation in progress.
pub type PendingIo<T> = Pin<Box<dyn Future<Output = io::Result<T>> + Send>>;

/// The network as the current simulated host sees it.
pub trait SimulatedNetwork: Send + Sync {
    /// Opens a TCP connection. If packets are lost, it waits until the caller gives up.
    fn connect(&self, target: SocketAddr) -> PendingIo<Box<dyn SimulatedSocket>>;
    /// Looks up `address` (host:port).
    fn resolve(&self, address: &str) -> PendingIo<Vec<SocketAddr>>;
    /// Returns 64 seeded random bits, for the client library, which does not depend on `z4-env`.
    fn random(&self) -> u64;
}

/// A simulated listening port. Pass it to [`Listener::simulated`](crate::Listener::simulated).
pub trait SimulatedListener: std::fmt::Debug + Send + Sync {
    /// Returns the address of the port.
    fn address(&self) -> SocketAddr;
    /// Takes the next connection, with the address of its other end.
    fn poll_accept(&self, cx: &mut Context<'_>) -> Poll<(Box<dyn SimulatedSocket>, SocketAddr)>;
}

/// One end of a simulated TCP connection.
pub trait SimulatedSocket: AsyncRead + AsyncWrite + Send + Sync + Unpin {
    /// Returns the next byte without consuming it, or `None` at the end of the stream.
    fn poll_peek(&self, cx: &mut Context<'_>) -> Poll<io::Result<Option<u8>>>;
    /// Makes dropping the socket discard unsent data and reset the connection.
    fn reset_on_drop(&self);
}

/// Installs or removes the simulated network of the current thread.
pub fn install(network: Option<Arc<dyn SimulatedNetwork>>) {
    CURRENT.set(network);
}

/// Returns the simulated network of the current thread, if there is one.
#[inline]
#[must_use]
pub fn current() -> Option<Arc<dyn SimulatedNetwork>> {
    if cfg!(debug_assertions) {
        CURRENT.try_with(|current| current.borrow().clone()).ok().flatten()
    } else {
        None
    }
}
