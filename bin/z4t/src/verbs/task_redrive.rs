//! `task redrive`: tries dead tasks again, with all their attempts.

use z4_types::limits::BATCH_TASKS_MAX;

use super::matched::{self, Action, Chosen, Loses};
use crate::args::Redrive;
use crate::ask::Consent;
use crate::failure::Failure;
use crate::session::Session;

const REDRIVE: Action =
    Action { question: "Redrive", done: "redriven", key: "redriven", loses: Loses::Nothing };

pub(super) async fn run(z4: &Session, redrive: Redrive) -> Result<(), Failure> {
    let Redrive { which, rate } = redrive;
    chosen(z4, Chosen::of(z4, &which).await?, rate, which.consent).await
}

/// Redrives the chosen tasks: gives dead tasks all their attempts again. Used by `task redrive` and `queue redrive`.
pub(super) async fn chosen(
    z4: &Session,
    chosen: Chosen,
    rate: Option<f64>,
    consent: Consent,
) -> Result<(), Failure> {
    let (client, json) = (&z4.client, z4.is_json());
    let named = match &chosen {
        Chosen::Ids(ids, _) => ids.len(),
        Chosen::Keys(_, keys) => keys.len(),
        Chosen::All(_) => 0,
    };
    if rate.is_some() && named > BATCH_TASKS_MAX {
        // Each call counts its own tasks from zero.
        return Err(Failure::Usage(format!(
            "--rate works for up to {BATCH_TASKS_MAX} tasks by ID or key; for more, use --filter"
        )));
    }
    if !chosen.agreed(z4, REDRIVE, consent).await? {
        return Ok(());
    }

    match chosen {
        Chosen::Ids(ids, etag) => {
            let call = |targets: Vec<_>| async move { client.redrive(&targets, rate).await };
            matched::each(&ids, etag.as_deref(), REDRIVE, json, call).await
        }
        Chosen::Keys(queue, keys) => {
            matched::each_key(&keys, REDRIVE, json, |keys| client.redrive_by_key(&queue, keys, rate)).await
        }
        Chosen::All(selection) => {
            let call = |selection| async move { client.redrive_all(&selection, rate).await };
            matched::all(z4, selection, REDRIVE, consent, call).await
        }
    }
}
