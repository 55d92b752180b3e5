//! Plain HTTP on the same port, for clients without gRPC: JSON over HTTP/1.1, such as the etcd API offers.
//!
//! A door adds its routes as an [`axum::Router`]. They have the same limits as gRPC calls. A request is read completely
//! before its route gets it, unless the route has asked for a stream. An answer can be complete or a stream.
//!
//! # Not here
//! - gRPC methods that are called with JSON: `connect.rs`.
//! - Metrics and health checks. They have a port of their own, which answers even if this one is busy: `z4-ops`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use bytes::{Bytes, BytesMut};
use http_body::Body as _;
use tokio::time::{timeout, timeout_at};
use tonic::body::Body;
use tonic::codegen::Service as _;
use tonic::codegen::http::header::{CONTENT_LENGTH, CONTENT_TYPE, HeaderMap, HeaderValue, RETRY_AFTER};
use tonic::codegen::http::request::Parts;
use tonic::codegen::http::{Request, Response, StatusCode};
use tonic::{Code, Status};
use z4_proto::reason;
use z4_proto::status::FailureExt as _;
use z4_service::{CALL_MAX, ClaimPurpose};
use z4_types::{ErrorKind, Failure};

use crate::budget::{Budget, MessagePermit, REQUEST_BYTES_MAX};
use crate::call_counts::{CallRecorder, code_of};
use crate::calls::Calls;
use crate::connections::ClientConnection;
use crate::login::while_allowed;
use crate::messages::protocol;
use crate::meter::{UploadDeadline, too_slow};
use crate::origin::AllowedHostNames;
use crate::response::{AnswerBody, FREE_BYTES, ToStatus};

/// The plain HTTP routes of all APIs on a port.
pub(crate) struct PlainRoutes {
    pub(crate) routes: Router,
    /// The routes that get their requests while they arrive, by path.
    pub(crate) streams: BTreeMap<String, ClaimPurpose>,
    pub(crate) host_names: AllowedHostNames,
    /// How failures are worded for the routes whose paths begin like this.
    pub(crate) statuses: Vec<(&'static str, ToStatus)>,
}

impl PlainRoutes {
    /// Answers a request that is not a gRPC call, with the same limits as for gRPC calls.
    pub(crate) async fn answer(
        &self,
        calls: &Calls,
        link: ClientConnection,
        mut request: Request<Body>,
    ) -> Response<AnswerBody> {
        let path: Arc<str> = request.uri().path().into();
        let (mut places, mut session) = (None, None);
        let mut is_routed = false;
        let is_stream = self.streams.contains_key(&*path);
        let purpose = self.streams.get(&*path).copied().unwrap_or(ClaimPurpose::Other);
        let answer = async {
            if let Err(why) = self.host_names.admit(link.remote(), &request) {
                return Ok(http_error(&Status::permission_denied(why)));
            }
            let visitor = calls.logins.admit(&link, &mut request).await?;
            session = visitor.session();
            let taken = places.insert(calls.places(&link, visitor, ClaimPurpose::Other, is_stream)?);
            let budget = calls.budget(taken.claim());
            let answer = while_allowed(session.as_ref(), self.routed(&budget, is_stream, request)).await??;
            is_routed = answer.status() != StatusCode::NOT_FOUND;
            Ok(answer)
        };
        let status =
            self.statuses.iter().find(|(start, _)| path.starts_with(start)).map(|(_, status)| status);
        let mut answer = answer.await.unwrap_or_else(|failure: Failure| match status {
            Some(status) if failure.kind == ErrorKind::Unauthenticated => http_error(&status(failure)),
            _ => http_error(&failure.to_status()),
        });
        // Only a stream has no size. Nothing of the answer was sent yet, so it can still be refused.
        let size = answer.body().size_hint().exact().and_then(|size| usize::try_from(size).ok());
        let mut counted = None;
        let room = match size {
            Some(..=FREE_BYTES) => Ok(()),
            Some(size) => link.answer(size).map(|unread| counted = Some(unread)),
            None => places.as_mut().map_or(Ok(()), |places| calls.make_lasting(places)),
        };
        if let Err(failure) = room {
            answer = http_error(&failure.to_status());
        }
        // Unless a route has answered, the path may be made up.
        let mut end = CallRecorder::new(&calls.handle, is_routed.then_some(&path));
        end.count(code_of(answer.status()));
        answer.map(|body| {
            AnswerBody::new(Body::new(body), size.is_none(), link, end, places)
                .of_method(purpose)
                .with_counted(counted)
                .until_revoked(session, None)
        })
    }

    /// Reads the request and hands it to its route.
    async fn routed(
        &self,
        budget: &Budget,
        is_stream: bool,
        request: Request<Body>,
    ) -> Result<Response<axum::body::Body>, Failure> {
        let (parts, body) = request.into_parts();
        if is_stream {
            let Ok(answer) = self.routes.clone().call(Request::from_parts(parts, body)).await;
            return Ok(answer);
        }
        let (body, _share) = read(&parts, body, budget).await?;
        let request = Request::from_parts(parts, axum::body::Body::from(body));
        let Ok(answer) = timeout(CALL_MAX, self.routes.clone().call(request)).await else {
            return Err(z4_host::Error::Unknown.into());
        };
        let Ok(answer) = answer;
        Ok(answer)
    }
}

/// Reads the whole body of a request. Its bytes count as used memory until the returned share is dropped.
pub(crate) async fn read(
    head: &Parts,
    mut body: Body,
    budget: &Budget,
) -> Result<(Bytes, MessagePermit), Failure> {
    // If the request announces no length, it counts as one of the largest size.
    let announced = || head.headers.get(CONTENT_LENGTH)?.to_str().ok()?.parse().ok();
    let length =
        body.size_hint().exact().or_else(announced).map_or(REQUEST_BYTES_MAX, |length| length as usize);
    let mut share = budget.announce(length)?;
    let mut all = BytesMut::new();
    let mut deadline = UploadDeadline::new();
    let mut next_by = deadline.next_piece_by(0);
    loop {
        let next = std::future::poll_fn(|cx| std::pin::Pin::new(&mut body).poll_frame(cx));
        let next = timeout_at(next_by, next).await.map_err(|_| too_slow())?;
        let Some(frame) = next else { return Ok((all.freeze(), share)) };
        let frame = frame.map_err(|error| protocol(&format!("cannot read the request: {error}")))?;
        let Ok(data) = frame.into_data() else { continue };
        if all.len() + data.len() > REQUEST_BYTES_MAX {
            let what = format!("the request exceeds the limit of {REQUEST_BYTES_MAX} bytes");
            return Err(Failure::new(ErrorKind::Invalid, reason::BATCH_TOO_LARGE, what));
        }
        share.grow(data.len())?;
        all.extend_from_slice(&data);
        next_by = deadline.next_piece_by(data.len());
    }
}

/// Returns the answer for a plain HTTP request that has failed: `{"error": …, "code": …, "message": …}`. The code
/// is the one of gRPC. Both texts are the error message, because some clients of etcd read one and some the other.
#[must_use]
pub fn http_error(status: &Status) -> Response<axum::body::Body> {
    let (code, message) = (status.code() as i32, status.message());
    let text = serde_json::json!({ "error": message, "code": code, "message": message }).to_string();
    let mut answer = Response::new(axum::body::Body::from(text));
    *answer.status_mut() = status_of(status.code());
    let headers = answer.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    tell_retry(status, headers);
    answer
}

/// Adds `Retry-After` to the headers of an answer, if `status` says when to try again.
pub(crate) fn tell_retry(status: &Status, headers: &mut HeaderMap) {
    if let Some(delay) = Failure::from_status(status).retry_after {
        let seconds = delay.saturating_add(Duration::from_millis(999)).as_secs();
        headers.insert(RETRY_AFTER, HeaderValue::from(seconds));
    }
}

/// Returns the HTTP status for a gRPC code, as the gateways of other gRPC services do.
pub(crate) fn status_of(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => StatusCode::BAD_REQUEST,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::DeadlineExceeded | Code::Cancelled => StatusCode::GATEWAY_TIMEOUT,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
    }
}
