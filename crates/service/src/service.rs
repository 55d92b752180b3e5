//! What all calls on a host share, and a caller's access to it.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Semaphore, watch};
use z4_host::{Error, FOR_CLIENTS, Handle, WaitingRoom};
use z4_task_shard::{TaskKind, TaskMetrics};
use z4_types::{Failure, HostId, Leader};

use crate::access::{Caller, Policy, Resource, Verb};
use crate::consumers::ConsumerTable;
use crate::keys::Seen;

/// The name under which the registry stores the address of z4's own API on each host.
pub const API: &str = "api";

/// How many calls can wait for events of this host's shards. Every log entry with events wakes those of its queue.
const WATCHERS_MAX: usize = 4_096;

/// The service of one host. Clones are cheap.
#[derive(Clone)]
pub struct Service(pub(crate) Arc<Shared>);

pub(crate) struct Shared {
    handle: Handle,
    policy: Box<dyn Policy>,
    room: WaitingRoom,
    /// Empty if the program has no task shards.
    pub(crate) tasks: Arc<TaskKind>,
    started: tokio::time::Instant,
    pub(crate) consumers: ConsumerTable,
    pub(crate) watchers: Semaphore,
    pub(crate) keys: Seen,
}

/// A caller's access to the service. Keep it as long as the caller's connection or stream. Clones are cheap.
#[derive(Clone)]
pub struct Session {
    service: Service,
    caller: Caller,
}

impl Service {
    pub(crate) fn new(handle: Handle, stopping: watch::Receiver<bool>, policy: Box<dyn Policy>) -> Self {
        Self(Arc::new(Shared {
            policy,
            room: WaitingRoom::new(stopping),
            tasks: handle.native().unwrap_or_else(|| TaskKind::new(0)),
            started: tokio::time::Instant::now(),
            consumers: ConsumerTable::new(&handle),
            watchers: Semaphore::new(WATCHERS_MAX),
            keys: Seen::default(),
            handle,
        }))
    }

    /// Returns the access for `caller`.
    #[must_use]
    pub fn session(&self, caller: Caller) -> Session {
        Session { service: self.clone(), caller }
    }

    /// Returns the host, for what a door needs to know itself, such as the name of the cluster. Whatever a caller asks for
    /// must go through a [`Call`](crate::Call).
    #[must_use]
    pub fn handle(&self) -> &Handle {
        &self.0.handle
    }

    /// Returns the places for calls that wait.
    #[must_use]
    pub fn room(&self) -> &WaitingRoom {
        &self.0.room
    }

    /// Returns the counters of the task shards of this host.
    #[must_use]
    pub fn task_metrics(&self) -> &TaskMetrics {
        &self.0.tasks.metrics
    }

    /// Returns whether the host is stopping. Then streams end and long polls return.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.room().is_closed() || self.handle().is_stopping()
    }

    /// Waits until the host is stopping.
    pub async fn stopping(&self) {
        self.room().closed().await;
    }

    /// Returns for how long the service has been running.
    #[must_use]
    pub fn uptime(&self) -> Duration {
        self.0.started.elapsed()
    }

    /// Returns the address at which clients reach `host`. Empty if it is not known.
    #[must_use]
    pub fn address_of(&self, host: &HostId) -> String {
        let registry = self.handle().registry();
        let address = registry.host(host).and_then(|host| host.door(FOR_CLIENTS).or(host.door(API)));
        address.unwrap_or_default().to_owned()
    }

    /// Returns the failure for an error of the host. If another host leads the shard, the failure names it.
    #[must_use]
    pub fn failure(&self, error: Error) -> Failure {
        let Error::NotLeader(shard) = error else { return error.into() };
        let Some(host) = self.handle().leader(shard).filter(|_| !self.handle().leads(shard)) else {
            return error.into();
        };
        z4_host::not_leader(shard, Some(Leader { address: self.address_of(&host), host: host.0 }))
    }
}

impl Session {
    /// Returns the service.
    #[must_use]
    pub fn service(&self) -> &Service {
        &self.service
    }

    /// Checks that the caller may do `verb` to `resource`. All typed calls do this themselves.
    ///
    /// # Errors
    /// `Unauthenticated` or `Denied`.
    pub fn authorize(&self, verb: Verb, resource: Resource<'_>) -> Result<(), Failure> {
        if self.caller == Caller::Host {
            Ok(())
        } else {
            self.service.0.policy.authorize(&self.caller, verb, resource)
        }
    }
}
