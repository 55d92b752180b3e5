//! The servers that are measured: either new ones with their own folder, or a host that is already running.
//!
//! Every benchmark gets new servers, so that none suffers from what another left behind. On a running host, each gets
//! new queues instead. With several hosts, the load goes to the leader of the queue, as with the client library.
//!
//! # Invariants
//! - The servers end before their control group is removed, because fields are dropped in this order.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use z4_client::Client;
use z4_local_cluster::{Server, Servers, TIMEOUT, leads};

use crate::cgroup::Cgroup;
use crate::load_streams::{Channel, connect_as};
use crate::login::Login;
use crate::usage;

/// How many queue names to try until one belongs to a shard that the measured host leads.
const NAMES_MAX: usize = 200;

/// With a lower memory limit, servers get smaller buffers than they have by default.
const MEMORY_FOR_DEFAULTS: u64 = 512 << 20;

/// A new cluster of z4 spreads its leaders after five seconds. Until then, the leader of a queue can still change.
pub(crate) const LEADERS_SETTLE: Duration = Duration::from_secs(7);

/// How long new hosts may take to create their spare log files.
pub(crate) const LOG_FILE_TIME: Duration = Duration::from_millis(1_500);

/// Whether a running host is measured, or servers that we start.
#[derive(Debug, Clone)]
pub(crate) enum Source {
    /// A running host at this address, `host:port`.
    Running(String),
    /// New servers: the folder for their data, and the number of servers.
    Child(PathBuf, usize),
}

/// The servers that are measured.
#[derive(Debug)]
pub(crate) struct Target {
    cluster: Option<Servers>,
    /// The control group of the servers. It is removed when they have ended.
    _cgroup: Option<Cgroup>,
    /// The index of the server that is measured. It leads a shard.
    measured: usize,
    address: String,
    /// How the load connects.
    login: Login,
    /// Whether the load goes to a host that does not lead its queue.
    is_follower: bool,
}

impl Target {
    /// Starts a server, or checks that the running one answers. `memory` is the limit for a new server, bytes.
    /// `program` is the build of z4 to start. If `is_secured`, new servers get a cluster secret.
    ///
    /// # Errors
    /// If the server is not ready in time, or the memory limit cannot be set.
    pub(crate) async fn open(
        source: &Source,
        memory: Option<u64>,
        program: &Path,
        is_secured: bool,
    ) -> Result<Self> {
        Self::open_with(source, memory, program, is_secured, &[]).await
    }

    /// Like [`Target::open`], but new servers also get these environment variables.
    pub(crate) async fn open_with(
        source: &Source,
        memory: Option<u64>,
        program: &Path,
        is_secured: bool,
        settings: &[(&str, String)],
    ) -> Result<Self> {
        match source {
            Source::Running(address) => {
                ensure!(memory.is_none(), "--memory limits a child server; leave out --target");
                let client = Client::builder([address.clone()]).fail_fast(true).build()?;
                client.ping().await?;
                Ok(Self {
                    cluster: None,
                    _cgroup: None,
                    measured: 0,
                    address: address.clone(),
                    login: Login::default(),
                    is_follower: false,
                })
            }
            Source::Child(dir, hosts) => {
                let cgroup = memory.map(Cgroup::with_memory).transpose()?;
                let mut cluster = Servers::new(dir, *hosts, || command(program, cgroup.as_ref()))?;
                if let Some(memory) = memory.filter(|memory| *memory < MEMORY_FOR_DEFAULTS) {
                    cluster.iter_mut().for_each(|server| shrink(server, memory));
                }
                for (variable, value) in settings {
                    cluster.iter_mut().for_each(|server| server.set(variable, value));
                }
                let secret = is_secured.then(|| cluster.secure()).transpose()?;
                cluster.start().await?;
                let measured = cluster.leader_of(&fresh_queue("start")).await?;
                let address = cluster.addresses().swap_remove(measured);
                let admin = cluster[measured].admin();
                let login = match secret {
                    Some(secret) => Login::create(&admin, &secret).await?,
                    None => Login::default(),
                };
                if *hosts > 1 {
                    // The first write after the start can begin a new log file. Its successor is then created, which
                    // takes a core.
                    tokio::time::sleep(LOG_FILE_TIME).await;
                    admin.create(&fresh_queue("start"), z4_client::NewTask::new("x")).await?;
                    tokio::time::sleep(LOG_FILE_TIME).await;
                }
                Ok(Self {
                    cluster: Some(cluster),
                    _cgroup: cgroup,
                    measured,
                    address,
                    login,
                    is_follower: false,
                })
            }
        }
    }

    /// If `is_follower`, makes the measured host one that does not lead the queues.
    ///
    /// # Errors
    /// If there is only one host.
    pub(crate) async fn through_follower(self, is_follower: bool) -> Result<Self> {
        if let Some(cluster) = self.cluster.as_ref().filter(|_| is_follower) {
            ensure!(cluster.len() > 1, "--follower needs several hosts; add --hosts 3");
            tokio::time::sleep(LEADERS_SETTLE).await;
        }
        Ok(Self { is_follower, ..self })
    }

    /// Kills the measured server with SIGKILL and starts it again with the same data and ports. Returns when it is
    /// ready.
    ///
    /// # Errors
    /// If this program has not started the server, or the server does not become ready again.
    pub(crate) async fn kill_and_restart(&mut self) -> Result<()> {
        let cluster = self.cluster.as_mut().context("a running host is not ours to kill")?;
        let server = &mut cluster[self.measured];
        server.kill()?;
        server.start()?;
        server.serving(TIMEOUT).await
    }

    /// Returns the name of a new queue that the measured host leads, or does not lead if it should be a follower.
    ///
    /// # Errors
    /// If the host does not answer, or leads no shard.
    pub(crate) async fn queue(&self, what: &str) -> Result<String> {
        for _ in 0..NAMES_MAX {
            let queue = fresh_queue(what);
            let is_leader = match &self.cluster {
                Some(cluster) => cluster[self.measured].leads(&queue).await?,
                None => leads(&self.address, &queue).await?,
            };
            if is_leader != self.is_follower {
                return Ok(queue);
            }
        }
        bail!(
            "{} leads {} shard; measure another host",
            self.address,
            if self.is_follower { "every" } else { "no" }
        )
    }

    /// Does the same as [`Target::queue`], but the new queue is not in the shard of `other`.
    pub(crate) async fn queue_beside(&self, other: &str) -> Result<String> {
        let client = self.client()?;
        let taken = client.get_queue(other).await?.shard;
        for _ in 0..NAMES_MAX {
            let queue = self.queue("beside").await?;
            client.create_queue(&queue, z4_client::QueuePatch::new()).await?;
            if client.get_queue(&queue).await?.shard != taken {
                return Ok(queue);
            }
        }
        bail!("{} leads only one shard", self.address)
    }

    /// Returns the address of the measured server, `host:port`.
    pub(crate) fn address(&self) -> &str {
        &self.address
    }

    /// Returns how the load connects.
    pub(crate) fn login(&self) -> &Login {
        &self.login
    }

    /// Returns the process of the measured server, if this program has started it.
    pub(crate) fn child(&mut self) -> Option<&mut Server> {
        self.cluster.as_mut().map(|cluster| &mut cluster[self.measured])
    }

    /// Returns how much CPU time the servers have used, seconds. For a running host this is unknown, so it is NaN.
    pub(crate) fn cpu_seconds(&self) -> f64 {
        self.cluster.as_ref().map_or(f64::NAN, |cluster| cluster.pids().map(usage::cpu_seconds).sum())
    }

    /// Returns how often the servers have synced their logs. For a running host this is unknown, so it is NaN.
    pub(crate) async fn log_syncs(&self) -> f64 {
        let Some(cluster) = &self.cluster else { return f64::NAN };
        let mut syncs = 0.0;
        for server in cluster.iter() {
            syncs +=
                metric(&server.metrics.address(), "z4_log_fsync_seconds_count").await.unwrap_or(f64::NAN);
        }
        syncs
    }

    /// Waits until the servers have finished earlier work, such as checkpoints: until they do almost nothing for three
    /// seconds, but at most a minute. For a running host, this simply waits ten seconds.
    pub(crate) async fn until_quiet(&self) {
        until_quiet(|| self.cpu_seconds()).await;
    }

    /// Waits for the first short moment in which the servers do almost nothing, but at most a minute.
    pub(crate) async fn until_idle(&self) {
        for _ in 0..200 {
            let before = self.cpu_seconds();
            tokio::time::sleep(Duration::from_millis(300)).await;
            if before.is_nan() || self.cpu_seconds() - before < 0.015 {
                return;
            }
        }
    }

    /// Returns the process ids of the servers that this program has started.
    pub(crate) fn pids(&self) -> impl Iterator<Item = u32> {
        self.cluster.iter().flat_map(Servers::pids)
    }

    /// Returns the data directory of the measured server.
    pub(crate) fn data_dir(&self) -> Option<PathBuf> {
        self.cluster.as_ref().map(|cluster| cluster.folder().join(&cluster[self.measured].id).join("db"))
    }

    /// Returns the folder of the server's data.
    pub(crate) fn folder(&self) -> Option<&Path> {
        self.cluster.as_ref().map(Servers::folder)
    }

    /// Returns a client for the measured servers, which may do everything.
    ///
    /// # Errors
    /// If the address is not valid.
    pub(crate) fn client(&self) -> Result<Client> {
        match &self.cluster {
            Some(cluster) => Ok(cluster[self.measured].admin()),
            None => Ok(Client::connect([self.address.clone()])?),
        }
    }

    /// Opens `count` connections to the measured server.
    ///
    /// # Errors
    /// If nobody is listening.
    pub(crate) async fn channels(&self, count: usize) -> Result<Vec<Channel>> {
        let mut channels = Vec::with_capacity(count);
        for _ in 0..count {
            channels.push(connect_as(&self.address, &self.login).await?);
        }
        Ok(channels)
    }
}

/// Reads a metric without labels. Returns `None` if that fails, as it does with a secured server.
async fn metric(address: &str, name: &str) -> Option<f64> {
    let mut socket = TcpStream::connect(address).await.ok()?;
    socket.write_all(b"GET /metrics HTTP/1.0\r\nHost: localhost\r\n\r\n").await.ok()?;
    let mut page = String::new();
    tokio::time::timeout(TIMEOUT, socket.read_to_string(&mut page)).await.ok()?.ok()?;
    page.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok())
}

/// Fits the buffers of a server into `memory`, with settings that every release has.
fn shrink(server: &mut Server, memory: u64) {
    for (setting, part) in [("Z4_CHECKPOINT_BYTES", 12), ("Z4_STALL_BYTES", 10), ("Z4_CACHE_BYTES", 24)] {
        server.set(setting, (memory / part).to_string());
    }
}

/// Returns the command that starts `program`, in a control group if there is one.
pub(crate) fn command(program: &Path, cgroup: Option<&Cgroup>) -> Command {
    let Some(cgroup) = cgroup else { return Command::new(program) };
    // The shell enters the control group and then becomes the server, so the server is in it from the beginning.
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", "echo $$ > \"$0\"/cgroup.procs && exec \"$@\""]).arg(cgroup.path()).arg(program);
    shell
}

/// Waits until `cpu_seconds` hardly grows any more. See [`Target::until_quiet`].
pub(super) async fn until_quiet(cpu_seconds: impl Fn() -> f64) {
    const IDLE: f64 = 0.15;
    const SECOND: Duration = Duration::from_secs(1);
    let (mut idle, mut before) = (0, cpu_seconds());
    for second in 0..60 {
        tokio::time::sleep(SECOND).await;
        let now = cpu_seconds();
        idle = if now - before < IDLE { idle + 1 } else { 0 };
        before = now;
        if idle == 3 || now.is_nan() && second == 9 {
            return;
        }
    }
}

/// Returns the name of a queue that does not exist yet.
fn fresh_queue(what: &str) -> String {
    format!("z4-bench/{what}/{}", &z4_client::request_id()[..12])
}
