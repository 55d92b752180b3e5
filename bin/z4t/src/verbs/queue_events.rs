//! `queue events QUEUE`: what happened to the tasks of a queue, oldest first.

use serde::Serialize;
use z4_client::{Event, EventType, EventsFrom, WatchEvents};

use crate::args::{QueueEvents, WhichEvents};
use crate::failure::Failure;
use crate::output::{self, Column, Table, Text};
use crate::session::{Session, tell_of_more};
use crate::time::format_time;

/// How many events are requested at a time.
const PAGE: u64 = 1_000;

pub(super) async fn run(z4: &Session, events: QueueEvents) -> Result<(), Failure> {
    let QueueEvents { queue, which, from, limit } = events;
    let clock = if z4.is_json() { None } else { Some(z4.clock().await) };
    let columns = [
        Column::name("TASK"),
        Column::number("EVENT NO").only_wide(),
        Column::word("WHEN"),
        Column::word("WHAT"),
        Column::text("DETAILS", 16),
    ];
    let mut table = Table::new(z4.format, columns);
    let (mut request, mut left, mut shown) = (request(queue, which, from), z4.limit(limit), 0);
    let more = loop {
        let page = z4.client.list_events(&request, u32::try_from(left.min(PAGE)).unwrap_or(1_000)).await?;
        for event in &page.events {
            (left, shown) = (left.saturating_sub(1), shown + 1);
            let Some(clock) = clock else {
                output::json(&EventJson::new(&request.queue, event))?;
                continue;
            };
            table.row([
                event.task.to_string().into(),
                event.sequence.into(),
                clock.when(event.time).into(),
                what(event),
                Facts::of(event).text().into(),
            ]);
        }
        if !page.more || left == 0 {
            break page.more.then_some(page.resume_token);
        }
        request.from = EventsFrom::Token(page.resume_token);
    };
    table.print()?;
    match more {
        Some(token) => {
            tell_of_more(shown, "event");
            output::talk(format_args!("to continue: --from {token}"));
        }
        None if shown == 0 && clock.is_some() => output::talk(format_args!("no events")),
        None => {}
    }
    Ok(())
}

/// Returns the request for the events that the options ask for.
pub(super) fn request(queue: String, which: WhichEvents, from: EventsFrom) -> WatchEvents {
    let types = which.types.into_iter().map(Into::into).collect();
    WatchEvents { from, types, task: which.task, ..WatchEvents::new(queue) }
}

/// Returns what happened in an event, as a coloured text for people.
pub(super) fn what(event: &Event) -> Text {
    match event.event {
        EventType::Dead => Text::bad("dead"),
        EventType::Failed => Text::warn("failed"),
        _ => word(event).into(),
    }
}

/// Returns the type of an event in one word: `created`, `leased` and so on.
fn word(event: &Event) -> String {
    event.event.as_str_name().trim_start_matches("EVENT_TYPE_").to_lowercase()
}

/// An event as JSON. Details that it does not have are left out.
#[derive(Debug, Serialize)]
pub(super) struct EventJson<'a> {
    sequence: u64,
    time: String,
    event: String,
    queue: &'a str,
    task: String,
    #[serde(flatten)]
    facts: Facts<'a>,
    resume_token: &'a str,
}

/// The details of an event, such as the consumer or the reason of a failure.
#[derive(Debug, Serialize)]
pub(super) struct Facts<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    next_try: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    priority: Option<u8>,
    #[serde(skip_serializing_if = "Option::is_none")]
    group: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    consumer: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    token: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    deliveries: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    failures: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    lease_until: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<&'a str>,
}

impl<'a> Facts<'a> {
    pub(super) fn of(event: &'a Event) -> Self {
        Self {
            next_try: event.next_try.map(format_time),
            priority: event.priority,
            group: event.group.as_deref(),
            key: event.key.as_deref(),
            consumer: event.consumer.as_deref(),
            token: event.token.map(|token| token.0),
            deliveries: event.deliveries,
            failures: event.failures,
            lease_until: event.lease_until.map(format_time),
            reason: event.reason.as_deref(),
        }
    }

    /// Returns the details of the event in one line.
    pub(super) fn text(self) -> String {
        // The reason first: a table may have no room for more.
        let all = [
            ("reason", self.reason.map(str::to_owned)),
            ("consumer", self.consumer.map(str::to_owned)),
            ("failures", self.failures.map(|count| count.to_string())),
            ("deliveries", self.deliveries.map(|count| count.to_string())),
            ("key", self.key.map(str::to_owned)),
            ("group", self.group.map(str::to_owned)),
            ("priority", self.priority.map(|priority| priority.to_string())),
            ("next_try", self.next_try),
            ("lease_until", self.lease_until),
            ("token", self.token.map(|token| token.to_string())),
        ];
        let given = all.into_iter().filter_map(|(name, value)| Some(format!("{name}={}", value?)));
        given.collect::<Vec<_>>().join(" ")
    }
}

impl<'a> EventJson<'a> {
    pub(super) fn new(queue: &'a str, event: &'a Event) -> Self {
        Self {
            sequence: event.sequence,
            time: format_time(event.time),
            event: word(event),
            queue,
            task: event.task.to_string(),
            facts: Facts::of(event),
            resume_token: &event.resume_token,
        }
    }
}
