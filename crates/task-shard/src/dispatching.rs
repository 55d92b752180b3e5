//! Translates between a shard and the dispatcher of a worker (ADR-0054), for the service and for the simulator.

use xxhash_rust::xxh3::xxh3_64;
use z4_tasks::Revocation;
use z4_tasks::command::{Report, Settlement, Verdict};
use z4_tasks::outcome::{Refusal, Settled};
use z4_types::DurationMs;
use z4_worker::dispatch::{self, Answer, Arrived};
use z4_worker::{Care, Lease, Stop};

use crate::Delivery;

/// Returns a delivery as a dispatcher takes it.
#[must_use]
pub fn arrived(task: Delivery) -> Arrived<Delivery> {
    let care = match task.body.care {
        z4_tasks::Care::Ordinary => Care::Ordinary,
        z4_tasks::Care::Confirm => Care::Confirm,
        z4_tasks::Care::Isolate => Care::Isolate,
    };
    Arrived {
        bytes: task.weight(),
        delivery: z4_worker::Delivery {
            id: task.pick.id,
            token: task.pick.token,
            care,
            interruptions: task.pick.interruptions.into(),
            expires_soon: task.pick.expires_soon,
            has_time_limit: task.pick.has_time_limit,
            time_limit: task.pick.time_limit,
            payload: xxh3_64(&task.body.payload),
            task,
        },
    }
}

/// Returns why a handler should stop after a revocation.
#[must_use]
pub fn stop_of(why: Revocation) -> Stop {
    match why {
        Revocation::Cancelled => Stop::Cancelled,
        Revocation::Expired => Stop::Expired,
        Revocation::TimeLimit => Stop::TimeLimit,
        Revocation::LeaseLost => Stop::LeaseLost,
    }
}

/// Returns the settlement for a dispatcher's verdict. An extension lasts for `ttl`, and `unpack` reads an outcome.
pub fn settlement_of<O>(
    Lease { id, token, .. }: Lease,
    verdict: dispatch::Verdict<O>,
    ttl: DurationMs,
    unpack: impl FnOnce(O) -> (Verdict, Report),
) -> Settlement {
    let verdict = match verdict {
        dispatch::Verdict::Outcome(outcome) => {
            let (verdict, report) = unpack(outcome);
            return Settlement { id, token, verdict, report };
        }
        dispatch::Verdict::GiveBack => Verdict::Unsent,
        dispatch::Verdict::Extend(None) => Verdict::Extend { ttl },
        dispatch::Verdict::Extend(Some(progress)) => Verdict::ExtendWith { ttl, progress },
        dispatch::Verdict::Alone(is_alone) => Verdict::Alone { ttl, is_alone },
    };
    Settlement::new(id, token, verdict)
}

/// Returns the answer to a settlement as a dispatcher takes it.
#[must_use]
pub fn answer_of(settled: &Result<Settled, Refusal>) -> Answer {
    match settled {
        // The run has been recorded, as a failure.
        Ok(_) | Err(Refusal::FollowUpsRefused(_)) => Answer::Accepted,
        Err(Refusal::NotFound(_)) => Answer::NotFound,
        Err(_) => Answer::LeaseLost,
    }
}
