//! Three hosts, mostly in simulated time: each accepts any call, and clients continue when a leader dies.

mod alerts;
mod consumers;
mod discovery;
mod draining;
mod embedded;
mod events;
mod hanging;
mod links;
mod machines;
mod operating;
mod reports;
mod schedule_sets;
mod schedules;
mod searching;
mod split;
mod stale;
mod survey;
mod users;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use z4_client::{LeaseOptions, ListTasks, NewTask, Task, TaskId, Verdict, Verified};
use z4_server_sim::world::simulated_test;
use z4_types::{ErrorKind, HostId, QueueName, ShardId};

use machines::{Cluster, NAMES, QUEUES};
use z4_testkit::until;

#[test]
fn every_host_answers_every_call() {
    simulated_test(|| async {
        let cluster = Cluster::start().await;
        let mut ids: Vec<(&str, TaskId)> = Vec::new();
        for at in 0..NAMES.len() {
            // A new client each time, because it does not know the leaders yet.
            for queue in QUEUES {
                let id = cluster.client(at).create(queue, NewTask::new(format!("{at}"))).await;
                ids.push((queue, id.expect("created")));
            }
        }
        for at in 0..NAMES.len() {
            let client = cluster.client(at);
            for (queue, id) in &ids {
                assert_eq!(client.get(*id).await.expect("is there").queue, *queue);
            }
            let names: Vec<_> = client.list_queues(0, "").await.expect("lists").items;
            let counted: Vec<_> = names.iter().map(|queue| (queue.name.as_str(), queue.waiting)).collect();
            assert_eq!(
                counted,
                [("fax", 3), ("mail", 3), ("post", 3), ("sms", 3)],
                "the list has the queues of all leaders"
            );
            let wish = ListTasks { queue: "mail".into(), ..Default::default() };
            assert_eq!(client.list(wish).await.expect("lists").items.len(), 3);
        }
        for at in 0..NAMES.len() {
            let client = cluster.client(at);
            let mut words = Vec::new();
            for queue in QUEUES {
                let wish = LeaseOptions { wait: Duration::from_secs(20), ..LeaseOptions::one(queue) };
                let leased = client.lease(wish).await.expect("leases");
                words.extend(leased.iter().map(|task: &Task| task.settle(Verdict::Ack)));
            }
            assert_eq!(words.len(), QUEUES.len());
            let settled =
                cluster.client(at).settle(&words).await.expect("one call settles tasks of all shards");
            assert!(settled.iter().all(Result::is_ok), "{settled:?}");
        }

        let client = cluster.client(0);
        let verified = client.verify_shards(&[]).await.expect("answers");
        assert_eq!(verified.len(), 3);
        for verdict in &verified {
            assert_eq!((verdict.result(), verdict.replicas.len()), (Verified::Match, 3), "{verdict:?}");
        }
        let (leader, shard) = (cluster.leader("mail").await, {
            let queue = QueueName::new("mail").expect("a name");
            cluster.machines[0]
                .handle()
                .registry()
                .buckets
                .holder(z4_types::BucketId::of(&queue))
                .expect("has a shard")
        });
        let to = (leader + 1) % NAMES.len();
        let other = cluster.client((leader + 2) % NAMES.len());
        other
            .transfer_leader(shard.0, NAMES[to])
            .await
            .expect("a third host can be asked to hand over the shard");
        until("the new leader is known", async || cluster.leader("mail").await == to).await;
        let unknown = other.transfer_leader(shard.0, "nobody").await.expect_err("refused");
        assert_eq!(unknown.kind(), ErrorKind::NotFound, "{unknown}");
        let unknown = other.remove_peer("nobody").await.expect_err("refused");
        assert_eq!(unknown.kind(), ErrorKind::NotFound, "{unknown}");
        let members = other.info().await.expect("answers").members;
        let leader = members.iter().find(|member| member.leader).expect("the registry is led");
        let registry = cluster.machines[0].handle().registry();
        let own_address =
            &registry.members().find(|host| host.id.0 == leader.id).expect("is a member").address;
        for address in ["127.0.0.1:1", own_address] {
            let member = other.add_peer(&leader.id, address).await.expect_err("refused");
            assert_eq!((member.kind(), member.reason()), (ErrorKind::Invalid, "ALREADY_MEMBER"), "{member}");
        }
        let unknown = other.verify_shards(&[9]).await.expect_err("refused");
        assert_eq!(unknown.kind(), ErrorKind::NotFound, "{unknown}");
        assert!(cluster.machines[0].handle().registry().shard(ShardId(9)).is_none());
    });
}

/// A caller that repeats the call may reach the new host itself, which otherwise refuses its own name.
#[test]
fn adding_a_host_can_be_repeated_until_its_replicas_vote() {
    simulated_test(|| async {
        let cluster = Cluster::start().await;
        let (handle, client, host) =
            (cluster.machines[2].handle(), cluster.client(2), HostId(NAMES[2].into()));
        let address = handle.registry().host(&host).expect("is a member").address.clone();
        until("it is draining", async || handle.drain(&host).await.ok()).await;
        until("it has no data", async || (handle.registry().shards_on(&host) == 1).then_some(())).await;

        let drained = cluster.client(0).add_peer(NAMES[2], &address).await.expect_err("it stays drained");
        assert!(drained.message().contains("z4t host undrain"), "{drained}");

        handle.undrain(&host).await.expect("it gets replicas again");
        client.add_peer(NAMES[2], &address).await.expect("its replicas are not in place yet");
    });
}

/// The requests go to the host that is being removed, because clients can ask any host.
#[test]
fn hosts_are_removed_when_they_have_no_replicas_left_until_one_remains() {
    simulated_test(|| async {
        let mut cluster = Cluster::start().await;
        for at in [2, 1] {
            let client = cluster.client(at);
            until("it is removed", || async { client.remove_peer(NAMES[at]).await.ok() }).await;
            let registry = cluster.machines[0].handle().registry();
            assert_eq!(
                registry.shards_on(&HostId(NAMES[at].into())),
                0,
                "the call only returns when this is true"
            );
            cluster.kill(at);
            for queue in QUEUES {
                cluster
                    .client(0)
                    .create(queue, NewTask::new("x"))
                    .await
                    .expect("the others continue without it");
            }
        }
    });
}

/// Tests the promises P1, P5 and P6 as users see them: every push creates one task, and each task is handled and
/// acked.
#[test]
fn p6_no_task_is_lost_or_created_twice_when_the_leader_dies() {
    simulated_test(|| async {
        const TASKS: usize = 2_000;
        let mut cluster = Cluster::start().await;
        let leader = cluster.leader("mail").await;
        // One address is enough, even that of the host that dies. The client learns the others from it.
        let (first, second) = (cluster.client(leader), cluster.client((leader + 1) % NAMES.len()));
        until("the client has learned the hosts", || async {
            first.ping().await.ok().filter(|_| first.addresses_known() == NAMES.len())
        })
        .await;
        let producer = first.producer("mail").frame_tasks(10).build().expect("producer");
        let seen: Arc<Mutex<BTreeMap<Vec<u8>, BTreeSet<TaskId>>>> = Arc::default();
        let handled = Arc::clone(&seen);
        let handler = move |task: Task| {
            let handled = Arc::clone(&handled);
            async move {
                let mut handled = handled.lock();
                handled.entry(task.payload.to_vec()).or_default().insert(task.id);
                Ok(())
            }
        };
        let consumer = second.consumer("mail").lease(Duration::from_secs(5)).run(handler).expect("consumer");
        let mut receipts = Vec::new();
        for number in 0..TASKS {
            receipts.push(producer.enqueue(NewTask::new(number.to_string())).await.expect("room"));
            if number == TASKS / 2 {
                // Some tasks must be done before the leader dies, so that an ack could be lost.
                until("the consumer has begun", || async { (!seen.lock().is_empty()).then_some(()) }).await;
                cluster.kill(leader);
            }
        }
        let mut ids = BTreeSet::new();
        for receipt in receipts {
            ids.insert(receipt.await.expect("an election does not cause an error"));
        }
        assert_eq!(ids.len(), TASKS, "one task each");
        let survivor = cluster.client((leader + 1) % NAMES.len());
        until("all is handled and acked", || async {
            let queue = survivor.get_queue("mail").await.ok()?;
            (queue.waiting + queue.leased + queue.dead == 0).then_some(())
        })
        .await;
        consumer.drain().await.expect("drains");
        let seen = seen.lock();
        assert_eq!(seen.len(), TASKS, "none is lost");
        for (payload, tasks) in seen.iter() {
            assert_eq!(tasks.len(), 1, "{payload:?} was made once");
        }
        drop(seen);
    });
}
