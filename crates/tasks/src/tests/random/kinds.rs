//! The variants of every enum in a command, how often each is drawn, and which of them have succeeded.

use z4_random::{TestCase, VariantGenerators, variants};

use crate::command::{
    Command, DueTime, LeaseVerdict, OnDependencyFailure, OnKeyConflict, ScheduleFiring, SetMode, TaskRef,
};
use crate::outcome::{CommandOutcome, FireScheduleResult};
use crate::{
    BatchCommand, DependencyLinkCommand, DependencyLinkResult, HandOverSource, MoveOperation, OverlapPolicy,
    RequeueCommand, RequeueState,
};

/// Defines an enum with the variants of another one, but without their fields. Our generators change the cluster that
/// owns the test case, so they first draw such a kind, and then match on it.
macro_rules! kinds {
    ($Kind:ident of $Type:ident: $($weight:literal $Variant:ident),*) => {
        #[derive(Clone, Copy)]
        pub(super) enum $Kind { $($Variant),* }

        impl $Kind {
            pub(super) const ALL: VariantGenerators<$Type, (), Self> =
                variants!($Type, |case, state| { $($weight $Variant => Self::$Variant,)* });

            pub(super) fn draw(case: &mut TestCase) -> Self {
                Self::ALL.draw(case, &())
            }
        }
    };
}

/// Defines a function that draws a variant of a fieldless enum.
macro_rules! fieldless {
    ($draw:ident of $Type:ident: $($weight:literal $Variant:ident),*) => {
        pub(super) fn $draw(case: &mut TestCase) -> $Type {
            const ALL: VariantGenerators<$Type, ()> =
                variants!($Type, |case, state| { $($weight $Variant => $Type::$Variant,)* });
            ALL.draw(case, &())
        }
    };
}

kinds!(CommandKind of Command:
    4 Create, 4 Lease, 4 Settle, 3 Cancel, 4 Advance, 10 SetQueue, 2 DeleteQueue, 2 SetPolicies, 2 Pause, 3 Purge,
    2 CancelIf, 2 PurgeIf, 4 Redrive, 4 UpdateTask, 3 RunNow, 2 FreeKey, 3 SetGroup, 4 SetSchedule, 1 DeleteSchedule,
    2 PauseSchedule, 3 RunSchedule, 5 Fire, 2 Move, 3 Link, 5 Import, 4 CreateLinked, 4 Offer, 3 ForgetOutgoing,
    4 SendBack, 3 OpenBatch, 6 Batch, 2 CreateIf, 4 Requeue, 3 Erase, 3 Withdraw);
kinds!(VerdictKind of LeaseVerdict:
    2 Ack, 2 AckWith, 3 AckThen, 6 Nack, 4 NackDead, 2 Release, 1 Unsent, 2 Lost, 1 Silent, 1 Overdue, 1 Renew, 1 Spare,
    1 Alone, 1 Extend, 1 ExtendWith, 1 AckIfLeased, 2 Withhold, 3 Throttle);
kinds!(BatchStepKind of BatchCommand:
    2 Close, 1 Cancel, 2 Retry, 1 Join, 1 OpenPart, 1 Ended, 1 Archive, 1 Sweep, 1 DropPart, 1 Seal, 1 Reopen, 1 Unseal);
kinds!(MoveStepKind of MoveOperation:
    30 Rows, 1 Prepare, 1 Freeze, 1 Release, 1 Adopt, 1 Delete, 1 Start, 6 Thaw, 1 Halt, 1 Settle);
kinds!(LinkStepKind of DependencyLinkCommand: 2 Notify, 2 Forget, 1 Link);
kinds!(RequeueStepKind of RequeueCommand: 2 Start, 4 Send, 1 End);
kinds!(RequeueStateKind of RequeueState: 1 Done, 1 Cancelled, 1 Failed, 1 Running);
kinds!(FiringKind of ScheduleFiring: 4 Slot, 1 Late, 1 Buffered);
kinds!(SourceKind of HandOverSource: 2 Bucket, 1 Outbox);
kinds!(DueKind of DueTime: 8 Now, 1 At, 1 After);
kinds!(WhichKind of TaskRef: 4 Id, 1 Key);

fieldless!(on_conflict of OnKeyConflict: 1 Fail, 1 Keep, 1 Replace, 2 Debounce, 2 Coalesce);
fieldless!(on_failure of OnDependencyFailure: 1 Cancel, 1 Run, 1 Wait);
fieldless!(overlap of OverlapPolicy: 1 Skip, 1 Allow, 2 BufferOne, 1 CancelPrevious);
fieldless!(set_mode of SetMode: 8 Upsert, 1 Create, 1 Update);

const OVER_BUDGET: &str = "CommandOutcome::OverBudget";

/// Returns the commands, verdicts and steps that must each succeed in a long run.
pub(super) fn goals() -> Vec<&'static str> {
    [
        CommandKind::ALL.names,
        VerdictKind::ALL.names,
        BatchStepKind::ALL.names,
        MoveStepKind::ALL.names,
        LinkStepKind::ALL.names,
        RequeueStepKind::ALL.names,
        FiringKind::ALL.names,
        SourceKind::ALL.names,
        &[OVER_BUDGET, super::bugs::CONTAINED],
    ]
    .concat()
}

/// Records the goals that a command has reached.
pub(super) fn count_success(case: &mut TestCase, command: &Command, outcome: &CommandOutcome) {
    if *outcome == CommandOutcome::OverBudget {
        case.reach(OVER_BUDGET);
    }
    if !has_succeeded(outcome) {
        return;
    }
    case.reach((CommandKind::ALL.name_of)(command));
    match (command, outcome) {
        (Command::Settle(settlements), CommandOutcome::Settled(results)) => {
            for (settlement, _) in settlements.iter().zip(results).filter(|(_, result)| result.is_ok()) {
                case.reach((VerdictKind::ALL.name_of)(&settlement.verdict));
            }
        }
        (Command::Batch(_, step), _) => case.reach((BatchStepKind::ALL.name_of)(step)),
        (Command::Link(step), _) => case.reach((LinkStepKind::ALL.name_of)(step)),
        (Command::Requeue(_, step), _) => case.reach((RequeueStepKind::ALL.name_of)(step)),
        (Command::Fire(fire), _) => case.reach((FiringKind::ALL.name_of)(&fire.firing)),
        (Command::Offer(offer), _) => case.reach((SourceKind::ALL.name_of)(&offer.source)),
        _ => {}
    }
}

fn has_succeeded(outcome: &CommandOutcome) -> bool {
    match outcome {
        CommandOutcome::Created(results) => results.iter().flatten().any(|made| !made.existed),
        CommandOutcome::Leased(leased) => !leased.picks.is_empty(),
        CommandOutcome::Settled(results) => results.iter().any(Result::is_ok),
        CommandOutcome::Cancelled(results) => results.iter().any(Result::is_ok),
        CommandOutcome::Redriven(results) => results.iter().any(Result::is_ok),
        CommandOutcome::MadeDue(results) => results.iter().any(Result::is_ok),
        CommandOutcome::QueueDeleted(result)
        | CommandOutcome::QueuePaused(result)
        | CommandOutcome::KeyFreed(result)
        | CommandOutcome::ScheduleDeleted(result)
        | CommandOutcome::Changed(result) => result.is_ok(),
        CommandOutcome::QueueSet(result) => result.is_ok(),
        CommandOutcome::Purged(result) => result.as_ref().is_ok_and(|purged| purged.count > 0),
        CommandOutcome::Erased(result) => result.as_ref().is_ok_and(|progress| progress.erased > 0),
        CommandOutcome::Withdrawn(result) => result.is_ok(),
        CommandOutcome::Updated(result) => result.is_ok(),
        CommandOutcome::ScheduleSet(result) => result.is_ok(),
        CommandOutcome::SchedulePaused(result) => result.is_ok(),
        CommandOutcome::ScheduleRun(result) => result.is_ok(),
        CommandOutcome::GroupSet(result) => result.is_ok(),
        CommandOutcome::BatchOpened(result) => result.is_ok(),
        CommandOutcome::Requeued(result) => result.is_ok(),
        CommandOutcome::SlotFired(fired) => *fired != FireScheduleResult::Stale,
        CommandOutcome::Linked(DependencyLinkResult::Standings(standings)) => !standings.is_empty(),
        CommandOutcome::Linked(DependencyLinkResult::Handled(notices)) => !notices.is_empty(),
        CommandOutcome::Taken(taken) => !taken.receipt.rows.is_empty(),
        CommandOutcome::Advanced { .. } | CommandOutcome::PoliciesSet(_) | CommandOutcome::MoveState(_) => {
            true
        }
        CommandOutcome::LinksTooOld
        | CommandOutcome::BucketMoved(_)
        | CommandOutcome::Rejected
        | CommandOutcome::OverBudget => false,
    }
}
