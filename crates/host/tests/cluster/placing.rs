//! Placement on real hosts: zones, a host that is lost and comes back, changes by hand, deleting, and the feed.

use std::collections::BTreeSet;

use bytes::Bytes;
use z4_host::{PlacementRules, RegistryRefusal, ReplicaFault, parse_tags};
use z4_machine::{ApplyOutcome, LogPosition, RowMachine, RowReader, RowStore};
use z4_types::{Index, ShardTime};

use super::*;

/// A state machine that keeps its last command.
struct Note;

impl RowMachine for Note {
    fn apply(
        &mut self,
        rows: &mut dyn RowStore,
        _: &LogPosition,
        command: &Bytes,
    ) -> Result<ApplyOutcome, ReplicaFault> {
        rows.put(b"note", command);
        Ok(ApplyOutcome::default())
    }

    fn query(&self, rows: &dyn RowReader, _: ShardTime, _: &Bytes) -> Result<Bytes, ReplicaFault> {
        Ok(rows.get(b"note")?.unwrap_or_default().into_owned().into())
    }
}

/// Starts hosts in these zones, and creates a shard with a note in it.
async fn with_note(zones: &[u8]) -> (Machines, ShardId) {
    let mut zone = zones.iter();
    let hosts = TestHosts::new(zones.len()).configure(|config| {
        config.tags = parse_tags(&format!("zone={}", zone.next().expect("one each"))).expect("a tag");
        config.replication = 3;
        config.machines = z4_host::MachineCatalog::new().with("note", |_| Note);
    });
    let machines = Machines { all: hosts.form() };
    let handle = machines.all[0].handle();
    let shard = until("a shard is created", || async {
        handle.add_shard("note", "note", PlacementRules::new()).await.ok()
    })
    .await;
    until("a note is written", || async { handle.propose(shard, "kept").await.ok() }).await;
    // Replicas may still move, because the hosts have announced their zones one after the other.
    let is_calm = |registry: &Registry| registry.shard(shard).is_some() && is_spread(registry);
    machines.agree("each shard has its voters in three zones", is_calm).await;
    (machines, shard)
}

fn operator(handle: &HostHandle) -> z4_embed::HostHandle {
    handle.clone().into()
}

fn is_spread(registry: &Registry) -> bool {
    registry.shards.iter().all(|shard| {
        let hosts = shard.voters().filter_map(|voter| registry.host(&voter.host)).filter(|host| host.is_up());
        registry.is_placed(shard) && hosts.map(|host| &host.tags).collect::<BTreeSet<_>>().len() == 3
    })
}

/// Waits until every running host runs exactly the replicas that the registry lists, and those of `shard` have the
/// note.
async fn match_the_registry(machines: &Machines, shard: ShardId) {
    for handle in machines.running() {
        until("the host runs what it should", || async {
            let (registry, own) = (handle.newest_registry().await.ok()?, &handle.identity().host);
            let wanted: Vec<u64> =
                registry.shards.iter().filter_map(|shard| Some(shard.on(own)?.id)).collect();
            let running: Vec<u64> =
                handle.replicas().await.ok()?.iter().map(|status| status.replica).collect();
            let has_note =
                handle.query_stale(shard, "", Index(0)).await.is_ok_and(|answer| answer.bytes == "kept");
            (running == wanted && (has_note || registry.replica_on(shard, own).is_none())).then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn six_hosts_keep_one_voter_a_zone_when_a_host_is_lost_and_comes_back() {
    z4_testkit::begin_exclusive_test();
    let (mut machines, shard) = with_note(&[1, 1, 2, 2, 3, 3]).await;
    let handle = machines.all[5].handle();
    operator(&handle).set_grace(Duration::from_secs(1)).await.expect("is set");
    let victim = usize::from(handle.registry().replica_on(shard, &machines.all[0].id()).is_none());
    let (lost, mut feed) = (machines.all[victim].id(), handle.follow_changes(None));
    machines.all[victim].stop();
    machines
        .agree("the host is replaced", |registry| registry.shards_on(&lost) == 1 && is_spread(registry))
        .await;
    match_the_registry(&machines, shard).await;
    machines.all[victim].start();
    machines
        .agree("the host has replicas again", |registry| registry.shards_on(&lost) > 1 && is_spread(registry))
        .await;
    match_the_registry(&machines, shard).await;

    let changes = feed.next().await.expect("there are changes");
    let of_host =
        changes.iter().filter(|change| change.shard.is_none() && change.host.as_ref() == Some(&lost));
    assert_eq!(
        of_host.map(|change| &change.kind).collect::<Vec<_>>(),
        ["host-missing", "host-lost", "host-returned"]
    );
    let resumed = machines.all[victim].handle().follow_changes(Some(changes[0].sequence)).next().await;
    assert_eq!(resumed.expect("continues")[..5], changes[1..6], "the host that was away has the same feed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_are_changed_by_hand_from_a_host_that_has_none() {
    let (machines, shard) = with_note(&[1, 2, 3, 4]).await;
    let registry = machines.all[0].handle().registry();
    let (with, without): (Vec<_>, Vec<_>) =
        machines.all.iter().partition(|each| registry.replica_on(shard, &each.id()).is_some());
    let (handle, old, new) = (with[0].handle(), with[0].id(), without[0].id());
    let has = async |voters, learners| {
        handle.wait_until_settled(shard, TIMEOUT).await.expect("settles");
        until("the Raft group has these members", || async {
            let replicas = with[1].handle().replicas().await.ok()?;
            let members = &replicas.iter().find(|status| status.shard == shard)?.membership;
            ((members.voters.len(), members.learners.len()) == (voters, learners)).then_some(())
        })
        .await;
        match_the_registry(&machines, shard).await;
    };
    operator(&handle).move_replica(shard, &old, &new).await.expect("moves");
    has(3, 0).await;
    handle.move_leader(shard, &new).await.expect("takes over");
    let second = operator(&handle).create_replica(shard, &new, true).await;
    assert_eq!(second, Err(RegistryRefusal::ReplicaExists { host: new.clone(), shard }.into()));
    operator(&handle).create_replica(shard, &old, true).await.expect("is created");
    has(3, 1).await;
    operator(&handle).promote_replica(shard, &old).await.expect("is promoted");
    has(4, 0).await;
    operator(&handle).demote_replica(shard, &new).await.expect("is demoted");
    has(3, 1).await;
    operator(&handle).delete_replica(shard, &new).await.expect("is deleted");
    has(3, 0).await;
    assert_eq!(handle.add_shard("note", "note", PlacementRules::new()).await, Ok(shard));
    operator(&handle)
        .update_shard(shard, PlacementRules::new().cover(&[("reads", "yes")]))
        .await
        .expect("is updated");
    operator(&handle)
        .tag_host(&new, parse_tags("reads=yes").expect("a tag"), Vec::new())
        .await
        .expect("is tagged");
    handle.wait_until_settled(shard, TIMEOUT).await.expect("settles");
    assert!(handle.registry().replica_on(shard, &new).is_some());
    match_the_registry(&machines, shard).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deleted_shard_leaves_every_disk_also_that_of_a_host_that_was_away() {
    let (mut machines, old) = with_note(&[1, 2, 3]).await;
    match_the_registry(&machines, old).await;
    machines.all[2].stop();
    let handle = machines.all[0].handle();
    operator(&handle).delete_shard(old).await.expect("is deleted");
    let new = handle.add_shard("note", "note", PlacementRules::new()).await.expect("the name is free");
    assert!(new > old);
    assert_eq!(until("the new shard answers", || async { handle.query(new, "").await.ok() }).await.bytes, "");
    drop(handle);
    machines.all[2].start();
    match_the_registry(&machines, old).await;
    // A host that is stopped while it deletes the rows goes on with that at its next start.
    for at in 0..3 {
        for attempt in 0.. {
            assert!(attempt < 20, "the rows stay on the disk");
            machines.all[at].stop();
            let config = z4_store::Config::new(&machines.all[at].config.data_dir);
            let stored = z4_store::Store::open(std::sync::Arc::new(z4_env::RealDisk), config)
                .and_then(|store| store.shards())
                .expect("reads");
            assert!(stored.contains_key(&ShardId(0)));
            machines.all[at].start();
            match_the_registry(&machines, old).await;
            if !stored.contains_key(&old) {
                break;
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_without_a_replica_finds_the_leader_although_the_first_voter_is_down() {
    let (mut machines, _) = with_note(&[1, 2, 3, 4]).await;
    let (shard, registry) = (ShardId(1), machines.all[0].handle().registry());
    let first = registry.replicas_of(shard)[0].host.clone();
    machines.all.iter_mut().find(|each| each.id() == first).expect("is a member").stop();
    let outsider = machines.all.iter_mut().find(|each| registry.replica_on(shard, &each.id()).is_none());
    let outsider = outsider.expect("four hosts have three replicas");
    outsider.stop();
    outsider.start();
    let outsider = outsider.handle();
    until("the leader is known", || async { outsider.leader(shard).filter(|host| *host != first) }).await;
}
