//! A fleet of workers whose tasks fail, hang or crash them. No task may be blamed for a failure that it did not have.
//!
//! An attempt has really failed if its handler has said so, has run past its time limit, or has crashed the process.
//! It also counts if it was isolated in a process that was killed, because no protocol can tell that from a crash.
//!
//! # Invariants (P13)
//! - The server never counts more failures than a task has really had.
//! - A task begins again only after a failed attempt, or if its process has died before the ack was confirmed.

use std::cell::{RefCell, RefMut};
use std::rc::Rc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;
use z4_service::Delivery;
use z4_tasks::command::{LeaseVerdict, NewTask, RetryPolicy, TaskRef};
use z4_types::limits::INTERRUPTIONS_TO_ISOLATE;
use z4_types::{DurationMs, TaskId, TaskState};

use super::worker::{Application, Worker, WorkerFault, handler};
use super::{NEIGHBOUR, queue, request_id};
use crate::cluster::{Cluster, eventually};
use crate::server::call;
use crate::world::{below, count, millis, one_in, pick, random};

const FOREVER: Duration = Duration::from_secs(3_600);

pub(crate) struct WorkerFleet {
    cluster: Rc<Cluster>,
    queues: [String; 2],
    oracle: Rc<AttemptOracle>,
    /// The id of each of the oracle's tasks.
    ids: Vec<TaskId>,
    fault_senders: Vec<mpsc::UnboundedSender<WorkerFault>>,
    _workers: JoinSet<()>,
}

/// What has really happened to each task. A task's payload is its index.
struct AttemptOracle {
    tasks: RefCell<Vec<AttemptHistory>>,
    /// The ack for about half of the successful tasks. The rest get a plain ack.
    rich_ack: LeaseVerdict,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ending {
    Success,
    Failure,
    Hang,
    Crash,
}

#[derive(Debug)]
struct AttemptHistory {
    ending: Ending,
    has_rich_ack: bool,
    duration: Duration,
    time_limit: Option<Duration>,
    failures: u32,
    /// The delivery number of the attempt that is running or has succeeded.
    healthy_attempt: Option<u32>,
    /// When that attempt reaches its time limit, if it is still running.
    deadline: Option<Instant>,
}

impl WorkerFleet {
    /// Starts the workers. About half of the successful tasks are acknowledged with `rich_ack`.
    pub(crate) fn start(cluster: &Rc<Cluster>, rich_ack: LeaseVerdict) -> Self {
        let queues = [(); 2].map(|()| format!("{NEIGHBOUR}/fleet-{:x}", random() as u32));
        let names = queues.each_ref().map(String::as_str);
        let oracle = Rc::new(AttemptOracle { tasks: RefCell::default(), rich_ack });

        let mut workers = JoinSet::new();
        let mut fault_senders = Vec::new();
        for _ in 0..1 + below(3) {
            let lease = DurationMs(pick(&[1_000, 5_000]));
            let handlers = names.chunks(pick(&[1, 2])).map(|names| handler(names, pick(&[1, 4, 16]), lease));
            let (worker, sender) = Worker::new(oracle.clone(), NEIGHBOUR, handlers.collect());
            workers.spawn_local(worker.work(Rc::clone(cluster)));
            fault_senders.push(sender);
        }
        Self {
            cluster: Rc::clone(cluster),
            queues,
            oracle,
            ids: Vec::new(),
            fault_senders,
            _workers: workers,
        }
    }

    pub(crate) async fn push(&mut self) {
        for name in &self.queues {
            let tasks = Vec::from_iter((0..pick(&[1, 1, 4, 10])).map(|_| self.oracle.add_random_task()));
            let request = request_id();
            let created = self
                .cluster
                .must(
                    "push",
                    NEIGHBOUR,
                    call!(|call| call.tasks().push(queue(name), Some(request), &tasks).await),
                )
                .await;
            self.ids.extend(created.into_iter().map(|task| task.expect("is a valid task").id));
        }
    }

    pub(crate) fn disturb_a_worker(&self) {
        let fault = pick(&[WorkerFault::Disconnect, WorkerFault::Block(millis(0..8_000)), WorkerFault::Kill]);
        pick(&self.fault_senders).send(fault).expect("workers run as long as the fleet");
    }

    /// Replaces all workers. Their hosts must keep running until the outcomes that they leave behind are stored.
    pub(crate) fn deploy(&self) {
        for sender in &self.fault_senders {
            sender.send(WorkerFault::Deploy).expect("workers run as long as the fleet");
        }
    }

    /// Waits until every task is done or dead, and checks the server's count of its failures.
    pub(crate) async fn finish(self) {
        for (index, &id) in self.ids.iter().enumerate() {
            let task = eventually("the fleet's tasks have ended", async || {
                let found = self
                    .cluster
                    .must("get", NEIGHBOUR, call!(|call| call.tasks().get(TaskRef::Id(id)).await))
                    .await;
                if found.task.ended_at.is_some() { Ok(found.task) } else { Err(format!("{:?}", found.task)) }
            })
            .await;

            let history = self.oracle.history(index);
            assert!(task.failures <= history.failures, "P13: {history:?} is stored as {task:?}");
            assert!(
                task.state != TaskState::Done || history.ending == Ending::Success,
                "P4: {history:?} is done"
            );
            count("worker: poison task isolated", (history.ending == Ending::Crash).into());
            count("worker: time limit reached", (history.ending == Ending::Hang).into());
        }
    }
}

impl AttemptOracle {
    fn add_random_task(&self) -> NewTask {
        let ending =
            if one_in(8) { pick(&[Ending::Failure, Ending::Hang, Ending::Crash]) } else { Ending::Success };
        let duration = Duration::from_millis(if one_in(12) { 12_000 } else { pick(&[0, 0, 0, 300, 4_000]) });
        let time_limit = (ending == Ending::Hang || one_in(4)).then_some(duration + Duration::from_secs(2));

        let mut tasks = self.tasks.borrow_mut();
        let payload = tasks.len().to_le_bytes().to_vec().into();
        tasks.push(AttemptHistory {
            ending,
            has_rich_ack: one_in(2),
            duration,
            time_limit,
            failures: 0,
            healthy_attempt: None,
            deadline: None,
        });
        NewTask {
            payload,
            max_attempts: Some(pick(&[1, 1, 2, 3])),
            time_limit: time_limit.map(Into::into),
            keep: Some(FOREVER.into()),
            retry: Some(RetryPolicy { cap: DurationMs(1_000), ..RetryPolicy::default() }),
            ..NewTask::default()
        }
    }

    fn history(&self, index: usize) -> RefMut<'_, AttemptHistory> {
        let mut history = RefMut::map(self.tasks.borrow_mut(), |tasks| &mut tasks[index]);
        if history.deadline.is_some_and(|deadline| deadline <= Instant::now()) {
            history.fail();
        }
        history
    }

    fn history_of(&self, task: &Delivery) -> RefMut<'_, AttemptHistory> {
        self.history(usize::from_le_bytes(*task.body.payload.first_chunk().expect("is one of our payloads")))
    }
}

impl AttemptHistory {
    fn fail(&mut self) {
        self.failures += 1;
        self.allow_next_attempt();
    }

    fn allow_next_attempt(&mut self) {
        self.healthy_attempt = None;
        self.deadline = None;
    }
}

impl Application for AttemptOracle {
    fn begin(&self, _: &str, task: &Delivery) -> Duration {
        let mut history = self.history_of(task);
        assert!(history.healthy_attempt.is_none(), "P13: {history:?} begins again, as {:?}", task.pick);
        if history.ending == Ending::Hang {
            history.fail();
            return FOREVER;
        }
        history.healthy_attempt = Some(task.pick.deliveries);
        history.deadline = history.time_limit.map(|limit| Instant::now() + limit);
        history.duration
    }

    fn finish(&self, _: &str, task: &Delivery) -> Option<LeaseVerdict> {
        let mut history = self.history_of(task);
        if history.healthy_attempt == Some(task.pick.deliveries) {
            history.deadline = None;
            if history.ending != Ending::Success {
                history.fail();
            }
        }
        match history.ending {
            Ending::Success if history.has_rich_ack => Some(self.rich_ack.clone()),
            Ending::Success => Some(LeaseVerdict::Ack),
            Ending::Failure => {
                Some(LeaseVerdict::Nack { delay: None, slow_group: None, reason: "failed".into() })
            }
            Ending::Hang | Ending::Crash => None,
        }
    }

    fn dropped(&self, task: &Delivery, was_alone: bool) {
        let mut history = self.history_of(task);
        history.failures += u32::from(was_alone && task.pick.interruptions >= INTERRUPTIONS_TO_ISOLATE);
        if history.healthy_attempt == Some(task.pick.deliveries) {
            history.allow_next_attempt();
        }
    }
}
