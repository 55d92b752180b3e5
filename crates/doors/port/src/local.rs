//! Calls the gRPC services of a port from inside the process, on behalf of somebody who is logged in.
//!
//! A [`LocalChannel`] takes the place of a connection in the clients that tonic generates.
//!
//! # Not here
//! - The limits of the port. The caller must limit how many calls it makes at once, and how large they are.
//! - Methods with a stream of requests. They need a connection.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{HeaderValue, Request, Response};
use tonic::codegen::{BoxFuture, Service};
use z4_service::Session;

use crate::calls::GrpcService;

/// The services of a port, by name. See [`PortBuilder::local`](crate::PortBuilder::local). Clones are cheap.
#[derive(Clone)]
pub struct LocalServices(pub(crate) Arc<[(&'static str, Arc<dyn GrpcService>)]>);

/// Makes calls with one session. Clones are cheap.
#[derive(Clone)]
pub struct LocalChannel {
    services: LocalServices,
    session: Session,
    timeout: HeaderValue,
}

impl LocalServices {
    /// Returns a channel whose calls are made by `session`. Each has `timeout_ms` milliseconds.
    #[must_use]
    pub fn channel(&self, session: Session, timeout_ms: u16) -> LocalChannel {
        let timeout = HeaderValue::try_from(format!("{timeout_ms}m")).expect("digits and a letter");
        LocalChannel { services: self.clone(), session, timeout }
    }
}

impl Service<Request<Body>> for LocalChannel {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Response<Body>, Infallible>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        request.extensions_mut().insert(self.session.clone());
        request.headers_mut().insert("grpc-timeout", self.timeout.clone());
        let name = request.uri().path().split('/').nth(1).unwrap_or_default();
        match self.services.0.iter().find(|(known, _)| *known == name) {
            Some((_, service)) => service.serve(request),
            None => {
                let status = Status::unimplemented(format!("this host has no service {name}"));
                Box::pin(std::future::ready(Ok(status.into_http())))
            }
        }
    }
}
