//! The fixed limits of requests and data, with what happens past them. Those that grow with a host's memory are the
//! pools of `z4-host`.

/// The largest payload of a task in bytes. Larger ones are refused as `Invalid`.
pub const PAYLOAD_BYTES_MAX: usize = 1 << 20;
/// The largest number of tasks in a batch. Larger batches are refused as `Invalid`.
pub const BATCH_TASKS_MAX: usize = 8_192;
/// The largest size of a batch in bytes, payloads and metadata together. Larger batches are refused as `Invalid`.
pub const BATCH_BYTES_MAX: usize = 8 << 20;
/// Once a log entry has this many bytes, no more commands are added to it. A single command may be larger.
pub const ENTRY_BYTES_TARGET: usize = 1 << 20;
/// How many bytes of leased tasks may wait to be sent to one consumer. Beyond that, no more tasks are leased to
/// this consumer. A single larger task is still sent, but alone. The limit is lower when the host has little memory
/// left for leased tasks.
pub const CONSUMER_OUTBOX_BYTES_MAX: usize = 4 << 20;
/// How long a consumer that has lost its connection keeps its tasks, in milliseconds. After a change of the leader,
/// this time starts again.
pub const CONSUMER_ABSENCE_MS: u64 = 2_000;
/// After an outage, such as a change of leader, no earlier lease ends for this long, ms. Clients need up to four
/// seconds to leave a silent host, and some more to find the new leader.
pub const OUTAGE_GRACE_MS: u64 = 10_000;
/// The connection of a managed consumer may be silent for its lease duration, and at least for this long, ms. Then its
/// stream is ended.
pub const CONSUMER_SILENCE_MS_MIN: u64 = 5_000;
/// How much longer than its time limit the lease of a managed consumer can last, ms. The task may wait there for almost
/// this long before it begins.
pub const TIME_LIMIT_SLACK_MS: u64 = 250;
/// After this many interruptions in a row, a task must run alone.
pub const INTERRUPTIONS_TO_ISOLATE: u8 = 2;
/// Such a task hardly waits for that if its TTL ends within this time, because it might expire meanwhile.
pub const EXPIRES_SOON_MS: u64 = 300_000;
/// The longest id of a consumer, in bytes of UTF-8. Longer ones are refused as `Invalid`.
pub const CONSUMER_ID_BYTES_MAX: usize = 255;
/// How many log entries of a shard may be proposed but not applied yet. Beyond that, requests have to wait.
pub const PROPOSALS_INFLIGHT_MAX: usize = 64;
/// The largest number of tasks that a consumer can ask to have at the same time. More is refused as `Invalid`.
pub const CONSUMER_CREDIT_TASKS_MAX: u32 = 10_000;
/// The largest number of payload bytes that a consumer can ask to have at the same time. More is refused as
/// `Invalid`.
pub const CONSUMER_CREDIT_BYTES_MAX: u64 = 64 << 20;
/// The largest number of tasks that one `Lease` command leases. If a consumer wants more, further commands follow.
pub const LEASE_TASKS_MAX: u32 = 1_000;
/// The largest number of metadata pairs of a task. More are refused as `Invalid`.
pub const METADATA_KEYS_MAX: usize = 64;
/// The largest size of a task's metadata in bytes, keys and values together. More is refused as `Invalid`.
pub const METADATA_BYTES_MAX: usize = 16 << 10;
/// The longest name of a queue, in bytes of UTF-8. Longer ones are refused as `Invalid`.
pub const QUEUE_NAME_BYTES_MAX: usize = 255;
/// The largest number of queues in a shard, because they take memory. A request that would create another one is
/// refused.
pub const QUEUES_PER_SHARD_MAX: usize = 100_000;
/// The longest name of a group, in bytes of UTF-8. Longer ones are refused as `Invalid`.
pub const GROUP_NAME_BYTES_MAX: usize = 255;
/// The largest number of groups in a shard that have unfinished tasks or had some until recently. Each takes some
/// hundred bytes of memory. A request that would create another one is refused.
pub const GROUPS_PER_SHARD_MAX: usize = 2_000_000;
/// The largest number of groups in a queue that have settings of their own, because these take memory. More are
/// refused.
pub const GROUPS_SET_MAX: usize = 100_000;
/// The longest pause that a consumer can ask for its group, in milliseconds. Longer ones are refused as `Invalid`.
pub const SLOW_GROUP_MS_MAX: u64 = 24 * 3_600 * 1_000;
/// The longest name of a consumer, in bytes of UTF-8. Longer ones are refused as `Invalid`.
pub const CONSUMER_NAME_BYTES_MAX: usize = 255;
/// The longest error message that is kept with a failed task, in bytes. Longer ones are cut between two characters.
pub const REASON_BYTES_MAX: usize = 1_024;
/// The longest stack trace that is kept with an attempt, in bytes. Longer ones lose their middle.
pub const STACK_TRACE_BYTES_MAX: usize = 8 << 10;
/// The longest log that is kept with an attempt, in bytes. Longer ones lose their middle.
pub const ATTEMPT_LOG_BYTES_MAX: usize = 4 << 10;
/// The longest type of a task, in bytes. Longer ones are refused as `Invalid`.
pub const TYPE_BYTES_MAX: usize = 255;
/// How many task types a consumer can declare.
pub const CONSUMER_TYPES_MAX: usize = 1_000;
/// How many finished tasks a queue without a retention keeps at most.
pub const RECENT_TASKS_MAX: u64 = 10_000;
/// How long it keeps them at most, in milliseconds.
pub const RECENT_MS_MAX: u64 = 24 * 3_600 * 1_000;
/// How many bytes such tasks have in all shards together, and so on any host.
pub const RECENT_BYTES_MAX: u64 = 64 << 20;
/// The longest request id that a client can use, in bytes. Longer ones are refused as `Invalid`.
pub const REQUEST_ID_BYTES_MAX: usize = 128;
/// The largest message between a client and a host, or between two hosts, in bytes.
pub const FRAME_BYTES_MAX: usize = 32 << 20;
/// How long the id of a request that created tasks is remembered, in milliseconds of elapsed time. If the request
/// is repeated in this time, it gets the same answer.
pub const REQUEST_WINDOW_MS: u64 = 10 * 60 * 1_000;
/// After how many failures a task is dead, unless the task or its queue says otherwise.
pub const MAX_ATTEMPTS_DEFAULT: u32 = 20;
/// The lease duration for consumers that do not ask for one, in milliseconds.
pub const LEASE_MS_DEFAULT: u64 = 30_000;
/// The shortest lease that a consumer can ask for, in milliseconds. Shorter ones are refused as `Invalid`.
pub const LEASE_MS_MIN: u64 = 100;
/// The longest lease that a consumer can ask for, in milliseconds. Longer ones are refused as `Invalid`.
pub const LEASE_MS_MAX: u64 = 12 * 3_600 * 1_000;
/// The largest number of tasks in one page of a list.
pub const LIST_PAGE_MAX: u32 = 1_000;
/// The largest number of tasks that a consumer can report on in a single message. More are refused as `Invalid`.
pub const SETTLE_BATCH_MAX: usize = 10_000;
/// The longest name of a shard kind (such as `tasks`), in bytes. Longer ones are refused as `Invalid`.
pub const SHARD_KIND_BYTES_MAX: usize = 32;
/// How many shards for tasks a new cluster has, unless configured otherwise.
pub const TASK_SHARDS_DEFAULT: u32 = 4;
/// The largest result that is kept with a finished task, in bytes. Larger ones are refused as `Invalid`.
pub const RESULT_BYTES_MAX: usize = 64 << 10;
/// The longest progress message of a consumer about its task, in bytes. Longer ones are cut between two characters.
pub const PROGRESS_BYTES_MAX: usize = 1_024;
/// The longest note of a pause, and the longest name of its author, in bytes. Longer ones are cut between two
/// characters.
pub const NOTE_BYTES_MAX: usize = 1_024;
/// The settings of a queue can list error messages after which a task is not retried. This is the largest number of
/// such messages. More are refused as `Invalid`.
pub const NON_RETRYABLE_MAX: usize = 64;
/// The largest number of policies in a cluster. More are refused as `Invalid`, because each shard keeps all of them
/// in memory.
pub const POLICIES_MAX: usize = 1_000;
/// The largest number of tasks that one `Purge` command removes. A larger purge takes several commands.
pub const PURGE_TASKS_MAX: u32 = 2_000;
/// The largest number of other tasks that a task can wait for. More are refused as `Invalid`.
pub const AFTER_TASKS_MAX: usize = 10_000;
/// For how many different tasks of other queues the tasks of one batch can wait.
pub const BATCH_LINKS_MAX: usize = 65_536;
/// The longest key of a task, in bytes of UTF-8. Longer ones are refused as `Invalid`.
pub const KEY_BYTES_MAX: usize = 255;
/// The longest name of a schedule, in bytes of UTF-8. Longer ones are refused as `Invalid`.
pub const SCHEDULE_NAME_BYTES_MAX: usize = 255;
/// The longest cron expression, in bytes. Longer ones are refused as `Invalid`.
pub const CRON_BYTES_MAX: usize = 256;
/// The longest name of a time zone, in bytes. Longer ones are refused as `Invalid`.
pub const ZONE_NAME_BYTES_MAX: usize = 64;
/// The largest number of schedules in a shard. A request that would create another one is refused. Schedules take
/// little memory: only those that wait for a task to end are kept in memory.
pub const SCHEDULES_PER_SHARD_MAX: u64 = 200_000;
/// How many records the history of a schedule keeps. Older ones are deleted.
pub const SCHEDULE_HISTORY_MAX: u64 = 100;
/// How late a schedule may create a task, for example after an outage, unless the schedule says otherwise. In
/// milliseconds. With this default of one hour, a nightly job still runs if the cluster was down for less than an
/// hour.
pub const CATCH_UP_MS_DEFAULT: u64 = 3_600 * 1_000;
/// The smallest value that a schedule can set for how late it may create a task, in milliseconds. Smaller ones are
/// refused as `Invalid`, because every task is created a few milliseconds late.
pub const CATCH_UP_MS_MIN: u64 = 1_000;
/// The largest value that a schedule can set for how late it may create a task, in milliseconds (31 days). Larger
/// ones are refused as `Invalid`.
pub const CATCH_UP_MS_MAX: u64 = 31 * 24 * 3_600 * 1_000;
/// The largest random delay that a schedule can add to its tasks, in milliseconds. Larger ones are refused as
/// `Invalid`.
pub const JITTER_MS_MAX: u64 = 24 * 3_600 * 1_000;
/// A queue without a latency target is late if a task has been due for longer than this (ADR-0053).
pub const LATE_AFTER: crate::DurationMs = crate::DurationMs::from_secs(60);
/// The largest number of follow-ups in an ack, or of tasks and callbacks with which a batch is opened.
pub const FOLLOW_UPS_MAX: usize = 1_000;
/// The largest size of those follow-ups together, in bytes.
pub const FOLLOW_UP_BYTES_MAX: usize = 1 << 20;
/// How many bytes of follow-ups can wait to leave a queue. Beyond that, acks with follow-ups fail their attempt.
pub const OUTGOING_BYTES_MAX: u64 = 256 << 20;
/// The largest number of unfinished batches of a queue. Another one is refused.
pub const BATCHES_PER_QUEUE_MAX: u64 = 10_000;
/// How many finished batches a queue keeps. Older ones are deleted.
pub const FINISHED_BATCHES_MAX: u64 = 1_000;
/// The largest number of queues that the tasks of a batch can be in.
pub const QUEUES_PER_BATCH_MAX: usize = 256;
/// How long a result is kept for a dependent with `on_failure = wait`, in milliseconds, if no retention is set.
pub const AWAITED_RESULT_MS: u64 = 7 * 24 * 3_600 * 1_000;
/// The largest size of a task's payload and its labels `z4.data.*` together, in bytes. That is room for 1 MiB in
/// base64.
pub const DATA_BYTES_MAX: usize = 1_400 << 10;
/// The largest number of labels of a queue. More are refused as `Invalid`.
pub const QUEUE_LABELS_MAX: usize = 100;
/// The largest size of those labels in bytes, names and values together. More is refused as `Invalid`.
pub const QUEUE_LABELS_BYTES_MAX: usize = 32 << 10;
/// The longest value of each setting of a webhook, and the longest URL of a task, in bytes.
pub const WEBHOOK_TEXT_BYTES_MAX: usize = 4 << 10;
/// The longest timeout of a webhook, in milliseconds. Longer ones are refused as `Invalid`.
pub const WEBHOOK_TIMEOUT_MS_MAX: u64 = 30 * 60 * 1_000;
