//! One copy of tonic's code for all unary methods.
//!
//! tonic is generic over the request and response types, so its framing code would be compiled again for each of our
//! methods, on the server and in every client. The build script points the generated stubs at this module instead,
//! where tonic sees only trait objects. Only the protobuf encoding remains specific to a method (ADR-0071).
//!
//! # Not here
//! - Streaming methods. There are few of them, and their signatures expose tonic's typed streams.

use std::any::Any;

use bytes::Bytes;
use prost::{DecodeError, Message};
use tonic::body::Body;
use tonic::client::GrpcService;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::codegen::{Body as HttpBody, BoxFuture, StdError, http};
use tonic::server::UnaryService;
use tonic::{Request, Response, Status};

use crate::codec;

/// Encodes messages of any type, and decodes those of the type that it was created for.
#[derive(Clone, Copy)]
pub(crate) struct ErasedCodec {
    decode: fn(Bytes) -> Result<IncomingMessage, DecodeError>,
}

/// The dyn-compatible part of [`Message`].
pub(crate) trait EncodeMessage: Send + Sync {
    fn encode_into(&self, buffer: &mut EncodeBuf<'_>);
}

type IncomingMessage = Box<dyn Any + Send + Sync>;
type OutgoingMessage = Box<dyn EncodeMessage>;
type ResponseFuture = BoxFuture<Response<OutgoingMessage>, Status>;

/// A server's handler for one method.
pub(crate) struct ErasedHandler(Box<dyn FnMut(Request<IncomingMessage>) -> ResponseFuture + Send>);

/// Makes a unary call from a client.
pub(crate) async fn call<T, M: Message + Default + 'static>(
    grpc: &mut tonic::client::Grpc<T>,
    request: Request<impl Message + 'static>,
    path: PathAndQuery,
) -> Result<Response<M>, Status>
where
    T: GrpcService<Body>,
    T::ResponseBody: Send + 'static,
    <T::ResponseBody as HttpBody>::Error: Into<StdError>,
{
    Ok(grpc.unary(request.map(erase), path, ErasedCodec::decoding::<M>()).await?.map(downcast))
}

/// Serves a unary call.
pub(crate) fn serve(
    grpc: &mut tonic::server::Grpc<ErasedCodec>,
    handler: ErasedHandler,
    request: http::Request<impl HttpBody<Error: Into<StdError> + Send> + Send + 'static>,
) -> std::pin::Pin<Box<dyn Future<Output = http::Response<Body>> + Send + '_>> {
    Box::pin(grpc.unary(handler, request))
}

fn erase(message: impl Message + 'static) -> OutgoingMessage {
    Box::new(message)
}

fn downcast<M: 'static>(message: IncomingMessage) -> M {
    *message.downcast().expect("the codec was created for this type")
}

impl ErasedCodec {
    fn decoding<M: Message + Default + 'static>() -> Self {
        Self { decode: |bytes| Ok(Box::new(M::decode(bytes)?)) }
    }

    /// Returns the codec for the server side of a method.
    pub(crate) fn for_method<M: Message + Default + 'static>(_: &impl UnaryService<M>) -> Self {
        Self::decoding::<M>()
    }
}

impl ErasedHandler {
    pub(crate) fn new<M, S>(mut method: S) -> Self
    where
        M: 'static,
        S: UnaryService<M, Response: Message + 'static, Future: Send + 'static> + Send + 'static,
    {
        Self(Box::new(move |request| {
            let response = method.call(request.map(downcast));
            Box::pin(async move { Ok(response.await?.map(erase)) })
        }))
    }
}

impl UnaryService<IncomingMessage> for ErasedHandler {
    type Response = OutgoingMessage;
    type Future = ResponseFuture;

    fn call(&mut self, request: Request<IncomingMessage>) -> ResponseFuture {
        (self.0)(request)
    }
}

impl<M: Message> EncodeMessage for M {
    fn encode_into(&self, buffer: &mut EncodeBuf<'_>) {
        codec::encode(self, buffer);
    }
}

impl Codec for ErasedCodec {
    type Encode = OutgoingMessage;
    type Decode = IncomingMessage;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        *self
    }

    fn decoder(&mut self) -> Self {
        *self
    }
}

impl Encoder for ErasedCodec {
    type Item = OutgoingMessage;
    type Error = Status;

    fn encode(&mut self, message: OutgoingMessage, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        message.as_ref().encode_into(buffer);
        Ok(())
    }
}

impl Decoder for ErasedCodec {
    type Item = IncomingMessage;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<IncomingMessage>, Status> {
        codec::decode(buffer, self.decode)
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_build_script_recognizes_every_unary_method() {
        let code = include_str!(concat!(env!("OUT_DIR"), "/z4.v1.rs"));
        assert!(code.contains("unary::call(") && code.contains("unary::serve("));
        assert!(!code.contains(".unary("), "tonic generates different code now; update build.rs");
    }
}
