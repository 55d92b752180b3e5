//! Each way in which work does not get done is noticed, with default settings. `z4 dev` lets us move the clock.

use std::time::Duration;

use z4_client::{
    Attention, Client, Concern, LeaseOptions, NewTask, OverviewRequest, QueuePatch, SchedulePatch, Span,
    Task, TaskSelection, TypeOrder, Verdict,
};
use z4_testkit::{http, until};

use crate::dev::start;

const MINUTE: Duration = Duration::from_secs(60);

async fn push(client: &Client, queue: &str, count: usize, task: NewTask) {
    client.create_batch(queue, vec![task; count]).await.expect("pushes");
}

/// Leases the next tasks for ten hours.
async fn lease(client: &Client, queue: &str, consumer: &str, count: usize) -> Vec<Task> {
    let mut tasks = Vec::new();
    while tasks.len() < count {
        let max_tasks = (count - tasks.len()) as u32;
        let lease = LeaseOptions {
            max_tasks,
            consumer: consumer.into(),
            lease: Some(600 * MINUTE),
            ..LeaseOptions::one(queue)
        };
        let more = async || client.lease(lease.clone()).await.ok().filter(|tasks| !tasks.is_empty());
        tasks.extend(until("tasks are due", more).await);
    }
    tasks
}

async fn work(client: &Client, queue: &str, count: usize, verdict: impl Fn(usize) -> Verdict) {
    let tasks = lease(client, queue, "ann", count).await;
    let words = Vec::from_iter(tasks.iter().enumerate().map(|(number, task)| task.settle(verdict(number))));
    client.settle(&words).await.expect("settles");
}

fn failure(row: usize) -> Verdict {
    Verdict::Nack { delay: None, slow_group: None, reason: format!("row {row} has no price") }
}

/// Moves the clock, which also makes the last survey old, and returns a concern of a queue.
async fn concern_after(client: &Client, time: Duration, queue: &str, kind: Attention) -> Option<Concern> {
    client.advance_clock(time).await.expect("moves");
    let request =
        OverviewRequest { name_contains: queue.into(), attention: kind.into(), ..Default::default() };
    let queue = client.overview(request).await.expect("answers").queues.pop()?;
    queue.concerns.into_iter().find(|concern| concern.attention() == kind)
}

async fn concern(client: &Client, queue: &str, kind: Attention) -> Option<Concern> {
    concern_after(client, Duration::from_secs(5), queue, kind).await
}

#[tokio::test]
async fn a_failing_queue_is_named_with_its_commonest_error_until_it_is_cured() {
    let (server, client) = start().await;
    push(&client, "mail", 75, NewTask::new("")).await;
    work(&client, "mail", 75, |row| {
        if row < 74 { failure(row) } else { Verdict::NackDead { reason: "rare".into() } }
    })
    .await;
    let failing = concern(&client, "mail", Attention::Failing).await.expect("is named");
    assert_eq!([failing.text, failing.error], ["the last 75 attempts failed", "row 73 has no price"]);

    let (_, metrics) = http(server.address(), "GET /metrics", &[], "").await.expect("answers");
    assert!(metrics.contains("z4_queue_needs_attention{queue=\"mail\",reason=\"failing\"} 1\n"));
    assert!(metrics.contains("z4_attempts_total{queue=\"mail\",type=\"\",outcome=\"failed\"} 75\n"));
    let alert = r#"z4_alerts{condition="failing",severity="critical",silenced="false",queue="mail"} 1"#;
    assert!(metrics.contains(alert));

    let groups = client.failures("mail").await.expect("answers").failures;
    assert_eq!(Vec::from_iter(groups.iter().map(|group| (group.retrying, group.dead))), [(74, 0), (0, 1)]);
    assert_eq!(groups[0].cause, failing.cause);
    let selection =
        TaskSelection { queue: "mail".into(), filter: groups[1].filter.clone(), ..Default::default() };
    assert_eq!(client.redrive_all(&selection, None).await.expect("redrives").changed, 1);

    assert!(concern_after(&client, 120 * MINUTE, "mail", Attention::Failing).await.is_some());
    work(&client, "mail", 75, |_| Verdict::Ack).await;
    assert_eq!(concern(&client, "mail", Attention::Failing).await, None);
}

#[tokio::test]
async fn one_failure_in_a_hundred_is_quiet_unless_they_are_all_of_a_type() {
    let (_server, client) = start().await;
    push(&client, "mail", 1_000, NewTask::new("").task_type("news")).await;
    work(&client, "mail", 1_000, |row| if row % 100 == 99 { failure(row) } else { Verdict::Ack }).await;
    assert_eq!(concern(&client, "mail", Attention::Failing).await, None);
    work(&client, "mail", 10, |_| Verdict::Ack).await;
    assert_eq!(client.overview(Default::default()).await.expect("answers").attention, []);

    push(&client, "mail", 11, NewTask::new("").task_type("receipt")).await;
    work(&client, "mail", 11, failure).await;
    let failing = concern(&client, "mail", Attention::Failing).await.expect("is named");
    assert_eq!(failing.text, "the last 11 tasks of type receipt failed");

    let list = client.types(None, Span::Hour, TypeOrder::Failures, 1).await.expect("answers");
    assert_eq!((list.type_count, list.types.len(), list.types[0].r#type.as_str()), (2, 1, "receipt"));
    assert_eq!(list.total.map(|total| (total.succeeded, total.failed)), Some((1_000, 21)));
    let news = client.type_history(Some("mail"), Some("news"), Span::Day).await.expect("answers");
    assert_eq!(news.total.map(|total| total.failed), Some(10));
}

#[tokio::test]
async fn expiries_interruptions_and_refused_schedules_need_attention() {
    let (_server, client) = start().await;
    push(&client, "codes", 100, NewTask::new("").ttl(MINUTE)).await;
    let expiring = concern_after(&client, 2 * MINUTE, "codes", Attention::Expiring).await.expect("is named");
    assert_eq!(expiring.text, "the last 100 tasks expired before they were done");

    push(&client, "videos", 16, NewTask::new("")).await;
    for round in 1..=4 {
        work(&client, "videos", 16, |_| Verdict::Release { delay: Duration::ZERO }).await;
        assert_eq!(concern(&client, "videos", Attention::Interrupted).await.is_some(), round == 4);
    }

    client.create_queue("reports", QueuePatch::new().max_backlog(1)).await.expect("creates");
    push(&client, "reports", 1, NewTask::new("")).await;
    client
        .create_schedule("reports", "often", SchedulePatch::new().cron("@every 10m"))
        .await
        .expect("creates");
    let skip = async || concern_after(&client, 11 * MINUTE, "reports", Attention::ScheduleSkips).await;
    assert_eq!(skip().await.expect("is named").schedule, "often");
    assert!(concern(&client, "reports", Attention::Full).await.is_some());
    work(&client, "reports", 1, |_| Verdict::Ack).await;
    assert_eq!(skip().await, None);
}

#[tokio::test]
async fn a_task_is_stuck_when_it_takes_far_longer_than_others() {
    let (_server, client) = start().await;
    push(&client, "videos", 2, NewTask::new("")).await;
    client.advance_clock(2 * MINUTE).await.expect("moves");
    let tasks = lease(&client, "videos", "ann", 2).await;
    let stuck_after =
        async |minutes: u32| concern_after(&client, minutes * MINUTE, "videos", Attention::Stuck).await;
    assert_eq!(stuck_after(10).await, None);
    client.settle(&[tasks[0].settle(Verdict::Ack)]).await.expect("settles");
    assert_eq!(stuck_after(15).await, None);
    assert_eq!(stuck_after(10).await.expect("is named").task_id, tasks[1].id.to_string());

    let total = client.type_history(None, None, Span::Hour).await.expect("answers").total.expect("is set");
    let minutes = [total.wait_time, total.run_time].map(|all| Some(all?.p50?.seconds / 60));
    assert_eq!(minutes, [Some(2), Some(10)]);

    client.settle(&[tasks[1].settle(failure(1))]).await.expect("settles");
    assert_eq!(stuck_after(1).await, None);
}

#[tokio::test]
async fn a_stuck_dead_letter_and_a_forgotten_batch_need_attention() {
    let (_server, client) = start().await;
    client.create_queue("dead", QueuePatch::new().max_backlog(1)).await.expect("creates");
    client.create_queue("mail", QueuePatch::new().dead_letter_queue("dead")).await.expect("creates");
    push(&client, "dead", 1, NewTask::new("")).await;
    push(&client, "mail", 1, NewTask::new("").max_attempts(1)).await;
    work(&client, "mail", 1, failure).await;
    let stuck = concern_after(&client, 2 * MINUTE, "mail", Attention::OutgoingStuck).await.expect("is named");
    assert!(stuck.text.ends_with("into queue dead"), "z4t and the dashboard read this: {}", stuck.text);
    work(&client, "dead", 1, |_| Verdict::Ack).await;
    until("it has moved", async || concern(&client, "mail", Attention::OutgoingStuck).await.is_none()).await;

    let batch = client.open_batch(z4_client::NewBatch::new("pages")).await.expect("opens");
    assert_eq!(concern_after(&client, 50 * MINUTE, "pages", Attention::BatchOpen).await, None);
    assert!(concern_after(&client, 11 * MINUTE, "pages", Attention::BatchOpen).await.is_some());
    client.close_batch(batch).await.expect("closes");
    assert_eq!(concern(&client, "pages", Attention::BatchOpen).await, None);
}

#[tokio::test]
async fn whoever_polls_or_holds_a_lease_is_a_consumer() {
    let (_server, client) = start().await;
    push(&client, "mail", 5, NewTask::new("")).await;
    work(&client, "mail", 1, |_| Verdict::Ack).await;
    for _ in 0..2 {
        lease(&client, "mail", "", 1).await;
    }

    for expected in [&[("ann", 0), ("unnamed", 2)][..], &[("unnamed", 2)]] {
        let list = client.consumers(None).await.expect("answers").consumers;
        assert_eq!(Vec::from_iter(list.iter().map(|each| (each.name.as_str(), each.held))), expected);
        assert_eq!(client.explain_queue("mail").await.expect("answers").consumers, expected.len() as u64);
        assert_eq!(concern_after(&client, MINUTE, "mail", Attention::NoConsumer).await, None);
    }
    assert_eq!(client.overview(Default::default()).await.expect("answers").queues[0].consumers, 1);
}
