//! The parts of a simulated worker: handlers that only take time, and an inbox for the messages from hosts.

use std::sync::Arc;

use parking_lot::Mutex;
use z4_host::{Error, ReplySender};
use z4_task_shard::{Delivery, DeliverySink, LeaseRecall};
use z4_tasks::command::LeaseVerdict;
use z4_tasks::outcome::CommandOutcome;
use z4_types::{DurationMs, Millis, TaskId};
use z4_worker::SubscriptionId;

use super::ClusterSimulation;
use super::oracle::{AttemptOracle, HandlerBehavior};

/// How long a client needs to give up a host that does not answer.
pub(super) const SILENCE: DurationMs = DurationMs(4_000);
/// How long a worker needs to start again.
pub(super) const RESTART: DurationMs = DurationMs(500);

/// A handler that runs.
pub(super) struct Running {
    since: Millis,
    /// Whether its failure was reported to the truth already.
    is_overdue: bool,
    pub(super) outlived: Option<&'static str>,
}

impl Running {
    pub(super) fn new(since: Millis) -> Self {
        Self { since, is_overdue: false, outlived: None }
    }

    /// Tells the truth if the attempt runs past its time limit.
    pub(super) fn watch_limit(&mut self, task: TaskId, truth: &mut AttemptOracle, now: Millis) {
        let job = truth.job(task);
        let is_overdue =
            job.nature == HandlerBehavior::Hangs || job.limit.is_some_and(|limit| self.since + limit <= now);
        if is_overdue && !self.is_overdue {
            self.is_overdue = true;
            truth.failed(task);
        }
    }

    /// Returns whether the handler returns or crashes now.
    pub(super) fn is_over(&self, task: TaskId, truth: &AttemptOracle, now: Millis) -> bool {
        let job = truth.job(task);
        job.nature != HandlerBehavior::Hangs && self.since + job.takes <= now
    }

    /// Returns the verdict of a handler that has returned.
    pub(super) fn verdict(
        &self,
        task: TaskId,
        world: &mut ClusterSimulation,
        truth: &mut AttemptOracle,
    ) -> LeaseVerdict {
        self.outlived.into_iter().for_each(|state| world.reached.reach(state));
        if truth.job(task).nature == HandlerBehavior::Healthy {
            return LeaseVerdict::Ack;
        }
        truth.failed(task);
        LeaseVerdict::Nack { delay: None, slow_group: None, reason: String::new() }
    }
}

/// Collects what a host sends. Clones share it.
pub(super) struct Inbox<T>(Arc<Mutex<Vec<T>>>);

impl<T> Default for Inbox<T> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<T> Clone for Inbox<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> Inbox<T> {
    fn put(&self, mail: T) {
        self.0.lock().push(mail);
    }

    pub(super) fn take(&self) -> Vec<T> {
        std::mem::take(&mut self.0.lock())
    }
}

impl<T: Send + 'static> Inbox<T> {
    /// Returns a reply that puts its answer here, converted by `wrap`.
    pub(super) fn reply<A>(
        &self,
        wrap: impl FnOnce(Result<A, Error>) -> T + Send + 'static,
    ) -> ReplySender<A> {
        let inbox = self.clone();
        Box::new(move |answer| inbox.put(wrap(answer)))
    }
}

pub(super) enum HostMessage {
    Tasks(SubscriptionId, Vec<Delivery>),
    Recall(SubscriptionId, LeaseRecall),
    Settled(Result<CommandOutcome, Error>),
    Closed,
}

pub(super) struct Sink(pub(super) SubscriptionId, pub(super) Inbox<HostMessage>);

impl DeliverySink for Sink {
    fn deliver(&mut self, tasks: Vec<Delivery>) -> bool {
        self.1.put(HostMessage::Tasks(self.0, tasks));
        true
    }

    fn recall(&mut self, recall: LeaseRecall) {
        self.1.put(HostMessage::Recall(self.0, recall));
    }

    fn closed(&mut self, _why: Error) {
        self.1.put(HostMessage::Closed);
    }
}
