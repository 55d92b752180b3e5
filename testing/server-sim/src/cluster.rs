//! A cluster of simulated servers, and how clients and operators reach it.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use z4_host::{Config, HostHandle, MachineCatalog, ShardState};
use z4_net::{HostTls, SecretSource, TlsConfig};
use z4_service::{QueueSelection, ReplicaAgreement, with_keys, with_tasks};
use z4_types::{ClusterVersion, ErrorKind, Failure};

use crate::counter::Counter;
use crate::server::{ADMIN, Call, Server, call};
use crate::world::{Link, millis, note, one_in, pick, with_network};

/// How long a client waits for one host before it tries another.
pub(crate) const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);
/// The same for an operator.
const OPERATOR_TIMEOUT: Duration = Duration::from_secs(10);
/// Longer than any fault. Whatever has not happened by then is stuck.
const WAIT_MAX: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// This secret protects nothing. It is fixed so that sealed data has the same bytes in every run.
const SECRET: &str = include_str!("test-secret.txt");

/// The settings that all hosts of a cluster share.
#[derive(Debug, Clone)]
pub(crate) struct ClusterOptions {
    pub(crate) hosts: usize,
    pub(crate) is_secured: bool,
    /// The newest cluster version that the hosts' program supports.
    pub(crate) version: Cell<ClusterVersion>,
    /// The size of a log segment and of a checkpoint. Small ones make snapshots frequent.
    pub(crate) segment_bytes: usize,
    /// Whether the hosts know each other from the start, instead of joining the first one.
    pub(crate) has_initial_peers: bool,
    pub(crate) awaits_restore: bool,
}

pub(crate) struct Cluster {
    pub(crate) options: ClusterOptions,
    domain: &'static str,
    /// The servers that clients use.
    servers: RefCell<Vec<Rc<Server>>>,
    servers_created: Cell<u8>,
}

impl ClusterOptions {
    pub(crate) fn random() -> Self {
        Self {
            hosts: pick(&[3, 3, 3, 3, 4, 5]),
            is_secured: one_in(4),
            version: Cell::new(if one_in(6) { ClusterVersion::OLDEST } else { ClusterVersion::NEWEST }),
            segment_bytes: pick(&[16 << 10, 64 << 10]),
            has_initial_peers: !one_in(4),
            awaits_restore: false,
        }
    }

    /// Gives `config` the state machines of the current program.
    pub(crate) fn install_program(&self, config: Config) -> Config {
        let machines =
            MachineCatalog::new().with(Counter::KIND, |_| Counter).with_cluster_version(self.version.get());
        with_keys(with_tasks(config.with_machines(machines), 2))
    }
}

impl Cluster {
    pub(crate) fn empty(options: ClusterOptions, domain: &'static str) -> Rc<Self> {
        Rc::new(Self { options, domain, servers: RefCell::default(), servers_created: Cell::new(0) })
    }

    /// Starts the hosts at slightly different times, and waits until they have formed a cluster.
    pub(crate) async fn form(options: ClusterOptions, domain: &'static str) -> Rc<Self> {
        let cluster = Self::empty(options, domain);
        for _ in 0..cluster.options.hosts {
            cluster.enlist(&cluster.new_server());
        }
        if cluster.options.has_initial_peers {
            cluster.set_initial_peers();
        }
        for server in cluster.servers() {
            server.start();
            sleep(millis(0..300)).await;
        }
        cluster.wait_until_settled().await;
        cluster
    }

    /// Creates a stopped server that would join this cluster, or found it. Clients do not know it yet.
    pub(crate) fn new_server(&self) -> Rc<Server> {
        let number = self.servers_created.replace(self.servers_created.get() + 1);
        let name = char::from(b'a' + number).to_string();
        let mut config = self.options.install_program(Config::single(&name, "/z4".as_ref()));
        if number > 0 {
            config = config.with_join(self.servers().iter().map(|server| server.address()));
        }
        config.awaits_restore = self.options.awaits_restore;
        config.sizes.segment_bytes = self.options.segment_bytes as u64;
        config.sizes.driver.checkpoint_bytes = self.options.segment_bytes;
        config.sizes.log_segments_max = 4;
        if self.options.is_secured {
            let secrets = Some(SecretSource::Text(SECRET.into()));
            config.tls = Some(
                HostTls::open(TlsConfig { host: name, secrets, ..TlsConfig::default() })
                    .expect("the secret is valid"),
            );
        }
        Server::new(config, self.domain)
    }

    pub(crate) fn set_initial_peers(&self) {
        let peers = Vec::from_iter(self.servers().iter().map(|server| (server.id.clone(), server.address())));
        for server in self.servers() {
            let mut config = server.config.borrow_mut();
            config.initial_peers.clone_from(&peers);
            config.join.clear();
            config.bootstrap = false;
        }
    }

    /// Points each host at all the others, so that one that loses its disk can find them.
    pub(crate) fn set_join_addresses(&self) {
        for server in self.servers() {
            let others = Vec::from_iter(self.others(&server).iter().map(|other| other.address()));
            server.config.replace_with(|config| config.clone().with_join(others));
            server.config.borrow_mut().initial_peers.clear();
        }
    }

    /// Tells clients about a server.
    pub(crate) fn enlist(&self, server: &Rc<Server>) {
        self.servers.borrow_mut().push(Rc::clone(server));
    }

    /// Tells clients not to use a server any more.
    pub(crate) fn delist(&self, server: &Server) {
        self.servers.borrow_mut().retain(|other| other.id != server.id);
    }

    pub(crate) fn servers(&self) -> Vec<Rc<Server>> {
        self.servers.borrow().clone()
    }

    pub(crate) fn others(&self, server: &Server) -> Vec<Rc<Server>> {
        self.servers().into_iter().filter(|other| other.id != server.id).collect()
    }

    pub(crate) fn any_server(&self) -> Rc<Server> {
        pick(&self.servers.borrow())
    }

    /// Returns the next server in the list, which is where a client goes after a failure.
    pub(crate) fn server_after(&self, server: &Server) -> Rc<Server> {
        let servers = self.servers.borrow();
        let next = servers.iter().position(|other| other.id == server.id).map_or(0, |at| at + 1);
        Rc::clone(&servers[next % servers.len()])
    }

    /// Repeats a call on one host after another, until it succeeds or fails for good.
    pub(crate) async fn retry<T>(&self, what: &str, user: &str, call: &Call<'_, T>) -> Result<T, Failure> {
        let timeout = if user == ADMIN { OPERATOR_TIMEOUT } else { ATTEMPT_TIMEOUT };
        let began = Instant::now();
        let mut server = self.any_server();
        loop {
            match server.call(what, user, timeout, call).await {
                Err(failure) if is_transient(&failure) => {
                    assert!(began.elapsed() < WAIT_MAX, "`{what}` keeps failing: {failure:?}")
                }
                answer => return answer,
            }
            server = self.server_after(&server);
            sleep(millis(50..300)).await;
        }
    }

    /// Like [`Cluster::retry`], for a call that must succeed.
    pub(crate) async fn must<T>(&self, what: &str, user: &str, call: &Call<'_, T>) -> T {
        self.retry(what, user, call)
            .await
            .unwrap_or_else(|failure| panic!("`{what}` was refused: {failure:?}"))
    }

    /// Waits until every host is ready, and sees all shards complete and in place.
    pub(crate) async fn wait_until_settled(&self) {
        eventually("the cluster settles", async || {
            for server in self.servers() {
                let handle = server
                    .handle()
                    .filter(HostHandle::is_ready)
                    .ok_or_else(|| format!("{} is not ready", server.name()))?;
                let registry = handle.registry();
                if registry.is_new() || registry.main_hosts().count() < self.servers().len() {
                    return Err(format!("{} does not know all hosts", server.name()));
                }
                if let Some(problem) = shard_problems(&handle).first() {
                    return Err(format!("{} says: {problem}", server.name()));
                }
            }
            Ok(())
        })
        .await;
    }

    /// Waits until all replicas have caught up, and checks that they are equal.
    pub(crate) async fn verify_replicas(&self) {
        eventually("all replicas can be compared", async || {
            for shard in self.must("verify", ADMIN, call!(|call| call.cluster().verify(&[]).await)).await {
                assert!(shard.agreement != ReplicaAgreement::Mismatch, "P11: replicas differ: {shard:?}");
                if shard.agreement == ReplicaAgreement::Unknown {
                    return Err(format!("{shard:?}"));
                }
            }
            Ok(())
        })
        .await;
    }
}

/// Changes the links between `server` and all other hosts.
pub(crate) fn set_links(cluster: &Cluster, server: &Server, link: Link) {
    note(format_args!("the links of {}: {link:?}", server.name()));
    for other in cluster.others(server) {
        with_network(|network| network.set_link(server.ip(), other.ip(), link));
    }
}

/// Returns what `z4t status` would complain about if it asked `server`. An empty list means green.
pub(crate) async fn status_problems(server: &Server) -> Vec<String> {
    let selection = QueueSelection { limit: 10, ..QueueSelection::default() };
    let problems = server
        .call(
            "status",
            ADMIN,
            ATTEMPT_TIMEOUT,
            call!(|call| {
                let mut problems = shard_problems(call.cluster().inspect()?);
                let reports = call.cluster().host_reports().await?;
                problems.extend(reports.into_iter().flat_map(|report| report.warnings));
                for queue in call.queues().overview(&selection).await?.queues {
                    let urgent = queue.attention().filter(|reason| reason.is_urgent());
                    problems.extend(urgent.map(|reason| format!("queue {}: {}", queue.name, reason.name())));
                }
                Ok(problems)
            }),
        )
        .await;
    problems.unwrap_or_else(|failure| vec![failure.message])
}

fn shard_problems(handle: &HostHandle) -> Vec<String> {
    let overview = handle.overview();
    let shards = overview.registry.shards.iter().map(|shard| (&shard.name, overview.shard(shard)));
    let unhealthy = shards.filter(|(_, health)| health.state != ShardState::Ok);
    unhealthy
        .map(|(name, health)| format!("shard {name} is {} {:?}", health.state.word(), health.problems))
        .collect()
}

/// Polls `check` until it succeeds. Fails the run with its last error if that takes longer than any fault.
pub(crate) async fn eventually<T>(what: &str, mut check: impl AsyncFnMut() -> Result<T, String>) -> T {
    let began = Instant::now();
    loop {
        match check().await {
            Ok(value) => return value,
            Err(why) => assert!(began.elapsed() < WAIT_MAX, "waited in vain until {what}: {why}"),
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns whether a client library would try again.
pub(crate) fn is_transient(failure: &Failure) -> bool {
    matches!(failure.kind, ErrorKind::Unavailable | ErrorKind::Overloaded | ErrorKind::OutcomeUnknown)
}
