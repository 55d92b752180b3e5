//! Cancel: ends tasks that have not finished yet. If a consumer is working on one, it learns of this when it
//! settles.

use z4_types::TaskId;

use crate::bucket::Bucket;
use crate::command::Target;
use crate::outcome::Refusal;
use crate::{Fault, Store};

impl Bucket {
    pub(super) fn cancel(&mut self, store: &mut dyn Store, id: TaskId) -> Result<Result<(), Refusal>, Fault> {
        match self.find(store, id)?.filter(|found| !found.state.phase().is_finished()) {
            Some(found) => self.cancel_one(store, id, &found).map(Ok),
            None => Ok(Err(Refusal::NotFound(id))),
        }
    }

    /// Cancels a task that is named by its id or key. If the caller names an etag, the task must still have it.
    pub(crate) fn cancel_if(
        &mut self,
        store: &mut dyn Store,
        target: &Target,
    ) -> Result<Result<(), Refusal>, Fault> {
        match self.target(store, target)? {
            Ok((id, found)) => self.cancel_one(store, id, &found).map(Ok),
            Err(refusal) => Ok(Err(refusal)),
        }
    }
}
