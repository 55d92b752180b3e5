//! Exports the tasks of a queue as lines of JSON, and imports such lines.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use z4_access::{Resource, Verb};
use z4_host::{Error, Idempotency, RETRY_AFTER, ReplicaFault, RetryBackoff, SalvagedRows, ShardSalvage};
use z4_tasks::ExportedTask;
use z4_tasks::command::{ExportedState, ImportTasks, NewTask};
use z4_tasks::outcome::{CommandOutcome, CommandRefusal, CreatedTask};
use z4_types::limits::{BATCH_LINKS_MAX, BATCH_TASKS_MAX};
use z4_types::{BucketId, ErrorKind, Failure, Millis, QueueName, RequestId, TaskId, reason};

use super::RecoveryApi;
use crate::admission::Admitted;
use crate::ids::derived_request_id;
use crate::leader_jobs::link;
use crate::refusals::{in_part, refused};
use crate::rpc::Rpc;

/// The lines of one call may have so many bytes. A single line may have more, because escapes can make it six times as
/// large as its task.
const IMPORT_BYTES_MAX: usize = 4 << 20;
/// An import raises the counter of ids that all queues of a bucket share. A tenant may raise it to this many for each
/// millisecond since 1970. With a fixed limit, the next ids of its neighbours could never be imported (ADR-0050).
const COUNTERS_PER_MS: u64 = 32;
/// A page names so many missing tasks.
const MISSING_MAX: usize = 10_000;
/// How often a page with damage is read. Each try can find more damage, or reach a leader that has not found it yet.
const DAMAGED_TRIES: usize = 8;

pub(super) static EXPORT: Rpc<(QueueName, Option<TaskId>), Vec<String>> =
    Rpc::new("tasks.export", |context, (queue, after)| {
        Box::pin(context.view([BucketId::of(&queue)].into_iter().collect(), move |rows, _| {
            Ok(lines(rows, &queue, after)?)
        }))
    });

/// This reads the damaged sections and the indexes of the bucket. So it is only for pages on which [`EXPORT`] fails.
pub(super) static EXPORT_READABLE: Rpc<(QueueName, Option<TaskId>), ExportPage> =
    Rpc::new("tasks.export-readable", |context, (queue, after)| {
        let shard = context.shard;
        Box::pin(context.view(BucketId::of(&queue).into(), move |rows, _| {
            let mut salvage = ShardSalvage::of(rows.0).map_err(ReplicaFault::from)?;
            let has_gaps = !salvage.gaps().is_empty();
            let mut rows = SalvagedRows::all(&mut salvage);

            let lost = z4_tasks::lost_tasks(&mut rows, &queue)?.into_iter();
            let missing = lost.filter(|id| Some(*id) > after).take(MISSING_MAX).collect();
            let damage =
                has_gaps.then(|| Error::damaged(shard, "tasks may be missing or outdated").to_string());
            Ok(ExportPage {
                lines: lines(&rows, &queue, after)?,
                damage: damage.unwrap_or_default(),
                missing,
            })
        }))
    });

/// A page of an export.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ExportPage {
    /// One object of JSON for each task. Empty at the end.
    pub lines: Vec<String>,
    /// What to do about the damage that this page has met. Empty if there was none.
    pub damage: String,
    /// Tasks from this page on that cannot be read.
    pub missing: Vec<TaskId>,
}

fn lines(
    rows: &dyn z4_tasks::RowReader,
    queue: &QueueName,
    after: Option<TaskId>,
) -> Result<Vec<String>, ReplicaFault> {
    let tasks = z4_tasks::export(rows, queue, after)?;
    Ok(tasks.iter().map(|line| serde_json::to_string(line).expect("all keys are texts")).collect())
}

impl RecoveryApi<'_> {
    /// Returns whether the caller may export the tasks of a queue.
    #[must_use]
    pub fn may_export(self, queue: &QueueName) -> bool {
        self.0.session.allows(Verb::Read, Resource::Queue(queue.as_str())) && self.0.shows_payloads(queue)
    }

    /// Returns the tasks that follow `after`, in the order of their ids. At the end there are none.
    pub async fn export_tasks(
        self,
        queue: QueueName,
        after: Option<TaskId>,
        skips_damage: bool,
    ) -> Result<ExportPage, Failure> {
        [Verb::Read, Verb::ReadPayloads]
            .into_iter()
            .try_for_each(|verb| self.0.authorize(verb, Resource::Queue(queue.as_str())))?;
        self.0.queues().refuse_pattern(&queue).await?;

        let bucket = BucketId::of(&queue);
        let whole = self.0.ask(bucket, &EXPORT, (queue.clone(), after)).await;
        let mut page = whole.map(|lines| ExportPage { lines, ..ExportPage::default() });

        for _ in 0..DAMAGED_TRIES {
            if !skips_damage || !page.as_ref().is_err_and(|failure| failure.kind == ErrorKind::Corrupt) {
                break;
            }
            page = self.0.ask(bucket, &EXPORT_READABLE, (queue.clone(), after)).await;
        }

        let page = page?;
        let text = || format!("export the tasks of queue {queue}");
        self.0.audit_series("tasks-exported", queue.as_str(), page.lines.len() as u64, text).await;
        Ok(page)
    }

    /// Imports tasks into `queue`, and returns a result for each line. Tasks that are there already stay as they are.
    /// A retry with the same `request` also skips the tasks that have finished since the first attempt.
    pub async fn import_tasks(
        self,
        queue: QueueName,
        request: Option<RequestId>,
        lines: &[String],
    ) -> Result<Vec<Result<CreatedTask, Failure>>, Failure> {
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
        let bytes = lines.iter().map(String::len).sum::<usize>();
        if lines.len() > BATCH_TASKS_MAX || lines.len() > 1 && bytes > IMPORT_BYTES_MAX {
            return Err(too_large());
        }

        // A bad line fails alone, and the others are imported.
        let now = call.handle().wall();
        let has_all_queues = call.session.allows(Verb::Configure, Resource::Queues("*"));
        let read = |line| {
            let mut line = serde_json::from_str::<ExportedTask>(line).map_err(|error| error.to_string())?;
            let request = line.request_hash.take().map(|hash| match u128::from_str_radix(&hash, 16) {
                Ok(original) if has_all_queues && line.queue == queue.as_str() => RequestId(original),
                // A forged line could use up the request id of another queue's producer.
                _ => derived_request_id(&format!("follow-up {queue} {hash}")),
            });
            let (task, past) = line.into_task(now)?;
            if !has_all_queues && past.id.counter() > now.0 * COUNTERS_PER_MS {
                return Err(
                    "its `id` would exhaust an id range that other queues share; an admin can import it"
                        .to_owned(),
                );
            }
            Ok((NewTask { request, ..task }, past))
        };
        let mut tasks = Vec::new();
        let mut bad_lines = BadLines::default();
        let mut checked = Vec::with_capacity(lines.len());
        // We retry too if the shard's leader changes, so each import needs a request id.
        let request = request.unwrap_or_else(|| call.handle().router().local.request_id());
        for (number, line) in lines.iter().enumerate() {
            let task = read(line).and_then(|task| bad_lines.check_dependencies(&task).map(|()| task));
            let task = task.map(|(task, past)| {
                let own = derived_request_id(&format!("import {} {queue} {number} {}", request.0, past.id));
                (NewTask { request: task.request.or(Some(own)), ..task }, past)
            });
            checked.push(task.map(|task| tasks.push(task)).inspect_err(|_| bad_lines.add(line)));
        }

        if dependencies(&tasks).len() > BATCH_LINKS_MAX {
            return Err(too_large());
        }

        let mut made = Vec::new().into_iter();
        if !tasks.is_empty() {
            let mut import = call.admit_import(queue.clone(), tasks).await?;
            let text = || format!("import tasks into queue {queue}");
            call.audit_series("tasks-imported", queue.as_str(), import.tasks.len() as u64, text).await;

            // Only dependencies in other buckets need links.
            let mut after = dependencies(&import.tasks);
            after.retain(|id| id.bucket() != bucket);
            import.set_standings(link(call, bucket, &after).await?);
            made = self.import_in_portions(import, &after).await?.into_iter();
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

    /// Proposes an import until the work budget has let all its tasks through, or fails as a whole. If the caller went
    /// on with its next lines instead, their missing dependencies would count as done.
    async fn import_in_portions(
        self,
        mut rest: Admitted<ImportTasks>,
        after: &BTreeSet<TaskId>,
    ) -> Result<Vec<Result<CreatedTask, CommandRefusal>>, Failure> {
        let mut results = Vec::with_capacity(rest.tasks.len());
        let mut pauses = RetryBackoff::default();
        while !rest.tasks.is_empty() {
            let portion = match self.import_portion(&rest).await {
                Ok(portion) => portion,
                Err(failure) if results.is_empty() => return Err(failure),
                // If the caller began again, tasks that have been acked meanwhile would come back.
                Err(failure) if failure.kind == ErrorKind::Overloaded => {
                    self.0.pause(&mut pauses, failure).await.map_err(in_part)?;
                    // The portion may have failed because a predecessor has ended since it was linked.
                    let standings = link(self.0, BucketId::of(&rest.queue), after).await.map_err(in_part)?;
                    rest.set_standings(standings);
                    continue;
                }
                Err(failure) => return Err(in_part(failure)),
            };
            rest.skip(portion.len());
            results.extend(portion);
        }
        Ok(results)
    }

    /// Imports as many tasks as one work budget allows, and at least one. Returns their results.
    async fn import_portion(
        self,
        import: &Admitted<ImportTasks>,
    ) -> Result<Vec<Result<CreatedTask, CommandRefusal>>, Failure> {
        let proposal = self.0.prepare(&Admitted::import(import.clone()), 0, false)?;
        let outcome = self.0.propose(BucketId::of(&import.queue), Idempotency::Safe, proposal, Some).await?;
        let is_done = |result: &Result<_, _>| *result != Err(CommandRefusal::OverBudget);
        match outcome {
            CommandOutcome::Created(all) if all.first().is_some_and(is_done) => {
                Ok(all.into_iter().take_while(is_done).collect())
            }
            _ => Err(Error::Overloaded(RETRY_AFTER).into()),
        }
    }
}

/// The tasks that an import has refused before the shard could see them. It might take them for tasks that were done.
///
/// These are their ids without the queue number, which differs between a line's `id` and the `after` of its dependents.
#[derive(Default)]
struct BadLines(BTreeSet<(Millis, u64)>);

impl BadLines {
    fn add(&mut self, line: &str) {
        #[derive(Deserialize)]
        struct Header {
            id: String,
        }
        let id =
            serde_json::from_str::<Header>(line).ok().and_then(|header| header.id.parse::<TaskId>().ok());
        self.0.extend(id.map(|id| (id.created_at(), id.counter())));
    }

    fn check_dependencies(&self, (task, past): &(NewTask, ExportedState)) -> Result<(), String> {
        let mut open = task.after.iter().filter(|id| !past.done_dependencies.contains(id));
        let bad = open.find(|id| self.0.contains(&(id.created_at(), id.counter())));
        bad.map_or(Ok(()), |id| Err(format!("its dependency {id} was refused")))
    }
}

/// Returns the dependencies that need a link. A finished dependency needs a link only if its result may be read.
fn dependencies(tasks: &[(NewTask, ExportedState)]) -> BTreeSet<TaskId> {
    let linked = tasks.iter().flat_map(|(task, past)| {
        // A reader awaits the final-end ids of its dependencies, so this filter keeps them.
        task.awaited().filter(|id| !past.done_dependencies.contains(id))
    });
    linked.collect()
}
