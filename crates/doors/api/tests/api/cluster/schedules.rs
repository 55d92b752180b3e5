//! The list of the schedules of all queues: each comes once and in order, whichever shard has it.

use z4_client::{Client, NewTask, SchedulePatch};
use z4_server_sim::world::simulated_test;
use z4_types::{BucketId, ErrorKind};

use super::machines::Cluster;
use super::split::{moving_queues, settled};

type Named = (String, String);

/// Creates these schedules in each queue, and returns them in the order of a list.
async fn create(client: &Client, queues: &[String], names: &[&str], payload: &str) -> Vec<Named> {
    let mut made = Vec::new();
    for (queue, name) in queues.iter().flat_map(|queue| names.iter().map(move |name| (queue, *name))) {
        let schedule = SchedulePatch::new().cron("@yearly").payload(payload.to_owned());
        client.create_schedule(queue, name, schedule).await.expect("is created");
        made.push((queue.clone(), name.to_owned()));
    }
    made.sort();
    made
}

async fn pages(client: &Client, size: u32) -> Vec<Vec<Named>> {
    let (mut pages, mut token) = (Vec::new(), None);
    for _ in 0..100 {
        let (page, next) = client.list_all_schedules(size, token.as_deref()).await.expect("lists");
        pages.push(page.into_iter().map(|each| (each.queue, each.name)).collect());
        token = next;
        if token.is_none() {
            return pages;
        }
    }
    panic!("the pages do not end");
}

/// Returns names of queues in the first or the second of the two task shards.
pub(super) fn queues_of(second: bool, prefix: &str, count: usize) -> Vec<String> {
    let names = (100..1_000).map(|number| format!("{prefix}{number}"));
    names.filter(|name| (BucketId::of_name(name).number() >= 512) == second).take(count).collect()
}

#[test]
fn pages_of_any_size_have_every_schedule_once() {
    simulated_test(|| async {
        let cluster = Cluster::start().await;
        let client = cluster.client(0);
        client.create("without", NewTask::new("")).await.expect("is created");
        assert_eq!(pages(&client, 0).await, [[]]);

        let mut queues = [queues_of(false, "q", 6), queues_of(true, "q", 2)].concat();
        queues.extend(["q", "q 1"].map(String::from));
        let mut all = create(&client, &queues, &["b"], "").await;
        all.extend(create(&client, &queues[5..], &["a z", "c"], "").await);
        all.sort();
        for size in [1, 2, 3, 7, 19, 20, 21] {
            let expected: Vec<_> = all.chunks(size as usize).collect();
            assert_eq!(pages(&cluster.client(size as usize % 3), size).await, expected, "pages of {size}");
        }
        let (_, of_one_queue) = client.list_schedules("q", None).await.expect("lists");
        for token in [of_one_queue.as_deref().expect("is set"), "no token"] {
            let refused = client.list_all_schedules(0, Some(token)).await.expect_err("is refused");
            assert_eq!(refused.kind(), ErrorKind::Invalid, "{refused}");
        }
    });
}

#[test]
fn large_payloads_shorten_the_pages_and_nothing_is_skipped() {
    simulated_test(|| async {
        let cluster = Cluster::start().await;
        let client = cluster.client(0);
        // A shard counts all of a schedule, and the whole page counts only its task. So the first shard stops
        // after two of these, while the whole page has room for the small ones of the second shard.
        let half = "x".repeat((1 << 19) - 8);
        let mut all = create(&client, &queues_of(false, "a", 3), &["large"], &half).await;
        all.extend(create(&client, &queues_of(true, "b", 2), &["small"], "").await);
        assert_eq!(pages(&client, 0).await, [&all[..2], &all[2..]]);

        // Each shard has one page of these, and together they are too large for one.
        let large = "x".repeat(600_000);
        all.extend(create(&client, &queues_of(true, "c", 2), &["large"], &large).await);
        assert_eq!(pages(&client, 0).await, [&all[..2], &all[2..6], &all[6..]]);
    });
}

#[test]
fn the_list_stays_complete_while_buckets_move() {
    simulated_test(|| async {
        let cluster = Cluster::replicated(1).await;
        let client = cluster.client(0);
        let all = create(&client, &[moving_queues(12), queues_of(false, "q", 3)].concat(), &["a"], "").await;
        let moving = async {
            client.split_shard("tasks-2", "half").await.expect("splits");
            settled(&cluster, 0, 3).await;
            client.delete_shard("half").await.expect("deletes");
            settled(&cluster, 0, 2).await;
        };
        let listing = async {
            let clients = [0, 1, 2].map(|at| cluster.client(at));
            for client in clients.iter().cycle() {
                assert_eq!(pages(client, 10).await.concat(), all);
            }
        };
        tokio::select! {
            () = moving => {}
            () = listing => unreachable!("it has no end"),
        }
        assert_eq!(pages(&client, 10).await.concat(), all);
    });
}
