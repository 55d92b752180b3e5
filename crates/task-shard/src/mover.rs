//! Decides what to do next when buckets move to another shard. The steps are explained in `transfer.rs` of `z4-tasks`.
//!
//! A mover runs on the host that leads the source. It does no I/O: it names one [`MoveAction`] at a time and is told
//! the result. So real hosts (`leader_jobs/moves.rs` in `z4-service`) and the simulator run the same code.
//! ```text
//! Start ─> Prepare ─> read ⇄ Rows ─> Freeze ─> read ⇄ Rows ─> Release ─> Switch ─> Adopt ─> Delete ─> Finish
//!                             ▲                        │ the target does not answer
//!                             └───────── Thaw <────────┘
//! ```
//! A mover stores nothing. It can be dropped at any point, and the next one learns from the answer to `Start` whether
//! it has to copy again or only to finish.
//!
//! The registry is switched before the target adopts the buckets. So hosts learn the new route while `Adopt` is being
//! committed, and consumers can find the target from the moment when their time to reconnect begins.
//!
//! # Caveats
//! - One chunk is on its way at a time. If a bucket changes by more than a mebibyte per commit, the callers of its
//!   shard are slowed down to that (`shard/moves.rs`).
//!
//! Sources: ADR-0022.

use std::time::Duration;

use z4_host::{HostMachine, HostWrite, ReplySender};
use z4_multiraft::Driver;
use z4_registry::{BucketCommand, BucketMove};
use z4_tasks::command::Command;
use z4_tasks::outcome::CommandOutcome;
use z4_tasks::{FrozenShardState, MoveAttempt, MoveChunk, MoveCommand, MoveOperation, MovePhase, MoveState};
use z4_types::{BucketSet, ShardId};

use crate::rows::ShardRowsRef;
use crate::shard::{TaskProposal, TaskShard, WriteRequest};

/// How many buckets without rows move together. Each may need a look at every kind of row.
const EMPTY_BUCKETS_MAX: usize = 128;
/// How long to wait before an action that has failed is repeated. This is short compared with an election.
const RETRY: Duration = Duration::from_millis(50);
/// If the quickest step takes n times this long, each step gets n times the rows, up to [`SCALE_MAX`]. Where commits
/// are slow, small steps would take hours, and callers do not notice larger ones.
const STEP_TIME: Duration = Duration::from_millis(6);
const SCALE_MAX: u32 = 4;
/// How long to wait for an answer. Every action can be repeated.
const TIMEOUT: Duration = Duration::from_secs(2);
/// How long clients may have to wait for the target before the buckets are thawed. Each further round adds as much
/// again, so that slow disks cannot prevent the move.
const FROZEN_TIMEOUT: Duration = Duration::from_millis(400);

/// What a [`BucketMover`] wants to be done.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MoveAction {
    /// Propose this step to the source, on this host. See [`BucketMover::proposal`].
    Source(MoveCommand),
    /// Propose this step to the target, on the host that leads it.
    Target(MoveCommand),
    /// Run this on the driver's thread.
    Read(BucketChunkRequest),
    /// Change the registry.
    Registry(BucketCommand),
}

/// What has become of a [`MoveAction`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MoveResult {
    /// The state of the shard after the step.
    State(Box<MoveState>),
    /// The rows that were read.
    Chunk(MoveChunk),
    /// The registry has applied the command.
    Registered,
    /// There was an error, or no answer in time. The action may still take effect.
    Failed,
}

/// A request for the next rows of the source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BucketChunkRequest {
    shard: ShardId,
    attempt: MoveAttempt,
    number: u64,
    limit: u32,
}

impl BucketChunkRequest {
    /// Reads the rows from this host's replica.
    pub fn run(self, driver: &mut Driver<HostMachine>) -> MoveResult {
        let chunk = driver.applied(self.shard).and_then(|shown| {
            let shard = shown.machine.native::<TaskShard>()?;
            let read = shard.machine_mut().next_chunk(
                &ShardRowsRef(shown.store),
                self.attempt,
                self.number,
                self.limit,
            );
            read.inspect_err(|fault| tracing::warn!(%fault, "the rows of a moving bucket cannot be read"))
                .ok()?
        });
        chunk.map_or(MoveResult::Failed, MoveResult::Chunk)
    }
}

/// The next action of a mover, with what it has to remember meanwhile.
#[derive(Debug)]
enum Stage {
    Start,
    Prepare,
    Read,
    Rows(MoveChunk),
    Freeze,
    /// The chunk has to be sent again afterwards.
    Thaw(MoveChunk),
    Release,
    Switch(FrozenShardState),
    Adopt(FrozenShardState),
    Delete,
    Finish,
    Over,
}

/// Carries out one move. See the documentation of the module.
#[derive(Debug)]
pub struct BucketMover {
    order: BucketMove,
    /// How many rows one step copies or deletes, if steps are quick.
    limit: u32,
    /// The shortest time that a step has taken. Other steps would mislead: they are slow because they are large or
    /// because hosts are busy, and neither is a reason to make them larger.
    quickest: Duration,
    /// The factor for `limit`. It grows by one per step at most, so that a slow beginning changes little.
    scale: u32,
    attempt: MoveAttempt,
    /// How many chunks the target has confirmed.
    chunks: u64,
    /// How often the buckets were thawed in this attempt.
    round: u32,
    is_frozen: bool,
    stage: Stage,
}

impl BucketMover {
    /// Returns the command that begins a part of the move `next`: many buckets without rows, or else a single one.
    /// Returns `None` if this host has no data of the source.
    pub fn choose(next: BucketMove, driver: &mut Driver<HostMachine>) -> Option<BucketCommand> {
        let shard = driver.applied(next.from)?.machine.native::<TaskShard>()?;
        let empty = next.buckets.without(&shard.machine().used_buckets());
        let (among, most) =
            if empty == BucketSet::NONE { (next.buckets, 1) } else { (empty, EMPTY_BUCKETS_MAX) };
        Some(BucketCommand::Begin(Box::new(BucketMove {
            buckets: among.iter().take(most).collect(),
            ..next
        })))
    }

    /// Returns the write that proposes a step. It takes no memory from the budget for requests, because a cluster has
    /// one small step on its way, and clients may be waiting for it.
    #[must_use]
    pub fn proposal(step: MoveCommand, reply: ReplySender<Box<MoveState>>) -> HostWrite {
        let state = |outcome| match outcome {
            CommandOutcome::MoveState(state) => state,
            _ => unreachable!("an outcome is of its command's kind"),
        };
        let reply: ReplySender<CommandOutcome> = Box::new(move |outcome| reply(outcome.map(state)));

        let write = if matches!(step.step, MoveOperation::Freeze(_)) {
            WriteRequest::Freeze
        } else {
            WriteRequest::Propose
        };
        write(TaskProposal::new(&Command::Move(Box::new(step)), reply, None)).into()
    }

    /// Creates a mover for a move that the registry has begun. A quick step copies or deletes `limit` rows.
    #[must_use]
    pub fn new(order: BucketMove, limit: u32) -> Self {
        let attempt = MoveAttempt { number: order.number, count: 0 };
        Self {
            order,
            limit,
            quickest: Duration::MAX,
            scale: 1,
            attempt,
            chunks: 0,
            round: 0,
            is_frozen: false,
            stage: Stage::Start,
        }
    }

    /// Returns what has to be done now, or `None` if the move is over.
    #[must_use]
    pub fn action(&self) -> Option<MoveAction> {
        let &Self { order: BucketMove { number, from, buckets, .. }, attempt, chunks, round, .. } = self;
        let limit = self.limit.saturating_mul(self.scale);
        let source = |step| MoveAction::Source(MoveCommand { attempt, step });
        let target = |step| MoveAction::Target(MoveCommand { attempt, step });
        Some(match &self.stage {
            Stage::Start => source(MoveOperation::Start(buckets)),
            Stage::Prepare => target(MoveOperation::Prepare(buckets, limit)),
            Stage::Read => {
                MoveAction::Read(BucketChunkRequest { shard: from, attempt, number: chunks, limit })
            }
            Stage::Rows(chunk) => target(MoveOperation::Rows(chunks, chunk.rows.clone())),
            Stage::Freeze => source(MoveOperation::Freeze(round)),
            Stage::Thaw(_) => source(MoveOperation::Thaw(round)),
            Stage::Release => source(MoveOperation::Release(round)),
            Stage::Switch(_) => MoveAction::Registry(BucketCommand::Switch(number)),
            Stage::Adopt(frozen) => target(MoveOperation::Adopt(frozen.clone())),
            Stage::Delete => source(MoveOperation::Delete(limit)),
            Stage::Finish => MoveAction::Registry(BucketCommand::Finish(number)),
            Stage::Over => return None,
        })
    }

    /// Returns after how long the action counts as failed.
    #[must_use]
    pub fn timeout(&self) -> Duration {
        match self.stage {
            Stage::Rows(_) if self.is_frozen => FROZEN_TIMEOUT * (self.round + 1).min(5),
            _ => TIMEOUT,
        }
    }

    /// Takes the result of the action, which `took` this long. Returns how long to wait before the next one.
    pub fn done(&mut self, result: MoveResult, took: Duration) -> Duration {
        if matches!(result, MoveResult::State(_)) {
            self.quickest = self.quickest.min(took);
            self.scale =
                (self.quickest.div_duration_f32(STEP_TIME) as u32).clamp(1, SCALE_MAX.min(self.scale + 1));
        }
        // Copying needs no rest, because other calls have their turn while a step is being committed.
        let rest = match (&self.stage, &result) {
            (Stage::Rows(_), _) if self.is_frozen => Duration::ZERO,
            (_, MoveResult::Failed) => RETRY,
            (Stage::Start, _) => took.min(RETRY),
            _ => Duration::ZERO,
        };
        self.stage = match (std::mem::replace(&mut self.stage, Stage::Over), result) {
            (_, MoveResult::State(state)) if state.attempt.number > self.order.number => Stage::Over,
            (Stage::Start, MoveResult::State(state)) => self.started(*state),
            (stage, MoveResult::State(state)) if state.attempt == self.attempt => {
                self.after(stage, state.phase)
            }
            (Stage::Read, MoveResult::Chunk(chunk)) => Stage::Rows(chunk),
            (Stage::Switch(frozen), MoveResult::Registered) => Stage::Adopt(frozen),
            (Stage::Finish, MoveResult::Registered) => Stage::Over,
            (Stage::Rows(chunk), MoveResult::Failed) if self.is_frozen => Stage::Thaw(chunk),
            (Stage::Read, MoveResult::Failed) => Stage::Start,
            // Many rows may change until the target answers, and they must not be left for the pause.
            (Stage::Rows(chunk), MoveResult::Failed) => {
                Stage::Rows(MoveChunk { is_complete: false, ..chunk })
            }
            (stage, MoveResult::Failed) => stage,
            // A late `Start` has begun another attempt.
            _ => Stage::Start,
        };
        rest
    }

    fn started(&mut self, state: MoveState) -> Stage {
        if state.attempt.number != self.order.number {
            return Stage::Start;
        }
        *self = Self { attempt: state.attempt, ..Self::new(self.order, self.limit) };
        self.after(Stage::Start, state.phase)
    }

    /// Returns what follows `stage`, whose step has left its shard in `phase`.
    fn after(&mut self, stage: Stage, phase: MovePhase) -> Stage {
        match (stage, phase) {
            (Stage::Start, MovePhase::Sending(_)) | (Stage::Prepare, MovePhase::Clearing(_)) => {
                Stage::Prepare
            }
            (Stage::Prepare, MovePhase::Receiving(0, _)) => Stage::Read,
            (Stage::Rows(chunk), MovePhase::Receiving(chunks, _)) if chunks == self.chunks + 1 => {
                self.chunks = chunks;
                match (chunk.is_complete, self.is_frozen) {
                    (false, _) => Stage::Read,
                    (true, false) => Stage::Freeze,
                    (true, true) => Stage::Release,
                }
            }
            (Stage::Freeze, MovePhase::Frozen(round, _)) if round == self.round => {
                self.is_frozen = true;
                Stage::Read
            }
            (Stage::Thaw(chunk), MovePhase::Sending(round)) => {
                (self.is_frozen, self.round) = (false, round);
                Stage::Rows(MoveChunk { is_complete: false, ..chunk })
            }
            (Stage::Start | Stage::Release, MovePhase::Released(frozen)) => Stage::Switch(frozen),
            (Stage::Adopt(_), MovePhase::Done) | (Stage::Start | Stage::Delete, MovePhase::Deleting(_)) => {
                Stage::Delete
            }
            (Stage::Start | Stage::Delete, MovePhase::Done) => Stage::Finish,
            _ => Stage::Start,
        }
    }
}
