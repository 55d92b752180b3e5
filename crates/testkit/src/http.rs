//! One HTTP request on a connection of its own, for tests of health pages and of the examples.

use anyhow::{Context as _, Result};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::wait::PATIENCE;

/// Sends `request`, such as `GET /readyz`, with `headers` such as `Accept: */*`. Returns the status and the body.
///
/// # Errors
/// If the connection fails, or no complete answer comes within [`PATIENCE`].
pub async fn http(address: &str, request: &str, headers: &[&str], body: &str) -> Result<(u16, String)> {
    let mut stream = TcpStream::connect(address).await?;
    let headers: String = headers.iter().map(|header| format!("{header}\r\n")).collect();
    // With version 1.0 the body is not sent in chunks, and ends with the connection.
    let request = format!("{request} HTTP/1.0\r\n{headers}Content-Length: {}\r\n\r\n{body}", body.len());
    stream.write_all(request.as_bytes()).await?;
    let mut answer = String::new();
    tokio::time::timeout(PATIENCE, stream.read_to_string(&mut answer)).await??;
    let (head, body) = answer.split_once("\r\n\r\n").context("the answer is incomplete")?;
    Ok((head.split(' ').nth(1).context("the answer has no status")?.parse()?, body.to_owned()))
}
