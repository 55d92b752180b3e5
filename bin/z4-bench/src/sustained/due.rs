//! Lets tasks come due out of a large backlog: once as it is, and once after its files have left the page cache.
//!
//! These tasks are pushed evenly among all others, so their bodies lie all over the disk. The same rate out of an empty
//! store is `z4-bench delayed --tasks 200000 --seconds 10`.

use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use z4_env::{Rng as _, SeededRng};

use crate::BenchOptions;
use crate::load_streams::TIMEOUT;
use crate::paced::{join, timed_consumers, wall_ns};
use crate::report::Sample;
use crate::target::Target;

const PHASES: [&str; 2] = ["due out of the backlog", "due, cold page cache"];
const PHASE_TASKS: u64 = 200_000;
const PHASE_MS: u64 = 10_000;
/// The time between two phases. Emptying the page cache takes seconds, and must end before the server reads ahead.
const PAUSE_MS: u64 = 65_000;

/// Which tasks of the backlog come due during the benchmark.
pub(crate) struct Due {
    first_ms: u64,
    /// One in this many tasks is chosen.
    every: u64,
    /// How many were chosen for each phase.
    chosen: [AtomicU64; PHASES.len()],
}

impl Due {
    /// Plans that some of `total` tasks come due, the first ones in `seconds`.
    pub(super) fn new(total: u64, seconds: u64) -> Self {
        let every = (total / PHASE_TASKS / PHASES.len() as u64).max(1);
        Self { first_ms: wall_ns() / 1_000_000 + seconds * 1_000, every, chosen: Default::default() }
    }

    /// Returns when the task with this number is due, if it is one of ours.
    pub(super) fn time_of(&self, number: u64, rng: &mut SeededRng) -> Option<u64> {
        (number % self.every == self.every / 2).then(|| {
            let phase = (number / self.every) as usize % PHASES.len();
            self.chosen[phase].fetch_add(1, Relaxed);
            self.start_of(phase) + rng.below(PHASE_MS)
        })
    }

    fn start_of(&self, phase: usize) -> u64 {
        self.first_ms + phase as u64 * (PHASE_MS + PAUSE_MS)
    }

    /// Consumes the tasks, and measures how late they are.
    ///
    /// # Errors
    /// If they are due already, or some are missing.
    pub(super) async fn measure(
        &self,
        plan: &BenchOptions,
        target: &Target,
        queue: &str,
    ) -> Result<Vec<Sample>> {
        let mut samples = Vec::new();
        for (phase, name) in PHASES.into_iter().enumerate() {
            if phase > 0 {
                let Some(folder) = target.folder() else { break };
                drop_from_page_cache(folder).context("cannot empty the page cache")?;
            }
            let wait_ms = self.start_of(phase).saturating_sub(wall_ns() / 1_000_000);
            ensure!(wait_ms > 0, "{name}: its tasks are due already; give the backlog more --seconds");
            eprintln!("sustained: {name}, in {} s", wait_ms / 1_000);
            let total = self.chosen[phase].load(Relaxed);
            let (running, early) = timed_consumers(plan, target, queue, total).await?;
            let times = join(running, Duration::from_millis(wait_ms + PHASE_MS) + 4 * TIMEOUT).await?;
            let sample = Sample::new(name, total as f64 * 1_000.0 / PHASE_MS as f64, "tasks/s");
            eprintln!("sustained: {name}: p99 {} µs", times.value_at_quantile(0.99));
            samples.push(
                sample.latency("deliver_at to delivery", &times).detail("early", early.load(Relaxed) as f64),
            );
        }
        Ok(samples)
    }
}

/// Drops all files below `dir`. The `dd` of GNU can do this without special rights.
fn drop_from_page_cache(dir: &Path) -> Result<()> {
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            drop_from_page_cache(&path)?;
            continue;
        }
        let mut dd = Command::new("dd");
        let status =
            dd.arg(format!("if={}", path.display())).args(["iflag=nocache", "count=0"]).output()?.status;
        // A merge may have removed the file.
        ensure!(status.success() || !path.exists(), "dd has failed for {}", path.display());
    }
    Ok(())
}
