//! Injects failed checks and panics into real hosts under load, and checks that each costs only its command (P21).
//!
//! # Not here
//! - Power cuts and absent voters during the agreement: `z4-sim containment`.

use std::cell::Cell;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use futures_util::future::try_join_all;
use z4_client::{Client, LeaseOptions, NewTask, Verdict};
use z4_testkit::{Servers, say};

use super::tools::shell;
use super::{Cluster, QUEUES, WAIT, payload};
use crate::workspace;

const BUG: &str = "a bug in z4";
/// Payloads and keys contain this, and nothing that operators pass on may.
const PRIVATE: &str = "private-data";
/// How long a queue on the affected shard may pause.
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// The interval between pushes to each queue. It only limits the load; no check depends on it.
const PUSH_EVERY_LONG: Duration = Duration::from_millis(10);
const PUSH_EVERY_SHORT: Duration = Duration::from_millis(100);

pub(crate) async fn containment(programs: &Path, is_long: bool) -> Result<()> {
    let push_every = if is_long { PUSH_EVERY_LONG } else { PUSH_EVERY_SHORT };
    for hosts in [3, 1] {
        let mut cluster = start(programs, hosts, hosts).await?;
        let (confirmed, slowest) = under_load(&cluster, push_every, inject_all(&cluster)).await?;
        ensure!(!is_long || slowest < PAUSE_MAX, "a push has taken {slowest:.1?}");
        say!("{hosts} of {hosts} hosts had the bugs, and kept running");
        outlast(&mut cluster, &confirmed).await?;
    }
    local_failure(programs, push_every).await?;
    crash_loop(programs).await
}

/// Starts a secured cluster whose first hosts have the bugs.
async fn start(programs: &Path, hosts: usize, buggy: usize) -> Result<Cluster> {
    let mut servers = Servers::new(&std::env::temp_dir(), hosts, || Command::new(programs.join("z4")))?;
    servers.secure()?;
    for server in servers.iter_mut().take(buggy) {
        server.set("Z4_FAILPOINTS", "true");
    }
    servers.start().await?;

    let secret = [("Z4_SECRET_FILE", servers.secret_file().display().to_string())];
    let cluster = Cluster::of(servers, programs, &secret);
    cluster.settled().await?;
    Ok(cluster)
}

/// Pushes to healthy queues while `faults` runs, and lets no push fail. Returns their ids, and the longest wait.
async fn under_load(
    cluster: &Cluster,
    push_every: Duration,
    faults: impl Future<Output = Result<()>>,
) -> Result<(Vec<String>, Duration)> {
    let client = cluster.client()?;
    let is_done = Cell::new(false);
    let slowest = Cell::new(Duration::ZERO);

    let load = QUEUES.map(async |queue| {
        let mut ids = Vec::new();
        let mut longest = Duration::ZERO;
        while !is_done.get() {
            let began = Instant::now();
            for id in client.create_batch(queue, vec![NewTask::new(payload(queue)); 2]).await? {
                ids.push(id?.to_string());
            }
            longest = longest.max(began.elapsed());
            tokio::time::sleep(push_every).await;
        }
        let shard = client.get_queue(queue).await?.shard;
        say!("{queue} on shard {shard}: {} tasks, and the slowest push took {longest:.0?}", ids.len());
        slowest.set(slowest.get().max(longest));
        anyhow::Ok(ids)
    });
    let faults = async { faults.await.map(|()| is_done.set(true)) };

    let (ids, ()) = tokio::try_join!(try_join_all(load), faults).with_context(|| cluster.logs())?;
    Ok((ids.concat(), slowest.get()))
}

async fn inject_all(cluster: &Cluster) -> Result<()> {
    let client = cluster.client()?;
    for how in ["check", "panic"] {
        // If the first task stayed, its payload would fail the check of the queue's export.
        let tasks = [PRIVATE.to_owned(), format!("failpoint.push.{how} {PRIVATE}")].map(NewTask::new);
        for _ in 0..50 {
            let pushed = client.create_batch(QUEUES[0], tasks.to_vec()).await;
            ensure!(!pushed.is_ok_and(|ids| ids.iter().any(Result::is_ok)), "a bad push was confirmed");
        }

        bad_ack(cluster, &client, how).await?;
        bad_timer(cluster, &client, how).await?;
        bad_dependent(cluster, &client, how).await?;
        bad_transaction(cluster, how).await?;

        cluster.refuses(&format!("host tag peer1 note=failpoint.registry.{how}"), BUG).await?;
        ensure!(!cluster.z4t("host list -o json").await?.contains("failpoint"), "a rejected tag was set");
    }
    operator_is_told(cluster).await
}

/// Creates a queue on the same shard as the first healthy one. Its name begins with `prefix`.
async fn queue_beside_load(client: &Client, prefix: &str) -> Result<String> {
    let shard =
        WAIT.until("the load has begun", async || client.get_queue(QUEUES[0]).await.map(Some)).await?.shard;
    for name in (0..100).map(|number| format!("{prefix}-{number}")) {
        client.create_queue(&name, Default::default()).await?;
        if client.get_queue(&name).await?.shard == shard {
            return Ok(name);
        }
    }
    anyhow::bail!("no queue is on shard {shard}")
}

async fn bad_ack(cluster: &Cluster, client: &Client, how: &str) -> Result<()> {
    let bad = queue_beside_load(client, &format!("failpoint.ack.{how}")).await?;
    let good = queue_beside_load(client, &format!("acked-{how}")).await?;
    let mut acks = Vec::new();
    for queue in [&bad, &good] {
        client.create(queue, NewTask::new(PRIVATE)).await?;
        let lease = LeaseOptions { wait: z4_testkit::TIMEOUT, ..LeaseOptions::one(queue) };
        acks.push(client.lease(lease).await?.first().context("no task")?.settle(Verdict::Ack));
    }

    let results = client.settle(&acks).await?;
    ensure!(results[0].is_err() && results[1].is_ok(), "only the first ack should fail: {results:?}");
    cluster.says(&format!("task export {bad}"), PRIVATE).await.map(drop)
}

async fn bad_timer(cluster: &Cluster, client: &Client, how: &str) -> Result<()> {
    let bad = queue_beside_load(client, &format!("failpoint.timer.{how}")).await?;
    let good = queue_beside_load(client, &format!("expired-{how}")).await?;
    for queue in [&bad, &good] {
        client.create(queue, NewTask::new(PRIVATE).ttl(Duration::from_millis(200))).await?;
    }

    let has_expired = async || client.get_queue(&good).await.map(|queue| queue.waiting == 0);
    WAIT.until("the later timer has fired", has_expired).await?;
    cluster.says("status", &format!("timer in queue {bad} failed. Quarantined")).await?;
    cluster.says(&format!("task export {bad}"), PRIVATE).await.map(drop)
}

/// The later restore has to finish without unblocking this dependent.
async fn bad_dependent(cluster: &Cluster, client: &Client, how: &str) -> Result<()> {
    let first = client.create("awaited", NewTask::new(PRIVATE)).await?;
    let dependent =
        client.create(&format!("failpoint.dependent.{how}"), NewTask::new(PRIVATE).after([first])).await?;
    cluster.z4t(&format!("task cancel {first}")).await?;
    cluster.says(&format!("task explain {dependent}"), "was quarantined").await.map(drop)
}

async fn bad_transaction(cluster: &Cluster, how: &str) -> Result<()> {
    let file = cluster.servers.folder().join("transaction");
    std::fs::write(&file, format!("\nput half done\nput {PRIVATE}/failpoint.put.{how} x\n\n"))?;
    for _ in 0..5 {
        let mut command = tokio::process::Command::from(cluster.command("kv txn --yes"));
        let output = command.stdin(std::fs::File::open(&file)?).output().await?;
        ensure!(
            String::from_utf8_lossy(&output.stderr).contains(BUG),
            "the transaction has ended with {output:?}"
        );
    }

    let error = cluster.refuses(&format!("kv set failpoint.put.{how} x"), BUG).await?;
    ensure!(!error.contains("OUTCOME_UNKNOWN"), "a rejection is a known outcome: {error}");

    cluster.z4t("kv set whole done").await?;
    ensure!(!cluster.z4t("kv scan").await?.contains("half"), "half of a transaction was applied");
    Ok(())
}

async fn operator_is_told(cluster: &Cluster) -> Result<()> {
    let token = cluster.z4t("user create mallory --role producer --queues alpha").await?;
    std::fs::write(cluster.servers.folder().join("ca.pem"), cluster.z4t("ca").await?)?;
    let mut push = cluster.command("task push alpha failpoint.push.panic");
    push.env_remove("Z4_SECRET_FILE").env("Z4_TOKEN", token.trim()).env("Z4_CA_FILE", "ca.pem");
    let error = super::tools::output(push).await.err().context("a bad push was confirmed")?;
    ensure!(error.to_string().contains(BUG), "{error}");

    let warning = "hit a bug in z4: push in queue alpha by user mallory failed";
    let status = cluster.says("status", warning).await?;
    WAIT.until("the log names the user", async || cluster.servers[0].log().contains(warning)).await?;

    let report = cluster.says("bug-report", "mallory").await?;
    ensure!(report.contains("apply/create.rs:"), "the report has no source location: {report}");
    for text in [status, report] {
        ensure!(!text.contains(PRIVATE) && !text.contains(token.trim()), "private data is shown: {text}");
    }
    Ok(())
}

/// Checks that the replicas are equal and complete: now, and after a restart, a snapshot and a restore.
async fn outlast(cluster: &mut Cluster, confirmed: &[String]) -> Result<()> {
    cluster.servers.check()?;
    cluster.settled().await?;

    cluster.servers.iter_mut().try_for_each(|server| server.kill())?;
    cluster.servers.start().await?;
    cluster.settled().await?;

    if cluster.servers.len() > 1 {
        cluster.servers[2].kill()?;
        std::fs::remove_dir_all(cluster.folder(2))?;
        cluster.servers[2].start()?;
        cluster.settled().await?;
    }
    cluster.has(confirmed).await?;

    cluster.z4t("backup create backup").await?;
    let mut restored = start(&cluster.programs, cluster.servers.len(), cluster.servers.len()).await?;
    restored.z4t(&format!("restore {}", cluster.servers.folder().join("backup").display())).await?;
    restored.settled().await?;
    restored.has(confirmed).await?;
    restored.says("kv get whole", "done").await?;
    say!("all {} confirmed tasks have outlasted a restart, a new disk and a restore", confirmed.len());
    restored.servers.check().and(cluster.servers.check())
}

/// Only `peer1` has the bug, first as the leader, and then as a follower.
async fn local_failure(programs: &Path, push_every: Duration) -> Result<()> {
    let mut cluster = start(programs, 3, 1).await?;
    let client = cluster.client()?;
    let faults = async {
        let queue = queue_beside_load(&client, "local").await?;
        let shard = client.get_queue(&queue).await?.shard;
        for (repairs, (leader, how)) in [("peer1", "panic"), ("peer2", "check")].into_iter().enumerate() {
            WAIT.until("the host leads", async || client.transfer_leader(shard, leader).await.map(Some))
                .await?;
            client.create(&queue, NewTask::new(format!("failpoint.push.{how}"))).await?;
            let is_repaired =
                async || cluster.servers[0].log().matches("the replica was repaired").count() > repairs;
            WAIT.until("the replica is repaired", is_repaired).await?;
        }
        ensure!(client.get_queue(&queue).await?.waiting == 2, "each push should have made one task");
        cluster.z4t("kv set failpoint.put.panic x").await?;
        cluster.z4t("host tag peer2 note=failpoint.registry.check").await.map(drop)
    };

    let (confirmed, _) = under_load(&cluster, push_every, faults).await?;
    cluster.settled().await?;
    cluster.has(&confirmed).await?;
    cluster.says("status", "the replica on host peer1 failed. Nothing was rejected").await?;
    say!("1 of 3 hosts had the bugs: its replicas were repaired, and nothing was rejected");
    cluster.servers.check()
}

/// Starts a host on data that puts 0.2.0 in a crash loop. The archive's `README` lists the commands that created it.
async fn crash_loop(programs: &Path) -> Result<()> {
    let mut cluster = Cluster::start(programs, 1, &[]).await?;
    cluster.servers[0].kill()?;
    let archive = workspace::root().join("testing/e2e/crash-loop-0.2.0.tar.gz");
    shell(cluster.servers.folder(), &format!("rm -r peer1 && tar xzf '{}'", archive.display())).await?;
    cluster.servers.start().await?;

    for payload in ["first", "dependent", "bystander"] {
        cluster.says("task export jobs", &format!("\"payload\":\"{payload}\"")).await?;
    }
    cluster.says("task export orders", "\"payload\":\"debounced\"").await?;
    cluster.says("bug-report", "hand-over cleanup").await?;
    cluster.says("upgrade status", "you can no longer go back").await?;
    cluster.z4t("task push jobs new").await?;

    // With the fix of cluster version 3, the move ends once its quarantine does.
    WAIT.until("the upgrade is finished", async || cluster.z4t("upgrade finish --yes").await.map(Some))
        .await?;
    let client = cluster.client()?;
    WAIT.until("the task has moved", async || client.get_queue("jobs").await.map(|queue| queue.dead == 0))
        .await?;
    cluster.z4t("shard verify --deep").await?;
    say!("a host that 0.2.0 has left in a crash loop starts with all its tasks");
    cluster.servers.check()
}
