//! How much a client that writes notices of other work: compaction, many watchers, many leases that end together.
//!
//! The client sends a thousand puts a second at fixed times, first in peace and then beside the other work. The
//! latency counts from the time at which a put should have been sent. The result is the ratio of the two 99th
//! percentiles. The client has threads of its own, so that it does not wait behind the benchmark's watchers.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{sleep, sleep_until};

use super::Store;
use super::calls::{Caller, EncodedAnswer, watch};
use super::speed::{fill, load, scattered};
use crate::BenchOptions;
use crate::load_streams::Link;
use crate::report::{Micros, Sample, micros, record};
use crate::sync::all_times;

const SECONDS_DEFAULT: u64 = 5;
const PUT_EVERY: Duration = Duration::from_millis(1);
/// The measured puts set the keys below this one. Watchers and leases use the keys from here on.
const OTHER_KEYS: u64 = 1_000;
const COMPACTED_KEYS_DEFAULT: u64 = 100_000;
/// How often each key is set before the compaction.
const VERSIONS: u64 = 5;
const WATCHERS_DEFAULT: u64 = 10_000;
/// The watchers are spread over this many streams, each with its own connection.
const STREAMS: u64 = 100;
const LEASES_DEFAULT: u64 = 10_000;
const LEASE_CALLERS: usize = 256;
/// A store must grant at least this many leases a second, each with a key, or the first end before the last begin.
const GRANTS_PER_SECOND_MIN: u64 = 2_000;
const SECOND: Duration = Duration::from_secs(1);

/// Sets each key several times, and then removes the whole history.
pub(super) async fn compaction(plan: &BenchOptions, store: &mut Store) -> Result<Vec<Sample>> {
    let keys = plan.keys.unwrap_or(COMPACTED_KEYS_DEFAULT);
    for _ in 0..VERSIONS {
        fill(store, keys, &plan.value()).await?;
    }
    store.until_quiet().await;
    let puts = Puts::in_peace(plan, store).await?;
    let mut caller = Caller::connect(&puts.address).await?;
    let revision = caller.range(0..1, 1, 0).await?.revision();
    let begin = Instant::now();
    let (sample, ()) = puts.beside("puts, compaction", caller.compact(revision)).await?;
    let changes = (keys * VERSIONS) as f64;
    let compacted = Sample::new("compaction", changes / begin.elapsed().as_secs_f64(), "changes/s");
    Ok(vec![sample, compacted.detail("changes", changes)])
}

/// Lets many watchers watch one key, which changes once a second. Each must get every change once and in order.
pub(super) async fn watchers(plan: &BenchOptions, store: &mut Store) -> Result<Vec<Sample>> {
    let each = usize::try_from(plan.keys.unwrap_or(WATCHERS_DEFAULT) / STREAMS)?;
    let changes = plan.seconds.unwrap_or(SECONDS_DEFAULT);
    fill(store, OTHER_KEYS, &plan.value()).await?;
    store.until_quiet().await;
    let puts = Puts::in_peace(plan, store).await?;
    let mut opening = JoinSet::new();
    for _ in 0..STREAMS {
        let address = puts.address.clone();
        opening.spawn(async move { watch(&address, OTHER_KEYS..OTHER_KEYS + 1, each).await });
    }
    let streams = opening.join_all().await;
    let mut caller = Caller::connect(&puts.address).await?;
    let (first, mut hearing) = (Instant::now() + SECOND / 2, JoinSet::new());
    for stream in streams {
        hearing.spawn(hear(stream?, each, changes, first));
    }
    let work = async {
        for change in 0..changes {
            sleep_until((first + Duration::from_secs(change)).into()).await;
            caller.put(OTHER_KEYS, &plan.value(), 0).await?;
        }
        sleep(SECOND / 2).await;
        Ok(())
    };
    let (sample, ()) = puts.beside("puts, watchers", work).await?;
    let heard = all_times(hearing).await?;
    let events = Sample::new("events for watchers", heard.len() as f64, "events");
    Ok(vec![sample, events.latency("put to event", &heard)])
}

/// Reads a stream until each of its watchers has all changes, of which the first is made at `first`. Returns how
/// long the events took.
async fn hear(
    mut stream: Link<EncodedAnswer>,
    watchers: usize,
    changes: u64,
    first: Instant,
) -> Result<Micros> {
    let (mut versions, mut times) = (vec![0; watchers], micros());
    while times.len() < watchers as u64 * changes {
        let answer = stream.must_come().await.context("events are missing")?;
        let last = versions.get_mut(usize::try_from(answer.watcher())?).context("an unknown watcher")?;
        for version in answer.versions() {
            ensure!(version == *last + 1, "a watcher got version {version} after {last}");
            record(&mut times, (first + Duration::from_secs(*last)).elapsed());
            *last = version;
        }
    }
    // The connection stays open while the puts are measured.
    sleep(SECOND).await;
    Ok(times)
}

/// Grants many leases that end in the same second, each with a key. A watcher must see every key go, and none early.
pub(super) async fn leases(plan: &BenchOptions, store: &mut Store) -> Result<Vec<Sample>> {
    let (count, value) = (plan.keys.unwrap_or(LEASES_DEFAULT), plan.value());
    let keys = OTHER_KEYS..OTHER_KEYS + count;
    fill(store, OTHER_KEYS, &value).await?;
    store.until_quiet().await;
    let puts = Puts::in_peace(plan, store).await?;
    let (seconds, begin) = (2 + count.div_ceil(GRANTS_PER_SECOND_MIN), Instant::now());
    let end = begin + Duration::from_secs(seconds);
    let grant = move |mut caller: Caller, number| {
        let value = value.clone();
        (number < count).then_some(async move {
            // Durations are whole seconds. So later leases get shorter ones, and all end in the second after `end`.
            let left = seconds.saturating_sub(begin.elapsed().as_secs());
            ensure!(left >= 2, "leases are granted too slowly to end together; try an idle machine");
            caller.grant(number + 1, left).await?;
            caller.put(OTHER_KEYS + number, &value, number + 1).await.map(drop)
        })
    };
    load(std::slice::from_ref(&puts.address), LEASE_CALLERS, grant).await?;
    let mut stream = watch(&puts.address, keys.clone(), 1).await?;
    let mut caller = Caller::connect(&puts.address).await?;
    sleep_until((end - SECOND / 5).into()).await;
    caller.page(keys.clone(), 1, 0).await.context("leases have ended early")?;
    sleep_until(end.into()).await;
    let work = async {
        let mut deleted = 0;
        while deleted < count {
            let answer = stream.must_come().await.context("leases have not ended")?;
            deleted += answer.versions().filter(|version| *version == 0).count() as u64;
        }
        Ok(end.elapsed())
    };
    let (sample, took) = puts.beside("puts, leases ending", work).await?;
    let (_, left) = caller.range(keys, 1, 0).await?.page();
    ensure!(left == 0, "{left} keys have outlived their leases");
    let ended = Sample::new("first to last lease", took.as_secs_f64() * 1e3, "ms");
    Ok(vec![sample, ended.detail("leases", count as f64)])
}

/// The client whose puts are measured.
struct Puts {
    address: String,
    value: Bytes,
    /// How long its puts take if the store has nothing else to do.
    peace: Micros,
}

impl Puts {
    async fn in_peace(plan: &BenchOptions, store: &mut Store) -> Result<Self> {
        let mut puts = Self { address: store.leader().await?, value: plan.value(), peace: micros() };
        let time = Duration::from_secs(plan.seconds.unwrap_or(SECONDS_DEFAULT));
        (puts.peace, ()) = puts.during(sleep(time)).await?;
        Ok(puts)
    }

    /// Compares the puts beside `work` with those in peace.
    async fn beside<T>(&self, name: &str, work: impl Future<Output = Result<T>>) -> Result<(Sample, T)> {
        let (times, result) = self.during(work).await?;
        let ms = |times: &Micros, quantile| times.value_at_quantile(quantile) as f64 / 1e3;
        let sample = Sample::new(name, ms(&times, 0.99) / ms(&self.peace, 0.99), "x p99")
            .latency("intended put to OK", &times)
            .detail("peace_p50_ms", ms(&self.peace, 0.5))
            .detail("peace_p99_ms", ms(&self.peace, 0.99));
        Ok((sample, result?))
    }

    async fn during<T>(&self, work: impl Future<Output = T>) -> Result<(Micros, T)> {
        let (working, over) = mpsc::channel();
        let (address, value) = (self.address.clone(), self.value.clone());
        let sending = spawn_blocking(move || send_puts(&address, &value, &over));
        let result = work.await;
        drop(working);
        Ok((sending.await??, result))
    }
}

/// Sends puts at fixed times until `over` is closed. The thread itself waits, because tokio's timers are too coarse.
fn send_puts(address: &str, value: &Bytes, over: &mpsc::Receiver<()>) -> Result<Micros> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let caller = runtime.block_on(Caller::connect(address))?;
    let (mut due, mut calls, mut times) = (Instant::now(), Vec::new(), micros());
    while over.recv_timeout(due.saturating_duration_since(Instant::now())) == Err(RecvTimeoutError::Timeout) {
        let (mut caller, value, key) =
            (caller.clone(), value.clone(), scattered(calls.len() as u64, OTHER_KEYS));
        calls.push(runtime.spawn(async move { caller.put(key, &value, 0).await.map(|_| due.elapsed()) }));
        due += PUT_EVERY;
    }
    for call in calls {
        record(&mut times, runtime.block_on(call)??);
    }
    Ok(times)
}
