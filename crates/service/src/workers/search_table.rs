//! The searches for queues that run on a host, and their results.
//!
//! # Not here
//! - Running and following a search: `search.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot, watch};
use z4_types::{Failure, QueueName, ShardId};

/// What one round has found.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct MatchedQueues {
    pub(super) queues: BTreeSet<QueueName>,
    /// The shards that have not answered.
    pub(super) without_leader: Vec<ShardId>,
}

pub(super) type SearchResult = Arc<Result<MatchedQueues, Failure>>;

/// The searches that run on a host.
#[derive(Default)]
pub(crate) struct QueueSearches(pub(super) Mutex<BTreeMap<SearchKey, Arc<SharedSearch>>>);

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SearchKey {
    /// The user whose shares pay for the search.
    pub(super) user: u64,
    /// The ranges of the queue names that this user may consume.
    pub(super) allowed: Vec<(Vec<u8>, Option<Vec<u8>>)>,
    pub(super) prefixes: BTreeSet<String>,
}

pub(super) struct SharedSearch {
    /// Each worker has a receiver.
    pub(super) latest: watch::Sender<SearchResult>,
    /// The workers that wait for their first result.
    pub(super) newcomers: Mutex<Vec<oneshot::Sender<()>>>,
    pub(super) has_newcomers: Notify,
}
