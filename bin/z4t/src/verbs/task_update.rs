//! `task update`: changes waiting or dead tasks.

use futures_util::future::join_all;
use serde_json::json;
use z4_client::{Error, StoredTask, TaskPatch, TaskState, UpdatedTask};

use super::bulk_change::{self, Action, ChosenTasks, ListedTask, LossKind};
use super::push::payload;
use crate::args::Update;
use crate::failure::{Failure, code_of};
use crate::output;
use crate::session::Session;
use crate::time::{Time, format_time};

const UPDATE: Action =
    Action { question: "Change", done: "updated", key: "updated", loses: LossKind::OldValues };

pub(super) async fn run(z4: &Session, update: Update) -> Result<(), Failure> {
    let client = &z4.client;
    let json = z4.is_json();
    let consent = update.which.consent;
    let chosen = ChosenTasks::of(z4, &update.which).await?;
    let patch = patch(update)?;
    if !chosen.agreed(z4, UPDATE, consent).await? {
        return Ok(());
    }

    let mut worst = 0;
    match chosen {
        ChosenTasks::Ids(ids, etag) => {
            for id in ids {
                let patch = etag.iter().fold(patch.clone(), TaskPatch::if_etag);
                worst = worst.max(tell("id", &id.to_string(), client.update(id, patch).await, json)?);
            }
        }
        ChosenTasks::Keys(queue, keys) => {
            for key in keys {
                let updated = client.update_by_key(&queue, &key, patch.clone()).await;
                worst = worst.max(tell("key", &key, updated, json)?);
            }
        }
        ChosenTasks::All(selection) => {
            let call = |selection| {
                let patch = patch.clone();
                async move { client.update_all(&selection, patch).await }
            };
            let is_waiting = |task: &StoredTask| matches!(task.state, TaskState::Due | TaskState::Scheduled);
            let by_id = async |tasks: &[ListedTask]| {
                let updates =
                    tasks.iter().map(|task| client.update(task.id, patch.clone().if_etag(&task.etag)));
                Ok(join_all(updates).await.into_iter().map(|updated| updated.map(drop)).collect())
            };
            bulk_change::all_existing(z4, selection, UPDATE, consent, call, is_waiting, by_id).await?;
        }
    }
    if worst == 0 { Ok(()) } else { Err(Failure::Partly(worst)) }
}

/// Prints whether one task was updated, and returns the exit code for it.
fn tell(kind: &str, name: &str, updated: Result<UpdatedTask, Error>, json: bool) -> Result<u8, Failure> {
    match updated {
        Ok(UpdatedTask { etag, next_try, .. }) if json => {
            output::json(&json!({ kind: name, "etag": etag, "next_try": format_time(next_try) }))?;
        }
        Ok(_) => output::line(name)?,
        Err(error) => {
            bulk_change::tell_of_error(name, &error);
            return Ok(code_of(&error));
        }
    }
    Ok(0)
}

fn patch(update: Update) -> Result<TaskPatch, Failure> {
    let Update { deliver_at, delay, priority, payload: text, meta, .. } = update;
    let mut patch = TaskPatch::new();
    match deliver_at {
        Some(Time::At(time)) => patch = patch.deliver_at(time),
        // From now by the server's clock, which is the one that counts.
        Some(Time::In(span)) => patch = patch.delay(span),
        None => {}
    }
    patch = delay.into_iter().fold(patch, TaskPatch::delay);
    patch = priority.into_iter().fold(patch, TaskPatch::priority);
    if let Some(text) = text {
        patch = patch.payload(payload(&text)?);
    }
    patch = meta.into_iter().fold(patch, |patch, (key, value)| patch.metadata(key, value));
    if patch.is_empty() {
        let what = "specify what to change: --delay, --deliver-at, --priority, --payload or --meta";
        return Err(Failure::Usage(what.to_owned()));
    }
    Ok(patch)
}
