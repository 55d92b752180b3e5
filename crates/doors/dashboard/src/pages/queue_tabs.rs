//! The smaller pages of a queue: its failures, groups, consumers and settings.

use z4_filter::quote;
use z4_proto::v1::{self, GroupSettings, QueueConfig, Rate, RetryPolicy};
use z4_service::{Resource, Verb};
use z4_types::Failure;

use super::queue::Queue;
use crate::clock::millis;
use crate::frame::Page;
use crate::link::Link;
use crate::parts::{Card, Empty, Facts, Line, Span, Table, Tone, beside, command, more, row, stack};
use crate::visit::{Called as _, ROWS, Visit};
use crate::words::{Command, about, count, exactly, shortened, span, things};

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

pub(super) async fn settings(visit: &Visit) -> Result<Page, Failure> {
    let queue = Queue::read(visit, visit.get("name")).await?;
    let (config, set) = (&queue.config, queue.config.effective.clone().unwrap_or_default());
    let (time, number) = (|it| exactly(span(Some(it))), |it: u32| count(it.into()));
    let groups = set.groups.unwrap_or_default();
    let breaker = set.breaker.map(|it| {
        let (share, least) = (it.failure_percent(), things(it.min_deliveries().into(), "task"));
        let (window, pause) = (exactly(span(it.window)), exactly(span(it.cool_down)));
        format!("pauses for {pause} if {share} % of at least {least} fail within {window}")
    });
    let retention = set.retention.filter(|it| span(it.age).0 > 0).map(|it| {
        let at_most = it.count.map(|most| format!(", at most {}", count(most))).unwrap_or_default();
        format!("for {}{at_most}", exactly(span(it.age)))
    });
    let reasons = set.non_retryable_reasons.map(|it| it.reasons.join(", ")).filter(|it| !it.is_empty());
    let delivery = [
        ("Lease", "lease_duration", set.lease_duration.map(time), ""),
        ("Time limit", "time_limit", set.time_limit.map(time), "none"),
        ("Rate", "rate", set.rate.map(rate), "no limit"),
        ("Concurrency", "concurrency", set.concurrency.map(number), "no limit"),
        ("Priority", "default_priority", set.default_priority.map(number), ""),
        ("Ageing", "ageing", set.ageing.map(|it| format!("one priority every {}", time(it))), "off"),
    ];
    let failures = [
        ("Attempts", "max_attempts", set.max_attempts.map(number), ""),
        ("Retry", "retry", set.retry.map(retry), ""),
        ("Not retried", "non_retryable_reasons", reasons, "no reasons"),
        ("Circuit breaker", "breaker", breaker, "off"),
    ];
    let keeping = [
        ("Backlog", "max_backlog", set.max_backlog.map(|it| format!("at most {}", count(it))), "no limit"),
        ("Time to live", "default_ttl", set.default_ttl.map(time), "for ever"),
        ("Finished tasks", "retention", retention, "not kept"),
        ("Dead tasks", "dead_retention", set.dead_retention.map(|it| format!("for {}", time(it))), "kept"),
        (
            "Events",
            "events_kept",
            set.events_kept.filter(|it| *it > 0).map(|it| format!("the last {}", count(it))),
            "not kept",
        ),
    ];
    let each_group = [
        ("Concurrency", "groups.concurrency", groups.concurrency.map(number), "no limit"),
        ("Rate", "groups.rate", groups.rate.map(rate), "no limit"),
        ("Weight", "groups.weight", groups.weight.map(number), "1"),
        ("Order", "groups.serial", groups.serial().then(|| "one task at a time".to_owned()), "any"),
    ];
    let card = |title, rows: &[_]| Card::new(title).add(facts(config, rows)).into();
    let change =
        command(&Command::z4t("queue set").value(&config.queue).then("--max-attempts 5 --retry 5s:10m"));
    Ok(queue
        .page(visit)
        .live()
        .add(beside(
            stack([card("Delivery", &delivery), card("Each group", &each_group)]),
            stack([card("What is kept", &keeping), card("Failures", &failures)]),
        ))
        .add(Card::new("To change them").note("Settings without a mark are defaults").add(change)))
}

/// Returns settings with where each comes from. A row has a name, a field of the API, a value, and the words for none.
fn facts(config: &QueueConfig, rows: &[(&str, &str, Option<String>, &str)]) -> Facts {
    rows.iter().fold(Facts::default(), |facts, (name, field, value, none)| {
        let source = config.sources.get(*field).map(|source| match source.as_str() {
            "queue" => Span::badge(Tone::Info, "set here"),
            pattern => Span::badge(Tone::Quiet, format!("policy {pattern}")),
        });
        facts.add(
            name,
            [Span::from(value.as_deref().unwrap_or(none))].into_iter().chain(source).collect::<Line>(),
        )
    })
}

fn limits(settings: &GroupSettings) -> Option<String> {
    let at_once = settings.concurrency.map(|most| format!("{} at once", count(most.into())));
    let serial = settings.serial().then(|| "in order".to_owned());
    [serial, at_once, settings.rate.map(rate)]
        .into_iter()
        .flatten()
        .reduce(|all, next| format!("{all}, {next}"))
}

fn rate(rate: Rate) -> String {
    let burst = rate.burst.map(|burst| format!(", in bursts of {}", count(burst.into()))).unwrap_or_default();
    match rate.per_second {
        slow @ ..1.0 => format!("{} a minute{burst}", about(slow * 60.0)),
        fast => format!("{fast} a second{burst}"),
    }
}

pub(super) fn retry(policy: RetryPolicy) -> String {
    let (first, longest) = (exactly(span(policy.initial_delay)), exactly(span(policy.max_delay)));
    match policy.multiplier_percent.unwrap_or(200) {
        percent if percent == 100 || first == longest => format!("after {first}"),
        200 => format!("after {first}, doubling up to {longest}"),
        percent => format!("after {first}, growing by {} % up to {longest}", percent.saturating_sub(100)),
    }
}
