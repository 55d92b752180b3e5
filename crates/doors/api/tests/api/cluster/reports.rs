//! Hosts report about themselves, and one that does not answer delays nobody for long.

use std::time::Duration;

use tokio::time::Instant;
use z4_client::Client;
use z4_server_sim::world::simulated_test;
use z4_testkit::until;

use super::machines::{Cluster, NAMES};

async fn reporting(client: &Client) -> Vec<String> {
    client.host_reports().await.expect("answers").into_iter().map(|report| report.host).collect()
}

#[test]
fn every_host_reports_its_disk_its_start_and_its_own_warnings() {
    simulated_test(|| async {
        let cluster = Cluster::start().await;
        cluster.machines[2].handle().add_warning("a port is taken".into());
        let client = cluster.client(1);
        let reports = until("all hosts answer in time", async || {
            Some(client.host_reports().await.expect("answers")).filter(|reports| reports.len() == NAMES.len())
        })
        .await;
        let now = cluster.machines[1].handle().wall();
        for (report, name) in reports.iter().zip(NAMES) {
            assert_eq!((report.host.as_str(), report.version.as_str()), (name, env!("CARGO_PKG_VERSION")));
            assert!((1..report.disk_bytes).contains(&report.disk_free_bytes), "{report:?}");
            assert!((1..report.disk_bytes).contains(&report.data_bytes), "{report:?}");
            let started = z4_proto::convert::millis(report.started_at.expect("is set"), "started_at");
            assert!((now.0 - 600_000..now.0).contains(&started.expect("is valid").0), "{report:?}");
            assert_eq!(report.warnings.iter().any(|text| text == "a port is taken"), name == "c");
        }
    });
}

#[test]
fn hosts_that_hang_or_are_dead_are_left_out_and_no_majority_is_needed() {
    simulated_test(|| async {
        let mut cluster = Cluster::start().await;
        let client = cluster.client(0);

        // The host stays connected, so it does not count as silent. The step has a name in each cluster version, and a
        // new cluster changes its version at about this moment.
        for version in z4_types::ClusterVersion::OLDEST.number()..=z4_types::ClusterVersion::NEWEST.number() {
            let name = format!("cluster.report@{version}");
            cluster.machines[1].handle().router().offer(&name, |_, _, _| std::future::pending());
        }
        let without_b = until("the others answer in time", async || {
            // The deadline of the call is 30 s.
            let begun = Instant::now();
            let answer = tokio::time::timeout(Duration::from_secs(25), reporting(&client)).await;
            assert!(begun.elapsed() <= Duration::from_secs(5), "collecting the reports takes too long");
            Some(answer.expect("nobody waits for the deadline of the call")).filter(|hosts| hosts.len() > 1)
        });
        assert_eq!(without_b.await, ["a", "c"]);
        cluster.kill(1);
        cluster.kill(2);
        until("only the last host reports", async || reporting(&client).await == ["a"]).await;
    });
}
