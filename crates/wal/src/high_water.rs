//! The high-water mark: a file beside the base that says how far the log went at the last checkpoint.
//!
//! The log and the base can be on different volumes. If only the log is restored from an older copy, it is consistent
//! in itself, but has forgotten votes and acknowledged entries. Only a record outside its directory can show that.
//!
//! Like `SYNCED`, this file is never synced. It may be old or missing, but it never claims too much.

use std::io;

use z4_env::{Disk, OpenMode};

use crate::Config;
use crate::sync_mark::{read_words, write_words};

/// A position that the log has reached.
#[derive(Debug, Clone, Copy)]
pub(crate) struct HighWaterMark {
    /// The newest segment. A log that replaces a damaged one has later segments, and counts its batches anew.
    pub(crate) sequence: u64,
    /// A batch that was synced.
    pub(crate) batch: u64,
}

impl HighWaterMark {
    /// Returns whether a log that ends at this position has lost batches.
    pub(crate) fn is_outdated(self, disk: &dyn Disk, config: &Config) -> bool {
        match config.high_water_file.as_ref().and_then(|path| read_words(disk, path)).as_deref() {
            Some(&[sequence, batch]) => self.sequence <= sequence && self.batch < batch,
            _ => false,
        }
    }

    /// Writes the mark. Errors are ignored, because an older mark is still correct.
    pub(crate) fn write(self, disk: &dyn Disk, config: &Config) {
        if let Some(Ok(file)) =
            config.high_water_file.as_ref().map(|path| disk.open(path, OpenMode::CreateOrOpen))
        {
            drop(write_words(&*file, &mut [0, self.sequence, self.batch].map(u64::to_le_bytes)));
        }
    }

    /// Durably removes the mark of an earlier log.
    pub(crate) fn remove(disk: &dyn Disk, config: &Config) -> io::Result<()> {
        let Some(path) = &config.high_water_file else { return Ok(()) };
        if disk.exists(path)? {
            disk.remove(path)?;
        }
        path.parent().map_or(Ok(()), |dir| disk.sync_dir(dir))
    }
}
