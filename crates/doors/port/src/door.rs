//! A door: a set of services for one kind of client, such as the task API. This module turns a gRPC request into a call
//! of `z4-service`, with its caller and its deadline.
//!
//! Sources: gRPC over HTTP/2, "Timeout".

use std::time::Duration;

use tonic::{Extensions, Request, Response, Status};
use z4_proto::status::FailureExt as _;
use z4_service::{BuiltinCaller, CallContext, Deadline, RespondingHost, Service, Session};
use z4_types::Failure;

/// Describes an API that a port offers to one kind of client.
#[derive(Debug, Clone, Copy)]
pub struct ApiConfig {
    /// The .proto files of the API, as an encoded `FileDescriptorSet`. They describe the methods, so that limits need
    /// no code for each method.
    pub descriptors: &'static [u8],
    /// Paths of the methods that create something. They are refused first if memory is short.
    pub creates: &'static [&'static str],
    /// Paths of the methods that wait until something happens, however long that takes, such as getting a lock.
    /// Such calls end when their client goes away.
    pub waits: &'static [&'static str],
    /// Paths of the methods that carry acks, or keep leases alive. They may use the reserves for acks.
    pub acks: &'static [&'static str],
    /// Paths of the unary methods that can wait on purpose, up to a time limit. They take the place of a stream.
    pub long_polls: &'static [&'static str],
    /// Converts a failure into the status that clients of this API get. This is the place for codes and texts that
    /// only these clients expect.
    pub status: fn(Failure) -> Status,
}

impl ApiConfig {
    /// Returns the description of an API that has only ordinary methods, and z4's own errors.
    #[must_use]
    pub fn new(descriptors: &'static [u8]) -> Self {
        Self {
            descriptors,
            creates: &[],
            waits: &[],
            acks: &[],
            long_polls: &[],
            status: |failure| failure.to_status(),
        }
    }
}

/// Gives the methods of an API access to the service. Clones are cheap.
#[derive(Clone)]
pub struct ApiContext {
    pub(crate) service: Service,
    pub(crate) status: fn(Failure) -> Status,
}

/// A unary call that is being answered. See [`ApiContext::begin`].
pub struct UnaryCall<'a> {
    door: &'a ApiContext,
    session: Session,
    deadline: Deadline,
    answerer: RespondingHost,
}

impl ApiContext {
    /// Returns the access for whoever has sent `request`. The port has logged the caller in (`login.rs`).
    #[must_use]
    pub fn session<R>(&self, request: &Request<R>) -> Session {
        session(&self.service, request.extensions())
    }

    /// Begins a unary call. If it can `wait` on purpose, it gets this much more time by default.
    #[must_use]
    pub fn begin<R>(&self, request: &Request<R>, wait: Duration) -> UnaryCall<'_> {
        UnaryCall {
            door: self,
            session: self.session(request),
            deadline: deadline(request, wait),
            answerer: RespondingHost::default(),
        }
    }

    /// Returns the service of this host.
    #[must_use]
    pub fn service(&self) -> &Service {
        &self.service
    }
}

impl UnaryCall<'_> {
    /// Returns the call.
    #[must_use]
    pub fn call(&self) -> CallContext<'_> {
        self.session.call_until(self.deadline).noting(&self.answerer)
    }

    /// Returns the address of the other host that has answered the call, or an empty text.
    #[must_use]
    pub fn forwarded_to(&self) -> String {
        self.answerer.address(&self.door.service)
    }

    /// Converts the result of the call.
    ///
    /// # Errors
    /// The failure, as the status that clients of this API expect.
    pub fn end<Reply>(&self, result: Result<Reply, Failure>) -> Result<Response<Reply>, Status> {
        result.map(Response::new).map_err(self.door.status)
    }
}

/// Implements the trait of a gRPC service for a tuple struct whose first field is an [`ApiContext`]. The documentation
/// of the crate has an example.
///
/// Each line names a unary method, its messages, and the async function that answers it. `=>` instead of `=` also sets
/// the field `forwarded_to` of the answer. A long poll adds `, waits DURATION`. Other methods follow the block, written
/// by hand.
#[macro_export]
macro_rules! methods {
    (
        impl $name:ident for $service:ty, in $pb:ident {
            $($method:ident($request:ident) -> $response:ident $how:tt $function:path $(, waits $wait:expr)?;)*
        }
        $($rest:tt)*
    ) => {
        #[tonic::async_trait]
        impl $name for $service {
            $(async fn $method(&self, request: tonic::Request<$pb::$request>) -> Result<tonic::Response<$pb::$response>, tonic::Status> {
                let unary = self.0.begin(&request, std::time::Duration::ZERO $(+ $wait)?);
                let result = $function(unary.call(), request.into_inner()).await;
                unary.end($crate::methods!($how unary, result))
            })*
            $($rest)*
        }
    };
    (= $unary:ident, $result:ident) => { $result };
    (=> $unary:ident, $result:ident) => {
        $result.map(|mut response| {
            response.forwarded_to = $unary.forwarded_to();
            response
        })
    };
}

/// Does the same as [`ApiContext::session`] for a request of plain HTTP with these extensions.
#[must_use]
pub fn session(service: &Service, extensions: &Extensions) -> Session {
    extensions.get::<Session>().cloned().unwrap_or_else(|| service.session(BuiltinCaller::Anonymous))
}

/// Returns the deadline of a unary call. If it can `wait` on purpose, it gets this much more time by default.
#[must_use]
pub fn deadline<R>(request: &Request<R>, wait: Duration) -> Deadline {
    Deadline::of(request.metadata().get("grpc-timeout").and_then(|value| timeout(value.as_bytes())), wait)
}

/// Reads a timeout as gRPC sends it: up to eight digits and a unit, such as `500m` for 500 ms. Anything else is
/// ignored, as tonic does.
fn timeout(value: &[u8]) -> Option<Duration> {
    let (unit, digits) = value.split_last()?;
    if digits.is_empty() || digits.len() > 8 || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let number: u64 = std::str::from_utf8(digits).ok()?.parse().ok()?;
    match unit {
        b'H' => Some(Duration::from_secs(number * 3_600)),
        b'M' => Some(Duration::from_secs(number * 60)),
        b'S' => Some(Duration::from_secs(number)),
        b'm' => Some(Duration::from_millis(number)),
        b'u' => Some(Duration::from_micros(number)),
        b'n' => Some(Duration::from_nanos(number)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_are_read_in_every_unit_and_nonsense_is_ignored() {
        let read = |text: &str| timeout(text.as_bytes()).map(|span| span.as_nanos());
        assert_eq!(
            ["1H", "2M", "3S"].map(read),
            [3_600, 120, 3].map(|seconds| Some(seconds * 1_000_000_000))
        );
        assert_eq!(["500m", "7u", "9n"].map(read), [Some(500_000_000), Some(7_000), Some(9)]);
        assert_eq!(["", "S", "5", "-1S", "123456789S", "5s"].map(read), [None; 6]);
    }
}
