//! The runner's side of the protocol: a running program, the orders for it, and what it has printed.

use std::collections::VecDeque;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use parking_lot::{Mutex, MutexGuard};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::{ChildStdin, ChildStdout};
use tokio::sync::Semaphore;
use z4_client::TaskId;
use z4_testkit::{Poller, Process, Signal, TIMEOUT};

/// How long a case waits for anything. That is longer than the timeout of the programs' calls.
pub(crate) const WAIT: Poller = Poller::at_most(TIMEOUT).every(Duration::from_millis(50));

/// The same for the answer to an order. A case may give hundreds of them, one after the other.
const WAIT_FOR_ANSWER: Poller = Poller::at_most(TIMEOUT).every(Duration::from_millis(2));

/// An interpreter needs a whole core to start. Many at once would make the running cases miss their timeouts.
static STARTING: Semaphore = Semaphore::const_new(2);

/// What a program has printed.
#[derive(Default)]
pub(crate) struct ProgramOutput {
    pub(crate) begun: Vec<HandlerCall>,
    /// All other events.
    events: Vec<Value>,
    answers: VecDeque<Value>,
    /// Set when there will be no more lines: why not.
    pub(crate) end: Option<String>,
}

impl ProgramOutput {
    pub(crate) fn event(&self, name: &str, id: Option<TaskId>) -> Option<Value> {
        self.events.iter().find(|event| event["event"] == name && id_of(&event["id"]).ok() == id).cloned()
    }
}

/// A call of the handler.
#[derive(Debug, Clone)]
pub(crate) struct HandlerCall {
    pub(crate) id: TaskId,
    pub(crate) queue: String,
    pub(crate) task_type: String,
    pub(crate) token: String,
}

/// A running program. Dropping it kills it with SIGKILL.
pub(crate) struct RemoteProgram {
    pub(crate) process: Process,
    input: ChildStdin,
    printed: Arc<Mutex<ProgramOutput>>,
}

impl RemoteProgram {
    pub(crate) async fn start(command: Command, log: &Path) -> Result<Self> {
        let _turn = STARTING.acquire().await?;
        let mut process = Process::new(command, log);
        let (input, output) = process.start_piped()?;
        let remote = Self { process, input: ChildStdin::from_std(input)?, printed: Arc::default() };

        let output = ChildStdout::from_std(output)?;
        let printed = Arc::clone(&remote.printed);
        tokio::spawn(async move {
            let end = read(output, &printed).await.err().map(|error| format!("{error:#}"));
            printed.lock().end = Some(end.unwrap_or_else(|| "the program has exited".to_owned()));
        });
        remote.event("started", None).await?;
        Ok(remote)
    }

    /// Gives an order, and returns the `ok` or the `error` of its answer.
    pub(crate) async fn answer(&mut self, order: Value) -> Result<Result<Value, Value>> {
        // Node's `readline` ends a line at this character.
        let line = format!("{order}\n").replace('\u{2028}', "\\u2028");
        self.input.write_all(line.as_bytes()).await.context("the program takes no orders")?;
        let what = format!("it answers {}", order["order"]);
        let mut answer = self.poll(WAIT_FOR_ANSWER, &what, |printed| printed.answers.pop_front()).await?;
        Ok(if answer["error"].is_null() { Ok(answer["ok"].take()) } else { Err(answer["error"].take()) })
    }

    /// Gives an order that must succeed.
    pub(crate) async fn order(&mut self, order: Value) -> Result<Value> {
        let name = order["order"].clone();
        self.answer(order).await?.map_err(|error| anyhow!("{name} has failed: {error}"))
    }

    /// Gives an order that must fail, and returns the error.
    pub(crate) async fn refusal(&mut self, order: Value) -> Result<Value> {
        self.answer(order.clone()).await?.err().with_context(|| format!("{order} should have failed"))
    }

    pub(crate) async fn push(&mut self, queue: &str, task: Value) -> Result<TaskId> {
        id_of(&self.order(push_order(queue, task)).await?["id"])
    }

    pub(crate) async fn push_many(&mut self, queue: &str, tasks: Vec<Value>) -> Result<Vec<TaskId>> {
        let answer = self.order(json!({ "order": "push_many", "queue": queue, "tasks": tasks })).await?;
        let ids = answer["ids"].as_array().context("the answer has no ids")?;
        ensure!(ids.len() == tasks.len(), "{} tasks have got {} ids", tasks.len(), ids.len());
        ids.iter().map(id_of).collect()
    }

    /// Starts a worker with one handler.
    pub(crate) async fn work(&mut self, handler: Value) -> Result<()> {
        self.order(json!({ "order": "work", "handlers": [handler], "drain_ms": 120_000 })).await.map(drop)
    }

    pub(crate) async fn open_gate(&mut self) -> Result<()> {
        self.order(json!({ "order": "open_gate" })).await.map(drop)
    }

    pub(crate) fn printed(&self) -> MutexGuard<'_, ProgramOutput> {
        self.printed.lock()
    }

    /// Returns how often the handler was called for a task.
    pub(crate) fn runs(&self, id: TaskId) -> usize {
        self.printed().begun.iter().filter(|begin| begin.id == id).count()
    }

    /// Waits until the handler has been called for a task.
    pub(crate) async fn begins(&self, id: TaskId) -> Result<HandlerCall> {
        let find = |printed: &mut ProgramOutput| printed.begun.iter().find(|begin| begin.id == id).cloned();
        self.until(&format!("task {id} begins"), find).await
    }

    pub(crate) async fn begins_all(&self, ids: &[TaskId]) -> Result<()> {
        for id in ids {
            self.begins(*id).await?;
        }
        Ok(())
    }

    /// Waits until the handler of a task is told to stop, and checks the reason.
    pub(crate) async fn stops(&self, id: TaskId, reason: &str) -> Result<()> {
        let stop = self.event("stop", Some(id)).await?;
        ensure!(stop["reason"] == reason, "the handler was told {} instead of {reason}", stop["reason"]);
        Ok(())
    }

    /// Waits until the worker has ended and the program has exited. Returns the worker's error, or null.
    pub(crate) async fn ends(&mut self) -> Result<Value> {
        let mut ended = self.event("ended", None).await?;
        self.until("it exits", |printed| printed.end.clone()).await?;
        let status = self.process.wait()?;
        ensure!(status.success(), "the program has ended with {status}");
        Ok(ended["error"].take())
    }

    /// Sends SIGTERM, and returns how long the program takes to exit.
    pub(crate) async fn terminate(&mut self) -> Result<Duration> {
        let began = Instant::now();
        self.process.signal(Signal::TERM)?;
        self.ends().await?;
        Ok(began.elapsed())
    }

    /// Waits until `find` finds something in the output. Fails at once if no more can come.
    pub(crate) async fn until<T>(
        &self,
        what: &str,
        find: impl Fn(&mut ProgramOutput) -> Option<T>,
    ) -> Result<T> {
        self.poll(WAIT, what, find).await
    }

    async fn poll<T>(
        &self,
        poller: Poller,
        what: &str,
        find: impl Fn(&mut ProgramOutput) -> Option<T>,
    ) -> Result<T> {
        let look = async || {
            let mut printed = self.printed();
            find(&mut printed).map(Ok).or_else(|| printed.end.clone().map(Err))
        };
        match poller.until(what, look).await? {
            Ok(found) => Ok(found),
            Err(end) => bail!("waited until {what}, but {end} after {}", json!(self.printed().events.last())),
        }
    }

    pub(crate) async fn event(&self, name: &str, id: Option<TaskId>) -> Result<Value> {
        self.until(&format!("it prints `{name}`"), |printed| printed.event(name, id)).await
    }
}

async fn read(output: ChildStdout, printed: &Mutex<ProgramOutput>) -> Result<()> {
    let mut lines = BufReader::new(output).lines();
    while let Some(line) = lines.next_line().await? {
        let line: Value =
            serde_json::from_str(&line).with_context(|| format!("it has printed {line:.200}"))?;
        let mut printed = printed.lock();
        match line["event"].as_str() {
            None => printed.answers.push_back(line),
            Some("begin") => {
                let [queue, task_type, token] =
                    ["queue", "type", "token"].map(|name| text_of(&line[name]).to_owned());
                printed.begun.push(HandlerCall { id: id_of(&line["id"])?, queue, task_type, token });
            }
            Some(_) => printed.events.push(line),
        }
    }
    Ok(())
}

/// Returns a task whose handler does nothing.
pub(crate) fn empty() -> Value {
    json!({ "payload": "" })
}

pub(crate) fn push_order(queue: &str, task: Value) -> Value {
    Value::from_iter([("order", json!("push")), ("queue", json!(queue)), ("task", task)])
}

/// Returns an order that names only a task.
pub(crate) fn about(order: &str, id: TaskId) -> Value {
    json!({ "order": order, "id": id.to_string() })
}

pub(crate) fn text_of(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub(crate) fn id_of(value: &Value) -> Result<TaskId> {
    text_of(value).parse().ok().with_context(|| format!("{value} is not the id of a task"))
}

pub(crate) fn bytes_of(value: &Value) -> Result<Vec<u8>> {
    Ok(BASE64_STANDARD.decode(text_of(value))?)
}

pub(crate) fn base64(bytes: impl AsRef<[u8]>) -> String {
    BASE64_STANDARD.encode(bytes)
}
