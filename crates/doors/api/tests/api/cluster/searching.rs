//! Forecasts, failures and searches on three hosts, and while buckets move.

use std::time::Duration;

use z4_client::{KeyPolicy, NewTask};
use z4_server_sim::world::simulated_test;

use super::machines::{Cluster, NAMES, QUEUES};
use super::split::{moving_queues, settled};

#[test]
fn a_search_finds_each_task_once_although_a_shard_is_split_and_merged_between_its_pages() {
    simulated_test(|| async {
        let cluster = Cluster::start().await;
        let (client, mut pushed) = (cluster.client(0), Vec::new());
        for queue in moving_queues(3).iter().map(String::as_str).chain(QUEUES) {
            for key in ["k1", "k2", "other"] {
                let id =
                    client.create(queue, NewTask::new("").key(key, KeyPolicy::Fail)).await.expect("created");
                pushed.extend((key != "other").then_some(id));
            }
        }
        let (mut found, mut token) = (Vec::new(), Some(String::new()));
        for (turn, at) in (0..100).zip((0..NAMES.len()).cycle()) {
            let Some(from) = token else { break };
            let page = cluster.client(at).search("key = k*", 1, &from).await.expect("searches");
            found.extend(page.items.iter().map(|task| task.id));
            token = page.next;
            if turn == pushed.len() - 6 {
                client.split_shard("tasks-2", "half").await.expect("splits");
                settled(&cluster, 0, 3).await;
            } else if turn == pushed.len() - 4 {
                client.delete_shard("half").await.expect("is deleted");
            }
        }
        found.sort();
        pushed.sort();
        assert_eq!(found, pushed);

        for client in (0..NAMES.len()).map(|at| cluster.client(at)) {
            assert_eq!(
                client.forecast("mail", None, Duration::from_secs(60), 60).await.expect("answers").due,
                3
            );
            assert_eq!(client.failures("mail").await.expect("answers").counted, 0);
        }
    });
}
