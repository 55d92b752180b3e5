//! The actions that are one call: on a queue, a task, a batch, a schedule or a host.

use z4_proto::convert::timestamp;
use z4_proto::status::FailureExt as _;
use z4_proto::v1::{self, task_update::Schedule};
use z4_service::{Resource, Verb};
use z4_types::{ErrorKind, Failure, Millis, reason};

use super::{Question, cluster, form, removal, request_id};
use crate::formatting::{QuotedCommand, things};
use crate::link::Link;
use crate::parts::{Field, Notice, Tone, paragraph, stack};
use crate::request::{ApiResult as _, PageRequest, queue_or_any};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum SingleAction {
    PauseQueue,
    ResumeQueue,
    RunTask,
    RescheduleTask,
    RetryTask,
    CancelTask,
    SendBackTask,
    CloseBatch,
    RetryBatch,
    CancelBatch,
    PauseSchedule,
    ResumeSchedule,
    RunSchedule,
    DeleteSchedule,
    DrainHost,
    UndrainHost,
}

/// What an action is about. Its URL names that with `queue`, `id`, `queue` and `name`, or `host`.
enum Subject {
    Queue,
    Task,
    Batch,
    Schedule,
    Host,
}

impl SingleAction {
    /// Returns the subject, the text of the button, the words of the command, and what will happen.
    fn words(self) -> (Subject, &'static str, &'static str, &'static str) {
        use Subject::{Batch, Host, Queue, Schedule, Task};
        match self {
            Self::PauseQueue => (
                Queue,
                "Pause",
                "queue pause",
                "Deliveries stop until the queue is resumed. Leased tasks keep running, and pushes are \
                 still accepted.",
            ),
            Self::ResumeQueue => (Queue, "Resume", "queue resume", "Deliveries resume immediately."),
            Self::RunTask => (
                Task,
                "Run",
                "task run",
                "The task becomes due now. It is delivered as soon as a worker is free.",
            ),
            Self::RescheduleTask => {
                (Task, "Reschedule", "task update", "The task is not delivered before its new time.")
            }
            Self::RetryTask => {
                (Task, "Redrive", "task redrive", "The dead task becomes due now, with its attempts reset.")
            }
            Self::CancelTask => (
                Task,
                "Cancel",
                "task cancel",
                "The task is never delivered again. If it is running, its worker is told to stop. This cannot be undone.",
            ),
            Self::SendBackTask => (
                Task,
                "Send back",
                "task send-back",
                "The task moves back to its original queue, with a new ID and its attempts reset.",
            ),
            Self::CloseBatch => (
                Batch,
                "Close",
                "batch close",
                "The callbacks can fire as soon as the batch's tasks have finished. Make sure that nobody \
                 is still adding tasks.",
            ),
            Self::RetryBatch => (
                Batch,
                "Redrive",
                "batch redrive",
                "The batch's dead tasks become due now, with their attempts reset.",
            ),
            Self::CancelBatch => (
                Batch,
                "Cancel",
                "batch cancel --yes",
                "The batch's unfinished and dead tasks are cancelled, and so are their dependent tasks. \
                 This cannot be undone.",
            ),
            Self::PauseSchedule => {
                (Schedule, "Pause", "schedule pause", "The schedule creates no tasks until it is resumed.")
            }
            Self::ResumeSchedule => (
                Schedule,
                "Resume",
                "schedule resume",
                "The schedule creates tasks again, starting with its next run.",
            ),
            Self::RunSchedule => (
                Schedule,
                "Run",
                "schedule run",
                "The schedule creates a task now. Its future runs are not affected.",
            ),
            Self::DeleteSchedule => (
                Schedule,
                "Delete",
                "schedule delete",
                "The schedule and its history are deleted. Tasks that it has already created are kept. \
                 This cannot be undone.",
            ),
            Self::DrainHost => (
                Host,
                "Drain",
                "host drain",
                "All data moves to other hosts, for example before a long repair. The host stays a member, \
                 and still serves clients. ",
            ),
            Self::UndrainHost => {
                (Host, "Undrain", "host undrain", "The host gets its share of the data again.")
            }
        }
    }

    /// Returns the page to show afterwards.
    pub(super) fn subject(self, visit: &PageRequest) -> Link {
        match self.words().0 {
            Subject::Queue => Link::queue(visit.get("queue")),
            Subject::Task => Link::task(visit.get("id")),
            Subject::Batch => Link::batch(visit.get("id")),
            Subject::Schedule if self == Self::DeleteSchedule => Link::to("schedules"),
            Subject::Schedule => Link::schedule(visit.get("queue"), visit.get("name")),
            Subject::Host => Link::to("cluster"),
        }
    }

    pub(super) async fn question(self, visit: &PageRequest, has_failed: bool) -> Result<Question, Failure> {
        let ((subject, button, words, what), queue) = (self.words(), visit.get("queue"));
        let (section, noun, name, verb, resource) = match subject {
            Subject::Queue => ("queues", "queue", queue, Verb::Configure, Resource::Queue(queue)),
            Subject::Task => ("tasks", "task", visit.get("id"), Verb::Change, queue_or_any("")),
            Subject::Batch => {
                let verb = if self == Self::CloseBatch { Verb::Push } else { Verb::Change };
                ("queues", "batch", visit.get("id"), verb, queue_or_any(""))
            }
            Subject::Schedule => {
                ("schedules", "schedule", visit.get("name"), Verb::Configure, Resource::Queue(queue))
            }
            Subject::Host => ("cluster", "host", visit.get("host"), Verb::Operate, Resource::Cluster),
        };
        visit.session.authorize(verb, resource)?;
        let same = QuotedCommand::z4t(words);
        let same = if matches!(subject, Subject::Schedule) { same.value(queue) } else { same }.value(name);
        let (fields, about, same) = match self {
            Self::PauseQueue | Self::PauseSchedule => {
                let note = Field::text("note", "Why?").help("Your colleagues see this note.");
                (vec![note], None, same.option("note", visit.get("note")))
            }
            Self::RescheduleTask => {
                let (clock, time) = (&visit.clock, new_time(visit).ok());
                let example = clock.format(clock.midnight(1), "%Y-%m-%d 09:00");
                let help = format!("A time in {}, or a delay such as 90m or 2d.", clock.zone.name());
                let field = Field::text("time", "New time").required().example(example).help(help);
                let about = paragraph(time.map(|time| clock.both(time)).unwrap_or_else(|| "".into()));
                (
                    vec![field],
                    Some(about),
                    same.option("deliver-at", &time.map_or("TIME".to_owned(), Millis::rfc3339)),
                )
            }
            Self::DrainHost => (Vec::new(), Some(after_drain(visit, name).await.into()), same),
            Self::CancelTask => {
                let dependents = removal::dependents_of_tasks(visit, vec![name.to_owned()]).await?;
                (Vec::new(), Some(stack([cluster(visit).into(), dependents])), same)
            }
            Self::CancelBatch => {
                let tasks = visit.batch(name).await.ok().map(|batch| things(batch.open + batch.dead, "task"));
                (Vec::new(), Some(cluster(visit).maybe("Cancels", tasks).into()), same)
            }
            Self::DeleteSchedule => (Vec::new(), Some(cluster(visit).into()), same),
            _ => (Vec::new(), None, same),
        };
        let back =
            if self == Self::DeleteSchedule { Link::schedule(queue, name) } else { self.subject(visit) };
        let link = match self {
            Self::RunSchedule => visit.link.clone().or("request", request_id(visit)),
            Self::DeleteSchedule => visit.link.clone().with("etag", schedule_etag(visit).await),
            // A preview comes with each keystroke, and must not hide a change.
            _ if matches!(subject, Subject::Task) && (has_failed || visit.get("etag").is_empty()) => {
                let etag = visit.task(name).await.map(|task| etag_to_confirm(&task));
                visit.link.clone().with("etag", etag.unwrap_or_default())
            }
            _ => visit.link.clone(),
        };
        let form = form(link, &format!("{button} the {noun}"), fields, about, &same).or("Back", &back);
        let form = if matches!(self, Self::CancelTask | Self::CancelBatch | Self::DeleteSchedule) {
            form.dangerous()
        } else {
            form
        };
        Ok(Question {
            title: format!("{button} {noun} {name}?"),
            section,
            body: stack([paragraph(what), form.into()]),
        })
    }

    pub(super) async fn run(self, visit: &PageRequest) -> Result<(), Failure> {
        let [queue, name, id, host, note, etag, request_id] =
            ["queue", "name", "id", "host", "note", "etag", "request"]
                .map(|value| visit.get(value).to_owned());
        let (author, ids, etags) = (visit.author(), vec![id.clone()], vec![etag.clone()]);
        let (mut queues, mut tasks, mut schedules, mut admin) =
            (visit.queues(), visit.tasks(), visit.schedules(), visit.admin());
        match self {
            Self::PauseQueue => {
                queues.pause_queue(v1::PauseQueueRequest { queue, note, author }).await.answer().map(drop)
            }
            Self::ResumeQueue => {
                queues.resume_queue(v1::ResumeQueueRequest { queue }).await.answer().map(drop)
            }
            Self::RunTask => only(
                tasks
                    .run_tasks(v1::RunTasksRequest { ids, etags, ..Default::default() })
                    .await
                    .answer()?
                    .errors,
            ),
            Self::RetryTask => only(
                tasks
                    .redrive_tasks(v1::RedriveTasksRequest { ids, etags, ..Default::default() })
                    .await
                    .answer()?
                    .errors,
            ),
            Self::CancelTask => only(
                tasks
                    .cancel_tasks(v1::CancelTasksRequest { ids, etags, ..Default::default() })
                    .await
                    .answer()?
                    .errors,
            ),
            Self::RescheduleTask => {
                let schedule = Some(Schedule::DeliverAt(timestamp(new_time(visit)?)));
                let update = Some(v1::TaskUpdate { schedule, ..Default::default() });
                tasks
                    .update_task(v1::UpdateTaskRequest { id, update, etag, ..Default::default() })
                    .await
                    .answer()
                    .map(drop)
            }
            Self::SendBackTask => {
                // This call takes no etag.
                if !etag.is_empty() && visit.task(&id).await?.etag != etag {
                    let what =
                        format!("task {id} has changed since this page was shown; check it and try again");
                    return Err(Failure::new(ErrorKind::Conflict, reason::TASK_CHANGED, what));
                }
                let sent = visit.steps().send_back_tasks(v1::SendBackTasksRequest { ids }).await.answer()?;
                let failure = sent.results.into_iter().find_map(|result| result.failure);
                failure.map_or(Ok(()), |failure| Err(Failure::from_pb(failure)))
            }
            Self::CloseBatch => visit.steps().close_batch(v1::BatchRequest { id }).await.answer().map(drop),
            Self::RetryBatch => visit.steps().retry_batch(v1::BatchRequest { id }).await.answer().map(drop),
            Self::CancelBatch => visit.steps().cancel_batch(v1::BatchRequest { id }).await.answer().map(drop),
            Self::PauseSchedule => schedules
                .pause_schedule(v1::PauseScheduleRequest { queue, name, note, author, etag })
                .await
                .answer()
                .map(drop),
            Self::ResumeSchedule => schedules
                .resume_schedule(v1::ResumeScheduleRequest { queue, name, etag })
                .await
                .answer()
                .map(drop),
            Self::RunSchedule => schedules
                .run_schedule(v1::RunScheduleRequest { queue, name, request_id })
                .await
                .answer()
                .map(drop),
            Self::DeleteSchedule => schedules
                .delete_schedule(v1::DeleteScheduleRequest { queue, name, etag })
                .await
                .answer()
                .map(drop),
            Self::DrainHost => admin
                .drain_host(v1::DrainHostRequest { id: host, progress_only: false })
                .await
                .answer()
                .map(drop),
            Self::UndrainHost => {
                admin.undrain_host(v1::UndrainHostRequest { id: host }).await.answer().map(drop)
            }
        }
    }
}

/// Returns the etag that a task must still have when the visitor confirms. A running task gets a new etag with each
/// progress report, so that could never be cancelled: any etag will do for it.
pub(super) fn etag_to_confirm(task: &v1::Task) -> String {
    if task.state() == v1::TaskState::Leased { String::new() } else { task.etag.clone() }
}

/// Returns the etag of the schedule, or an empty text if it cannot be read.
async fn schedule_etag(visit: &PageRequest) -> String {
    let [queue, name] = ["queue", "name"].map(|value| visit.get(value).to_owned());
    let answer = visit.schedules().get_schedule(v1::GetScheduleRequest { queue, name }).await.answer();
    answer.ok().and_then(|answer| answer.schedule).map(|status| status.etag).unwrap_or_default()
}

/// Says what is left of the cluster without `host`.
async fn after_drain(visit: &PageRequest, host: &str) -> Result<Notice, Failure> {
    let members = visit
        .admin()
        .info(v1::InfoRequest { without_shards: true, addresses_only: false })
        .await
        .answer()?
        .members;
    if members.iter().all(|member| member.id != host) {
        return Ok(Notice::new(Tone::Bad, "The cluster has no host with this name."));
    }
    let others = || {
        members
            .iter()
            .filter(|member| member.id != host && !member.draining && !member.learner && !member.standby)
    };
    let (left, down) = (others().count() as u64, others().filter(|member| member.silent).count() as u64);
    Ok(match (left, down) {
        (0, _) => Notice::new(Tone::Bad, "No other host can take the data.").line("Add a host first."),
        (_, 1..) => Notice::new(Tone::Bad, format!("Of the other hosts, {down} cannot be reached."))
            .line("Restart them first, or the cluster may become unavailable."),
        (..3, _) => Notice::new(Tone::Warn, format!("Only {} will hold the data.", things(left, "host")))
            .line("After that, the cluster cannot survive a host failure."),
        _ => Notice::new(Tone::Quiet, format!("{left} hosts will hold the data.")),
    })
}

/// Returns the error of the only task of a call.
pub(super) fn only(errors: Vec<v1::ItemError>) -> Result<(), Failure> {
    errors
        .into_iter()
        .find_map(|error| error.failure)
        .map_or(Ok(()), |failure| Err(Failure::from_pb(failure)))
}

pub(super) fn new_time(visit: &PageRequest) -> Result<Millis, Failure> {
    let what = "that is not a time; write it as 2030-01-31 09:30, or as a delay such as 90m";
    visit.clock.read(visit.get("time")).ok_or_else(|| Failure::invalid("time", reason::FIELD_INVALID, what))
}
