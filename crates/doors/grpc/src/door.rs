//! A door: a set of services for one kind of client, such as the task API. This module has what all methods of a
//! door share.

use std::future::Future;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use tokio::sync::watch;
use tonic::{Request, Response, Status};
use z4_host::{Error, FOR_CLIENTS, Handle, Route};
use z4_proto::status::Failure;
use z4_types::{HostId, Millis, ShardId};

use crate::budget::Budget;
use crate::call::Call;
use crate::cluster::Membership;
use crate::deadline::Deadline;
use crate::failures;
use crate::forward::Peers;
use crate::schema::Schema;

/// Describes an API that a port offers to one kind of client, such as the API for tasks or the one for etcd clients.
/// The code calls such an API a door.
#[derive(Debug, Clone, Copy)]
pub struct DoorConfig {
    /// The name of this API in the registry of the cluster, which stores the address of the API on each host.
    pub name: &'static str,
    /// The .proto files of the API, as an encoded `FileDescriptorSet`. They describe the methods, so that limits
    /// and forwarding need no code for each method.
    pub descriptors: &'static [u8],
    /// Paths of the methods that create something. They are refused first if memory is short.
    pub creates: &'static [&'static str],
    /// Paths of the methods that wait until something happens, however long that takes, such as getting a lock.
    /// Such calls end when their client goes away.
    pub waits: &'static [&'static str],
    /// Converts an error of the host into what callers are told. Start with [`failure`](crate::failure).
    pub failure: fn(&Error) -> Failure,
    /// Converts a failure into the status that clients of this API get. This is the place for codes and texts that
    /// only these clients expect. Between hosts, failures are sent in their original form.
    pub status: fn(Failure) -> Status,
}

/// A function that returns which host leads a shard, and the address of the API with a given name on that host.
pub(crate) type Routes = Box<dyn Fn(&Handle, ShardId, &str) -> Route + Send + Sync>;

/// Gives the methods of an API access to the host and its limits. Clones are cheap.
#[derive(Clone)]
pub struct Door {
    inner: Arc<Inner>,
}

struct Inner {
    shared: Arc<Shared>,
    config: DoorConfig,
    schema: Schema,
}

/// What all APIs on a port share.
pub(crate) struct Shared {
    pub(crate) handle: Handle,
    pub(crate) routes: Routes,
    pub(crate) peers: Peers,
    pub(crate) budget: Budget,
    pub(crate) cluster: Membership,
    pub(crate) stopping: watch::Receiver<bool>,
    pub(crate) started: Instant,
}

impl Door {
    pub(crate) fn new(shared: &Arc<Shared>, config: DoorConfig, schema: &Schema) -> Self {
        Self { inner: Arc::new(Inner { shared: Arc::clone(shared), config, schema: schema.clone() }) }
    }

    /// Answers a unary call with what `method` returns.
    ///
    /// # Errors
    /// The failure of `method`, as the status that clients of this API expect.
    pub async fn unary<'a, R, Reply, Answer>(
        &'a self,
        request: Request<R>,
        method: impl FnOnce(Call<'a>, R) -> Answer,
    ) -> Result<Response<Reply>, Status>
    where
        Answer: Future<Output = Result<Reply, Failure>>,
    {
        self.long_poll(request, Duration::ZERO, method).await
    }

    /// Answers a unary call that may wait for something to happen, for `wait` at most.
    ///
    /// # Errors
    /// As [`Door::unary`].
    pub async fn long_poll<'a, R, Reply, Answer>(
        &'a self,
        request: Request<R>,
        wait: Duration,
        method: impl FnOnce(Call<'a>, R) -> Answer,
    ) -> Result<Response<Reply>, Status>
    where
        Answer: Future<Output = Result<Reply, Failure>>,
    {
        let call = Call::new(self, Deadline::allowing(request.metadata(), wait), request.metadata());
        let answer = method(call, request.into_inner()).await;
        answer.map(Response::new).map_err(|failure| self.status(failure, call.forwarded))
    }

    /// Returns the status that a client gets for a failure. If the call was `forwarded`, the client is another
    /// host, which needs the original form.
    #[must_use]
    pub fn status(&self, failure: Failure, forwarded: bool) -> Status {
        if forwarded { failure.into() } else { (self.inner.config.status)(failure) }
    }

    /// Returns the failure for an error of the host. If this host does not lead the shard, the failure names the
    /// leader.
    #[must_use]
    pub fn failure(&self, error: &Error) -> Failure {
        match error {
            Error::NotLeader(shard) => self.not_leader(*shard, self.route(*shard)),
            error => (self.inner.config.failure)(error),
        }
    }

    /// Returns the failure of a call that belongs to the leader of `shard`, which is where `route` says.
    pub(crate) fn not_leader(&self, shard: ShardId, mut route: Route) -> Failure {
        if let Route::There { host, address } = &mut route {
            *address = self.for_clients(host, address);
        }
        failures::not_leader(shard, &route)
    }

    /// Returns the address at which clients reach `host`, which other hosts reach at `address`.
    #[must_use]
    pub fn for_clients(&self, host: &HostId, address: &str) -> String {
        self.handle()
            .registry()
            .host(host)
            .and_then(|host| host.door(FOR_CLIENTS))
            .unwrap_or(address)
            .to_owned()
    }

    /// Returns the name of this API in the registry of the cluster, which stores its address on each host.
    #[must_use]
    pub fn name(&self) -> &'static str {
        self.inner.config.name
    }

    /// Returns the host that serves this API.
    #[must_use]
    pub fn handle(&self) -> &Handle {
        &self.inner.shared.handle
    }

    /// Returns which host leads `shard`, as far as this host knows.
    #[must_use]
    pub fn route(&self, shard: ShardId) -> Route {
        (self.inner.shared.routes)(self.handle(), shard, self.name())
    }

    /// Returns whether this host belongs to a cluster.
    #[must_use]
    pub fn is_joined(&self) -> bool {
        !self.handle().registry().shards.is_empty()
    }

    /// Returns the address of this API, as other hosts know it. Empty if it has none yet.
    #[must_use]
    pub fn address(&self) -> String {
        let handle = self.handle();
        let registry = handle.registry();
        let own = registry.host(&handle.identity().host);
        own.and_then(|host| host.door(self.name())).unwrap_or_default().to_owned()
    }

    /// Returns the limits for memory and calls.
    #[must_use]
    pub fn budget(&self) -> &Budget {
        &self.inner.shared.budget
    }

    /// Returns whether the host is stopping. Then streams end and long polls return.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        *self.inner.shared.stopping.borrow() || self.handle().is_stopping()
    }

    /// Waits until the host is stopping.
    pub async fn stopping(&self) {
        stopping(self.inner.shared.stopping.clone()).await;
    }

    /// Returns the time of the wall clock.
    #[must_use]
    pub fn wall(&self) -> Millis {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Millis(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
    }

    /// Returns how long the port has been open.
    #[must_use]
    pub fn uptime(&self) -> Duration {
        self.inner.shared.started.elapsed()
    }

    /// Adds the name of the cluster to the headers of a call to another host.
    pub(crate) fn name_cluster(&self, headers: &mut tonic::codegen::http::HeaderMap) {
        self.inner.shared.cluster.tell(self.handle(), headers);
    }

    pub(crate) fn peers(&self) -> &Peers {
        &self.inner.shared.peers
    }

    pub(crate) fn schema(&self) -> &Schema {
        &self.inner.schema
    }
}

/// Waits until `stopping` becomes true.
pub(crate) async fn stopping(mut stopping: watch::Receiver<bool>) {
    // Without a sender, nobody will ever say stop.
    if stopping.wait_for(|stop| *stop).await.is_err() {
        std::future::pending::<()>().await;
    }
}
