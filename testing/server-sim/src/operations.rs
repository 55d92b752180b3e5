//! What operators and other tenants do to a cluster that is in use.

use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::sleep;
use z4_access::{AccessCommand, Quota};
use z4_host::{CommandRequest, Idempotency, PlacementRules};
use z4_registry::RegistryCommand;
use z4_service::{LeaseRequest, UpgradeCommand};
use z4_tasks::QueueSettings;
use z4_tasks::command::{AttemptReport, FollowUp, LeaseVerdict, NewTask, Settlement};
use z4_types::{BucketId, ClusterVersion, ErrorKind, QueueName, ShardId};

use crate::cluster::{ATTEMPT_TIMEOUT, Cluster, eventually};
use crate::counter::Counter;
use crate::membership::handle;
use crate::monitor::STALL_MAX;
use crate::scenario::{ScenarioContext, ScenarioStep, steps};
use crate::server::{ADMIN, Server, call};
use crate::stale_dns::{stale_dns_for_all, stale_dns_for_new_hosts};
use crate::workload::{
    AMPLE_QUOTA, NEIGHBOUR, SerialWebhook, WorkerFleet, deploy, explore, queue, relay_outbox, request_id,
};
use crate::world::{below, millis, one_in, pick, random};

/// These run at the same time as a fault.
pub(crate) const ONLINE: &[ScenarioStep] =
    steps![move_buckets, transfer_leader, use_state_machine, random_calls, take_backup, use_outbox];

/// These run alone, mostly because they take a host out themselves.
pub(crate) const MAINTENANCE: &[ScenarioStep] = steps![
    rolling_upgrade,
    replace_host,
    drain_host,
    change_address,
    stale_dns_for_all,
    stale_dns_for_new_hosts,
    full_queues,
    crashing_workers,
    acks_on_full_disks,
    acks_over_quota,
    deploy_workers,
    hand_over_webhook
];

async fn random_calls(run: &ScenarioContext) {
    run.monitor.allow_warning("queue dan/");
    explore(&run.cluster).await;
}

async fn use_outbox(run: &ScenarioContext) {
    relay_outbox(&run.workload).await;
}

async fn take_backup(run: &ScenarioContext) {
    crate::recovery::back_up(&run.cluster).await;
}

/// Workers crash or lose their hosts in the middle of their tasks (P13).
async fn crashing_workers(run: &ScenarioContext) {
    run.monitor.allow_warning("queue dan/");
    let mut fleet = WorkerFleet::start(&run.cluster, LeaseVerdict::Ack);
    for _ in 0..2 {
        fleet.push().await;
        if one_in(2) {
            run.take(pick(crate::faults::OUTAGES)).await;
            run.recover().await;
        } else {
            sleep(millis(0..3_000)).await;
            fleet.disturb_a_worker();
        }
    }
    fleet.finish().await;
}

/// All disks fill up while handlers run, so their results or follow-ups have to wait (P4, P13).
async fn acks_on_full_disks(run: &ScenarioContext) {
    let fleet = busy_fleet(run, rich_ack(one_in(2))).await;
    crate::faults::spend_reserves_during(run, disturb_waiting_acks(run, &fleet)).await;
    fleet.finish().await;
}

/// The same, because the workers' user has exceeded its push rate or its storage quota.
async fn acks_over_quota(run: &ScenarioContext) {
    if !run.cluster.options.is_secured {
        return;
    }
    let set_quota = async |quota| {
        let change = AccessCommand::SetQuota { user: NEIGHBOUR.into(), quota };
        run.cluster.must("set a quota", ADMIN, call!(|call| call.users().change(change.clone()).await)).await;
    };

    let has_follow_ups = one_in(2);
    let fleet = busy_fleet(run, rich_ack(has_follow_ups)).await;
    let tight = if has_follow_ups {
        Quota { pushes_per_second: 1, ..AMPLE_QUOTA }
    } else {
        Quota { bytes: 1, ..AMPLE_QUOTA }
    };
    set_quota(tight).await;
    disturb_waiting_acks(run, &fleet).await;
    set_quota(AMPLE_QUOTA).await;
    fleet.finish().await;
}

fn rich_ack(has_follow_ups: bool) -> LeaseVerdict {
    if !has_follow_ups {
        // A shorter result would not wait for a quota.
        return LeaseVerdict::AckWith { result: vec![0; z4_types::limits::REASON_BYTES_MAX + 1].into() };
    }
    let follow_up = FollowUp { queue: queue(&format!("{NEIGHBOUR}/next")), task: NewTask::default() };
    LeaseVerdict::AckThen { result: "done".into(), follow_ups: vec![follow_up; 80] }
}

async fn busy_fleet(run: &ScenarioContext, rich_ack: LeaseVerdict) -> WorkerFleet {
    run.monitor.allow_warning("queue dan/");
    let mut fleet = WorkerFleet::start(&run.cluster, rich_ack);
    for _ in 0..3 {
        fleet.push().await;
    }
    fleet
}

/// Lets enough simulated time pass for time limits to expire, and usually injects a fault along the way.
async fn disturb_waiting_acks(run: &ScenarioContext, fleet: &WorkerFleet) {
    sleep(millis(10_000..20_000)).await;
    match below(5) {
        0 => fleet.disturb_a_worker(),
        1 => transfer(run, any_task_shard(&run.cluster).await).await,
        2 => {
            crate::faults::lose_majority_during(run, sleep(millis(3_000..15_000))).await;
            // The disks may still be full.
            run.monitor.set_outage(true);
        }
        3 => fleet.deploy(),
        _ => {}
    }
    sleep(millis(5_000..20_000)).await;
    run.monitor.set_outage(false);
}

/// Workers of two versions and a broken one share a queue, and lose their connections (P13).
async fn deploy_workers(run: &ScenarioContext) {
    run.monitor.allow_warning("queue dan/");
    let registry = run.cluster.must("read the version", ADMIN, call!(|call| call.upgrade(None).await)).await;
    if registry.has_version(ClusterVersion::THIRD) {
        deploy(&run.cluster).await;
    }
}

/// The leader of a busy webhook hands over to another host, sometimes because it restarts. Then it loses its majority.
async fn hand_over_webhook(run: &ScenarioContext) {
    let webhook = SerialWebhook::start(&run.cluster).await;

    for _ in 0..4 {
        let shard = handle(&run.cluster.any_server()).registry().shard_of(&queue(&webhook.queue));
        let change = async {
            sleep(millis(0..500)).await;
            match run.cluster.servers().into_iter().find(|server| handle(server).leads(shard)) {
                Some(leader) if one_in(2) => {
                    leader.stop().await;
                    leader.start();
                }
                _ => transfer(run, shard).await,
            }
        };
        webhook.keeps_flowing_during(change).await;
        run.recover().await;
    }

    for _ in 0..2 {
        let outage = async {
            sleep(millis(0..500)).await;
            crate::faults::lose_majority_during(run, sleep(millis(3_000..8_000))).await;
        };
        webhook.resumes_after(outage).await;
        run.recover().await;
    }
}

/// Moves busy queues during a backup, an outbox relay or a series of leader changes.
async fn move_buckets(run: &ScenarioContext) {
    let source = any_task_shard(&run.cluster).await;
    let interference = async {
        match below(4) {
            0 => take_backup(run).await,
            1 => use_outbox(run).await,
            // Each new leader has to resume the move, at whatever step it is.
            _ => {
                for _ in 0..8 {
                    sleep(millis(0..300)).await;
                    transfer(run, source).await;
                }
            }
        }
    };
    tokio::join!(reshard(run, source), run.workload.push_burst(), interference);
}

/// Splits a task shard, and sometimes deletes a shard afterwards.
pub(crate) async fn reshard(run: &ScenarioContext, source: ShardId) {
    let name = format!("split-{:x}", random() as u32);
    eventually("the split is accepted", async || {
        match run
            .cluster
            .retry("split", ADMIN, call!(|call| call.cluster().split_shard(source, &name).await))
            .await
        {
            Err(failure) if !matches!(failure.kind, ErrorKind::AlreadyExists | ErrorKind::NotFound) => {
                Err(failure.message)
            }
            _ => Ok(()),
        }
    })
    .await;

    if one_in(2) {
        sleep(millis(0..3_000)).await;
        delete_shard(&run.cluster, any_task_shard(&run.cluster).await).await;
    }
}

pub(crate) async fn any_task_shard(cluster: &Cluster) -> ShardId {
    let registry = cluster
        .must(
            "read the registry",
            ADMIN,
            call!(|call| call.read(call.cluster().inspect()?.newest_registry()).await),
        )
        .await;
    pick(&Vec::from_iter(registry.task_shards().map(|shard| shard.id)))
}

async fn delete_shard(cluster: &Cluster, shard: ShardId) {
    let delete = RegistryCommand::DeleteShard { shard };
    eventually("the deletion is accepted", async || {
        match cluster
            .retry("delete a shard", ADMIN, call!(|call| call.cluster().operate(delete.clone()).await))
            .await
        {
            Err(failure) if failure.kind != ErrorKind::NotFound => Err(failure.message),
            _ => Ok(()),
        }
    })
    .await;
}

async fn transfer_leader(run: &ScenarioContext) {
    for _ in 0..1 + below(3) {
        let shard = if one_in(3) { ShardId(0) } else { any_task_shard(&run.cluster).await };
        transfer(run, shard).await;
    }
}

/// The target may be the victim of a fault, so a transfer may fail. It must not stop the shard.
async fn transfer(run: &ScenarioContext, shard: ShardId) {
    let target = run.cluster.any_server().id.clone();
    run.monitor.disturbed_by("transfer_leader");
    _ = run
        .cluster
        .any_server()
        .call(
            "transfer",
            ADMIN,
            ATTEMPT_TIMEOUT,
            call!(|call| call.cluster().transfer_leader(shard, target.clone()).await),
        )
        .await;
}

/// Creates a shard with a user's state machine, and checks that each command is applied exactly once.
async fn use_state_machine(run: &ScenarioContext) {
    let cluster = &run.cluster;
    let name = format!("counter-{:x}", random() as u32);
    let shard = cluster
        .must(
            "create a shard",
            ADMIN,
            call!(|call| {
                call.cluster().create_shard(Counter::KIND, &name, PlacementRules::default()).await
            }),
        )
        .await;

    for expected in (1..=5).map(|count: u32| count.to_string()) {
        let request = CommandRequest::from(bytes::Bytes::from("add")).with_id(request_id());
        let applied = cluster
            .must(
                "propose",
                ADMIN,
                call!(|call| {
                    call.cluster().catch_up().await?;
                    call.read(call.service().handle().propose(shard, request.clone())).await
                }),
            )
            .await;
        assert_eq!(applied.bytes, expected, "P6: a command was lost or applied twice");

        let answers = cluster
            .must(
                "query",
                ADMIN,
                call!(|call| {
                    call.cluster().catch_up().await?;
                    let host = call.service().handle();
                    let fresh = call.read(host.query(shard, "")).await?.bytes;
                    let stale = call.read(host.query_stale(shard, "", applied.index)).await?.bytes;
                    let route = call.route(shard, Idempotency::Reads);
                    let mut stream = call.read(host.router().stream(route, "".into(), None)).await?;
                    let streamed = call.read(stream.next()).await?.unwrap_or_default();
                    let mut watch =
                        call.read(host.watch(shard, Some(z4_types::Index(applied.index.0 - 1)))).await?;
                    call.read(watch.next()).await?;
                    Ok([fresh, stale, streamed])
                }),
            )
            .await;
        assert!(
            answers.iter().all(|answer| *answer == expected),
            "P7: {answers:?} after {expected} commands"
        );
        sleep(millis(0..1_000)).await;
    }
    delete_shard(cluster, shard).await;
}

/// Restarts the hosts one by one with the newest program, and raises the cluster version if it was older.
async fn rolling_upgrade(run: &ScenarioContext) {
    let cluster = &run.cluster;
    cluster.options.version.set(ClusterVersion::NEWEST);
    for server in cluster.servers() {
        eventually("the host may stop", async || {
            let shards =
                cluster.must("ask to stop", ADMIN, call!(|call| call.shards_needing(&server.id).await)).await;
            if shards.is_empty() { Ok(()) } else { Err(format!("{shards:?} need it")) }
        })
        .await;
        run.monitor.disturbed_by("rolling_upgrade");
        server.stop().await;
        server.config.replace_with(|config| cluster.options.install_program(config.clone()));
        sleep(millis(0..1_000)).await;
        server.start();
    }

    eventually("the upgrade finishes", async || {
        let finished = cluster
            .retry(
                "finish the upgrade",
                ADMIN,
                call!(|call| call.upgrade(Some(UpgradeCommand::Finish)).await),
            )
            .await;
        let registry = finished.map_err(|failure| failure.message)?;
        if registry.has_version(ClusterVersion::NEWEST) {
            Ok(())
        } else {
            Err(format!("{:?}", registry.upgrade))
        }
    })
    .await;
}

/// Adds a host in one of the three ways, and then removes another one.
async fn replace_host(run: &ScenarioContext) {
    let cluster = &run.cluster;
    let old = cluster.any_server();
    add_host(cluster, &cluster.new_server()).await;
    cluster.wait_until_settled().await;

    run.monitor.disturbed_by("replace_host");
    cluster.delist(&old);
    if one_in(2) {
        old.kill();
    }
    eventually("the removed host has no replicas", async || {
        let removal = cluster
            .retry(
                "remove a host",
                ADMIN,
                call!(|call| call.cluster().change(|host| host.remove_peer(&old.id)).await),
            )
            .await;
        match removal {
            Ok(0) => Ok(()),
            Err(failure) if failure.kind == ErrorKind::NotFound => Ok(()),
            unfinished => Err(format!("{unfinished:?}")),
        }
    })
    .await;
    old.stop().await;
    cluster.set_join_addresses();
}

async fn add_host(cluster: &Cluster, new: &Rc<Server>) {
    let address = new.address();
    let joins_by_itself = one_in(3);
    if !joins_by_itself {
        new.config.borrow_mut().join.clear();
    }
    new.start();

    if !joins_by_itself && one_in(2) {
        cluster
            .must(
                "invite",
                ADMIN,
                call!(|call| call.cluster().change(|host| host.invite(&address, false)).await),
            )
            .await;
    } else if !joins_by_itself {
        cluster
            .must(
                "add a host",
                ADMIN,
                call!(|call| {
                    call.cluster()
                        .change(|host| host.add_peer(new.id.clone(), address.clone(), Duration::from_secs(5)))
                        .await
                }),
            )
            .await;
    }
    cluster.enlist(new);
}

async fn drain_host(run: &ScenarioContext) {
    let cluster = &run.cluster;
    let server = cluster.any_server();
    eventually("the host is drained", async || {
        match cluster
            .must("drain", ADMIN, call!(|call| call.cluster().drain(server.id.clone(), true).await))
            .await
        {
            (0, _) => Ok(()),
            (shards, _) => Err(format!("{shards} shards need it")),
        }
    })
    .await;

    server.stop().await;
    sleep(millis(0..3_000)).await;
    server.start();
    cluster
        .must("undrain", ADMIN, call!(|call| call.cluster().change(|host| host.undrain(&server.id)).await))
        .await;
}

/// A host comes back with a new IP address, as a pod does, and sometimes with a new DNS name as well.
async fn change_address(run: &ScenarioContext) {
    let server = run.cluster.any_server();
    server.stop().await;
    server.move_to(&if one_in(2) { server.name() } else { format!("new.{}", server.name()) });
    sleep(millis(0..3_000)).await;
    server.start();
    run.cluster.set_join_addresses();
}

/// A neighbour's follow-ups wait for hundreds of full queues. The other tenants' work must go on (P18).
async fn full_queues(run: &ScenarioContext) {
    run.monitor.allow_warning("dan/");
    let cluster = &run.cluster;
    let prefix = format!("{NEIGHBOUR}/full-{:x}", random() as u32);
    let pattern = format!("{prefix}/*");
    let tiny = QueueSettings { max_backlog: Some(1), ..QueueSettings::default() };
    cluster
        .must("set a policy", ADMIN, call!(|call| call.queues().set_policy(&pattern, Some(&tiny)).await))
        .await;
    sleep(Duration::from_secs(1)).await;

    // Follow-ups share a path with those of other tenants if both their buckets are the same.
    let [from, to] = run.workload.dead_letter_path();
    let source = queues_beside(&from, &format!("{prefix}-source")).next().expect("there are endless names");
    let targets = Vec::from_iter(queues_beside(&to, &format!("{prefix}/")).take(300));
    let twice = targets
        .iter()
        .chain(&targets)
        .map(|target| FollowUp { queue: target.clone(), task: NewTask::default() });
    let follow_ups = Vec::from_iter(twice);

    let ack_with = async |follow_ups: &[FollowUp]| {
        cluster
            .must(
                "ack with follow-ups",
                NEIGHBOUR,
                call!(|call| {
                    call.tasks().push(source.clone(), None, &[NewTask::default()]).await?;
                    let request = LeaseRequest {
                        tasks: 1,
                        wait: Duration::from_secs(1),
                        ..LeaseRequest::new(source.clone())
                    };
                    let lease = call.tasks().lease(request).await?.remove(0).pick;
                    let verdict = LeaseVerdict::AckThen { result: "".into(), follow_ups: follow_ups.into() };
                    let ack = Settlement {
                        id: lease.id,
                        token: lease.token,
                        verdict,
                        report: AttemptReport::default(),
                    };
                    call.tasks()
                        .settle(vec![ack])
                        .await?
                        .remove(0)
                        .map_err(|refusal| z4_service::refused(&refusal))
                }),
            )
            .await
    };
    join_all(follow_ups.chunks(100).map(&ack_with)).await;

    sleep(Duration::from_secs(2)).await;
    run.workload.push_doomed_task().await;
    sleep(STALL_MAX + Duration::from_secs(3)).await;
    cluster
        .must("delete a policy", ADMIN, call!(|call| call.queues().set_policy(&pattern, None).await))
        .await;
}

/// Returns queue names with `prefix` that fall into the same bucket as `other`.
fn queues_beside(other: &QueueName, prefix: &str) -> impl Iterator<Item = QueueName> {
    let bucket = BucketId::of(other);
    (0_u64..)
        .map(move |number| queue(&format!("{prefix}{number}")))
        .filter(move |name| BucketId::of(name) == bucket)
}
