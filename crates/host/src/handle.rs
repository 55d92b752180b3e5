//! The interface of a host to the program around it: what it knows about its cluster, and the calls that change it.
//!
//! Dropping the future of a call does not undo what it has proposed.
//!
//! # Not here
//! - Calls about tasks and keys, and who may make them: `z4-service`. It uses [`HostHandle::router`].

mod admin;
mod changes;
mod clock;
mod cluster;
mod draining;
mod health;
mod leader_jobs;
mod machines;
mod overview;
mod recovery;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::RwLock;
use tokio::sync::Semaphore;
use z4_multiraft::{Metrics, ReplicaStatus};
use z4_net::HostTls;
use z4_registry::{Registry, RegistryCommand};
use z4_types::{HostId, Millis, ThreadSafe};

use crate::call_counts::CallCounts;
use crate::cluster::Cluster;
use crate::error::Error;
use crate::identity::HostIdentity;
use crate::machine::NativeMachineFactory;
use crate::open::ReplicaOpener;
use crate::pools::ResourcePools;
use crate::routing::Router;

pub use changes::RegistryWatch;
pub use leader_jobs::LeaderContext;
pub use machines::EventWatch;
pub use overview::{ClusterOverview, ReplicaState, ShardHealth, ShardState};

/// How many watchers of state machines a host can have.
const WATCHERS_MAX: usize = 4_096;

/// The interface of a host. See the documentation of the module. Clones are cheap.
#[derive(Clone)]
pub struct HostHandle {
    shared: ThreadSafe<Arc<Shared>>,
    /// See [`HostHandle::by`].
    user: Option<Arc<str>>,
}

struct Shared {
    router: Arc<Router>,
    opener: ReplicaOpener,
    identity: HostIdentity,
    calls: CallCounts,
    watchers: Arc<Semaphore>,
    /// What the program around the host has found wrong. Each has a topic; see [`HostHandle::set_warning`].
    warnings: RwLock<Vec<(&'static str, z4_types::alerts::Alert)>>,
    /// The part that connects this host to its cluster. None if the host has no port for other hosts.
    cluster: Option<Arc<Cluster>>,
    tls: Option<HostTls>,
}

impl HostHandle {
    pub(crate) fn new(
        router: Arc<Router>,
        opener: ReplicaOpener,
        identity: HostIdentity,
        cluster: Option<Arc<Cluster>>,
        tls: Option<HostTls>,
    ) -> Self {
        let (calls, warnings, watchers) =
            (CallCounts::default(), RwLock::default(), Arc::new(Semaphore::new(WATCHERS_MAX)));
        Self {
            shared: ThreadSafe::new(Arc::new(Shared {
                router,
                opener,
                identity,
                calls,
                watchers,
                warnings,
                cluster,
                tls,
            })),
            user: None,
        }
    }

    /// Returns a handle whose changes of the registry name `user` in the audit trail. It checks no rights.
    #[must_use]
    pub fn by(&self, user: &str) -> Self {
        Self { shared: self.shared.clone(), user: Some(user.into()) }
    }

    /// Returns the TLS of this host, if it is secured.
    #[must_use]
    pub fn tls(&self) -> Option<&HostTls> {
        self.shared.tls.as_ref()
    }

    /// Adds the user of this handle to a command.
    fn signed(&self, command: RegistryCommand) -> RegistryCommand {
        match &self.user {
            Some(user) => RegistryCommand::By { user: user.to_string(), command: Box::new(command) },
            None => command,
        }
    }

    /// Returns the way to all replicas, here and on other hosts.
    #[must_use]
    pub fn router(&self) -> &Arc<Router> {
        &self.shared.router
    }

    /// Returns the pools that the users of this host share.
    #[must_use]
    pub fn pools(&self) -> &ResourcePools {
        &self.router().local.pools
    }

    /// Returns whether another host has said that it has little room for more clients.
    #[must_use]
    pub fn is_nearly_full(&self, host: &HostId) -> bool {
        self.router().nearly_full.read().contains(host)
    }

    /// Returns what the native machines of type `K` share on this host, if the program has them.
    #[must_use]
    pub fn native<K: NativeMachineFactory>(&self) -> Option<Arc<K>> {
        self.shared.opener.native()
    }

    /// Returns the state of all replicas on this host.
    ///
    /// # Errors
    /// `Stopping` if the host has ended.
    pub async fn replicas(&self) -> Result<Vec<ReplicaStatus>, Error> {
        self.router().local.look(|driver| driver.status()).await
    }

    /// Returns the registry as this host knows it.
    #[must_use]
    pub fn registry(&self) -> Arc<Registry> {
        self.router().local.registry()
    }

    /// Returns the name and the ids of this host.
    #[must_use]
    pub fn identity(&self) -> &HostIdentity {
        self.shared.cluster.as_ref().map_or(&self.shared.identity, |cluster| cluster.identity())
    }

    /// Returns whether this host belongs to a cluster and knows its registry. Before that, all calls fail with
    /// `NotJoined`. After it was removed, they fail with `Removed`.
    #[must_use]
    pub fn is_joined(&self) -> bool {
        self.registry().is_known() && !self.is_removed()
    }

    /// Returns whether this host knows that it was removed from its cluster.
    #[must_use]
    pub fn is_removed(&self) -> bool {
        self.router().removed.load(Relaxed)
    }

    /// Returns the time of the wall clock of this host.
    #[must_use]
    pub fn wall(&self) -> Millis {
        self.router().local.clock.wall()
    }

    /// Returns the counters of API calls. The servers of the APIs update them.
    #[must_use]
    pub fn calls(&self) -> &CallCounts {
        &self.shared.calls
    }

    /// Returns the counters of the threads of this host.
    #[must_use]
    pub fn runner_metrics(&self) -> &Metrics {
        self.router().local.runner.metrics()
    }

    /// Returns whether the host is stopping and refuses new calls.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.router().stopping.load(Relaxed)
    }

    fn refuse_if_idle(&self) -> Result<(), Error> {
        self.router().refuse_if_idle()
    }
}
