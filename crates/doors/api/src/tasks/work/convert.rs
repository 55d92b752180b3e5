//! Converts the messages of a worker's stream.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use prost::Message;
use z4_port::{ClientConnection, protocol};
use z4_proto::status::FailureExt as _;
use z4_proto::v1::work_request::finished::Outcome;
use z4_proto::v1::{self, work_reply, work_request};
use z4_service::{ConsumeOptions, Delivery, HandlerSpec, QueueSources, ResumedWork};
use z4_task_shard::ConsumerOrigin;
use z4_tasks::command::{AttemptReport, LeaseVerdict};
use z4_types::limits::CONSUMER_CREDIT_TASKS_MAX;
use z4_types::{DurationMs, Failure, LeaseToken, Millis, QueueName, TaskId, reason};
use z4_worker::dispatch::{
    HandlerId, HandlerOptions, RunId, RunResumeInfo, WORKER_QUEUES_MAX, WorkerInstruction,
};
use z4_worker::{PoolLimits, StopReason, SubscriptionPriority};

use crate::convert::{consumer_name, lease_wish, queue_name, settlement_of};
use crate::messages::leased_task;

/// With the number of a handler, the id of a worker must fit into that of a consumer.
const ID_BYTES_MAX: usize = 200;
/// How many runs a worker can bring along. Their tickets fill most of a request.
const RUNS_MAX: usize = 100_000;
/// With fewer tasks, short ones would wait for commits.
const HOLD_DEFAULT: u32 = 256;
/// The most that an instruction without a task or a text takes in a reply.
const INSTRUCTION_BYTES: usize = 16;

/// The bytes of a ticket. Hosts of later versions read them, so fields can only be added.
#[derive(Message)]
struct PbTicket {
    #[prost(uint32, tag = "1")]
    handler: u32,
    #[prost(string, tag = "2")]
    queue: String,
    #[prost(fixed64, tag = "3")]
    id_high: u64,
    #[prost(fixed64, tag = "4")]
    id_low: u64,
    #[prost(uint64, tag = "5")]
    token: u64,
    #[prost(fixed64, tag = "6")]
    payload_hash: u64,
    #[prost(bool, tag = "7")]
    has_time_limit: bool,
    #[prost(bool, tag = "8")]
    was_alone: bool,
    #[prost(uint64, optional, tag = "9")]
    time_limit_ms: Option<u64>,
    /// The wall time at which the run began. It is set only with a time limit.
    #[prost(uint64, tag = "10")]
    begun_at: u64,
}

/// Checks `open`, and returns where the worker runs.
pub(super) fn origin(
    open: &work_request::Open,
    link: Option<&ClientConnection>,
) -> Result<ConsumerOrigin, Failure> {
    let invalid = |field, what: String| Err(Failure::invalid(field, reason::FIELD_INVALID, what));
    if !(1..=ID_BYTES_MAX).contains(&open.id.len()) {
        return invalid(
            "open.id",
            format!("has {} bytes; give 1 to {ID_BYTES_MAX} random bytes", open.id.len()),
        );
    }
    if open.epoch == 0 {
        return invalid(
            "open.epoch",
            "is 0; use 1 for this process's first stream, and count up from there".to_owned(),
        );
    }
    if open.runs.len() > RUNS_MAX {
        return invalid("open.runs", format!("has {} runs; the limit is {RUNS_MAX}", open.runs.len()));
    }
    consumer_name(&open.machine, "open.machine")?;

    let address = link.map(ClientConnection::address).unwrap_or_default();
    Ok(ConsumerOrigin {
        machine: open.machine.clone(),
        process: open.process,
        address,
        ..ConsumerOrigin::default()
    })
}

/// Returns a hash of a handler's queues and task types.
pub(super) fn fingerprint(handler: &work_request::Handler) -> u64 {
    let mut hasher = DefaultHasher::new();
    handler.sources.iter().for_each(|source| source.queue.hash(&mut hasher));
    handler.task_types.hash(&mut hasher);
    hasher.finish()
}

pub(super) fn handler(handler: work_request::Handler) -> Result<HandlerSpec, Failure> {
    let work_request::Handler { concurrency, hold, total, .. } = handler;
    for (field, number) in [("concurrency", concurrency), ("hold", hold)] {
        if number > CONSUMER_CREDIT_TASKS_MAX {
            let what = format_args!("is {number}; the limit is {CONSUMER_CREDIT_TASKS_MAX}");
            return Err(Failure::invalid(field, reason::FIELD_INVALID, what));
        }
    }
    let hold =
        if hold == 0 { (4 * concurrency).clamp(HOLD_DEFAULT, CONSUMER_CREDIT_TASKS_MAX) } else { hold };

    consumer_name(&handler.name, "name")?;
    Ok(HandlerSpec {
        sources: sources(&handler.sources)?,
        rules: HandlerOptions {
            size: PoolLimits { concurrency, hold, total },
            is_buffered: handler.buffered,
            is_forking: handler.forking,
            is_draining: handler.draining,
        },
        consuming: ConsumeOptions {
            name: handler.name,
            lease: lease_wish(handler.lease_duration, "lease_duration")?,
            types: crate::convert::task_types(&handler.task_types, "task_types")?,
        },
    })
}

fn sources(given: &[work_request::Source]) -> Result<QueueSources, Failure> {
    let mut sources = QueueSources::default();
    for work_request::Source { queue, rank, weight } in given {
        let invalid =
            |what| Failure::invalid("queue", reason::FIELD_INVALID, format_args!("`{queue}` {what}"));
        let name = queue_name(queue, "queue")?;
        let share = SubscriptionPriority { rank: *rank, weight: *weight };

        let earlier = match queue.split_once('*') {
            None => sources.named.insert(name, share),
            Some((prefix, "")) if prefix.is_empty() || prefix.ends_with('/') => {
                sources.patterns.insert(prefix.to_owned(), share)
            }
            Some(_) => {
                return Err(invalid(
                    "is not a pattern; use `*` by itself, or end the pattern with `/*`, as in `mail/*`",
                ));
            }
        };
        if earlier.is_some() {
            return Err(invalid("is listed twice; remove the duplicate"));
        }
    }
    Ok(sources)
}

/// Counts what a worker brings, so that its memory can be reserved before anything is adopted.
pub(super) fn resumed_work(
    open: &work_request::Open,
    declared: &[work_request::Handler],
    now: Millis,
) -> Result<ResumedWork, Failure> {
    let mut subscriptions = BTreeSet::new();
    for run in &open.runs {
        let RunResumeInfo { handler, queue, .. } = ticket(&run.ticket, now)?;
        subscriptions.insert((handler, queue));
        if subscriptions.len() > 2 * WORKER_QUEUES_MAX {
            return Err(protocol(
                "the worker's running tasks belong to more queues than one worker may consume",
            ));
        }
    }

    let declared = declared.iter().take(WORKER_QUEUES_MAX).map(|handler| HandlerId(handler.number));
    let handlers = declared.chain(subscriptions.iter().map(|(handler, _)| *handler)).collect();
    Ok(ResumedWork { runs: open.runs.len(), queues: subscriptions.len(), handlers })
}

/// Reads a ticket. Its time limit is what is left at the wall time `now`.
pub(super) fn ticket(bytes: &[u8], now: Millis) -> Result<RunResumeInfo, Failure> {
    let damaged = || protocol("a ticket is invalid; send it exactly as you received it in `Begin`");
    let ticket = PbTicket::decode(bytes).map_err(|_| damaged())?;
    let used = now.since(Millis(ticket.begun_at));
    Ok(RunResumeInfo {
        handler: HandlerId(ticket.handler),
        queue: QueueName::new(&ticket.queue).map_err(|_| damaged())?,
        id: TaskId(u128::from(ticket.id_high) << 64 | u128::from(ticket.id_low)),
        token: LeaseToken(ticket.token),
        payload_hash: ticket.payload_hash,
        has_time_limit: ticket.has_time_limit,
        was_alone: ticket.was_alone,
        time_limit: ticket.time_limit_ms.map(|limit| DurationMs(limit.saturating_sub(used.0))),
    })
}

/// Returns what a handler knows after a `Stop` with this reason.
pub(super) fn told(reason: v1::StopReason) -> Option<StopReason> {
    match reason {
        v1::StopReason::Unspecified | v1::StopReason::Paused => None,
        v1::StopReason::Cancelled => Some(StopReason::Cancelled),
        v1::StopReason::Expired => Some(StopReason::Expired),
        v1::StopReason::TimeLimit | v1::StopReason::Abandoned => Some(StopReason::TimeLimit),
        v1::StopReason::LeaseLost => Some(StopReason::LeaseLost),
    }
}

/// Converts how a run has ended. An outcome beyond the limits is replaced by a simpler one. If we refused it, the
/// worker could only repeat it.
pub(super) fn outcome(finished: work_request::Finished) -> Result<(LeaseVerdict, AttemptReport), Failure> {
    use v1::settlement::Verdict as Pb;

    let work_request::Finished { outcome, run_micros, log, retried_error, .. } = finished;
    let convert = |verdict| {
        let given = v1::Settlement {
            verdict: Some(verdict),
            run_micros,
            log: log.clone(),
            retried_error: retried_error.clone(),
            ..Default::default()
        };
        settlement_of(TaskId(0), given).map(|settlement| (settlement.verdict, settlement.report))
    };
    match outcome {
        None => Err(protocol("a finished run has no outcome; set one of ack, nack, release")),
        Some(Outcome::Ack(ack)) => convert(Pb::Ack(ack)).or_else(|failure| {
            let is_result = failure.field.as_deref() == Some("ack.result");
            let what = if is_result { "result" } else { "follow-ups" };
            let reason = format!("the handler succeeded, but its {what} cannot be stored: {failure}");
            convert(Pb::Nack(v1::Nack { reason, dead: true, ..Default::default() }))
        }),
        Some(Outcome::Nack(nack)) => convert(Pb::Nack(nack.clone()))
            .or_else(|_| convert(Pb::Nack(v1::Nack { delay: None, slow_group: None, ..nack }))),
        Some(Outcome::Release(release)) => convert(Pb::Release(release))
            .or_else(|_| convert(Pb::Release(v1::Release { delay: None, ..release }))),
    }
}

/// Adds an instruction to a reply, and returns about how many bytes it takes.
pub(super) fn add(
    reply: &mut v1::WorkReply,
    instruction: WorkerInstruction<Delivery>,
    now: Millis,
    failure_of: impl FnOnce(HandlerId) -> Option<Failure>,
) -> usize {
    let stop = |run: RunId, reason: v1::StopReason| work_reply::Stop { run: run.0, reason: reason.into() };
    let mut bytes = INSTRUCTION_BYTES;
    match instruction {
        WorkerInstruction::Ready(handler) => reply.ready.push(handler.0),
        WorkerInstruction::Leaderless(handler, queue) => {
            let leaderless_queue = queue.map(|queue| queue.as_str().to_owned()).unwrap_or_default();
            bytes += leaderless_queue.len();
            reply.leader_statuses.push(work_reply::LeaderStatus { handler: handler.0, leaderless_queue });
        }
        WorkerInstruction::Begin(run, ticket, task) => {
            let begin = begin(run, &ticket, task, now);
            bytes += begin.encoded_len();
            reply.begin.push(begin);
        }
        WorkerInstruction::Stop(run, why) => reply.stop.push(stop(run, stop_reason(why))),
        WorkerInstruction::Paused(run) => reply.stop.push(stop(run, v1::StopReason::Paused)),
        WorkerInstruction::Abandon(run) => reply.stop.push(stop(run, v1::StopReason::Abandoned)),
        WorkerInstruction::AckRefused(run) => reply.refused_acks.push(run.0),
        WorkerInstruction::Confirmed(run) => reply.confirmed.push(run.0),
        WorkerInstruction::Lost(run) => reply.lost.push(run.0),
        WorkerInstruction::Ended(handler) => {
            let failure = failure_of(handler).map(|failure| failure.to_pb());
            bytes += failure.as_ref().map_or(0, Message::encoded_len);
            reply.ended.push(work_reply::Ended { handler: handler.0, failure });
        }
        WorkerInstruction::Warning(text) => {
            bytes += text.len();
            reply.warnings.push(text);
        }
    }
    bytes
}

fn begin(run: RunId, ticket: &RunResumeInfo, task: Delivery, now: Millis) -> work_reply::Begin {
    let ticket = PbTicket {
        handler: ticket.handler.0,
        queue: ticket.queue.as_str().to_owned(),
        id_high: (ticket.id.0 >> 64) as u64,
        id_low: ticket.id.0 as u64,
        token: ticket.token.0,
        payload_hash: ticket.payload_hash,
        has_time_limit: ticket.has_time_limit,
        was_alone: ticket.was_alone,
        time_limit_ms: ticket.time_limit.map(|limit| limit.0),
        begun_at: ticket.time_limit.map_or(0, |_| now.0),
    };
    work_reply::Begin {
        run: run.0,
        handler: ticket.handler,
        ticket: ticket.encode_to_vec().into(),
        queue: ticket.queue,
        task: Some(leased_task(task)),
    }
}

fn stop_reason(stop: StopReason) -> v1::StopReason {
    match stop {
        StopReason::Cancelled => v1::StopReason::Cancelled,
        StopReason::Expired => v1::StopReason::Expired,
        StopReason::TimeLimit => v1::StopReason::TimeLimit,
        _ => v1::StopReason::LeaseLost,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ticket_with_the_released_bytes_can_be_read() {
        let fields = "08011201611902000000000000002103000000000000002804310500000000000000";
        let endings = [
            ("3801", true, false, None),
            ("4001", false, true, None),
            // A limit of 9 ms for a run that began 4 ms ago, long ago, or by a clock that is ahead.
            ("48095060", false, false, Some(DurationMs(5))),
            ("48095001", false, false, Some(DurationMs(0))),
            ("48095070", false, false, Some(DurationMs(9))),
        ];
        for (ending, has_time_limit, was_alone, time_limit) in endings {
            let bytes = z4_types::unhex(&format!("{fields}{ending}")).expect("is hexadecimal");
            let expected = RunResumeInfo {
                handler: HandlerId(1),
                queue: QueueName::new("a").expect("is valid"),
                id: TaskId((2 << 64) + 3),
                token: LeaseToken(4),
                payload_hash: 5,
                has_time_limit,
                time_limit,
                was_alone,
            };
            assert_eq!(ticket(&bytes, Millis(100)).ok(), Some(expected));
        }
    }
}
