//! Measures how many empty tasks a worker with 64 slots drains in a second.
//!
//! The clients take turns in each round, so that a busy minute of the machine hits them all. Each measurement has a new
//! host with a full queue. The host, the worker and the proxy share the machine, so only the ratios mean much.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde_json::json;
use z4_client::NewTask;
use z4_testkit::say;

use crate::cluster::{Cluster, Setup};
use crate::languages::{Language, Tools};
use crate::proxy::Network;
use crate::test_case::TestCase;

const ROUNDS: usize = 5;
const SLOTS: usize = 64;
const TASKS: u64 = 200_000;
const BATCH: u64 = 1_000;
/// These tasks are not measured, because the worker connects and its JIT compiles meanwhile.
const WARM_UP_TASKS: u64 = 5_000;
/// A slow client does not have to finish the queue.
const MEASURED_MAX: Duration = Duration::from_secs(2);

/// On loopback, the first client must reach this share of the second one's rate.
const TARGETS: [(Language, Language, f64); 2] =
    [(Language::Go, Language::Rust, 0.5), (Language::Node, Language::Python, 1.0)];

pub(crate) async fn run(tools: &Tools, clients: &[Language]) -> Result<()> {
    let direct = medians(tools, clients, Duration::ZERO).await?;
    medians(tools, clients, Duration::from_millis(2)).await?;

    let mut are_reached = true;
    for (client, measure, target) in TARGETS {
        if let Some((rate, other)) = direct.get(&client).zip(direct.get(&measure)) {
            say!("{client} is {:.2} times as fast as {measure}; the target is {target}", rate / other);
            are_reached &= rate / other >= target;
        }
    }
    ensure!(are_reached, "a client is too slow");
    Ok(())
}

async fn medians(
    tools: &Tools,
    clients: &[Language],
    round_trip: Duration,
) -> Result<BTreeMap<Language, f64>> {
    let mut rates: BTreeMap<Language, Vec<f64>> = BTreeMap::new();
    for client in clients.repeat(ROUNDS) {
        rates.entry(client).or_default().push(measure(tools, client, round_trip).await?);
    }

    say!("tasks a second with {} ms added to each round trip (median of {ROUNDS}):", round_trip.as_millis());
    let mut medians = BTreeMap::new();
    for (client, mut rates) in rates {
        rates.sort_by(f64::total_cmp);
        say!("  {client:8}{:8.0}  ({:.0} to {:.0})", rates[ROUNDS / 2], rates[0], rates[ROUNDS - 1]);
        medians.insert(client, rates[ROUNDS / 2]);
    }
    Ok(medians)
}

async fn measure(tools: &Tools, client: Language, round_trip: Duration) -> Result<f64> {
    let cluster = Cluster::start(&tools.z4, Setup::One).await?;
    let test = TestCase::new(&cluster, tools, client);
    for _ in 0..TASKS / BATCH {
        test.add_all(vec![NewTask::new(""); BATCH as usize]).await?;
    }

    let proxy = test.proxy().await?;
    proxy.set(Network::Delays(round_trip / 2));
    let target = if round_trip.is_zero() { &cluster.addresses[0] } else { &proxy.address };
    let mut worker = test.start(test.command(target)).await?;
    let order =
        json!({ "order": "work", "handlers": [test.handler(SLOTS)], "drain_ms": 1_000, "quiet": true });
    worker.order(order).await?;

    let first = test.counts("the worker is warm", |stats| stats.acked_total >= WARM_UP_TASKS).await?;
    let began = Instant::now();
    // We stop before the queue is empty, or the time until we notice that would count.
    let is_over = |acked| acked >= TASKS * 9 / 10 || began.elapsed() >= MEASURED_MAX;
    let last = test.counts("the measurement is over", |stats| is_over(stats.acked_total)).await?;
    Ok((last.acked_total - first.acked_total) as f64 / began.elapsed().as_secs_f64())
}
