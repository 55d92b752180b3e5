//! `queue purge QUEUE`: deletes the tasks that are in a queue now, and prints how many there were.
//!
//! A person is asked first. A script must say --yes: unlike other commands, this one takes everything if an option is
//! forgotten. A large purge takes several calls, and shows how far it is.

use serde_json::json;
use z4_client::{PurgeState, Queue};

use crate::args::{Purge, PurgeOf};
use crate::ask::confirm;
use crate::failure::Failure;
use crate::output::{self, Progress, is_person, things};
use crate::session::Session;

const ALL: [PurgeOf; 4] = [PurgeOf::Waiting, PurgeOf::Leased, PurgeOf::Dead, PurgeOf::Finished];

pub(super) async fn run(z4: &Session, purge: Purge) -> Result<(), Failure> {
    let Purge { queue: name, mut state, all, yes } = purge;
    if all {
        state = ALL.to_vec();
    } else if state.is_empty() {
        state = vec![PurgeOf::Waiting];
    }
    if !yes && !is_person() {
        let what = "refusing to purge without confirmation: this is not a terminal, so add --yes";
        return Err(Failure::Usage(what.to_owned()));
    }
    let expected = count(&z4.client.get_queue(&name).await?, &state);
    if !yes {
        confirm(&format!(
            "Delete {} from {name}? Only a backup brings them back.",
            things(expected, "task")
        ))?;
    }
    let states: Vec<PurgeState> = state.into_iter().map(Into::into).collect();
    let (mut purged, mut token, mut progress) = (0, None, Progress::new("purged"));
    loop {
        let part = z4.client.purge_queue_part(&name, &states, token.as_deref()).await;
        let part = part.inspect_err(|_| {
            progress.clear();
            if purged > 0 {
                output::talk(format_args!("{} purged before it failed", things(purged, "task")));
            }
        })?;
        purged += part.purged;
        token = part.next;
        if token.is_none() {
            break;
        }
        progress.at(purged, Some(purged as f64 / expected.max(1) as f64));
    }
    progress.clear();
    if z4.is_json() {
        output::json(&json!({ "queue": name, "purged": purged }))
    } else {
        output::line(format_args!("{} purged", things(purged, "task")))
    }
}

fn count(queue: &Queue, states: &[PurgeOf]) -> u64 {
    let of = |state: &PurgeOf| match state {
        PurgeOf::Waiting => queue.waiting,
        PurgeOf::Leased => queue.leased,
        PurgeOf::Dead => queue.dead,
        PurgeOf::Finished => queue.finished,
    };
    ALL.iter().filter(|state| states.contains(state)).map(of).sum()
}
