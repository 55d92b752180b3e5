//! Which hosts may talk to each other, and how a host with empty directories becomes a member.
//!
//! ```text
//! Empty ──asks──> leader of shard 0 ── AddHost or ReplaceHost ──> its log ──> applied: returns the registry
//!   ^ asks again if it was refused, or there is no leader, or a message was lost                       │
//!   └──── if the disk failed: starts again ──── directories with an empty replica of shard 0 <─────────┘ ──> starts
//! ```
//! The registry's commands and answers, and the start from these directories, are the real code of hosts. But the code
//! between connections (`cluster/joining.rs` and `cluster/transport_handler.rs` in `z4-host`) is replaced here: which
//! command the request of a host leads to, whose messages are accepted, and what is written to disk before a host
//! becomes a member.
//!
//! # Not here
//! - Finding a cluster: a host that wants to join always finds a host that is the leader, or believes to be it.
//! - Becoming a member without a restart: here, the host is started again, which opens the same replicas.
//! - Old directories that come back while their successors are in use.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use z4_consensus::Membership;
use z4_env::disk::DiskFaults;
use z4_env::{Disk, Rng};
use z4_host::{Config, Error};
use z4_registry::{Registry, RegistryCommand, RegistryRefusal};
use z4_store::Store;
use z4_types::{HostId, ShardId};
use z4_wal::Wal;

use super::node::DataDirOrigin;
use super::{ClusterSimulation, SPOIL_EVERY};
use crate::checks::{CheckResult, ensure};
use crate::faults;
use crate::net::DeliveredFrame;

/// Time between two requests of a host that wants to join, nanoseconds.
const ASK_AGAIN_NS: u64 = 300_000_000;
/// How often messages about joining are lost: one in this many, until all faults end.
const LOST_EVERY: u64 = 8;
/// The shard of the registry.
const REGISTRY: ShardId = ShardId(0);
/// The shard with the host's own records (`docs/FORMATS.md`, "Local shard").
const LOCAL: ShardId = ShardId(u32::MAX);

/// A request to the registry about a host that is not a member, or should no longer be one.
#[derive(Debug, Clone, Copy)]
pub(super) enum Request {
    /// A host with this instance id wants to join.
    Join(u64),
    /// A host should be removed.
    Remove,
    /// A host should be added with the data directories that it has.
    Add,
}

/// An answer from the leader of the registry.
struct RegistryReply {
    /// The host that the request was about.
    host: usize,
    request: Request,
    /// The number of the host that answered, and how often that host had been started by then.
    by: usize,
    life: u64,
    said: Result<(), Error>,
}

/// Answers that have not been read yet.
#[derive(Default)]
pub(super) struct Answers {
    given: Arc<Mutex<Vec<RegistryReply>>>,
    /// Shared by all open requests: each of them has a clone of this, so the number of clones tells how many are
    /// open.
    awaited: Arc<()>,
}

impl ClusterSimulation {
    /// Returns whether the receiver of a message accepts it. Each host looks into its registry whether the sender is
    /// a member and has the right instance id. If the receiver does not know the sender, the sender can show a newer
    /// registry.
    pub(super) fn is_admitted(&self, to: usize, delivery: &DeliveredFrame) -> bool {
        if self.swarm.host_changes.lax {
            return true;
        }
        let admits = |own: usize, other: &HostId, instance: u64| {
            let Some(registry) = self.nodes[own].registry() else { return true };
            registry.admit(other, instance).is_ok()
                || self.nodes[self.node_of(other)]
                    .registry()
                    .is_some_and(|shown| shown.admit(other, instance).is_ok() && shown.continues(&registry))
        };
        let from = self.node_of(&delivery.from);
        let (sender, receiver) = (&self.nodes[from], &self.nodes[to]);
        // If the sender has a new disk by now, it sent this message before.
        let knows = sender.is_up() && sender.instance == delivery.instance;
        admits(to, &delivery.from, delivery.instance)
            && (!knows || admits(from, &delivery.to, receiver.instance))
    }

    /// Returns the number of a host.
    pub(super) fn node_of(&self, name: &HostId) -> usize {
        self.nodes.iter().position(|node| node.name == *name).expect("a host of this world")
    }

    /// Gives a host empty data directories, so that it will ask to join the cluster.
    pub(super) fn begin_empty(&mut self, at: usize, joins_as: &'static str) {
        let (seed, instance) = (self.changes_rng.next_u64(), self.changes_rng.next_u64().max(1));
        let node = &mut self.nodes[at];
        if node.directories != DataDirOrigin::Absent {
            self.consensus.lost(node.disk_id());
            node.lose_disk(seed);
            node.disks += 1;
            node.disk.set_faults(DiskFaults { writeback_ppm: 20_000, ..DiskFaults::default() });
        }
        (node.directories, node.instance, node.joins_as) = (DataDirOrigin::Empty, instance, joins_as);
    }

    /// Sends a request about `host` to the leader of the registry, or to a host that believes it is the leader.
    pub(super) fn request(&mut self, host: usize, request: Request) {
        let leaders: Vec<usize> =
            self.nodes.iter().filter(|node| node.leads(REGISTRY)).map(|node| node.at).collect();
        if leaders.is_empty() {
            return;
        }
        let by = leaders[self.changes_rng.below(leaders.len() as u64) as usize];
        let name = self.nodes[host].name.clone();
        let command = match request {
            Request::Join(instance) => {
                if self.is_lost(host, by) {
                    return;
                }
                let registry = self.nodes[by].registry().expect("it leads");
                registry.admission(&name, instance, self.nodes[host].config.advertise.clone())
            }
            Request::Remove => RegistryCommand::RemoveHost { host: name },
            Request::Add => {
                let instance = Some(self.nodes[host].instance);
                RegistryCommand::AddHost {
                    host: name,
                    address: self.nodes[host].config.advertise.clone(),
                    instance,
                }
            }
        };
        self.note(format_args!("host {by} is asked for {command:?}"));
        let life = self.nodes[by].lives;
        let (given, awaited) = (Arc::clone(&self.answers.given), self.answers.awaited());
        let reply = move |said| {
            drop(awaited);
            put(&given, RegistryReply { host, request, by, life, said });
        };
        self.nodes[by].ask(command, Box::new(reply));
    }

    /// Returns, by chance, whether a message about joining is lost. These messages do not use the simulated network.
    fn is_lost(&mut self, from: usize, to: usize) -> bool {
        self.net.is_cut(&self.nodes[from].name, &self.nodes[to].name)
            || !self.healed && self.changes_rng.chance(1, LOST_EVERY)
    }

    /// Lets hosts with empty directories ask to join, and handles the answers.
    pub(super) fn let_join(&mut self) -> CheckResult {
        let now = self.now();
        for at in 0..self.nodes.len() {
            let node = &mut self.nodes[at];
            if node.directories == DataDirOrigin::Empty && now >= node.down_until.max(node.ask_at) {
                node.ask_at = now + ASK_AGAIN_NS;
                let request = Request::Join(node.instance);
                self.request(at, request);
            }
        }
        for answer in self.answers.take() {
            self.told(answer)?;
        }
        Ok(())
    }

    fn told(&mut self, answer: RegistryReply) -> CheckResult {
        let RegistryReply { host, request, by, life, said } = answer;
        self.note(format_args!("host {by} says of host {host}, {request:?}: {said:?}"));
        match (request, said) {
            (Request::Join(instance), Ok(())) => {
                let speaker = &self.nodes[by];
                // If that host was restarted since, the command may have been lost with it.
                let registry = speaker.registry().filter(|_| speaker.lives == life);
                let Some(registry) = registry else { return Ok(()) };
                if self.is_lost(by, host) {
                    self.reached.reach("answer to a host that joins lost");
                    return Ok(());
                }
                let node = &self.nodes[host];
                if (node.directories, node.instance) == (DataDirOrigin::Empty, instance) {
                    return self.settle(host, &registry);
                }
            }
            (Request::Join(instance), Err(Error::Registry(refusal))) => {
                self.reached.reach("host that asks to join refused");
                let node = &mut self.nodes[host];
                if matches!(refusal, RegistryRefusal::Removed(_))
                    && (node.directories, node.instance) == (DataDirOrigin::Empty, instance)
                {
                    // It was removed before it had joined. The refusal tells the operator to start with new
                    // directories, so that happens here.
                    node.instance = self.changes_rng.next_u64().max(1);
                }
            }
            (Request::Remove, Ok(())) => self.reached.reach("host removed"),
            (Request::Add, Err(Error::Registry(RegistryRefusal::Removed(_)))) => {
                self.reached.reach("removed directories refused");
            }
            _ => {}
        }
        Ok(())
    }

    /// Makes a host a member of the cluster of `registry`.
    fn settle(&mut self, at: usize, registry: &Registry) -> CheckResult {
        let node = &mut self.nodes[at];
        let Some(replica) = registry.replica_on(REGISTRY, &node.name).map(|replica| replica.id) else {
            return Ok(());
        };
        node.disk.restart();
        if !self.healed && self.changes_rng.chance(1, SPOIL_EVERY) {
            faults::spoil_start(&node.disk, &mut self.changes_rng);
        }
        let disk: Arc<dyn Disk> = Arc::new(node.disk.clone());
        match write_directories(&node.config, &disk, registry, replica, node.instance) {
            Ok(()) => {
                node.directories = DataDirOrigin::Joined;
                let joined = node.joins_as;
                self.reached.reach(joined);
                self.note(format_args!("host {at} has joined"));
            }
            Err(why) => {
                let failed = !node.disk.is_up() || faults::errors(&node.disk.counters()) > 0;
                let seed = self.changes_rng.next_u64();
                // The replicas were never started, so this still counts as the same disk.
                node.lose_disk(seed);
                self.note(format_args!("host {at} has not joined: {why}"));
                ensure!(
                    failed,
                    "FAULT",
                    "host {at} cannot create its directories although the disk has no error: {why}"
                );
                self.reached.reach("joining failed");
            }
        }
        Ok(())
    }
}

fn put(given: &Mutex<Vec<RegistryReply>>, answer: RegistryReply) {
    given.lock().push(answer);
}

impl Answers {
    /// Returns a token that an open request must keep until it is answered or lost. The number of tokens tells how
    /// many requests are open.
    pub(super) fn awaited(&self) -> Arc<()> {
        Arc::clone(&self.awaited)
    }

    /// Returns whether there are open requests that may still add or remove a host.
    pub(super) fn are_awaited(&self) -> bool {
        Arc::strong_count(&self.awaited) > 1
    }

    fn take(&self) -> Vec<RegistryReply> {
        std::mem::take(&mut *self.given.lock())
    }
}

/// Writes the data directories of a new member, with an empty replica of shard 0 and the registry that the member
/// was told. The order is that of a real host: the database file, the log, then the identity files, the one in the
/// data directory last.
fn write_directories(
    config: &Config,
    disk: &Arc<dyn Disk>,
    registry: &Registry,
    replica: u64,
    instance: u64,
) -> Result<(), String> {
    let said = |error: io::Error| error.to_string();
    for dir in [&config.data_dir, &config.peer_dir] {
        disk.create_dir_all(dir).map_err(said)?;
    }
    let store = Store::open(Arc::clone(disk), config.store()).map_err(|error| error.to_string())?;
    write_record(&store, registry, replica).map_err(|error| error.to_string())?;
    drop(store);
    let log = z4_wal::Config {
        dir: config.peer_dir.join("wal"),
        segment_bytes: config.sizes.segment_bytes,
        spares: config.sizes.spare_segments,
        high_water_file: None,
    };
    Wal::open(Arc::clone(disk), log, &BTreeMap::new()).map_err(|error| error.to_string())?;
    let identity = z4_host::HostIdentity {
        cluster: registry.cluster,
        cluster_name: config.cluster_name.clone(),
        host: config.host.clone(),
        instance,
        required: z4_registry::FormatVersions::oldest(),
    };
    z4_host::write_identity(config, &**disk, &identity).map_err(|error| error.to_string())
}

fn write_record(store: &Store, registry: &Registry, replica: u64) -> Result<(), z4_store::Error> {
    let mut shard_store = store.shard(REGISTRY)?;
    shard_store.set_conf(Membership::default().encode());
    let mut local = store.shard(LOCAL)?;
    // Version 1, the replica id, the state "added later, empty", no removed replica ids, and the shard's kind.
    let record = [&[1][..], &replica.to_le_bytes(), &[2], &0_u64.to_le_bytes(), b"registry"].concat();
    // One record, of shard 0, and no lost hosts.
    let head = [1, REGISTRY.0, record.len() as u32].map(u32::to_le_bytes);
    local.set_conf([head.as_flattened(), &record, &[0; 4], &registry.encode()].concat());
    let frozen: Vec<_> = shard_store.freeze().into_iter().chain(local.freeze()).collect();
    store.checkpoint(&frozen).map(drop)
}
