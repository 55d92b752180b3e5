//! Finds the method for a request, applies all limits, and returns its answer.
//!
//! ```text
//!   request ──► gRPC?  ──► login ──► method by path ──► place, budget ──► service ──► AnswerBody
//!                 ├─no──► Connect: login, place, and convert the request ───┘             │
//!                 └─no──► login ──► routes of plain HTTP, with a complete body  ──────────┘
//! ```
//!
//! A new call costs a look-up, one allocation for its body and one for its answer, besides those of the generated code.
//!
//! # Requests that cannot be decoded
//! tonic answers `INTERNAL` if it cannot decode a request, and `OUT_OF_RANGE` if one is too long. Both are
//! mistakes of the caller, so they are changed to `INVALID_ARGUMENT` here. Errors of z4 always have details, which
//! tells them apart.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use tonic::body::Body;

use tonic::codegen::http::{Request, Response};
use tonic::codegen::{BoxFuture, Service};
use tonic::{Code, Status};
use z4_host::{ClaimPurpose, Error, HostHandle, PoolClaim, PoolKind};
use z4_proto::reason;
use z4_proto::status::FailureExt as _;
use z4_service::{CALL_MAX, Session};
use z4_types::{ErrorKind, Failure};

use crate::budget::Budget;
use crate::response::{AnswerBody, CallSlots};

use crate::call_counts::CallRecorder;
use crate::cluster::Membership;
use crate::connect::Connect;
use crate::connections::ClientConnection;
use crate::login::{CallerKind, Logins, is_grpc, while_allowed};
use crate::meter::{MeteredBody, UPLOAD_LAG_MAX};
use crate::plain_http::PlainRoutes;
use crate::schema::{Method, Schema};
use crate::signed::{self, SignedApi};
use crate::streamed_response::StreamedResponse;
use crate::streaming_body::StreamingBody;

/// The overall timeout of a call. It leaves a method `CALL_MAX` after the upload of a small request. A slow, large
/// upload leaves it less.
const ANSWER_MAX: Duration = Duration::from_secs(CALL_MAX.as_secs() + UPLOAD_LAG_MAX.as_secs());

/// Everything that is served on a port.
pub(crate) struct Calls {
    pub(crate) room: z4_host::LongPollSlots,
    pub(crate) cluster: Membership,
    pub(crate) logins: Logins,
    pub(crate) handle: HostHandle,
    /// All gRPC methods, by their paths.
    pub(crate) methods: HashMap<Arc<str>, ServedMethod>,
    pub(crate) services: Vec<Arc<dyn GrpcService>>,
    pub(crate) plain: PlainRoutes,
    pub(crate) connect: Option<Connect>,
    pub(crate) signed: Option<Box<dyn SignedApi>>,
}

/// A gRPC method that is served on the port.
pub(crate) struct ServedMethod {
    pub(crate) path: Arc<str>,
    pub(crate) schema: Schema,
    pub(crate) method: Method,
    pub(crate) purpose: ClaimPurpose,
    /// Whether a call of this method may wait as long as its client does, without a time limit.
    pub(crate) waits: bool,
    pub(crate) is_long_poll: bool,
    /// Converts a failure into the status that the clients of this API expect.
    pub(crate) status: fn(Failure) -> Status,
    /// The index of the service that the method belongs to.
    pub(crate) service: usize,
}

impl ServedMethod {
    /// Returns whether a call can stay open as long as its client likes.
    fn lasts(&self) -> bool {
        self.waits || self.method.client_streams || self.method.server_streams
    }

    /// Returns whether a call needs the place of a stream.
    pub(crate) fn may_wait(&self) -> bool {
        self.lasts() || self.is_long_poll
    }
}

/// Any gRPC service that tonic has generated.
pub trait GrpcService: Send + Sync {
    /// Answers a request. An error is also returned as an answer.
    fn serve(&self, request: Request<Body>) -> BoxFuture<Response<Body>, Infallible>;
}

impl<S> GrpcService for S
where
    S: Service<
            Request<Body>,
            Response = Response<Body>,
            Error = Infallible,
            Future = BoxFuture<Response<Body>, Infallible>,
        > + Clone
        + Send
        + Sync,
{
    fn serve(&self, request: Request<Body>) -> BoxFuture<Response<Body>, Infallible> {
        // Generated services are always ready.
        self.clone().call(request)
    }
}

impl Calls {
    /// Returns whether `path` is a gRPC method with one request and one answer, which has a time limit.
    pub(crate) fn is_short(&self, path: &str) -> bool {
        self.methods.get(path).is_some_and(|served| !served.lasts())
    }

    /// Answers a request. `link` is the connection that it came over.
    pub(crate) async fn answer(
        &self,
        link: ClientConnection,
        mut request: Request<Body>,
    ) -> Response<AnswerBody> {
        if !is_grpc(&request) {
            if let Some(api) = &self.signed
                && api.claims(request.method(), request.uri(), request.headers())
            {
                return Box::pin(signed::answer(&**api, self, link, request)).await;
            }
            return match self.connect.as_ref().filter(|connect| connect.claims(request.uri().path())) {
                // In boxes, so that gRPC calls do not need their memory.
                Some(connect) => Box::pin(connect.answer(self, link, request)).await,
                None => Box::pin(self.plain.answer(self, link, request)).await,
            };
        }
        let cluster = match self.cluster.admit(&self.handle, request.headers()) {
            Ok(name) => name,
            // Only z4's own clients get here, so they get the original form at every door.
            Err(failure) => return refused(failure.to_status(), link, CallRecorder::new(&self.handle, None)),
        };
        let served = self.methods.get(request.uri().path());
        let visitor = match self.logins.admit(&link, &mut request).await {
            Ok(visitor) => visitor,
            Err(failure) => {
                let status =
                    served.map_or_else(|| failure.to_status(), |served| (served.status)(failure.clone()));
                return refused(
                    status,
                    link,
                    CallRecorder::new(&self.handle, served.map(|served| &served.path)),
                );
            }
        };
        let mut answer = match served {
            Some(served) => self.call(served, link, visitor, request).await,
            None => {
                let what = format!(
                    "this host has no method {}. It may be running a different version from the client; see `z4t info`",
                    request.uri().path()
                );
                let failure = Failure::new(ErrorKind::Unsupported, reason::UNSUPPORTED, what);
                refused(failure.to_status(), link, CallRecorder::new(&self.handle, None))
            }
        };
        self.cluster.tell(&self.handle, cluster, answer.headers_mut());
        answer
    }

    async fn call(
        &self,
        served: &ServedMethod,
        link: ClientConnection,
        visitor: CallerKind,
        request: Request<Body>,
    ) -> Response<AnswerBody> {
        let (method, status) = (served.method, served.status);
        let mut end = CallRecorder::new(&self.handle, Some(&served.path));
        let session = visitor.session();
        let places = match self.places(&link, visitor, served.purpose, served.may_wait()) {
            Ok(places) => places,
            Err(failure) => return refused(status(failure), link, end),
        };
        let mut answer = match self.run(served, places.claim(), &link, session.as_ref(), request).await {
            Ok(answer) => answer,
            Err(failure) => return refused(status(failure), link, end),
        };
        end.see(answer.headers());
        let mut streams = method.server_streams;
        if let Some(long) = answer.extensions_mut().remove::<StreamedResponse>() {
            (*answer.body_mut(), streams) = (long.into_body(), true);
        }
        let request = answer.extensions_mut().remove();
        answer.map(|body| {
            AnswerBody::new(body, streams, link, end, Some(places))
                .of_method(served.purpose)
                .keeping(request)
                .until_revoked(session, Some(status))
        })
    }

    /// Hands a gRPC request to its method, within the limits for memory and time. The caller has taken the places.
    pub(crate) async fn run(
        &self,
        served: &ServedMethod,
        claim: PoolClaim,
        link: &ClientConnection,
        session: Option<&Session>,
        request: Request<Body>,
    ) -> Result<Response<Body>, Failure> {
        let ServedMethod { method, schema, .. } = served;
        let (mut parts, body) = request.into_parts();
        let meter = MeteredBody::new(body, self.budget(claim.to(served.purpose))).of(schema, *method);
        let shares = meter.shares();

        let body = if method.client_streams {
            let handed = StreamingBody::new(meter);
            parts.extensions.insert(handed.clone());

            parts.extensions.insert(link.clone());
            Body::new(handed)
        } else {
            Body::new(meter)
        };
        let answering = self.services[served.service].serve(Request::from_parts(parts, body));
        let answering = while_allowed(session, answering);
        let answered = if served.waits { Ok(answering.await) } else { timeout(ANSWER_MAX, answering).await };
        let Ok(mut answer) = answered.unwrap_or_else(|_| Err(Error::Unknown.into()))?;

        // A unary call has ended here, so its memory is free again. A stream of requests has taken the shares itself.
        // But a stream of answers may keep its one request for as long as it is open.
        if method.server_streams && !method.client_streams {
            answer.extensions_mut().insert(shares);
        }
        misread(&answer).map_or(Ok(answer), Err)
    }

    /// Takes a place for a call, on the port and on its connection.
    ///
    /// # Errors
    /// `Overloaded` if no place is free.
    pub(crate) fn places(
        &self,
        link: &ClientConnection,
        visitor: CallerKind,
        purpose: ClaimPurpose,
        lasts: bool,
    ) -> Result<CallSlots, Failure> {
        let claim = match visitor {
            CallerKind::Unauthenticated(places) => return Ok(places),
            CallerKind::Known(session) => session.claim(),
            CallerKind::Anybody => PoolClaim::NO_USER,
        };

        // The acks on a worker's stream may use the reserve, but the stream itself would keep it for good.
        let claim =
            claim.to(if lasts && purpose == ClaimPurpose::Ack { ClaimPurpose::Load } else { purpose });
        let busy = link.call(claim, lasts)?;
        let pool = if lasts { PoolKind::Streams } else { PoolKind::Calls };
        Ok(CallSlots::Client { place: self.handle.pools()[pool].take(claim, 1)?, lasts, _busy: busy })
    }

    /// Gives a call the place of a stream, when its answer has turned out to be one.
    pub(crate) fn make_lasting(&self, places: &mut CallSlots) -> Result<(), Failure> {
        if let CallSlots::Client { place, lasts: false, .. } = places {
            *place = self.handle.pools()[PoolKind::Streams].take(place.claim(), 1)?;
        }
        Ok(())
    }

    pub(crate) fn budget(&self, claim: PoolClaim) -> Budget {
        Budget { pool: self.handle.pools()[PoolKind::Requests].clone(), claim }
    }
}

/// Answers a gRPC call with an error.
fn refused(status: Status, link: ClientConnection, mut end: CallRecorder) -> Response<AnswerBody> {
    end.count(status.code());
    status.into_http::<Body>().map(|body| AnswerBody::new(body, false, link, end, None))
}

/// Returns the failure if tonic could not decode the request.
fn misread(answer: &Response<Body>) -> Option<Failure> {
    let status = answer.extensions().get::<Status>()?;
    let ours = !status.details().is_empty();
    let why = match status.code() {
        Code::Internal if !ours => reason::MESSAGE_MALFORMED,
        Code::OutOfRange if !ours => reason::BATCH_TOO_LARGE,
        _ => return None,
    };
    Some(Failure::new(ErrorKind::Invalid, why, format!("cannot read the request: {}", status.message())))
}
