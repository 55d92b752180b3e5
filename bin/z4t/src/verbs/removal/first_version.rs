//! Purges and cancels on a cluster of version 1, which has only the calls of release 0.1.0.
//!
//! Those calls choose the tasks themselves, and answer only with a number. So we export the whole queue first. That
//! undoes a mistake on a quiet queue, and the preview says what it cannot promise on a busy one.

use z4_client::{Client, Kind, PurgeState, Selection};

use super::{Removal, Tally};
use crate::failure::Failure;
use crate::undo::UndoFile;
use crate::verbs::task_export::Export;

pub(super) const CAUTION: &str = "until the cluster has version 2, tasks that arrive meanwhile go too, followers \
    in other queues are not saved, and the undo also brings back tasks that have run since";

/// Returns how many tasks would be removed, and about how large the export is if the user may read it.
pub(super) async fn measure(client: &Client, removal: &Removal) -> Result<(u64, Option<u64>), Failure> {
    let mut matched = Tally::default();
    if removal.is_purge() {
        let stats = client.queue_stats(&removal.queue).await?;
        let count = |state: &PurgeState| match state {
            PurgeState::Leased => stats.leased,
            PurgeState::Dead => stats.dead,
            PurgeState::Finished => stats.finished,
            _ => stats.waiting + stats.blocked,
        };
        matched.removed = removal.states.iter().map(count).sum();
    } else {
        cancel(client, removal, true, &mut matched).await?;
    }

    let sample = match Export::of(&removal.queue).next(client).await {
        Err(Failure::Api(error)) if error.kind() == Kind::Denied => return Ok((matched.removed, None)),
        sample => sample?.unwrap_or_default(),
    };
    let line_bytes = sample.iter().map(String::len).sum::<usize>() / sample.len().max(1);
    let stats = client.queue_stats(&removal.queue).await?;
    let tasks = stats.waiting + stats.blocked + stats.leased + stats.dead + stats.finished;
    Ok((matched.removed, Some(tasks * line_bytes as u64)))
}

pub(super) async fn remove(
    client: &Client,
    removal: &Removal,
    file: Option<&mut UndoFile>,
    tally: &mut Tally,
) -> Result<(), Failure> {
    if let Some(file) = file {
        let mut export = Export::of(&removal.queue);
        while let Some(lines) = export.next(client).await? {
            file.append(&lines)?;
        }
    }
    if !removal.is_purge() {
        return cancel(client, removal, false, tally).await;
    }

    let mut token = None;
    loop {
        let part = client.purge_queue_part(&removal.queue, &removal.states, token.as_deref()).await?;
        tally.removed += part.purged;
        token = part.next;
        if token.is_none() {
            return Ok(());
        }
    }
}

async fn cancel(client: &Client, removal: &Removal, dry_run: bool, tally: &mut Tally) -> Result<(), Failure> {
    let mut selection = Selection {
        queue: removal.queue.clone(),
        filter: removal.filter.clone(),
        dry_run,
        page_token: String::new(),
    };
    loop {
        let matched = client.cancel_all(&selection).await?;
        tally.removed += matched.changed;
        let Some(next) = matched.next else { return Ok(()) };
        selection.page_token = next;
    }
}
