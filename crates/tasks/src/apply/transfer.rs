//! The steps of a move to another shard. `transfer.rs` explains them.
//!
//! Steps are applied after all other commands of their entry, when the buckets have written everything to their rows.

use std::sync::Arc;

use z4_types::limits::ENTRY_BYTES_TARGET;
use z4_types::{BucketId, BucketSet, DurationMs, PlantedBug};

use crate::machine::Machine;
use crate::rows::key;
use crate::transfer::HALTED;
use crate::transfer::copy::{Chunk, Copier, is_row_of, walk};
use crate::transfer::{Attempt, CopiedRow, Frozen, MoveState, MoveStep, Phase, Step};
use crate::{ReplicaFault, RowReader, RowStore};

/// One step deletes at most this many rows, even if it asks for more. This takes a few milliseconds.
const DELETED_MAX: u32 = 10_000;
/// How much longer the pause of a move can have been than the part of it that the target has seen.
const UNSEEN_MAX: DurationMs = DurationMs::from_secs(1);

impl Machine {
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
        attempt: Attempt,
        number: u64,
        limit: u32,
    ) -> Result<Option<Chunk>, ReplicaFault> {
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

    pub(super) fn is_sending(&self, attempt: Attempt) -> bool {
        self.transfer.attempt == attempt
            && matches!(self.transfer.phase, Phase::Sending(_) | Phase::Frozen(..))
    }

    /// Applies a step if it fits, and returns the state afterwards.
    pub(super) fn take_step(
        &mut self,
        store: &mut dyn RowStore,
        step: MoveStep,
    ) -> Result<MoveState, ReplicaFault> {
        let (MoveStep { attempt, step }, finished) = (step, self.active.len());
        match &step {
            Step::Start(buckets) => self.start_attempt(store, attempt.number, buckets)?,
            Step::Prepare(buckets, _) => self.prepare(attempt, buckets),
            Step::Halt if attempt.number > self.transfer.attempt.number => {
                let count = Some(self.transfer.attempt.count).filter(|count| *count >= HALTED);
                self.transfer.attempt =
                    Attempt { count: count.unwrap_or(HALTED | self.transfer.epoch()), ..attempt };
            }
            Step::Settle(buckets) if attempt.number == self.transfer.attempt.number => {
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
            Phase::Done if number > last.number => 1,
            Phase::Sending(_) if number == last.number => last.count + 1,
            Phase::Frozen(_, frozen) if number == last.number => {
                self.thaw(store, frozen)?;
                last.count + 1
            }
            Phase::Released(frozen) if PlantedBug::ReleasedBucketThaws.is_on() => {
                self.thaw(store, frozen)?;
                last.count + 1
            }
            _ => return Ok(()),
        };
        let (closed, attempt) = (self.transfer.closed, Attempt { number, count });
        self.transfer = MoveState { closed, attempt, buckets: *buckets, phase: Phase::Sending(0) };
        Ok(())
    }

    fn settle(&mut self, store: &mut dyn RowStore, own: &BucketSet) -> Result<(), ReplicaFault> {
        let others = self.used_buckets().without(own);
        others.iter().for_each(|id| self.release(id));
        self.transfer.closed = self.transfer.closed.union(&others);
        if let Phase::Frozen(_, frozen) | Phase::Released(frozen) = std::mem::take(&mut self.transfer.phase) {
            self.transfer.buckets = self.transfer.buckets.intersection(own);
            self.thaw(store, frozen)?;
        }
        // What is still closed is incomplete or outdated.
        if delete(store, &self.transfer.closed.intersection(own), &[], DELETED_MAX)?.is_none() {
            self.transfer.closed = self.transfer.closed.without(own);
        }
        Ok(())
    }

    fn prepare(&mut self, attempt: Attempt, buckets: &BucketSet) {
        // Whatever the step says, we never delete the rows of a bucket that we serve.
        if attempt > self.transfer.attempt && buckets.iter().all(|id| self.bucket(id).is_none()) {
            let closed = self.transfer.closed.union(buckets);
            self.transfer =
                MoveState { closed, attempt, buckets: *buckets, phase: Phase::Clearing(Vec::new()) };
        }
    }

    fn next_phase(
        &mut self,
        store: &mut dyn RowStore,
        phase: Phase,
        step: Step,
    ) -> Result<Phase, ReplicaFault> {
        let (buckets, now) = (self.transfer.buckets, self.time);
        Ok(match (phase, step) {
            (Phase::Clearing(from), Step::Prepare(_, limit)) => delete(store, &buckets, &from, limit)?
                .map_or(Phase::Receiving(0, now.elapsed), Phase::Clearing),
            (Phase::Receiving(chunks, _), Step::Rows(number, rows))
                if number == chunks && rows.iter().all(|(key, _)| is_row_of(&buckets, key)) =>
            {
                write(store, &rows);
                Phase::Receiving(chunks + 1, now.elapsed)
            }
            (Phase::Receiving(_, last), Step::Adopt(frozen)) => {
                // Only wall clocks can be compared between shards. But if ours is far ahead, leases must not end early.
                let paused = now.wall.since(frozen.at.wall).min((now.elapsed + UNSEEN_MAX).since(last));
                self.reopen(store, frozen, paused)?;
                Phase::Done
            }
            (Phase::Sending(round), Step::Freeze(asked)) if asked == round => {
                buckets.iter().for_each(|id| self.release(id));
                self.transfer.closed = self.transfer.closed.union(&buckets);
                Phase::Frozen(round, Frozen { at: now, policies: (*self.policies).clone() })
            }
            (Phase::Frozen(round, frozen), Step::Thaw(asked)) if asked == round => {
                self.thaw(store, frozen)?;
                Phase::Sending(round + 1)
            }
            (Phase::Frozen(round, frozen), Step::Release(asked)) if asked == round => Phase::Released(frozen),
            (Phase::Released(_), Step::Delete(limit)) => {
                delete(store, &buckets, &[], limit)?.map_or(Phase::Done, Phase::Deleting)
            }
            (Phase::Deleting(from), Step::Delete(limit)) => {
                delete(store, &buckets, &from, limit)?.map_or(Phase::Done, Phase::Deleting)
            }
            (phase, _) => phase,
        })
    }

    fn thaw(&mut self, store: &mut dyn RowStore, frozen: Frozen) -> Result<(), ReplicaFault> {
        let paused = self.time.elapsed.since(frozen.at.elapsed);
        self.reopen(store, frozen, paused)
    }

    /// Starts to serve the buckets of the move, which have been frozen for the time `paused`.
    fn reopen(
        &mut self,
        store: &mut dyn RowStore,
        frozen: Frozen,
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
