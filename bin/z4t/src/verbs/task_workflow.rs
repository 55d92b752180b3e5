//! The steps around a task: `task predecessors`, and the lines about other tasks in `task get`.

use serde_json::json;
use z4_client::{ErrorKind, Predecessor, StoredTask, TaskId, TaskState};
use z4_proto::v1::ListFollowersRequest;

use crate::failure::Failure;
use crate::output::{self, Column, Table, TaskResult, Text};
use crate::session::Session;

/// How many of the tasks before and after a task are shown by `task get`.
const SHOWN_MAX: usize = 10;

pub(super) async fn predecessors(z4: &Session, id: TaskId) -> Result<(), Failure> {
    let all = z4.client.predecessors(id).await?;
    if z4.is_json() {
        return all.iter().try_for_each(print_json);
    }
    if all.is_empty() {
        output::talk(format_args!("task {id} was pushed without --after"));
    }

    let columns = [
        Column::name("ID"),
        Column::word("QUEUE"),
        Column::word("STATE"),
        Column::text("LAST ERROR", 12),
        Column::text("RESULT", 12),
    ];
    let mut table = Table::new(z4.format, columns);
    for task in all {
        let state = state(&task).into();
        let result = if task.result_hidden {
            output::HIDDEN.into()
        } else {
            output::payload(task.result.trim_ascii_end())
        };
        table.row([task.id.into(), task.queue.into(), state, task.last_error.into(), result.into()]);
    }
    table.print()
}

/// Returns the lines about the tasks that `task` waits for. A stale read has no states, which need a leader.
pub(super) async fn before(z4: &Session, task: &StoredTask, is_stale: bool) -> Vec<(&'static str, Text)> {
    let mut lines = Vec::new();
    let mut asks = !is_stale;
    for &id in task.after.iter().take(SHOWN_MAX) {
        let mut text = Text::from(id.to_string());
        if asks {
            match z4.client.get(id).await {
                Ok(other) if other.state == TaskState::Dead => {
                    text = Text::bad(format!("{id} (dead, in {})", other.queue))
                }
                Ok(other) => text = format!("{id} ({}, in {})", other.state.name(), other.queue).into(),
                Err(error) if error.kind() == ErrorKind::NotFound => text = format!("{id} (ended)").into(),
                // In an outage, one timeout is enough.
                Err(error) => asks = !error.is_retryable(),
            }
        }
        lines.push(("after", text));
    }

    if task.after.len() > SHOWN_MAX {
        let more = output::count((task.after.len() - SHOWN_MAX) as u64);
        lines.push(("after", format!("and {more} more; -o json shows them").into()));
    }
    if task.blockers > 0 {
        lines.push(("waits for", format!("{} of these", output::count(task.blockers.into())).into()));
    }
    lines
}

/// Returns the lines about the tasks that wait for `task`. There are none if the cluster or the user cannot list them.
pub(super) async fn behind(z4: &Session, task: &StoredTask) -> Vec<(&'static str, Text)> {
    let request = ListFollowersRequest { ids: vec![task.id.to_string()], page_token: String::new() };
    let page = z4.client.list_followers(request).await.unwrap_or_default();
    let state = if task.state == TaskState::Dead { "waits for a redrive" } else { "blocked" };

    let mut lines = Vec::new();
    for dependent in page.followers.iter().take(SHOWN_MAX) {
        let queue = if dependent.queue.is_empty() { "another queue" } else { &dependent.queue };
        lines.push(("dependent", format!("{} ({state}, in {queue})", dependent.id).into()));
    }
    if page.followers.len() > SHOWN_MAX || !page.next_page_token.is_empty() {
        lines.push(("dependent", "and more".into()));
    }
    lines
}

fn state(task: &Predecessor) -> &'static str {
    if task.gone { "gone" } else { task.state().name() }
}

fn print_json(task: &Predecessor) -> Result<(), Failure> {
    let text = |text: &str| json!((!text.is_empty()).then_some(text));
    let mut object = json!(TaskResult::new((!task.result.is_empty()).then_some(&task.result[..])));
    object["id"] = text(&task.id);
    object["queue"] = text(&task.queue);
    object["type"] = text(&task.r#type);
    object["state"] = text(state(task));
    object["last_error"] = text(&task.last_error);
    object["result_hidden"] = task.result_hidden.into();
    output::json(&object)
}
