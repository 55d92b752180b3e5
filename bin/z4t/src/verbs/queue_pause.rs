//! `queue pause QUEUE` and `queue resume QUEUE`: stop deliveries, and start them again.
//!
//! A pattern stands for the queues that exist now. It leaves those alone that somebody has paused before, so their
//! notes stay. A resume by a pattern shows these notes first, because it ends such pauses too.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;
use z4_client::{Error, Obstacle, QueueStatus};

use super::bulk_change::tell_of_error;
use super::queue_list::Queues;
use super::{author, pattern};
use crate::args::QueuePause;
use crate::confirmation::{ConfirmOptions, Preview, some_of};
use crate::failure::{Failure, code_of};
use crate::output::{self, TextTone};
use crate::session::Session;

pub(super) async fn pause(z4: &Session, pause: QueuePause) -> Result<(), Failure> {
    let QueuePause { queue, note, author: who, consent } = pause;
    let who = author(who);
    change(z4, &queue, true, consent, async |name| z4.client.pause_queue(name, &note, &who).await.map(drop))
        .await
}

pub(super) async fn resume(z4: &Session, queue: &str, consent: ConfirmOptions) -> Result<(), Failure> {
    let last = Cell::new(None);
    let call =
        async |name: &str| z4.client.resume_queue(name).await.map(|()| last.set(Some(name.to_owned())));
    change(z4, queue, false, consent, call).await?;

    // A restore holds all queues, so it is enough to ask about one.
    if let Some(queue) = last.take() {
        tell_of_pause(z4, &queue).await;
    }
    Ok(())
}

/// Prints a note if `queue` is still paused. Errors are ignored, because the resume itself has succeeded.
pub(super) async fn tell_of_pause(z4: &Session, queue: &str) {
    let obstacles = z4.client.explain_queue(queue).await.unwrap_or_default().obstacles;
    if let Some(pause) = obstacles.iter().find(|each| each.obstacle() == Obstacle::QueuePaused) {
        output::talk_of(
            "note",
            TextTone::Warn,
            format_args!("nothing is delivered yet: {}; {}", pause.because, pause.remedy),
        );
    }
}

async fn change(
    z4: &Session,
    queue: &str,
    pauses: bool,
    consent: ConfirmOptions,
    call: impl AsyncFn(&str) -> Result<(), Error>,
) -> Result<(), Failure> {
    let names = match pattern::queues(&z4.client, queue).await? {
        Some(names) => names,
        None if consent.dry_run => vec![z4.client.get_queue(queue).await?.name],
        None => {
            call(queue).await?;
            return said(z4, queue, pauses);
        }
    };

    let mut worst = 0;
    for name in agreed(z4, names, pauses, consent).await? {
        match call(&name).await {
            Ok(()) => said(z4, &name, pauses)?,
            Err(error) => {
                tell_of_error(&name, &error);
                worst = worst.max(code_of(&error));
            }
        }
    }
    if worst == 0 { Ok(()) } else { Err(Failure::Partly(worst)) }
}

/// Shows a preview, and returns those of the queues that should be changed.
async fn agreed(
    z4: &Session,
    names: Vec<String>,
    pauses: bool,
    consent: ConfirmOptions,
) -> Result<Vec<String>, Failure> {
    let known = Queues::all(z4).await?.list;
    let known = BTreeMap::from_iter(known.into_iter().map(|QueueStatus { queue, pause, .. }| (queue, pause)));
    let needs_change = |name: &String| match known.get(name) {
        // The pause of a circuit breaker would end by itself.
        Some(Some(pause)) => !pauses || pause.until.is_some(),
        Some(None) => pauses,
        None => true,
    };
    let (changed, others): (Vec<_>, Vec<_>) = names.into_iter().partition(needs_change);

    let mut preview = Preview::asking_only_people(z4).await?;
    preview.line(if pauses { "pauses" } else { "resumes" }, some_of(&changed));
    let notes = changed.iter().filter_map(|name| Some(&known.get(name)?.as_ref()?.note));
    let notes = BTreeSet::from_iter(notes.filter(|note| !note.is_empty()));
    if !notes.is_empty() {
        preview.line("their notes", some_of(notes));
    }
    if !others.is_empty() {
        preview.line(if pauses { "paused already" } else { "not paused" }, some_of(others));
    }
    preview.fact("queues", changed.clone());

    let consent = ConfirmOptions { yes: consent.yes || changed.is_empty(), ..consent };
    let is_agreed = preview.agreed(z4, consent, if pauses { "Pause them?" } else { "Resume them?" })?;
    Ok(if is_agreed { changed } else { Vec::new() })
}

fn said(z4: &Session, name: &str, paused: bool) -> Result<(), Failure> {
    if z4.is_json() {
        return output::json(&json!({ "queue": name, "paused": paused }));
    }
    output::line(format_args!("{name} {}", if paused { "paused" } else { "resumed" }))
}
