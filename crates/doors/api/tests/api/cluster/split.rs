//! Task shards are split, added and deleted while clients use them.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::watch;
use z4_client::{
    Client, EventType, EventsFrom, KeyPolicy, LeaseOptions, ListTasks, NewTask, QueuePatch, SchedulePatch,
    Task, Verdict, WatchEvents,
};
use z4_proto::v1::{self, tasks_client::TasksClient};
use z4_server_sim::world::simulated_test;
use z4_testkit::{TIMEOUT, until};
use z4_types::{BucketId, ErrorKind};

use super::machines::{Cluster, NAMES};

/// Returns the names of queues that move when `tasks-2` is split.
pub(super) fn moving_queues(count: usize) -> Vec<String> {
    (100..1_000)
        .map(|n| format!("q{n}"))
        .filter(|name| BucketId::of_name(name).number() >= 768)
        .take(count)
        .collect()
}

fn is_settled(cluster: &Cluster, at: usize, shards: usize) -> bool {
    let registry = cluster.machines[at].handle().registry();
    registry.task_shards().count() == shards
        && registry.task_shards().all(|shard| registry.buckets.progress(shard.id).is_done())
}

pub(super) async fn settled(cluster: &Cluster, at: usize, shards: usize) {
    until("all buckets have moved", || async { is_settled(cluster, at, shards).then_some(()) }).await;
}

async fn shard_of(client: &Client, queue: &str) -> u32 {
    client.get_queue(queue).await.expect("exists").shard
}

#[test]
fn everything_about_a_queue_moves_with_it_and_comes_back_when_the_shard_is_deleted() {
    simulated_test(|| async {
        let cluster = Cluster::start().await;
        let (client, queue) = (cluster.client(0), &moving_queues(1)[0]);
        client.set_policy("*", QueuePatch::new().max_attempts(3)).await.expect("set");
        client
            .create_queue(queue, QueuePatch::new().events_kept(100).lease_duration(TIMEOUT * 5))
            .await
            .expect("made");
        let schedule = client
            .create_schedule(queue, "yearly", SchedulePatch::new().cron("@yearly"))
            .await
            .expect("made");
        let keyed = |request: &str| NewTask::new("first").key("k", KeyPolicy::Fail).request_id(request);
        let first = client.create(queue, keyed("one")).await.expect("created");
        let second = client.create(queue, NewTask::new("second").after([first])).await.expect("created");
        let lease = || client.lease(LeaseOptions { wait: TIMEOUT / 2, ..LeaseOptions::one(queue) });
        let held = lease().await.expect("leases").remove(0);
        let mut events = client.watch(WatchEvents {
            from: EventsFrom::Earliest,
            types: vec![EventType::Created],
            ..WatchEvents::new(queue)
        });
        assert_eq!(events.next().await.expect("watches").events.len(), 2);
        let list = |page_token| {
            client.list(ListTasks {
                queue: queue.clone(),
                stale: true,
                page_size: 1,
                page_token,
                ..ListTasks::default()
            })
        };
        let token = until("a replica has both", || async { list(String::new()).await.ok()?.next }).await;

        client.split_shard("tasks-2", "half").await.expect("splits");
        settled(&cluster, 0, 3).await;
        for client in (0..NAMES.len()).map(|at| cluster.client(at)) {
            assert_eq!(shard_of(&client, queue).await, 3);
            assert_eq!(client.get_stale(second).await.expect("is found by its id").0.id, second);
            assert_eq!(client.create(queue, keyed("one")).await.expect("is repeated"), first);
            assert_eq!(
                client.create(queue, keyed("two")).await.expect_err("the key is taken").kind(),
                ErrorKind::AlreadyExists
            );
            assert_eq!(client.schedule(queue, "yearly").await.expect("has moved").etag, schedule.etag);
        }
        assert_eq!(list(token).await.expect("goes on in the new shard").items.len(), 1);
        let third = client.create(queue, NewTask::new("third").after([second])).await.expect("created");
        assert_eq!(client.get(third).await.expect("exists").max_attempts, 3);
        let mut seen = Vec::new();
        for _ in 0..100 {
            seen = events.next().await.expect("the watch goes on").events;
            if !seen.is_empty() {
                break;
            }
        }
        assert_eq!(seen.len(), 1);

        client.delete_shard("half").await.expect("deletes");
        settled(&cluster, 0, 2).await;
        assert_eq!(shard_of(&client, queue).await, 2);
        client
            .settle(&[held.settle(Verdict::Ack)])
            .await
            .expect("answers")
            .remove(0)
            .expect("the lease is valid");
        assert_eq!(lease().await.expect("leases")[0].id, second);
    });
}

/// With one replica for each shard, most calls are forwarded, by hosts that hear of a move only from the registry.
#[test]
fn a_client_that_never_retries_sees_no_error_and_every_queue_once() {
    simulated_test(|| async {
        let (cluster, queues) = (Cluster::replicated(1).await, &moving_queues(10));
        for queue in queues {
            cluster.client(0).create(queue, NewTask::new("stays")).await.expect("created");
        }
        let work = async |at: usize| {
            let mut plain = TasksClient::new(super::consumers::connect(&cluster, at).await);
            while !is_settled(&cluster, at, 3) {
                let mut ids = Vec::new();
                let registry = cluster.machines[at].handle().registry();
                let moving =
                    queues.iter().filter(|queue| registry.buckets.is_moving(BucketId::of_name(queue)));
                for queue in moving.chain(&queues[..2]) {
                    let request = v1::BatchCreateTasksRequest {
                        queue: queue.clone(),
                        tasks: vec![v1::NewTask::default()],
                        ..Default::default()
                    };
                    ids.extend(plain.batch_create_tasks(request).await.expect("creates").into_inner().ids);
                }
                let cancelled =
                    plain.cancel_tasks(v1::CancelTasksRequest { ids, ..Default::default() }).await;
                assert_eq!(cancelled.expect("cancels").into_inner().errors, []);
                let listed =
                    plain.list_queues(v1::ListQueuesRequest::default()).await.expect("lists").into_inner();
                assert_eq!(&listed.queues.into_iter().map(|queue| queue.name).collect::<Vec<_>>(), queues);
            }
        };
        let create = async { cluster.client(1).create_shard("tasks", "more", None).await.expect("created") };
        tokio::time::timeout(TIMEOUT, async { tokio::join!(work(0), work(1), work(2), create) })
            .await
            .expect("ends");
        let listed = cluster.client(2).list_queues(0, "").await.expect("lists").items;
        assert!(
            listed.iter().all(|queue| queue.waiting == 1) && listed.iter().any(|queue| queue.shard == 3),
            "{listed:?}"
        );
    });
}

#[test]
fn streams_go_on_and_a_consumer_keeps_the_tasks_that_it_holds() {
    simulated_test(|| async {
        let cluster = Cluster::start().await;
        let (client, queue) = (cluster.client(0), &moving_queues(1)[0]);
        let (seen, (finish, may_finish)) = (Arc::new(Mutex::new(Vec::new())), watch::channel(false));
        let noted = Arc::clone(&seen);
        let consumer = client.consumer(queue).concurrency(8).run(move |task: Task| {
            noted.lock().push(task.id);
            let mut may_finish = may_finish.clone();
            async move {
                may_finish.wait_for(|may| *may || task.payload != "slow").await?;
                Ok(())
            }
        });
        let producer = client.producer(queue).build().expect("valid");
        let pushed = Mutex::new(BTreeSet::from([producer.push(NewTask::new("slow")).await.expect("pushed")]));
        client.split_shard("tasks-2", "half").await.expect("splits");
        until("all buckets have moved", || async {
            let is_last = is_settled(&cluster, 0, 3);
            let ids = producer.push_batch(vec![NewTask::new("quick"); 5]).await;
            pushed.lock().extend(ids.into_iter().map(|id| id.expect("pushed")));
            is_last.then_some(())
        })
        .await;
        let pushed: Vec<_> = pushed.into_inner().into_iter().collect();
        until("all are delivered", || async { (seen.lock().len() >= pushed.len()).then_some(()) }).await;
        finish.send_replace(true);
        let counts = consumer.expect("runs").drain().await.expect("ends");
        assert_eq!((counts.acked, counts.lost, shard_of(&client, queue).await), (pushed.len() as u64, 0, 3));
        seen.lock().sort();
        assert_eq!(*seen.lock(), pushed);
    });
}

#[test]
fn the_next_leader_finishes_a_move_whose_mover_has_died() {
    simulated_test(|| async {
        let (mut cluster, queues) = (Cluster::start().await, moving_queues(4));
        for queue in &queues {
            cluster.client(0).create_batch(queue, vec![NewTask::new("x"); 2_000]).await.expect("created");
        }
        let leader = cluster.leader(&queues[0]).await;
        let other = (leader + 1) % NAMES.len();
        cluster.client(other).split_shard("tasks-2", "half").await.expect("splits");
        until("tasks are being moved", || async {
            let buckets = &cluster.machines[leader].handle().registry().buckets;
            let mut ours = queues.iter().map(|queue| BucketId::of_name(queue));
            ours.any(|bucket| buckets.is_moving(bucket) || buckets.since(bucket) > 0).then_some(())
        })
        .await;
        cluster.kill(leader);
        settled(&cluster, other, 3).await;
        // A list leaves out the shards that are still electing a leader.
        let listed = until("the queues are listed", || async {
            let listed = cluster.client(other).list_queues(0, "").await.expect("lists").items;
            (!listed.is_empty()).then_some(listed)
        })
        .await;
        assert_eq!(
            listed.iter().map(|queue| (queue.shard, queue.waiting)).collect::<Vec<_>>(),
            [(3, 2_000); 4]
        );
    });
}
