//! Connects to a port.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use crate::error::Error;
use crate::socket::Socket;
use crate::stream::Stream;

/// Connects to the first of `targets` that accepts.
///
/// # Errors
/// If none does within `timeout`.
pub async fn connect(targets: &[SocketAddr], timeout: Duration) -> Result<Stream, Error> {
    let mut last = io::Error::from(ErrorKind::NotFound);
    for target in targets {
        // Each address gets its share of the time, so that one which never answers leaves some for the next.
        match within(timeout / targets.len() as u32, Socket::connect(*target)).await {
            Ok(socket) => return Ok(Stream::new(socket, *target)),
            Err(error) => last = error,
        }
    }
    Err(Error::Unreachable(last))
}

pub(crate) async fn within<T>(timeout: Duration, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    tokio::time::timeout(timeout, work).await.unwrap_or_else(|_| Err(ErrorKind::TimedOut.into()))
}

/// Returns the name or the IP address in `address` (host:port), without the brackets of IPv6.
#[must_use]
pub fn machine(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(machine, _)| machine).trim_matches(['[', ']'])
}
