//! One HTTP request on a connection of its own, for tests of health pages and of the examples.

use anyhow::{Context as _, Result};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use z4_client::ClientTls;
use z4_local_cluster::TIMEOUT;

/// Sends `request`, such as `GET /readyz`, with `headers` such as `Accept: */*`. Returns the status and the body.
///
/// # Errors
/// If the connection fails, or no complete answer comes within [`TIMEOUT`].
pub async fn http(address: &str, request: &str, headers: &[&str], body: &str) -> Result<(u16, String)> {
    exchange(TcpStream::connect(address).await?, request, headers, body).await
}

/// Does the same as [`http`] with TLS.
///
/// # Errors
/// As [`http`], and if one side does not trust the other.
pub async fn https(
    tls: &ClientTls,
    address: &str,
    request: &str,
    headers: &[&str],
    body: &str,
) -> Result<(u16, String)> {
    exchange(tls.dial(address, &[b"http/1.1"], TIMEOUT).await?, request, headers, body).await
}

async fn exchange(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    request: &str,
    headers: &[&str],
    body: &str,
) -> Result<(u16, String)> {
    let headers: String = headers.iter().map(|header| format!("{header}\r\n")).collect();
    // With version 1.0 the body is not sent in chunks, and ends with the connection.
    let request = format!("{request} HTTP/1.0\r\n{headers}Content-Length: {}\r\n\r\n{body}", body.len());
    stream.write_all(request.as_bytes()).await?;
    stream.flush().await?;
    let mut answer = String::new();
    tokio::time::timeout(TIMEOUT, stream.read_to_string(&mut answer)).await??;
    let (head, body) = answer.split_once("\r\n\r\n").context("the answer is incomplete")?;
    Ok((head.split(' ').nth(1).context("the answer has no status")?.parse()?, body.to_owned()))
}
