//! A small gRPC client for calls with one request and one answer.
//!
//! The load generator shares the cores with the servers, so its own cost hides the difference between them. tonic's
//! channel passes each call through two more tasks and several layers. This client uses the HTTP/2 library directly,
//! and sends the same frames. It does not reconnect.
//!
//! Sources: gRPC over HTTP/2.

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use h2::client::{Builder, SendRequest};
use tokio::net::TcpStream;
use tonic::Status;
use tonic::codegen::http::header::{CONTENT_TYPE, TE};
use tonic::codegen::http::uri::{Authority, PathAndQuery, Scheme};
use tonic::codegen::http::{HeaderValue, Request, Uri};
use z4_proto::gather::CoalescingSocket;

use crate::load_streams::{CONNECTION_WINDOW_BYTES, STREAM_WINDOW_BYTES};

/// A message begins with a flag for compression and its length.
const PREFIX_BYTES: usize = 5;

/// A connection to a server. Its clones share the connection.
#[derive(Clone)]
pub(super) struct Unary {
    sender: SendRequest<Bytes>,
    server: Authority,
}

impl Unary {
    pub(super) async fn connect(address: &str) -> Result<Self> {
        let socket = TcpStream::connect(address).await.with_context(|| format!("cannot reach {address}"))?;
        socket.set_nodelay(true)?;
        let (sender, connection) = Builder::new()
            .initial_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .handshake(CoalescingSocket::new(socket))
            .await?;
        // It ends when the last clone is dropped. If it fails, the calls get its error.
        tokio::spawn(connection);
        Ok(Self { sender, server: address.parse()? })
    }

    /// Makes a call, and returns the answer or the server's error. `seconds` tells the server how long it may take.
    pub(super) async fn call(
        &mut self,
        method: &'static str,
        message: &[u8],
        seconds: Option<u64>,
    ) -> Result<Result<Bytes, Status>> {
        let uri = Uri::builder().scheme(Scheme::HTTP).authority(self.server.clone());
        let mut request = Request::post(uri.path_and_query(PathAndQuery::from_static(method)).build()?)
            .header(CONTENT_TYPE, HeaderValue::from_static("application/grpc"))
            .header(TE, HeaderValue::from_static("trailers"));
        if let Some(seconds) = seconds {
            request = request.header("grpc-timeout", format!("{seconds}S"));
        }
        std::future::poll_fn(|cx| self.sender.poll_ready(cx)).await?;
        let (response, mut stream) = self.sender.send_request(request.body(())?, false)?;
        let length = u32::try_from(message.len())?.to_be_bytes();
        // This fails if the server has already refused the call. The response then says why.
        drop(stream.send_data([&[0][..], &length, message].concat().into(), true));

        let (head, mut body) = response.await?.into_parts();
        let mut pieces = Vec::new();
        while let Some(piece) = body.data().await.transpose()? {
            body.flow_control().release_capacity(piece.len())?;
            pieces.push(piece);
        }
        // An error can come without a body, in the first headers.
        let last = body.trailers().await?.unwrap_or(head.headers);
        if last.get(Status::GRPC_STATUS).is_none_or(|code| code != "0") {
            return Status::from_header_map(&last).map(Err).context("the answer has no status");
        }
        let mut answer = if pieces.len() == 1 { pieces.remove(0) } else { pieces.concat().into() };
        ensure!(answer.len() >= PREFIX_BYTES, "the answer has no message");
        Ok(Ok(answer.split_off(PREFIX_BYTES)))
    }
}
