//! The jobs of repairs that need the disk. They share the thread of snapshots. `replica/repair.rs` starts them.

use std::sync::Arc;

use z4_store::{Error, KeyRange, ReadView, RepairPatch, StagedSnapshot, Store};
use z4_types::{ErrorKind, ShardId};

use crate::frame_part::HealingMessage;

/// A message has rows until they have this many bytes.
const ROWS_BYTES: usize = 256 << 10;

/// A disk job of a repair.
pub enum RepairJob {
    /// Find the keys that cannot be read. If there are none, as with damage in a filter, repair a section at once.
    Survey,
    /// Read what is left of the damaged section whose turn it is.
    Salvage(usize),
    /// Replace a damaged section.
    Write(RepairPatch),
    /// Replace all rows by those of a salvage.
    Replace(StagedSnapshot),
    /// Read rows for this other replica.
    Read(u64, Arc<ReadView>, KeyRange),
}

pub(crate) enum RepairDone {
    Surveyed(Vec<KeyRange>),
    Salvaged(Option<RepairPatch>),
    Written,
    Replaced,
    NotReplaced,
    Read(u64, HealingMessage),
}

impl RepairJob {
    pub(crate) fn run(self, shard: ShardId, store: &Store) -> Result<RepairDone, Error> {
        Ok(match self {
            Self::Survey => {
                let gaps = store.gaps(shard);
                match gaps.is_empty().then(|| store.salvage(shard, 0)).flatten() {
                    Some(patch) if patch.gap().is_none() => Self::Write(patch).run(shard, store)?,
                    _ => RepairDone::Surveyed(gaps),
                }
            }
            Self::Salvage(turn) => RepairDone::Salvaged(store.salvage(shard, turn)),
            Self::Write(patch) => match store.patch(patch) {
                // On a full disk the damage stays, so the repair goes on.
                Err(error) if error.kind() != ErrorKind::Overloaded => return Err(error),
                _ => RepairDone::Written,
            },
            Self::Replace(staged) => match store.install(&staged) {
                Ok(_) => RepairDone::Replaced,
                Err(error) if error.kind() == ErrorKind::Overloaded => {
                    staged.discard();
                    RepairDone::NotReplaced
                }
                Err(error) => return Err(error),
            },
            Self::Read(to, view, keys) => {
                let (rows, until) = view.intact(&keys, ROWS_BYTES);
                RepairDone::Read(
                    to,
                    HealingMessage::Rows { digest: view.meta().digest, keys: keys.start..until, rows },
                )
            }
        })
    }
}
