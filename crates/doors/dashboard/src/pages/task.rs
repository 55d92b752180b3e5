//! One task: why it has not run, what has happened to it, and what it holds.

use z4_filter::quote;
use z4_proto::v1::{self, Obstacle, OnFailure, Task, TaskState};
use z4_service::{Resource, Verb};
use z4_types::{Failure, Kind};

use super::queue::explanation;
use super::settings::retry;
use super::tasks::{badge, tone};
use super::timeline;
use crate::frame::Page;
use crate::link::Link;
use crate::parts::{Card, Empty, Facts, Html, Span, Table, Tone, beside, code, paragraph, row, stack};
use crate::payload;
use crate::visit::{Called as _, Visit};
use crate::words::{count, exactly, span, things};

/// How many of the tasks that a task waits for are looked up.
const AFTER_MAX: usize = 10;

pub(super) async fn page(visit: &Visit) -> Result<Page, Failure> {
    let (id, mut client) = (visit.get("id"), visit.tasks());
    let (task, said) = tokio::join!(
        get(visit, id),
        client.explain_task(v1::ExplainTaskRequest { id: id.to_owned(), ..Default::default() })
    );
    let (task, said) = match task.and_then(|task| Ok((task, said.answer()?.explanation.unwrap_or_default())))
    {
        Err(failure) if failure.kind == Kind::NotFound => {
            let text = "It has ended, or it never existed. Finished tasks are kept only if their queue has a retention.";
            let page = Page::new(id).below("tasks").status(axum::http::StatusCode::NOT_FOUND);
            return Ok(page.add(Card::plain().add(Empty::new("There is no such task", text))));
        }
        both => both?,
    };
    let (life, after) = tokio::join!(timeline::card(visit, &task), after(visit, &task, &said.blockers));
    let tone = if said.obstacle() == Obstacle::Next { Tone::Good } else { tone(task.state()) };
    let text = |title, text: &str| (!text.is_empty()).then(|| Card::new(title).add(code(title, text))).into();
    let payload = if task.payload_hidden {
        Card::new("Payload").add(paragraph(
            Span::from("Hidden. To see payloads and results, you need the verb read-payloads.").faint(),
        ))
    } else {
        payload::card(visit, "Payload", "payload", &task.payload)
    };
    let result = (!task.result.is_empty()).then(|| payload::card(visit, "Result", "result", &task.result));
    // The time line has room for a short error.
    let is_long = task.last_error.len() > 120 || task.last_error.contains('\n') || task.failures == 0;
    let error = text("Last error", if is_long { &task.last_error } else { "" });
    let left = [text("Progress", &task.progress), life.into(), after, error, labels(&task).into()];
    let right = [payload.into(), result.into(), details(&task).into()];

    let mut why = explanation(&visit.clock, tone, &said);
    if task.state() == TaskState::Dead && task.failures < task.max_attempts {
        let text = "A task dies with attempts left if its consumer gives it up, or if its queue does not retry this error.";
        why = why.line(Span::from(text).faint());
    }
    let mut page = Page::new(&task.id).below("queues").crumb(&task.queue, &Link::queue(&task.queue));
    for (text, action) in
        offers(task.state()).iter().filter(|_| visit.may(Verb::Change, Resource::Queue(&task.queue)))
    {
        page = page.button(Span::button(text, &Link::to(action).with("id", &task.id)));
    }
    Ok(page.live().badge(badge(task.state())).add(why).add(beside(stack(left), stack(right))))
}

async fn get(visit: &Visit, id: &str) -> Result<Task, Failure> {
    let request = v1::GetTaskRequest { id: id.to_owned(), ..Default::default() };
    Ok(visit.tasks().get_task(request).await.answer()?.task.unwrap_or_default())
}

/// Returns the text and the action of each button for a task in this state.
fn offers(state: TaskState) -> &'static [(&'static str, &'static str)] {
    const RESCHEDULE: (&str, &str) = ("Reschedule", "reschedule-task");
    const CANCEL: (&str, &str) = ("Cancel task", "cancel-task");
    match state {
        TaskState::Scheduled => &[("Run now", "run-task"), RESCHEDULE, CANCEL],
        TaskState::Due => &[RESCHEDULE, CANCEL],
        TaskState::Leased | TaskState::Blocked => &[CANCEL],
        TaskState::Dead => &[("Retry", "retry-task"), CANCEL],
        _ => &[],
    }
}

/// Returns the tasks that `task` waits for, with their states. Those in `blockers` have not ended, and come first.
async fn after(visit: &Visit, task: &Task, blockers: &[String]) -> Html {
    let mut rows = Vec::new();
    for id in blockers.iter().chain(task.after.iter().filter(|id| !blockers.contains(id))).take(AFTER_MAX) {
        rows.push(match get(visit, id).await {
            Ok(other) => row![Span::task(id), badge(other.state()), Span::queue(&other.queue)],
            Err(failure) => {
                let state = if failure.kind == Kind::NotFound { "ended" } else { "not known" };
                row![Span::code(id), Span::badge(Tone::Quiet, state), Span::nothing()]
            }
        });
    }
    let then = if task.on_failure() == OnFailure::Run {
        "It runs even if one fails"
    } else {
        "It is cancelled if one fails"
    };
    let note = format!(
        "{} of {} still to end. {then}",
        count(task.blockers.into()),
        things(task.after.len() as u64, "task")
    );
    let table = Table::new("Tasks to wait for").text("Task").text("State").text("Queue").spare().rows(rows);
    (!task.after.is_empty()).then(|| Card::new("Waits for").note(note).add(table)).into()
}

fn details(task: &Task) -> Card {
    let text = |text: &str| (!text.is_empty()).then(|| Span::from(text));
    let group = Link::tasks(&task.queue, "").with("filter", format!("group = {}", quote(&task.group)));
    let failures = format!("{} of {} allowed", count(task.failures.into()), count(task.max_attempts.into()));
    let facts = Facts::default()
        .add("Queue", Span::queue(&task.queue))
        .maybe("Key", text(&task.key))
        .maybe("Group", text(&task.group).map(|name| name.to(&group)))
        .add("Priority", task.priority.to_string())
        .maybe("Consumer", text(&task.consumer))
        .add("Deliveries", count(task.deliveries.into()))
        .add("Failures", failures)
        .maybe("Interruptions", (task.interruptions > 0).then(|| count(task.interruptions.into())))
        .maybe("Retry", task.retry.map(retry))
        .maybe("Time limit", task.time_limit.map(|limit| exactly(span(Some(limit)))));
    Card::new("Details").add(facts)
}

/// Returns the metadata. Each value leads to the other tasks that have it.
fn labels(task: &Task) -> Option<Card> {
    let facts = task.metadata.iter().fold(Facts::default(), |facts, (name, value)| {
        let alike = Link::to("tasks").with("filter", format!("metadata[{}] = {}", quote(name), quote(value)));
        facts.add(name, if value.is_empty() { Span::nothing() } else { Span::link(value, &alike) })
    });
    (!task.metadata.is_empty()).then(|| Card::new("Metadata").add(facts))
}
