//! Concurrent pushes share requests, and each still behaves like a separate push (ADR-0086).

use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use serde_json::{Value, json};
use z4_client::Quota;

use super::security::{create_user, log_in, own_secret};
use crate::gateway::Gateway;
use crate::proxy::{Network, Proxy};
use crate::remote_program::{RemoteProgram, base64, empty, id_of, push_order};
use crate::test_case::TestCase;

const CALLERS: usize = 32;
/// Keeps the first push in flight until the others have begun.
const SLOW_NETWORK: Network = Network::Delays(Duration::from_millis(100));

pub(super) async fn each_push_gets_its_own_answer(test: &TestCase<'_>) -> Result<()> {
    let gateway = Gateway::to(&test.cluster.addresses[0]).await?;
    let proxy = Proxy::to(&gateway.address).await?;
    let mut program = test.start(test.command(&proxy.address)).await?;
    let with_key = json!({ "payload": "", "key": "taken" });
    let not_a_batch = program.push(&test.queue, with_key.clone()).await?.to_string();

    let wrong = [
        with_key,
        json!({ "payload": "", "key": "x".repeat(300) }),
        json!({ "payload": "", "metadata": { "z4.batch": not_a_batch } }),
        json!({ "payload": base64(vec![0; (1 << 20) + 1]) }),
    ];
    let mut separate_errors = Vec::new();
    for task in &wrong {
        separate_errors.push(program.refusal(push_order(&test.queue, task.clone())).await?);
    }

    // The wrong tasks are in the middle, so that they have neighbours.
    let middle = CALLERS / 2..CALLERS / 2 + wrong.len();
    let mut tasks = numbered(CALLERS);
    tasks.splice(middle.start..middle.start, wrong);
    proxy.set(SLOW_NETWORK);
    let before = gateway.single_pushes();
    let mut answers = push_concurrently(test, &mut program, tasks).await?;

    for (answer, separate) in answers.drain(middle).zip(separate_errors) {
        ensure!(answer["error"]["reason"] == separate["reason"], "got {answer}, but alone: {separate}");
        ensure!(!answer.to_string().contains("tasks["), "the error names a position in a batch: {answer}");
    }
    check_created(test, &answers, 1).await?;
    ensure!(gateway.single_pushes() - before < CALLERS, "the pushes have not shared requests");
    Ok(())
}

/// The host creates the tasks, but their answers never come. So all pushes must be repeated at the other address.
pub(super) async fn pushes_leave_a_batch_that_hangs(test: &TestCase<'_>) -> Result<()> {
    let proxy = test.proxy().await?;
    let addresses = format!("{},{}", proxy.address, test.cluster.addresses[0]);
    let mut program = test.start(test.command(&addresses)).await?;
    program.push(&test.queue, empty()).await?;

    proxy.set(Network::LosesAnswers);
    let answers = push_concurrently(test, &mut program, numbered(CALLERS)).await?;
    check_created(test, &answers, 1).await
}

pub(super) async fn a_batch_may_be_larger_than_a_quota(test: &TestCase<'_>) -> Result<()> {
    let token = create_user(test, Some(Quota { pushes_per_second: 4, ..Quota::default() })).await?;
    let proxy = test.proxy().await?;
    let mut program = log_in(test, &proxy.address, &token, own_secret(test)?).await?;
    program.push(&test.queue, empty()).await?;

    proxy.set(SLOW_NETWORK);
    let answers = push_concurrently(test, &mut program, numbered(10)).await?;
    check_created(test, &answers, 1).await
}

/// Returns tasks whose payloads are their positions.
fn numbered(count: usize) -> Vec<Value> {
    (0..count).map(|number| json!({ "payload": base64(number.to_string()) })).collect()
}

async fn push_concurrently(
    test: &TestCase<'_>,
    program: &mut RemoteProgram,
    tasks: Vec<Value>,
) -> Result<Vec<Value>> {
    let order = json!({ "order": "push_concurrently", "queue": test.queue, "tasks": tasks });
    let answer = program.order(order).await?;
    let answers = answer["answers"].as_array().filter(|answers| answers.len() == tasks.len());
    answers.cloned().ok_or_else(|| anyhow!("{} pushes have got {answer}", tasks.len()))
}

/// Checks that each answer names its task of [`numbered`], and that the queue has only `earlier` other tasks.
async fn check_created(test: &TestCase<'_>, answers: &[Value], earlier: usize) -> Result<()> {
    for (number, answer) in answers.iter().enumerate() {
        ensure!(answer["error"].is_null(), "push {number} has failed: {answer}");
        let payload = test.admin.get(id_of(&answer["id"])?).await?.payload;
        ensure!(payload == number.to_string(), "push {number} has got the id of {payload:?}");
    }

    let pushes = answers.len() + earlier;
    let created = test.stats().await?.created_total;
    ensure!(created == pushes as u64, "{pushes} pushes have made {created} tasks");
    Ok(())
}
