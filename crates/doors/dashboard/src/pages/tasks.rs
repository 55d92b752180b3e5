//! The tasks that match a filter, in one queue or in all.
//!
//! A filter may have to look at millions of tasks. So a request searches for about a second. If it has found nothing by
//! then, its page has a form that goes on from there, which the script sends at once.

use std::time::Duration;

use tokio::time::Instant;
use z4_proto::v1::{self, Task, TaskState};
use z4_service::Verb;
use z4_types::Failure;

use super::queue::Queue;
use crate::clock::millis;
use crate::frame::Page;
use crate::link::Link;
use crate::parts::{
    Card, Empty, Facts, Field, Form, Html, Line, Span, Table, Tabs, Tone, more, paragraph, progress, row,
};
use crate::payload::glimpse;
use crate::visit::{Called as _, ROWS, Visit, queue_or_any};
use crate::words::{count, shortened, things};

/// After this time, or this many calls, a request makes no further one.
const SEARCH_MAX: Duration = Duration::from_secs(1);
const CALLS_MAX: usize = 50;
/// A list is kept up to date only if it is found this quickly, so that open tabs do not keep a host searching.
const LIVE_MAX: Duration = Duration::from_millis(50);

/// The name of each choice of states, and its word in a filter.
const STATES: [(&str, &str); 7] = [
    ("All", ""),
    ("Running", "leased"),
    ("Due", "due"),
    ("Scheduled", "scheduled"),
    ("Blocked", "blocked"),
    ("Dead", "dead"),
    ("Done", "done"),
];

const EXAMPLES: [(&str, &str); 5] = [
    ("By a label", "metadata.customer = c7"),
    ("By an error", "state = dead AND last_error:timeout"),
    ("By key", "key = \"order-*\""),
    ("By time", "deliver_at > +1d AND deliver_at < +2d"),
    ("By group", "group = acme AND failures > 0"),
];

pub(super) async fn page(visit: &Visit) -> Result<Page, Failure> {
    let (queue, state, typed) = (visit.get("queue"), visit.get("state"), visit.get("filter").trim());
    let read = if queue.is_empty() { None } else { Some(Queue::read(visit, queue).await?) };
    let page = read.as_ref().map_or_else(|| Page::new("Tasks"), |queue| queue.page(visit));
    // Counting what matches a filter would take a scan.
    let counted = |state| read.as_ref().filter(|_| typed.is_empty())?.count(state);
    let first = visit.here("page", "");
    let switch = STATES.into_iter().fold(Tabs::switch("State"), |tabs, (name, it)| {
        let text = counted(it)
            .filter(|all| *all > 0)
            .map_or(name.to_owned(), |all| format!("{name} {}", count(all)));
        tabs.add(text, first.clone().with("state", it), it == state)
    });
    let field = Field::text("filter", "Filter").example("metadata.customer = c7 AND failures > 0");
    let card = Card::plain().add(switch).add(Form::get(first, "Filter").inline().field(field));
    if queue.is_empty() && state.is_empty() && typed.is_empty() {
        let empty = Empty::new(
            "Find tasks in all queues",
            "Choose a state or type a filter. Then you can act on all tasks that match.",
        );
        return Ok(page.add(card.add(empty)).add(examples(queue)));
    }
    // A mistake is reported with its column, so it must be found in the text as it was typed.
    let parsed = z4_filter::Filter::parse(typed, visit.clock.now);
    let (filter, began) = (visit.link.filter(), Instant::now());
    let found = match parsed {
        Ok(_) => find(visit, queue, &filter, visit.get("page")).await,
        Err(mistake) => Err(Failure::invalid("filter", z4_types::reason::FIELD_INVALID, mistake)),
    };
    let (tasks, next) = match found {
        Ok(found) => found,
        Err(failure) => return Ok(page.add(card).failed(&failure).add(examples(queue))),
    };
    if tasks.is_empty() && !next.is_empty() {
        let form = Form::get(visit.here("page", &next), "Continue").continuing().add(progress(0, None));
        return Ok(page.add(card).add(Card::new("Searching…").note("No task has matched so far").add(form)));
    }
    let page = page.live_if(began.elapsed() < LIVE_MAX);
    if tasks.is_empty() {
        let text = if state == "done" {
            "Finished tasks are kept only if their queue has a retention."
        } else {
            "Try another state, or a wider filter."
        };
        let title = if visit.get("page").is_empty() { "No task matches" } else { "No further task matches" };
        return Ok(page.add(card.add(Empty::new(title, text))).add(more(&visit.link, "")));
    }
    let card =
        card.add(actions(visit, &tasks, &filter, next.is_empty(), counted(state))).add(table(visit, &tasks));
    Ok(page.add(card).add(more(&visit.link, &next)))
}

/// Returns up to a page of tasks from `token` on, and the token for more. An empty `queue` stands for all.
pub(super) async fn find(
    visit: &Visit,
    queue: &str,
    filter: &str,
    token: &str,
) -> Result<(Vec<Task>, String), Failure> {
    let (mut tasks, mut page_token, until) = (Vec::new(), token.to_owned(), Instant::now() + SEARCH_MAX);
    for _ in 0..CALLS_MAX {
        let (page_size, filter) = (ROWS - tasks.len() as u32, filter.to_owned());
        let (found, next) = if queue.is_empty() {
            let page = visit
                .insights()
                .search_tasks(v1::SearchTasksRequest { filter, page_size, page_token })
                .await
                .answer()?;
            (page.tasks, page.next_page_token)
        } else {
            let request = v1::ListTasksRequest {
                queue: queue.to_owned(),
                filter,
                page_size,
                page_token,
                ..Default::default()
            };
            let page = visit.tasks().list_tasks(request).await.answer()?;
            (page.tasks, page.next_page_token)
        };
        tasks.extend(found);
        page_token = next;
        if page_token.is_empty() || tasks.len() >= ROWS as usize || Instant::now() >= until {
            break;
        }
    }
    Ok((tasks, page_token))
}

/// Returns how many tasks are shown, and the buttons for all that match.
fn actions(visit: &Visit, tasks: &[Task], filter: &str, is_last: bool, all: Option<u64>) -> Html {
    let (queue, shown) = (visit.get("queue"), things(tasks.len() as u64, "task"));
    let text = match all {
        Some(all) if all > tasks.len() as u64 => format!("{} of {}", tasks.len(), things(all, "task")),
        _ if is_last => shown,
        _ => format!("{shown}, and there may be more"),
    };
    let mut line = vec![Span::from(text).faint()];
    let any = |states: &[TaskState]| tasks.iter().any(|task| states.contains(&task.state()));
    let open = [TaskState::Scheduled, TaskState::Due, TaskState::Blocked, TaskState::Leased, TaskState::Dead];
    // Without a filter, the queue's own buttons do this.
    if visit.may(Verb::Change, queue_or_any(queue)) && !filter.is_empty() {
        let offers = [
            ("Retry all", "retry-tasks", &open[4..]),
            ("Run all now", "run-tasks", &open[..1]),
            ("Cancel all", "cancel-tasks", &open[..]),
        ];
        let offers = offers.into_iter().filter(|(.., states)| any(states));
        line.extend(offers.map(|(text, action, _)| {
            Span::button(text, &Link::to(action).with("queue", queue).with("filter", filter))
        }));
    }
    paragraph(Line(line))
}

pub(super) fn table(visit: &Visit, tasks: &[Task]) -> Table {
    let has_queues = visit.get("queue").is_empty();
    let row = |task: &Task| {
        let (when, time) = match task.state() {
            TaskState::Leased => ("lease ends", task.lease_until),
            TaskState::Dead => ("died", task.dead_since),
            TaskState::Done | TaskState::Cancelled | TaskState::Expired => ("ended", task.ended_at),
            _ => ("due", task.next_try.or(task.deliver_at)),
        };
        // Ids look alike. This is what people know a task by.
        let labels =
            task.metadata.iter().take(3).map(|(name, value)| format!("{name}={}", shortened(value, 80)));
        let marks: Vec<_> = [task.key.clone(), task.group.clone()]
            .into_iter()
            .chain(labels)
            .filter(|it| !it.is_empty())
            .collect();
        let key =
            (!marks.is_empty()).then(|| Span::from(shortened(&marks.join(" · "), 120)).faint().clipped());
        let payload = if task.payload_hidden { Span::from("hidden").faint() } else { glimpse(&task.payload) };
        let error = (!task.last_error.is_empty())
            .then(|| Span::code(shortened(&task.last_error, 120)).tone(Tone::Bad).clipped());
        let distance =
            millis(time).map(|time| format!("{when} {}", visit.clock.distance(time))).unwrap_or_default();
        let what = if task.last_error.is_empty() { distance } else { shortened(&task.last_error, 80) };
        let short =
            Span::from(if has_queues { format!("{} · {what}", task.queue) } else { what }).faint().instead();
        let mut row = Vec::from(row![
            [Span::task(&task.id)].into_iter().chain(key).chain([short]).collect::<Line>(),
            badge(task.state()),
            [Span::whole(when).faint(), visit.clock.relative(time)],
            Span::count(task.failures.into()),
            [payload].into_iter().chain(error).collect::<Line>(),
        ]);
        if has_queues {
            row.insert(2, Span::queue(&task.queue).into());
        }
        row
    };
    let table = Table::new("Tasks").text("Task").text("State");
    let table = if has_queues { table.text("Queue").spare() } else { table };
    table
        .text("When")
        .spare()
        .number("Failures")
        .spare()
        .text("Payload and last error")
        .spare()
        .rows(tasks.iter().map(row))
}

/// Returns the tone of a state.
pub(super) fn tone(state: TaskState) -> Tone {
    match state {
        TaskState::Scheduled | TaskState::Blocked => Tone::Info,
        TaskState::Due => Tone::Warn,
        TaskState::Leased => Tone::Busy,
        TaskState::Dead => Tone::Bad,
        TaskState::Done => Tone::Good,
        TaskState::Cancelled | TaskState::Expired | TaskState::Unspecified => Tone::Quiet,
    }
}

pub(super) fn badge(state: TaskState) -> Span {
    Span::badge(tone(state), if state == TaskState::Leased { "running" } else { state.name() })
}

/// Returns filters to learn from.
pub(super) fn examples(queue: &str) -> Card {
    let facts = EXAMPLES.into_iter().fold(Facts::default(), |facts, (name, filter)| {
        facts.add(name, Span::code(filter).to(&Link::tasks(queue, "").with("filter", filter)))
    });
    let fields = "Fields: state, key, group, consumer, last_error, failures, deliveries, priority, deliver_at, created_at, id and metadata.NAME";
    Card::new("Examples of filters").note(fields).add(facts)
}
