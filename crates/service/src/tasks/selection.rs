//! Change all tasks of a queue that match a filter.
//!
//! This works page by page: list some tasks that match, change them, and continue. The log knows nothing about
//! filters (ADR-0011). An entry only contains the ids of the listed tasks and their etags. If a task has changed
//! since it was listed, its etag is wrong, and it is counted as skipped.
//!
//! Each page is a batch of its own, and calls of others are served between the batches (`pacing.rs`). If the time
//! for the call is up, the answer contains a token. It says where to continue, when the first call began, and how
//! many tasks are done. Delays count from the first call.
//!
//! # Invariants
//! - No task is changed twice. Cancelled and redriven tasks no longer match, and tasks that were made due come
//!   before the place where the list continues. A task that was postponed may be listed again, but then it already
//!   is as requested.
//! # Caveats
//! - If the answer to a batch is lost, some tasks are changed but not counted.

use std::ops::RangeInclusive;

use bytes::Bytes;
use tokio::time::Instant;
use z4_access::{Resource, Verb};
use z4_tasks::command::{DueTime, TargetTask, UpdateTask};
use z4_tasks::outcome::CommandRefusal;
use z4_tasks::{ListFilter, PageToken, TaskInfo};
use z4_types::{
    BucketId, DurationMs, Failure, Millis, Priority, QueueName, TaskChangeText, TaskState, TaskStates, hex,
    unhex,
};

use super::blocked_groups::BlockedGroups;
use super::list::{DueFilter, LIST, TaskListQuery};
use super::{TaskApi, filters};
use crate::pacing::BatchPacer;
use crate::queues::SETUP;
use crate::refusals::bad_token;

/// The first byte of the page token of a call that changes all tasks that match a filter. The page tokens of lists
/// begin with other bytes.
const TOKEN_VERSION: u8 = 3;
/// How many bytes a page token has before the part that belongs to the list: version, time and count.
const TOKEN_HEAD: usize = 17;

/// How many tasks one batch changes. That takes the shard a few milliseconds. With four times as many, others who
/// push tasks at the same time would have to wait ten times as long.
pub(super) const BATCH: u32 = 500;
/// The longest pause after a batch, which is several times the work of the shard. If a batch takes longer than
/// that, it is waiting for the disk, and others are served in the meantime.
pub(super) const REST_MAX: std::time::Duration = std::time::Duration::from_millis(40);
/// How many bytes of new payloads and metadata a batch can have. This is a part of the host's memory for requests.
const BATCH_BYTES: usize = 4 << 20;

/// What to do with the selected tasks.
#[derive(Debug, Clone)]
pub enum BulkAction {
    /// Cancel all tasks that have not ended.
    Cancel,
    /// Change all waiting tasks that do not have these values already.
    Update(TaskChange),
    /// Make tasks due that cannot be delivered yet, because of their time or their group.
    Run,
    /// Redrive the dead tasks.
    Redrive(RedriveRate),
}

/// New values for one or more tasks. Fields that are `None` stay as they are.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TaskChange {
    /// The new due time of the task.
    pub due: Option<DueTime>,
    /// The new priority of the task.
    pub priority: Option<Priority>,
    /// The new payload of the task.
    pub payload: Option<Bytes>,
    /// The new labels, sorted by key. They replace all old ones.
    pub metadata: Option<Vec<(String, String)>>,
}

impl TaskChange {
    /// Returns the command that makes this change to one task.
    #[must_use]
    pub fn of(&self, target: TargetTask) -> UpdateTask {
        let Self { due, priority, payload, metadata } = self.clone();
        UpdateTask { target, due, priority, payload, metadata }
    }
}

/// Returns whether an update with these labels changes the task.
fn changes_labels(labels: &[(String, String)], task: &TaskInfo) -> bool {
    z4_types::labels::updated(&task.metadata, labels) != task.metadata
}

/// How redriven tasks are spread over time.
#[derive(Debug, Clone, Copy)]
pub struct RedriveRate {
    /// How many tasks per second are redriven. None if all are due at once.
    pub per_second: Option<f64>,
}

impl RedriveRate {
    /// The rates that a caller can ask for, in tasks per second.
    pub const ALLOWED: std::ops::RangeInclusive<f64> = 0.001..=1_000_000.0;

    /// Returns how much later than the first task the task with this number becomes due.
    #[must_use]
    pub fn delay(self, number: u64) -> DurationMs {
        // No overflow here: other code limits durations to what the calendar can represent.
        self.per_second.map_or(DurationMs(0), |rate| DurationMs((number as f64 * 1_000.0 / rate) as u64))
    }
}

/// The tasks of a queue that match a filter.
#[derive(Debug, Clone)]
pub struct TaskSelection {
    /// The queue.
    pub queue: QueueName,
    /// A filter in the language of `z4-filter`. If it is empty, all tasks match.
    pub filter: String,
    /// Whether to count the tasks without changing them.
    pub dry_run: bool,
    /// Where to continue. Empty at first.
    pub page_token: String,
}

/// How far a change of many tasks has come in one call.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BulkProgress {
    /// How many tasks were changed.
    pub changed: u64,
    /// How many were left alone, because somebody else had changed them.
    pub skipped: u64,
    /// Where to continue. Empty if all is done.
    pub next_page_token: String,
}

impl TaskApi<'_> {
    /// Applies `action` to all tasks that match the selection, as long as there is time. Fails only if nothing could be
    /// done.
    pub async fn change_all(
        self,
        selection: TaskSelection,
        action: BulkAction,
    ) -> Result<BulkProgress, Failure> {
        let TaskSelection { queue, filter, dry_run, page_token } = &selection;
        self.0.authorize(Verb::Change, Resource::Queue(queue.as_str()))?;
        if *dry_run || !filter.trim().is_empty() {
            // Counts of matches would tell all about the tasks, one guess at a time.
            self.0.authorize(Verb::Read, Resource::Queue(queue.as_str()))?;
        }
        if let BulkAction::Update(change) = &action
            && (change.payload.is_some() || crate::queues::names_a_receiver(change.metadata.as_deref()))
        {
            // Tasks that have this payload already are not counted, so the answer tells about payloads.
            self.0.authorize(Verb::ReadPayloads, Resource::Queue(queue.as_str()))?;
        }
        filters::check(self.0, Resource::Queue(queue.as_str()), filter)?;
        if *dry_run {
            return self.change_batches(selection, action).await;
        }
        let (kind, verb) = match action {
            BulkAction::Cancel => ("tasks-cancelled", "cancel"),
            BulkAction::Update(_) => ("tasks-updated", "update"),
            BulkAction::Run => ("tasks-run", "run"),
            BulkAction::Redrive(_) => ("tasks-redriven", "redrive"),
        };
        let which = if filter.is_empty() {
            format!("of queue {queue}")
        } else {
            TaskChangeText::filter(Some(queue.as_str()), filters::for_audit(filter))
        };
        let text = format!("{verb} {} tasks {which}", if page_token.is_empty() { "all" } else { "more" });
        let queue = queue.clone();
        let matched = self.0.audited(kind, text, self.change_batches(selection, action)).await;
        self.0.service().forget_answers(&queue);
        matched
    }

    async fn change_batches(
        self,
        selection: TaskSelection,
        action: BulkAction,
    ) -> Result<BulkProgress, Failure> {
        let TaskSelection { queue, filter, dry_run, page_token } = selection;
        let mut at = Position::of(&page_token)?;
        let batches = BatchPacer::of(self.0, &page_token);
        let mut call = batches.call;
        call.is_audited = true;
        let bucket = BucketId::of(&queue);

        // The page token carries the time of the first call, so that all pages count from the same moment.
        let (now, _) = call.ask(bucket, &SETUP, queue.clone()).await?;
        let began = *at.began.get_or_insert(now);
        let action = action.since(began);
        let blocked = match action {
            BulkAction::Run => BlockedGroups::of(call, &queue).await?,
            _ => BlockedGroups::default(),
        };
        let bounds = action.concerns(&blocked, now);
        let listing = TaskListQuery {
            queue,
            bounds,
            timing: DueFilter::Any,
            filter,
            limit: action.batch(),
            newest_first: false,
        };

        let mut matched = BulkProgress::default();
        loop {
            let batch_began = Instant::now();
            let batch = async {
                let (_, mut page) = call.ask(bucket, &LIST, (listing.clone(), at.after, Some(now))).await?;
                let since_first_call = began + DurationMs(1)..=call.handle().wall();
                page.tasks.retain(|task| action.changes(&blocked, &since_first_call, task));
                if dry_run || page.tasks.is_empty() {
                    return Ok(((page.tasks.len() as u64, 0), page.next));
                }
                Ok((action.apply(call.tasks(), page.tasks, began, at.done).await?, page.next))
            };
            let ((changed, skipped), next) = match batch.await {
                Ok(done) => done,
                Err(failure) if batches.is_part(&failure, matched != BulkProgress::default()) => break,
                Err(failure) => return Err(failure),
            };

            matched.changed += changed;
            matched.skipped += skipped;
            at.done += changed;
            let Some(next) = next else { return Ok(matched) };
            at.after = Some(next);

            // After changes, a pause leaves the shard time for other callers.
            let is_work = !dry_run && changed > 0;
            let pause = if is_work { batch_began.elapsed().min(REST_MAX) } else { std::time::Duration::ZERO };
            if !batches.rest(pause).await {
                break;
            }
        }
        Ok(BulkProgress { next_page_token: at.to_text(), ..matched })
    }
}

impl BulkAction {
    /// Converts the delays in an action into fixed times, counted from the time of the first call. So if a task is
    /// listed again, it has the requested time already and is not changed again.
    fn since(self, began: Millis) -> Self {
        match self {
            Self::Update(TaskChange { due: Some(DueTime::After(delay)), priority, payload, metadata }) => {
                Self::Update(TaskChange {
                    due: Some(DueTime::At(began + delay)),
                    priority,
                    payload,
                    metadata,
                })
            }
            Self::Update(TaskChange { due: Some(DueTime::Now), priority, payload, metadata }) => {
                Self::Update(TaskChange { due: Some(DueTime::At(began)), priority, payload, metadata })
            }
            action => action,
        }
    }

    /// Returns how many tasks a batch can have. Each update contains all new values, so there are fewer if these
    /// are large.
    fn batch(&self) -> u32 {
        let Self::Update(TaskChange { payload, metadata, .. }) = self else { return BATCH };
        let pairs = metadata.iter().flatten().map(|(key, value)| key.len() + value.len());
        let bytes = payload.as_ref().map_or(0, |payload| payload.len()) + pairs.sum::<usize>();
        BATCH.min(u32::try_from(BATCH_BYTES / bytes.max(1)).unwrap_or(BATCH)).max(1)
    }

    /// Returns a filter for the tasks that the action can change.
    fn concerns(&self, blocked: &BlockedGroups, now: Millis) -> ListFilter {
        let of = |state| ListFilter { states: TaskStates::of(&[state]), ..ListFilter::OPEN };
        match self {
            Self::Cancel => ListFilter::OPEN,
            Self::Update(_) => of(TaskState::Waiting),
            Self::Run => {
                let tried_from = if blocked.is_any() { None } else { Some(now + DurationMs(1)) };
                ListFilter { tried_from, ..of(TaskState::Waiting) }
            }
            Self::Redrive(_) => of(TaskState::Dead),
        }
    }

    /// Returns whether the action would change a task. Tasks that have ended are not cancelled, even if the filter
    /// matches them.
    fn changes(
        &self,
        blocked: &BlockedGroups,
        since_first_call: &RangeInclusive<Millis>,
        task: &TaskInfo,
    ) -> bool {
        match self {
            Self::Cancel => !task.state.is_finished(),
            Self::Run => blocked.makes_wait(task),
            // Newer tasks would keep a redrive going. An id from the future is older than a change of the clock.
            Self::Redrive(_) => !since_first_call.contains(&task.id.created_at()),
            Self::Update(TaskChange { due, priority, payload, metadata }) => {
                due.is_some_and(|due| due != DueTime::At(task.next_try().unwrap_or(task.due)))
                    || priority.is_some_and(|priority| priority != task.priority)
                    || payload.as_ref().is_some_and(|payload| *payload != task.payload)
                    || metadata.as_ref().is_some_and(|metadata| changes_labels(metadata, task))
            }
        }
    }

    /// Changes a batch of tasks. Returns how many were changed, and how many were skipped because somebody else
    /// has changed them.
    async fn apply(
        &self,
        calls: TaskApi<'_>,
        tasks: Vec<TaskInfo>,
        began: Millis,
        done: u64,
    ) -> Result<(u64, u64), Failure> {
        let targets: Vec<_> =
            tasks.into_iter().map(|task| TargetTask::id(task.id, Some(task.revision))).collect();
        Ok(match self {
            Self::Cancel => count(&calls.cancel(targets).await?),
            Self::Update(change) => {
                count(&calls.update(targets.into_iter().map(|task| change.of(task)).collect()).await?)
            }
            Self::Run => count(&calls.run_now(targets).await?),
            Self::Redrive(spread) => {
                // Delays count from the first call.
                let passed = calls.0.handle().wall().since(began);
                let delays =
                    (done..).map(|number| DurationMs(spread.delay(number).0.saturating_sub(passed.0)));
                count(&calls.redrive(targets.into_iter().zip(delays).collect()).await?)
            }
        })
    }
}

/// Counts the changed and the skipped tasks.
fn count<T>(answers: &[Result<T, CommandRefusal>]) -> (u64, u64) {
    let changed = answers.iter().filter(|answer| answer.is_ok()).count() as u64;
    (changed, answers.len() as u64 - changed)
}

/// How far a change of many tasks has come. The page token contains this.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Position {
    /// The last task that was listed. None at the beginning.
    after: Option<PageToken>,
    /// When the first call for this change began. None if this is the first call.
    began: Option<Millis>,
    /// How many tasks were changed so far, by all calls together.
    done: u64,
}

impl Position {
    fn of(text: &str) -> Result<Self, Failure> {
        if text.is_empty() {
            return Ok(Self { after: None, began: None, done: 0 });
        }
        let bytes = unhex(text).ok_or_else(bad_token)?;
        let (head, after) = bytes.split_at_checked(TOKEN_HEAD).ok_or_else(bad_token)?;
        let number = |from: usize| head[from..from + 8].try_into().map(u64::from_le_bytes);
        let after = if after.is_empty() { Ok(None) } else { PageToken::from_bytes(after).map(Some) };
        match (head[0], number(1), number(9), after) {
            (TOKEN_VERSION, Ok(began), Ok(done), Ok(after)) => {
                Ok(Self { after, began: Some(Millis(began)), done })
            }
            _ => Err(bad_token()),
        }
    }

    fn to_text(self) -> String {
        let mut bytes = vec![TOKEN_VERSION];
        bytes.extend(self.began.unwrap_or_default().0.to_le_bytes());
        bytes.extend(self.done.to_le_bytes());
        bytes.extend(self.after.iter().flat_map(|token| token.to_bytes()));
        hex(&bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_can_be_read_back_and_one_of_a_list_is_refused() {
        let mut plain = vec![1];
        plain.extend([7; 24]);
        let after = PageToken::from_bytes(&plain).expect("a plain token");
        for after in [None, Some(after)] {
            let position = Position { after, began: Some(Millis(5)), done: 300 };
            assert_eq!(Position::of(&position.to_text()), Ok(position));
        }
        for wrong in ["0", "03", "zz", &hex(&plain)] {
            assert_eq!(Position::of(wrong), Err(bad_token()), "{wrong}");
        }
    }
}
