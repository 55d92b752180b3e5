//! The first page of a queue, and the heading that all its pages have.

use z4_proto::v1::{self, Explanation, Obstacle, QueueConfig, QueueStats, QueueSummary};
use z4_service::{Resource, Verb};
use z4_types::Failure;

use super::{attention, forecast, history, types};
use crate::clock::{Clock, millis};
use crate::formatting::{about, count, roughly, sentence, shortened, things};
use crate::frame::Page;
use crate::link::Link;
use crate::parts::{Line, Notice, Span, Tabs, Tile, Tiles, Tone};
use crate::request::{ApiResult as _, PageRequest};

/// The pages of a queue: the name, the page, and the value of its URL that names the queue.
const TABS: [(&str, &str, &str); 10] = [
    ("Summary", "queue", "name"),
    ("Tasks", "tasks", "queue"),
    ("Types", "types", "queue"),
    ("Failures", "failures", "name"),
    ("Events", "events", "queue"),
    ("Batches", "batches", "name"),
    ("Groups", "groups", "name"),
    ("Workers", "consumers", "name"),
    ("Schedules", "schedules", "queue"),
    ("Settings", "settings", "name"),
];

/// The sentence of `explain` can end in a whole stack trace. This much of it is shown, bytes.
const BECAUSE_BYTES_MAX: usize = 400;

/// What the heading of a queue is made from.
pub(super) struct Queue {
    pub(super) config: QueueConfig,
    pub(super) stats: QueueStats,
}

impl Queue {
    pub(super) async fn read(visit: &PageRequest, name: &str) -> Result<Self, Failure> {
        let (mut first, mut second) = (visit.queues(), visit.queues());
        let (settings, stats) = tokio::join!(
            first.get_queue_settings(v1::GetQueueSettingsRequest { queue: name.to_owned() }),
            second.get_queue_stats(v1::GetQueueStatsRequest { queue: name.to_owned() }),
        );
        Ok(Self {
            config: settings.answer()?.config.unwrap_or_default(),
            stats: stats.answer()?.stats.unwrap_or_default(),
        })
    }

    /// Returns how many tasks are in a state, by its word in a filter, if the queue counts them.
    pub(super) fn count(&self, state: &str) -> Option<u64> {
        let stats = &self.stats;
        match state {
            "" => Some(stats.waiting + stats.blocked + stats.leased + stats.dead + stats.finished),
            "leased" => Some(stats.leased),
            "due" => Some(stats.due),
            "scheduled" => Some(stats.waiting.saturating_sub(stats.due)),
            "blocked" => Some(stats.blocked),
            "dead" => Some(stats.dead),
            _ => None,
        }
    }

    /// Returns a page with the queue's name, its buttons and its tabs.
    pub(super) fn page(&self, visit: &PageRequest) -> Page {
        let (name, is_paused) = (self.config.queue.as_str(), self.config.pause.is_some());
        let button = |verb, text, action| {
            visit
                .may(verb, Resource::Queue(name))
                .then(|| Span::button(text, &Link::to(action).with("queue", name)))
        };
        let tabs = TABS.into_iter().fold(Tabs::pages("Pages of the queue"), |tabs, (text, page, value)| {
            tabs.add(text, Link::to(page).with(value, name), page == visit.link.page)
        });
        Page::new(name)
            .below("queues")
            .badge(is_paused.then(|| Span::badge(Tone::Quiet, "paused")))
            .button(button(Verb::Push, "New task", "new-task"))
            .button(button(Verb::Configure, "Edit settings", "edit-queue"))
            .button(if is_paused {
                button(Verb::Configure, "Resume", "resume-queue").map(Span::primary)
            } else {
                button(Verb::Configure, "Pause", "pause-queue")
            })
            .button(button(Verb::Change, "Redrive dead tasks", "retry-tasks").filter(|_| self.stats.dead > 0))
            .button(button(Verb::Change, "Purge", "purge-queue").map(|it| it.tone(Tone::Bad)))
            .add(tabs)
    }
}

pub(super) async fn page(visit: &PageRequest) -> Result<Page, Failure> {
    let (name, mut queues) = (visit.get("name"), visit.queues());
    let (queue, explained, summary, future, past, times) = tokio::join!(
        Queue::read(visit, name),
        queues.explain_queue(v1::ExplainQueueRequest { queue: name.to_owned() }),
        summary(visit, name),
        forecast::card(visit, name),
        history::charts(visit, name),
        types::history(visit, name, None),
    );
    let (queue, explained) = (queue?, explained.answer()?);
    let summary = summary?;
    let mut notice = concerns(visit, &summary, &explained).unwrap_or_else(|| state(visit, &explained));
    if queue.stats.dead > 0 {
        let failures = Span::link("See the failures.", &Link::to("failures").with("name", name));
        notice = notice.line([format!("It has {}.", things(queue.stats.dead, "dead task")).into(), failures]);
    }
    let page = queue.page(visit).live().add(notice);
    let tiles = tiles(visit, &queue, explained.consumers, attention::is_late(&summary));
    Ok(page.add(tiles).add(future).add(past).add(times.map(|history| history::times(visit, &history))))
}

/// Returns what the overview knows of a queue. Queues that need attention come first there, so one page is enough.
async fn summary(visit: &PageRequest, name: &str) -> Result<QueueSummary, Failure> {
    let request =
        v1::GetOverviewRequest { name_contains: name.to_owned(), page_size: 1_000, ..Default::default() };
    let queues = visit.insights().get_overview(request).await.answer()?.queues;
    Ok(queues.into_iter().find(|queue| queue.queue == name).unwrap_or_default())
}

/// Says why work is not getting done, if that is so. For pauses and dead tasks, the page has newer facts than these.
fn concerns(
    visit: &PageRequest,
    summary: &QueueSummary,
    explained: &v1::ExplainQueueResponse,
) -> Option<Notice> {
    let urgent = summary.concerns.iter().filter(|concern| concern.is_urgent);
    let mut notice = match urgent.clone().map(v1::Concern::severity).max()? {
        v1::Severity::Info => Notice::new(Tone::Info, "Tasks are waiting."),
        severity => Notice::new(attention::tone(severity), "This queue needs attention."),
    };
    for concern in urgent {
        let text = Span::link(&sentence(&concern.text), &attention::link(&summary.queue, concern));
        notice = notice.line([text].into_iter().chain(attention::error(concern)).collect::<Line>());
    }

    let first = explained.obstacles.first();
    Some(match first.filter(|first| !matches!(first.obstacle(), Obstacle::Empty | Obstacle::NotDue)) {
        Some(obstacle) => with_remedy(notice.line(because(&visit.clock, obstacle)), obstacle),
        None => notice,
    })
}

/// Says what keeps the queue from delivering tasks. A healthy queue gets a notice too, so that the layout stays the
/// same.
fn state(visit: &PageRequest, explained: &v1::ExplainQueueResponse) -> Notice {
    let Some(first) = explained.obstacles.first() else {
        let consumers = things(explained.consumers, "worker");
        return Notice::new(Tone::Good, "Tasks are being delivered.")
            .line(format!("The queue has {consumers}."));
    };
    let (tone, title) = match first.obstacle() {
        Obstacle::QueuePaused | Obstacle::QueueProbing => (Tone::Warn, None),
        Obstacle::Empty | Obstacle::NotDue if explained.consumers > 0 => {
            (Tone::Good, Some("The queue is keeping up."))
        }
        Obstacle::Empty | Obstacle::NotDue => {
            (Tone::Quiet, Some("Nothing is due, and no worker is connected."))
        }
        Obstacle::NoConsumer if explained.consumers == 0 => (Tone::Warn, None),
        _ => (Tone::Busy, None),
    };
    let notice = match title {
        Some(title) => {
            let next = millis(first.until).map(|at| {
                format!("The next task is due {}, {}.", visit.clock.distance(at), visit.clock.date(at))
            });
            Notice::new(tone, title).line(next.unwrap_or_else(|| "No task is waiting.".to_owned()))
        }
        None => explanation(&visit.clock, tone, first),
    };
    let others = explained.obstacles.iter().skip(1).filter(|_| title.is_none());
    others.fold(notice, |notice, other| notice.line(Span::from(because(&visit.clock, other)).faint()))
}

/// Returns the sentences of `explain`.
pub(super) fn explanation(clock: &Clock, tone: Tone, said: &Explanation) -> Notice {
    with_remedy(Notice::new(tone, because(clock, said)), said)
}

fn with_remedy(notice: Notice, said: &Explanation) -> Notice {
    match said.remedy.as_str() {
        remedy if remedy.is_empty() || remedy.starts_with("nothing") => notice,
        remedy => notice.line([Span::from("What to do:").strong(), format!("{remedy}.").into()]),
    }
}

/// Returns what is in the way, with times in the visitor's zone.
fn because(clock: &Clock, said: &Explanation) -> String {
    let times = [said.until, said.since].into_iter().filter_map(|time| Some((time?, millis(time)?)));
    sentence(&times.fold(shortened(&said.because, BECAUSE_BYTES_MAX), |text, (time, at)| {
        text.replacen(&time.to_string(), &format!("{} ({})", clock.date(at), clock.distance(at)), 1)
    }))
}

fn tiles(visit: &PageRequest, queue: &Queue, consumers: u64, is_late: bool) -> Tiles {
    let (stats, late) = (&queue.stats, visit.clock.age(queue.stats.oldest_due_at));
    let tasks = |name, number, note: String, state| {
        Tile::new(name, count(number), note).link(Link::tasks(&queue.config.queue, state))
    };
    let oldest = if stats.oldest_due_at.is_some() {
        format!("the oldest for {}", roughly(late))
    } else {
        "nothing is waiting".to_owned()
    };
    Tiles(vec![
        Tile::new(
            "Done",
            format!("{}/s", about(stats.acked_per_second)),
            format!("{} in total", count(stats.acked_total)),
        )
        .link(Link::tasks(&queue.config.queue, "done")),
        tasks("Leased", stats.leased, things(consumers, "worker"), "leased"),
        tasks("Due", stats.due, oldest, "due").tone_if(is_late, Tone::Warn),
        tasks(
            "Scheduled",
            stats.waiting.saturating_sub(stats.due),
            format!("{} in the next hour", count(stats.due_in_60m)),
            "scheduled",
        ),
        tasks("Blocked", stats.blocked, "waiting for dependencies".to_owned(), "blocked"),
        tasks("Dead", stats.dead, "will not be retried".to_owned(), "dead")
            .tone_if(stats.dead > 0, Tone::Bad),
    ])
}
