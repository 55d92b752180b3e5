//! The fixed limits of requests and data, which `docs/reference/limits.md` shows to users. A request that exceeds a
//! limit is rejected, unless the constant says otherwise. Limits that grow with a host's memory are the pools of
//! `z4-host`.

/// Maximum size of a task's payload, in bytes.
pub const PAYLOAD_BYTES_MAX: usize = 1 << 20;
/// Maximum number of tasks in one bulk request.
pub const BATCH_TASKS_MAX: usize = 8_192;
/// Maximum size of one bulk request, in bytes of payloads and metadata.
pub const BATCH_BYTES_MAX: usize = 8 << 20;
/// Once a log entry has this many bytes, no more commands are added to it. A single command may be larger.
pub const ENTRY_BYTES_TARGET: usize = 1 << 20;
/// Maximum bytes of leased tasks that may be waiting to be sent to one worker. At this limit, no more tasks are leased
/// to the worker. A single larger task is still sent, on its own. The limit is lower when the host is short of memory.
pub const CONSUMER_OUTBOX_BYTES_MAX: usize = 4 << 20;
/// How long a consumer that has lost its connection keeps its tasks, in milliseconds. After a change of the leader,
/// this time starts again.
pub const CONSUMER_ABSENCE_MS: u64 = 2_000;
/// After an outage, such as a change of leader, no earlier lease ends for this long, ms. Clients need up to four
/// seconds to leave a silent host, and some more to find the new leader.
pub const OUTAGE_GRACE_MS: u64 = 10_000;
/// A managed worker's stream is closed after it has been silent for its lease duration, or for this many milliseconds
/// if that is longer.
pub const CONSUMER_SILENCE_MS_MIN: u64 = 5_000;
/// How much longer than its time limit the lease of a managed consumer can last, ms. The task may wait there for almost
/// this long before it begins.
pub const TIME_LIMIT_SLACK_MS: u64 = 250;
/// After this many interruptions in a row, a task must run alone.
pub const INTERRUPTIONS_TO_ISOLATE: u8 = 2;
/// Such a task hardly waits for that if its TTL ends within this time, because it might expire meanwhile.
pub const EXPIRES_SOON_MS: u64 = 300_000;
/// Maximum length of a worker's ID, in bytes.
pub const CONSUMER_ID_BYTES_MAX: usize = 255;
/// Maximum number of a shard's log entries that are proposed but not yet applied. Further requests wait.
pub const PROPOSALS_INFLIGHT_MAX: usize = 64;
/// Maximum number of tasks that a worker can request at once.
pub const CONSUMER_CREDIT_TASKS_MAX: u32 = 10_000;
/// Maximum payload bytes that a worker can request at once.
pub const CONSUMER_CREDIT_BYTES_MAX: u64 = 64 << 20;
/// Maximum number of tasks that one `Lease` command leases. A larger request takes several commands.
pub const LEASE_TASKS_MAX: u32 = 1_000;
/// Maximum number of metadata entries per task.
pub const METADATA_KEYS_MAX: usize = 64;
/// Maximum size of a task's metadata, in bytes of keys and values.
pub const METADATA_BYTES_MAX: usize = 16 << 10;
/// Maximum length of a queue name, in bytes.
pub const QUEUE_NAME_BYTES_MAX: usize = 255;
/// Maximum number of queues per shard. Each queue takes memory.
pub const QUEUES_PER_SHARD_MAX: usize = 100_000;
/// Maximum length of a group name, in bytes.
pub const GROUP_NAME_BYTES_MAX: usize = 255;
/// Maximum number of groups per shard that have, or recently had, unfinished tasks. Each group takes a few hundred
/// bytes of memory.
pub const GROUPS_PER_SHARD_MAX: usize = 2_000_000;
/// Maximum number of groups per queue that have their own settings.
pub const GROUPS_SET_MAX: usize = 100_000;
/// Maximum time for which a worker can pause a group, in milliseconds.
pub const SLOW_GROUP_MS_MAX: u64 = 24 * 3_600 * 1_000;
/// Maximum length of a worker's name, in bytes.
pub const CONSUMER_NAME_BYTES_MAX: usize = 255;
/// Maximum length of a failed task's stored error message, in bytes. Longer messages are truncated.
pub const REASON_BYTES_MAX: usize = 1_024;
/// Maximum length of an attempt's stack trace, in bytes. The middle of a longer trace is dropped.
pub const STACK_TRACE_BYTES_MAX: usize = 8 << 10;
/// Maximum length of an attempt's log, in bytes. The middle of a longer log is dropped.
pub const ATTEMPT_LOG_BYTES_MAX: usize = 4 << 10;
/// Maximum length of a task type, in bytes.
pub const TYPE_BYTES_MAX: usize = 255;
/// Maximum number of task types that a worker can declare.
pub const CONSUMER_TYPES_MAX: usize = 1_000;
/// Maximum number of finished tasks that a queue keeps if it has no retention setting.
pub const RECENT_TASKS_MAX: u64 = 10_000;
/// How long a queue without a retention setting keeps finished tasks at most, in milliseconds.
pub const RECENT_MS_MAX: u64 = 24 * 3_600 * 1_000;
/// Maximum total size of the finished tasks that are kept without a retention setting, in bytes across all shards.
pub const RECENT_BYTES_MAX: u64 = 64 << 20;
/// Maximum length of a request ID, in bytes.
pub const REQUEST_ID_BYTES_MAX: usize = 128;
/// Maximum size of a message between a client and a host, or between two hosts, in bytes.
pub const FRAME_BYTES_MAX: usize = 32 << 20;
/// How long the id of a request that created tasks is remembered, in milliseconds of elapsed time. If the request
/// is repeated in this time, it gets the same answer.
pub const REQUEST_WINDOW_MS: u64 = 10 * 60 * 1_000;
/// After how many failures a task is dead, unless the task or its queue says otherwise.
pub const MAX_ATTEMPTS_DEFAULT: u32 = 20;
/// The lease duration for consumers that do not ask for one, in milliseconds.
pub const LEASE_MS_DEFAULT: u64 = 30_000;
/// Minimum lease duration, in milliseconds.
pub const LEASE_MS_MIN: u64 = 100;
/// Maximum lease duration, in milliseconds.
pub const LEASE_MS_MAX: u64 = 12 * 3_600 * 1_000;
/// Maximum number of tasks per page of a list.
pub const LIST_PAGE_MAX: u32 = 1_000;
/// Maximum number of tasks that a worker can settle in one message.
pub const SETTLE_BATCH_MAX: usize = 10_000;
/// Maximum length of a shard kind's name (such as `tasks`), in bytes.
pub const SHARD_KIND_BYTES_MAX: usize = 32;
/// How many shards for tasks a new cluster has, unless configured otherwise.
pub const TASK_SHARDS_DEFAULT: u32 = 4;
/// Maximum size of a task's result, in bytes.
pub const RESULT_BYTES_MAX: usize = 64 << 10;
/// Maximum length of a task's progress message, in bytes. Longer messages are truncated.
pub const PROGRESS_BYTES_MAX: usize = 1_024;
/// Maximum length of a pause's note, and of its author's name, in bytes. Longer text is truncated.
pub const NOTE_BYTES_MAX: usize = 1_024;
/// Maximum number of non-retryable error messages in a queue's settings.
pub const NON_RETRYABLE_MAX: usize = 64;
/// Maximum number of policies per cluster. Each shard keeps all policies in memory.
pub const POLICIES_MAX: usize = 1_000;
/// Maximum number of tasks that one `Purge` command removes. A larger purge takes several commands.
pub const PURGE_TASKS_MAX: u32 = 2_000;
/// Maximum number of dependencies per task.
pub const AFTER_TASKS_MAX: usize = 10_000;
/// Maximum number of distinct dependencies in other queues for one bulk push.
pub const BATCH_LINKS_MAX: usize = 65_536;
/// Maximum length of a task's unique key, in bytes.
pub const KEY_BYTES_MAX: usize = 255;
/// Maximum length of a schedule name, in bytes.
pub const SCHEDULE_NAME_BYTES_MAX: usize = 255;
/// Maximum length of a cron expression, in bytes.
pub const CRON_BYTES_MAX: usize = 256;
/// Maximum length of a time zone name, in bytes.
pub const ZONE_NAME_BYTES_MAX: usize = 64;
/// Maximum number of schedules per shard. A schedule takes memory only while it waits for its previous task.
pub const SCHEDULES_PER_SHARD_MAX: u64 = 200_000;
/// Number of runs that a schedule's history keeps.
pub const SCHEDULE_HISTORY_MAX: u64 = 100;
/// How late a schedule may create a task, for example after an outage, unless the schedule says otherwise. In
/// milliseconds. With this default of one hour, a nightly job still runs if the cluster was down for less than an
/// hour.
pub const CATCH_UP_MS_DEFAULT: u64 = 3_600 * 1_000;
/// Minimum catch-up window of a schedule, in milliseconds. It cannot be zero, because every task is created a few
/// milliseconds late.
pub const CATCH_UP_MS_MIN: u64 = 1_000;
/// Maximum catch-up window of a schedule, in milliseconds (31 days).
pub const CATCH_UP_MS_MAX: u64 = 31 * 24 * 3_600 * 1_000;
/// Maximum jitter of a schedule, in milliseconds.
pub const JITTER_MS_MAX: u64 = 24 * 3_600 * 1_000;
/// A queue without a latency target is late if a task has been due for longer than this (ADR-0053).
pub const LATE_AFTER: crate::DurationMs = crate::DurationMs::from_secs(60);
/// Maximum number of follow-ups per ack. The same limit applies to the tasks and callbacks that open a batch.
pub const FOLLOW_UPS_MAX: usize = 1_000;
/// Maximum total size of the follow-ups in one ack, in bytes.
pub const FOLLOW_UP_BYTES_MAX: usize = 1 << 20;
/// Maximum bytes of follow-ups that may be waiting to leave a queue. At this limit, an ack with follow-ups has to
/// wait.
pub const OUTGOING_BYTES_MAX: u64 = 256 << 20;
/// Maximum number of unfinished batches per queue.
pub const BATCHES_PER_QUEUE_MAX: u64 = 10_000;
/// Number of finished batches that a queue keeps.
pub const FINISHED_BATCHES_MAX: u64 = 1_000;
/// Maximum number of queues that a batch's tasks can be in.
pub const QUEUES_PER_BATCH_MAX: usize = 256;
/// How long a result is kept for a dependent with `on_failure = wait`, in milliseconds, if no retention is set.
pub const AWAITED_RESULT_MS: u64 = 7 * 24 * 3_600 * 1_000;
/// Maximum total size of a task's payload and its `z4.data.*` metadata, in bytes. This leaves room for 1 MiB in base64.
pub const DATA_BYTES_MAX: usize = 1_400 << 10;
/// Maximum number of labels per queue.
pub const QUEUE_LABELS_MAX: usize = 100;
/// Maximum size of a queue's labels, in bytes of names and values.
pub const QUEUE_LABELS_BYTES_MAX: usize = 32 << 10;
/// Maximum length of each webhook setting, and of a task's webhook URL, in bytes.
pub const WEBHOOK_TEXT_BYTES_MAX: usize = 4 << 10;
/// Maximum webhook timeout, in milliseconds.
pub const WEBHOOK_TIMEOUT_MS_MAX: u64 = 30 * 60 * 1_000;
