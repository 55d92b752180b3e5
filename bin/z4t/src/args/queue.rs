//! The arguments of `queue …`.

use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use z4_client::{EventType, EventsFrom, PurgeState, TaskId};

use super::confirm_options::{ConfirmOptions, UndoOptions};
use super::values::{Count, parse_rate};
use super::{QueueForecast, QueueRedrive, QueueStats, SettingFlags};
use crate::time::parse_span;

#[derive(Debug, Subcommand)]
pub(crate) enum QueueVerb {
    /// List the queues: how many tasks wait, run or are dead, and which queues are paused or late
    #[command(
        visible_alias = "ls",
        after_help = "\
Examples:
  z4t queue list
  z4t queue list 'shop/*' -o wide"
    )]
    List {
        /// Show only this queue, or only queues that match a pattern such as 'shop/*'
        #[arg(value_name = "QUEUE")]
        pattern: Option<String>,
    },

    /// Show the numbers of tasks in the largest queues, or in one queue, and keep updating them
    #[command(
        alias = "watch",
        after_help = "\
Examples:
  z4t queue top
  z4t queue top shop/mail --interval 5s

Ctrl-C ends the command. If the connection to the server breaks, z4t tries to reconnect for a minute, or for --timeout if that is longer."
    )]
    Top(QueueTop),

    /// Show a queue: its counts and settings
    #[command(aliases = ["show", "info", "describe", "status"])]
    #[command(after_help = "Examples:\n  z4t queue get shop/mail\n  z4t queue get shop/mail --effective")]
    Get {
        #[command(flatten)]
        queue: QueueName,

        /// Show all settings, including defaults, and where each value comes from
        #[arg(long)]
        effective: bool,
    },

    /// Show how many tasks of a queue are in each state, how many are due soon, and how many are handled per second
    #[command(after_help = "\
Examples:
  z4t queue stats shop/mail
  z4t queue stats shop/mail --history
  z4t queue stats --history day

In a history, ▁ stands for zero, and · for a time that the cluster knows nothing about.")]
    Stats(QueueStats),

    /// Show how many tasks of a queue come due in the next minutes, hours or days
    #[command(after_help = "\
Examples:
  z4t queue forecast shop/mail
  z4t queue forecast shop/mail --by day --count 7

In a bar, █ stands for tasks that exist, and ░ for those that schedules will create.")]
    Forecast(QueueForecast),

    /// Count the dead tasks of a queue, and those that wait for another try, by their cause
    #[command(alias = "errors", after_help = "Example:\n  z4t queue failures shop/mail")]
    Failures(QueueName),

    /// List the follow-ups and callbacks that are on their way to or from a queue
    #[command(after_help = "Example:\n  z4t queue pending shop/mail")]
    Pending(QueueName),

    /// Show how often each type of task runs and fails, and how long it waits and takes
    #[command(after_help = "Examples:
  z4t queue types shop/mail
  z4t queue types --sort failures
  z4t queue types shop/mail --history --type send_receipt

RUN and WAIT are medians. 95 of 100 attempts stay within P95.")]
    Types(super::QueueTypes),

    /// Say why a queue does not deliver its tasks, and what to do about it
    #[command(aliases = ["why", "diagnose"], after_help = "Example:\n  z4t queue explain shop/mail")]
    Explain(QueueName),

    /// Pause a queue: its tasks are no longer delivered, but new ones can still be pushed
    #[command(after_help = "Example:\n  z4t queue pause shop/mail --note 'the relay is down'")]
    Pause(QueuePause),

    /// Resume a paused queue, so that its tasks are delivered again
    #[command(aliases = ["unpause", "continue"], after_help = "Example:\n  z4t queue resume shop/mail")]
    Resume {
        /// Name of the queue, or a pattern such as 'shop/*'
        #[arg(value_name = "QUEUE")]
        queue: String,
        #[command(flatten)]
        consent: ConfirmOptions,
    },

    /// Create a queue with settings of its own. A queue with default settings is created by its first task
    #[command(aliases = ["add", "new"])]
    #[command(after_help = "Example:\n  z4t queue create shop/bills --retry 5s:10m --max-attempts 5")]
    Create {
        #[command(flatten)]
        queue: QueueName,

        #[command(flatten)]
        settings: Box<SettingFlags>,
    },

    /// Change some settings of a queue; all others stay as they are
    #[command(aliases = ["update", "edit", "config"])]
    #[command(after_help = "\
Examples:
  z4t queue set shop/mail --retry 5s:10m --max-attempts 5
  z4t queue set shop/mail --unset max-attempts

--retention and --retention-count belong together, and so do --rate and --burst. If you change only one of them, the other is cleared.")]
    Set(Box<QueueSet>),

    /// Delete the tasks of a queue: those that are waiting, or those in the given states
    #[command(after_help = "\
Examples:
  z4t queue purge shop/mail --yes
  z4t queue purge shop/mail --state dead,finished --yes

The tasks are saved in a file first, and z4t prints the command that brings them back.")]
    Purge(Purge),

    /// Try the dead tasks of a queue again; each gets all its attempts back
    #[command(
        visible_alias = "retry",
        after_help = "\
Examples:
  z4t queue redrive shop/mail --dry-run
  z4t queue redrive shop/mail --filter 'last_error:timeout' --rate 100/s"
    )]
    Redrive(QueueRedrive),

    /// Move the tasks of a dead-letter queue back to where they died; they get new IDs and all their attempts
    #[command(after_help = "\
Examples:
  z4t queue send-back shop/dead --dry-run
  z4t queue send-back shop/dead --filter 'metadata[\"z4.dead.error\"]:timeout'")]
    SendBack {
        /// Name of the dead-letter queue
        #[arg(value_name = "QUEUE")]
        queue: String,
        /// Choose only tasks that match this filter
        #[arg(long, default_value = "", hide_default_value = true, value_name = "FILTER")]
        filter: String,
        #[command(flatten)]
        consent: ConfirmOptions,
    },

    /// Show what happened to the tasks of a queue, oldest first. The queue must have the setting --events-kept
    #[command(after_help = "\
Examples:
  z4t queue set shop/mail --events-kept 1000
  z4t queue events shop/mail --type dead,failed

To follow them live: `z4t task tail QUEUE`.")]
    Events(QueueEvents),

    /// Delete a queue that has no tasks
    #[command(aliases = ["rm", "remove"])]
    #[command(
        after_help = "Example:\n  z4t queue purge shop/bills --all --yes && z4t queue delete shop/bills"
    )]
    Delete {
        #[command(flatten)]
        queue: QueueName,

        /// Delete the queue only if its settings have not changed since `z4t queue get` showed this etag
        #[arg(long, value_name = "ETAG")]
        if_etag: Option<String>,

        #[command(flatten)]
        consent: ConfirmOptions,
        #[command(flatten)]
        saving: UndoOptions,
    },

    /// Look at the groups of a queue (such as its customers), and set limits for single groups
    #[command(subcommand, visible_alias = "groups")]
    #[command(after_help = "Example:\n  z4t queue group set shop/mail c7 --concurrency 2")]
    Group(GroupVerb),

    /// Set defaults for all queues whose names match a pattern
    #[command(subcommand, visible_alias = "policies")]
    #[command(after_help = "Example:\n  z4t queue policy set 'shop/*' --max-attempts 5")]
    Policy(PolicyVerb),
}

/// Arguments of commands that need only the name of a queue.
#[derive(Debug, Args)]
pub(crate) struct QueueName {
    /// Name of the queue
    #[arg(value_name = "QUEUE")]
    pub(crate) queue: String,
}

#[derive(Debug, Args)]
pub(crate) struct QueuePause {
    /// Name of the queue, or a pattern such as 'shop/*'
    #[arg(value_name = "QUEUE")]
    pub(crate) queue: String,

    /// Why the queue is paused, for everybody who looks at it
    #[arg(long, aliases = ["reason", "message"], default_value = "", hide_default_value = true, value_name = "TEXT")]
    pub(crate) note: String,

    /// Your name, shown next to the note [default: your login name]
    #[arg(long, value_name = "NAME")]
    pub(crate) author: Option<String>,

    #[command(flatten)]
    pub(crate) consent: ConfirmOptions,
}

#[derive(Debug, Args)]
pub(crate) struct QueueEvents {
    /// Name of the queue, or a pattern such as 'shop/*'
    #[arg(value_name = "QUEUE")]
    pub(crate) queue: String,

    #[command(flatten)]
    pub(crate) which: WhichEvents,

    /// Where to begin: with the oldest event that is kept, or after the event with this resume_token
    #[arg(long, default_value = "earliest", value_parser = parse_from, value_name = "earliest|TOKEN")]
    pub(crate) from: EventsFrom,

    /// Show at most N events; 0 shows all [default: 100, or all if the output is JSON and not a terminal]
    #[arg(long, value_name = "N", value_parser = Count(clap::value_parser!(u64)))]
    pub(crate) limit: Option<u64>,
}

/// Which events to show.
#[derive(Debug, Args)]
pub(crate) struct WhichEvents {
    /// Show only events of the task with this ID
    #[arg(long, value_parser = super::values::parse_id, value_name = "ID")]
    pub(crate) task: Option<TaskId>,

    /// Show only events of these types, separated by commas
    #[arg(long = "type", value_enum, value_delimiter = ',', value_name = "TYPE")]
    pub(crate) types: Vec<EventOf>,
}

#[derive(Debug, Args)]
pub(crate) struct QueueTop {
    /// Show only this queue, and why its tasks are not delivered
    #[arg(value_name = "QUEUE")]
    pub(crate) queue: Option<String>,

    /// Time between two updates of the screen
    #[arg(long, default_value = "2s", value_parser = parse_interval, value_name = "DURATION")]
    pub(crate) interval: Duration,

    /// Stop after N updates
    #[arg(long, value_name = "N", value_parser = Count(clap::value_parser!(u64).range(1..)))]
    pub(crate) count: Option<u64>,

    /// Show the N largest queues
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = Count(clap::value_parser!(u16).range(1..=200)))]
    pub(crate) rows: u16,
}

pub(super) fn parse_from(text: &str) -> Result<EventsFrom, String> {
    match text {
        "earliest" => Ok(EventsFrom::Earliest),
        "now" => Ok(EventsFrom::Now),
        token if token.len() > 16 && token.bytes().all(|byte| byte.is_ascii_hexdigit()) => {
            Ok(EventsFrom::Token(token.to_owned()))
        }
        _ => Err("give earliest, now, or the resume_token of an event".to_owned()),
    }
}

fn parse_interval(text: &str) -> Result<Duration, String> {
    match parse_span(text)? {
        span if span < Duration::from_millis(100) => Err("give at least 100ms".to_owned()),
        span => Ok(span.min(Duration::from_secs(24 * 3_600))),
    }
}

/// Types of events.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum EventOf {
    /// The task was pushed
    Created,
    /// A consumer took the task
    Leased,
    /// The task is done
    Acked,
    /// The task failed, and will be tried again
    Failed,
    /// The task failed for the last time
    Dead,
    /// The task was cancelled or purged
    Cancelled,
    /// The task was not done in time
    Expired,
    /// Somebody changed the task
    Updated,
    /// The task was dead and got its attempts back
    Redriven,
    /// A consumer gave the task back, which is not a failure
    Released,
}

impl From<EventOf> for EventType {
    fn from(event: EventOf) -> Self {
        match event {
            EventOf::Created => Self::Created,
            EventOf::Leased => Self::Leased,
            EventOf::Acked => Self::Acked,
            EventOf::Failed => Self::Failed,
            EventOf::Dead => Self::Dead,
            EventOf::Cancelled => Self::Cancelled,
            EventOf::Expired => Self::Expired,
            EventOf::Updated => Self::Updated,
            EventOf::Redriven => Self::Redriven,
            EventOf::Released => Self::Released,
        }
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum PolicyVerb {
    /// Set defaults for all queues whose names match a pattern. This replaces all earlier defaults of the same
    /// pattern
    #[command(
        alias = "create",
        mut_args = super::settings::hide_if_queue_only,
        after_help = "\
Examples:
  z4t queue policy set 'shop/*' --max-attempts 5 --retention 7d
  z4t queue policy set '*' --lease 1m

A pattern is the name of a queue, or shop/* for all queues whose names begin with shop/, or * for all queues. If several patterns match \
a queue, each setting comes from the longest pattern that has it."
    )]
    Set {
        /// Pattern for the names of queues, such as 'shop/*'
        #[arg(value_name = "PATTERN")]
        pattern: String,

        #[command(flatten)]
        consent: ConfirmOptions,

        #[command(flatten)]
        settings: Box<SettingFlags>,
    },

    /// List all policies: the patterns, and the defaults for the queues that match them
    #[command(visible_alias = "ls", after_help = "Example:\n  z4t queue policy list")]
    List,

    /// Delete the defaults that were set for a pattern
    #[command(aliases = ["rm", "remove"], after_help = "Example:\n  z4t queue policy delete 'shop/*'")]
    Delete {
        /// Pattern for the names of queues, such as 'shop/*'
        #[arg(value_name = "PATTERN")]
        pattern: String,

        #[command(flatten)]
        consent: ConfirmOptions,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum GroupVerb {
    /// Change some settings of one group, such as its limits; all others stay as they are
    #[command(aliases = ["update", "edit"])]
    #[command(after_help = "\
Examples:
  z4t queue group set shop/mail c7 --weight 5 --concurrency 2 --rate 10/s
  z4t queue group set shop/mail c7 --serial --unset rate")]
    Set(GroupSet),

    /// Show the settings of one group, and how many tasks it has
    #[command(aliases = ["show", "info", "describe"])]
    #[command(after_help = "Example:\n  z4t queue group get shop/mail c7")]
    Get {
        /// Name of the queue
        #[arg(value_name = "QUEUE")]
        queue: String,

        /// Name of the group
        #[arg(value_name = "GROUP")]
        group: String,
    },

    /// List the groups of a queue: first those with tasks, then those that only have settings
    #[command(visible_alias = "ls", after_help = "Example:\n  z4t queue group list shop/mail")]
    List {
        /// Name of the queue
        #[arg(value_name = "QUEUE")]
        queue: String,

        /// Show at most N groups; 0 shows all [default: 100, or all if the output is JSON and not a terminal]
        #[arg(long, value_name = "N", value_parser = Count(clap::value_parser!(u64)))]
        limit: Option<u64>,
    },
}

#[derive(Debug, Args)]
pub(crate) struct GroupSet {
    /// Name of the queue
    #[arg(value_name = "QUEUE")]
    pub(crate) queue: String,

    /// Name of the group
    #[arg(value_name = "GROUP")]
    pub(crate) group: String,

    /// Weight of the group, 1 to 1000: with weight 5, five of its tasks are delivered for each task of a group with
    /// weight 1
    #[arg(long, value_name = "N", value_parser = Count(clap::value_parser!(u32)))]
    pub(crate) weight: Option<u32>,

    /// How many tasks of the group may run at the same time
    #[arg(long, value_name = "N", value_parser = Count(clap::value_parser!(u32)))]
    pub(crate) concurrency: Option<u32>,

    /// Limit how many tasks of the group start in a given time: 100/s, 30/m or 5/h
    #[arg(long, value_parser = parse_rate, value_name = "RATE")]
    pub(crate) rate: Option<f64>,

    /// With --rate: how many tasks may start at once after a quiet period [default: as many as in one second]
    #[arg(long, requires = "rate", value_name = "N", value_parser = Count(clap::value_parser!(u32)))]
    pub(crate) burst: Option<u32>,

    /// Run the tasks of the group one at a time, in their order
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "true|false")]
    pub(crate) serial: Option<bool>,

    /// Remove a setting of the group, such as rate: the queue's setting applies again
    #[arg(long, value_delimiter = ',', value_name = "SETTING")]
    pub(crate) unset: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct QueueSet {
    /// Name of the queue
    #[arg(value_name = "QUEUE")]
    pub(crate) queue: String,

    /// Remove a setting of the queue, such as max-attempts: the default applies again
    #[arg(long, value_delimiter = ',', value_name = "SETTING")]
    pub(crate) unset: Vec<String>,

    /// Create the queue if it does not exist
    #[arg(long)]
    pub(crate) create: bool,

    /// Make the change only if nobody has changed the settings since `z4t queue get` showed this etag
    #[arg(long, value_name = "ETAG")]
    pub(crate) if_etag: Option<String>,

    #[command(flatten)]
    pub(crate) consent: ConfirmOptions,

    #[command(flatten)]
    pub(crate) settings: SettingFlags,
}

#[derive(Debug, Args)]
pub(crate) struct Purge {
    /// Name of the queue
    #[arg(value_name = "QUEUE")]
    pub(crate) queue: String,

    /// Delete only tasks in these states, separated by commas [default: waiting]
    #[arg(long, value_enum, value_delimiter = ',', value_name = "STATE")]
    pub(crate) state: Vec<PurgeOf>,

    /// Delete all tasks, even those that consumers are working on
    #[arg(long, conflicts_with = "state")]
    pub(crate) all: bool,

    #[command(flatten)]
    pub(crate) saving: UndoOptions,

    #[command(flatten)]
    pub(crate) consent: ConfirmOptions,
}

/// States of tasks that can be purged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum PurgeOf {
    /// Tasks that no consumer has taken yet
    Waiting,
    /// Tasks that a consumer is working on
    Leased,
    /// Tasks that have failed for the last time
    Dead,
    /// Tasks that have ended, in a queue that keeps finished tasks
    Finished,
}

impl From<PurgeOf> for PurgeState {
    fn from(state: PurgeOf) -> Self {
        match state {
            PurgeOf::Waiting => Self::Waiting,
            PurgeOf::Leased => Self::Leased,
            PurgeOf::Dead => Self::Dead,
            PurgeOf::Finished => Self::Finished,
        }
    }
}
