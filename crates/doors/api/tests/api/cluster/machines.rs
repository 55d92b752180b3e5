//! Three simulated hosts with the task API, and clients for them.

use std::rc::Rc;
use std::time::Duration;

use z4_client::Client;
use z4_host::{Config, HostHandle};
use z4_port::PortBuilder;
use z4_server_sim::Server;
use z4_server_sim::world::{MachineState, random};
use z4_service::{API, BuiltinCaller, Service, Session, with_tasks};
use z4_testkit::until;
use z4_types::QueueName;

pub(crate) const NAMES: [&str; 3] = ["a", "b", "c"];
/// Names of queues. There are enough that each of the two shards for tasks gets some.
pub(crate) const QUEUES: [&str; 4] = ["mail", "sms", "fax", "post"];

pub(crate) struct Cluster {
    pub(crate) machines: [Machine; 3],
}

pub(crate) struct Machine(Rc<Server>);

impl Cluster {
    /// Starts all hosts, and waits until they have formed a cluster and each knows the leader of every shard.
    pub(crate) async fn start() -> Self {
        Self::replicated(u32::try_from(NAMES.len()).expect("few")).await
    }

    /// As [`Cluster::start`], but with this many replicas of each task shard.
    pub(crate) async fn replicated(replication: u32) -> Self {
        let servers = NAMES.map(|name| {
            let mut config = with_tasks(Config::single(name, "/z4".as_ref()), 2);
            config.replication = replication;
            config.sizes.segment_bytes = 1 << 20;
            Server::new(config, "test")
        });
        for server in &servers {
            let peers = NAMES.into_iter().zip(servers.iter().map(|peer| peer.address()));
            server.config.replace_with(|config| config.clone().with_peers(peers));
            server.open_doors.set(Some(|service, listener| {
                let mut port = PortBuilder::new(service);
                z4_api::open(&mut port);
                tokio::spawn(port.serve(listener));
            }));
            server.start();
        }

        let this = Self { machines: servers.map(Machine) };
        for machine in &this.machines {
            until("the cluster is formed", async || machine.is_alive() && machine.knows_cluster()).await;
            machine.service().until_founded().await;
        }
        until("every door names every leader", async || {
            for at in 0..NAMES.len() {
                let shards = this.client(at).list_shards().await.ok()?;
                shards.iter().all(|shard| !shard.leader.is_empty()).then_some(())?;
            }
            Some(())
        })
        .await;
        this
    }

    /// Returns a client that only gets the address of this host.
    pub(crate) fn client(&self, at: usize) -> Client {
        Client::builder([self.machines[at].address()])
            .timeout(Duration::from_secs(30))
            .build()
            .expect("address")
    }

    /// Returns which host leads the shard of `queue`.
    pub(crate) async fn leader(&self, queue: &str) -> usize {
        let queue = QueueName::new(queue).expect("a name");
        until("the queue's shard is led", || async {
            let asked = self.machines.iter().find(|machine| machine.is_alive()).expect("one lives");
            let shard = asked
                .handle()
                .registry()
                .buckets
                .holder(z4_types::BucketId::of(&queue))
                .expect("has a shard");
            let shards = Client::connect([asked.address()]).expect("address").list_shards().await.ok()?;
            let leader = shards.iter().find(|each| each.id == shard.0)?.leader.clone();
            NAMES.iter().position(|name| *name == leader)
        })
        .await
    }

    /// Closes all connections of a host, for good.
    pub(crate) fn kill(&mut self, at: usize) {
        self.machines[at].0.kill();
    }

    /// Restarts a host with other addresses, which the other hosts do not know.
    pub(crate) async fn start_again(&mut self, at: usize) {
        let Machine(server) = &self.machines[at];
        server.kill();
        server.move_to(&format!("{}.test-{:x}", NAMES[at], random()));
        server.config.borrow_mut().initial_peers.clear();
        server.start();
        until("the host runs", async || server.service()).await;
    }
}

impl Machine {
    pub(crate) fn address(&self) -> String {
        self.0.service_address()
    }

    pub(crate) fn handle(&self) -> HostHandle {
        self.service().handle().clone()
    }

    pub(crate) fn session(&self) -> Session {
        self.service().session(BuiltinCaller::SecretHolder)
    }

    /// Blocks the driver's thread, and returns when the host is an outlier.
    pub(crate) async fn hang(&self) {
        // The host must first have heard that the others are well. This is simulated time.
        tokio::time::sleep(Duration::from_secs(2)).await;
        self.0.set_state(MachineState { driver_hangs: true, ..MachineState::default() });
        until("the host is an outlier", async || self.handle().impairment().filter(|own| own.is_outlier))
            .await;
    }

    /// Puts the wall clock ahead of simulated time.
    pub(crate) fn set_clock_ahead(&self, ahead: Duration) {
        let clock_error_ms = i64::try_from(ahead.as_millis()).expect("fits");
        self.0.set_state(MachineState { clock_error_ms, ..MachineState::default() });
    }

    pub(crate) fn resume(&self) {
        self.0.set_state(MachineState::default());
    }

    fn service(&self) -> Service {
        self.0.service().expect("is running")
    }

    fn is_alive(&self) -> bool {
        self.0.service().is_some()
    }

    /// Returns whether the host knows all doors, and no shard is about to go to its preferred leader.
    fn knows_cluster(&self) -> bool {
        let handle = self.handle();
        let registry = handle.registry();
        let doors = registry.members().filter(|host| host.door(API).is_some()).count();
        doors == NAMES.len()
            && registry.shards.iter().all(|shard| {
                // Shards take turns among their voters, in the order of the host names.
                let voters = std::collections::BTreeSet::from_iter(shard.voters().map(|voter| &voter.host));
                handle.leader(shard.id).as_ref() == voters.iter().cycle().nth(shard.id.0 as usize).copied()
                    || !voters.contains(&handle.identity().host)
            })
    }
}
