//! Which commands permanently need more disk space.
//!
//! When the disk is nearly full, the host refuses these commands, and keeps a reserve for those that free space.
//! The `match` lists every command, so that whoever adds one has to decide.

use super::{Command, ScheduleFiring, SetMode, SetQueue, UpdateTask};
use crate::settings::{GroupSettings, SettingFields};
use crate::transfer::MoveOperation;
use crate::workflow::batch::BatchCommand;
use crate::workflow::link::DependencyLinkCommand;

impl Command {
    /// Returns whether this command adds data that stays, or may make existing data larger. It returns false for
    /// commands that only end tasks or change their state.
    #[must_use]
    pub fn grows(&self) -> bool {
        match self {
            Self::Import(_) | Self::Create { .. } | Self::CreateLinked { .. } | Self::SetSchedule(_) | Self::RunSchedule(_) => true,
            Self::OpenBatch(_) | Self::CreateIf(..) => true,
            Self::Offer(offer) => !offer.rows.is_empty(),
            Self::Batch(_, step) => matches!(step, BatchCommand::OpenPart(_) | BatchCommand::Join(_)),
            Self::Fire(fire) => !matches!(fire.firing, ScheduleFiring::Late { .. }),
            Self::Move(step) => matches!(step.step, MoveOperation::Rows(..)),
            Self::Link(step) => matches!(step, DependencyLinkCommand::Link(..)),
            Self::UpdateTask(update) => {
                let UpdateTask { payload, metadata, .. } = &**update;
                payload.is_some() || metadata.is_some()
            }
            // Changing an existing queue must work on a full disk: a shorter retention or fewer events free space.
            // The other modes can create a queue.
            Self::SetQueue(set) => {
                let SetQueue { mode, patch, .. } = &**set;
                *mode != SetMode::Update || patch.set.fields().intersects(SettingFields::NON_RETRYABLE.union(SettingFields::LABELS))
            }
            Self::SetGroup(set) => set.patch.set != GroupSettings::default(),
            Self::Lease { .. }
            // The host itself looks for results and other data in these.
            | Self::Settle(_)
            | Self::Cancel(_)
            | Self::CancelIf(_)
            | Self::PurgeIf(_)
            | Self::Erase(_)
            | Self::Withdraw(_)
            | Self::Advance { .. }
            | Self::DeleteQueue { .. }
            | Self::SetPolicies(_)
            | Self::Pause(_)
            | Self::Purge(_)
            | Self::Redrive(_)
            | Self::ForgetOutgoing(..)
            | Self::SendBack(_)
            | Self::Requeue(..)
            | Self::RunNow(_)
            | Self::FreeKey { .. }
            | Self::DeleteSchedule { .. }
            | Self::PauseSchedule(_) => false,
        }
    }
}
