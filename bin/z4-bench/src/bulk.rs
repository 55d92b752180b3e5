//! Changes all tasks that match a filter: how fast this is, and how much it slows down others.
//!
//! A queue is filled with tasks for next month. They are postponed, so that the call must not meet a task twice; then
//! made due; then cancelled. During each step, single tasks are pushed at a low, fixed rate into another queue of the
//! same shard. The same pushes are also measured without any of this, for comparison.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use z4_client::{BulkResult, Error, TaskPatch, TaskSelection};

use crate::large_queue::{beside, with_pushes};
use crate::report::{Micros, Sample};
use crate::target::Target;
use crate::{BenchOptions, sustained};

const TASKS_DEFAULT: u64 = 50_000;
/// How long single tasks are pushed without other load, to compare the latency with that during bulk changes.
const BASELINE_TIME: Duration = Duration::from_secs(5);
/// The tasks are postponed until this long from now. That is later than any of them was due before.
const PUT_OFF: Duration = Duration::from_secs(90 * 24 * 3_600);
/// The filter for the bulk changes. All tasks match it, but the server has to check each of them.
const FILTER: &str = "failures = 0";

/// Fills a queue and changes all of its tasks three times.
///
/// # Errors
/// If a call is refused, or not all tasks were changed.
pub(crate) async fn run(plan: &BenchOptions, target: &mut Target) -> Result<Vec<Sample>> {
    let queue = target.queue("bulk").await?;
    let total = plan.tasks.unwrap_or(TASKS_DEFAULT);
    sustained::create(plan, target, &queue, total, None).await?;
    let client = target.client()?;
    let other = beside(target, &client, &queue).await?;
    target.until_quiet().await;
    let peace = async {
        tokio::time::sleep(BASELINE_TIME).await;
        Ok(total)
    };
    let (_, peaceful) = disturbed(target, &other, peace).await?;
    let mut samples = Vec::new();
    let mut sample = |name: &str, (time, times): (Duration, Micros)| {
        let p99 = |times: &Micros| times.value_at_quantile(0.99) as f64;
        let sample = Sample::new(format!("{name} by filter"), total as f64 / time.as_secs_f64(), "tasks/s")
            .latency("single push beside it, to OK", &times)
            .detail("tasks", total as f64)
            .detail("push_p99_of_peace", p99(&times) / p99(&peaceful));
        samples.push(sample);
    };
    let put_off = || TaskPatch::new().delay(PUT_OFF);
    let update = all(&queue, async |selection| client.update_all(&selection, put_off()).await);
    sample("update", disturbed(target, &other, counted(update, total)).await?);
    let run = all(&queue, async |selection| client.run_all(&selection).await);
    sample("run", disturbed(target, &other, counted(run, total)).await?);
    let cancel = all(&queue, async |selection| client.cancel_all(&selection).await);
    sample("cancel", disturbed(target, &other, counted(cancel, total)).await?);
    Ok(samples)
}

/// Repeats a bulk change until it has handled all tasks of the queue. Returns how many tasks were changed.
async fn all(queue: &str, call: impl AsyncFn(TaskSelection) -> Result<BulkResult, Error>) -> Result<u64> {
    let mut selection =
        TaskSelection { queue: queue.to_owned(), filter: FILTER.to_owned(), ..TaskSelection::default() };
    let mut changed = 0;
    loop {
        let matched = call(selection.clone()).await?;
        changed += matched.changed;
        match matched.next {
            Some(next) => selection.page_token = next,
            None => return Ok(changed),
        }
    }
}

async fn counted(work: impl Future<Output = Result<u64>>, total: u64) -> Result<u64> {
    let changed = work.await?;
    ensure!(changed == total, "{changed} of {total} tasks were changed");
    Ok(changed)
}

/// Runs `work` while single tasks are pushed. Returns how long `work` took, and the latencies of the pushes.
async fn disturbed(
    target: &Target,
    other: &str,
    work: impl Future<Output = Result<u64>>,
) -> Result<(Duration, Micros)> {
    let begin = Instant::now();
    let (time, times) = with_pushes(target, other, async { work.await.map(|_| begin.elapsed()) }).await?;
    Ok((time?, times))
}
