//! What sends and receives need to know about a queue, and a cache of that.
//!
//! Reading the settings before each send would double its cost. So a send relies on the cache, and names the etag that
//! it has seen. If the queue has changed or is gone, its shard refuses, and the send reads the settings again.

use tokio::time::Instant;
use z4_tasks::QueueConfig;
use z4_types::{ClusterVersion, DurationMs, Millis, QueueName};

use crate::attributes::{DELAY_MAX, WAIT_MAX, stored};
use crate::message::MESSAGE_BYTES_MAX;
use crate::names::FIFO_SUFFIX;

// Times that the door stores beside the attributes, in milliseconds.
pub(crate) const CREATED: &str = "CreatedAt";
pub(crate) const MODIFIED: &str = "ModifiedAt";
pub(crate) const DELETING: &str = "DeletingSince";

/// If the host that deletes a queue dies meanwhile, the queue takes messages again after this long.
const DELETING_MAX: DurationMs = DurationMs::from_secs(60);
/// The cache then takes a few MiB.
pub(crate) const CACHED_MAX: usize = 10_000;

pub(crate) type Cache = quick_cache::sync::Cache<QueueName, Queue>;

/// A queue as it was at `read_at`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Queue {
    pub(crate) read_at: Instant,
    pub(crate) etag: u64,
    /// Tells the queue from an earlier one of its name. Request ids outlive their queue, so they contain this.
    pub(crate) incarnation: u64,
    pub(crate) is_fifo: bool,
    /// Also true for a serial queue of z4 whose name doesn't make it a FIFO queue.
    pub(crate) is_serial: bool,
    pub(crate) deduplicates_by_content: bool,
    pub(crate) deduplicates_by_group: bool,
    pub(crate) message_bytes_max: usize,
    pub(crate) delay_seconds: u32,
    pub(crate) wait_seconds: u32,
    pub(crate) visibility: DurationMs,
    deleting_since: Option<Millis>,
}

impl Queue {
    pub(crate) fn new(name: &QueueName, config: &QueueConfig, version: ClusterVersion) -> Self {
        // Only SQS stores the time of creation, and the etag changes with each setting. But from version 3 on, a serial
        // queue forgets its request ids when it is deleted, so it needs neither.
        let forgets_ids = config.effective.group_serial && version >= ClusterVersion::THIRD;
        let fallback_incarnation = if forgets_ids { 0 } else { config.etag };

        // Labels can be set through any door, so their values may be anything.
        let number =
            |name, most: u32| stored(config, name)?.parse::<u32>().ok().map(|number| number.min(most));
        Self {
            read_at: Instant::now(),
            etag: config.etag,
            incarnation: time(config, CREATED).map_or(fallback_incarnation, |at| at.0),
            is_fifo: is_fifo(name, config),
            is_serial: config.effective.group_serial,
            deduplicates_by_content: stored(config, "ContentBasedDeduplication") == Some("true"),
            deduplicates_by_group: stored(config, "DeduplicationScope") == Some("messageGroup"),
            message_bytes_max: number("MaximumMessageSize", MESSAGE_BYTES_MAX).unwrap_or(MESSAGE_BYTES_MAX)
                as usize,
            delay_seconds: number("DelaySeconds", DELAY_MAX).unwrap_or(0),
            wait_seconds: number("ReceiveMessageWaitTimeSeconds", WAIT_MAX).unwrap_or(0),
            visibility: config.effective.lease_duration,
            deleting_since: time(config, DELETING),
        }
    }

    pub(crate) fn is_being_deleted(&self, now: Millis) -> bool {
        self.deleting_since.is_some_and(|since| since.0.abs_diff(now.0) < DELETING_MAX.0)
    }
}

/// A queue that has only the name would promise an order that it does not keep.
pub(crate) fn is_fifo(name: &QueueName, config: &QueueConfig) -> bool {
    name.as_str().ends_with(FIFO_SUFFIX) && config.effective.group_serial
}

pub(crate) fn time(config: &QueueConfig, name: &str) -> Option<Millis> {
    stored(config, name)?.parse().ok().map(Millis)
}
