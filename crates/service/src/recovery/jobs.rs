//! What a host keeps in memory between the calls of scrubs, backups and restores.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;
use z4_host::{SnapshotLoader, SnapshotReader};
use z4_types::ShardId;

type SharedLoad = Arc<tokio::sync::Mutex<Load>>;

#[derive(Default)]
pub(crate) struct Jobs {
    /// The id of each scrub, and whether it has ended. The oldest is first.
    pub(super) scrubs: Mutex<Vec<(u64, watch::Receiver<bool>)>>,
    pub(super) backups: Mutex<BTreeMap<u64, Views>>,
    pub(super) salvages: super::salvage::Salvages,
    /// By the floor of their restore.
    pub(super) loads: Mutex<BTreeMap<(u64, ShardId), SharedLoad>>,
}

/// The frozen shards of a backup.
pub(super) struct Views {
    pub(super) readers: BTreeMap<ShardId, Arc<Mutex<SnapshotReader>>>,
    pub(super) used_at: Instant,
}

/// The rows that a replica has received.
#[derive(Default)]
pub(super) struct Load {
    /// None before the first part, after the last one, and after an error.
    pub(super) loader: Option<SnapshotLoader>,
    pub(super) parts: u32,
}
