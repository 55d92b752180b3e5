//! Checks outgoing rows and batches against the tasks and the counters of their queues.

use std::collections::BTreeMap;

use z4_types::{TaskId, TaskState};

use super::rows;
use crate::bucket::Bucket;
use crate::codec::StoredValue as _;
use crate::rows::{State, key};
use crate::workflow::hand_over::OutgoingRow;
use crate::{BatchCounts, BucketBatchState, QueueStats, ReplicaFault, RowReader, SourceRowId};

impl Bucket {
    pub(super) fn check_jobs(
        &self,
        store: &dyn RowReader,
        states: &BTreeMap<TaskId, State>,
    ) -> Result<(), ReplicaFault> {
        let require = |holds: bool, what: &str| if holds { Ok(()) } else { Err(ReplicaFault::corrupt(what)) };
        let phase = |task| states.get(&task).map_or(TaskState::Waiting, |state: &State| state.phase());
        let mut parts = BTreeMap::<TaskId, BatchCounts>::new();

        let mut moving = 0;
        for (row, value) in rows(store, b'p', self.id)? {
            let content = OutgoingRow::from_row(&value)?.content;
            if let Some(task) = content.dead_task() {
                let is_indexed =
                    SourceRowId::load(store, &key::moving(task))? == Some(key::read_outgoing(&row)?);
                require(
                    is_indexed && phase(task) == TaskState::Dead,
                    "an outgoing row does not fit its task",
                )?;
                moving += 1;
            }
            if let Some(batch) = content.batch() {
                parts.entry(batch).or_default().open += 1;
            }
        }
        require(moving == rows(store, b'q', self.id)?.len(), "a moving task has no outgoing row")?;

        for (row, value) in rows(store, b'g', self.id)? {
            let task = key::read_id(&row)?;
            let is_open = store.get(&key::body(task))?.is_some() && !phase(task).is_finished();
            require(is_open, "a finished task is still in its batch")?;
            *parts.entry(TaskId::from_row(&value)?).or_default().of_state(phase(task)) += 1;
        }
        for (row, value) in rows(store, b'e', self.id)? {
            let stored =
                BatchCounts { succeeded: 0, cancelled: 0, ..BucketBatchState::from_row(&value)?.counts };
            let id = key::read_by_queue(&row, 3)?;
            let counted = parts.remove(&id).unwrap_or_default();

            // A late `OpenPart` can bring back the dropped part of a finished batch, without the tasks that had joined
            // after its end. Those counts decide nothing. If the home is in another shard, we cannot tell.
            let may_be_finished = crate::batch(store, id)?.is_none_or(|batch| batch.finished.is_some());
            let is_reopened = may_be_finished && stored.open <= counted.open && stored.dead <= counted.dead;
            require(
                stored == counted || is_reopened,
                &format!("a part has {stored:?}, but its tasks are {counted:?}"),
            )?;
        }

        let mut counted = BTreeMap::<u32, QueueStats>::new();
        for letter in QueueStats::JOB_LETTERS {
            for (row, value) in rows(store, letter, self.id)? {
                counted.entry(key::read_queue(&row)?).or_default().count_job_row(letter, &value);
            }
        }
        for (number, queue) in self.queues.iter() {
            let expected = queue.stats.without_jobs().plus(&counted.remove(&number).unwrap_or_default());
            require(queue.stats == expected, "a queue has miscounted its outgoing rows or batches")?;
        }
        require(counted.is_empty(), "outgoing rows or batches have no queue")
    }
}

#[cfg(test)]
mod tests {
    use z4_types::{Millis, QueueName, labels};

    use crate::command::{Command, NewTask};
    use crate::outcome::CommandOutcome;
    use crate::{BatchCommand, BatchCounts, EntryBuilder, MemoryStore, OpenBatch, TaskMachine};

    #[test]
    fn only_a_finished_batch_may_have_a_reopened_part() {
        for is_finished in [true, false] {
            let mut store = MemoryStore::new();
            let mut machine = TaskMachine::open(&store).expect("is empty");
            let mut run = |command| {
                let mut entry = EntryBuilder::new(Millis(1)).with_version(z4_types::ClusterVersion::SECOND);
                entry.push(&command);
                machine.apply(&mut store, &entry.finish()).expect("applies").remove(0)
            };

            let queue = QueueName::new("a").expect("is valid");
            let open = OpenBatch {
                queue: queue.clone(),
                request: None,
                description: String::new(),
                on_success: None,
                on_end: None,
                tasks: Vec::new(),
                is_closed: true,
            };
            let CommandOutcome::BatchOpened(Ok(id)) = run(Command::OpenBatch(Box::new(open))) else {
                panic!("a batch")
            };
            if is_finished {
                run(Command::Batch(id, BatchCommand::Ended { revision: 1, counts: BatchCounts::default() }));
            }

            let late =
                NewTask { metadata: vec![(labels::BATCH.into(), id.to_string())], ..NewTask::default() };
            run(Command::Create { queue, request: None, tasks: vec![late] });
            run(Command::Batch(id, BatchCommand::DropPart(id.bucket())));
            run(Command::Batch(id, BatchCommand::OpenPart(id.bucket())));
            assert_eq!(machine.check(&store).is_ok(), is_finished);
        }
    }
}
