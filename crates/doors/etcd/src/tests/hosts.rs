//! Hosts in one process, each with this door.

use std::collections::BTreeMap;
use std::time::Duration;

use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use z4_grpc::Port;
use z4_host::{Config, Host, Machines, Network, Route};
use z4_types::HostId;

use crate::{DOOR, STORE, Upkeep};

/// A test fails if something takes longer than this. It is much longer than needed, even on a busy machine.
pub(super) const PATIENCE: Duration = Duration::from_secs(120);

pub(super) struct Member {
    pub(super) host: Host,
    pub(super) address: String,
    pub(super) upkeep: Upkeep,
    stop: watch::Sender<bool>,
    /// The runtime with all connections of the host. `None` if the host was killed.
    runtime: Option<Runtime>,
}

pub(super) struct Cluster {
    pub(super) members: Vec<Member>,
    dir: TempDir,
}

impl Cluster {
    /// Forms a cluster, and waits until each member knows the leader of the store.
    pub(super) async fn start(hosts: usize) -> Self {
        let dir = tempfile::tempdir().expect("a folder");
        let mut ports = Vec::new();
        for number in 1..=hosts {
            ports.push((HostId(format!("host{number}")), listener().await, listener().await));
        }
        let peers: Vec<_> = ports.iter().map(|(id, peers, _)| (id.clone(), address(peers))).collect();
        let mut members = Vec::new();
        for (id, peer, door) in ports {
            let mut config = config(&id.0, &dir, &peer, &door);
            config.bootstrap = hosts == 1;
            if hosts > 1 {
                config.initial_peers.clone_from(&peers);
            }
            members.push(Member::start(config, peer, door).await);
        }
        let this = Self { members, dir };
        for member in &this.members {
            until("everybody knows the leader and all addresses", || {
                let handle = member.host.handle();
                let registry = handle.registry();
                let shard = registry.shard_named(STORE)?.id;
                let is_known = registry.members().filter(|host| host.door(DOOR).is_some()).count() == hosts;
                (is_known && handle.route(shard, DOOR) != Route::Nowhere).then_some(())
            })
            .await;
        }
        this
    }

    /// Starts a host that waits to be added, and returns its address for other hosts.
    pub(super) async fn start_outsider(&mut self) -> String {
        let (peer, door) = (listener().await, listener().await);
        let config = Config { bootstrap: false, ..config("outsider", &self.dir, &peer, &door) };
        let address = config.advertise.clone();
        self.members.push(Member::start(config, peer, door).await);
        address
    }

    /// Returns which member leads the store.
    pub(super) async fn leader(&self) -> usize {
        until("the store has a leader", || {
            self.members.iter().position(|member| {
                let handle = member.host.handle();
                let shard = handle.registry().shard_named(STORE).map(|shard| shard.id);
                member.runtime.is_some()
                    && shard.is_some_and(|shard| handle.route(shard, DOOR) == Route::Here)
            })
        })
        .await
    }

    /// Closes all connections of a member at once, as if its machine had lost power.
    pub(super) fn kill(&mut self, member: usize) {
        self.members[member].runtime.take().expect("it was alive").shutdown_background();
    }

    pub(super) fn stop(self) {
        for mut member in self.members {
            member.stop.send_replace(true);
            member.host.stop().expect("stops in good order");
            if let Some(runtime) = member.runtime.take() {
                runtime.shutdown_background();
            }
        }
    }
}

impl Member {
    async fn start(config: Config, peers: TcpListener, door: TcpListener) -> Self {
        let (stop, stopping) = watch::channel(false);
        let address = config.doors[DOOR].clone();
        let runtime = Runtime::new().expect("a runtime");
        let handle = runtime.handle().clone();
        let started = runtime.spawn(async move {
            let network = Network { runtime: handle, listener: moved(peers) };
            let host = Host::start_with(&config, network, |_| {}).expect("starts");
            let mut port = Port::new(host.handle().clone(), stopping);
            let upkeep = crate::open(&mut port);
            tokio::spawn(port.serve(moved(door)));
            (host, upkeep)
        });
        let (host, upkeep) = started.await.expect("no panic");
        Self { host, address, upkeep, stop, runtime: Some(runtime) }
    }
}

/// Waits until `look` returns a value. `what` is the text of the error if that takes too long.
pub(super) async fn until<T>(what: &str, look: impl Fn() -> Option<T>) -> T {
    until_async(what, async || look()).await
}

/// Waits until the async function `look` returns a value. `what` is the text of the error if that takes too long.
pub(super) async fn until_async<T>(what: &str, look: impl AsyncFn() -> Option<T>) -> T {
    let found = async {
        loop {
            if let Some(found) = look().await {
                return found;
            }
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(PATIENCE, found).await.unwrap_or_else(|_| panic!("this did not happen: {what}"))
}

fn config(name: &str, dir: &TempDir, peer: &TcpListener, door: &TcpListener) -> Config {
    let mut config = Config::single(name, &dir.path().join(name));
    config.advertise = address(peer);
    config.doors = BTreeMap::from([(DOOR.to_owned(), address(door))]);
    config.task_shards = 1;
    config.sizes.segment_bytes = 1 << 20;
    config.machines = Machines::new().with_inline(STORE, |_| z4_kv::Machine::new()).with_first_shard(STORE);
    config
}

async fn listener() -> TcpListener {
    TcpListener::bind("127.0.0.1:0").await.expect("a port")
}

fn address(listener: &TcpListener) -> String {
    listener.local_addr().expect("bound").to_string()
}

/// Moves a listener to the current runtime.
fn moved(listener: TcpListener) -> TcpListener {
    TcpListener::from_std(listener.into_std().expect("not in use")).expect("a runtime")
}
