//! Changes that the leader reports at once to consumers, and to callers who wait for a task.
//!
//! They are kept only in memory, and only until the next entry. No row depends on them. Whoever misses one, for example
//! because the leader has changed, finds out the same by asking.

mod state;

use bytes::Bytes;
use z4_types::{TaskId, TaskState};

use crate::bucket::Bucket;
use crate::rows::State;
use crate::{ReplicaFault, RowStore, TaskMachine};
pub(crate) use state::Notifications;
pub use state::{RevocationReason, TaskEnd, TaskNotification};

impl TaskMachine {
    /// Returns the news of the last log entry, once.
    pub fn take_news(&mut self) -> Vec<TaskNotification> {
        let mut news = Vec::new();
        for id in &self.active {
            if let Some(bucket) = &mut self.buckets[usize::from(id.number())] {
                news.append(&mut bucket.notifications.pending);
            }
        }
        news
    }

    /// Begins or stops to report the end of an open task. Watching stops by itself when the task has ended or its
    /// bucket has left.
    pub fn watch(&mut self, id: TaskId, is_watched: bool) {
        let Some(bucket) = &mut self.buckets[usize::from(id.bucket().number())] else { return };
        if is_watched {
            bucket.notifications.watched.insert(id)
        } else {
            bucket.notifications.watched.remove(&id)
        };
    }
}

impl Bucket {
    /// Notes that the lease of a task is about to be ended, if it has one.
    pub(crate) fn revoke(
        &mut self,
        store: &dyn RowStore,
        id: TaskId,
        state: &State,
        why: RevocationReason,
    ) -> Result<(), ReplicaFault> {
        if state.phase() == TaskState::Leased {
            self.notifications.pending.push(TaskNotification::Revoked(
                self.queue(state.queue)?.name.clone(),
                self.owner(store, id, state)?,
                state.token,
                why,
            ));
        }
        Ok(())
    }

    /// Queues a notification when a watched task finishes or dies.
    #[inline]
    pub(crate) fn notify_waiters(
        &mut self,
        id: TaskId,
        state: TaskState,
        result: Option<&[u8]>,
        error: impl FnOnce() -> String,
    ) {
        if self.notifications.watched.remove(&id) {
            let result = Some(Bytes::copy_from_slice(result.unwrap_or_default()));
            self.notifications
                .pending
                .push(TaskNotification::Ended(id, TaskEnd { state, result, last_error: error() }));
        }
    }
}
