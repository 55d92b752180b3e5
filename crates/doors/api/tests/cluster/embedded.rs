//! A program with its own state machine opens the API, and operators see there what is wrong with the machine.

use std::sync::{Arc, OnceLock};

use z4_client::{Client, Health};
use z4_host::{Apply, At, Bytes, Config, Fault, Host, Machines, Outcome, Read, Store, Time};

use crate::machines::{NAMES, PATIENCE, until};

/// Panics at the command `panic`. The machine that has a gate writes a row of its own at `differ`, and at any other command
/// it waits until the gate opens.
struct Faulty(Option<Arc<OnceLock<()>>>);

impl Apply for Faulty {
    fn apply(&mut self, rows: &mut dyn Store, _: &At, command: &Bytes) -> Result<Outcome, Fault> {
        assert!(command != "panic", "a planned failure");
        match &self.0 {
            Some(_) if command == "differ" => rows.put(b"only", b"here"),
            Some(gate) => _ = gate.wait(),
            None => {}
        }
        Ok("done".into())
    }

    fn query(&self, _: &dyn Read, _: Time, question: &Bytes) -> Result<Bytes, Fault> {
        Ok(question.clone())
    }
}

/// Starts the hosts a, b and c. The machine on c has the gate. Returns a client of a.
async fn start(dir: &std::path::Path, gate: &Arc<OnceLock<()>>) -> (Vec<Host>, Client) {
    let ports = NAMES.map(|name| (name, std::net::TcpListener::bind("127.0.0.1:0").expect("a port")));
    let peers =
        ports.each_ref().map(|(name, port)| (*name, port.local_addr().expect("is bound").to_string()));
    let (mut starting, mut addresses) = (Vec::new(), Vec::new());
    for ((name, port), (_, address)) in ports.into_iter().zip(&peers) {
        let gate = (name == "c").then(|| Arc::clone(gate));
        let machines = Machines::new().with("faulty", move |_| Faulty(gate.clone()));
        let mut config =
            Config::new(name, dir.join(name), address).with_peers(peers.clone()).with_machines(machines);
        config.sizes.segment_bytes = 1 << 20;
        let api = z4_api::Listener::bind("127.0.0.1:0", &mut config).await.expect("a port");
        addresses.push(api.address().to_owned());
        starting.push(tokio::spawn(async move {
            let port = port.set_nonblocking(true).and_then(|()| tokio::net::TcpListener::from_std(port));
            let host = Host::start_on(config, port.expect("a runtime")).await.expect("starts");
            tokio::spawn(api.serve(host.handle().clone()));
            host
        }));
    }
    let mut hosts = Vec::new();
    for host in starting {
        hosts.push(host.await.expect("no panic"));
    }
    (hosts, Client::builder([addresses.swap_remove(0)]).timeout(PATIENCE).build().expect("an address"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_machine_that_hangs_or_panics_is_named_and_the_host_stays_ready() {
    let (dir, gate) = (tempfile::tempdir().expect("a directory"), Arc::new(OnceLock::new()));
    let (hosts, client) = start(dir.path(), &gate).await;
    client.create_shard("faulty", "mine", None).await.expect("is created");
    client.wait_for_shard("mine", |_| {}).await.expect("settles");
    let shard = hosts[0].shard("mine").await.expect("is there");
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
    for host in &hosts {
        until("the replica has caught up", || async { host.query_stale(shard.id(), "", index).await.ok() })
            .await;
    }
    // The replica may stop before it answers.
    drop(shard.commit("panic").await);
    let failed = until("all replicas have stopped", || in_state("failed")).await;
    assert!(failed.problems.concat().contains("a planned failure"), "{failed:?}");
    assert!(client.ping().await.expect("answers").warnings.concat().contains("mine"));
    until("the host needs no leader of this shard", || async {
        hosts[0].shards_awaited().is_empty().then_some(())
    })
    .await;
    until("the host is ready", || async { client.health("").await.ok().filter(|is| *is == Health::Serving) })
        .await;
    client.delete_shard("mine").await.expect("a failed shard can be deleted");
    for host in hosts {
        host.shutdown().await.expect("stops");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_machine_that_is_not_deterministic_is_named_with_its_shard_and_host() {
    let (dir, gate) = (tempfile::tempdir().expect("a directory"), Arc::new(OnceLock::from(())));
    let (hosts, client) = start(dir.path(), &gate).await;
    client.create_shard("faulty", "mine", None).await.expect("is created");
    client.wait_for_shard("mine", |_| {}).await.expect("settles");
    let shard = hosts[0].shard("mine").await.expect("is there");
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
    for host in hosts {
        host.shutdown().await.expect("stops");
    }
}
