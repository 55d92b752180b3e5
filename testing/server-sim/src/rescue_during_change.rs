//! Loses hosts during a membership change. One host may be down, one joining, and one being drained or removed.
//!
//! The survivors then disagree about who belongs to the cluster. The operator doesn't know which of them is right, and
//! tries them in any order.
//!
//! # Invariants (P9, P19)
//! - A rescue either succeeds or is refused, and never hangs. At least one survivor accepts it.
//! - It keeps the tasks of every survivor that also has a replica of the registry.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use z4_host::RescueAction;
use z4_service::RescueOptions;
use z4_types::{BucketId, ClusterVersion, ErrorKind, HostId, Index, ShardId, TaskId};

use crate::cluster::{Cluster, ClusterOptions, eventually, set_links};
use crate::server::{ADMIN, Server, call};
use crate::workload::archive::{ARCHIVE, lease_stored, store_tasks};
use crate::workload::queue;
use crate::world::{Link, below, count, millis, note, one_in, pick};

const RESCUE_TIMEOUT: Duration = Duration::from_secs(60);
/// Long enough for the survivors to connect to each other, and to miss the lost hosts.
const OPERATOR_DELAY: Duration = Duration::from_secs(20);

/// Tasks that the cluster has confirmed, and the index up to which a replica must have applied to have them.
struct StoredTasks {
    ids: BTreeSet<TaskId>,
    index: Index,
}

/// Forms a cluster that resembles `like`, and plays the disaster on it.
pub(crate) async fn play(like: &ClusterOptions) {
    let options = ClusterOptions {
        hosts: pick(&[3, 3, 5]),
        has_initial_peers: true,
        version: ClusterVersion::NEWEST.into(),
        ..like.clone()
    };
    let cluster = Cluster::form(options, "changing").await;
    let founders = cluster.servers();
    let registry = founders[0].handle().expect("is running").registry();
    let shard = registry.buckets.holder(BucketId::of(&queue(ARCHIVE))).expect("has a shard");
    let early = store(&cluster, shard).await;

    let absent = one_in(2).then(|| pick(&founders));
    if let Some(absent) = &absent {
        absent.kill();
        cluster.delist(absent);
    }
    let newcomer = cluster.new_server();
    set_links(&cluster, &newcomer, Link { latency: millis(0..150), ..Link::default() });
    newcomer.start();
    sleep(millis(0..pick(&[500, 5_000]))).await;

    // A copy of real data takes long, which we imitate by interrupting it.
    set_links(&cluster, &newcomer, Link { is_broken: one_in(2), ..Link::default() });
    let leaver = pick(&founders);
    begin_to_leave(&cluster, &leaver).await;

    // With one voter away and another cut off, there may be no majority for these.
    let late = timeout(Duration::from_secs(10), store(&cluster, shard)).await.ok();
    sleep(millis(0..pick(&[50, 2_000]))).await;

    // A host that has finished leaving is as good as lost.
    let (mut lost, spares_only_leaver) = (Vec::new(), one_in(2));
    for server in cluster.servers() {
        let is_spared = if spares_only_leaver { server.id == leaver.id } else { one_in(3) };
        if !is_spared || applied(&server, ShardId(0)).await == Index(0) {
            lost.push(server.id.clone());
            server.wipe();
        }
    }
    set_links(&cluster, &newcomer, Link::default());
    absent.iter().for_each(Server::start);
    sleep(OPERATOR_DELAY).await;

    let mut survivors = Vec::from_iter(founders.iter().filter(|server| !lost.contains(&server.id)).cloned());
    survivors.push(newcomer);
    let mut newest = Index(0);
    for server in &survivors {
        if applied(server, ShardId(0)).await > Index(0) {
            newest = newest.max(applied(server, shard).await);
        }
    }
    // Either no rescue is needed, or none could bring the tasks back.
    if lost.is_empty() || newest < early.index {
        return;
    }

    let rescuer = rescue_through_any(&survivors, &lost).await;
    count("rescue: members were changing", 1);
    founders.iter().for_each(|server| cluster.delist(server));
    cluster.enlist(&rescuer);

    let mut required = early.ids;
    required.extend(late.filter(|late| newest >= late.index).into_iter().flat_map(|late| late.ids));
    let mut delivered = BTreeSet::new();
    eventually("the survivors' tasks are delivered", async || {
        delivered.extend(lease_stored(&cluster).await);
        let missing = required.difference(&delivered).count();
        if missing == 0 { Ok(()) } else { Err(format!("P19: {missing} are missing")) }
    })
    .await;
    store_tasks(&cluster, 5, 100).await;
    cluster.verify_replicas().await;
}

async fn store(cluster: &Cluster, shard: ShardId) -> StoredTasks {
    let ids = store_tasks(cluster, 10, 1_000).await;
    let mut index = Index(0);
    for server in cluster.servers() {
        index = index.max(applied(&server, shard).await);
    }
    StoredTasks { ids, index }
}

/// Drains or removes a host, or does neither. The registry may refuse either one.
async fn begin_to_leave(cluster: &Cluster, server: &Server) {
    let id = &server.id;
    let answer = match below(4) {
        0 => return,
        1 => {
            cluster
                .retry("drain", ADMIN, call!(|call| call.cluster().change(|host| host.drain(id)).await))
                .await
        }
        _ => cluster
            .retry("remove", ADMIN, call!(|call| call.cluster().change(|host| host.remove_peer(id)).await))
            .await
            .map(drop),
    };
    note(format_args!("{} begins to leave: {answer:?}", server.name()));
}

/// Returns the applied index of the server's replica of `shard`, or 0 if it has none.
async fn applied(server: &Server, shard: ShardId) -> Index {
    let replicas = server
        .connect(ADMIN, |session| Box::pin(async move { Ok(session.service().handle().replicas().await?) }));
    let replicas = replicas.await.unwrap_or_default();
    replicas.iter().find(|replica| replica.shard == shard).map_or(Index(0), |replica| replica.applied)
}

/// Returns the survivor that has accepted the rescue.
async fn rescue_through_any(survivors: &[Rc<Server>], lost: &[HostId]) -> Rc<Server> {
    eventually("a survivor accepts the rescue", async || {
        let server = pick(survivors);
        let plan = server
            .call("plan", ADMIN, RESCUE_TIMEOUT, call!(|call| call.recovery().plan_rescue(lost).await))
            .await
            .map_err(|failure| failure.message)?;

        let without_copy = plan.into_iter().filter(|shard| matches!(shard.fate, RescueAction::Lost));
        let empty = without_copy.map(|shard| shard.name).collect();
        let options = RescueOptions { lost: lost.to_vec(), empty, ..RescueOptions::default() };
        match server
            .call("rescue", ADMIN, RESCUE_TIMEOUT, call!(|call| call.recovery().rescue(&options).await))
            .await
        {
            Ok(_) => Ok(Rc::clone(&server)),
            Err(failure) if failure.kind == ErrorKind::Conflict => Err(failure.message),
            Err(failure) => panic!("P9: the rescue through {} hangs: {failure:?}", server.name()),
        }
    })
    .await
}
