//! Who makes a call, what it wants to do, and the one place that decides whether it may.
//!
//! # Invariants
//! - Every typed call asks the [`Policy`] before it does anything. A test in `bin/z4` tries all methods of all doors.
//! # Caveats
//! - There are no logins yet. So servers use [`AllowAll`], and only the MySQL door can name a user.

use std::sync::Arc;

use z4_kv::KeyRange;
use z4_types::{Failure, QueueName, TaskId};

/// Who makes a call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Caller {
    /// A client that has not said who it is.
    Anonymous,
    /// A client that has given this name.
    User(Arc<str>),
    /// The host itself, for work in the background. It may do everything.
    Host,
}

/// What a call wants to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verb {
    /// Create tasks.
    Push,
    /// Lease tasks, and settle their leases.
    Consume,
    /// Read tasks, queues, schedules, events or keys.
    Read,
    /// Change or delete tasks or keys.
    Change,
    /// Change the settings of queues, groups, policies or schedules.
    Configure,
    /// See hosts, shards and metrics.
    Monitor,
    /// Change hosts, shards and replicas, or compact the key-value store.
    Operate,
}

/// What a call is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resource<'a> {
    /// A queue, with its tasks and schedules.
    Queue(&'a QueueName),
    /// A task that is named only by its id.
    Task(TaskId),
    /// Any queue: a list of them, or a policy.
    Queues,
    /// A range of keys.
    Keys(&'a KeyRange),
    /// The key-value store as a whole: its revision, its history, and its leases with the keys that they hold.
    KeyStore,
    /// The cluster.
    Cluster,
}

/// Decides who may do what. It is asked for every call, and for every item of a batch that names tasks, so it must be quick.
pub trait Policy: Send + Sync + 'static {
    /// Returns whether `caller` may do `verb` to `resource`.
    ///
    /// # Errors
    /// `Unauthenticated` or `Denied`, with a text for the caller.
    fn authorize(&self, caller: &Caller, verb: Verb, resource: Resource<'_>) -> Result<(), Failure>;
}

/// The policy that allows everything to everybody.
#[derive(Debug, Clone, Copy)]
pub struct AllowAll;

impl Policy for AllowAll {
    fn authorize(&self, _: &Caller, _: Verb, _: Resource<'_>) -> Result<(), Failure> {
        Ok(())
    }
}
