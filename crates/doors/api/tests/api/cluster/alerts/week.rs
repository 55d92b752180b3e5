//! The cluster of the week, its clock, and what its workers can do.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value;
use tokio::time::sleep;
use z4_client::{Alert, Client, LeaseOptions, NewTask, QueuePatch, Task, TaskId, Verdict};
use z4_tasks::command::{AttemptOutput, AttemptReport, LeaseVerdict, Settlement};
use z4_testkit::until;
use z4_types::ShardId;

use crate::cluster::machines::{Cluster, NAMES};

/// The notifier and the surveys of the followers run every five seconds.
const ROUND: Duration = Duration::from_secs(6);

pub(super) struct Week {
    pub(super) cluster: Cluster,
    pub(super) client: Client,
    /// Minutes since the beginning.
    pub(super) now: u64,
    /// The tasks that workers are running, by queue.
    pub(super) running: BTreeMap<&'static str, Vec<Task>>,
    /// The host that is down.
    down: Option<usize>,
}

pub(super) fn minutes(count: u64) -> Duration {
    Duration::from_secs(60 * count)
}

pub(super) fn task() -> NewTask {
    NewTask::new("")
}

pub(super) fn retry() -> Verdict {
    Verdict::Nack { delay: Some(Duration::ZERO), slow_group: None, reason: "it is broken".into() }
}

pub(super) fn give_up() -> Verdict {
    Verdict::NackDead { reason: "it is broken".into() }
}

impl Week {
    pub(super) async fn begin() -> Self {
        let cluster = Cluster::start().await;
        let client = cluster.client(0);
        client.set_grace(minutes(600)).await.expect("sets");
        until("the cluster has notifications", async || {
            client.set_notification_queue(Some("pager")).await.ok()
        })
        .await;
        // Nobody reads the notifications until the week is over.
        client
            .create_queue("pager", QueuePatch::new().latency_target(minutes(100_000)))
            .await
            .expect("creates");
        Self { cluster, client, now: 0, running: BTreeMap::new(), down: None }
    }

    pub(super) fn set_clocks_ahead(&mut self, by: u64) {
        self.now += by;
        for machine in &self.cluster.machines {
            machine.set_clock_ahead(minutes(self.now));
        }
    }

    pub(super) async fn advance(&mut self, by: u64) {
        self.set_clocks_ahead(by);
        // Shards follow the clock of the majority, which they learn from each other.
        let now = self.cluster.machines[self.alive()].handle().wall();
        until("all shards know the time", async || {
            let overview = self.client.overview(Default::default()).await.ok()?;
            let read_at = z4_proto::convert::millis(overview.read_at?, "read_at").ok()?;
            (overview.shards_without_leader.is_empty() && read_at >= now).then_some(())
        })
        .await;
    }

    /// Lets a round pass, in simulated time, and returns the alerts.
    pub(super) async fn alerts(&self) -> Vec<Alert> {
        sleep(ROUND).await;
        self.client.alerts().await.expect("answers")
    }

    pub(super) async fn notifications(&self) -> Vec<Value> {
        let mut all = Vec::<Value>::new();
        for task in self.lease("pager", 1_000).await {
            all.push(serde_json::from_slice(&task.payload).expect("is JSON"));
        }
        all.sort_by_key(|notification| notification["id"].as_u64());
        all
    }

    pub(super) async fn create(&self, queue: &str, settings: QueuePatch) {
        self.client.create_queue(queue, settings).await.expect("creates");
    }

    pub(super) async fn push(&self, queue: &str, count: usize, task: NewTask) -> TaskId {
        let mut ids = self.client.create_batch(queue, vec![task; count]).await.expect("answers");
        ids.swap_remove(0).expect("is pushed")
    }

    pub(super) async fn lease(&self, queue: &str, max_tasks: u32) -> Vec<Task> {
        let options = LeaseOptions { max_tasks, lease: Some(minutes(600)), ..LeaseOptions::one(queue) };
        self.client.lease(options).await.expect("leases")
    }

    pub(super) async fn settle(&self, tasks: &[Task], verdict: impl Fn(usize, &Task) -> Verdict) {
        let verdicts =
            Vec::from_iter(tasks.iter().enumerate().map(|(at, task)| task.settle(verdict(at, task))));
        if !verdicts.is_empty() {
            self.client.settle(&verdicts).await.expect("settles");
        }
    }

    /// Runs up to `max_tasks` tasks, which all end with this verdict.
    pub(super) async fn run(&self, queue: &str, max_tasks: u32, verdict: Verdict) {
        self.settle(&self.lease(queue, max_tasks).await, |_, _| verdict.clone()).await;
    }

    /// Ends the tasks that a queue's worker is running, and begins up to `max_tasks` others.
    pub(super) async fn run_next(&mut self, queue: &'static str, max_tasks: u32) {
        let done = self.running.remove(queue).unwrap_or_default();
        self.settle(&done, |_, _| Verdict::Ack).await;
        if max_tasks > 0 {
            self.running.insert(queue, self.lease(queue, max_tasks).await);
        }
    }

    /// Lets each due task raise an exception under Celery's `autoretry_for`: it pushes a copy, and is acked.
    pub(super) async fn autoretry(&self, queue: &str) {
        for failed in self.lease(queue, 100).await {
            self.push(queue, 1, task().metadata("celery_id", &failed.metadata["celery_id"])).await;
            let output = AttemptOutput { stack_trace: "ConnectionError".into(), ..AttemptOutput::default() };
            let report = AttemptReport { run_micros: 1, output: Some(Box::new(output)) };
            let ack = Settlement { report, ..Settlement::new(failed.id, failed.token, LeaseVerdict::Ack) };
            self.cluster.machines[self.alive()]
                .session()
                .call()
                .tasks()
                .settle(vec![ack])
                .await
                .expect("settles");
        }
    }

    /// Makes a host the leader of the registry, so that it sends the notifications.
    pub(super) async fn hand_notifier_to(&self, at: usize) {
        until("it leads", async || {
            self.client.transfer_leader(0, NAMES[at]).await.ok()?;
            self.cluster.machines[at].handle().leads(ShardId(0)).then_some(())
        })
        .await;
    }

    pub(super) async fn kill(&mut self, at: usize) {
        self.cluster.kill(at);
        self.down = Some(at);
        self.client = self.cluster.client(self.alive());
        until("the others lead", async || {
            self.client
                .overview(Default::default())
                .await
                .ok()?
                .shards_without_leader
                .is_empty()
                .then_some(())
        })
        .await;
    }

    pub(super) async fn restart(&mut self) {
        let at = self.down.take().expect("a host is down");
        self.cluster.start_again(at).await;
        self.cluster.machines[at].set_clock_ahead(minutes(self.now));
        until("it is back", async || {
            self.client.list_shards().await.ok()?.iter().all(|shard| shard.state == "ok").then_some(())
        })
        .await;
    }

    fn alive(&self) -> usize {
        usize::from(self.down == Some(0))
    }
}
