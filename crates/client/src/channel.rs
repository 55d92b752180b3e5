//! A connection to a host, on which only the cluster that the client met first answers.
//!
//! Answers name their cluster. We keep the first name, and send it with every later call to any address. A host of
//! another cluster refuses these calls before it does anything, with the reason `OTHER_CLUSTER` (ADR-0028).

use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};

use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{HeaderValue, Request, Response};
use tonic::transport::channel::ResponseFuture;
use z4_proto::CLUSTER;

/// The cluster that a client has met, if any. All its channels share this.
pub(crate) type Cluster = Arc<OnceLock<HeaderValue>>;

/// See the documentation of the module. It reconnects by itself. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Channel {
    pub(crate) inner: tonic::transport::Channel,
    pub(crate) cluster: Cluster,
}

/// Waits for the headers of an answer.
pub(crate) struct Answering {
    inner: ResponseFuture,
    /// Where to note the cluster, if it is not known yet.
    unknown: Option<Cluster>,
}

impl Service<Request<Body>> for Channel {
    type Response = Response<Body>;
    type Error = tonic::transport::Error;
    type Future = Answering;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request<Body>) -> Answering {
        let known = self.cluster.get();
        if let Some(name) = known {
            request.headers_mut().insert(CLUSTER, name.clone());
        }
        Answering {
            unknown: known.is_none().then(|| Arc::clone(&self.cluster)),
            inner: self.inner.call(request),
        }
    }
}

impl Future for Answering {
    type Output = Result<Response<Body>, tonic::transport::Error>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let answer = ready!(Pin::new(&mut self.inner).poll(cx))?;
        if let Some((cluster, name)) = self.unknown.as_ref().zip(answer.headers().get(CLUSTER)) {
            cluster.get_or_init(|| name.clone());
        }
        Poll::Ready(Ok(answer))
    }
}
