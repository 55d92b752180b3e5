//! The table of tasks. Its headings sort it, and its rows can be ticked.

use z4_proto::v1::{Task, TaskState};
use z4_service::{Resource, Verb};
use z4_types::Millis;

use super::{OFFERS, badge};
use crate::arguments;
use crate::clock::millis;
use crate::formatting::{roughly, shortened};
use crate::link::Link;
use crate::parts::{Direction, Line, RowSelection, Span, Table, row};
use crate::payload::glimpse;
use crate::request::PageRequest;

/// Returns the table. It can be sorted if it has an `order`.
pub(crate) fn table(visit: &PageRequest, tasks: &[Task], order: Option<&str>) -> Table {
    let sorts = |table: Table, field: &str| {
        let Some(order) = order else { return table };
        let descending = format!("{field} desc");
        let (now, next) = match order {
            _ if order == field => (Some(Direction::Ascending), &*descending),
            _ if order == descending => (Some(Direction::Descending), field),
            _ => (None, if field == "type" { field } else { &descending }),
        };
        table.sorts(visit.here("page", "").with("order", next), now)
    };
    let time = match visit.get("state") {
        "leased" => "started_at",
        "retrying" => "next_try",
        "dead" | "done" | "cancelled" | "expired" => "ended_at",
        _ => "deliver_at",
    };
    let table = sorts(Table::new("Tasks").text("Task"), "type");
    let table = sorts(table.text("State"), time);
    let table = sorts(table.number("Run time").rare(), "run_time");
    let table = sorts(table.number("Failures").spare(), "failures");
    let table = table.text("Payload and last error").spare();
    let has_buttons = tasks.iter().any(|task| button(visit, task).is_some());
    let table = if has_buttons { table.number("Action").spare() } else { table };

    let row = |task| {
        let button = has_buttons.then(|| button(visit, task).unwrap_or_default().into());
        Vec::from_iter(cells(visit, task).into_iter().chain(button))
    };
    let changeable = || tasks.iter().filter(|task| visit.may(Verb::Change, Resource::Queue(&task.queue)));
    let offers = OFFERS.iter().filter(|offer| changeable().any(|task| offer.states.contains(&task.state())));
    table.rows(tasks.iter().map(row)).ticks(RowSelection {
        ids: tasks.iter().map(|task| task.id.clone()).collect(),
        buttons: offers.map(|offer| offer.ticked).collect(),
        back: visit.here("done", ""),
    })
}

fn cells(visit: &PageRequest, task: &Task) -> [Line; 5] {
    let queue = visit.get("queue").is_empty().then(|| Span::queue(&task.queue).below());
    let mut name = match task.r#type.as_str() {
        "" => vec![Span::task(&task.id)],
        name => vec![
            Span::link(&shortened(name, 60), &Link::task(&task.id)).strong(),
            Span::code(&task.id).below(),
        ],
    };
    name.extend(queue);
    name.extend((!task.last_error.is_empty()).then(|| Span::error(&task.last_error).instead()));

    // Ids look alike. This is what people know a task by.
    let labels = task.metadata.iter().map(|(name, value)| format!("{name}={}", shortened(value, 80)));
    let marks = [task.key.clone(), task.group.clone()].into_iter().chain(labels).filter(|it| !it.is_empty());
    let marks = shortened(&Vec::from_iter(marks).join(" · "), 160);
    let arguments = arguments::of(task);
    let content = arguments.as_ref().map_or(&task.payload[..], String::as_bytes);
    let mut content = vec![if task.payload_hidden { Span::from("hidden").faint() } else { glimpse(content) }];
    content.extend((!marks.is_empty()).then(|| Span::from(marks).below().clipped()));
    content.extend((!task.last_error.is_empty()).then(|| Span::error(&task.last_error)));

    row![
        Line(name),
        [badge(task.state()), when(visit, task).below()],
        Span::measured(task.run_time),
        Span::count(task.failures.into()),
        Line(content),
    ]
}

/// Says since when a task is in its state, or until when.
fn when(visit: &PageRequest, task: &Task) -> Span {
    let clock = &visit.clock;
    let (words, time) = match task.state() {
        TaskState::Leased if task.started_at.is_some() => {
            return Span::whole(format!("for {}", roughly(clock.age(task.started_at)))).hint(&task.consumer);
        }
        TaskState::Leased => ("lease ends ", task.lease_until),
        TaskState::Dead => ("", task.dead_since),
        TaskState::Done | TaskState::Cancelled | TaskState::Expired => ("", task.ended_at),
        _ if task.failures > 0 => ("next try ", task.next_try),
        _ => ("due ", task.next_try.or(task.deliver_at)),
    };
    let said = |time| Span::whole(format!("{words}{}", clock.distance(time))).hint(clock.date(time));
    // The clock shows when the request began, and a task may have ended since.
    let latest = if words.is_empty() { clock.now } else { Millis::NEVER };
    millis(time).map(|time| said(time.min(latest))).unwrap_or_default()
}

/// Returns the button for what cannot be done by ticking, because it needs a form.
fn button(visit: &PageRequest, task: &Task) -> Option<Span> {
    let (text, action, verb) = match task.state() {
        TaskState::Dead => ("Edit", "edit-task", Verb::Change),
        _ if task.ended_at.is_some() && !task.payload_hidden => ("Run again", "copy-task", Verb::Push),
        _ => return None,
    };
    visit
        .may(verb, Resource::Queue(&task.queue))
        .then(|| Span::button(text, &Link::to(action).with("id", &task.id)))
}
