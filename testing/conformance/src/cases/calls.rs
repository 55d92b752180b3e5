//! Single calls, and the bytes of payloads and answers.

use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use z4_client::{SchedulePatch, TaskState};
use z4_proto::reason;

use crate::gateway::Gateway;
use crate::proxy::{Network, Proxy};
use crate::remote_program::{RemoteProgram, about, base64, bytes_of, empty, push_order, text_of};
use crate::test_case::TestCase;

pub(super) async fn a_task_is_pushed_explained_and_cancelled(test: &TestCase<'_>) -> Result<()> {
    let mut program = test.program().await?;
    make_calls(test, &mut program).await?;

    let numbered = (0..1_000).map(|number| json!({ "payload": base64(number.to_string()) }));
    let ids = program.push_many(&test.queue, numbered.collect()).await?;
    for number in [0, 500, 999] {
        ensure!(test.admin.get(ids[number]).await?.payload == number.to_string(), "the ids are out of order");
    }
    Ok(())
}

async fn make_calls(test: &TestCase<'_>, program: &mut RemoteProgram) -> Result<()> {
    let task = json!({
        "payload": base64("hello"), "type": "mail", "key": "ann", "metadata": { "to": "Zoë 🦀" },
        "delay_ms": 3_600_000, "max_attempts": 7, "time_limit_ms": 1_500,
    });
    let id = program.push(&test.queue, task.clone()).await?;
    let stored = test.admin.get(id).await?;
    ensure!(stored.task_type.as_deref() == Some("mail"));
    ensure!(stored.key.as_deref() == Some("ann"));
    ensure!(stored.metadata.get("to").map(String::as_str) == Some("Zoë 🦀"));
    ensure!(stored.deliver_at.since(stored.created_at).0.abs_diff(3_600_000) < 60_000);
    ensure!(stored.max_attempts == 7);
    ensure!(stored.time_limit == Some(Duration::from_millis(1_500)));

    let error = program.refusal(push_order(&test.queue, task)).await?;
    ensure!(error["reason"] == reason::KEY_TAKEN, "a second task with the key: {error}");
    let found = program.order(about("get", id)).await?;
    ensure!(found["state"] == "scheduled" && bytes_of(&found["payload"])? == b"hello", "got {found}");
    let explained = program.order(about("explain", id)).await?;
    ensure!(text_of(&explained["text"]).contains("due"), "the explanation is {explained}");

    program.order(about("cancel", id)).await?;
    ensure!(test.admin.get(id).await?.state == TaskState::Cancelled);
    program.refusal(about("wait", id)).await.map(drop)
}

pub(super) async fn payloads_arrive_unchanged(test: &TestCase<'_>) -> Result<()> {
    let mut worker = test.worker(8).await?;
    for payload in [binary(0), binary(256), binary(60_000), "\u{feff}\"null\" 🦀".into()] {
        echo(test, &mut worker, &payload).await?;
    }

    // Together they are larger than a reply of the stream, and than the usual windows of HTTP/2.
    let large = binary(1 << 20);
    let mut ids = Vec::new();
    test.admin.pause_queue(&test.queue, "", "").await?;
    ids.push(worker.push(&test.queue, json!({ "payload": base64(&large) })).await?);
    for _ in 0..4 {
        ids.push(test.add(z4_client::NewTask::new(large.clone())).await?);
    }
    let found = worker.order(about("get", ids[0])).await?;
    ensure!(bytes_of(&found["payload"])? == large, "a payload of 1 MiB has changed");
    test.admin.resume_queue(&test.queue).await?;
    test.done_once(&worker, &ids).await?;

    worker
        .refusal(push_order(&test.queue, json!({ "payload": base64(binary((1 << 20) + 1)) })))
        .await
        .map(drop)
}

pub(super) async fn answers_come_in_pieces_and_with_unknown_fields(test: &TestCase<'_>) -> Result<()> {
    let gateway = Gateway::to(&test.cluster.addresses[0]).await?;
    let proxy = Proxy::to(&gateway.address).await?;
    proxy.set(Network::Splits);

    let mut worker = test.worker_at(&proxy.address, 4).await?;
    make_calls(test, &mut worker).await?;
    echo(test, &mut worker, &binary(1_000)).await?;
    let ids = worker.push_many(&test.queue, vec![empty(); 20]).await?;
    test.done_once(&worker, &ids).await
}

fn binary(bytes: usize) -> Vec<u8> {
    (0..=u8::MAX).cycle().take(bytes).collect()
}

/// Sends a payload from the client's producer to its handler, and back as the result.
async fn echo(test: &TestCase<'_>, worker: &mut RemoteProgram, payload: &[u8]) -> Result<()> {
    let task = json!({ "payload": base64(payload), "type": "echo", "metadata": { "do": "echo" } });
    let id = worker.push(&test.queue, task).await?;
    let result = bytes_of(&worker.order(about("wait", id)).await?["result"])?;
    ensure!(result == payload, "a payload of {} bytes has changed on its way", payload.len());
    ensure!(test.admin.get(id).await?.payload == payload, "other languages would see another payload");

    let begin = worker.begins(id).await?;
    ensure!(begin.queue == test.queue && begin.task_type == "echo", "the handler has got {begin:?}");
    Ok(())
}

pub(super) async fn a_schedule_that_leaves_its_set_stops(test: &TestCase<'_>) -> Result<()> {
    let queue = &test.queue;
    let order = |schedules: &[(&str, &str)]| {
        let listed = schedules.iter().map(
            |(name, cron)| json!({ "queue": queue, "name": name, "cron": cron, "payload": base64(name) }),
        );
        json!({ "order": "declare", "set": queue, "schedules": Value::from_iter(listed) })
    };
    let counts =
        |answer: Value| ["created", "updated", "deleted"].map(|name| answer[name].as_u64().unwrap_or(0));
    test.admin.create_schedule(queue, "by-hand", SchedulePatch::new().cron("@yearly")).await?;

    let mut worker = test.worker(1).await?;
    let first = order(&[("tick", "@every 1s"), ("report", "@every 100h")]);
    ensure!(counts(worker.order(first.clone()).await?) == [2, 0, 0]);
    ensure!(counts(worker.order(first).await?) == [0, 0, 0]);
    let begin = worker.until("the schedule runs", |printed| printed.begun.first().cloned()).await?;
    ensure!(test.admin.get(begin.id).await?.payload == "tick");

    let error = worker.refusal(order(&[("report", "61 * * * *")])).await?;
    ensure!(error["reason"] == reason::CRON_INVALID, "{error}");
    ensure!(counts(worker.order(order(&[("report", "@every 200h")])).await?) == [0, 1, 1]);
    ensure!(counts(worker.order(order(&[])).await?) == [0, 0, 1]);

    let (left, _) = test.admin.list_schedules(queue, None).await?;
    ensure!(Vec::from_iter(left.iter().map(|each| &each.name)) == ["by-hand"]);
    Ok(())
}
