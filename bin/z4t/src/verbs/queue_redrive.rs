//! `queue redrive QUEUE`: tries the dead tasks of a queue again, with all their attempts.

use z4_client::Selection;

use super::matched::Chosen;
use super::task_redrive;
use crate::args::QueueRedrive;
use crate::failure::Failure;
use crate::session::Session;

pub(super) async fn run(z4: &Session, redrive: QueueRedrive) -> Result<(), Failure> {
    let QueueRedrive { queue, filter, rate, consent } = redrive;
    let selection = Selection { queue, filter, ..Selection::default() };
    task_redrive::chosen(z4, Chosen::All(selection), rate, consent).await
}
