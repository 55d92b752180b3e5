//! Faults under which all hosts keep running. Work must go on, and nobody may be told that all is well (ADR-0077).

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use z4_client::{Client, LeaseOptions, NewTask};
use z4_env::{Rng as _, SeededRng};
use z4_proto::v1::work_request::{Handler, Open, Source};
use z4_proto::v1::{self, tasks_client::TasksClient, workers_client::WorkersClient};
use z4_testkit::{Servers, http, say};

use super::network::{Link, MAIN_HOSTS};
use super::standby::caught_up;
use super::{Cluster, WAIT};
use crate::slow_calls::{self, FOR_EVER, SlowCall};

const CASES: [&str; 5] = ["inodes", "slow-disk", "broken-link", "snapshot", "standby"];
const QUEUE: &str = "alpha";
/// 8 Mbit/s.
const LINK_BYTES_PER_SECOND: u32 = 1_000_000;
const SNAPSHOT_BYTES: usize = 30_000_000;
const PAYLOAD_BYTES: usize = 10_000;
/// So many timers come due after the link has broken, one each second.
const TIMERS: u32 = 20;
const LATENESS_MAX: Duration = Duration::from_secs(10);

const WITH_FEW_INODES: &str = r#"mkdir "$Z4_PEER_ID"
mount -t tmpfs -o size=4g,nr_inodes=200 z4 "$Z4_PEER_ID"
exec "$@""#;

/// Runs the `wanted` cases, or all of them.
pub(crate) async fn progress(programs: &Path, wanted: &[String]) -> Result<()> {
    ensure!(wanted.iter().all(|name| CASES.contains(&name.as_str())), "choose from: {}", CASES.join(" "));
    for case in CASES.into_iter().filter(|case| wanted.is_empty() || wanted.iter().any(|name| name == case)) {
        let outcome = match case {
            "inodes" => out_of_inodes(programs).await,
            "slow-disk" => slow_disk(programs).await,
            "broken-link" => broken_link(programs).await,
            "snapshot" => slow_snapshot(programs).await,
            _ => slow_standby(programs).await,
        };
        outcome.context(case)?;
    }
    Ok(())
}

async fn out_of_inodes(programs: &Path) -> Result<()> {
    let program = || {
        let mut command = Command::new("unshare");
        command
            .args(["--map-root-user", "--mount", "sh", "-ec", WITH_FEW_INODES, "sh"])
            .arg(programs.join("z4"));
        command
    };
    let mut cluster = prepare(programs, MAIN_HOSTS, program)?;
    cluster.servers.iter_mut().for_each(|server| server.set("Z4_CHECKPOINT_BYTES", "1MiB"));
    start(&mut cluster).await?;

    let leader = &cluster.servers[0];
    let ballast =
        format!("/proc/{}/root{}/ballast", leader.pid().context("runs")?, cluster.folder(0).display());
    std::fs::create_dir(&ballast)?;
    let has_run_out = (0..200).any(|number| std::fs::write(format!("{ballast}/{number}"), "").is_err());
    ensure!(has_run_out, "there are still inodes");

    let client = leader.admin();
    let mut rng = SeededRng::new(1);
    let mut slowest = Duration::ZERO;
    for _ in 0..400 {
        let began = Instant::now();
        client.create(QUEUE, random_task(&mut rng)).await?;
        slowest = slowest.max(began.elapsed());
    }
    say!("inodes: all pushes succeeded, the slowest in {slowest:.1?}");
    say!("{}", cluster.says("status", "check inodes").await?);
    let readiness =
        async || http(&leader.metrics.address(), "GET /readyz", &[], "").await.map(|(code, _)| code);
    ensure!(readiness().await? == 503, "the host says that it is ready");

    std::fs::remove_dir_all(ballast)?;
    WAIT.until("the host is ready again", async || readiness().await.map(|code| code == 200)).await?;
    cluster.settled().await
}

async fn slow_disk(programs: &Path) -> Result<()> {
    let mut cluster = prepare(programs, MAIN_HOSTS, || Command::new(programs.join("z4")))?;
    slow_calls::preload(&mut cluster.servers).await?;
    start(&mut cluster).await?;
    let client = cluster.client()?;
    client.create_batch(QUEUE, vec![NewTask::new("due"); 100]).await?;

    for host in 0..MAIN_HOSTS {
        SlowCall::Fsync.set(&cluster.servers, host, Duration::from_millis(300))?;
    }
    for wait in [Duration::ZERO, Duration::from_millis(50)] {
        let mut empty = 0;
        for _ in 0..24 {
            empty += usize::from(
                client.lease(LeaseOptions { wait, ..LeaseOptions::one(QUEUE) }).await?.is_empty(),
            );
        }
        say!("slow-disk: {empty} of 24 polls with a wait of {wait:?} were empty");
        ensure!(empty == 0, "tasks were due");
    }
    ensure!(client.lease(LeaseOptions::one("unused")).await?.is_empty());

    for host in 0..MAIN_HOSTS {
        SlowCall::Fsync.set(&cluster.servers, host, FOR_EVER)?;
    }
    let answer = cluster.servers[0].admin().lease(LeaseOptions::one(QUEUE)).await;
    say!("with frozen disks: {}", answer.err().context("a poll has succeeded on frozen disks")?);
    Ok(())
}

/// The first host leads, and the worker is connected to the second one.
async fn broken_link(programs: &Path) -> Result<()> {
    let (mut cluster, link) = with_link(programs, MAIN_HOSTS).await?;
    cluster.set_far(&[[0, 1]])?;
    start(&mut cluster).await?;
    let url = |host: usize| format!("http://{}", cluster.servers[host].service.address());

    // Our libraries could move to another host. This worker stays, as one with a single address must.
    let sources = vec![Source { queue: QUEUE.into(), ..Source::default() }];
    let handlers = vec![Handler { number: 1, sources, concurrency: 2 * TIMERS, ..Handler::default() }];
    let open = Some(Open { id: "worker".into(), epoch: 1, ..Open::default() });
    let (requests, mut sent) = mpsc::unbounded_channel();
    requests.send(v1::WorkRequest { open, handlers, ..Default::default() })?;
    let sent = futures_util::stream::poll_fn(move |context| sent.poll_recv(context));
    let mut replies = WorkersClient::connect(url(1)).await?.work(sent).await?.into_inner();
    while replies.message().await?.context("the stream has ended")?.ready.is_empty() {}

    let delay = |number: u32| Duration::from_secs(number.into());
    let began = Instant::now();
    let timers = (1..=TIMERS).map(|number| NewTask::new(number.to_string()).delay(delay(number)));
    cluster.client()?.create_batch(QUEUE, Vec::from_iter(timers)).await?;
    link.set_cut(true);

    let mut lateness = Vec::new();
    while lateness.len() < TIMERS as usize {
        ensure!(
            began.elapsed() < delay(TIMERS) + LATENESS_MAX,
            "only {} timers have arrived",
            lateness.len()
        );
        requests.send(v1::WorkRequest::default())?;
        let Ok(reply) = timeout(delay(1), replies.message()).await else { continue };
        for task in reply?.context("the stream has ended")?.begin.into_iter().filter_map(|begin| begin.task) {
            let number = std::str::from_utf8(&task.payload)?.parse()?;
            lateness.push(began.elapsed().saturating_sub(delay(number)));
        }
    }
    say!("broken-link: the timers were late by {lateness:.1?}");
    ensure!(lateness.iter().all(|late| *late < LATENESS_MAX), "that is too late");

    for host in 0..MAIN_HOSTS {
        let push = v1::CreateTaskRequest {
            queue: QUEUE.into(),
            task: Some(Default::default()),
            ..Default::default()
        };
        TasksClient::connect(url(host)).await?.create_task(push).await?;
        let (code, body) = http(&cluster.servers[host].metrics.address(), "GET /readyz", &[], "").await?;
        ensure!(code == 200, "{body}");
    }
    say!("{}", cluster.says("status", "link between the hosts peer1 and peer2").await?);

    link.set_cut(false);
    WAIT.until("the first host leads again", async || cluster.servers[0].leads(QUEUE).await).await
}

async fn slow_snapshot(programs: &Path) -> Result<()> {
    let (mut cluster, link) = with_link(programs, MAIN_HOSTS).await?;
    cluster.set_far(&[[0, 2], [1, 2]])?;
    start(&mut cluster).await?;
    fill(&cluster.client()?, QUEUE, SNAPSHOT_BYTES).await?;

    cluster.servers[2].kill()?;
    std::fs::remove_dir_all(cluster.folder(2))?;
    link.limit(LINK_BYTES_PER_SECOND);
    let bytes_before = link.carried_bytes();
    let began = Instant::now();
    cluster.power_on([2])?;

    let outcome = async {
        cluster.says("shard list -o json", r#""settled":false"#).await?;
        cluster.settled().await
    };
    let outcome = outcome.await;
    judge_transfer("snapshot", link.carried_bytes() - bytes_before, SNAPSHOT_BYTES, began).and(outcome)
}

/// Four shards share the link, and the application goes on writing a fifth of what it can carry.
async fn slow_standby(programs: &Path) -> Result<()> {
    let (mut cluster, link) = with_link(programs, MAIN_HOSTS + 1).await?;
    cluster.servers.iter_mut().for_each(|server| server.set("Z4_TASK_SHARDS", "4"));
    cluster.servers[MAIN_HOSTS].set("Z4_STANDBY", "true");
    cluster.power_on(0..MAIN_HOSTS)?;
    cluster.settled().await?;

    let client = cluster.client()?;
    let queues = Vec::from_iter((0..30).map(|number| format!("queue{number}")));
    for queue in &queues {
        fill(&client, queue, SNAPSHOT_BYTES / queues.len()).await?;
    }

    link.limit(LINK_BYTES_PER_SECOND);
    let began = Instant::now();
    cluster.power_on([MAIN_HOSTS])?;

    let mut needed_bytes = SNAPSHOT_BYTES;
    let pushing = async {
        let mut rng = SeededRng::new(0);
        for queue in queues.iter().cycle() {
            let (pushed, ()) =
                tokio::join!(client.create(queue, random_task(&mut rng)), sleep(Duration::from_millis(50)));
            pushed?;
            needed_bytes += PAYLOAD_BYTES;
        }
        anyhow::Ok(())
    };
    // The first wait is for the snapshots, and the second one for what was pushed meanwhile.
    let catching_up = async {
        caught_up(&cluster).await?;
        caught_up(&cluster).await
    };
    let outcome = tokio::select! {
        failed = pushing => failed,
        outcome = catching_up => outcome,
    };
    judge_transfer("standby", link.carried_bytes(), needed_bytes, began).and(outcome)
}

fn judge_transfer(case: &str, carried_bytes: usize, needed_bytes: usize, began: Instant) -> Result<()> {
    let factor = carried_bytes as f64 / needed_bytes as f64;
    say!(
        "{case}: {carried_bytes} bytes crossed the link in {:.0?}, {factor:.2}x the payloads",
        began.elapsed()
    );
    ensure!((0.9..=1.2).contains(&factor), "each payload should cross it once");
    Ok(())
}

fn prepare(programs: &Path, hosts: usize, program: impl Fn() -> Command) -> Result<Cluster> {
    let mut cluster = Cluster::of(Servers::new(&std::env::temp_dir(), hosts, program)?, programs, &[]);
    for server in cluster.servers.iter_mut() {
        server.set("Z4_TASK_SHARDS", "1");
        server.set("Z4_LOG_SEGMENT_BYTES", "16MiB");
    }
    Ok(cluster)
}

async fn with_link(programs: &Path, hosts: usize) -> Result<(Cluster, Link)> {
    let mut cluster = prepare(programs, hosts, || Command::new(programs.join("z4")))?;
    cluster.use_names(false)?;
    let link = Link::open(&cluster).await?;
    Ok((cluster, link))
}

/// Starts all hosts, and lets the first one lead the task shard.
async fn start(cluster: &mut Cluster) -> Result<()> {
    let folder = cluster.servers.folder().to_owned();
    for server in cluster.servers.iter_mut() {
        server.command.current_dir(&folder);
    }
    cluster.servers.start().await?;
    cluster.settled().await?;

    let (client, first) = (cluster.client()?, &cluster.servers[0]);
    let leads = async || {
        client.transfer_leader(1, &first.id).await?;
        first.leads(QUEUE).await
    };
    WAIT.until("the first host leads", leads).await
}

async fn fill(client: &Client, queue: &str, bytes: usize) -> Result<()> {
    const BATCH: usize = 20;
    let mut rng = SeededRng::new(queue.bytes().fold(0, |seed, byte| seed << 8 | u64::from(byte)));
    for _ in 0..bytes / PAYLOAD_BYTES / BATCH {
        client.create_batch(queue, Vec::from_iter((0..BATCH).map(|_| random_task(&mut rng)))).await?;
    }
    Ok(())
}

/// Returns a task that cannot be compressed.
fn random_task(rng: &mut SeededRng) -> NewTask {
    NewTask::new(Vec::from_iter((0..PAYLOAD_BYTES / 8).flat_map(|_| rng.next_u64().to_le_bytes())))
        .delay(FOR_EVER)
}
