//! `z4 demo`: shows that z4 loses nothing. It starts real servers, kills one of them with kill -9 half-way, and counts
//! all tasks.
//!
//! ```text
//!   start three hosts ─ push and consume ─ kill -9 the leader ─ the others go on ─ start it again ─ count
//! ```
//!
//! The demo kills the host that leads its queue, so that everything under way is interrupted. Half of the tasks are due
//! at once, the others during the next seconds. They are pushed at a steady pace, so that the kill hits pushes, leases
//! and acks alike. A push without an answer is repeated with the same request id, and an ack without an answer is
//! repeated, too. Leases continue under the next leader, and their tasks come back if they run out. The [`ledger`]
//! records every push, delivery and ack, and alone decides whether the run was successful. With one host (`--hosts 1`),
//! no other host can take over, so the outage lasts until it is running again.
//!
//! # Not here
//! - kill -9 does not clear the page cache. So the demo tests recovery and the order of answers, but not fdatasync; the
//!   simulator and `z4 bench` do that.
//! # Caveats
//! - The rates are those of the steady pace, not the most that the servers can do. `z4 bench` measures that.

mod ledger;
mod load;
mod screen;

use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::task::JoinSet;
use z4_client::{Client, Kind};

use crate::cluster::Cluster;
use crate::say::say;
use ledger::Report;
use load::{Load, Shared};
use screen::{Phase, Screen};

/// How long to wait until a server is ready.
const SERVE_MAX: Duration = Duration::from_secs(30);
/// Lease duration of the consumers. It is short, so that tasks which were leased when the leader was killed come back
/// soon.
const LEASE: Duration = Duration::from_secs(5);
/// How long we listen for unexpected deliveries at the end, after all leases from before the kill have run out.
const LISTEN: Duration = Duration::from_millis(500);
/// The demo ends after this time at the latest, plus a second for every [`TASKS_PER_SECOND_MIN`] tasks.
const LIMIT: Duration = Duration::from_secs(60);
const TASKS_PER_SECOND_MIN: u64 = 2_000;
/// How long a killed host stays down if there are others, to show that they continue without it.
const DOWN: Duration = Duration::from_secs(2);
/// How long the other hosts may take to elect a new leader and continue after the leader was killed.
const FAILOVER_MAX: Duration = Duration::from_secs(15);
/// How many ids of lost tasks are printed. The total is always printed.
const IDS_SHOWN: usize = 20;
/// How often the screen is updated and the state checked.
const TICK: Duration = Duration::from_millis(50);
/// Exit code after SIGINT or SIGTERM, as in shells.
const INTERRUPTED: u8 = 130;

/// Options of `z4 demo`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  z4 demo                       three hosts, 100,000 tasks, about 15 seconds
  z4 demo --hosts 1             one host, which is killed and restarted
  z4 demo --tasks 1000000       ten times as many
  z4 demo --kills 20            kill the leader twenty times
  z4 demo --data /mnt/disk      use another disk
  NO_COLOR=1 z4 demo | cat      plain text, at most one line per second

Exit code: 0 nothing was lost, 1 a task is missing or came back after its ack (its id is printed), 130 interrupted.")]
pub(crate) struct Arguments {
    /// Number of tasks: half are due at once, the others during the next seconds. Example: --tasks 20000
    #[arg(long, value_name = "COUNT", default_value_t = 100_000,
          value_parser = clap::value_parser!(u64).range(100..=10_000_000))]
    tasks: u64,
    /// Number of hosts in the cluster. Use 1 or an odd number. Example: --hosts 5
    #[arg(long, value_name = "COUNT", default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=7))]
    hosts: u64,
    /// How often to kill the leader. Each time, the demo waits until the killed host is back. Example: --kills 20
    #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    kills: u32,
    /// Stop leaders with SIGTERM instead of kill -9, so that they first hand over to another host
    #[arg(long)]
    gracefully: bool,
    /// Where to create the temporary folder, which is removed at the end. Example: --data /mnt/disk
    #[arg(long, value_name = "DIR")]
    data: Option<std::path::PathBuf>,
}

/// Runs the demo and prints its result.
///
/// # Errors
/// If a server does not start. Lost tasks are not an error, but lead to exit code 1.
pub(crate) fn run(arguments: &Arguments) -> Result<ExitCode> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let ended = runtime.block_on(async {
        let mut interrupt = signal(SignalKind::interrupt())?;
        let mut terminate = signal(SignalKind::terminate())?;
        // Whichever branch ends first, the other one is dropped, and with it the servers and then their folder.
        tokio::select! {
            report = play(arguments) => report.map(Some),
            _ = interrupt.recv() => Ok(None),
            _ = terminate.recv() => Ok(None),
        }
    });
    runtime.shutdown_timeout(Duration::from_secs(1));
    match ended? {
        Some(true) => Ok(ExitCode::SUCCESS),
        Some(false) => Ok(ExitCode::FAILURE),
        None => {
            say!("\ninterrupted; the servers are stopped and their folder is removed");
            Ok(ExitCode::from(INTERRUPTED))
        }
    }
}

/// Plays the whole demo. Returns whether no task was lost.
async fn play(arguments: &Arguments) -> Result<bool> {
    let mut screen = Screen::new();
    let mut prefix = tempfile::Builder::new();
    prefix.prefix("z4-demo-");
    // Declared before the servers, so that it is dropped after them.
    let folder = match &arguments.data {
        Some(dir) => {
            prefix.tempdir_in(dir).with_context(|| format!("cannot create a folder in {}", dir.display()))?
        }
        None => {
            prefix.tempdir().context("cannot create a temporary folder; choose another place with --data")?
        }
    };
    let limit = LIMIT * arguments.kills + Duration::from_secs(arguments.tasks / TASKS_PER_SECOND_MIN);
    let hosts = usize::try_from(arguments.hosts).expect("a few");
    let what = if hosts == 1 { "one host".to_owned() } else { format!("{hosts} hosts") };
    screen.say(&format!("{what}, data in {}; every OK comes after an fdatasync", folder.path().display()));

    let begin = Instant::now();
    let mut cluster = Cluster::start(folder.path(), hosts, None, None).await?;
    cluster.serving(SERVE_MAX).await?;
    let addresses = cluster.addresses();
    screen.say(&format!("ready on {} after {} ms", addresses.join(", "), ms(begin.elapsed())));

    let shared = Arc::new(Shared::new(arguments.tasks));
    let client = Client::connect(addresses)?;
    let (stop, stopped) = watch::channel(false);
    let mut workers = JoinSet::new();
    // With several hosts, a killed one is back after some seconds. The next kill should also happen under load.
    let each = if arguments.kills > 1 { load::PUSH_TIME + DOWN + DOWN } else { load::PUSH_TIME };
    let push_time = each * arguments.kills;
    Load { client: client.clone(), shared: Arc::clone(&shared), lease: LEASE, limit, push_time }
        .spawn(&mut workers, &stopped)?;
    let begin = Instant::now();

    let mut outages = Vec::new();
    let mut last_kill = begin;
    for kill in 0..u64::from(arguments.kills) {
        // Half-way, or at regular distances, while tasks are being pushed, leased and acked.
        let part = arguments.tasks * (2 * kill + 1) / (2 * u64::from(arguments.kills));
        let there = |shared: &Shared| shared.counts().pushed >= part;
        watch_until(&shared, &mut screen, &mut workers, &mut cluster, Phase::Running, begin + limit, there)
            .await?;
        last_kill = Instant::now();
        let stage = Stage { arguments, shared: &shared, limit: begin + limit };
        outages.push(stage.lose_the_leader(&mut screen, &mut workers, &mut cluster).await?);
    }

    let all = |shared: &Shared| shared.counts().is_complete() || shared.has_failed();
    let until = begin + limit;
    watch_until(&shared, &mut screen, &mut workers, &mut cluster, Phase::Running, until, all).await?;
    let worked = begin.elapsed();
    // If an ack was forgotten, its task comes back when the lease from before the kill runs out. Wait until then.
    let quiet =
        (last_kill + FAILOVER_MAX.min(outages.iter().copied().max().unwrap_or_default()) + LEASE + LISTEN)
            .max(Instant::now() + LISTEN)
            .min(until + LEASE);
    let over = |_: &Shared| Instant::now() >= quiet;
    watch_until(&shared, &mut screen, &mut workers, &mut cluster, Phase::Listening, quiet, over).await?;

    let left = match client.get_queue(load::QUEUE).await {
        Ok(queue) => queue.waiting + queue.leased + queue.dead,
        Err(error) if error.kind() == Kind::NotFound => 0,
        Err(error) => return Err(error).context("cannot find out how many tasks are left in the queue"),
    };
    let _ = stop.send(true);
    while let Some(ended) = workers.join_next().await {
        ended.context("a worker of the demo panicked")?;
    }
    let report = shared.report();
    screen.end();
    print_summary(&report, left, worked, &mut outages, screen.color());
    Ok(report.is_clean() && left == 0)
}

/// Everything that is needed to kill a leader and show what happens.
struct Stage<'a> {
    arguments: &'a Arguments,
    shared: &'a Shared,
    /// When the whole demo ends at the latest.
    limit: Instant,
}

impl Stage<'_> {
    /// Kills or stops the host that leads the queue, waits until the others continue, and starts it again. Returns the
    /// longest time without a successful push.
    async fn lose_the_leader(
        &self,
        screen: &mut Screen,
        workers: &mut JoinSet<()>,
        cluster: &mut Cluster,
    ) -> Result<Duration> {
        let Self { arguments, shared, .. } = self;
        let lone = arguments.hosts == 1;
        let leader = cluster.leader_of(load::QUEUE).await?;
        let (name, pid) = (cluster.host(leader).id().to_owned(), cluster.host(leader).pid());
        let lost = Instant::now();
        shared.server_is_down();
        let pushed = shared.counts().pushed;
        if arguments.gracefully {
            cluster.stop(leader)?
        } else {
            cluster.kill(leader)?
        }
        let counts = shared.counts();
        let how = if arguments.gracefully { "SIGTERM" } else { "kill -9" };
        screen.say(&format!(
            "{how} {pid}, {name}, which leads the queue: {} pushed, {} acked so far",
            screen::thousands(counts.pushed),
            screen::thousands(counts.acked),
        ));
        if lone {
            screen.draw(Phase::Down, &counts);
            // The process has ended, so a new one can use its folder and its ports.
            cluster.start_again(leader, SERVE_MAX).await?;
            screen.say(&format!(
                "{name} is ready again after {} ms, with the same data and port",
                ms(lost.elapsed())
            ));
        }
        let goes_on = |shared: &Shared| shared.counts().pushed > pushed || shared.counts().is_complete();
        let until = (lost + FAILOVER_MAX).min(self.limit);
        watch_until(shared, screen, workers, cluster, Phase::Failover, until, goes_on).await?;
        let down = |_: &Shared| lone || lost.elapsed() >= DOWN;
        watch_until(shared, screen, workers, cluster, Phase::Running, self.limit, down).await?;
        let gap = shared.longest_gap();
        shared.server_is_back();
        if !lone {
            let next = cluster.leader_of(load::QUEUE).await?;
            let next = cluster.host(next).id().to_owned();
            cluster.start_again(leader, SERVE_MAX).await?;
            let text = format!(
                "{next} is the new leader, after {} ms without a successful push; {name} is back as a follower",
                ms(gap)
            );
            screen.say(&text);
        }
        Ok(gap)
    }
}

/// Updates the screen until `done` returns true, or until the time is over. The caller can see from the counts
/// which it was.
async fn watch_until(
    shared: &Shared,
    screen: &mut Screen,
    workers: &mut JoinSet<()>,
    cluster: &mut Cluster,
    phase: Phase,
    until: Instant,
    done: impl Fn(&Shared) -> bool,
) -> Result<()> {
    while !done(shared) && Instant::now() < until {
        screen.draw(phase, &shared.counts());
        tokio::time::sleep(TICK).await;
        if let Some(Err(panic)) = workers.try_join_next() {
            return Err(panic).context("a worker of the demo panicked");
        }
        cluster.check()?;
    }
    screen.draw(phase, &shared.counts());
    Ok(())
}

fn ms(time: Duration) -> u128 {
    time.as_millis()
}

fn print_summary(report: &Report, left: u64, worked: Duration, outages: &mut [Duration], color: bool) {
    let paint =
        |code: &str, text: &str| if color { format!("\x1b[{code}m{text}\x1b[0m") } else { text.to_owned() };
    let number = screen::thousands;
    let equal =
        if report.pushed == report.delivered && report.delivered == report.acked { "=" } else { "≠" };
    say!();
    say!(
        "  pushed {} {equal} delivered {} {equal} acked {}",
        number(report.pushed),
        number(report.delivered),
        number(report.acked)
    );
    say!(
        "  redelivered   {} (allowed: the crash interrupted their leases), after their ack: {}",
        number(report.redelivered),
        report.after_ack.len()
    );
    say!(
        "  rates         {}/s pushed (steady pace), {}/s acked on average, {}/s in the best second; {:.1} s in total",
        number(report.push_rate as u64),
        number((report.acked as f64 / worked.as_secs_f64()) as u64),
        number(report.best_second),
        worked.as_secs_f64()
    );
    say!(
        "  lateness      p50 {} ms, p99 {} ms for {} delayed tasks that were due while the server was up; too early: {}",
        report.late_p50_ms,
        report.late_p99_ms,
        number(report.late_count),
        report.early.len()
    );
    outages.sort_unstable();
    let at = |percent: usize| ms(outages[(outages.len() - 1) * percent / 100]);
    match outages.len() {
        1 => say!("  write gap     {} ms without a successful push", at(0)),
        count => say!(
            "  write gap     p50 {} ms, p99 {} ms, max {} ms for {count} lost leaders",
            at(50),
            at(99),
            at(100)
        ),
    }
    if report.is_clean() && left == 0 {
        say!("\n  {}", paint("1;32", "nothing lost"));
        return;
    }
    say!();
    let fail = |what: &str, ids: &[String]| {
        if !ids.is_empty() {
            say!("  {}", paint("1;31", &format!("{} {what}:", ids.len())));
            ids.iter().take(IDS_SHOWN).for_each(|id| say!("    {id}"));
            if ids.len() > IDS_SHOWN {
                say!("    … and {} more", ids.len() - IDS_SHOWN);
            }
        }
    };
    fail("tasks were pushed with OK but never acked", &report.missing);
    fail("tasks were delivered again after their ack was confirmed", &report.after_ack);
    fail("tasks were created twice for one request id", &report.doubled);
    fail("tasks were delivered too early", &report.early);
    fail("pushes never succeeded", &report.unanswered);
    fail("other errors", &report.errors);
    if left > 0 {
        say!("  {}", paint("1;31", &format!("{left} tasks are left in the queue")));
    }
}
