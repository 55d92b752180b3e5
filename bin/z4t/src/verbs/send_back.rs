//! `task send-back` and `queue send-back`: move dead letters back to the queues in which they first died.

use z4_client::{TaskId, TaskSelection};

use super::bulk_change::{self, Action, LossKind};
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
    // Otherwise we would never finish if the tasks die again as fast as we send them back.
    let filter = bulk_change::up_to_now(z4, filter).await;
    let call = |selection| async move { z4.client.send_back_all(&selection).await };
    bulk_change::all(
        z4,
        TaskSelection { queue, filter, ..TaskSelection::default() },
        SEND_BACK,
        consent,
        call,
    )
    .await
}
