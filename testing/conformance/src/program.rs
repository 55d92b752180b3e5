//! The program of the Rust client, as `README.md` describes it. It can also have a bug, to see that the cases find it.

use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::time::Duration;

use anyhow::{Result, bail};
use bytes::Bytes;
use futures_util::future::{join_all, select_all};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::process::Command;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use z4_client::{
    Client, ClientBuilder, Consumer, HandlerError, HandlerSuccess, Handlers, KeyPolicy, NewTask,
    SchedulePatch, ScheduleSet, StopReason, Task, WaitResult,
};
use z4_testkit::say;

use crate::remote_program::{base64, bytes_of, id_of, text_of};
use crate::value::{AsRustValue, ReadAs, TaggedValue};

/// The variable with the timeout of a program's calls.
pub(crate) const TIMEOUT_VARIABLE: &str = "Z4_CONFORMANCE_TIMEOUT_MS";

/// The reason of the error for a value that a language does not have.
pub(crate) const NO_SUCH_VALUE: &str = "NO_SUCH_VALUE";

static GATE: LazyLock<watch::Sender<bool>> = LazyLock::new(watch::Sender::default);

/// A mistake that the author of a client could make.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Bug {
    /// It does not wait for the handler, as with a forgotten `await`.
    AcksEarly,
    /// It takes payloads for text.
    DecodesPayloads,
    /// It reads tokens with arithmetic of 32 bits.
    CutsTokens,
}

#[derive(Deserialize)]
struct Work {
    handlers: Vec<Handler>,
    drain_ms: u64,
    #[serde(flatten)]
    manner: Manner,
}

/// How a worker treats all its tasks.
#[derive(Clone, Copy, Default, Deserialize)]
#[serde(default)]
struct Manner {
    quiet: bool,
    broken: bool,
}

#[derive(Deserialize)]
struct Handler {
    queues: Vec<String>,
    concurrency: usize,
    lease_ms: Option<u64>,
    types: Option<Vec<String>>,
    #[serde(rename = "as")]
    read_as: Option<ReadAs>,
}

pub(crate) fn run(bug: Option<Bug>) -> Result<()> {
    // With one thread, a handler that blocks stops the whole runtime.
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let timeout = Duration::from_millis(std::env::var(TIMEOUT_VARIABLE)?.parse()?);
    let client = ClientBuilder::from_env()?.timeout(timeout).build()?;
    say!("{}", json!({ "event": "started" }));

    for line in std::io::stdin().lines() {
        match runtime.block_on(obey(&client, &serde_json::from_str(&line?)?, bug)) {
            Ok(answer) => say!("{}", json!({ "ok": answer })),
            Err(error) => say!("{}", json!({ "error": described(&error) })),
        }
    }
    runtime.shutdown_background();
    Ok(())
}

async fn obey(client: &Client, order: &Value, bug: Option<Bug>) -> Result<Value> {
    let queue = text_of(&order["queue"]);
    let id = id_of(&order["id"]);
    let list = |name: &str| order[name].as_array().into_iter().flatten();

    Ok(match text_of(&order["order"]) {
        "push" => json!({ "id": client.create(queue, new_task(&order["task"])?).await?.to_string() }),
        "push_many" => {
            let created =
                client.create_batch(queue, list("tasks").map(new_task).collect::<Result<_>>()?).await?;
            json!({ "ids": created.into_iter().map(|id| Ok(id?.to_string())).collect::<Result<Value>>()? })
        }
        "push_concurrently" => {
            let push = async |task| match client.create(queue, task).await {
                Ok(id) => json!({ "id": id.to_string() }),
                Err(error) => json!({ "error": described(&error.into()) }),
            };
            let tasks = list("tasks").map(new_task).collect::<Result<Vec<_>>>()?;
            json!({ "answers": join_all(tasks.into_iter().map(push)).await })
        }
        "get" => {
            let task = client.get(id?).await?;
            json!({ "state": format!("{:?}", task.state).to_lowercase(), "payload": base64(task.payload) })
        }
        "wait" => match client.wait(id?, Some(Duration::from_secs(60))).await? {
            WaitResult::Done(result) => json!({ "result": base64(result) }),
            other => bail!("{other:?}"),
        },
        "push_value" => {
            let task = with_options(task_with_value(&order["value"])?, order)?;
            json!({ "id": client.create(queue, task).await?.to_string() })
        }
        "wait_value" => {
            let waited = client.wait(id?, Some(Duration::from_secs(60))).await?;
            let value = match (ReadAs::deserialize(&order["as"])?, &waited) {
                (ReadAs::Bytes, WaitResult::Done(result)) => TaggedValue::Bytes(base64(result)),
                (ReadAs::String, _) => TaggedValue::String(waited.text()?),
                _ => TaggedValue::from_json(&waited.json()?),
            };
            json!({ "value": value })
        }
        "cancel" => client.cancel(&[id?]).await?.remove(0).map(|()| json!({}))?,
        "explain" => json!({ "text": client.explain(id?).await?.because }),
        "declare" => {
            let mut set = ScheduleSet::new(text_of(&order["set"]));
            for each in list("schedules") {
                let patch =
                    SchedulePatch::new().cron(text_of(&each["cron"])).payload(bytes_of(&each["payload"])?);
                set = set.schedule(text_of(&each["queue"]), text_of(&each["name"]), patch);
            }
            let done = client.declare_schedules(set).await?;
            json!({ "created": done.created.len(), "updated": done.updated.len(), "deleted": done.deleted.len() })
        }
        "work" => work(client, Work::deserialize(order)?, bug).map(|()| json!({}))?,
        "open_gate" => {
            GATE.send_replace(true);
            json!({})
        }
        other => bail!("there is no order {other:?}"),
    })
}

fn new_task(fields: &Value) -> Result<NewTask> {
    with_options(NewTask::new(bytes_of(&fields["payload"])?).task_type(text_of(&fields["type"])), fields)
}

fn task_with_value(value: &Value) -> Result<NewTask> {
    let described = TaggedValue::deserialize(value)?;
    // The standard library has no type for RFC 3339, and a `String` is always valid.
    if described.contains(|part| matches!(part, TaggedValue::Time(_) | TaggedValue::InvalidString)) {
        bail!(NO_SUCH_VALUE);
    }
    Ok(match described {
        TaggedValue::String(text) => NewTask::text(text),
        TaggedValue::Bytes(_) => NewTask::new(bytes_of(&value["v"])?),
        other => NewTask::json(&AsRustValue(&other))?,
    })
}

fn with_options(mut task: NewTask, fields: &Value) -> Result<NewTask> {
    if let Some(key) = fields["key"].as_str() {
        task = task.key(key, KeyPolicy::default());
    }
    if let Some(delay) = fields["delay_ms"].as_u64() {
        task = task.delay(Duration::from_millis(delay));
    }
    if let Some(attempts) = fields["max_attempts"].as_u64() {
        task = task.max_attempts(attempts.try_into()?);
    }
    if let Some(limit) = fields["time_limit_ms"].as_u64() {
        task = task.time_limit(Duration::from_millis(limit));
    }

    let metadata = Option::<BTreeMap<String, String>>::deserialize(&fields["metadata"])?;
    Ok(metadata.into_iter().flatten().fold(task, |task, (key, value)| task.metadata(key, value)))
}

fn work(client: &Client, Work { handlers, drain_ms, manner }: Work, bug: Option<Bug>) -> Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut consumers = Vec::new();
    for Handler { queues, concurrency, lease_ms, types, read_as } in handlers {
        let mut builder = client.consumer(&queues[0]).concurrency(concurrency);
        for queue in &queues[1..] {
            builder = builder.and(queue);
        }
        if let Some(lease) = lease_ms {
            builder = builder.lease_duration(Duration::from_millis(lease));
        }
        let builder = builder.drain_timeout(Duration::from_millis(drain_ms));
        let builder = builder.on_warning(|text| eprintln!("{text}"));

        let handler = move |task| handle_with_bug(task, manner, bug);
        consumers.push(match (read_as, types) {
            (Some(read_as), _) => builder.run(move |task| echo_value(task, read_as))?,
            (None, Some(types)) => {
                builder.run_by_type(types.iter().fold(Handlers::new(), |all, name| all.on(name, handler)))?
            }
            (None, None) => builder.run(handler)?,
        });
    }

    tokio::spawn(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = select_all(consumers.iter().map(|consumer| Box::pin(consumer.ended()))) => {}
        }
        let error =
            join_all(consumers.into_iter().map(Consumer::drain)).await.into_iter().find_map(Result::err);
        say!("{}", json!({ "event": "ended", "error": error.map(|error| described(&error.into())) }));
        std::process::exit(0);
    });
    Ok(())
}

async fn echo_value(task: Task, read_as: ReadAs) -> Result<HandlerSuccess, HandlerError> {
    let (value, success) = match read_as {
        ReadAs::String => (TaggedValue::String(task.text()?), HandlerSuccess::text(task.text()?)),
        ReadAs::Bytes => {
            (TaggedValue::Bytes(base64(&task.payload)), HandlerSuccess::new().result(task.payload))
        }
        ReadAs::Any => {
            let value: Value = task.json()?;
            (TaggedValue::from_json(&value), HandlerSuccess::json(&value)?)
        }
    };
    say!("{}", json!({ "event": "value", "id": task.id.to_string(), "value": value }));
    Ok(success)
}

async fn handle_with_bug(
    mut task: Task,
    manner: Manner,
    bug: Option<Bug>,
) -> Result<Option<Bytes>, HandlerError> {
    match bug {
        Some(Bug::AcksEarly) => {
            tokio::spawn(handle(task, manner));
            return Ok(None);
        }
        Some(Bug::DecodesPayloads) => {
            task.payload = String::from_utf8_lossy(&task.payload).into_owned().into()
        }
        Some(Bug::CutsTokens) => task.token.0 &= u64::from(u32::MAX),
        None => {}
    }
    handle(task, manner).await
}

async fn handle(task: Task, manner: Manner) -> Result<Option<Bytes>, HandlerError> {
    if !manner.quiet {
        let (id, token) = (task.id.to_string(), task.token.0.to_string());
        say!(
            "{}",
            json!({ "event": "begin", "id": id, "queue": task.queue, "type": task.task_type, "token": token })
        );
    }

    let span = Duration::from_millis(task.metadata.get("ms").and_then(|ms| ms.parse().ok()).unwrap_or(0));
    let action = if manner.broken { "fail" } else { task.metadata.get("do").map_or("", String::as_str) };
    match action {
        "echo" => return Ok(Some(task.payload)),
        "sleep" => tokio::time::sleep(span).await,
        "block" => std::thread::sleep(span),
        "child" => {
            let status = Command::new("sh").args(["-c", &task.metadata["script"]]).status().await?;
            if !status.success() {
                return Err(HandlerError::new(format!("the child has failed: {status}")));
            }
        }
        "gate" => {
            drop(GATE.subscribe().wait_for(|is_open| *is_open).await);
            return Ok(Some(task.payload));
        }
        "until_stop" => {
            task.attempt.progress("waiting");
            let reason = match task.attempt.stopped().await {
                StopReason::Cancelled => "cancelled",
                StopReason::Expired => "expired",
                StopReason::TimeLimit => "time_limit",
                StopReason::Stopping => "stopping",
                _ => "lease_lost",
            };
            say!("{}", json!({ "event": "stop", "id": task.id.to_string(), "reason": reason }));
            return Err(HandlerError::give_back());
        }
        "fail" => return Err(HandlerError::new("planned failure")),
        "give_up" => return Err(HandlerError::new("planned failure").for_good()),
        "panic" => panic!("planned panic"),
        "crash" => std::process::exit(9),
        _ => {}
    }
    Ok(None)
}

fn described(error: &anyhow::Error) -> Value {
    let reason = error.downcast_ref().map(z4_client::Error::reason).or(error.downcast_ref::<&str>().copied());
    json!({ "reason": reason, "message": format!("{error:#}") })
}
