//! `task send-back` and `queue send-back`: move dead letters back to the queues in which they first died.

use z4_client::{StoredTask, TaskId, TaskSelection};
use z4_types::labels;

use super::bulk_change::{self, Action, ListedTask, LossKind};
use crate::confirmation::ConfirmOptions;
use crate::failure::Failure;
use crate::session::Session;

const SEND_BACK: Action =
    Action { question: "Send back", done: "sent back", key: "sent_back", loses: LossKind::Nothing };

pub(super) async fn tasks(z4: &Session, ids: &[TaskId]) -> Result<(), Failure> {
    let call = |targets: Vec<(TaskId, _)>| async move {
        let ids = Vec::from_iter(targets.into_iter().map(|(id, _)| id));
        Ok(z4.client.send_back(&ids).await?.into_iter().map(|sent| sent.map(drop)).collect())
    };
    bulk_change::each(ids, None, SEND_BACK, z4.is_json(), call).await
}

pub(super) async fn queue(
    z4: &Session,
    queue: String,
    filter: &str,
    consent: ConfirmOptions,
) -> Result<(), Failure> {
    let selection = TaskSelection { queue, filter: filter.to_owned(), ..TaskSelection::default() };
    let call = |selection| async move { z4.client.send_back_all(&selection).await };
    let is_letter = |task: &StoredTask| task.metadata.contains_key(labels::DEAD_QUEUE);
    let by_id = async |tasks: &[ListedTask]| {
        let ids = Vec::from_iter(tasks.iter().map(|task| task.id));
        Ok(z4.client.send_back(&ids).await?.into_iter().map(|sent| sent.map(drop)).collect())
    };
    // With newer tasks, we would never finish if they die again as fast as we send them back.
    bulk_change::all_existing(z4, selection, SEND_BACK, consent, call, is_letter, by_id).await
}
