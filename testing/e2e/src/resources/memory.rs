//! Measures a host's peak memory in small containers, and while clients make its streams hold as much as possible.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use futures_util::future::try_join_all;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tokio::time::sleep;
use z4_client::NewTask;
use z4_proto::v1::tasks_client::TasksClient;
use z4_proto::v1::workers_client::WorkersClient;
use z4_proto::v1::{self, WorkRequest, pull_request, work_request};
use z4_testkit::{Server, Servers};

use super::connect;
use crate::store::WAIT;

/// How much a host with `Z4_MEMORY=1GiB` may grow: by the pool `stream_bytes`, and by the requests that it decodes.
const GROWTH_MIB_MAX: u64 = 350;
/// How long the memory is watched after a flood.
const WATCHED_FOR: Duration = Duration::from_secs(5);

pub(super) async fn tiny_container(programs: &Path) -> Result<String> {
    let mut servers = in_container(programs, 128)?;
    servers[0].start()?;
    let has_decided =
        async || ["cannot start", "is listening"].iter().any(|text| servers[0].log().contains(text));
    WAIT.until("the host starts or refuses", has_decided).await?;

    let log = servers[0].log();
    ensure!(log.contains("only 128 MiB"), "the host has started without a warning");
    ensure!(!servers[0].wait()?.success(), "its exit code is 0");
    Ok(log.trim().to_owned())
}

/// Pushes a backlog that is larger than the smallest container, and restarts the host after a crash.
pub(super) async fn small_container(programs: &Path) -> Result<String> {
    const LIMIT_MIB: u64 = 192;
    let mut servers = in_container(programs, LIMIT_MIB)?;
    servers.start().await?;

    let client = servers[0].patient_admin();
    let push = async |_| {
        for _ in 0..200 {
            client.create_batch("mail", vec![NewTask::new(vec![7; 4_000]); 100]).await?;
        }
        anyhow::Ok(())
    };
    try_join_all((0..4).map(push)).await?;
    let loaded = peak_mib(&servers[0])?;

    servers[0].kill()?;
    servers.start().await?;
    client.create("mail", NewTask::new("")).await?;
    let replayed = peak_mib(&servers[0])?;

    let summary = format!("{loaded} MiB under load, {replayed} MiB after a crash");
    ensure!(loaded.max(replayed) < LIMIT_MIB, "{summary}");
    ensure!(
        client.ping().await?.warnings.concat().contains("may run out of memory"),
        "no warning; {summary}"
    );
    Ok(summary)
}

/// Opens streams with this first request, and reads only their first reply.
pub(super) async fn flood_workers(programs: &Path, streams: usize, first: WorkRequest) -> Result<String> {
    let servers = start(programs).await?;
    let before = peak_mib(&servers[0])?;

    let open_stream = async |number: usize| {
        let mut first = first.clone();
        let open = first.open.get_or_insert_default();
        open.id = format!("worker-{number}");
        open.epoch = 2;

        let requests = stream::iter([first]).chain(stream::pending());
        let mut replies = WorkersClient::new(connect(&servers[0]).await?).work(requests).await?.into_inner();
        let is_refused = match replies.message().await {
            Ok(_) => false,
            Err(status) if status.code() == tonic::Code::ResourceExhausted => true,
            // A slow host can take so long to adopt the runs that it ends the stream.
            Err(status)
                if matches!(status.code(), tonic::Code::Unavailable | tonic::Code::DeadlineExceeded) =>
            {
                false
            }
            Err(status) => return Err(status.into()),
        };
        anyhow::Ok((is_refused, replies))
    };
    let opened: Vec<_> = stream::iter(0..streams).map(open_stream).buffer_unordered(3).try_collect().await?;

    let refused = opened.iter().filter(|(is_refused, _)| *is_refused).count();
    ensure!(refused < streams, "even a single worker is refused");
    Ok(format!("{refused} of {streams} streams were refused; {}", check_growth(&servers[0], before).await?))
}

pub(super) fn forged_tickets() -> WorkRequest {
    let run = |run: u64| {
        // The queue `a`, the lower half of the task id, and the token as a varint.
        let token = [run as u8 | 0x80, (run >> 7) as u8 | 0x80, (run >> 14) as u8];
        let ticket = [&b"\x12\x01a\x21"[..], &run.to_le_bytes(), b"\x28", &token].concat();
        work_request::Run { run, ticket: ticket.into(), ..Default::default() }
    };
    let open = work_request::Open { runs: (1..=100_000).map(run).collect(), ..Default::default() };
    WorkRequest { open: Some(open), ..Default::default() }
}

pub(super) fn many_queues() -> WorkRequest {
    let handler = |number| {
        let sources = vec![work_request::Source { queue: format!("q{number}"), ..Default::default() }];
        work_request::Handler { number, sources, concurrency: 1, ..Default::default() }
    };
    WorkRequest { handlers: (0..2_000).map(handler).collect(), ..Default::default() }
}

pub(super) fn forged_outcomes() -> WorkRequest {
    let outcome = Some(work_request::finished::Outcome::Ack(v1::Ack::default()));
    let finished = |run| work_request::Finished { run, outcome: outcome.clone(), ..Default::default() };
    WorkRequest { finished: (0..100_000).map(finished).collect(), ..Default::default() }
}

/// Sends invalid settlements on pull streams, and never reads their errors.
pub(super) async fn unread_settlements(programs: &Path) -> Result<String> {
    use pull_request::Message;
    let servers = start(programs).await?;
    let before = peak_mib(&servers[0])?;

    let open = Message::Open(pull_request::Open { queue: "mail".into(), ..Default::default() });
    let settle = Message::Settle(pull_request::Settle {
        seq: 1,
        settlements: vec![v1::Settlement::default(); 10_000],
    });
    let mut unread = Vec::new();
    for _ in 0..3 {
        let messages = stream::iter([open.clone()]).chain(stream::repeat(settle.clone()).take(128));
        let requests =
            messages.map(|message| v1::PullRequest { message: Some(message) }).chain(stream::pending());
        unread.push(TasksClient::new(connect(&servers[0]).await?).pull(requests).await?);
        sleep(WATCHED_FOR).await;
    }
    check_growth(&servers[0], before).await
}

async fn check_growth(server: &Server, before: u64) -> Result<String> {
    sleep(WATCHED_FOR).await;
    let after = peak_mib(server)?;
    let summary = format!("the host has grown from {before} to {after} MiB");
    ensure!(after < before + GROWTH_MIB_MAX, "{summary}");

    server.patient_admin().create("mail", NewTask::new("")).await?;
    Ok(summary)
}

async fn start(programs: &Path) -> Result<Servers> {
    let mut servers = Servers::new(&std::env::temp_dir(), 1, || Command::new(programs.join("z4")))?;
    servers[0].set("Z4_MEMORY", "1GiB");
    servers.start().await?;
    Ok(servers)
}

/// Prepares a host that sees a memory limit in its own mount namespace. Nothing enforces the limit, so we measure.
fn in_container(programs: &Path, limit_mib: u64) -> Result<Servers> {
    let script = format!(
        "root=/sys/fs/cgroup; mount -t tmpfs none $root; mkdir $root/memory; \
         echo {} | tee $root/memory.max > $root/memory/memory.limit_in_bytes; exec \"$0\" \"$@\"",
        limit_mib << 20
    );
    Servers::new(&std::env::temp_dir(), 1, || {
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "--mount", "sh", "-ec", &script]).arg(programs.join("z4"));
        command
    })
}

/// Returns the peak resident memory without the program's code, which the kernel can evict.
fn peak_mib(server: &Server) -> Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{}/status", server.pid().context("it has ended")?))?;
    let kib = |name| -> Result<u64> {
        let value = status.split_whitespace().skip_while(|word| *word != name).nth(1);
        Ok(value.context("the process has ended")?.parse()?)
    };
    Ok(kib("VmHWM:")?.saturating_sub(kib("RssFile:")?) >> 10)
}
