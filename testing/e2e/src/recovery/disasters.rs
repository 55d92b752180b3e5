//! The disasters that need new settings or an operator. Each has a cluster of its own.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use z4_testkit::{Port, say};

use super::{Cluster, QUEUES, files, flip, places, push, tools};

pub(crate) async fn disasters(programs: &Path) -> Result<()> {
    let start = async |voters: &str| Cluster::start(programs, 3, &[("Z4_REPLICATION", voters.into())]).await;
    let ended = tokio::join!(
        async {
            new_addresses(start("3").await?, true).await?;
            new_addresses(start("1").await?, false).await
        },
        async {
            old_disk(start("3").await?).await?;
            forgotten_member(start("3").await?).await
        },
        async { lost_majority(start("3").await?).await },
        async { no_good_copy(start("3").await?).await },
    );
    let failures: Vec<_> =
        <[_; 4]>::from(ended).into_iter().filter_map(Result::err).map(|error| format!("{error:#}")).collect();
    ensure!(failures.is_empty(), "{}", failures.join("\n\n"));
    Ok(())
}

async fn new_addresses(mut cluster: Cluster, loses_disk: bool) -> Result<()> {
    let confirmed = push(&cluster.client()?, 100).await?;
    cluster.servers.iter_mut().try_for_each(|server| server.kill())?;
    let ports = [(); 3].map(|()| Port::reserve());
    let peers = Vec::from_iter(
        cluster.servers.iter().zip(&ports).map(|(server, port)| format!("{}={}", server.id, port.address())),
    );
    for (server, port) in cluster.servers.iter_mut().zip(&ports) {
        server.set("Z4_PEER_PORT", port.number().to_string());
        server.set("Z4_PEER_ADVERTISE_ADDR", port.address());
        server.set("Z4_INITIAL_PEERS", peers.join(","));
    }
    cluster.servers.start().await?;
    if loses_disk {
        cluster.settled().await?;
        cluster.servers[2].kill()?;
        std::fs::remove_dir_all(cluster.folder(2))?;
        cluster.servers[2].start()?;
        cluster.servers[2].serving(z4_testkit::TIMEOUT).await?;
    }
    cluster.has(&[confirmed, push(&cluster.client()?, 1).await?].concat()).await?;
    say!("all hosts have new addresses, and have found each other");
    Ok(())
}

async fn old_disk(mut cluster: Cluster) -> Result<()> {
    let (common, old) = (push(&cluster.client()?, 100).await?, cluster.servers.folder().join("old"));
    [2, 1].into_iter().try_for_each(|host| cluster.servers[host].stop())?;
    let mut copy = Command::new("cp");
    copy.arg("-a").args([&cluster.folder(1), &old]);
    tools::output(copy).await?;
    cluster.servers[1].start()?;
    let first = push(&cluster.client()?, 70).await?;
    cluster.has(&first).await?;
    [1, 0].into_iter().try_for_each(|host| cluster.servers[host].stop())?;
    std::fs::remove_dir_all(cluster.folder(1))?;
    std::fs::rename(old, cluster.folder(1))?;
    [1, 2].into_iter().try_for_each(|host| cluster.servers[host].start())?;
    push(&cluster.client()?, 30).await?;
    cluster.servers[0].start()?;
    cluster.says("status", "old copy").await?;
    say!("{}", cluster.says("rescue plan", "forked").await?);
    // The copy of the minority is still whole.
    [1, 2].into_iter().try_for_each(|host| cluster.servers[host].kill())?;
    cluster.z4t("rescue apply --lost peer2,peer3 --yes").await?;
    cluster.has(&[common, first].concat()).await
}

async fn lost_majority(mut cluster: Cluster) -> Result<()> {
    let (mut confirmed, rescue) =
        (push(&cluster.client()?, 100).await?, "rescue apply --lost peer2,peer3 --yes");
    cluster.settled().await?;
    ensure!(cluster.z4t(rescue).await.is_err(), "running hosts were given up");
    [1, 2].into_iter().try_for_each(|host| cluster.servers[host].kill())?;
    cluster.says("host add peer4 127.0.0.1:1", "z4t rescue plan --lost peer2,peer3").await?;
    say!("{}", cluster.z4t(rescue).await?);
    cluster.z4t(rescue).await?;
    confirmed.extend(push(&cluster.client()?, 10).await?);
    cluster.servers[1].start()?;
    super::WAIT
        .until("the lost host is refused", async || cluster.servers[1].log().contains("removed"))
        .await?;
    cluster.servers[1].kill()?;
    for host in [1, 2] {
        std::fs::remove_dir_all(cluster.folder(host))?;
        cluster.servers[host].start()?;
        cluster.servers[host].serving(z4_testkit::TIMEOUT).await?;
    }
    cluster.settled().await?;
    cluster.servers[0].kill()?;
    cluster.has(&confirmed).await?;
    say!("the rescued cluster has grown again, and survives the loss of its rescuer");
    Ok(())
}

async fn no_good_copy(mut cluster: Cluster) -> Result<()> {
    let confirmed = push(&cluster.client()?, 500).await?;
    cluster.z4t("backup create saved").await?;
    cluster.settled().await?;
    for host in 0..3 {
        cluster.servers[host].stop()?;
        places(&cluster.folder(host), "runs", QUEUES[0]).iter().skip(250).take(1).try_for_each(flip)?;
    }
    cluster.servers.start().await?;
    ensure!(cluster.z4t("shard verify --deep --timeout 10s").await.is_err(), "the damage is not noticed");
    let status = cluster.says("status", "no good copy").await?;
    say!("{status}");
    ensure!(status.contains(QUEUES[0]), "the queue is not named");
    push(&cluster.client()?, 1).await?;
    for line in cluster.z4t("rescue plan -o json").await?.lines().filter(|line| line.contains("no good copy"))
    {
        let shard: serde_json::Value = serde_json::from_str(line)?;
        cluster
            .z4t(&format!("restore saved --yes --shard {}", shard["shard"].as_str().unwrap_or_default()))
            .await?;
    }
    cluster.has(&confirmed).await
}

/// A host loses the part of its log in which another one got new replicas. It needs their answers, but does not know
/// where they are.
async fn forgotten_member(mut cluster: Cluster) -> Result<()> {
    cluster.servers[2].kill()?;
    std::fs::remove_dir_all(cluster.folder(2))?;
    cluster.servers[2].start()?;
    cluster.says("host can-stop peer2", "peer2 can stop").await?;
    cluster.settled().await?;
    cluster.says("shard transfer-leader 0 peer1", "peer1").await?;
    cluster.servers[1].kill()?;
    for file in files(&cluster.folder(1), "wal") {
        std::fs::File::options().write(true).open(file)?.set_len(4_096)?;
    }
    cluster.servers[1].start()?;
    cluster.says("host can-stop peer1", "peer1 can stop").await.map(drop)
}
