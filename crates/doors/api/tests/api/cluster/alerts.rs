//! A week in the life of an untidy cluster. Healthy queues must never be critical. Each real problem must be reported
//! in time and for as long as it lasts, with one notification at its start and one at its end.
//!
//! The week passes in steps. In each, the wall clocks of all hosts jump ahead, every queue does its work, and the
//! alerts are checked. Steps are two minutes long during the [`INCIDENT`], and an hour otherwise. Leases, back-offs and
//! rate limits follow elapsed time, so they do not notice the jumps.

mod healthy;
mod problems;
mod week;

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use serde_json::Value;
use tokio::time::sleep;
use z4_client::{Alert, QueuePatch, Severity};
use z4_server_sim::world::{elapsed, simulated_test};

use problems::PROBLEMS;
use week::Week;

/// Times are minutes since the beginning of the week.
const HOUR: u64 = 60;
const DAY: u64 = 24 * HOUR;
/// Most problems last this long.
const INCIDENT: Range<u64> = DAY..DAY + 3 * HOUR;
/// The time of short steps, which includes the recovery from the incident.
const WATCHED: Range<u64> = INCIDENT.start..INCIDENT.end + HOUR;

#[test]
fn a_failover_neither_repeats_nor_loses_a_notification() {
    simulated_test(|| async {
        let mut week = Week::begin().await;
        week.create("mail", QueuePatch::new()).await;
        // The notifier dies after it has recorded the start, and again after it has recorded the end.
        for (number, host) in [(1, 1), (2, 2)] {
            week.hand_notifier_to(host).await;
            match number {
                1 => week.client.pause_queue("mail", "", "").await.expect("pauses"),
                _ => week.client.resume_queue("mail").await.expect("resumes"),
            }
            week.alerts().await;

            week.set_clocks_ahead(2 * HOUR);
            let handle = week.cluster.machines[host].handle();
            while handle.registry().alerts.last_notification < number {
                assert!(elapsed() < Duration::from_secs(120), "nothing is notified");
                sleep(Duration::from_micros(500)).await;
            }
            assert_eq!(handle.registry().alerts.unsent.len(), 1);
            week.kill(host).await;
            week.restart().await;
            week.alerts().await;
        }

        let statuses = Vec::from_iter(week.notifications().await.into_iter().map(|it| it["status"].clone()));
        assert_eq!(statuses, ["firing", "resolved"]);
    });
}

#[test]
#[ignore = "slow: .ci/long runs it"]
fn an_untidy_week_is_quiet_and_each_real_problem_is_notified_once() {
    simulated_test(|| async {
        let mut week = Week::begin().await;
        healthy::set_up(&week).await;
        problems::set_up(&week).await;
        while week.now < 7 * DAY {
            week.advance(if WATCHED.contains(&week.now) { 2 } else { HOUR }).await;
            healthy::work(&mut week).await;
            problems::work(&mut week).await;
            check_alerts(week.now, &week.alerts().await);
        }
        check_notifications(&week.notifications().await);
    });
}

fn check_alerts(now: u64, alerts: &[Alert]) {
    let serious =
        Vec::from_iter(alerts.iter().filter(|it| it.severity() >= Severity::Warning && !it.is_silenced()));
    for alert in &serious {
        let is_expected = match alert.subject.split_once('/') {
            Some(("healthy", _)) => healthy::may_warn(alert) && alert.severity() == Severity::Warning,
            Some(("problem", _)) => true,
            _ => alert.severity() == Severity::Warning,
        };
        assert!(is_expected, "false alarm in minute {now}: {alert:#?}");
    }

    for problem in &PROBLEMS {
        let found = serious.iter().find(|alert| problem.is(&alert.condition, &alert.subject));
        let is_due = (problem.lasts.start + problem.noticed_within..problem.lasts.end).contains(&now);
        let is_over = now < problem.lasts.start || now >= problem.lasts.end + problem.ends_within;
        let own = alerts.iter().filter(|alert| problem.is(problem.condition, &alert.subject));
        let own = Vec::from_iter(own.map(|alert| &alert.text));
        if is_due && !problem.may_be_forgotten(now) {
            assert_eq!(
                found.map(|it| it.severity()),
                Some(problem.severity),
                "minute {now}: {problem:?} has {own:?}"
            );
        }
        assert!(!is_over || found.is_none(), "minute {now}: {problem:?} is over, but there is {found:#?}");
    }
}

fn check_notifications(notifications: &[Value]) {
    let text =
        |notification: &Value, field: &str| notification[field].as_str().unwrap_or_default().to_owned();
    let mut statuses = BTreeMap::<_, Vec<_>>::new();
    for notification in notifications {
        let subject = text(notification, "queue") + &text(notification, "host");
        let is_false_page = subject.starts_with("healthy/") && notification["severity"] != "warning";
        assert!(!is_false_page, "{notification}");
        statuses
            .entry((text(notification, "condition"), subject))
            .or_default()
            .push(text(notification, "status"));
    }

    let ids = Vec::from_iter(notifications.iter().filter_map(|notification| notification["id"].as_u64()));
    assert_eq!(ids, Vec::from_iter(1..=ids.len() as u64), "none is lost or repeated");
    for problem in &PROBLEMS {
        let found = statuses.iter().find(|((condition, subject), _)| problem.is(condition, subject));
        assert_eq!(found.map(|(_, all)| all.join(" ")).as_deref(), Some("firing resolved"), "{problem:?}");
    }

    // The dead task is acknowledged, and then another one dies.
    assert_eq!(statuses[&("dead".into(), "healthy/acknowledged".into())], ["firing", "silenced", "firing"]);
}
