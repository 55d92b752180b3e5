//! Promise P22: a merge, move, retry or undo keeps a task's dependencies, dependents, batch and key, or it is refused.
//! An unknown outcome never counts as success.
//!
//! These checks compare what a client asked for with the stored tasks. Most apply only to entries with one command,
//! because a second command could legitimately undo the first.

use std::collections::{BTreeMap, BTreeSet};

use z4_types::limits::REQUEST_WINDOW_MS;
use z4_types::{Millis, RequestId, TaskId, TaskState, labels};

use super::cluster::Cluster;
use super::promises::{StoredTask, Tasks};
use crate::command::{Command, NewTask, OnDependencyFailure, TaskRef};
use crate::outcome::{CommandOutcome, CreatedTask};

/// What the test remembers about tasks, however long ago the cluster forgot them.
#[derive(Default)]
pub(super) struct TaskHistory {
    /// The last batch of each task that was ever seen unfinished.
    batches: BTreeMap<TaskId, Option<TaskId>>,
    /// The keys that dead tasks had while they were alive.
    keys: BTreeMap<TaskId, String>,
    imported_as_done: BTreeSet<TaskId>,
    /// The shard that has imported the line with each request id, and its elapsed time then.
    imported_lines: BTreeMap<RequestId, (usize, Millis)>,
}

impl Cluster<'_> {
    pub(super) fn check_relationships(
        &mut self,
        before: &Tasks,
        commands: &[Command],
        outcomes: &[CommandOutcome],
    ) {
        self.record_imports(commands, outcomes);
        self.check_batches();
        self.check_keys(before, commands);
        if let ([command], [outcome]) = (commands, outcomes) {
            self.check_answer(command, outcome);
            self.check_implicit_cancellations(before, command);
            self.check_results(before, command);
            check_removal(before, command, outcome);
        }

        let batches = Vec::from_iter(self.unfinished().map(|task| (task.info.id, task.batch)));
        self.seen.history.batches.extend(batches);
    }

    fn unfinished(&self) -> impl Iterator<Item = &StoredTask> {
        self.seen.tasks.values().filter(|task| !task.info.state.is_finished())
    }

    fn unfinished_task(&self, id: TaskId) -> Option<&StoredTask> {
        self.seen.tasks.get(&id).filter(|task| !task.info.state.is_finished())
    }

    fn has_never_succeeded(&self, id: TaskId) -> bool {
        let history = &self.seen.history;
        history.batches.contains_key(&id)
            && !self.seen.acked.contains(&id)
            && !history.imported_as_done.contains(&id)
    }

    fn record_imports(&mut self, commands: &[Command], outcomes: &[CommandOutcome]) {
        for pair in commands.iter().zip(outcomes) {
            let (Command::Import(import), CommandOutcome::Created(results)) = pair else { continue };
            for ((task, past), result) in import.tasks.iter().zip(results) {
                let Ok(made) = result else { continue };
                if let Some(request) = task.request {
                    self.check_repeated_line(request, made);
                }
                self.seen.history.keys.remove(&made.id);
                if past.state == TaskState::Done {
                    self.seen.history.imported_as_done.insert(made.id);
                }
            }
        }
    }

    /// A client repeats an import if its response is lost. Workers may have finished the tasks by then (P5).
    fn check_repeated_line(&mut self, request: RequestId, made: &CreatedTask) {
        let (shard, now) = self.elapsed(made.id.bucket());
        match self.seen.history.imported_lines.get(&request) {
            Some(&(first_shard, at)) if first_shard == shard && now.since(at).0 < REQUEST_WINDOW_MS => {
                assert!(made.existed, "a repeated import has brought a task back");
            }
            // Another shard has another elapsed time, so we cannot tell when its window ends.
            Some(&(first_shard, _)) if first_shard != shard => {}
            _ => _ = self.seen.history.imported_lines.insert(request, (shard, now)),
        }
    }

    fn check_batches(&self) {
        for id in self.unfinished().filter_map(|task| task.batch) {
            let has_finished = self.batch(id).is_some_and(|batch| batch.finished.is_some());
            assert!(!has_finished, "a batch has finished without one of its tasks");
        }
    }

    /// Only a dead task may be without its key.
    fn check_keys(&mut self, before: &Tasks, commands: &[Command]) {
        if commands.iter().any(|command| matches!(command, Command::Import(_))) {
            return;
        }

        // The key in a dead letter's labels belongs to another queue.
        let own =
            before.values().filter(|task| labels::get(&task.info.metadata, labels::DEAD_QUEUE).is_none());
        self.seen.history.keys.extend(own.filter_map(|task| Some((task.info.id, task.info.key.clone()?))));
        for task in self.unfinished().filter(|task| task.info.state != TaskState::Dead) {
            let had_key = self.seen.history.keys.contains_key(&task.info.id);
            assert!(!had_key || task.info.key.is_some(), "a retry has dropped the key of a task");
        }
    }

    fn check_answer(&self, command: &Command, outcome: &CommandOutcome) {
        match (command, outcome) {
            // The answer to a repeated request id is about an earlier push.
            (
                Command::Create { tasks, request: None, .. }
                | Command::CreateLinked { tasks, request: None, .. },
                CommandOutcome::Created(results),
            ) => {
                for (push, result) in tasks.iter().zip(results).filter(|(push, _)| push.request.is_none()) {
                    let Some(task) = result.as_ref().ok().and_then(|made| self.unfinished_task(made.id))
                    else {
                        continue;
                    };
                    assert!(
                        push.batch().is_none() || task.batch == push.batch(),
                        "a push has lost its batch"
                    );
                    assert!(
                        task.batch.is_none() || push.batch().is_some(),
                        "a push has joined a foreign batch"
                    );
                    self.check_dependencies(push, task);
                }
            }
            (Command::Import(import), CommandOutcome::Created(results)) => {
                for ((line, _), result) in import.tasks.iter().zip(results) {
                    let made = result.as_ref().ok().filter(|made| !made.existed);
                    let is_unique = |id| results.iter().flatten().filter(|other| other.id == id).count() == 1;
                    let Some(task) =
                        made.filter(|made| is_unique(made.id)).and_then(|made| self.unfinished_task(made.id))
                    else {
                        continue;
                    };
                    let id = task.info.id;
                    let is_undo =
                        self.has_never_succeeded(id) && self.seen.history.batches[&id] == line.batch();
                    assert!(
                        !is_undo || task.batch == line.batch(),
                        "an undo has dropped the batch of a task"
                    );
                    self.check_dependencies(line, task);
                }
            }
            (Command::CancelIf(targets), CommandOutcome::Cancelled(results)) => {
                for (target, result) in targets.iter().zip(results) {
                    let (TaskRef::Key { queue, key }, Ok(())) = (&target.which, result) else { continue };
                    let has_key =
                        |task: &StoredTask| task.info.queue == *queue && task.info.key.as_ref() == Some(key);
                    assert!(!self.unfinished().any(has_key), "a cancel by key has left a task with that key");
                }
            }
            _ => {}
        }
    }

    /// `task` is the stored task that stands for an accepted `push`.
    fn check_dependencies(&self, push: &NewTask, task: &StoredTask) {
        for dependency in &push.after {
            assert!(task.info.after.contains(dependency), "a merge has dropped a dependency");
            let must_wait =
                push.on_failure != OnDependencyFailure::Run && self.has_never_succeeded(*dependency);
            assert!(!must_wait || task.blockers.contains(dependency), "an unknown outcome counts as success");
        }

        let has_only_own =
            task.blockers.iter().all(|id| push.after.iter().any(|own| crate::task_of(*own) == *id));
        assert!(
            has_only_own || task.info.on_failure == OnDependencyFailure::Run,
            "a foreign dependency can cancel a push"
        );
    }

    /// A push or a consumer's report can supersede a task, but not one that something else relies on.
    fn check_implicit_cancellations(&self, before: &Tasks, command: &Command) {
        let is_report = matches!(command, Command::Settle(_));
        if !is_report
            && !matches!(command, Command::Create { .. } | Command::CreateLinked { .. } | Command::Offer(_))
        {
            return;
        }

        // A blocked task may also be cancelled because its own dependency has failed.
        for (id, old) in
            before.iter().filter(|(_, old)| !old.info.state.is_finished() && old.blockers.is_empty())
        {
            if self.unfinished_task(*id).is_some() || self.seen.acked.contains(id) {
                continue;
            }
            assert!(!old.is_moving, "a dead letter was dropped on its way");

            // After a death, only `Wait` still relies on the task. The others may just not have heard yet.
            let has_never_died = old.info.failures == 0
                && old.info.last_error.is_none()
                && old.info.latest.stored_cause.is_none();
            let relies = |other: &StoredTask| {
                other.blockers.contains(id)
                    && match other.info.on_failure {
                        OnDependencyFailure::Wait => true,
                        OnDependencyFailure::Cancel => has_never_died,
                        OnDependencyFailure::Run => false,
                    }
            };
            let has_dependents = old.has_dependents && before.values().any(relies);
            assert!(!(has_dependents && is_report), "a superseded task has failed its dependents");
            assert!(!has_dependents, "a replaced task has failed its dependents");

            let names_batch = |batch: TaskId| format!("{command:?}").contains(&batch.to_string());
            assert!(old.batch.is_none_or(names_batch), "a replaced task has spoiled its batch");
        }
    }

    fn check_results(&self, before: &Tasks, command: &Command) {
        if !matches!(command, Command::Advance { .. }) {
            return;
        }
        for reader in self.unfinished().filter(|task| task.info.on_failure == OnDependencyFailure::Wait) {
            let with_result = reader
                .info
                .after
                .iter()
                .filter_map(|id| before.get(id))
                .filter(|old| old.info.result_bytes.is_some());
            for StoredTask { info, .. } in with_result {
                // A limit on the number of finished tasks is a hard one.
                let config = self.replica_of(&info.queue).machine.config(&info.queue);
                let is_exempt = config.is_none_or(|config| config.effective.retention.count.is_some())
                    || self.seen.history.imported_as_done.contains(&info.id);
                assert!(
                    is_exempt || self.task(info.id).is_some(),
                    "a result was deleted before its dependent ran"
                );
            }
        }
    }
}

/// Whoever removes a task by its etag has saved it, and relies on it never arriving elsewhere (P20).
fn check_removal(before: &Tasks, command: &Command, outcome: &CommandOutcome) {
    let (Command::PurgeIf(targets) | Command::CancelIf(targets), CommandOutcome::Cancelled(results)) =
        (command, outcome)
    else {
        return;
    };
    for (target, result) in targets.iter().zip(results) {
        if let (TaskRef::Id(id), Some(_), Ok(())) = (&target.which, target.etag, result) {
            assert!(!before[id].is_moving, "a task counts as removed although its copy may arrive");
        }
    }
}
