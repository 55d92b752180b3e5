//! Exports the tasks of a queue as lines of JSON, and imports such lines.

use std::collections::BTreeSet;

use z4_access::{Resource, Verb};
use z4_host::{Error, RETRY_AFTER, Repeat};
use z4_tasks::TaskLine;
use z4_tasks::command::{Command, Import};
use z4_tasks::outcome::{Made, Outcome};
use z4_types::limits::{BATCH_LINKS_MAX, BATCH_TASKS_MAX};
use z4_types::{BucketId, Failure, QueueName, TaskId, reason};

use super::Recovery;
use crate::leading::link;
use crate::refused;
use crate::step::Step;
use crate::usage::Amount;

/// The lines of one call may have so many bytes, which is enough for the largest task.
const IMPORT_BYTES_MAX: usize = 4 << 20;

pub(super) static EXPORT: Step<(QueueName, Option<TaskId>), Vec<String>> =
    Step::new("tasks.export", |here, (queue, after)| {
        Box::pin(here.view([BucketId::of(&queue)].into_iter().collect(), move |rows, _| {
            Ok(z4_tasks::export(rows, &queue, after)?
                .iter()
                .map(|line| serde_json::to_string(line).expect("all keys are texts"))
                .collect())
        }))
    });

impl Recovery<'_> {
    /// Returns the tasks that follow `after`, in the order of their ids. At the end there are none.
    pub async fn export_tasks(self, queue: QueueName, after: Option<TaskId>) -> Result<Vec<String>, Failure> {
        [Verb::Read, Verb::ReadPayloads]
            .into_iter()
            .try_for_each(|verb| self.0.authorize(verb, Resource::Queue(queue.as_str())))?;
        self.0.ask(BucketId::of(&queue), &EXPORT, (queue, after)).await
    }

    /// Imports tasks into `queue`, and returns a result for each line. Tasks that are there already stay as they are.
    pub async fn import_tasks(
        self,
        queue: QueueName,
        lines: &[String],
    ) -> Result<Vec<Result<Made, Failure>>, Failure> {
        let call = self.0;
        let bucket = BucketId::of(&queue);
        for verb in [Verb::Push, Verb::Configure] {
            call.authorize(verb, Resource::Queue(queue.as_str()))?;
        }

        let too_large = || {
            Failure::invalid(
                "lines",
                reason::BATCH_TOO_LARGE,
                "are too many or too long; send fewer at a time",
            )
        };
        if lines.len() > BATCH_TASKS_MAX || lines.iter().map(String::len).sum::<usize>() > IMPORT_BYTES_MAX {
            return Err(too_large());
        }

        // A bad line fails alone, and the others are imported.
        let read = |line| {
            serde_json::from_str::<TaskLine>(line)
                .map_err(|error| error.to_string())?
                .into_task(call.handle().wall())
        };
        let mut tasks = Vec::new();
        let checked: Vec<_> = lines.iter().map(|line| read(line).map(|task| tasks.push(task))).collect();

        // Whoever waits for a task learns how it ends, and so needs a right to it. Only tasks of other buckets need
        // links.
        let mut after: BTreeSet<_> = tasks.iter().flat_map(|(task, _)| &task.after).copied().collect();
        if after.len() > BATCH_LINKS_MAX {
            return Err(too_large());
        }
        if !after.is_empty() {
            call.authorize_tasks(&[Verb::Read, Verb::Push, Verb::Consume], after.clone().into_iter()).await?;
        }
        after.retain(|id| id.bucket() != bucket);

        call.session.count_push(Amount {
            tasks: tasks.len() as u64,
            bytes: tasks.iter().map(|(task, _)| task.payload.len() as u64).sum(),
        })?;
        let mut made = Vec::new().into_iter();
        if !tasks.is_empty() {
            let command = Command::Import(Box::new(Import {
                queue,
                standings: link(call, bucket, &after).await?,
                tasks,
            }));
            let Outcome::Created(all) =
                call.propose(bucket, Repeat::Safe, call.prepare(&command, 0, false)?, Some).await?
            else {
                return Err(Error::Overloaded(RETRY_AFTER).into());
            };
            made = all.into_iter();
        }

        // The shard has seen only the good lines. Its results go back to their places among the bad ones.
        Ok(Vec::from_iter(checked.into_iter().map(|checked| match checked {
            Ok(()) => made.next().expect("each task has a result").map_err(|why| refused(&why)),
            Err(why) => Err(Failure::invalid(
                "line",
                reason::FIELD_INVALID,
                format_args!("is not an exported task: {why:.200}"),
            )),
        })))
    }
}
