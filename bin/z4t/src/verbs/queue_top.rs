//! `queue top`: the queues with the most tasks, live; or one queue, with what holds it back.
//!
//! On a terminal, each table replaces the previous one. In a file they follow each other. If the host goes away, the
//! last table stays on the screen while we try to reach it again, as `consume` does.
//!
//! With very many queues, each request takes the server some time. We then ask less often, so that watching a cluster
//! does not slow it down.

use std::io::{IsTerminal as _, Write as _, stdout};
use std::time::Duration;

use serde_json::json;
use tokio::time::{Instant, sleep_until};
use z4_client::{Error, ExplainQueueResponse, QueueStats, QueueStatus};

use super::queue_explain;
use super::queue_list::{Queues, is_late};
use super::stop_signals::{Signals, reader_gone, retry_timeout};
use crate::args::QueueTop;
use crate::failure::Failure;
use crate::output::{self, Column, Table, Text, things};
use crate::session::Session;
use crate::settings::{millis, paused};
use crate::time::{Clock, format_time};

/// The escape codes that clear the screen of the terminal.
const CLEAR: &str = "\x1b[H\x1b[2J";
/// Pause after a failed request, unless the next one is due sooner.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The pause between two requests is at least this many times as long as the last request took, so that `queue
/// top` does not slow down the server.
const PAUSE_FACTOR: u32 = 4;

/// What `queue top` shows in one update.
struct Screen {
    /// The queues, the largest first.
    rows: Vec<QueueStatus>,
    queues: u64,
    waiting: u64,
    leased: u64,
    dead: u64,
    clock: Clock,
    /// If only one queue is shown: why it does not deliver tasks.
    held: Option<ExplainQueueResponse>,
}

pub(super) async fn run(z4: &Session, top: QueueTop) -> Result<(), Failure> {
    let mut signals = Signals::listen()?;
    let redraws = !z4.is_json() && stdout().is_terminal() && top.count != Some(1);
    let mut next = Instant::now();
    let mut left = top.count;
    // How long to look for a host that is away. None before it has answered once: a wrong address fails at once.
    let mut give_up_at = None;
    while left != Some(0) {
        let begun = Instant::now();
        let screen = tokio::select! {
            biased;
            () = signals.stop() => return Ok(()),
            screen = load(z4, &top) => screen,
        };
        match screen {
            Ok(screen) => {
                print(z4, &screen, redraws)?;
                left = left.map(|left| left - 1);
                next = (next + top.interval).max(Instant::now() + begun.elapsed() * PAUSE_FACTOR);
                give_up_at = Some(next + retry_timeout(z4.timeout));
            }
            Err(error) if error.is_retryable() && give_up_at.is_some_and(|end| Instant::now() < end) => {
                output::talk(format_args!("{error}; trying again"));
                next = Instant::now() + top.interval.min(RETRY_PAUSE);
            }
            Err(error) => return Err(error.into()),
        }
        if left != Some(0) {
            tokio::select! {
                () = signals.stop() => return Ok(()),
                () = reader_gone() => return Ok(()),
                () = sleep_until(next) => {}
            }
        }
    }
    Ok(())
}

async fn load(z4: &Session, top: &QueueTop) -> Result<Screen, Error> {
    let clock = z4.clock().await;
    let (mut rows, held) = match &top.queue {
        Some(queue) => {
            let client = &z4.client;
            let (stats, config, held) = tokio::try_join!(
                client.queue_stats(queue),
                client.queue_config(queue),
                client.explain_queue(queue)
            )?;
            let (queue, pause) = (queue.clone(), config.pause);
            (vec![QueueStatus { queue, shard: 0, stats: Some(stats), pause }], Some(held))
        }
        None => (Queues::all(z4).await?.list, None),
    };
    let sum = |count: fn(&QueueStats) -> u64| {
        rows.iter().filter_map(|row| row.stats.as_ref()).map(count).sum::<u64>()
    };
    let (queues, waiting) = (rows.len() as u64, sum(|all| all.waiting));
    let (leased, dead) = (sum(|all| all.leased), sum(|all| all.dead));
    let size = |row: &QueueStatus| row.stats.map_or(0, |stats| stats.waiting + stats.leased);
    rows.sort_by(|a, b| (size(b), &a.queue).cmp(&(size(a), &b.queue)));
    rows.truncate(top.rows.into());
    Ok(Screen { rows, queues, waiting, leased, dead, clock, held })
}

fn print(z4: &Session, screen: &Screen, redraws: bool) -> Result<(), Failure> {
    if z4.is_json() {
        return print_json(screen);
    }
    if redraws {
        write!(stdout().lock(), "{CLEAR}")?;
    }
    let now = format_time(screen.clock.now());
    output::line(format_args!(
        "{}: {} waiting, {} leased, {} dead; at {}",
        things(screen.queues, "queue"),
        things(screen.waiting, "task"),
        output::count(screen.leased),
        output::count(screen.dead),
        &now[11..19]
    ))?;
    // Always the same columns: if they moved, the table would be hard to follow.
    let mut table = Table::new(
        z4.format,
        [
            Column::name("QUEUE"),
            Column::number("WAITING").always(),
            Column::number("DUE").always().spare(),
            Column::number("LEASED").always(),
            Column::number("DEAD").always(),
            Column::number("PUSH/S").always(),
            Column::number("PULL/S").always().spare(),
            Column::number("ACK/S").always(),
            Column::word("OLDEST").always(),
            Column::text("STATUS", 6),
        ],
    );
    for row in &screen.rows {
        let stats = row.stats.unwrap_or_default();
        let oldest = millis(stats.oldest_due_at).map(|at| screen.clock.age(at)).unwrap_or_default();
        let [pushed, delivered, acked] =
            [stats.created_per_second, stats.delivered_per_second, stats.acked_per_second].map(rate);
        table.row([
            row.queue.as_str().into(),
            stats.waiting.into(),
            stats.due.into(),
            stats.leased.into(),
            Text::bad_unless_zero(stats.dead),
            pushed.into(),
            delivered.into(),
            acked.into(),
            if is_late(&stats, screen.clock) { Text::warn(oldest) } else { oldest.into() },
            match &row.pause {
                Some(pause) if z4.is_wide() => Text::warn(paused(pause, screen.clock)),
                pause => pause.as_ref().map(|_| Text::warn("paused")).unwrap_or_default(),
            },
        ]);
    }
    table.print()?;
    if screen.queues > screen.rows.len() as u64 {
        output::line(format_args!("these are the {} largest; --rows shows more", screen.rows.len()))?;
    }
    let Some(held) = &screen.held else { return Ok(()) };
    output::line("")?;
    queue_explain::print(&screen.rows[0].queue, held)
}

fn print_json(screen: &Screen) -> Result<(), Failure> {
    screen.rows.iter().try_for_each(|row| {
        let stats = row.stats.unwrap_or_default();
        let oldest = millis(stats.oldest_due_at).map(|at| screen.clock.since(at).as_millis() as u64);
        output::json(&json!({
            "time": format_time(screen.clock.now()),
            "queue": row.queue,
            "waiting": stats.waiting,
            "due": stats.due,
            "leased": stats.leased,
            "dead": stats.dead,
            "created_per_second": stats.created_per_second,
            "delivered_per_second": stats.delivered_per_second,
            "acked_per_second": stats.acked_per_second,
            "oldest_due_age_ms": oldest,
            "paused": row.pause.is_some(),
        }))
    })
}

fn rate(per_second: f64) -> String {
    if per_second >= 100.0 { format!("{per_second:.0}") } else { format!("{per_second:.1}") }
}
