//! Runs several hosts as child processes on this machine, for the demo and the bench. They can be killed and restarted
//! one by one.
//!
//! # Invariants
//! - All hosts end with the [`Cluster`].
//! # Caveats
//! - The ports for other hosts are chosen before the servers start, because each must know all of them. In between,
//!   another program could take one.

use std::net::TcpListener;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use z4_proto::v1;
use z4_proto::v1::tasks_client::TasksClient;

use crate::child::{Child, Ports, Start};

/// Pause between two checks which host is the leader.
const ASK_EVERY: Duration = Duration::from_millis(5);
/// How long to wait until a host says that it leads a queue.
const ASK_MAX: Duration = Duration::from_secs(5);

/// A host: its process, or how to start it again.
#[derive(Debug)]
struct Host {
    start: Start,
    child: Option<Child>,
}

/// A z4 cluster whose hosts are child processes of this program.
#[derive(Debug)]
pub(crate) struct Cluster {
    hosts: Vec<Host>,
}

impl Cluster {
    /// Starts `count` hosts in folders inside `dir`. Returns as soon as the ports of all are known. A single host
    /// creates a cluster of its own.
    ///
    /// # Errors
    /// If a host does not start. The message contains the end of its log.
    pub(crate) async fn start(
        dir: &Path,
        count: usize,
        cgroup: Option<&Path>,
        program: Option<&Path>,
    ) -> Result<Self> {
        Self::launch(Self::settings(dir, count, cgroup, program)?).await
    }

    /// Starts one host for each item of `zones`, which is its zone.
    ///
    /// # Errors
    /// As [`Cluster::start`].
    pub(crate) async fn in_zones(dir: &Path, zones: &[&'static str], program: Option<&Path>) -> Result<Self> {
        let starts = Self::settings(dir, zones.len(), None, program)?.into_iter().zip(zones);
        Self::launch(starts.map(|(start, zone)| Start { zone: Some(zone), ..start }).collect()).await
    }

    fn settings(
        dir: &Path,
        count: usize,
        cgroup: Option<&Path>,
        program: Option<&Path>,
    ) -> Result<Vec<Start>> {
        let (cgroup, program) = (cgroup.map(Path::to_owned), program.map(Path::to_owned));
        let starts = if count == 1 {
            vec![Start { cgroup, program, ..Start::lone(dir) }]
        } else {
            // Keep them all open until the last one is chosen, so that no port is chosen twice.
            let drawn = (0..count).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<Vec<_>, _>>();
            let drawn = drawn.context("cannot find free ports")?;
            let ports =
                drawn.iter().map(|drawn| Ok(drawn.local_addr()?.port())).collect::<Result<Vec<_>>>()?;
            let id = |at: usize| format!("z4-{}", at + 1);
            let peers: Vec<String> =
                ports.iter().enumerate().map(|(at, port)| format!("{}=127.0.0.1:{port}", id(at))).collect();
            let peers = peers.join(",");
            let start = |(at, port): (usize, &u16)| Start {
                dir: dir.join(id(at)),
                id: id(at),
                ports: Ports { peer: *port, ..Ports::default() },
                initial_peers: Some(peers.clone()),
                zone: None,
                cgroup: cgroup.clone(),
                program: program.clone(),
            };
            ports.iter().enumerate().map(start).collect()
        };
        Ok(starts)
    }

    async fn launch(starts: Vec<Start>) -> Result<Self> {
        let mut cluster = Self { hosts: Vec::new() };
        for start in starts {
            let child = Child::start(start).await?;
            cluster.hosts.push(Host { start: child.again(), child: Some(child) });
        }
        Ok(cluster)
    }

    /// Waits until every running host is ready.
    ///
    /// # Errors
    /// If a host ends, or is not ready in time.
    pub(crate) async fn serving(&mut self, within: Duration) -> Result<()> {
        for child in self.hosts.iter_mut().filter_map(|host| host.child.as_mut()) {
            child.serving(within).await?;
        }
        Ok(())
    }

    /// Returns `host:port` for gRPC of every host, including those that are not running.
    pub(crate) fn addresses(&self) -> Vec<String> {
        self.hosts.iter().map(|host| format!("127.0.0.1:{}", host.start.ports.service)).collect()
    }

    /// Returns the index of the running host that leads the shard of `queue`.
    ///
    /// # Errors
    /// If no host reports within a few seconds that it is the leader.
    pub(crate) async fn leader_of(&self, queue: &str) -> Result<usize> {
        let begin = Instant::now();
        loop {
            for (at, host) in self.hosts.iter().enumerate() {
                let Some(child) = &host.child else { continue };
                if let Ok(Ok(true)) = tokio::time::timeout(ASK_MAX, leads(&child.address(), queue)).await {
                    return Ok(at);
                }
            }
            if begin.elapsed() > ASK_MAX {
                bail!("no host leads the shard of queue {queue}");
            }
            tokio::time::sleep(ASK_EVERY).await;
        }
    }

    /// Returns the running host with index `at`.
    ///
    /// # Panics
    /// Panics if the host is not running.
    pub(crate) fn host(&mut self, at: usize) -> &mut Child {
        self.hosts[at].child.as_mut().expect("the caller has not killed it")
    }

    /// Returns all running hosts.
    pub(crate) fn running(&self) -> impl Iterator<Item = &Child> {
        self.hosts.iter().filter_map(|host| host.child.as_ref())
    }

    /// Kills a host with SIGKILL and waits until it has ended.
    ///
    /// # Errors
    /// If it had already ended.
    pub(crate) fn kill(&mut self, at: usize) -> Result<()> {
        let mut child = self.hosts[at].child.take().context("the host is not running")?;
        child.kill()
    }

    /// Stops a host with SIGTERM and waits until it has ended.
    ///
    /// # Errors
    /// If it had already ended, or failed while stopping.
    pub(crate) fn stop(&mut self, at: usize) -> Result<()> {
        let mut child = self.hosts[at].child.take().context("the host is not running")?;
        child.stop()
    }

    /// Starts a stopped host again with the same data and ports, and waits until it is ready.
    ///
    /// # Errors
    /// If it does not start, or is not ready in time.
    pub(crate) async fn start_again(&mut self, at: usize, within: Duration) -> Result<()> {
        let host = &mut self.hosts[at];
        let child = host.child.insert(Child::start(host.start.clone()).await?);
        child.serving(within).await
    }

    /// Kills all hosts with SIGKILL, and starts them again. Returns as soon as their ports are open.
    ///
    /// # Errors
    /// If a host had already ended, or does not start.
    pub(crate) async fn kill_and_restart_all(&mut self) -> Result<()> {
        (0..self.hosts.len()).try_for_each(|at| self.kill(at))?;
        for host in &mut self.hosts {
            host.child = Some(Child::start(host.start.clone()).await?);
        }
        Ok(())
    }

    /// Checks that no host has ended unexpectedly.
    ///
    /// # Errors
    /// If a host has ended. The message contains the end of its log.
    pub(crate) fn check(&mut self) -> Result<()> {
        for child in self.hosts.iter_mut().filter_map(|host| host.child.as_mut()) {
            if let Some(status) = child.ended()? {
                bail!("host {} ended unexpectedly ({status})\n{}", child.id(), child.explain());
            }
        }
        Ok(())
    }
}

/// Asks the host at `address` whether it leads the shard of `queue`.
///
/// # Errors
/// If the host does not answer, or knows no leader.
pub(crate) async fn leads(address: &str, queue: &str) -> Result<bool> {
    let mut tasks = TasksClient::connect(format!("http://{address}")).await?;
    let forwarded_to = match tasks.get_queue(v1::GetQueueRequest { queue: queue.into() }).await {
        Ok(answer) => answer.into_inner().forwarded_to,
        // An error does not tell which host it comes from. So lease a task instead; a queue that does not exist has
        // none.
        Err(status) if status.code() == tonic::Code::NotFound => {
            let request = v1::LeaseTasksRequest { queue: queue.into(), max_tasks: 1, ..Default::default() };
            tasks.lease_tasks(request).await?.into_inner().forwarded_to
        }
        Err(status) => return Err(status.into()),
    };
    Ok(forwarded_to.is_empty())
}
