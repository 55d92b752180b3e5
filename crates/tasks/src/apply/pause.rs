//! Pause and resume: stops a queue from delivering tasks, or lets it go on.
//!
//! Consumers keep the leases they have, but are told to give back what they have not begun.
//! Leases and TTLs end as usual. After a resume the queue
//! counts as touched, because it may have tasks that are due.

use z4_types::limits::NOTE_BYTES_MAX;

use crate::bucket::Bucket;
use crate::codec::cut;
use crate::command::PauseQueue;
use crate::outcome::CommandRefusal;
use crate::queue::paused::PauseInfo;
use crate::rows::DeliveryState;
use crate::{ReplicaFault, RowStore};

impl Bucket {
    pub(super) fn pause(
        &mut self,
        store: &mut dyn RowStore,
        pause: &PauseQueue,
    ) -> Result<Result<(), CommandRefusal>, ReplicaFault> {
        let Some((number, queue)) = self.named(pause.queue.as_str()) else {
            return Ok(Err(CommandRefusal::QueueNotFound(pause.queue.clone())));
        };
        let was_paused = queue.config.as_ref().is_some_and(|config| config.paused.is_some());
        let paused = pause.paused.then(|| PauseInfo {
            since: self.time().wall,
            note: cut(&pause.note, NOTE_BYTES_MAX).to_owned(),
            author: cut(&pause.author, NOTE_BYTES_MAX).to_owned(),
            until: None,
        });
        // The breaker starts counting from zero.
        let served = &mut self.queue_mut(number)?.served;
        *served = DeliveryState { bucket: served.bucket, ..DeliveryState::default() };
        self.configure(store, number, |config| config.paused = paused)?;
        if was_paused && !pause.paused {
            self.touch(number)?;
        }
        Ok(Ok(()))
    }
}
