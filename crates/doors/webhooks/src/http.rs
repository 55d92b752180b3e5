//! Posts a request over HTTP/1.1, and keeps the connection for the next one.
//!
//! hyper speaks the protocol, and rustls does TLS. We open the connections ourselves, so that each is checked, and has
//! a slot in a pool even while it is idle.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use hyper::body::{Body as _, Incoming};
use hyper::client::conn::http1::{Builder, SendRequest};
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::OnceCell;
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout_at};
use tokio_rustls::TlsConnector;
use z4_service::PoolClaim;
use z4_types::limits::RESULT_BYTES_MAX;

use crate::addresses::{AddressGuard, Unreachable};
use crate::url::Origin;

/// The largest head of an answer.
const BUFFER_BYTES: usize = 32 << 10;
/// How many headers an answer can have. The parser allocates room for all of them for each answer.
const HEADERS_MAX: usize = 500;
/// How long all addresses of a receiver together may take to accept.
const CONNECT_MAX: Duration = Duration::from_secs(10);
/// How much of a task's time limit is kept for reporting a status whose body is slow.
const REPORT_MARGIN: Duration = Duration::from_secs(5);
/// `ENFILE` and `EMFILE`: the system or the process has no descriptor left.
const OUT_OF_DESCRIPTORS: [i32; 2] = [23, 24];

/// Opens connections. All queues of a host share one.
pub(crate) struct Dialer {
    pub(crate) guard: AddressGuard,
    /// Reading the system's CAs takes a while, and most hosts never need them.
    tls: OnceCell<TlsConnector>,
}

/// Dropping it closes the connection.
pub(crate) struct Connection {
    sender: SendRequest<Body>,
    driver: AbortHandle,
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.driver.abort();
    }
}

impl Dialer {
    pub(crate) fn new(guard: AddressGuard) -> Self {
        Self { guard, tls: OnceCell::new() }
    }

    /// Returns the answer to a request, with the start of its body. Uses the connection in `kept`, if there is one, and
    /// leaves one there that can be used again. The body is cut off in time to report the status within `time_limit`.
    pub(crate) async fn post(
        &self,
        origin: &Origin,
        claim: PoolClaim,
        kept: &mut Option<Connection>,
        request: impl Fn() -> Request<Body>,
        limit: Duration,
        time_limit: Option<Duration>,
    ) -> Result<Response<Bytes>, Unreachable> {
        let began = Instant::now();
        let deadline = began + limit;
        let sending = async {
            // The receiver may have closed an idle connection just now. That is no failure of the task.
            if let Some(mut connection) = kept.take()
                && let Ok(answer) = connection.send(request()).await
            {
                return Ok((connection, answer));
            }
            let mut connection = self.connect(origin, claim).await?;
            let answer = connection.send(request()).await.map_err(|error| {
                Unreachable::Failed(format!("no answer from {origin}: {}", explain(&error)))
            })?;
            Ok::<_, Unreachable>((connection, answer))
        };
        let too_late = |_| {
            let limit = z4_types::DurationMs::from(limit).text();
            Unreachable::Failed(format!("timeout: no answer from {origin} within {limit}"))
        };
        let (connection, answer) = timeout_at(deadline, sending).await.map_err(too_late)??;

        // The status has decided already. So a body that is slow, broken or endless only costs the connection.
        let (head, body) = answer.into_parts();
        let mut start = Vec::new();
        let body_deadline = time_limit.map_or(deadline, |time_limit| {
            let left = time_limit.saturating_sub(began.elapsed());
            deadline.min(Instant::now() + left - REPORT_MARGIN.min(left / 2))
        });
        let is_complete = timeout_at(body_deadline, read_start(body, &mut start)).await == Ok(true);
        *kept = is_complete.then_some(connection);
        Ok(Response::from_parts(head, start.into()))
    }

    async fn connect(&self, origin: &Origin, claim: PoolClaim) -> Result<Connection, Unreachable> {
        let addresses = self.guard.addresses(origin, claim).await?;
        let stream = z4_net::connect(&addresses, CONNECT_MAX).await.map_err(|error| match &error {
            z4_net::Error::Unreachable(cause)
                if cause.raw_os_error().is_some_and(|code| OUT_OF_DESCRIPTORS.contains(&code)) =>
            {
                Unreachable::Overloaded
            }
            _ => {
                let cause = std::error::Error::source(&error).unwrap_or(&error);
                Unreachable::Failed(format!("cannot connect to {origin}: {cause}"))
            }
        })?;
        self.handshake(origin, stream).await.map_err(Unreachable::Failed)
    }

    async fn handshake(&self, origin: &Origin, stream: z4_net::Stream) -> Result<Connection, String> {
        if !origin.has_tls {
            return Connection::over(stream).await;
        }

        let name = ServerName::try_from(origin.host.trim_matches(['[', ']']).to_owned())
            .map_err(|error| error.to_string())?;
        let secured = self.tls.get_or_init(connector).await.connect(name, stream).await;
        Connection::over(secured.map_err(|error| format!("TLS with {origin} failed: {error}"))?).await
    }
}

impl Connection {
    async fn over(stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static) -> Result<Self, String> {
        // If we refused an answer for a header that we don't need, we would repeat a request that has succeeded.
        let opened = Builder::new()
            .max_buf_size(BUFFER_BYTES)
            .max_headers(HEADERS_MAX)
            .allow_obsolete_multiline_headers_in_responses(true)
            .ignore_invalid_headers_in_responses(true)
            .handshake(TokioIo::new(stream))
            .await;
        let (sender, driver) = opened.map_err(|error| explain(&error))?;
        Ok(Self { sender, driver: tokio::spawn(driver).abort_handle() })
    }

    async fn send(&mut self, request: Request<Body>) -> hyper::Result<Response<Incoming>> {
        self.sender.ready().await?;
        self.sender.send_request(request).await
    }
}

/// Reads as much of a body as a result can have. Returns whether that was all.
async fn read_start(mut body: Incoming, start: &mut Vec<u8>) -> bool {
    while let Some(frame) = std::future::poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await {
        let Ok(frame) = frame else { return false };
        let data = frame.into_data().unwrap_or_default();
        start.extend_from_slice(&data[..data.len().min(RESULT_BYTES_MAX - start.len())]);
        if start.len() == RESULT_BYTES_MAX {
            return false;
        }
    }
    true
}

async fn connector() -> TlsConnector {
    let found = tokio::task::spawn_blocking(rustls_native_certs::load_native_certs).await;
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(found.map(|found| found.certs).unwrap_or_default());
    if roots.is_empty() {
        tracing::warn!(
            "this machine has no CAs, so webhooks cannot use HTTPS; install ca-certificates, or set SSL_CERT_FILE"
        );
    }

    #[allow(deprecated, reason = "all of z4 uses ring; see `verifier.rs` in z4-net")]
    let builder = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
    let builder = builder.with_safe_default_protocol_versions().expect("ring has them");
    Arc::new(builder.with_root_certificates(roots).with_no_client_auth()).into()
}

fn explain(error: &hyper::Error) -> String {
    std::error::Error::source(error).map_or_else(|| error.to_string(), |cause| format!("{error}: {cause}"))
}
