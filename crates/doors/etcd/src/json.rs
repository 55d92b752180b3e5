//! The API of etcd as JSON over plain HTTP, on the same port.
//!
//! Some programs, such as Patroni and APISIX, use etcd without gRPC. They send the same requests as JSON, each method
//! with a path of its own. Here, such a request is converted to protobuf and given to the gRPC service, and its answer
//! is converted back. So both ways to use etcd behave the same.
//!
//! ```text
//!   POST /v3/kv/range {"key":"Zm9v"} ──► RangeRequest ──► KV.Range ──► RangeResponse ──► {"header":{…},"kvs":[…]}
//! ```
//! Where a program can tell, this acts as the gateway of etcd 3.5 does. `cargo xtask e2e gateway` compares the two.
//!
//! # Not here
//! - Streams: `json/streams.rs`. How etcd's JSON differs from the standard: `json/dialect.rs`.
//! - WebSocket, and the headers that let other web sites in (CORS): z4 has neither.

mod dialect;
mod routes;
mod streams;

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, post};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use prost::{Message, Name};
use prost_reflect::MessageDescriptor;
use serde_json::Value;
use tokio::time::{Instant, timeout_at};
use tonic::metadata::MetadataMap;
use tonic::{Request, Status};
use z4_host::{PoolClaim, PoolKind};
use z4_port::{JsonConversionPool, JsonStyle, JsonTranscoder, check_json_size, http_error};
use z4_types::Failure;

use crate::store::Store;
use crate::{DESCRIPTORS, failures, kv, pb};

pub(crate) use routes::open;

const TIMEOUT: &str = "grpc-timeout";
const ALWAYS_JSON: &str = "JSON has a form for every value of etcd's API";

type Answering<'a, A> = Pin<Box<dyn Future<Output = Result<tonic::Response<A>, Status>> + Send + 'a>>;

/// A unary method that takes and returns encoded protobuf messages.
type EncodedMethod = Arc<dyn Fn(Request<Bytes>) -> BoxFuture<'static, Result<Vec<u8>, Status>> + Send + Sync>;

/// What all routes need. Cheap to clone.
#[derive(Clone)]
struct Gateway {
    json: JsonTranscoder,
    store: Store,
}

/// What the headers of a request ask for.
#[derive(Clone, Copy)]
struct Options {
    /// From `Grpc-Timeout`.
    deadline: Option<Instant>,
    /// From `Grpc-Metadata-Hasleader`: whether the call fails if there is no leader, instead of waiting for one.
    needs_leader: bool,
}

impl Gateway {
    /// Returns the HTTP route for a gRPC method with one request and one answer.
    fn unary<S, R, A>(
        &self,
        service: &Arc<S>,
        method: for<'a> fn(&'a S, Request<R>) -> Answering<'a, A>,
    ) -> MethodRouter
    where
        S: Send + Sync + 'static,
        R: Name + Default + 'static,
        A: Name + 'static,
    {
        let service = Arc::clone(service);
        let encoded_method: EncodedMethod = Arc::new(move |request| {
            let service = Arc::clone(&service);
            Box::pin(async move { Ok(method(&service, decode(request)?).await?.get_ref().encode_to_vec()) })
        });
        self.unary_route(self.json.descriptor::<R>(), self.json.descriptor::<A>(), encoded_method)
    }

    /// The part of [`Gateway::unary`] that all methods share. It knows the messages only by their descriptors.
    fn unary_route(
        &self,
        input: MessageDescriptor,
        output: MessageDescriptor,
        method: EncodedMethod,
    ) -> MethodRouter {
        let this = self.clone();
        let answer = move |head: Parts, body: Bytes| async move {
            match this.call(input, head, body, move |request| method(request)).await {
                Ok((claim, answer)) => this.respond(claim, output, answer).await,
                Err(status) => http_error(&status),
            }
        };
        post(answer).fallback(not_allowed)
    }

    /// Returns the route for `KV/Range`, whose answer can be too large to keep in memory.
    fn range(&self) -> MethodRouter {
        let this = self.clone();
        let answer = async move |head: Parts, body: Bytes| {
            let input = this.json.descriptor::<pb::RangeRequest>();
            let output = this.json.descriptor::<pb::RangeResponse>();
            let store = &this.store;
            let range =
                |request| async move { Ok(store.unary(decode(request)?, kv::range).await?.into_inner()) };
            let (claim, head, rest) = match this.call(input, head, body, range).await {
                Ok((claim, (whole, None))) => {
                    return this.respond(claim, output, whole.encode_to_vec()).await;
                }
                Ok((claim, (head, Some(rest)))) => (claim, this.write(&head), rest),
                Err(status) => return http_error(&status),
            };
            let head = format!("{},\"kvs\":[", head.strip_suffix('}').expect("it is an object"));
            let parts = rest.parts().and_then(move |part| {
                this.clone().in_lane(claim, part.encoded_len(), move |this| {
                    let pairs: Vec<String> = part.kvs.iter().map(|pair| this.write(pair)).collect();
                    (pairs.join(","), part.more)
                })
            });
            let mut separator = "";
            let parts = parts.map_ok(move |(pairs, more)| {
                (std::mem::replace(&mut separator, ",").to_owned() + &pairs, more)
            });
            // The end of the list follows the part that has `more`, or the last one.
            let mut is_closed = false;
            let parts = parts.map_ok(Some).chain(stream::iter([Ok(None)])).map_ok(move |part| match part {
                Some((pairs, false)) => pairs,
                Some((pairs, true)) => {
                    is_closed = true;
                    pairs + "],\"more\":true}"
                }
                None => if is_closed { "" } else { "]}" }.to_owned(),
            });
            // An error breaks the connection, so that nobody takes half of the list for all of it.
            text(Body::from_stream(stream::iter([Ok(head)]).chain(parts).map_err(failures::status)))
        };
        post(answer).fallback(not_allowed)
    }

    /// Calls `method` with the request in `body`, within the limits that the headers set. Also returns who pays.
    async fn call<A, Called: Future<Output = Result<A, Status>>>(
        &self,
        input: MessageDescriptor,
        head: Parts,
        body: Bytes,
        method: impl FnOnce(Request<Bytes>) -> Called,
    ) -> Result<(PoolClaim, A), Status> {
        let options = Options::of(&head.headers)?;
        let (claim, request) = self.receive(input, head, body).await?;

        self.require_leader(options)?;
        Ok((claim, options.in_time(method(request)).await??))
    }

    /// Returns who pays for a request, and its encoded form for gRPC.
    async fn receive(
        &self,
        input: MessageDescriptor,
        head: Parts,
        body: Bytes,
    ) -> Result<(PoolClaim, Request<Bytes>), Status> {
        let request = request(head, ());
        let claim = self.store.of(&request).session.claim();
        let reading = self.clone().in_lane(claim, body.len(), move |this| this.read(input, &body));
        let message = reading.await.map_err(failures::status)??;
        Ok((claim, request.map(|()| message)))
    }

    async fn respond(&self, claim: PoolClaim, output: MessageDescriptor, answer: Vec<u8>) -> Response {
        let writing = self
            .clone()
            .in_lane(claim, answer.len(), move |this| this.json.to_json(output, &answer).expect(ALWAYS_JSON));
        writing.await.map_or_else(|failure| http_error(&failures::status(failure)), text)
    }

    /// Converts a message of so many `bytes`. A large one would hold up all connections that share this thread.
    async fn in_lane<T: Send + 'static>(
        self,
        claim: PoolClaim,
        bytes: usize,
        convert: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> Result<T, Failure> {
        let lanes = JsonConversionPool(self.store.service().handle().pools()[PoolKind::Conversions].clone());
        lanes.run(claim, bytes, move || Ok(convert(&self))).await
    }

    fn require_leader(&self, options: Options) -> Result<(), Status> {
        if options.needs_leader && !self.store.is_led() {
            Err(failures::status(failures::no_leader()))
        } else {
            Ok(())
        }
    }

    /// Reads the first value of `body` as a request. What follows it is ignored.
    fn read(&self, input: MessageDescriptor, body: &[u8]) -> Result<Bytes, Status> {
        check_json_size(body).map_err(failures::status)?;
        let value = serde_json::Deserializer::from_slice(body).into_iter().next().unwrap_or(Ok(Value::Null));
        value
            .map_err(|error| error.to_string())
            .and_then(|value| to_protobuf(&self.json, input, &value))
            .map_err(Status::invalid_argument)
    }

    fn write<A: Name>(&self, answer: &A) -> String {
        self.json.write(answer).expect(ALWAYS_JSON)
    }
}

/// Returns the converter for etcd's API.
pub(crate) fn converter() -> JsonTranscoder {
    JsonTranscoder::new(DESCRIPTORS, JsonStyle { camel_case: false, refuses_unknown: false })
}

/// Converts JSON to a request, as etcd does.
fn convert<R: Name + Default>(json: &JsonTranscoder, value: &Value) -> Result<R, String> {
    R::decode(to_protobuf(json, json.descriptor::<R>(), value)?).map_err(|error| error.to_string())
}

fn to_protobuf(json: &JsonTranscoder, input: MessageDescriptor, value: &Value) -> Result<Bytes, String> {
    // An error quotes the wrong value, which can be as large as the request.
    let standard = dialect::standard(&input, value).map_err(|why| format!("{why:.200}"))?;
    json.to_protobuf(input, &standard).map(Bytes::from)
}

fn decode<R: Message + Default>(request: Request<Bytes>) -> Result<Request<R>, Status> {
    let (metadata, extensions, bytes) = request.into_parts();
    let message = R::decode(bytes).map_err(|error| Status::invalid_argument(error.to_string()))?;
    Ok(Request::from_parts(metadata, extensions, message))
}

/// Returns the gRPC request for `message`, with the headers and extensions of the HTTP request that has brought it.
fn request<R>(mut head: Parts, message: R) -> Request<R> {
    // The gateway watches the time itself. gRPC has other rules for this header: there, 0 does not mean "no limit".
    head.headers.remove(TIMEOUT);
    Request::from_parts(MetadataMap::from_headers(head.headers), head.extensions, message)
}

impl Options {
    fn of(headers: &HeaderMap) -> Result<Self, Status> {
        let needs_leader = headers.get("grpc-metadata-hasleader").is_some_and(|value| value == "true");
        let Some(timeout) = headers.get(TIMEOUT) else {
            return Ok(Self { deadline: None, needs_leader });
        };
        let timeout = timeout.to_str().unwrap_or("?");
        let units = [('H', 3.6e3), ('M', 60.0), ('S', 1.0), ('m', 1e-3), ('u', 1e-6), ('n', 1e-9)];
        let seconds =
            |(unit, seconds)| Some(timeout.strip_suffix(unit)?.parse::<i64>().ok()? as f64 * seconds);
        let deadline = match units.into_iter().find_map(seconds) {
            None => return Err(Status::invalid_argument(format!("invalid grpc-timeout: {timeout}"))),
            Some(0.0 | 1e9..) => None,
            Some(..1e-5) => return Err(too_late()),
            Some(seconds) => Some(Instant::now() + Duration::from_secs_f64(seconds)),
        };
        Ok(Self { deadline, needs_leader })
    }

    /// Waits for `work` until the deadline.
    async fn in_time<T>(self, work: impl Future<Output = T>) -> Result<T, Status> {
        match self.deadline {
            Some(deadline) => timeout_at(deadline, work).await.map_err(|_| too_late()),
            None => Ok(work.await),
        }
    }
}

fn too_late() -> Status {
    Status::deadline_exceeded("context deadline exceeded")
}

pub(crate) async fn not_allowed() -> Response {
    (StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n").into_response()
}

/// Returns an answer with this JSON.
pub(crate) fn text(json: impl Into<Body>) -> Response {
    ([(header::CONTENT_TYPE, "application/json")], json.into()).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_service_gets_the_headers_and_extensions_but_not_the_timeout() {
        let http = axum::http::Request::builder().header("authorization", "secret").header(TIMEOUT, "0S");
        let (head, ()) = http.extension(7_u8).body(()).expect("valid").into_parts();
        let request = request(head, ());
        assert!(request.metadata().get("authorization").is_some_and(|value| value == "secret"));
        assert_eq!((request.metadata().get(TIMEOUT), request.extensions().get()), (None, Some(&7_u8)));
    }
}
