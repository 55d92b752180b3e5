//! Follow-ups that cannot be delivered: they hold up no others, and an outage shows in `status` and in the log.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use futures_util::future::try_join_all;
use tokio::time::Instant;
use z4_client::{LeaseOptions, NewTask, QueuePatch};
use z4_proto::v1;
use z4_proto::v1::tasks_client::TasksClient;
use z4_testkit::{Server, Servers};
use z4_types::BucketId;

use super::connect;
use crate::store::WAIT;
use crate::tools;

const LEASE_WAIT: Duration = Duration::from_secs(20);

/// One tenant's follow-ups wait for 300 full queues. Another tenant sends follow-ups between the same two buckets.
pub(super) async fn follow_ups(programs: &Path) -> Result<String> {
    let mut servers = Servers::new(&std::env::temp_dir(), 1, || Command::new(programs.join("z4")))?;
    servers.start().await?;
    let client = servers[0].patient_admin();

    let full = queues_in(2, "greedy", 300);
    let fill = async |queue: &String| {
        client.create_queue(queue, QueuePatch::new().max_backlog(1)).await?;
        client.create(queue, NewTask::new("")).await
    };
    try_join_all(full.iter().map(fill)).await?;
    for _ in 0..3 {
        send_follow_ups(&servers[0], &queues_in(1, "greedy", 1)[0], &full).await?;
    }

    let target = queues_in(2, "shop", 1);
    let mut delays = Vec::new();
    for _ in 0..5 {
        send_follow_ups(&servers[0], &queues_in(1, "shop", 1)[0], &target).await?;
        let began = Instant::now();
        let lease =
            LeaseOptions { wait: LEASE_WAIT, lease: Some(10 * LEASE_WAIT), ..LeaseOptions::one(&target[0]) };
        ensure!(!client.lease(lease).await?.is_empty(), "no follow-up after {LEASE_WAIT:?}");
        delays.push(began.elapsed());
    }

    let warnings = client.ping().await?.warnings.concat();
    ensure!(!warnings.contains("background job"), "a full queue is not a failure: {warnings}");

    client.update_queue(&full[299], QueuePatch::new().max_backlog(10)).await?;
    let has_all = async || client.queue_stats(&full[299]).await.is_ok_and(|stats| stats.created_total == 4);
    WAIT.until("a queue that has room again gets its follow-ups", has_all).await?;
    Ok(format!("the other tenant's follow-ups took {delays:.1?}"))
}

/// The only replica of the target shard is down for a while.
pub(super) async fn outage(programs: &Path) -> Result<String> {
    let mut servers = Servers::new(&std::env::temp_dir(), 3, || Command::new(programs.join("z4")))?;
    for server in servers.iter_mut() {
        server.set("Z4_TASK_SHARDS", "2");
    }
    servers[2].set("Z4_HOST_TAGS", "role=solo");
    servers.start().await?;

    let addresses = servers.addresses();
    let command = |host: usize| tools::z4t(programs, ("Z4_URL", format!("z4://{}", addresses[host])))();
    let z4t = async |words| tools::with_words(command(0), words).await;
    WAIT.until("shard 2 is moved", async || {
        z4t("shard update 2 --voters 1 --require role=solo").await.map(Some)
    })
    .await?;
    z4t("shard show 2 --wait").await?;
    servers[2].stop()?;

    let target = queues_in(1_023, "target", 1);
    send_follow_ups(&servers[0], &queues_in(0, "source", 1)[0], &target).await?;
    let hasty = servers[0].admin_builder().timeout(Duration::from_secs(2)).build()?;
    ensure!(hasty.create(&target[0], NewTask::new("")).await.is_err(), "the target is not down");

    // Its exit code is not 0 during the outage.
    let status = async |host| {
        let output = tokio::process::Command::from(command(host)).arg("status").output().await;
        output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default()
    };
    for host in 0..2 {
        WAIT.until("status names the job", async || status(host).await.contains("`hand-over`")).await?;
    }
    let during = status(0).await;

    servers[2].start()?;
    let has_arrived =
        async || hasty.queue_stats(&target[0]).await.is_ok_and(|stats| stats.created_total == 1);
    WAIT.until("the follow-up arrives", has_arrived).await?;
    WAIT.until("the warning ends", async || !status(0).await.contains("background job")).await?;

    let logs = servers[0].log() + &servers[1].log();
    let story = Vec::from_iter(logs.lines().filter(|line| line.contains(r#""spans""#))).join("\n");
    for part in ["keeps failing", "a call failed", r#""job":"hand-over""#, r#""rpc":"tasks.propose""#] {
        ensure!(story.contains(part), "the log lacks {part}:\n{story}");
    }
    Ok(format!("status and the log said:\n{during}\n{story}"))
}

fn queues_in(bucket: u16, tenant: &str, count: usize) -> Vec<String> {
    let names = (0..u32::MAX).map(|number| format!("{tenant}/{number}"));
    names.filter(|name| BucketId::of_name(name).number() == bucket).take(count).collect()
}

/// Acks a new task in `source` with one follow-up for each target.
async fn send_follow_ups(server: &Server, source: &str, targets: &[String]) -> Result<()> {
    let client = server.patient_admin();
    client.create(source, NewTask::new("")).await?;
    let task = client
        .lease(LeaseOptions { wait: LEASE_WAIT, ..LeaseOptions::one(source) })
        .await?
        .pop()
        .context("no task")?;

    let follow_up =
        |queue: &String| v1::FollowUp { queue: queue.clone(), task: Some(v1::NewTask::default()) };
    let ack = v1::Ack { follow_ups: targets.iter().map(follow_up).collect(), ..Default::default() };
    let verdict = Some(v1::settlement::Verdict::AckWithFollowUps(ack));
    let settlements =
        vec![v1::Settlement { id: task.id.to_string(), token: task.token.0, verdict, ..Default::default() }];
    let answer = TasksClient::new(connect(server).await?).settle(v1::SettleRequest { settlements }).await?;
    ensure!(answer.get_ref().errors.is_empty(), "{answer:?}");
    Ok(())
}
