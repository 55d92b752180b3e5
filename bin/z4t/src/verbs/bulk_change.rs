//! Changes to many tasks: to those with the given IDs or keys, or to all that match a filter.

use std::fmt::Display;

use serde_json::json;
use z4_client::{BulkResult, Error, ErrorKind, ListTasks, StoredTask, TaskId, TaskSelection};
use z4_types::limits::{BATCH_TASKS_MAX, LIST_PAGE_MAX};

use super::removal::{dependents, describe_dependents};
use crate::args::{NamedTasks, TaskSelector};
use crate::confirmation::{ConfirmOptions, Preview, some_of, warn_of_nothing};
use crate::failure::{Failure, code_of};
use crate::output::{self, Progress, Text, TextTone, things};
use crate::session::Session;

/// A command that would change more tasks than this asks for confirmation. Running a few is harmless.
const MANY: u64 = 100;

/// How many tasks with a creation time in the future are changed at once.
const FUTURE_TASKS_AT_ONCE: usize = 100;

/// The result of a batch: one result for each task, in order, or an error for the whole batch.
type Results = Result<Vec<Result<(), Error>>, Error>;

/// The tasks that a command is about.
pub(super) enum ChosenTasks {
    /// The tasks with these IDs. If an etag is given, they must still have it.
    Ids(Vec<TaskId>, Option<String>),
    /// The tasks of a queue that have these keys.
    Keys(String, Vec<String>),
    /// All tasks that match a filter.
    All(TaskSelection),
}

impl ChosenTasks {
    /// Returns the tasks that a command line names.
    pub(super) async fn of(z4: &Session, which: &TaskSelector) -> Result<Self, Failure> {
        Ok(match which.named()? {
            NamedTasks::Ids(ids) => Self::Ids(ids, which.if_etag.clone()),
            // An etag belongs to the task that was seen, and not to whichever has the key now.
            NamedTasks::Keys { queue, keys } if which.if_etag.is_some() => {
                Self::Ids(vec![z4.client.get_by_key(&queue, &keys[0]).await?.id], which.if_etag.clone())
            }
            NamedTasks::Keys { queue, keys } => Self::Keys(queue, keys),
            NamedTasks::Filter { queue, filter } => {
                Self::All(TaskSelection { queue, filter, ..TaskSelection::default() })
            }
        })
    }

    /// Returns whether to go on with tasks that the user has named one by one. The command line shows what will happen,
    /// so there is a preview only in a dry run, or if other tasks would be cancelled too.
    pub(super) async fn agreed(
        &self,
        z4: &Session,
        action: Action,
        consent: ConfirmOptions,
    ) -> Result<bool, Failure> {
        let removes = action.loses == LossKind::Tasks;
        if matches!(self, Self::All(_)) || !(removes || consent.dry_run) {
            return Ok(true);
        }

        let ids = self.ids(z4, consent.dry_run).await?;
        let found = if removes { dependents(&z4.client, ids.clone()).await } else { Ok(Default::default()) };
        let found = match found {
            // The cancel itself will name the right that is missing.
            Err(error) if error.is_refusal() && !consent.dry_run => return Ok(true),
            found => found?,
        };
        if found.cancelled.is_empty() && !consent.dry_run {
            return Ok(true);
        }

        let mut preview = Preview::asking_only_people(z4).await?;
        preview.line(if removes { "removes" } else { "changes" }, some_of(&ids));
        preview.fact("ids", ids);
        describe_dependents(&found.cancelled, found.released.len(), &mut preview);
        preview.agreed(z4, consent, "Cancel them? Only a backup can restore them.")
    }

    /// Returns the ids of the named tasks. Unless all `must_exist`, those that we cannot find are left out.
    async fn ids(&self, z4: &Session, must_exist: bool) -> Result<Vec<String>, Failure> {
        let mut found = Vec::new();
        match self {
            Self::Ids(ids, _) => {
                for id in ids {
                    if must_exist {
                        z4.client.get(*id).await?;
                    }
                    found.push(id.to_string());
                }
            }
            Self::Keys(queue, keys) => {
                for key in keys {
                    match z4.client.get_by_key(queue, key).await {
                        Err(error)
                            if !must_exist
                                && [ErrorKind::NotFound, ErrorKind::Denied].contains(&error.kind()) => {}
                        task => found.push(task?.id.to_string()),
                    }
                }
            }
            Self::All(_) => {}
        }
        Ok(found)
    }
}

/// The texts for a command that changes tasks.
#[derive(Debug, Clone, Copy)]
pub(super) struct Action {
    /// The verb of the question `Cancel 3 tasks?`.
    pub(super) question: &'static str,
    /// The end of the answer `3 tasks cancelled`.
    pub(super) done: &'static str,
    /// The name of the result in JSON.
    pub(super) key: &'static str,
    pub(super) loses: LossKind,
}

/// What is gone after a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LossKind {
    Nothing,
    OldValues,
    Tasks,
}

/// Changes tasks by ID. Prints the IDs of those that were changed, and errors for the others. The exit code is that of
/// the worst error.
pub(super) async fn each<'a, Answer>(
    ids: &'a [TaskId],
    etag: Option<&'a str>,
    action: Action,
    json: bool,
    call: impl Fn(Vec<(TaskId, Option<&'a str>)>) -> Answer,
) -> Result<(), Failure>
where
    Answer: Future<Output = Results>,
{
    let call = |batch: &[TaskId]| call(batch.iter().map(|id| (*id, etag)).collect());
    batches("id", ids, action, json, call).await
}

/// Changes tasks by key. Prints the keys of those that were changed, and errors for the others.
pub(super) async fn each_key<'a, Answer>(
    keys: &'a [String],
    action: Action,
    json: bool,
    call: impl Fn(&'a [String]) -> Answer,
) -> Result<(), Failure>
where
    Answer: Future<Output = Results>,
{
    batches("key", keys, action, json, call).await
}

async fn batches<'a, N: Display, Answer>(
    kind: &str,
    names: &'a [N],
    action: Action,
    json: bool,
    call: impl Fn(&'a [N]) -> Answer,
) -> Result<(), Failure>
where
    Answer: Future<Output = Results>,
{
    let mut worst = 0;
    for batch in names.chunks(BATCH_TASKS_MAX) {
        for (name, result) in batch.iter().zip(call(batch).await?) {
            match result {
                Ok(()) if json => output::json(&json!({ kind: name.to_string(), action.key: true }))?,
                Ok(()) => output::line(name)?,
                Err(error) => {
                    worst = worst.max(code_of(&error));
                    tell_of_error(&name.to_string(), &error);
                }
            }
        }
    }
    if worst == 0 { Ok(()) } else { Err(Failure::Partly(worst)) }
}

/// Prints the error of one task out of several. The line begins with the task's ID or key, unless the error
/// contains it anyway.
pub(super) fn tell_of_error(name: &str, error: &Error) {
    let text = error.to_string();
    let is_named = text.split([' ', ',', ':', ';']).any(|word| word == name);
    let text = if is_named { text } else { format!("{name}: {text}") };
    output::talk_of("error", TextTone::Bad, text);
}

/// Changes all tasks of a selection and prints how many there were. On a terminal, asks first if values would be lost
/// or many tasks would change. Cancels are in `removal.rs`.
pub(super) async fn all<Answer>(
    z4: &Session,
    selection: TaskSelection,
    action: Action,
    consent: ConfirmOptions,
    call: impl Fn(TaskSelection) -> Answer,
) -> Result<(), Failure>
where
    Answer: Future<Output = Result<BulkResult, Error>>,
{
    preview_and_change(z4, selection, &[], action, consent, call, async |_| Ok(Vec::new())).await
}

/// Does the same as [`all`], but leaves out the tasks that are pushed from now on, which are not in the preview.
///
/// A filter can tell those only by their creation time. After the clock was set back, older tasks look new too. So we
/// list them first, and change those to which the action `applies` with `by_id`.
pub(super) async fn all_existing<Answer>(
    z4: &Session,
    mut selection: TaskSelection,
    action: Action,
    consent: ConfirmOptions,
    call: impl Fn(TaskSelection) -> Answer,
    applies: fn(&StoredTask) -> bool,
    by_id: impl AsyncFn(&[ListedTask]) -> Results,
) -> Result<(), Failure>
where
    Answer: Future<Output = Result<BulkResult, Error>>,
{
    let mut future = Vec::new();
    let filter = narrowed(&selection.filter, "created_at > now");
    let list =
        ListTasks { queue: selection.queue.clone(), filter, page_size: LIST_PAGE_MAX, ..Default::default() };
    let mut next = Some(String::new());
    while let Some(page_token) = next {
        let page = z4.client.list(ListTasks { page_token, ..list.clone() }).await?;
        let tasks = page.items.into_iter().filter(applies);
        future.extend(tasks.map(|task| ListedTask { id: task.id, etag: task.etag }));
        next = page.next;
    }

    let now = z4.clock().await.now();
    future.retain(|task| task.id.created_at() > now);
    selection.filter = narrowed(&selection.filter, &format!("created_at <= {}", now.rfc3339_with_millis()));
    preview_and_change(z4, selection, &future, action, consent, call, by_id).await
}

/// A task as a list has shown it.
pub(super) struct ListedTask {
    pub(super) id: TaskId,
    pub(super) etag: String,
}

async fn preview_and_change<Answer>(
    z4: &Session,
    selection: TaskSelection,
    listed: &[ListedTask],
    action: Action,
    consent: ConfirmOptions,
    call: impl Fn(TaskSelection) -> Answer,
    by_id: impl AsyncFn(&[ListedTask]) -> Results,
) -> Result<(), Failure>
where
    Answer: Future<Output = Result<BulkResult, Error>>,
{
    let mut preview = Preview::asking_only_people(z4).await?;
    let (count, _) = each_part(TaskSelection { dry_run: true, ..selection.clone() }, &call, |_| ()).await?;
    let count = count + listed.len() as u64;
    let queue = selection.queue.clone();
    let tasks = things(count, "task");
    preview.line("changes", format!("{tasks} of {queue}"));
    preview.fact("queue", queue.as_str());
    preview.fact(action.key, count);
    preview.fact("skipped", 0);
    preview.dry_result = Some(format!("{tasks} would be {}", action.done));

    if action.loses == LossKind::OldValues {
        preview.line("undo", Text::warn("none: the old values are not saved"));
    }

    let is_harmless = count == 0 || (action.loses == LossKind::Nothing && count <= MANY);
    let consent = ConfirmOptions { yes: consent.yes || is_harmless, ..consent };
    if !preview.agreed(z4, consent, &format!("{} {tasks} of {queue}?", action.question))? {
        return Ok(());
    }

    let mut progress = Progress::new(action.done);
    let share = |done: u64| Some(done as f64 / count.max(1) as f64);
    let done = each_part(selection.clone(), &call, |done| progress.at(done, share(done))).await;
    progress.clear();
    let (mut changed, mut skipped) = done?;

    for tasks in listed.chunks(FUTURE_TASKS_AT_ONCE) {
        for result in by_id(tasks).await? {
            match result {
                Ok(()) => changed += 1,
                Err(error) if [ErrorKind::Conflict, ErrorKind::NotFound].contains(&error.kind()) => {
                    skipped += 1
                }
                Err(error) => return Err(error.into()),
            }
        }
    }
    report(z4, &queue, action, changed, skipped)
}

fn report(z4: &Session, queue: &str, action: Action, changed: u64, skipped: u64) -> Result<(), Failure> {
    if changed + skipped == 0 {
        warn_of_nothing(queue);
    }
    if z4.is_json() {
        return output::json(
            &json!({ "queue": queue, action.key: changed, "skipped": skipped, "dry_run": false }),
        );
    }
    let tasks = things(changed, "task");
    let rest = match skipped {
        0 => String::new(),
        _ => {
            format!(
                "; {} had changed or could not be {}, and {} skipped",
                things(skipped, "task"),
                action.done,
                were(skipped)
            )
        }
    };
    output::line(format_args!("{tasks} {}{rest}", action.done))
}

fn narrowed(filter: &str, term: &str) -> String {
    match filter.trim() {
        "" => term.to_owned(),
        filter => format!("({filter}) AND {term}"),
    }
}

fn were(number: u64) -> &'static str {
    if number == 1 { "was" } else { "were" }
}

/// Repeats the call until it has covered all tasks. Returns how many were changed and how many were skipped.
async fn each_part<Answer>(
    mut selection: TaskSelection,
    call: &impl Fn(TaskSelection) -> Answer,
    mut tell: impl FnMut(u64),
) -> Result<(u64, u64), Failure>
where
    Answer: Future<Output = Result<BulkResult, Error>>,
{
    let (mut changed, mut skipped) = (0, 0);
    loop {
        let matched = call(selection.clone()).await.inspect_err(|_| {
            if changed > 0 && !selection.dry_run {
                output::talk(format_args!("{} done before the command failed", things(changed, "task")));
            }
        })?;
        changed += matched.changed;
        skipped += matched.skipped;
        tell(changed);
        match matched.next {
            Some(next) => selection.page_token = next,
            None => return Ok((changed, skipped)),
        }
    }
}
