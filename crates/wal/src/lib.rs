//! The write-ahead log: one per host, shared by all its shards, with one sync per batch.
//!
//! # The idea
//! A Raft replica may vote or acknowledge an entry only once that is safely on its disk. The obvious design gives each
//! shard a log file of its own. With a thousand shards on a host, that means a thousand syncs, and a sync is the most
//! expensive thing a disk does. So all shards of a host share one log. The driver collects what every shard has to
//! persist into a [`WriteBatch`]. [`Wal::append`] writes it with one call, and [`Wal::sync`] makes it durable with one
//! fdatasync.
//!
//! The log is cut into files of 32 MiB, the *segments*. They are filled with zeros in advance and reused by renaming. A
//! sync then writes only data, not the length or the blocks of a growing file: this gave 2.5 times as many syncs per
//! second, at 256 entries each.
//!
//! ```text
//!   append ──► newest segment ── full ──► next: a spare, renamed    spares ◄── SegmentPreallocator (background thread)
//!   Reader ──► any segment                                             ▲
//!   recycle ─► oldest segments that no shard needs ────────────────────┘
//! ```
//!
//! A segment is reused once the base (see `z4-store`) durably contains everything in it. As one checkpoint of the base
//! covers all shards at once, this happens soon, and the log never has to rewrite live data. The only exceptions are
//! shards that write nothing for a long time, or whose state machine has stopped: see `recycle`.
//!
//! # Invariants
//! - Batch N+1 is written only after batch N was synced. So any record with a higher batch number proves that
//!   everything before it was durable. Recovery relies on this: see `recover`.
//! - After a crash, a batch is recovered completely or not at all.
//! - Live segments are numbered without gaps, and only the oldest one is ever reused.
//! - The newest hard state of a shard, and its entries above the released index, are always in a live segment.
//! - The commit index in a shard's newest hard state never decreases.
//! # Not here
//! - Threads and timers: the caller decides when to sync, and on which thread.
//! - What an entry means: here it is just bytes. Snapshots: after one, a shard's log restarts after the snapshot's
//!   index.
//! - The lock on the directory and the cluster id in it: `z4-host`.
//! # Caveats
//! - Nothing follows the *last* batch to prove that it was synced, so damage to it looks like a write that a crash
//!   interrupted. [`Wal::seal`] adds such a proof when the log falls idle, and at a clean stop. A separate marker file
//!   also provides that proof, except after a power failure (`mark`).
//! - We assume that overwriting part of a sector leaves its other bytes as they were ("powersafe overwrite").
//! - A checksum is not a signature: whoever can write to the directory can forge the log.
//!
//! Sources: ADR-0001, ADR-0003; `docs/FORMATS.md`, "WAL segment and record"; Rebello et al., "Can applications recover
//! from fsync failures?" (ATC 2020); etcd's wal package.

pub mod body;
mod error;
mod format;
mod high_water;
mod index;
mod reader;
mod recover;
mod recycle;
mod salvage;
mod spare_segments;
mod sync_mark;
mod vacuum;
mod wal;

#[cfg(test)]
mod tests;

pub use error::Error;
pub use reader::Reader;
pub use recover::{RecoveredLog, ShardLog};
pub use salvage::{LogFragment, SalvagedLog, SalvagedShardLog};
pub use spare_segments::SegmentPreallocator;
pub use wal::{Config, ShardRecord, Stats, Wal, WriteBatch};
