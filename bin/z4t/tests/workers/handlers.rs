//! The consumer of the Rust client, with handlers that behave well and badly.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::mpsc;
use z4_client::{HandlerError, QueuePatch, StopReason, Task};

use super::*;

#[tokio::test]
async fn whatever_a_handler_does_its_task_is_settled() {
    let _turn = PROCESS.lock().await;
    let cluster = Cluster::start(1).await;
    let manners = ["panic", "delay", "slow", "final", "large", "back"];
    let ids = cluster.push_all(QUEUE, manners.map(|manner| once(manner).max_attempts(9).group(manner))).await;
    let consumer = cluster.client.consumer(QUEUE).total(6).run(|task: Task| async move {
        let error = HandlerError::new("no");
        match &task.payload[..] {
            b"panic" => panic!("at {}", task.deliveries),
            b"delay" => Err(error.retry_in(Duration::MAX)),
            b"slow" => Err(error.slow_group(Duration::MAX)),
            b"final" => Err(error.retry_in(Duration::MAX).slow_group(Duration::from_secs(1)).for_good()),
            b"large" => Ok(vec![0; 40 << 20]),
            _ => Err(HandlerError::give_back().retry_in(Duration::MAX).slow_group(Duration::MAX)),
        }
    });
    let counts = consumer.expect("a consumer").wait().await.expect("it ends");
    assert_eq!((counts.failed, counts.released, counts.lost), (5, 1, 0));
    let mut errors = Vec::new();
    for id in ids {
        let task = cluster.client.get(id).await.expect("kept");
        errors.push((task.state == TaskState::Dead, task.last_error.unwrap_or_default()));
    }
    assert_eq!(errors[0], (false, "the handler panicked: at 1".to_owned()));
    assert_eq!(errors[3], (true, "no".to_owned()));
    assert!(errors[4].0 && errors[4].1.contains("succeeded, but its result cannot be stored"), "{errors:?}");
}

#[tokio::test]
async fn a_task_that_is_only_held_does_not_begin_after_a_cancel_its_ttl_or_a_pause() {
    let _turn = PROCESS.lock().await;
    let cluster = Cluster::start(1).await;
    let (begun_in, mut begun) = mpsc::unbounded_channel();
    let consumer = cluster.client.consumer(QUEUE).concurrency(1).credit(8).run(move |task: Task| {
        begun_in.send(task.payload.clone()).expect("the test listens");
        async move {
            if task.payload == "first" {
                task.attempt.revoked().await;
            }
            Ok(())
        }
    });
    let _consumer = consumer.expect("a consumer");
    for reason in ["cancel", "ttl", "pause"] {
        // After short tasks, the consumer takes tasks in advance.
        cluster.push_all(QUEUE, vec![NewTask::new("short"); 50]).await;
        for _ in 0..50 {
            assert_eq!(begun.recv().await.expect("runs"), "short", "before {reason}");
        }
        let ttl = if reason == "ttl" { Duration::from_millis(100) } else { Duration::from_secs(600) };
        let ids = cluster.push_all(QUEUE, [NewTask::new("first"), NewTask::new("held").ttl(ttl)]).await;
        assert_eq!(begun.recv().await.expect("runs"), "first");
        match reason {
            "cancel" => drop(cluster.client.cancel(&ids[1..]).await.expect("cancelled")),
            "ttl" => drop(cluster.client.wait(ids[1], None).await.expect("expires")),
            _ => cluster.client.pause_queue(QUEUE, "", "").await.expect("paused"),
        }
        cluster.client.cancel(&ids[..1]).await.expect("cancelled");
        if reason == "pause" {
            cluster
                .until(ids[1], "it is back", |task| task.state != TaskState::Leased && task.deliveries == 0)
                .await;
        }
    }
    assert!(begun.is_empty());
}

#[tokio::test]
async fn a_handler_that_ignores_its_time_limit_is_told_and_then_loses_its_place() {
    let _turn = PROCESS.lock().await;
    let cluster = Cluster::start(1).await;
    let hung = cluster.push(once("hang").time_limit(Duration::from_secs(5))).await;
    let next = cluster.push(once("next")).await;
    let (told, mut was_told) = mpsc::unbounded_channel();
    let _consumer = cluster.client.consumer(QUEUE).concurrency(1).run(move |task: Task| {
        let told = told.clone();
        async move {
            if task.payload == "hang" {
                told.send(task.attempt.stopped().await)?;
                std::future::pending::<()>().await;
            }
            Ok(())
        }
    });
    assert_eq!(cluster.ended(hung).await.state, TaskState::Dead);
    assert_eq!(was_told.recv().await, Some(StopReason::TimeLimit));
    cluster.done_once(next).await;
}

#[tokio::test]
async fn a_handler_that_ignores_a_cancel_loses_its_place_after_its_time_limit() {
    let _turn = PROCESS.lock().await;
    let cluster = Cluster::start(1).await;
    cluster.push(once("hang").time_limit(Duration::from_secs(5))).await;
    let next = cluster.push(once("next")).await;

    let client = cluster.client.clone();
    let _consumer = cluster.client.consumer(QUEUE).concurrency(1).run(move |task: Task| {
        let client = client.clone();
        async move {
            if task.payload == "hang" {
                client.cancel(&[task.id]).await?;
                std::future::pending::<()>().await;
            }
            Ok(())
        }
    });
    cluster.done_once(next).await;
}

/// The runtime of this test has one thread. The handler blocks it for longer than the server lets a consumer be silent.
#[tokio::test]
async fn p13_a_handler_that_blocks_the_runtime_keeps_its_lease() {
    let _turn = PROCESS.lock().await;
    let cluster = Cluster::start(1).await;
    let patch = QueuePatch::new().lease_duration(Duration::from_millis(500));
    cluster.client.create_queue(QUEUE, patch).await.expect("created");
    let id = cluster.push(once("").max_attempts(3)).await;
    let (begun, mut has_begun) = mpsc::unbounded_channel();
    let consumer = cluster.client.consumer(QUEUE).concurrency(1).run(move |task: Task| {
        begun.send(()).expect("the test listens");
        async move {
            tokio::task::yield_now().await;
            // The blocking is what is tested. It lasts longer than the server tolerates a silent connection.
            std::thread::sleep(Duration::from_secs(9));
            task.attempt.stop_reason().map_or(Ok(()), |stop| Err(HandlerError::new(stop)))
        }
    });
    has_begun.recv().await.expect("begins");
    // It would take the task if the lease ended.
    let _rival = cluster.worker("jobs", "true");
    cluster.done_once(id).await;
    assert_eq!(consumer.expect("a consumer").drain().await.expect("drained").acked, 1);
}

#[tokio::test]
async fn queues_are_served_by_their_order_and_weights() {
    let _turn = PROCESS.lock().await;
    let cluster = Cluster::start(1).await;
    for queue in ["a", "b", "last"] {
        cluster.push_all(queue, vec![NewTask::new(""); 400]).await;
    }
    let begun = Arc::new(Mutex::new(Vec::new()));
    let noted = Arc::clone(&begun);
    let builder = cluster.client.consumer("a").weight(3).and("b").then("last").concurrency(8).total(400);
    let consumer = builder.run(move |task: Task| {
        noted.lock().push(task.queue);
        async {
            // This stands for work, so that the queues compete for places.
            tokio::time::sleep(Duration::from_millis(20)).await;
            Ok(())
        }
    });
    assert_eq!(consumer.expect("a consumer").wait().await.expect("it ends").acked, 400);
    let begun = begun.lock();
    let [a, b, last] = ["a", "b", "last"].map(|queue| begun.iter().filter(|name| ***name == *queue).count());
    // A server that is slow looks empty for a moment. The exact shares are tested in `z4-worker`.
    assert!(a > b && a > last && b > 0, "{a}, {b}, {last}");
    println!("{a}, {b}, {last}");
}
