//! Puts, gets and ranges, as fast as the store answers.
//!
//! The store is filled first, so every put replaces a value and leaves an old version behind. Each caller makes one
//! call at a time, for keys from all over the store. Reads are linearizable unless they are called stale. The calls go
//! to the leader, except in the measurements named "any host": they use all hosts evenly, as a client with
//! several addresses does.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use bytes::Bytes;
use tokio::task::JoinSet;

use super::Store;
use super::calls::Caller;
use crate::BenchOptions;
use crate::report::{Micros, SERVER_CPU, Sample, micros, record};
use crate::sync::all_times;

const KEYS_DEFAULT: u64 = 100_000;
const SECONDS_DEFAULT: u64 = 3;
/// The callers share about this many connections, as the processes of one machine would.
const CONNECTIONS: usize = 4;
/// The number of keys in a transaction or a range. etcd allows 128 in a transaction.
pub(super) const BATCH: u64 = 100;
/// The number of callers that send such requests.
const BATCH_CALLERS: usize = 16;

/// What a call does.
#[derive(Debug, Clone, Copy)]
enum Work {
    Put,
    Get,
    /// Reads a key from the host that is asked, which needs no majority.
    StaleGet,
    Range,
    /// Sets keys that are next to each other.
    PutAdjacent,
    /// Sets keys that are far from each other.
    PutScattered,
}

impl Work {
    /// Makes the call with this `number`, in a store that has `keys` keys.
    async fn call(self, mut caller: Caller, number: u64, keys: u64, value: Bytes) -> Result<()> {
        let key = scattered(number, keys - BATCH);
        match self {
            Self::Put => caller.put(key, &value, 0).await.map(drop),
            Self::Get => caller.page(key..key + 1, 1, 0).await,
            Self::StaleGet => caller.get_stale(key).await,
            Self::Range => caller.page(key..key + BATCH, BATCH, 0).await,
            Self::PutAdjacent => caller.put_all(key..key + BATCH, &value).await,
            Self::PutScattered => {
                caller.put_all((0..BATCH).map(|at| (key + at * (keys / BATCH)) % keys), &value).await
            }
        }
    }
}

/// Returns a number below `below` that is far from the results for the neighbours of `number`.
pub(super) fn scattered(number: u64, below: u64) -> u64 {
    (number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 24) % below
}

pub(super) async fn run(plan: &BenchOptions, store: &mut Store) -> Result<Vec<Sample>> {
    let (keys, value) = (plan.keys.unwrap_or(KEYS_DEFAULT), plan.value());
    let time = Duration::from_secs(plan.seconds.unwrap_or(SECONDS_DEFAULT));
    fill(store, keys, &value).await?;
    tokio::time::sleep(crate::target::LOG_FILE_TIME).await;
    let mut samples = Vec::new();
    for (name, work, callers, any_host) in [
        ("get x64", Work::Get, 64, false),
        ("get x64, any host", Work::Get, 64, true),
        ("stale get x64", Work::StaleGet, 64, false),
        ("stale get x64, any host", Work::StaleGet, 64, true),
        ("range of 100 x16", Work::Range, BATCH_CALLERS, false),
        ("put x256", Work::Put, 256, false),
        ("put x256, any host", Work::Put, 256, true),
        ("put 100 adjacent x16", Work::PutAdjacent, BATCH_CALLERS, false),
        ("put 100 scattered x16", Work::PutScattered, BATCH_CALLERS, false),
    ] {
        let addresses = if any_host { store.addresses() } else { vec![store.leader().await?] };
        if any_host && addresses.len() == 1 {
            continue;
        }
        let (value, cpu, begin) = (value.clone(), store.cpu_seconds(), Instant::now());
        let next = move |caller, number| {
            (begin.elapsed() < time).then(|| work.call(caller, number, keys, value.clone()))
        };
        let times = load(&addresses, callers, next).await.context(name)?;
        let (done, unit) = match work {
            Work::PutAdjacent | Work::PutScattered => ((times.len() * BATCH) as f64, "keys/s"),
            Work::Put | Work::Get | Work::StaleGet | Work::Range => (times.len() as f64, "calls/s"),
        };
        let sample = Sample::new(name, done / begin.elapsed().as_secs_f64(), unit);
        let sample = sample.detail(SERVER_CPU, (store.cpu_seconds() - cpu) * 1e6 / done);
        samples.push(sample.latency("call to answer", &times));
    }
    Ok(samples)
}

/// Sets the keys from 0 up to `keys`, in this order. Returns how long the calls took.
pub(super) async fn fill(store: &mut Store, keys: u64, value: &Bytes) -> Result<Micros> {
    let value = value.clone();
    let next = move |mut caller: Caller, number| {
        let (first, value) = (number * BATCH, value.clone());
        (first < keys).then_some(async move { caller.put_all(first..keys.min(first + BATCH), &value).await })
    };
    load(&[store.leader().await?], BATCH_CALLERS, next).await.context("filling the store")
}

/// Lets `callers` make the calls that `next` returns for the numbers from 0 on, until it returns None. Returns how
/// long the calls took.
pub(super) async fn load<Call: Future<Output = Result<()>> + Send>(
    addresses: &[String],
    callers: usize,
    next: impl Fn(Caller, u64) -> Option<Call> + Clone + Send + 'static,
) -> Result<Micros> {
    let mut connections = Vec::new();
    for address in addresses.iter().cycle().take(CONNECTIONS.next_multiple_of(addresses.len())) {
        connections.push(Caller::connect(address).await?);
    }
    let (numbers, mut running) = (Arc::new(AtomicU64::new(0)), JoinSet::new());
    for caller in connections.into_iter().cycle().take(callers) {
        let (numbers, next) = (Arc::clone(&numbers), next.clone());
        running.spawn(async move {
            let mut times = micros();
            while let Some(call) = next(caller.clone(), numbers.fetch_add(1, Relaxed)) {
                let since = Instant::now();
                call.await?;
                record(&mut times, since.elapsed());
            }
            Ok(times)
        });
    }
    all_times(running).await
}
