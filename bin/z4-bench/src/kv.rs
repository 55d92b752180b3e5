//! Benchmarks of the key-value store, and of a real etcd beside it.
//!
//! z4 has the API of etcd, so one load generator can measure both. With `--etcd`, each run first measures a new z4
//! cluster, stops it, and then measures a new etcd cluster of the same size on the same disk. Both sync a write on a
//! majority of their hosts before they answer.
//!
//! | module | what it does |
//! |---|---|
//! | [`speed`] | puts, gets and ranges, as fast as the store answers |
//! | [`size`] | what becomes more expensive with millions of keys |
//! | [`interference`] | how much puts notice of compaction, of watchers, and of leases that end |
//! | [`calls`], [`unary`] | the requests and answers, and how they are sent |
//! | [`etcd`] | starts and stops etcd |
//!
//! # Not here
//! - Running hosts (`--target`). These benchmarks compact the history and kill servers, so they start their own.

mod calls;
mod etcd;
mod interference;
mod size;
mod speed;
mod unary;

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use tokio::time::sleep;
use z4_local_cluster::{Poller, Process, Servers};

use crate::BenchOptions;
use crate::benchmarks::Benchmark;
use crate::cgroup::Cgroup;
use crate::report::Sample;
use crate::target::command;
use crate::target::{LEADERS_SETTLE, Source, until_quiet};
use crate::usage::{self, Memory};
use calls::Caller;
use etcd::Etcd;

/// How long to wait for a leader. etcd reads all its keys when it starts.
const START_MAX: Duration = Duration::from_secs(300);
/// Pause between two searches for the leader. It is short, because restarts are measured with it.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Runs a benchmark on z4, and on etcd if the plan names one. `program` is the build of z4 to measure.
///
/// # Errors
/// If a server does not start, a call fails, or keys or events are missing.
pub(crate) async fn run(
    what: Benchmark,
    plan: &BenchOptions,
    source: &Source,
    memory: Option<u64>,
    program: &Path,
) -> Result<Vec<Sample>> {
    let Source::Child(dir, hosts) = source else {
        bail!("the benchmarks of the key-value store start their own servers; leave out --target");
    };
    let cgroup = memory.map(Cgroup::with_memory).transpose()?;
    let mut servers = Servers::new(dir, *hosts, || command(program, cgroup.as_ref()))?;
    servers.start().await?;
    if *hosts > 1 {
        sleep(LEADERS_SETTLE).await;
    }
    let ours = measure(what, plan, Store::Z4(servers)).await?;
    let Some(program) = &plan.etcd else { return Ok(ours) };
    let theirs =
        measure(what, plan, Store::Etcd(Etcd::start(program, dir, *hosts)?)).await.context("etcd")?;
    Ok(compared(ours, theirs))
}

async fn measure(what: Benchmark, plan: &BenchOptions, mut store: Store) -> Result<Vec<Sample>> {
    match what {
        Benchmark::Kv => speed::run(plan, &mut store).await,
        Benchmark::KvPages => size::pages(plan, &mut store).await,
        Benchmark::KvLarge => size::large(plan, &mut store).await,
        Benchmark::KvCompaction => interference::compaction(plan, &mut store).await,
        Benchmark::KvWatchers => interference::watchers(plan, &mut store).await,
        Benchmark::KvLeases => interference::leases(plan, &mut store).await,
        _ => unreachable!("{what:?} does not measure the key-value store"),
    }
}

/// Returns each of our samples with its ratio to etcd, followed by the sample of etcd.
fn compared(ours: Vec<Sample>, theirs: Vec<Sample>) -> Vec<Sample> {
    let both = |(ours, theirs): (Sample, Sample)| {
        let (ratio, cpu) = (ours.value / theirs.value, ours.cpu_ratio(&theirs));
        let ours = ours.detail("times_etcd", ratio).detail("server_cpu_times_etcd", cpu);
        [ours, Sample { name: format!("etcd: {}", theirs.name), ..theirs }]
    };
    ours.into_iter().zip(theirs).flat_map(both).collect()
}

/// The cluster that is measured.
enum Store {
    Z4(Servers),
    Etcd(Etcd),
}

impl Store {
    fn addresses(&self) -> Vec<String> {
        match self {
            Self::Z4(servers) => servers.addresses(),
            Self::Etcd(etcd) => etcd.addresses(),
        }
    }

    /// Returns the folder with the data of all servers.
    fn folder(&self) -> &Path {
        match self {
            Self::Z4(servers) => servers.folder(),
            Self::Etcd(etcd) => etcd.folder.path(),
        }
    }

    fn processes(&mut self) -> Vec<&mut Process> {
        match self {
            Self::Z4(servers) => servers.iter_mut().map(|server| &mut **server).collect(),
            Self::Etcd(etcd) => etcd.members.iter_mut().collect(),
        }
    }

    fn pids(&self) -> Vec<u32> {
        match self {
            Self::Z4(servers) => servers.pids().collect(),
            Self::Etcd(etcd) => etcd.members.iter().filter_map(Process::pid).collect(),
        }
    }

    /// Waits until a server leads the store, and returns its address.
    async fn leader(&mut self) -> Result<String> {
        let find = async || {
            for address in self.addresses() {
                if let Ok(mut caller) = Caller::connect(&address).await
                    && caller.is_leader().await
                {
                    return Some(Ok(address));
                }
            }
            self.processes().into_iter().try_for_each(Process::check).err().map(Err)
        };
        Poller::at_most(START_MAX).every(POLL_INTERVAL).until("the store has a leader", find).await?
    }

    /// Kills all servers with SIGKILL and starts them again. They may not answer yet when this returns.
    fn kill_and_restart(&mut self) -> Result<()> {
        self.processes().into_iter().try_for_each(Process::kill)?;
        self.processes().into_iter().try_for_each(Process::start)
    }

    /// Returns the CPU time of all servers together.
    fn cpu_seconds(&self) -> f64 {
        self.pids().into_iter().map(usage::cpu_seconds).sum()
    }

    /// Returns the memory of the server that uses the most.
    fn memory(&self) -> Memory {
        let most = |a: Memory, b: Memory| Memory { now: a.now.max(b.now), peak: a.peak.max(b.peak) };
        self.pids().into_iter().map(usage::memory).fold(Memory::default(), most)
    }

    /// Waits until the servers have finished earlier work, such as checkpoints.
    async fn until_quiet(&self) {
        let hosts = self.pids().len() as f64;
        until_quiet(|| self.cpu_seconds() / hosts).await;
        eprintln!("the keys are written; measuring …");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_figure_is_compared_with_the_same_figure_of_etcd() {
        let run = |put, get| vec![Sample::new("put", put, "/s"), Sample::new("get", get, "/s")];
        let all = compared(run(30.0, 10.0), run(10.0, 20.0));
        let seen: Vec<_> = all.iter().map(|s| (&s.name[..], s.details.get("times_etcd").copied())).collect();
        assert_eq!(seen, [("put", Some(3.0)), ("etcd: put", None), ("get", Some(0.5)), ("etcd: get", None)]);
    }
}
