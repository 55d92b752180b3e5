//! Cancel: ends tasks that have not finished yet. If a consumer is working on one, it learns of this when it
//! settles.

use z4_types::{ClusterVersion, TaskId};

use crate::bucket::Bucket;
use crate::command::{TargetTask, TaskRef};
use crate::outcome::CommandRefusal;
use crate::{ReplicaFault, RowStore};

impl Bucket {
    pub(super) fn cancel(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
    ) -> Result<Result<(), CommandRefusal>, ReplicaFault> {
        let Some(found) = self.find(store, id)?.filter(|found| !found.state.phase().is_finished()) else {
            return Ok(Err(CommandRefusal::NotFound(id)));
        };
        if let Some(refusal) = self.refuse_cancel(store, id)? {
            return Ok(Err(refusal));
        }
        self.cancel_one(store, id, &found).map(Ok)
    }

    /// A cancel promises that the task won't run, and the copy of a moving task may exist already.
    pub(super) fn refuse_cancel(
        &self,
        store: &dyn RowStore,
        id: TaskId,
    ) -> Result<Option<CommandRefusal>, ReplicaFault> {
        if self.version < ClusterVersion::THIRD { Ok(None) } else { self.refuse_if_moving(store, id) }
    }

    /// Cancels a task that is named by its id or key. If the caller names an etag, the task must still have it.
    pub(crate) fn cancel_if(
        &mut self,
        store: &mut dyn RowStore,
        target: &TargetTask,
    ) -> Result<Result<(), CommandRefusal>, ReplicaFault> {
        let (id, found) = match self.target(store, target)? {
            Ok(task) => task,
            Err(refusal) => return Ok(Err(refusal)),
        };
        if let Some(refusal) = self.refuse_cancel(store, id)? {
            return Ok(Err(refusal));
        }

        // A key can name two tasks. The second one would run as soon as the first is cancelled.
        let names_key = self.version >= ClusterVersion::THIRD && matches!(target.which, TaskRef::Key { .. });
        if names_key
            && let Some(next) = self.next_with_key(store, id, &found.state)?
            && let Some(behind) = self.find(store, next)?.filter(|behind| !behind.state.phase().is_finished())
        {
            self.cancel_one(store, next, &behind)?;
        }
        self.cancel_one(store, id, &found).map(Ok)
    }
}
