//! A batch at its home: opening and closing it, its callbacks, and reading it.

use z4_types::limits::{BATCHES_PER_QUEUE_MAX, FINISHED_BATCHES_MAX, OUTGOING_BYTES_MAX};
use z4_types::{BucketId, ClusterVersion, QueueName, TaskId, labels};

use super::{Batch, BatchCommand, BatchCounts, OpenBatch};
use crate::bucket::Bucket;
use crate::codec::StoredValue as _;
use crate::command::FollowUp;
use crate::outcome::CommandRefusal;
use crate::queue::decrease;
use crate::reads::queue_number;
use crate::request_ids::EarlierRequest;
use crate::rows::key::{self, Callback, RequestScope};
use crate::rows::stored_texts::StoredText;
use crate::{ReplicaFault, RowReader, RowStore};

/// Among how many of a queue's oldest batches the survey looks for one that is not closed.
const SURVEYED_BATCHES_MAX: usize = 256;

/// Returns a batch, unless it has finished long ago.
///
/// # Errors
/// If storage fails.
pub fn batch(store: &dyn RowReader, id: TaskId) -> Result<Option<Batch>, ReplicaFault> {
    match Batch::load(store, &key::batch(id))? {
        None => Batch::load(store, &key::finished_batch(id)),
        unfinished => Ok(unfinished),
    }
}

/// Returns up to `limit` finished or unfinished batches of a queue that follow `after`, the oldest first. It may
/// read all unfinished ones, so do not call it on a shard's thread.
///
/// # Errors
/// If storage fails.
pub fn batches(
    store: &dyn RowReader,
    queue: &QueueName,
    are_finished: bool,
    after: Option<TaskId>,
    limit: usize,
) -> Result<Vec<Batch>, ReplicaFault> {
    let Some(number) = queue_number(store, queue)? else { return Ok(Vec::new()) };

    // A batch is archived some time after it has finished, and its callback may look for it before that.
    let mut found = Vec::new();
    let mut read_to = after;
    while found.len() < limit {
        let unarchived = page(store, key::of_queue(b'c', number), read_to, limit)?;
        let Some(last) = unarchived.last() else { break };
        read_to = Some(last.id);
        found.extend(unarchived.into_iter().filter(|batch| batch.finished.is_some() == are_finished));
    }

    if are_finished {
        found.extend(page(store, key::of_queue(b'j', number), after, limit)?);
        found.sort_by_key(|batch| batch.id);
    }
    found.truncate(limit);
    Ok(found)
}

/// Returns up to `limit` batches of a bucket that follow `after` and are not archived yet.
///
/// # Errors
/// If storage fails.
pub fn batches_in(
    store: &dyn RowReader,
    bucket: BucketId,
    after: Option<TaskId>,
    limit: usize,
) -> Result<Vec<Batch>, ReplicaFault> {
    page(store, key::span(b'c', bucket).map(Vec::from), after, limit)
}

pub(crate) fn oldest_unclosed(store: &dyn RowReader, queue: u32) -> Result<Option<TaskId>, ReplicaFault> {
    let oldest = page(store, key::of_queue(b'c', queue), None, SURVEYED_BATCHES_MAX)?;
    Ok(oldest.iter().find(|batch| !batch.is_closed).map(|batch| batch.id))
}

fn page(
    store: &dyn RowReader,
    [from, to]: [Vec<u8>; 2],
    after: Option<TaskId>,
    limit: usize,
) -> Result<Vec<Batch>, ReplicaFault> {
    let behind = after.map(|id| [key::of_task(from[0], id), vec![0]].concat());
    let rows = Batch::scan(store, &behind.unwrap_or_default().max(from), &to, limit)?;
    Ok(rows.into_iter().map(|(_, batch)| batch).collect())
}

impl Bucket {
    pub(crate) fn open_batch(
        &mut self,
        store: &mut dyn RowStore,
        open: OpenBatch,
    ) -> Result<Result<TaskId, CommandRefusal>, ReplicaFault> {
        let stale = match open
            .request
            .map(|request| self.recall(store, RequestScope::Opened, request))
            .transpose()?
        {
            Some(EarlierRequest::Answered(answer)) => {
                return answer
                    .ids
                    .first()
                    .map(|id| Ok(*id))
                    .ok_or_else(|| ReplicaFault::corrupt("an answer has no batch"));
            }
            Some(EarlierRequest::TooOld(at)) => Some(at),
            _ => None,
        };
        if let Some(refusal) = self.refuse_batch(&open.queue) {
            return Ok(Err(refusal));
        }

        let number = self.intern(store, open.queue.as_str())?;
        self.tune_events(number)?;
        let id = self.next_id(number);
        self.meta.next_counter += 1;
        if let Some(request) = open.request {
            self.remember(store, RequestScope::Opened, request, stale, std::iter::once(id), Some(id))?;
        }

        let batch = Batch {
            id,
            description: open.description,
            queues: vec![open.queue],
            is_closed: open.is_closed,
            is_cancelled: false,
            has_ended: false,
            sweeps: 0,
            finished: None,
            reopenings: 0,
        };
        batch.save(store, &key::batch(id));
        self.queue_mut(number)?.stats.batches += 1;
        self.entry.has_new_jobs = true;
        self.open_part(store, id)?;

        for (kind, callback) in [(Callback::Success, open.on_success), (Callback::End, open.on_end)] {
            if let Some(callback) = callback {
                callback.save(store, &key::callback(id, kind));
            }
        }
        for mut first in open.tasks {
            labels::set(&mut first.task.metadata, labels::BATCH, id.to_string());
            self.send(store, number, first)?;
        }
        Ok(Ok(id))
    }

    fn refuse_batch(&self, name: &QueueName) -> Option<CommandRefusal> {
        match self.named(name.as_str()).map(|(_, queue)| queue.stats) {
            None => self.queues_full().map(CommandRefusal::TooManyQueues),
            Some(stats) if stats.batches >= BATCHES_PER_QUEUE_MAX => {
                Some(CommandRefusal::TooManyBatches(name.clone()))
            }
            Some(stats) if stats.outgoing_bytes >= OUTGOING_BYTES_MAX => {
                Some(CommandRefusal::FollowUpsRefused(StoredText::TooManyOutgoing.to_string()))
            }
            Some(_) => None,
        }
    }

    pub(crate) fn batch_step(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        step: BatchCommand,
    ) -> Result<Result<(), CommandRefusal>, ReplicaFault> {
        match step {
            BatchCommand::OpenPart(_) => self.open_part(store, id).map(Ok),
            BatchCommand::Sweep { number, cancels, .. } => self.sweep(store, id, number, cancels).map(Ok),
            BatchCommand::DropPart(_) => self.drop_part(store, id).map(Ok),
            BatchCommand::Seal { revision, .. } => self.seal_part(store, id, revision).map(Ok),
            BatchCommand::Unseal { number, .. } => self.unseal_part(store, id, number).map(Ok),
            BatchCommand::Archive => self.archive(store, id).map(Ok),
            step => self.change_batch(store, id, step),
        }
    }

    fn change_batch(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        step: BatchCommand,
    ) -> Result<Result<(), CommandRefusal>, ReplicaFault> {
        let Some(mut batch) = batch(store, id)? else { return Ok(Err(CommandRefusal::BatchNotFound(id))) };
        match step {
            // The caller's `OpenPart` may have brought back a dropped part, which would accept its push.
            BatchCommand::Join(_) if batch.finished.is_some() && self.version >= ClusterVersion::THIRD => {
                return Ok(Err(CommandRefusal::BatchFinished(id)));
            }

            // These are repeats.
            BatchCommand::Close if batch.is_closed => return Ok(Ok(())),
            BatchCommand::Cancel if batch.is_cancelled => return Ok(Ok(())),
            BatchCommand::Join(queue) if batch.queues.contains(&queue) => return Ok(Ok(())),

            _ if batch.finished.is_some() => return Ok(Err(CommandRefusal::BatchFinished(id))),
            BatchCommand::Retry if batch.is_cancelled => return Ok(Err(CommandRefusal::BatchFinished(id))),
            BatchCommand::Join(queue) if !batch.has_room_for(&queue, self.version) => {
                return Ok(Err(CommandRefusal::BatchTooWide(id)));
            }

            BatchCommand::Join(queue) => batch.queues.push(queue),
            BatchCommand::Close => batch.is_closed = true,
            BatchCommand::Retry => batch.sweeps += 1,
            BatchCommand::Reopen => batch.reopenings += 1,
            BatchCommand::Cancel => {
                batch = Batch { is_closed: true, is_cancelled: true, sweeps: batch.sweeps + 1, ..batch };
            }
            BatchCommand::Ended { revision, counts } if revision == batch.revision() => {
                self.end_batch(store, &mut batch, counts)?;
            }
            _ => return Ok(Ok(())),
        }

        batch.save(store, &key::batch(id));
        self.entry.has_new_jobs = true;
        Ok(Ok(()))
    }

    fn end_batch(
        &mut self,
        store: &mut dyn RowStore,
        batch: &mut Batch,
        counts: BatchCounts,
    ) -> Result<(), ReplicaFault> {
        batch.has_ended = true;
        let mut due = Vec::from_iter(FollowUp::take(store, &key::callback(batch.id, Callback::End))?);

        // With dead tasks, it can still succeed after a retry.
        if counts.dead == 0 {
            batch.finished = Some((self.time().wall, counts));
            let on_success = FollowUp::take(store, &key::callback(batch.id, Callback::Success))?;
            due.extend(on_success.filter(|_| counts.cancelled == 0 && !batch.is_cancelled));
        }

        let BatchCounts { succeeded, dead, cancelled, .. } = counts;
        let numbers =
            [("total", counts.total()), ("succeeded", succeeded), ("dead", dead), ("cancelled", cancelled)];
        for mut callback in due {
            labels::set(&mut callback.task.metadata, labels::CALLBACK_OF, batch.id.to_string());
            for (name, number) in numbers {
                labels::set(
                    &mut callback.task.metadata,
                    &format!("{}.{name}", labels::BATCH),
                    number.to_string(),
                );
            }
            self.send(store, batch.id.queue(), callback)?;
        }
        Ok(())
    }

    fn archive(&mut self, store: &mut dyn RowStore, id: TaskId) -> Result<(), ReplicaFault> {
        let Some(batch) = Batch::load(store, &key::batch(id))?.filter(|batch| batch.finished.is_some())
        else {
            return Ok(());
        };
        self.trim_finished_batches(store, id.queue(), FINISHED_BATCHES_MAX - 1)?;

        store.delete(&key::batch(id));
        batch.save(store, &key::finished_batch(id));
        let stats = &mut self.queue_mut(id.queue())?.stats;
        stats.finished_batches += 1;
        decrease(&mut stats.batches, "batch")
    }

    /// Deletes the finished batches of a queue, apart from the newest `kept`.
    pub(crate) fn trim_finished_batches(
        &mut self,
        store: &mut dyn RowStore,
        queue: u32,
        kept: u64,
    ) -> Result<(), ReplicaFault> {
        let too_many = self.queue(queue)?.stats.finished_batches.saturating_sub(kept);
        for batch in page(store, key::of_queue(b'j', queue), None, too_many as usize)? {
            store.delete(&key::finished_batch(batch.id));
            self.queue_mut(queue)?.stats.finished_batches -= 1;
        }
        Ok(())
    }
}
