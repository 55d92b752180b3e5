//! Redrive: gives a dead task a full set of new attempts.
//!
//! Unless the task has limits of its own, the number of attempts and the back-off come from the present settings
//! of its queue. So if somebody raises them after an incident and then redrives, the tasks get the new values. The
//! last error stays until there is a new one. The task has no TTL any more.

use z4_types::{DurationMs, Millis, TaskState};

use crate::bucket::Bucket;
use crate::command::TargetTask;
use crate::outcome::CommandRefusal;
use crate::{ReplicaFault, RowStore};

impl Bucket {
    /// Makes a dead task due again after `delay`, and returns that time.
    pub(crate) fn redrive(
        &mut self,
        store: &mut dyn RowStore,
        target: &TargetTask,
        delay: DurationMs,
    ) -> Result<Result<Millis, CommandRefusal>, ReplicaFault> {
        let (id, dead) = match self.target(store, target)? {
            Ok((id, found)) if found.state.phase() == TaskState::Dead => (id, found.state),
            Ok((id, _)) => return Ok(Err(CommandRefusal::TaskNotDead(id))),
            Err(refusal) => return Ok(Err(refusal)),
        };
        if let Some(refusal) = self.refuse_if_moving(store, id)? {
            return Ok(Err(refusal));
        }

        match self.reclaim_key(store, id, dead)? {
            Ok(dead) => self.revive(store, id, dead, delay).map(Ok),
            Err(refusal) => Ok(Err(refusal)),
        }
    }
}
