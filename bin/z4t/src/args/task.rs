//! The arguments of `task …`.
//!
//! A task is named by its ID; or by its queue and a key; or many by their queue and a filter. The first word is the
//! queue wherever --key or --filter is given, which [`TaskSelector::named`] and [`SingleTaskArgs::named`] sort out.

use std::time::Duration;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand, ValueEnum};
use z4_client::{EventsFrom, TaskId, TaskState};

use super::confirm_options::{ConfirmOptions, UndoOptions};
use super::insights::Search;
use super::push::Push;
use super::queue::{WhichEvents, parse_from};
use super::values::{Count, parse_id, parse_pair, parse_rate};
use crate::failure::Failure;
use crate::time::{Time, parse_span, parse_time};

#[derive(Debug, Subcommand)]
pub(crate) enum TaskVerb {
    /// Push a task, or one task per line of a file, and print the IDs
    #[command(aliases = ["add", "create", "enqueue", "publish", "pub"])]
    #[command(after_help = "\
Examples:
  z4t task push shop/mail 'hello' --delay 5m
  z4t task push shop/orders @orders.jsonl --lines
  z4t task push shop/mail 'the bill' --key order-7 --key-policy keep
  echo 'hello' | z4t task push shop/mail - --meta customer=c7
  z4t task push shop/quotes 'order 7' --wait --time-limit 30s

The environment variables TRACEPARENT and TRACESTATE are stored as metadata, so the task joins its caller's trace.")]
    Push(Box<Push>),

    /// Export the tasks of one or more queues as JSON lines, with all their fields
    #[command(after_help = "Example:\n  z4t task export shop/mail > mail.jsonl")]
    Export {
        /// Queues to export
        #[arg(required = true, value_name = "QUEUE")]
        queues: Vec<String>,
    },

    /// Import exported tasks. Tasks that already exist are left unchanged
    #[command(after_help = "Example:\n  z4t task import mail.jsonl")]
    Import(Import),

    /// Wait for a task to finish, and print its result
    #[command(
        alias = "result",
        after_help = "\
Examples:
  z4t task wait $(z4t task push shop/quotes 'order 7' --keep 1h)
  z4t task wait $(z4t task push shop/quotes 'order 7' --keep 1h) --timeout 1m

The command waits indefinitely, unless you give --timeout. If the task has already finished, its result is \
available only while the task is retained.
Exit codes: 0 done, 1 dead, cancelled or expired, 3 no such task, 6 timeout."
    )]
    Wait {
        /// ID of the task
        #[arg(value_parser = parse_id, value_name = "ID")]
        id: TaskId,
    },

    /// List a queue's tasks, ordered by delivery time
    #[command(
        visible_alias = "ls",
        after_help = "\
Examples:
  z4t task list shop/mail
  z4t task list shop/mail --state dead
  z4t task list shop/mail --state all --newest
  z4t task list shop/mail --state done --type send_receipt --sort run-time:desc
  z4t task list shop/mail --filter 'metadata.customer = c7 AND failures > 0'
  z4t task list shop/mail --state scheduled --to +1h -o json

Filters: see docs/how-to/manage-tasks.md."
    )]
    List(List),

    /// Find tasks in all queues
    #[command(
        alias = "find",
        after_help = "\
Examples:
  z4t task search order-7
  z4t task search --payload ann@example.com
  z4t task search 'metadata.customer = c7 AND state = dead' -o json

Finished tasks are searched only if you filter on a finished state, or on id, key, type, metadata or payload.
Filters: see docs/how-to/manage-tasks.md."
    )]
    Search(Search),

    /// Show one task
    #[command(aliases = ["show", "info", "describe"])]
    #[command(override_usage = "z4t task get <ID>\n       z4t task get <QUEUE> --key <KEY>")]
    #[command(after_help = "\
Examples:
  z4t task get $(z4t task push shop/mail 'hello')
  z4t task get shop/mail --key order-7 -o json")]
    Get {
        #[command(flatten)]
        one: SingleTaskArgs,

        /// Read from any replica, even if no leader is reachable; the result may be out of date
        #[arg(long, conflicts_with = "key")]
        stale: bool,
    },

    /// Show the states and results of a task's dependencies
    #[command(after_help = "\
Example:
  z4t task predecessors $(z4t push shop/ship 7 --after $(z4t push shop/pay 7))")]
    Predecessors {
        /// ID of the task that was pushed with --after
        #[arg(value_parser = parse_id, value_name = "ID")]
        id: TaskId,
    },

    /// Explain why a task has not run, and what to do about it
    #[command(aliases = ["why", "diagnose"])]
    #[command(override_usage = "z4t task explain <ID>\n       z4t task explain <QUEUE> --key <KEY>")]
    #[command(after_help = "\
Examples:
  z4t task explain $(z4t task push shop/mail 'hello' --delay 5m)
  z4t task explain shop/mail --key order-7")]
    Explain(SingleTaskArgs),

    /// Run waiting tasks now, ahead of their delivery time
    #[command(override_usage = "\
z4t task run <ID>...
       z4t task run <QUEUE> --key <KEY>
       z4t task run <QUEUE> --filter <FILTER>")]
    #[command(after_help = "\
Examples:
  z4t task run $(z4t task push shop/mail 'hello' --delay 5m)
  z4t task run shop/mail --filter 'metadata.customer = c7'

To run dead tasks again, use `z4t task redrive`.")]
    Run(TaskSelector),

    /// Redrive dead tasks: make them due again, and reset their attempts
    #[command(visible_alias = "retry")]
    #[command(override_usage = "\
z4t task redrive <ID>...
       z4t task redrive <QUEUE> --key <KEY>
       z4t task redrive <QUEUE> --filter <FILTER>")]
    #[command(after_help = "\
Examples:
  z4t task redrive shop/mail --filter 'metadata.customer = c7'
  z4t task redrive shop/mail --filter 'last_error:timeout' --rate 10/s

To redrive all of a queue's dead tasks, use `z4t queue redrive QUEUE`. To run a finished task again, use `z4t \
task copy`.")]
    Redrive(Redrive),

    /// Move tasks from a dead-letter queue back to their original queues, with new IDs and their attempts reset
    #[command(after_help = "\
Example:
  z4t task send-back $LETTER
For a whole dead-letter queue, or with a filter, use `z4t queue send-back`.")]
    SendBack {
        /// IDs of the tasks in the dead-letter queue
        #[arg(value_parser = parse_id, value_name = "ID", required = true)]
        ids: Vec<TaskId>,
    },

    /// Push a copy of a task, for example to rerun a finished task, and print the new ID
    #[command(visible_alias = "rerun", aliases = ["clone", "duplicate", "cp"])]
    #[command(after_help = "\
Example:
  z4t task copy $(z4t task push shop/mail 'hello') --payload 'hello again'

A copy has the same payload, type, metadata, group, priority and limits. The key, TTL, batch and dependencies \
are not copied.")]
    Copy(TaskCopy),

    /// Change the delivery time, priority, payload or metadata of waiting or dead tasks
    #[command(aliases = ["set", "edit"])]
    #[command(override_usage = "\
z4t task update <ID>... [OPTIONS]
       z4t task update <QUEUE> --key <KEY> [OPTIONS]
       z4t task update <QUEUE> --filter <FILTER> [OPTIONS]")]
    #[command(after_help = "\
Examples:
  z4t task update $(z4t task push shop/mail 'hello' --delay 5m) --delay 2h
  z4t task update shop/mail --filter 'metadata.customer = c7' --priority 10

A leased task cannot be changed; if you try, z4t exits with 4. --filter changes only tasks that
are scheduled or due, so name blocked or dead tasks by ID.")]
    Update(Box<Update>),

    /// Cancel tasks, even if a worker has leased them
    #[command(override_usage = "\
z4t task cancel <ID>...
       z4t task cancel <QUEUE> --key <KEY>
       z4t task cancel <QUEUE> --filter <FILTER>")]
    #[command(after_help = "\
Examples:
  z4t task cancel $(z4t task push shop/mail 'hello' --delay 5m)
  z4t task cancel shop/mail --filter 'metadata.customer = c7' --dry-run")]
    Cancel {
        #[command(flatten)]
        which: TaskSelector,
        #[command(flatten)]
        saving: UndoOptions,
    },

    /// Permanently delete tasks in any state, including their payloads, results, errors and logs
    #[command(visible_alias = "delete", aliases = ["rm", "remove"])]
    #[command(override_usage = "\
z4t task erase <ID>...
       z4t task erase <QUEUE> --key <KEY>
       z4t task erase [QUEUE] --filter <FILTER>")]
    #[command(after_help = "\
Examples:
  z4t task erase $(z4t task push shop/mail 'hello') --yes
  z4t task erase --filter 'metadata.customer = c7' --dry-run

This cannot be undone. To learn when the data is removed from disk, and what remains in backups, see \
docs/how-to/erase-tasks.md.")]
    Erase(EraseArgs),

    /// Let a finished task's key be reused now, before its --key-window has passed
    #[command(after_help = "\
Example:
  z4t task free-key shop/mail --key welcome-ann

If the task has not finished yet, use `z4t task cancel` first.")]
    FreeKey {
        /// Name of the queue
        #[arg(value_name = "QUEUE")]
        queue: String,

        /// The key
        #[arg(long)]
        key: String,
    },

    /// Follow a queue's task events live. Requires the queue setting --events-kept
    #[command(aliases = ["watch", "follow", "events"])]
    #[command(after_help = "\
Examples:
  z4t queue set shop/mail --events-kept 1000
  z4t task tail shop/mail --from earliest --count 10

If the output is a pipe or file, each line is a JSON object. To continue after an event, pass its resume_token to --from. If the connection to \
the server breaks, z4t tries to reconnect for a minute, or for --timeout if that is longer.")]
    Tail(Tail),
}

#[derive(Debug, Args)]
pub(crate) struct Import {
    /// File written by `task export` or saved by a purge, or - for standard input
    pub(crate) file: String,
    /// Put all tasks into this queue
    #[arg(long, value_name = "QUEUE")]
    pub(crate) into: Option<String>,
    /// Import only if the cluster's life ID equals LIFE, to avoid importing into the wrong cluster
    #[arg(long)]
    pub(crate) life: Option<String>,
    /// Detach the tasks from their batches, so that they can run even if a batch has finished
    #[arg(long)]
    pub(crate) without_batch: bool,
    #[command(flatten)]
    pub(crate) consent: ConfirmOptions,
}

#[derive(Debug, Args)]
pub(crate) struct List {
    /// Name of the queue
    #[arg(value_name = "QUEUE")]
    pub(crate) queue: String,

    /// List only tasks in this state [default: all unfinished tasks]
    #[arg(long, value_enum)]
    pub(crate) state: Option<State>,

    /// List only tasks of this type
    #[arg(long = "type", value_name = "NAME")]
    pub(crate) task_type: Option<String>,

    /// List the newest tasks first; the same as --sort deliver-at:desc
    #[arg(long, alias = "reverse", conflicts_with_all = ["sort", "stale"])]
    pub(crate) newest: bool,

    /// Sort by deliver-at, created-at, started-at, ended-at, next-try, run-time, priority, failures or type; append
    /// :desc for descending order
    #[arg(long, alias = "order-by", conflicts_with = "stale", value_parser = parse_order, value_name = "FIELD")]
    pub(crate) sort: Option<String>,

    /// List only tasks that match this filter, such as 'failures > 2 AND metadata.customer = c7'
    #[arg(long, value_name = "FILTER")]
    pub(crate) filter: Option<String>,

    /// List only tasks with a delivery time at or after this time; -1h means an hour ago
    #[arg(long, value_parser = parse_time, value_name = "TIME", allow_hyphen_values = true)]
    pub(crate) from: Option<Time>,

    /// List only tasks with a delivery time before this time
    #[arg(long, value_parser = parse_time, value_name = "TIME", allow_hyphen_values = true)]
    pub(crate) to: Option<Time>,

    /// Show at most N tasks; 0 shows all [default: 100, or all if the output is JSON and not a terminal]
    #[arg(long, value_name = "N", value_parser = Count(clap::value_parser!(u64)))]
    pub(crate) limit: Option<u64>,

    /// Read from any replica, even if no leader is reachable; the result may be out of date
    #[arg(long)]
    pub(crate) stale: bool,
}

/// Converts the value of --sort to the `order_by` of the API. The server knows which fields there are.
fn parse_order(text: &str) -> Result<String, String> {
    let text = text.replace('-', "_");
    match text.split_once([':', ' ']).unwrap_or((&text, "asc")) {
        (field, "asc") => Ok(field.to_owned()),
        (field, "desc") => Ok(format!("{field} desc")),
        _ => Err("expected a field name with an optional :desc, such as run-time:desc".to_owned()),
    }
}

/// The states that a list can be limited to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum State {
    /// Any state, including retained finished tasks
    All,
    /// The task is scheduled or due
    Waiting,
    /// The task's delivery time is in the future
    Scheduled,
    /// The task is ready to run, but no worker has leased it yet
    Due,
    /// The task has failed, and is waiting for its next attempt
    Retrying,
    /// A worker has leased the task
    #[value(alias = "running")]
    Leased,
    /// The task has run out of attempts or was rejected
    Dead,
    /// The task is waiting for its dependencies
    Blocked,
    /// The task is done, cancelled or expired, and is still retained
    Finished,
    /// The task is done, and is still retained
    Done,
    /// The task was cancelled, and is still retained
    #[value(alias = "canceled")]
    Cancelled,
    /// The task has expired, and is still retained
    Expired,
}

impl State {
    /// Returns the same state as a type of the API. Returns `None` if it stands for several.
    pub(crate) fn one(self) -> Option<TaskState> {
        match self {
            Self::All | Self::Waiting | Self::Retrying | Self::Finished => None,
            Self::Scheduled => Some(TaskState::Scheduled),
            Self::Due => Some(TaskState::Due),
            Self::Leased => Some(TaskState::Leased),
            Self::Dead => Some(TaskState::Dead),
            Self::Blocked => Some(TaskState::Blocked),
            Self::Done => Some(TaskState::Done),
            Self::Cancelled => Some(TaskState::Cancelled),
            Self::Expired => Some(TaskState::Expired),
        }
    }
}

/// Arguments that name one task: its ID, or its queue and key.
#[derive(Debug, Args)]
pub(crate) struct SingleTaskArgs {
    /// ID of the task. With --key, give the queue name instead
    #[arg(value_name = "ID", required = true, num_args = 1..=2)]
    words: Vec<String>,

    /// The key of the task
    #[arg(long)]
    key: Option<String>,
}

/// How the user has named a task: by its ID, or by its queue and key.
pub(crate) enum NamedTask {
    Id(TaskId),
    Key { queue: String, key: String },
}

impl SingleTaskArgs {
    /// Returns which task the arguments name.
    ///
    /// # Errors
    /// If the arguments do not name exactly one task.
    pub(crate) fn named(self) -> Result<NamedTask, Failure> {
        if let Some(key) = self.key {
            return Ok(NamedTask::Key { queue: only_queue(self.words, "--key")?, key });
        }
        match ids(&self.words, "--key")?[..] {
            [id] => Ok(NamedTask::Id(id)),
            _ => Err(Failure::Usage("give one ID, not two".to_owned())),
        }
    }
}

/// Arguments that name some tasks: by their IDs or keys, or by a filter for a queue.
#[derive(Debug, Args)]
pub(crate) struct TaskSelector {
    /// IDs of the tasks. With --key or --filter, give the queue name instead
    #[arg(value_name = "ID", required = true)]
    words: Vec<String>,

    /// Unique key of a task; may be repeated
    #[arg(long, conflicts_with = "filter")]
    key: Vec<String>,

    /// Select all tasks in the queue that match this filter, such as 'state = dead AND metadata.customer = c7'
    #[arg(long, value_name = "FILTER")]
    filter: Option<String>,

    /// Change the task only if it still has this etag (see `z4t task get`); requires a single task
    #[arg(long, conflicts_with = "filter", value_name = "ETAG")]
    pub(crate) if_etag: Option<String>,

    #[command(flatten)]
    pub(crate) consent: ConfirmOptions,
}

/// How the user has named some tasks: by their IDs, by their keys, or by a filter.
pub(crate) enum NamedTasks {
    Ids(Vec<TaskId>),
    Keys { queue: String, keys: Vec<String> },
    Filter { queue: String, filter: String },
}

impl TaskSelector {
    /// Returns which tasks the arguments name.
    ///
    /// # Errors
    /// If the arguments name no tasks.
    pub(crate) fn named(&self) -> Result<NamedTasks, Failure> {
        let words = self.words.clone();
        if let Some(filter) = self.filter.clone() {
            // In a script, that is usually an unset variable.
            if filter.trim().is_empty() {
                let what =
                    "--filter is empty; to select all tasks, give their states, such as 'state = waiting'";
                return Err(Failure::Usage(what.to_owned()));
            }
            return Ok(NamedTasks::Filter { queue: only_queue(words, "--filter")?, filter });
        }
        if self.if_etag.is_some() && self.words.len().max(self.key.len()) > 1 {
            return Err(Failure::Usage("--if-etag requires a single task".to_owned()));
        }
        if self.key.is_empty() {
            return ids(&self.words, "--key or --filter").map(NamedTasks::Ids);
        }
        Ok(NamedTasks::Keys { queue: only_queue(words, "--key")?, keys: self.key.clone() })
    }
}

#[derive(Debug, Args)]
pub(crate) struct EraseArgs {
    /// IDs of the tasks. With --key or --filter, give a queue name or a pattern such as 'shop/*' instead
    #[arg(value_name = "ID", required_unless_present = "filter")]
    words: Vec<String>,

    /// Select all tasks with this key, including finished tasks; may be given up to 50 times
    #[arg(long, conflicts_with = "filter", value_parser = NonEmptyStringValueParser::new())]
    key: Vec<String>,

    /// Select all tasks that match this filter, in any state. Without a queue, search all queues
    #[arg(long, value_name = "FILTER")]
    filter: Option<String>,

    #[command(flatten)]
    pub(crate) consent: ConfirmOptions,
}

impl EraseArgs {
    /// Returns which tasks the arguments name. An empty queue stands for all queues.
    ///
    /// # Errors
    /// If the arguments name no tasks.
    pub(crate) fn named(&self) -> Result<NamedTasks, Failure> {
        // An unset shell variable must not widen an erasure to all queues.
        if self.words.iter().any(String::is_empty) {
            return Err(Failure::Usage("an ID or a queue cannot be empty".to_owned()));
        }
        let words = if self.words.is_empty() { vec![String::new()] } else { self.words.clone() };
        TaskSelector {
            words,
            key: self.key.clone(),
            filter: self.filter.clone(),
            if_etag: None,
            consent: self.consent,
        }
        .named()
    }
}

/// Returns the queue. It must be the only word, because an option such as --key already says which of its tasks
/// are meant.
fn only_queue(mut words: Vec<String>, option: &str) -> Result<String, Failure> {
    if words.len() > 1 {
        return Err(Failure::Usage(format!("{option} needs one queue and no IDs")));
    }
    Ok(words.remove(0))
}

/// Parses task IDs. `queue_options` names the command's options that take a queue instead, for the error message.
fn ids(words: &[String], queue_options: &str) -> Result<Vec<TaskId>, Failure> {
    let wrong = |word: &str, why: String| {
        let others: Vec<&str> =
            words.iter().map(String::as_str).filter(|word| parse_id(word).is_ok()).collect();
        Failure::Usage(if others.is_empty() {
            format!("{word:?} is not a task ID: {why}. To select tasks in a queue, add {queue_options}")
        } else {
            format!("{word:?} is not a task ID; omit the queue when you give IDs: {}", others.join(" "))
        })
    };
    words.iter().map(|word| parse_id(word).map_err(|why| wrong(word, why))).collect()
}

#[derive(Debug, Args)]
pub(crate) struct Update {
    #[command(flatten)]
    pub(crate) which: TaskSelector,

    /// Run the tasks after this delay
    #[arg(long, value_parser = parse_span, value_name = "DURATION", allow_hyphen_values = true)]
    pub(crate) delay: Option<Duration>,

    /// Run the tasks at this time: 2030-01-31T09:30:00Z, or +90m from now
    #[arg(long, value_parser = parse_time, value_name = "TIME", conflicts_with = "delay", allow_hyphen_values = true)]
    pub(crate) deliver_at: Option<Time>,

    /// The new priority, 0 to 255: lower numbers run first
    #[arg(long, allow_negative_numbers = true, value_name = "N")]
    pub(crate) priority: Option<u8>,

    /// The new payload: text, @FILE to read a file, or - for standard input
    #[arg(long, allow_hyphen_values = true, value_name = "PAYLOAD")]
    pub(crate) payload: Option<String>,

    /// New metadata entry; may be repeated. Replaces all existing metadata
    #[arg(long, alias = "metadata", value_parser = parse_pair, value_name = "NAME=VALUE")]
    pub(crate) meta: Vec<(String, String)>,
}

#[derive(Debug, Args)]
pub(crate) struct Redrive {
    #[command(flatten)]
    pub(crate) which: TaskSelector,

    /// Run the tasks at this rate: 100/s, 30/m or 5/h [default: all at once]
    #[arg(long, value_parser = parse_rate, value_name = "RATE")]
    pub(crate) rate: Option<f64>,

    /// Replace the payload first: text, @FILE to read a file, or - for standard input; requires a single task
    #[arg(long, allow_hyphen_values = true, conflicts_with = "filter", value_name = "PAYLOAD")]
    pub(crate) payload: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct TaskCopy {
    /// IDs of the tasks
    #[arg(value_parser = parse_id, value_name = "ID", required = true)]
    pub(crate) ids: Vec<TaskId>,

    /// Put the copies into this queue
    #[arg(long, value_name = "QUEUE")]
    pub(crate) into: Option<String>,

    /// Payload of the copies: text, @FILE to read a file, or - for standard input
    #[arg(long, allow_hyphen_values = true, value_name = "PAYLOAD")]
    pub(crate) payload: Option<String>,

    /// Task type of the copies
    #[arg(long = "type", value_name = "NAME")]
    pub(crate) task_type: Option<String>,

    /// Run the copies after this delay
    #[arg(long, value_parser = parse_span, value_name = "DURATION")]
    pub(crate) delay: Option<Duration>,
}

#[derive(Debug, Args)]
pub(crate) struct QueueRedrive {
    /// Name of the queue
    #[arg(value_name = "QUEUE")]
    pub(crate) queue: String,

    /// Select only dead tasks that match this filter, such as 'last_error:timeout'
    #[arg(long, default_value = "", hide_default_value = true, value_name = "FILTER")]
    pub(crate) filter: String,

    /// Run the tasks at this rate: 100/s, 30/m or 5/h [default: all at once]
    #[arg(long, value_parser = parse_rate, value_name = "RATE")]
    pub(crate) rate: Option<f64>,

    #[command(flatten)]
    pub(crate) consent: ConfirmOptions,
}

#[derive(Debug, Args)]
pub(crate) struct Tail {
    /// Name of the queue, or a pattern such as 'shop/*'
    #[arg(value_name = "QUEUE")]
    pub(crate) queue: String,

    #[command(flatten)]
    pub(crate) which: WhichEvents,

    /// Where to start: at the oldest retained event, at new events, or after the event with this resume_token
    #[arg(long, default_value = "now", value_parser = parse_from, value_name = "earliest|now|TOKEN")]
    pub(crate) from: EventsFrom,

    /// Stop after N events
    #[arg(long, value_name = "N", value_parser = Count(clap::value_parser!(u64).range(1..)))]
    pub(crate) count: Option<u64>,

    /// Stop when no event has arrived for this long
    #[arg(long, value_parser = parse_span, value_name = "DURATION")]
    pub(crate) idle: Option<Duration>,
}
