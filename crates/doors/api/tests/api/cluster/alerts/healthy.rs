//! Untidy queues that need nobody. Only the hourly worker has a setting for alerts.

use z4_client::{Alert, QueuePatch, SchedulePatch, Verdict};

use super::week::{Week, give_up, minutes, retry, task};
use super::{DAY, HOUR, WATCHED};

/// Returns whether a queue deserves this warning. All others must be at most `info`.
pub(super) fn may_warn(alert: &Alert) -> bool {
    let name = alert.subject.trim_start_matches("healthy/");
    matches!(
        (name, alert.condition.as_str()),
        ("letters", "dead_letters") | ("retention" | "acknowledged", "dead") | ("paused", "paused")
    )
}

pub(super) async fn set_up(week: &Week) {
    week.create("healthy/rate-limit", QueuePatch::new().rate(0.1, Some(1))).await;
    week.create("healthy/tenants", QueuePatch::new().group_rate(0.1, Some(1))).await;
    week.create("healthy/one-at-a-time", QueuePatch::new().concurrency(1)).await;
    week.create("healthy/source", QueuePatch::new().dead_letter_queue("healthy/letters")).await;
    week.create("healthy/hourly", QueuePatch::new().latency_target(minutes(2 * HOUR))).await;
    week.create("healthy/retention", QueuePatch::new().dead_retention(minutes(2 * DAY))).await;

    week.push("healthy/source", 1, task()).await;
    week.run("healthy/source", 1, give_up()).await;
    week.push("healthy/one-bad", 1, task().max_attempts(10_000)).await;
    week.push("healthy/one-bad-celery", 1, task().metadata("celery_id", "1")).await;
    week.push("healthy/next-year", 100, task().delay(minutes(365 * DAY))).await;
    let first = week.push("healthy/steps", 1, task().delay(minutes(30 * DAY))).await;
    week.push("healthy/steps", 20, task().after([first])).await;

    // These die one by one, and are removed together.
    for _ in 0..5 {
        week.push("healthy/retention", 10, task()).await;
        let tasks = week.lease("healthy/retention", 10).await;
        week.settle(&tasks, |at, _| if at == 0 { give_up() } else { Verdict::Ack }).await;
    }
}

pub(super) async fn work(week: &mut Week) {
    all_week(week).await;
    if (WATCHED.start..=WATCHED.end).contains(&week.now) {
        busy_hours(week, week.now - WATCHED.start).await;
    }
}

async fn all_week(week: &Week) {
    week.run("healthy/one-bad", 1, retry()).await;
    week.autoretry("healthy/one-bad-celery").await;
    if week.now.is_multiple_of(HOUR) {
        week.run("healthy/hourly", 100, Verdict::Ack).await;
    }
    week.push("healthy/hourly", 1, task()).await;

    if [2 * DAY, 5 * DAY].contains(&week.now) {
        week.push("healthy/acknowledged", 1, task()).await;
        week.run("healthy/acknowledged", 1, give_up()).await;
    }
    if week.now == 3 * DAY {
        week.client
            .acknowledge_dead_tasks("healthy/acknowledged", "seen", "ann")
            .await
            .expect("acknowledges");
    }
}

async fn busy_hours(week: &mut Week, minute: u64) {
    const BACKLOGS: [(&str, usize); 5] = [
        ("healthy/bulk", 550),
        ("healthy/rate-limit", 300),
        ("healthy/one-at-a-time", 100),
        ("healthy/slow-tasks", 6),
        ("healthy/deploy", 400),
    ];
    if minute == 0 {
        for (queue, count) in BACKLOGS {
            week.push(queue, count, task()).await;
        }
        week.push("healthy/tenants", 300, task().group("noisy")).await;
        week.push("healthy/long-task", 1, task().time_limit(minutes(10 * HOUR))).await;
        week.run_next("healthy/long-task", 1).await;
        week.client
            .create_schedule("healthy/overrun", "often", SchedulePatch::new().cron("@every 4m"))
            .await
            .expect("creates");
    }

    // Backlogs that drain, or that limits hold back.
    week.run("healthy/bulk", 5, Verdict::Ack).await;
    week.run("healthy/rate-limit", 1, Verdict::Ack).await;
    week.push("healthy/tenants", 1, task().group(format!("quiet-{minute}"))).await;
    week.run("healthy/tenants", 5, Verdict::Ack).await;
    week.push("healthy/tenants", 1, task().group(format!("just-arrived-{minute}"))).await;
    week.run_next("healthy/one-at-a-time", 1).await;
    if minute.is_multiple_of(40) {
        week.run_next("healthy/slow-tasks", 1).await;
    }

    // A deploy gives tasks back, and leaves the queue without workers for a few minutes.
    match minute {
        30 => week.run("healthy/deploy", 20, Verdict::Release { delay: minutes(0) }).await,
        32 => {}
        _ => week.run("healthy/deploy", 4, Verdict::Ack).await,
    }

    // Every tenth task fails once, and now and then one expires.
    week.push("healthy/flaky", 20, task()).await;
    let tasks = week.lease("healthy/flaky", 100).await;
    week.settle(&tasks, |at, _| if at % 10 == 5 { retry() } else { Verdict::Ack }).await;
    week.run("healthy/flaky", 100, Verdict::Ack).await;
    week.push("healthy/codes", 10, task().ttl(minutes(1))).await;
    week.run("healthy/codes", if minute.is_multiple_of(20) { 9 } else { 10 }, Verdict::Ack).await;

    // A spike, a short pause, and one run of a schedule that takes half an hour.
    week.push("healthy/spike", if minute == 50 { 60 } else { 2 }, task()).await;
    week.run("healthy/spike", 5, Verdict::Ack).await;
    match minute {
        60 => week.client.pause_queue("healthy/paused", "a migration", "ann").await.expect("pauses"),
        80 => week.client.resume_queue("healthy/paused").await.expect("resumes"),
        _ => {}
    }
    week.push("healthy/paused", 2, task()).await;
    week.run("healthy/paused", 5, Verdict::Ack).await;

    // One run takes half an hour. The schedule decides when it begins, and until then the worker keeps polling.
    let is_running = week.running.get("healthy/overrun").is_some_and(|tasks| !tasks.is_empty());
    let is_overrunning = is_running && (100..130).contains(&minute);
    if !is_overrunning {
        week.run_next("healthy/overrun", 1).await;
    }

    if week.now == WATCHED.end {
        week.client.delete_schedule("healthy/overrun", "often", None).await.expect("deletes");
        for queue in ["healthy/long-task", "healthy/one-at-a-time", "healthy/slow-tasks", "healthy/overrun"] {
            week.run_next(queue, 0).await;
        }
        for queue in
            BACKLOGS.map(|(queue, _)| queue).into_iter().chain(["healthy/tenants", "healthy/overrun"])
        {
            week.client.purge_queue(queue, &[]).await.expect("purges");
        }
    }
}
