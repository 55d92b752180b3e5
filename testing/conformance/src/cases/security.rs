//! A client talks only to its own cluster, accepts a refusal, and never shows its token.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use z4_client::{ClusterSecret, NewTask, NewUser, Quota, UserRole};

use crate::cluster::{Cluster, Setup};
use crate::program::TIMEOUT_VARIABLE;
use crate::proxy::Proxy;
use crate::remote_program::{RemoteProgram, empty, push_order, text_of};
use crate::test_case::TestCase;

pub(super) async fn another_cluster_at_the_same_address_gets_no_call(trial: &TestCase<'_>) -> Result<()> {
    let other = Cluster::start(&trial.tools.z4, Setup::One).await?;
    other.admin.create(&trial.queue, NewTask::new("")).await?;

    let proxy = trial.proxy().await?;
    let mut command = trial.command(&proxy.address);
    command.env(TIMEOUT_VARIABLE, "4000");
    let mut worker = trial.start(command).await?;
    worker.work(trial.handler(4)).await?;
    trial.serves(&worker).await?;

    // Only its stream has met the first cluster. That must count for its calls, too.
    proxy.redirect(&other.addresses[0]);
    worker.refusal(push_order(&trial.queue, empty())).await?;
    proxy.redirect(&trial.cluster.addresses[0]);
    trial.serves(&worker).await?;

    let stats = other.admin.queue_stats(&trial.queue).await?;
    ensure!(
        stats.created_total == 1 && stats.deliveries_total == 0,
        "it has used the other cluster: {stats:?}"
    );
    Ok(())
}

pub(super) async fn a_wrong_ca_or_token_is_refused(trial: &TestCase<'_>) -> Result<()> {
    let token = create_user(trial, None).await?;
    let (head, tail) = token.split_at(token.len() - 12);
    let wrong_token = format!("{head}{}", String::from_iter(tail.chars().rev()));

    for (token, secret) in [(&token, &ClusterSecret::generate()), (&wrong_token, own_secret(trial)?)] {
        let mut program = log_in(trial, &trial.cluster.addresses[0], token, secret).await?;
        let began = Instant::now();
        check_error(trial, &program.refusal(push_order(&trial.queue, empty())).await?, token)?;
        trial.check_latency("giving up after a refusal", began.elapsed(), Duration::from_secs(20))?;

        // It may end before it answers.
        drop(program.work(trial.handler(1)).await);
        check_error(trial, &program.ends().await?, token)?;
    }
    ensure!(trial.stats().await?.created_total == 0);
    Ok(())
}

pub(super) async fn a_ca_file_is_checked_with_the_address(trial: &TestCase<'_>) -> Result<()> {
    std::fs::write(trial.file("token"), create_user(trial, None).await? + "\n")?;
    let can_push = async |address: &str, secret: &ClusterSecret| {
        std::fs::write(trial.file("pem"), secret.ca_pem())?;
        let mut command = trial.command(address);
        command.env("Z4_CA_FILE", trial.file("pem")).env("Z4_TOKEN_FILE", trial.file("token"));
        let answer = trial.start(command).await?.answer(push_order(&trial.queue, empty())).await?;
        anyhow::Ok(answer.is_ok())
    };

    let address = &trial.cluster.addresses[0];
    let stranger = Proxy::at("127.0.0.2:0", address).await?;
    ensure!(can_push(address, own_secret(trial)?).await?, "the right files do not work");
    ensure!(!can_push(address, &ClusterSecret::generate()).await?, "it trusts another CA");
    ensure!(!can_push(&stranger.address, own_secret(trial)?).await?, "it trusts another address");
    Ok(())
}

pub(super) async fn a_removed_user_ends_its_worker(trial: &TestCase<'_>) -> Result<()> {
    let token = create_user(trial, None).await?;
    let mut worker = log_in(trial, &trial.cluster.addresses[0], &token, own_secret(trial)?).await?;
    worker.work(trial.handler(4)).await?;
    let id = worker.push(&trial.queue, empty()).await?;
    trial.done_once(&worker, &[id]).await?;

    trial.admin.remove_user(&trial.queue).await?;
    check_error(trial, &worker.ends().await?, &token)
}

pub(super) async fn an_overloaded_producer_backs_off(trial: &TestCase<'_>) -> Result<()> {
    const PUSHES: usize = 8;
    /// A push that obeys the delay is sent two or three times, each in a few writes.
    const WRITES_MAX: usize = PUSHES * 25;

    let token = create_user(trial, Some(Quota { pushes_per_second: 2, ..Quota::default() })).await?;
    let proxy = trial.proxy().await?;
    let mut program = log_in(trial, &proxy.address, &token, own_secret(trial)?).await?;
    let began = Instant::now();
    for _ in 0..PUSHES {
        program.push(&trial.queue, empty()).await?;
    }

    ensure!(
        began.elapsed() > Duration::from_secs(1),
        "the quota has refused nothing, so this case shows nothing"
    );
    ensure!(trial.stats().await?.created_total == PUSHES as u64);
    ensure!(proxy.requests() <= WRITES_MAX, "{PUSHES} pushes have taken {} writes", proxy.requests());
    Ok(())
}

/// Creates a user with the name of the queue, and returns its token.
async fn create_user(trial: &TestCase<'_>, quota: Option<Quota>) -> Result<String> {
    let roles = ["producer", "consumer"].map(|role| UserRole { role: role.into(), scope: Vec::new() }).into();
    let user = NewUser { name: trial.queue.clone(), roles, quota, ..NewUser::default() };
    Ok(trial.admin.create_user(user).await?.token)
}

fn own_secret<'a>(trial: &TestCase<'a>) -> Result<&'a ClusterSecret> {
    trial.cluster.secret.as_ref().context("the cluster is not secured")
}

/// Starts a program that trusts the CA of `secret`.
async fn log_in(
    trial: &TestCase<'_>,
    address: &str,
    token: &str,
    secret: &ClusterSecret,
) -> Result<RemoteProgram> {
    let mut command = trial.command(&format!("{token}@{address}?ca={}", secret.ca_hash()));
    // With this timeout, a client that retries after a refusal never answers, which fails the case.
    command.env(TIMEOUT_VARIABLE, "600000");
    trial.start(command).await
}

fn check_error(trial: &TestCase<'_>, error: &Value, token: &str) -> Result<()> {
    ensure!(!text_of(&error["message"]).is_empty(), "it has ended without an error");
    let secret_part = &token[token.len() - 16..];
    ensure!(!error.to_string().contains(secret_part), "an error shows the token: {error}");
    ensure!(!trial.log().contains(secret_part), "the log shows the token");
    Ok(())
}
