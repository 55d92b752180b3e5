//! Connects to a port.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;

use crate::stream::Stream;

/// How many addresses we try if a host name has several.
const ADDRESSES_MAX: usize = 8;

/// Why no connection was made. The other side has seen nothing, so the caller can always try again.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The host name could not be resolved.
    #[error("dns error")]
    Unresolved(#[source] io::Error),
    /// Nobody is listening at this address, or packets get lost.
    #[error("tcp connect error")]
    Unreachable(#[source] io::Error),
}

/// Connects to `address` (host:port). Resolving the name may take as long as `patience`, and so may connecting.
///
/// # Errors
/// If the name has no address, or none of its addresses accepts in time.
#[expect(clippy::disallowed_methods, reason = "the one place that connects")]
pub async fn dial(address: &str, patience: Duration) -> Result<Stream, Error> {
    let found = within(patience, lookup_host(address)).await.map_err(Error::Unresolved)?;
    let targets: Vec<SocketAddr> = found.take(ADDRESSES_MAX).collect();
    let mut last = io::Error::from(ErrorKind::NotFound);
    for target in &targets {
        // Each address gets its share of the time, so that one which never answers leaves some for the next.
        match within(patience / targets.len() as u32, TcpStream::connect(target)).await {
            Ok(socket) => return Ok(Stream::new(socket)),
            Err(error) => last = error,
        }
    }
    Err(Error::Unreachable(last))
}

async fn within<T>(patience: Duration, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(patience, work).await.unwrap_or_else(|_| Err(ErrorKind::TimedOut.into()))
}
