//! `schedule get QUEUE SCHEDULE`: one schedule, with its next time and how often it has run.

use crate::args::ScheduleRef;
use crate::failure::Failure;
use crate::schedules::show;
use crate::session::Session;

pub(super) async fn run(z4: &Session, named: &ScheduleRef) -> Result<(), Failure> {
    show(z4, &z4.client.schedule(&named.queue, &named.name).await?).await
}
