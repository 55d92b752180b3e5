//! Runs several tests side by side, each in a child process, and prints a table of their times.
//!
//! A test spends most of its time waiting for elections, leases and scrapes. Tests share no ports and no folders, so
//! they can wait together. The output of a test is printed in one piece when it ends.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use z4_testkit::say;

use crate::catalog::Test;
use crate::options::Arguments;
use crate::workspace;

/// How many last lines all failed tests together print again below the table. CI often shows only the end of a log.
const TAIL_LINES: usize = 30;

/// Runs its arguments, and writes their CPU time to the file `$0`. The standard library cannot measure that. Only
/// descendants that were reaped by their parents are included.
const TIMED: &str = r#""$@"; code=$?; times >"$0"; exit $code"#;

struct Outcome {
    test: Test,
    has_passed: bool,
    seconds: u64,
    cpu_seconds: f64,
}

/// Runs all `tests`, and fails if any of them has failed.
pub(crate) fn run(tests: &[Test], programs: &Path, arguments: &Arguments) -> Result<()> {
    let began = Instant::now();
    let logs = workspace::target_dir()?.join("e2e");
    fs::create_dir_all(&logs)?;
    say!("running {} tests, {} at a time; their logs are in {}", tests.len(), arguments.jobs, logs.display());

    // A test may run cargo, which may replace this program. Its path cannot be asked for after that.
    let xtask = std::env::current_exe()?;
    let next = AtomicUsize::new(0);
    let (sender, outcomes) = mpsc::channel();
    let run_one = |test: Test| {
        let mut child = Command::new(&xtask);
        child.arg("e2e").args(arguments.for_child(test, programs));
        sender.send(run_child(test, child, &logs)).expect("the receiver outlives the threads");
    };

    // The conformance suite runs its own cases side by side. With more beside them, workers would miss their leases.
    let (alone, together): (Vec<Test>, Vec<Test>) =
        tests.iter().partition(|test| **test == Test::Conformance);
    alone.into_iter().for_each(run_one);
    std::thread::scope(|scope| {
        for _ in 0..arguments.jobs.get() {
            scope.spawn(|| {
                while let Some(&test) = together.get(next.fetch_add(1, Ordering::Relaxed)) {
                    run_one(test);
                }
            });
        }
    });

    let mut failed = Vec::new();
    let mut cpu_seconds_total = 0.0;
    say!("{:>8}{:>8}", "elapsed", "CPU");
    for outcome in outcomes.try_iter() {
        let Outcome { test, has_passed, seconds, cpu_seconds } = outcome?;
        cpu_seconds_total += cpu_seconds;
        say!(
            "{seconds:>6} s{cpu_seconds:>6.0} s  {test:<16}{}",
            if has_passed { "passed" } else { "FAILED" }
        );
        if !has_passed {
            failed.push(test.to_string());
        }
    }
    say!("{:>6} s{cpu_seconds_total:>6.0} s  in total", began.elapsed().as_secs());

    let tail_lines = TAIL_LINES / failed.len().max(1);
    for test in &failed {
        let log = String::from_utf8_lossy(&fs::read(logs.join(format!("{test}.log")))?).into_owned();
        let lines = Vec::from_iter(log.lines());
        say!("── the end of {test}:\n{}", lines[lines.len().saturating_sub(tail_lines)..].join("\n"));
    }
    ensure!(failed.is_empty(), "these tests have failed: {}", failed.join(" "));
    Ok(())
}

fn run_child(test: Test, child: Command, logs: &Path) -> Result<Outcome> {
    say!("── {test} begins");
    let began = Instant::now();

    let times = tempfile::NamedTempFile::new()?;
    let mut timed = Command::new("sh");
    timed.args(["-c", TIMED]).arg(times.path()).arg(child.get_program()).args(child.get_args());

    // With a pipe, we would wait for every process that the test has left behind.
    let path = logs.join(format!("{test}.log"));
    let log = File::create(&path)?;
    let status = timed.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).status()?;

    say!("── {test} has ended:\n{}", String::from_utf8_lossy(&fs::read(path)?));
    let cpu_seconds = sum_times(&fs::read_to_string(times.path())?).context("cannot parse the CPU time")?;
    Ok(Outcome { test, has_passed: status.success(), seconds: began.elapsed().as_secs(), cpu_seconds })
}

/// Returns the sum of durations such as `1m2.50s`, in seconds. The decimal separator depends on the locale.
fn sum_times(times: &str) -> Option<f64> {
    let mut total = 0.0;
    for time in times.replace(',', ".").split_whitespace() {
        let (minutes, seconds) = time.strip_suffix('s')?.split_once('m')?;
        total += 60.0 * minutes.parse::<f64>().ok()? + seconds.parse::<f64>().ok()?;
    }
    Some(total)
}
