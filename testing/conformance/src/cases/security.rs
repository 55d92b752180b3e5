//! A client talks only to its own cluster, accepts a refusal, and never shows its token.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use z4_client::{ClusterSecret, NewTask, NewUser, Quota, TaskState, UserRole};
use z4_testkit::Signal;

use crate::cluster::{Cluster, Setup};
use crate::program::TIMEOUT_VARIABLE;
use crate::proxy::Proxy;
use crate::remote_program::{RemoteProgram, WAIT, empty, push_order, text_of};
use crate::test_case::{TestCase, doing};

pub(super) async fn another_cluster_at_the_same_address_gets_no_call(test: &TestCase<'_>) -> Result<()> {
    let other = Cluster::start(&test.tools.z4, Setup::One).await?;
    other.admin.create(&test.queue, NewTask::new("")).await?;

    let proxy = test.proxy().await?;
    let mut command = test.command(&proxy.address);
    command.env(TIMEOUT_VARIABLE, "4000");
    let mut worker = test.start(command).await?;
    worker.work(test.handler(4)).await?;
    test.serves(&worker).await?;

    // Only its stream has met the first cluster. That must count for its calls, too.
    proxy.redirect(&other.addresses[0]);
    worker.refusal(push_order(&test.queue, empty())).await?;
    proxy.redirect(&test.cluster.addresses[0]);
    test.serves(&worker).await?;

    let stats = other.admin.queue_stats(&test.queue).await?;
    ensure!(
        stats.created_total == 1 && stats.deliveries_total == 0,
        "it has used the other cluster: {stats:?}"
    );
    Ok(())
}

pub(super) async fn a_wrong_ca_or_token_is_refused(test: &TestCase<'_>) -> Result<()> {
    let token = create_user(test, None).await?;
    let (head, tail) = token.split_at(token.len() - 12);
    let wrong_token = format!("{head}{}", String::from_iter(tail.chars().rev()));

    for (token, secret) in [(&token, &ClusterSecret::generate()), (&wrong_token, own_secret(test)?)] {
        let mut program = log_in(test, &test.cluster.addresses[0], token, secret).await?;
        let began = Instant::now();
        check_error(test, &program.refusal(push_order(&test.queue, empty())).await?, token)?;
        test.check_latency("giving up after a refusal", began.elapsed(), Duration::from_secs(20))?;

        // It may end before it answers.
        drop(program.work(test.handler(1)).await);
        check_error(test, &program.ends().await?, token)?;
    }
    ensure!(test.stats().await?.created_total == 0);
    Ok(())
}

pub(super) async fn a_ca_file_is_checked_with_the_address(test: &TestCase<'_>) -> Result<()> {
    std::fs::write(test.file("token"), create_user(test, None).await? + "\n")?;
    let can_push = async |address: &str, secret: &ClusterSecret| {
        std::fs::write(test.file("pem"), secret.ca_pem())?;
        let mut command = test.command(address);
        command.env("Z4_CA_FILE", test.file("pem")).env("Z4_TOKEN_FILE", test.file("token"));
        let answer = test.start(command).await?.answer(push_order(&test.queue, empty())).await?;
        anyhow::Ok(answer.is_ok())
    };

    let address = &test.cluster.addresses[0];
    let stranger = Proxy::at("127.0.0.2:0", address).await?;
    ensure!(can_push(address, own_secret(test)?).await?, "the right files do not work");
    ensure!(!can_push(address, &ClusterSecret::generate()).await?, "it trusts another CA");
    ensure!(!can_push(&stranger.address, own_secret(test)?).await?, "it trusts another address");
    Ok(())
}

pub(super) async fn a_removed_user_ends_its_worker(test: &TestCase<'_>) -> Result<()> {
    let token = create_user(test, None).await?;
    let mut worker = log_in(test, &test.cluster.addresses[0], &token, own_secret(test)?).await?;
    worker.work(test.handler(4)).await?;
    let id = worker.push(&test.queue, empty()).await?;
    test.done_once(&worker, &[id]).await?;

    test.admin.remove_user(&test.queue).await?;
    check_error(test, &worker.ends().await?, &token)
}

pub(super) async fn a_worker_survives_the_rotation_of_its_token(test: &TestCase<'_>) -> Result<()> {
    let (mut worker, old_token_id) = worker_with_token_file(test, &test.cluster.addresses[0]).await?;
    let new = test.admin.create_token(&test.queue).await?;
    let id = test.add(doing("gate")).await?;
    worker.begins(id).await?;

    // The client has only just read the file.
    std::fs::write(test.file("token"), new.token)?;
    test.admin.revoke_token(&test.queue, &old_token_id).await?;
    test.serves(&worker).await?;
    worker.open_gate().await?;
    test.done_once(&worker, &[id]).await
}

pub(super) async fn a_stopping_worker_waits_for_its_new_token(test: &TestCase<'_>) -> Result<()> {
    /// One attempt to open a stream takes fewer writes, even with a TLS handshake.
    const ATTEMPT_WRITES_MAX: usize = 15;

    let proxy = test.proxy().await?;
    let (mut worker, old_token_id) = worker_with_token_file(test, &proxy.address).await?;
    let new = test.admin.create_token(&test.queue).await?;
    let finishing = test.add(doing("gate")).await?;
    let yielding = test.add(doing("until_stop")).await?;
    worker.begins_all(&[finishing, yielding]).await?;
    worker.process.signal(Signal::TERM)?;
    test.task(yielding, "is given back", |task| task.state == TaskState::Due).await?;

    let writes_before = proxy.requests();
    test.admin.revoke_token(&test.queue, &old_token_id).await?;
    let has_retried = async || proxy.requests() > writes_before + ATTEMPT_WRITES_MAX;
    WAIT.until("the worker tries again after a refusal", has_retried).await?;

    std::fs::write(test.file("token"), new.token)?;
    worker.open_gate().await?;
    let error = worker.ends().await?;
    ensure!(error.is_null(), "the worker has failed: {error}");
    test.done_once(&worker, &[finishing]).await
}

/// Starts a worker that reads a new user's token from the file `token`. Returns it with the ID of that token.
async fn worker_with_token_file(test: &TestCase<'_>, address: &str) -> Result<(RemoteProgram, String)> {
    std::fs::write(test.file("token"), create_user(test, None).await?)?;
    let users = test.admin.list_users().await?;
    let user = users.iter().find(|user| user.name == test.queue).context("the user is missing")?;

    std::fs::write(test.file("pem"), own_secret(test)?.ca_pem())?;
    let mut command = test.command(address);
    command.env("Z4_CA_FILE", test.file("pem")).env("Z4_TOKEN_FILE", test.file("token"));
    let mut worker = test.start(command).await?;
    worker.work(test.handler(4)).await?;
    Ok((worker, user.tokens[0].id.clone()))
}

pub(super) async fn an_overloaded_producer_backs_off(test: &TestCase<'_>) -> Result<()> {
    const PUSHES: usize = 8;
    /// A push that obeys the delay is sent two or three times, each in a few writes.
    const WRITES_MAX: usize = PUSHES * 25;

    let token = create_user(test, Some(Quota { pushes_per_second: 2, ..Quota::default() })).await?;
    let proxy = test.proxy().await?;
    let mut program = log_in(test, &proxy.address, &token, own_secret(test)?).await?;
    let began = Instant::now();
    for _ in 0..PUSHES {
        program.push(&test.queue, empty()).await?;
    }

    ensure!(
        began.elapsed() > Duration::from_secs(1),
        "the quota has refused nothing, so this case shows nothing"
    );
    ensure!(test.stats().await?.created_total == PUSHES as u64);
    ensure!(proxy.requests() <= WRITES_MAX, "{PUSHES} pushes have taken {} writes", proxy.requests());
    Ok(())
}

/// Creates a user with the name of the queue, and returns its token.
pub(super) async fn create_user(test: &TestCase<'_>, quota: Option<Quota>) -> Result<String> {
    let roles = ["producer", "consumer"].map(|role| UserRole { role: role.into(), scope: Vec::new() }).into();
    let user = NewUser { name: test.queue.clone(), roles, quota, ..NewUser::default() };
    Ok(test.admin.create_user(user).await?.token)
}

pub(super) fn own_secret<'a>(test: &TestCase<'a>) -> Result<&'a ClusterSecret> {
    test.cluster.secret.as_ref().context("the cluster is not secured")
}

/// Starts a program that trusts the CA of `secret`.
pub(super) async fn log_in(
    test: &TestCase<'_>,
    address: &str,
    token: &str,
    secret: &ClusterSecret,
) -> Result<RemoteProgram> {
    let mut command = test.command(&format!("{token}@{address}?ca={}", secret.ca_hash()));
    // With this timeout, a client that retries after a refusal never answers, which fails the case.
    command.env(TIMEOUT_VARIABLE, "600000");
    test.start(command).await
}

fn check_error(test: &TestCase<'_>, error: &Value, token: &str) -> Result<()> {
    ensure!(!text_of(&error["message"]).is_empty(), "it has ended without an error");
    let secret_part = &token[token.len() - 16..];
    ensure!(!error.to_string().contains(secret_part), "an error shows the token: {error}");
    ensure!(!test.log().contains(secret_part), "the log shows the token");
    Ok(())
}
