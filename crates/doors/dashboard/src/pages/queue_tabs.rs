//! The smaller pages of a queue: its failures, groups and consumers.

use z4_filter::quote;
use z4_proto::v1::{self, GroupSettings};
use z4_service::{Resource, Verb};
use z4_types::Failure;

use super::queue::Queue;
use super::settings::rate;
use crate::clock::millis;
use crate::frame::Page;
use crate::link::Link;
use crate::parts::{Card, Empty, Line, Span, Table, Tone, more, row};
use crate::visit::{Called as _, ROWS, Visit};
use crate::words::{Command, count, shortened, things};

pub(super) async fn failures(visit: &Visit) -> Result<Page, Failure> {
    let (name, mut insights) = (visit.get("name"), visit.insights());
    let (queue, listed) = tokio::join!(
        Queue::read(visit, name),
        insights.list_failures(v1::ListFailuresRequest { queue: name.to_owned() })
    );
    let (queue, listed) = (queue?, listed.answer()?);
    let may_retry = visit.may(Verb::Change, Resource::Queue(name));
    let row = |failure: &v1::FailureCount| {
        let (filter, all) =
            (format!("last_error = {}", quote(&failure.error)), failure.dead + failure.retrying);
        let tasks = |number, state| match number {
            0 => Span::count(0),
            _ => Span::count(number).to(&Link::tasks(name, state).with("filter", &filter)),
        };
        let text = if failure.error.is_empty() {
            Span::from("No text was given").faint()
        } else {
            Span::code(shortened(&failure.error, 300))
        };
        let retry =
            Span::button("Retry dead", &Link::to("retry-tasks").with("queue", name).with("filter", &filter));
        row![
            text,
            Span::meter(all, listed.counted, Tone::Bad, format!("{} %", all * 100 / listed.counted.max(1))),
            tasks(failure.dead, "dead"),
            tasks(failure.retrying, "waiting"),
            Span::task(&failure.example_id),
            if may_retry && failure.dead > 0 { retry } else { Span::default() },
        ]
    };
    let table = Table::new("Failures")
        .text("Last error")
        .text("Share")
        .spare()
        .number("Dead")
        .number("To be retried")
        .spare();
    let table = table.text("Example").spare().number("Action").rows(listed.failures.iter().map(row));
    let note = match (things(listed.counted, "task"), listed.is_sample) {
        (tasks, true) => format!("Of the first {tasks} that have failed. There are more"),
        (tasks, false) => format!("Of {tasks} that are dead or wait for another try"),
    };
    let card = if listed.failures.is_empty() {
        Card::plain()
    } else {
        Card::new("Failures by their text").note(note)
    };
    let empty = Empty::new("No failures", "No task of this queue is dead or waits for another try.");
    Ok(queue.page(visit).live().add(card.add(table.or(empty))))
}

pub(super) async fn groups(visit: &Visit) -> Result<Page, Failure> {
    let (name, mut queues) = (visit.get("name"), visit.queues());
    let request = v1::ListGroupsRequest {
        queue: name.to_owned(),
        page_size: ROWS,
        page_token: visit.get("page").to_owned(),
    };
    let (queue, listed) = tokio::join!(Queue::read(visit, name), queues.list_groups(request));
    let (queue, mut listed) = (queue?, listed.answer()?);
    listed.groups.sort_by(|a, b| a.name.cmp(&b.name));
    let most = listed.groups.iter().map(|group| group.waiting).max().unwrap_or(0);
    let row = |group: &v1::Group| {
        let tasks = Link::tasks(name, "").with("filter", format!("group = {}", quote(&group.name)));
        let is_held = millis(group.blocked_until).is_some_and(|until| until > visit.clock.now);
        let held = is_held.then(|| Span::badge(Tone::Warn, "held back"));
        let settings = group.effective.unwrap_or_default();
        row![
            [Span::link(&group.name, &tasks).strong()].into_iter().chain(held).collect::<Line>(),
            Span::meter(group.waiting, most, Tone::Info, count(group.waiting)),
            Span::count(group.leased.into()),
            visit.clock.relative(group.first_due_at),
            Span::count(settings.weight.unwrap_or(1).into()),
            limits(&settings).map_or_else(Span::nothing, Span::from),
        ]
    };
    let table =
        Table::new("Groups").text("Group").text("Waiting").number("Running").text("First due").spare();
    let table = table.number("Weight").spare().text("Limits").spare().rows(listed.groups.iter().map(row));
    let empty = Empty::new(
        "No groups",
        "Give tasks a group, such as their tenant. The groups take turns, so none can crowd out the others.",
    )
    .command(&Command::z4t("task push").value(name).value("hello").option("group", "acme"));
    Ok(queue
        .page(visit)
        .live()
        .add(Card::plain().add(table.or(empty)))
        .add(more(&visit.link, &listed.next_page_token)))
}

pub(super) async fn consumers(visit: &Visit) -> Result<Page, Failure> {
    let (name, mut tasks) = (visit.get("name"), visit.tasks());
    let (queue, listed) = tokio::join!(
        Queue::read(visit, name),
        tasks.list_consumers(v1::ListConsumersRequest { queue: name.to_owned() })
    );
    let (queue, mut consumers) = (queue?, listed.answer()?.consumers);
    consumers.sort_by(|a, b| a.name.cmp(&b.name));
    let skip = visit.link.number("page")?.min(consumers.len() as u64) as usize;
    let row = |consumer: &v1::ConsumerInfo| {
        let or_nothing = |text: &str| if text.is_empty() { Span::nothing() } else { text.into() };
        let held =
            Link::tasks(name, "leased").with("filter", format!("consumer = {}", quote(&consumer.name)));
        let stopping = consumer.draining.then(|| Span::badge(Tone::Quiet, "stopping"));
        let process =
            (consumer.process > 0).then(|| Span::whole(format!("process {}", consumer.process)).faint());
        row![
            [or_nothing(&consumer.name).strong()].into_iter().chain(stopping).collect::<Line>(),
            Span::count(consumer.held.into()).to(&held),
            Span::count(consumer.credit.into()),
            [or_nothing(&consumer.machine)].into_iter().chain(process).collect::<Line>(),
            Span::code(&consumer.address),
            or_nothing(&consumer.user),
            visit.clock.relative(consumer.connected_at),
        ]
    };
    let table = Table::new("Consumers")
        .text("Consumer")
        .number("Holds")
        .number("Has room for")
        .text("Machine")
        .spare();
    let table = table.text("Address").spare().text("User").spare().text("Connected");
    let table = table.rows(consumers.iter().skip(skip).take(ROWS as usize).map(row));
    let next = Some(skip + ROWS as usize).filter(|next| *next < consumers.len()).map(|next| next.to_string());
    let empty = Empty::new(
        "No consumer is connected",
        "Tasks wait until a worker asks for them. The simplest worker is a command.",
    )
    .command(&Command::z4t("consume").value(name).then("--exec ./handle-it"));
    Ok(queue
        .page(visit)
        .live()
        .add(Card::plain().add(table.or(empty)))
        .add(more(&visit.link, &next.unwrap_or_default())))
}

fn limits(settings: &GroupSettings) -> Option<String> {
    let at_once = settings.concurrency.map(|most| format!("{} at once", count(most.into())));
    let serial = settings.serial().then(|| "in order".to_owned());
    [serial, at_once, settings.rate.map(rate)]
        .into_iter()
        .flatten()
        .reduce(|all, next| format!("{all}, {next}"))
}
