//! A deploy that adds a task type, with proxy restarts and a broken worker. No healthy task may pay for it.
//!
//! # Invariants (P13)
//! - A worker gets only the types that it has declared, and tasks of other types use no attempts.
//! - No task begins twice in healthy workers, although these lose their connections for up to ten seconds.
//! - No task dies, although one worker fails all that it gets. That worker gets few tasks, and is named.
//! - With a takeover delay, a shorter outage interrupts nothing, and a crashed worker's task runs again after the
//!   delay.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use tokio::sync::mpsc::UnboundedSender;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use z4_service::Delivery;
use z4_tasks::command::{LeaseVerdict, NewTask, RetryPolicy, TaskRef};
use z4_tasks::{QueueSettings, TaskInfo, TaskTypes};
use z4_types::{DurationMs, TaskId, TaskState, set_task_type};

use super::worker::{Application, Worker, WorkerFault, handler};
use super::{NEIGHBOUR, queue, request_id, set_queue};
use crate::cluster::{Cluster, eventually};
use crate::server::call;
use crate::world::{below, millis, one_in, pick, random};

const OLD_TYPE: &str = "receipt";
const NEW_TYPE: &str = "refund";
/// Tasks of this type take a whole lease duration.
const LONG_TYPE: &str = "report";
const LEASE: DurationMs = DurationMs(30_000);
/// Much less than half of [`LEASE`], which is the earliest that the lease of a connected worker can expire.
const TAKEOVER_DELAY: Duration = Duration::from_secs(5);
const SLOTS: u32 = 16;

/// One version of the users' program.
struct Release {
    types: &'static [&'static str],
    /// Whether it fails every task at once.
    is_broken: bool,
    /// The tasks that any healthy worker has begun.
    begun: Rc<RefCell<BTreeSet<TaskId>>>,
    attempts: Cell<u32>,
}

struct Deployment {
    cluster: Rc<Cluster>,
    queue: String,
    begun: Rc<RefCell<BTreeSet<TaskId>>>,
    workers: JoinSet<()>,
}

/// Plays the deploy. The cluster must have version 3.
pub(crate) async fn deploy(cluster: &Rc<Cluster>) {
    let queue = format!("{NEIGHBOUR}/deploy-{:x}", random() as u32);
    let mut deployment =
        Deployment { cluster: Rc::clone(cluster), queue, begun: Rc::default(), workers: JoinSet::new() };

    // The producer is deployed first, and the old worker's proxy restarts meanwhile.
    let (_, old) = deployment.start("old", &[OLD_TYPE], false);
    let (mut known, mut unknown) = (Vec::new(), Vec::new());
    for _ in 0..3 {
        unknown.extend(deployment.push(NEW_TYPE, 1 + below(20), 1).await);
        known.extend(deployment.push(OLD_TYPE, 1 + below(20), 1).await);
        sleep(millis(0..2_000)).await;
        old.send(WorkerFault::Outage(millis(0..10_000))).expect("the worker runs");
        sleep(Duration::from_secs(12)).await;
    }
    deployment.expect_done(&known).await;
    for id in &unknown {
        let task = deployment.get(*id).await;
        assert_eq!((task.state, task.deliveries), (TaskState::Waiting, 0), "P13: no worker handles {task:?}");
    }

    let _new = deployment.start("new", &[OLD_TYPE, NEW_TYPE], false);
    deployment.expect_done(&unknown).await;

    let (broken, _faults) = deployment.start("broken", &[OLD_TYPE, NEW_TYPE], true);
    let mut later = Vec::new();
    for _ in 0..40 {
        later.extend(deployment.push(pick(&[OLD_TYPE, NEW_TYPE]), 3, 6).await);
        sleep(Duration::from_millis(500)).await;
    }
    deployment.expect_done(&later).await;
    let failed = broken.attempts.get();
    assert!(failed <= 20, "P13: the broken worker has failed {failed} attempts of {} tasks", later.len());
    assert_eq!(deployment.failing_consumers().await, ["broken"]);

    deployment.crash_with_takeover_delay().await;
}

impl Deployment {
    async fn crash_with_takeover_delay(&mut self) {
        let takeover_delay = Some(DurationMs::from_secs(TAKEOVER_DELAY.as_secs()));
        set_queue(&self.cluster, &self.queue, QueueSettings { takeover_delay, ..QueueSettings::default() })
            .await;
        let (_, faults) = self.start("reporter", &[LONG_TYPE], false);
        let id = self.push(LONG_TYPE, 1, 2).await[0];
        self.wait_until_begun(id).await;

        faults.send(WorkerFault::Outage(millis(0..3_000))).expect("the worker runs");
        sleep(2 * TAKEOVER_DELAY).await;
        assert_eq!(self.get(id).await.deliveries, 1, "P13: a short outage has ended the lease of {id}");

        self.begun.borrow_mut().remove(&id);
        faults.send(WorkerFault::Kill).expect("the worker runs");
        let killed_at = Instant::now();
        self.wait_until_begun(id).await;
        let waited = killed_at.elapsed();
        assert!(
            (TAKEOVER_DELAY..2 * TAKEOVER_DELAY).contains(&waited),
            "{id} was taken over after {waited:?}"
        );
        self.expect_done(&[id]).await;
    }

    async fn wait_until_begun(&self, id: TaskId) {
        let has_begun =
            async || self.begun.borrow().get(&id).map(drop).ok_or_else(|| format!("{id} is waiting"));
        eventually("a worker has begun the task", has_begun).await;
    }

    fn start(
        &mut self,
        name: &str,
        types: &'static [&'static str],
        is_broken: bool,
    ) -> (Rc<Release>, UnboundedSender<WorkerFault>) {
        let release =
            Rc::new(Release { types, is_broken, begun: Rc::clone(&self.begun), attempts: Cell::new(0) });
        let mut handler = handler(&[&self.queue], SLOTS, LEASE);
        handler.consuming.name = name.to_owned();
        handler.consuming.types = TaskTypes::named(types);

        let (worker, faults) = Worker::new(release.clone(), NEIGHBOUR, vec![handler]);
        self.workers.spawn_local(worker.work(Rc::clone(&self.cluster)));
        (release, faults)
    }

    async fn push(&self, name: &str, count: u64, max_attempts: u32) -> Vec<TaskId> {
        let new_task = |_| {
            let mut task = NewTask {
                group: one_in(2).then(|| below(3).to_string()),
                max_attempts: Some(max_attempts),
                keep: Some(DurationMs::from_secs(3_600)),
                retry: Some(RetryPolicy { cap: DurationMs(1_000), ..RetryPolicy::default() }),
                ..NewTask::default()
            };
            set_task_type(&mut task.metadata, name.to_owned());
            task
        };
        let (tasks, request) = (Vec::from_iter((0..count).map(new_task)), request_id());
        let created = self
            .cluster
            .must(
                "push",
                NEIGHBOUR,
                call!(|call| call.tasks().push(queue(&self.queue), Some(request), &tasks).await),
            )
            .await;
        created.into_iter().map(|task| task.expect("is a valid task").id).collect()
    }

    async fn get(&self, id: TaskId) -> TaskInfo {
        self.cluster.must("get", NEIGHBOUR, call!(|call| call.tasks().get(TaskRef::Id(id)).await)).await.task
    }

    async fn expect_done(&self, ids: &[TaskId]) {
        for id in ids {
            let task = eventually("the deploy's tasks have ended", async || {
                let task = self.get(*id).await;
                if task.ended_at.is_some() { Ok(task) } else { Err(format!("{task:?}")) }
            })
            .await;
            assert_eq!(task.state, TaskState::Done, "P13: a healthy task has ended as {task:?}");
        }
    }

    async fn failing_consumers(&self) -> Vec<String> {
        let consumers = self
            .cluster
            .must(
                "list consumers",
                NEIGHBOUR,
                call!(|call| call.tasks().consumers(Some(&queue(&self.queue))).await),
            )
            .await
            .consumers;
        consumers.into_iter().filter(|consumer| consumer.is_failing).map(|consumer| consumer.name).collect()
    }
}

impl Application for Release {
    fn begin(&self, _: &str, task: &Delivery) -> Duration {
        let name = task.body.metadata.task_type().unwrap_or_default();
        assert!(self.types.contains(&name), "P13: a worker for {:?} has got a {name}", self.types);
        self.attempts.set(self.attempts.get() + 1);
        if self.is_broken {
            return Duration::ZERO;
        }

        assert!(self.begun.borrow_mut().insert(task.pick.id), "P13: {:?} begins again", task.pick);
        Duration::from_millis(if name == LONG_TYPE { LEASE.0 } else { pick(&[0, 0, 300, 4_000]) })
    }

    fn finish(&self, _: &str, _: &Delivery) -> Option<LeaseVerdict> {
        let failure = LeaseVerdict::Nack { delay: None, slow_group: None, reason: "broken".into() };
        Some(if self.is_broken { failure } else { LeaseVerdict::Ack })
    }
}
