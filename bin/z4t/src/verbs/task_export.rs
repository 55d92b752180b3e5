//! `task export QUEUE…` and `task import FILE`.
//!
//! An id contains the number of its queue, which may be another one after the import. So tasks that wait for others are
//! imported last, when the new numbers are known.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read};

use serde::Deserialize;
use serde_json::json;
use z4_client::Client;
use z4_proto::v1::{ExportTasksRequest, ImportTasksRequest};
use z4_types::TaskId;

use crate::failure::Failure;
use crate::output::{self, Progress, count, things};
use crate::session::Session;

const BATCH_TASKS: usize = 1_000;
const BATCH_BYTES: usize = 512 << 10;

/// The fields of a line that z4t needs. The server checks the others.
#[derive(Deserialize)]
struct Head {
    id: String,
    queue: String,
    #[serde(default)]
    after: Vec<String>,
}

struct Line {
    number: u64,
    head: Head,
    text: String,
}

/// Sends lines in batches, and reports those that are refused.
pub(super) struct Importer {
    client: Client,
    into: Option<String>,
    first_queue: Option<String>,
    /// Lines of one queue, and their size.
    batch: (Vec<Line>, usize),
    blocked: Vec<Line>,
    /// The new number of each queue, by its old one.
    numbers: BTreeMap<u32, u32>,
    lines: u64,
    imported: u64,
    existed: u64,
    refused: u64,
    progress: Progress,
}

pub(super) async fn export(z4: &Session, queues: &[String]) -> Result<(), Failure> {
    super::json_only(z4)?;
    for queue in queues {
        z4.client.get_queue(queue).await?;
        let mut after = String::new();
        loop {
            let lines =
                z4.client.export_tasks(ExportTasksRequest { queue: queue.clone(), after }).await?.lines;
            let Some(last) = lines.last() else { break };
            after =
                serde_json::from_str::<Head>(last).map_err(|error| Failure::Failed(error.to_string()))?.id;
            output::exactly(&lines.join("\n"))?;
        }
    }
    Ok(())
}

pub(super) async fn import(z4: &Session, file: &str, into: Option<String>) -> Result<(), Failure> {
    let unreadable = |error| Failure::Failed(format!("cannot read {file}: {error}"));
    let input: Box<dyn Read> = if file == "-" {
        Box::new(std::io::stdin())
    } else {
        Box::new(std::fs::File::open(file).map_err(unreadable)?)
    };
    let mut importer = Importer::new(z4, into)?;
    for line in BufReader::new(input).lines() {
        importer.add(line.map_err(unreadable)?).await?;
    }
    importer.finish(z4).await
}

impl Importer {
    pub(super) fn new(z4: &Session, into: Option<String>) -> Result<Self, Failure> {
        Ok(Self {
            client: z4.patient_client()?,
            into,
            first_queue: None,
            batch: (Vec::new(), 0),
            blocked: Vec::new(),
            numbers: BTreeMap::new(),
            lines: 0,
            imported: 0,
            existed: 0,
            refused: 0,
            progress: Progress::new("imported"),
        })
    }

    pub(super) async fn add(&mut self, text: String) -> Result<(), Failure> {
        self.lines += 1;
        match serde_json::from_str::<Head>(&text) {
            // Tasks of two queues could get the same id there.
            Ok(head)
                if self.into.is_some()
                    && *self.first_queue.get_or_insert_with(|| head.queue.clone()) != head.queue =>
            {
                self.refuse(self.lines, "with --into, all tasks must come from one queue")
            }
            Ok(head) if head.after.is_empty() => self.push(Line { number: self.lines, head, text }).await?,
            Ok(head) => self.blocked.push(Line { number: self.lines, head, text }),
            Err(_) if text.trim().is_empty() => {}
            Err(_) => self.refuse(self.lines, "this is not a line of `z4t task export`"),
        }
        Ok(())
    }

    pub(super) async fn finish(mut self, z4: &Session) -> Result<(), Failure> {
        self.send().await?;
        self.blocked.sort_by(|one, other| one.head.id.cmp(&other.head.id));
        for mut line in std::mem::take(&mut self.blocked) {
            let renumber = |text: &String| {
                let id: TaskId = text.parse().ok()?;
                Some(TaskId::new(id.created_at(), *self.numbers.get(&id.queue())?, id.counter()).to_string())
            };
            if let Ok(mut fields) = serde_json::from_str::<serde_json::Map<_, _>>(&line.text) {
                fields.insert(
                    "after".into(),
                    line.head.after.iter().map(|id| renumber(id).unwrap_or_else(|| id.clone())).collect(),
                );
                line.text = json!(fields).to_string();
            }
            let is_new_queue = renumber(&line.head.id).is_none();
            self.push(line).await?;
            if is_new_queue
                || self.batch.0.iter().map(|line| line.head.after.len()).sum::<usize>() >= BATCH_TASKS
            {
                self.send().await?;
            }
        }
        self.send().await?;
        self.progress.clear();
        let Self { imported, existed, refused, .. } = self;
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

    async fn push(&mut self, line: Line) -> Result<(), Failure> {
        let (lines, bytes) = &self.batch;
        if lines.len() == BATCH_TASKS
            || bytes + line.text.len() > BATCH_BYTES
            || lines.last().is_some_and(|last| last.head.queue != line.head.queue)
        {
            self.send().await?;
        }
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
        for (line, task) in
            batch.iter().zip(self.client.import_tasks(ImportTasksRequest { queue, lines }).await?.tasks)
        {
            let (Ok(old), Ok(new)) = (line.head.id.parse::<TaskId>(), task.id.parse::<TaskId>()) else {
                self.refuse(line.number, &task.error);
                continue;
            };
            self.numbers.insert(old.queue(), new.queue());
            *if task.existed { &mut self.existed } else { &mut self.imported } += 1;
        }
        self.progress.at(self.imported, None);
        Ok(())
    }

    fn refuse(&mut self, line: u64, why: &str) {
        self.refused += 1;
        self.progress.clear();
        output::talk(format_args!("line {line}: {why}"));
    }
}
