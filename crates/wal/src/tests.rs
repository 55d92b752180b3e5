//! Tests of the log, on a simulated disk that loses whatever was not synced.

mod corruption;
mod golden;
mod limits;
mod model;
mod readback;
mod salvage;
mod vacuum;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use z4_env::disk::{DiskFaults, DiskOp};
use z4_env::{MemoryDisk, Rng, SeededRng};
use z4_types::{EntryKind, HardState, Index, LogEntry, ShardId, Term};

use crate::{Config, Error, RecoveredLog, ShardRecord, Wal, WriteBatch};

const DIR: &str = "/data/wal";

fn config(segment_bytes: u64) -> Config {
    Config { segment_bytes, spares: 2, ..Config::new(DIR) }
}

fn open(disk: &MemoryDisk, segment_bytes: u64) -> Result<(Wal, RecoveredLog), Error> {
    open_above(disk, segment_bytes, &BTreeMap::new())
}

fn open_above(
    disk: &MemoryDisk,
    segment_bytes: u64,
    floor: &BTreeMap<ShardId, Index>,
) -> Result<(Wal, RecoveredLog), Error> {
    Wal::open(Arc::new(disk.clone()), config(segment_bytes), floor)
}

/// Returns the disk as a machine would find it after losing power now.
fn crashed(disk: &MemoryDisk, rng: &mut SeededRng) -> MemoryDisk {
    let after = disk.copy(rng.next_u64());
    after.set_faults(DiskFaults { names_in_any_order: true, ..DiskFaults::default() });
    after.crash();
    after.restart();
    after
}

fn entry(index: u64, term: u64, data: &[u8]) -> LogEntry {
    LogEntry {
        index: Index(index),
        term: Term(term),
        kind: EntryKind::Normal,
        data: Bytes::copy_from_slice(data),
    }
}

fn state(term: u64, vote: u64, commit: u64) -> HardState {
    HardState { term: Term(term), vote, commit: Index(commit) }
}

/// Returns a batch of one record with the entries from index `from` to `to`, without `to`, each with `size` bytes,
/// in term 1.
fn entries(shard: u32, from: u64, to: u64, size: usize) -> WriteBatch {
    let entries = (from..to).map(|i| entry(i, 1, &vec![i as u8; size])).collect();
    WriteBatch {
        records: vec![ShardRecord { shard: ShardId(shard), hard_state: None, truncate: None, entries }],
    }
}

fn commit(wal: &mut Wal, batch: &WriteBatch) {
    wal.append(batch).expect("the disk is healthy");
    wal.sync().expect("the disk is healthy");
}

/// Returns the indexes of the entries that were recovered for a shard.
fn indexes(recovered: &RecoveredLog, shard: u32) -> Vec<u64> {
    recovered
        .shards
        .get(&ShardId(shard))
        .map_or(Vec::new(), |g| g.entries.iter().map(|e| e.index.0).collect())
}
