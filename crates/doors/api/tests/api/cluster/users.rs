//! What a user of a secured cluster can see and do. Each test tries to get more than its roles allow.

use std::time::Duration;

use z4_access::{AccessCommand, GrantTarget, Quota, Role, Verb, VerbSet};
use z4_client::{
    Client, Error, LeaseOptions, ListTasks, NewTask, PullOptions, QueuePatch, SchedulePatch, ScheduleSet,
    Settlement, TaskId, TaskPatch, TaskSelection, Verdict, WatchEvents,
};
use z4_port::PortBuilder;
use z4_proto::v1::tasks_client::TasksClient;
use z4_proto::{reason, v1};
use z4_testkit::{TIMEOUT, until};
use z4_testkit_hosts::{DoorContext, TestHosts};
use z4_types::{BucketId, ErrorKind};

mod waiting_acks;

struct Secured {
    hosts: TestHosts,
    admin: Client,
}

impl Secured {
    async fn start(count: usize) -> Self {
        let open = |DoorContext { service, listener }| {
            let mut port = PortBuilder::new(service);
            z4_api::open(&mut port);
            tokio::spawn(port.serve(listener));
        };
        let hosts = TestHosts::with_doors(count, open).secured().form();
        hosts.wait_for_preferred_leaders();
        let admin = client(&hosts, 0, &hosts[0].add_user("boss", &["admin"], &[]).await);
        Self { hosts, admin }
    }

    /// Creates the user `ann`, whose roles are limited to the queues `mail/*`, and returns her token.
    async fn add_ann(&self, roles: &[&str]) -> String {
        self.hosts[0].add_user("ann", roles, &[GrantTarget::Queues("mail/*".into())]).await
    }

    async fn ann(&self, roles: &[&str]) -> Client {
        client(&self.hosts, self.hosts.len() - 1, &self.add_ann(roles).await)
    }

    async fn change(&self, command: AccessCommand) -> Vec<String> {
        let unconfirmed = self.hosts[0].session().call().users().change(command).await.expect("is changed");
        unconfirmed.into_iter().map(|host| host.0).collect()
    }

    async fn push(&self, queue: &str) -> TaskId {
        self.admin.create(queue, NewTask::new("payload")).await.expect("is created")
    }
}

fn client(hosts: &TestHosts, at: usize, token: &str) -> Client {
    Client::builder([hosts[at].address()])
        .tls(hosts[at].client_tls())
        .token(token)
        .timeout(TIMEOUT)
        .build()
        .expect("is valid")
}

/// Returns the text of a refusal.
#[track_caller]
fn denied<T>(result: Result<T, Error>) -> String {
    let Err(error) = result else { panic!("it was allowed") };
    assert_eq!(error.kind(), ErrorKind::Denied, "{error}");
    error.message().to_owned()
}

/// Returns a forbidden queue in the same bucket as `queue`.
fn neighbour_of(queue: &str) -> String {
    let mut names = (0..).map(|number| format!("pay/{number}"));
    names.find(|name| BucketId::of_name(name) == BucketId::of_name(queue)).expect("there is one")
}

/// Makes every call that takes an id, and returns their refusals without the id.
async fn refusals(client: &Client, id: TaskId) -> Vec<String> {
    let ack = [Settlement::new(id, z4_client::LeaseToken(1), Verdict::Ack)];
    let in_stream = async {
        let mut stream = client.pull(PullOptions::new("mail/empty")).await?;
        stream.settle(&ack, 0).await?;
        stream.flush().await?;
        stream.take_refused().pop().map_or(Ok(()), |refused| Err(refused.1))
    };
    let all = [
        denied(client.get(id).await),
        denied(client.get_stale(id).await),
        denied(client.explain(id).await),
        denied(client.cancel(&[id]).await),
        denied(client.update(id, TaskPatch::new().priority(1)).await),
        denied(client.run(&[(id, None)]).await),
        denied(client.redrive(&[(id, None)], None).await),
        denied(client.settle(&ack).await),
        denied(in_stream.await),
        denied(client.create("mail/a", NewTask::new("").after([id])).await),
    ];
    all.map(|text| text.replace(&id.to_string(), "ID")).into()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_guessed_id_gives_nothing_and_tells_nothing() {
    let cluster = Secured::start(3).await;
    let (ann, foreign_queue) = (cluster.ann(&["admin"]).await, neighbour_of("mail/a"));
    let foreign = cluster.push(&foreign_queue).await;
    let own = cluster.push("mail/a").await;

    let never_given = TaskId::new(own.created_at(), own.queue() + 7, own.counter());
    assert_eq!(refusals(&ann, foreign).await, refusals(&ann, never_given).await);
    // The id of the next task in her own queue could belong to another queue by the time that the command is applied.
    refusals(&ann, TaskId::new(own.created_at(), own.queue(), 1 << 40)).await;
    let forged = TaskId::new(foreign.created_at(), own.queue(), foreign.counter());
    assert_eq!(
        ann.cancel(&[forged]).await.expect("is hers")[0].as_ref().map_err(Error::kind),
        Err(ErrorKind::NotFound)
    );
    denied(ann.cancel(&[own, foreign]).await);
    assert!(cluster.admin.get(foreign).await.is_ok() && ann.get(own).await.is_ok());

    let leased =
        ann.lease(LeaseOptions { wait: TIMEOUT / 4, ..LeaseOptions::one("mail/a") }).await.expect("leases");
    assert!(ann.settle(&[leased[0].settle(Verdict::Ack)]).await.expect("is hers")[0].is_ok());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_does_not_inherit_the_rights_or_the_request_ids_of_another_one() {
    let cluster = Secured::start(1).await;
    let (ann, foreign_queue) = (cluster.ann(&["admin"]).await, neighbour_of("mail/a"));
    let once = async |client: &Client, queue| {
        client.create(queue, NewTask::new("").request_id("order-7")).await.expect("is created")
    };
    let own = once(&ann, "mail/a").await;
    assert!(ann.cancel(&[own]).await.expect("is hers")[0].is_ok());
    ann.delete_queue("mail/a", None).await.expect("is empty");

    let foreign = once(&cluster.admin, &foreign_queue).await;
    assert!(foreign.queue() == own.queue() && foreign != own, "the number is used again");
    refusals(&ann, foreign).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lists_have_only_what_the_user_may_see() {
    let cluster = Secured::start(1).await;
    let (admin, ann) = (&cluster.admin, cluster.ann(&["admin"]).await);
    for queue in ["bills", "mail", "mail/a", "mail/b", "mailbox", "pay/x"] {
        cluster.push(queue).await;
    }
    let first = ann.list_queues(1, "").await.expect("lists");
    let second = ann.list_queues(1, &first.next.expect("there are two")).await.expect("lists");
    assert_eq!((&*first.items[0].name, &*second.items[0].name, second.next), ("mail/a", "mail/b", None));

    for queue in ["bills", "mail/b", "mailbox"] {
        admin
            .create_schedule(queue, "yearly", SchedulePatch::new().cron("@yearly"))
            .await
            .expect("is created");
    }
    let (schedules, next) = ann.list_all_schedules(1, None).await.expect("lists");
    assert_eq!((&*schedules[0].queue, next), ("mail/b", None));
    denied(ann.host_reports().await);

    let patch = || QueuePatch::new().max_attempts(2);
    for pattern in ["*", "pay/*", "mail"] {
        admin.set_policy(pattern, patch()).await.expect("is set");
        denied(ann.set_policy(pattern, patch()).await);
        denied(ann.delete_policy(pattern).await);
    }
    ann.set_policy("mail/eu/*", patch()).await.expect("lies inside");
    let patterns: Vec<_> =
        ann.list_policies().await.expect("lists").into_iter().map(|policy| policy.pattern).collect();
    assert_eq!(patterns, ["*", "mail/eu/*"]);
    assert_eq!(
        denied(ann.get_queue("pay/x").await),
        denied(ann.get_queue("pay/y").await).replace("pay/y", "pay/x")
    );
    denied(ann.list_events(&WatchEvents::new("pay/x"), 1).await);
    denied(ann.list_cluster_changes(0, 0).await);

    let token = cluster.hosts[0]
        .add_user("eye", &["viewer"], &[GrantTarget::Cluster, GrantTarget::Queues("mail/*".into())])
        .await;
    let eye = client(&cluster.hosts, 0, &token);
    let seen = format!(
        "{} {:?}",
        eye.diagnostic().await.expect("is shown"),
        eye.list_cluster_changes(0, 0).await.expect("lists")
    );
    assert!(seen.contains("mail/a") && seen.contains("host-announced"), "{seen}");
    assert!(!["pay/", "bills", "boss"].iter().any(|name| seen.contains(name)), "{seen}");
}

#[tokio::test(flavor = "multi_thread")]
async fn searches_forecasts_and_failures_show_no_more_than_lists() {
    let cluster = Secured::start(1).await;
    let (admin, ann, foreign_queue) =
        (&cluster.admin, cluster.ann(&["viewer"]).await, neighbour_of("mail/a"));
    let (own, foreign) = (cluster.push("mail/a").await, cluster.push(&foreign_queue).await);
    let found = async |client: &Client, filter: &str| {
        let (mut found, mut token) = (Vec::new(), Some(String::new()));
        while let Some(from) = token {
            let page = client.search(filter, 0, &from).await.expect("searches");
            found.extend(page.items.iter().map(|task| (task.id, task.payload.len(), task.payload_hidden)));
            token = page.next;
        }
        found
    };
    assert_eq!(found(admin, "state = due").await, [(own, 7, false), (foreign, 7, false)]);
    assert_eq!(found(&ann, "state = due").await, [(own, 0, true)]);
    assert_eq!(found(&ann, &format!("id = {foreign}")).await, []);
    let minute = Duration::from_secs(60);
    assert!(ann.forecast("mail/a", None, minute, 1).await.is_ok() && ann.failures("mail/a").await.is_ok());
    denied(ann.forecast(&foreign_queue, None, minute, 1).await);
    denied(ann.failures(&foreign_queue).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn payloads_and_schedules_need_their_own_verbs() {
    let cluster = Secured::start(1).await;
    let role = Role {
        grants: [(
            GrantTarget::Queues("*".into()),
            VerbSet::from_iter([Verb::Read, Verb::Change, Verb::Configure]),
        )]
        .into(),
    };
    cluster.change(AccessCommand::CreateRole { name: "support".into(), role }).await;
    let (admin, ann) = (&cluster.admin, cluster.ann(&["support"]).await);
    let daily = || SchedulePatch::new().cron("@daily").payload("payload");
    admin
        .update_queue("mail/a", QueuePatch::new().retention(TIMEOUT, None).or_create())
        .await
        .expect("is set");
    admin.create_schedule("mail/a", "daily", daily()).await.expect("is created");
    let id = cluster.push("mail/a").await;
    let listed = ann.list(ListTasks { queue: "mail/a".into(), ..ListTasks::default() }).await.expect("lists");
    let leased =
        admin.lease(LeaseOptions { wait: TIMEOUT / 4, ..LeaseOptions::one("mail/a") }).await.expect("leases");
    let mut ack = leased[0].settle(Verdict::AckWith { result: "payload".into() });
    ack.details.log = "payload".into();
    admin.settle(&[ack]).await.expect("acks");

    let shown = async |client: &Client| {
        let (task, stale) = (client.get(id).await.expect("gets"), client.get_stale(id).await.expect("gets"));
        let schedules =
            (client.schedule("mail/a", "daily").await, client.list_schedules("mail/a", None).await);
        let of_all = client.list_all_schedules(0, None).await.expect("lists");
        format!("{task:?} {stale:?} {schedules:?} {of_all:?}").matches(r#""payload""#).count()
    };
    assert_eq!((shown(admin).await, shown(&ann).await, listed.items[0].payload.len()), (9, 0, 0));
    let guess = ListTasks { queue: "mail/a".into(), filter: "payload:pay".into(), ..ListTasks::default() };
    assert!(denied(ann.list(guess).await).contains("read-payloads"));
    let all = TaskSelection {
        queue: "mail/a".into(),
        filter: String::new(),
        dry_run: true,
        page_token: String::new(),
    };
    assert!(denied(ann.update_all(&all, TaskPatch::new().payload("guess")).await).contains("read-payloads"));
    assert!(denied(ann.create_schedule("mail/a", "mine", daily()).await).contains("`push`"));
    denied(ann.lease(LeaseOptions::one("mail/a")).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_set_of_schedules_ends_at_her_queues() {
    let cluster = Secured::start(1).await;
    let verbs = VerbSet::from_iter([Verb::Push, Verb::Configure]);
    let role = Role { grants: [(GrantTarget::Queues("*".into()), verbs)].into() };
    cluster.change(AccessCommand::CreateRole { name: "deployer".into(), role }).await;
    let ann = cluster.ann(&["deployer"]).await;
    let set = |queue| ScheduleSet::new("app").schedule(queue, "daily", SchedulePatch::new().cron("@daily"));
    cluster.admin.declare_schedules(set("pay/a")).await.expect("is declared");

    denied(ann.declare_schedules(set("pay/a")).await);
    assert_eq!(ann.declare_schedules(set("mail/a")).await.expect("is declared").deleted, []);
    cluster.admin.schedule("pay/a", "daily").await.expect("is still there");

    let guess = ann.declare_schedules(set("mail/a").dry_run()).await.expect("is planned");
    assert_eq!(guess.updated.len(), 1, "a dry run must not confirm a hidden payload");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_of_some_shards_cannot_touch_others_or_the_users() {
    let cluster = Secured::start(1).await;
    let ann = client(
        &cluster.hosts,
        0,
        &cluster.hosts[0].add_user("ann", &["admin"], &[GrantTarget::Shards("ann-*".into())]).await,
    );
    assert_eq!(denied(ann.delete_shard("1").await), denied(ann.delete_shard("99").await).replace("99", "1"));
    denied(ann.split_shard("1", "ann-1").await);
    denied(ann.transfer_leader(0, "a").await);
    denied(ann.create_shard("tasks", "bob-1", None).await);
    denied(ann.remove_peer("a").await);
    denied(ann.set_replication(1).await);
    denied(ann.list_users().await);
    let own = ann.create_shard("tasks", "ann-1", None).await.expect("is hers");
    assert_eq!(
        Vec::from_iter(ann.list_shards().await.expect("lists").iter().map(|shard| shard.id)),
        [own.id]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn no_header_names_a_user() {
    let cluster = Secured::start(1).await;
    let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{}", cluster.hosts[0].address()))
        .expect("an address");
    let mut tasks =
        TasksClient::new(z4_proto::gather::secured_channel(&endpoint, &cluster.hosts[0].client_tls()));
    for name in ["z4-user", "z4-forwarded-by", "x-forwarded-user", "authorization", "token"] {
        let mut request = tonic::Request::new(v1::ListQueuesRequest::default());
        request.metadata_mut().insert(name, "boss".parse().expect("is ASCII"));
        assert_eq!(
            tasks.list_queues(request).await.expect_err("is refused").code(),
            tonic::Code::Unauthenticated
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_streams_of_a_removed_user_end_on_every_host_that_hears_of_it() {
    let mut cluster = Secured::start(3).await;
    let (token, mut open) = (cluster.add_ann(&["consumer", "viewer"]).await, Vec::new());
    for at in 0..3 {
        let endpoint =
            tonic::transport::Endpoint::from_shared(format!("http://{}", cluster.hosts[at].address()))
                .expect("an address");
        let mut tasks =
            TasksClient::new(z4_proto::gather::secured_channel(&endpoint, &cluster.hosts[at].client_tls()));
        let opening = v1::pull_request::Open { queue: "mail/a".into(), ..Default::default() };
        let (requests, sent) = tokio::sync::mpsc::channel(1);
        requests
            .send(v1::PullRequest { message: Some(v1::pull_request::Message::Open(opening)) })
            .await
            .expect("has room");
        let mut request = tonic::Request::new(tokio_stream::wrappers::ReceiverStream::new(sent));
        request.metadata_mut().insert("authorization", format!("Bearer {token}").parse().expect("is ASCII"));
        let mut replies = tasks.pull(request).await.expect("opens").into_inner();
        replies.message().await.expect("is opened");
        open.push((requests, replies));
    }
    let ann = client(&cluster.hosts, 2, &token);
    let polling = tokio::spawn(async move {
        ann.lease(LeaseOptions { wait: Duration::from_secs(60), ..LeaseOptions::one("mail/b") }).await
    });

    // A new right ends nothing, so the streams end with the reason of the removal.
    cluster
        .change(AccessCommand::GrantRole {
            user: "ann".into(),
            role: "producer".into(),
            scope: Default::default(),
        })
        .await;
    assert_eq!(cluster.change(AccessCommand::RemoveUser { name: "ann".into() }).await, [""; 0]);
    for (_, replies) in &mut open {
        let status = until("the stream ends", async || replies.message().await.err()).await;
        assert!(
            status.code() == tonic::Code::Unauthenticated && status.message().contains("ann was removed"),
            "{status}"
        );
    }
    assert_eq!(polling.await.expect("no panic").expect_err("ends").kind(), ErrorKind::Unauthenticated);

    let silent =
        (1..3).find(|at| !cluster.hosts[*at].handle().leads(z4_types::ShardId(0))).expect("only one leads");
    cluster.hosts[silent].kill();
    assert_eq!(
        cluster.change(AccessCommand::RemoveUser { name: "boss".into() }).await,
        [cluster.hosts[silent].id().0]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_ends_when_it_loses_its_role_and_users_survive_a_restart() {
    let mut cluster = Secured::start(1).await;
    let ann = cluster.ann(&["consumer"]).await;
    let consumer = ann.consumer("mail/a").run(async |_| Ok(())).expect("starts");
    let id = cluster.push("mail/a").await;
    until("it is acked", async || {
        cluster.admin.get(id).await.is_ok_and(|task| task.state == z4_client::TaskState::Done)
    })
    .await;
    cluster.change(AccessCommand::RevokeRole { user: "ann".into(), role: "consumer".into() }).await;
    denied(consumer.wait().await);

    cluster.hosts[0].stop();
    cluster.hosts[0].start();
    until("the host is back", async || cluster.admin.list_queues(1, "").await.map(Some)).await;
    denied(ann.lease(LeaseOptions::one("mail/a")).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn quotas_hold_over_all_hosts() {
    let cluster = Secured::start(3).await;
    let token = cluster.add_ann(&["producer"]).await;
    let set = async |quota| cluster.change(AccessCommand::SetQuota { user: "ann".into(), quota }).await;
    let through = async |at: usize| {
        cluster.hosts[at]
            .session()
            .service()
            .login(&encrypted(), Some(token.as_bytes()))
            .await
            .expect("logs in")
    };
    let push = async |at, bytes| {
        let task = z4_tasks::command::NewTask { payload: vec![0; bytes].into(), ..Default::default() };
        let queue = z4_types::QueueName::new("mail/a").expect("is valid");
        through(at)
            .await
            .call()
            .tasks()
            .push(queue, None, &[task])
            .await
            .err()
            .map(|failure| (failure.reason, failure.message))
    };
    let refused = async |at, bytes, words: &str| {
        let (why, text) = until("the quota is reached", async || push(at, bytes).await).await;
        assert!(why == reason::QUOTA_EXCEEDED && text.contains(words), "{text}");
    };

    // Her own pushes have no payloads, so only the reports of other hosts can have this effect.
    cluster.push("pay/x").await;
    cluster.admin.create("mail/b", NewTask::new(vec![0; 700_000])).await.expect("is created");
    set(Quota { bytes: 600_000, ..Quota::default() }).await;
    for at in 0..3 {
        refused(at, 0, "600,000 stored bytes").await;
    }
    cluster.admin.purge_queue("mail/b", &[v1::PurgeState::Waiting]).await.expect("purges");
    until("there is room again", async || push(1, 6).await.is_none()).await;
    set(Quota { tasks: 1, ..Quota::default() }).await;
    refused(2, 0, "1 stored task,").await;
    set(Quota { pushes_per_second: 1, ..Quota::default() }).await;
    refused(0, 0, "1 pushes a second").await;

    set(Quota { connections: 1, ..Quota::default() }).await;
    let connect = || {
        Client::builder([cluster.hosts[0].address()])
            .tls(cluster.hosts[0].client_tls())
            .token(&token)
            .timeout(Duration::from_secs(2))
            .build()
    };
    let (first, second) = (connect().expect("is valid"), connect().expect("is valid"));
    until("the first connects", async || first.ping().await.map(Some)).await;
    assert_eq!(
        through(0).await.count_connection(&mut Vec::new()).expect_err("is one too many").reason,
        reason::QUOTA_EXCEEDED
    );
    drop(first);
    until("its place is free", async || second.ping().await.map(Some)).await;

    let session = through(0).await;
    // The ping may still hold its slot for a moment.
    let take_all = async || {
        let calls: Vec<_> =
            std::iter::from_fn(|| session.take(z4_service::PoolKind::Calls, 1).ok()).take(10_000).collect();
        (calls.len() == 4_096).then_some(calls)
    };
    let calls = until("exactly 4,096 slots can be taken", take_all).await;
    assert!(second.who_am_i().await.is_err());
    cluster.push("mail/c").await;
    drop(calls);
    until("a call has a slot again", async || second.who_am_i().await.map(Some)).await;
}

fn encrypted() -> z4_net::RemotePeer {
    z4_net::RemotePeer { address: ([127, 0, 0, 1], 1).into(), proof: z4_net::TlsIdentity::Nothing }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_change_of_an_operator_is_in_the_audit_trail() {
    let cluster = Secured::start(3).await;
    let (admin, ann) = (&cluster.admin, cluster.ann(&["admin"]).await);
    let all = TaskSelection {
        queue: "mail/a".into(),
        filter: "priority > 3".into(),
        dry_run: false,
        page_token: String::new(),
    };
    ann.create_queue("mail/a", QueuePatch::new().max_attempts(3)).await.expect("is created");
    ann.pause_queue("mail/a", "", "somebody else").await.expect("pauses");
    ann.create_schedule("mail/a", "daily", SchedulePatch::new().cron("@daily").payload("hidden"))
        .await
        .expect("is created");
    ann.delete_queue("mail/a", None).await.expect_err("it has a schedule");
    ann.cancel_all(&all).await.expect("cancels");
    denied(ann.pause_queue("pay/x", "", "").await);
    admin.purge_queue("mail/a", &[v1::PurgeState::Dead]).await.expect("purges");
    admin.set_policy("*", QueuePatch::new().max_attempts(2)).await.expect("is set");
    admin.set_grace(Duration::from_secs(60)).await.expect("is set");
    admin.start_draining_host("c").await.expect("drains");

    let expected = [
        "<secret> user ann has the role admin on queues mail/*",
        "ann set queue mail/a max_attempts=3",
        "ann pause queue mail/a",
        r#"ann set schedule daily of queue mail/a "@daily""#,
        "ann delete queue mail/a",
        "ann this has failed (QUEUE_HAS_SCHEDULES): delete queue mail/a",
        "ann cancel all tasks of queue mail/a where priority > 3",
        "boss purge all tasks of queue mail/a that are dead",
        "boss the policy for * was set",
        "boss the grace for missing hosts is 60 s",
        "boss host c is draining",
    ];
    until("the trail is complete", async || {
        let changes =
            admin.list_cluster_changes(0, 0).await.map_err(|error| error.to_string())?.changes.into_iter();
        let by_users = changes.filter(|change| !change.user.is_empty() && change.kind != "user-token-added");
        let lines = Vec::from_iter(by_users.map(|change| format!("{} {}", change.user, change.text)));
        let has_all = lines
            .windows(expected.len())
            .any(|some| some.iter().zip(expected).all(|(line, begins)| line.starts_with(begins)));
        if has_all { Ok(true) } else { Err(lines.join("\n")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_overview_and_the_history_have_only_her_queues_also_in_their_sums() {
    let cluster = Secured::start(3).await;
    let (ann, foreign) = (cluster.ann(&["viewer"]).await, neighbour_of("mail/a"));
    for queue in ["mail/a", "mail/b", &foreign, &foreign, &foreign] {
        cluster.push(queue).await;
    }
    cluster.admin.pause_queue(&foreign, "", "").await.expect("pauses");
    let waiting = async |client: &Client| {
        let history = client.history(None, z4_client::Span::Day).await.expect("answers");
        history.steps.last().map(|step| step.waiting)
    };
    until("the admin sees it all", async || {
        let all = cluster.admin.overview(Default::default()).await.expect("answers");
        all.queue_count == 3 && !all.attention.is_empty() && waiting(&cluster.admin).await == Some(5)
    })
    .await;

    let hers = ann.overview(Default::default()).await.expect("answers");
    assert_eq!(Vec::from_iter(hers.queues.iter().map(|queue| &queue.queue)), ["mail/a", "mail/b"]);
    assert_eq!((hers.queue_count, hers.selected, hers.total.expect("is set").waiting), (2, 2, 2));
    assert!(hers.attention.iter().all(|kind| kind.attention() != z4_client::Attention::Paused));
    let search = z4_client::OverviewRequest { name_contains: "pay".into(), ..Default::default() };
    assert_eq!(ann.overview(search).await.expect("answers").selected, 0);
    assert_eq!(until("she has a history", async || waiting(&ann).await).await, 2);
    denied(ann.history(Some(&foreign), z4_client::Span::Hour).await);
    denied(ann.history(Some("pay/missing"), z4_client::Span::Hour).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn she_sees_only_the_types_of_her_queues_and_no_line_of_code() {
    use z4_client::{LeaseOptions, Span, TypeOrder, Verdict};

    let cluster = Secured::start(1).await;
    let (admin, ann) = (&cluster.admin, cluster.ann(&["viewer"]).await);
    let types = async |client: &Client, queue| client.types(queue, Span::Hour, TypeOrder::Failures, 0).await;
    until("the cluster answers", async || types(admin, None).await.is_ok()).await;
    for queue in ["mail/a", "pay/a"] {
        cluster.push(queue).await;
        let task = until("it is due", async || admin.lease(LeaseOptions::one(queue)).await.ok()?.pop()).await;
        let mut word = task.settle(Verdict::NackDead { reason: "KeyError: 7".into() });
        word.details.stack_trace = "  File \"mail.py\", line 42, in send\n    users[id]".into();
        admin.settle(&[word]).await.expect("settles");
    }

    for (client, failed, place) in [(admin, 2, ["mail.py:42 in send", "users[id]"]), (&ann, 1, ["", ""])] {
        assert_eq!(types(client, None).await.expect("answers").type_count, failed);
        let history = client.type_history(None, None, Span::Hour).await.expect("answers");
        assert_eq!(history.total.map(|total| total.failed), Some(failed));
        let group = client.failures("mail/a").await.expect("answers").failures.remove(0);
        assert_eq!([group.location, group.code], place);
    }
    denied(types(&ann, Some("pay/a")).await);
    denied(ann.type_history(Some("pay/missing"), None, Span::Hour).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_whose_old_token_is_revoked_goes_on_with_its_new_token_and_its_leases() {
    use crate::door::work::{Work, ack, handler};

    let cluster = Secured::start(1).await;
    let host = &cluster.hosts[0];
    let endpoint =
        tonic::transport::Endpoint::from_shared(format!("http://{}", host.address())).expect("an address");
    let channel = z4_proto::gather::secured_channel(&endpoint, &host.client_tls());
    cluster.add_ann(&["consumer"]).await;
    let new_token = async || {
        let (token, stored) = host.session().call().users().new_token();
        let id = stored.id();
        cluster.change(AccessCommand::AddToken { user: "ann".into(), token: stored }).await;
        (token, id)
    };

    let (old, id) = new_token().await;
    let task = cluster.push("mail/a").await;
    let mut first = Work::open(channel.clone(), Some(&old), vec![handler(1, "mail/a")], &[]).await;
    let begin = first.until(|reply| reply.begin.pop()).await;
    cluster.change(AccessCommand::RevokeToken { user: "ann".into(), id }).await;
    assert_eq!(first.end().await.expect_err("is ended").code(), tonic::Code::Unavailable);

    let (new, _) = new_token().await;
    assert_eq!(cluster.admin.get(task).await.expect("is open").state, z4_client::TaskState::Leased);
    let mut second = Work::open(channel, Some(&new), vec![handler(1, "mail/a")], &[&begin]).await;
    second.say(ack(&begin, 0)).await;
    assert_eq!(second.until(|reply| reply.confirmed.pop()).await, begin.run);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_gets_and_settles_only_its_own_queues_even_with_a_stolen_ticket() {
    use crate::door::work::{Work, ack, handler};

    let cluster = Secured::start(1).await;
    let host = &cluster.hosts[0];
    let endpoint =
        tonic::transport::Endpoint::from_shared(format!("http://{}", host.address())).expect("an address");
    let channel = z4_proto::gather::secured_channel(&endpoint, &host.client_tls());
    let foreign = cluster.push("pay").await;
    let bob = host.add_user("bob", &["consumer"], &[]).await;
    let mut bob = Work::open(channel.clone(), Some(&bob), vec![handler(1, "pay")], &[]).await;
    let stolen = bob.until(|reply| reply.begin.pop()).await;

    cluster.push("bills").await;
    cluster.push("mail/a").await;
    let ann = cluster.add_ann(&["consumer"]).await;
    let mut ann =
        Work::open(channel, Some(&ann), vec![handler(2, "*"), handler(3, "bills")], &[&stolen]).await;
    let ended = ann.until(|reply| reply.ended.pop()).await;
    assert_eq!(
        (ended.handler, ended.failure.map(|failure| failure.code)),
        (3, Some(tonic::Code::PermissionDenied.into()))
    );
    assert_eq!(ann.until(|reply| reply.begin.pop()).await.queue, "mail/a");

    ann.say(z4_proto::v1::WorkRequest { handlers: vec![handler(4, "bills/*")], ..Default::default() }).await;
    assert!(ann.until(|reply| reply.ended.pop()).await.failure.is_some(), "it could never get a task");

    ann.say(ack(&stolen, 0)).await;
    assert_eq!(ann.until(|reply| reply.lost.pop()).await, stolen.run);
    bob.say(ack(&stolen, 0)).await;
    assert_eq!(bob.until(|reply| reply.confirmed.pop()).await, stolen.run, "task {foreign} was untouched");
}

#[tokio::test(flavor = "multi_thread")]
async fn p13_the_task_of_a_removed_user_has_not_failed() {
    let cluster = Secured::start(1).await;
    let id = cluster.admin.create("mail/a", NewTask::new("").max_attempts(1)).await.expect("is created");
    let (begun, mut has_begun) = tokio::sync::mpsc::unbounded_channel();
    let handler = move |_| {
        begun.send(()).expect("the test waits");
        std::future::pending::<Result<(), z4_client::HandlerError>>()
    };
    let _consumer = cluster.ann(&["consumer"]).await.consumer("mail/a").run(handler).expect("is valid");
    has_begun.recv().await;

    cluster.change(AccessCommand::RemoveUser { name: "ann".into() }).await;
    let interrupted = || async { cluster.admin.get(id).await.ok().filter(|task| task.interruptions > 0) };
    assert_eq!(until("its lease has ended", interrupted).await.failures, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_sees_and_silences_only_its_own_alerts() {
    let cluster = Secured::start(3).await;
    let (admin, ann) = (&cluster.admin, cluster.ann(&["admin"]).await);
    let matcher = |queues: &str| v1::AlertMatcher { queues: queues.into(), ..Default::default() };
    let silence = async |client: &Client, matcher| {
        client.create_silence(matcher, TIMEOUT, "why", "somebody else").await
    };
    let foreign = until("silences work", async || silence(admin, matcher("pay/*")).await.ok()).await;

    for queue in ["mail/a", "pay/a"] {
        admin.create_queue(queue, QueuePatch::new()).await.expect("creates");
        admin.pause_queue(queue, "", "").await.expect("pauses");
    }
    let quota = Quota { tasks: 1, ..Quota::default() };
    cluster.change(AccessCommand::SetQuota { user: "ann".into(), quota }).await;
    cluster.push("mail/a").await;
    let shows = async |client: &Client, expected: &[&str]| {
        let alerts = client.alerts().await.expect("answers").into_iter();
        let mut shown = Vec::from_iter(
            alerts.filter(|it| it.scope == "queue" || it.scope == "user").map(|it| it.subject),
        );
        shown.sort();
        shown == expected
    };
    until("she sees hers", async || shows(&ann, &["ann", "mail/a"]).await).await;
    until("the admin sees all", async || shows(admin, &["ann", "mail/a", "pay/a"]).await).await;
    assert!(ann.alerts().await.expect("answers").iter().all(|alert| alert.scope != "host"));

    let own_quota = v1::AlertMatcher { user: "ann".into(), ..Default::default() };
    let any_queue = v1::AlertMatcher { condition: "late".into(), ..Default::default() };
    for too_wide in [matcher(""), matcher("*"), matcher("pay/a"), own_quota, any_queue] {
        denied(silence(&ann, too_wide).await);
    }
    denied(ann.acknowledge_dead_tasks("pay/a", "", "").await);
    denied(ann.set_notification_queue(Some("mail/a")).await);
    assert_eq!(ann.delete_silence(foreign.id).await.map_err(|error| error.kind()), Err(ErrorKind::NotFound));

    let own = silence(&ann, matcher("mail/*")).await.expect("is hers");
    assert_eq!(own.author, "ann");
    assert_eq!(ann.silences().await.expect("answers"), [own]);
    for number in 1..=25 {
        let created = silence(&ann, matcher(&format!("mail/{number}"))).await;
        assert_eq!(created.is_ok(), number < 25, "she has a share of the silences");
    }
}
