//! The errors of the log, and what to do about them.

use std::io;
use std::path::PathBuf;

use z4_types::{ErrorKind, Index, ShardId};

/// An error of the write-ahead log.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// Data that was synced to disk is damaged or missing. Nothing was changed.
    #[error("the log is damaged: {}, offset {offset}: {why}", file.display())]
    Corrupt {
        /// The damaged or missing file.
        file: PathBuf,
        /// Where the damage begins, in bytes from the start of the file.
        offset: u64,
        /// What is wrong with the data.
        why: String,
    },
    /// Another version of z4 wrote this log.
    #[error(
        "{} has log format {found}, but this program reads format {supported}: start the version of z4 that wrote it",
        file.display()
    )]
    Version {
        /// The file with the other format.
        file: PathBuf,
        /// The format version of the file.
        found: u32,
        /// The newest format version that this program can read.
        supported: u32,
    },
    /// The disk is full. Nothing was written, and the log can still be used.
    #[error("no space left for {needed} bytes of log in {}: free disk space, or wait for the next checkpoint", dir.display())]
    Full {
        /// The directory of the log.
        dir: PathBuf,
        /// The size of the refused batch in bytes.
        needed: u64,
    },
    /// The batch is too large: the files of the log are smaller than 4 GiB, and a batch must fit into one. Nothing
    /// was written.
    #[error("a batch of {bytes} bytes is more than one log segment can address: write it in smaller batches")]
    TooLarge {
        /// The size of the refused batch in bytes.
        bytes: u64,
    },
    /// The configured size of the log's files is impossible.
    #[error("a log segment cannot have {segment_bytes} bytes: choose a size from {least} to {most}")]
    SegmentBytes {
        /// The configured size of the log's files in bytes.
        segment_bytes: u64,
        /// The smallest possible size of a log file in bytes.
        least: u64,
        /// The largest possible size of a log file in bytes.
        most: u64,
    },
    /// The entry is no longer in the log, because it was recycled or overwritten. A follower that needs it must get
    /// a snapshot.
    #[error("entry {index} of shard {shard} is no longer in the log: send a snapshot instead")]
    Gone {
        /// The shard whose entry is missing.
        shard: ShardId,
        /// Index of the missing entry.
        index: Index,
    },
    /// The operating system reported an error. If this happened during a write or a sync, the log accepts no more
    /// writes: see [`Error::Poisoned`].
    #[error("cannot {what} {}: {source}", file.display())]
    Io {
        /// What the program tried to do, as a verb such as "read".
        what: &'static str,
        /// The file or directory that caused the error.
        file: PathBuf,
        /// The error that the system reported.
        source: io::Error,
    },
    /// An earlier write or sync has failed, so it is unknown what the disk contains. The log accepts no more writes
    /// until the process restarts.
    #[error(
        "the log accepts no more writes because an earlier write or sync failed: restart the process to recover"
    )]
    Poisoned,
}

impl Error {
    /// Returns what the caller should do about the error.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        match self {
            Error::Corrupt { .. } => ErrorKind::Corrupt,
            Error::Version { .. } => ErrorKind::Unsupported,
            Error::Full { .. } => ErrorKind::Overloaded,
            Error::TooLarge { .. } | Error::SegmentBytes { .. } => ErrorKind::Invalid,
            Error::Gone { .. } => ErrorKind::NotFound,
            Error::Io { .. } | Error::Poisoned => ErrorKind::Internal,
        }
    }
}

/// Returns whether `error` says that the disk, or a quota on it, is full.
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}
