//! Disasters that end a run, and the operator's way out of each.
//!
//! They may lose the latest writes, so the workload has drained by then. Instead, each one stores some tasks first, and
//! checks afterwards that all of them can be delivered.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;
use z4_service::{BuiltinCaller, LeaseRequest, RescueOptions, RestoreTarget};
use z4_tasks::command::{AttemptReport, DueTime, LeaseVerdict, NewTask, Settlement};
use z4_types::{BucketId, ClusterVersion, DurationMs, Failure, HostId, TaskId, reason};

use crate::cluster::{ATTEMPT_TIMEOUT, Cluster, ClusterOptions, eventually, set_links};
use crate::faults::scrub;
use crate::operations::{any_task_shard, reshard};
use crate::orchestration;
use crate::scenario::{ScenarioContext, ScenarioStep, steps};
use crate::server::{ADMIN, Server, call};
use crate::workload::archive::{ARCHIVE, lease_stored, store_tasks};
use crate::workload::{queue, ring};
use crate::world::{Link, millis, note, one_in, random, wall, with_network};

pub(crate) const DISASTERS: &[ScenarioStep] =
    steps![restore, abandoned_restore, rescue, rescue_during_change, standby_takeover, salvage];

/// These move much data, so they are drawn rarely.
pub(crate) const COSTLY: &[ScenarioStep] = steps![large_snapshot];

/// 8 Mbit/s with a round trip of 80 ms.
const WIDE_AREA: Link =
    Link { latency: Duration::from_millis(40), bytes_per_second: Some(1_000_000), is_broken: false };

pub(crate) struct SavedBackup {
    registry: Vec<u8>,
    /// The name of each shard, and its rows in parts.
    shards: Vec<(String, Vec<Bytes>)>,
}

/// Reads a backup. Begins again if a host that holds a view fails.
pub(crate) async fn back_up(cluster: &Cluster) -> SavedBackup {
    eventually("a backup succeeds", async || try_backup(cluster).await.map_err(|failure| failure.message))
        .await
}

async fn try_backup(cluster: &Cluster) -> Result<SavedBackup, Failure> {
    let backup =
        cluster.must("begin a backup", ADMIN, call!(|call| call.recovery().begin_backup().await)).await;
    let mut shards = Vec::new();
    for view in &backup.shards {
        let mut parts = Vec::new();
        for part in 0.. {
            let (rows, is_last) = cluster
                .retry(
                    "read a backup",
                    ADMIN,
                    call!(|call| {
                        call.recovery().read_backup(backup.id, view.shard, &view.host, part).await
                    }),
                )
                .await?;
            parts.extend((!rows.is_empty()).then_some(rows));
            if is_last {
                break;
            }
        }
        shards.push((backup.registry.shards[view.shard].name.clone(), parts));
    }
    cluster
        .retry(
            "end a backup",
            ADMIN,
            call!(|call| call.recovery().end_backup(backup.id, Some(backup.at)).await),
        )
        .await?;
    Ok(SavedBackup { registry: backup.registry.encode().to_vec(), shards })
}

/// Takes a backup while tasks, and sometimes buckets, move between shards.
async fn back_up_under_load(run: &ScenarioContext) -> SavedBackup {
    let cluster = &run.cluster;
    ring::create(cluster).await;

    // A slow link spreads the shards' views over time.
    let [one, other] = [(); 2].map(|()| cluster.any_server().ip());
    with_network(|network| network.set_link(one, other, Link { latency: millis(0..200), ..Link::default() }));
    if one_in(2) {
        reshard(run, any_task_shard(cluster).await).await;
    }
    let backup = async {
        sleep(millis(0..500)).await;
        back_up(cluster).await
    };
    tokio::select! {
        backup = backup => backup,
        () = ring::turn(cluster) => unreachable!("the ring turns forever"),
    }
}

/// Restores a backup into a new cluster, or over the data of the old one.
async fn restore(run: &ScenarioContext) {
    let stored = store_tasks(&run.cluster, 20, 1_000).await;
    let backup = back_up_under_load(run).await;

    let (cluster, target) = if one_in(2) {
        run.cluster.servers().iter().for_each(|server| server.wipe());
        let options = ClusterOptions { hosts: 3, awaits_restore: one_in(2), ..run.cluster.options.clone() };
        (Cluster::form(options, "restored").await, RestoreTarget::Cluster(&backup.registry))
    } else {
        store_tasks(&run.cluster, 5, 1_000).await;
        run.cluster
            .must(
                "close the cluster",
                ADMIN,
                call!(|call| {
                    call.recovery().plan_restore(true).await?;
                    call.recovery().prepare_restore(true, String::new()).await
                }),
            )
            .await;
        (Rc::clone(&run.cluster), RestoreTarget::ClosedCluster(&backup.registry))
    };

    let floor = cluster
        .must("begin a restore", ADMIN, call!(|call| call.recovery().begin_restore(target).await))
        .await;
    for (shard, parts) in &backup.shards {
        for (part, rows) in (0..).zip(parts.iter().map(Some).chain([None])) {
            cluster
                .must(
                    "write a restore",
                    ADMIN,
                    call!(|call| call.recovery().write_restore(floor, shard, part, rows.cloned()).await),
                )
                .await;
        }
    }
    let shards = Vec::from_iter(backup.shards.iter().map(|(name, _)| name.clone()));
    cluster
        .must(
            "finish a restore",
            ADMIN,
            call!(|call| call.recovery().finish_restore(floor, &shards, false).await),
        )
        .await;

    assert!(
        lease_stored(&cluster).await.is_empty(),
        "P19: a restored cluster delivers before it is released"
    );
    cluster.must("release", ADMIN, call!(|call| call.recovery().release(false).await)).await;
    ring::check(&cluster).await;
    check_recovered(&cluster, stored).await;
}

/// A restore closes the cluster while workers are connected, and is then given up. Whatever they did in between would
/// be missing from the tasks that the restore saves.
async fn abandoned_restore(run: &ScenarioContext) {
    run.cluster.servers().iter().for_each(|server| server.kill());
    let options = ClusterOptions { version: ClusterVersion::NEWEST.into(), ..run.cluster.options.clone() };
    let cluster = Cluster::form(options, "closed").await;
    let tasks =
        [NewTask::default(), NewTask { due: DueTime::After(DurationMs(2_000)), ..NewTask::default() }];
    cluster.must("push", ADMIN, call!(|call| call.tasks().push(queue(ARCHIVE), None, &tasks).await)).await;
    let request =
        LeaseRequest { tasks: 1, wait: Duration::from_secs(5), ..LeaseRequest::new(queue(ARCHIVE)) };
    let lease =
        async || cluster.must("lease", ADMIN, call!(|call| call.tasks().lease(request.clone()).await)).await;
    let running = lease().await.remove(0).pick;

    let close = async {
        sleep(Duration::from_millis(500)).await;
        cluster
            .must("close", ADMIN, call!(|call| call.recovery().prepare_restore(true, String::new()).await))
            .await;
    };
    let (delivered, ()) = tokio::join!(lease(), close);
    assert!(delivered.is_empty(), "P19: a closed cluster has delivered a task");

    // Like a worker's open stream, the session of a webhook is not checked for each ack.
    let ack = Settlement {
        id: running.id,
        token: running.token,
        verdict: LeaseVerdict::Ack,
        report: AttemptReport::default(),
    };
    let server = cluster.any_server();
    let acked = server.connect(ADMIN, |session| {
        Box::pin(async move {
            session.service().session(BuiltinCaller::Host).call().tasks().settle(vec![ack]).await
        })
    });
    let refusal = acked.await.expect_err("P19: a closed cluster has accepted an ack");
    assert_eq!(refusal.reason, reason::RESTORING);

    cluster.must("release", ADMIN, call!(|call| call.recovery().release(false).await)).await;
    eventually("deliveries resume", async || lease().await.pop().map(drop).ok_or_else(String::new)).await;
}

/// A majority of the hosts lose their disks. They may be running again, empty, before the operator acts.
async fn rescue(run: &ScenarioContext) {
    // A young cluster still has its whole registry in the log, which a restart must replay.
    let is_young = one_in(2) || run.cluster.servers().len() > 3 || !run.cluster.options.has_initial_peers;
    let cluster = if is_young {
        run.cluster.servers().iter().for_each(|server| server.kill());
        Cluster::form(
            ClusterOptions {
                hosts: 3,
                has_initial_peers: true,
                segment_bytes: 1 << 20,
                ..run.cluster.options.clone()
            },
            "young",
        )
        .await
    } else {
        Rc::clone(&run.cluster)
    };
    let stored = store_tasks(&cluster, 20, 1_000).await;
    cluster.verify_replicas().await;

    let survivor = cluster.any_server();
    let lost = cluster.others(&survivor);
    lost.iter().for_each(|server| server.wipe());
    if one_in(2) {
        survivor.kill();
    }
    if !one_in(3) {
        lost.iter().for_each(Server::start);
    }
    sleep(millis(0..2_000)).await;
    survivor.start();
    sleep(millis(0..2_000)).await;

    rescue_through(&survivor, lost.iter().map(|server| server.id.clone()).collect(), false).await;
    lost.iter().for_each(Server::start);
    check_recovered(&cluster, stored).await;
}

async fn rescue_during_change(run: &ScenarioContext) {
    run.cluster.servers().iter().for_each(|server| server.kill());
    crate::rescue_during_change::play(&run.cluster.options).await;
}

async fn rescue_through(survivor: &Server, lost: Vec<HostId>, assume_stopped: bool) {
    let options = RescueOptions { lost, assume_stopped, ..RescueOptions::default() };
    eventually("the rescue succeeds", async || {
        let rescued = survivor
            .call(
                "rescue",
                ADMIN,
                Duration::from_secs(60),
                call!(|call| {
                    call.recovery().preview_rescue(&options).await?;
                    call.recovery().rescue(&options).await
                }),
            )
            .await;
        rescued.map_err(|failure| failure.message)
    })
    .await;
}

/// A standby in another region catches up, and takes over when the main region loses power.
async fn standby_takeover(run: &ScenarioContext) {
    let cluster = &run.cluster;
    let stored = store_tasks(cluster, 20, 10_000).await;
    let standby = add_standby(cluster).await;
    orchestration::list_with_standby(cluster, &standby).await;

    let main_region = cluster.servers();
    for server in &main_region {
        server.cut_power();
        cluster.delist(server);
    }
    cluster.enlist(&standby);
    let lost = standby
        .call("find the main region", ADMIN, ATTEMPT_TIMEOUT, call!(|call| call.recovery().main_region()))
        .await;
    rescue_through(&standby, lost.expect("this is the standby"), true).await;
    check_deliverable(cluster, stored).await;

    // The main region may have tasks that never reached the standby, so `Z4_REJOIN` must not erase its disks.
    main_region.iter().for_each(Server::start);
    sleep(Duration::from_secs(5)).await;
    for server in main_region {
        assert!(!server.is_data_obsolete().await, "{} would erase data that a rescue gave up", server.name());
    }
}

/// Starts a standby behind a slow link, and waits until it has everything that was written before.
async fn add_standby(cluster: &Cluster) -> Rc<Server> {
    let standby = cluster.new_server();
    standby.config.borrow_mut().standby = true;
    set_links(cluster, &standby, WIDE_AREA);
    standby.start();

    let started = wall();
    eventually("the standby catches up", async || {
        match standby.handle().and_then(|host| host.watermark(&standby.id)) {
            Some(watermark) if watermark >= started => Ok(()),
            _ => Err(format!(
                "{} bytes were sent to it",
                with_network(|network| network.bytes_received(standby.ip()))
            )),
        }
    })
    .await;
    standby
}

/// An empty host needs 30 MB over a slow link, and must not be sent much more than that.
async fn large_snapshot(run: &ScenarioContext) {
    const TASKS: usize = 300;
    const TASK_BYTES: usize = 100_000;
    run.cluster.servers().iter().for_each(|server| server.kill());
    let cluster = Cluster::form(
        ClusterOptions { hosts: 3, segment_bytes: 8 << 20, ..run.cluster.options.clone() },
        "large",
    )
    .await;
    store_tasks(&cluster, TASKS, TASK_BYTES).await;

    let standby = add_standby(&cluster).await;
    let ratio =
        with_network(|network| network.bytes_received(standby.ip())) as f64 / (TASKS * TASK_BYTES) as f64;
    note(format_args!("the snapshot has cost {ratio:.2} times its size"));
    assert!(ratio <= 1.2, "the snapshot has cost {ratio:.2} times its size");
}

/// The only copy of a task is damaged. A salvage gives up the damaged rows, and the other tasks survive.
async fn salvage(run: &ScenarioContext) {
    run.cluster.servers().iter().for_each(|server| server.kill());
    let options = ClusterOptions {
        hosts: 1,
        has_initial_peers: false,
        segment_bytes: 1 << 20,
        ..run.cluster.options.clone()
    };
    let cluster = Cluster::form(options, "single").await;
    let stored = store_tasks(&cluster, 50, 10_000).await;
    let server = cluster.any_server();
    let shard = server
        .handle()
        .and_then(|host| host.registry().buckets.holder(BucketId::of(&queue(ARCHIVE))))
        .expect("has a shard");

    // A clean stop writes the payloads to the base, where they fill the largest file.
    server.stop().await;
    let disk = server.disk.borrow().clone();
    let base =
        disk.files().into_iter().filter(|(path, _)| path.starts_with(&server.config.borrow().data_dir));
    let (path, length) = base.max_by_key(|(_, length)| *length).expect("the base has files");
    disk.rot(&path, length / 2).expect("the file exists");
    server.start();
    scrub(&cluster).await;

    let mut confirmation = None;
    for step in ["the salvage is previewed", "the salvage is done"] {
        let mut id = random();
        let report = eventually(step, async || {
            let answer = cluster
                .retry(
                    "salvage",
                    ADMIN,
                    call!(|call| call.recovery().salvage(shard, id, confirmation.clone()).await),
                )
                .await;
            if answer.is_err() {
                id = random();
            }
            answer.map_err(|failure| failure.message)?.ok_or_else(|| "it is still running".to_owned())
        })
        .await;
        confirmation = Some(report.fingerprint);
    }

    cluster.wait_until_settled().await;
    let left = lease_stored(&cluster).await;
    assert!(left.is_subset(&stored), "P19: the salvage has invented tasks");
    assert!((40..50).contains(&left.len()), "P19: one damaged block has left {} of 50 tasks", left.len());
}

async fn check_deliverable(cluster: &Cluster, stored: BTreeSet<TaskId>) {
    let mut delivered = BTreeSet::new();
    eventually("exactly the stored tasks are delivered", async || {
        delivered.extend(lease_stored(cluster).await);
        if delivered == stored {
            Ok(())
        } else {
            Err(format!("P19: {} instead of {}", delivered.len(), stored.len()))
        }
    })
    .await;
}

async fn check_recovered(cluster: &Cluster, stored: BTreeSet<TaskId>) {
    check_deliverable(cluster, stored).await;
    cluster.wait_until_settled().await;
    cluster.verify_replicas().await;
}
