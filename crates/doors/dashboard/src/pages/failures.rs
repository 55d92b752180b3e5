//! The failed tasks of a queue, grouped by their cause.

use z4_proto::v1::{self, FailureCount, ListFailuresResponse};
use z4_service::{Resource, Verb};
use z4_types::Failure;

use super::queue::Queue;
use crate::clock::millis;
use crate::formatting::{count, shortened, things};
use crate::frame::Page;
use crate::link::Link;
use crate::parts::{Card, EmptyState, Html, Line, Span, Tone, code, entry, paragraph, remark};
use crate::request::{ApiResult as _, PageRequest};

pub(super) async fn page(visit: &PageRequest) -> Result<Page, Failure> {
    let name = visit.get("name");
    let (queue, listed) = tokio::try_join!(Queue::read(visit, name), read(visit, name))?;
    let page = queue.page(visit).live();
    if listed.failures.is_empty() && !listed.is_sample {
        let empty = EmptyState::new("No failures", "No task of this queue is dead or waits for another try.");
        return Ok(page.add(Card::plain().add(empty)));
    }

    let note = match (things(listed.counted, "task"), listed.is_sample) {
        (tasks, true) => format!("Of the first {tasks} that have failed. There are more"),
        (tasks, false) => format!("Of {tasks} that are dead or wait for another try"),
    };
    let card = Card::new("Failures by their cause").note(note);
    let card = listed.failures.iter().fold(card, |card, failure| card.add(group(visit, name, failure)));
    let rest = listed.counted.saturating_sub(listed.failures.iter().map(|it| it.dead + it.retrying).sum());
    let rest = (rest > 0).then(|| remark(format!("Not shown: {} with rarer causes.", things(rest, "task"))));
    Ok(page.add(card).add(rest))
}

pub(super) async fn read(visit: &PageRequest, queue: &str) -> Result<ListFailuresResponse, Failure> {
    visit.insights().list_failures(v1::ListFailuresRequest { queue: queue.to_owned() }).await.answer()
}

/// Returns one cause: an example, its place in the code, how many tasks have it, and the buttons for these.
pub(super) fn group(visit: &PageRequest, queue: &str, failure: &FailureCount) -> Html {
    let error = match failure.error.as_str() {
        "" => Span::from("No text was given").faint(),
        error => Span::from(shortened(error, 300)).strong(),
    };
    let task_type = (!failure.r#type.is_empty())
        .then(|| Span::badge(Tone::Quiet, &failure.r#type).hint("The type of the example"));
    let place = format!("{}\n    {}", failure.location, failure.code);
    let place = (!failure.location.is_empty()).then(|| code("Place in the code", place.trim_end()));

    let mut facts = Vec::new();
    let mut buttons = Vec::new();
    for (tasks, words, state, button, action) in [
        (failure.dead, "dead", "dead", "Retry these", "retry-tasks"),
        (failure.retrying, "being retried", "retrying", "Try the waiting ones now", "run-tasks"),
    ] {
        if tasks > 0 && failure.filter.is_empty() {
            // During an upgrade, a cause may have no filter. A button would then change all tasks.
            facts.push(format!("{} {words}", count(tasks)).into());
        } else if tasks > 0 {
            let list = Link::tasks(queue, state).with("filter", &failure.filter);
            facts.push(Span::link(&format!("{} {words}", count(tasks)), &list));
            buttons.push(Span::button(
                button,
                &Link::to(action).with("queue", queue).with("filter", &failure.filter),
            ));
        }
    }
    facts.push(Span::link("an example", &Link::task(&failure.example_id)));
    for (words, time) in [("first seen", failure.first_seen), ("last seen", failure.last_seen)] {
        let seen = |time| {
            Span::whole(format!("{words} {}", visit.clock.distance(time))).hint(visit.clock.date(time))
        };
        facts.extend(millis(time).map(seen).map(Span::faint));
    }
    if visit.may(Verb::Change, Resource::Queue(queue)) {
        facts.extend(buttons.into_iter().rev());
    }
    entry([
        paragraph([error].into_iter().chain(task_type).collect::<Line>()),
        place.into(),
        paragraph(Line(facts)),
    ])
}
