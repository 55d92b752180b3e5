//! gRPC calls to other hosts whose messages are already encoded.
//!
//! The generated clients have one function for each method. These functions work for all methods, because they take the
//! path and the encoded request.
//!
//! Sources: gRPC over HTTP/2.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{BufMut as _, Bytes, BytesMut};
use http_body::Frame;
use prost::Message;
use prost::encoding::string;
use tonic::body::Body;
use tonic::codegen::Service as _;
use tonic::codegen::http::header::{CONTENT_TYPE, HeaderValue, TE};
use tonic::codegen::http::{Method, Request, Response};
use tonic::{Code, Status};
use z4_proto::status::Failure;

use super::Outgoing;
use super::peers::Kept;
use crate::budget::Purpose;
use crate::call::{Call, FORWARDED_BY};
use crate::failures;
use crate::messages::Messages;
use crate::meter::{Broken, Meter, PREFIX_BYTES};

/// Encodes a message, with the prefix that gRPC needs.
pub(super) fn frame(message: &impl Message) -> Bytes {
    let length = message.encoded_len();
    let mut bytes = BytesMut::with_capacity(PREFIX_BYTES + length);
    bytes.put_u8(0);
    bytes.put_u32(u32::try_from(length).expect("it arrived as a message of less than 16 MiB"));
    message.encode(&mut bytes).expect("there is room for it");
    bytes.freeze()
}

/// Decodes a message that [`frame`] has encoded.
pub(super) fn unframe<R: Message + Default>(frame: &Bytes) -> R {
    R::decode(frame.slice(PREFIX_BYTES..)).expect("we have encoded it")
}

/// Sets a text field of a message whose type is not known here.
pub(super) fn set_text(message: &mut impl Message, field: u32, text: &str) {
    let mut bytes = BytesMut::new();
    string::encode(field, &text.to_owned(), &mut bytes);
    // If a field comes twice, the second value replaces the first.
    message.merge(bytes).expect("it is a text field");
}

/// Sends a request to another host, and returns its only answer.
///
/// # Errors
/// The error that the other host returned, or how the connection broke.
pub(super) async fn unary<Reply: Message + Default>(
    call: Call<'_>,
    channel: &Kept,
    outgoing: &Outgoing<'_>,
) -> Result<Reply, Failure> {
    let mut request = request(call, outgoing.path, Body::new(Once(Some(outgoing.frame.clone()))));
    let left = format!("{}m", call.deadline.left().as_millis());
    request.headers_mut().insert("grpc-timeout", HeaderValue::try_from(left).expect("a number"));
    let answer = send(channel, request).await.map_err(|status| Failure::from_status(&status))?;
    let meter = Meter::new(answer.into_body(), call.door.budget().clone(), Purpose::Other);
    let mut messages = Messages::new(meter);
    let broken = |broken| match broken {
        Broken::Refused(failure) => failure,
        Broken::Gone(status) => Failure::from_status(&status),
    };
    let reply = messages.next().await.map_err(broken)?;
    if reply.is_some() {
        messages.next().await.map_err(broken)?;
    }
    let status = messages.trailers().and_then(|trailers| Status::from_header_map(&trailers));
    match (status, reply) {
        (Some(status), _) if status.code() != Code::Ok => Err(Failure::from_status(&status)),
        (_, Some((reply, _))) => Ok(reply),
        (_, None) => Err(failures::defect("a forwarded call was answered without a message")),
    }
}

/// Returns a request for a method of another host.
pub(super) fn request(call: Call<'_>, path: &str, body: Body) -> Request<Body> {
    let mut request = Request::new(body);
    *request.method_mut() = Method::POST;
    *request.uri_mut() = path.parse().expect("the path of a method");
    let headers = request.headers_mut();
    headers.insert(TE, HeaderValue::from_static("trailers"));
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    // Not every host name can be the value of a header. Then the value is "?", because only the header itself
    // matters.
    let name = HeaderValue::from_str(&call.handle().identity().host.0);
    headers.insert(FORWARDED_BY, name.unwrap_or(HeaderValue::from_static("?")));
    call.door.name_cluster(headers);
    request
}

/// Sends a request, and returns when the answer has begun.
///
/// # Errors
/// If the answer begins with an error, or does not begin at all.
pub(super) async fn send(channel: &Kept, request: Request<Body>) -> Result<Response<Body>, Status> {
    let mut channel = channel.channel.clone();
    let from_error = |error: tonic::transport::Error| Status::from_error(Box::new(error));
    poll_fn(|cx| channel.poll_ready(cx)).await.map_err(from_error)?;
    let answer = channel.call(request).await.map_err(from_error)?;
    match Status::from_header_map(answer.headers()) {
        Some(status) if status.code() != Code::Ok => Err(status),
        _ if answer.status().is_success() => Ok(answer),
        _ => Err(Status::unavailable(format!("the answer has HTTP status {}", answer.status()))),
    }
}

/// A body that consists of a single piece.
struct Once(Option<Bytes>);

impl http_body::Body for Once {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        Poll::Ready(self.0.take().map(|bytes| Ok(Frame::data(bytes))))
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_none()
    }
}
