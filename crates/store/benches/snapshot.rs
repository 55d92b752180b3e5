//! Measures what a snapshot costs: reading a view in chunks, staging them, and installing them over a shard that has
//! rows.
//!
//! The rows are those of tasks: a body (17-byte ascending key, 260 bytes) and a schedule row (30-byte key at a random
//! time of the next month, 6 bytes). Usage: `cargo bench -p z4-store --bench snapshot -- [ROWS [DIR]]`

use std::path::{Path, PathBuf};
use std::sync::Arc;

use z4_env::{Clock, RealClock, RealDisk, Rng, SeededRng};
use z4_store::{Config, ShardStore, SnapshotReader, Store};
use z4_types::{Index, ShardId, Term};

const SHARD: ShardId = ShardId(1);
const MONTH_MS: u64 = 30 * 24 * 3_600_000;
const NOW_MS: u64 = 1_700_000_000_000;
/// How many tasks are created between two checkpoints.
const PER_CHECKPOINT: u64 = 200_000;

type Outcome<T> = Result<T, Box<dyn std::error::Error>>;

fn main() -> Outcome<()> {
    let mut arguments = std::env::args().filter(|word| word != "--bench").skip(1);
    let tasks: u64 = arguments.next().map_or(Ok(1_000_000), |rows| rows.parse())? / 2;
    let dir = arguments.next().map_or_else(std::env::temp_dir, PathBuf::from);
    let dir = dir.join(format!("z4-snapshot-{}", std::process::id()));
    let outcome = run(&dir, tasks);
    std::fs::remove_dir_all(&dir)?;
    outcome
}

fn run(dir: &Path, tasks: u64) -> Outcome<()> {
    let clock = RealClock::new();
    let leader = Store::open(Arc::new(RealDisk), Config::new(dir.join("leader")))?;
    let mut shard = leader.shard(SHARD)?;
    // The last tenth stays in memory, as it does on a leader under load.
    fill(&leader, &mut shard, 0..tasks - tasks / 10)?;
    apply(&mut shard, tasks - tasks / 10..tasks);
    let follower = Store::open(Arc::new(RealDisk), Config::new(dir.join("follower")))?;
    let mut old = follower.shard(SHARD)?;
    // The follower lacks the newest half and has as many other rows instead.
    fill(&follower, &mut old, tasks / 2..tasks + tasks / 2)?;
    // Resets the peak memory of the preparations, where the system allows it.
    std::fs::write("/proc/self/clear_refs", "5")?;
    let before = status_mib("VmRSS");

    let mut reader = SnapshotReader::new(shard.view()?);
    let mut staging = follower.stage(SHARD, reader.stream())?;
    let (mut reading, mut keeping, mut bytes, mut chunks) = (0, 0, 0, 0);
    loop {
        let since = clock.monotonic_ns();
        let chunk = reader.next_chunk()?;
        reading += clock.monotonic_ns() - since;
        let Some(chunk) = chunk else { break };
        let since = clock.monotonic_ns();
        staging.append(&chunk)?;
        keeping += clock.monotonic_ns() - since;
        (bytes, chunks) = (bytes + chunk.len(), chunks + 1);
    }
    let since = clock.monotonic_ns();
    let staged = staging.finish()?;
    keeping += clock.monotonic_ns() - since;
    let since = clock.monotonic_ns();
    follower.install(&staged)?;
    old.reset_to_base()?;
    let installing = clock.monotonic_ns() - since;
    assert_eq!((old.meta(), staged.rows()), (shard.meta(), 2 * tasks));

    println!(
        "{} rows in {chunks} chunks, {} MiB (estimated {} MiB)",
        staged.rows(),
        bytes >> 20,
        reader.bytes_about() >> 20
    );
    for (what, spent) in [("read", reading), ("stage", keeping), ("install", installing)] {
        let seconds = spent as f64 / 1e9;
        println!(
            "  {what:<8} {seconds:7.2} s, {:10.0} rows/s, {:6.0} MiB/s",
            staged.rows() as f64 / seconds,
            bytes as f64 / seconds / f64::from(1 << 20)
        );
    }
    println!("  RSS {before} MiB before, at most {} MiB on the way", status_mib("VmHWM"));
    let (had, has) = (leader.base_bytes(), follower.base_bytes());
    println!("  base of the leader {} MiB, of the follower {} MiB", had.allocated >> 20, has.allocated >> 20);
    Ok(())
}

fn fill(store: &Store, shard: &mut ShardStore, tasks: std::ops::Range<u64>) -> Outcome<()> {
    let mut from = tasks.start;
    while from < tasks.end {
        let to = tasks.end.min(from + PER_CHECKPOINT);
        apply(shard, from..to);
        let frozen = shard.freeze().ok_or("there are changes")?;
        shard.installed(&store.checkpoint(&[frozen])?);
        from = to;
    }
    Ok(())
}

fn apply(shard: &mut ShardStore, tasks: std::ops::Range<u64>) {
    let mut rng = SeededRng::new(tasks.start);
    for task in tasks {
        let id = (u128::from(NOW_MS + task / 100) << 80 | u128::from(task)).to_be_bytes();
        let due = (NOW_MS + rng.below(MONTH_MS)).to_be_bytes();
        shard.insert(&[b"B", &id[..]].concat(), &[7; 260]);
        shard.insert(&[b"S\0\0\0\x01\x80", &due[..], &id].concat(), &[1; 6]);
        shard.set_applied(Index(task + 1), Term(1));
    }
}

/// Returns the value of a memory field of /proc/self/status, in MiB.
fn status_mib(field: &str) -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find(|line| line.starts_with(field)).unwrap_or_default();
    line.split_whitespace().nth(1).and_then(|kb| kb.parse::<u64>().ok()).unwrap_or(0) / 1024
}
