//! Kills a real server under load at random moments, again and again, and then checks that it kept
//! its promises.
//!
//! Each cycle lets producers and consumers work, and kills a server: mostly in the middle of the load, sometimes while
//! it is still recovering. It is started again on the same data. After the last cycle, the consumers empty the queues.
//!
//! # Not here
//! - The load and the check: [`z4_testkit::crash`], which `z4 demo` uses too.
//! - Power cuts and network faults: the simulator tests these.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use z4_env::{Rng, SeededRng};
use z4_testkit::crash::{CrashReport, CrashTest, LoadConfig};
use z4_testkit::{Servers, TIMEOUT, run_until_signal};

use crate::workspace::seed_or_random;

/// The server has four shards, and six queues usually use several of them.
const QUEUES: [&str; 6] = ["crash/a", "crash/b", "crash/c", "crash/d", "crash/e", "crash/f"];

/// Kills and restarts servers many times. Then empties the queues, checks that no task was lost or came twice, and
/// prints a summary.
///
/// # Errors
/// If a server broke a promise, or did not start or respond.
pub(crate) fn run(programs: &Path, hosts: u8, cycles: u32, seed: Option<u64>, is_long: bool) -> Result<()> {
    let seed = seed_or_random(seed)?;
    let z4 = programs.join("z4");
    let mut servers = Servers::new(&std::env::temp_dir(), hosts.into(), || Command::new(&z4))?;
    println!("crash: seed {seed}, {} cycles, data in {}", cycles, servers.folder().display());

    let begin = Instant::now();
    let rate = if is_long { 10_000.0 } else { 2_000.0 };
    let ended = run_until_signal(kill_again_and_again(&mut servers, cycles, seed, rate));
    if ended.as_ref().map_or(true, |report| report.as_ref().is_some_and(|it| !it.is_clean())) {
        println!("crash: the data is kept in {}", servers.keep().display());
    }

    let report =
        ended.with_context(|| format!("the crash test failed with --seed {seed}"))?.context("interrupted")?;
    ensure!(
        report.is_clean(),
        "the servers broke their promises; repeat the run with --seed {seed}\n{report}"
    );
    let CrashReport { pushed, redelivered, .. } = report;
    let seconds = begin.elapsed().as_secs();
    println!(
        "crash: nothing lost; {pushed} tasks pushed and acked, {redelivered} redelivered before their ack, {seconds} s"
    );
    Ok(())
}

async fn kill_again_and_again(
    servers: &mut Servers,
    cycles: u32,
    seed: u64,
    rate: f64,
) -> Result<CrashReport> {
    servers.start().await?;
    let load = LoadConfig {
        queues: QUEUES.map(str::to_owned).into(),
        tasks: u64::MAX,
        rate,
        is_paced: false,
        batch_max: 64,
        delay: Duration::from_secs(1),
        // Short, so that leases run out during the test.
        lease: Duration::from_secs(2),
        careless: true,
        seed,
    };
    let (mut test, mut rng) = (CrashTest::start(servers, load)?, SeededRng::new(seed));
    for cycle in 0..cycles {
        let before = test.counts();
        let works = test.watch(TIMEOUT, |now| now.pushed > before.pushed && now.acked > before.acked).await?;
        ensure!(works, "no task was pushed and acked for {TIMEOUT:?}\n{}", test.so_far());
        let life = Duration::from_millis(100 + rng.below(1_400));
        test.watch(life, |_| false).await?;

        test.outage_begins();
        let at = rng.below(test.servers.len() as u64) as usize;
        let server = &mut test.servers[at];
        server.kill()?;
        server.start()?;
        // Recovery itself must survive a crash.
        while rng.chance(1, 4) {
            tokio::time::sleep(Duration::from_millis(rng.below(200))).await;
            server.kill()?;
            server.start()?;
            println!("cycle {cycle}: killed {} while it was starting", server.id);
        }
        server.serving(TIMEOUT).await?;
        let id = server.id.clone();
        println!(
            "cycle {cycle}: killed {id} after {} ms, {} tasks pushed so far",
            life.as_millis(),
            test.counts().pushed
        );
        test.outage_ends();
    }
    test.stop_pushing();
    test.finish(TIMEOUT, |_| {}).await
}
