//! Converts z4's own values to messages of the API.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use bytes::Bytes;
use z4_proto::v1;
use z4_service::CallContext;
use z4_task_shard::{ConsumerInfo, Delivery, LeaseRecall, QueueCounts, ResolvedQueueConfig};
use z4_tasks::command::OnDependencyFailure;
use z4_tasks::{AttemptInfo, AttemptOutcome, IsolationMode, QueueStats, RevocationReason, TaskInfo};
use z4_types::{Millis, ShardId, TYPE_LABEL, TaskId, TaskState, take_task_type};

use crate::convert::{etag_text, field_path, pb_duration, pb_effective, pb_retry, pb_settings, timestamp};

/// Length of a task id as text.
const ID_CHARS: usize = 26;

/// Returns an id as text, with a single allocation, because there are many of them.
pub(crate) fn id_text(id: TaskId) -> String {
    let mut text = String::with_capacity(ID_CHARS);
    write!(text, "{id}").expect("writing to a String never fails");
    text
}

pub(crate) fn leased_task(delivery: Delivery) -> v1::LeasedTask {
    // Dropping the rest of the delivery gives back its part of the host's memory. HTTP/2 has its own limits.
    let Delivery { pick, until, body, .. } = delivery;
    let (mut task_type, mut metadata) = (String::new(), BTreeMap::new());
    for (name, value) in body.metadata.iter() {
        if name == TYPE_LABEL {
            value.clone_into(&mut task_type);
        } else {
            metadata.insert(name.to_owned(), value.to_owned());
        }
    }

    v1::LeasedTask {
        id: id_text(pick.id),
        token: pick.token.0,
        payload: body.payload,
        r#type: task_type,
        is_last_attempt: body.is_last_attempt,
        metadata,
        priority: body.priority.0.into(),
        deliver_at: Some(timestamp(pick.deliver_at)),
        created_at: Some(timestamp(body.created_at)),
        lease_until: Some(timestamp(until)),
        deliveries: pick.deliveries,
        failures: pick.failures,
        key: body.key.unwrap_or_default(),
        group: body.group.map(String::from).unwrap_or_default(),
        interruptions: pick.interruptions.into(),
        expires_soon: pick.expires_soon,
        has_time_limit: pick.has_time_limit,
        time_limit: pick.time_limit.map(pb_duration),
        care: match body.care {
            IsolationMode::Ordinary => v1::Care::Unspecified,
            IsolationMode::Confirm => v1::Care::Confirm,
            IsolationMode::Isolate => v1::Care::Isolate,
        }
        .into(),
    }
}

pub(crate) fn recall(recall: LeaseRecall) -> v1::pull_reply::Message {
    use v1::pull_reply::{Message, Paused, Revoked};

    let LeaseRecall::Revoked(leases) = recall else { return Message::Paused(Paused {}) };
    let revocation = |(token, why): (z4_types::LeaseToken, _)| {
        let reason = match why {
            RevocationReason::Cancelled => v1::RevocationReason::Cancelled,
            RevocationReason::Expired => v1::RevocationReason::Expired,
            RevocationReason::TimeLimit => v1::RevocationReason::TimeLimit,
            RevocationReason::LeaseLost => v1::RevocationReason::LeaseLost,
        };
        v1::Revocation { token: token.0, reason: reason.into() }
    };
    Message::Revoked(Revoked { leases: leases.into_iter().map(revocation).collect() })
}

pub(crate) fn consumer(info: ConsumerInfo) -> v1::ConsumerInfo {
    v1::ConsumerInfo {
        queue: info.queue.as_str().to_owned(),
        name: info.name,
        machine: info.origin.machine,
        process: info.origin.process,
        address: info.origin.address,
        user: info.origin.user,
        connected_at: Some(info.origin.connected_at).filter(|at| at.0 > 0).map(timestamp),
        held: info.held,
        tasks: info.tasks.into_iter().map(id_text).collect(),
        credit: info.credit,
        draining: info.is_draining,
        without_stream: info.is_without_stream,
        consecutive_failures: info.consecutive_failures,
        failing: info.is_failing,
    }
}

/// Converts a task to its message in the API. `now` decides whether a waiting task is shown as scheduled or due.
pub(crate) fn task(call: CallContext<'_>, mut info: TaskInfo, now: Millis) -> v1::Task {
    let cause = info.cause().map(|cause| cause.to_string()).unwrap_or_default();
    let next_try = info.next_try();
    let (lease_until, consumer, token) = match info.lease {
        Some(lease) => (Some(timestamp(lease.until)), lease.consumer, lease.token.0),
        None => (None, String::new(), 0),
    };
    v1::Task {
        id: id_text(info.id),
        queue: info.queue.as_str().to_owned(),
        state: v1::TaskState::of(info.state, next_try, now).into(),
        payload: info.payload,
        payload_hidden: !call.shows_payloads(&info.queue),
        r#type: take_task_type(&mut info.metadata),
        metadata: info.metadata.into_iter().collect(),
        priority: info.priority.0.into(),
        deliver_at: Some(timestamp(info.deliver_at)),
        created_at: Some(timestamp(info.created_at)),
        expire_at: info.expires_at.map(timestamp),
        deliveries: info.deliveries,
        failures: info.failures,
        max_attempts: info.max_attempts,
        retry: Some(pb_retry(info.retry)),
        lease_until,
        consumer,
        token,
        last_error: info.last_error.unwrap_or_default(),
        etag: etag_text(info.revision),
        key: info.key.unwrap_or_default(),
        progress: info.progress.unwrap_or_default(),
        ended_at: info.ended_at.filter(|_| info.state.is_finished()).map(timestamp),
        // Results are stored separately. They are read only if a client gets a single task.
        result: Bytes::new(),
        result_bytes: info.result_bytes.unwrap_or(0),
        on_failure: match info.on_failure {
            _ if info.after.is_empty() => v1::OnFailure::Unspecified,
            OnDependencyFailure::Cancel => v1::OnFailure::Cancel,
            OnDependencyFailure::Run => v1::OnFailure::Run,
            OnDependencyFailure::Wait => v1::OnFailure::Wait,
        }
        .into(),
        after: info.after.into_iter().map(id_text).collect(),
        blockers: info.blockers,
        time_limit: info.time_limit.map(pb_duration),
        keep: info.keep.map(pb_duration),
        interruptions: info.interruptions.into(),
        next_try: next_try.map(timestamp),
        dead_since: info.ended_at.filter(|_| info.state == TaskState::Dead).map(timestamp),
        group: info.group.unwrap_or_default(),
        started_at: info.latest.started_at.map(timestamp),
        run_time: info.latest.run_micros.map(run_time),
        cause,
        attempts: Vec::new(),
    }
}

pub(crate) fn attempt(info: AttemptInfo) -> v1::Attempt {
    let outcome = match info.outcome {
        AttemptOutcome::Running => v1::AttemptOutcome::Running,
        AttemptOutcome::Succeeded => v1::AttemptOutcome::Succeeded,
        AttemptOutcome::Failed => v1::AttemptOutcome::Failed,
        AttemptOutcome::Interrupted => v1::AttemptOutcome::Interrupted,
    };
    v1::Attempt {
        number: info.number,
        started_at: Some(timestamp(info.started_at)),
        duration: info.run_micros.map(run_time),
        consumer: info.consumer,
        outcome: outcome.into(),
        error: info.error,
        stack_trace: info.stack_trace,
        log: info.log,
    }
}

fn run_time(micros: u64) -> z4_proto::Duration {
    std::time::Duration::from_micros(micros).try_into().unwrap_or_default()
}

pub(crate) fn queue(
    name: &str,
    shard: ShardId,
    stats: &QueueStats,
    oldest_due_at: Option<Millis>,
) -> v1::Queue {
    v1::Queue {
        name: name.to_owned(),
        shard: shard.0,
        waiting: stats.waiting,
        leased: stats.leased,
        dead: stats.dead,
        finished: stats.finished,
        oldest_due_at: oldest_due_at.map(timestamp),
    }
}

/// Converts the settings of a queue to their message in the API.
pub(crate) fn queue_config(name: &str, setup: &ResolvedQueueConfig) -> v1::QueueConfig {
    let ResolvedQueueConfig { config, sources, .. } = setup;
    let source = |pattern: &Option<String>| pattern.clone().unwrap_or_else(|| "queue".to_owned());
    v1::QueueConfig {
        queue: name.to_owned(),
        settings: Some(pb_settings(&config.settings)),
        effective: Some(pb_effective(&config.effective, &config.settings)),
        sources: sources.iter().map(|(field, of)| (field_path(*field).to_owned(), source(of))).collect(),
        etag: etag_text(config.etag),
        pause: pause(setup),
    }
}

/// Returns why a queue is paused, if it is.
pub(crate) fn pause(setup: &ResolvedQueueConfig) -> Option<v1::Pause> {
    setup.config.paused.as_ref().map(|paused| v1::Pause {
        note: paused.note.clone(),
        author: paused.author.clone(),
        at: Some(timestamp(paused.since)),
        until: paused.until.map(timestamp),
    })
}

/// Converts the statistics of a queue to their message in the API.
pub(crate) fn queue_stats(counts: &QueueCounts) -> v1::QueueStats {
    let QueueCounts { stats, due, rates } = counts;
    v1::QueueStats {
        waiting: stats.waiting,
        due: due.due,
        leased: stats.leased,
        dead: stats.dead,
        finished: stats.finished,
        oldest_due_at: due.oldest_due.map(timestamp),
        due_in_1m: due.in_1_minute,
        due_in_5m: due.in_5_minutes,
        due_in_60m: due.in_60_minutes,
        created_total: stats.pushed,
        deliveries_total: stats.deliveries,
        acked_total: stats.acked,
        failed_total: stats.failed,
        lease_expired_total: stats.lease_expired,
        expired_total: stats.expired,
        cancelled_total: stats.cancelled,
        created_per_second: rates.created,
        delivered_per_second: rates.delivered,
        acked_per_second: rates.acked,
        redelivered_total: stats.redelivered,
        blocked: stats.blocked,
        recent: stats.recent,
        moving: stats.moving,
    }
}
