//! Hosts that start from copied files, or that are mistaken for copies (ADR-0076).
//!
//! Each step forms a cluster of its own. Copies that replace all their originals on the same machines also stand for a
//! staging network with production's addresses, because the hosts cannot tell the two apart.
//!
//! # Not here
//! - Block-level snapshots beside a running cluster: `faults.rs`.

use std::path::PathBuf;
use std::rc::Rc;

use tokio::time::sleep;
use z4_env::{Disk, MemoryDisk, OpenMode};
use z4_host::{CommandRequest, PlacementRules};
use z4_registry::{RegistryCommand, ReplicaRole};
use z4_service::{CallContext, RescueOptions};
use z4_tasks::command::NewTask;
use z4_types::{ClusterVersion, Failure, ShardId};

use crate::cluster::{ATTEMPT_TIMEOUT, Cluster, ClusterOptions, eventually};
use crate::counter::Counter;
use crate::membership::{REACTION_MAX, check_serving, dissolve, form, handle, three_hosts};
use crate::scenario::{ScenarioContext, ScenarioStep, steps};
use crate::server::{ADMIN, Call, Server, call};
use crate::workload::{queue, request_id};
use crate::world::{millis, one_in, pick, random};

pub(crate) const STEPS: &[ScenarioStep] = steps![
    empty_host_among_copies,
    copied_disk_starts_first,
    copy_of_silent_host,
    old_copy_beside_failed_host,
    copy_from_before_replica,
    copy_of_former_sole_voter,
    new_disk_of_sole_voter,
    new_disk_beside_stopped_learner,
    old_copy_beside_learner,
    rescue_from_before_new_standby,
    fork_without_witness,
    copies_after_shrinking,
    copies_after_growing,
    rescue_of_new_copies,
    copy_from_before_growth,
    damaged_log_after_growing,
    outdated_start_record
];

/// All hosts are copies on hold. A host with an empty disk would have no reason to hold anything.
async fn empty_host_among_copies(run: &ScenarioContext) {
    let (cluster, [first, _, last]) = three_hosts(run).await;
    dissolve(&cluster);
    cluster.servers().iter().for_each(|server| replace_with_copy(server));
    cluster.servers().iter().for_each(Server::start);
    check_serving(&cluster).await;
    cluster.wait_until_settled().await;
    sleep(REACTION_MAX).await;

    let empty = if one_in(2) {
        last.wipe();
        last
    } else {
        let new = cluster.new_server();
        cluster.enlist(&new);
        new
    };
    empty.start();
    sleep(3 * REACTION_MAX).await;
    for host in cluster.servers().iter().map(|server| handle(server)) {
        let is_harmless = !host.is_joined() || host.copy_hold().is_some();
        assert!(is_harmless, "P19: host {} of a copied cluster is not on hold", host.identity().host);
    }

    // The operator's word for one host is enough for all.
    first.stop().await;
    first.config.borrow_mut().assume_moved = true;
    first.start();
    wait_for_end_of_holds(&cluster).await;
    dissolve(&cluster);
}

/// A host gets a new disk while the whole cluster is down, and is the first to start again.
async fn copied_disk_starts_first(run: &ScenarioContext) {
    let (cluster, [copied, ..]) = three_hosts(run).await;
    dissolve(&cluster);
    replace_with_copy(&copied);
    copied.start();
    sleep(REACTION_MAX).await;
    assert!(handle(&copied).copy_hold().is_some());

    cluster.servers().iter().for_each(Server::start);
    wait_for_end_of_holds(&cluster).await;
    cluster.wait_until_settled().await;

    dissolve(&cluster);
    copied.start();
    sleep(REACTION_MAX).await;
    assert_eq!(handle(&copied).copy_hold(), None, "the hold has come back");
    dissolve(&cluster);
}

/// A copy on another machine advertises the address of its original, whose machine has lost power.
async fn copy_of_silent_host(run: &ScenarioContext) {
    let (cluster, [_, original, _]) = three_hosts(run).await;
    let copy = Server::new(original.config.borrow().clone(), "staging");
    copy.copy_files_from(&original.disk.borrow());
    copy.advertised.replace(Some(original.address()));
    copy.may_exit.set(true);
    original.cut_power();
    if one_in(2) {
        dissolve(&cluster);
    }

    sleep(REACTION_MAX).await;
    copy.start();
    sleep(2 * REACTION_MAX).await;
    assert!(copy.handle().is_none(), "P19: a copy runs under the address of its original");
    copy.kill();
    dissolve(&cluster);
}

/// Two hosts confirm a task. One of them fails, and the other one starts from an older copy of its files.
async fn old_copy_beside_failed_host(run: &ScenarioContext) {
    let (cluster, [failed, restored, behind]) = three_hosts(run).await;
    behind.kill();
    let old = MemoryDisk::copy(&restored.disk.borrow(), random());
    let tasks = [NewTask::default()];
    cluster.must("push", ADMIN, call!(|call| call.tasks().push(queue("mail"), None, &tasks).await)).await;
    dissolve(&cluster);

    restore(&restored, &old);
    behind.start();
    sleep(millis(0..3_000)).await;
    restored.start();

    // A restart must not end the doubt.
    if one_in(2) {
        sleep(millis(0..3_000)).await;
        restored.cut_power();
        restored.start();
    }
    sleep(REACTION_MAX).await;
    let push: &Call<'_, _> = call!(|call| call.tasks().push(queue("mail"), None, &tasks).await);
    let early = behind.call("push", ADMIN, ATTEMPT_TIMEOUT, push).await;
    assert!(early.is_err(), "P19: the shard serves without its confirmed task");

    failed.start();
    cluster.wait_until_settled().await;
    cluster.verify_replicas().await;
    let counts = cluster.must("count", ADMIN, call!(|call| call.queues().counts(&queue("mail")).await)).await;
    assert!(counts.stats.waiting > 0, "P19: a confirmed task is lost");
    dissolve(&cluster);
}

/// The same, but the copy is so old that it has no replica of the shard. It may even be from before its host joined.
async fn copy_from_before_replica(run: &ScenarioContext) {
    let cluster = form(run, 5).await;
    let restored = cluster.new_server();
    let join = std::mem::take(&mut restored.config.borrow_mut().join);
    let copy = || MemoryDisk::copy(&restored.disk.borrow(), random());
    restored.start();
    sleep(REACTION_MAX).await;
    let before_joining = copy();
    restored.stop().await;
    restored.config.borrow_mut().join = join;
    cluster.enlist(&restored);
    restored.start();
    cluster.wait_until_settled().await;
    let old = if one_in(2) { before_joining } else { copy() };

    // The other two voters have no vote in the registry, so that it keeps its majority.
    let registry = handle(&restored).registry();
    let votes =
        |server: &Rc<Server>| registry.shards[ShardId(0)].voters().any(|voter| voter.host == server.id);
    let others = Vec::from_iter(cluster.others(&restored).into_iter().filter(|server| !votes(server)));
    let [failed, behind] = [&others[0], &others[1]];
    let pinned = [failed, behind, &restored].map(|server| (server.id.clone(), ReplicaRole::Voter)).into();
    let rules = PlacementRules { voters: Some(3), pinned, ..PlacementRules::default() };
    let create: &Call<'_, _> =
        call!(|call| call.cluster().create_shard(Counter::KIND, "late", rules.clone()).await);
    let shard = cluster.must("create a shard", ADMIN, create).await;
    cluster.wait_until_settled().await;

    let add: &Call<'_, _> = call!(|call| {
        call.cluster().catch_up().await?;
        add(call, shard).await
    });
    behind.kill();
    cluster.must("add", ADMIN, add).await;
    failed.kill();
    restored.kill();
    restored.copy_files_from(&old);
    behind.start();
    restored.start();

    // A restart must not end the doubt, whether or not the missing replica has been created by then.
    if one_in(2) {
        sleep(millis(0..3_000)).await;
        restored.cut_power();
        restored.start();
    }
    sleep(2 * REACTION_MAX).await;
    let early = behind.call("add", ADMIN, ATTEMPT_TIMEOUT, add).await;
    assert!(early.is_err(), "P19: the shard serves without its confirmed command");

    failed.start();
    cluster.wait_until_settled().await;
    cluster.verify_replicas().await;
    dissolve(&cluster);
}

/// A shard has got more voters since its only voter's files were copied. The copy starts while the others are down.
async fn copy_of_former_sole_voter(run: &ScenarioContext) {
    let (cluster, [restored, ..]) = three_hosts(run).await;
    let shard = create_shard_on(&cluster, &restored).await;
    let old = MemoryDisk::copy(&restored.disk.borrow(), random());

    place(&cluster, shard, PlacementRules { voters: Some(3), ..PlacementRules::default() }).await;
    cluster.must("add", ADMIN, call!(|call| add(call, shard).await)).await;
    dissolve(&cluster);

    restored.copy_files_from(&old);
    restored.start();
    sleep(REACTION_MAX).await;
    if one_in(2) {
        restored.cut_power();
        restored.start();
        sleep(REACTION_MAX).await;
    }
    let early = restored.call("add", ADMIN, ATTEMPT_TIMEOUT, call!(|call| add(call, shard).await)).await;
    assert!(early.is_err(), "P19: a copy serves that takes itself for the only voter");

    cluster.others(&restored).iter().for_each(|server| server.start());
    cluster.wait_until_settled().await;
    cluster.must("add", ADMIN, call!(|call| add(call, shard).await)).await;
    cluster.verify_replicas().await;
    dissolve(&cluster);
}

/// The copy is current, and its host really is the only voter.
async fn new_disk_of_sole_voter(run: &ScenarioContext) {
    let (cluster, [moved, ..]) = three_hosts(run).await;
    let shard = create_shard_on(&cluster, &moved).await;
    moved.stop().await;
    replace_with_copy(&moved);
    moved.start();
    cluster.must("add", ADMIN, call!(|call| add(call, shard).await)).await;
    cluster.wait_until_settled().await;
    dissolve(&cluster);
}

/// The only voter gets a new disk while a learner is down. That takes the operator's word, but no rescue.
async fn new_disk_beside_stopped_learner(run: &ScenarioContext) {
    let cluster = form(run, 5).await;
    let moved = cluster.any_server();
    let learner = cluster.others(&moved).remove(0);
    let shard = create_shard_on(&cluster, &moved).await;
    let pinned = [(moved.id.clone(), ReplicaRole::Voter), (learner.id.clone(), ReplicaRole::Learner)].into();
    place(&cluster, shard, PlacementRules { voters: Some(1), pinned, ..PlacementRules::default() }).await;

    learner.kill();
    moved.stop().await;
    replace_with_copy(&moved);
    moved.config.borrow_mut().assume_moved = true;
    moved.start();
    cluster.must("add", ADMIN, call!(|call| add(call, shard).await)).await;
    dissolve(&cluster);
}

/// The only voter starts from an old copy, and gets the later entries back from a learner.
async fn old_copy_beside_learner(run: &ScenarioContext) {
    let (cluster, [restored, learner, _]) = three_hosts(run).await;
    let shard = create_shard_on(&cluster, &restored).await;
    let pinned =
        [(restored.id.clone(), ReplicaRole::Voter), (learner.id.clone(), ReplicaRole::Learner)].into();
    place(&cluster, shard, PlacementRules { voters: Some(1), pinned, ..PlacementRules::default() }).await;
    cluster.must("add", ADMIN, call!(|call| add(call, shard).await)).await;
    sleep(REACTION_MAX).await;
    let old = MemoryDisk::copy(&restored.disk.borrow(), random());
    cluster.must("add", ADMIN, call!(|call| add(call, shard).await)).await;
    sleep(REACTION_MAX).await;

    restored.kill();
    restore(&restored, &old);
    restored.start();
    cluster.must("add", ADMIN, call!(|call| add(call, shard).await)).await;
    cluster.wait_until_settled().await;
    cluster.verify_replicas().await;
    dissolve(&cluster);
}

/// A single host is restored from a copy that doesn't know the standby's new disk, which has the latest tasks.
async fn rescue_from_before_new_standby(run: &ScenarioContext) {
    let cluster = form_new(run, 1).await;
    let restored = cluster.any_server();
    let standby = cluster.new_server();
    standby.config.borrow_mut().standby = true;
    standby.start();
    sleep(2 * REACTION_MAX).await;
    let old = MemoryDisk::copy(&restored.disk.borrow(), random());
    standby.wipe();
    standby.start();
    sleep(4 * REACTION_MAX).await;

    restored.kill();
    restore(&restored, &old);
    restored.start();
    sleep(2 * REACTION_MAX).await;
    let plan: &Call<'_, _> = call!(|call| call.recovery().plan_rescue(&[]).await);
    let refusal = restored.call("plan", ADMIN, ATTEMPT_TIMEOUT, plan).await.expect_err("P19: it loses data");
    assert!(refusal.message.contains("has newer data"), "{refusal}");
    standby.kill();
    dissolve(&cluster);
}

async fn place(cluster: &Cluster, shard: ShardId, placement: PlacementRules) {
    let update: &Call<'_, _> = call!(|call| call
        .cluster()
        .operate(RegistryCommand::UpdateShard { shard, placement: placement.clone() })
        .await);
    cluster.must("place a shard", ADMIN, update).await;
    cluster.wait_until_settled().await;
}

/// Creates a counter whose only voter is on `server`.
async fn create_shard_on(cluster: &Cluster, server: &Server) -> ShardId {
    let pinned = [(server.id.clone(), ReplicaRole::Voter)].into();
    let rules = PlacementRules { voters: Some(1), pinned, ..PlacementRules::default() };
    let create: &Call<'_, _> =
        call!(|call| call.cluster().create_shard(Counter::KIND, "single", rules.clone()).await);
    let shard = cluster.must("create a shard", ADMIN, create).await;
    cluster.wait_until_settled().await;
    cluster.must("catch up", ADMIN, call!(|call| call.cluster().catch_up().await)).await;
    cluster.must("add", ADMIN, call!(|call| add(call, shard).await)).await;
    shard
}

async fn add(call: CallContext<'_>, counter: ShardId) -> Result<(), Failure> {
    let request = CommandRequest::from(bytes::Bytes::from("add")).with_id(request_id());
    call.read(call.service().handle().propose(counter, request)).await.map(drop)
}

/// All machines reboot with `Z4_FORK`. They are either production, or its snapshots in a network of their own.
async fn fork_without_witness(run: &ScenarioContext) {
    let cluster = form(run, pick(&[1, 3])).await;
    dissolve(&cluster);
    cluster.options.version.set(ClusterVersion::NEWEST);
    for server in cluster.servers() {
        server.config.replace_with(|config| cluster.options.install_program(config.clone()));
        server.config.borrow_mut().fork = Some("staging".into());
        server.may_exit.set(true);
        server.start();
    }
    sleep(2 * REACTION_MAX).await;
    let has_forked = cluster.servers().iter().any(|server| server.handle().is_some());
    assert!(!has_forked, "P19: a host that may be the original has become a fork");
    dissolve(&cluster);

    let is_copy = one_in(2);
    for server in cluster.servers() {
        server.config.borrow_mut().assume_copied = is_copy;
        server.config.borrow_mut().fork.take_if(|_| !is_copy);
        server.may_exit.set(false);
        server.start();
    }
    check_serving(&cluster).await;
    cluster.wait_until_settled().await;
    sleep(REACTION_MAX).await;
    assert_eq!(handle(&cluster.any_server()).registry().policies.is_held, is_copy);
    dissolve(&cluster);
}

/// All hosts crash and get new disks, before a checkpoint has recorded that a voter is gone.
async fn copies_after_shrinking(run: &ScenarioContext) {
    let cluster = form_new(run, pick(&[2, 4])).await;
    let removed = cluster.any_server();
    cluster.delist(&removed);
    let remove: &Call<'_, _> =
        call!(|call| call.cluster().change(|host| host.remove_peer(&removed.id)).await);
    cluster.must("remove", ADMIN, remove).await;
    sleep(REACTION_MAX).await;
    assert!(!handle(&cluster.any_server()).registry().holds_replicas(&removed.id));
    cluster.wait_until_settled().await;
    check_serving(&cluster).await;
    removed.kill();

    // The survivors may begin a term in which nobody writes an entry.
    cluster.any_server().kill();
    sleep(millis(0..3_000)).await;
    restart_from_copies(&cluster).await;
}

/// All hosts crash and get new disks, before the first host's checkpoint knows of the others.
async fn copies_after_growing(run: &ScenarioContext) {
    let cluster = form_new(run, 1).await;
    grow(&cluster).await;
    restart_from_copies(&cluster).await;
}

/// The first host looks like an old copy, because its checkpoint knows no others. But it needs them to repair its log.
async fn damaged_log_after_growing(run: &ScenarioContext) {
    let cluster = form_new(run, 1).await;
    let first = cluster.any_server();
    grow(&cluster).await;
    first.kill();

    let disk = first.disk.borrow().clone();
    disk.restart();
    let is_segment =
        |(path, _): &(PathBuf, u64)| path.extension().is_some_and(|extension| extension == "wal");
    let (segment, _) = disk.files().into_iter().filter(is_segment).min().expect("it has a log");
    let file = disk.open(&segment, OpenMode::Write).expect("opens");
    file.write_all_at(&[b'X'; 4_096], 4_096).and_then(|()| file.sync_data()).expect("is written");
    first.start();
    cluster.wait_until_settled().await;
    cluster.verify_replicas().await;
    dissolve(&cluster);
}

/// Two hosts of a new cluster get new disks, and the third one is lost. No checkpoint knows its instance id.
async fn rescue_of_new_copies(run: &ScenarioContext) {
    let cluster = form_new(run, 3).await;
    check_serving(&cluster).await;
    dissolve(&cluster);
    let lost = cluster.any_server();
    cluster.delist(&lost);
    start_copies(&cluster);
    sleep(REACTION_MAX).await;

    let options = RescueOptions { lost: vec![lost.id.clone()], ..RescueOptions::default() };
    let rescue: &Call<'_, _> = call!(|call| call.recovery().rescue(&options).await);
    cluster.any_server().call("rescue", ADMIN, 5 * REACTION_MAX, rescue).await.expect("the host is lost");
    check_serving(&cluster).await;
    dissolve(&cluster);
}

/// A host starts from a copy that was made when it was the only voter.
async fn copy_from_before_growth(run: &ScenarioContext) {
    let cluster = form_new(run, 1).await;
    let first = cluster.any_server();
    first.stop().await;
    first.start();
    cluster.wait_until_settled().await;
    let old = MemoryDisk::copy(&first.disk.borrow(), random());
    grow(&cluster).await;

    first.stop().await;
    restore(&first, &old);
    first.config.borrow_mut().assume_moved = one_in(2);
    first.may_exit.set(true);

    // If the others are down, nothing can keep the copy from electing itself.
    let is_alone = one_in(2);
    if is_alone {
        dissolve(&cluster);
    }
    first.start();
    sleep(REACTION_MAX).await;
    if is_alone {
        let push: &Call<'_, _> =
            call!(|call| call.tasks().push(queue("mail"), None, &[NewTask::default()]).await);
        first.call("push", ADMIN, ATTEMPT_TIMEOUT, push).await.expect("it takes itself for the cluster");
        cluster.others(&first).iter().for_each(|server| server.start());
        sleep(2 * REACTION_MAX).await;
    }
    let is_refusing = first.handle().is_none_or(|handle| handle.is_removed());
    assert!(is_refusing, "P19: a copy serves that takes itself for the only voter");
    cluster.delist(&first);
    check_serving(&cluster).await;

    // The refusal outlasts the hosts that gave the reason for it.
    dissolve(&cluster);
    first.kill();
    first.config.borrow_mut().assume_moved = false;
    first.start();
    sleep(REACTION_MAX).await;
    assert!(first.handle().is_none(), "P19: the copy runs as soon as the others are down");
    first.kill();
}

/// A host was moved while it ran release 0.2.0, which leaves the file `STARTED` as it is.
async fn outdated_start_record(run: &ScenarioContext) {
    let (cluster, [_, moved, _]) = three_hosts(run).await;
    let path = moved.config.borrow().data_dir.join("STARTED");
    let open = || moved.disk.borrow().open(&path, OpenMode::CreateOrOpen).expect("opens");
    let record = open().read_all().expect("is read");
    moved.stop().await;
    moved.move_to("elsewhere");
    moved.start();
    sleep(2 * REACTION_MAX).await;
    cluster.wait_until_settled().await;

    moved.stop().await;
    replace_with_copy(&moved);
    moved.disk.borrow().restart();
    let file = open();
    file.set_len(0).and_then(|()| file.write_all_at(&record, 0)).expect("is written");
    file.sync_data().expect("is synced");
    moved.start();
    wait_for_end_of_holds(&cluster).await;
    cluster.wait_until_settled().await;
    dissolve(&cluster);
}

/// Returns a cluster that has had no time for a checkpoint.
async fn form_new(run: &ScenarioContext, hosts: usize) -> Rc<Cluster> {
    let options = ClusterOptions {
        hosts,
        has_initial_peers: hosts > 1,
        segment_bytes: 1 << 20,
        ..run.cluster.options.clone()
    };
    Cluster::form(options, "side").await
}

async fn grow(cluster: &Cluster) {
    for _ in 0..2 {
        let new = cluster.new_server();
        cluster.enlist(&new);
        new.start();
    }
    cluster.wait_until_settled().await;
    check_serving(cluster).await;
}

async fn restart_from_copies(cluster: &Cluster) {
    dissolve(cluster);
    start_copies(cluster);
    check_serving(cluster).await;
    cluster.wait_until_settled().await;
    cluster.verify_replicas().await;
    dissolve(cluster);
}

fn start_copies(cluster: &Cluster) {
    for server in cluster.servers() {
        replace_with_copy(&server);
        server.config.borrow_mut().assume_moved = true;
        server.start();
    }
}

/// Restores a backup of the server's last run, with or without the files that have not changed since.
fn restore(server: &Server, backup: &MemoryDisk) {
    if one_in(2) {
        server.copy_files_from(backup);
    } else {
        server.restore_changed_files_from(backup);
    }
}

fn replace_with_copy(server: &Server) {
    let disk = server.disk.borrow().clone();
    server.copy_files_from(&disk);
}

async fn wait_for_end_of_holds(cluster: &Cluster) {
    for server in cluster.servers() {
        eventually("P4: no host is on hold", async || {
            let host = server.handle().filter(|host| host.is_joined()).ok_or("a host has not joined")?;
            host.copy_hold().map_or(Ok(()), Err)
        })
        .await;
    }
}
