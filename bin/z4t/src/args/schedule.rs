//! The arguments of `schedule …`.

use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use z4_client::RetryPolicy;

use super::confirm_options::ConfirmOptions;
use super::settings::parse_retry;
use super::values::{Count, parse_pair};
use crate::time::{Time, parse_span, parse_time};

/// Arguments that name a schedule: its queue and its own name.
#[derive(Debug, Args)]
pub(crate) struct ScheduleRef {
    /// Name of the queue in which the schedule creates tasks
    #[arg(value_name = "QUEUE")]
    pub(crate) queue: String,

    /// Name of the schedule
    #[arg(value_name = "SCHEDULE")]
    pub(crate) name: String,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ScheduleVerb {
    /// Create a schedule, which pushes a task at regular times
    #[command(aliases = ["add", "new"])]
    #[command(after_help = "\
Examples:
  z4t schedule create shop/reports daily --cron '0 8 * * MON-FRI'
  z4t schedule create shop/polls quick --cron '@every 10s' --payload poll

A cron expression has five fields: minute, hour, day of month, month, day of week. `z4t schedule next --cron …` shows what one means.")]
    Create {
        #[command(flatten)]
        named: ScheduleRef,

        #[command(flatten)]
        flags: Box<ScheduleFlags>,
    },

    /// List the schedules of one queue, or of all queues
    #[command(
        visible_alias = "ls",
        after_help = "\
Examples:
  z4t schedule list
  z4t schedule list shop/reports"
    )]
    List {
        /// List only schedules of this queue
        #[arg(value_name = "QUEUE")]
        queue: Option<String>,
    },

    /// Show a schedule: when it runs next, and how often it has run
    #[command(aliases = ["show", "info", "describe"])]
    #[command(after_help = "Example:\n  z4t schedule get shop/reports daily")]
    Get(ScheduleRef),

    /// Show the next times of a schedule, or of a cron expression before you use it
    #[command(
        override_usage = "z4t schedule next <QUEUE> <SCHEDULE>\n       z4t schedule next --cron <CRON> [--tz <ZONE>]"
    )]
    #[command(after_help = "\
Examples:
  z4t schedule next shop/reports daily
  z4t schedule next --cron '0 8 * * MON-FRI' --tz Europe/Berlin")]
    Next {
        /// Name of the queue to which the schedule belongs
        #[arg(value_name = "QUEUE", requires = "name", conflicts_with_all = ["cron", "time_zone"])]
        queue: Option<String>,

        /// Name of the schedule
        #[arg(value_name = "SCHEDULE")]
        name: Option<String>,

        /// The cron expression whose next times are shown
        #[arg(long, value_name = "CRON", required_unless_present = "queue")]
        cron: Option<String>,

        /// With --cron: the time zone of the cron expression, such as Europe/Berlin
        #[arg(long, visible_alias = "tz", aliases = ["timezone", "zone"], requires = "cron", default_value = "UTC")]
        #[arg(value_name = "ZONE")]
        time_zone: String,

        /// Show the next N times, at most 100
        #[arg(long, value_name = "N", default_value_t = 5, value_parser = Count(clap::value_parser!(u32).range(1..=100)))]
        count: u32,
    },

    /// Show the last times at which a schedule was due, and what it did each time, latest first
    #[command(alias = "log", after_help = "Example:\n  z4t schedule history shop/reports daily")]
    History {
        #[command(flatten)]
        named: ScheduleRef,

        /// Show at most N entries; the last 100 are kept
        #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=100))]
        #[arg(hide_default_value = true)]
        limit: u32,
    },

    /// Change some options of a schedule; all others stay as they are
    #[command(aliases = ["update", "edit"])]
    #[command(after_help = "\
Examples:
  z4t schedule set shop/reports daily --cron '30 7 * * MON-FRI'
  z4t schedule set shop/reports daily --unset jitter,ttl")]
    Set(Box<ScheduleSet>),

    /// Declare all schedules of a set: create or change those in a file, and delete the others of this set
    #[command(aliases = ["apply", "sync"])]
    #[command(after_help = "\
Example:
  z4t schedule declare shop schedules.toml --dry-run

The file has a [[schedule]] for each one, with queue, name, and the options of `z4t schedule create`, such as cron = '@daily'.")]
    Declare {
        /// Name of the set, such as that of your program
        #[arg(value_name = "SET")]
        set: String,

        /// A TOML file with the schedules, or - for standard input
        #[arg(value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
        file: String,

        #[command(flatten)]
        consent: ConfirmOptions,
    },

    /// Pause a schedule. Tasks that it would have created during the pause are not created later
    #[command(after_help = "Example:\n  z4t schedule pause shop/reports daily --note 'the warehouse moves'")]
    Pause {
        #[command(flatten)]
        named: ScheduleRef,

        /// Why the schedule is paused, for everybody who looks at it
        #[arg(long, aliases = ["reason", "message"], default_value = "", hide_default_value = true)]
        #[arg(value_name = "TEXT")]
        note: String,

        /// Your name, shown next to the note [default: your login name]
        #[arg(long, value_name = "NAME")]
        author: Option<String>,
    },

    /// Resume a paused schedule
    #[command(aliases = ["unpause", "continue"])]
    #[command(after_help = "Example:\n  z4t schedule resume shop/reports daily")]
    Resume(ScheduleRef),

    /// Create a task of the schedule now, even if the schedule is paused, and print the task's ID
    #[command(alias = "trigger", after_help = "Example:\n  z4t schedule run shop/reports daily")]
    Run(ScheduleRef),

    /// Delete a schedule and its history; tasks that it has created stay
    #[command(aliases = ["rm", "remove"])]
    #[command(after_help = "Example:\n  z4t schedule delete shop/reports daily")]
    Delete {
        #[command(flatten)]
        named: ScheduleRef,

        /// Delete the schedule only if it has not changed since `z4t schedule get` showed this etag
        #[arg(long, value_name = "ETAG")]
        if_etag: Option<String>,

        #[command(flatten)]
        consent: ConfirmOptions,
    },
}

#[derive(Debug, Args)]
pub(crate) struct ScheduleSet {
    #[command(flatten)]
    pub(crate) named: ScheduleRef,

    #[command(flatten)]
    pub(crate) flags: ScheduleFlags,

    /// Set these options back to their defaults, for example: jitter,ttl
    #[arg(long, value_delimiter = ',', value_name = "OPTION")]
    pub(crate) unset: Vec<String>,

    /// Create the schedule if it does not exist
    #[arg(long)]
    pub(crate) create: bool,

    /// Make the change only if nobody has changed the schedule since `z4t schedule get` showed this etag
    #[arg(long, value_name = "ETAG")]
    pub(crate) if_etag: Option<String>,
}

/// What a schedule does when its next task is due but its last one has not ended yet.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum OverlapFlag {
    /// Create no task this time; try again at the next time
    Skip,
    /// Create a new task anyway, so that both can run at the same time
    Allow,
    /// Create a new task as soon as the last one has ended
    BufferOne,
    /// Cancel the last task and create a new one
    CancelPrevious,
}

#[derive(Debug, Args)]
pub(crate) struct ScheduleFlags {
    /// When to create tasks: a cron expression, @daily, or '@every 90s'
    #[arg(long, value_name = "CRON")]
    pub(crate) cron: Option<String>,

    /// Time zone of the cron expression, such as Europe/Berlin [default: UTC]
    #[arg(long, visible_alias = "tz", aliases = ["timezone", "zone"], value_name = "ZONE")]
    pub(crate) time_zone: Option<String>,

    /// Payload of the schedule's tasks: a text, @FILE for the contents of a file, or - for standard input
    #[arg(long, allow_hyphen_values = true)]
    pub(crate) payload: Option<String>,

    /// Type of the schedule's tasks, such as daily_report
    #[arg(long = "type", value_name = "NAME")]
    pub(crate) task_type: Option<String>,

    /// What to do if the schedule's last task has not ended yet [default: skip]
    #[arg(long, value_enum, value_name = "POLICY")]
    pub(crate) overlap: Option<OverlapFlag>,

    /// After an outage, still create missed tasks if they are at most this late, 1s to 31d [default: 1h]
    #[arg(long, value_parser = parse_span, value_name = "DURATION")]
    pub(crate) catch_up: Option<Duration>,

    /// Delay each task by a random time of at most this length, so that many schedules do not run at the same moment
    #[arg(long, value_parser = parse_span, value_name = "DURATION")]
    pub(crate) jitter: Option<Duration>,

    /// Create no tasks before this time; '@every 90s' then counts from this time
    #[arg(long, value_parser = parse_time, value_name = "TIME", allow_hyphen_values = true)]
    pub(crate) start_at: Option<Time>,

    /// Create no tasks after this time
    #[arg(long, value_parser = parse_time, value_name = "TIME", allow_hyphen_values = true)]
    pub(crate) end_at: Option<Time>,

    /// Priority of the schedule's tasks, 0 to 255: lower numbers run first
    #[arg(long, allow_negative_numbers = true, value_name = "N")]
    pub(crate) priority: Option<u8>,

    /// Give up on a task after N failures. It is then marked as dead, but not deleted
    #[arg(long, value_parser = Count(clap::value_parser!(u32).range(1..)), value_name = "N")]
    pub(crate) max_attempts: Option<u32>,

    /// How long to wait before a failed task is tried again. 5s:10m means 5s at first, then twice as long each time,
    /// up to 10m
    #[arg(long, value_parser = parse_retry, value_name = "FIRST[:LONGEST[:GROWTH[:JITTER]]]")]
    pub(crate) retry: Option<RetryPolicy>,

    /// Drop a task that is not done this long after it was due
    #[arg(long, value_parser = parse_span, value_name = "DURATION")]
    pub(crate) ttl: Option<Duration>,

    /// How long one attempt of a task may take. After that, it has failed
    #[arg(long, value_parser = parse_span, value_name = "DURATION")]
    pub(crate) time_limit: Option<Duration>,

    /// Keep each task and its result for this long after it has ended
    #[arg(long, value_parser = parse_span, value_name = "DURATION")]
    pub(crate) keep: Option<Duration>,

    /// Group of the schedule's tasks, such as a customer or tenant
    #[arg(long)]
    pub(crate) group: Option<String>,

    /// A label for the schedule's tasks; may be given several times
    #[arg(long, alias = "metadata", value_parser = parse_pair, value_name = "NAME=VALUE")]
    pub(crate) meta: Vec<(String, String)>,
}
