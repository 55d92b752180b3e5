//! An HTTP gateway that makes a host look like a later version: its answers have fields that no client knows.
//!
//! It also sends each answer in small frames, which do not end where the messages do.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll, ready};

use anyhow::Result;
use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use http_body::{Body, Frame};
use hyper::body::Incoming;
use hyper::client::conn::http2::SendRequest;
use hyper::header::{ACCEPT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, HOST};
use hyper::server::conn::{http1, http2};
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

/// The fields 1000 to 1003 of protobuf: the largest varint, eight bytes, a text, and four bytes.
const UNKNOWN_FIELDS: &[u8] =
    b"\xc0\x3e\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01\xc9\x3e12345678\xd2\x3e\x03new\xdd\x3e1234";
/// A message of gRPC begins with a flag and its length.
const PREFIX_BYTES: usize = 5;
/// The sizes of the first frames of a message. They end inside of the prefix, and inside of the first field.
const FRAME_BYTES: [usize; 3] = [2, 4, 9];

/// See the documentation of the module. It ends when it is dropped.
pub(crate) struct Gateway {
    pub(crate) address: String,
    single_pushes: Arc<AtomicUsize>,
    _accepting: JoinSet<()>,
}

impl Gateway {
    pub(crate) async fn to(target: &str) -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?.to_string();

        let target = target.to_owned();
        let single_pushes = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&single_pushes);
        let mut accepting = JoinSet::new();
        accepting.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((client, _)) = listener.accept().await {
                connections.spawn(serve(client, target.clone(), Arc::clone(&counter)));
            }
        });
        Ok(Self { address, single_pushes, _accepting: accepting })
    }

    /// Returns how many calls of `CreateTask` have passed.
    pub(crate) fn single_pushes(&self) -> usize {
        self.single_pushes.load(Relaxed)
    }
}

async fn serve(client: TcpStream, target: String, single_pushes: Arc<AtomicUsize>) -> Result<()> {
    let host = TcpStream::connect(target).await?;
    host.set_nodelay(true).and(client.set_nodelay(true))?;
    let (sender, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(host)).await?;
    tokio::spawn(connection);

    let mut first = [0; 3];
    client.peek(&mut first).await?;
    let service = hyper::service::service_fn(move |request: Request<Incoming>| {
        single_pushes.fetch_add(request.uri().path().ends_with("/CreateTask").into(), Relaxed);
        forward(sender.clone(), request)
    });
    if first == *b"PRI" {
        http2::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(client), service).await?;
    } else {
        http1::Builder::new().serve_connection(TokioIo::new(client), service).await?;
    }
    Ok(())
}

async fn forward(mut host: SendRequest<Incoming>, mut request: Request<Incoming>) -> Result<Response<Newer>> {
    *request.uri_mut() = format!("http://localhost{}", request.uri().path()).parse()?;
    request.headers_mut().remove(HOST);
    request.headers_mut().remove(ACCEPT_ENCODING);

    let mut response = host.send_request(request).await?;
    response.headers_mut().remove(CONTENT_LENGTH);
    let content_type = response.headers().get(CONTENT_TYPE).map_or(&[][..], |kind| kind.as_bytes());
    let is_grpc = content_type.starts_with(b"application/grpc");
    let is_protobuf = content_type == b"application/proto";
    Ok(response.map(|body| Newer {
        body,
        is_grpc,
        is_protobuf,
        received: BytesMut::new(),
        changed: if is_protobuf { UNKNOWN_FIELDS.into() } else { Bytes::new() },
        frames: 0,
    }))
}

/// The body of an answer, with unknown fields.
struct Newer {
    body: Incoming,
    is_grpc: bool,
    /// Whether it is a single message without a prefix, which only needs the unknown fields in front.
    is_protobuf: bool,
    /// What has come from the host, and was not changed yet.
    received: BytesMut,
    /// The rest of the message that is being sent, and in how many frames its beginning has gone.
    changed: Bytes,
    frames: usize,
}

impl Newer {
    /// Takes the next message if it is complete, and returns it with more fields.
    fn next_message(&mut self) -> Option<Bytes> {
        if self.is_protobuf {
            return (!self.received.is_empty()).then(|| self.received.split().freeze());
        }
        if !self.is_grpc {
            let mut answer: Value = serde_json::from_slice(&self.received).ok()?;
            self.received.clear();
            add_fields(&mut answer);
            return Some(answer.to_string().into());
        }

        let length = self.received.get(1..PREFIX_BYTES)?.get_u32() as usize;
        let mut message = vec![0];
        message.put_u32((UNKNOWN_FIELDS.len() + length) as u32);
        // They come first, so that a client which skips them wrongly loses the known ones.
        message.put(UNKNOWN_FIELDS);
        message.put(self.received.get(PREFIX_BYTES..PREFIX_BYTES + length)?);
        self.received.advance(PREFIX_BYTES + length);
        Some(message.into())
    }
}

impl Body for Newer {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        while self.changed.is_empty() {
            if let Some(message) = self.next_message() {
                self.changed = message;
                self.frames = 0;
                break;
            }
            match ready!(Pin::new(&mut self.body).poll_frame(cx)?).map(Frame::into_data) {
                Some(Ok(data)) => self.received.put(data),
                Some(Err(trailers)) => return Poll::Ready(Some(Ok(trailers))),
                None => return Poll::Ready(None),
            }
        }

        let size = FRAME_BYTES.get(self.frames).map_or(usize::MAX, |size| *size).min(self.changed.len());
        self.frames += 1;
        Poll::Ready(Some(Ok(Frame::data(self.changed.split_to(size)))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream() && self.received.is_empty() && self.changed.is_empty()
    }
}

fn add_fields(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(add_fields),
        Value::Object(fields) => {
            // Metadata is a map of texts, and not a message.
            for (_, field) in fields.iter_mut().filter(|(name, _)| *name != "metadata") {
                add_fields(field);
            }
            fields.insert("addedLater".to_owned(), json!({ "list": [1, "two", null] }));
        }
        _ => {}
    }
}
