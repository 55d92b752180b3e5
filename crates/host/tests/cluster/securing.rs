//! Clusters with a secret, and a cluster that is given one while it runs.

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use z4_testkit::{TIMEOUT, until};
use z4_testkit_hosts::{TestHost, TestHosts};
use z4_transport::{Config, HostIdentity};

use super::{queue, task};

async fn push_through_all(hosts: &TestHosts) {
    for host in hosts.iter() {
        until("a push", async || {
            host.session().call().tasks().push(queue("mail"), None, &[task()]).await.map(Some)
        })
        .await;
    }
}

/// Asks `host` a question as the member `name`, with the TLS of `like`. Returns the error, if there is one.
async fn ask_as(name: &str, like: Option<&TestHost>, host: &TestHost) -> Option<String> {
    let own = host.handle().identity().clone();
    let identity = HostIdentity {
        cluster: own.cluster,
        cluster_name: own.cluster_name,
        host: z4_types::HostId(name.into()),
        instance: 1,
        address: "a:1".into(),
    };
    let config = Config { tls: like.and_then(|like| like.config.tls.clone()), ..Config::new(identity, 0) };
    z4_transport::ask(&config, &host.peer.address(), None, Default::default(), TIMEOUT)
        .await
        .err()
        .map(|error| error.to_string())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_is_given_a_secret_host_by_host() {
    let mut hosts = TestHosts::new(3).form();
    for at in 0..3 {
        hosts[at].stop();
        hosts[at].secure();
        hosts[at].start();
        push_through_all(&hosts).await;
        let open = || {
            hosts[0]
                .handle()
                .warnings()
                .iter()
                .filter(|warning| warning.contains("no cluster secret yet"))
                .count()
        };
        until("the open hosts are named", async || open() == 2 - at).await;
    }
    for host in hosts.iter() {
        until("the peer port is closed", async || {
            ask_as("x", None, host).await.is_some_and(|why| why.contains("speaks TLS"))
        })
        .await;
    }
    push_through_all(&hosts).await;
    hosts.stop();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_host_must_use_the_name_in_its_certificate_and_idle_strangers_do_not_lock_it_out() {
    let hosts = TestHosts::new(2).secured().form();
    let mut strangers = Vec::new();
    for _ in 0..600 {
        let mut stranger = z4_net::dial(&hosts[0].peer.address(), TIMEOUT).await.expect("connects");
        stranger.write_all(&[22, 3, 1]).await.expect("begins a handshake");
        strangers.push(stranger);
    }
    assert_eq!(ask_as("b", Some(&hosts[1]), &hosts[0]).await, None);
    assert!(strangers[0].read_u8().await.is_err(), "the oldest has made room");
    let refusal = ask_as("c", Some(&hosts[1]), &hosts[0]).await.expect("is refused");
    assert!(refusal.contains("host c has the certificate of b"), "{refusal}");
    hosts.stop();
}
