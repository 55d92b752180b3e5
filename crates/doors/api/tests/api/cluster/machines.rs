//! Three hosts with the task API, and clients for them.

use std::time::Duration;

use z4_client::Client;
use z4_port::PortBuilder;
use z4_testkit::until;
use z4_testkit_hosts::{DoorContext, TestHosts};
use z4_types::QueueName;

pub(crate) const NAMES: [&str; 3] = ["a", "b", "c"];
/// Names of queues. There are enough that each of the two shards for tasks gets some.
pub(crate) const QUEUES: [&str; 4] = ["mail", "sms", "fax", "post"];

pub(crate) struct Cluster {
    pub(crate) machines: TestHosts,
    /// The ports that hosts have left.
    old_ports: Vec<z4_testkit::ReservedPort>,
}

impl Cluster {
    /// Starts all hosts, and waits until they have formed a cluster and each knows the leader of every shard.
    pub(crate) async fn start() -> Self {
        Self::replicated(u32::try_from(NAMES.len()).expect("few")).await
    }

    /// As [`Cluster::start`], but with this many replicas of each task shard.
    pub(crate) async fn replicated(replication: u32) -> Self {
        let open = |DoorContext { service, listener }| {
            let mut port = PortBuilder::new(service);
            z4_api::open(&mut port);
            tokio::spawn(port.serve(listener));
        };
        let machines =
            TestHosts::with_doors(NAMES.len(), open).configure(|config| config.replication = replication);
        let this = Self { machines: machines.form(), old_ports: Vec::new() };
        this.machines.wait_for_preferred_leaders();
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
        self.machines[at].kill();
    }

    /// Restarts a host with other addresses, which the other hosts do not know.
    pub(crate) fn start_again(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        machine.stop();
        self.old_ports.extend(machine.change_ports());
        machine.config.initial_peers.clear();
        machine.start();
    }

    pub(crate) fn stop(self) {
        self.machines.stop();
    }
}
