//! Watches the batches of a bucket: sweeps them, and notices when their tasks have ended (`batch.rs` in `z4-tasks`).

use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream;
use tokio::time::{Instant, sleep};
use z4_host::JobMonitor;
use z4_tasks::{Batch, BatchCommand};
use z4_types::{ErrorKind, Failure, TaskId};

use super::jobs::{Job, wait_until_released};
use crate::batches::BatchApi;

/// The pause between two looks is a tenth of the time since the last news, within these bounds. So a short batch gets
/// its callback at once, and a long one costs little.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// How many batches are looked at together.
const PAGE: usize = 100;
/// How many steps are in flight. They share a log entry, and each may sweep a thousand tasks.
const STEPS_IN_FLIGHT: usize = 16;
/// How long a shard that does not answer delays the batches that do not need it.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// The same for a step. Without it, a few stuck steps would use up the time of their whole page in every look.
const STEP_TIMEOUT: Duration = Duration::from_millis(1_500);

/// What a look has found, the least pressing first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Found {
    Nothing,
    /// Some batches wait for their tasks.
    Waiting,
    /// Steps were taken, and more may follow.
    Progress,
}

pub(super) async fn watch(mut job: Job, monitor: JobMonitor) {
    let mut news_at = Instant::now();
    loop {
        wait_until_released(&job.session, &monitor).await;
        let began = Instant::now();
        let mut batch_failure = None;
        let found = match look(&job, &mut batch_failure).await {
            Ok(found) => found,
            Err(failure) => {
                monitor.failed(&failure).await;
                continue;
            }
        };

        // The job does not back off for a single batch, because the others must go on.
        match batch_failure {
            Some(failure) => _ = monitor.record_failure(&failure),
            None => monitor.succeeded(),
        }
        let limit = match found {
            Found::Progress => continue,
            Found::Waiting => Some((news_at.elapsed() / 10).min(PAUSE_MAX)),
            Found::Nothing => None,
        };

        // Every follow-up of the bucket wakes us, and looking at many batches takes long.
        sleep((began.elapsed() * 4).clamp(PAUSE_MIN, PAUSE_MAX)).await;
        if job.wait(limit).await {
            news_at = Instant::now();
        }
    }
}

/// Looks at all batches. If some of them fail, it goes on, and leaves one error in `batch_failure`.
async fn look(job: &Job, batch_failure: &mut Option<Failure>) -> Result<Found, Failure> {
    let bucket = job.bucket;
    let mut found = Found::Nothing;
    let mut after = None;
    loop {
        let _turn = job.turns.acquire().await;
        let mut page = job.read(move |rows, _| z4_tasks::batches_in(rows, bucket, after, PAGE)).await?;
        after = page.get(PAGE - 1).map(|last| last.id);

        page.retain(|batch| batch.is_closed || batch.sweeps > 0);
        if !page.is_empty() {
            found = found.max(take_steps(job, page, batch_failure).await?);
        }
        if after.is_none() {
            return Ok(found);
        }
    }
}

async fn take_steps(
    job: &Job,
    page: Vec<Batch>,
    batch_failure: &mut Option<Failure>,
) -> Result<Found, Failure> {
    let batches = job.session.call().batches();
    let hasty = || BatchApi(batches.0.until(batches.0.deadline.sooner(READ_TIMEOUT)));
    let take_step = |id, step| async move {
        BatchApi(batches.0.until(batches.0.deadline.sooner(STEP_TIMEOUT))).step(id, step).await
    };
    let first = hasty().parts(&page).await;

    let version = batches.0.handle().registry().upgrade.current.cluster();
    let mut steps = Vec::new();
    let mut ending = Vec::new();
    let mut unconfirmed = Vec::new();
    for (batch, parts) in page.into_iter().zip(first) {
        let parts = match parts {
            Ok(parts) => parts,
            Err(failure) => {
                *batch_failure = Some(failure);
                continue;
            }
        };
        let next = batch.next_steps(&parts, version);
        if next.iter().any(BatchCommand::needs_confirmation) {
            unconfirmed.push((batch.id, next, parts));
            ending.push(batch);
        } else {
            steps.extend(next.into_iter().map(|step| take_step(batch.id, step)));
        }
    }

    // These go first, to leave a redrive as little time as possible.
    let second = hasty().parts(&ending).await;
    let unchanged = unchanged_batches(job, ending).await?;
    for ((id, next, before), now) in unconfirmed.into_iter().zip(second) {
        if unchanged.contains(&id) && now.is_ok_and(|now| now == before) {
            for step in next {
                steps.insert(0, take_step(id, step));
            }
        }
    }

    let results: Vec<_> = stream::iter(steps).buffer_unordered(STEPS_IN_FLIGHT).collect().await;
    let mut found = Found::Waiting;
    for result in results {
        match result {
            Ok(()) => found = Found::Progress,
            // The batch has changed since we read it.
            Err(failure) if matches!(failure.kind, ErrorKind::Conflict | ErrorKind::NotFound) => {}
            Err(failure) => *batch_failure = Some(failure),
        }
    }
    Ok(found)
}

/// Returns the batches that no queue has joined since they were read. The part of such a queue was not counted.
async fn unchanged_batches(job: &Job, batches: Vec<Batch>) -> Result<Vec<TaskId>, Failure> {
    if batches.is_empty() {
        return Ok(Vec::new());
    }
    job.read(move |rows, _| {
        let mut unchanged = Vec::new();
        for before in &batches {
            if z4_tasks::batch(rows, before.id)?.is_some_and(|now| now.revision() == before.revision()) {
                unchanged.push(before.id);
            }
        }
        Ok(unchanged)
    })
    .await
}
