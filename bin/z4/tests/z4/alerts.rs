//! Alerts on the real server: how dead tasks age, and what silences mute.

use std::time::Duration;

use z4_client::{AlertMatcher, Client, ErrorKind, LeaseOptions, NewTask, Severity, Verdict};
use z4_testkit::until;

use crate::dev::start;

const DAY: Duration = Duration::from_secs(86_400);

async fn kill_tasks(client: &Client, queue: &str, count: u32) {
    client.create_batch(queue, vec![NewTask::new(""); count as usize]).await.expect("pushes");
    let tasks =
        client.lease(LeaseOptions { max_tasks: count, ..LeaseOptions::one(queue) }).await.expect("leases");
    assert_eq!(tasks.len(), count as usize);
    let verdicts =
        Vec::from_iter(tasks.iter().map(|task| task.settle(Verdict::NackDead { reason: "no".into() })));
    client.settle(&verdicts).await.expect("settles");
}

/// Moves the clock, and returns the queues whose dead tasks raise an alert that is not silenced.
async fn dead_after(client: &Client, time: Duration) -> Vec<String> {
    client.advance_clock(time).await.expect("moves");
    let alerts = client.alerts().await.expect("answers").into_iter();
    let loud =
        alerts.filter(|it| it.condition == "dead" && it.severity() == Severity::Warning && !it.is_silenced());
    loud.map(|alert| alert.subject).collect()
}

#[tokio::test]
async fn dead_tasks_are_reported_for_a_week_or_until_they_are_acknowledged() {
    let (_server, client) = start().await;
    // More than one survey can read.
    kill_tasks(&client, "mail", 900).await;
    assert_eq!(dead_after(&client, 6 * DAY).await, ["mail"]);
    until("they are old", async || dead_after(&client, DAY).await.is_empty()).await;

    kill_tasks(&client, "mail", 1).await;
    assert_eq!(dead_after(&client, DAY).await, ["mail"]);
    client.acknowledge_dead_tasks("mail", "", "ann").await.expect("acknowledges");
    for _ in 0..10 {
        assert_eq!(dead_after(&client, Duration::from_secs(5)).await, [""; 0]);
    }
    kill_tasks(&client, "mail", 1).await;
    assert_eq!(dead_after(&client, DAY).await, ["mail"]);
}

#[tokio::test]
async fn a_silence_mutes_what_it_matches_until_it_expires() {
    let (_server, client) = start().await;
    kill_tasks(&client, "acme/mail", 1).await;
    kill_tasks(&client, "acme2", 1).await;

    let matcher = |condition: &str, queues: &str| AlertMatcher {
        condition: condition.into(),
        queues: queues.into(),
        ..AlertMatcher::default()
    };
    for (never_matches, field) in [
        (matcher("ded", ""), "condition"),
        (matcher("disk_full", "acme2"), "condition"),
        (matcher("", "ac*"), "queues"),
    ] {
        let error = client.create_silence(never_matches, DAY, "why", "").await.expect_err("is refused");
        assert_eq!((error.kind(), error.field()), (ErrorKind::Invalid, Some(field)));
    }

    client.create_silence(matcher("late", "acme2"), DAY, "why", "ann").await.expect("creates");
    let first = client.create_silence(matcher("", "acme/*"), DAY, "why", "ann").await.expect("creates");
    let longer = client.create_silence(matcher("", "acme/*"), 2 * DAY, "why", "bob").await.expect("replaces");
    assert_eq!((longer.id, longer.author.as_str()), (first.id, "bob"));
    assert_eq!(dead_after(&client, DAY).await, ["acme2"]);
    assert_eq!(dead_after(&client, DAY).await, ["acme/mail", "acme2"]);
    assert_eq!(client.silences().await.expect("answers"), []);
}
