//! What becomes more expensive when the store has millions of keys: pages, memory, a restart.
//!
//! Every page is checked: it must have as many pairs as were asked for, and count the rest of its range correctly.
//!
//! # Caveats
//! - Memory is the resident size of the largest server. The kernel's cache of files does not count, and a restart
//!   finds that cache filled. Use `--memory` to limit it.

use std::time::{Duration, Instant};

use anyhow::Result;

use super::Store;
use super::calls::Caller;
use super::speed::{fill, scattered};
use crate::BenchOptions;
use crate::report::{Micros, Sample, micros, record};
use crate::usage::disk_bytes;

/// The number of pairs in a page. Kubernetes asks for this many.
const PAGE: u64 = 500;
const SHORT_LIST: u64 = 1_000;
const LONG_LIST_DEFAULT: u64 = 1_000_000;
const LARGE_DEFAULT: u64 = 10_000_000;
const PAGES_SECONDS_DEFAULT: u64 = 3;
/// A scan is given up after this time. etcd counts the rest of the list for each page, and would need hours.
const SCAN_SECONDS_DEFAULT: u64 = 120;
/// The memory of the servers is read once in this many pages of a scan.
const MEMORY_EVERY: u64 = 20;

/// Reads the first page of a short list and of a long one, in turn.
pub(super) async fn pages(plan: &BenchOptions, store: &mut Store) -> Result<Vec<Sample>> {
    let keys = plan.keys.unwrap_or(LONG_LIST_DEFAULT);
    let time = Duration::from_secs(plan.seconds.unwrap_or(PAGES_SECONDS_DEFAULT));
    // The lists begin at many different keys, because some beginnings are cheaper to count from than others.
    let beginnings = keys / 20;
    fill(store, keys + beginnings, &plan.value()).await?;
    store.until_quiet().await;
    let mut caller = Caller::connect(&store.leader().await?).await?;
    let (mut short, mut long, begin) = (micros(), micros(), Instant::now());
    for number in (0..).take_while(|number| *number < 2 || begin.elapsed() < time) {
        let (length, times) = if number % 2 == 0 { (SHORT_LIST, &mut short) } else { (keys, &mut long) };
        let (first, since) = (scattered(number, beginnings), Instant::now());
        caller.page(first..first + length, PAGE, 0).await?;
        record(times, since.elapsed());
    }
    let sample = |name, keys: u64, times: &Micros| {
        let sample = Sample::new(name, 1e6 / times.mean(), "pages/s").detail("keys", keys as f64);
        sample.latency("call to answer", times)
    };
    Ok(vec![
        sample("page of a short list", SHORT_LIST, &short),
        sample("page of a long list", keys, &long).detail("time_of_short", long.mean() / short.mean()),
    ])
}

/// Creates many keys, kills all servers right after the last one, starts them again, and reads all keys.
pub(super) async fn large(plan: &BenchOptions, store: &mut Store) -> Result<Vec<Sample>> {
    let keys = plan.keys.unwrap_or(LARGE_DEFAULT);
    store.leader().await?;
    let begin = Instant::now();
    let times = fill(store, keys, &plan.value()).await?;
    let created = Sample::new("create keys", keys as f64 / begin.elapsed().as_secs_f64(), "keys/s")
        .latency("call to answer", &times)
        .detail("keys", keys as f64)
        .detail("memory_peak_mib", mib(store.memory().peak))
        .detail("disk_of_all_hosts_mib", mib(disk_bytes(store.folder())));
    eprintln!("the keys are written; restarting …");
    let begin = Instant::now();
    store.kill_and_restart()?;
    let mut caller = Caller::connect(&store.leader().await?).await?;
    caller.page(keys - 1..keys, 1, 0).await?;
    let restarted = Sample::new("kill -9 to first get", begin.elapsed().as_secs_f64() * 1e3, "ms")
        .detail("memory_peak_mib", mib(store.memory().peak));
    store.until_quiet().await;
    Ok(vec![created, restarted, scan(plan, store, keys).await?])
}

/// Reads all keys page by page, at one revision that is no longer the newest.
async fn scan(plan: &BenchOptions, store: &mut Store, keys: u64) -> Result<Sample> {
    let time = Duration::from_secs(plan.seconds.unwrap_or(SCAN_SECONDS_DEFAULT));
    let mut caller = Caller::connect(&store.leader().await?).await?;
    let revision = caller.put(0, &plan.value(), 0).await?.revision() - 1;
    let before = store.memory().now;
    let (mut read, mut most, mut times, begin) = (0, before, micros(), Instant::now());
    while read < keys && begin.elapsed() < time {
        let since = Instant::now();
        caller.page(read..keys, PAGE, revision).await?;
        record(&mut times, since.elapsed());
        read = keys.min(read + PAGE);
        if times.len() % MEMORY_EVERY == 1 {
            most = most.max(store.memory().now);
        }
    }
    Ok(Sample::new("scan in pages of 500", read as f64 / begin.elapsed().as_secs_f64(), "keys/s")
        .latency("call to answer", &times)
        .detail("keys", read as f64)
        .detail("memory_before_mib", mib(before))
        .detail("memory_most_mib", mib(most)))
}

fn mib(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}
