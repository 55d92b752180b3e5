//! Measures what the scrub costs pushes.
//!
//! The difference is smaller than the noise between two runs. So a host with the scrub and one without take many short
//! turns, and the one that waits is frozen.

use std::path::Path;
use std::time::Instant;

use anyhow::Result;
use rustix::process::Signal;
use z4_testkit::say;

use super::{Cluster, WAIT, push};

const TURNS: usize = 61;

pub(crate) async fn scrub(programs: &Path) -> Result<()> {
    let mut both = [
        Cluster::start(programs, 1, &[]).await?,
        Cluster::start(programs, 1, &[("Z4_SCRUB_RATE", "0".into())]).await?,
    ];
    for cluster in both.iter().cycle().take(16) {
        seconds_to_push(cluster).await?;
    }
    WAIT.until("the scrub runs", async || scrubbed(&both[0]).await > 0.0).await?;
    let (before, mut times) = (scrubbed(&both[0]).await, [Vec::new(), Vec::new()]);
    for turn in (0..2 * TURNS).rev().map(|turn| turn % 2) {
        both[1 - turn].servers[0].signal(Signal::STOP)?;
        both[turn].servers[0].signal(Signal::CONT)?;
        times[turn].push(seconds_to_push(&both[turn]).await?);
    }
    let mut ratios: Vec<f64> = times[0].iter().zip(&times[1]).map(|(with, without)| with / without).collect();
    ratios.sort_by(f64::total_cmp);
    let [with, without]: [f64; 2] = times.map(|times| times.iter().sum());
    say!(
        "{with:.1} s with the scrub, which read {:.1} MB a second, and {without:.1} s without",
        (scrubbed(&both[0]).await - before) / with / 1e6
    );
    say!("the median ratio of {TURNS} turns is {:.3}", ratios[TURNS / 2]);
    Ok(())
}

async fn seconds_to_push(cluster: &Cluster) -> Result<f64> {
    let (client, began) = (cluster.client()?, Instant::now());
    for _ in 0..10 {
        tokio::try_join!(push(&client, 2_000), push(&client, 2_000))?;
    }
    Ok(began.elapsed().as_secs_f64())
}

async fn scrubbed(cluster: &Cluster) -> f64 {
    cluster.metric("z4_scrubbed_bytes_total").await.unwrap_or(0.0)
}
