//! `schedule list [QUEUE]`: the schedules of a queue, or of all queues.

use z4_client::{Client, Error, ScheduleStatus};

use crate::failure::Failure;
use crate::output::{self, Column, Table};
use crate::schedules::{Runs, next_text, overlap_text, status_json};
use crate::session::Session;

/// How many schedules of all queues are requested at a time.
const PAGE: u32 = 1_000;

pub(super) async fn run(z4: &Session, queue: Option<String>) -> Result<(), Failure> {
    let of_one = queue.is_some();
    let found = all(&z4.client, queue.as_deref()).await?;
    let runs = Runs::of(&z4.client, found.iter().map(|status| &status.last_task_id)).await;
    if z4.is_json() {
        return found.iter().try_for_each(|status| {
            output::json(&runs.add_to(status_json(status), "last_run", &status.last_task_id))
        });
    }
    let clock = z4.clock().await;
    let of = Column::name("QUEUE");
    let set = Column::name("SET");
    let has_sets = found.iter().any(|status| !status.set.is_empty());
    let columns = [
        if of_one { of.only_wide() } else { of },
        Column::name("SCHEDULE"),
        if has_sets { set.spare() } else { set.only_wide() },
        Column::text("CRON", 12),
        Column::word("ZONE"),
        Column::word("NEXT"),
        Column::word("OVERLAP").only_wide(),
        Column::number("RUNS").spare(),
        Column::text("LAST RUN", 8),
    ];
    let mut table = Table::new(z4.format, columns);
    for status in &found {
        let schedule = status.schedule.clone().unwrap_or_default();
        let overlap = overlap_text(schedule.overlap());
        table.row([
            status.queue.as_str().into(),
            status.name.as_str().into(),
            status.set.as_str().into(),
            schedule.cron.into(),
            schedule.time_zone.into(),
            next_text(status, clock),
            overlap.into(),
            status.counts.unwrap_or_default().fired.into(),
            runs.text(&status.last_task_id),
        ]);
    }
    if found.is_empty() {
        output::talk(format_args!("no schedules"));
    }
    table.print()
}

/// Returns the schedules of a queue, or of all queues that the user may read.
pub(super) async fn all(client: &Client, queue: Option<&str>) -> Result<Vec<ScheduleStatus>, Error> {
    let (mut found, mut token) = (Vec::new(), None);
    loop {
        let (page, next) = match queue {
            Some(queue) => client.list_schedules(queue, token.as_deref()).await?,
            None => client.list_all_schedules(PAGE, token.as_deref()).await?,
        };
        found.extend(page);
        token = next;
        if token.is_none() {
            return Ok(found);
        }
    }
}
