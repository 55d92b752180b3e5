//! Tests what happens when a host starts with missing, new, old or mixed-up directories.

use z4_env::{RealClock, RealDisk};
use z4_types::{HardState, Term};

use super::*;
use crate::records::ReplicaOrigin;

fn start(config: &Config, absent: BootstrapMode) -> Result<OpenedHost, BootError> {
    boot_as(config, Arc::new(RealDisk), Arc::new(RealClock::new()), 7 << 64 | 9, absent)
}

fn config(dir: &tempfile::TempDir) -> Config {
    let mut config = Config::single("one", dir.path());
    config.task_shards = 2;
    config.sizes.segment_bytes = 1 << 20;
    config
}

#[test]
fn the_identity_of_a_host_is_stored_in_its_directories() {
    let dir = tempfile::tempdir().expect("a directory");
    let config = config(&dir);
    let formed = start(&config, BootstrapMode::Form).expect("forms");
    let (records, identity) = (formed.records.clone(), formed.identity.clone());
    assert_eq!(records.keys().copied().collect::<Vec<_>>(), [ShardId(0), ShardId(1), ShardId(2)]);
    drop(formed);
    let text = std::fs::read_to_string(config.data_dir.join("HOST")).expect("is there");
    let (cluster, instance) = (identity.cluster, identity.instance);
    let golden = format!(
        "z4 host directory\ncluster = {cluster}\ncluster_name = z4\nhost = one\ninstance = {instance:016x}\n"
    );
    assert!(text.starts_with(&(golden + "version = 2\nrelease = 0.2.0\ncheck = ")), "{text}");
    for file in [&config.data_dir, &config.peer_dir].map(|dir| dir.join("HOST")) {
        std::fs::write(&file, text.replace("one", "onu")).expect("is written");
        drop(start(&config, BootstrapMode::Form).expect("repairs it"));
        assert_eq!(std::fs::read_to_string(file).expect("is there"), text);
    }
    let again = start(&config, BootstrapMode::Form).expect("starts");
    assert_eq!((again.records, again.identity), (records, identity));
}

#[test]
fn p15_directories_of_version_1_are_refused_before_anything_is_repaired() {
    let dir = tempfile::tempdir().expect("a directory");
    let config = config(&dir);
    let formed = start(&config, BootstrapMode::Form).expect("forms").identity;
    let copy = config.peer_dir.join("HOST");

    // The founders of such a cluster have no version in their directories. Hosts that joined later have 1.
    for number in [0, 1] {
        let required = FormatVersions { number, release: "0.1.0".into(), ..FormatVersions::default() };
        write_identity(&config, &RealDisk, &HostIdentity { required, ..formed.clone() }).expect("is written");
        std::fs::write(&copy, "damaged").expect("is written");

        let refusal = start(&config, BootstrapMode::Form).map(drop).expect_err("is refused").to_string();
        assert!(refusal.contains("z4 0.2.0") && refusal.contains("z4t upgrade finish"), "{refusal}");
        assert_eq!(std::fs::read_to_string(&copy).expect("is there"), "damaged");
    }
}

#[test]
fn a_waiting_host_keeps_its_instance_id_and_forms_a_cluster_when_told_to() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut config = Config { bootstrap: false, ..config(&dir) };
    assert!(matches!(start(&config, BootstrapMode::Form), Err(BootError::Empty(_))));
    let waiting = start(&config, BootstrapMode::Wait).expect("waits");
    let instance = waiting.identity.instance;
    assert!(!waiting.identity.is_member() && instance != 0);
    assert!(waiting.records.is_empty() && waiting.driver.shards().next().is_none());
    assert!(!waiting.registry.read().is_known());
    drop(waiting);
    let again = start(&config, BootstrapMode::Wait).expect("waits");
    assert_eq!(again.identity.instance, instance);
    drop(again);
    config.bootstrap = true;
    let formed = start(&config, BootstrapMode::Wait).expect("forms");
    assert_eq!((formed.identity.instance, formed.driver.shards().count()), (instance, 3));
}

#[test]
fn initial_peers_form_the_same_cluster_with_replicas_of_their_own() {
    let peers: Vec<_> =
        ["a", "b", "c"].iter().map(|name| (z4_types::HostId((*name).into()), format!("{name}:1"))).collect();
    let (mut clusters, mut replicas) = (Vec::new(), Vec::new());
    for (host, _) in &peers {
        let dir = tempfile::tempdir().expect("a directory");
        let mut config = Config { bootstrap: false, ..config(&dir) };
        (config.host, config.initial_peers) = (host.clone(), peers.clone());
        let formed = start(&config, BootstrapMode::Form).expect("forms");
        clusters.push(formed.identity.cluster);
        replicas.extend(formed.records.values().map(|record| record.replica));
        for status in formed.driver.status() {
            assert_eq!((status.membership.voters.len(), status.applied), (3, Index(1)));
        }
    }
    assert_eq!((clusters[0], clusters[1]), (clusters[1], clusters[2]));
    replicas.sort_unstable();
    assert_eq!(replicas, (1..=9).collect::<Vec<u64>>());
    let stranger = Config { initial_peers: peers, ..Config::single("x", Path::new("/nowhere")) };
    assert!(matches!(stranger.first_registry(), Err(BootError::Peers(_))));
}

#[test]
fn the_data_of_a_removed_replica_is_deleted_at_the_next_start() {
    let dir = tempfile::tempdir().expect("a directory");
    let config = config(&dir);
    let mut formed = start(&config, BootstrapMode::Form).expect("forms");
    let replica = formed.records[&ShardId(1)].replica;
    records::remove(&formed.opener.store, &mut formed.records, &[ShardId(1)]).expect("is written");
    drop(formed);
    let next = start(&config, BootstrapMode::Form).expect("starts");
    assert_eq!(next.driver.shards().collect::<Vec<_>>(), [ShardId(0), ShardId(2)]);
    assert_eq!((next.records[&ShardId(1)].replica, next.records[&ShardId(1)].removed), (0, replica));
    assert!(!next.opener.store.shards().expect("reads").contains_key(&ShardId(1)));
    drop(next);
    assert!(start(&config, BootstrapMode::Form).is_ok());
}

#[test]
fn a_log_that_is_an_older_copy_than_the_data_is_set_aside() {
    let dir = tempfile::tempdir().expect("a directory");
    let config = config(&dir);
    let log_dir = wal_config(&config).dir;
    let is_set_aside = || Wal::is_set_aside(&RealDisk, &log_dir).expect("lists");
    let write_and_checkpoint = || {
        let mut host = start(&config, BootstrapMode::Form).expect("starts");
        host.wal.append(&WriteBatch::default()).expect("writes");
        host.wal.sync().expect("syncs");
        host.wal.recycle().expect("recycles");
    };

    write_and_checkpoint();
    let files = std::fs::read_dir(&log_dir).expect("lists").map(|file| file.expect("lists").path());
    let copy = Vec::from_iter(files.map(|path| (std::fs::read(&path).expect("reads"), path)));
    write_and_checkpoint();
    assert!(!is_set_aside());

    for (bytes, path) in copy {
        std::fs::write(path, bytes).expect("is written");
    }
    drop(start(&config, BootstrapMode::Form).expect("starts"));
    assert!(is_set_aside());
}

/// Returns whether the next start sets aside a log in which shard 1 has only `hard_state`, while the base has that
/// shard up to the entry `applied`.
fn is_set_aside_with(hard_state: Option<HardState>, applied: Index, origin: ReplicaOrigin) -> bool {
    let dir = tempfile::tempdir().expect("a directory");
    let config = config(&dir);
    let mut host = start(&config, BootstrapMode::Form).expect("starts");
    let (shard, store) = (ShardId(1), host.opener.store.clone());
    let record = records::ReplicaRecord { origin, ..host.records[&shard] };
    records::LocalState::change(&store, Vec::new(), |local| local.records.extend([(shard, record)]))
        .expect("writes");

    let record = z4_wal::ShardRecord { shard, hard_state, truncate: None, entries: Vec::new() };
    host.wal.append(&WriteBatch { records: vec![record] }).expect("writes");
    host.wal.sync().expect("syncs");
    let mut rows = store.shard(shard).expect("opens");
    rows.set_applied(applied, Term(1));
    store.checkpoint(&Vec::from_iter(rows.freeze())).expect("writes");
    drop((host, rows, store));

    drop(start(&config, BootstrapMode::Form).expect("starts"));
    Wal::is_set_aside(&RealDisk, &wal_config(&config).dir).expect("lists")
}

#[test]
fn a_log_that_has_committed_more_than_the_data_has_is_set_aside() {
    let hard_state = Some(HardState { term: Term(1), vote: 0, commit: Index(5) });
    assert!(is_set_aside_with(hard_state, Index(4), ReplicaOrigin::Formed));
    assert!(!is_set_aside_with(hard_state, Index(5), ReplicaOrigin::Formed));
}

#[test]
fn a_log_that_has_lost_all_records_of_a_founder_is_set_aside() {
    assert!(is_set_aside_with(None, Index(5), ReplicaOrigin::Formed));
    assert!(!is_set_aside_with(None, Index(1), ReplicaOrigin::Formed));
}

#[test]
fn a_log_that_has_lost_all_records_of_a_voter_that_joined_later_is_set_aside() {
    assert!(is_set_aside_with(None, Index(5), ReplicaOrigin::Joined));
}

#[test]
fn data_directories_that_do_not_belong_together_are_refused() {
    let dir = tempfile::tempdir().expect("a directory");
    let config = config(&dir);
    let own = start(&config, BootstrapMode::Form).expect("forms").identity;
    let other = |identity| {
        identity::write(&RealDisk, &config.peer_dir, &identity).expect("is written");
        start(&config, BootstrapMode::Wait).err().expect("is refused").to_string()
    };
    let refused = other(HostIdentity { instance: 0xaa, ..own.clone() });
    assert!(refused.contains("instance 00000000000000aa"), "{refused}");
    let refused = other(HostIdentity { cluster: ClusterId(0), ..own });
    assert!(refused.contains("Restore that directory if you can"), "{refused}");
    assert!(config.store().manifest_path().exists());
}

/// In this test, the first files of the log have been reused. Without its database, such a log looks damaged,
/// although it is not.
#[tokio::test]
async fn the_error_for_a_lost_data_directory_says_what_to_do() {
    let dir = tempfile::tempdir().expect("a directory");
    let config = Config { task_shards: 0, ..config(&dir) };
    let host = crate::Host::start_alone(&config, |_| {}).expect("starts");
    assert!(host.wait_until_serving(std::time::Duration::from_secs(60)), "leads its shards");
    for number in 0..400 {
        let command = z4_registry::RegistryCommand::SetPolicy {
            pattern: "mail".into(),
            settings: vec![number as u8; 15_000],
        };
        host.change(command).await.expect("is taken");
    }
    host.stop().expect("stops");
    drop(host);
    std::fs::remove_dir_all(&config.data_dir).expect("is removed");
    let refused = start(&config, BootstrapMode::Form).err().expect("is refused");
    assert!(matches!(&refused, BootError::Half { missing, .. } if *missing == config.data_dir), "{refused}");
    assert!(refused.to_string().contains("Z4_DB_DATA_DIR"), "{refused}");
}

#[test]
fn a_crash_while_the_data_is_erased_leaves_a_host_that_starts() {
    for change in 1.. {
        let disk = z4_env::MemoryDisk::new(change);
        let mut config = Config::single("one", Path::new("/z4"));
        config.disk = Arc::new(disk.clone());
        config.sizes.segment_bytes = 1 << 16;
        let start = |config: &Config, draw| {
            boot_as(config, Arc::clone(&config.disk), Arc::new(RealClock::new()), draw, BootstrapMode::Wait)
        };
        let old = start(&config, 7).expect("forms").identity;

        config.bootstrap = false;
        disk.crash_at_change(change);
        let has_finished = erase(&config).is_ok();
        disk.crash();
        disk.restart();

        let new = start(&config, 8).unwrap_or_else(|error| panic!("at change {change}: {error}")).identity;
        let is_new_host = !new.is_member() && new.instance != old.instance;
        assert!(is_new_host || new == old && !has_finished, "at change {change}: {new:?}");
        assert_eq!(start(&config, 9).expect("starts again").identity, new);
        if has_finished {
            return;
        }
    }
}

/// Forms a host in memory, and crashes it as soon as its erasure has left a durable marker.
fn host_with_unfinished_erasure() -> Config {
    let interrupt = |change| {
        let disk = z4_env::MemoryDisk::new(change);
        let config = Config { disk: Arc::new(disk.clone()), ..Config::single("one", Path::new("/one")) };
        start_in_memory(&config, 7).expect("forms");
        disk.crash_at_change(change);
        erase(&config).expect_err("is interrupted");
        disk.crash();
        disk.restart();
        is_being_erased(&config, &disk).expect("is read").then_some(config)
    };
    (1..100).find_map(interrupt).expect("the marker is written")
}

fn start_in_memory(config: &Config, draw: u128) -> Result<HostIdentity, BootError> {
    let mut config = config.clone();
    config.sizes.segment_bytes = 1 << 16;
    Ok(boot(&config, Arc::clone(&config.disk), Arc::new(RealClock::new()), draw)?.identity)
}

#[test]
fn p19_an_unfinished_erasure_spares_the_log_of_another_host() {
    let erased = host_with_unfinished_erasure();
    let other = Config { disk: Arc::clone(&erased.disk), ..Config::single("two", Path::new("/two")) };
    let identity = start_in_memory(&other, 8).expect("forms");

    let mixed = Config { peer_dir: other.peer_dir.clone(), ..erased.clone() };
    std::assert_matches!(start_in_memory(&mixed, 9), Err(BootError::Foreign { .. }));
    assert_eq!(start_in_memory(&other, 10).expect("starts"), identity);
    assert!(is_being_erased(&erased, &*erased.disk).expect("is read"));
}

#[test]
fn p19_an_unfinished_erasure_spares_a_host_that_has_rejoined_since() {
    let erased = host_with_unfinished_erasure();
    let disk = &erased.disk;
    let rejoined = Config { disk: Arc::clone(disk), ..Config::single("one", Path::new("/again")) };
    let identity = start_in_memory(&rejoined, 8).expect("forms");

    // Release 0.2.0 leaves the marker in place when it creates a new host in the directories.
    let marker = rejoined.data_dir.join("ERASING");
    let open = |path: &Path| disk.open(path, z4_env::OpenMode::CreateOrOpen).expect("opens");
    let content = open(&erased.data_dir.join("ERASING")).read_all().expect("is read");
    open(&marker).write_all_at(&content, 0).expect("is written");
    assert_eq!(start_in_memory(&rejoined, 9).expect("starts"), identity);
    assert!(!disk.exists(&marker).expect("is read"));
}
