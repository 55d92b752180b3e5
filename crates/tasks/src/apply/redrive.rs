//! Redrive: gives a dead task a full set of new attempts.
//!
//! Unless the task has limits of its own, the number of attempts and the back-off come from the present settings
//! of its queue. So if somebody raises them after an incident and then redrives, the tasks get the new values. The
//! last error stays until there is a new one. The task has no TTL any more.

use z4_types::{Duration, Millis, TaskState};

use crate::bucket::Bucket;
use crate::command::Target;
use crate::events::event::{EventKind, Facts};
use crate::outcome::Refusal;
use crate::rows::State;
use crate::{Fault, Store};

impl Bucket {
    /// Makes a dead task due again after `delay`, and returns that time.
    pub(crate) fn redrive(
        &mut self,
        store: &mut dyn Store,
        target: &Target,
        delay: Duration,
    ) -> Result<Result<Millis, Refusal>, Fault> {
        let (id, dead) = match self.target(store, target)? {
            Ok((id, found)) if found.state.phase() == TaskState::Dead => (id, found.state),
            Ok((id, _)) => return Ok(Err(Refusal::TaskNotDead(id))),
            Err(refusal) => return Ok(Err(refusal)),
        };
        if let Some(refusal) = self.refuse_if_moving(store, id)? {
            return Ok(Err(refusal));
        }

        self.count_in_batch(store, id, TaskState::Dead, TaskState::Waiting)?;
        let texts = self.texts(store, id)?;
        self.remove_from_indexes(store, id, &dead)?;
        let policy = self.policy_now(store, id, dead.queue)?;
        let due = self.time().wall + delay;
        let mut state = State {
            failures: 0,
            interruptions: 0,
            takes_late_ack: false,
            ttl_at: Millis::NEVER,
            policy,
            ..dead
        };
        self.wait_out(&mut state, delay);
        let due = self.wait_again(store, id, Some(&dead), &mut state, due, texts.as_texts())?;
        self.emit(store, state.queue, id, EventKind::Redriven, || Facts::due(due))?;
        Ok(Ok(due))
    }
}
