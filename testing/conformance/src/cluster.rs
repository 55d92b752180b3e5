//! The hosts of one case, which all its tests share.
//!
//! There is one shard of tasks, and the first host leads it. So one fault hits the queues of all tests alike.

use std::cell::{Cell, RefCell};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use tokio::sync::Mutex;
use z4_client::{Client, ClusterSecret, QueuePatch};
use z4_testkit::{Poller, Servers, TIMEOUT};

use crate::host_names::with_hosts;
use crate::proxy::Proxy;

/// The host that leads when a case begins.
pub(crate) const LEADER: usize = 0;
/// The host that is between the workers and the leader, in the cases that have one.
pub(crate) const BETWEEN: usize = 2;
/// An address that refuses connections.
pub(crate) const NOWHERE: &str = "127.0.0.1:1";

/// What a case needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Setup {
    /// One host. It announces an address that does not work, so that no client goes around a proxy.
    One,
    /// The same with TLS and users.
    Secured,
    /// Three hosts that tell clients of each other.
    Three,
    /// Three hosts whose announced addresses do not work, so that a client stays at a follower.
    Hidden,
    /// The same, and [`BETWEEN`] talks to the others through [`Cluster::links`].
    Divisible,
}

/// See the documentation of the module.
pub(crate) struct Cluster {
    /// The client by which the runner judges. It may do everything.
    pub(crate) admin: Client,
    pub(crate) addresses: Vec<String>,
    pub(crate) secret: Option<ClusterSecret>,
    pub(crate) links: Vec<Proxy>,
    pub(crate) folder: PathBuf,
    servers: Mutex<Servers>,
    /// For each test, at how many faults it has arrived. `None` once it has ended.
    arrivals: RefCell<Vec<Option<usize>>>,
    faults_made: Cell<usize>,
}

impl Cluster {
    pub(crate) async fn start(z4: &Path, setup: Setup) -> Result<Self> {
        let count = if matches!(setup, Setup::One | Setup::Secured) { 1 } else { 3 };
        let mut servers = Servers::new(&std::env::temp_dir(), count, || Command::new(z4))?;
        for server in servers.iter_mut() {
            server.set("Z4_TASK_SHARDS", "1");
            server.set("Z4_LOG_SEGMENT_BYTES", "16MiB");
            server.set("Z4_HTTP_NAMES", "z4.test");
            if setup != Setup::Three {
                server.set("Z4_CLIENT_ADVERTISE_ADDR", NOWHERE);
            }
        }
        let secret = (setup == Setup::Secured).then(|| servers.secure()).transpose()?;
        let links = if setup == Setup::Divisible { divide(&mut servers).await? } else { Vec::new() };
        servers.start().await?;

        let builder =
            if count == 1 { servers[0].admin_builder() } else { Client::builder(servers.addresses()) };
        let admin = builder.timeout(Duration::from_secs(60)).build()?;
        if count > 1 {
            choose_leader(&admin, &servers).await?;
        }
        Ok(Self {
            admin,
            addresses: servers.addresses(),
            secret,
            links,
            folder: servers.folder().to_owned(),
            servers: Mutex::new(servers),
            arrivals: RefCell::default(),
            faults_made: Cell::new(0),
        })
    }

    /// Adds a test that faults wait for, and returns its number.
    pub(crate) fn enter(&self) -> usize {
        let mut arrivals = self.arrivals.borrow_mut();
        arrivals.push(Some(0));
        arrivals.len() - 1
    }

    /// Lets the others go on without this test.
    pub(crate) fn leave(&self, test: usize) {
        self.arrivals.borrow_mut()[test] = None;
    }

    /// Waits for all tests to reach this point. One of them then injects the fault, and they all continue.
    pub(crate) async fn fault(
        &self,
        test: usize,
        make: impl AsyncFnOnce(&mut Servers) -> Result<()>,
    ) -> Result<()> {
        let number = self.arrivals.borrow()[test].expect("the test has not ended") + 1;
        self.arrivals.borrow_mut()[test] = Some(number);
        let have_arrived = async || self.arrivals.borrow().iter().flatten().all(|other| *other >= number);
        Poller::at_most(2 * TIMEOUT).until("the other clients are ready for the fault", have_arrived).await?;

        let mut servers = self.servers.lock().await;
        if self.faults_made.replace(number) < number { make(&mut servers).await } else { Ok(()) }
    }

    /// Kills the hosts but keeps their folder, and returns its path.
    pub(crate) fn keep(self) -> PathBuf {
        self.servers.into_inner().keep()
    }
}

async fn choose_leader(admin: &Client, servers: &Servers) -> Result<()> {
    admin.wait_for_replicas(None, |_| {}).await?;
    let leads = async || {
        admin.update_queue("runner", QueuePatch::new().max_attempts(1).or_create()).await?;
        admin.transfer_leader(admin.get_queue("runner").await?.shard, &servers[LEADER].id).await?;
        servers[LEADER].leads("runner").await
    };
    Poller::at_most(TIMEOUT).until("the first host leads", leads).await
}

/// Lets the hosts find each other by name. Names on the other side lead to 127.0.0.2, where the proxies listen.
async fn divide(servers: &mut Servers) -> Result<Vec<Proxy>> {
    let ids = Vec::from_iter(servers.iter().map(|server| server.id.clone()));
    let peers =
        Vec::from_iter(servers.iter().map(|server| format!("{0}={0}:{1}", server.id, server.peer.number())));
    let folder = servers.folder().to_owned();

    let mut links = Vec::new();
    for (own, server) in servers.iter_mut().enumerate() {
        let lines = ids.iter().enumerate().map(|(other, id)| {
            let is_same_side = (own == BETWEEN) == (other == BETWEEN);
            format!("127.0.0.{} {id}\n", if is_same_side { 1 } else { 2 })
        });
        let hosts = folder.join(format!("{}.hosts", server.id));
        std::fs::write(&hosts, String::from_iter(lines))?;

        let port = server.peer.number();
        server.set("Z4_BIND_ADDR", "127.0.0.1");
        server.set("Z4_INITIAL_PEERS", peers.join(","));
        server.set("Z4_PEER_ADVERTISE_ADDR", format!("{}:{port}", ids[own]));
        server.command = with_hosts(&server.command, &hosts);
        links.push(Proxy::at(&format!("127.0.0.2:{port}"), &server.peer.address()).await?);
    }
    Ok(links)
}
