//! What counts against a tenant's quota, and what tenants can learn or take from each other (ADR-0050).

use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};
use z4_client::{
    Client, ErrorKind, KeyPolicy, LeaseOptions, NewTask, QueuePatch, SchedulePatch, TaskSelection, Verdict,
};
use z4_net::ClientTls;
use z4_proto::v1;
use z4_testkit::{Servers, TIMEOUT, https, until};
use z4_types::BucketId;

const QUOTA: usize = 100_000;
const HOUR: Duration = Duration::from_secs(3_600);

struct Cluster {
    servers: Servers,
    tls: ClientTls,
    admin: Client,
}

impl Cluster {
    async fn start(hosts: usize) -> Result<Self> {
        z4_testkit::begin_test();
        let mut servers = Servers::new(&std::env::temp_dir(), hosts, || Command::new(crate::Z4))?;
        let tls = ClientTls { hashes: vec![servers.secure()?.ca_hash()], ..ClientTls::default() };
        servers.start().await?;
        Ok(Self { admin: servers[0].admin_builder().timeout(TIMEOUT).build()?, servers, tls })
    }

    /// Creates a user for the queues and keys that begin with its name, and returns its token.
    async fn add(&self, name: &str, role: &str, bytes: usize) -> Result<String> {
        let scope = [
            v1::target::Kind::Queues(format!("{name}*")),
            v1::target::Kind::KeyPrefix(name.to_owned().into()),
        ];
        let scope = scope.map(|kind| v1::Target { kind: Some(kind), ..Default::default() }).into();
        let user = z4_client::NewUser {
            name: name.into(),
            roles: vec![v1::UserRole { role: role.into(), scope }],
            quota: Some(v1::Quota { bytes: bytes as u64, ..Default::default() }),
            ..Default::default()
        };
        Ok(self.admin.create_user(user).await?.token)
    }

    fn client(&self, token: &str) -> Result<Client> {
        Ok(Client::builder(self.servers.addresses())
            .tls(self.tls.clone())
            .token(token)
            .timeout(TIMEOUT)
            .build()?)
    }

    /// Calls etcd's gateway on the last host.
    async fn etcd(&self, token: &str, path: &str, body: Value) -> Result<Value> {
        let address = self.servers[self.servers.len() - 1].service.address();
        let headers = [&*format!("Authorization: {token}"), "Content-Type: application/json"];
        let (_, answer) =
            https(&self.tls, &address, &format!("POST /v3/{path}"), &headers, &body.to_string()).await?;
        Ok(serde_json::from_str(&answer)?)
    }

    async fn put(&self, token: &str, key: &str, bytes: usize) -> Result<Value> {
        let [key, value] = [key, &text(bytes)].map(|text| BASE64_STANDARD.encode(text));
        self.etcd(token, "kv/put", json!({ "key": key, "value": value })).await
    }

    /// Waits until so many bytes count for a user. The refusal of a put that can never fit tells the number.
    async fn counts(&self, name: &str, token: &str, expected: std::ops::Range<usize>) {
        until(&format!("{name} stores {expected:?} bytes"), async || {
            let answer = self.put(token, name, QUOTA).await?;
            let answer = answer["message"].as_str().expect("a put above the quota is refused");
            let numbers =
                answer.split(" use ").filter_map(|part| part.split_once(" bytes (")?.0.parse::<usize>().ok());
            ensure!(answer.contains("quota") && expected.contains(&numbers.sum()), "{answer}");
            Ok(true)
        })
        .await;
    }

    /// Pushes tasks as the admin, and settles them.
    async fn work(&self, queue: &str, tasks: Vec<NewTask>, verdict: Verdict) -> Result<()> {
        let mut left = self.admin.create_batch(queue, tasks).await?.len();
        while left > 0 {
            let lease = LeaseOptions { max_tasks: 1_000, wait: TIMEOUT / 4, ..LeaseOptions::one(queue) };
            let leased = self.admin.lease(lease).await?;
            self.admin
                .settle(&Vec::from_iter(leased.iter().map(|task| task.settle(verdict.clone()))))
                .await?;
            left -= leased.len();
        }
        Ok(())
    }
}

fn text(bytes: usize) -> String {
    "x".repeat(bytes)
}

#[tokio::test(flavor = "multi_thread")]
async fn everything_that_is_stored_counts_against_the_quota() -> Result<()> {
    let cluster = Cluster::start(3).await?;
    let admin = &cluster.admin;
    let empty = || NewTask::new("");

    // Somebody else stores about 50,000 bytes of each kind. So only a measurement can find them.
    cluster.work("kept", vec![NewTask::new(text(50_000)).keep(HOUR)], Verdict::Ack).await?;
    cluster
        .work("results", vec![empty().keep(HOUR)], Verdict::AckWith { result: text(50_000).into() })
        .await?;
    // An error is stored with its task, and with its attempt.
    cluster.work("errors", vec![empty(); 25], Verdict::NackDead { reason: text(1_000) }).await?;
    let reserving =
        (0..200).map(|number| empty().key(format!("{number:250}"), KeyPolicy::Keep).key_window(HOUR));
    cluster.work("reserved", reserving.collect(), Verdict::Ack).await?;
    // Recent tasks are free, and their size is estimated in favour of the user. That would blur this count.
    let only_events = QueuePatch::new().events_kept(1_000).retention(std::time::Duration::ZERO, None);
    admin.create_queue("events", only_events).await?;
    cluster.work("events", vec![empty(); 250], Verdict::Ack).await?;
    admin.create_batch("metadata", vec![empty().metadata("a", text(10_000)); 5]).await?;
    admin
        .create_schedule("schedules", "a", SchedulePatch::new().cron("@yearly").payload(text(50_000)))
        .await?;
    for number in 0..13 {
        admin.create_queue(&format!("queues{number}"), QueuePatch::new()).await?;
    }
    let writer = cluster.add("v", "key-writer", 0).await?;
    cluster.put(&writer, "values", 50_000).await?;
    for _ in 0..17 {
        cluster.put(&writer, "versions", 3_000).await?;
    }

    let mut users = Vec::new();
    for name in "kept results errors reserved events metadata schedules queues values versions".split(' ') {
        users.push((name, cluster.add(name, "admin", QUOTA).await?));
    }
    for (name, token) in &users {
        cluster.counts(name, token, 45_000..80_000).await;
    }

    // This takes several slices. Above its quota, a user can still make room.
    for _ in 0..40 {
        admin.create("large", NewTask::new(text(1_000_000))).await?;
    }
    let large = cluster.add("large", "admin", QUOTA).await?;
    cluster.counts("large", &large, 40_000_000..40_020_000).await;
    cluster
        .client(&large)?
        .update_queue("large", QueuePatch::new().retention(HOUR, None).or_create())
        .await?;
    cluster.client(&large)?.purge_queue("large", &[v1::PurgeState::Waiting]).await?;
    cluster.counts("large", &large, 1..10_000).await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_schedule_is_paused_far_above_the_quota() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let ann = cluster.client(&cluster.add("ann", "admin", QUOTA).await?)?;
    let often =
        || SchedulePatch::new().cron("@every 1s").overlap(v1::OverlapPolicy::Allow).payload(text(90_000));
    cluster.admin.create_schedule("other", "often", often()).await?;
    ann.create_schedule("ann", "often", often()).await?;

    let is_paused =
        async |queue| format!("{:?}", cluster.admin.schedule(queue, "often").await).contains("its quota");
    until("it is paused", async || is_paused("ann").await).await;
    assert!(!is_paused("other").await);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lease_cannot_be_guessed_and_counts_for_whoever_has_made_it() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let ann = cluster.add("ann", "key-writer", QUOTA).await?;
    let bob = cluster.add("bob", "key-writer", 0).await?;
    let grant = async |token, id: i64| {
        let answer =
            cluster.etcd(token, "lease/grant", json!({ "ID": id, "TTL": 3_600 })).await.expect("is answered");
        answer["ID"].as_str().map(|id| id.parse::<i64>().expect("a number"))
    };

    let first = grant(&bob, 0).await.expect("is granted");
    assert!(grant(&bob, 0).await.expect("is granted").abs_diff(first) > 1 << 36);
    let hers = grant(&ann, 0).await.expect("is granted");
    assert_eq!(
        [grant(&ann, 7).await, grant(&bob, hers ^ 1).await, grant(&bob, 7).await],
        [None, None, Some(7)]
    );
    cluster.counts("ann", &ann, 50..51).await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn filters_and_previews_need_the_right_to_read() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let target = Some(v1::Target { kind: Some(v1::target::Kind::Queues("*".into())), ..Default::default() });
    cluster.admin.create_role("blind", vec![v1::Grant { target, verbs: vec!["change".into()] }]).await?;
    let ann = cluster.client(&cluster.add("ann", "blind", 0).await?)?;
    let id = cluster.admin.create("ann", NewTask::new("").metadata("pin", "1234")).await?;

    let filter = || r#"metadata.pin = "1234""#.to_owned();
    let guess =
        |dry_run| TaskSelection { queue: "ann".into(), filter: filter(), dry_run, page_token: String::new() };
    let plan = v1::PlanRemovalRequest { queue: "ann".into(), filter: filter(), ..Default::default() };
    let refusals = [
        ann.cancel_all(&guess(true)).await.err(),
        ann.update_all(&guess(false), z4_client::TaskPatch::new().priority(1)).await.err(),
        ann.plan_removal(plan).await.err(),
        ann.list_followers(v1::ListFollowersRequest { ids: vec![id.to_string()], ..Default::default() })
            .await
            .err(),
    ];
    assert_eq!(refusals.map(|error| error.map(|error| error.kind())), [Some(ErrorKind::Denied); 4]);
    assert!(ann.cancel(&[id]).await?[0].is_ok());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn restored_tasks_do_not_belong_to_the_last_owner_of_their_queues_number() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let ann = cluster.client(&cluster.add("ann", "admin", 0).await?)?;
    let bob = cluster.client(&cluster.add("bob", "admin", 0).await?)?;
    let mut names = (0..).map(|number| format!("bob{number}"));
    let queue = names.find(|name| BucketId::of_name(name) == BucketId::of_name("ann")).expect("there is one");

    let id = ann.create("ann", NewTask::new("")).await?;
    ann.cancel(&[id]).await?;
    ann.delete_queue("ann", None).await?;
    let lines = vec![json!({ "id": id.to_string(), "state": "waiting" }).to_string()];
    bob.import_tasks(v1::ImportTasksRequest { queue, lines, ..Default::default() }).await?;

    assert_eq!(ann.get(id).await.err().map(|error| error.kind()), Some(ErrorKind::Denied));
    assert_eq!(ann.explain(id).await.err().map(|error| error.kind()), Some(ErrorKind::Denied));
    bob.get(id).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_has_only_a_share_of_the_policies() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let ann = cluster.client(&cluster.add("ann", "admin", 0).await?)?;
    for number in (0..=100).chain([0]) {
        let set = ann.set_policy(&format!("ann{number}"), QueuePatch::new().max_attempts(2)).await;
        assert_eq!(set.is_ok(), number < 100, "{set:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_calls_do_not_exceed_the_share_of_the_policies() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let ann = cluster.client(&cluster.add("ann", "admin", 0).await?)?;
    let mut calls = tokio::task::JoinSet::new();
    for number in 0..150 {
        let ann = ann.clone();
        calls.spawn(async move {
            ann.set_policy(&format!("ann{number}"), QueuePatch::new().max_attempts(2)).await
        });
    }
    assert!(calls.join_all().await.iter().flatten().count() <= 100);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn large_policies_leave_room_for_those_of_others() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let ann = cluster.client(&cluster.add("ann", "admin", 0).await?)?;
    let large = || QueuePatch::new().non_retryable_reasons((0..15).map(|number| format!("{number:01000}")));
    for number in 0..100 {
        if ann.set_policy(&format!("ann{number}"), large()).await.is_err() {
            break;
        }
    }
    cluster.admin.set_policy("others", large()).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_schedule_is_paused_far_above_a_quota_of_tasks() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let ann = cluster.client(&cluster.add("ann", "admin", 0).await?)?;
    cluster.admin.set_quota("ann", v1::Quota { tasks: 1, ..Default::default() }).await?;
    ann.create_schedule(
        "ann",
        "often",
        SchedulePatch::new().cron("@every 1s").overlap(v1::OverlapPolicy::Allow),
    )
    .await?;

    until("it is paused", async || format!("{:?}", ann.schedule("ann", "often").await).contains("its quota"))
        .await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_put_that_keeps_its_value_pays_for_it() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let ann = cluster.add("ann", "key-writer", QUOTA).await?;
    cluster.put(&ann, "ann", 60_000).await?;
    cluster.counts("ann", &ann, 60_000..61_000).await;

    let put = json!({ "key": BASE64_STANDARD.encode("ann"), "ignore_value": true });
    let nested = json!({ "success": [{ "request_txn": { "success": [{ "request_put": put }] } }] });
    for (path, request) in [("kv/put", put), ("kv/txn", nested)] {
        let answer = cluster.etcd(&ann, path, request).await?;
        assert!(answer.to_string().contains("quota"), "{answer}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn deleting_keys_with_their_lease_is_audited() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let ann = cluster.add("ann", "key-writer", 0).await?;
    cluster.etcd(&ann, "lease/grant", json!({ "ID": 7, "TTL": 3_600 })).await?;
    for key in ["ann1", "ann2"] {
        cluster.etcd(&ann, "kv/put", json!({ "key": BASE64_STANDARD.encode(key), "lease": 7 })).await?;
    }

    cluster.etcd(&ann, "lease/revoke", json!({ "ID": 7 })).await?;
    let trail = async || format!("{:?}", cluster.admin.list_cluster_changes(0, 1_000).await);
    until("the trail has it", async || trail().await.contains("all keys of lease")).await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn json_with_countless_objects_is_refused_unparsed() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let ann = cluster.add("ann", "key-reader", 0).await?;
    for path in ["kv/range", "election/observe"] {
        let answer = cluster.etcd(&ann, path, json!({ "unknown": vec![json!({}); 100_000] })).await?;
        assert!(answer.to_string().contains("too large"), "{answer}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lease_with_too_many_keys_to_check_cannot_be_revoked_by_a_tenant() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let ann = cluster.add("ann", "key-writer", 0).await?;
    let bob = cluster.add("bob", "key-writer", 0).await?;
    cluster.etcd(&ann, "lease/grant", json!({ "ID": 7, "TTL": 3_600 })).await?;
    for round in 0..20 {
        let key = |number| BASE64_STANDARD.encode(format!("ann{round}/{number:8000}"));
        let puts = (0..100).map(|number| json!({ "request_put": { "key": key(number), "lease": 7 } }));
        cluster.etcd(&ann, "kv/txn", json!({ "success": Vec::from_iter(puts) })).await?;
    }

    let answer = cluster.etcd(&bob, "lease/revoke", json!({ "ID": 7 })).await?;
    assert!(answer.to_string().contains("permission denied"), "{answer}");
    Ok(())
}
