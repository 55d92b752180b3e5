//! The rules for a new task: validation, permissions, reserved labels and quotas.

use std::borrow::Cow;

use z4_access::{Resource, Verb};
use z4_tasks::command::NewTask;
use z4_types::{Failure, QueueName, labels};

use crate::refusals::valid;
use crate::session::Session;
use crate::storage_ledger::{ROW_OVERHEAD, StorageLedger};
use crate::usage::{Amount, HARD_LIMIT_FACTOR};

/// The labels that z4 must be able to trust. With another task's webhook id, a producer could make the receiver discard
/// that task as a duplicate.
const TRUSTED_LABELS: [&str; 2] = [labels::DEAD_WEBHOOK_ID, labels::MOVED_TO];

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
                self.count_results(stored_bytes(tasks))
            }
            QuotaRule::Deferred => Ok(()),
        }
    }

    /// Returns whether a result and follow-ups fit within the hard limits, ignoring writes not yet measured.
    pub(super) fn has_measured_room<'t>(
        &self,
        result_bytes: usize,
        tasks: impl Iterator<Item = &'t NewTask> + Clone,
    ) -> Result<bool, Failure> {
        let account = self.account()?;
        let quota = &account.user.quota;
        let fits = |amount: u64, quota: u64| quota == 0 || amount <= quota.saturating_mul(HARD_LIMIT_FACTOR);

        let unfinished = account.usage.pushes().stored.0.plus(Amount::of(tasks.clone()));
        let measured: u64 = account.usage.ledgers.lock().iter().map(StorageLedger::measured).sum();
        let bytes = unfinished.bytes.max(measured + (result_bytes + stored_bytes(tasks)) as u64);
        Ok(fits(unfinished.tasks, quota.tasks) && fits(bytes, quota.bytes))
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

fn stored_bytes<'t>(tasks: impl Iterator<Item = &'t NewTask>) -> usize {
    tasks.map(|task| task.weight() + ROW_OVERHEAD).sum()
}

/// Removes the labels that only z4 may set. They are not refused, because programs copy a dead letter's labels to new
/// tasks. Imports keep them: an import needs `configure`, and can choose the task's id anyway.
pub(super) fn drop_trusted_labels(task: &mut NewTask) {
    task.metadata.retain(|label| !is_trusted(label));
}

/// Like [`drop_trusted_labels`], but copies the tasks only if one of them has such a label.
pub(super) fn without_trusted_labels(tasks: &[NewTask]) -> Cow<'_, [NewTask]> {
    let mut tasks = Cow::Borrowed(tasks);
    if tasks.iter().flat_map(|task| &task.metadata).any(is_trusted) {
        tasks.to_mut().iter_mut().for_each(drop_trusted_labels);
    }
    tasks
}

fn is_trusted((name, _): &(String, String)) -> bool {
    TRUSTED_LABELS.contains(&name.as_str())
}
