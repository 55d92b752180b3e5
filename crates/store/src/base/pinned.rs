//! Single rows that are kept in memory, because somebody knows that they will be read soon.
//!
//! A cache of blocks needs 4 KiB for each of many scattered rows, and may drop them before they are used. A pinned row
//! takes little more than its own size, and stays. It belongs to its run, which never changes, so it cannot be
//! outdated. If the run is merged, the row is read from the disk again.

use std::sync::{Arc, Weak};

use super::filter;
use super::read_ahead::DEPTH;
use super::run::Run;
use super::section::StoredShard;
use crate::Error;

/// The memory that a pinned row needs besides its block.
const ROW_OVERHEAD_BYTES: usize = 96;

/// Keeps rows in memory until it is dropped. See [`ReadView::pin`](crate::ReadView::pin).
#[derive(Default)]
pub struct PinnedRows {
    /// The run of each row, and the hash of its key.
    rows: Vec<(Weak<Run>, u64)>,
    bytes: usize,
}

impl PinnedRows {
    pub(crate) fn load(
        stored: &StoredShard,
        keys: &[impl AsRef<[u8]>],
        bytes_max: usize,
    ) -> Result<Self, Error> {
        let (mut this, mut asked) = (Self::default(), Vec::new());
        for keys in keys.chunks(DEPTH) {
            for key in keys.iter().map(AsRef::as_ref) {
                let hash = filter::hash(key);
                for (age, run) in stored.runs_for(key).iter().enumerate().filter(|(_, run)| run.covers(key)) {
                    if (age == 0 || run.may_have(hash)?)
                        && let Some(place) = run.leaf_for(key)?
                    {
                        run.read_ahead(place);
                        asked.push((run, place, key, hash));
                    }
                }
            }
            for (run, place, key, hash) in asked.drain(..) {
                if this.bytes < bytes_max
                    && let Some(row) = run.block(place, false)?.only(key)
                {
                    this.bytes += row.bytes() + ROW_OVERHEAD_BYTES;
                    this.rows.push((Arc::downgrade(run), hash));
                    run.pinned().insert(hash, Arc::new(row));
                }
            }
        }
        Ok(this)
    }

    /// Returns how much memory the rows take, bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Drop for PinnedRows {
    fn drop(&mut self) {
        for (run, hash) in &self.rows {
            if let Some(run) = run.upgrade() {
                run.pinned().remove(hash);
            }
        }
    }
}
