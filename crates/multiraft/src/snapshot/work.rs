//! The jobs of snapshots that need the disk. On a real host they have a thread. The simulator runs them when it
//! likes.

use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use z4_store::{Error, IncomingSnapshot, SnapshotReader, StagedSnapshot, Store};
use z4_types::{ErrorKind, Index, ShardId};

use crate::metrics::Metrics;

/// A disk job for a snapshot or a removed replica. It needs the database or a staging file.
pub enum SnapshotJob {
    /// Read up to `count` chunks for another replica.
    #[expect(missing_docs, reason = "the line above says them")]
    Read { shard: ShardId, to: u64, reader: SnapshotReader, seek: Option<u32>, count: u32 },
    /// Open the staging file of a stream.
    #[expect(missing_docs, reason = "the line above says them")]
    Stage { shard: ShardId, stream: u64 },
    /// Write chunks to the staging file.
    #[expect(missing_docs, reason = "the line above says them")]
    Append { staging: IncomingSnapshot, chunks: Vec<Bytes> },
    /// Replace the rows of a shard by those in a staging file.
    Install(StagedSnapshot),
    /// Delete a staging file that is not needed any more.
    Discard(StagedSnapshot),
    /// Delete the rows of a replica that was removed from this host. The log has forgotten it already.
    Delete(ShardId),
    /// Do a step of a repair.
    Repair(ShardId, super::RepairJob),
}

/// The result of a job, for [`crate::Driver::snapshot_done`].
pub struct SnapshotJobResult(pub(crate) Outcome);

pub(crate) enum Outcome {
    Read {
        shard: ShardId,
        to: u64,
        reader: SnapshotReader,
        chunks: Vec<Vec<u8>>,
        at_end: bool,
    },
    /// The view is gone, or the chunk does not exist. The snapshot must start again.
    NotRead {
        shard: ShardId,
        to: u64,
    },
    Staged {
        shard: ShardId,
        stream: u64,
        appended: StagingState,
    },
    /// The staging file could not be opened.
    NotStaged {
        shard: ShardId,
        stream: u64,
    },
    /// The staging file is closed by now. That frees its space, which takes too long for the driver's thread.
    Installed {
        shard: ShardId,
        applied: Index,
        rows: u64,
    },
    /// The snapshot was not installed, because the disk is full. Try again later.
    NotInstalled(StagedSnapshot),
    /// The snapshot was not installed, because its staging file is damaged. It must be received again.
    StagingDamaged {
        shard: ShardId,
        stream: u64,
    },
    Deleted(ShardId),
    /// The rows were not deleted, because the disk is full. Try again later.
    NotDeleted(ShardId),
    Repair(ShardId, super::RepairDone),
    Nothing,
    Failed(Error),
}

/// The state of a staging file after it was written.
pub(crate) enum StagingState {
    /// All rows are on disk.
    Complete(StagedSnapshot),
    /// The snapshot has more chunks. If `again` is set, a chunk was damaged or missing, and everything from there
    /// on must be sent again.
    More { staging: IncomingSnapshot, again: bool },
    /// The disk is full. The staging file is empty again.
    Full { staging: IncomingSnapshot },
}

impl SnapshotJobResult {
    /// Adds to the metrics what was read for other hosts, and the snapshots that were installed.
    pub(crate) fn count(&self, metrics: &Metrics) {
        match &self.0 {
            Outcome::Read { chunks, at_end, .. } => {
                let bytes = chunks.iter().map(Vec::len).sum::<usize>();
                metrics.snapshot_bytes_sent.fetch_add(bytes as u64, Relaxed);
                metrics.snapshots_sent.fetch_add(u64::from(*at_end), Relaxed);
            }
            Outcome::Installed { .. } => {
                metrics.snapshots_received.fetch_add(1, Relaxed);
            }
            _ => {}
        }
    }
}

impl SnapshotJob {
    /// Adds to the metrics what was received from other hosts.
    pub(crate) fn count(&self, metrics: &Metrics) {
        if let Self::Append { chunks, .. } = self {
            let bytes = chunks.iter().map(Bytes::len).sum::<usize>();
            metrics.snapshot_bytes_received.fetch_add(bytes as u64, Relaxed);
        }
    }

    /// Runs the job. This can take long.
    #[must_use]
    pub fn run(self, store: &Store) -> SnapshotJobResult {
        SnapshotJobResult(match self {
            Self::Read { shard, to, reader, seek, count } => read(store, shard, to, reader, seek, count),
            Self::Stage { shard, stream } => match store.stage(shard, stream) {
                Ok(staging) => finish(shard, stream, staging, true),
                Err(error) if error.kind() == ErrorKind::Overloaded => Outcome::NotStaged { shard, stream },
                Err(error) => Outcome::Failed(error),
            },
            Self::Append { staging, chunks } => append(staging, &chunks),
            Self::Install(staged) => match store.install(&staged) {
                Ok(meta) => {
                    Outcome::Installed { shard: staged.shard(), applied: meta.applied, rows: staged.rows() }
                }
                Err(error) if error.kind() == ErrorKind::Overloaded => Outcome::NotInstalled(staged),
                Err(error) if error.kind() == ErrorKind::Invalid => {
                    tracing::warn!(%error, "a received snapshot is damaged on disk; fetching it again");
                    Outcome::StagingDamaged { shard: staged.shard(), stream: staged.stream() }
                }
                Err(error) => Outcome::Failed(error),
            },
            Self::Repair(shard, work) => {
                work.run(shard, store).map_or_else(Outcome::Failed, |done| Outcome::Repair(shard, done))
            }
            Self::Discard(staged) => {
                staged.discard();
                Outcome::Nothing
            }
            Self::Delete(shard) => match store.delete_shard(shard) {
                Ok(()) => Outcome::Deleted(shard),
                Err(error) if error.kind() == ErrorKind::Overloaded => Outcome::NotDeleted(shard),
                Err(error) => Outcome::Failed(error),
            },
        })
    }
}

fn read(
    store: &Store,
    shard: ShardId,
    to: u64,
    mut reader: SnapshotReader,
    seek: Option<u32>,
    count: u32,
) -> Outcome {
    let mut chunks = Vec::new();
    let mut at_end = false;
    let mut all = || {
        if let Some(number) = seek {
            reader.seek(number)?;
        }
        for _ in 0..count {
            z4_env::share_cpu();
            match reader.next_chunk()? {
                Some(chunk) if store.compresses() => chunks.push(reader.compress(chunk)),
                Some(chunk) => chunks.push(chunk),
                None => {
                    at_end = true;
                    break;
                }
            }
        }
        Ok(())
    };
    match all() {
        Ok(()) => Outcome::Read { shard, to, reader, chunks, at_end },
        Err(error) => match Error::kind(&error) {
            ErrorKind::Corrupt | ErrorKind::Unavailable | ErrorKind::Invalid => {
                Outcome::NotRead { shard, to }
            }
            _ => Outcome::Failed(error),
        },
    }
}

fn append(mut staging: IncomingSnapshot, chunks: &[Bytes]) -> Outcome {
    let (shard, stream) = (staging.shard(), staging.stream());
    for chunk in chunks {
        match staging.append(chunk) {
            Ok(()) => {}
            Err(error) => match error.kind() {
                ErrorKind::Overloaded => {
                    return Outcome::Staged { shard, stream, appended: StagingState::Full { staging } };
                }
                ErrorKind::Invalid | ErrorKind::Unsupported => {
                    tracing::warn!(%error, "a chunk of a snapshot was rejected");
                    return finish(shard, stream, staging, true);
                }
                _ => return Outcome::Failed(error),
            },
        }
    }
    finish(shard, stream, staging, false)
}

fn finish(shard: ShardId, stream: u64, staging: IncomingSnapshot, again: bool) -> Outcome {
    if !staging.is_complete() {
        return Outcome::Staged { shard, stream, appended: StagingState::More { staging, again } };
    }
    match staging.finish() {
        Ok(staged) => Outcome::Staged { shard, stream, appended: StagingState::Complete(staged) },
        Err(error) => Outcome::Failed(error),
    }
}
