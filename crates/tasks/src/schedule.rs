//! Schedules: tasks that are created again and again, such as every night at 2:00.
//!
//! A schedule has a cron expression and a time zone. The times that follow from these are its *slots*, and at each
//! slot it creates a task.
//!
//! Replicas must not calculate slots themselves: the rules of time zones change with software versions, so two
//! replicas could disagree. Only the leader calculates them. When the time of a slot has come, it proposes a
//! `Fire` command with this slot and the next one. The state machine accepts it only if the schedule is waiting
//! for exactly this slot. So each slot fires once, even if the leader crashes and the next one proposes the same
//! again (ADR-0011 item 9).
//!
//! A schedule belongs to a queue, and its name is unique there.
//!
//! # Not here
//! - Cron expressions, time zones and calculating slots: `z4-cron`. Watching the clock: `z4-task-shard`.
//! - The rows of schedules: `schedule/slots.rs`.

pub(crate) mod slots;

use serde::{Deserialize, Serialize};
use z4_types::labels::SET;
use z4_types::limits::CATCH_UP_MS_DEFAULT;
use z4_types::{DurationMs, Millis, QueueName, TaskId, set_task_type, take_task_type, task_type};

use crate::command::NewTask;
use crate::queue::paused::PauseInfo;

/// What happens when a schedule should create a task, but its last task has not finished. A dead task counts as
/// finished here.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum OverlapPolicy {
    /// Another task is created, although the last one has not finished.
    Allow,
    /// No task is created this time. The schedule counts how often this happens.
    #[default]
    Skip,
    /// The new task is created as soon as the last one has finished. Only one task can wait like this; further ones
    /// are skipped.
    BufferOne,
    /// The last task is cancelled, and the new one is created.
    CancelPrevious,
}

/// The definition of a schedule.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    /// The cron expression. Only the leader reads it.
    pub cron: String,
    /// The time zone for the cron expression. Only the leader reads it.
    pub zone: String,
    /// The schedule only creates tasks after this time, and the intervals of `@every` begin here. This time is
    /// computed from `start`, if that is set. Otherwise it is when the schedule was created, or when its times were
    /// last changed.
    pub anchor: Millis,
    /// The schedule creates no tasks before this time. `None`: no limit.
    pub start: Option<Millis>,
    /// The schedule creates no tasks after this time. `None`: no limit.
    pub end: Option<Millis>,
    /// What happens when a task should be created, but the last one has not finished.
    pub overlap: OverlapPolicy,
    /// How late a task may be created, for example after an outage. Tasks that would be created even later are
    /// skipped.
    pub catch_up: DurationMs,
    /// The largest random delay of a task, so that not all schedules run at the same moment.
    pub jitter: DurationMs,
    /// The task to create each time. It cannot have a due time or a request id.
    pub template: NewTask,
}

impl Schedule {
    /// Returns the set in which the schedule was declared.
    #[must_use]
    pub fn set(&self) -> Option<&str> {
        self.template.metadata.iter().find(|(key, _)| key == SET).map(|(_, set)| set.as_str())
    }
}

/// What a schedule has done so far: how many tasks it created, how many it skipped.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleCounts {
    /// Number of tasks that were created, including those for which somebody ran the schedule by hand.
    pub fired: u64,
    /// How often no task was created because the last one had not finished.
    pub overlapped: u64,
    /// How often no task was created because it would have been too late.
    pub late: u64,
    /// How often the queue refused a task of this schedule, for example because the queue was full.
    pub refused: u64,
    /// How often a new task had to wait until the last one had finished.
    pub buffered: u64,
    /// How often a new task that had to wait for the last one was never created, because the schedule was paused in
    /// the meantime.
    pub dropped: u64,
}

/// The last task that a schedule has created.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastRun {
    /// The planned time for which the schedule created the task.
    pub slot: Millis,
    /// The id of the task. It may have finished since.
    pub task: TaskId,
}

/// A schedule with its state, as callers see it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleInfo {
    /// The queue of the schedule.
    pub queue: QueueName,
    /// The name of the schedule.
    pub name: String,
    /// The definition of the schedule.
    pub schedule: Schedule,
    /// Increases with every change, including pauses. If a schedule is deleted and created again, the new one has a
    /// higher etag than the old one.
    pub etag: u64,
    /// When the schedule was created.
    pub created_at: Millis,
    /// Who paused the schedule, and why. `None`: the schedule is not paused.
    pub paused: Option<PauseInfo>,
    /// The next time at which the schedule creates a task. `None`: it is paused, or creates no more tasks.
    pub next: Option<Millis>,
    /// The last planned time that has passed. No more tasks are created for this or earlier times, even if the wall
    /// clock is set back.
    pub passed: Millis,
    /// The planned time of a task that had to wait. The task will be created as soon as the schedule's last one has
    /// finished.
    pub buffered: Option<Millis>,
    /// The last task that the schedule has created.
    pub last: Option<LastRun>,
    /// How often a task was created, how often one was skipped, and so on.
    pub counts: ScheduleCounts,
}

/// What happened at one of the times when a schedule should create a task, or at several times that were too long
/// ago.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScheduleSlotOutcome {
    /// A task was created.
    Fired {
        /// The id of the new task.
        task: TaskId,
        /// The previous task, if it was cancelled for this one.
        cancelled: Option<TaskId>,
    },
    /// No task was created, because the last one had not finished.
    Overlapped {
        /// The task that had not finished.
        open: TaskId,
    },
    /// The new task has to wait until the last one has finished.
    Buffered {
        /// The task that had not finished.
        open: TaskId,
    },
    /// No tasks were created for several planned times, up to `last`, because these times were too long ago.
    Late {
        /// How many planned times were skipped.
        slots: u64,
        /// The last planned time that was skipped.
        last: Millis,
    },
    /// The queue refused the task.
    Refused {
        /// Why the queue refused the task, as an error message.
        why: String,
    },
    /// A new task had to wait for the last one to finish. It was never created, because the schedule was paused in
    /// the meantime.
    Dropped,
}

/// One record in the history of a schedule.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleSlotRecord {
    /// The number of this record, counted from 0.
    pub number: u64,
    /// The time at which the schedule should create a task. If somebody ran the schedule by hand: when that was.
    pub slot: Millis,
    /// When the schedule created or skipped the task. This may be later than `slot`.
    pub at: Millis,
    /// Whether a task was created at this time, and if not, why.
    pub fate: ScheduleSlotOutcome,
}

/// A schedule that has to create a task now, with everything that the leader needs to propose a `Fire` command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DueSchedule {
    /// The queue of the schedule.
    pub queue: QueueName,
    /// The name of the schedule.
    pub name: String,
    /// The etag of the schedule.
    pub etag: u64,
    /// The time at which the schedule should create the task.
    pub slot: Millis,
    /// Whether this task had to wait, and can be created now because the last one has finished. If so, the next
    /// time of the schedule is known already.
    pub buffered: bool,
    /// The cron expression of the schedule.
    pub cron: String,
    /// The time zone for the cron expression.
    pub zone: String,
    /// The schedule only creates tasks after this time, and the intervals of `@every` begin here.
    pub anchor: Millis,
    /// The schedule creates no tasks after this time.
    pub end: Option<Millis>,
    /// How late a task may be created. Tasks that would be created even later are skipped.
    pub catch_up: DurationMs,
    /// The largest random delay of a task.
    pub jitter: DurationMs,
    /// The size in bytes of the task to create. The leader uses it to keep log entries small.
    pub template_bytes: usize,
}

/// A field of a schedule's task that a change can set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TemplateField {
    /// The payload of the task.
    Payload,
    /// All metadata of the task.
    Metadata,
    /// The priority of the task.
    Priority,
    /// After how many failures the task is dead (`max_attempts`).
    MaxAttempts,
    /// How long the task waits after each failure before it is retried.
    Retry,
    /// How long after its creation the task expires.
    Ttl,
    /// The group of the task.
    Group,
    /// How long one attempt may take.
    TimeLimit,
    /// How long the task is kept after its end.
    Keep,
    /// The type of the task.
    Type,
}

impl TemplateField {
    /// All fields of a schedule's task that can be set.
    pub const ALL: [Self; 10] = [
        Self::Payload,
        Self::Metadata,
        Self::Priority,
        Self::MaxAttempts,
        Self::Retry,
        Self::Ttl,
        Self::Group,
        Self::TimeLimit,
        Self::Keep,
        Self::Type,
    ];
}

/// A change of a schedule, or the definition of a new one. For a change, fields that are `None` stay as they are.
/// For a new schedule, they get their defaults.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SchedulePatch {
    /// The cron expression.
    pub cron: Option<String>,
    /// The time zone for the cron expression. The default is UTC.
    pub zone: Option<String>,
    /// The schedule creates no tasks before this time. `Some(None)` removes the limit.
    pub start: Option<Option<Millis>>,
    /// The schedule creates no tasks after this time. `Some(None)` removes the limit.
    pub end: Option<Option<Millis>>,
    /// What happens when a task should be created, but the last one has not finished.
    pub overlap: Option<OverlapPolicy>,
    /// How late a task may be created. Tasks that would be created even later are skipped.
    pub catch_up: Option<DurationMs>,
    /// The largest random delay of a task.
    pub jitter: Option<DurationMs>,
    /// A task with the new values. Only the fields in `template_fields` are used.
    pub template: Option<Box<NewTask>>,
    /// Which fields of the task to change.
    pub template_fields: Vec<TemplateField>,
}

impl SchedulePatch {
    /// Makes the schedule a member of a set. The patch must replace the metadata of its task.
    pub fn join_set(&mut self, set: &str) {
        label_with_set(self.template.get_or_insert_with(|| Box::new(NewTask::empty())), set);
    }

    /// Returns the definition of the schedule after this change. `before` is the definition before the change, or
    /// `None` if the schedule is new. The leader must set the `anchor` of the result.
    #[must_use]
    pub fn applied_to(&self, before: Option<&Schedule>) -> Schedule {
        let mut schedule = before.cloned().unwrap_or_else(|| Schedule {
            cron: String::new(),
            zone: "UTC".to_owned(),
            anchor: Millis(0),
            start: None,
            end: None,
            overlap: OverlapPolicy::default(),
            catch_up: DurationMs(CATCH_UP_MS_DEFAULT),
            jitter: DurationMs(0),
            template: NewTask::empty(),
        });
        set(&mut schedule.cron, &self.cron);
        set(&mut schedule.zone, &self.zone);
        set(&mut schedule.start, &self.start);
        set(&mut schedule.end, &self.end);
        set(&mut schedule.overlap, &self.overlap);
        set(&mut schedule.catch_up, &self.catch_up);
        set(&mut schedule.jitter, &self.jitter);
        if let Some(from) = &self.template {
            let (from, to) = (NewTask::clone(from), &mut schedule.template);
            // These fields are not allowed in a schedule. They are copied so that the check finds and refuses
            // them.
            (to.due, to.request, to.key) = (from.due, from.request, from.key.clone());
            to.after.clone_from(&from.after);
            for field in &self.template_fields {
                match field {
                    TemplateField::Payload => to.payload = from.payload.clone(),
                    TemplateField::Metadata => {
                        let kept_type = take_task_type(&mut to.metadata);
                        to.metadata.clone_from(&from.metadata);
                        take_task_type(&mut to.metadata);
                        set_task_type(&mut to.metadata, kept_type);
                    }
                    TemplateField::Type => {
                        take_task_type(&mut to.metadata);
                        set_task_type(
                            &mut to.metadata,
                            task_type(&from.metadata).unwrap_or_default().to_owned(),
                        );
                    }
                    TemplateField::Priority => to.priority = from.priority,
                    TemplateField::MaxAttempts => to.max_attempts = from.max_attempts,
                    TemplateField::Retry => to.retry = from.retry,
                    TemplateField::Ttl => to.ttl = from.ttl,
                    TemplateField::TimeLimit => to.time_limit = from.time_limit,
                    TemplateField::Keep => to.keep = from.keep,
                    TemplateField::Group => to.group = from.group.clone(),
                }
            }
        }

        // A schedule stays in its set when somebody replaces its labels.
        if let Some(kept) = before.and_then(Schedule::set).filter(|_| schedule.set().is_none()) {
            label_with_set(&mut schedule.template, kept);
        }
        schedule
    }
}

fn label_with_set(task: &mut NewTask, set: &str) {
    task.metadata.retain(|(key, _)| key != SET);
    task.metadata.push((SET.to_owned(), set.to_owned()));
    task.metadata.sort();
}

fn set<T: Clone>(field: &mut T, value: &Option<T>) {
    if let Some(value) = value {
        field.clone_from(value);
    }
}
