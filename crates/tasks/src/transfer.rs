//! Moving buckets to another shard: what the two shards write into their logs.
//!
//! # The problem
//! A bucket with a million tasks has to go from one shard, the *source*, to another, the *target*. If both served it
//! for a moment, a task could be leased twice. If the target began with an incomplete copy, tasks would be lost. The
//! shards have separate logs, so no single entry can change both.
//!
//! # The simplest solution, and why it is not enough
//! Stop serving the bucket, copy its rows, and serve it at the target. That is correct, but clients would wait for as
//! long as the copy takes.
//!
//! # Our solution
//! The source keeps serving while the rows are copied, and notes which of the copied rows change (`transfer/copy.rs`).
//! Those are sent again. When the copy has caught up, the source *freezes* the bucket, and only the changes of the last
//! few milliseconds are left to send.
//! ```text
//! source   Start ───────────── serves ───────────── Freeze ─────── Release ───────── Delete … Delete
//! target          Prepare ── Rows ── Rows … Rows ────────── Rows ────────── Adopt ───── serves ─────
//!                                                     └────── clients wait ───┘
//! ```
//! Each word is a log entry. `Release` is the point of no return. Before it, the source can simply serve the bucket
//! again. After it, the target has all rows, and whoever leads the source next finishes the move.
//!
//! Steps can arrive late or twice, for example from a former leader. So each names its move and its *attempt*, and a
//! shard ignores steps that do not fit its state. The answer to every step is just that state.
//!
//! # Invariants
//! - A closed bucket is not in memory, and nothing but the steps of a move changes its rows.
//! - A shard takes part in one move at a time. The registry begins the next one only after the last `Delete`.
//! # Not here
//! - Applying the steps: `apply/transfer.rs`. Sending them: `BucketMover` in `z4-task-shard`. Choosing the buckets:
//!   `z4-registry`.
//!
//! Sources: ADR-0022.

pub(crate) mod copy;
pub(crate) mod regroup;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use z4_types::{BucketSet, Millis, ShardTime};

/// One attempt to move some buckets. Later ones compare as greater.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MoveAttempt {
    /// The number that the registry has given to the move. The first one is 1.
    pub number: u64,
    /// How often the source has started to copy for this move.
    pub count: u64,
}

/// A step of a move, as a command for one of the two shards.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MoveCommand {
    /// The attempt that the step belongs to. `Start` ignores the count.
    pub attempt: MoveAttempt,
    /// What to do.
    pub step: MoveOperation,
}

/// What a step of a move does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MoveOperation {
    /// The source begins a new attempt to move these buckets, and serves them again if they are frozen. Does nothing
    /// if they have been released.
    Start(BucketSet),
    /// The target closes these buckets, and deletes up to this many rows that earlier attempts have left.
    Prepare(BucketSet, u32),
    /// The target stores the chunk with this number. Chunks are numbered from 0.
    Rows(u64, Vec<CopiedRow>),
    /// The source stops serving the buckets. The number is the *round*: how often they have been thawed.
    Freeze(u32),
    /// The source serves the buckets again, and this round ends.
    Thaw(u32),
    /// The source gives up the buckets that it has frozen in this round.
    Release(u32),
    /// The target starts serving the buckets.
    Adopt(FrozenShardState),
    /// The source deletes up to this many of the old rows.
    Delete(u32),
    /// After a rescue or a restore: ignore the steps of all earlier moves, and stay as you are.
    Halt,
    /// After `Halt`: serve exactly these buckets. Repeat this until none of them is closed.
    Settle(BucketSet),
}

/// The key of a row and its value. `None` means that the row was deleted.
pub type CopiedRow = (Bytes, Option<Bytes>);

/// What frozen buckets need to know about their shard, besides their own rows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FrozenShardState {
    pub(crate) at: ShardTime,
    pub(crate) policies: crate::settings::Policies,
}

/// How far a shard has come with its latest move.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum MovePhase {
    /// The shard has done its part, or has never taken part in a move.
    #[default]
    Done,
    /// The source still serves the buckets, in this round.
    Sending(u32),
    /// The source has stopped serving the buckets, in this round.
    Frozen(u32, FrozenShardState),
    /// The source will not serve the buckets again.
    Released(FrozenShardState),
    /// The source has deleted its rows before this key.
    Deleting(Vec<u8>),
    /// The target has deleted the rows of earlier attempts before this key.
    Clearing(Vec<u8>),
    /// The target has stored this many chunks, the last one at this elapsed time.
    Receiving(u64, Millis),
}

/// What a shard knows about moves. It is stored in one row.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveState {
    /// The buckets that this shard refuses to serve: those that are frozen, have left, or are still arriving.
    pub closed: BucketSet,
    /// The latest attempt that the shard has seen.
    pub attempt: MoveAttempt,
    /// The buckets of that attempt.
    pub buckets: BucketSet,
    /// How far that attempt has come here.
    pub phase: MovePhase,
}

/// In the count of an attempt, this bit says that the shard was halted. The other bits are its epoch at that time.
pub(crate) const HALTED: u64 = 1 << 63;

impl MoveState {
    /// Returns the buckets of which a halted shard has all rows, and a number that is higher if those are newer. `used`
    /// are the buckets with rows that it serves.
    #[must_use]
    pub fn claim(&self, used: &BucketSet) -> (u64, BucketSet) {
        let is_frozen = matches!(self.phase, MovePhase::Frozen(..) | MovePhase::Released(_));
        (self.attempt.count & !HALTED, if is_frozen { used.union(&self.buckets) } else { *used })
    }

    /// Returns the number of the last move that is over for this shard. If two states of different shards both serve a
    /// bucket, the one with the higher number is the newer one.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.attempt.number.saturating_sub(u64::from(self.phase != MovePhase::Done))
    }
}
