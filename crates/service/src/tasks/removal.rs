//! A purge or a cancel by filter in three calls, so that the caller can save the tasks before they go (ADR-0043).
//!
//! ```text
//!   plan: ids and etags ──▶ export those ids, sync the file ──▶ remove those that still have their etags
//! ```
//! A task whose etag is the same in the first and the third call has not changed in between. So the file has it exactly
//! as it was removed. The host keeps nothing between the calls.
//!
//! # Not here
//! - The tasks that are cancelled because they wait for these: `dependents.rs`.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use tokio::time::Instant;
use z4_access::{Resource, Verb};
use z4_host::Idempotency;
use z4_tasks::ListFilter;
use z4_tasks::command::{Command, ErasureTarget, TargetTask};
use z4_tasks::outcome::CommandRefusal;
use z4_types::limits::{BATCH_TASKS_MAX, LIST_PAGE_MAX};
use z4_types::{
    BucketId, ErrorKind, Failure, Millis, QueueName, TaskChangeText, TaskId, TaskState, TaskStates, hex,
    labels, reason,
};

use super::list::{self, DueFilter, LIST, TaskListQuery};
use super::selection::{BATCH, REST_MAX};
use super::withdrawal::compete;
use super::{TaskApi, filters};
use crate::ids::QUEUE_OF;
use crate::pacing::BatchPacer;
use crate::queues::{SETUP, reserved_keys_token};
use crate::refusals::{bad_token, in_part};
use crate::rpc::{Rpc, outcome};

/// How many pages of a list make one page of a plan. Each removal is an entry in the audit trail, so they are large.
const LISTS_PER_PAGE: usize = 5;
/// About how many bytes the field names and times of an exported task have.
const LINE_BYTES: u64 = 600;

/// The order of a plan. Finished tasks are first, because an import must have freed their keys before open tasks take
/// them. Blocked ones must go before the tasks that they wait for, or they would be cancelled or run. Those can be
/// blocked too, so blocked tasks are listed newest first.
const ORDER: [TaskStates; 3] = [
    TaskStates::FINISHED,
    BLOCKED,
    TaskStates::of(&[TaskState::Waiting, TaskState::Leased, TaskState::Dead]),
];
const BLOCKED: TaskStates = TaskStates::of(&[TaskState::Blocked]);

/// Which tasks to remove.
#[derive(Debug, Clone)]
pub struct RemovalRequest {
    /// Their queue.
    pub queue: QueueName,
    /// For a purge, their states. `None` for a cancel.
    pub purged: Option<TaskStates>,
    /// For a cancel, the filter that they match.
    pub filter: String,
}

/// A page of the tasks of a [`RemovalRequest`].
#[derive(Debug, Clone, Default)]
pub struct RemovalPlan {
    /// The id and the etag of each task.
    pub tasks: Vec<(TaskId, u64)>,
    /// About how large their export is.
    pub bytes: u64,
    /// Tasks with this counter in their id, or a higher one, are too new for the plan.
    pub before: u64,
    /// Where to continue. Empty at the end.
    pub next_page_token: String,
    /// For a purge of finished tasks, the page token of a purge that frees their keys.
    pub reserved_keys_token: String,
    /// Whether some of the tasks are unfinished members of a batch.
    pub has_batch_members: bool,
}

pub(super) static EXPORT: Rpc<(BucketId, Vec<TaskId>), Vec<String>> =
    Rpc::new("tasks.export_by_id", |context, (bucket, ids)| {
        Box::pin(context.view(bucket.into(), move |rows, _| {
            let text = |line| serde_json::to_string(&line).expect("all keys are texts");
            let lines = z4_tasks::export_by_id(rows, &ids)?;
            Ok(lines.into_iter().map(|line| line.map(text).unwrap_or_default()).collect())
        }))
    });

impl TaskApi<'_> {
    /// Returns a page of the tasks that `removal` would take. `before` is from an earlier plan.
    pub async fn plan_removal(
        self,
        removal: &RemovalRequest,
        before: Option<u64>,
        page_token: &str,
    ) -> Result<RemovalPlan, Failure> {
        self.check_removal(removal)?;
        let RemovalRequest { queue, purged, filter } = removal;
        self.0.authorize(Verb::Read, Resource::Queue(queue.as_str()))?;
        filters::check(self.0, Resource::Queue(queue.as_str()), filter)?;
        let states = purged.unwrap_or(TaskStates::OPEN);

        // The token has the place in `ORDER`, and then the token of that list.
        let (place, after) = if page_token.is_empty() {
            ("0", "")
        } else {
            page_token.split_once('.').ok_or_else(bad_token)?
        };
        let mut place: usize = place.parse().map_err(|_| bad_token())?;
        let mut after = list::after(after)?;

        let (_, setup) = self.0.ask(BucketId::of(queue), &SETUP, queue.clone()).await?;
        let before = before.unwrap_or(u64::MAX).min(setup.next_task.counter());
        let mut plan = RemovalPlan { before, ..RemovalPlan::default() };
        if states.contains(TaskState::Done) {
            plan.reserved_keys_token = reserved_keys_token(TaskId::new(Millis(0), 0, before));
        }

        let batches = BatchPacer::of(self.0, page_token);
        let mut blocked = None;
        for _ in 0..LISTS_PER_PAGE {
            let Some(part) = ORDER.get(place) else { break };
            let bounds = ListFilter { states: part.and(states), ..ListFilter::OPEN };
            let listing = TaskListQuery {
                newest_first: *part == BLOCKED,
                queue: queue.clone(),
                bounds,
                timing: DueFilter::Any,
                filter: filter.clone(),
                limit: LIST_PAGE_MAX,
            };
            let (_, page) = self.0.ask(BucketId::of(queue), &LIST, (listing, after, None)).await?;

            let first = plan.tasks.len();
            for task in page.tasks.iter().filter(|task| task.id.counter() < before) {
                plan.tasks.push((task.id, task.revision));
                plan.has_batch_members |=
                    !task.state.is_finished() && labels::get(&task.metadata, labels::BATCH).is_some();
                plan.bytes += LINE_BYTES + task.weight() as u64 + u64::from(task.result_bytes.unwrap_or(0));
            }
            if *part == BLOCKED {
                blocked.get_or_insert(first..first).end = plan.tasks.len();
            }
            after = page.next;
            place += usize::from(after.is_none());
            if !batches.rest(std::time::Duration::ZERO).await {
                break;
            }
        }

        // A list is sorted by date. Only the counter shows which task was pushed later, and so may depend on the other.
        plan.tasks[blocked.unwrap_or_default()].sort_by_key(|(id, _)| Reverse(id.counter()));

        if place < ORDER.len() {
            let after = after.map(|token| hex(&token.to_bytes())).unwrap_or_default();
            plan.next_page_token = format!("{place}.{after}");
        }
        // The size would tell about the payloads.
        if !self.0.shows_payloads(queue) {
            plan.bytes = 0;
        }
        Ok(plan)
    }

    /// Returns the exported lines of the first of these tasks. A line is empty if its task is gone.
    pub async fn export_by_id(self, ids: &[TaskId]) -> Result<Vec<String>, Failure> {
        check_count(ids.len())?;
        let Some(ids) = ids.chunk_by(|one, other| one.queue() == other.queue()).next() else {
            return Ok(Vec::new());
        };
        for verb in [Verb::Read, Verb::ReadPayloads] {
            self.0.authorize_tasks(&[verb], ids.iter().copied()).await?;
        }

        let text = || format!("export tasks by id, beginning with {}", ids[0]);
        self.0.audit_series("tasks-exported", &format!("#{}", ids[0].queue()), ids.len() as u64, text).await;

        let bucket = ids[0].bucket();
        self.0.ask(bucket, &EXPORT, (bucket, ids.to_vec())).await
    }

    /// Removes the tasks that still have their etags, as long as there is time. Returns for each of the first tasks
    /// whether it was removed. Only after `OutcomeUnknown` can a failed call have removed any.
    pub async fn remove(
        self,
        removal: &RemovalRequest,
        tasks: &[(TaskId, Option<u64>)],
    ) -> Result<Vec<bool>, Failure> {
        self.check_removal(removal)?;
        check_count(tasks.len())?;
        let Some(&(first, _)) = tasks.first() else { return Ok(Vec::new()) };

        // The right was checked for the name of the queue, and ids can be guessed.
        let queue = &removal.queue;
        let owner = self.0.ask(first.bucket(), &QUEUE_OF, first).await?;
        let next = owner.filter(|(name, _)| name == queue).map_or(0, |(_, next)| next);
        if tasks.iter().any(|(id, _)| id.queue() != first.queue() || id.counter() >= next) {
            let what = format_args!("are not all in queue {queue}; use the ids from that queue's plan");
            return Err(Failure::invalid("tasks", reason::FIELD_INVALID, what));
        }

        let count = z4_types::values::things(tasks.len() as u64, "task");
        let (kind, text) = match removal.purged {
            Some(states) => {
                let names = Vec::from_iter(states.iter().map(TaskState::name)).join(", ");
                ("queue-purged", format!("purge {count} of queue {queue} that are {names}"))
            }
            None => {
                let which = TaskChangeText::filter(Some(queue.as_str()), filters::for_audit(&removal.filter));
                ("tasks-cancelled", format!("cancel {count} {which}"))
            }
        };
        let removed = self.0.audited(kind, text, self.remove_batches(removal, tasks)).await;
        self.0.service().forget_answers(queue);
        removed
    }

    /// Purges the tasks that were refused because they are moving to another queue, unless they arrive there first.
    /// Returns those that are gone.
    async fn purge_moving(
        self,
        queue: &QueueName,
        answers: &[Result<(), CommandRefusal>],
        has_removed_others: bool,
    ) -> Result<BTreeSet<TaskId>, Failure> {
        let mut moving = BTreeMap::<&QueueName, Vec<TaskId>>::new();
        for answer in answers {
            if let Err(CommandRefusal::TaskMoving { id, to }) = answer {
                moving.entry(to).or_default().push(*id);
            }
        }

        let mut gone = BTreeSet::new();
        for (destination, ids) in moving {
            let mut rest = &ids[..];
            while !rest.is_empty() {
                let targets = rest.iter().copied().map(ErasureTarget::Task).collect();
                let rows = match compete(self.0, BucketId::of(queue), destination, targets).await {
                    Ok(rows) => rows,
                    Err(failure) if failure.kind == ErrorKind::OutcomeUnknown => return Err(failure),
                    Err(failure) if !has_removed_others && gone.is_empty() => return Err(failure),
                    // The caller must learn which tasks are gone. It gets the failure when it retries the rest.
                    Err(_) => break,
                };

                let withdrawn =
                    Vec::from_iter(rest.iter().zip(&rows).filter_map(|(id, row)| row.and(Some(*id))));
                if !withdrawn.is_empty() {
                    // If this is too late, the sender has ended the tasks as if they had arrived. They must be gone
                    // before we answer, or an undo would find them, and then lose them.
                    let purge =
                        Command::PurgeIf(withdrawn.iter().map(|id| TargetTask::id(*id, None)).collect());
                    self.0
                        .manage(queue, Idempotency::Safe, purge, outcome!(Cancelled))
                        .await
                        .map_err(in_part)?;
                }
                gone.extend(withdrawn);
                rest = &rest[rows.len()..];
            }
        }
        Ok(gone)
    }

    async fn remove_batches(
        self,
        removal: &RemovalRequest,
        tasks: &[(TaskId, Option<u64>)],
    ) -> Result<Vec<bool>, Failure> {
        let batches = BatchPacer::of(self.0, "");
        let command = if removal.purged.is_some() { Command::PurgeIf } else { Command::CancelIf };
        let mut removed = Vec::new();
        for batch in tasks.chunks(BATCH as usize) {
            let began = Instant::now();
            let targets = batch.iter().map(|(id, etag)| TargetTask::id(*id, *etag)).collect();

            // A repeat would not find the tasks, and the caller would drop them from its file.
            match batches
                .call
                .manage(&removal.queue, Idempotency::Unsafe, command(targets), outcome!(Cancelled))
                .await
            {
                Ok(answers) => {
                    // The caller sends these again, and they then reach the bucket's new shard or a later entry.
                    let served = answers.iter().take_while(|answer| {
                        !matches!(answer, Err(CommandRefusal::BucketMoved(_) | CommandRefusal::OverBudget))
                    });
                    let before = removed.len();
                    removed.extend(served.map(Result::is_ok));
                    if removal.purged.is_some() {
                        let has_removed = removed.contains(&true);
                        let withdrawn = self.purge_moving(&removal.queue, &answers, has_removed).await?;
                        for ((id, _), is_removed) in batch.iter().zip(&mut removed[before..]) {
                            *is_removed |= withdrawn.contains(id);
                        }
                    }
                    if removed.len() - before < batch.len() {
                        batches.rest(REST_MAX).await;
                        break;
                    }
                }
                Err(failure) if removed.is_empty() || failure.kind == ErrorKind::OutcomeUnknown => {
                    return Err(failure);
                }
                Err(_) => break,
            }

            if !batches.rest(began.elapsed().min(REST_MAX)).await {
                break;
            }
        }
        Ok(removed)
    }

    fn check_removal(self, removal: &RemovalRequest) -> Result<(), Failure> {
        self.0.authorize(Verb::Change, Resource::Queue(removal.queue.as_str()))?;
        let problem = match (removal.purged, removal.filter.trim()) {
            (None, "") => {
                "is empty, which would cancel all tasks. Give a filter, or purge the queue to delete every task"
            }
            (None, _) | (_, "") => return Ok(()),
            (Some(_), _) => "cannot be combined with `states`; omit one of them",
        };
        let reason = if removal.purged.is_some() { reason::FIELD_INVALID } else { reason::FIELD_MISSING };
        Err(Failure::invalid("filter", reason, problem))
    }
}

pub(super) fn check_count(tasks: usize) -> Result<(), Failure> {
    if tasks <= BATCH_TASKS_MAX {
        return Ok(());
    }
    let what = format!("a call can name at most {BATCH_TASKS_MAX} tasks; send fewer at a time");
    Err(Failure::new(ErrorKind::Invalid, reason::BATCH_TOO_LARGE, what))
}
