//! Ack: a consumer reports that a task is done. Whether it is then kept: `lifecycle/retention.rs`.

use z4_types::{TaskId, TaskState};

use crate::bucket::Bucket;
use crate::lifecycle::TaskEnding;
use crate::lifecycle::index::FoundTask;
use crate::outcome::SettleResult;
use crate::rows::{State, Texts};
use crate::{ReplicaFault, RowStore};

impl Bucket {
    /// Marks a task as done. `result` is stored only if the task is kept. The caller has
    /// checked the lease.
    pub(super) fn ack(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        state: &State,
        texts: Texts<'_>,
        result: Option<&[u8]>,
    ) -> Result<SettleResult, ReplicaFault> {
        if state.phase() == TaskState::Leased {
            self.delivery_ended(store, state, None)?;
            self.loosen_throttle(state)?;
        }
        let ending = TaskEnding { result, texts: Some(texts), ..TaskEnding::of(TaskState::Done) };
        self.end(store, id, &FoundTask { state: *state, has_state: true }, ending)?;
        self.failpoint("ack", state.queue)?;
        Ok(SettleResult::Acked)
    }
}
