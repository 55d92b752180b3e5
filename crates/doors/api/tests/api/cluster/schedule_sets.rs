//! Sets of schedules over several shards. Their rights are tested in `users.rs`.

use std::time::Duration;

use z4_client::{Client, SchedulePatch, ScheduleSet};
use z4_proto::reason;
use z4_server_sim::world::simulated_test;

use super::machines::Cluster;
use super::schedules::queues_of;

fn rarely() -> SchedulePatch {
    SchedulePatch::new().cron("@every 100h").task_type("report").metadata([("zone".into(), "a".into())])
}

fn set_of(name: &str, queues: &[String]) -> ScheduleSet {
    queues.iter().fold(ScheduleSet::new(name), |set, queue| set.schedule(queue, "job", rarely()))
}

/// Returns how many schedules were created, updated and deleted.
async fn declare(client: &Client, set: ScheduleSet) -> [usize; 3] {
    let done = client.declare_schedules(set).await.expect("is declared");
    [done.created.len(), done.updated.len(), done.deleted.len()]
}

async fn all(client: &Client) -> Vec<z4_client::ScheduleStatus> {
    client.list_all_schedules(0, None).await.expect("lists").0
}

#[test]
fn a_declaration_changes_only_what_differs_and_only_its_own_set() {
    simulated_test(|| async {
        let cluster = Cluster::start().await;
        let client = cluster.client(0);
        let queues = [queues_of(false, "a", 2), queues_of(true, "b", 2)].concat();
        client.create_schedule(&queues[0], "job", rarely()).await.expect("is created");
        declare(&client, set_of("other", &["taken".into()])).await;
        assert_eq!(declare(&client, set_of("shop", &queues)).await, [3, 1, 0]);

        let before = all(&client).await;
        assert_eq!(declare(&client, set_of("shop", &queues)).await, [0, 0, 0]);
        assert_eq!(declare(&client, set_of("shop", &["new".into()]).dry_run()).await, [1, 0, 4]);
        for (queue, patch, expected) in [
            ("wrong", rarely().cron("61 * * * *"), reason::CRON_INVALID),
            ("wrong", SchedulePatch::new(), reason::FIELD_MISSING),
            ("wrong", rarely().metadata([("z4.set".into(), "other".into())]), reason::FIELD_INVALID),
            ("new", rarely(), reason::FIELD_INVALID),
            ("taken", rarely(), reason::SCHEDULE_EXISTS),
        ] {
            let set = set_of("shop", &["new".into()]).schedule(queue, "job", patch);
            let error = client.declare_schedules(set).await.expect_err(expected);
            assert_eq!(error.reason(), expected, "{error}");
            assert!(error.message().contains(queue), "{error}");
        }
        assert_eq!(all(&client).await, before);

        // Of the changes by hand, only the pause outlives a declaration.
        let by_hand = SchedulePatch::new().metadata([]).jitter(Duration::from_secs(1));
        assert_eq!(client.update_schedule(&queues[0], "job", by_hand).await.expect("is changed").set, "shop");
        client.pause_schedule(&queues[0], "job", "", "").await.expect("is paused");
        assert_eq!(declare(&client, set_of("shop", &queues[..1])).await, [0, 1, 3]);
        let after = all(&client).await;
        assert_eq!(after[0].schedule, before[0].schedule);
        assert!(after[0].pause.is_some());
        assert_eq!(after[1..], before[4..]);
    });
}

#[test]
fn many_replicas_can_declare_at_once() {
    simulated_test(|| async {
        let cluster = Cluster::start().await;
        let queues = [queues_of(false, "a", 10), queues_of(true, "b", 10)].concat();
        for listed in [&queues[..15], &queues[5..]] {
            let mut replicas = tokio::task::JoinSet::new();
            for replica in 0..12 {
                let (client, set) = (cluster.client(replica % 3), set_of("shop", listed));
                replicas.spawn(async move { declare(&client, set).await });
            }
            replicas.join_all().await;
            assert_eq!(
                Vec::from_iter(all(&cluster.client(0)).await.into_iter().map(|each| each.queue)),
                listed
            );
        }
    });
}

#[test]
fn a_shard_without_a_leader_is_not_left_out() {
    simulated_test(|| async {
        let mut cluster = Cluster::replicated(1).await;
        let queues = queues_of(true, "b", 1);
        declare(&cluster.client(0), set_of("shop", &queues)).await;
        let holder = cluster.leader(&queues[0]).await;
        let client = cluster.client((holder + 1) % 3);
        cluster.kill(holder);

        let declaring = client.declare_schedules(ScheduleSet::new("shop"));
        let answer = tokio::time::timeout(Duration::from_secs(2), declaring).await;
        assert!(!matches!(answer, Ok(Ok(_))), "{answer:?}");

        cluster.start_again(holder).await;
        declare(&client, ScheduleSet::new("shop")).await;
        assert_eq!(all(&client).await, []);
    });
}
