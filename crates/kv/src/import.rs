//! Stores that do not begin empty: one that takes over from an etcd, and one that goes on after a rescue or a restore.
//!
//! Both have pairs but no history. So all revisions before the present one count as compacted, and watchers have to
//! read again.

use z4_machine::{LogPosition, MemoryStore, RowStore};
use z4_types::{ReplicaFault, ShardTime};

use crate::machine::{State, read_lease};
use crate::rows::{self, META, VALUE_INLINE_MAX, Value, Version};
use crate::unchanged_ranges::CompactedSummary;
use crate::write::Write;
use crate::{KeyValuePair, LeaseId, Revision};

/// Returns the rows of a store at `revision` with these pairs, each key once. The leases are given with their seconds,
/// which begin at `now`.
///
/// # Errors
/// If a pair is newer than `revision`.
pub fn first_rows(
    revision: Revision,
    leases: &[(LeaseId, i64)],
    pairs: impl Iterator<Item = KeyValuePair>,
    now: ShardTime,
) -> Result<MemoryStore, ReplicaFault> {
    let (mut rows, mut row) = (MemoryStore::new(), Vec::new());
    let mut state = State::read(&rows)?;
    for (id, seconds) in leases {
        drop(
            Write::new(&mut rows, &mut state, LogPosition { time: now, ..LogPosition::default() })
                .grant(*id, *seconds)?,
        );
    }
    for KeyValuePair { key, value, created, modified, version, lease } in pairs {
        if key.is_empty() || version == 0 || !(created..=revision).contains(&modified) {
            return Err(ReplicaFault::corrupt(format!("the key {key:?} has impossible revisions")));
        }
        // A lease that is missing has ended while the snapshot was written.
        if lease != LeaseId(0) {
            let Some(_) = read_lease(&rows, lease)? else { continue };
            rows.put(&rows::attached(lease, &key), &[]);
        }
        let is_apart = value.len() > VALUE_INLINE_MAX;
        if is_apart {
            rows.put(&rows::value(modified, &key), &value);
        }
        row.clear();
        Version {
            modified,
            created,
            version,
            part: 0,
            lease,
            value: if is_apart { Value::Apart } else { Value::Here(&value) },
        }
        .write(&mut row);
        rows.put(&rows::present(&key), &row);
        state.counts.add(&mut rows, state.meta.markers, &key, &mut state.work)?;
    }
    state.skip_to(&mut rows, revision)?;
    Ok(rows)
}

impl State {
    /// Makes `revision` the present one, unless that is later, and compacts all before it.
    pub(crate) fn skip_to(
        &mut self,
        rows: &mut dyn RowStore,
        revision: Revision,
    ) -> Result<(), ReplicaFault> {
        if revision > self.meta.revision {
            (self.meta.revision, self.meta.compacted) = (revision, revision);
            rows.put(META, &self.meta.to_row());
            let mut forgotten = CompactedSummary::read(rows)?;
            forgotten.requested = revision;
            forgotten.write(rows);
        }
        Ok(())
    }
}
