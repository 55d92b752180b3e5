//! The attacks that use valid requests: on shared ids, on a quota, on the audit trail, and on the shards' thread.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use futures_util::future::{join_all, try_join_all};
use serde_json::json;
use tokio::time::{sleep, timeout};
use z4_client::NewTask;
use z4_proto::etcd::kv_client::KvClient;
use z4_proto::etcd::{self, RequestOp, TxnRequest, range_request, request_op};
use z4_proto::v1::tasks_client::TasksClient;
use z4_proto::{CLUSTER, KV_REQUEST_ID, v1};
use z4_testkit::{Poller, say};
use z4_types::{BucketId, TaskId};

use super::tenant_cluster::{CALL_TIMEOUT, OngoingAttack, Tenant, TenantCluster};

/// Sends the request ids that the host and the other tenant will use next.
pub(super) async fn take_request_ids(scene: &TenantCluster, user: &Tenant) -> Result<OngoingAttack> {
    let keys = KvClient::new(scene.channel()?);
    let write = async |user: &Tenant, id: Option<String>| {
        let mut request = user.request(transaction([put(format!("{}/key", user.name))]));
        if let Some(id) = id {
            request.metadata_mut().insert(KV_REQUEST_ID, id.parse()?);
        }
        anyhow::Ok(keys.clone().txn(request).await?)
    };
    let answer = write(user, None).await?;
    let prefix = &answer.metadata().get(CLUSTER).context("the answer names no cluster")?.to_str()?[..16];
    let id = |number: u64| Some(format!("{prefix}{number:016x}"));
    for number in 0..=300 {
        // The host has used some of them already.
        drop(write(user, id(number)).await);
    }

    for _ in 0..11 {
        write(&scene.victim, None).await.context("a write without a request id fails")?;
    }
    write(&scene.victim, id(300)).await.context("a write with the attacker's request id fails")?;
    Ok(OngoingAttack::new())
}

/// Imports the highest id that it may, into the bucket of another tenant's queue.
pub(super) async fn use_up_task_ids(scene: &TenantCluster, user: &Tenant) -> Result<OngoingAttack> {
    let queue = "shop/bills";
    let beside = names_beside(queue, user).next().context("no such name")?;
    let attacker = scene.client(user)?;
    let now = attacker.create(&beside, NewTask::new("")).await?.created_at();

    let mut highest = 0;
    for bit in (0..48).rev() {
        let line = json!({ "id": TaskId::new(now, 0, highest | 1 << bit).to_string(), "state": "waiting" });
        let import = v1::ImportTasksRequest {
            queue: beside.clone(),
            lines: vec![line.to_string()],
            ..Default::default()
        };
        highest |= u64::from(attacker.import_tasks(import).await?.tasks[0].error.is_empty()) << bit;
    }

    let victim = scene.client(&scene.victim)?;
    let id = victim.create(queue, NewTask::new("bill")).await?;
    ensure!(highest > 1 << 40 && id.counter() > highest, "the attack has not raised the counter");
    let lines = victim
        .export_tasks(v1::ExportTasksRequest { queue: queue.into(), ..Default::default() })
        .await?
        .lines;
    victim.cancel(&[id]).await?;
    let imported = victim
        .import_tasks(v1::ImportTasksRequest { queue: queue.into(), lines, ..Default::default() })
        .await?
        .tasks;
    ensure!(imported[0].error.is_empty(), "the other queue cannot be restored: {imported:?}");
    victim.get(id).await?;
    Ok(OngoingAttack::new())
}

/// Pushes 7 MB of tasks that expire at once and are kept for ten years, with a quota of 1 MB.
pub(super) async fn keep_expired_tasks(scene: &TenantCluster, user: &Tenant) -> Result<OngoingAttack> {
    const TASK_BYTES: usize = 50_000;
    scene.z4t(&format!("user quota {} --bytes 1000000", user.name)).await?;
    let task = v1::NewTask {
        payload: vec![7; TASK_BYTES].into(),
        ttl: Some(Duration::from_millis(1).try_into()?),
        keep: Some(Duration::from_secs(10 * 365 * 86_400).try_into()?),
        ..Default::default()
    };
    let push =
        v1::CreateTaskRequest { queue: format!("{}/a", user.name), task: Some(task), ..Default::default() };

    let mut tasks = TasksClient::new(scene.channel()?);
    let mut stored = 0;
    for _ in 0..140 {
        match tasks.create_task(user.request(push.clone())).await {
            Ok(_) => stored += TASK_BYTES,
            Err(status) => ensure!(status.message().contains("quota"), "{status}"),
        }
        // The attack needs the hosts to count anew in between.
        sleep(Duration::from_millis(25)).await;
    }

    // A push that is in flight when a measurement begins can be missed once.
    ensure!(
        (500_000..=1_100_000).contains(&stored),
        "{stored} bytes are stored against a quota of 1,000,000"
    );
    say!("{:<12} {stored} bytes are stored", user.name);
    Ok(OngoingAttack::new())
}

/// Cancels the tasks of all queues on the dashboard, and reads all data without finishing the backup. Also looks for
/// files that another user of the machine could read.
pub(super) async fn act_unseen(scene: &TenantCluster, user: &Tenant) -> Result<OngoingAttack> {
    for queue in ["a", "b"] {
        scene.client(user)?.create(&format!("{}/{queue}", user.name), NewTask::new("")).await?;
    }
    let page = scene.page(user, "POST /cancel-tasks?filter=state%3Ddue").await?;
    // A slow request ends with a progress page, although the work is done.
    ensure!(
        page.contains("Cancelled 2 tasks") || page.contains("Cancelled 2 of 2 tasks"),
        "the dashboard says: {page}"
    );

    let admin = scene.client(&scene.admin)?;
    let begun = admin.begin_backup(Default::default()).await?;
    for shard in begun.shards {
        admin
            .read_backup(v1::ReadBackupRequest { backup: begun.backup, shard: Some(shard), part: 0 })
            .await?;
    }
    admin.end_backup(v1::EndBackupRequest { backup: begun.backup, ..Default::default() }).await?;

    let expected = [(user, "cancel 2 tasks of all queues where state=due"), (&scene.admin, "read all data")];
    for (user, text) in expected {
        let is_entry = |line: &str| line.contains(user.name) && line.contains(text);
        let has_it = async || anyhow::Ok(scene.z4t("audit").await?.lines().any(is_entry));
        Poller::at_most(CALL_TIMEOUT).until(&format!("the audit trail has: {text}"), has_it).await?;
    }

    scene.z4t("backup create saved").await?;
    for folder in ["saved", "peer1"] {
        check_private(&scene.servers.folder().join(folder))?;
    }
    Ok(OngoingAttack::new())
}

fn check_private(path: &Path) -> Result<()> {
    // A running host may have just removed the file.
    ensure!(
        !path.metadata().is_ok_and(|found| found.mode() & 0o077 != 0),
        "others can read {}",
        path.display()
    );
    path.read_dir().into_iter().flatten().try_for_each(|entry| check_private(&entry?.path()))
}

/// The queue that the other tenant creates after [`create_queues`].
const LATE_QUEUE: &str = "shop/late";

/// Creates queues in one bucket until it is refused.
pub(super) async fn create_queues(scene: &TenantCluster, user: &Tenant) -> Result<()> {
    let tasks = TasksClient::new(scene.channel()?);
    let create = async |queue| tasks.clone().create_task(user.request(empty_task(queue))).await;

    let mut names = names_beside(LATE_QUEUE, user);
    loop {
        let answers = join_all(names.by_ref().take(200).map(create)).await;
        if answers
            .iter()
            .any(|answer| answer.as_ref().is_err_and(|status| status.message().contains("queues")))
        {
            return Ok(());
        }
        answers.into_iter().try_for_each(|answer| answer.map(drop))?;
    }
}

/// Checks that only new queues of the attacker are refused after [`create_queues`].
pub(super) async fn use_up_queues(scene: &TenantCluster, user: &Tenant) -> Result<OngoingAttack> {
    let mut tasks = TasksClient::new(scene.channel()?);
    let late = scene.victim.request(empty_task(LATE_QUEUE.into()));
    tasks.create_task(late).await.context("the other tenant cannot create a queue")?;

    let first = names_beside(LATE_QUEUE, user).next().context("no such name")?;
    tasks.create_task(user.request(empty_task(first))).await.context("its own queues have stopped")?;
    Ok(OngoingAttack::new())
}

/// Returns the user's names for queues in the same bucket as `queue`.
fn names_beside(queue: &str, user: &Tenant) -> impl Iterator<Item = String> {
    let bucket = BucketId::of_name(queue);
    (0..u32::MAX)
        .map(|number| format!("{}/{number}", user.name))
        .filter(move |name| BucketId::of_name(name) == bucket)
}

fn empty_task(queue: String) -> v1::CreateTaskRequest {
    v1::CreateTaskRequest { queue, task: Some(v1::NewTask::default()), ..Default::default() }
}

/// Stores the 100,000 keys for [`sort_keys_endlessly`].
pub(super) async fn store_keys(scene: &TenantCluster, user: &Tenant) -> Result<()> {
    let client = scene.client(user)?;
    for round in 0..100 {
        let puts = |part| transaction((0..125).map(|key| put(format!("{}/{round}/{part}/{key}", user.name))));
        try_join_all((0..8).map(|part| client.kv_txn(puts(part)))).await?;
    }
    Ok(())
}

/// Sends a transaction that writes, and sorts all its keys 3,844 times. Then sends it again each second.
pub(super) async fn sort_keys_endlessly(scene: &TenantCluster, user: &Tenant) -> Result<OngoingAttack> {
    let range = request_op::Request::RequestRange(etcd::RangeRequest {
        key: format!("{}/", user.name).into(),
        range_end: format!("{}0", user.name).into(),
        limit: 1,
        sort_order: range_request::SortOrder::Ascend.into(),
        sort_target: range_request::SortTarget::Value.into(),
        ..Default::default()
    });
    let mut operations = vec![request_op::Request::RequestTxn(transaction(vec![range; 62])); 62];
    operations.insert(0, put(format!("{}/key", user.name)));
    let attack = transaction(operations);

    let mut keys = KvClient::new(scene.channel()?);
    let answer = timeout(CALL_TIMEOUT, keys.txn(user.request(attack.clone())))
        .await
        .context("the hosts stand still")?;
    let refusal = answer.err().context("the transaction was run")?;
    ensure!(refusal.message().contains("too many keys"), "it is not refused, but: {}", refusal.message());
    scene.client(&scene.victim)?.kv_txn(transaction([put("shop/key".into())])).await?;

    let user = user.clone();
    Ok(OngoingAttack::from_iter([async move {
        loop {
            // This sets the rate of the attack.
            sleep(Duration::from_secs(1)).await;
            drop(keys.txn(user.request(attack.clone())).await);
        }
    }]))
}

fn put(key: String) -> request_op::Request {
    request_op::Request::RequestPut(etcd::PutRequest {
        value: key.clone().into(),
        key: key.into(),
        ..Default::default()
    })
}

fn transaction(operations: impl IntoIterator<Item = request_op::Request>) -> TxnRequest {
    let success = operations.into_iter().map(|request| RequestOp { request: Some(request) }).collect();
    TxnRequest { success, ..Default::default() }
}
