//! Groups that are no longer serial, but still wait for a failed task.
//!
//! In a serial group, tasks run one at a time and in order. If one fails, the others wait until it is tried again.
//! When somebody switches this off, for the group, the queue or a policy, the others must not wait any longer. The
//! failed task must, because of its back-off. So it leaves its place at the front, and gets the place of a failed
//! task in a normal group: at the time of its next try.
//!
//! # Invariants
//! - Each entry moves a limited number of such tasks at its end. `Advance` commands, which are due at once, move
//!   the rest.
//! # Not here
//! - Finding these groups: `fair.rs` does, whenever limits change.

use z4_machine::bug_log::WorkScope;
use z4_types::TaskId;

use crate::bucket::Bucket;
use crate::fair::SerialHold;
use crate::{ReplicaFault, RowStore};

/// When a group is no longer serial, its tasks need not wait for a failed one any more, so the failed task is put
/// back among the other waiting tasks. This is how many such tasks each log entry moves at most. It takes a few
/// milliseconds.
const HOLDS_PER_ENTRY: u32 = 1_000;

impl Bucket {
    /// When a group is no longer serial, its tasks need not wait for a failed one any more. This puts a limited
    /// number of such failed tasks back among the other waiting tasks. It is called at the end of each entry.
    pub(crate) fn release_some_holds(&mut self, store: &mut dyn RowStore) -> Result<(), ReplicaFault> {
        self.isolated(WorkScope::Timers(self.id), |bucket| bucket.release_holds(store, HOLDS_PER_ENTRY))
            .map(|_| ())
    }

    /// When a group is no longer serial, its tasks need not wait for a failed one any more. This puts up to `limit`
    /// such failed tasks back among the other waiting tasks, and returns how many they were.
    pub(crate) fn release_holds(
        &mut self,
        store: &mut dyn RowStore,
        limit: u32,
    ) -> Result<u32, ReplicaFault> {
        let mut lifted = 0;
        while lifted < limit
            && !self.budget.is_used_up()
            && let Some(&number) = self.group_index.needless_holds.first()
        {
            let Some(hold) = self.needless_hold(number) else {
                self.group_index.needless_holds.remove(&number);
                continue;
            };
            let id = TaskId(hold.point.1);
            let found = self.find(store, id)?.ok_or_else(|| {
                ReplicaFault::corrupt(format!("a group waits for task {id}, which does not exist"))
            })?;
            let texts = self.texts(store, id)?;
            self.unschedule(store, id, &found.state)?;
            let (mut state, time) = (found.state, self.time());
            self.wait_out(&mut state, hold.until.since(time.elapsed));
            let until = time.wall_at(hold.until);
            self.wait_again(store, id, Some(&found.state), &mut state, until, texts.as_texts())?;
            self.budget.end_step(store);
            lifted += 1;
        }
        // A replica that opens its rows now does not know of a queue in which nothing is left to do. So this one must
        // forget it, too.
        while let Some(&number) = self.group_index.needless_holds.first()
            && self.needless_hold(number).is_none()
        {
            self.group_index.needless_holds.remove(&number);
        }
        Ok(lifted)
    }

    /// Returns a failed task of the queue for which the other tasks of its group still wait, although the group is no
    /// longer serial.
    fn needless_hold(&mut self, number: u32) -> Option<SerialHold> {
        self.queues[number].as_mut()?.groups.as_mut()?.first_needless_hold()
    }
}
