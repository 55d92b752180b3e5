//! The forms that create a task, copy one, and edit one. A dead task that is edited is also retried.
//!
//! Each form begins with the values of a task, which is an empty one for "New task". What the visitor does not change
//! keeps its exact bytes. What a form cannot carry, such as a binary payload, has no field and stays as it is.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use z4_proto::FieldMask;
use z4_proto::convert::timestamp;
use z4_proto::v1::{self, Task, TaskState, new_task};
use z4_service::{Resource, Verb};
use z4_types::labels::is_copied;
use z4_types::{Failure, Millis, reason};

use super::single::{new_time, only};
use super::{Question, form, or_word, request_id};
use crate::formatting::{QuotedCommand, shortened, span};
use crate::link::Link;
use crate::parts::{Field, Html, PropertyList, Span, Tone, paragraph, remark, stack};
use crate::payload::editable;
use crate::request::{ApiResult as _, PageRequest, queue_or_any};

type Labels = BTreeMap<String, String>;

/// The parts of a task that can be edited, as texts. Those that are `None` cannot be put into a form.
struct Texts {
    payload: Option<String>,
    labels: Option<String>,
    priority: Option<String>,
}

impl Texts {
    fn of(task: &Task) -> Self {
        let labels =
            Vec::from_iter(task.metadata.iter().map(|(name, value)| format!("{name}={value}"))).join("\n");
        let is_exact = parse_labels(&labels).is_ok_and(|parsed| parsed == task.metadata);
        Self {
            payload: editable(&task.payload).filter(|_| !task.payload_hidden).map(str::to_owned),
            labels: editable(labels.as_bytes()).filter(|_| is_exact).map(str::to_owned),
            priority: Some(if task.id.is_empty() { String::new() } else { task.priority.to_string() }),
        }
    }

    /// Returns the texts that the visitor has changed.
    fn changed(&self, visit: &PageRequest) -> Self {
        let changed = |name, old: &Option<String>| visit.link.changed(name, old.as_deref()?);
        Self {
            payload: changed("payload", &self.payload),
            labels: changed("labels", &self.labels),
            priority: changed("priority", &self.priority),
        }
    }

    /// Adds the fields to a form, and returns its link with their values.
    fn add_fields(&self, mut link: Link, fields: &mut Vec<Field>) -> Link {
        let labels =
            Field::area("labels", "Metadata").example("customer=c7").help("One name=value per line.");
        let priority = Field::text("priority", "Priority").help("0 to 255. Lower numbers run first.");
        for (name, text, field) in [
            ("payload", &self.payload, Field::area("payload", "Payload")),
            ("labels", &self.labels, labels),
            ("priority", &self.priority, priority),
        ] {
            if let Some(text) = text {
                link = link.or(name, text);
                fields.push(field);
            }
        }
        link
    }

    /// Says which fields are missing.
    fn missing(&self) -> Html {
        let payload =
            "The payload is unchanged. It is binary, large or hidden from you, so it cannot be edited here.";
        let labels = "The metadata is unchanged. It contains characters that cannot be edited here.";
        let all = [(&self.payload, payload), (&self.labels, labels)];
        stack(all.into_iter().filter(|(text, _)| text.is_none()).map(|(_, why)| remark(why)))
    }
}

pub(super) async fn ask_to_create(visit: &PageRequest) -> Result<Question, Failure> {
    let original = original(visit).await?;
    let texts = Texts::of(&original);
    let mut fields = vec![
        Field::text("queue", "Queue").required().example("mail"),
        Field::text("type", "Type").example("send_receipt"),
    ];
    let link = texts.add_fields(filled(visit, &original).or("request", request_id(visit)), &mut fields);
    let zone = visit.clock.zone.name();
    fields.extend([
        Field::text("time", "When").example("now").help(format!("A time in {zone}, or a delay such as 90m.")),
        Field::text("group", "Group").help("A tenant, for example. Groups take turns."),
        Field::text("key", "Key").help("Only one unfinished task in the queue can have this key."),
    ]);

    let copied = "This creates a new task with the same limits, and leaves the original unchanged. The key, times \
         and dependencies are not copied.";
    let (title, what, back) = match original.state() {
        TaskState::Unspecified => ("New task", "", Link::tasks(visit.get("queue"), "")),
        _ if original.ended_at.is_some() => ("Run the task again", copied, Link::task(&original.id)),
        _ => ("Copy the task", copied, Link::task(&original.id)),
    };
    let same = push_command(visit, &link, &original);
    let form = form(link, "Create the task", fields, Some(texts.missing()), &same).or("Back", &back);
    let body = stack([(!what.is_empty()).then(|| paragraph(what)).into(), form.into()]);
    Ok(Question { title: title.to_owned(), section: "tasks", body })
}

/// Creates the task, and returns its page.
pub(super) async fn create(visit: &PageRequest) -> Result<Link, Failure> {
    let original = original(visit).await?;
    let link = filled(visit, &original);
    let texts = Texts::of(&original);
    let changed = texts.changed(visit);
    let time = (!visit.get("time").trim().is_empty()).then(|| new_time(visit)).transpose()?;
    let task = v1::NewTask {
        payload: changed.payload.map_or(original.payload, Into::into),
        metadata: changed.labels.as_deref().map_or(Ok(original.metadata), parse_labels)?,
        priority: parse_priority(changed.priority.or(texts.priority))?,
        schedule: time.map(|time| new_task::Schedule::DeliverAt(timestamp(time))),
        r#type: link.get("type").trim().to_owned(),
        group: link.get("group").to_owned(),
        key: link.get("key").to_owned(),
        max_attempts: Some(original.max_attempts).filter(|attempts| *attempts > 0),
        retry: original.retry,
        time_limit: original.time_limit,
        keep: original.keep,
        ..Default::default()
    };

    // Somebody who goes back to the form and changes it wants another task.
    let content = BuildHasherDefault::<DefaultHasher>::new().hash_one(&link.values);
    let request_id = link.all("request").next().map(|id| format!("{id}-{content:x}")).unwrap_or_default();
    let request =
        v1::CreateTaskRequest { queue: link.get("queue").trim().to_owned(), task: Some(task), request_id };
    Ok(Link::task(&visit.tasks().create_task(request).await.answer()?.id))
}

pub(super) async fn ask_to_edit(visit: &PageRequest) -> Result<Question, Failure> {
    let task = edited(visit).await?;
    let is_dead = task.state() == TaskState::Dead;
    let texts = Texts::of(&task);
    let mut fields = Vec::new();
    let link = visit.link.clone().or("etag", &task.etag).with("redrives", is_dead);
    let link = texts.add_fields(link, &mut fields);

    let changed = texts.changed(visit);
    // `task retry` can change only the payload.
    let needs_two = is_dead && (changed.labels.is_some() || changed.priority.is_some());
    let mut same = QuotedCommand::z4t(if is_dead && !needs_two { "task redrive" } else { "task update" })
        .value(&task.id);
    if let Some(payload) = &changed.payload {
        same = same.then("--payload").payload(payload);
    }
    let same = with_labels(same, &changed.labels.unwrap_or_default())
        .option("priority", &changed.priority.unwrap_or_default());
    let same = if needs_two { same.then("&& z4t task redrive").value(&task.id) } else { same };

    let error = Span::code(shortened(&task.last_error, 600)).tone(Tone::Bad);
    let facts = PropertyList::default()
        .add("Task", Span::task(&task.id))
        .add("Queue", Span::queue(&task.queue))
        .maybe("Last error", (!task.last_error.is_empty()).then_some(error));
    let (verb, button) = if is_dead { ("Correct", "Save and redrive") } else { ("Edit", "Save the task") };
    let form = form(link, button, fields, Some(texts.missing()), &same).or("Back", &Link::task(&task.id));
    let title = format!("{verb} {}", or_word(&task.r#type, "the task"));
    Ok(Question { title, section: "tasks", body: stack([facts.into(), form.into()]) })
}

/// Saves the task, retries it if it is dead, and returns its page. If only the retry fails, the same form can be sent
/// again: it has no changes then, so its old etag is not used.
pub(super) async fn edit(visit: &PageRequest) -> Result<Link, Failure> {
    let task = edited(visit).await?;
    let changed = Texts::of(&task).changed(visit);
    let paths =
        [("payload", &changed.payload), ("metadata", &changed.labels), ("priority", &changed.priority)];
    let paths =
        Vec::from_iter(paths.iter().filter(|(_, text)| text.is_some()).map(|&(path, _)| path.to_owned()));
    if !paths.is_empty() {
        let update = v1::TaskUpdate {
            payload: changed.payload.map(Into::into),
            metadata: parse_labels(&changed.labels.unwrap_or_default())?,
            priority: parse_priority(changed.priority)?,
            schedule: None,
        };
        let request = v1::UpdateTaskRequest {
            id: task.id.clone(),
            update: Some(update),
            update_mask: Some(FieldMask { paths }),
            etag: visit.get("etag").to_owned(),
            ..Default::default()
        };
        visit.tasks().update_task(request).await.answer()?;
    }

    // The task may have died since its form was shown.
    if task.state() == TaskState::Dead && visit.get("redrives") != "false" {
        let request = v1::RedriveTasksRequest { ids: vec![task.id.clone()], ..Default::default() };
        only(visit.tasks().redrive_tasks(request).await.answer()?.errors)?;
    }
    Ok(Link::task(&task.id))
}

async fn edited(visit: &PageRequest) -> Result<Task, Failure> {
    let task = visit.task(visit.get("id")).await?;
    visit.session.authorize(Verb::Change, Resource::Queue(&task.queue))?;
    Ok(task)
}

/// Returns the task to copy, or an empty one.
async fn original(visit: &PageRequest) -> Result<Task, Failure> {
    visit.session.authorize(Verb::Push, queue_or_any(""))?;
    if visit.get("id").is_empty() {
        return Ok(Task::default());
    }
    let mut task = visit.task(visit.get("id")).await?;
    // Otherwise the copy would have an empty payload.
    visit.session.authorize(Verb::ReadPayloads, Resource::Queue(&task.queue))?;
    task.metadata.retain(|name, _| is_copied(name));
    Ok(task)
}

fn filled(visit: &PageRequest, original: &Task) -> Link {
    visit.link.clone().or("queue", &original.queue).or("type", &original.r#type).or("group", &original.group)
}

fn push_command(visit: &PageRequest, link: &Link, original: &Task) -> QuotedCommand {
    let same = QuotedCommand::z4t("task push").value(or_word(link.get("queue"), "QUEUE"));
    let same = match editable(&original.payload) {
        Some(_) => same.payload(&link.lines("payload")),
        None => same.then("@FILE"),
    };
    let same = ["type", "priority", "group", "key"]
        .iter()
        .fold(same, |same, name| same.option(name, link.get(name)));
    let duration = |time: Option<_>| time.map(|_| span(time).text()).unwrap_or_default();
    let attempts = (original.max_attempts > 0).then(|| original.max_attempts.to_string());
    with_labels(same, link.get("labels"))
        .option("deliver-at", &new_time(visit).map(Millis::rfc3339).unwrap_or_default())
        .option("max-attempts", &attempts.unwrap_or_default())
        .option("time-limit", &duration(original.time_limit))
        .option("keep", &duration(original.keep))
}

fn with_labels(command: QuotedCommand, labels: &str) -> QuotedCommand {
    labels.lines().fold(command, |command, line| command.option("meta", line))
}

fn parse_labels(text: &str) -> Result<Labels, Failure> {
    let pair = |line: &str| match line.split_once('=') {
        Some((name, value)) => Ok((name.to_owned(), value.to_owned())),
        None => Err(Failure::invalid("labels", reason::FIELD_INVALID, format!("{line:?} is not name=value"))),
    };
    text.lines().filter(|line| !line.trim().is_empty()).map(pair).collect()
}

fn parse_priority(text: Option<String>) -> Result<Option<u32>, Failure> {
    let parsed = text.filter(|text| !text.trim().is_empty()).map(|text| text.trim().parse()).transpose();
    parsed.map_err(|_| Failure::invalid("priority", reason::FIELD_INVALID, "must be a number from 0 to 255"))
}
