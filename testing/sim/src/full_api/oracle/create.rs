//! Creates: each tag makes exactly one task (P6), which gets its missing settings from its queue. A full backlog is
//! never exceeded.

use z4_tasks::EventKind;
use z4_tasks::command::{DueTime, NewTask};
use z4_tasks::outcome::{CommandRefusal, CreatedTask};
use z4_types::limits::REQUEST_WINDOW_MS;
use z4_types::{DurationMs, Millis, QueueName, TaskId};

use super::state::{KeyStatus, LateAck, ModelTaskState, QueueModel, TaskModel, due_of};
use super::{PREFIX, TaskOracle};
use crate::checks::{CheckResult, ensure};
use crate::model::read_tag;
use crate::report::CoverageCounts;

impl TaskOracle {
    pub(super) fn created(
        &mut self,
        name: &QueueName,
        tasks: &[NewTask],
        answers: &[Result<CreatedTask, CommandRefusal>],
        reached: &mut CoverageCounts,
    ) -> CheckResult {
        if !name.as_str().starts_with(PREFIX) {
            return Ok(());
        }
        ensure!(tasks.len() == answers.len(), "P6", "{} answers for {} tasks", answers.len(), tasks.len());
        for (task, answer) in tasks.iter().zip(answers) {
            match answer {
                Ok(made) if made.existed => self.found_by_key(name, task, made.id, reached)?,
                Ok(made) => self.created_one(name, task, made.id, reached)?,
                Err(refusal) => self.create_refused(name, task, refusal, reached)?,
            }
        }
        Ok(())
    }

    /// Returns a queue that a command uses, and creates it if it does not exist.
    pub(super) fn used(&mut self, name: &QueueName) -> &mut QueueModel {
        let (policies, now) = (&self.policies, self.now);
        self.touched_queues.insert(name.clone());
        self.queues.entry(name.clone()).or_insert_with(|| {
            let mut queue = QueueModel::new(name, policies);
            queue.resolve(name, policies, now);
            queue
        })
    }

    fn created_one(
        &mut self,
        name: &QueueName,
        task: &NewTask,
        id: TaskId,
        reached: &mut CoverageCounts,
    ) -> CheckResult {
        let tag = read_tag(&task.payload).expect("the client wrote it");
        if let Some(known) = self.tasks.get(&id) {
            let key = task.key.as_ref().map(|key| key.name.as_str());
            let by_key = key.is_some() && known.key.as_ref().map(|key| key.0.as_str()) == key;
            ensure!(
                known.tag == tag || by_key,
                "P6",
                "task {id} belongs to tag {}, but a create with tag {tag} got it as well",
                known.tag
            );
            reached.reach("full-API create repeated");
            return Ok(());
        }
        ensure!(
            id.created_at() == self.now,
            "P6",
            "a create with tag {tag} was answered with task {id}, created at {}, which never existed",
            id.created_at()
        );
        if let Some(other) = self.tags.insert(tag, id) {
            let apart = self.elapsed.since(self.created_at[&other]).0;
            ensure!(
                apart >= REQUEST_WINDOW_MS,
                "P6",
                "tag {tag} made two tasks, {other} and {id}, {apart} ms apart"
            );
        }
        let due = due_of(task.due, self.now);
        self.insert(name, task, id, due, reached)
    }

    /// Adds a new task to a queue.
    pub(super) fn insert(
        &mut self,
        name: &QueueName,
        task: &NewTask,
        id: TaskId,
        due: Millis,
        reached: &mut CoverageCounts,
    ) -> CheckResult {
        let now = self.now;
        self.used(name);
        if let Some(key) = &task.key {
            self.takes_key(name, id, key, reached)?;
        }
        let (waits, sure) = self.waits_of(id, &self.behind_holder(name, task))?;
        let queue = self.used(name);
        let effective = &queue.effective;
        let of_queue = effective.ttl.map(|ttl| now + DurationMs(due.since(now).0.saturating_add(ttl.0)));
        let made = TaskModel {
            queue: name.clone(),
            tag: read_tag(&task.payload).expect("the client wrote it"),
            group: task.group.clone(),
            key: task.key.as_ref().map(|key| (key.name.clone(), key.window)),
            key_status: KeyStatus::Original,
            priority: task.priority.unwrap_or(effective.priority).0,
            deliver_at: due,
            due,
            is_dated: matches!(task.due, DueTime::At(_)),
            held: None,
            expires: task.ttl.map(|ttl| now + ttl).or(of_queue),
            max_attempts: task.max_attempts.unwrap_or(effective.max_attempts),
            own_attempts: task.max_attempts,
            payload: task.payload.len() as u64,
            deliveries: 0,
            failures: 0,
            state: if waits.on.is_empty() { ModelTaskState::Waiting } else { ModelTaskState::Blocked },
            waits,
            late_ack: LateAck::None,
            ended_at: None,
            etag: 0,
        };
        let limit = effective.max_backlog;
        queue.stats.pushed += 1;
        let before = self.backlog(name);
        ensure!(
            limit.is_none_or(|limit| before < limit) || !self.doubted.is_empty(),
            "LIMIT",
            "queue {name} accepted task {id} although its backlog has {before} tasks and its limit is {limit:?}"
        );
        self.tasks.insert(id, made);
        self.created_at.insert(id, self.elapsed);
        self.change(id, |_| ());
        if self.tasks[&id].state == ModelTaskState::Blocked {
            reached.reach("task waits for others");
        }
        if !sure {
            self.doubt(id);
        }
        self.expect_event(id, EventKind::Created);
        reached.reach("full-API task created");
        Ok(())
    }

    fn create_refused(
        &mut self,
        name: &QueueName,
        task: &NewTask,
        refusal: &CommandRefusal,
        reached: &mut CoverageCounts,
    ) -> CheckResult {
        self.used(name);
        let before = self.backlog(name);
        match refusal {
            CommandRefusal::BacklogFull { limit, .. } => {
                let holds = self.queues[name].effective.max_backlog == Some(*limit);
                ensure!(
                    holds && (before >= *limit || !self.doubted.is_empty()),
                    "LIMIT",
                    "queue {name} refused a task because of its limit {limit}, but its backlog has only {before} tasks"
                );
                reached.reach("backlog full");
            }
            CommandRefusal::KeyTaken { .. }
            | CommandRefusal::KeyLeased { .. }
            | CommandRefusal::KeyUsed { .. }
            | CommandRefusal::KeyConflict { .. } => {
                self.key_refused(name, task, refusal, reached)?;
            }
            CommandRefusal::AfterUnknown(_)
            | CommandRefusal::AfterForgotten(_)
            | CommandRefusal::AfterFailed(_)
            | CommandRefusal::AfterElsewhere(_) => {
                self.after_refused(name, task, refusal, reached)?;
            }
            _ => ensure!(
                false,
                "P6",
                "a create of {:?} was refused for no reason: {refusal}",
                task.payload.get(..8)
            ),
        }
        Ok(())
    }

    /// Returns the size of a queue's backlog: its tasks that are waiting, blocked or leased.
    pub(super) fn backlog(&self, name: &QueueName) -> u64 {
        let open = self.queues[name].open.iter();
        let to_do = |state| {
            matches!(state, ModelTaskState::Waiting | ModelTaskState::Blocked | ModelTaskState::Leased { .. })
        };
        open.filter(|id| to_do(self.tasks[id].state)).count() as u64
    }
}
