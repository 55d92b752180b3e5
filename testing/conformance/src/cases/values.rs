//! Values between languages (ADR-0084): each arrives intact, or is refused with a clear error.
//!
//! Each test has one program, which is both a producer and a worker. It pushes every sample to the workers of all
//! tests, and reads the results that they echo. The producer's test judges the results, and the worker's test judges
//! what its handlers have seen: a mistake in reading could otherwise cancel out one in writing.

mod samples;

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::{Value, json};
use z4_client::{ListTasks, NewTask, StoredTask, TaskId, TaskState};
use z4_testkit::say;

use crate::languages::Language;
use crate::program::NO_SUCH_VALUE;
use crate::remote_program::{RemoteProgram, id_of, text_of};
use crate::test_case::{TestCase, summary};
use crate::value::{ReadAs, TaggedValue};
use samples::{CULPRIT, Expectation, Sample};

/// One sample on its way from the test's program to a worker.
struct Crossing<'a> {
    sample: &'a Sample,
    worker: Language,
    read_as: ReadAs,
    expectation: Expectation,
}

pub(super) async fn awkward_values_cross_between_all_languages(test: &TestCase<'_>) -> Result<()> {
    let mut program = value_worker(test).await?;
    test.meet_others().await?;

    // The others need our worker, so a wrong value must not end the test early.
    let samples = samples::all();
    let mut mistakes = Vec::new();
    let mut pushed = Vec::new();
    for crossing in crossings(test, &samples) {
        match push(test, &mut program, &crossing).await {
            Ok(id) => pushed.extend(id.map(|id| (id, crossing))),
            Err(error) => mistakes.push(format!("{}: {error:#}", crossing.name())),
        }
    }

    let mut returned = 0;
    for (id, crossing) in &pushed {
        match read_result(test, &mut program, *id, crossing).await {
            Ok(has_returned) => returned += usize::from(has_returned),
            // Each further sample would wait for a minute too.
            Err(error) if test.admin.get(*id).await?.state == TaskState::Due => {
                bail!("the worker of {} is gone: {error:#}", crossing.worker)
            }
            Err(error) => mistakes.push(format!("{}: {error:#}", crossing.name())),
        }
    }

    test.meet_others().await?;
    mistakes.extend(check_received(test, &program, &samples).await?);
    ensure!(mistakes.is_empty(), "{} mistakes:\n    {}", mistakes.len(), mistakes.join("\n    "));
    say!("{}: {} values, {returned} round trips intact, the others refused", test.language, samples.len());
    Ok(())
}

pub(super) async fn old_payloads_are_read_and_damaged_ones_are_never_acked(
    test: &TestCase<'_>,
) -> Result<()> {
    let worker = value_worker(test).await?;
    let add = async |read_as, payload: &'static [u8]| {
        test.admin.create(&queue(test.language, read_as), NewTask::new(payload).max_attempts(2)).await
    };

    for (payload, read_as, expected) in samples::stored_by_0_2_0(reads_any_value(test.language)) {
        let id = add(read_as, payload.as_bytes()).await?;
        test.ends_as(id, TaskState::Done).await.with_context(|| format!("{payload:?} as {read_as:?}"))?;
        ensure_same(&expected, &worker.event("value", Some(id)).await?["value"])?;
    }

    for (payload, read_as) in samples::undecodable(test.language) {
        let name = format!("{} as {read_as:?}", payload.escape_ascii());
        let id = add(read_as, payload).await?;
        let task = test.ends_as(id, TaskState::Dead).await.with_context(|| name.clone())?;
        ensure!(task.failures == 2, "{name} should be retried, but {}", summary(&task));
        ensure!(worker.printed().event("value", Some(id)).is_none(), "{name} has reached the handler");
    }
    Ok(())
}

impl Crossing<'_> {
    fn name(&self) -> String {
        format!("{:.80} to {} as {:?}", json!(self.sample.value).to_string(), self.worker, self.read_as)
    }
}

/// Starts a program with a handler and a queue for each way to read a value.
async fn value_worker(test: &TestCase<'_>) -> Result<RemoteProgram> {
    let mut handlers = Vec::new();
    for read_as in ReadAs::ALL {
        let queue = queue(test.language, read_as);
        test.create_queue(&queue).await?;
        handlers.push(json!({ "queues": [queue], "concurrency": 4, "as": read_as }));
    }

    let mut program = test.program().await?;
    program.order(json!({ "order": "work", "handlers": handlers, "drain_ms": 120_000 })).await?;
    Ok(program)
}

fn queue(worker: Language, read_as: ReadAs) -> String {
    format!("{worker}-{read_as:?}").to_lowercase()
}

/// Returns whether `any` follows the label `z4-string` in this language. In the others, it means JSON.
fn reads_any_value(language: Language) -> bool {
    language.is_typescript() || language == Language::Go
}

fn crossings<'a>(test: &TestCase<'_>, samples: &'a [Sample]) -> Vec<Crossing<'a>> {
    let mut all = Vec::new();
    for sample in samples {
        for &worker in &test.tools.clients {
            let expectation = sample.expectation(test.language);
            all.push(Crossing { sample, worker, read_as: sample.read_as(), expectation });

            // A string also goes to the readers that are not told to expect one.
            let TaggedValue::String(text) = &sample.value else { continue };
            let is_quoted = test.language.is_typescript();
            let is_container = matches!(serde_json::from_str(text), Ok(Value::Object(_) | Value::Array(_)));
            if is_quoted || reads_any_value(worker) {
                let is_ambiguous = is_container && !is_quoted;
                let expectation = if is_ambiguous { Expectation::RefusedByReader } else { expectation };
                all.push(Crossing { sample, worker, read_as: ReadAs::Any, expectation });
            }
        }
    }
    all
}

/// Pushes a sample. Returns `None` if the client was right not to.
async fn push(
    test: &TestCase<'_>,
    program: &mut RemoteProgram,
    crossing: &Crossing<'_>,
) -> Result<Option<TaskId>> {
    let Crossing { sample, worker, read_as, expectation } = *crossing;
    let order = json!({
        "order": "push_value", "queue": queue(worker, read_as), "value": sample.value, "max_attempts": 1,
        "metadata": { "sample": sample.number.to_string(), "from": test.language.to_string() },
    });

    let error = match program.answer(order).await? {
        Ok(_) if expectation == Expectation::RefusedByWriter => bail!("the push should have been refused"),
        Ok(answer) => return id_of(&answer["id"]).map(Some),
        Err(error) => error,
    };
    if error["reason"] == NO_SUCH_VALUE && sample.is_missing_in(test.language) {
        return Ok(None);
    }

    let may_refuse = matches!(expectation, Expectation::RefusedByWriter | Expectation::IntactOrRefused);
    ensure!(may_refuse && error["reason"] != NO_SUCH_VALUE, "the push has failed: {error}");
    let needs_path = json!(sample.value).to_string().contains(CULPRIT);
    let is_clear = text_of(&error["message"]).contains(if needs_path { CULPRIT } else { " " });
    ensure!(is_clear, "the error does not say what is wrong: {error}");
    Ok(None)
}

/// Waits for the end of a crossing. Returns whether the value has come back, and was not refused.
async fn read_result(
    test: &TestCase<'_>,
    program: &mut RemoteProgram,
    id: TaskId,
    crossing: &Crossing<'_>,
) -> Result<bool> {
    let Crossing { sample, expectation, .. } = *crossing;
    let answer = program
        .answer(json!({ "order": "wait_value", "id": id.to_string(), "as": sample.read_as() }))
        .await?;
    let task = test.admin.get(id).await?;
    if let TaggedValue::String(text) = &sample.value {
        let stored = if test.language.is_typescript() { json!(text).to_string() } else { text.clone() };
        ensure!(task.payload == stored, "0.2.0 stored other bytes than {:?}", task.payload);
    }

    match answer {
        Ok(_) if expectation == Expectation::RefusedByReader => bail!("the worker should have refused it"),
        Ok(answer) => ensure_same(&sample.value, &answer["value"]).context("the result").map(|()| true),
        Err(error) => {
            ensure!(expectation != Expectation::Intact, "{error}; {}", summary(&task));
            let why = task.last_error.as_deref().unwrap_or(text_of(&error["message"]));
            ensure!(!why.is_empty(), "it was refused without a reason");
            Ok(false)
        }
    }
}

/// Returns the mistakes in what this test's handlers have seen, from all producers.
async fn check_received(
    test: &TestCase<'_>,
    worker: &RemoteProgram,
    samples: &[Sample],
) -> Result<Vec<String>> {
    let mut mistakes = Vec::new();
    for read_as in ReadAs::ALL {
        for task in done_tasks(test, &queue(test.language, read_as)).await? {
            let sample = &samples[task.metadata["sample"].parse::<usize>()?];
            let event = worker.event("value", Some(task.id)).await?;
            if let Err(error) = ensure_same(&sample.value, &event["value"]) {
                mistakes.push(format!("the payload from {} as {read_as:?}: {error}", task.metadata["from"]));
            }
        }
    }
    Ok(mistakes)
}

async fn done_tasks(test: &TestCase<'_>, queue: &str) -> Result<Vec<StoredTask>> {
    let list = ListTasks {
        queue: queue.to_owned(),
        state: Some(TaskState::Done),
        page_size: 1_000,
        ..Default::default()
    };
    let page = test.admin.list(list).await?;
    ensure!(!page.items.is_empty() && page.next.is_none(), "{queue} should have one page of finished tasks");
    Ok(page.items)
}

fn ensure_same(sent: &TaggedValue, printed: &Value) -> Result<()> {
    let is_same = sent.is_same_as(&TaggedValue::from_program(printed)?);
    ensure!(is_same, "{:.200} has arrived as {:.200}", json!(sent).to_string(), printed.to_string());
    Ok(())
}
