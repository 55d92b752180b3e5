//! Reads and writes backup files, in a directory or in S3, and etcd snapshots (ADR-0038; `docs/FORMATS.md`,
//! "Recovery").
//!
//! A [`BackupLocation`] has a folder for each [`Backup`]. The folder contains *parts*, each with a few megabytes of
//! rows, and a [`Manifest`] with their checksums. The manifest is written last, so a backup is complete if it has a
//! manifest. No file is ever changed.
//!
//! # Not here
//! - Talking to a cluster: `z4t` and the server supply the rows for a backup, and load them for a restore.
//! - Incremental backups and point-in-time recovery.

mod backup;
mod bbolt;
mod contents;
mod encryption;
mod etcd;
mod lives;
mod location;
mod manifest;
mod rows;
#[cfg(test)]
mod tests;

use z4_types::{ErrorKind, Failure, reason};

pub use backup::Backup;
pub use contents::{BackupContents, MergedRows};
pub use encryption::EncryptionKey;
pub use etcd::EtcdSnapshot;
pub use lives::ListedBackup;
pub use location::BackupLocation;
pub use manifest::{Manifest, PartFile, ShardManifest};
pub use rows::{SavedQueue, pieces};

/// How many bytes of rows a backup reads in a second, unless it is told otherwise. More would slow down the clients.
pub const RATE_DEFAULT: u64 = 32 << 20;

/// If a backup is dated further ahead than this, a clock is wrong or has been.
pub const CLOCK_SKEW_MAX: z4_types::DurationMs = z4_types::DurationMs(60_000);

fn invalid(text: impl Into<String>) -> Failure {
    Failure::new(ErrorKind::Invalid, reason::RECOVERY_REFUSED, text)
}

fn damaged(what: impl std::fmt::Display) -> Failure {
    Failure::new(ErrorKind::Corrupt, reason::CORRUPT, format!("{what}; use another backup"))
}
