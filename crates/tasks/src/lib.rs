//! The task state machine: queues, leases, retries, groups and schedules.
//!
//! # The problem
//! Several hosts store the same queue, so that no task is lost if one of them fails. They must agree on
//! everything: which tasks exist, who is working on them, and which leases have expired. If two hosts gave the
//! same task to two workers, it would run twice.
//!
//! # A state machine
//! There is a well-known way to do this. The hosts first agree on a log, which is a list of *commands* in a fixed
//! order; Raft does that for us (`z4-consensus`). Each host then applies these commands, one by one, to its own
//! copy of the data. If the result depends on nothing else, all copies stay equal.
//!
//! "Nothing else" is strict. The code here must not look at a clock, draw a random number, or read a file. What it
//! needs comes with the log: for instance, each entry contains the time at which the leader wrote it. A lease does
//! not expire by itself. It expires when an entry with a later time is applied.
//!
//! So the whole crate is a function: [`TaskMachine::apply`] takes rows and a log entry, changes the rows, and returns
//! an answer ([`outcome`]) for each command. It can be tested without hosts, disks or networks.
//!
//! # The life of a task
//! ```text
//!               failed, or given back, or its lease has expired
//!             ┌───────────────────────────────────────────────┐
//!             ▼                                               │
//!  create ─▶ waiting ── due, and a worker requests a task ─▶ leased ── ack ─▶ done
//!             ▲                                               │
//!             └──── redrive ──── dead ◀── failed too often ───┘
//! ```
//! A task can also be cancelled, expire at the end of its TTL, or be *blocked* until its dependencies have finished.
//!
//! # An example
//! The data are rows with a key and a value, sorted by key. The first letter of a key says what the row is for.
//! This is what happens to a task that fails once. The last column shows the most important rows after each
//! command.
//! ```text
//! time      command                            answer            rows
//! 12:00:00  create "hello" in the queue mail   task 1            B 1: "hello"   S mail 12:00:00 1
//! 12:00:05  lease tasks of mail for worker-7   task 1, token 1   B 1: "hello"   L 12:00:35 token 1: task 1
//!                                                                T 1: leased, token 1
//! 12:00:06  settle token 1: failed, "timeout"  due at 12:00:07   B 1: "hello"   S mail 12:00:07 1
//!                                                                D 1: waiting, 1 failure
//! 12:00:07  lease tasks of mail for worker-8   task 1, token 2   B 1: "hello"   L 12:00:37 token 2: task 1
//!                                                                T 1: leased, 1 failure, token 2
//! 12:00:08  settle token 2: done               done              none
//! ```
//! The order of the rows answers the frequent questions. Which task of `mail` is next? The first row `S mail`.
//! Which lease expires first? The first row `L`. So it does not matter whether a queue has ten tasks or ten
//! million.
//!
//! If worker-7 had crashed instead, its lease would still be there at 12:00:35. The leader notices that, and
//! proposes the command [`Advance`](command::Command::Advance). This ends the lease, and the task is due again.
//!
//! The same in Rust, up to the first lease:
//! ```
//! use z4_tasks::command::{Command, NewTask};
//! use z4_tasks::outcome::CommandOutcome;
//! use z4_tasks::{EntryBuilder, TaskMachine, MemoryStore, LeaseOwner};
//! use z4_types::{DurationMs, Millis, QueueName};
//!
//! let mail = QueueName::new("mail")?;
//! let hello = NewTask { payload: "hello".into(), ..NewTask::default() };
//! let mut entry = EntryBuilder::new(Millis(43_200_000));
//! entry.push(&Command::Create { queue: mail.clone(), request: None, tasks: vec![hello] });
//! entry.push(&Command::Lease {
//!     queue: mail,
//!     consumer: "worker-7".into(),
//!     owner: LeaseOwner::NONE,
//!     is_managed: false,
//!     in_runs: false,
//!     filter: Default::default(),
//!     max: 10,
//!     max_bytes: 1_000_000,
//!     ttl: DurationMs::from_secs(30),
//! });
//!
//! let mut store = MemoryStore::new();
//! let mut machine = TaskMachine::open(&store)?;
//! let outcomes = machine.apply(&mut store, &entry.finish())?;
//! let [CommandOutcome::Created(created), CommandOutcome::Leased(leased)] = &outcomes[..] else { panic!("one per command") };
//! assert_eq!(created[0].clone()?.id, leased.picks[0].id);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # Further reading
//! - Commands are defined in [`command`], encoded by `codec.rs`, and applied in `apply.rs`, with one file for
//!   each.
//! - Every state transition, and what it means for keys, dependents and batches: `lifecycle.rs`.
//! - A shard has many *buckets*, and each of them has some queues with all their data: `machine.rs`, `bucket.rs`.
//! - A bucket can move to another shard while it is in use: `transfer.rs`.
//! - Whether a lease that ends without a report counts as a failure: `apply/no_report.rs`.
//! - What is remembered of each attempt: `lifecycle/attempts.rs`. Which finished tasks stay: `lifecycle/recent.rs`,
//!   `lifecycle/retention.rs`.
//! - A task can wait for others: `workflow/dependencies.rs`, and `workflow/link.rs` if they are in another bucket.
//! - Follow-ups and dead letters reach their queues through `workflow/hand_over.rs`. Tasks can be counted together:
//!   `workflow/batch.rs`.
//! - Work that triggers a bug is left out: `containment/culprit.rs` names it, and `containment/quarantine.rs` skips it.
//! - How much work a log entry may do: `containment/budget.rs`, `containment/meter.rs`.
//! - The rows are listed in `docs/FORMATS.md`, "Task rows". Their code is in `rows/`.
//! - Choosing the next task is simple, as above, until tasks have groups that must share a queue fairly:
//!   `fair.rs`.
//! - Reads need no log. [`get`], [`list`] and others look directly at the rows.
//!
//! # Not here
//! - Putting commands into entries, waking workers and answering callers: `z4-task-shard`.
//! - Storing rows on disk: `z4-store`. This crate only declares what it needs, as the trait [`RowStore`].

mod apply;
mod bucket;
mod check;
mod clock;
mod codec;
pub mod command;
mod containment;
mod counts;
mod events;
mod fair;
mod groups;
mod health;
mod lifecycle;
mod machine;
pub mod outcome;
mod queue;
mod reads;
mod request_ids;
mod rows;
mod salvage;
mod schedule;
mod settings;
mod task;
mod task_types;
#[cfg(test)]
mod tests;
mod transfer;
mod workflow;

pub use codec::{
    EntryBuilder, EntryCompressor, changes_tasks, decode, decode_entry, encode, encode_create, entry_time,
    involves_other_shard, is_settle, with_condition, with_standings,
};
pub use command::InvalidField;
pub use counts::shares::{ShardResource, Tenant, TenantUsage};
pub use counts::stats::{DueCounts, QueueStats};
pub use counts::tally::ActivityCounts;
pub use events::event::{EventKind, TaskEvent};
pub use health::{
    CommonError, DeadTasks, FailingAttempts, FailureRatio, FailureTolerance, QueueProblems, RecentOutcomes,
    SkippedRun, longest_expected_run,
};
pub use lifecycle::attempt_info::{AttemptInfo, AttemptOutcome, EndedAttempt, LatestAttempt};
pub use lifecycle::attempts::attempts;
pub use lifecycle::cause::{CodeLocation, ErrorVariant, FailureCause};
pub use lifecycle::lease_owner::LeaseOwner;
pub use lifecycle::notifications::{RevocationReason, TaskEnd, TaskNotification};
pub use machine::{TaskMachine, move_state};
pub use outcome::OfferResult;
pub use queue::config::QueueConfig;
pub use queue::paused::PauseInfo;
pub use reads::{
    AHEAD_MAX, DependentTask, DueForecast, EncodedLabels, EventFilter, EventPage, EventPosition, EventStart,
    ExportedSetup, ExportedTask, FailureCount, FailureDetails, FailureSummary, ForecastPeriods,
    GROUPS_COUNTED_MAX, GroupCursor, GroupInfo, GroupPage, HeldGroupCounts, IsolationMode, LeaseInfo,
    ListFilter, PageToken, ParkedBacklog, PendingPage, PendingTask, QueueHoldReason, QueueInfo, QueueSample,
    ReadEventsResult, ResumeToken, ScanPage, ScanPosition, ScannedTask, SetupItem, StoredLease, TaskBody,
    TaskDetails, TaskInfo, TaskListPage, TaskScan, UNATTENDED_AFTER, VariantCount, WaitReason,
    bodies_coming_due, buckets_with_dependents, by_key, coming_due, dependents, events, explain,
    explain_queue, export, export_by_id, failures, footprint, get, holder_of, hydrate, is_exported_row,
    is_open, leases, leases_in, list, list_newest, open_with_key, pending_tasks, queue, queue_numbers,
    queues, queues_from, queues_in, recent_bytes, result, schedule, schedule_count, schedule_history,
    schedules, schedules_in, schedules_of_set,
};
pub use salvage::{SalvageContext, lost_tasks, salvage};
pub use schedule::{
    DueSchedule, LastRun, OverlapPolicy, Schedule, ScheduleCounts, ScheduleInfo, SchedulePatch,
    ScheduleSlotOutcome, ScheduleSlotRecord, TemplateField,
};
pub use settings::{
    BreakerSettings, EffectiveSettings, GroupFields, GroupPatch, GroupSettings, Policies, QueueSettings,
    RateLimit, Retention, SettingFields, SettingsPatch, check_pattern,
};
pub use task_types::{LeaseFilter, LeftRetries, TaskTypes, TypeHash};
pub use transfer::copy::MoveChunk;
pub use transfer::regroup::{ReshardPlan, ShardOutline};
pub use transfer::{
    CopiedRow, FrozenShardState, MoveAttempt, MoveCommand, MoveOperation, MovePhase, MoveState,
};
pub use workflow::batch::home::{batch, batches, batches_in};
pub use workflow::batch::part::batch_part;
pub use workflow::batch::{Batch, BatchCommand, BatchCounts, BucketBatchState, BucketBatchStates, OpenBatch};
pub use workflow::dead_letters::DEAD_LETTER_MOVES_MAX;
pub use workflow::dependencies::{BLOCKERS_SHOWN_MAX, task_of};
pub use workflow::hand_over::{
    HandOverOffer, HandOverReceipt, HandOverSender, HandOverSource, HandOverWithdrawal, SourceCleanup,
    SourceRow, SourceRowId,
};
pub use workflow::link::{
    DependencyLinkCommand, DependencyLinkResult, DependencyNotice, DependencyStatus, DependencyStatuses,
};
pub use workflow::outgoing::{outgoing, withdrawable};
pub use workflow::requeue::{RequeueCommand, RequeueJob, RequeueRequest, RequeueState};
pub use z4_machine::{MemoryStore, ReplicaFault, RowReader, RowStore, RowVisitor};
