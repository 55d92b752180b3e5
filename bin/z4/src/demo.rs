//! `z4 demo`: shows that z4 loses nothing. It starts real servers, kills one of them with kill -9 half-way, and counts
//! all tasks.
//!
//! ```text
//!   start three hosts ─ push and consume ─ kill -9 the leader ─ the others go on ─ start it again ─ count
//! ```
//!
//! The demo kills the host that leads its queue, so that everything under way is interrupted. Half of the tasks are due
//! at once, the others during the next seconds. They are pushed over several seconds, so that the kill hits pushes,
//! leases and acks alike. On a slow or busy machine the producers slow down, so that tasks are still delivered on time.
//! With one host (`--hosts 1`), no other host can take over, so the outage lasts until it is running again.
//!
//! # Not here
//! - The load, and the check that nothing was lost: [`z4_local_cluster::crash`]. This module decides when to kill, and
//!   shows what happens.
//! - The other demo, which leaves its hosts running for the dashboard: [`stay`].
//! # Caveats
//! - The rates are those of the paced load, not the most that the servers can do. `z4-bench` measures that.

mod screen;
mod shop;
mod stay;

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use z4_local_cluster::crash::{CrashReport, CrashTest, LoadConfig, TaskCounts, Violation};
use z4_local_cluster::{Servers, TIMEOUT, run_until_signal, say};
use z4_types::values;

use screen::{Phase, Screen};

const QUEUE: &str = "demo";
/// For each kill of the leader, the demo pushes tasks for this long, so that the kill happens under load.
const PUSH_TIME: Duration = Duration::from_secs(3);
/// Delayed tasks are due within about this time after their push. So some are due during the outage, and most after it.
const DELAY: Duration = Duration::from_secs(5);
const BATCH_MAX: u64 = 100;
/// Lease duration of the consumers. It is short, so that tasks which were leased when the leader was killed come back
/// soon.
const LEASE: Duration = Duration::from_secs(5);
/// The demo waits for the tasks for at most this time, plus a second for every [`TASKS_PER_SECOND_MIN`] tasks.
const LIMIT: Duration = Duration::from_secs(60);
const TASKS_PER_SECOND_MIN: u64 = 2_000;
/// How long a killed host stays down if there are others, to show that they continue without it.
const DOWN: Duration = Duration::from_secs(2);
/// After this time, everything that a killed host has sent was read.
const ANSWERS_ARRIVE: Duration = Duration::from_millis(50);
/// Exit code after SIGINT or SIGTERM, as in shells.
const INTERRUPTED: u8 = 130;
/// Whether this is a debug or `cargo demo` build. Only the demo profile sets `panic = "abort"`.
const IS_UNOPTIMIZED: bool = cfg!(any(debug_assertions, panic = "abort"));

/// Options of `z4 demo`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  z4 demo                       three hosts, 100,000 tasks, 15 to 50 seconds
  z4 demo --stay                three hosts with a simulated web shop, to explore in the dashboard
  z4 demo --hosts 1             one host, which is killed and restarted
  z4 demo --tasks 1000000       ten times as many
  z4 demo --kills 20            kill the leader twenty times
  z4 demo --data /mnt/disk      use another disk
  NO_COLOR=1 z4 demo | cat      plain text, at most one line per second

Exit code: 0 nothing was lost, 1 a task is missing or came back after its ack (its id is printed), 130 interrupted.
With --stay, Ctrl-C is the normal end, and the exit code is 0.")]
pub(crate) struct Arguments {
    /// Number of tasks: half are due immediately, and the rest over the next few seconds. Example: --tasks 20000
    #[arg(long, value_name = "COUNT", default_value_t = 100_000,
          value_parser = clap::value_parser!(u64).range(100..=10_000_000))]
    tasks: u64,
    /// Number of hosts in the cluster. Use 1 or an odd number. Example: --hosts 5
    #[arg(long, value_name = "COUNT", default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=7))]
    hosts: u64,
    /// How many times to kill the leader. Each time, the demo waits until the killed host is back. Example: --kills 20
    #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    kills: u32,
    /// Stop leaders with SIGTERM instead of kill -9, so that they first hand over to another host
    #[arg(long)]
    gracefully: bool,
    /// Where to create the temporary directory, which is removed at the end. Example: --data /mnt/disk
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Do not kill any host: run three hosts with a simulated web shop until Ctrl-C, and print the dashboard's address
    #[arg(long, conflicts_with_all = ["tasks", "hosts", "kills", "gracefully"])]
    stay: bool,
    /// With --stay: do not use the standard ports 6355, 2112 and 3306, even if they are free
    #[arg(long, requires = "stay")]
    free_ports: bool,
}

/// Runs the demo and prints its result.
///
/// # Errors
/// If a server does not start. Lost tasks are not an error, but lead to exit code 1.
pub(crate) fn run(arguments: &Arguments) -> Result<ExitCode> {
    let parent = arguments.data.clone().unwrap_or_else(std::env::temp_dir);
    if arguments.stay {
        return stay::run(&parent, arguments.free_ports);
    }
    match run_until_signal(play(arguments, &parent))? {
        Some(true) => {
            say!("\nTo explore the dashboard of a running cluster, run the demo again with --stay.");
            Ok(ExitCode::SUCCESS)
        }
        Some(false) => Ok(ExitCode::FAILURE),
        None => {
            say!("\ninterrupted; the servers were stopped and their data was removed");
            Ok(ExitCode::from(INTERRUPTED))
        }
    }
}

/// Prepares `count` servers of this program, with their folder inside `parent`.
fn servers(parent: &Path, count: usize) -> Result<Servers> {
    let program = std::env::current_exe().context("cannot find the path of this program")?;
    Servers::new(parent, count, || Command::new(&program)).context("choose another directory with --data")
}

/// Plays the whole demo. Returns whether no task was lost.
async fn play(arguments: &Arguments, parent: &Path) -> Result<bool> {
    ensure!(
        arguments.hosts != 2,
        "a two-host cluster loses its majority when one host is killed; use --hosts 1 or --hosts 3"
    );
    let mut screen = Screen::new();
    let hosts = usize::try_from(arguments.hosts).expect("a few");
    let mut servers = servers(parent, hosts)?;
    let what = if hosts == 1 { "one host".to_owned() } else { format!("{hosts} hosts") };
    screen.say(&format!("{what}, data in {}; every OK comes after an fdatasync", servers.folder().display()));
    let begin = Instant::now();
    servers.start().await?;
    screen.say(&format!(
        "ready on {} after {} ms",
        servers.addresses().join(", "),
        begin.elapsed().as_millis()
    ));

    // A killed host is back after some seconds. The next kill should also happen under load.
    let push_time = arguments.kills * if arguments.kills > 1 { PUSH_TIME + 2 * DOWN } else { PUSH_TIME };
    let load = LoadConfig {
        queues: vec![QUEUE.to_owned()],
        tasks: arguments.tasks,
        rate: arguments.tasks as f64 / push_time.as_secs_f64(),
        is_paced: true,
        // With few tasks, large batches would all be sent before the kill.
        batch_max: BATCH_MAX.min(arguments.tasks.div_ceil(100 * u64::from(arguments.kills))),
        delay: DELAY,
        lease: LEASE,
        careless: false,
        seed: 1,
    };
    let mut test = CrashTest::start(&mut servers, load)?;
    let limit = LIMIT + Duration::from_secs(arguments.tasks / TASKS_PER_SECOND_MIN);
    let mut gaps = Vec::new();
    for kill in 0..u64::from(arguments.kills) {
        // Half-way, or at regular distances.
        let part = arguments.tasks * (2 * kill + 1) / (2 * u64::from(arguments.kills));
        test.watch(limit, |counts| screen.draw(Phase::Running, counts).pushed >= part).await?;
        gaps.push(lose_the_leader(&mut test, &mut screen, arguments.gracefully).await?);
    }
    let phase = |counts: &TaskCounts| if counts.is_complete() { Phase::Listening } else { Phase::Running };
    let report = test.finish(limit + push_time, |counts| _ = screen.draw(phase(counts), counts)).await?;
    screen.end();
    print_summary(&report, &mut gaps, screen.color());
    Ok(report.is_clean())
}

/// Kills or stops the host that leads the queue, waits until the others continue, and starts it again. Returns the
/// longest time without a successful push.
async fn lose_the_leader(
    test: &mut CrashTest<'_>,
    screen: &mut Screen,
    gracefully: bool,
) -> Result<Duration> {
    let (leader, lone) = (test.servers.leader_of(QUEUE).await?, test.servers.len() == 1);
    let (name, pid) = (test.servers[leader].id.clone(), test.servers[leader].pid().unwrap_or_default());
    let lost = Instant::now();
    test.outage_begins();
    if gracefully { test.servers[leader].stop() } else { test.servers[leader].kill() }?;
    let before = test.counts();
    let how = if gracefully { "SIGTERM" } else { "kill -9" };
    let (pushed, acked) = (values::count(before.pushed), values::count(before.acked));
    screen.say(&format!("{how} {pid}, {name}, which leads the queue: {pushed} pushed, {acked} acked so far"));
    if lone {
        screen.draw(Phase::Down, &before);
        test.servers[leader].start()?;
        test.servers[leader].serving(TIMEOUT).await?;
        let ms = lost.elapsed().as_millis();
        screen.say(&format!("{name} is ready again after {ms} ms, with the same data and port"));
    } else {
        // Answers that the old leader sent just before its end say nothing about the new one.
        test.watch(ANSWERS_ARRIVE, |_| false).await?;
    }
    let pushed = test.counts().pushed;
    let goes_on = |counts: &TaskCounts| counts.pushed > pushed || counts.pushed == counts.total;
    let works = test.watch(TIMEOUT, |counts| goes_on(screen.draw(Phase::Failover, counts))).await?;
    ensure!(works, "no push succeeded within {TIMEOUT:?} after the leader was lost\n{}", test.so_far());
    if lone {
        return Ok(test.outage_ends());
    }
    let down = DOWN.saturating_sub(lost.elapsed());
    test.watch(down, |counts| screen.draw(Phase::Running, counts).is_complete()).await?;
    let next = test.servers.leader_of(QUEUE).await?;
    let gap = test.outage_ends();
    test.servers[leader].start()?;
    test.servers[leader].serving(TIMEOUT).await?;
    let (next, ms) = (&test.servers[next].id, gap.as_millis());
    screen.say(&format!(
        "{next} is the new leader, after {ms} ms without a successful push; {name} is back as a follower"
    ));
    Ok(gap)
}

fn print_summary(report: &CrashReport, gaps: &mut [Duration], color: bool) {
    let CrashReport { pushed, delivered, acked, lateness_ms, .. } = report;
    let equal = if pushed == delivered && delivered == acked { "=" } else { "≠" };
    let rate =
        |count: u64, time: Duration| values::count((count as f64 / time.as_secs_f64().max(0.001)) as u64);
    say!();
    say!(
        "  pushed {} {equal} delivered {} {equal} acked {}",
        values::count(*pushed),
        values::count(*delivered),
        values::count(*acked)
    );
    say!(
        "  redelivered   {} (normal: the crash interrupted their leases); redelivered after an ack: {}",
        values::count(report.redelivered),
        report.count(Violation::Redelivered)
    );
    say!(
        "  rates         {}/s pushed (paced), {}/s acked on average, {}/s in the best second; {:.1} s in total",
        rate(*pushed, report.pushing),
        rate(*acked, report.working),
        values::count(report.best_second),
        report.working.as_secs_f64()
    );
    say!(
        "  lateness      p50 {} ms, p99 {} ms for {} delayed tasks that were due while the server was up; too early: {}",
        percentile(lateness_ms, 50),
        percentile(lateness_ms, 99),
        values::count(lateness_ms.len() as u64),
        report.count(Violation::Early)
    );
    gaps.sort_unstable();
    let at = |percent| percentile(gaps, percent).as_millis();
    match gaps.len() {
        1 => say!("  write gap     {} ms without a successful push after the crash", at(0)),
        count => say!(
            "  write gap     p50 {} ms, p99 {} ms, max {} ms for {count} lost leaders",
            at(50),
            at(99),
            at(100)
        ),
    }
    if IS_UNOPTIMIZED {
        say!("  build         unoptimized; for realistic figures, run `cargo run --release -p z4 -- demo`");
    }
    let (code, verdict) =
        if report.is_clean() { ("1;32", "  nothing lost".to_owned()) } else { ("1;31", report.to_string()) };
    if color { say!("\n\x1b[{code}m{}\x1b[0m", verdict.trim_end()) } else { say!("\n{}", verdict.trim_end()) }
}

/// Returns a percentile of values in ascending order, or zero if there are none.
fn percentile<T: Copy + Default>(sorted: &[T], percent: usize) -> T {
    sorted.get(sorted.len().saturating_sub(1) * percent / 100).copied().unwrap_or_default()
}
