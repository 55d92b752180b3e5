//! Translates between a shard and the dispatcher of a worker (ADR-0054), for the service and for the simulator.

use xxhash_rust::xxh3::xxh3_64;
use z4_tasks::RevocationReason;
use z4_tasks::command::{AttemptReport, LeaseVerdict, Settlement};
use z4_tasks::outcome::{CommandRefusal, SettleResult};
use z4_types::DurationMs;
use z4_worker::dispatch::{self, ArrivedTask, SettleResponse};
use z4_worker::{IsolationMode, LeaseKey, StopReason};

use crate::Delivery;

/// Returns a delivery as a dispatcher takes it.
#[must_use]
pub fn arrived(task: Delivery) -> ArrivedTask<Delivery> {
    let care = match task.body.care {
        z4_tasks::IsolationMode::Ordinary => IsolationMode::Ordinary,
        z4_tasks::IsolationMode::Confirm => IsolationMode::Confirm,
        z4_tasks::IsolationMode::Isolate => IsolationMode::Isolate,
    };
    ArrivedTask {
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
pub fn stop_of(why: RevocationReason) -> StopReason {
    match why {
        RevocationReason::Cancelled => StopReason::Cancelled,
        RevocationReason::Expired => StopReason::Expired,
        RevocationReason::TimeLimit => StopReason::TimeLimit,
        RevocationReason::LeaseLost => StopReason::LeaseLost,
    }
}

/// Returns the settlement for a dispatcher's verdict. An extension lasts for `ttl`, and `unpack` reads an outcome.
pub fn settlement_of<O>(
    LeaseKey { id, token, .. }: LeaseKey,
    verdict: dispatch::LeaseVerdict<O>,
    ttl: DurationMs,
    unpack: impl FnOnce(O) -> (LeaseVerdict, AttemptReport),
) -> Settlement {
    let verdict = match verdict {
        dispatch::LeaseVerdict::Outcome(outcome) => {
            let (verdict, report) = unpack(outcome);
            return Settlement { id, token, verdict, report };
        }
        dispatch::LeaseVerdict::GiveBack => LeaseVerdict::Unsent,
        dispatch::LeaseVerdict::Extend(None) => LeaseVerdict::Extend { ttl },
        dispatch::LeaseVerdict::Extend(Some(progress)) => LeaseVerdict::ExtendWith { ttl, progress },
        dispatch::LeaseVerdict::Alone(is_alone) => LeaseVerdict::Alone { ttl, is_alone },
    };
    Settlement::new(id, token, verdict)
}

/// Returns the answer to a settlement as a dispatcher takes it.
#[must_use]
pub fn answer_of(settled: &Result<SettleResult, CommandRefusal>) -> SettleResponse {
    match settled {
        Ok(_) => SettleResponse::Accepted,
        Err(CommandRefusal::FollowUpsRefused(_)) => SettleResponse::AckRefused,
        Err(CommandRefusal::NotFound(_)) => SettleResponse::NotFound,
        Err(refusal) if refusal.is_lack_of_room() => SettleResponse::TryAgain,
        // After a quarantine's refusal the lease is still valid too, but the leader releases it.
        Err(_) => SettleResponse::LeaseLost,
    }
}
