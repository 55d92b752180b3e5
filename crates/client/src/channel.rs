//! A connection to a host, on which only the cluster that the client met first answers.
//!
//! Answers name their cluster. We keep the first name, and send it with every later call to any address. A host of
//! another cluster refuses these calls before it does anything, with the reason `OTHER_CLUSTER` (ADR-0028). A cluster
//! that was restored from ours accepts them, and gives us a name that the old one would refuse (ADR-0041).
//!
//! Every call also carries the token, if the client has one.
//!
//! A proxy's error page must not be mistaken for an answer of z4. gRPC reads the HTTP statuses 404, 401 and 403 as "no
//! such method" and "not allowed", which would end a worker. So we replace such answers with a temporary error.

use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http_body::Frame;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::header::AUTHORIZATION;
use tonic::codegen::http::{HeaderValue, Request, Response};
use tonic::transport::Endpoint;
use tonic::transport::channel::ResponseFuture;
use tonic::{Code, Status};
use z4_net::ClientTls;
use z4_proto::v1::tasks_client::TasksClient;
use z4_proto::{CLUSTER, MESSAGE_BYTES_MAX, SUCCESSOR_OF, gather};

use crate::pending_creates::CreateBatcher;
use crate::tls::TlsDialer;
use crate::token::Token;

/// The server is told a deadline that is this much later than ours. Otherwise the timer of the gRPC library would end
/// the call first, and its message does not name the host. A server answers up to 100 ms before the deadline it was
/// told, and so in time for ours.
pub(crate) const TIMER_GRACE: Duration = Duration::from_millis(10);

/// Words in the error that replaces a proxy's error page.
pub(crate) const NOT_FROM_Z4: &str = "the answer is not from z4";
/// A worker may well start while its proxy has no route.
const WORKER_CALL: &str = "/z4.v1.Workers/Work";

/// The cluster that a client has met, if any. All its channels share this.
pub(crate) type Cluster = Arc<ClusterName>;

#[derive(Debug, Default)]
pub(crate) struct ClusterName {
    first: OnceLock<HeaderValue>,
    successor: OnceLock<HeaderValue>,
}

impl ClusterName {
    pub(crate) fn get(&self) -> Option<&HeaderValue> {
        self.successor.get().or_else(|| self.first.get())
    }

    fn hear(&self, name: &HeaderValue) {
        let is_successor = name.as_bytes().starts_with(SUCCESSOR_OF.as_bytes());
        let kept = if is_successor { &self.successor } else { &self.first };
        kept.get_or_init(|| name.clone());
    }
}

/// How a client connects to a secured cluster.
#[derive(Debug)]
pub(crate) struct Login {
    pub(crate) tls: ClientTls,
    pub(crate) token: Option<Token>,
}

/// See the documentation of the module. It reconnects by itself. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Channel {
    inner: tonic::transport::Channel,
    cluster: Cluster,
    token: Option<Token>,
    pub(crate) together: CreateBatcher,
}

pub(crate) fn tasks(channel: Channel) -> TasksClient<Channel> {
    TasksClient::new(channel)
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX)
}

impl Channel {
    /// Returns a channel that connects when it is first used. This must be called inside a tokio runtime.
    pub(crate) fn new(endpoint: &Endpoint, cluster: Cluster, login: Option<&Login>) -> Self {
        let together = CreateBatcher::default();
        let Some(Login { tls, token }) = login else {
            return Self { inner: gather::channel(endpoint), cluster, token: None, together };
        };
        let inner = endpoint.connect_with_connector_lazy(TlsDialer(tls.clone()));
        Self { inner, cluster, token: token.clone(), together }
    }
}

/// A request extension that records when response bytes arrive. Without it, a large message on a slow network would
/// look like a silent host.
#[derive(Debug, Clone, Default)]
pub(crate) struct ResponseActivity(Arc<AtomicBool>);

impl ResponseActivity {
    /// Returns whether anything has arrived since the last call.
    pub(crate) fn take(&self) -> bool {
        self.0.swap(false, Ordering::Relaxed)
    }
}

struct WatchedBody(Body, ResponseActivity);

impl http_body::Body for WatchedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = ready!(Pin::new(&mut self.0).poll_frame(cx));
        self.1.0.store(true, Ordering::Relaxed);
        Poll::Ready(frame)
    }
}

/// Waits for the headers of an answer.
pub(crate) struct PendingResponse {
    inner: ResponseFuture,
    cluster: Cluster,
    /// Whether a gRPC refusal without z4's details is taken for a proxy's, and therefore for temporary.
    expects_details: bool,
    activity: Option<ResponseActivity>,
}

impl Service<Request<Body>> for Channel {
    type Response = Response<Body>;
    type Error = tonic::transport::Error;
    type Future = PendingResponse;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request<Body>) -> PendingResponse {
        if let Some(token) = &self.token {
            let header = token.header(request.uri().path() == WORKER_CALL);
            request.headers_mut().insert(AUTHORIZATION, header);
        }
        if let Some(name) = self.cluster.get() {
            request.headers_mut().insert(CLUSTER, name.clone());
        }

        // Errors of etcd's API have no details. And if we have never met z4, the address may simply be wrong, which a
        // single call should report at once.
        let path = request.uri().path();
        let has_met_z4 = self.cluster.get().is_some();
        let expects_details = path.starts_with("/z4.") && (has_met_z4 || path == WORKER_CALL);
        PendingResponse {
            cluster: Arc::clone(&self.cluster),
            expects_details,
            activity: request.extensions_mut().remove(),
            inner: self.inner.call(request),
        }
    }
}

impl Future for PendingResponse {
    type Output = Result<Response<Body>, tonic::transport::Error>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let answer = ready!(Pin::new(&mut self.inner).poll(cx))?;
        if let Some(name) = answer.headers().get(CLUSTER) {
            self.cluster.hear(name);
        } else if let Some(status) = self.status_of_proxy(&answer) {
            let message = format!("protocol error: {NOT_FROM_Z4}, and has the status: {status}");
            return Poll::Ready(Ok(Status::unknown(message).into_http()));
        }

        Poll::Ready(Ok(match self.activity.take() {
            Some(activity) => answer.map(|body| Body::new(WatchedBody(body, activity))),
            None => answer,
        }))
    }
}

impl PendingResponse {
    /// Returns the HTTP or gRPC status of an answer that names no cluster, if it is a refusal that z4 has not sent.
    fn status_of_proxy(&self, answer: &Response<Body>) -> Option<String> {
        let Some(status) = Status::from_header_map(answer.headers()) else {
            return (!answer.status().is_success()).then(|| answer.status().to_string());
        };
        let looks_final =
            matches!(status.code(), Code::Unimplemented | Code::Unauthenticated | Code::PermissionDenied);
        let is_foreign = self.expects_details && status.details().is_empty();
        (looks_final && is_foreign).then(|| format!("{:?} {}", status.code(), status.message()))
    }
}

#[cfg(test)]
mod tests {
    use std::future::{Pending, pending};

    use super::*;

    struct NeverConnects;

    impl Service<tonic::transport::Uri> for NeverConnects {
        type Response = hyper_util::rt::TokioIo<tokio::io::DuplexStream>;
        type Error = std::io::Error;
        type Future = Pending<std::io::Result<Self::Response>>;

        fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<std::io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn call(&mut self, _: tonic::transport::Uri) -> Self::Future {
            pending()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_that_times_out_while_connecting_was_not_done() {
        let endpoint = Endpoint::from_static("http://h:1").connect_timeout(Duration::from_secs(1));
        let mut client = TasksClient::new(endpoint.connect_with_connector_lazy(NeverConnects));
        let status = client.get_task(z4_proto::v1::GetTaskRequest::default()).await.expect_err("no host");
        assert_eq!(crate::Error::from(status).reason(), z4_proto::reason::UNREACHABLE);
    }
}
