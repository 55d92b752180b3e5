//! The steps of a move to another shard. `transfer.rs` explains them.
//!
//! Steps are applied after all other commands of their entry, when the buckets have written everything to their rows.

use std::sync::Arc;

use z4_types::limits::ENTRY_BYTES_TARGET;
use z4_types::{BucketId, BucketSet, DurationMs, PlantedBug};

use crate::machine::TaskMachine;
use crate::rows::key;
use crate::transfer::HALTED;
use crate::transfer::copy::{Copier, MoveChunk, is_row_of, walk};
use crate::transfer::{
    CopiedRow, FrozenShardState, MoveAttempt, MoveCommand, MoveOperation, MovePhase, MoveState,
};
use crate::{ReplicaFault, RowReader, RowStore};

/// One step deletes at most this many rows, even if it asks for more. This takes a few milliseconds.
const DELETED_MAX: u32 = 10_000;
/// How much longer the pause of a move can have been than the part of it that the target has seen.
const UNSEEN_MAX: DurationMs = DurationMs::from_secs(1);

impl TaskMachine {
    /// Returns what the shard knows about moves.
    #[must_use]
    pub fn move_state(&self) -> &MoveState {
        &self.transfer
    }

    /// Returns whether the shard accepts commands and reads for this bucket.
    #[inline]
    #[must_use]
    pub fn serves(&self, bucket: BucketId) -> bool {
        !self.transfer.closed.contains(bucket)
    }

    /// Returns the buckets that the shard serves and that have any rows.
    #[must_use]
    pub fn used_buckets(&self) -> BucketSet {
        self.in_use().into_iter().collect()
    }

    /// Reads the chunk with this number for the target of a move. It has up to `limit` rows, and those that have
    /// changed. Each chunk can be read once. Returns `None` if the copy has to start again.
    ///
    /// # Errors
    /// If storage fails.
    pub fn next_chunk(
        &mut self,
        store: &dyn RowReader,
        attempt: MoveAttempt,
        number: u64,
        limit: u32,
    ) -> Result<Option<MoveChunk>, ReplicaFault> {
        if !self.is_sending(attempt) {
            return Ok(None);
        }
        let mut copier = match self.copier.take() {
            _ if number == 0 => Box::new(Copier::new(attempt, self.transfer.buckets)),
            Some(copier) if copier.chunks == number => copier,
            _ => return Ok(None),
        };
        let chunk = copier.next(store, limit)?;
        self.copier = Some(copier);
        Ok(Some(chunk))
    }

    /// If moving buckets change faster than they are copied, returns the number of the chunk that callers should wait
    /// for.
    #[must_use]
    pub fn awaited_chunk(&self) -> Option<u64> {
        self.copier.as_ref().filter(|copier| copier.is_behind()).map(|copier| copier.chunks)
    }

    /// Stops noting changes for a move. Call this when the replica is not the leader any more.
    pub fn stop_copying(&mut self) {
        self.copier = None;
    }

    pub(super) fn is_sending(&self, attempt: MoveAttempt) -> bool {
        self.transfer.attempt == attempt
            && matches!(self.transfer.phase, MovePhase::Sending(_) | MovePhase::Frozen(..))
    }

    /// Applies a step if it fits, and returns the state afterwards.
    pub(super) fn take_step(
        &mut self,
        store: &mut dyn RowStore,
        step: MoveCommand,
    ) -> Result<MoveState, ReplicaFault> {
        let (MoveCommand { attempt, step }, finished) = (step, self.active.len());
        match &step {
            MoveOperation::Start(buckets) => self.start_attempt(store, attempt.number, buckets)?,
            MoveOperation::Prepare(buckets, _) => self.prepare(attempt, buckets),
            MoveOperation::Halt if attempt.number > self.transfer.attempt.number => {
                let count = Some(self.transfer.attempt.count).filter(|count| *count >= HALTED);
                self.transfer.attempt =
                    MoveAttempt { count: count.unwrap_or(HALTED | self.transfer.epoch()), ..attempt };
            }
            MoveOperation::Settle(buckets) if attempt.number == self.transfer.attempt.number => {
                self.settle(store, buckets)?
            }
            _ => {}
        }
        if attempt == self.transfer.attempt {
            let phase = std::mem::take(&mut self.transfer.phase);
            self.transfer.phase = self.next_phase(store, phase, step)?;
        }
        store.put(&key::MOVE, &self.transfer.encode());
        self.finish(store, finished)?;
        Ok(self.transfer.clone())
    }

    fn start_attempt(
        &mut self,
        store: &mut dyn RowStore,
        number: u64,
        buckets: &BucketSet,
    ) -> Result<(), ReplicaFault> {
        let last = self.transfer.attempt;
        let count = match self.transfer.phase.clone() {
            MovePhase::Done if number > last.number => 1,
            MovePhase::Sending(_) if number == last.number => last.count + 1,
            MovePhase::Frozen(_, frozen) if number == last.number => {
                self.thaw(store, frozen)?;
                last.count + 1
            }
            MovePhase::Released(frozen) if PlantedBug::ReleasedBucketThaws.is_on() => {
                self.thaw(store, frozen)?;
                last.count + 1
            }
            _ => return Ok(()),
        };
        let (closed, attempt) = (self.transfer.closed, MoveAttempt { number, count });
        self.transfer = MoveState { closed, attempt, buckets: *buckets, phase: MovePhase::Sending(0) };
        Ok(())
    }

    fn settle(&mut self, store: &mut dyn RowStore, own: &BucketSet) -> Result<(), ReplicaFault> {
        let others = self.used_buckets().without(own);
        others.iter().for_each(|id| self.release(id));
        self.transfer.closed = self.transfer.closed.union(&others);
        if let MovePhase::Frozen(_, frozen) | MovePhase::Released(frozen) =
            std::mem::take(&mut self.transfer.phase)
        {
            self.transfer.buckets = self.transfer.buckets.intersection(own);
            self.thaw(store, frozen)?;
        }
        // What is still closed is incomplete or outdated.
        if delete(store, &self.transfer.closed.intersection(own), &[], DELETED_MAX)?.is_none() {
            self.transfer.closed = self.transfer.closed.without(own);
        }
        Ok(())
    }

    fn prepare(&mut self, attempt: MoveAttempt, buckets: &BucketSet) {
        // Whatever the step says, we never delete the rows of a bucket that we serve.
        if attempt > self.transfer.attempt && buckets.iter().all(|id| self.bucket(id).is_none()) {
            let closed = self.transfer.closed.union(buckets);
            self.transfer =
                MoveState { closed, attempt, buckets: *buckets, phase: MovePhase::Clearing(Vec::new()) };
        }
    }

    fn next_phase(
        &mut self,
        store: &mut dyn RowStore,
        phase: MovePhase,
        step: MoveOperation,
    ) -> Result<MovePhase, ReplicaFault> {
        let (buckets, now) = (self.transfer.buckets, self.time);
        Ok(match (phase, step) {
            (MovePhase::Clearing(from), MoveOperation::Prepare(_, limit)) => {
                delete(store, &buckets, &from, limit)?
                    .map_or(MovePhase::Receiving(0, now.elapsed), MovePhase::Clearing)
            }
            (MovePhase::Receiving(chunks, _), MoveOperation::Rows(number, rows))
                if number == chunks && rows.iter().all(|(key, _)| is_row_of(&buckets, key)) =>
            {
                write(store, &rows);
                MovePhase::Receiving(chunks + 1, now.elapsed)
            }
            (MovePhase::Receiving(_, last), MoveOperation::Adopt(frozen)) => {
                // Only wall clocks can be compared between shards. But if ours is far ahead, leases must not end early.
                let paused = now.wall.since(frozen.at.wall).min((now.elapsed + UNSEEN_MAX).since(last));
                self.reopen(store, frozen, paused)?;
                MovePhase::Done
            }
            (MovePhase::Sending(round), MoveOperation::Freeze(asked)) if asked == round => {
                buckets.iter().for_each(|id| self.release(id));
                self.transfer.closed = self.transfer.closed.union(&buckets);
                MovePhase::Frozen(round, FrozenShardState { at: now, policies: (*self.policies).clone() })
            }
            (MovePhase::Frozen(round, frozen), MoveOperation::Thaw(asked)) if asked == round => {
                self.thaw(store, frozen)?;
                MovePhase::Sending(round + 1)
            }
            (MovePhase::Frozen(round, frozen), MoveOperation::Release(asked)) if asked == round => {
                MovePhase::Released(frozen)
            }
            (MovePhase::Released(_), MoveOperation::Delete(limit)) => {
                delete(store, &buckets, &[], limit)?.map_or(MovePhase::Done, MovePhase::Deleting)
            }
            (MovePhase::Deleting(from), MoveOperation::Delete(limit)) => {
                delete(store, &buckets, &from, limit)?.map_or(MovePhase::Done, MovePhase::Deleting)
            }
            (phase, _) => phase,
        })
    }

    fn thaw(&mut self, store: &mut dyn RowStore, frozen: FrozenShardState) -> Result<(), ReplicaFault> {
        let paused = self.time.elapsed.since(frozen.at.elapsed);
        self.reopen(store, frozen, paused)
    }

    /// Starts to serve the buckets of the move, which have been frozen for the time `paused`.
    fn reopen(
        &mut self,
        store: &mut dyn RowStore,
        frozen: FrozenShardState,
        paused: DurationMs,
    ) -> Result<(), ReplicaFault> {
        // A new shard may not have the policies yet. Without them it would delete tasks and events that should be kept.
        self.set_policies(store, frozen.policies.clone())?;
        let (buckets, policies) = (self.transfer.buckets, Arc::new(frozen.policies));
        self.transfer.closed = self.transfer.closed.without(&buckets);
        buckets.iter().try_for_each(|id| self.adopt(store, id, frozen.at, paused, &policies))
    }
}

fn write(store: &mut dyn RowStore, rows: &[CopiedRow]) {
    for (key, value) in rows {
        match value {
            Some(value) => store.put(key, value),
            None => store.delete(key),
        }
    }
}

/// Deletes up to `limit` rows of the buckets, beginning at the key `from`. Returns the next key, if there are more.
fn delete(
    store: &mut dyn RowStore,
    buckets: &BucketSet,
    from: &[u8],
    limit: u32,
) -> Result<Option<Vec<u8>>, ReplicaFault> {
    let mut keys = Vec::new();
    let next = walk(store, buckets, from, limit.min(DELETED_MAX), ENTRY_BYTES_TARGET, |key, _| {
        keys.push(key.to_vec())
    })?;
    keys.iter().for_each(|key| store.delete(key));
    Ok(next)
}
