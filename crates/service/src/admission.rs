//! Admission: the checks that every new task passes, whatever creates it.
//!
//! A task must be valid, its creator must be allowed to push to its queue and to use its reserved labels, and it must
//! fit the creator's quotas. `admission/rules.rs` applies these rules. `admission/commands.rs` calls it for each kind
//! of command, and adds what is special about that kind.
//!
//! A task is admitted when z4 accepts responsibility for it, which can be long before it appears in its queue. A
//! refusal at that later point would have nobody to go to.
//!
//! | created by | admitted when | quota |
//! |---|---|---|
//! | a push through any door, an import, an undo | the call arrives | the caller's |
//! | an ack with follow-ups | the ack arrives | the worker's, with an overdraft |
//! | a batch (first tasks and callbacks) | the batch is opened | the caller's |
//! | a schedule | its template is set, and on a manual run | the caller's; `storage.rs` stops timed runs |
//! | an outbox row | the row is selected | the outbox user's, when the row is offered |
//! | a send-back, a requeue, a dead-letter queue | the move is requested or configured | none: the task exists already |
//!
//! # Invariants
//! - A proposal holds [`Admitted`] bytes, and only this module can construct or modify an `Admitted` value.
//! - A bare [`Command`] is encoded only if [`admitted_rows`] exempts it. That `match` is exhaustive, so each new
//!   command needs a decision.
//!
//! # Not here
//! - The limits themselves: `NewTask::check`. Whatever depends on a queue's state, such as its backlog or its keys: the
//!   state machine.
//!
//! Sources: ADR-0073.

mod commands;
mod push;
mod rules;

use std::ops::Deref;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use z4_tasks::command::Command;
use z4_tasks::{RequeueCommand, encode};

use crate::storage_ledger::ROW_OVERHEAD;
pub(crate) use commands::{OverQuota, TaskMove, offers, outgoing_rows};

/// A value whose tasks have passed admission. It is read-only, so it cannot change after its checks.
#[derive(Clone, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Admitted<T>(T);

/// A command that can be proposed: an admitted one, or a bare one that needs no admission.
pub(crate) trait Proposable: Send + Sync {
    /// Encodes the command for the log.
    fn encode(&self) -> EncodedCommand;
}

/// The bytes of a command, and what storing it costs.
pub(crate) struct EncodedCommand {
    pub(crate) bytes: Admitted<Bytes>,
    /// How many bytes count against the caller's storage quota. `None` if the command adds no lasting data.
    pub(crate) growth: Option<usize>,
}

impl<T> Deref for Admitted<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl Proposable for Admitted<Command> {
    fn encode(&self) -> EncodedCommand {
        EncodedCommand::of(&self.0)
    }
}

impl Proposable for Command {
    fn encode(&self) -> EncodedCommand {
        assert!(admitted_rows(self).is_none(), "a command that can create tasks must be admitted first");
        EncodedCommand::of(self)
    }
}

impl EncodedCommand {
    fn of(command: &Command) -> Self {
        let bytes = encode(command);
        let growth = command.grows().then(|| stored_size(&bytes, admitted_rows(command).unwrap_or(0)));
        Self { bytes: Admitted(bytes), growth }
    }
}

/// Estimates the disk space for a command that creates `rows` tasks.
fn stored_size(encoded: &[u8], rows: usize) -> usize {
    encoded.len() + ROW_OVERHEAD * rows
}

/// Returns how many task rows to charge for a command that needs admission, or `None` if the command is exempt.
///
/// Exemption depends only on the kind of command, so the first test of a call that skips admission fails.
fn admitted_rows(command: &Command) -> Option<usize> {
    match command {
        Command::Create { tasks, .. }
        | Command::CreateLinked { tasks, .. }
        | Command::CreateIf(_, _, tasks) => Some(tasks.len()),
        Command::Import(import) => Some(import.tasks.len()),
        Command::Offer(offer) => Some(offer.rows.len()),
        Command::OpenBatch(open) => Some(open.follow_ups().count()),
        Command::RunSchedule(_) | Command::Fire(_) => Some(1),

        // These change or move tasks, or create them later.
        Command::Settle(_)
        | Command::UpdateTask(_)
        | Command::SetSchedule(_)
        | Command::SendBack(_)
        | Command::Requeue(_, RequeueCommand::Start(_) | RequeueCommand::Send { .. }) => Some(0),

        Command::Advance { .. }
        | Command::Batch(..)
        | Command::Cancel(_)
        | Command::CancelIf(_)
        | Command::DeleteQueue { .. }
        | Command::DeleteSchedule { .. }
        | Command::Erase(_)
        | Command::ForgetOutgoing(..)
        | Command::FreeKey { .. }
        | Command::Lease { .. }
        | Command::Link(_)
        | Command::Move(_)
        | Command::Pause(_)
        | Command::PauseSchedule(_)
        | Command::Purge(_)
        | Command::PurgeIf(_)
        | Command::Redrive(_)
        | Command::Requeue(_, RequeueCommand::End { .. })
        | Command::RunNow(_)
        | Command::SetGroup(_)
        | Command::SetPolicies(_)
        | Command::Withdraw(_)
        | Command::SetQueue(_) => None,
    }
}
