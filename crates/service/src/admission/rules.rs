//! The rules for a new task: validation, permissions, reserved labels and quotas.

use z4_access::{Resource, Verb};
use z4_tasks::command::NewTask;
use z4_types::{Failure, QueueName, labels};

use crate::refusals::valid;
use crate::session::Session;
use crate::storage_ledger::ROW_OVERHEAD;
use crate::usage::Amount;

/// How new tasks count against the quotas for pushes and stored tasks.
#[derive(Clone, Copy)]
pub(super) enum QuotaRule {
    /// They must fit.
    Strict,
    /// They may exceed the quotas for a while, because refusing follow-ups runs their handler again.
    Overdraft,
    /// They are counted later, when they are created.
    Deferred,
}

impl Session {
    /// Checks new tasks, and counts them against the caller's quotas only if all of them pass.
    pub(super) fn admit<'t>(
        &self,
        quota: QuotaRule,
        tasks: impl Iterator<Item = (&'t QueueName, &'t NewTask)> + Clone,
    ) -> Result<(), Failure> {
        // Most calls have many tasks for a single queue.
        let mut authorized = None;
        for (queue, task) in tasks.clone() {
            if authorized.replace(queue) != Some(queue) {
                self.authorize_push(queue)?;
            }
            valid(task.check())?;

            // An operator may send a dead letter back to the queue in its label, so the label counts as a push there.
            if let Some(origin) = labels::origin(&task.metadata) {
                self.authorize_push(&origin)?;
            }
        }

        let tasks = tasks.map(|(_, task)| task);
        match quota {
            QuotaRule::Strict => self.count_push(Amount::of(tasks)),
            QuotaRule::Overdraft => {
                self.count_follow_ups(Amount::of(tasks.clone()))?;
                self.count_results(tasks.map(|task| task.weight() + ROW_OVERHEAD).sum())
            }
            QuotaRule::Deferred => Ok(()),
        }
    }

    /// Checks that the caller may move existing tasks from a queue, or from all that match a pattern, to `to`.
    pub(crate) fn authorize_move(&self, from: Resource<'_>, to: &QueueName) -> Result<(), Failure> {
        // Whoever moves a task to a queue of their own can read it there.
        self.authorize(Verb::ReadPayloads, from)?;
        self.authorize_push(to)
    }

    pub(super) fn authorize_push(&self, queue: &QueueName) -> Result<(), Failure> {
        self.authorize(Verb::Push, Resource::Queue(queue.as_str()))
    }
}
