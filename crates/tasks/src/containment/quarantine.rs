//! Skips the work that the shard's bug log has quarantined (ADR-0067).
//!
//! Each unit of work that can be left out runs in [`Bucket::isolated`]. That skips it while its scope is quarantined,
//! and otherwise leaves the scope behind if the work fails, for `containment/culprit.rs`.
//!
//! The queues of a bucket share its timer indexes. A skipped timer would stay at the front of its index, and be due
//! for ever. So these indexes are read through [`UnquarantinedRows`], which hides the rows of quarantined tasks and
//! queues.
//!
//! # Invariants
//! - A quarantine changes no rows. Its tasks can be read, exported, cancelled and purged.
//! - During a quarantine, an [`IndexHead`] is a bound only for the rows that are not hidden.

use std::borrow::Cow;
use std::cell::Cell;
use std::sync::Arc;

use z4_machine::bug_log::{Quarantine, WorkScope};
use z4_machine::failpoint;

use crate::bucket::Bucket;
use crate::machine::TaskMachine;
use crate::rows::head::IndexHead;
use crate::rows::{LeaseRow, key};
use crate::workflow::dependencies::task_of;
use crate::workflow::link::DependencyNotice;
use crate::{ReplicaFault, RowReader, RowVisitor};

/// Rows whose scans leave out the timers of quarantined work.
pub(crate) struct UnquarantinedRows<'a> {
    rows: &'a dyn RowReader,
    quarantine: &'a Quarantine,
}

impl Bucket {
    /// Runs `work`, unless `scope` is quarantined.
    #[inline]
    pub(crate) fn isolated<T>(
        &mut self,
        scope: WorkScope,
        work: impl FnOnce(&mut Self) -> Result<T, ReplicaFault>,
    ) -> Result<Option<T>, ReplicaFault> {
        if self.quarantine.covers(scope) {
            return Ok(None);
        }
        let outer = self.entry.running.replace(scope);
        let done = work(self)?;
        self.entry.running = outer;
        Ok(Some(done))
    }

    /// Returns the rows for reading a timer index. `head` is the cached first row of that index, if it has one.
    #[inline]
    pub(crate) fn runnable<'a>(
        &'a self,
        rows: &'a dyn RowReader,
        head: Option<&Cell<IndexHead>>,
    ) -> UnquarantinedRows<'a> {
        if let Some(head) = head.filter(|_| !self.quarantine.is_empty()) {
            // The row at the head may be a hidden one that was just inserted.
            let mut unverified = head.get();
            unverified.deleted(unverified.low());
            head.set(unverified);
        }
        UnquarantinedRows { rows, quarantine: &self.quarantine }
    }

    /// Marks a failpoint whose subject is the name of a queue.
    #[inline]
    #[track_caller]
    pub(crate) fn failpoint(&self, site: &str, queue: u32) -> Result<(), ReplicaFault> {
        failpoint::reach(site, || self.queues.get(queue).map_or(&[], |queue| queue.name.as_str().as_bytes()))
    }

    fn set_quarantine(&mut self, quarantine: &Arc<Quarantine>) {
        self.quarantine = Arc::clone(quarantine);
        for head in [&self.leases, &self.ttls, &self.slots.head] {
            head.set(IndexHead::UNKNOWN);
        }
        self.endings.invalidate();
    }
}

impl TaskMachine {
    /// Returns what is quarantined as of the last entry.
    #[must_use]
    pub fn quarantine(&self) -> &Quarantine {
        &self.quarantine
    }

    /// Ends the quarantines whose time is over.
    pub(crate) fn lift_quarantines(&mut self) {
        if self.quarantine.next_end().is_none_or(|end| self.time.elapsed < end) {
            return;
        }
        self.quarantine = Arc::new(self.quarantine.remaining(self.time.elapsed));
        for bucket in self.buckets.iter_mut().flatten() {
            bucket.set_quarantine(&self.quarantine);
            self.pending.get_mut().changed(bucket.id);
        }
    }

    /// Returns the size in bytes of the recent tasks in buckets whose cleanup is quarantined.
    pub(crate) fn quarantined_recent_bytes(&self) -> u64 {
        let bytes = |scope| match scope {
            WorkScope::Cleanup(id) => self.bucket(id).map_or(0, |bucket| bucket.recent_bytes),
            _ => 0,
        };
        self.quarantine.scopes().map(bytes).sum()
    }
}

impl RowReader for UnquarantinedRows<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>, ReplicaFault> {
        self.rows.get(key)
    }

    fn get_many(&self, keys: &[&[u8]], found: &mut dyn FnMut(usize, &[u8])) -> Result<(), ReplicaFault> {
        self.rows.get_many(keys, found)
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: &mut RowVisitor<'_>) -> Result<(), ReplicaFault> {
        if self.quarantine.is_empty() {
            return self.rows.scan(from, to, visit);
        }
        self.rows.scan(from, to, &mut |key, value| {
            let is_hidden = scope_of_timer(key, value).is_some_and(|scope| self.quarantine.covers(scope));
            is_hidden || visit(key, value)
        })
    }
}

/// Returns whose work a row of a timer index stands for.
fn scope_of_timer(key: &[u8], value: &[u8]) -> Option<WorkScope> {
    let scope = match key.first()? {
        b'L' => LeaseRow::read(key, value).map(|lease| WorkScope::Task(lease.id)),
        b'X' => key::read_ttl(key).map(|(_, id)| WorkScope::Task(id)),
        b'Y' => key::read_ending(key).map(|(id, _)| WorkScope::TaskDependents(task_of(id), id.bucket())),
        b't' => key::read_slot(key).map(|(_, queue, ..)| WorkScope::Schedules(queue)),
        _ => return None,
    };
    scope.ok()
}

impl DependencyNotice {
    /// Returns the scope whose quarantine keeps this notice from being handled.
    #[must_use]
    pub fn scope(self) -> WorkScope {
        WorkScope::TaskDependents(task_of(self.task), self.to)
    }
}
