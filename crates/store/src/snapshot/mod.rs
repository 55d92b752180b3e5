//! Snapshots: how a leader sends all rows of a shard to a replica that is too far behind the log.
//!
//! The leader reads a view in key order and cuts it into chunks ([`SnapshotReader`]). The receiver checks each chunk
//! and appends it to a staging file ([`IncomingSnapshot`]). Once it has them all, one transaction replaces the shard's
//! rows and metadata in the base ([`Store::install`](crate::Store::install)). Until then the receiver's rows do not
//! change.
//!
//! ```text
//! view ── chunk 0 (meta) ── chunk 1 ── … ── chunk n (totals) ──> snapshots/<shard>-<stream>.part ──> base
//! ```
//!
//! A lost connection or a restart of the receiver does not start the transfer over: it continues with the next missing
//! chunk. This works because equal rows are always cut into equal chunks, and equal metadata gives the stream the same
//! number. Each chunk also carries a hash of all rows before it, so chunks of two different streams cannot be mixed.
//!
//! # Not here
//! - When chunks are sent, and how fast: the driver and the transport decide.
//! # Caveats
//! - The sender holds its view during the whole transfer, so the space of deleted rows does not return meanwhile.
//!
//! Sources: ADR-0010, "Snapshots"; `docs/FORMATS.md`, "Snapshot stream".

mod attachment;
mod chunk;
mod install;
mod load;
mod read;
mod stage;
mod stream;

pub use attachment::SnapshotAttachment;
pub use chunk::ChunkHeader;
pub use load::SnapshotLoader;
pub use read::SnapshotReader;
pub use stage::{IncomingSnapshot, StagedSnapshot};
