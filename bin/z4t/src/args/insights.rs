//! The arguments of `queue stats`, `queue forecast` and `task search`.

use clap::{Args, ValueEnum};

use super::values::Count;

#[derive(Debug, Args)]
pub(crate) struct QueueStats {
    /// Name of the queue. With --history it can be left out, for all queues together
    #[arg(value_name = "QUEUE", required_unless_present = "history")]
    pub(crate) queue: Option<String>,

    /// Show what happened in the last hour or day
    #[arg(long, value_enum, value_name = "SPAN", num_args = 0..=1, default_missing_value = "hour")]
    pub(crate) history: Option<HistorySpan>,
}

/// How far a history goes back.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum HistorySpan {
    /// One bar for each minute. This is the default
    Hour,
    /// One bar for each half hour
    Day,
}

#[derive(Debug, Args)]
pub(crate) struct QueueForecast {
    /// Name of the queue
    #[arg(value_name = "QUEUE")]
    pub(crate) queue: String,

    /// The length of a period
    #[arg(long, value_enum, default_value_t = Period::Hour, value_name = "PERIOD")]
    pub(crate) by: Period,

    /// Show N periods [default: 60 minutes, 24 hours or 30 days]
    #[arg(long, value_name = "N", value_parser = Count(clap::value_parser!(u32).range(1..=1_000)))]
    pub(crate) count: Option<u32>,
}

/// The lengths that the periods of a forecast can have.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Period {
    /// One line for each minute
    Minute,
    /// One line for each hour
    Hour,
    /// One line for each day, from midnight in UTC
    Day,
}

#[derive(Debug, Args)]
pub(crate) struct Search {
    /// Which tasks to find, such as 'key = order-7' or 'metadata.customer = c7 AND failures > 0'
    #[arg(value_name = "FILTER")]
    pub(crate) filter: String,

    /// Show at most N tasks; 0 shows all [default: 100, or all if the output is JSON and not a terminal]
    #[arg(long, value_name = "N", value_parser = Count(clap::value_parser!(u64)))]
    pub(crate) limit: Option<u64>,
}
