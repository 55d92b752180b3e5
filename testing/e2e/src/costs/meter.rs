//! Reads how much CPU time a host has used, and for what.

use std::collections::BTreeMap;
use std::fs;

use anyhow::{Context as _, Result};
use z4_testkit::{Server, http};

/// The metrics of a host at one moment.
pub(super) struct Reading(BTreeMap<String, f64>);

/// The CPU time between two readings, seconds.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Cost {
    /// All shards have waited at most this long at once. It is rounded up to a bucket of the histogram.
    pub(super) held: f64,
    /// The time of all long turns, for which only their own shard has waited.
    pub(super) own_shard: f64,
}

impl Reading {
    pub(super) async fn of(server: &Server) -> Result<Self> {
        let (_, page) = http(&server.metrics.address(), "GET /metrics", &[], "").await?;
        let lines = page
            .lines()
            .filter(|line| line.starts_with("z4_driver_held") || line.starts_with("z4_long_turn"));
        let samples = lines.filter_map(|line| {
            let (name, value) = line.rsplit_once(' ')?;
            Some((name.to_owned(), value.parse().ok()?))
        });
        Ok(Self(samples.collect()))
    }

    /// Returns the longest time for which all shards have waited since the start of the host.
    pub(super) fn held_max(&self) -> f64 {
        self.0["z4_driver_held_max_seconds"]
    }

    pub(super) fn since(&self, before: &Self) -> Cost {
        let growth = |name: &str| self.0[name] - before.0[name];
        let mut held = self.held_max();
        for name in self.0.keys().filter(|name| name.starts_with("z4_driver_held_seconds_bucket")) {
            if growth(name) == growth("z4_driver_held_seconds_count")
                && let Some(Ok(bound)) = name.split('"').nth(1).map(str::parse)
            {
                held = held.min(bound);
            }
        }
        Cost { held, own_shard: growth("z4_long_turn_seconds_sum") }
    }
}

/// Returns the CPU time of each thread that serves calls and statements, seconds. It reads Linux's `/proc`.
pub(super) fn readers(server: &Server) -> Result<BTreeMap<std::path::PathBuf, f64>> {
    let mut times = BTreeMap::new();
    for thread in fs::read_dir(format!("/proc/{}/task", server.pid().context("the host has ended")?))? {
        let path = thread?.path();
        let stat = fs::read_to_string(path.join("stat")).unwrap_or_default();
        let Some((name, fields)) = stat.rsplit_once(") ") else { continue };
        if name.contains("(z4-sql") || name.contains("(tokio") {
            let ticks: f64 =
                fields.split(' ').skip(11).take(2).filter_map(|field| field.parse::<f64>().ok()).sum();
            times.insert(path, ticks / 100.0);
        }
    }
    Ok(times)
}
