//! `queue purge QUEUE`: saves and deletes the tasks that are in a queue now. `removal.rs` does the work.

use super::removal::Removal;
use crate::args::{Purge, PurgeOf};
use crate::failure::Failure;
use crate::session::Session;

pub(super) const ALL_STATES: [PurgeOf; 4] =
    [PurgeOf::Waiting, PurgeOf::Leased, PurgeOf::Dead, PurgeOf::Finished];

pub(super) async fn run(z4: &Session, purge: Purge) -> Result<(), Failure> {
    let Purge { queue, mut state, all, saving, consent } = purge;
    if state.is_empty() {
        state.push(PurgeOf::Waiting);
    }

    let states = ALL_STATES.into_iter().filter(|each| all || state.contains(each)).map(Into::into).collect();
    Removal { queue, states, filter: String::new() }.run(z4, consent, &saving).await
}
