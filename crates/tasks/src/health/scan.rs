//! Reads a range of rows in small steps, one in each survey, because the survey runs on the driver's thread.

use z4_machine::ReadExt as _;

use crate::{ReplicaFault, RowReader};

/// How many rows one step may read for one queue. It ends after the visit that exceeds this.
const ROWS_PER_STEP: usize = 256;

/// Passes over a range of rows, each of which collects a `T`.
#[derive(Debug, Default)]
pub(super) struct IncrementalScan<T> {
    /// The key at which the present pass continues, and what it has collected.
    running: Option<(Vec<u8>, T)>,
    /// What the last complete pass has collected.
    pub(super) result: Option<T>,
}

impl<T: Default> IncrementalScan<T> {
    pub(super) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Begins or continues a pass. `visit` gets a key, and returns how many further rows it has read.
    pub(super) fn step(
        &mut self,
        store: &dyn RowReader,
        [start, end]: [Vec<u8>; 2],
        mut visit: impl FnMut(&mut T, &[u8]) -> Result<usize, ReplicaFault>,
    ) -> Result<(), ReplicaFault> {
        let (from, mut collected) = self.running.take().unwrap_or((start, T::default()));
        let mut keys = Vec::new();
        store.try_scan(&from, &end, |key, _| {
            keys.push(key.to_vec());
            Ok(keys.len() <= ROWS_PER_STEP)
        })?;

        let mut rows = 0;
        for key in keys {
            if rows >= ROWS_PER_STEP {
                self.running = Some((key, collected));
                return Ok(());
            }
            rows += 1 + visit(&mut collected, &key)?;
        }
        self.result = Some(collected);
        Ok(())
    }
}
