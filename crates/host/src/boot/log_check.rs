//! Checks that the log and the base fit together.
//!
//! A log that has lost its oldest segment looks like one whose oldest segment was recycled. So does an intact log
//! beside an older copy of the base. Only a comparison of the two shows that something is missing between them.

use std::collections::BTreeMap;

use z4_consensus::Membership;
use z4_store::ShardMeta;
use z4_types::{Index, ShardId};
use z4_wal::RecoveredLog;

use crate::records::{ReplicaOrigin, ReplicaRecord, ReplicaRecords};

/// Returns the reason if any replica has lost votes or entries.
pub(super) fn check(
    records: &ReplicaRecords,
    metas: &BTreeMap<ShardId, ShardMeta>,
    recovered: &RecoveredLog,
) -> Result<(), String> {
    for (shard, record) in records.iter().filter(|(_, record)| record.replica > 0) {
        let Some(meta) = metas.get(shard) else { continue };
        let Some(log) = recovered.shards.get(shard) else {
            if has_written(record, meta) {
                return Err(format!("it has no record of shard {shard}, so a file is missing"));
            }
            continue;
        };

        // A commit index is never written before its entries.
        let last = log.entries.last().map_or(meta.applied, |entry| entry.index);
        if log.hard_state.commit > last {
            return Err(format!(
                "shard {shard} has committed entry {}, but the entries after {last} are missing; a log file was \
                 lost, or the stored state was restored from an older copy",
                log.hard_state.commit
            ));
        }
    }
    Ok(())
}

/// Returns whether the replica has certainly written to the log, which keeps its newest hard state forever.
fn has_written(record: &ReplicaRecord, meta: &ShardMeta) -> bool {
    // A replica that began empty writes only after its first snapshot. It is still a learner at that time.
    let is_voter = Membership::decode(&meta.conf).is_some_and(|members| members.is_voter(record.replica));
    meta.applied > Index(1) && (record.origin == ReplicaOrigin::Formed || is_voter)
}
