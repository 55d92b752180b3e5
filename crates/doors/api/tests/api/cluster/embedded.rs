//! A program with its own state machine opens the API, and operators see there what is wrong with the machine.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use z4_client::{Client, Health};
use z4_host::{HostHandle, MachineCatalog, ReplicaFault};
use z4_machine::{ApplyOutcome, LogPosition, RowMachine, RowReader, RowStore};
use z4_testkit::{TIMEOUT, until};
use z4_testkit_hosts::TestHosts;
use z4_types::ShardTime;

use super::machines::NAMES;

/// Panics at the command `panic`. The machine that has a gate writes a row of its own at `differ`, and at any other
/// command it waits until the gate opens.
struct Faulty(Option<Arc<OnceLock<()>>>);

impl RowMachine for Faulty {
    fn apply(
        &mut self,
        rows: &mut dyn RowStore,
        _: &LogPosition,
        command: &Bytes,
    ) -> Result<ApplyOutcome, ReplicaFault> {
        assert!(command != "panic", "a planned failure");
        match &self.0 {
            Some(_) if command == "differ" => rows.put(b"only", b"here"),
            Some(gate) => _ = gate.wait(),
            None => {}
        }
        Ok("done".into())
    }

    fn query(&self, _: &dyn RowReader, _: ShardTime, question: &Bytes) -> Result<Bytes, ReplicaFault> {
        Ok(question.clone())
    }
}

/// Starts the hosts a, b and c. The machine on c has the gate. Returns a client of a.
async fn start(gate: &Arc<OnceLock<()>>) -> (TestHosts, Client) {
    let mut hosts = TestHosts::new(NAMES.len()).together().configure(|config| {
        let gate = (config.host.0 == "c").then(|| Arc::clone(gate));
        config.machines = MachineCatalog::new().with("faulty", move |_| Faulty(gate.clone()));
        config.doors.clear();
    });
    let mut addresses = Vec::new();
    for host in hosts.iter_mut() {
        let api = z4_api::Listener::bind("127.0.0.1:0", &mut host.config).await.expect("a port");
        addresses.push(api.address().to_owned());
        host.start();
        tokio::spawn(api.serve(host.handle()));
    }
    until("all hosts have joined", async || hosts.running().iter().all(HostHandle::is_joined)).await;
    (hosts, Client::builder([addresses.swap_remove(0)]).timeout(TIMEOUT).build().expect("an address"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_machine_that_hangs_or_panics_is_named_and_the_host_stays_ready() {
    let gate = Arc::new(OnceLock::new());
    let (mut hosts, client) = start(&gate).await;
    client.create_shard("faulty", "mine", None).await.expect("is created");
    client.wait_for_shard("mine", |_| {}).await.expect("settles");
    let shard = z4_embed::HostHandle::from(hosts[0].handle()).shard("mine").await.expect("is there");
    let in_state =
        async |state: &str| client.get_shard("mine").await.ok().filter(|shard| shard.state == state);

    shard.commit("wait").await.expect("is committed");
    until("host a knows that the machine on c hangs", || async {
        let replicas = in_state("degraded").await?.replicas;
        replicas.into_iter().find(|replica| replica.host == "c" && replica.problem.contains("state machine"))
    })
    .await;
    gate.set(()).expect("was closed");
    until("the machine has recovered", || in_state("ok")).await;

    // A replica that is behind would never get the next entry, because the others fall silent at it.
    let index = shard.commit("go on").await.expect("is committed");
    for host in hosts.running() {
        until("the replica has caught up", || async { host.query_stale(shard.id(), "", index).await.ok() })
            .await;
    }
    // The replica may stop before it answers.
    drop(shard.commit("panic").await);
    let failed = until("all replicas have stopped", || in_state("failed")).await;
    assert!(failed.problems.concat().contains("a planned failure"), "{failed:?}");
    assert!(client.ping().await.expect("answers").warnings.concat().contains("mine"));
    until("the host needs no leader of this shard", || async {
        hosts[0].host().shards_awaited().is_empty().then_some(())
    })
    .await;
    until("the host is ready", || async { client.health("").await.ok().filter(|is| *is == Health::Serving) })
        .await;
    client.delete_shard("mine").await.expect("a failed shard can be deleted");
    for host in hosts.iter_mut() {
        host.take().shutdown().await.expect("stops");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_machine_that_is_not_deterministic_is_named_with_its_shard_and_host() {
    let gate = Arc::new(OnceLock::from(()));
    let (mut hosts, client) = start(&gate).await;
    client.create_shard("faulty", "mine", None).await.expect("is created");
    client.wait_for_shard("mine", |_| {}).await.expect("settles");
    let shard = z4_embed::HostHandle::from(hosts[0].handle()).shard("mine").await.expect("is there");
    shard.commit("differ").await.expect("is committed");
    let stopped = until("a replica has stopped", || async {
        let replicas = client.get_shard("mine").await.ok()?.replicas;
        replicas.into_iter().find(|replica| replica.problem.contains("not deterministic"))
    })
    .await;
    assert_eq!(stopped.host, "c");
    until("health names the shard", || async {
        client.ping().await.ok()?.warnings.concat().contains("mine").then_some(())
    })
    .await;
    shard.propose("go on").await.expect("the two that agree go on");
    for host in hosts.iter_mut() {
        host.take().shutdown().await.expect("stops");
    }
}
