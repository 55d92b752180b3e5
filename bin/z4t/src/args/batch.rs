//! The arguments of `batch …`.

use clap::{Args, Subcommand};
use z4_client::TaskId;

use super::confirm_options::ConfirmOptions;
use super::values::{Count, parse_id};

#[derive(Debug, Subcommand)]
pub(crate) enum BatchVerb {
    /// Open a batch; prints its ID
    #[command(
        alias = "create",
        after_help = "\
Examples:
  z4t batch open shop/pages --description catalogue --on-success shop/print
  z4t batch open shop/orders --tasks @orders.jsonl --close --on-end shop/totals
Add tasks with `z4t task push --batch ID`, and then close the batch. A callback has the counts in its labels."
    )]
    Open(BatchOpen),

    /// Show a batch with its counts
    #[command(aliases = ["show", "status"])]
    #[command(after_help = "Example:\n  z4t batch get $(z4t batch open shop/pages)")]
    Get(BatchId),

    /// List the unfinished batches of a queue, the oldest first
    #[command(visible_alias = "ls", after_help = "Example:\n  z4t batch list shop/pages")]
    List {
        /// Name of the queue in which they were opened
        #[arg(value_name = "QUEUE")]
        queue: String,
        /// List the finished ones instead; the last 1,000 are kept
        #[arg(long)]
        finished: bool,
        /// Show at most N batches; 0 shows all [default: 100, or all if the output is JSON and not a terminal]
        #[arg(long, value_name = "N", value_parser = Count(clap::value_parser!(u64)))]
        limit: Option<u64>,
    },

    /// Say that all tasks were added, so that the callbacks can come
    #[command(after_help = "Example:\n  z4t batch close $(z4t batch open shop/pages)")]
    Close(BatchId),

    /// Try the dead tasks of a batch again; each gets all its attempts back
    #[command(visible_alias = "redrive")]
    #[command(after_help = "Example:\n  z4t batch retry $(z4t batch open shop/pages)")]
    Retry(BatchId),

    /// Close a batch, and cancel its open and dead tasks
    #[command(after_help = "Example:\n  z4t batch cancel $(z4t batch open shop/pages) --yes")]
    Cancel {
        #[command(flatten)]
        batch: BatchId,
        #[command(flatten)]
        consent: ConfirmOptions,
    },
}

#[derive(Debug, Args)]
pub(crate) struct BatchId {
    /// ID of the batch
    #[arg(value_parser = parse_id, value_name = "ID")]
    pub(crate) id: TaskId,
}

#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("callback").multiple(true))]
pub(crate) struct BatchOpen {
    /// The queue in which the batch is listed. Its tasks can be in any queues
    #[arg(value_name = "QUEUE")]
    pub(crate) queue: String,

    /// What the batch is for
    #[arg(long, value_name = "TEXT")]
    pub(crate) description: Option<String>,

    /// Push a callback to this queue when all tasks have succeeded, also after retries
    #[arg(long, group = "callback", value_name = "QUEUE")]
    pub(crate) on_success: Option<String>,

    /// Push a callback to this queue when all tasks have ended for the first time, even if some are dead
    #[arg(long, group = "callback", value_name = "QUEUE")]
    pub(crate) on_end: Option<String>,

    /// Payload of the callbacks: a text, @FILE for the contents of a file, or - for standard input
    #[arg(long, requires = "callback", allow_hyphen_values = true, value_name = "PAYLOAD")]
    pub(crate) payload: Option<String>,

    /// Create a task in QUEUE for each line, together with the batch: @FILE, or - for standard input. With the
    /// callbacks, there can be 1,000
    #[arg(long, allow_hyphen_values = true, value_name = "LINES")]
    pub(crate) tasks: Option<String>,

    /// With --tasks: close the batch at once
    #[arg(long, requires = "tasks")]
    pub(crate) close: bool,

    /// An ID of your choice, which makes it safe to repeat this command for ten minutes
    #[arg(long, value_name = "ID")]
    pub(crate) request_id: Option<String>,
}
