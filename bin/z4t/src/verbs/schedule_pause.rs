//! `schedule pause QUEUE SCHEDULE` and `schedule resume QUEUE SCHEDULE`.

use serde_json::json;

use super::author;
use super::queue_pause::tell_of_pause;
use crate::args::ScheduleRef;
use crate::failure::Failure;
use crate::output;
use crate::session::Session;

pub(super) async fn pause(
    z4: &Session,
    named: &ScheduleRef,
    note: &str,
    who: Option<String>,
) -> Result<(), Failure> {
    let etag = z4.client.pause_schedule(&named.queue, &named.name, note, &author(who)).await?;
    said(z4, named, &etag, true)
}

pub(super) async fn resume(z4: &Session, named: &ScheduleRef) -> Result<(), Failure> {
    let etag = z4.client.resume_schedule(&named.queue, &named.name).await?;
    said(z4, named, &etag, false)?;
    tell_of_pause(z4, &named.queue).await;
    Ok(())
}

fn said(z4: &Session, named: &ScheduleRef, etag: &str, paused: bool) -> Result<(), Failure> {
    let ScheduleRef { queue, name } = named;
    if z4.is_json() {
        return output::json(&json!({ "queue": queue, "name": name, "etag": etag, "paused": paused }));
    }
    output::line(format_args!("schedule {name} of {queue} {}", if paused { "paused" } else { "resumed" }))
}
