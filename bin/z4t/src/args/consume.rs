//! The arguments of `consume`.

use std::time::Duration;

use clap::Args;
use rustix::process::Signal;
use z4_types::limits::SLOW_GROUP_MS_MAX;

use super::values::Count;
use crate::time::parse_span;

/// The text that `z4t consume --help` shows after the options.
pub(super) const HELP: &str = "\
Examples:
  z4t consume shop/mail --count 10 --idle 5s
  z4t consume shop/mail --count 1 --nack 'the relay is down' --retry-after 10m
  z4t consume shop/mail --exec 'wc -c' --parallel 4 --idle 5s
  z4t consume shop/mail 'shop/bulk/*' --weights 3,1 --idle 1s

With --exec, the command reads the payload from standard input, and the task's fields from Z4_TASK_ID, \
Z4_TASK_TYPE, Z4_TASK_META_name and other variables: see docs/how-to/workers.md. If the command exits with 0, \
the task is done and the output is stored as its result. Any other exit code is a failure, and the last line of \
stderr is stored as the error. A line on stderr that begins with `z4-progress:` reports progress. If the task is \
cancelled, expires or reaches its time limit, the command gets SIGTERM, and SIGKILL five seconds later. Ctrl-C \
lets running commands finish; a second Ctrl-C stops them.

Without --exec, a task that is printed to a pipe is acknowledged when its line has been read. With --count or \
--idle, z4t releases its tasks and exits with 1 if the first line is not read within ten seconds, or within \
--timeout if that is longer.

If the connection to the server breaks, z4t tries to reconnect for a minute, or for --timeout if that is longer. \
If that fails, it exits with 6. With --exec, it never stops trying to reconnect.";

/// `--nack` and its options. Each needs its own conflict, because clap skips a `requires` whose target is in conflict.
const NACK_OPTIONS: [&str; 4] = ["nack", "dead", "retry_after", "slow_group"];

#[derive(Debug, Args)]
pub(crate) struct Consume {
    /// Queue name, or a pattern such as 'mail/*'. If you give several, earlier queues take priority
    #[arg(value_name = "QUEUE", required = true)]
    pub(crate) queues: Vec<String>,

    /// Share work among the queues by weight instead of by order: one weight per queue, such as 3,1
    #[arg(long, value_name = "N,N", value_delimiter = ',', value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) weights: Vec<u32>,

    /// Stop after N tasks
    #[arg(long, value_name = "N", value_parser = Count(clap::value_parser!(u64).range(1..)))]
    pub(crate) count: Option<u64>,

    /// Stop when no task has arrived for this long
    #[arg(long, value_parser = parse_span, value_name = "DURATION")]
    pub(crate) idle: Option<Duration>,

    /// Run this shell command for each task instead of printing it
    #[arg(long, value_name = "COMMAND", conflicts_with_all = NACK_OPTIONS)]
    pub(crate) exec: Option<String>,

    /// With --exec: run up to N commands at once
    #[arg(long, requires = "exec", default_value_t = 1, value_name = "N", value_parser = parse_parallel)]
    #[arg(conflicts_with_all = NACK_OPTIONS)]
    pub(crate) parallel: usize,

    /// With --exec: when the command succeeds, push each line of its output (up to 1 MiB) to this queue as a task,
    /// exactly once. The new tasks join the original task's batch. Output over 64 KiB is not stored as the result
    #[arg(long, requires = "exec", value_name = "QUEUE", value_parser = parse_queue)]
    #[arg(conflicts_with_all = NACK_OPTIONS)]
    pub(crate) follow_up: Option<String>,

    /// With --exec: send this signal to running commands when z4t is told to stop: TERM, INT, HUP, USR1 or USR2
    #[arg(long, requires = "exec", value_name = "SIGNAL", value_parser = parse_signal)]
    #[arg(conflicts_with_all = NACK_OPTIONS)]
    pub(crate) stop_signal: Option<Signal>,

    /// Name of this worker, shown next to the tasks that it has leased
    #[arg(long, default_value = "", hide_default_value = true)]
    pub(crate) name: String,

    /// Fail each task with this error message instead of acknowledging it
    #[arg(long, value_name = "REASON", alias = "fail")]
    pub(crate) nack: Option<String>,

    /// With --nack: mark the tasks as dead, so that they are not retried
    #[arg(long, requires = "nack", conflicts_with_all = ["slow_group", "retry_after"])]
    pub(crate) dead: bool,

    /// With --nack: retry each task after this delay instead of following its retry policy
    #[arg(long, requires = "nack", value_parser = parse_span, value_name = "DURATION")]
    pub(crate) retry_after: Option<Duration>,

    /// With --nack: also pause the failed task's group for this long, at most 24h
    #[arg(long, requires = "nack", value_parser = parse_rest, value_name = "DURATION")]
    pub(crate) slow_group: Option<Duration>,
}

/// Parses the value of --slow-group. The limit is checked here, because the server would refuse a wrong value only
/// after a task was taken.
fn parse_rest(text: &str) -> Result<Duration, String> {
    match parse_span(text)? {
        span if span > Duration::from_millis(SLOW_GROUP_MS_MAX) => Err("must be at most 24h".to_owned()),
        span => Ok(span),
    }
}

/// The name is checked here, because each task would fail with it after its command has run.
fn parse_queue(text: &str) -> Result<String, String> {
    z4_types::QueueName::new(text).map(|name| name.to_string()).map_err(|why| why.to_string())
}

fn parse_signal(text: &str) -> Result<Signal, String> {
    match text.to_ascii_uppercase().trim_start_matches("SIG") {
        "TERM" => Ok(Signal::TERM),
        "INT" => Ok(Signal::INT),
        "HUP" => Ok(Signal::HUP),
        "USR1" => Ok(Signal::USR1),
        "USR2" => Ok(Signal::USR2),
        _ => Err("give TERM, INT, HUP, USR1 or USR2".to_owned()),
    }
}

fn parse_parallel(text: &str) -> Result<usize, String> {
    match text.parse() {
        Ok(count @ 1..=1_000) => Ok(count),
        _ => Err("must be a number from 1 to 1000".to_owned()),
    }
}
