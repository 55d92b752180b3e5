//! Benchmarks of the library for state machines: one busy shard, and many idle ones.
//!
//! A state machine is called from the program that embeds the host. So these benchmarks start three processes that
//! are each a host and its callers ([`host`]), and tell them through their standard input what to do.

pub(crate) mod host;

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::process::{ChildStdin, ChildStdout};
use tokio::time::sleep;
use z4_local_cluster::{Process, ReservedPort};

use crate::BenchOptions;
use crate::report::{SERVER_CPU, Sample, micros};
use crate::target::Source;
use crate::usage::{cpu_seconds, memory};
use host::{HostCommand, Load, Report};

const SHARDS_DEFAULT: u32 = 1_000;
const HOSTS: usize = 3;
/// How long a host has for an order, besides the time that it was told to run.
const TIMEOUT: Duration = Duration::from_secs(300);
/// The time between the last call and the measurement of idle hosts.
const SETTLE: Duration = Duration::from_secs(5);

/// The processes of a benchmark. They are killed when this is dropped, before their folder is removed.
struct Hosts {
    all: Vec<Host>,
    timeout: Duration,
    _ports: [ReservedPort; HOSTS],
    _dir: TempDir,
}

struct Host {
    process: Process,
    orders: ChildStdin,
    reports: Lines<BufReader<ChildStdout>>,
}

/// Measures proposals and queries of one counter. Every host has the same number of callers.
pub(crate) async fn counter(plan: &BenchOptions, source: &Source, program: &Path) -> Result<Vec<Sample>> {
    let mut hosts = Hosts::start(plan, source, program).await?;
    hosts.ask(0, &HostCommand::Create { shards: 1, callers: 1 }).await?;
    let (mut samples, seconds) = (Vec::new(), plan.seconds.unwrap_or(5));
    for (load, name, unit) in [
        (Load::Propose, "machine propose", "proposals/s"),
        (Load::Query, "machine query", "queries/s"),
        (Load::QueryStale, "machine stale query", "queries/s"),
    ] {
        let (began, cpu) = (Instant::now(), hosts.cpu().iter().sum::<f64>());
        let reports = hosts
            .ask_all(&HostCommand::Run { load, seconds, batch: plan.batch, callers: plan.producers })
            .await?;
        let (took, cpu) = (began.elapsed(), hosts.cpu().iter().sum::<f64>() - cpu);
        let (count, mut latency) = (reports.iter().map(|report| report.count).sum::<u64>(), micros());
        for (micros, calls) in reports.iter().flat_map(|report| &report.latency) {
            latency.record_n(*micros, *calls)?;
        }
        if load == Load::Propose {
            hosts.check(1, 1 + count).await?;
        }
        let sample = Sample::new(name, count as f64 / took.as_secs_f64(), unit).latency("batch", &latency);
        samples.push(sample.detail(SERVER_CPU, cpu * 1e6 / count as f64));
    }
    Ok(samples)
}

/// Measures how long it takes to create many shards, what they cost when idle, and how they recover from a crash.
pub(crate) async fn shards(plan: &BenchOptions, source: &Source, program: &Path) -> Result<Vec<Sample>> {
    let mut hosts = Hosts::start(plan, source, program).await?;
    let (shards, callers) = (plan.shards.unwrap_or(SHARDS_DEFAULT), plan.callers);
    let since = |name, began: Instant| Sample::new(name, began.elapsed().as_secs_f64() * 1e3, "ms");

    let began = Instant::now();
    hosts.ask(0, &HostCommand::Create { shards, callers }).await?;
    let created = since("shards created and written", began).detail("shards", f64::from(shards));
    hosts.check(shards, u64::from(shards)).await?;

    sleep(SETTLE).await;
    let (began, before) = (Instant::now(), hosts.cpu());
    sleep(Duration::from_secs(plan.seconds.unwrap_or(20))).await;
    let percent = |(after, before): (f64, f64)| 100.0 * (after - before) / began.elapsed().as_secs_f64();
    let used: Vec<f64> = hosts.cpu().into_iter().zip(before).map(percent).collect();
    let largest = hosts.pids().map(|pid| memory(pid).now).max().unwrap_or(0);
    let idle =
        Sample::new("shards idle, busiest host", used.iter().copied().fold(0.0, f64::max), "% of a core")
            .detail("mean_percent", used.iter().sum::<f64>() / HOSTS as f64)
            .detail("memory_mib", (largest >> 20) as f64);

    let began = Instant::now();
    let mut killed = hosts.all.remove(1).process;
    killed.kill()?;
    hosts.ask(0, &HostCommand::Add { shards }).await?;
    let failover = since("shards written after kill -9", began);

    let began = Instant::now();
    hosts.all.insert(1, Host::start(killed)?);
    hosts.check(shards, 2 * u64::from(shards)).await?;
    Ok(vec![created, idle, failover, since("shards caught up after restart", began)])
}

impl Hosts {
    async fn start(plan: &BenchOptions, source: &Source, program: &Path) -> Result<Self> {
        let Source::Child(dir, _) = source else {
            bail!("this benchmark starts its own hosts; leave out --target")
        };
        let dir =
            tempfile::Builder::new().prefix("z4-bench-").tempdir_in(dir).context("cannot create a folder")?;
        let ports = [(); HOSTS].map(|()| ReservedPort::reserve());
        let start = |own: usize| {
            let mut command = Command::new(program.with_file_name("z4-bench"));
            command
                .arg("host")
                .arg(own.to_string())
                .arg(dir.path())
                .args(ports.iter().map(ReservedPort::address));
            Host::start(Process::new(command, dir.path().join(format!("host{own}.log"))))
        };
        let all = (0..HOSTS).map(start).collect::<Result<_>>()?;
        let timeout = TIMEOUT + Duration::from_secs(plan.seconds.unwrap_or(0));
        let mut hosts = Self { all, timeout, _ports: ports, _dir: dir };
        hosts.ask_all(&HostCommand::Join).await?;
        Ok(hosts)
    }

    /// Checks that the counters of all shards add up to `expected`, on the replicas of each host.
    async fn check(&mut self, shards: u32, expected: u64) -> Result<()> {
        for Report { count, .. } in self.ask_all(&HostCommand::Sum { shards }).await? {
            ensure!(count == expected, "a host has counted {count} proposals, but {expected} were answered");
        }
        Ok(())
    }

    async fn ask(&mut self, host: usize, order: &HostCommand) -> Result<Report> {
        self.all[host].send(order).await?;
        self.all[host].receive(self.timeout).await
    }

    async fn ask_all(&mut self, order: &HostCommand) -> Result<Vec<Report>> {
        for host in &mut self.all {
            host.send(order).await?;
        }
        let mut reports = Vec::new();
        for host in &mut self.all {
            reports.push(host.receive(self.timeout).await?);
        }
        Ok(reports)
    }

    fn pids(&self) -> impl Iterator<Item = u32> {
        self.all.iter().filter_map(|host| host.process.pid())
    }

    /// Returns the CPU time of each process so far, seconds.
    fn cpu(&self) -> Vec<f64> {
        self.pids().map(cpu_seconds).collect()
    }
}

impl Host {
    fn start(mut process: Process) -> Result<Self> {
        let (orders, reports) = process.start_piped()?;
        let reports = BufReader::new(ChildStdout::from_std(reports)?).lines();
        Ok(Self { process, orders: ChildStdin::from_std(orders)?, reports })
    }

    async fn send(&mut self, order: &HostCommand) -> Result<()> {
        let line = serde_json::to_string(order)? + "\n";
        self.orders.write_all(line.as_bytes()).await.context("a host has ended")
    }

    async fn receive(&mut self, timeout: Duration) -> Result<Report> {
        let line = tokio::time::timeout(timeout, self.reports.next_line())
            .await
            .context("a host does not answer")??;
        Ok(serde_json::from_str(
            &line.with_context(|| format!("a host has ended; {}", self.process.log_tail()))?,
        )?)
    }
}
