//! The real problems of the week.

use std::ops::Range;

use z4_client::Severity::{self, Critical, Warning};
use z4_client::{NewBatch, OnDependencyFailure, PurgeState, QueuePatch, SchedulePatch, Verdict};

use super::week::{Week, give_up, minutes, retry, task};
use super::{DAY, HOUR, INCIDENT, WATCHED};

/// The daily schedule's task hangs, and a dead task blocks others.
const LONG_INCIDENT: Range<u64> = DAY..6 * DAY;
/// Two hosts fail, one after the other. Each leads the registry and other shards at the time.
const FIRST_OUTAGE: Range<u64> = DAY + 80..DAY + 100;
const SECOND_OUTAGE: Range<u64> = DAY + 130..DAY + 150;

#[derive(Debug)]
pub(super) struct Problem {
    pub(super) condition: &'static str,
    /// A host, or a queue without its prefix.
    subject: &'static str,
    pub(super) severity: Severity,
    pub(super) lasts: Range<u64>,
    pub(super) noticed_within: u64,
    pub(super) ends_within: u64,
}

const fn problem(
    condition: &'static str,
    subject: &'static str,
    severity: Severity,
    noticed_within: u64,
) -> Problem {
    Problem { condition, subject, severity, lasts: INCIDENT, noticed_within, ends_within: 2 }
}

pub(super) const PROBLEMS: [Problem; 25] = [
    problem("no_consumer", "abandoned", Critical, 6),
    problem("late", "overloaded", Critical, 18),
    problem("late", "bursts", Critical, 70),
    problem("late", "cron-worker", Critical, 20),
    problem("late", "hanging", Critical, 8),
    problem("late", "target", Warning, 32),
    problem("failing", "failing", Critical, 0),
    problem("failing", "one-type", Critical, 0),
    problem("failing", "celery", Critical, 2),
    problem("interrupted", "interrupted", Critical, 8),
    problem("expiring", "expiring", Critical, 2),
    problem("stuck", "hanging", Warning, 16),
    problem("full", "full", Warning, 0),
    problem("outgoing_stuck", "sender", Warning, 2),
    problem("batch_open", "batch", Warning, 62),
    Problem { ends_within: 16, ..problem("schedule_skips", "slow-schedule", Warning, 30) },
    Problem { ends_within: 4, ..problem("schedule_skips", "full", Warning, 4) },
    Problem { lasts: LONG_INCIDENT, ..problem("schedule_skips", "daily", Warning, DAY + HOUR) },
    Problem { lasts: LONG_INCIDENT, ..problem("blocked", "blocked", Warning, 0) },
    problem("dead", "dead", Warning, 0),
    problem("dead_letters", "letters", Warning, 2),
    problem("paused", "paused", Warning, 0),
    problem("schedule_paused", "paused-schedule", Warning, 0),
    Problem { lasts: FIRST_OUTAGE, ..problem("host_down", "b", Warning, 2) },
    Problem { lasts: SECOND_OUTAGE, ..problem("host_down", "c", Warning, 2) },
];

impl Problem {
    pub(super) fn is(&self, condition: &str, subject: &str) -> bool {
        condition == self.condition && subject.trim_start_matches("problem/") == self.subject
    }

    /// Only the leader knows the types of tasks that succeed. So after a change of leader, a type must fail again
    /// before it is named (`docs/KNOWN_ISSUES.md`).
    pub(super) fn may_be_forgotten(&self, now: u64) -> bool {
        let leaders_return = [FIRST_OUTAGE.end, SECOND_OUTAGE.end];
        self.is("failing", "one-type") && leaders_return.iter().any(|at| (*at..=at + 2).contains(&now))
    }
}

pub(super) async fn set_up(week: &Week) {
    week.create("problem/target", QueuePatch::new().rate(0.1, Some(1)).latency_target(minutes(30))).await;
    week.create("problem/paused", QueuePatch::new()).await;
    week.create("problem/full", QueuePatch::new().max_backlog(1)).await;
    week.create("problem/sender", QueuePatch::new().dead_letter_queue("problem/full")).await;
    week.create("problem/source", QueuePatch::new().dead_letter_queue("problem/letters")).await;
    week.push("problem/hanging", 1, task()).await;
    week.run("problem/hanging", 1, Verdict::Ack).await;
}

pub(super) async fn work(week: &mut Week) {
    match week.now {
        now if now == FIRST_OUTAGE.start => kill_notifier(week, 1).await,
        now if now == SECOND_OUTAGE.start => kill_notifier(week, 2).await,
        now if now == FIRST_OUTAGE.end || now == SECOND_OUTAGE.end => week.restart().await,
        now if now == INCIDENT.start => begin(week).await,
        now if now == INCIDENT.end => repair(week).await,
        now if now == LONG_INCIDENT.end => repair_the_rest(week).await,
        _ => {}
    }
    if INCIDENT.contains(&week.now) {
        go_wrong(week).await;
    } else if WATCHED.contains(&week.now) {
        for queue in ["failing", "one-type", "celery", "interrupted", "expiring", "slow-schedule", "full"] {
            week.run(&format!("problem/{queue}"), 1_000, Verdict::Ack).await;
        }
    } else if week.now == WATCHED.end {
        for queue in ["problem/slow-schedule", "problem/full", "problem/paused-schedule"] {
            week.client.delete_schedule(queue, "job", None).await.expect("deletes");
            week.client.purge_queue(queue, &[]).await.expect("purges");
        }
    }
}

async fn kill_notifier(week: &mut Week, host: usize) {
    week.hand_notifier_to(host).await;
    week.kill(host).await;
}

async fn begin(week: &mut Week) {
    let client = week.client.clone();
    let schedule = async |queue: &str, cron: &str| {
        client.create_schedule(queue, "job", SchedulePatch::new().cron(cron)).await.expect("creates");
    };

    week.push("problem/abandoned", 1, task()).await;
    week.push("problem/target", 500, task()).await;
    week.push("problem/hanging", 10, task()).await;
    week.run_next("problem/hanging", 2).await;
    week.push("problem/interrupted", 12, task()).await;
    for id in 0..5 {
        week.push("problem/celery", 1, task().metadata("celery_id", id.to_string())).await;
    }

    week.push("problem/full", 1, task().delay(minutes(30 * DAY))).await;
    schedule("problem/full", "@every 2m").await;
    schedule("problem/slow-schedule", "@every 2m").await;
    schedule("problem/paused-schedule", "@every 24h").await;
    client.pause_schedule("problem/paused-schedule", "job", "", "").await.expect("pauses");
    client.pause_queue("problem/paused", "", "").await.expect("pauses");
    client.open_batch(NewBatch::new("problem/batch")).await.expect("opens");

    let daily = SchedulePatch::new().cron("@every 24h").catch_up_window(minutes(2 * HOUR));
    client.create_schedule("problem/daily", "job", daily).await.expect("creates");
    client.run_schedule("problem/daily", "job").await.expect("runs");
    week.run_next("problem/daily", 1).await;

    let first = week.push("problem/blocked", 1, task()).await;
    week.push("problem/behind", 50, task().after([first]).on_failure(OnDependencyFailure::Wait)).await;
    week.run("problem/blocked", 1, give_up()).await;
    for queue in ["problem/dead", "problem/source", "problem/sender"] {
        week.push(queue, 1, task()).await;
        week.run(queue, 1, give_up()).await;
    }
}

async fn go_wrong(week: &mut Week) {
    week.push("problem/overloaded", 5, task()).await;
    week.run("problem/overloaded", 1, Verdict::Ack).await;
    if week.now.is_multiple_of(20) {
        week.push("problem/bursts", 50, task()).await;
    }
    week.run("problem/bursts", 1, Verdict::Ack).await;
    week.push("problem/cron-worker", 5, task()).await;
    if week.now.is_multiple_of(4) {
        week.run("problem/cron-worker", 1, Verdict::Ack).await;
    }
    week.run("problem/target", 1, Verdict::Ack).await;
    week.push("problem/expiring", 12, task().ttl(minutes(1))).await;
    week.run("problem/interrupted", 100, Verdict::Release { delay: minutes(0) }).await;
    week.autoretry("problem/celery").await;
    if week.now.is_multiple_of(10) {
        week.run_next("problem/slow-schedule", 0).await;
    } else if week.running.get("problem/slow-schedule").is_none_or(Vec::is_empty) {
        week.run_next("problem/slow-schedule", 1).await;
    }

    week.push("problem/failing", 12, task().max_attempts(1)).await;
    week.run("problem/failing", 100, retry()).await;
    week.push("problem/one-type", 100, task().task_type("news")).await;
    week.push("problem/one-type", 12, task().task_type("receipt")).await;
    let tasks = week.lease("problem/one-type", 200).await;
    week.settle(
        &tasks,
        |_, task| if task.task_type.as_deref() == Some("receipt") { give_up() } else { Verdict::Ack },
    )
    .await;
}

async fn repair(week: &mut Week) {
    let client = week.client.clone();
    week.run_next("problem/hanging", 0).await;
    week.run_next("problem/slow-schedule", 0).await;
    for queue in
        ["abandoned", "overloaded", "bursts", "cron-worker", "hanging", "target", "letters", "expiring"]
    {
        client.purge_queue(&format!("problem/{queue}"), &[]).await.expect("purges");
    }
    for queue in ["problem/failing", "problem/celery", "problem/expiring"] {
        week.push(queue, 50, task()).await;
    }
    week.push("problem/one-type", 50, task().task_type("receipt")).await;

    client.purge_queue("problem/dead", &[PurgeState::Dead]).await.expect("purges");
    client.update_queue("problem/full", QueuePatch::new().unset("max_backlog")).await.expect("updates");
    client.resume_queue("problem/paused").await.expect("resumes");
    client.resume_schedule("problem/paused-schedule", "job").await.expect("resumes");
    let batches = client.list_batches("problem/batch", false, "").await.expect("lists").items;
    client.close_batch(batches[0].id.parse().expect("is an id")).await.expect("closes");
}

async fn repair_the_rest(week: &mut Week) {
    week.run_next("problem/daily", 0).await;
    week.client.purge_queue("problem/blocked", &[PurgeState::Dead]).await.expect("purges");
}
