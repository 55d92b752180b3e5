//! `schedule list [QUEUE]`: the schedules of a queue, or of all queues.
//!
//! The server lists the schedules of one queue at a time. So a list of all schedules needs a request for each queue;
//! many are sent at once.

use tokio::task::JoinSet;
use z4_client::{Client, Error, Kind, ScheduleStatus};

use crate::failure::Failure;
use crate::output::{self, Column, Table};
use crate::schedules::{next_text, overlap_text, status_json};
use crate::session::Session;

/// How many queues are requested at a time.
const PAGE: u32 = 1_000;
/// How many requests for the schedules of a queue are sent at the same time.
const AT_ONCE: usize = 64;

pub(super) async fn run(z4: &Session, queue: Option<String>) -> Result<(), Failure> {
    let of_one = queue.is_some();
    let found = match queue {
        Some(queue) => of_queue(&z4.client, &queue).await?,
        None => of_all(&z4.client).await?,
    };
    if z4.is_json() {
        return found.iter().try_for_each(|status| output::json(&status_json(status)));
    }
    let clock = z4.clock().await;
    let of = Column::name("QUEUE");
    let columns = [
        if of_one { of.only_wide() } else { of },
        Column::name("SCHEDULE"),
        Column::text("CRON", 12),
        Column::word("ZONE"),
        Column::word("NEXT"),
        Column::word("OVERLAP").only_wide(),
        Column::number("RUNS").spare(),
    ];
    let mut table = Table::new(z4.format, columns);
    for status in &found {
        let schedule = status.schedule.clone().unwrap_or_default();
        let overlap = overlap_text(schedule.overlap());
        table.row([
            status.queue.as_str().into(),
            status.name.as_str().into(),
            schedule.cron.into(),
            schedule.time_zone.into(),
            next_text(status, clock),
            overlap.into(),
            status.counts.unwrap_or_default().fired.into(),
        ]);
    }
    if found.is_empty() {
        output::talk(format_args!("no schedules"));
    }
    table.print()
}

async fn of_queue(client: &Client, queue: &str) -> Result<Vec<ScheduleStatus>, Error> {
    let (mut found, mut token) = (Vec::new(), None);
    loop {
        let (page, next) = client.list_schedules(queue, token.as_deref()).await?;
        found.extend(page);
        token = next;
        if token.is_none() {
            return Ok(found);
        }
    }
}

pub(super) async fn of_all(client: &Client) -> Result<Vec<ScheduleStatus>, Error> {
    let (mut found, mut token) = (Vec::new(), String::new());
    loop {
        let page = client.list_queues(PAGE, &token).await?;
        for some in page.items.chunks(AT_ONCE) {
            let mut asked = JoinSet::new();
            for queue in some {
                let (client, name) = (client.clone(), queue.name.clone());
                asked.spawn(async move { of_queue(&client, &name).await });
            }
            for answer in asked.join_all().await {
                match answer {
                    Ok(schedules) => found.extend(schedules),
                    // Deleted since it was listed.
                    Err(error) if error.kind() == Kind::NotFound => {}
                    Err(error) => return Err(error),
                }
            }
        }
        match page.next {
            Some(next) => token = next,
            None => break,
        }
    }
    found.sort_by(|a, b| (&a.queue, &a.name).cmp(&(&b.queue, &b.name)));
    Ok(found)
}
