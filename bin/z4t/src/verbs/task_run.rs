//! `task run`: runs waiting tasks now instead of at their time.

use super::bulk_change::{self, Action, ChosenTasks, LossKind};
use crate::args::TaskSelector;
use crate::failure::Failure;
use crate::session::Session;

const RUN: Action = Action { question: "Run", done: "due now", key: "due", loses: LossKind::Nothing };

pub(super) async fn run(z4: &Session, which: TaskSelector) -> Result<(), Failure> {
    let (client, json) = (&z4.client, z4.is_json());
    let chosen = ChosenTasks::of(z4, &which).await?;
    if !chosen.agreed(z4, RUN, which.consent).await? {
        return Ok(());
    }

    match chosen {
        ChosenTasks::Ids(ids, etag) => {
            let call = |targets: Vec<_>| async move { client.run(&targets).await };
            bulk_change::each(&ids, etag.as_deref(), RUN, json, call).await
        }
        ChosenTasks::Keys(queue, keys) => {
            bulk_change::each_key(&keys, RUN, json, |keys| client.run_by_key(&queue, keys)).await
        }
        ChosenTasks::All(selection) => {
            let call = |selection| async move { client.run_all(&selection).await };
            bulk_change::all(z4, selection, RUN, which.consent, call).await
        }
    }
}
