//! Opens one TCP port for any number of doors, over HTTP/2 and HTTP/1.1.
//!
//! Clients are told apart by their first bytes: HTTP/2 begins with a fixed text. gRPC calls are found by their
//! path, as are calls by the Connect protocol (`connect.rs`). All other requests go to the plain routes
//! (`plain_http.rs`). Health checks and reflection for all services are added here.
//!
//! When the host stops, health says NOT_SERVING, streams end, long polls return, and no connection is accepted any
//! more. Calls that have begun are answered. What is left after `DRAIN_MAX` is cut off.

use std::collections::{BTreeMap, HashMap};
use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::http::StatusCode;
use futures_util::future::BoxFuture;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::sync::{mpsc, oneshot};
use tonic::body::Body;
use tonic::server::NamedService;
use z4_net::{Listener, Stream};
use z4_service::{ClaimPurpose, PoolKind, Service};

use crate::calls::{Calls, GrpcService, ServedMethod};
use crate::cluster::Membership;
use crate::connect::{Connect, ConnectConfig};
use crate::connections::{ClientConnection, Connections};
use crate::door::{ApiConfig, ApiContext};

use crate::health::Health;
use crate::http2;
use crate::local::LocalServices;
use crate::login::{Logins, PathRequirement};
use crate::origin::AllowedHostNames;
use crate::plain_http::PlainRoutes;
use crate::response::ToStatus;
use crate::schema::Schema;
use crate::signed::SignedApi;
use crate::socket::Socket;

/// How many bytes a client can send ahead on an HTTP/1 connection.
const HTTP1_BUFFER_BYTES: usize = 128 << 10;
/// How long calls may take to end when the host stops. Pull streams end by themselves after five seconds.
const DRAIN_MAX: Duration = Duration::from_millis(6_500);

/// The answer to requests that are neither gRPC calls nor for one of the plain routes.
const NOT_FOUND: &str = "\
not found. This port is for gRPC, and for the same calls as JSON:
  POST /v1/push/QUEUE             push a task whose payload is the body
  POST /z4.v1.Tasks/LeaseTasks    or any other method without streams
  GET  /v1/openapi.json           all methods and their fields
The dashboard is on another port, the HTTP port.
";

const CA_PATH: &str = "/ca.pem";

/// A port that will be opened for clients. The documentation of the crate has an example.
pub struct PortBuilder {
    service: Service,
    doors: Vec<(ApiConfig, Schema)>,
    /// The gRPC services of all APIs on the port, by name.
    services: Vec<(&'static str, Arc<dyn GrpcService>)>,
    routes: Router,
    streams: BTreeMap<String, ClaimPurpose>,
    host_names: AllowedHostNames,
    exempt: BTreeMap<String, PathRequirement>,
    statuses: Vec<(&'static str, ToStatus)>,
    connect: Option<ConnectConfig>,
    signed: Option<Box<dyn SignedApi>>,
}

impl PortBuilder {
    /// Returns a port for the APIs of a host. When the service stops, the port finishes its open calls and closes.
    #[must_use]
    pub fn new(service: Service) -> Self {
        Self {
            service,
            doors: Vec::new(),
            services: Vec::new(),
            routes: Router::new().fallback(async || (StatusCode::NOT_FOUND, NOT_FOUND)),
            streams: BTreeMap::new(),
            host_names: AllowedHostNames::default(),
            exempt: BTreeMap::new(),
            statuses: Vec::new(),
            connect: None,
            signed: None,
        }
    }

    /// Sets the names under which plain HTTP is answered. By default, these are only `localhost` and IP addresses.
    pub fn answer_to(&mut self, names: AllowedHostNames) {
        self.host_names = names;
    }

    /// Adds an API. Its gRPC services need the returned [`ApiContext`].
    pub fn open(&mut self, config: ApiConfig) -> ApiContext {
        self.doors.push((config, Schema::new(config.descriptors)));
        ApiContext { service: self.service.clone(), status: config.status }
    }

    /// Adds a gRPC service of an API: the type that tonic has generated for it.
    pub fn add<S: GrpcService + NamedService + 'static>(&mut self, service: S) {
        self.services.push((S::NAME, Arc::new(service)));
    }

    /// Also serves the methods of one API over plain HTTP, by the Connect protocol, unless they have streams.
    pub fn offer_connect(&mut self, config: ConnectConfig) {
        self.connect = Some(config);
    }

    /// Serves an API that logs its callers in itself. It is asked before all routes whether a request is its own.
    pub fn offer_signed(&mut self, api: Box<dyn SignedApi>) {
        self.signed = Some(api);
    }

    /// Adds routes for plain HTTP, without a fallback. They have the same limits as gRPC calls, and get complete
    /// requests.
    pub fn add_routes(&mut self, routes: Router) {
        self.routes = std::mem::take(&mut self.routes).merge(routes);
    }

    /// Lets the routes with these paths read their requests while they arrive, and answer meanwhile. They must limit
    /// what they keep of them.
    pub fn stream_requests(&mut self, paths: impl IntoIterator<Item = String>) {
        self.streams.extend(paths.into_iter().map(|path| (path, ClaimPurpose::Other)));
    }

    /// Does the same as [`PortBuilder::stream_requests`] for routes that renew leases. They can use the reserves for
    /// acks.
    pub fn stream_renewals(&mut self, paths: impl IntoIterator<Item = String>) {
        self.streams.extend(paths.into_iter().map(|path| (path, ClaimPurpose::Ack)));
    }

    /// Lets the gRPC methods or routes with these paths be called without a login. Their requests can have 4 KiB. On a
    /// secured host, their session is that of nobody, and their extensions have the [`z4_net::RemotePeer`].
    pub fn exempt(&mut self, needs: PathRequirement, paths: impl IntoIterator<Item = impl Into<String>>) {
        self.exempt.extend(paths.into_iter().map(|path| (path.into(), needs)));
    }

    /// Sets how a failed login is worded for the routes whose paths begin with `start`. See [`ApiConfig::status`].
    pub fn word_logins(&mut self, start: &'static str, status: fn(z4_types::Failure) -> tonic::Status) {
        self.statuses.push((start, status));
    }

    /// Serves clients until the host stops and all calls have ended. Must be awaited in a tokio runtime with time
    /// and IO.
    ///
    /// # Panics
    /// Panics if a service is missing from the .proto descriptors of all APIs.
    pub async fn serve(self, listener: impl Into<Listener>) {
        self.accept_clients(listener.into()).await;
    }

    /// Boxed, so that this crate compiles the future instead of each caller (ADR-0071).
    fn accept_clients(mut self, listener: Listener) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let health = Health::add(&mut self).await;
            if let Some(tls) = self.service.handle().tls().cloned() {
                // A client that has only the hash of the CA gets the CA itself here.
                self.add_routes(Router::new().route(CA_PATH, axum::routing::get(async move || tls.ca_pem())));
                self.exempt(PathRequirement::Tls, [CA_PATH]);
            }
            let (service, connections) =
                (self.service.clone(), Connections::new(self.service.handle().pools()));
            let calls = Arc::new(self.into_calls());
            let watching = tokio::spawn(health.run(service.clone(), connections.clone()));
            // Each connection has a sender. So the receiver ends when all connections are closed.
            let (open, mut all_closed) = mpsc::channel::<()>(1);
            let mut stop = pin!(service.stopping());
            loop {
                let accepted = tokio::select! {
                    accepted = listener.accept() => accepted,
                    () = &mut stop => break,
                };
                let Some((stream, _)) = accepted else { continue };
                tokio::spawn(serve(stream, connections.enter(), Arc::clone(&calls), open.clone()));

                // When a whole fleet connects, its handshakes must not all get ahead of the calls and of Raft's
                // messages.
                tokio::task::yield_now().await;
            }
            // Clients that connect now should go elsewhere at once.
            drop((listener, open));
            if tokio::time::timeout(DRAIN_MAX, all_closed.recv()).await.is_err() {
                tracing::warn!("some calls did not finish in time and were aborted");
            }
            watching.abort();
        })
    }

    /// Returns the encoded .proto descriptors of all APIs on the port.
    pub fn descriptors(&self) -> impl Iterator<Item = &'static [u8]> {
        self.doors.iter().map(|(config, _)| config.descriptors)
    }

    /// Returns the services that were added so far, for calls from inside the process.
    #[must_use]
    pub fn local(&self) -> LocalServices {
        LocalServices(self.services.clone().into())
    }

    /// Returns the names of all services.
    pub fn names(&self) -> impl Iterator<Item = &'static str> {
        self.services.iter().map(|(name, _)| *name)
    }

    /// Builds the table of all methods and routes.
    fn into_calls(self) -> Calls {
        // Doors can share their descriptors, so what one of them says about a method holds in all.
        let is_listed = |list: fn(&ApiConfig) -> &[&str], path: &str| {
            self.doors.iter().any(|(config, _)| list(config).contains(&path))
        };

        let mut methods = HashMap::new();
        for (service, (name, _)) in self.services.iter().enumerate() {
            let before = methods.len();
            for (config, schema) in &self.doors {
                let own = format!("/{name}/");
                for (path, method) in schema.methods().filter(|(path, _)| path.starts_with(&own)) {
                    let waits = is_listed(|door| door.waits, path);
                    let is_long_poll = is_listed(|door| door.long_polls, path);
                    let purpose = if is_listed(|door| door.acks, path) {
                        ClaimPurpose::Ack
                    } else if is_long_poll || is_listed(|door| door.creates, path) {
                        ClaimPurpose::Load
                    } else {
                        ClaimPurpose::Other
                    };
                    let path: Arc<str> = path.into();
                    let (schema, status) = (schema.clone(), config.status);
                    let served = ServedMethod {
                        path: path.clone(),
                        schema,
                        method,
                        purpose,
                        waits,
                        is_long_poll,
                        status,
                        service,
                    };
                    methods.insert(path, served);
                }
            }
            assert!(methods.len() > before, "the descriptors of no door have the service {name}");
        }
        Calls {
            room: self.service.room().clone(),
            cluster: Membership::default(),
            logins: Logins { service: self.service.clone(), exempt: self.exempt },
            handle: self.service.handle().clone(),
            methods,
            services: self.services.into_iter().map(|(_, service)| service).collect(),
            connect: self
                .connect
                .map(|config| Connect::new(config, self.service.pool(PoolKind::Conversions).clone())),
            signed: self.signed,
            plain: PlainRoutes {
                routes: self.routes,
                streams: self.streams,
                host_names: self.host_names,
                statuses: self.statuses,
            },
        }
    }
}

/// Serves one connection until it is closed. Then `_open` is dropped, which tells the port that the connection has
/// ended.
async fn serve(
    stream: Stream,
    place: (ClientConnection, oneshot::Receiver<()>),
    calls: Arc<Calls>,
    _open: mpsc::Sender<()>,
) {
    let (link, mut stop) = (place.0.clone(), pin!(calls.room.closed()));
    let opening = async {
        // The handshake is in a box, so that an open connection does not keep its memory.
        let mut socket = Box::pin(Socket::open(stream, place, calls.handle.tls())).await?;
        socket.speaks_http2().await.map(|speaks_http2| (socket, speaks_http2))
    };
    let opened = tokio::select! {
        opened = opening => opened,
        () = &mut stop => return,
    };
    let stop = async {
        tokio::select! {
            () = stop => {}
            () = link.dismissed() => {}
        }
    };
    let ended = match opened {
        Ok((socket, true)) => http2::serve(socket, &calls, stop).await.map_err(|error| error.to_string()),
        Ok((socket, false)) => {
            Box::pin(serve_http1(socket, &calls, stop)).await.map_err(|error| error.to_string())
        }
        Err(error) => Err(error.to_string()),
    };
    if let Err(error) = ended {
        tracing::debug!(error, "a connection has ended early");
    }
}

async fn serve_http1(
    socket: Socket,
    calls: &Arc<Calls>,
    stop: impl Future<Output = ()>,
) -> hyper::Result<()> {
    let link = socket.link().clone();
    let service = service_fn(|request: hyper::Request<Incoming>| {
        let (calls, link) = (Arc::clone(calls), link.clone());
        async move { Ok::<_, std::convert::Infallible>(calls.answer(link, request.map(Body::new)).await) }
    });
    // There is no time limit for headers. A connection without a complete request is idle, and is closed when its
    // place is needed.
    let mut builder = http1::Builder::new();
    builder.header_read_timeout(None).max_buf_size(HTTP1_BUFFER_BYTES);
    let mut connection = pin!(builder.serve_connection(TokioIo::new(socket), service));
    tokio::select! {
        ended = connection.as_mut() => ended,
        () = stop => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    }
}
