//! `task import FILE`: brings back what `task export` has printed, or what a removal has saved.
//!
//! An id contains the number of its queue, which may be another one after the import. So tasks that wait for others are
//! imported last, when the new numbers are known.
//!
//! A host assumes that a missing task has succeeded if it could have issued that ID. That is
//! true only of its own history. So we refuse a foreign task whose dependency is neither imported nor stored. We also
//! refuse the dependents of a refused line: a host would take the removal for a failure, and could let them run. For
//! the same reason, a task that runs after a failure needs its removed dependencies back first.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead as _, BufReader, Read};

use serde::Deserialize;
use serde_json::{Value, json};
use z4_client::{Client, ErrorKind, TaskState, WaitResult};
use z4_proto::removals::UNCERTAIN;
use z4_proto::v1::{ImportSetupRequest, ImportTasksRequest};
use z4_types::{TaskId, TaskStates, labels};

use crate::args::Import;
use crate::confirmation::{Preview, some_of};
use crate::failure::Failure;
use crate::output::{self, Progress, TextTone, count, things};
use crate::session::Session;

const BATCH_TASKS: usize = 1_000;
const BATCH_BYTES: usize = 512 << 10;
const NO_TASKS: &str = "nothing was imported: the input has no tasks; give a file from `z4t task export`";
const MISSING: &str = "was not imported and is not in this cluster, so its outcome is unknown; import it, or \
    remove it from `after`. If the file comes from this cluster, say so with `z4t task import --life`";
const REFUSED: &str = "was refused, so this task is not imported either; import both again";
const RELEASES: &str = "so this task would run without waiting for it; import the dependency first, or remove it \
    from `after` to let this task run";
const IN_TRANSIT: &str = "this task was in transit when its removal was interrupted. If it has not arrived in its \
    destination queue, delete the `?` before it, and import this line again";

/// The fields of a line that z4t needs. The server checks the others.
#[derive(Deserialize)]
pub(super) struct ImportHeader {
    #[serde(default)]
    pub(super) id: String,
    #[serde(default)]
    pub(super) state: String,
    /// Set in a line that has settings or a schedule instead of a task.
    setup: Option<String>,
    queue: String,
    group: Option<String>,
    /// The queue to which the task was being sent back or requeued.
    sent_to: Option<String>,
    #[serde(default)]
    after: Vec<String>,
    /// `after` and the dependencies that have finished.
    #[serde(default)]
    all_after: Vec<String>,
    #[serde(default)]
    runs_after_failure: bool,
    #[serde(default)]
    metadata: BatchLabel,
}

#[derive(Default, Deserialize)]
struct BatchLabel {
    #[serde(rename = "z4.batch")]
    batch: Option<String>,
}

impl ImportHeader {
    /// Returns the batch that has to wait for this task.
    fn open_batch(&self) -> Option<&str> {
        let is_finished = TaskStates::FINISHED.iter().any(|state| state.name() == self.state);
        self.metadata.batch.as_deref().filter(|_| !is_finished)
    }

    fn is_follow_up(&self) -> bool {
        self.id.parse::<TaskId>().is_ok_and(|id| id.queue() == TaskId::PENDING_QUEUE)
    }
}

struct Line {
    number: u64,
    head: ImportHeader,
    text: String,
}

/// Sends lines in batches, and reports those that are refused.
pub(super) struct Importer {
    client: Client,
    into: Option<String>,
    /// Whether tasks leave their batches.
    pub(super) without_batch: bool,
    /// Whether the input is known to come from this life of this cluster.
    pub(super) is_own_history: bool,
    /// Whether a dependency that was cancelled or purged may still come back from another file.
    expects_other_files: bool,
    /// The old ids of the tasks that were imported or are about to be, and of dependencies that the cluster has.
    known: BTreeSet<TaskId>,
    /// The ids of the dependencies that were neither cancelled nor purged.
    unremoved: BTreeSet<TaskId>,
    /// The old ids of the tasks that were refused.
    refused_tasks: BTreeSet<String>,
    /// The imported members of batches, by queue and batch.
    members: BTreeMap<(String, String), Vec<TaskId>>,
    first_queue: Option<String>,
    /// Lines of one queue, and their size.
    batch: (Vec<Line>, usize),
    blocked: Vec<Line>,
    /// The queues and groups that have a runnable task in `blocked`.
    deferred_groups: BTreeSet<(String, String)>,
    /// The new number of each queue, by its old one.
    numbers: BTreeMap<u32, u32>,
    lines: u64,
    imported: u64,
    existed: u64,
    refused: u64,
    /// How many lines had settings or a schedule.
    setups: u64,
    progress: Progress,
}

pub(super) async fn run(
    z4: &Session,
    Import { file, into, life, without_batch, consent }: Import,
) -> Result<(), Failure> {
    let mut preview = Preview::asking_only_people(z4).await?;
    let own = z4.client.life().map_or("unknown".to_owned(), |life| life.to_string());
    if let Some(life) = life.as_ref().filter(|life| **life != own) {
        return Err(Failure::Conflict(format!(
            "nothing was imported: this cluster's life ID is {own}, not {life}; connect to the right \
             cluster, or omit --life"
        )));
    }

    // A pipe can be read only once.
    let is_pipe = file == "-" || std::fs::metadata(&file).is_ok_and(|file| !file.is_file());
    if is_pipe && !consent.dry_run {
        preview.line("imports", "all tasks from standard input");
    } else {
        describe(&file, into.as_deref(), &mut preview)?;
    }
    if !preview.agreed(z4, consent, "Import them?")? {
        return Ok(());
    }

    let mut importer = Importer::new(z4, into)?;
    importer.without_batch = without_batch;
    importer.is_own_history = life.is_some();
    importer.expects_other_files = true;
    for line in lines(&file)? {
        importer.add(line?).await?;
    }
    importer.finish(z4).await
}

/// Adds what a file contains to the preview.
fn describe(file: &str, into: Option<&str>, preview: &mut Preview) -> Result<(), Failure> {
    let mut tasks = BTreeMap::<String, u64>::new();
    let mut setups = BTreeSet::new();
    let mut uncertain = 0;
    let mut moves = BTreeMap::<String, u64>::new();
    for line in lines(file)? {
        let line = line?;
        uncertain += u64::from(line.starts_with(UNCERTAIN));
        let Ok(head) = serde_json::from_str::<ImportHeader>(&line) else { continue };
        let queue = into.map_or(head.queue, str::to_owned);
        if let Some(destination) = head.sent_to {
            *moves.entry(destination).or_default() += 1;
        }
        match head.setup {
            Some(_) => _ = setups.insert(queue),
            None => *tasks.entry(queue).or_default() += 1,
        }
    }
    if tasks.is_empty() && setups.is_empty() && uncertain == 0 {
        return Err(Failure::Failed(NO_TASKS.to_owned()));
    }

    if !setups.is_empty() {
        preview.line("imports", format!("the settings of {}", some_of(setups)));
    }
    if !tasks.is_empty() {
        let each = tasks.iter().map(|(queue, tasks)| format!("{} into {queue}", things(*tasks, "task")));
        preview.line("imports", some_of(each));
        preview.line("caution", "tasks that have run since the file was written will run again");
    }
    if uncertain > 0 {
        preview.line("skips", format!("{} that may have reached another queue", things(uncertain, "task")));
    }
    for (destination, count) in moves {
        let tasks = things(count, "task");
        preview.line(
            "caution",
            format!("the move of {tasks} to {destination} is not resumed; repeat it afterwards"),
        );
    }
    preview.fact("tasks", tasks.values().sum::<u64>());
    Ok(())
}

fn lines(file: &str) -> Result<impl Iterator<Item = Result<String, Failure>>, Failure> {
    let unreadable = move |error| Failure::Failed(format!("cannot read {file}: {error}"));
    let input: Box<dyn Read> = if file == "-" {
        Box::new(std::io::stdin())
    } else {
        Box::new(std::fs::File::open(file).map_err(unreadable)?)
    };
    Ok(BufReader::new(input).lines().map(move |line| line.map_err(unreadable)))
}

impl Importer {
    pub(super) fn new(z4: &Session, into: Option<String>) -> Result<Self, Failure> {
        Ok(Self {
            client: z4.patient_client()?,
            into,
            without_batch: false,
            is_own_history: false,
            expects_other_files: false,
            known: BTreeSet::new(),
            unremoved: BTreeSet::new(),
            refused_tasks: BTreeSet::new(),
            members: BTreeMap::new(),
            first_queue: None,
            batch: (Vec::new(), 0),
            blocked: Vec::new(),
            deferred_groups: BTreeSet::new(),
            numbers: BTreeMap::new(),
            lines: 0,
            imported: 0,
            existed: 0,
            refused: 0,
            setups: 0,
            progress: Progress::new("imported"),
        })
    }

    pub(super) async fn add(&mut self, mut text: String) -> Result<(), Failure> {
        if self.without_batch
            && let Ok(mut line) = serde_json::from_str::<Value>(&text)
            && let Some(Value::Object(metadata)) = line.get_mut("metadata")
        {
            metadata.remove(labels::BATCH);
            text = line.to_string();
        }

        self.lines += 1;
        match serde_json::from_str::<ImportHeader>(&text) {
            // Tasks of two queues could get the same id there.
            Ok(head)
                if self.into.is_some()
                    && *self.first_queue.get_or_insert_with(|| head.queue.clone()) != head.queue =>
            {
                self.refuse(self.lines, "with --into, all tasks must come from one queue")
            }
            Ok(head) if head.setup.is_some() => self.set_up(head.queue, text).await?,
            Ok(head) if self.defers(&head) => self.blocked.push(Line { number: self.lines, head, text }),
            Ok(head) => self.push(Line { number: self.lines, head, text }).await?,
            Err(_) if text.trim().is_empty() => {}
            Err(_) if let Some(unmarked) = text.strip_prefix(UNCERTAIN) => {
                let head = serde_json::from_str::<ImportHeader>(unmarked);
                self.refused_tasks.extend(head.map(|head| head.id));
                self.refuse(self.lines, IN_TRANSIT);
            }
            Err(_) => self.refuse(self.lines, "this line was not written by `z4t task export`"),
        }
        Ok(())
    }

    /// Returns whether a line must wait for the end of the input, when the new ids of all dependencies are known.
    fn defers(&mut self, head: &ImportHeader) -> bool {
        if !head.after.is_empty() || head.is_follow_up() {
            return true;
        }

        // The group may be serial, so a running worker must not get its later tasks first.
        let group = head.group.clone().map(|group| (head.queue.clone(), group));
        if head.all_after.is_empty() {
            return group.is_some_and(|group| self.deferred_groups.contains(&group));
        }
        self.deferred_groups.extend(group);
        true
    }

    /// Sends all lines that are left. Returns how many were refused in all.
    pub(super) async fn flush(&mut self) -> Result<u64, Failure> {
        self.send().await?;
        for mut line in in_import_order(std::mem::take(&mut self.blocked)) {
            // A host knows only the refusals within one queue, so we must learn those of the previous queue first.
            // Nor does it refuse a task that runs after a failure.
            let may_be_released = line.head.runs_after_failure && {
                let dependencies = BTreeSet::from_iter(&line.head.after);
                self.batch.0.iter().any(|unsent| dependencies.contains(&unsent.head.id))
            };
            if self.is_in_other_queue(&line) || may_be_released {
                self.send().await?;
            }
            if let Some(problem) = self.dependency_problem(&line.head).await? {
                if let Ok(id) = line.head.id.parse()
                    && self.is_back(id).await?
                {
                    self.known.insert(id);
                    self.existed += 1;
                } else {
                    self.refuse_task(&line, &problem);
                }
                continue;
            }

            let renumber = |text: &String| Some(self.renumbered(text.parse().ok()?)?.to_string());
            if let Ok(mut fields) = serde_json::from_str::<serde_json::Map<_, _>>(&line.text) {
                for (name, ids) in [("after", &line.head.after), ("all_after", &line.head.all_after)] {
                    if !ids.is_empty() {
                        let renumbered = ids.iter().map(|id| renumber(id).unwrap_or_else(|| id.clone()));
                        fields.insert(name.into(), renumbered.collect());
                    }
                }
                line.text = json!(fields).to_string();
            }
            let is_new_queue = renumber(&line.head.id).is_none();
            self.push(line).await?;
            let dependencies =
                self.batch.0.iter().map(|line| line.head.after.len().max(line.head.all_after.len()));
            if is_new_queue || dependencies.sum::<usize>() >= BATCH_TASKS {
                self.send().await?;
            }
        }
        self.send().await?;
        self.progress.clear();
        self.warn_of_lost_batches().await;
        Ok(self.refused)
    }

    /// Returns the new id for an old one, if a task of its queue was imported.
    fn renumbered(&self, id: TaskId) -> Option<TaskId> {
        Some(TaskId::new(id.created_at(), *self.numbers.get(&id.queue())?, id.counter()))
    }

    /// Returns why a task would not wait for one of its dependencies as it did before.
    async fn dependency_problem(&mut self, head: &ImportHeader) -> Result<Option<String>, Failure> {
        if let Some(id) = head.after.iter().find(|id| self.refused_tasks.contains(*id)) {
            return Ok(Some(format!("dependency {id} {REFUSED}")));
        }

        for old in head.after.iter().filter_map(|id| id.parse::<TaskId>().ok()) {
            let new = self.renumbered(old).unwrap_or(old);
            if self.known.contains(&old) {
                continue;
            }

            let is_outcome_known = self.is_own_history && new == old;
            if !is_outcome_known {
                match self.state(new).await? {
                    None => return Ok(Some(format!("dependency {old} {MISSING}"))),
                    Some(TaskState::Cancelled) => {}
                    Some(_) => {
                        self.known.insert(old);
                        continue;
                    }
                }
            }
            if head.runs_after_failure
                && self.expects_other_files
                && let Some(fate) = self.possible_removal(new).await?
            {
                return Ok(Some(format!("dependency {old} {fate}, {RELEASES}")));
            }
        }
        Ok(None)
    }

    /// Returns what we know about a task, if it was cancelled or purged, or may have been.
    async fn possible_removal(&mut self, id: TaskId) -> Result<Option<&'static str>, Failure> {
        if self.unremoved.contains(&id) {
            return Ok(None);
        }

        // A dead task counts as cancelled once it has moved to its dead-letter queue.
        let has_moved =
            async || self.client.get(id).await.is_ok_and(|task| task.metadata.contains_key(labels::MOVED_TO));
        let fate = match self.client.dependency_outcome(id).await {
            Ok(WaitResult::Cancelled { .. }) => (!has_moved().await).then_some("was cancelled or purged"),
            Ok(_) => None,
            Err(error) => match error.kind() {
                ErrorKind::NotFound => Some("is gone and may have been purged"),
                ErrorKind::Denied => Some("is in a queue that you may not read, and may have been purged"),
                _ => return Err(error.into()),
            },
        };
        if fate.is_none() {
            self.unremoved.insert(id);
        }
        Ok(fate)
    }

    /// Returns whether an earlier import has brought a task back.
    async fn is_back(&self, old: TaskId) -> Result<bool, Failure> {
        // Under any other ID, a different task could be stored.
        let keeps_id =
            self.is_own_history && self.into.is_none() && self.renumbered(old).is_none_or(|new| new == old);
        Ok(keeps_id && self.state(old).await?.is_some_and(|state| state != TaskState::Cancelled))
    }

    /// Returns the state of a task, if it is stored and we may see it.
    async fn state(&self, id: TaskId) -> Result<Option<TaskState>, Failure> {
        match self.client.get(id).await {
            Ok(task) => Ok(Some(task.state)),
            Err(error) if [ErrorKind::NotFound, ErrorKind::Denied].contains(&error.kind()) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// A task that cannot rejoin its batch loses its label. One task that we can still read tells us about the others.
    async fn warn_of_lost_batches(&mut self) {
        for ((queue, batch), ids) in std::mem::take(&mut self.members) {
            let Some(&last) = ids.last() else { continue };
            let verdict = match self.client.get(last).await {
                Ok(task) if task.metadata.contains_key(labels::BATCH) => continue,
                Ok(_) => "could not rejoin",
                Err(_) => "may not have rejoined",
            };
            let tasks = things(ids.len() as u64, "task");
            let what =
                format!("{tasks} in {queue} {verdict} batch {batch}; its callbacks don't wait for them");
            output::talk_of("warning", TextTone::Warn, what);
        }
    }

    pub(super) async fn finish(mut self, z4: &Session) -> Result<(), Failure> {
        self.flush().await?;
        let Self { imported, existed, refused, setups, .. } = self;
        if imported + existed + refused + setups == 0 {
            return Err(Failure::Failed(NO_TASKS.to_owned()));
        }
        match z4.is_json() {
            true => output::json(&json!({ "imported": imported, "existed": existed, "refused": refused }))?,
            false => output::line(format_args!(
                "{} imported, {} there already, {} refused",
                things(imported, "task"),
                count(existed),
                count(refused)
            ))?,
        }
        if refused == 0 { Ok(()) } else { Err(Failure::Partly(1)) }
    }

    async fn set_up(&mut self, queue: String, line: String) -> Result<(), Failure> {
        let queue = self.into.clone().unwrap_or(queue);
        let part = self
            .client
            .import_setup(ImportSetupRequest { queue: queue.clone(), line, dry_run: false })
            .await?;
        self.setups += 1;
        match (part.existed, part.differs) {
            (false, _) => output::talk(format_args!("brought back {}", part.what)),
            (true, false) => output::talk(format_args!("there already: {}", part.what)),
            (true, true) => self.refuse(
                self.lines,
                &format!("{queue} has different settings now, so these are not imported: {}", part.what),
            ),
        }
        Ok(())
    }

    /// Returns whether the lines that wait to be sent are for another queue than `line`.
    fn is_in_other_queue(&self, line: &Line) -> bool {
        self.batch.0.last().is_some_and(|last| last.head.queue != line.head.queue)
    }

    async fn push(&mut self, line: Line) -> Result<(), Failure> {
        let (lines, bytes) = &self.batch;
        if lines.len() == BATCH_TASKS
            || bytes + line.text.len() > BATCH_BYTES
            || self.is_in_other_queue(&line)
        {
            self.send().await?;
        }
        self.known.extend(line.head.id.parse::<TaskId>());
        self.batch.1 += line.text.len();
        self.batch.0.push(line);
        Ok(())
    }

    async fn send(&mut self) -> Result<(), Failure> {
        let (mut batch, _) = std::mem::take(&mut self.batch);
        let Some(queue) = batch.first().map(|first| self.into.as_ref().unwrap_or(&first.head.queue).clone())
        else {
            return Ok(());
        };
        let lines = batch.iter_mut().map(|line| std::mem::take(&mut line.text)).collect();
        let results = self
            .client
            .import_tasks(ImportTasksRequest { queue: queue.clone(), lines, ..Default::default() })
            .await?
            .tasks;
        for (line, task) in batch.iter().zip(results) {
            let old = line.head.id.parse::<TaskId>().ok();
            let (Some(old), Ok(new)) = (old, task.id.parse::<TaskId>()) else {
                if let Some(old) = old {
                    self.known.remove(&old);
                }
                self.refuse_task(line, &task.error);
                continue;
            };
            if let Some(batch) = line.head.open_batch().filter(|_| !task.existed) {
                self.members.entry((queue.clone(), batch.to_owned())).or_default().push(new);
            }
            self.numbers.insert(old.queue(), new.queue());
            *if task.existed { &mut self.existed } else { &mut self.imported } += 1;
        }
        self.progress.at(self.imported, None);
        Ok(())
    }

    fn refuse_task(&mut self, line: &Line, why: &str) {
        self.refused_tasks.insert(line.head.id.clone());
        self.refuse(line.number, why);
    }

    fn refuse(&mut self, line: u64, why: &str) {
        self.refused += 1;
        self.progress.clear();
        output::talk(format_args!("line {line}: {why}"));
    }
}

/// Sorts lines so that each task follows its dependencies. Ids alone can't do that, since the clock may have been set.
fn in_import_order(mut lines: Vec<Line>) -> Vec<Line> {
    // Follow-ups go last, so that they take neither the room nor the keys of the tasks that were there before them.
    lines.sort_by_cached_key(|line| (line.head.is_follow_up(), line.head.id.clone()));
    let positions: BTreeMap<_, _> =
        lines.iter().enumerate().map(|(at, line)| (line.head.id.clone(), at)).collect();

    // This is a depth-first search. Each line is visited once, so even a handwritten cycle ends.
    let mut unvisited = Vec::from_iter(lines.into_iter().map(Some));
    let mut sorted = Vec::with_capacity(unvisited.len());
    for start in 0..unvisited.len() {
        let mut path = Vec::from_iter(unvisited[start].take());
        while let Some(line) = path.last() {
            let mut dependencies = line.head.after.iter().chain(&line.head.all_after);
            match dependencies.find_map(|id| unvisited[*positions.get(id)?].take()) {
                Some(dependency) => path.push(dependency),
                None => sorted.extend(path.pop()),
            }
        }
    }
    sorted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_is_imported_after_its_dependencies_whatever_their_ids() {
        let line = |(id, after): (&str, &[&str])| {
            let text = json!({ "id": id, "queue": "mail", "after": after }).to_string();
            Line { number: 0, head: serde_json::from_str(&text).expect("is valid"), text }
        };
        let lines = [
            ("a", &["c", "gone"][..]),
            ("b", &["a"]),
            ("c", &["d"]),
            ("d", &[]),
            ("y", &["z"]),
            ("z", &["y"]),
        ];
        let sorted = in_import_order(lines.map(line).into());
        assert_eq!(String::from_iter(sorted.into_iter().map(|line| line.head.id)), "dcabzy");
    }
}
