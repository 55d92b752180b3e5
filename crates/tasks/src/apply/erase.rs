//! Erase: deletes tasks in any state, and the copies of their keys and errors that their queue keeps.
//!
//! An open task is first cancelled in the ordinary way, so its dependents, its batch and waiting callers see nothing
//! unusual. What remains is purged.
//!
//! Events have no index by task, so all events of the queue are read, which can take many commands. They come first:
//! if the caller gives up half-way, its filter still finds the tasks.
//!
//! # Invariants
//! - When a task is erased, no event of its queue has its key, its group or its errors.
//! # Not here
//! - Removing the bytes from the disk: `vacuum.rs` in `z4-multiraft`.
//!
//! Sources: ADR-0074.

use std::collections::BTreeSet;

use z4_types::TaskId;

use crate::bucket::Bucket;
use crate::codec::StoredValue as _;
use crate::command::{EraseTasks, ErasureProgress, ErasureTarget, FollowUp, TargetTask};
use crate::outcome::CommandRefusal;
use crate::rows::key::{self, Callback};
use crate::rows::read_unlabelled_body;
use crate::workflow::unique_keys::holder;
use crate::{ReplicaFault, RowStore};

/// The maximum number of targets that one command handles.
const TARGETS_MAX: usize = 500;

impl Bucket {
    pub(super) fn erase(
        &mut self,
        store: &mut dyn RowStore,
        command: &EraseTasks,
    ) -> Result<Result<ErasureProgress, CommandRefusal>, ReplicaFault> {
        let queue = command.queue.clone();
        let Some((number, _)) = self.named(queue.as_str()) else {
            return Ok(Err(CommandRefusal::QueueNotFound(queue)));
        };

        let tasks: BTreeSet<_> = command.targets.iter().filter_map(|target| target.task()).collect();
        let unread = self.redact_events(store, number, &tasks, command.next_event)?;
        let mut progress = ErasureProgress { queue, handled: 0, erased: 0, next_event: unread.start };
        if !unread.is_empty() {
            return Ok(Ok(progress));
        }

        let targets = &command.targets[..command.targets.len().min(TARGETS_MAX)];
        let handled = self.each_within_budget(store, targets, |bucket, store, target| {
            let has_existed = target.queue() == number && bucket.erase_target(store, target)?;
            progress.erased += u32::from(has_existed);
            Ok(())
        })?;
        progress.handled = handled as u32;

        // Both quote the latest error, and the note does not say of which task.
        if !tasks.is_empty() {
            self.clear_breaker_note(store, number)?;
            self.queue_mut(number)?.health.outcomes.forget_errors();
        }
        Ok(Ok(progress))
    }

    /// Returns whether the target existed.
    fn erase_target(
        &mut self,
        store: &mut dyn RowStore,
        target: ErasureTarget,
    ) -> Result<bool, ReplicaFault> {
        let callback = match target {
            ErasureTarget::Task(id) => return self.erase_task(store, id),
            ErasureTarget::Outgoing(row) => return self.cancel_follow_up(store, row),
            ErasureTarget::SuccessCallback(batch) => key::callback(batch, Callback::Success),
            ErasureTarget::EndCallback(batch) => key::callback(batch, Callback::End),
        };
        Ok(FollowUp::take(store, &callback)?.is_some())
    }

    fn erase_task(&mut self, store: &mut dyn RowStore, id: TaskId) -> Result<bool, ReplicaFault> {
        // Not `reads::get`, which needs the queue's record. A queue that this entry has created has none yet.
        let Some(found) = self.find(store, id)? else { return Ok(false) };
        let body = store
            .get(&key::body(id))?
            .ok_or_else(|| ReplicaFault::corrupt(format!("task {id} has no body row")))?;
        let task_key = read_unlabelled_body(&body)?.key.map(|key| key.name.to_owned());
        drop(body);

        // The kept task may be the last evidence of its failure, and a task that is gone without any counts as done.
        let is_finished = found.state.phase().is_finished();
        if is_finished {
            self.ensure_tombstone(store, id, found.state.phase())?;
        } else {
            self.cancel_one(store, id, &found)?;
        }

        // The purge refuses a cancelled task that its queue has not kept.
        let purged = self.purge_if(store, &TargetTask::id(id, None))?;

        // A key window would keep the key's text. But the key may belong to a newer task by now.
        if let Some(name) = task_key
            && holder(store, id.queue(), &name)?.is_some_and(|holder| holder.id == id && !holder.is_open())
        {
            self.forget_key(store, id.queue(), &name)?;
        }
        Ok(!is_finished || purged.is_ok())
    }
}
