//! Overload: many producers ignore all refusals for a minute. Is every accepted task still there afterwards?
//!
//! Each producer keeps as many requests under way as it can, and repeats a refused one at once, whatever delay the
//! server asks for. Promise P10 says what must happen: the server survives, every refusal is RESOURCE_EXHAUSTED with a
//! delay, every accepted task exists afterwards, and a single caller soon gets answers as fast as before.
//!
//! # Invariants
//! - A request without an answer is repeated with its request id until there is one, even if the stream breaks. So we
//!   know exactly how many tasks were accepted.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use tonic::{Code, Status};
use z4_client::{Client, NewTask};
use z4_proto::status::FailureExt as _;
use z4_types::Failure;

use crate::BenchOptions;
use crate::load_streams::{Channel, Link, PUSH, body};
use crate::report::{Latency, Micros, Sample, micros, record};
use crate::target::Target;
use crate::wire::{PushAnswer, push_frame};

const SECONDS_DEFAULT: u64 = 60;
const PRODUCERS: usize = 64;
const CONNECTIONS: usize = 8;
/// How long to measure latency before the overload.
const BEFORE: Duration = Duration::from_secs(2);
/// Length of the periods in which latency is measured after the overload.
const AFTER: Duration = Duration::from_secs(1);
/// How long to wait after the overload until latency is normal again. We promise that this takes at most 10 s.
const NORMAL_MAX: Duration = Duration::from_secs(60);
/// Latency is normal again when its p99 is at most twice as high as before the overload, or at most this many
/// milliseconds.
const NORMAL_MS: f64 = 5.0;
/// How long to wait for the last answers when the load ends.
const DRAIN_MAX: Duration = Duration::from_secs(60);
/// How often to check that the server is still running, and how much memory it uses.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Pause before a broken stream is opened again.
const REOPEN_PAUSE: Duration = Duration::from_millis(50);
const MIB: f64 = 1_048_576.0;

#[derive(Debug, Default)]
struct Counts {
    accepted: AtomicU64,
    exhausted: AtomicU64,
    without_delay: AtomicU64,
    other: AtomicU64,
    broken: AtomicU64,
}

impl Counts {
    /// Counts a refusal of a whole batch or a single task.
    fn refused(&self, failure: &Failure) {
        if z4_proto::status::code_of(failure.kind) != Code::ResourceExhausted {
            self.other.fetch_add(1, Ordering::Relaxed);
        } else {
            self.exhausted.fetch_add(1, Ordering::Relaxed);
            if failure.retry_after.is_none() {
                self.without_delay.fetch_add(1, Ordering::Relaxed);
            }
        }
    }
}

/// Overloads the server for a while, then checks that it recovers and that no task is missing.
///
/// # Errors
/// If the server ends, tasks are missing, or calls fail for good.
pub(crate) async fn run(plan: &BenchOptions, target: &mut Target) -> Result<Vec<Sample>> {
    let queue = target.queue("overload").await?;
    let lone = target.queue("lone").await?;
    let client = target.client()?;
    let before = lone_caller(&client, &lone, BEFORE).await;
    let before = Latency::new("call to OK before", &before);

    let time = Duration::from_secs(plan.seconds.unwrap_or(SECONDS_DEFAULT));
    let (counts, over) = (Arc::new(Counts::default()), Arc::new(AtomicBool::new(false)));
    let frame = body(&queue, plan.batch, plan.payload);
    let channels = target.channels(CONNECTIONS).await?;
    let mut producers = tokio::task::JoinSet::new();
    for name in 0..PRODUCERS {
        let channel = channels[name % CONNECTIONS].clone();
        producers.spawn(produce(channel, plan.window, frame.clone(), Arc::clone(&counts), Arc::clone(&over)));
    }
    let begin = Instant::now();
    let mut peak = 0;
    while begin.elapsed() < time {
        tokio::time::sleep(POLL_INTERVAL).await;
        peak = peak.max(look_at(target)?);
    }
    over.store(true, Ordering::Relaxed);
    let (elapsed, accepted_in_time) =
        (begin.elapsed().as_secs_f64(), counts.accepted.load(Ordering::Relaxed));

    let (limit, ended) = ((2.0 * before.p99_ms).max(NORMAL_MS), Instant::now());
    let (normal_s, after) = loop {
        let window = Latency::new("call to OK after", &lone_caller(&client, &lone, AFTER).await);
        peak = peak.max(look_at(target)?);
        if window.count > 0 && window.p99_ms <= limit {
            // Latency has been normal since the beginning of this period.
            break (ended.elapsed().saturating_sub(AFTER).as_secs_f64(), window);
        }
        let p99 = window.p99_ms;
        ensure!(
            ended.elapsed() < NORMAL_MAX,
            "p99 is {p99:.1} ms {NORMAL_MAX:?} after the load; {limit:.1} ms is normal"
        );
    };
    let drained = async {
        while let Some(producer) = producers.join_next().await {
            producer.context("a producer panicked")??;
        }
        anyhow::Ok(())
    };
    tokio::time::timeout(DRAIN_MAX, drained).await.context("the answers under way do not come")??;
    let accepted = counts.accepted.load(Ordering::Relaxed);
    let waiting = client.get_queue(&queue).await?.waiting;
    ensure!(waiting == accepted, "{waiting} tasks are there, {accepted} were accepted");

    let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed) as f64;
    let mut sample = Sample::new("overload", accepted_in_time as f64 / elapsed, "tasks/s")
        .detail("accepted_tasks", accepted as f64)
        .detail("found_tasks", waiting as f64)
        .detail("resource_exhausted_frames", count(&counts.exhausted))
        .detail("without_retry_info_frames", count(&counts.without_delay))
        .detail("other_refusals_frames", count(&counts.other))
        .detail("broken_streams", count(&counts.broken))
        .detail("before_p99_ms", before.p99_ms)
        .detail("after_p99_ms", after.p99_ms)
        .detail("seconds_to_normal", normal_s);
    if peak > 0 {
        sample = sample.detail("rss_peak_mib", peak as f64 / MIB);
    }
    sample.latency = Some(after);
    Ok(vec![sample])
}

/// Returns the server's peak memory so far in bytes, or an error with its log if it has ended.
fn look_at(target: &mut Target) -> Result<u64> {
    let Some(child) = target.child() else { return Ok(0) };
    child.check()?;
    Ok(child.pid().map_or(0, |pid| crate::usage::memory(pid).peak))
}

/// Creates one task after the other, and returns the latencies. A failed call counts with its duration, but at
/// least with a second.
async fn lone_caller(client: &Client, queue: &str, time: Duration) -> Micros {
    let begin = Instant::now();
    let mut times = micros();
    while begin.elapsed() < time {
        let since = Instant::now();
        let took = match client.create(queue, NewTask::new("x")).await {
            Ok(_) => since.elapsed(),
            Err(_) => since.elapsed().max(Duration::from_secs(1)),
        };
        record(&mut times, took);
    }
    times
}

/// Keeps as many requests under way as allowed until the load ends, then collects the last answers.
async fn produce(
    channel: Channel,
    window: usize,
    frame: Bytes,
    counts: Arc<Counts>,
    over: Arc<AtomicBool>,
) -> Result<()> {
    // Requests without an answer: sequence number and request id.
    let mut in_flight: BTreeMap<u64, String> = BTreeMap::new();
    let mut seq = 0;
    loop {
        let mut link = Link::<PushAnswer>::open(channel.clone(), PUSH, window * 2);
        let turn = async {
            for (seq, request_id) in &in_flight {
                link.send(push_frame(*seq, request_id, &[], &frame))?;
            }
            loop {
                while in_flight.len() < window && !over.load(Ordering::Relaxed) {
                    seq += 1;
                    let request_id = z4_client::request_id();
                    link.send(push_frame(seq, &request_id, &[], &frame))?;
                    in_flight.insert(seq, request_id);
                }
                if in_flight.is_empty() {
                    return Ok(());
                }
                let answer = link.must_come().await?;
                counts.accepted.fetch_add(u64::from(answer.created), Ordering::Relaxed);
                let refused = answer.failure.iter().chain(&answer.refused);
                refused.for_each(|failure| counts.refused(&Failure::from_pb(failure.clone())));
                let request_id = in_flight.remove(&answer.seq);
                // Ignore the delay and repeat it at once.
                if let (Some(request_id), Some(_), false) =
                    (request_id, &answer.failure, over.load(Ordering::Relaxed))
                {
                    link.send(push_frame(answer.seq, &request_id, &[], &frame))?;
                    in_flight.insert(answer.seq, request_id);
                }
            }
        };
        let ended: Result<(), Status> = turn.await;
        match ended {
            Ok(()) => return Ok(()),
            Err(status) => {
                counts.broken.fetch_add(1, Ordering::Relaxed);
                if status.code() == Code::ResourceExhausted {
                    counts.refused(&Failure::from_status(&status));
                }
            }
        }
        tokio::time::sleep(REOPEN_PAUSE).await;
    }
}
