//! `queue redrive QUEUE`: tries the dead tasks of a queue again, with all their attempts.

use z4_client::TaskSelection;

use super::bulk_change::ChosenTasks;
use super::task_redrive;
use crate::args::QueueRedrive;
use crate::failure::Failure;
use crate::session::Session;

pub(super) async fn run(z4: &Session, redrive: QueueRedrive) -> Result<(), Failure> {
    let QueueRedrive { queue, filter, rate, consent } = redrive;
    let selection = TaskSelection { queue, filter, ..TaskSelection::default() };
    task_redrive::chosen(z4, ChosenTasks::All(selection), rate, consent).await
}
