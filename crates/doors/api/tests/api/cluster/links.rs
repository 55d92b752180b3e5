//! Tasks that wait for tasks of other queues, in other shards and on other hosts.

use z4_client::{Client, LeaseOptions, NewTask, OnDependencyFailure, Task, TaskId, Verdict};
use z4_proto::v1::{self, tasks_client::TasksClient};
use z4_server_sim::world::simulated_test;
use z4_testkit::{TIMEOUT, until};

use super::machines::{Cluster, NAMES, QUEUES};
use super::split::{moving_queues, settled};

async fn next(client: &Client, queue: &str) -> Task {
    until("a task is due", || async {
        client.lease(LeaseOptions { wait: TIMEOUT / 10, ..LeaseOptions::one(queue) }).await.ok()?.pop()
    })
    .await
}

async fn ack(client: &Client, task: &Task) {
    client.settle(&[task.settle(Verdict::Ack)]).await.expect("answers").remove(0).expect("is acked");
}

async fn blockers(client: &Client, id: TaskId) -> u32 {
    client.get(id).await.expect("exists").blockers
}

/// With one replica for each shard, all steps of a link go from host to host.
#[test]
fn a_chain_through_several_shards_runs_in_order_after_a_split() {
    simulated_test(|| async {
        let cluster = Cluster::replicated(1).await;
        let (client, moving) = (cluster.client(0), moving_queues(2));
        let queues: Vec<&str> = [&*moving[0]].into_iter().chain(QUEUES).chain([&*moving[1]]).collect();
        let mut chain: Vec<TaskId> = Vec::new();
        for queue in &queues {
            let task = NewTask::new("step").after(chain.last().copied()).request_id(*queue);
            chain.push(client.create(queue, task).await.expect("created"));
        }
        client.split_shard("tasks-2", "half").await.expect("splits");
        settled(&cluster, 0, 3).await;
        for (at, queue) in queues.iter().enumerate() {
            let task = next(&client, queue).await;
            assert_eq!(task.id, chain[at]);
            if let Some(following) = chain.get(at + 1) {
                assert_eq!(blockers(&client, *following).await, 1);
            }
            ack(&client, &task).await;
        }
        let late = NewTask::new("step").after([chain[0]]);
        let repeated = client.create(queues[1], late.clone().request_id(queues[1])).await;
        assert_eq!(repeated.expect("is known although its predecessor is gone"), chain[1]);
        let late = client.create(queues[1], late).await.expect("a predecessor that is gone was done");
        assert_eq!(next(&client, queues[1]).await.id, late);
    });
}

#[test]
fn a_failure_reaches_other_queues_although_the_leader_dies() {
    simulated_test(|| async {
        let mut cluster = Cluster::start().await;
        let leader = cluster.leader(QUEUES[0]).await;
        let client = cluster.client((leader + 1) % NAMES.len());
        let build = client.create(QUEUES[0], NewTask::new("build")).await.expect("created");
        let roll_out =
            client.create(QUEUES[1], NewTask::new("roll out").after([build])).await.expect("created");
        let clean_up = NewTask::new("clean up").after([roll_out]).on_failure(OnDependencyFailure::Run);
        let clean_up = client.create(QUEUES[2], clean_up).await.expect("created");
        client.cancel(&[build]).await.expect("answers").remove(0).expect("is cancelled");
        cluster.kill(leader);
        assert_eq!(next(&client, QUEUES[2]).await.id, clean_up);
        assert_eq!(client.get(roll_out).await.expect("is kept").state, z4_client::TaskState::Cancelled);
    });
}

#[test]
fn a_shard_that_is_down_refuses_new_links_and_gets_its_notices_when_it_is_back() {
    simulated_test(|| async {
        let mut cluster = Cluster::replicated(1).await;
        let mut leaders = Vec::new();
        for queue in QUEUES {
            leaders.push((cluster.leader(queue).await, queue));
        }
        // The first host must stay up, because it has the only voter of the registry.
        leaders.sort_unstable();
        let ((up, other), (down, queue)) = (leaders[0], leaders[QUEUES.len() - 1]);
        assert!(up < down, "the shards are on two hosts");
        let client = cluster.client(up);
        let first = client.create(other, NewTask::new("first")).await.expect("created");
        let second = client.create(queue, NewTask::new("second").after([first])).await.expect("created");
        cluster.kill(down);
        ack(&client, &next(&client, other).await).await;
        let mut plain = TasksClient::new(super::consumers::connect(&cluster, up).await);
        let task = Some(v1::NewTask { after: vec![second.to_string()], ..Default::default() });
        let refused = plain
            .create_task(v1::CreateTaskRequest { queue: other.into(), task, ..Default::default() })
            .await;
        let refused = refused.expect_err("the other shard is down");
        assert!(
            refused.code() == tonic::Code::Unavailable && refused.message().contains("`after`"),
            "{refused}"
        );
        cluster.start_again(down).await;
        assert_eq!(next(&client, queue).await.id, second);
    });
}

#[test]
fn a_task_waits_for_thousands_in_other_shards_of_which_some_are_done_already() {
    simulated_test(|| async {
        let cluster = Cluster::replicated(1).await;
        let (client, mut parts) = (cluster.client(0), Vec::new());
        for queue in &QUEUES[..2] {
            for _ in 0..5 {
                let created =
                    client.create_batch(queue, vec![NewTask::new("part"); 1_000]).await.expect("answers");
                parts.extend(created.into_iter().map(|id| id.expect("is created")));
            }
        }
        ack(&client, &next(&client, QUEUES[0]).await).await;
        let sum = client.create(QUEUES[2], NewTask::new("sum").after(parts)).await.expect("created");
        assert_eq!(blockers(&client, sum).await, 9_999);
        let long_lease = LeaseOptions { lease: Some(10 * TIMEOUT), ..LeaseOptions::one(QUEUES[1]) };
        let last = client.lease(long_lease).await.expect("leases").remove(0);
        for queue in &QUEUES[..2] {
            for _ in 0..5 {
                let tasks = client
                    .lease(LeaseOptions { max_tasks: 1_000, ..LeaseOptions::one(*queue) })
                    .await
                    .expect("leases");
                let acks: Vec<_> = tasks.iter().map(|task| task.settle(Verdict::Ack)).collect();
                client.settle(&acks).await.expect("answers");
            }
        }
        until("only one is left", || async { (blockers(&client, sum).await == 1).then_some(()) }).await;
        ack(&client, &last).await;
        assert_eq!(next(&client, QUEUES[2]).await.id, sum);
    });
}
