//! Collects the entries of all shards: each one once and in order, no matter which replica applied it first.
//!
//! An entry that was applied anywhere is committed, so it stays in the log whatever happens to that host. Other
//! replicas apply the same entry later; equal digests show that it is the same (P11).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use z4_tasks::entry_time;
use z4_types::{EntryKind, Index, LogEntry, ShardId};

use crate::checks::Violation;

/// Collects the log entries that replicas have applied. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct EntryCollector(Arc<Mutex<Tapped>>);

#[derive(Debug, Default)]
struct Tapped {
    /// The index of the last entry of each shard that was collected.
    seen: BTreeMap<ShardId, Index>,
    entries: Vec<(ShardId, LogEntry)>,
    gap: Option<Violation>,
    /// Shards whose wall clock was ever set, according to their logs.
    stepped: BTreeSet<ShardId>,
}

impl EntryCollector {
    fn tapped(&self) -> MutexGuard<'_, Tapped> {
        self.0.lock()
    }

    /// Notes that a replica has applied `entry`.
    pub fn see(&self, shard: ShardId, entry: &LogEntry) {
        let tapped = &mut *self.tapped();
        let seen = tapped.seen.entry(shard).or_default();
        if entry.index <= *seen {
            return;
        }
        if entry.index > seen.next() && seen.0 > 0 {
            let what = format!("shard {shard}: entry {} was applied right after entry {seen}", entry.index);
            tapped.gap.get_or_insert(Violation::new("C5", what));
        }
        *seen = entry.index;
        if entry.kind == EntryKind::Normal && !entry.data.is_empty() {
            tapped.entries.push((shard, entry.clone()));
            if shard.0 > 0 && entry_time(&entry.data).is_ok_and(|time| time.ahead_ms() != 0) {
                tapped.stepped.insert(shard);
            }
        }
    }

    /// Returns whether the wall clock of a shard was ever set, according to its log.
    #[must_use]
    pub fn has_stepped(&self, shard: ShardId) -> bool {
        self.tapped().stepped.contains(&shard)
    }

    /// Returns the entries that were collected since the last call.
    ///
    /// # Errors
    /// A violation of C5 if an entry was left out.
    pub fn take(&self) -> Result<Vec<(ShardId, LogEntry)>, Violation> {
        let tapped = &mut *self.tapped();
        tapped.gap.take().map_or_else(|| Ok(std::mem::take(&mut tapped.entries)), Err)
    }
}
