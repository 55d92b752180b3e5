//! The frozen disk of a leader with a real etcd and its default settings, for comparison.

use std::time::{Duration, Instant};

use anyhow::Result;
use tokio::time::{sleep, timeout};

use super::REACTION_MAX;
use super::disks::Disk;
use super::probes::{INTERVAL, WINDOW};
use crate::store::{HOSTS, Store};

/// A put that went to the old leader would wait for seven seconds. Giving up early shows etcd at its best.
const ATTEMPT_MAX: Duration = Duration::from_millis(100);

/// Returns the longest time for which no put through a follower has succeeded.
pub(super) async fn longest_put() -> Result<Duration> {
    let mut store = Store::etcd().await?;
    let mut disks = Vec::new();
    for at in 0..HOSTS {
        store.host(at).kill()?;
        disks.push(Disk::mount(&store.folder().join(format!("etcd{at}.etcd"))).await?);
        store.start(at).await?;
    }

    let leader = store.leader().await?;
    disks[leader].freeze().await?;
    let frozen_at = Instant::now();
    let mut longest = Duration::ZERO;
    while frozen_at.elapsed() < WINDOW {
        let began = Instant::now();
        let put = || store.call((leader + 1) % HOSTS, "kv/put", r#"{"key":"YQ==","value":"YQ=="}"#);
        while began.elapsed() < REACTION_MAX && !matches!(timeout(ATTEMPT_MAX, put()).await, Ok(Ok(_))) {}
        longest = longest.max(began.elapsed());
        sleep(INTERVAL).await;
    }
    Ok(longest)
}
