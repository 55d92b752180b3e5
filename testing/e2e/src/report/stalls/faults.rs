//! The faults that leave a host half dead, and the cluster on which they are made. z4 does not know of the test.
//!
//! Each host has a file system of its own, 1,024 descriptors, a name that must be resolved, and a group id by which the
//! firewall knows its packets.

use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use rustix::process::{Resource, Rlimit, Signal, getrlimit, setrlimit};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use z4_client::{NewTask, TaskId};
use z4_env::{Rng as _, SeededRng};
use z4_proto::v1::UpgradeRequest;
use z4_testkit::Servers;

use super::disks::Disk;
use super::probes::PAYLOAD;
use crate::report::PROBE;
use crate::report::faults::FIRST_GROUP;
use crate::slow_calls::{self, FOR_EVER, SlowCall};
use crate::store::WAIT;
use crate::tools::shell;
use Fault::*;

/// So many idle connections leave a host almost none of its descriptors.
const FLOOD: usize = 1_010;

/// All rows of the table.
pub(super) const ROWS: &[Row] = &[
    Row::new("kill", &[Kill]),
    Row::new("frozen-disk", &[FrozenDisk]),
    Row::new("packets", &[PacketsOut, PacketsIn]),
    Row::new("packets-out", &[PacketsOut]),
    Row::new("packets-in", &[PacketsIn]),
    Row::new("slow-fsync", &[SlowFsync]),
    Row::new("hung-reads", &[HungReads]),
    Row::new("hung-pool-reads", &[HungPoolReads]),
    Row::new("unread-stderr+kill", &[UnreadStderr, Kill]),
    Row::new("slow-dns+restart", &[SlowDns, Kill, Start]),
    Row::new("empty-disk", &[Kill, EmptyDisk, Start]),
    Row::new("full-disk", &[FullDisk]),
    Row::new("connections", &[Connections]),
    Row::new("sigstop", &[Stop]),
    Row::new("packets-to-clients-too", &[PacketsOut, PacketsToClients]),
    Row::new("frozen-disk+hung-reads", &[FrozenDisk, HungReads]),
    Row { hosts: 4, has_operator: true, ..Row::new("frozen-disk+replaced", &[FrozenDisk]) },
    Row { hosts: 4, has_operator: true, ..Row::new("packets+replaced", &[PacketsOut, PacketsIn]) },
    Row { hosts: 5, ..Row::new("hung-reads-3-of-5", &[HungReads]) },
    Row { hosts: 5, voters: 5, elsewhere: &[Kill], ..Row::new("frozen-disk+other-killed", &[FrozenDisk]) },
    Row {
        hosts: 5,
        voters: 5,
        elsewhere: &[SlowFsync],
        ..Row::new("packets+other-slow", &[PacketsOut, PacketsIn])
    },
];

/// The faults of one round.
pub(super) struct Row {
    pub(super) name: &'static str,
    faults: &'static [Fault],
    /// What another follower gets at the same time.
    elsewhere: &'static [Fault],
    hosts: usize,
    voters: usize,
    /// Whether the fault lasts until the host's replicas are replaced. See `operator.rs`.
    pub(super) has_operator: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Fault {
    Kill,
    Start,
    Stop,
    FrozenDisk,
    /// Packets above 1,400 bytes are lost on their way to other hosts.
    PacketsOut,
    PacketsIn,
    PacketsToClients,
    SlowFsync,
    HungReads,
    /// Reads take as long as on a cloud disk, which sends their shards to the pool. There they hang.
    HungPoolReads,
    /// On all hosts.
    UnreadStderr,
    /// On all hosts.
    SlowDns,
    EmptyDisk,
    FullDisk,
    Connections,
}

/// The cluster of a round.
pub(super) struct FaultCluster {
    /// The first field, so that the disks are thawed before the hosts are killed.
    pub(super) faults: Faults,
    pub(super) servers: Servers,
}

/// What is needed to make the faults, and to end them.
#[derive(Default)]
pub(super) struct Faults {
    disks: Vec<Disk>,
    /// Tasks that are on the disk, and not in memory.
    cold: Vec<TaskId>,
    clients: JoinSet<()>,
}

impl Row {
    const fn new(name: &'static str, faults: &'static [Fault]) -> Self {
        Self { name, faults, elsewhere: &[], hosts: 3, voters: 3, has_operator: false }
    }

    /// Returns whether the host must say that it is impaired. It cannot if its long answers are lost.
    pub(super) fn impairs(&self) -> bool {
        self.has(&[FrozenDisk, PacketsOut, PacketsIn, SlowFsync, HungReads, HungPoolReads])
            && !self.has(&[PacketsToClients])
    }

    /// Returns whether the host cannot even tell its clients to leave.
    pub(super) fn is_silent(&self) -> bool {
        self.has(&[Stop])
    }

    /// Returns whether the host must come back while the fault lasts.
    pub(super) fn restarts(&self) -> bool {
        self.has(&[Start])
    }

    fn has(&self, any: &[Fault]) -> bool {
        self.faults.iter().any(|fault| any.contains(fault))
    }
}

impl FaultCluster {
    pub(super) async fn start(programs: &Path, row: &Row) -> Result<Self> {
        let program = || {
            let mut command = Command::new("prlimit");
            command.arg("--nofile=1024").arg(programs.join("z4"));
            command
        };
        let servers = Servers::new(&std::env::temp_dir(), row.hosts, program)?;
        let mut stage = Self { faults: Faults::default(), servers };
        stage.configure(row).await?;
        stage.servers.start().await?;

        // We want to measure the newest cluster version, which a new cluster reaches after a moment.
        for server in stage.servers.iter() {
            let is_settled = async || {
                let upgrade = server.admin().get_upgrade(UpgradeRequest {}).await?;
                ensure!(
                    upgrade.hosts.iter().all(|host| host.newest_version == upgrade.version),
                    "{upgrade:?}"
                );
                Ok(true)
            };
            WAIT.until("the cluster has its version", is_settled).await?;
        }

        // Random payloads, because others would be compressed until they fit into the cache.
        let mut rng = SeededRng::new(1);
        let mut task = || {
            let payload = Vec::from_iter((0..PAYLOAD.len() / 8).flat_map(|_| rng.next_u64().to_le_bytes()));
            NewTask::new(payload).delay(FOR_EVER)
        };
        let admin = stage.servers[0].admin();
        for _ in 0..if row.has(&[HungReads, HungPoolReads]) { 20 } else { 1 } {
            let ids = admin.create_batch(PROBE, Vec::from_iter((0..50).map(|_| task()))).await?;
            stage.faults.cold.extend(ids.into_iter().flatten());
        }
        Ok(stage)
    }

    async fn configure(&mut self, row: &Row) -> Result<()> {
        let folder = self.servers.folder().to_owned();
        shell(&folder, "nft flush ruleset").await?;
        slow_calls::preload(&mut self.servers).await?;

        let named = |server: &z4_testkit::Server| format!("localhost:{}", server.peer.number());
        let peers =
            Vec::from_iter(self.servers.iter().map(|server| format!("{}={}", server.id, named(server))));
        for (at, server) in self.servers.iter_mut().enumerate() {
            self.faults.disks.push(Disk::mount(&folder.join(&server.id)).await?);
            let settings = [
                ("Z4_BIND_ADDR", "127.0.0.1".into()),
                ("Z4_PEER_ADVERTISE_ADDR", named(server)),
                ("Z4_SERVICE_ADVERTISE_ADDR", server.service.address()),
                ("Z4_INITIAL_PEERS", peers.join(",")),
                ("Z4_REPLICATION", row.voters.to_string()),
                // With these, a few seconds are enough for new files, checkpoints and reads from the disk.
                ("Z4_LOG_SEGMENT_BYTES", "16MiB".into()),
                ("Z4_CHECKPOINT_BYTES", "1MiB".into()),
                ("Z4_CACHE_BYTES", "1MiB".into()),
            ];
            server.command.gid((FIRST_GROUP + at) as u32).envs(settings);
        }
        Ok(())
    }
}

impl Faults {
    pub(super) async fn begin(
        &mut self,
        servers: &mut Servers,
        row: &Row,
        victim: usize,
        other: usize,
    ) -> Result<()> {
        for (faults, at) in [(row.elsewhere, other), (row.faults, victim)] {
            for fault in faults {
                self.make(servers, *fault, at).await?;
            }
        }
        Ok(())
    }

    /// Ends all faults on all hosts.
    pub(super) async fn end(&mut self, servers: &mut Servers) -> Result<()> {
        self.clients.shutdown().await;
        shell(servers.folder(), "nft flush ruleset").await?;
        for at in 0..servers.len() {
            self.disks[at].heal();
            for call in [SlowCall::Fsync, SlowCall::Read, SlowCall::PoolRead, SlowCall::Stderr, SlowCall::Dns]
            {
                call.set(servers, at, Duration::ZERO)?;
            }
            match servers[at].pid() {
                Some(_) => servers[at].signal(Signal::CONT)?,
                None => servers[at].start()?,
            }
        }
        Ok(())
    }

    async fn make(&mut self, servers: &mut Servers, fault: Fault, at: usize) -> Result<()> {
        let group = FIRST_GROUP + at;
        let mut all = 0..servers.len();
        match fault {
            Kill => servers[at].kill(),
            Start => servers[at].start(),
            Stop => servers[at].signal(Signal::STOP),
            FrozenDisk => self.disks[at].freeze().await,
            FullDisk => self.disks[at].fill().await,
            EmptyDisk => shell(&servers.folder().join(&servers[at].id), "rm -r db peer").await.map(drop),
            PacketsOut => lose_packets(servers, at, &format!("ct mark 1 meta skgid {group}")).await,
            PacketsIn => lose_packets(servers, at, &format!("ct mark 1 meta skgid != {group}")).await,
            PacketsToClients => lose_packets(servers, at, &format!("meta skgid {group}")).await,
            SlowFsync => SlowCall::Fsync.set(servers, at, Duration::from_secs(3)),
            UnreadStderr => all.try_for_each(|at| SlowCall::Stderr.set(servers, at, FOR_EVER)),
            SlowDns => all.try_for_each(|at| SlowCall::Dns.set(servers, at, Duration::from_secs(5))),
            HungReads => self.hang_reads(SlowCall::Read, servers, at),
            HungPoolReads => {
                SlowCall::Read.set(servers, at, Duration::from_millis(1))?;
                self.hang_reads(SlowCall::PoolRead, servers, at)
            }
            Connections => self.flood(&servers[at].service.address()),
        }
    }

    /// Also lets a client read old tasks there, because the load alone may find all that it needs in memory.
    fn hang_reads(&mut self, reads: SlowCall, servers: &Servers, at: usize) -> Result<()> {
        reads.set(servers, at, FOR_EVER)?;
        let client = servers[at].admin();
        let cold = self.cold.clone();
        self.clients.spawn(async move {
            for id in cold.into_iter().step_by(37).cycle() {
                drop(client.get_stale(id).await);
                tokio::time::sleep(super::probes::INTERVAL).await;
            }
        });
        Ok(())
    }

    fn flood(&mut self, address: &str) -> Result<()> {
        let maximum = getrlimit(Resource::Nofile).maximum;
        setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;
        for _ in 0..FLOOD {
            let connecting = TcpStream::connect(address.to_owned());
            self.clients.spawn(async {
                let _open = connecting.await;
                std::future::pending().await
            });
        }
        Ok(())
    }
}

/// Loses the large packets that match `which`. The connections between host `at` and other hosts have the mark 1.
async fn lose_packets(servers: &Servers, at: usize, which: &str) -> Result<()> {
    let group = FIRST_GROUP + at;
    let own = servers[at].peer.number();
    let all = Vec::from_iter(servers.iter().map(|server| server.peer.number().to_string())).join(", ");

    // The sender is known only on the way out. But a packet that is dropped there gives its sender an error.
    let rules = format!(
        "table ip z4 {{
            chain out {{
                type filter hook output priority 0
                tcp dport {own} ct mark set 1
                tcp sport {own} ct mark set 1
                meta skgid {group} tcp dport {{ {all} }} ct mark set 1
                {which} meta length > 1400 meta mark set 1
            }}
            chain in {{
                type filter hook input priority 0
                meta mark 1 drop
            }}
        }}"
    );
    shell(servers.folder(), &format!("echo '{rules}' | nft -f -")).await.map(drop)
}
