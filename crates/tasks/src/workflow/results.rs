//! Keeps a task's result for as long as a dependent may read it.
//!
//! A dependent with `OnDependencyFailure::Wait` is a *reader* of the tasks in its `after`, its *sources*. It may run
//! weeks after a source has finished, so no fixed retention is long enough. Instead, a source looks for readers when it
//! is about to be deleted, and stays a while longer if it has any.
//!
//! Readers are indexed in their own bucket. For readers elsewhere, the source has a *pin* that names their bucket, and
//! asks that bucket with a notice (`link.rs`). Only the answer "no readers" removes the pin, so an outage of any
//! length loses nothing.
//!
//! # Invariants
//! - A task is in the index of readers until it finishes.
//! - A source with a pin has a `keep`, so it is deleted by its TTL, which is where we look for readers.
//! # Caveats
//! - A purge, an erasure, or a limit on the number of finished tasks deletes a source regardless.
//!
//! Sources: ADR-0072.

mod state;

use std::collections::BTreeSet;

use z4_machine::DamagedRows;
use z4_types::{BucketId, ClusterVersion, DurationMs, TaskId};

use super::dependencies::{final_end, is_awaited, task_of};
use super::link::DependencyNotice;
use crate::bucket::Bucket;
use crate::codec::{RawTask, StoredValue as _};
use crate::command::OnDependencyFailure;
use crate::lifecycle::index::{FoundTask, state_row};
use crate::rows::{State, key};
use crate::{ReplicaFault, RowReader, RowStore};
pub(crate) use state::ResultReaders;

/// The time until the next look for readers is the age of the result, within these bounds.
pub(crate) const RECHECK_MIN: DurationMs = DurationMs::from_secs(60);
const RECHECK_MAX: DurationMs = DurationMs::from_secs(24 * 3_600);

/// The value of a pin: the readers' bucket, and the link number of the last query to it, or 0.
type Pin = (BucketId, u64);

impl DependencyNotice {
    /// Returns whether this notice asks if a result is still needed. In its answer, `is_done` means that it is not.
    pub(crate) fn is_result_query(self) -> bool {
        self.bound == 0
    }
}

/// Returns whether an unfinished task of `bucket` may read the result of `source`.
pub(crate) fn has_reader(
    store: &dyn RowReader,
    bucket: BucketId,
    source: TaskId,
) -> Result<bool, ReplicaFault> {
    let [from, to] = [0, u128::MAX].map(|reader| key::result_reader(bucket, source, TaskId(reader)));
    Ok(!<()>::scan(store, &from, &to, 1)?.is_empty())
}

/// Removes a pin when its bucket reports no readers, unless a new reader has renewed it since the query.
pub(crate) fn unpin(store: &mut dyn RowStore, answer: DependencyNotice) -> Result<(), ReplicaFault> {
    let row = key::result_pin(answer.task, answer.to.number());
    if answer.is_done && Pin::load(store, &row)? == Some((answer.to, answer.link)) {
        store.delete(&row);
    }
    Ok(())
}

/// Deletes the index of readers, which a salvage rebuilds from the tasks.
pub(crate) fn clear_readers(rows: &mut dyn DamagedRows, bucket: BucketId) -> Result<(), ReplicaFault> {
    let [prefix, _] = key::span(b'z', bucket);
    [0, 1].into_iter().try_for_each(|kind| rows.clear(&[&prefix[..], &[kind]].concat()))
}

impl Bucket {
    /// Adds a new task to the index of readers, if it is one.
    #[inline(always)]
    pub(crate) fn add_result_reader(&self, store: &mut dyn RowStore, id: TaskId, item: &RawTask<'_>) {
        let Some(after) = item.after.filter(|after| after.on_failure == OnDependencyFailure::Wait) else {
            return;
        };
        if self.version < ClusterVersion::THIRD {
            return;
        }

        let sources = Vec::from_iter(BTreeSet::from_iter(after.ids().map(task_of)));
        sources.save(store, &key::result_sources(id));
        for source in sources {
            ().save(store, &key::result_reader(self.id, source, id));
        }
        self.result_readers.may_exist.set(Some(true));
    }

    /// Removes a task that is finishing from the index of readers.
    #[inline]
    pub(crate) fn remove_result_reader(
        &self,
        store: &mut dyn RowStore,
        id: TaskId,
    ) -> Result<(), ReplicaFault> {
        if self.may_have_readers(store)? {
            for source in Vec::<TaskId>::take(store, &key::result_sources(id))?.unwrap_or_default() {
                store.delete(&key::result_reader(self.id, source, id));
            }
        }
        Ok(())
    }

    /// Records that tasks of the bucket `to` were told about the success of `awaited`, if they may read its result.
    pub(crate) fn pin_result(
        &self,
        store: &mut dyn RowStore,
        awaited: TaskId,
        to: BucketId,
    ) -> Result<(), ReplicaFault> {
        if self.version < ClusterVersion::THIRD || awaited != final_end(awaited) {
            return Ok(());
        }
        let source = task_of(awaited);
        let Some(row) = state_row(store, source)? else { return Ok(()) };
        let (state, _) = State::read(source, &row)?;
        if state.can_be_pinned() {
            (to, 0_u64).save(store, &key::result_pin(source, to.number()));
            self.result_readers.may_exist.set(Some(true));
        }
        Ok(())
    }

    /// Deletes the pins of a task that is being removed.
    pub(crate) fn remove_pins(&self, store: &mut dyn RowStore, source: TaskId) -> Result<(), ReplicaFault> {
        for (row, _) in self.pins(store, source)? {
            store.delete(&row);
        }
        Ok(())
    }

    /// Postpones the deletion of a finished task if it may still have readers. Returns whether it has done so.
    pub(crate) fn keep_for_readers(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        found: &FoundTask,
    ) -> Result<bool, ReplicaFault> {
        if self.version < ClusterVersion::THIRD || !found.state.can_be_pinned() {
            return Ok(false);
        }

        // Another bucket gets its pin only when its link ends.
        let has_links = self.queue(id.queue())?.stats.awaited > 0 && is_awaited(store, final_end(id))?;
        let has_local_reader = self.may_have_readers(store)? && has_reader(store, self.id, id)?;
        let pins = self.pins(store, id)?;
        if !has_links && !has_local_reader && pins.is_empty() {
            return Ok(false);
        }

        for (row, (to, last_query)) in pins {
            let is_unanswered = store.get(&key::notice(self.id, to, last_query))?.is_some();
            if !is_unanswered {
                let link = self.next_link();
                self.add_notice(store, DependencyNotice { task: id, to, link, bound: 0, is_done: false });
                (to, link).save(store, &row);
            }
        }

        let now = self.time().wall;
        let age = now.since(found.state.ended_at().expect("a task with a result has ended"));
        let mut kept = found.state;
        let texts = self.texts(store, id)?;
        self.set_ttl(store, id, &mut kept, now + age.clamp(RECHECK_MIN, RECHECK_MAX));
        self.write_state(store, id, Some(&found.state), &kept, texts.as_texts());
        Ok(true)
    }

    fn pins(&self, store: &dyn RowReader, source: TaskId) -> Result<Vec<(Vec<u8>, Pin)>, ReplicaFault> {
        if !self.may_have_readers(store)? {
            return Ok(Vec::new());
        }
        Pin::scan(store, &key::result_pin(source, 0), &key::result_pin(source, u16::MAX), usize::MAX)
    }

    /// Replicas can differ in this, so it may only save reads that the work meter does not count.
    #[inline]
    fn may_have_readers(&self, store: &dyn RowReader) -> Result<bool, ReplicaFault> {
        if let Some(known) = self.result_readers.may_exist.get() {
            return Ok(known);
        }
        let [from, to] = key::span(b'z', self.id);
        let mut found = false;
        store.scan(&from, Some(&to), &mut |_, _| {
            found = true;
            false
        })?;
        self.result_readers.may_exist.set(Some(found));
        Ok(found)
    }
}

impl State {
    fn can_be_pinned(&self) -> bool {
        self.result_bytes.is_some() && self.keep.0 > 0
    }
}
