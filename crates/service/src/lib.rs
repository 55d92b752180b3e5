//! Everything that a client can ask of a cluster, as typed calls that work on any host. Doors only translate.
//!
//! A door gets a [`Session`] for each caller from [`Service::login`]. It begins a [`Call`], which has a deadline, and
//! uses one of its parts:
//!
//! | part | is about |
//! |---|---|
//! | [`Call::tasks`] | pushing, leasing, consuming, settling, listing, changing and explaining tasks |
//! | [`Call::queues`] | settings, groups, policies, counters, purges and events; the overview of all queues, and their history |
//! | [`Call::batches`] | batches of tasks, with their counts |
//! | [`Call::schedules`] | schedules and their history |
//! | [`Call::keys`] | the key-value store |
//! | [`Call::cluster`] | hosts, shards and replicas, and the audit trail |
//! | [`Call::recovery`] | scrubs, rescues, backups and restores |
//! | [`Call::users`] | users, roles, tokens and quotas |
//!
//! ```
//! use z4_service::{Caller, Service, with_tasks};
//! use z4_tasks::command::NewTask;
//!
//! # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let dir = tempfile::tempdir()?;
//! let host = z4_host::Host::start(with_tasks(z4_host::Config::new("a", &dir, "127.0.0.1:0"), 1)).await?;
//! let (_stop, stopping) = tokio::sync::watch::channel(false);
//! let session = Service::start(host.handle().clone(), stopping).session(Caller::Anonymous);
//!
//! let task = NewTask { payload: "hello".into(), ..NewTask::default() };
//! let made = session.call().tasks().push(z4_types::QueueName::new("mail")?, None, &[task]).await?;
//! assert!(made[0].is_ok());
//! # Ok(()) }
//! ```
//! `examples/line-door` is a whole door.
//!
//! # What every call does
//! It asks [`Session::authorize`] whether its caller may. Then it runs on the host that the client has reached, in
//! *steps*: one command, or one read (`step.rs`). The host's router takes each step to the leader of its shard, waits
//! for elections, and follows buckets that move. A call that creates tasks must get them past `admission.rs` first.
//!
//! # Errors
//! Every call returns a [`Failure`](z4_types::Failure), whose kind says what to do. After `Unavailable` and
//! `Overloaded`, nothing was done. After `OutcomeUnknown`, it may have been. The documentation of a call names only
//! further errors.
//!
//! # Not here
//! - Protocols, and limits for connections: the doors. What a command does: `z4-tasks` and `z4-kv`.
//!
//! Sources: ADR-0030, ADR-0031.

mod accounts;
mod admission;
mod audit;
mod batches;
mod browsers;
mod bugs;
mod call;
mod cluster;
mod consumers;
mod cookies;
mod credential;
mod deadline;
mod denials;
mod forecast;
mod hand_over;
mod ids;
mod keyring;
mod keys;
mod leading;
mod lease_tag;
mod ledger;
mod login;
mod metric;
mod pacing;
mod passwords;
mod queues;
mod quotas;
mod recovery;
mod refusals;
mod reuse;
mod schedules;
mod sealing;
mod series;
mod service;
mod session;
mod shares;
mod single_sign_on;
mod start;
mod step;
mod storage;
mod survey;
mod task_queues;
mod tasks;
mod token_uses;
mod tokens;
mod upgrades;
mod usage;
mod users;
mod webhooks;
mod workers;

pub use admission::Admitted;
pub use batches::{BatchState, BatchStatus, Batches};
pub use bugs::BugSummary;
pub use call::{Answerer, Call};
pub use cluster::{Agreement, Cluster, HostReport, Moves, ReplicaDigest, ShardVerdict, Snapshot};
pub use consumers::{Arrival, Arrivals, Consumer, ConsumerList, LEASE_WAIT_MAX, Lease, Subscription};
pub use deadline::{CALL_DEFAULT, CALL_MAX, Deadline};
pub use denials::DenialCounts;
pub use forecast::{Forecast, ForecastPeriod, Horizon};
pub use hand_over::{HandOver, NextRound, SourceRows};
pub use keys::{KEY_STORE, KeyFeed, KeyNews, Keys, with_keys};
pub use login::AccessKey;
pub use metric::{Combine, Metric, Reading};
pub use queues::{EVENTS_WAIT_MAX, Purged, QueuePage, QueueStatus, Queues};
pub use recovery::{
    Backup, BackupShard, Exported, ImportedSetup, Previewed, Recovery, Refilled, Rescue, RescueOptions,
    RestorePlan, SalvageReport, ShardFate,
};
pub use refusals::pattern_advice;
pub use refusals::{bad_token, defect, etag_text, refused};
pub use schedules::{Declared, ScheduleName, SchedulePage, Schedules, of_schedule};
pub use service::{API, Service};
pub use session::{Caller, Session};
pub use single_sign_on::{Identity, SignIn, SingleSignOn, Verified};
pub use survey::{
    Attention, Coverage, History, HistoryStep, Needing, Numbers, QueueOverview, QueueSelection, Span, Survey,
    SurveyedQueue, TypeHistory, TypeList, TypeOrder, TypeSummary,
};
pub use tasks::{
    Action, Change, ErasureItem, ErasurePlan, ErasureResult, Listing, Matched, PendingTaskInfo,
    PendingTaskPage, Removal, RemovalPlan, SearchPage, Selection, SortedPage, Spread, Staleness, Summaries,
    TaskFound, TaskOrder, TaskPage, TaskSummary, Tasks, Timing, Waited,
};
pub use usage::CountedConnection;
pub use users::Users;
pub use webhooks::Webhooks;
pub use workers::{Consuming, Handler, Sources, WORKER_QUEUES_MAX, Worker};
pub use z4_access::{NameSet, Resource, TargetKind, Verb};
pub use z4_host::{
    ClaimPurpose, PoolClaim, PoolKind, PoolPermit, ResourcePool, RetryBackoff, WEBHOOK_CONNECTION_BYTES,
};
pub use z4_registry::UpgradeCommand;
pub use z4_task_shard::{
    AttemptStats, Delivery, DurationHistogram, LeaseRecall, TaskMetrics, TaskTypeKey, with_tasks,
};
