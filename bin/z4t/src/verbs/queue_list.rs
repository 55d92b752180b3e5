//! `queue list`: every queue with its counts, and what is wrong with it.
//!
//! The counts come with one call a page. Only a queue whose tasks are late is asked for the reason, and only so many of
//! them: where a hundred queues are late at once, the reason is the same.

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::Value;
use tokio::task::JoinSet;
use z4_client::{Error, Obstacle, QueueStats, QueueStatus};

use crate::failure::Failure;
use crate::output::{self, Column, Mark, Table, Text};
use crate::session::Session;
use crate::settings::{millis, paused, paused_json};
use crate::time::{Clock, format_span, format_time};

/// How many queues are requested at a time.
const PAGE: u32 = 1_000;
/// A queue is shown as late if a task has been due for longer than this. A queue with enough consumers needs only
/// milliseconds.
const LATE_AFTER_SECONDS: u64 = 10;
/// For at most this many late queues, we ask the server for the reason.
const REASONS_MAX: usize = 50;

/// A queue as JSON.
#[derive(Serialize)]
pub(super) struct QueueJson<'a> {
    queue: &'a str,
    shard: u32,
    waiting: u64,
    due: u64,
    leased: u64,
    dead: u64,
    finished: u64,
    oldest_due_at: Option<String>,
    paused: Value,
}

impl<'a> QueueJson<'a> {
    pub(super) fn new(status: &'a QueueStatus) -> Self {
        let stats = status.stats.unwrap_or_default();
        Self {
            queue: &status.queue,
            shard: status.shard,
            waiting: stats.waiting,
            due: stats.due,
            leased: stats.leased,
            dead: stats.dead,
            finished: stats.finished,
            oldest_due_at: millis(stats.oldest_due_at).map(format_time),
            paused: paused_json(status.pause.as_ref()),
        }
    }
}

/// The queues that were found, and the shards that could not be asked.
#[derive(Debug, Default)]
pub(super) struct Queues {
    pub(super) list: Vec<QueueStatus>,
    /// Shards without a leader. Their queues are missing from the list.
    pub(super) shards_without_leader: Vec<u32>,
}

impl Queues {
    pub(super) async fn all(z4: &Session) -> Result<Self, Error> {
        let (mut found, mut token) = (Self::default(), String::new());
        loop {
            let page = z4.client.list_queue_stats(PAGE, &token).await?;
            found.list.extend(page.queues);
            found.shards_without_leader = page.shards_without_leader;
            match page.next {
                Some(next) => token = next,
                None => return Ok(found),
            }
        }
    }
}

pub(super) async fn run(z4: &Session, pattern: Option<&str>) -> Result<(), Failure> {
    let mut queues = Queues::all(z4).await?;
    queues.list.retain(|queue| pattern.is_none_or(|pattern| matches(pattern, &queue.queue)));
    if z4.is_json() {
        queues.list.iter().try_for_each(|queue| output::json(&QueueJson::new(queue)))?;
    } else {
        print(z4, &queues.list).await?;
    }
    for shard in &queues.shards_without_leader {
        let what =
            format_args!("shard {shard} has no leader: its queues are missing here; see `z4t shard list`");
        output::talk_of("warning", Mark::Warn, what);
    }
    if queues.list.is_empty() && queues.shards_without_leader.is_empty() && !z4.is_json() {
        match pattern {
            Some(pattern) => output::talk(format_args!("no queue matches {pattern}")),
            None => output::talk(format_args!(
                "no queues yet; the first task creates one: z4t task push shop/mail hello"
            )),
        }
    }
    Ok(())
}

async fn print(z4: &Session, queues: &[QueueStatus]) -> Result<(), Failure> {
    let clock = z4.clock().await;
    let late = why_late(z4, queues, clock).await;
    let mut table = Table::new(
        z4.format,
        [
            Column::name("QUEUE"),
            Column::number("WAITING").always(),
            Column::number("DUE").only_wide(),
            Column::number("BLOCKED").only_wide(),
            Column::number("LEASED"),
            Column::number("DEAD"),
            Column::number("FINISHED").spare(),
            Column::word("OLDEST"),
            Column::text("STATUS", 12),
            Column::number("SHARD").only_wide(),
        ],
    );
    for queue in queues {
        let stats = queue.stats.unwrap_or_default();
        let is_late = is_late(&stats, clock);
        let oldest = millis(stats.oldest_due_at).map(|at| clock.age(at)).filter(|age| age != "0s");
        let status = match (&queue.pause, late.get(&queue.queue)) {
            (Some(pause), _) if z4.is_wide() => Text::warn(paused(pause, clock)),
            (Some(pause), _) if pause.note.is_empty() => Text::warn("paused"),
            (Some(pause), _) => Text::warn(format!("paused: {}", pause.note)),
            (None, Some(why)) => Text::warn(why),
            (None, None) => Text::default(),
        };
        table.row([
            queue.queue.as_str().into(),
            stats.waiting.into(),
            stats.due.into(),
            stats.blocked.into(),
            stats.leased.into(),
            Text::bad_unless_zero(stats.dead),
            stats.finished.into(),
            if is_late { oldest.map(Text::warn).unwrap_or_default() } else { oldest.into() },
            status,
            u64::from(queue.shard).into(),
        ]);
    }
    table.print()
}

/// Returns whether a queue is late: it has tasks that should have been delivered long ago (see
/// [`LATE_AFTER_SECONDS`]).
pub(super) fn is_late(stats: &QueueStats, clock: Clock) -> bool {
    stats.due > 0
        && millis(stats.oldest_due_at).is_some_and(|at| clock.since(at).as_secs() >= LATE_AFTER_SECONDS)
}

/// Returns how long the oldest due task has waited.
pub(super) fn lateness(stats: &QueueStats, clock: Clock) -> String {
    millis(stats.oldest_due_at).map(|at| format_span(clock.since(at))).unwrap_or_default()
}

/// Returns why queues are late, in a few words each. Paused queues are left out, because the pause is the reason.
pub(super) async fn why_late(z4: &Session, queues: &[QueueStatus], clock: Clock) -> BTreeMap<String, String> {
    let late = queues
        .iter()
        .filter(|queue| queue.pause.is_none() && queue.stats.is_some_and(|stats| is_late(&stats, clock)));
    let mut asked = JoinSet::new();
    for (place, queue) in late.enumerate() {
        let (client, name) = (z4.client.clone(), queue.queue.clone());
        asked.spawn(async move {
            if place >= REASONS_MAX {
                return (name, "late".to_owned());
            }
            let said = client.explain_queue(&name).await;
            let first = said.ok().and_then(|said| said.obstacles.into_iter().next());
            let why = first.map_or("", |first| match first.obstacle() {
                Obstacle::NoConsumer if first.consumers == 0 => "no consumer",
                Obstacle::NoConsumer => "all consumers are busy",
                Obstacle::QueueFull => "at its concurrency limit",
                Obstacle::QueueRate => "at its rate limit",
                Obstacle::GroupsHeld => "its groups are at their limits",
                Obstacle::QueueProbing => "tries one task after many failures",
                _ => "",
            });
            (name, if why.is_empty() { "late".to_owned() } else { format!("late: {why}") })
        });
    }
    asked.join_all().await.into_iter().collect()
}

/// Returns whether a queue matches a pattern: a name, or `shop/*` for all queues below `shop`.
pub(super) fn matches(pattern: &str, queue: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(above) => queue.starts_with(above),
        None => queue == pattern || pattern.ends_with('/') && queue.starts_with(pattern),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use z4_client::Millis;

    #[test]
    fn a_pattern_is_a_name_or_all_below_one() {
        assert!(matches("shop/mail", "shop/mail") && !matches("shop", "shop/mail"));
        assert!(matches("shop/*", "shop/mail") && matches("shop/", "shop/mail") && matches("*", "shop/mail"));
        assert!(!matches("shop/*", "shopping/mail"));
    }

    #[test]
    fn a_queue_is_late_when_a_due_task_has_waited() {
        let clock = Clock::at(Millis(60_000));
        let due_at = |seconds| QueueStats {
            due: 1,
            oldest_due_at: Some(z4_proto::Timestamp { seconds, nanos: 0 }),
            ..QueueStats::default()
        };
        assert!(is_late(&due_at(50), clock) && !is_late(&due_at(51), clock));
        assert_eq!(lateness(&due_at(20), clock), "40s");
        assert!(!is_late(&QueueStats { waiting: 7, ..QueueStats::default() }, clock), "nothing is due");
    }
}
