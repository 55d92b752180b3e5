//! What a purge or a cancel takes, and the file that undoes it (ADR-0043).
//!
//! The question fixes a bound, `before`, and both its download and its button pass that on. So tasks that are pushed
//! later are neither in the file nor removed. Imported tasks keep their old ids, as in a queue that was deleted and
//! restored. But their etags grow with the time of the import, so a second bound, `etag_max`, leaves them out. A task
//! that has got a dependent since the time of the question, `asked_at`, stays too, because the dependent would go with
//! it.
//!
//! # Caveats
//! - The host keeps nothing between the download and the click. A task that changes in between is removed if it matches
//!   then, whatever the file says. The page therefore advises to pause a busy queue, or to use `z4t`.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::{Instant, timeout};
use z4_proto::removals::{DependentGraph, UNCERTAIN, is_in_transit};
use z4_proto::v1::{self, Matched};
use z4_service::Verb;
use z4_types::limits::BATCH_TASKS_MAX;
use z4_types::{CounterFloor, ErrorKind, Failure, TaskId, reason};

use super::bulk::{BulkAction, purged};
use crate::formatting::things;
use crate::frame::PageResponse;
use crate::parts::{Html, Notice, Span, Tone, paragraph, stack};
use crate::request::{ApiResult as _, CALL_MS, PageRequest, queue_or_any};

/// The largest file. It is made in memory, so that a failure shows an error and never leaves half a file.
const FILE_BYTES_MAX: usize = 16 << 20;
const FILE_TIMEOUT: Duration = Duration::from_secs(30);
/// How many dependents we look for, and in how many calls. A file could not hold more.
const DEPENDENTS_MAX: usize = 30_000;
const DEPENDENT_CALLS_MAX: usize = 200;
/// A host exports no more tasks than this in one call.
const EXPORT_TASKS: usize = 1_000;
const TOO_LARGE: &str = "These tasks are too large to download here. The z4t command saves them in a file.";
const TOO_MANY_BLOCKED: &str =
    "Too many of these tasks are blocked to remove them here. Use the z4t command.";
/// The token for continuing on the first page. An empty one would mean that the removal has finished.
const FIRST_PAGE: &str = "first";

/// What the question of a removal adds to its form.
#[derive(Default)]
pub(super) struct UndoOptions {
    /// The number of tasks, if the plan has seen all.
    pub(super) tasks: Option<u64>,
    /// The bound for newer tasks. Empty if there is none.
    pub(super) before: String,
    /// The bound for tasks that are imported later. Empty if there is none.
    pub(super) etag_max: String,
    pub(super) about: Option<Html>,
}

/// Looks at the first page of about `total` tasks, and offers their file or says why there is none.
pub(super) async fn offer(
    visit: &PageRequest,
    action: BulkAction,
    total: u64,
) -> Result<UndoOptions, Failure> {
    let no_file =
        |why: &str| Html::from(Notice::new(Tone::Warn, "Only a backup can undo this.").line(why.to_owned()));
    let page = plan(visit, action, 0, String::new()).await?;
    let mut dependents = dependents(visit, page.tasks.iter().map(|task| task.id.clone()).collect()).await?;

    // An import gives its tasks this etag now. Earlier ones can be above it only if the clock was set back.
    let imported_now = CounterFloor::floor_at(visit.clock.now, 0) / 1_000_000;
    let etag_max = page.tasks.iter().map(|task| etag_number(&task.etag)).fold(imported_now - 1, u64::max);

    let bytes = (page.bytes / page.tasks.len().max(1) as u64).saturating_mul(total);
    let file = if total == 0 {
        paragraph("No task matches.")
    } else if !page.exportable {
        no_file("You do not have permission to read the payloads, so you cannot save these tasks.")
    } else if bytes > FILE_BYTES_MAX as u64 {
        no_file(TOO_LARGE)
    } else {
        let link = visit.here("page", "").with("before", page.before).with("etag_max", etag_max);
        let link = link.with("download", "tasks");
        let life = visit.session.service().handle().registry().life();
        let life = life.map(|life| format!(" --life {life}")).unwrap_or_default();
        stack([
            paragraph(
                "You can save the tasks to a file. If the queue is busy, pause it first. This command \
                 restores them:",
            ),
            paragraph(Span::code(format!("z4t task import {}{life}", file_name(visit, page.before)))),
            paragraph(Span::button("Download the tasks first", &link).primary()),
        ])
    };

    let is_all = page.next_page_token.is_empty();
    Ok(UndoOptions {
        tasks: is_all.then_some(page.tasks.len() as u64),
        before: page.before.to_string(),
        etag_max: etag_max.to_string(),
        about: Some(stack([warning(&mut dependents, is_all), file])),
    })
}

/// Warns of the tasks that are cancelled with these.
pub(super) async fn dependents_of_tasks(visit: &PageRequest, ids: Vec<String>) -> Result<Html, Failure> {
    match dependents(visit, ids).await {
        Err(failure) if failure.kind.is_temporary() => Err(failure),
        // The cluster is too old to tell, or the cancel itself will say what is wrong with the id.
        Err(_) => Ok(warning(&mut DependentGraph::default(), false)),
        Ok(mut dependents) => Ok(warning(&mut dependents, true)),
    }
}

/// Returns the file with the tasks and their dependents.
pub(super) async fn download(visit: &PageRequest, action: BulkAction) -> Result<PageResponse, Failure> {
    let before = visit.link.number("before")?;
    let lines = timeout(FILE_TIMEOUT, export(visit, action, before)).await.map_err(|_| too_large())??;
    Ok(PageResponse::File { name: file_name(visit, before), lines })
}

/// Removes tasks for about a second, from `page_token` on.
pub(super) async fn remove_piece(
    visit: &PageRequest,
    action: BulkAction,
    before: u64,
    page_token: String,
) -> Result<Matched, Failure> {
    let until = Instant::now() + Duration::from_millis(u64::from(CALL_MS) / 4);
    let mut matched = Matched::default();
    let mut page_token = if page_token == FIRST_PAGE { String::new() } else { page_token };
    let mut page_token = loop {
        let page = plan(visit, action, before, page_token.clone()).await?;
        let is_finished = remove_page(visit, action, before, page.tasks, until, &mut matched).await?;
        if is_finished && page.next_page_token.is_empty() {
            break page.reserved_keys_token;
        }
        if is_finished {
            page_token = page.next_page_token;
        }
        if Instant::now() >= until {
            let next_page_token = if page_token.is_empty() { FIRST_PAGE.into() } else { page_token };
            return Ok(Matched { next_page_token, ..matched });
        }
    };

    // The tasks are gone. What remains are the keys that finished ones have reserved.
    let v1::PlanRemovalRequest { queue, states, .. } = request(visit, action);
    while !page_token.is_empty() {
        let request = v1::PurgeQueueRequest { queue: queue.clone(), states: states.clone(), page_token };
        page_token = visit.queues().purge_queue(request).await.answer()?.next_page_token;
    }
    Ok(matched)
}

/// Removes dependents before their dependencies, because a task with `--on-failure run` would otherwise be released.
/// If such a task cannot be removed, its dependencies are skipped. Returns false if time ran out, after some progress.
async fn remove_page(
    visit: &PageRequest,
    action: BulkAction,
    before: u64,
    mut tasks: Vec<v1::PlannedTask>,
    until: Instant,
    matched: &mut Matched,
) -> Result<bool, Failure> {
    let ids = |tasks: &[v1::PlannedTask]| Vec::from_iter(tasks.iter().map(|task| task.id.clone()));
    let mut remaining = BTreeSet::from_iter(ids(&tasks));
    let mut graph = dependents(visit, ids(&tasks)).await?;

    // A dependent outside this page may be on another one.
    if !graph.released.is_empty() || graph.next_request().is_some() {
        let mut blocked = selected_blocked_tasks(visit, action, before).await?;
        blocked.retain(|task| remaining.insert(task.id.clone()));
        if !blocked.is_empty() {
            tasks.append(&mut blocked);
            // A dependent is newer than its dependencies, and would be cancelled with them before its turn.
            tasks.sort_by_cached_key(|task| Reverse(task.id.parse::<TaskId>().ok().map(|id| id.counter())));
            graph = dependents(visit, ids(&tasks)).await?;
        }
    }

    let asked_at = visit.get("asked_at").parse().unwrap_or(u64::MAX);
    let new_dependents = graph.cancelled.keys().filter(|id| is_created_after(visit, asked_at, id));
    let spared = graph.with_predecessors(new_dependents.cloned().collect());
    let mut skipped = tasks.extract_if(.., |task| spared.contains(&task.id)).count();
    loop {
        let layer = graph.take_layer(&mut tasks, |id| remaining.contains(id));
        if layer.is_empty() {
            matched.skipped += (skipped + tasks.len()) as u64;
            return Ok(true);
        }

        let removed = remove(visit, action, &layer).await?;
        matched.changed += removed.len() as u64;
        skipped += layer.len() - removed.len();
        removed.iter().for_each(|id| _ = remaining.remove(id));
        if !removed.is_empty() && !tasks.is_empty() && Instant::now() >= until {
            return Ok(false);
        }
    }
}

/// Returns the blocked tasks that the action removes.
async fn selected_blocked_tasks(
    visit: &PageRequest,
    action: BulkAction,
    before: u64,
) -> Result<Vec<v1::PlannedTask>, Failure> {
    let filter = match action {
        BulkAction::Purge if !purged(visit).1.contains(&v1::PurgeState::Waiting) => return Ok(Vec::new()),
        BulkAction::Purge => "state = blocked".to_owned(),
        _ => format!("state = blocked AND ({})", visit.get("filter")),
    };
    let mut request =
        v1::PlanRemovalRequest { queue: visit.get("queue").to_owned(), filter, before, ..Default::default() };

    let mut blocked = Vec::new();
    for _ in 0..DEPENDENT_CALLS_MAX {
        let page = plan_of(visit, action, request.clone()).await?;
        blocked.extend(page.tasks);
        if blocked.len() > DEPENDENTS_MAX {
            break;
        }
        if page.next_page_token.is_empty() {
            return Ok(blocked);
        }
        request.page_token = page.next_page_token;
    }
    Err(Failure::new(ErrorKind::Invalid, reason::BATCH_TOO_LARGE, TOO_MANY_BLOCKED))
}

/// Removes the tasks that still have their etags, and returns their ids.
async fn remove(
    visit: &PageRequest,
    action: BulkAction,
    tasks: &[v1::PlannedTask],
) -> Result<Vec<String>, Failure> {
    let v1::PlanRemovalRequest { queue, states, filter, .. } = request(visit, action);
    let mut request = v1::RemoveTasksRequest { queue, states, filter, tasks: Vec::new() };
    let mut answers = Vec::new();
    while answers.len() < tasks.len() {
        request.tasks = tasks[answers.len()..].iter().take(BATCH_TASKS_MAX).cloned().collect();
        answers.extend(match request.queue.is_empty() {
            true => action.change_found(visit, &request.tasks).await?,
            false => visit.recovery().remove_tasks(request.clone()).await.answer()?.removed,
        });
    }
    Ok(tasks
        .iter()
        .zip(answers)
        .filter(|(_, is_removed)| *is_removed)
        .map(|(task, _)| task.id.clone())
        .collect())
}

async fn export(visit: &PageRequest, action: BulkAction, before: u64) -> Result<String, Failure> {
    let mut file = String::new();
    let mut saved = BTreeSet::new();
    let mut page_token = String::new();
    loop {
        let page = plan(visit, action, before, page_token).await?;
        let mut ids = Vec::from_iter(page.tasks.into_iter().map(|task| task.id));
        let mut dependents = dependents(visit, ids.clone()).await?;
        if dependents.next_request().is_some() {
            return Err(too_large());
        }
        ids.extend(dependents.exportable());
        ids.retain(|id| saved.insert(id.clone()));

        while !ids.is_empty() {
            let request =
                v1::ExportTasksByIdRequest { ids: ids.iter().take(EXPORT_TASKS).cloned().collect() };
            let lines = visit.recovery().export_tasks_by_id(request).await.answer()?.lines;
            ids.drain(..lines.len());
            // The file is made before the removal, so nothing can confirm that such a task has not arrived.
            file.extend(
                lines.iter().flat_map(|line| [if is_in_transit(line) { UNCERTAIN } else { "" }, line, "\n"]),
            );
            if file.len() > FILE_BYTES_MAX {
                return Err(too_large());
            }
        }

        page_token = page.next_page_token;
        if page_token.is_empty() {
            return Ok(file);
        }
    }
}

/// Returns a page of the tasks that the action removes.
async fn plan(
    visit: &PageRequest,
    action: BulkAction,
    before: u64,
    page_token: String,
) -> Result<v1::PlanRemovalResponse, Failure> {
    plan_of(visit, action, v1::PlanRemovalRequest { before, page_token, ..request(visit, action) }).await
}

/// Answers a request for a plan. For all queues, the page comes from a search, and `before` is a time.
async fn plan_of(
    visit: &PageRequest,
    action: BulkAction,
    request: v1::PlanRemovalRequest,
) -> Result<v1::PlanRemovalResponse, Failure> {
    let before = request.before;
    if !request.queue.is_empty() {
        let mut page = visit.recovery().plan_removal(request).await.answer()?;
        page.tasks.retain(|task| before == 0 || !is_imported_later(visit, &task.etag));
        return Ok(page);
    }

    let before = if before == 0 { visit.clock.now.0 } else { before };
    let found = action.search(visit, &request.filter, before, request.page_token).await?;
    Ok(v1::PlanRemovalResponse {
        exportable: found.tasks.iter().all(|task| visit.may(Verb::ReadPayloads, queue_or_any(&task.queue))),
        tasks: found.tasks.into_iter().map(|task| v1::PlannedTask { id: task.id, etag: task.etag }).collect(),
        before,
        next_page_token: found.next_page_token,
        ..Default::default()
    })
}

/// Returns whether a task with this etag was imported after the question was shown.
pub(super) fn is_imported_later(visit: &PageRequest, etag: &str) -> bool {
    visit.get("etag_max").parse().is_ok_and(|max| etag_number(etag) > max)
}

/// Returns whether a task was created after a wall time.
pub(super) fn is_created_after(visit: &PageRequest, time: u64, id: &str) -> bool {
    let Ok(id) = id.parse::<TaskId>() else { return false };
    // An id from the future is older than a change of the clock.
    time < id.created_at().0 && id.created_at() <= visit.session.service().handle().wall()
}

fn etag_number(etag: &str) -> u64 {
    u64::from_str_radix(etag, 16).unwrap_or(0)
}

fn request(visit: &PageRequest, action: BulkAction) -> v1::PlanRemovalRequest {
    let mut request = v1::PlanRemovalRequest { queue: visit.get("queue").to_owned(), ..Default::default() };
    match action {
        BulkAction::Purge => request.states = purged(visit).1.iter().map(|state| *state as i32).collect(),
        _ => request.filter = visit.get("filter").to_owned(),
    }
    request
}

/// Looks for the dependents of tasks. If there are too many, the result still has a next request.
async fn dependents(visit: &PageRequest, ids: Vec<String>) -> Result<DependentGraph, Failure> {
    let mut dependents = DependentGraph::of(ids);
    for _ in 0..DEPENDENT_CALLS_MAX {
        let Some(request) = dependents.next_request() else { break };
        dependents.add(visit.recovery().list_followers(request).await.answer()?);
        if dependents.cancelled.len() > DEPENDENTS_MAX {
            break;
        }
    }
    Ok(dependents)
}

/// Names the dependents. They are those of the first tasks only, unless `is_all`.
fn warning(dependents: &mut DependentGraph, is_all: bool) -> Html {
    if !is_all || dependents.next_request().is_some() {
        return paragraph(
            "Tasks that depend on these tasks are cancelled too. To count them, run the z4t command with \
             --dry-run.",
        );
    }
    if dependents.cancelled.is_empty() {
        return stack([]);
    }

    let queues = dependents.cancelled.values().map(|dependent| match &*dependent.queue {
        "" => "queues that you cannot access (not saved)".to_owned(),
        queue if dependent.exportable => queue.to_owned(),
        queue => format!("{queue} (not saved)"),
    });
    let queues = Vec::from_iter(BTreeSet::from_iter(queues)).join(", ");
    let count = things(dependents.cancelled.len() as u64, "dependent");
    Notice::new(Tone::Warn, format!("This also cancels {count}."))
        .line(format!("Dependent tasks are in these queues: {queues}."))
        .into()
}

fn file_name(visit: &PageRequest, before: u64) -> String {
    let queue = visit.get("queue").replace(|each: char| !each.is_ascii_alphanumeric(), "-");
    format!("z4-{queue:.60}-{before}.jsonl")
}

fn too_large() -> Failure {
    Failure::new(ErrorKind::Invalid, reason::BATCH_TOO_LARGE, TOO_LARGE)
}
