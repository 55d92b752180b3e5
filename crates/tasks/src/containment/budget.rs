//! Limits the work of a log entry.
//!
//! A command names a limited number of tasks, but 16 bytes can name a task with a megabyte of data or 10,000
//! predecessors, and they can do so again and again. A plain limit on the work of an entry would stop that. But it
//! would also refuse large ordinary batches, and whoever happens to come after the expensive command.
//!
//! So work is divided into *steps*, usually one task each. Every step has an allowance, which is enough for an
//! ordinary task, and only the *excess* is charged to its bucket. When a bucket has used up its budget, its remaining
//! steps wait for another entry: commands are answered with `OverBudget`, and background work stays due. For example,
//! of 10,000 cancels of small tasks none has an excess. If the tasks have 1 MiB each, the first 130 or so are
//! cancelled, and the service proposes the others again.
//!
//! # Invariants
//! - A step is never interrupted, and is charged only afterwards. So whatever begins gets at least one step done.
//! - A budget that is used up stays so until the end of the entry. So no step overtakes another in its bucket.
//! - Background work stops before commands do. So it leaves room for them, and an `Advance` never ends a lease whose
//!   renewal was refused earlier in the same entry.
//! - Before cluster version 3, nothing is charged.
//! # Not here
//! - What an access to storage costs: `containment/meter.rs`.
//!
//! Sources: ADR-0068.

use z4_types::ClusterVersion;

use crate::bucket::Bucket;
use crate::codec::RawTask;
use crate::containment::meter::{ACCESS, MeteredStore, WRITTEN_BYTE};
use crate::{ReplicaFault, RowReader, RowStore};

/// The free work of a step. That is enough for the ack of a small task with a key, a group and a follower.
const STEP_ALLOWANCE: u64 = 32 * ACCESS;
/// The free work for each id in `after`. Looking up a predecessor that is gone takes seven accesses.
const PREDECESSOR_ALLOWANCE: u64 = 8 * ACCESS;
/// The budget of a bucket in one entry: roughly a tenth of a second.
const BUCKET_EXCESS_MAX: u64 = 128 << 20;
/// A tenant can have queues in many buckets. So once the entry has this much excess, they get only a small budget.
const BUSY_ENTRY_EXCESS: u64 = 2 * BUCKET_EXCESS_MAX;
const SMALL_BUCKET_EXCESS_MAX: u64 = 1 << 20;
/// Even a small budget allows one expensive step. So with this much excess in the entry, no bucket has any budget.
const ENTRY_EXCESS_MAX: u64 = 8 * BUCKET_EXCESS_MAX;

#[cfg(test)]
thread_local! {
    /// Multiplies all measured work, so that the small tasks of the randomized test can use up a budget.
    pub(crate) static WORK_SCALE: std::cell::Cell<u64> = const { std::cell::Cell::new(1) };
}

/// Whether a caller waits for some work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WorkKind {
    Command,
    /// Timers, and work that earlier commands have left over. It can use only the first half of a budget.
    Background,
}

/// What a bucket has used in the current log entry.
#[derive(Debug, Default)]
pub(crate) struct WorkBudget {
    /// The excess of all buckets together. The machine passes it from one bucket to the next.
    pub(crate) entry_excess: u64,
    bucket_excess: u64,
    /// The reading of the meter up to which the current step is free.
    free_until: u64,
    /// What is being metered now. `None`: nothing is charged or limited.
    kind: Option<WorkKind>,
    deferred: DeferredCharge,
}

/// The first new task with large predecessors reads them, and the others of its command reuse the result. If that step
/// used up the budget, each entry would repeat the reads and create one task. So it is charged when the command ends.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum DeferredCharge {
    #[default]
    Unused,
    CurrentStep,
    Excess(u64),
}

impl WorkBudget {
    /// Returns whether further steps have to wait for another entry.
    #[inline]
    pub(crate) fn is_used_up(&self) -> bool {
        self.kind.is_some_and(|kind| self.is_used_up_for(kind))
    }

    /// Returns whether further steps of this kind have to wait for another entry.
    #[inline]
    pub(crate) fn is_used_up_for(&self, kind: WorkKind) -> bool {
        let factor = if kind == WorkKind::Background { 2 } else { 1 };
        let limit = match factor * self.entry_excess {
            ..BUSY_ENTRY_EXCESS => BUCKET_EXCESS_MAX,
            BUSY_ENTRY_EXCESS..ENTRY_EXCESS_MAX => SMALL_BUCKET_EXCESS_MAX,
            ENTRY_EXCESS_MAX.. => 0,
        };
        factor * self.bucket_excess >= limit
    }

    /// Lets the current step store a new task for free. The size of the entry already limits that work.
    #[inline]
    pub(crate) fn allow_new_task(&mut self, item: &RawTask<'_>) {
        let predecessors = item.after.map_or(0, |after| after.ids().len() as u64);
        self.free_until += WRITTEN_BYTE * item.raw.len() as u64 + PREDECESSOR_ALLOWANCE * predecessors;
        if predecessors > 0 && self.kind.is_some() && self.deferred == DeferredCharge::Unused {
            self.deferred = DeferredCharge::CurrentStep;
        }
    }

    /// Charges the work since the previous step. An unused allowance is lost, so cheap steps cannot pay for others.
    #[inline]
    pub(crate) fn end_step(&mut self, store: &dyn RowReader) {
        if self.kind.is_none() {
            return;
        }

        let work = store.work();
        #[cfg(test)]
        let work = work * WORK_SCALE.get();
        let excess = work.saturating_sub(self.free_until);
        self.free_until = work + STEP_ALLOWANCE;
        if self.deferred == DeferredCharge::CurrentStep {
            self.deferred = if excess == 0 { DeferredCharge::Unused } else { DeferredCharge::Excess(excess) };
        } else {
            self.charge(excess);
        }
    }

    #[inline]
    fn charge(&mut self, excess: u64) {
        self.bucket_excess += excess;
        self.entry_excess += excess;
    }
}

impl Bucket {
    /// Returns whether the cluster version has work budgets.
    pub(crate) fn is_metered(&self) -> bool {
        self.version >= ClusterVersion::THIRD
    }

    /// Charges all that `run` does to this bucket. That is a single step, unless `run` divides it.
    #[inline]
    pub(crate) fn metered<T>(
        &mut self,
        store: &mut dyn RowStore,
        kind: WorkKind,
        run: impl FnOnce(&mut Self, &mut dyn RowStore) -> T,
    ) -> T {
        if !self.is_metered() {
            return run(self, store);
        }

        let mut store = MeteredStore::new(store);
        self.budget.kind = Some(kind);
        self.budget.free_until = STEP_ALLOWANCE;
        let result = run(self, &mut store);
        self.budget.end_step(&store);
        if let DeferredCharge::Excess(excess) = std::mem::take(&mut self.budget.deferred) {
            self.budget.charge(excess);
        }
        self.budget.kind = None;
        result
    }

    /// Runs a step for each of `items`, until the budget is used up. Returns how many are done.
    pub(crate) fn each_within_budget<T: Copy>(
        &mut self,
        store: &mut dyn RowStore,
        items: &[T],
        mut step: impl FnMut(&mut Self, &mut dyn RowStore, T) -> Result<(), ReplicaFault>,
    ) -> Result<usize, ReplicaFault> {
        for (done, &item) in items.iter().enumerate() {
            if self.budget.is_used_up() {
                return Ok(done);
            }
            step(self, store, item)?;
            self.budget.end_step(store);
        }
        Ok(items.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_idle_bucket_loses_its_budget_only_at_the_limit_of_the_entry() {
        let is_used_up = |entry_excess| {
            WorkBudget { entry_excess, ..WorkBudget::default() }.is_used_up_for(WorkKind::Command)
        };
        assert!(!is_used_up((1 << 30) - 1));
        assert!(is_used_up(1 << 30));
    }
}
