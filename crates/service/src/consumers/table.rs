//! The consumers of a host: how many there are, and names and ids for those that do not choose their own.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use z4_host::{Error, Handle, RETRY_AFTER};
use z4_types::limits::CONSUMERS_MAX;
use z4_types::{HostId, Millis, RequestId};

use super::remote::Guest;

/// See the documentation of the module.
pub(crate) struct ConsumerTable {
    host: HostId,
    /// When this process started. It is part of the consumers' ids, because their numbers start again with each
    /// process.
    started: Millis,
    next: AtomicU64,
    places: Arc<Semaphore>,
    /// Consumers that are connected to another host, and get their tasks from a shard on this one.
    guests: Mutex<BTreeMap<RequestId, Arc<Guest>>>,
}

impl ConsumerTable {
    pub(crate) fn new(handle: &Handle) -> Self {
        let (host, places) = (handle.identity().host.clone(), Arc::new(Semaphore::new(CONSUMERS_MAX)));
        Self { host, started: handle.wall(), next: AtomicU64::new(1), places, guests: Mutex::default() }
    }

    /// Takes a place for a consumer.
    pub(super) fn enter(&self) -> Result<OwnedSemaphorePermit, Error> {
        Arc::clone(&self.places).try_acquire_owned().map_err(|_| Error::Overloaded(RETRY_AFTER))
    }

    pub(super) fn guests(&self) -> MutexGuard<'_, BTreeMap<RequestId, Arc<Guest>>> {
        self.guests.lock()
    }

    /// Returns the name of a consumer: `given`, or a new one that says where it is connected.
    pub(super) fn name(&self, given: String) -> String {
        if given.is_empty() { format!("{}#{}", self.host, self.number()) } else { given }
    }

    /// Returns the id of a consumer: `given`, or one that no other consumer has.
    pub(super) fn id(&self, given: String) -> String {
        if given.is_empty() { format!("{}#{}@{}", self.host, self.number(), self.started.0) } else { given }
    }

    /// Returns a number that is new on this host.
    pub(crate) fn number(&self) -> u64 {
        self.next.fetch_add(1, Relaxed)
    }
}
