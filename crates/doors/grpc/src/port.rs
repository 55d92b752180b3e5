//! Opens one TCP port for any number of doors, over HTTP/2 and HTTP/1.1.
//!
//! Clients are told apart by their first bytes: HTTP/2 begins with a fixed text. gRPC calls are found by their
//! path, and all other requests go to the plain routes (`plain.rs`). Health checks and reflection for all services
//! are added here.
//!
//! When the host stops, health says NOT_SERVING, streams end, long polls return, and no connection is accepted any
//! more. Calls that have begun are answered. What is left after `DRAIN_MAX` is cut off.

use std::collections::HashMap;
use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Router;
use axum::http::StatusCode;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tonic::server::NamedService;
use z4_host::{Handle, Route};
use z4_types::ShardId;

use crate::budget::{Budget, CALLS_MAX, Purpose};
use crate::calls::{Calls, Serve, Served};
use crate::connections::{CONNECTIONS_MAX, Connections};
use crate::door::{Door, DoorConfig, Shared, stopping};
use crate::forward::Peers;
use crate::handlers::Handlers;
use crate::health::Health;
use crate::plain::Plain;
use crate::schema::Schema;
use crate::socket::Socket;

/// How many bytes a client can send ahead on one stream. That is half of what it can send on a connection, so a
/// stream that is not read does not stop the others. With a round trip of 0.2 ms, this allows 320 MB/s.
const STREAM_WINDOW_BYTES: u32 = 64 << 10;
/// How many bytes a client can send ahead on one connection. HTTP/2 must not adapt this value to the connection,
/// because `budget.rs` counts this much memory for each of the `CONNECTIONS_MAX` connections.
const CONNECTION_WINDOW_BYTES: u32 = 128 << 10;
/// How many bytes a client can send ahead on an HTTP/1 connection.
const HTTP1_BUFFER_BYTES: usize = 128 << 10;
/// The largest frame of HTTP/2, bytes. With more than the default of 16 KiB, a batch needs fewer frames. A frame
/// must fit into a window.
const HTTP2_FRAME_BYTES: u32 = 64 << 10;
/// How many calls can be open on one connection: as many as on all connections together. With fewer, calls could
/// have to wait in the client behind its long polls, without an error, and an ack could come too late.
const STREAMS_PER_CONNECTION_MAX: u32 = CALLS_MAX as u32;
/// How often idle connections are tested. If a client loses its network or power, we notice it after this time
/// plus `KEEP_ALIVE_TIMEOUT`.
const KEEP_ALIVE_EVERY: Duration = Duration::from_secs(20);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long calls may take to end when the host stops. Pull streams end by themselves after five seconds.
const DRAIN_MAX: Duration = Duration::from_millis(6_500);
/// How long to wait after a connection could not be accepted, for example because there are no file descriptors
/// left. Without a pause, the next one would fail as well.
const ACCEPT_RETRY: Duration = Duration::from_millis(50);

/// The answer to requests that are neither gRPC calls nor for one of the plain routes.
const NOT_FOUND: &str = "not found. This port is for gRPC, which needs HTTP/2; metrics and health checks have a port of their own\n";

/// A port that will be opened for clients. The documentation of the crate has an example.
pub struct Port {
    shared: Arc<Shared>,
    doors: Vec<(DoorConfig, Schema)>,
    /// The gRPC services of all APIs on the port, by name.
    services: Vec<(&'static str, Box<dyn Serve>)>,
    routes: Router,
    connections_max: usize,
}

impl Port {
    /// Returns a port for the APIs of a host. When `stopping` becomes true, the port finishes its open calls and
    /// closes.
    #[must_use]
    pub fn new(handle: Handle, stopping: watch::Receiver<bool>) -> Self {
        Self::with_routes(handle, stopping, |handle, shard, door| handle.route(shard, door))
    }

    /// Returns a port that uses `routes` to find the leader of a shard, instead of asking the host. For tests.
    #[must_use]
    pub fn with_routes(
        handle: Handle,
        stopping: watch::Receiver<bool>,
        routes: impl Fn(&Handle, ShardId, &str) -> Route + Send + Sync + 'static,
    ) -> Self {
        let shared = Shared {
            handle,
            routes: Box::new(routes),
            peers: Peers::new(),
            budget: Budget::new(),
            stopping,
            started: Instant::now(),
        };
        Self {
            shared: Arc::new(shared),
            doors: Vec::new(),
            services: Vec::new(),
            routes: Router::new().fallback(async || (StatusCode::NOT_FOUND, NOT_FOUND)),
            connections_max: CONNECTIONS_MAX,
        }
    }

    /// Sets how many connections the port accepts. The default is 1,024.
    pub fn limit_connections(&mut self, max: usize) {
        self.connections_max = max.min(CONNECTIONS_MAX);
    }

    /// Adds an API. Its gRPC services need the returned [`Door`].
    pub fn open(&mut self, config: DoorConfig) -> Door {
        let schema = Schema::new(config.descriptors);
        let door = Door::new(&self.shared, config, &schema);
        self.doors.push((config, schema));
        door
    }

    /// Adds a gRPC service of an API: the type that tonic has generated for it.
    pub fn add<S: Serve + NamedService + 'static>(&mut self, service: S) {
        self.services.push((S::NAME, Box::new(service)));
    }

    /// Adds routes for plain HTTP, without a fallback. They have the same limits as gRPC calls, and get complete
    /// requests.
    pub fn add_routes(&mut self, routes: Router) {
        self.routes = std::mem::take(&mut self.routes).merge(routes);
    }

    /// Serves clients until the host stops and all calls have ended. Must be awaited in a tokio runtime with time
    /// and IO.
    ///
    /// # Panics
    /// Panics if a service is missing from the .proto descriptors of all APIs.
    pub async fn serve(mut self, listener: TcpListener) {
        let health = Health::add(&mut self);
        let (shared, connections) = (Arc::clone(&self.shared), Connections::new(self.connections_max));
        let calls = Arc::new(self.into_calls());
        let watching = tokio::spawn(health.run(Arc::clone(&shared)));
        // Each connection has a sender. So the receiver ends when all connections are closed.
        let (open, mut all_closed) = mpsc::channel::<()>(1);
        let mut stop = pin!(stopping(shared.stopping.clone()));
        let mut refused = 0_u64;
        loop {
            let accepted = tokio::select! {
                accepted = listener.accept() => accepted,
                () = &mut stop => break,
            };
            match accepted {
                Ok((stream, peer)) => {
                    let Some(socket) = Socket::new(stream, &connections) else {
                        refused += 1;
                        if refused.is_power_of_two() {
                            tracing::warn!(%peer, refused, "too many busy connections; refusing new ones");
                        }
                        continue;
                    };
                    let stopping = stopping(shared.stopping.clone());
                    tokio::spawn(serve(socket, Arc::clone(&calls), stopping, open.clone()));
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection");
                    tokio::time::sleep(ACCEPT_RETRY).await;
                }
            }
        }
        // Clients that connect now should go elsewhere at once.
        drop((listener, open));
        if tokio::time::timeout(DRAIN_MAX, all_closed.recv()).await.is_err() {
            tracing::warn!("some calls did not end in time and are cut off");
        }
        watching.abort();
    }

    /// Returns the encoded .proto descriptors of all APIs on the port.
    pub(crate) fn descriptors(&self) -> impl Iterator<Item = &'static [u8]> {
        self.doors.iter().map(|(config, _)| config.descriptors)
    }

    /// Returns the names of all services.
    pub(crate) fn names(&self) -> impl Iterator<Item = &'static str> {
        self.services.iter().map(|(name, _)| *name)
    }

    /// Builds the table of all methods and routes.
    fn into_calls(self) -> Calls {
        let mut methods = HashMap::new();
        for (service, (name, _)) in self.services.iter().enumerate() {
            let before = methods.len();
            for (config, schema) in &self.doors {
                let own = format!("/{name}/");
                for (path, method) in schema.methods().filter(|(path, _)| path.starts_with(&own)) {
                    let creates = config.creates.contains(&path);
                    let waits = config.waits.contains(&path);
                    let purpose = if creates { Purpose::Create } else { Purpose::Other };
                    let path: Arc<str> = path.into();
                    let (schema, status) = (schema.clone(), config.status);
                    let served =
                        Served { path: path.clone(), schema, method, purpose, waits, status, service };
                    methods.insert(path, served);
                }
            }
            assert!(methods.len() > before, "the descriptors of no door have the service {name}");
        }
        Calls {
            handle: self.shared.handle.clone(),
            budget: self.shared.budget.clone(),
            methods,
            services: self.services.into_iter().map(|(_, service)| service).collect(),
            plain: Plain(self.routes),
        }
    }
}

/// Serves one connection until it is closed. Then `_open` is dropped, which tells the port that the connection has
/// ended.
async fn serve(socket: Socket, calls: Arc<Calls>, stop: impl Future<Output = ()>, _open: mpsc::Sender<()>) {
    let link = socket.link().clone();
    let service = service_fn(move |request| {
        let (calls, link) = (Arc::clone(&calls), link.clone());
        async move { Ok::<_, std::convert::Infallible>(calls.answer(link, request).await) }
    });
    let builder = protocols(socket.handlers().clone());
    let mut connection = pin!(builder.serve_connection(TokioIo::new(socket), service));
    let ended = tokio::select! {
        ended = connection.as_mut() => ended,
        () = stop => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "a connection has ended early");
    }
}

/// Returns the settings of HTTP/2 and HTTP/1.
fn protocols(handlers: Handlers) -> Builder<Handlers> {
    let mut builder = Builder::new(handlers);
    builder
        .http2()
        .timer(TokioTimer::new())
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .adaptive_window(false)
        .max_frame_size(HTTP2_FRAME_BYTES)
        .max_concurrent_streams(STREAMS_PER_CONNECTION_MAX)
        .keep_alive_interval(KEEP_ALIVE_EVERY)
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT);
    // There is no time limit for headers. A connection without a complete request is idle, and is closed when its
    // place is needed.
    builder.http1().header_read_timeout(None).max_buf_size(HTTP1_BUFFER_BYTES);
    builder
}
