//! Shortens what consumers send when the reserved disk space runs out.
//!
//! Acks empty a full disk, so they are accepted as long as possible. But the result of an ack, or the reason of a
//! failure, is stored with its task, and a million of them take a gigabyte. So when half of the reserve is used, acks
//! with a result or with follow-ups are refused. A worker's host repeats them until there is room, and other consumers
//! can ack without a result. Reasons and progress texts are cut, and stack traces and logs are dropped. This does not
//! affect other acks.
//!
//! # Caveats
//! - If a reason was cut, it does not match the queue's list of non-retryable reasons any more. Give those short
//!   names.

use z4_tasks::command::{Command, LeaseVerdict};
use z4_tasks::outcome::{CommandOutcome, CommandRefusal};
use z4_tasks::{decode, encode};
use z4_types::cut;

use super::requests::TaskProposal;

/// How many bytes of a reason or progress text are kept when half of the reserved disk space is used.
const TEXT_BYTES: usize = 128;

/// Shortens a proposal of acks and nacks, because half of the reserved disk space is used: cuts its texts, and refuses
/// acks with a result. The reply adds these refusals to the answers.
pub(super) fn spare(proposal: TaskProposal) -> TaskProposal {
    let Some(Command::Settle(settlements)) = decode(&proposal.encoded) else { return proposal };
    let (mut taken, mut refused) = (Vec::with_capacity(settlements.len()), Vec::new());
    for (at, mut settlement) in settlements.into_iter().enumerate() {
        match &mut settlement.verdict {
            LeaseVerdict::AckWith { result } if result.is_empty() => {}
            LeaseVerdict::AckWith { .. } | LeaseVerdict::AckThen { .. } => {
                refused.push((at, CommandRefusal::NoRoomForResult(settlement.id)));
                continue;
            }
            LeaseVerdict::Nack { reason: text, .. }
            | LeaseVerdict::NackDead { reason: text }
            | LeaseVerdict::ExtendWith { progress: text, .. } => {
                text.truncate(cut(text, TEXT_BYTES).len());
            }
            _ => {}
        }
        if let Some(output) = &mut settlement.report.output {
            output.stack_trace.clear();
            output.log.clear();
        }
        taken.push(settlement);
    }
    let (encoded, reply) = (encode(&Command::Settle(taken)), proposal.reply);
    let reply = Box::new(move |outcome| {
        reply(match outcome {
            Ok(CommandOutcome::Settled(mut answers)) => {
                // The earliest comes first, so that each one is inserted at the right position.
                refused.into_iter().for_each(|(at, refusal)| answers.insert(at, Err(refusal)));
                Ok(CommandOutcome::Settled(answers))
            }
            other => other,
        });
    });
    TaskProposal { encoded, reply, ..proposal }
}
