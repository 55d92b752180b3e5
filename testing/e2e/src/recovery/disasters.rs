//! The disasters that need new settings or an operator. Each has a cluster of its own, with a running application.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use z4_client::ReplicaRole;
use z4_testkit::{ReservedPort, say};

use super::{Cluster, files, push, tools};

/// Far longer than `z4t` waits for a change that makes no progress.
const DRAIN_MAX: Duration = Duration::from_secs(150);

pub(crate) async fn disasters(programs: &Path) -> Result<()> {
    let moved = async {
        new_addresses(programs, 3).await?;
        new_addresses(programs, 1).await
    };
    all_passed(tokio::join!(moved, old_disk(programs), lost_disk(programs), dead_target(programs)).into())
}

/// Reports the failures of all scenarios.
pub(super) fn all_passed<const COUNT: usize>(results: [Result<()>; COUNT]) -> Result<()> {
    let failures: Vec<_> =
        results.into_iter().filter_map(Result::err).map(|error| format!("{error:#}")).collect();
    ensure!(failures.is_empty(), "{}", failures.join("\n\n"));
    Ok(())
}

async fn new_addresses(programs: &Path, voters: u32) -> Result<()> {
    let (mut cluster, mut application) =
        Cluster::drill(programs, &[("Z4_REPLICATION", voters.to_string())]).await?;
    let confirmed = push(&cluster.client()?, 100).await?;

    cluster.power_off(0..3);
    let ports = [(); 3].map(|()| ReservedPort::reserve());
    let peers = Vec::from_iter(
        cluster.servers.iter().zip(&ports).map(|(server, port)| format!("{}={}", server.id, port.address())),
    );
    for (server, port) in cluster.servers.iter_mut().zip(&ports) {
        server.set("Z4_PEER_PORT", port.number().to_string());
        server.set("Z4_PEER_ADVERTISE_ADDR", port.address());
        server.set("Z4_INITIAL_PEERS", peers.join(","));
    }
    cluster.power_on(0..3)?;
    cluster.settled().await?;

    // An empty host computes another cluster id from the new list.
    if voters > 1 {
        cluster.lose_disks([2])?;
        cluster.is_redundant().await?;
    }
    application.has_lost_nothing().await?;
    cluster.has(&confirmed).await?;
    say!("all hosts have new addresses, and have found each other");
    Ok(())
}

async fn old_disk(programs: &Path) -> Result<()> {
    let (mut cluster, mut application) = Cluster::drill(programs, &[]).await?;
    let mut confirmed = push(&cluster.client()?, 100).await?;
    cluster.power_off(1..3);
    tools::shell(cluster.servers.folder(), "cp -a peer2 old").await?;

    // The first two hosts go on. A host that crashes does not know which writes of its last half second were confirmed.
    cluster.power_on([1])?;
    confirmed.extend(push(&cluster.client()?, 70).await?);
    for _ in 0..4 {
        application.works().await?;
    }
    cluster.power_off(0..2);

    // The old copy makes a majority with the host that is behind. Without its start record, it cannot be recognized as
    // a copy, just like a block-level snapshot.
    tools::shell(cluster.servers.folder(), "rm -r peer2; find old -name STARTED -delete; mv old peer2")
        .await?;
    cluster.power_on(1..3)?;
    push(&cluster.client()?, 30).await?;
    cluster.power_on([0])?;
    cluster.says("status", "old copy").await?;
    say!("{}", cluster.says("rescue plan", "forked").await?);

    // The copy of the minority is still whole.
    let rescue = "rescue apply --lost peer2,peer3 --yes";
    cluster.refuses(rescue, "is running").await?;
    cluster.power_off(1..3);
    cluster.z4t(rescue).await?;
    application.works().await?;
    cluster.has(&confirmed).await
}

async fn lost_disk(programs: &Path) -> Result<()> {
    let (mut cluster, mut application) = Cluster::drill(programs, &[]).await?;
    cluster.lose_disks([2])?;
    cluster.says("host can-stop peer2", "peer2 can stop").await?;
    cluster.settled().await?;
    application.has_lost_nothing().await?;
    say!("a host with an empty disk has got its data from the others");

    // Another host loses the part of its log in which that one got new replicas. It needs their answers, but does not
    // know where they are.
    cluster.says("shard transfer-leader 0 peer1", "peer1 now leads").await?;
    cluster.power_off([1]);
    for file in files(&cluster.folder(1), "wal") {
        std::fs::File::options().write(true).open(file)?.set_len(4_096)?;
    }
    cluster.power_on([1])?;
    cluster.says("host can-stop peer1", "peer1 can stop").await?;
    application.has_lost_nothing().await
}

/// Commands that need a host which has just failed must fail too, and say why.
async fn dead_target(programs: &Path) -> Result<()> {
    let mut cluster = Cluster::start(programs, 4, &[("Z4_REPLICATION", "3".into())]).await?;
    let registry = cluster.client()?.get_newest_shard("0").await?;
    let learner = registry.replicas.iter().find(|replica| replica.role() == ReplicaRole::Learner);
    let learner = &learner.context("one host has no vote")?.host;
    cluster.client()?.set_grace(Duration::from_secs(1)).await?;

    let shards = cluster.client()?.list_shards().await?;
    let other_shard =
        shards.iter().find(|shard| shard.replicas.iter().all(|replica| replica.host != *learner));
    let other_shard = other_shard.context("the replicas are spread evenly")?.id;
    cluster.z4t(&format!("replica create --shard {other_shard} --host {learner} --learner")).await?;

    // The vote returns to its previous host when the new one is lost.
    let voter = registry.replicas.iter().find(|replica| replica.role() == ReplicaRole::Voter);
    let voter = &voter.context("three hosts vote")?.host;
    cluster.servers.iter_mut().filter(|server| server.id == *learner).try_for_each(|server| server.kill())?;
    let moving = format!("shard move 0 --from {voter} --to {learner}");
    let promoting = format!("replica promote --shard {other_shard} --host {learner}");
    tokio::try_join!(cluster.refuses(&moving, learner), cluster.refuses(&promoting, learner))?;
    cluster.z4t(&format!("host remove {learner} --yes")).await?;
    cluster.settled().await?;

    // On a busy machine the cluster may notice the failure first. Then it refuses the drain at once.
    let running = Vec::from_iter((0..4).filter(|host| cluster.servers[*host].id != *learner));
    cluster.servers[running[0]].kill()?;
    let drain = format!("host drain {} --yes", cluster.servers[running[1]].id);
    let refusal = tokio::time::timeout(DRAIN_MAX, cluster.refuses(&drain, "missing")).await;
    say!("{}", refusal.context("the drain waits forever")??);
    Ok(())
}
