//! The consumers of a host: its guests, and names and ids for those that do not choose their own.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use parking_lot::{Mutex, MutexGuard};
use z4_host::HostHandle;
use z4_types::{HostId, RequestId, hex};

use super::remote::RemoteConsumer;
use crate::tokens::random;

/// See the documentation of the module.
pub(crate) struct ConsumerTable {
    host: HostId,
    next: AtomicU64,
    /// Consumers that are connected to another host, and get their tasks from a shard on this one.
    guests: Mutex<BTreeMap<RequestId, Arc<RemoteConsumer>>>,
}

impl ConsumerTable {
    pub(crate) fn new(handle: &HostHandle) -> Self {
        let host = handle.identity().host.clone();
        Self { host, next: AtomicU64::new(1), guests: Mutex::default() }
    }

    pub(super) fn guests(&self) -> MutexGuard<'_, BTreeMap<RequestId, Arc<RemoteConsumer>>> {
        self.guests.lock()
    }

    /// Returns the name of a consumer: `given`, or a new one that says where it is connected.
    pub(super) fn name(&self, given: String) -> String {
        if given.is_empty() { format!("{}#{}", self.host, self.number()) } else { given }
    }

    /// Returns the id of a consumer: `given`, or one that no other consumer has or can guess.
    pub(super) fn id(&self, given: String) -> String {
        if given.is_empty() { format!("{}#{}", self.host, hex(&random::<12>())) } else { given }
    }

    /// Returns a number that is new on this host.
    pub(crate) fn number(&self) -> u64 {
        self.next.fetch_add(1, Relaxed)
    }
}
