//! Snapshots: how the rows of a leader get to a follower that is too far behind for the log.
//!
//! ```text
//!  leader                                   follower
//!  the engine wants to send a snapshot
//!  take a view ── Offer(index, stream) ───► open a staging file
//!       ◄─────────────── Want(next) ────────
//!  read ── Chunk … Chunk ─────────────────► write ── Want(next) ──►
//!                                           after the last chunk: sync the file, and tell the engine.
//!                                           When the engine agrees: move the rows to the base, then write the log
//!       ◄──────── answer of the engine ─────
//! ```
//! The follower asks for chunks, and the leader only answers. The follower knows what it has, so no other rule is
//! needed for chunks that are lost or arrive in another order. Reading, staging and installing are jobs for a thread
//! of their own ([`SnapshotJob`]). The types here only decide what comes next. The number of a stream depends only
//! on its content, so a follower can continue a stream even if the leader had to start it again.
//!
//! A late chunk is not a lost chunk. On a slow link it waits behind others for seconds, and asking for it again would
//! only lengthen that queue. So while data from the leader's host keeps arriving, the follower just says that it is
//! still there (ADR-0077).
//!
//! If the staging file turns out to be damaged during the installation, the engine cannot go back. But the leader
//! keeps its view until the engine answers, so the follower asks for the same stream again.
//!
//! # Invariants
//! - While the rows of a shard are being replaced, its replica writes and applies nothing, and asks only for chunks.
//! - The engine learns of the snapshot only when all its rows are in the staging file on disk.
//!
//! # Not here
//! - Chunks and their checksums: `z4-store`.

mod receive;
mod repair;
mod send;
mod watch;
mod work;

pub(crate) use repair::RepairDone;
pub use repair::RepairJob;

pub(crate) use receive::{ReceiveAction, SnapshotReceiver};
pub(crate) use send::SnapshotSender;
pub(crate) use watch::SnapshotWatch;
pub(crate) use work::{Outcome, StagingState};
pub use work::{SnapshotJob, SnapshotJobResult};

/// How many chunks are sent before the follower has confirmed them. With 256 KiB each and a round trip of 2 ms, this
/// allows 1 GB/s.
const WINDOW_CHUNKS: u32 = 8;
/// How many snapshots a host sends at the same time, because each needs a frozen view of the rows. More replicas
/// have to wait.
pub(crate) const SENDING_MAX: usize = 4;
/// After this many ticks without a message, the receiver asks again, and the sender offers the snapshot again.
const AGAIN_TICKS: u32 = 10;
/// After this many ticks without a message, both sides give up.
const GIVE_UP_TICKS: u32 = 150;
/// How many ticks the sender waits for a receiver that has all chunks and is silent: ten minutes.
const INSTALL_TICKS_MAX: u32 = 6_000;
