//! `z4-bench host`: one process of the benchmarks of state machines. It is a host with a counter, and its callers.
//!
//! It reads a [`HostCommand`] from each line of its input, answers with a [`Report`], and ends with its input. It uses
//! only the public interface of `z4-host`, with the default settings.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio::time::sleep;
use z4_embed::{
    ApplyOutcome, Bytes, Config, Host, HostHandle, LogPosition, MachineCatalog, PlacementRules, ReplicaFault,
    RowMachine, RowReader, RowStore, Shard, ShardTime,
};

use crate::report::{Micros, micros, record};
use z4_local_cluster::say;

/// The command that adds one.
const ONE: &[u8] = &1_u64.to_le_bytes();
/// How many shards are called at the same time when all of them are written or read.
const AT_ONCE: usize = 1_000;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Options of `z4-bench host`.
#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// The position of this host among the addresses
    own: usize,
    /// The folder for the data of all hosts
    dir: PathBuf,
    /// The addresses of all hosts
    addresses: Vec<String>,
}

/// What a host should do.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum HostCommand {
    /// Wait until all hosts are in the cluster.
    Join,
    /// Create shards, and then add one to each.
    Create { shards: u32, callers: usize },
    /// Add one to each shard.
    Add { shards: u32 },
    /// Wait until the replicas on this host have caught up, and report the sum of their counters.
    Sum { shards: u32 },
    /// Call the first shard as fast as possible. Each caller waits for one batch at a time.
    Run { load: Load, seconds: u64, batch: u32, callers: usize },
}

/// The calls that can be measured.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Load {
    Propose,
    Query,
    QueryStale,
}

/// What a host has done.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Report {
    pub(super) count: u64,
    /// Durations in microseconds, each with the number of calls that took so long.
    pub(super) latency: Vec<(u64, u64)>,
}

/// A sum in a row. Every command reads and writes the row, and every query reads it.
struct Counter;

impl RowMachine for Counter {
    fn apply(
        &mut self,
        rows: &mut dyn RowStore,
        _: &LogPosition,
        command: &Bytes,
    ) -> Result<ApplyOutcome, ReplicaFault> {
        let sum = rows.get(b"sum")?.map_or(0, |row| number(&row)).wrapping_add(number(command)).to_le_bytes();
        rows.put(b"sum", &sum);
        Ok(sum.to_vec().into())
    }

    fn query(&self, rows: &dyn RowReader, _: ShardTime, _: &Bytes) -> Result<Bytes, ReplicaFault> {
        Ok(rows.get(b"sum")?.unwrap_or_default().into_owned().into())
    }
}

/// Runs the host until its input ends.
pub(crate) fn run(Arguments { own, dir, addresses }: &Arguments) -> Result<ExitCode> {
    ensure!(*own < addresses.len(), "this command is started by `z4-bench machine`; run that instead");
    // With RUST_LOG=info, the log in the temporary folder shows what the host does.
    let filter = tracing_subscriber::EnvFilter::from_default_env();
    tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr).init();
    let name = |at: usize| format!("z4-{}", at + 1);
    let config = Config::new(&name(*own), dir.join(name(*own)), &addresses[*own])
        .with_peers((0..).map(name).zip(addresses))
        .with_machines(MachineCatalog::new().with("counter", |_| Counter));
    let runtime = tokio::runtime::Runtime::new()?;
    let host = runtime.block_on(Host::start(config))?;
    for line in std::io::stdin().lines() {
        let report = runtime.block_on(obey(&host, serde_json::from_str(&line?)?))?;
        say!("{}", serde_json::to_string(&report)?);
    }
    Ok(ExitCode::SUCCESS)
}

async fn obey(host: &HostHandle, order: HostCommand) -> Result<Report> {
    let count = match order {
        HostCommand::Join => {
            while !host.newest_registry().await?.members().all(|member| member.announced) {
                sleep(POLL_INTERVAL).await;
            }
            0
        }
        HostCommand::Create { shards, callers } => {
            for_each(host, shards, callers, create).await?;
            for_each(host, shards, AT_ONCE, add).await?
        }
        HostCommand::Add { shards } => for_each(host, shards, AT_ONCE, add).await?,
        HostCommand::Sum { shards } => for_each(host, shards, AT_ONCE, read_here).await?,
        HostCommand::Run { load, seconds, batch, callers } => {
            let (shard, until) =
                (host.shard(&shard_name(0)).await?, Instant::now() + Duration::from_secs(seconds));
            let callers: JoinSet<_> =
                (0..callers).map(|_| call(shard.clone(), load, batch as usize, until)).collect();
            let mut all = micros();
            for calls in callers.join_all().await {
                all.add(calls?)?;
            }
            let latency =
                all.iter_recorded().map(|at| (at.value_iterated_to(), at.count_at_value())).collect();
            return Ok(Report { count: all.len() * u64::from(batch), latency });
        }
    };
    Ok(Report { count, ..Report::default() })
}

/// Runs `work` with the name of each shard, and returns the sum of the results.
async fn for_each<F>(
    host: &HostHandle,
    shards: u32,
    at_once: usize,
    work: fn(HostHandle, String) -> F,
) -> Result<u64>
where
    F: Future<Output = Result<u64>> + Send + 'static,
{
    let mut waiting = (0..shards).map(|at| work(host.clone(), shard_name(at)));
    let (mut running, mut sum) = (waiting.by_ref().take(at_once).collect::<JoinSet<_>>(), 0);
    while let Some(done) = running.join_next().await {
        sum += done??;
        if let Some(next) = waiting.next() {
            running.spawn(next);
        }
    }
    Ok(sum)
}

async fn create(host: HostHandle, name: String) -> Result<u64> {
    host.create_shard("counter", &name, PlacementRules::new().voters(3)).await?;
    Ok(1)
}

async fn add(host: HostHandle, name: String) -> Result<u64> {
    Ok(number(&host.shard(&name).await?.propose(ONE).await?.bytes))
}

/// Reads a counter from the replica on this host and no other, when that has caught up with the leader.
async fn read_here(host: HostHandle, name: String) -> Result<u64> {
    let shard = host.shard(&name).await?;
    let newest = shard.query("").await?.index;
    loop {
        match z4_host::HostHandle::from(host.clone()).query_stale(shard.id(), "", newest).await {
            Err(error) if error.kind() == z4_embed::ErrorKind::Unavailable => sleep(POLL_INTERVAL).await,
            answer => return Ok(number(&answer?.bytes)),
        }
    }
}

/// Sends one batch after the other, and returns how long each took.
async fn call(shard: Shard, load: Load, batch: usize, until: Instant) -> Result<Micros> {
    let mut latency = micros();
    while Instant::now() < until {
        let (began, items) = (Instant::now(), vec![ONE; batch]);
        let answers = match load {
            Load::Propose => match shard.propose_batch(items).await {
                // A long run can fill the shard's room for remembered answers. The wait counts against the rate.
                Err(error) if error.kind() == z4_embed::ErrorKind::Overloaded => {
                    sleep(POLL_INTERVAL).await;
                    continue;
                }
                answers => answers?,
            },
            Load::Query => shard.query_batch(items).await?,
            Load::QueryStale => shard.query_stale_batch(items).await?,
        };
        record(&mut latency, began.elapsed());
        let sums = answers.items.iter().filter(|answer| number(answer) > 0).count();
        ensure!(sums == batch, "a batch of {batch} has got {sums} answers");
    }
    Ok(latency)
}

fn shard_name(at: u32) -> String {
    format!("counter-{at}")
}

fn number(bytes: &[u8]) -> u64 {
    bytes.try_into().map_or(0, u64::from_le_bytes)
}
