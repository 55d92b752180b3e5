//! `task list QUEUE`: the tasks of a queue, ordered by `deliver_at`, page by page.
//!
//! What a table shows depends on what was found: of tasks that are due, since when; of dead ones, when they failed and
//! why. Empty columns are left out, so most tables are narrow.

use z4_client::{ListTasks, StoredTask, TaskState};

use crate::args::{List, State};
use crate::failure::Failure;
use crate::output::{self, Column, Table, TaskJson, Text};
use crate::session::{Session, tell_of_more};
use crate::time::Clock;

/// How many tasks are requested at a time.
pub(super) const PAGE: u64 = 500;
/// How many characters of a payload are shown in a table, also with `-o wide`. `task get` shows more, and JSON
/// everything.
const PAYLOAD_MAX: usize = 200;
/// The default priority. The column with the priorities is shown only if a task has another one.
const PRIORITY_USUAL: u8 = 128;

pub(super) async fn run(z4: &Session, list: List) -> Result<(), Failure> {
    let mut left = z4.limit(list.limit);
    let (mut shown, mut is_hidden) = (0, false);
    let mut request = ListTasks {
        queue: list.queue,
        state: list.state.and_then(State::one),
        from: list.from.map(|time| time.resolve()),
        to: list.to.map(|time| time.resolve()),
        stale: list.stale,
        filter: filter(list.filter, list.state),
        ..Default::default()
    };
    let clock = if z4.is_json() { None } else { Some(z4.clock().await) };
    let mut table = Table::new(z4.format, columns(list.state));
    let has_more = loop {
        request.page_size = u32::try_from(left.min(PAGE)).expect("a page is small");
        let page = z4.client.list(request.clone()).await?;
        if list.stale && clock.is_some() {
            output::talk_of_freshness(page.freshness.as_ref());
        }
        for task in page.items.iter().take(usize::try_from(left).unwrap_or(usize::MAX)) {
            (left, shown) = (left - 1, shown + 1);
            is_hidden |= task.payload_hidden;
            match clock {
                Some(clock) => table.row(row(task, clock, z4.is_wide())),
                None => output::json(&TaskJson::new(task, page.freshness.as_ref()))?,
            }
        }
        match page.next {
            Some(next) if left > 0 => request.page_token = next,
            next => break next.is_some(),
        }
    };
    table.print()?;
    if is_hidden && clock.is_some() {
        output::talk(format_args!("to see payloads, you need the verb read-payloads"));
    }
    if has_more {
        tell_of_more(shown, "task");
    } else if shown == 0 && clock.is_some() {
        output::talk(format_args!("no tasks"));
    }
    Ok(())
}

/// Returns the filter for the request. The API has no state `waiting`, so that one is added to the filter.
fn filter(filter: Option<String>, state: Option<State>) -> String {
    match (filter, state) {
        (Some(filter), Some(State::Waiting)) => format!("({filter}) AND state = waiting"),
        (None, Some(State::Waiting)) => "state = waiting".to_owned(),
        (filter, _) => filter.unwrap_or_default(),
    }
}

pub(super) fn columns(state: Option<State>) -> [Column; 11] {
    // Dead tasks have used up their attempts, nearly always. The reason needs the room.
    let failures = Column::word("FAILURES");
    let failures = if state == Some(State::Dead) { failures.only_wide() } else { failures };
    // If all tasks have the same state, the column is not needed, and the time has a more exact name.
    let (of_state, when) = match state {
        None | Some(State::Waiting) => (Column::word("STATE"), "WHEN"),
        Some(State::Scheduled | State::Due | State::Blocked) => (Column::word("STATE").only_wide(), "DUE"),
        Some(State::Leased) => (Column::word("STATE").only_wide(), "LEASE ENDS"),
        Some(State::Dead) => (Column::word("STATE").only_wide(), "FAILED"),
        Some(State::Done | State::Cancelled | State::Expired) => (Column::word("STATE").only_wide(), "ENDED"),
    };
    [
        Column::name("ID"),
        of_state,
        Column::word(when),
        Column::number("PRIORITY").spare(),
        failures,
        Column::text("KEY", 8).spare(),
        Column::text("GROUP", 8).spare(),
        Column::text("CONSUMER", 8).spare(),
        Column::text("ERROR", 16),
        Column::text("LABELS", 16).only_wide(),
        Column::text("PAYLOAD", 10).always(),
    ]
}

pub(super) fn row(task: &StoredTask, clock: Clock, wide: bool) -> [Text; 11] {
    let when = match task.state {
        TaskState::Leased => task.lease_until,
        TaskState::Dead => task.dead_since,
        _ => task.ended_at.or(task.next_try),
    };
    let priority = (wide || task.priority != PRIORITY_USUAL).then_some(u64::from(task.priority));
    let failures = (task.failures > 0).then(|| format!("{}/{}", task.failures, task.max_attempts));
    let labels: Vec<String> = task.metadata.iter().map(|(key, value)| format!("{key}={value}")).collect();
    [
        task.id.to_string().into(),
        state(task),
        clock.when(when.unwrap_or(task.deliver_at)).into(),
        priority.into(),
        failures.into(),
        task.key.clone().into(),
        task.group.clone().into(),
        task.consumer.clone().into(),
        task.last_error.clone().into(),
        labels.join(" ").into(),
        if task.payload_hidden {
            "(hidden)".into()
        } else {
            output::cut(&output::payload(&task.payload), PAYLOAD_MAX).into()
        },
    ]
}

/// Returns the state of a task as people see it.
pub(super) fn state(task: &StoredTask) -> Text {
    match task.state {
        TaskState::Dead => Text::bad("dead"),
        state => state.name().into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_is_asked_for_by_a_filter() {
        assert_eq!(filter(None, Some(State::Dead)), "");
        assert_eq!(filter(None, Some(State::Waiting)), "state = waiting");
        assert_eq!(
            filter(Some("a:b OR c:d".into()), Some(State::Waiting)),
            "(a:b OR c:d) AND state = waiting"
        );
    }
}
