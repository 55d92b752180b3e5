//! The list of queues.

use z4_proto::v1::{self, Attention, QueueSummary};
use z4_types::{Duration, Failure};

use crate::frame::Page;
use crate::link::Link;
use crate::parts::{Card, Empty, Field, Form, Line, Notice, Span, Table, Tabs, Tone, more, row};
use crate::visit::{Called as _, ROWS, Visit};
use crate::words::{Command, about, count, roughly, things};

/// From when on lateness gets a colour. It is the limit of `ATTENTION_LATE`.
pub(super) const LATE: Duration = Duration(60_000);
/// `GetOverview` leaves out at most this many queues.
const SKIP_MAX: u64 = 10_000;

const ATTENTIONS: [Attention; 4] =
    [Attention::NoConsumer, Attention::Late, Attention::Paused, Attention::Dead];

pub(super) async fn page(visit: &Visit) -> Result<Page, Failure> {
    let wanted =
        ATTENTIONS.into_iter().find(|it| attention(*it).1 == visit.get("attention")).unwrap_or_default();
    let skip = visit.link.number("page")?.min(SKIP_MAX);
    let request = v1::GetOverviewRequest {
        name_contains: visit.get("name").trim().to_owned(),
        attention: wanted.into(),
        page_size: ROWS,
        skip: skip as u32,
    };
    let overview = visit.insights().get_overview(request).await.answer()?;
    let warning = missing(&overview.shards_without_leader).map(|text| Notice::new(Tone::Bad, text));
    let page = Page::new("Queues").live().add(warning);
    if overview.queue_count == 0 {
        return Ok(page.add(overview.shards_without_leader.is_empty().then(|| Card::plain().add(none()))));
    }
    let first = visit.here("page", "");
    let all = format!("All {}", count(overview.queue_count));
    let mut switch = Tabs::switch("Attention").add(
        all,
        first.clone().with("attention", ""),
        wanted == Attention::Unspecified,
    );
    for kind in ATTENTIONS {
        let queues = overview.attention.iter().find(|it| it.attention() == kind).map_or(0, |it| it.queues);
        let name = attention(kind).1;
        let text = format!("{}{} {}", name[..1].to_uppercase(), &name[1..], count(queues));
        switch = switch.add(text, first.clone().with("attention", name), kind == wanted);
    }
    let form =
        Form::get(first, "Filter").inline().field(Field::text("name", "Name").example("A part of the name"));
    let next = Some(skip + u64::from(ROWS)).filter(|next| *next < overview.selected && *next <= SKIP_MAX);
    let rows = table(visit, overview.queues)
        .or(Empty::new("No queue matches", "Try a shorter part of the name, or all queues."));
    let more = more(&visit.link, &next.map(|next| next.to_string()).unwrap_or_default());
    Ok(page.add(Card::plain().add(switch).add(form).add(rows)).add(more))
}

/// Returns the table of some queues. Within each kind of attention they are sorted by name, so that rows keep their
/// place.
pub(super) fn table(visit: &Visit, mut queues: Vec<QueueSummary>) -> Table {
    queues.sort_by_cached_key(|it| (it.attention.first().copied().unwrap_or(i32::MAX), it.queue.clone()));
    let row = |queue: QueueSummary| {
        let tasks = |number, state| match number {
            0 => Span::count(0),
            _ => Span::count(number).to(&Link::tasks(&queue.queue, state)),
        };
        let badges = queue.attention().map(attention).map(|(tone, name)| Span::badge(tone, name));
        let late = match visit.clock.age(queue.oldest_due_at) {
            Duration(..1_000) => Span::nothing(),
            late if late > LATE => Span::from(roughly(late)).tone(Tone::Warn),
            late => roughly(late).into(),
        };
        let rate = |rate| if rate > 0.0 { Span::from(about(rate)) } else { Span::count(0) };
        row![
            [Span::queue(&queue.queue).strong()].into_iter().chain(badges).collect::<Line>(),
            tasks(queue.due, "due"),
            late,
            tasks(queue.leased, "leased"),
            tasks(queue.waiting.saturating_sub(queue.due), "scheduled"),
            tasks(queue.dead, "dead"),
            rate(queue.acked_per_second),
            rate(queue.failed_per_second),
            Span::count(queue.consumers),
        ]
    };
    let table = Table::new("Queues").text("Queue").number("Due").number("Lateness").number("Running").spare();
    let table =
        table.number("Scheduled").spare().number("Dead").number("Done/s").spare().number("Failed/s").spare();
    table.number("Consumers").spare().rows(queues.into_iter().map(row))
}

/// Returns the tone and the name of a kind of attention.
pub(super) fn attention(attention: Attention) -> (Tone, &'static str) {
    match attention {
        Attention::NoConsumer => (Tone::Warn, "no consumer"),
        Attention::Late => (Tone::Warn, "late"),
        Attention::Paused => (Tone::Quiet, "paused"),
        Attention::Dead | Attention::Unspecified => (Tone::Bad, "dead tasks"),
    }
}

/// Says that queues are missing, if they are. Without that, low numbers would look like lost tasks.
pub(super) fn missing(shards: &[u32]) -> Option<String> {
    let shards = Some(shards.len() as u64).filter(|shards| *shards > 0)?;
    Some(format!("This page leaves out the queues of {} without a leader.", things(shards, "shard")))
}

/// Returns what a newcomer sees.
pub(super) fn none() -> Empty {
    Empty::new("No queues yet", "Its first task creates a queue. Push one, and it shows up here.")
        .command(&Command::z4t("task push mail hello --delay 1m"))
}
