//! The part of a host that keeps in touch with the rest of the cluster. It creates and removes replicas, tells the
//! transport which hosts there are, and asks other hosts what this one needs to know.
//!
//! ```text
//! every 100 ms:  Controller::pass ──> tasks for this module: create or remove a replica, send a command to the registry
//!                the registry     ──> which hosts the transport connects to
//!
//! transport_handler.rs    answers questions of other hosts          changes.rs   changes the registry
//! joining.rs    finds a cluster for a new host            clocks.rs    compares clocks
//! unknown_peers.rs  decides which hosts may connect           replicas.rs  creates and removes replicas
//! invited.rs    adds invited and emptied hosts            recovery.rs  finds hosts that have moved
//! standby.rs    measures the lag of the standby            duplicates.rs  refuses copies of members
//! replacement.rs  checks that a lost disk can be given up  copy_hold.rs  ends the hold of a possible copy
//! ```
//! # Invariants
//! - A replica runs only after its record is on disk. Its data is deleted only after the record was removed on disk.
//! - The host writes to disk that it is a member before it tells anybody.
//! # Not here
//! - Deciding which replicas to create or remove: `controller.rs`.
//! # Caveats
//! - If this host has no replica of a shard, only other hosts know the leader of it. They are asked twice a second.

mod changes;
mod clocks;
mod copy_hold;
mod disks;
mod duplicates;
mod invited;
mod joining;
mod leader_transfer;
mod transport_handler;

mod leaving;

mod recovery;
mod removal;
mod replacement;
mod replicas;
mod standby;
mod unknown_peers;
mod upgrade;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Acquire, Ordering::Relaxed};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::{Mutex, RwLock};
use tokio::task::JoinHandle;
use z4_env::{Clock, Disk, LogLimiter};
use z4_multiraft::Runner;
use z4_registry::Registry;
use z4_transport::Transport;
use z4_types::{ErrorKind, HostId, ShardId, ShardKind};

use crate::clocks::PeerClocks;
use crate::config::Config;
use crate::controller::{Controller, ControllerAction, HostAnnouncement};
use crate::disks::PeerDisks;
use crate::error::Error;
use crate::first_calls::CallName;
use crate::identity::HostIdentity;
use crate::machine::HostMachine;
use crate::open::ReplicaOpener;
use crate::peer_requests::{PeerRequest, PeerResponse};
use crate::records::{self, FirstState, NewReplica, ReplicaRecords};
use crate::routing::Router;
use crate::supervisor::JobSpec;

pub(crate) use transport_handler::TransportHandler;
use unknown_peers::UnknownPeers;

/// The time between two passes of the controller.
const PASS: Duration = Duration::from_millis(100);
/// How often other hosts are asked for the leaders of shards that have no working replica here.
const LEADERS_INTERVAL: Duration = Duration::from_millis(500);
/// Once in this many passes of the controller, clocks are compared. That is every five seconds, so that a clock that
/// was set is noticed soon. It costs a short connection to each host.
const CLOCKS_PASSES: u32 = 50;
/// Clocks are compared after this many passes while too few are known, because new leaders wait for them.
const LACKING_CLOCKS_PASSES: u32 = 5;
/// Once in this many passes of the controller, other hosts are asked how full their disks are. That is every three
/// seconds.
const DISKS_PASSES: u32 = 30;
/// Once in this many passes of the controller, the leader of the registry looks for hosts that were invited. That is
/// every second, so that a host that has just started joins soon.
const INVITED_PASSES: u32 = 10;
/// Once in this many passes, the leader of the registry looks for members that are back with an empty disk.
const EMPTIED_PASSES: u32 = 30;
/// Once in this many passes of the controller, new replicas that could not be opened are tried again.
const REOPEN_PASSES: u32 = 10;
/// Once in this many passes, the secrets and certificates are read again.
const TLS_PASSES: u32 = 10;
/// How long another host has for an answer that needs a change of the registry. There may be an election in between.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(8);

/// How long to wait for another host's reply to a question that it can answer at once.
const QUESTION_TIMEOUT: Duration = Duration::from_secs(2);

/// The arguments of [`Cluster::new`].
pub(crate) struct ClusterParts {
    pub(crate) config: Config,
    pub(crate) identity: HostIdentity,
    pub(crate) opener: ReplicaOpener,
    pub(crate) records: ReplicaRecords,
    pub(crate) speaks: z4_transport::Config,
    pub(crate) router: Arc<Router>,
}

/// This host's copy of the registry, and a newer copy that another host has shown us.
type Registries = (Arc<Registry>, Option<Arc<Registry>>);

/// The connection of a host to its cluster. See the documentation of the module.
pub(crate) struct Cluster {
    config: Config,
    /// The identity of the host when it started.
    identity: HostIdentity,
    /// The identity after the host has joined a cluster, if it did not belong to one when it started.
    joined: OnceLock<HostIdentity>,
    runner: Arc<Runner<HostMachine>>,
    opener: ReplicaOpener,
    records: RwLock<ReplicaRecords>,
    /// Held while the records of replicas are changed on disk. Reading them does not wait for this.
    changing_records: Mutex<()>,
    /// The shards whose new replicas have got a record, but could not be opened yet. Only a pass changes this.
    unopened: Mutex<BTreeSet<ShardId>>,
    controller: Mutex<Controller>,
    disk: Arc<dyn Disk>,
    clock: Arc<dyn Clock>,
    /// The settings for connections to other hosts. The transport uses the same value.
    speaks: z4_transport::Config,
    router: Arc<Router>,
    /// Unknown hosts that are being asked for their registries, and the newest registry that one of them has sent.
    unknown_peers: UnknownPeers,
    /// The registries from which `router.peers` was computed.
    peers_of: Mutex<Option<Registries>>,
    /// The addresses that members have named when they connected.
    named: Mutex<BTreeMap<HostId, String>>,
    duplicates: Mutex<duplicates::Duplicates>,
    /// Whether a member has ended the hold with which this host has started.
    is_confirmed: AtomicBool,
    /// A new replica with a lower id may have run here before, after these files were copied. See `replicas.rs`.
    first_fresh_replica: AtomicU64,
    /// Whether the registry of a host with a copied log is known to be newer than its start.
    has_caught_up: AtomicBool,
    /// See [`crate::HostHandle::is_muted`].
    pub(crate) is_muted: AtomicBool,
    fenced: RwLock<crate::FencedHosts>,
    /// The hosts that have said that this one was removed, and have not accepted it since.
    removed_by: Mutex<BTreeSet<HostId>>,
    /// For each host of the standby: it has everything that was confirmed before this wall time.
    watermarks: Mutex<BTreeMap<HostId, z4_types::Millis>>,
    /// The wall clocks of the other hosts.
    clocks: Mutex<PeerClocks>,
    /// Whether clocks are being compared now.
    comparing: AtomicBool,
    /// How full the disks of the other hosts are.
    disks: Mutex<PeerDisks>,
    /// Whether other hosts are being asked now how full their disks are.
    asking_disks: AtomicBool,
    /// Whether this host is looking for invited hosts now.
    greeting_invited: AtomicBool,
    /// Whether this host is looking for missing members with an empty disk now.
    greeting_missing: AtomicBool,
    /// Whether commands of the controller are in progress.
    commanding: AtomicBool,
    /// Held while this host joins a cluster, so that it does not join two.
    joining_now: tokio::sync::Mutex<()>,
    /// The instance ids with which the other initial peers answered just before this host formed the cluster. Empty if
    /// it has not done that since it started.
    first_instances: Mutex<BTreeMap<HostId, u64>>,
    /// Limits how often the log says that a removed host was stopped too early.
    leaving_lines: LogLimiter,
}

impl Cluster {
    pub(crate) fn new(parts: ClusterParts) -> Self {
        let ClusterParts { config, identity, opener, records, speaks, router } = parts;
        let runner = Arc::clone(&router.local.runner);
        let disk = config.disk.clone();
        let clock = config.clock.clone();
        let first_fresh_replica = AtomicU64::new(if config.has_copied_log { u64::MAX } else { 0 });

        let own = HostAnnouncement {
            host: config.host.clone(),
            instance: identity.instance,
            address: config.advertise.clone(),
            doors: config.doors.clone(),
            tags: config.tags.clone(),
            secured: config.tls.is_some(),
        };
        let controller = Controller::new(own, config.machines.clone());
        let clocks = Mutex::new(PeerClocks::new(config.host.clone()));

        let is_muted = AtomicBool::new(config.is_new_fork);

        Self {
            config,
            identity,
            joined: OnceLock::new(),
            named: Mutex::default(),
            duplicates: Mutex::default(),
            is_confirmed: AtomicBool::new(false),
            first_fresh_replica,
            has_caught_up: AtomicBool::new(false),
            is_muted,
            watermarks: Mutex::default(),
            fenced: RwLock::new(opener.fenced()),
            removed_by: Mutex::default(),
            runner,
            opener,
            records: RwLock::new(records),
            changing_records: Mutex::default(),
            unopened: Mutex::default(),
            controller: Mutex::new(controller),
            disk,
            clock,

            speaks,
            router,
            unknown_peers: UnknownPeers::default(),
            peers_of: Mutex::default(),

            clocks,
            comparing: AtomicBool::new(false),
            disks: Mutex::default(),
            asking_disks: AtomicBool::new(false),
            greeting_invited: AtomicBool::new(false),
            greeting_missing: AtomicBool::new(false),
            commanding: AtomicBool::new(false),
            joining_now: tokio::sync::Mutex::new(()),

            first_instances: Mutex::default(),
            leaving_lines: LogLimiter::new(leaving::LINES_GAP),
        }
    }

    /// Runs the controller and the other jobs of a member, until the host stops.
    pub(crate) async fn live(this: Weak<Self>) {
        let Some(cluster) = this.upgrade() else { return };
        if !cluster.identity().is_member() {
            tokio::spawn(cluster.job("join", joining::seek));
        }

        // They end with this task.
        let mut helpers = tokio::task::JoinSet::new();
        helpers.spawn(cluster.job("peer-contact", recovery::keep_in_touch));
        helpers.spawn(cluster.job("incident-reports", recovery::report_incidents));
        if cluster.may_be_copy() {
            helpers.spawn(cluster.job("copy-hold", copy_hold::seek_confirmation));
        }
        if cluster.config.has_copied_log {
            helpers.spawn(cluster.job("copy-age", replicas::catch_up_with_registry));
        }
        helpers.spawn(cluster.job("upgrade", upgrade::follow));
        helpers.spawn(cluster.job("standby", standby::follow));
        helpers.spawn(cluster.job("leader-hints", Self::follow_leaders));
        let router = Arc::clone(&cluster.router);
        helpers.spawn(cluster.job("failover", move |_| Arc::clone(&router).watch_awaited()));
        let router = Arc::clone(&cluster.router);
        helpers.spawn(cluster.job("link-check", move |_| Arc::clone(&router).watch_links()));
        let router = Arc::clone(&cluster.router);
        helpers.spawn(cluster.job("registry-refresh", move |_| Arc::clone(&router).keep_registry_fresh()));

        let controller = cluster.job("controller", Self::run_controller);
        drop(cluster);
        controller.await;
    }

    /// Returns a supervised job that does not keep the `Cluster` alive.
    fn job<Run: Future<Output = ()> + Send + 'static>(
        self: &Arc<Self>,
        name: &'static str,
        start: impl Fn(Weak<Self>) -> Run + Send + 'static,
    ) -> BoxFuture<'static, ()> {
        let this = Arc::downgrade(self);
        self.router.supervisor.run(JobSpec::new(name), move |_| start(Weak::clone(&this)))
    }

    /// Runs the controller, pass by pass, until the host stops. Between passes it does not keep the `Cluster` alive.
    async fn run_controller(this: Weak<Self>) {
        let mut refreshing = None;
        for pass in 0_u32.. {
            let Some(cluster) = this.upgrade().filter(|cluster| !cluster.is_stopped()) else { return };
            cluster.pass(pass).await;

            if pass.is_multiple_of(CLOCKS_PASSES) {
                cluster.warn_of_leaving();
                let registry = cluster.registry();
                let now_ns = cluster.clock.monotonic_ns();
                let needs_hint =
                    |shard| registry.shard(shard).is_some() && cluster.router.local.elected(shard).is_none();
                cluster.router.routes().forget_old(needs_hint, now_ns);
            }

            // Reading certificates can block on the disk.
            if let Some(tls) = cluster.config.tls.clone().filter(|_| pass.is_multiple_of(TLS_PASSES))
                && refreshing.as_ref().is_none_or(JoinHandle::is_finished)
            {
                refreshing = Some(tokio::spawn(crate::blocking::run_blocking(move || tls.refresh())));
            }

            // The rest runs in the background, so that a host that does not answer delays nothing else. The flags keep
            // a slow job from being started twice.
            let compare = pass.is_multiple_of(CLOCKS_PASSES)
                || cluster.peer_clocks().is_empty()
                || pass.is_multiple_of(LACKING_CLOCKS_PASSES) && cluster.lacks_clocks();
            if compare && !cluster.comparing.swap(true, Relaxed) {
                let cluster = Arc::clone(&cluster);
                tokio::spawn(async move {
                    cluster.router.supervisor.run_once("clocks", cluster.compare_clocks()).await;
                    cluster.comparing.store(false, Relaxed);
                });
            }
            // The first question often comes before the others listen. Without answers, a full leader keeps its shards.
            let lacks_disks =
                pass < DISKS_PASSES && cluster.all_disks().len() < cluster.registry().members().count();
            if (lacks_disks || pass.is_multiple_of(DISKS_PASSES)) && !cluster.asking_disks.swap(true, Relaxed)
            {
                let cluster = Arc::clone(&cluster);
                tokio::spawn(async move {
                    cluster.router.supervisor.run_once("disks", cluster.ask_disks()).await;
                    cluster.asking_disks.store(false, Relaxed);
                });
            }
            if pass.is_multiple_of(INVITED_PASSES) && !cluster.greeting_invited.swap(true, Relaxed) {
                let cluster = Arc::clone(&cluster);
                tokio::spawn(async move {
                    cluster.router.supervisor.run_once("invited-hosts", cluster.add_invited()).await;
                    cluster.greeting_invited.store(false, Relaxed);
                });
            }
            if pass.is_multiple_of(EMPTIED_PASSES) && !cluster.greeting_missing.swap(true, Relaxed) {
                let cluster = Arc::clone(&cluster);
                tokio::spawn(async move {
                    cluster.router.supervisor.run_once("emptied-hosts", cluster.add_emptied()).await;
                    cluster.greeting_missing.store(false, Relaxed);
                });
            }

            drop(cluster);
            tokio::time::sleep(PASS).await;
        }
    }

    fn is_stopped(&self) -> bool {
        self.transport().is_err()
    }

    /// Returns the name and the ids of this host.
    pub(crate) fn identity(&self) -> &HostIdentity {
        self.joined.get().unwrap_or(&self.identity)
    }

    pub(crate) fn registry(&self) -> Arc<Registry> {
        Arc::clone(&self.opener.published.read())
    }

    fn transport(&self) -> Result<Arc<Transport>, Error> {
        self.router.transport()
    }

    fn leads(&self, shard: ShardId) -> bool {
        self.router.local.leads(shard)
    }

    /// Asks the host at `address`. If `expects` is given and a host with another name answers, that is an error.
    /// Returns who has answered, and the answer.
    pub(super) async fn ask(
        &self,
        address: &str,
        expects: Option<&HostId>,
        question: PeerRequest,
        timeout: Duration,
    ) -> Result<(z4_transport::HostIdentity, PeerResponse), Error> {
        let failed = |error: z4_transport::Error| Error::Peer(error.kind(), error.to_string());
        let name = CallName::of(&question);
        let answer =
            self.transport()?.ask(address, expects, question.into_bytes(), timeout).await.map_err(failed)?;
        let said = PeerResponse::read(answer.body)?;
        self.router.first_calls.made(name, &answer.from.host, &said);
        Ok((answer.from, said))
    }

    /// Runs one pass of the controller, and does the work that it returns.
    async fn pass(self: &Arc<Self>, number: u32) {
        self.set_peers();
        self.review_removal();
        let this = Arc::clone(self);
        let answer = self.router.local.look(move |driver| {
            // A removed host rejects all calls, so a shard that it leads would serve nobody.
            if this.router.removed.load(Relaxed) {
                driver.hand_over();
            }

            // This is read first, because it vouches only for a registry that is read after it.
            let has_caught_up = this.has_caught_up.load(Acquire);
            let (registry, records) = (this.registry(), this.records());
            let mut controller = this.controller.lock();
            let mut unfit = this.hosts_with_wrong_clocks();
            unfit.extend(this.apply_disk_limits(driver));
            crate::controller::avoid_broken_links(&mut unfit, this.router.cut_links(), &registry);
            controller.set_unfit_leaders(unfit);
            controller.set_full_hosts(crate::disks::full(&this.all_disks()));
            controller.set_stopping_hosts(this.router.stop_permit.stopping_hosts(&this.config.host));
            controller.set_impaired_hosts(this.router.impaired_hosts());
            this.note_hanging(driver);
            let standby = registry.hosts.iter().filter(|host| host.is_standby());
            driver.set_standby(standby.map(|host| host.id.clone()).collect());
            driver.hear_clocks(this.walls(), crate::clocks::counted(&registry, &this.config.host));
            let errands = controller.pass(driver, &registry, &records);

            let changes_replicas =
                errands.iter().any(|errand| !matches!(errand, ControllerAction::Command(_)));
            if has_caught_up && !changes_replicas && this.unopened().is_empty() {
                driver.confirm_routes();
            }
            (errands, registry)
        });
        let Ok((errands, registry)) = answer.await else { return };

        let mut commands = Vec::new();
        let (mut create, mut remove) = (Vec::new(), Vec::new());
        for errand in errands {
            match errand {
                ControllerAction::Create(shard, replica) => {
                    create.extend(records::new_replica(&registry, shard, replica))
                }
                ControllerAction::Remove(shard, _) => remove.push(shard),
                ControllerAction::Command(command) => commands.push(command),
            }
        }
        self.send_commands(commands);
        if !remove.is_empty() {
            self.remove_replicas(remove).await;
        }
        let reopens = number.is_multiple_of(REOPEN_PASSES) && !self.unopened().is_empty();
        if (reopens || !create.is_empty())
            && let Err(error) = self.add_replicas(create).await
        {
            tracing::warn!(%error, "replicas cannot be created; will retry");
        }
    }

    fn records(&self) -> ReplicaRecords {
        self.records.read().clone()
    }

    /// Makes this host a member of the cluster with this `registry`. Either it `forms` the cluster together with
    /// others, or it was admitted to an existing one.
    async fn become_member(self: &Arc<Self>, registry: Registry, forms: bool) -> Result<(), Error> {
        // We can be admitted in two ways at once, by our own request and by an operator's. The second one finds it
        // done.
        let _turn = self.joining_now.lock().await;
        if self.identity().is_member() {
            return if self.identity().cluster == registry.cluster {
                Ok(())
            } else {
                Err(Error::Peer(ErrorKind::Invalid, "this host belongs to another cluster".into()))
            };
        }

        // If this release cannot run the cluster, the directories must stay as they are.
        let required = upgrade::required_to_join(&registry, &self.config.machines.versions())?;

        let own = &self.config.host;
        let shard = ShardId(0);
        let replicas = if forms {
            records::first_replicas(&registry, own)
        } else {
            let placed = registry.replica_on(shard, own).map(|replica| replica.id);
            let placed = placed.ok_or_else(|| {
                Error::Peer(ErrorKind::Invalid, format!("host {own} is not in the registry"))
            })?;
            let joined = NewReplica {
                shard,
                kind: ShardKind::REGISTRY,
                replica: placed,
                first_state: FirstState::Joined,
            };
            let late =
                self.config.first_registry().map(|first| records::late_replicas(&first, &registry, own));
            [joined].into_iter().chain(late.unwrap_or_default()).collect()
        };

        let identity = HostIdentity { cluster: registry.cluster, required, ..self.identity.clone() };
        // The records come first and the identity last. If the host crashes in between, it starts again as one
        // without a cluster.
        let cluster = registry.cluster;
        self.add_first_replicas(replicas, Some(registry.clone()), identity.clone()).await?;

        // Our replica of shard 0 is empty until its snapshot arrives. Meanwhile we use the registry that we were told.
        if !forms {
            let mut published = self.opener.published.write();
            if !published.is_known() {
                *published = Arc::new(registry);
            }
        }

        self.speaks.set_cluster(cluster);
        // Nobody else sets it: this function does, and only one call at a time.
        let _ = self.joined.set(identity);
        self.set_peers();
        tracing::info!(%cluster, formed = forms, "this host is a member of a cluster");
        Ok(())
    }

    /// Tells the transport which hosts to connect to: the members, and removed hosts that still have replicas.
    /// Connections to all others are closed.
    fn set_peers(&self) {
        let registry = self.registry();
        let shown = self.unknown_peers.shown(&registry);
        let mut peers_of = self.peers_of.lock();
        let is_told = peers_of.as_ref().is_some_and(|(own, newer)| {
            Arc::ptr_eq(own, &registry) && newer.as_ref().map(Arc::as_ptr) == shown.as_ref().map(Arc::as_ptr)
        });
        let Ok(transport) = self.transport() else { return };
        if is_told {
            return;
        }
        let mut wanted = BTreeMap::new();
        for known in [Some(&registry), shown.as_ref()].into_iter().flatten() {
            wanted.extend(
                known
                    .hosts_with_data()
                    .filter(|host| !self.is_fenced(known, &host.id))
                    .map(|host| (host.id.clone(), self.router.address(host))),
            );
        }
        if let Some(tls) = &self.config.tls {
            let allowed = registry.open_hosts().any(|host| host.id != self.config.host);
            if tls.allow_plain_hosts(allowed) && !allowed {
                // A restart begins with the registry of the last checkpoint, which would open the port again.
                self.runner.look(|driver| driver.want_checkpoint());
            }
        }
        transport.set_peers(&wanted);
        *self.router.peers.write() = wanted;
        *peers_of = Some((registry, shown));
    }

    /// Keeps asking for leaders. This is no part of a pass, because passes stand still while the driver's thread hangs.
    async fn follow_leaders(this: Weak<Self>) {
        while let Some(cluster) = this.upgrade() {
            cluster.ask_leaders().await;
            drop(cluster);
            tokio::time::sleep(LEADERS_INTERVAL).await;
        }
    }

    /// Asks other hosts for the leaders of shards that have no working replica here.
    async fn ask_leaders(self: &Arc<Self>) {
        let registry = self.registry();
        let records = self.records();
        let is_outlier = self.router.local.is_outlier();
        let lives =
            |shard: &ShardId| !is_outlier && records.get(shard).is_some_and(|record| record.replica > 0);
        let mut hosts = BTreeSet::new();
        for shard in registry.shards.iter().filter(|shard| !lives(&shard.id)) {
            let known =
                self.router.reported_leader(shard.id).and_then(|id| registry.host_of_replica(shard.id, id));
            if let Some(host) = known {
                hosts.insert(&host.id);
            } else {
                // Any one of them may be down, so all are asked.
                hosts.extend(shard.replicas.iter().map(|replica| &replica.host));
            }
        }
        let mut asked = tokio::task::JoinSet::new();
        for host in registry.hosts.iter().filter(|host| hosts.contains(&host.id)) {
            let (this, id, address) = (Arc::clone(self), host.id.clone(), host.address.clone());
            asked.spawn(async move {
                this.ask(&address, Some(&id), PeerRequest::Leaders(()), QUESTION_TIMEOUT).await
            });
        }
        let mut told = BTreeMap::new();
        while let Some(answer) = asked.join_next().await {
            if let Ok(Ok((_, PeerResponse::Leaders(all)))) = answer {
                told.extend(
                    all.leaders
                        .into_iter()
                        .map(<(ShardId, u64)>::from)
                        .filter(|(shard, id)| *id > 0 && !lives(shard)),
                );
                // Calls can use this answer while we wait for a host that is down.
                self.router.reported_leaders.write().extend(&told);
            }
        }
        *self.router.reported_leaders.write() = told;
    }
}
