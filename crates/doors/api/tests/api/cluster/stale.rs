//! Stale reads: any host with a replica answers them, even without a majority. All other reads need a leader.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;
use tokio::time::timeout;
use tonic::Status;
use tonic::transport::Channel;
use z4_client::{Error, ListTasks, NewTask, TaskId};
use z4_proto::status::FailureExt as _;
use z4_proto::v1::tasks_client::TasksClient;
use z4_proto::{reason, v1};
use z4_server_sim::world::simulated_test;
use z4_testkit::{TIMEOUT, until};
use z4_types::{ErrorKind, Failure, QueueName};

use super::machines::{Cluster, NAMES, QUEUES};

/// The server's default deadline for calls.
const CALL_DEFAULT: Duration = Duration::from_secs(10);

/// Returns a client that only asks this host, and only once.
fn door(cluster: &Cluster, at: usize) -> TasksClient<Channel> {
    let endpoint = Channel::from_shared(format!("http://{}", cluster.machines[at].address()));
    TasksClient::new(z4_proto::gather::channel(&endpoint.expect("an address")))
}

async fn get(cluster: &Cluster, at: usize, id: TaskId, stale: bool) -> Result<v1::GetTaskResponse, Status> {
    let request = v1::GetTaskRequest { id: id.to_string(), stale, ..Default::default() };
    let call = async { door(cluster, at).get_task(request).await };
    timeout(TIMEOUT, call).await.expect("every call ends").map(tonic::Response::into_inner)
}

fn wish(stale: bool) -> v1::ListTasksRequest {
    v1::ListTasksRequest { queue: "mail".into(), page_size: 2, stale, ..Default::default() }
}

async fn list(
    cluster: &Cluster,
    at: usize,
    request: v1::ListTasksRequest,
) -> Result<v1::ListTasksResponse, Status> {
    let call = async { door(cluster, at).list_tasks(request).await };
    timeout(TIMEOUT, call).await.expect("every call ends").map(tonic::Response::into_inner)
}

/// Waits until every host returns the task, from its own replica or from another host.
async fn shown_everywhere(cluster: &Cluster, id: TaskId) {
    for at in 0..NAMES.len() {
        until("the task is applied everywhere", || async { get(cluster, at, id, true).await.ok() }).await;
    }
}

fn failure<T: std::fmt::Debug>(answer: Result<T, Status>) -> Failure {
    Failure::from_status(&answer.expect_err("is refused"))
}

#[test]
fn any_host_answers_stale_reads_by_itself_and_the_leader_answers_normal_ones() {
    simulated_test(|| async {
        let cluster = Cluster::start().await;
        let mut ids = Vec::new();
        for number in 0..5 {
            ids.push(
                cluster.client(0).create("mail", NewTask::new(format!("{number}"))).await.expect("created"),
            );
        }
        for (at, name) in NAMES.iter().enumerate() {
            // In a new cluster, a host forwards even stale reads until its own replica is ready.
            until("this host's replica has all tasks", async || {
                get(&cluster, at, ids[4], true).await.is_ok_and(|found| found.forwarded_to.is_empty())
            })
            .await;
            let stale = get(&cluster, at, ids[0], true).await.expect("answers");
            assert_eq!(stale.forwarded_to, "", "by itself");
            let freshness = stale.freshness.expect("says how fresh it is");
            assert_eq!((freshness.host.as_str(), freshness.time.is_some()), (*name, true));
            assert!(freshness.applied > 1);
            let plain = get(&cluster, at, ids[0], false).await.expect("answers");
            assert_eq!(plain.freshness, None);
            assert_eq!(plain.task, stale.task, "nothing moves here");
        }

        // Each page comes from another host.
        let (mut request, mut listed, mut newest) = (wish(true), Vec::new(), 0);
        for at in [1, 2, 0] {
            let page = list(&cluster, at, request.clone()).await.expect("a page");
            let freshness = page.freshness.expect("says how fresh it is");
            assert_eq!(freshness.host, NAMES[at]);
            assert!(freshness.applied >= newest, "never older than the page before");
            newest = freshness.applied;
            listed.extend(page.tasks.into_iter().map(|task| task.id));
            request.page_token = page.next_page_token;
        }
        assert_eq!(request.page_token, "", "all pages");
        assert_eq!(listed, ids.iter().map(TaskId::to_string).collect::<Vec<_>>());

        let of_stale = list(&cluster, 0, wish(true)).await.expect("a page").next_page_token;
        let of_plain = list(&cluster, 0, wish(false)).await.expect("a page");
        assert_eq!(of_plain.freshness, None);
        let mixed = [(false, &of_stale), (true, &of_plain.next_page_token)];
        for (stale, token) in mixed {
            let request = v1::ListTasksRequest { page_token: token.clone(), ..wish(stale) };
            let refused = failure(list(&cluster, 1, request).await);
            assert_eq!((refused.kind, &*refused.reason), (ErrorKind::Invalid, reason::PAGE_TOKEN_INVALID));
        }
        // No replica is as new as this page. Then there is an error, and not an older page.
        let ahead = format!("02ffffffffffffff00{}", &of_stale[18..]);
        let begun = Instant::now();
        let refused =
            failure(list(&cluster, 1, v1::ListTasksRequest { page_token: ahead, ..wish(true) }).await);
        assert_eq!(
            (refused.kind, &*refused.reason),
            (ErrorKind::Unavailable, reason::NO_REPLICA),
            "{refused:?}"
        );
        assert!(begun.elapsed() <= 2 * CALL_DEFAULT, "the refusal takes too long");

        let gone = failure(get(&cluster, 1, TaskId(ids[0].0 ^ 1 << 20), true).await);
        assert_eq!((gone.kind, &*gone.reason), (ErrorKind::NotFound, reason::TASK_NOT_FOUND));
        assert!(gone.message.contains("host b") && gone.message.contains("stale"), "{}", gone.message);
        let unknown = v1::ListTasksRequest { queue: "unknown".into(), ..wish(true) };
        assert_eq!(&*failure(list(&cluster, 1, unknown).await).reason, reason::QUEUE_NOT_FOUND);
    });
}

/// A normal read on any host sees everything that was confirmed before it began. A stale read may not.
#[test]
fn a_normal_read_sees_everything_that_was_confirmed_before() {
    simulated_test(|| async {
        let cluster = Cluster::start().await;
        let mut missed = 0;
        for round in 0..50 {
            let mut writer = door(&cluster, round % NAMES.len());
            let task = Some(v1::NewTask::default());
            let create = v1::CreateTaskRequest { queue: "mail".into(), task, request_id: String::new() };
            let id = writer.create_task(create).await.expect("created").into_inner().id;
            let id: TaskId = id.parse().expect("an id");
            for (at, name) in NAMES.iter().enumerate() {
                missed += usize::from(get(&cluster, at, id, true).await.is_err());
                assert!(get(&cluster, at, id, false).await.is_ok(), "round {round}, asked of {name}");
            }
            writer
                .cancel_tasks(v1::CancelTasksRequest { ids: vec![id.to_string()], ..Default::default() })
                .await
                .expect("cancels");
            for (at, name) in NAMES.iter().enumerate() {
                let task = get(&cluster, at, id, false).await.expect("is kept").task.expect("a task");
                assert_eq!(task.state(), v1::TaskState::Cancelled, "round {round}, asked of {name}");
            }
        }
        println!("{missed} of 150 stale reads came before the task");
    });
}

#[test]
fn a_host_without_a_majority_answers_only_stale_reads() {
    simulated_test(|| async {
        let mut cluster = Cluster::start().await;
        let mut ids = Vec::new();
        for queue in QUEUES {
            ids.push(cluster.client(0).create(queue, NewTask::new(queue)).await.expect("created"));
            shown_everywhere(&cluster, *ids.last().expect("pushed")).await;
        }
        let registry = cluster.machines[0].handle().registry();
        let shard_of = |id: TaskId| registry.shard_of_task(id);
        let other = *ids.iter().find(|id| shard_of(**id) != shard_of(ids[0])).expect("two shards");
        // It led the shard of mail: it has everything, and cannot know whether it is the newest.
        let alone = cluster.leader("mail").await;
        for at in (0..NAMES.len()).filter(|at| *at != alone) {
            cluster.kill(at);
        }
        // The host is asked at once, when it may still think that it leads, and again later.
        for _ in 0..2 {
            let begun = Instant::now();
            for id in &ids {
                let reply = get(&cluster, alone, *id, true).await.expect("answers");
                assert_eq!(reply.freshness.expect("says how fresh it is").host, NAMES[alone]);
            }
            let page = list(&cluster, alone, wish(true)).await.expect("answers");
            assert_eq!((page.tasks.len(), page.next_page_token.as_str()), (1, ""));
            assert!(begun.elapsed() <= CALL_DEFAULT, "reading the local replicas takes too long");

            let begun = Instant::now();
            // Both shards at the same time.
            let (mail, other, page) = tokio::join!(
                get(&cluster, alone, ids[0], false),
                get(&cluster, alone, other, false),
                list(&cluster, alone, wish(false)),
            );
            for refused in [failure(mail), failure(other), failure(page)] {
                assert_eq!(refused.kind, ErrorKind::Unavailable, "{refused:?}");
            }
            assert!(begun.elapsed() <= 2 * CALL_DEFAULT, "the refusal takes too long");
        }

        let client = cluster.client(alone);
        let (task, freshness) = client.get_stale(ids[0]).await.expect("answers");
        assert_eq!((task.id, freshness.expect("is stale").host.as_str()), (ids[0], NAMES[alone]));
        let stale = ListTasks { queue: "mail".into(), stale: true, ..Default::default() };
        let page = client.list(stale).await.expect("answers");
        assert_eq!((page.items.len(), page.freshness.expect("is stale").host.as_str()), (1, NAMES[alone]));
        let queues = client.list_queue_stats(0, "").await.expect("shards without a leader are not an error");
        assert_eq!((queues.queues.len(), queues.shards_without_leader), (0, vec![1, 2]));

        cluster.start_again(alone).await;
        let again =
            until("it serves again", || async { get(&cluster, alone, ids[0], true).await.ok() }).await;
        assert_eq!(again.freshness.expect("says how fresh it is").host, NAMES[alone]);
    });
}

#[test]
fn a_host_without_a_replica_asks_the_hosts_that_have_one_until_one_answers() {
    simulated_test(|| async {
        let mut cluster = Cluster::replicated(2).await;
        let id = cluster.client(0).create("mail", NewTask::new("x")).await.expect("created");
        let shard = cluster.machines[0]
            .handle()
            .registry()
            .buckets
            .holder(z4_types::BucketId::of(&QueueName::new("mail").expect("a name")))
            .expect("has a shard");
        let registry = cluster.machines[0].handle().registry();
        let hosts: BTreeSet<&str> = registry.replicas_of(shard).iter().map(|each| &*each.host.0).collect();
        assert_eq!(hosts.len(), 2);
        let outside = NAMES.iter().position(|name| !hosts.contains(name)).expect("it has two replicas");
        shown_everywhere(&cluster, id).await;

        let place = |name: &str| NAMES.iter().position(|each| *each == name).expect("a host");
        let reply = get(&cluster, outside, id, true).await.expect("answers");
        let first = place(&reply.freshness.expect("says how fresh it is").host);
        assert_eq!(
            reply.forwarded_to,
            cluster.machines[first].address(),
            "the request was forwarded to a host with a replica"
        );
        cluster.kill(first);
        let reply = get(&cluster, outside, id, true).await.expect("the other one answers");
        let second = place(&reply.freshness.expect("says how fresh it is").host);
        assert!(second != first && second != outside);
        let page = list(&cluster, outside, wish(true)).await.expect("the other one answers");
        assert_eq!((page.tasks.len(), page.forwarded_to), (1, cluster.machines[second].address()));
        let refused = failure(get(&cluster, outside, id, false).await);
        assert_eq!(
            refused.kind,
            ErrorKind::Unavailable,
            "one of two replicas is not a majority: {refused:?}"
        );

        cluster.kill(second);
        let begun = Instant::now();
        let refused = failure(get(&cluster, outside, id, true).await);
        assert_eq!(
            (refused.kind, &*refused.reason),
            (ErrorKind::Unavailable, reason::NO_REPLICA),
            "{refused:?}"
        );
        assert!(begun.elapsed() <= 2 * CALL_DEFAULT, "the refusal takes too long");
        let client = z4_client::Client::builder([cluster.machines[outside].address()]);
        let client = client.timeout(Duration::from_secs(2)).build().expect("address");
        let error: Error = client.get_stale(id).await.expect_err("nobody has it");
        assert!(error.is_retryable(), "{error}");
    });
}
