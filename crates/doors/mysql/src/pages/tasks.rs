//! Pages of the table `tasks`.
//!
//! What a page costs depends on its columns. The indexes know the id, the state and the dates, so counting tasks or
//! grouping them by state reads nothing else. Any other column needs the task's stored rows, and even then the payload
//! and the metadata are only copied if they are wanted. The result of a task is in yet another row.
//!
//! A request can name pairs of metadata. Nothing is copied of the tasks that lack them, and most of these are not even
//! read (ADR-0024). So a page for another host has only the tasks that were found.

use std::borrow::Cow;

use z4_proto::v1::TaskState;
use z4_sql::write_json_string;
use z4_tasks::{ReplicaFault, ScanPage, ScanPosition, ScannedTask, TaskDetails, TaskInfo, TaskScan};
use z4_types::{Millis, QueueName, TYPE_LABEL, TaskId, TaskStates};

use super::cells::{Cell as _, NULL, PAGE_BYTES, size, text};
use super::view::{ShardView, unknown};
use crate::pb::{Page, Position, ReadRequest, Times};
use crate::threads::offer_core;

/// Each page searches about ten indexes for its start. With this many rows, that cost does not count.
const ROWS_MAX: usize = 2_048;

/// Where the values of a column come from.
#[derive(Clone, Copy)]
enum Origin {
    Queue,
    State,
    Index(fn(&ScannedTask, &mut Page) -> i64),
    Stored(fn(&TaskDetails<'_>, &mut Page) -> i64),
    Result,
    /// A payload or a result that the caller may not see.
    Hidden,
}

fn origin(column: &str, shows_payloads: bool) -> Result<Origin, ReplicaFault> {
    use Origin::{Index, Stored};
    Ok(match column {
        "payload" | "result" if !shows_payloads => Origin::Hidden,
        "queue" | "namespace" => Origin::Queue,
        "state" => Origin::State,
        // SQLite asks for the id even if it only counts. So it becomes text only when it is really used.
        "id" => Index(|task, page| task.id.0.to_le_bytes().as_slice().put(page)),
        "deliver_at" => Index(|task, page| task.deliver_at.put(page)),
        "created_at" => Index(|task, page| task.id.created_at().put(page)),
        "next_try" => Index(|task, page| task.next_try().put(page)),
        "priority" => Stored(|task, page| task.priority.put(page)),
        "deliveries" => Stored(|task, page| task.deliveries.put(page)),
        "failures" => Stored(|task, page| task.failures.put(page)),
        "max_attempts" => Stored(|task, page| task.max_attempts.put(page)),
        "lease_until" => Stored(|task, page| task.lease_until.put(page)),
        "consumer" => Stored(|task, page| task.consumer.put(page)),
        "last_error" => Stored(|task, page| task.last_error.put(page)),
        "progress" => Stored(|task, page| task.progress.put(page)),
        "task_key" => Stored(|task, page| task.key.put(page)),
        "task_group" => Stored(|task, page| task.group.put(page)),
        "task_type" => Stored(|task, page| task.task_type().put(page)),
        "started_at" => Stored(|task, page| task.latest.started_at.put(page)),
        "run_time_ms" => Stored(|task, page| task.latest.run_micros.map(|micros| micros / 1_000).put(page)),
        "cause" => Stored(|task, page| {
            let cause = task.latest.cause(task.failures, task.last_error);
            cause.map(|cause| cause.to_string()).as_deref().put(page)
        }),
        "metadata" => Stored(metadata),
        "payload" => Stored(|task, page| task.payload.put(page)),
        "blocked" => Stored(|task, page| task.blockers.put(page)),
        "expire_at" => Stored(|task, page| task.expires_at.put(page)),
        "ended_at" => Stored(|task, page| task.ended_at.put(page)),
        "result" => Origin::Result,
        _ => return Err(unknown()),
    })
}

fn metadata(task: &TaskDetails<'_>, page: &mut Page) -> i64 {
    // The names are sorted already, but in MySQL's JSON the shorter ones come first.
    let mut pairs: Vec<_> = task.metadata().filter(|(name, _)| *name != TYPE_LABEL).collect();
    pairs.sort_by_key(|(name, _)| name.len());
    text(page, |out| {
        out.push('{');
        for (at, (name, value)) in pairs.into_iter().enumerate() {
            if at > 0 {
                out.push_str(", ");
            }
            write_json_string(name, out);
            out.push_str(": ");
            write_json_string(value, out);
        }
        out.push('}');
    })
}

/// Returns the next page of the tasks between two times.
pub(super) fn between(
    view: &ShardView,
    request: &ReadRequest,
    queue: &QueueName,
    times: &Times,
) -> Result<Page, ReplicaFault> {
    let rows = view.rows();
    let Some(scan) = TaskScan::of(&rows, queue)? else { return Ok(Page::default()) };
    let scan = scan.only(stored_states(&request.states));
    let mut range =
        ScanPosition::at(Millis(times.from_ms))..ScanPosition::at(Millis(times.to_ms.saturating_add(1)));
    if let Some(position) = &request.position {
        let (deliver_at, id) = read_position(position).ok_or_else(unknown)?;
        if times.descending {
            range.end = range.end.min(ScanPosition::before(deliver_at, id));
        } else {
            range.start = range.start.max(ScanPosition::after(deliver_at, id));
        }
    }
    let limit = (request.limit as usize).clamp(1, ROWS_MAX);
    let ScanPage { tasks, is_full } =
        if times.descending { scan.last(range, limit)? } else { scan.first(range, limit)? };
    let mut page = fill(view, request, &scan, queue, &tasks)?;
    let shown = &tasks[..(page.rows + page.skipped) as usize];
    if is_full || shown.len() < tasks.len() {
        page.next = shown.last().map(position);
    }
    Ok(page)
}

/// Returns the states in which tasks with these states are stored. Without any names, these are all states.
fn stored_states(names: &[String]) -> TaskStates {
    let stored =
        |name: &String| match TaskState::from_str_name(&format!("TASK_STATE_{}", name.to_uppercase())) {
            Some(state) => state.stored(),
            None => TaskStates::ALL,
        };
    names.iter().map(stored).reduce(TaskStates::or).unwrap_or(TaskStates::ALL)
}

/// Returns the page for a task that was looked up.
pub(super) fn one(
    view: &ShardView,
    request: &ReadRequest,
    task: Option<TaskInfo>,
) -> Result<Page, ReplicaFault> {
    let rows = view.rows();
    let Some(task) = task.filter(|task| request.shows(&task.queue)) else { return Ok(Page::default()) };
    let scan =
        TaskScan::of(&rows, &task.queue)?.ok_or_else(|| ReplicaFault::corrupt("a task has no queue"))?;
    fill(view, request, &scan, &task.queue, &[ScannedTask::from(&task)])
}

/// Returns a page with as many of the tasks as fit.
fn fill(
    view: &ShardView,
    request: &ReadRequest,
    scan: &TaskScan<'_>,
    queue: &QueueName,
    tasks: &[ScannedTask],
) -> Result<Page, ReplicaFault> {
    let shows_payloads = request.shows_payloads(queue);
    let origins =
        request.columns.iter().map(|column| origin(column, shows_payloads)).collect::<Result<Vec<_>, _>>()?;
    let (mut page, width) = (Page::default(), origins.len());
    let (tasks, mut cells) =
        if origins.iter().any(|origin| matches!(origin, Origin::Stored(_) | Origin::Result)) {
            let (kept, cells) = read_stored(view, request, scan, &origins, tasks, &mut page)?;
            (Cow::Owned(kept), cells)
        } else {
            (Cow::Borrowed(tasks), vec![NULL; tasks.len() * width])
        };
    page.blobs.reserve(tasks.len() * size_of::<TaskId>());
    let queue = queue.as_str().put(&mut page);
    for (column, origin) in origins.iter().enumerate() {
        for (cell, task) in cells.iter_mut().skip(column).step_by(width).zip(tasks.iter()) {
            *cell = match origin {
                Origin::Queue => queue,
                Origin::State => {
                    TaskState::of(task.state, task.next_try(), view.freshness.now).name().put(&mut page)
                }
                Origin::Index(put) => put(task, &mut page),
                Origin::Stored(_) | Origin::Result | Origin::Hidden => break,
            };
        }
    }
    Ok(Page { rows: tasks.len() as u32, cells, ..page })
}

/// Reads stored rows until the page is full. Returns the tasks that are wanted, and their cells without those that come
/// from the index.
fn read_stored(
    view: &ShardView,
    request: &ReadRequest,
    scan: &TaskScan<'_>,
    origins: &[Origin],
    tasks: &[ScannedTask],
    page: &mut Page,
) -> Result<(Vec<ScannedTask>, Vec<i64>), ReplicaFault> {
    let (mut kept, mut cells, width) = (Vec::new(), Vec::new(), origins.len());
    // The tasks of a batch are visited in any order, so their cells wait here.
    let mut rows = vec![NULL; tasks.len().min(TaskScan::READ_TASKS_MAX) * width];
    let pairs: Vec<(&str, &str)> = request.metadata.iter().map(|pair| (&*pair.name, &*pair.value)).collect();
    for batch in tasks.chunks(TaskScan::READ_TASKS_MAX) {
        offer_core();
        let (mut wanted, mut results) = (Vec::new(), Vec::new());
        let read = scan.read(batch, &pairs, |at, task| {
            wanted.push(at);
            for (cell, origin) in (at * width..).zip(origins) {
                match origin {
                    Origin::Stored(put) => rows[cell] = put(task, page),
                    Origin::Result if task.result_bytes.is_some() => results.push((cell, batch[at].id)),
                    _ => rows[cell] = NULL,
                }
            }
        })?;
        for (cell, id) in results {
            rows[cell] = z4_tasks::result(&view.rows(), id)?.as_deref().put(page);
        }
        page.skipped += (read - wanted.len()) as u32;
        wanted.sort_unstable();
        for at in wanted {
            kept.push(batch[at]);
            cells.extend_from_slice(&rows[at * width..][..width]);
        }
        // If a batch was cut short, the tasks are large, and reading them takes long even if little of them is kept.
        if read < batch.len() || size(page) >= PAGE_BYTES {
            break;
        }
    }
    Ok((kept, cells))
}

fn position(last: &ScannedTask) -> Position {
    let within = [&last.deliver_at.0.to_le_bytes()[..], &last.id.0.to_le_bytes()].concat();
    Position { within, ..Position::default() }
}

fn read_position(position: &Position) -> Option<(Millis, TaskId)> {
    let (deliver_at, id) = position.within.split_first_chunk()?;
    Some((Millis(u64::from_le_bytes(*deliver_at)), TaskId(u128::from_le_bytes(id.try_into().ok()?))))
}
