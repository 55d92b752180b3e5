//! Creates tasks that wait for tasks of other buckets, and sends the steps of their links. Some steps are late, some
//! come twice, and those for a shard without a leader are lost.

use std::sync::mpsc::{Receiver, Sender, channel};

use z4_env::Rng;
use z4_host::ReplySender;
use z4_task_shard::WriteRequest;
use z4_tasks::command::{Command, NewTask, OnDependencyFailure};
use z4_tasks::outcome::CommandOutcome;
use z4_tasks::{DependencyLinkCommand, DependencyLinkResult, DependencyNotice, DependencyStatuses};
use z4_types::{BucketId, BucketSet, QueueName, RequestId, TaskId};

use super::Scenario;

/// How late a step can arrive, nanoseconds. This is enough for its task to end and for its bucket to move.
const LATE_NS: u64 = 8_000_000_000;

/// A command, and the bucket that it is for.
type Step = (BucketId, Command);

/// The steps that are on their way.
pub(super) struct Links {
    /// Each answer leads to further steps, which are put here.
    answers: (Sender<Step>, Receiver<Step>),
    /// Each step with the time at which it arrives.
    steps: Vec<(u64, Step)>,
}

impl Links {
    pub(super) fn new() -> Self {
        Self { answers: channel(), steps: Vec::new() }
    }

    /// Returns a reply that sends the steps which `next` makes of the answer.
    fn then<T>(&self, next: impl FnOnce(T) -> Vec<Step> + Send + 'static) -> ReplySender<T> {
        let answers = self.answers.0.clone();
        Box::new(move |answer| {
            answer.map(next).into_iter().flatten().for_each(|step| drop(answers.send(step)));
        })
    }
}

impl Scenario {
    /// Asks for a link to `task`, and then creates a task in `queue` that waits for it.
    pub(super) fn create_linked(&mut self, queue: QueueName, task: TaskId) {
        self.requests += 1;
        let (to, request) = (BucketId::of(&queue), Some(RequestId(self.requests)));
        let on_failure =
            if self.world.rng.chance(1, 2) { OnDependencyFailure::Wait } else { OnDependencyFailure::Cancel };
        let tasks = vec![NewTask { after: vec![task], on_failure, ..NewTask::default() }];
        let awaited = tasks[0].awaited().collect();
        let create = move |standings: DependencyStatuses| {
            (to, Command::CreateLinked { standings, queue, request, tasks })
        };
        let reply = self.links.then(|outcome| match outcome {
            CommandOutcome::Linked(DependencyLinkResult::Standings(standings)) => vec![create(standings)],
            _ => Vec::new(),
        });
        self.ask(task.bucket(), &Command::Link(DependencyLinkCommand::Link(to, awaited)), reply);
    }

    /// Sends a command much later, and drops its answer.
    pub(super) fn send_late(&mut self, bucket: BucketId, command: Command) {
        self.links.steps.push((self.world.now() + self.world.rng.below(LATE_NS), (bucket, command)));
    }

    /// Sometimes asks a shard for its notices, and delivers the steps whose time has come.
    pub(super) fn carry_links(&mut self) {
        if self.world.rng.chance(1, 10) {
            let reply =
                self.links.then(|notices| by_bucket(notices, |one| one.to, DependencyLinkCommand::Notify));
            let bucket = BucketId::of(&self.some_queue());
            self.write(bucket, WriteRequest::AwaitNotices { busy: Box::new(BucketSet::NONE), reply });
        }
        let (now, is_calm) = (self.world.now(), self.world.healed);
        for step in self.links.answers.1.try_iter() {
            let is_late = !is_calm && self.world.rng.chance(1, 3);
            if is_late && matches!(step.1, Command::Link(_)) {
                self.links.steps.push((now, step.clone()));
            }
            self.links.steps.push((if is_late { now + self.world.rng.below(LATE_NS) } else { now }, step));
        }
        let due: Vec<_> = self.links.steps.extract_if(.., |(at, _)| *at <= now || is_calm).collect();
        for (_, (bucket, command)) in due {
            let is_notify = matches!(command, Command::Link(DependencyLinkCommand::Notify(_)));
            let reply = self.links.then(move |outcome| match outcome {
                CommandOutcome::Linked(DependencyLinkResult::Handled(notices)) if is_notify => {
                    by_bucket(notices, |one| one.task.bucket(), DependencyLinkCommand::Forget)
                }
                _ => Vec::new(),
            });
            self.ask(bucket, &command, reply);
        }
    }
}

/// Groups consecutive notices by their bucket, and returns one step for each group.
fn by_bucket(
    notices: Vec<DependencyNotice>,
    bucket: fn(&DependencyNotice) -> BucketId,
    step: fn(Vec<DependencyNotice>) -> DependencyLinkCommand,
) -> Vec<Step> {
    let runs = notices.chunk_by(|one, next| bucket(one) == bucket(next));
    runs.map(|run| (bucket(&run[0]), Command::Link(step(run.to_vec())))).collect()
}
