//! Starts hosts that form a cluster by themselves, in random order and with random delays.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use z4_env::{Rng, SeededRng};

use super::fleet::{Fleet, FleetExt};
use super::processes::Processes;

const HOSTS: usize = 3;
/// How long forming a cluster may take: from the start of the last host until every shard has a leader.
const FORMED_MAX: Duration = Duration::from_secs(5);
/// The longest delay between the starts of two hosts, in milliseconds.
const DELAY_MS_MAX: u64 = 1_000;

/// Forms `times` clusters, one after the other.
///
/// # Errors
/// If a cluster is not formed in time.
pub(crate) fn run(binaries: &Path, times: u32, seed: Option<u64>) -> Result<()> {
    let seed = crate::workspace::seed_or_random(seed)?;
    println!("starts: seed {seed}");
    let mut rng = SeededRng::new(seed);
    let mut took = Vec::new();
    for round in 0..times {
        let mut fleet = Processes::together(binaries, HOSTS)?;
        let mut order: Vec<usize> = (0..HOSTS).collect();
        for last in (1..HOSTS).rev() {
            order.swap(last, usize::try_from(rng.below(last as u64 + 1))?);
        }
        for at in &order {
            fleet.start(*at)?;
            std::thread::sleep(Duration::from_millis(rng.below(DELAY_MS_MAX)));
        }
        let begin = Instant::now();
        for at in 0..HOSTS {
            fleet.wait("a leader for every shard", FORMED_MAX, |fleet| fleet.is_placed(at, HOSTS))?;
        }
        took.push(begin.elapsed());
        ensure!(fleet.members(0)? == HOSTS, "not all hosts are members");
        println!(
            "  {}: order {order:?}, every host knows every leader after {} ms",
            round + 1,
            begin.elapsed().as_millis()
        );
    }
    took.sort_unstable();
    let at = |part: usize| took[(took.len() - 1) * part / 100].as_millis();
    println!("starts: {times} of {times} formed; p50 {} ms, p99 {} ms, max {} ms", at(50), at(99), at(100));
    Ok(())
}
