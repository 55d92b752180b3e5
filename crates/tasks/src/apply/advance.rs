//! Advance: does what is due because time has passed.
//!
//! The leader proposes this command when [`TaskMachine::next_deadline`](crate::TaskMachine::next_deadline) says so. It
//! works in this order:
//!
//! 1. End tasks whose TTL is over. This comes first, so that they are not delivered once more.
//! 2. End leases that have expired. Their tasks have failed or are interrupted (`no_report.rs`).
//! 3. Let go of groups that wait for a failed task although their order is no longer strict
//!    (`groups/release_holds.rs`).
//! 4. Tell tasks that others, which they had to wait for, have ended.
//! 5. Delete old data: request ids, keys of ended tasks, finished tasks and events. This comes last, after the other
//!    steps of all buckets.
//!
//! # Invariants
//! - It handles at most `limit` rows, within the work budget. If urgent work is left, `more` is true and the leader
//!   proposes another `Advance`.

use z4_machine::bug_log::WorkScope;
use z4_types::{LeaseToken, Millis, TaskId};

use crate::bucket::Bucket;
use crate::clock::{BucketTime, Elapsed};
use crate::outcome::SettleResult;
use crate::rows::head::{IndexPoint, collect_due};
use crate::rows::prefetch::load_tasks;
use crate::rows::{LeaseRow, State, key};
use crate::{ReplicaFault, RowStore};

/// What an `Advance` command has done in one bucket.
#[derive(Default)]
pub(super) struct AdvanceResult {
    /// How many rows the command has handled.
    pub(super) rows: u32,
    /// How many tasks are dead now because the lease that expired was their last attempt.
    pub(super) dead: u32,
    /// Whether urgent work is left because the limit was reached.
    pub(super) more: bool,
}

impl Bucket {
    /// Does the urgent part of an `Advance` command: everything but deleting old data.
    pub(super) fn advance(
        &mut self,
        store: &mut dyn RowStore,
        limit: u32,
    ) -> Result<AdvanceResult, ReplicaFault> {
        Ok(self
            .isolated(WorkScope::Timers(self.id), |bucket| bucket.run_timers(store, limit))?
            .unwrap_or_default())
    }

    fn run_timers(&mut self, store: &mut dyn RowStore, limit: u32) -> Result<AdvanceResult, ReplicaFault> {
        let BucketTime { wall, elapsed } = self.time();
        // Without a budget, collecting and prefetching rows would be wasted.
        let limit = if self.budget.is_used_up() { 0 } else { limit };
        let mut left = limit;

        let from = |(at, id): IndexPoint| key::by_time(b'X', self.id, Millis(at), TaskId(id));
        let first_ttl = self.ttls.get().low();
        let rows = self.runnable(store, Some(&self.ttls));
        let expired =
            collect_due(&rows, &self.ttls, from, &key::span(b'X', self.id)[1], wall, left, |key, _| {
                key::read_ttl(key).map(|(at, id)| ((at.0, id.0), id))
            })?;
        if store.is_cold() {
            load_tasks(store, &expired, |_| Some(&*self));
        }
        let done = self.each_within_budget(store, &expired, |bucket, store, id| bucket.end_ttl(store, id))?;
        if done < expired.len() {
            self.ttls.get_mut().rewind(first_ttl);
        }
        left -= done as u32;

        let from = |(until, token): IndexPoint| key::lease(self.id, Elapsed(until), LeaseToken(token as u64));
        let first_lease = self.leases.get().low();
        let index = self.lease_index(store);
        let rows = self.runnable(&index, Some(&self.leases));
        let expired_leases = collect_due(
            &rows,
            &self.leases,
            from,
            &key::span(b'L', self.id)[1],
            elapsed,
            left,
            |key, value| {
                let (until, token) = key::read_lease(key)?;
                Ok(((until.0, token.0.into()), (LeaseRow::read(key, value)?.id, token)))
            },
        )?;
        if store.is_cold() {
            load_tasks(store, &Vec::from_iter(expired_leases.iter().map(|(id, _)| *id)), |_| Some(&*self));
        }
        let mut dead = 0;
        let done = self.each_within_budget(store, &expired_leases, |bucket, store, (id, token)| {
            let settled =
                bucket.isolated(WorkScope::Task(id), |bucket| bucket.expire_lease(store, id, token))?;
            dead += u32::from(settled == Some(SettleResult::Dead));
            Ok(())
        })?;
        if done < expired_leases.len() {
            self.leases.get_mut().rewind(first_lease);
        }
        left -= done as u32;

        left -= self.release_holds(store, left)?;
        left -= self.process_endings(store, left)?;
        let more = self.first_ttl(store)?.is_some_and(|at| at <= wall)
            || self.first_lease(store)?.is_some_and(|at| at <= elapsed)
            || self.has_endings(store)?
            || self.group_index.has_needless_holds();
        Ok(AdvanceResult { rows: limit - left, dead, more })
    }

    /// Deletes up to `limit` rows of old data. Returns how many.
    pub(super) fn clean_up(&mut self, store: &mut dyn RowStore, limit: u32) -> Result<u32, ReplicaFault> {
        Ok(self
            .isolated(WorkScope::Cleanup(self.id), |bucket| bucket.evict_all_kinds(store, limit))?
            .unwrap_or(0))
    }

    fn evict_all_kinds(&mut self, store: &mut dyn RowStore, limit: u32) -> Result<u32, ReplicaFault> {
        let mut left = limit;
        left = left.saturating_sub(self.evict(store, left)?);
        left -= self.evict_keys(store, left)?;
        left -= self.evict_finished(store, left)?;
        left -= self.remove_events(store, left)?;
        self.forget_idle_groups(left)?;
        Ok(limit - left)
    }

    /// Expires a task whose TTL is over, unless it is still needed.
    fn end_ttl(&mut self, store: &mut dyn RowStore, id: TaskId) -> Result<(), ReplicaFault> {
        // A retroactive queue cannot deliver past an expired task, so its leader must stop trying.
        let blocks_queue = self.queue(id.queue())?.effective.retroactive;
        let scope = if blocks_queue { WorkScope::Queue(id.queue()) } else { WorkScope::Task(id) };
        self.isolated(scope, |bucket| {
            if !bucket.prolong(store, id)? {
                bucket.expire(store, id, None)?;
            }
            bucket.failpoint("timer", id.queue())
        })?;
        Ok(())
    }

    /// Ends the lease `token` of a task, because its time is over.
    fn expire_lease(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        token: LeaseToken,
    ) -> Result<SettleResult, ReplicaFault> {
        let value = store.get(&key::leased(id))?.ok_or_else(|| {
            ReplicaFault::corrupt(format!("a lease exists for task {id}, which is not leased"))
        })?;
        let (state, _) = State::read(id, &value)?;
        if state.token != token {
            return Err(ReplicaFault::corrupt(format!(
                "lease {token} names task {id}, which has another lease"
            )));
        }
        drop(value);
        let settled = self.end_overdue(store, id, &state)?;
        self.failpoint("timer", id.queue())?;
        Ok(settled)
    }
}
