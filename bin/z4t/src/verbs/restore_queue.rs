//! `restore FROM --queue QUEUE`: brings one queue of a backup into a running cluster (ADR-0043).
//!
//! It only adds. Tasks, settings and schedules that the queue has now stay as they are, so it can be repeated after an
//! interruption. The queue is paused first, because some of the tasks may have run since the backup.

use std::collections::BTreeMap;

use z4_backup::{Backup, SavedQueue};
use z4_client::{Client, ErrorKind};
use z4_proto::v1::ImportSetupRequest;
use z4_types::shell::QuotedCommand;
use z4_types::{Millis, QueueName, TaskId};

use super::backup::meter;
use super::task_export::Export;
use super::task_import::{ImportHeader, Importer};
use crate::confirmation::{ConfirmOptions, Preview, some_of};
use crate::failure::Failure;
use crate::output::{self, Text, count, things};
use crate::session::Session;

const OLDER: &str =
    "If this backup was made after the mistake, choose an older backup from `z4t backup list`";

pub(super) async fn run(
    z4: &Session,
    backup: &Backup,
    queue: &str,
    mut preview: Preview,
    consent: ConfirmOptions,
    without_batch: bool,
) -> Result<(), Failure> {
    let place = &backup.place;
    let name = QueueName::new(queue).map_err(|why| Failure::Usage(why.to_string()))?;
    let saved = SavedQueue::find(backup, name, meter("searched", backup.manifest.bytes())).await?;
    let mut saved =
        saved.ok_or_else(|| Failure::NotFound(format!("{place} has no queue {queue}. {OLDER}")))?;

    let client = z4.patient_client()?;
    let tasks = missing_tasks(&client, queue, &mut saved, &mut preview).await?;
    let setup = missing_setup(&client, queue, &saved, &mut preview).await?;
    if tasks == 0 && setup.is_empty() {
        return Err(Failure::NotFound(format!(
            "nothing was restored: {place} contains nothing that is missing from {queue}. {OLDER}"
        )));
    }

    preview.line("omits", "attempts, counters, events, keys of deleted tasks, schedule history");
    preview.line("omits", "policies, and dependents in other queues");
    preview.line("pauses", format!("{queue}, because tasks that have run since the backup are restored too"));
    preview.needs_yes = false;
    if !preview.agreed(z4, consent, &format!("Restore queue {queue}?"))? {
        return Ok(());
    }

    // The audit trail would show a needless attempt as a failure.
    if client.get_queue(queue).await.is_err()
        && let Err(error) = client.create_queue(queue, Default::default()).await
        && error.kind() != ErrorKind::AlreadyExists
    {
        return Err(error.into());
    }
    client.pause_queue(queue, "restored from a backup", &super::author(None)).await?;
    let resume = QuotedCommand::z4t("queue resume").value(queue).text();
    output::talk(format_args!("{queue} is paused; when you are ready: {resume}"));

    // The settings are first, because they decide whether finished tasks are kept.
    let mut importer = Importer::new(z4, None)?;
    importer.without_batch = without_batch;
    importer.is_own_history =
        client.life().is_some_and(|life| backup.manifest.cluster.ends_with(&life.to_string()));
    for line in setup {
        importer.add(line).await?;
    }
    while let Some(lines) = saved.next_lines()? {
        for line in lines {
            importer.add(line).await?;
        }
    }
    importer.finish(z4).await
}

/// Counts the tasks of the backup that the queue lacks, and adds that to the preview.
async fn missing_tasks(
    client: &Client,
    queue: &str,
    saved: &mut SavedQueue,
    preview: &mut Preview,
) -> Result<u64, Failure> {
    let mut missing = BTreeMap::new();
    while let Some(lines) = saved.next_lines()? {
        missing.extend(lines.iter().filter_map(|line| identify(line)));
    }
    let all = missing.len() as u64;

    let mut export = Export::of(queue);
    loop {
        let page = match export.next(client).await {
            Err(Failure::Api(error)) => preview.if_allowed(Err(error))?,
            page => page?,
        };
        let Some(lines) = page else { break };
        for (id, is_cancelled) in lines.iter().filter_map(|line| identify(line)) {
            // An import undoes a cancel.
            let is_cancelled_since = is_cancelled && missing.get(&id) == Some(&false);
            if !is_cancelled_since {
                missing.remove(&id);
            }
        }
    }

    let missing = missing.len() as u64;
    preview.line(
        "restores",
        format!(
            "{} into {queue}; {} already present, none removed",
            things(missing, "task"),
            count(all - missing)
        ),
    );
    if all == 0 {
        preview.line("caution", Text::warn(format!("the queue is empty in this backup. {OLDER}")));
    }
    preview.fact("queue", queue);
    preview.fact("tasks", missing);
    Ok(missing)
}

/// Returns the id of an exported task, and whether it is cancelled. The id lacks the number of the queue, because a
/// queue that was deleted may have another one now.
fn identify(line: &str) -> Option<((Millis, u64), bool)> {
    let head: ImportHeader = serde_json::from_str(line).ok()?;
    let id: TaskId = head.id.parse().ok()?;
    Some(((id.created_at(), id.counter()), head.state == "cancelled"))
}

/// Returns the lines of the settings and schedules that the queue lacks, and adds them to the preview.
async fn missing_setup(
    client: &Client,
    queue: &str,
    saved: &SavedQueue,
    preview: &mut Preview,
) -> Result<Vec<String>, Failure> {
    let mut lines = Vec::new();
    let mut brought = Vec::new();
    let mut changed = Vec::new();
    for line in saved.setup_lines()? {
        let request = ImportSetupRequest { queue: queue.into(), line: line.clone(), dry_run: true };
        let part = client.import_setup(request).await?;
        if !part.existed {
            lines.push(line);
            brought.push(part.what);
        } else if part.differs {
            changed.push(part.what);
        }
    }

    if !brought.is_empty() {
        preview.line("restores", some_of(&brought));
    }
    if !changed.is_empty() {
        preview.line(
            "omits",
            Text::warn(format!("{}: the queue's current values differ from the backup's", some_of(&changed))),
        );
    }
    preview.fact("setup", brought);
    preview.fact("setup_not_restored", changed);
    Ok(lines)
}
