//! Splits a batch of settlements, cancels or redrives, because its tasks may be on several shards.
//!
//! Each shard gets one command with its items, all at the same time. Items whose bucket is moving are divided again
//! after a pause, and so are those that were over the work budget of their entry.
//!
//! # Invariants
//! - A part goes to the shard for which it was made, and does not follow a bucket. That shard has held all its buckets,
//!   so it knows which of them have left. Another shard would say that their tasks do not exist.
//! - If a part of a batch may have been done, the answer never says "nothing was done". The caller would repeat
//!   the call, and take the second answer for the first.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use z4_host::{Idempotency, RetryBackoff, RouteDestination};
use z4_tasks::outcome::{CommandOutcome, CommandRefusal};
use z4_types::{BucketId, ErrorKind, Failure, ShardId};

use crate::admission::Proposable;
use crate::call::CallContext;
use crate::refusals::{has_moved, in_part, refused};

/// The memory that is counted for each task, ack or nack of a request besides its bytes.
pub(crate) const ITEM_OVERHEAD: usize = 96;

/// Proposes a `command` for the items of each shard, and returns the answers in the order of the items.
pub(super) async fn each<I: Clone, C: Proposable, T>(
    call: CallContext<'_>,
    items: Vec<I>,
    bucket_of: fn(&I) -> BucketId,
    command: fn(Vec<I>) -> C,
    take: fn(CommandOutcome) -> Option<super::PerTaskResults<T>>,
) -> Result<Vec<Result<T, CommandRefusal>>, Failure> {
    // All items begin as "moved", so the first round is like the later ones: it sends those that no shard has taken.
    let mut answers: Vec<_> =
        items.iter().map(|item| Err(CommandRefusal::BucketMoved(bucket_of(item)))).collect();
    let mut pauses = RetryBackoff::default();
    let mut is_begun = false;
    let failure = loop {
        let registry = call.handle().registry();
        let mut parts = BTreeMap::<ShardId, Vec<usize>>::new();
        for (at, _) in unanswered(&answers) {
            let bucket = bucket_of(&items[at]);
            parts.entry(RouteDestination::Bucket(bucket).shard(&registry)?).or_default().push(at);
        }
        let call = if parts.len() > 1 { call.aside() } else { call };

        // Memory is reserved for all parts first. So if there is too little, nothing was proposed.
        let prepare = |part: &Vec<usize>| {
            let command = command(part.iter().map(|at| items[*at].clone()).collect());
            call.prepare(&command, part.len() * ITEM_OVERHEAD, true)
        };
        let proposals = match parts.values().map(prepare).collect::<Result<Vec<_>, _>>() {
            Ok(proposals) => proposals,
            Err(failure) => break failure,
        };

        // We wait for all parts even if one fails, because we must know whether anything was done.
        let asked: Vec<_> = parts
            .keys()
            .zip(proposals)
            .map(|(shard, proposal)| call.propose(*shard, Idempotency::Unsafe, proposal, take))
            .collect();
        let mut failed = None;
        for (answer, part) in join_all(asked).await.into_iter().zip(parts.into_values()) {
            match answer {
                Ok(some) => {
                    for (at, answer) in part.into_iter().zip(some) {
                        answers[at] = answer;
                    }
                }
                Err(failure) if has_moved(&failure) => {}
                Err(failure) => {
                    is_begun |= failure.kind == ErrorKind::OutcomeUnknown;
                    failed = Some(failure);
                }
            }
        }

        is_begun |= unanswered(&answers).count() < items.len();
        let Some((_, why)) = unanswered(&answers).next() else { return Ok(answers) };
        if let Some(failure) = failed {
            break failure;
        }
        if let Err(failure) = call.pause(&mut pauses, refused(why)).await {
            break failure;
        }
    };

    // Once a part may be done, the caller must not be told that nothing was.
    Err(if is_begun { in_part(failure) } else { failure })
}

/// Returns the positions of the items that no shard has handled yet, and the reasons.
fn unanswered<T>(answers: &[Result<T, CommandRefusal>]) -> impl Iterator<Item = (usize, &CommandRefusal)> {
    answers.iter().enumerate().filter_map(|(at, answer)| match answer {
        Err(why @ (CommandRefusal::BucketMoved(_) | CommandRefusal::OverBudget)) => Some((at, why)),
        _ => None,
    })
}
