//! Pushes a task when an alert starts or ends. The leader of the registry does this, while a queue is chosen.
//!
//! A change and its notification are stored in one command. Then the notification is pushed, with its number as the
//! request id, and forgotten in a second command. Whoever leads next repeats the push, which creates no second task.
//!
//! # Caveats
//! - It needs a quorum, so it cannot report the loss of one.
//! - Request ids are remembered for ten minutes. If the registry is down for longer, right after a push, that
//!   notification is repeated. Its `id` stays the same.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::json;
use z4_host::{JobSpec, LeaderContext, Registry};
use z4_registry::{AlertCommand, AlertTransition, FIRING_MAX, FiringAlert, RegistryCommand, UNSENT_MAX};
use z4_tasks::command::NewTask;
use z4_types::alerts::{AlertScope, Condition, Severity};
use z4_types::{Failure, HostId, Millis, QueueName, RequestId, ShardKind, set_task_type};

use super::AlertList;
use super::tracker::{AlertChange, AlertKey, AlertStatus, AlertTracker};
use crate::refusals::{defect, refused};
use crate::service::Service;
use crate::session::{BuiltinCaller, Session};

/// The type of a notification's task.
const TASK_TYPE: &str = "z4.alert";
/// A warning about a queue or user is notified only while fewer alerts than this are firing.
const WARNINGS_MAX: usize = 300;
/// The limit for critical alerts about a queue or user. The rest of [`FIRING_MAX`] is reserved for host and cluster
/// alerts.
const CRITICAL_ALERTS_MAX: usize = 450;
/// How often the alerts are checked.
const ROUND_MS: u64 = 5_000;
/// A round follows the wall clock, which tests can move. So we look at that more often.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) fn start(service: &Service) {
    let session = service.session(BuiltinCaller::Host);
    let job = move |leadership| run(session.clone(), leadership);
    service.handle().while_leading(ShardKind::REGISTRY, JobSpec::new("notifications"), job);
}

async fn run(session: Session, mut leadership: LeaderContext) -> Result<(), Failure> {
    let (service, handle) = (session.service(), session.service().handle());
    let mut tracker = AlertTracker::default();
    loop {
        if handle.registry().alerts.notification_queue.is_empty() {
            leadership.monitor.succeeded();
            tracker = AlertTracker::default();
            leadership.registry_changed().await;
            continue;
        }

        let began = handle.wall();
        if service.require_open().is_ok() {
            // We go on after a failure, so that the tracker keeps its timers.
            match round(&session, &mut tracker).await {
                Ok(()) => leadership.monitor.succeeded(),
                Err(failure) => drop(leadership.monitor.record_failure(&failure)),
            }
        }
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            if handle.wall().0.abs_diff(began.0) >= ROUND_MS {
                break;
            }
        }
    }
}

async fn round(session: &Session, tracker: &mut AlertTracker) -> Result<(), Failure> {
    let handle = session.service().handle();
    let now = handle.wall();
    let list = session.call().alerts().list().await?;

    let registry = handle.registry();
    let state = &registry.alerts;
    let mut changes =
        tracker.changes(&list.alerts, &state.firing, |key| is_unchecked(&list, &registry, key), now);
    keep_what_fits(&mut changes, &state.firing);
    changes.truncate(UNSENT_MAX.saturating_sub(state.unsent.len()));

    if !changes.is_empty() {
        let after = state.last_notification;
        let transitions =
            (after + 1..).zip(changes).map(|(number, change)| transition(&registry, number, change, now));
        change_registry(session, AlertCommand::Record { after, transitions: transitions.collect() }).await?;
    }
    push_unsent(session).await
}

/// Drops the starts for which there is no room, so they wait until other alerts end. Many warnings must not keep out a
/// critical alert, nor many queues an alert about a host.
fn keep_what_fits(changes: &mut Vec<AlertChange>, firing: &BTreeMap<AlertKey, FiringAlert>) {
    let mut used = firing.len();
    changes.retain(|change| {
        if firing.contains_key(&change.key) {
            return true;
        }
        let scope = Condition::named(&change.key.0).map(|condition| condition.spec().scope);
        let limit = match scope {
            Some(AlertScope::Host | AlertScope::Cluster) => FIRING_MAX,
            _ if change.alert.is_critical => CRITICAL_ALERTS_MAX,
            _ => WARNINGS_MAX,
        };
        let fits = used < limit;
        used += usize::from(fits);
        fits
    });
}

/// Returns whether an alert could be missing from `list` only because its subject could not be checked.
fn is_unchecked(list: &AlertList, registry: &Registry, key: &AlertKey) -> bool {
    let (condition, subject) = key;
    match Condition::named(condition).map(|condition| condition.spec().scope) {
        Some(AlertScope::Queue) => {
            let shard = QueueName::new(subject).ok().map(|queue| registry.shard_of(&queue));
            let is_critical = registry.alerts.firing.get(key).is_some_and(|alert| alert.is_critical);
            let severity = if is_critical { Severity::Critical } else { Severity::Warning };
            list.lacks_queues_up_to >= Some(severity)
                || shard.is_some_and(|shard| list.unchecked_shards.contains(&shard))
        }
        Some(AlertScope::Host) => list.unheard_hosts.contains(&HostId(subject.clone())),
        _ => false,
    }
}

fn transition(registry: &Registry, number: u64, change: AlertChange, now: Millis) -> AlertTransition {
    let AlertChange { key, status, alert } = change;
    let (condition, subject) = &key;
    let severity = if alert.is_critical { Severity::Critical } else { Severity::Warning }.name();
    let (status_name, headline) = match status {
        AlertStatus::Firing => ("firing", severity),
        AlertStatus::Resolved => ("resolved", "resolved"),
        AlertStatus::Silenced => ("silenced", "silenced"),
    };

    let is_firing = status == AlertStatus::Firing;
    let mut payload = json!({
        // Chat systems such as Slack show this field.
        "text": format!("[{headline}] {}: {}", registry.name, alert.text),
        "id": number,
        "key": format!("{}/{condition}/{subject}", registry.name),
        "status": status_name,
        "severity": severity,
        "condition": condition,
        "cluster": registry.name,
        "started_at": alert.since.rfc3339(),
        "ended_at": (!is_firing).then(|| now.rfc3339()),
    });
    if let Some(condition) = Condition::named(condition).filter(|_| !subject.is_empty()) {
        payload[condition.spec().scope.name()] = json!(subject);
    }
    AlertTransition { key, firing: is_firing.then_some(alert), payload: payload.to_string() }
}

async fn push_unsent(session: &Session) -> Result<(), Failure> {
    let registry = session.service().handle().registry();
    let state = &registry.alerts;
    if state.unsent.is_empty() {
        return Ok(());
    }

    let queue =
        QueueName::new(&state.notification_queue).map_err(|_| defect("the notification queue is invalid"))?;
    let task = |(number, payload): (&u64, &String)| {
        let mut metadata = Vec::new();
        set_task_type(&mut metadata, TASK_TYPE.to_owned());
        let request = Some(request_id(&registry, *number, payload));
        NewTask { payload: payload.clone().into(), metadata, request, ..NewTask::default() }
    };
    let tasks = Vec::from_iter(state.unsent.iter().map(task));
    let answers = session.call().tasks().push(queue, None, &tasks).await?;

    let pushed = state.unsent.keys().zip(&answers).take_while(|(_, answer)| answer.is_ok()).last();
    if let Some((number, _)) = pushed {
        change_registry(session, AlertCommand::Sent(*number)).await?;
    }
    answers.iter().find_map(|answer| answer.as_ref().err()).map_or(Ok(()), |refusal| Err(refused(refusal)))
}

/// A rescue can give a number to another notification, so the id also depends on the payload.
fn request_id(registry: &Registry, number: u64, payload: &str) -> RequestId {
    crate::ids::derived_request_id(&format!("{TASK_TYPE} {} {number} {payload}", registry.first_instance))
}

async fn change_registry(session: &Session, command: AlertCommand) -> Result<(), Failure> {
    session.call().write(session.service().handle().change(RegistryCommand::Alerts(command))).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_alerts_leaves_room_for_more_important_ones() {
        let start = |condition: Condition, number: usize, is_critical| AlertChange {
            key: (condition.to_string(), number.to_string()),
            status: AlertStatus::Firing,
            alert: FiringAlert { is_critical, ..FiringAlert::default() },
        };
        let mut firing = BTreeMap::new();
        for (condition, is_critical) in
            [(Condition::Dead, false), (Condition::Late, true), (Condition::HostDown, false)]
        {
            let mut changes = Vec::from_iter((0..1_000).map(|number| start(condition, number, is_critical)));
            keep_what_fits(&mut changes, &firing);
            assert!(changes.len() >= 50, "{condition}");
            firing.extend(changes.into_iter().map(|change| (change.key, change.alert)));
        }
        assert_eq!(firing.len(), FIRING_MAX);
    }
}
