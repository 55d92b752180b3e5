//! Change all tasks of a queue that match a filter.
//!
//! This works page by page: list some tasks that match, change them, and continue. The log knows nothing about
//! filters (ADR-0011). An entry only contains the ids of the listed tasks and their etags. If a task has changed
//! since it was listed, its etag is wrong, and it is counted as skipped.
//!
//! Each page is a batch of its own, and calls of others are served between the batches (`batches.rs`). If the time
//! for the call is up, the answer contains a token. It says where to continue, when the first call began, and how
//! many tasks are done. Delays count from the first call.
//!
//! # Invariants
//! - No task is changed twice. Cancelled and redriven tasks no longer match, and tasks that were made due come
//!   before the place where the list continues. A task that was postponed may be listed again, but then it already
//!   is as requested.
//! # Caveats
//! - If the answer to a batch is lost, or a move of the queue interrupts it, some tasks are changed but not counted.

use tokio::time::Instant;
use z4_grpc::Call;
use z4_host::ListRequest;
use z4_proto::reason;
use z4_proto::status::Failure;
use z4_proto::v1;
use z4_tasks::command::{Due, Target};
use z4_tasks::outcome::Refusal;
use z4_tasks::{ListFilter, PageToken, TaskInfo};
use z4_types::{Duration, Millis, QueueName, TaskState, TaskStates};

use super::blocked::BlockedGroups;
use super::list::{bad_token, hex, unhex};
use super::redrive::Spread;
use crate::batches::Batches;
use crate::convert::Change;
use crate::filters::{self, Wanted};

/// The first byte of the page token of a call that changes all tasks that match a filter. The page tokens of lists
/// begin with other bytes.
const TOKEN_VERSION: u8 = 3;
/// How many bytes a page token has before the part that belongs to the list: version, time and count.
const TOKEN_HEAD: usize = 17;

/// How many tasks one batch changes. That takes the shard a few milliseconds. With four times as many, others who
/// push tasks at the same time would have to wait ten times as long.
const BATCH: u32 = 500;
/// The longest pause after a batch, which is several times the work of the shard. If a batch takes longer than
/// that, it is waiting for the disk, and others are served in the meantime.
const REST_MAX: std::time::Duration = std::time::Duration::from_millis(40);
/// How many bytes of new payloads and metadata a batch can have. This is a part of the host's memory for requests.
const BATCH_BYTES: usize = 4 << 20;

/// What to do with the selected tasks.
#[derive(Debug, Clone)]
pub(super) enum Action {
    /// Cancel all tasks that have not ended.
    Cancel,
    /// Change all waiting tasks that do not have these values already.
    Update(Change),
    /// Make tasks due that cannot be delivered yet, because of their time or their group.
    Run(BlockedGroups),
    /// Redrive the dead tasks.
    Redrive(Spread),
}

/// Returns the selection of a request, or `None` if it contains ids instead.
///
/// # Errors
/// If it has both, or if the filter is not valid.
pub(super) fn either(
    ids: &[String],
    selection: Option<&v1::Selection>,
) -> Result<Option<v1::Selection>, Failure> {
    if selection.is_none() {
        return Ok(None);
    }
    if !ids.is_empty() {
        let what = "cannot be combined with ids; make two calls";
        return Err(Failure::invalid("selection", reason::FIELD_INVALID, what));
    }
    selected(selection).map(Some)
}

/// Returns the selection of a request that needs one.
///
/// # Errors
/// If it has none, or if the filter is not valid.
pub(super) fn selected(selection: Option<&v1::Selection>) -> Result<v1::Selection, Failure> {
    let what = "is missing; give the queue and a filter";
    let selection =
        selection.ok_or_else(|| Failure::invalid("selection", reason::FIELD_MISSING, what))?.clone();
    filters::check(&selection.filter)?;
    Position::of(&selection.page_token)?;
    Ok(selection)
}

/// Applies `action` to all tasks that match the selection, as long as there is time. This host must lead the shard
/// of the queue.
///
/// # Errors
/// If nothing could be done.
pub(super) async fn all(
    call: Call<'_>,
    queue: QueueName,
    selection: v1::Selection,
    action: Action,
) -> Result<v1::Matched, Failure> {
    let batches = Batches::of(call, &selection.page_token);
    let call = batches.call;
    let (now, _) = call.read(call.handle().queue(queue.clone())).await?;
    let mut at = Position::of(&selection.page_token)?;
    let began = *at.began.get_or_insert(now);
    let mut action = action.since(began);
    if let Action::Run(blocked) = &mut action {
        *blocked = BlockedGroups::of(call, &queue).await?;
    }
    let mut matched = v1::Matched::default();
    let Some(Wanted { filter, test }) = filters::wanted(&selection.filter, action.concerns(began, now), now)?
    else {
        return Ok(matched);
    };
    loop {
        let batch_began = Instant::now();
        let (after, test) = (at.after, test.clone());
        let request = ListRequest { queue: queue.clone(), filter, after, limit: action.batch(), test };
        let listed = call.read(call.handle().list(request)).await;
        let done = match listed {
            Ok((_, page)) => {
                let tasks: Vec<TaskInfo> =
                    page.tasks.into_iter().filter(|task| action.changes(task)).collect();
                let count = if selection.dry_run {
                    Ok((tasks.len() as u64, 0))
                } else {
                    action.apply(call, tasks, began, at.done).await
                };
                count.map(|(changed, skipped)| (changed, skipped, page.next))
            }
            Err(failure) => Err(failure),
        };
        let (changed, skipped, next) = match done {
            Ok(done) => done,
            Err(failure) if batches.is_part(&failure, matched != v1::Matched::default()) => {
                matched.next_page_token = at.to_text();
                return Ok(matched);
            }
            Err(failure) => return Err(failure),
        };
        matched.changed += changed;
        matched.skipped += skipped;
        at.done += changed;
        let Some(next) = next else { return Ok(matched) };
        at.after = Some(next);
        let is_work = !selection.dry_run && changed > 0;
        let rest = if is_work { batch_began.elapsed().min(REST_MAX) } else { std::time::Duration::ZERO };
        if !batches.rest(rest).await {
            matched.next_page_token = at.to_text();
            return Ok(matched);
        }
    }
}

impl Action {
    /// Converts the delays in an action into fixed times, counted from the time of the first call. So if a task is
    /// listed again, it has the requested time already and is not changed again.
    fn since(self, began: Millis) -> Self {
        match self {
            Self::Update(Change { due: Some(Due::After(delay)), priority, payload, metadata }) => {
                Self::Update(Change { due: Some(Due::At(began + delay)), priority, payload, metadata })
            }
            Self::Update(Change { due: Some(Due::Now), priority, payload, metadata }) => {
                Self::Update(Change { due: Some(Due::At(began)), priority, payload, metadata })
            }
            action => action,
        }
    }

    /// Returns how many tasks a batch can have. Each update contains all new values, so there are fewer if these
    /// are large.
    fn batch(&self) -> u32 {
        let Self::Update(Change { payload, metadata, .. }) = self else { return BATCH };
        let pairs = metadata.iter().flatten().map(|(key, value)| key.len() + value.len());
        let bytes = payload.as_ref().map_or(0, |payload| payload.len()) + pairs.sum::<usize>();
        BATCH.min(u32::try_from(BATCH_BYTES / bytes.max(1)).unwrap_or(BATCH)).max(1)
    }

    /// Returns a filter for the tasks that the action can change. `began` is the time of the first call.
    fn concerns(&self, began: Millis, now: Millis) -> ListFilter {
        let of = |state| ListFilter { states: TaskStates::of(&[state]), ..ListFilter::OPEN };
        match self {
            Self::Cancel => ListFilter::OPEN,
            Self::Update(_) => of(TaskState::Waiting),
            Self::Run(blocked) => {
                let tried_from = if blocked.is_any() { None } else { Some(now + Duration(1)) };
                ListFilter { tried_from, ..of(TaskState::Waiting) }
            }
            // Leave out tasks that are created and die after the first call.
            Self::Redrive(_) => ListFilter { to: Some(began + Duration(1)), ..of(TaskState::Dead) },
        }
    }

    /// Returns whether the action would change a task. Tasks that have ended are not cancelled, even if the filter
    /// matches them.
    fn changes(&self, task: &TaskInfo) -> bool {
        match self {
            Self::Cancel => !task.state.is_finished(),
            Self::Run(blocked) => blocked.makes_wait(task),
            Self::Redrive(_) => true,
            Self::Update(Change { due, priority, payload, metadata }) => {
                due.is_some_and(|due| due != Due::At(task.next_try().unwrap_or(task.due)))
                    || priority.is_some_and(|priority| priority != task.priority)
                    || payload.as_ref().is_some_and(|payload| *payload != task.payload)
                    || metadata.as_ref().is_some_and(|metadata| *metadata != task.metadata)
            }
        }
    }

    /// Changes a batch of tasks. Returns how many were changed, and how many were skipped because somebody else
    /// has changed them.
    async fn apply(
        &self,
        call: Call<'_>,
        tasks: Vec<TaskInfo>,
        began: Millis,
        done: u64,
    ) -> Result<(u64, u64), Failure> {
        if tasks.is_empty() {
            return Ok((0, 0));
        }
        let etag = |task: &TaskInfo| u64::from(task.revision);
        let target = |task: &TaskInfo| Target::id(task.id, Some(etag(task)));
        let handle = call.handle();
        match self {
            Self::Cancel => count(&call.write(handle.cancel_if(tasks.iter().map(target).collect())).await?),
            Self::Update(change) => {
                let updates = tasks.iter().map(|task| change.of(target(task))).collect();
                drop(tasks);
                count(&call.write(handle.update_tasks(updates)).await?)
            }
            Self::Run(_) => count(&call.write(handle.run_now(tasks.iter().map(target).collect())).await?),
            Self::Redrive(spread) => {
                // Delays count from the first call.
                let passed = handle.wall().since(began);
                let delay = |number| Duration(spread.delay(number).0.saturating_sub(passed.0));
                let tasks = (done..).zip(&tasks).map(|(number, task)| (target(task), delay(number)));
                count(&call.write(handle.redrive(tasks.collect())).await?)
            }
        }
    }
}

/// Counts the changed and the skipped tasks.
fn count<T>(answers: &[Result<T, Refusal>]) -> Result<(u64, u64), Failure> {
    // The batch is listed again, or the tasks that the move has interrupted would be left out.
    if let Some(Err(moved)) = answers.iter().find(|answer| matches!(answer, Err(Refusal::BucketMoved(_)))) {
        return Err(crate::status::refusal(moved));
    }
    let changed = answers.iter().filter(|answer| answer.is_ok()).count() as u64;
    Ok((changed, answers.len() as u64 - changed))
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

    #[test]
    fn a_request_has_either_ids_or_a_selection() {
        let selection = v1::Selection { queue: "mail".into(), ..Default::default() };
        assert_eq!(either(&["x".into()], None), Ok(None));
        assert!(either(&["x".into()], Some(&selection)).is_err());
        assert_eq!(either(&[], Some(&selection)), Ok(Some(selection.clone())));
        let wrong = v1::Selection { filter: "priority > high".into(), ..selection };
        assert_eq!(selected(Some(&wrong)).expect_err("no number").reason, "FILTER_INVALID");
        assert!(selected(None).is_err());
    }
}
