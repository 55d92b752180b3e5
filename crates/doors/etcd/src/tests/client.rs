//! A gRPC client that sends and receives encoded messages, whatever their type.

use bytes::{Buf, BufMut, Bytes};
use prost::Message;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::client::Grpc;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;
use tonic::{Request, Status, Streaming};
use z4_testkit::TIMEOUT;

/// A gRPC codec that passes on encoded messages without decoding them.
#[derive(Default)]
pub(super) struct Raw;

impl Codec for Raw {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        out.put(message);
        Ok(())
    }
}

impl Decoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, bytes: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(bytes.copy_to_bytes(bytes.remaining())))
    }
}

/// Returns the gRPC path of a method. Names without a package, such as `KV/Put`, are in the main package of etcd.
pub(super) fn path(method: &str) -> PathAndQuery {
    let package = if method.contains('.') { "" } else { "etcdserverpb." };
    format!("/{package}{method}").parse().expect("a path")
}

/// A client of one member.
#[derive(Clone)]
pub(super) struct Client(Grpc<Channel>);

/// A gRPC stream with requests in one direction and responses in the other.
pub(super) struct Talk {
    pub(super) requests: mpsc::UnboundedSender<Bytes>,
    responses: Streaming<Bytes>,
}

impl Client {
    pub(super) fn new(address: &str) -> Self {
        let channel = Channel::from_shared(format!("http://{address}")).expect("an address").connect_lazy();
        Self(Grpc::new(channel).max_decoding_message_size(usize::MAX))
    }

    /// Calls a method, such as `KV/Put` or `v3lockpb.Lock/Lock`. Request and response are Rust types.
    pub(super) async fn ask<A: Message + Default>(
        &self,
        method: &str,
        request: &impl Message,
    ) -> Result<A, Status> {
        let answer = self.call(method, request.encode_to_vec().into()).await?;
        Ok(A::decode(answer).expect("an answer of this type"))
    }

    /// Calls a method with encoded messages.
    pub(super) async fn call(&self, method: &str, request: Bytes) -> Result<Bytes, Status> {
        let mut client = self.0.clone();
        let path = path(method);
        let call = async {
            client.ready().await.expect("connects");
            client.unary(Request::new(request), path, Raw).await
        };
        let answer = timeout(TIMEOUT, call).await.expect("is answered");
        if let Err(status) = &answer {
            assert!(!status.details().is_empty(), "this does not come from the door: {status:?}");
            let details = tonic_types::Status::decode(status.details()).expect("Go clients read the details");
            assert_eq!((details.code, &*details.message), (status.code() as i32, status.message()));
        }
        answer.map(tonic::Response::into_inner)
    }

    /// Opens a gRPC stream for a method.
    pub(super) async fn talk(&self, method: &str) -> Talk {
        let (requests, sent) = mpsc::unbounded_channel();
        self.open(method, requests, sent).await
    }

    /// Sends one request, and returns the stream of responses.
    pub(super) async fn listen(&self, method: &str, request: &impl Message) -> Talk {
        let (requests, sent) = mpsc::unbounded_channel();
        requests.send(request.encode_to_vec().into()).expect("there is a receiver");
        // The other side of this channel is gone, so our side of the stream is closed after the request.
        let (closed, _) = mpsc::unbounded_channel();
        drop(requests);
        self.open(method, closed, sent).await
    }

    async fn open(
        &self,
        method: &str,
        requests: mpsc::UnboundedSender<Bytes>,
        sent: mpsc::UnboundedReceiver<Bytes>,
    ) -> Talk {
        let mut client = self.0.clone();
        client.ready().await.expect("connects");
        let sent = Request::new(UnboundedReceiverStream::new(sent));
        let opened = timeout(TIMEOUT, client.streaming(sent, path(method), Raw)).await;
        Talk { requests, responses: opened.expect("is answered").expect("is opened").into_inner() }
    }
}

impl Talk {
    /// Waits for the next response.
    pub(super) async fn next(&mut self) -> Result<Bytes, Status> {
        let next = timeout(TIMEOUT, self.responses.message()).await.expect("a response comes");
        next.map(|response| response.expect("the stream is open"))
    }
}
