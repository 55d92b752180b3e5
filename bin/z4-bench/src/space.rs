//! How soon disk space comes back after a purge and after the deletion of a shard, and what pushes notice of it.
//!
//! Two queues get the same number of tasks, and one is purged. Then the shard of the other one is deleted, which copies
//! its tasks to another shard first. Each phase ends when the directories of a host take at most 1.5 times the payloads
//! that are left, plus 200 MiB. It fails if that takes more than two minutes.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use tokio::time::sleep;
use z4_client::PurgeState;

use crate::large_queue::{BASELINE_TIME, beside, with_pushes};
use crate::report::{Micros, Sample};
use crate::target::Target;
use crate::usage::disk_bytes;
use crate::{BenchOptions, sustained};

const TASKS_DEFAULT: u64 = 2_000_000;
const SLACK_BYTES: u64 = 200 << 20;
const RETURN_MAX: Duration = Duration::from_secs(120);
/// How long the tasks of a deleted shard may take to move.
const MOVE_MAX: Duration = Duration::from_secs(1_800);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Runs the benchmark.
///
/// # Errors
/// If a call fails, tasks are missing, or the space does not come back.
pub(crate) async fn run(plan: &BenchOptions, target: &mut Target) -> Result<Vec<Sample>> {
    let folder =
        target.folder().context("this benchmark starts its own hosts; leave out --target")?.to_owned();
    let (client, each) = (target.client()?, plan.tasks.unwrap_or(TASKS_DEFAULT) / 2);
    ensure!(
        2 * each * plan.payload as u64 > SLACK_BYTES,
        "so few tasks would pass even if no space came back; raise --tasks or --payload to more than 200 MiB in all"
    );
    let (kept, purged) = (target.queue("kept").await?, target.queue("purged").await?);
    for queue in [&kept, &purged] {
        sustained::create(plan, target, queue, each, None).await?;
    }
    let (other, hosts) = (beside(target, &client, &purged).await?, client.info().await?.members.len() as u64);
    target.until_quiet().await;
    let ((), peaceful) = with_pushes(target, &other, sleep(BASELINE_TIME)).await?;

    let (mib, limit) =
        (|| (disk_bytes(&folder) / hosts) >> 20, (each * plan.payload as u64 * 3 / 2 + SLACK_BYTES) >> 20);
    let returned = async |name: &str| {
        let (begin, before) = (Instant::now(), mib());
        eprintln!("{name}: {before} MiB, waiting for at most {limit} …");
        while mib() > limit {
            ensure!(begin.elapsed() < RETURN_MAX, "{name}: still {} MiB instead of {limit}", mib());
            sleep(POLL_INTERVAL).await;
        }
        let sample = Sample::new(name, begin.elapsed().as_secs_f64(), "s");
        Ok(sample.detail("before_mib", before as f64).detail("after_mib", mib() as f64))
    };
    let purge = async {
        client.purge_queue(&purged, &[PurgeState::Waiting]).await.context("purge")?;
        returned("space after a purge").await
    };
    let deletion = async {
        let (begin, shard) = (Instant::now(), client.get_queue(&kept).await?.shard);
        client.delete_shard(&shard.to_string()).await?;
        while client.list_shards().await?.iter().any(|listed| listed.id == shard) {
            ensure!(begin.elapsed() < MOVE_MAX, "shard {shard} is still there");
            sleep(POLL_INTERVAL).await;
        }
        returned("space of a deleted shard").await
    };
    let p99 = |times: &Micros| times.value_at_quantile(0.99) as f64;
    let mut samples = Vec::new();
    for (sample, times) in
        [with_pushes(target, &other, purge).await?, with_pushes(target, &other, deletion).await?]
    {
        let sample = sample?.latency("intended push to OK", &times);
        samples.push(sample.detail("push_p99_of_peace", p99(&times) / p99(&peaceful)));
    }
    let left = client.get_queue(&kept).await?.waiting;
    ensure!(left == each, "{left} tasks are there, {each} were acknowledged");
    Ok(samples)
}
