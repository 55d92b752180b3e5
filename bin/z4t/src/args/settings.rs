//! One option for every setting of a queue.

use std::time::Duration;

use clap::Args;
use z4_client::{Breaker, RetryPolicy};

use crate::settings::{parse_breaker, parse_rate, parse_retry};
use crate::time::parse_span;

#[derive(Debug, Args)]
#[command(next_help_heading = "Settings")]
pub(crate) struct SettingFlags {
    /// How long to wait before a failed task is tried again. 5s:10m means 5s at first, then twice as long each time,
    /// up to 10m
    #[arg(long, alias = "backoff", value_parser = parse_retry, value_name = "FIRST[:LONGEST[:GROWTH[:JITTER]]]")]
    pub(crate) retry: Option<RetryPolicy>,

    /// Give up on a task after N failures. It is then marked as dead, but not deleted
    #[arg(long, value_name = "N")]
    pub(crate) max_attempts: Option<u32>,

    /// Give up on a task at once if it fails for exactly this reason; may be given several times
    #[arg(long, value_name = "REASON")]
    pub(crate) non_retryable: Vec<String>,

    /// How long a consumer may hold a task before others get it, 100ms to 12h. Consumers can ask for another time
    #[arg(long, value_parser = parse_span, value_name = "DURATION")]
    pub(crate) lease: Option<Duration>,

    /// How long one attempt may take, for tasks that have no limit of their own. After that, it has failed
    #[arg(long, value_parser = parse_span, value_name = "DURATION")]
    pub(crate) time_limit: Option<Duration>,

    /// Limit how many tasks start in a given time: 100/s, 30/m, 5/h or 1/d
    #[arg(long, value_parser = parse_rate, value_name = "RATE")]
    pub(crate) rate: Option<f64>,

    /// With --rate: how many tasks may start at once after a quiet period [default: as many as in one second]
    #[arg(long, requires = "rate", value_name = "N")]
    pub(crate) burst: Option<u32>,

    /// How many tasks of the queue may run at the same time
    #[arg(long, value_name = "N")]
    pub(crate) concurrency: Option<u32>,

    /// Refuse new tasks while N tasks wait or run
    #[arg(long, value_name = "N")]
    pub(crate) max_backlog: Option<u64>,

    /// Drop tasks that are not done this long after they were due
    #[arg(long, value_parser = parse_span, value_name = "DURATION")]
    pub(crate) ttl: Option<Duration>,

    /// Priority of tasks that are pushed without one, 0 to 255: lower numbers run first
    #[arg(long, value_name = "N")]
    pub(crate) priority: Option<u8>,

    /// Raise the priority of a waiting task by one step each time it has waited this long
    #[arg(long, value_parser = parse_span, value_name = "DURATION")]
    pub(crate) ageing: Option<Duration>,

    /// Keep finished tasks for this long; 0s means that they are deleted at once
    #[arg(long, value_parser = parse_span, value_name = "DURATION")]
    pub(crate) retention: Option<Duration>,

    /// With --retention: keep at most N finished tasks
    #[arg(long, requires = "retention", value_name = "N")]
    pub(crate) retention_count: Option<u64>,

    /// Delete tasks that die from now on after this long [default: keep them]
    #[arg(long, value_parser = parse_span, value_name = "DURATION")]
    pub(crate) dead_retention: Option<Duration>,

    /// Keep the last N events, which say what happened to the queue's tasks; 0 keeps none
    #[arg(long = "events-kept", alias = "events", value_name = "N")]
    pub(crate) events: Option<u64>,

    /// Pause the queue if too many tasks fail: 95:20:1m:5m pauses it for 5m if 95% of at least 20 tasks fail within
    /// 1m
    #[arg(long, value_parser = parse_breaker, value_name = "PERCENT[:TASKS[:WINDOW[:PAUSE]]]")]
    pub(crate) breaker: Option<Breaker>,

    /// How many tasks of one group may run at the same time
    #[arg(long, value_name = "N")]
    pub(crate) group_concurrency: Option<u32>,

    /// Limit how many tasks of each group start in a given time: 100/s, 30/m, 5/h or 1/d
    #[arg(long, value_parser = parse_rate, value_name = "RATE")]
    pub(crate) group_rate: Option<f64>,

    /// With --group-rate: how many tasks of a group may start at once after a quiet period [default: as many as in
    /// one second]
    #[arg(long, requires = "group_rate", value_name = "N")]
    pub(crate) group_burst: Option<u32>,

    /// Weight of groups that have none of their own, 1 to 1000: with a higher weight, a group gets more of the
    /// deliveries
    #[arg(long, value_name = "N")]
    pub(crate) group_weight: Option<u32>,

    /// Run the tasks of each group one at a time, in their order
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "true|false")]
    pub(crate) serial: Option<bool>,
}
