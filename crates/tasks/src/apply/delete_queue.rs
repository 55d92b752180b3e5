//! DeleteQueue: deletes a queue that has no tasks and no schedules, together with its counters.

use z4_types::{QueueName, TaskId};

use crate::bucket::Bucket;
use crate::outcome::CommandRefusal;
use crate::{ReplicaFault, RowStore};

impl Bucket {
    pub(super) fn delete_queue(
        &mut self,
        store: &mut dyn RowStore,
        name: &str,
        etag: Option<u64>,
    ) -> Result<Result<(), CommandRefusal>, ReplicaFault> {
        let queue = QueueName::new(name).expect("validated when the entry was read");
        let Some((number, record)) = self.named(name) else {
            return Ok(Err(CommandRefusal::QueueNotFound(queue)));
        };
        let (tasks, awaited) = (record.tasks() - record.stats.recent, record.stats.awaited);
        let revision = record.config.as_deref().map_or(0, |config| config.revision);
        if let Some(refusal) = self.changed(&queue, etag) {
            return Ok(Err(refusal));
        }
        if tasks > 0 {
            return Ok(Err(CommandRefusal::QueueNotEmpty { queue, tasks }));
        }
        if awaited > 0 {
            // Other tasks still refer to this queue by its number, and a new queue could get the same number.
            return Ok(Err(CommandRefusal::QueueAwaited(queue)));
        }
        if record.stats.has_jobs() {
            return Ok(Err(CommandRefusal::QueueHasJobs(queue)));
        }
        if let Some(schedule) = self.first_schedule(store, number)? {
            return Ok(Err(CommandRefusal::QueueHasSchedules { queue, schedule }));
        }
        if !self.forget_keys(store, number)? {
            return Ok(Err(CommandRefusal::KeysNotEmpty(queue)));
        }

        // Request ids outlive their queue, and must not drop the tasks of a new queue with the same name.
        self.reset_deduplication(store, number, TaskId(u128::MAX))?;
        self.trim_finished_batches(store, number, 0)?;
        // Nobody has asked for the recent tasks, so they go with their queue.
        while self.queue(number)?.stats.recent > 0 {
            self.evict_recent(store, number, false)?;
        }

        // Some rows are usually written at the end of the entry, with the queue's record. That will not happen for
        // a deleted queue, so write (and thereby delete) them now.
        let now = self.time().wall;
        let queue = self.queue_mut(number)?;
        queue.steps.write(store, number, now)?;
        queue.prompt.write(store, number, 0)?;
        self.write_groups(store, number)?;
        self.forget_queue(store, number)?;
        self.spend_etag(revision);
        Ok(Ok(()))
    }
}
