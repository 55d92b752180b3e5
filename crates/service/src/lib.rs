//! Everything that a client can ask of a cluster, as typed calls that work on any host. Doors only translate.
//!
//! A door gets a [`Session`] for each caller from [`Service::login`]. It begins a [`CallContext`], which has a
//! deadline, and uses one of its parts:
//!
//! | part | is about |
//! |---|---|
//! | [`CallContext::tasks`] | pushing, leasing, consuming, settling, listing, changing and explaining tasks |
//! | [`CallContext::queues`] | settings, groups, policies, counters, purges and events; the overview of all queues, and their history |
//! | [`CallContext::batches`] | batches of tasks, with their counts |
//! | [`CallContext::schedules`] | schedules and their history |
//! | [`CallContext::keys`] | the key-value store |
//! | [`CallContext::cluster`] | hosts, shards and replicas, and the audit log |
//! | [`CallContext::recovery`] | scrubs, rescues, backups and restores |
//! | [`CallContext::users`] | users, roles, tokens and quotas |
//!
//! ```
//! use z4_service::{BuiltinCaller, Service, with_tasks};
//! use z4_tasks::command::NewTask;
//!
//! # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let dir = tempfile::tempdir()?;
//! let host = z4_host::Host::start(with_tasks(z4_host::Config::new("a", &dir, "127.0.0.1:0"), 1)).await?;
//! let (_stop, stopping) = tokio::sync::watch::channel(false);
//! let session = Service::start(host.handle().clone(), stopping).session(BuiltinCaller::Anonymous);
//!
//! let task = NewTask { payload: "hello".into(), ..NewTask::default() };
//! let made = session.call().tasks().push(z4_types::QueueName::new("mail")?, None, &[task]).await?;
//! assert!(made[0].is_ok());
//! # Ok(()) }
//! ```
//! `examples/line-door` is a whole door.
//!
//! # What every call does
//! It asks [`Session::authorize`] whether its caller is permitted. Then it runs on the host that the client has
//! reached, in *RPCs*: one command, or one read (`rpc.rs`). The host's router takes each RPC to the leader of its
//! shard, waits for elections, and follows buckets that move. A call that creates tasks must first pass the checks in
//! `admission.rs`.
//!
//! # Errors
//! Every call returns a [`Failure`](z4_types::Failure), whose kind says what to do. After `Unavailable` and
//! `Overloaded`, nothing was done. After `OutcomeUnknown`, the call may have taken effect. Each call's documentation
//! lists only its additional errors.
//!
//! # Not here
//! - Protocols, and limits for connections: the doors. What a command does: `z4-tasks` and `z4-kv`.
//!
//! Sources: ADR-0030, ADR-0031.

mod accounts;
mod admission;
mod alerts;
mod audit;
mod audit_series;
mod batches;
mod browser_sessions;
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
mod kv;
mod leader_jobs;
mod lease_tag;
mod login;
mod metric;
mod pacing;
mod passwords;
mod queue_owners;
mod queues;
mod quotas;
mod recovery;
mod refusals;
mod response_cache;
mod rpc;
mod scaling;
mod schedules;
mod sealing;
mod service;
mod session;
mod shares;
mod single_sign_on;
mod start;
mod stopping;
mod storage;
mod storage_ledger;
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
pub use alerts::{ActiveAlert, AlertApi, AlertList, NewSilence};
pub use batches::{BatchApi, BatchState, BatchStatus};
pub use bugs::BugSummary;
pub use call::{CallContext, RespondingHost};
pub use cluster::{
    ClusterApi, HostReport, HostSnapshot, PendingMoves, ReplicaAgreement, ReplicaDigest, ShardVerification,
};
pub use consumers::{
    Consumer, ConsumerEvent, ConsumerList, DeliveryStream, LEASE_WAIT_MAX, LeaseRequest, SubscribeRequest,
};
pub use deadline::{CALL_DEFAULT, CALL_MAX, Deadline};
pub use denials::DenialCounts;
pub use forecast::{Forecast, ForecastHorizon, ForecastPeriod};
pub use hand_over::{HandOverRelay, NextHandOverRound, SourceRows};
pub use kv::{KEY_STORE, KvApi, KvChangeFeed, KvFeedUpdate, with_keys};
pub use login::AccessKey;
pub use metric::{GaugeAggregation, Metric, MetricReading};
pub use queues::{EVENTS_WAIT_MAX, PurgeProgress, QueueApi, QueuePage, QueueStatus};
pub use recovery::{
    Backup, BackupShard, ExportPage, ImportedSetup, RecoveryApi, RescueOptions, RescuePlan, RescuePreview,
    RestorePlan, RestoreTarget, SalvageReport, ShardRescuePlan,
};
pub use refusals::pattern_advice;
pub use refusals::{bad_token, defect, etag_text, refused};
pub use schedules::{DeclaredSchedules, ScheduleApi, ScheduleName, SchedulePage, of_schedule};
pub use service::{API, Service};
pub use session::{BuiltinCaller, Session};
pub use single_sign_on::{PendingSignIn, SingleSignOn, SsoIdentity, VerifiedJwt};
pub use stopping::{STOP_RESERVATION, StopClaim};
pub use survey::{
    ActivityHistory, AttentionCounts, AttentionReason, HistorySpan, HistoryStep, QueueMetrics, QueueOverview,
    QueueSelection, ShardSurvey, StatsCoverage, SurveyedQueue, TaskTypeHistory, TaskTypeList, TaskTypeOrder,
    TaskTypeSummary,
};
pub use tasks::{
    BulkAction, BulkProgress, DueFilter, ErasureItem, ErasurePlan, ErasureResult, PendingTaskInfo,
    PendingTaskPage, RedriveRate, RemovalPlan, RemovalRequest, SearchPage, SortedPage, Staleness, TaskApi,
    TaskChange, TaskListQuery, TaskLookup, TaskOrder, TaskPage, TaskSelection, TaskSummaries, TaskSummary,
    WaitResult,
};
pub use usage::CountedConnection;
pub use users::UserApi;
pub use webhooks::WebhookBackend;
pub use workers::{ConsumeOptions, HandlerSpec, QueueSources, ResumedWork, WorkerSession};
pub use z4_access::{NameSet, Resource, TargetKind, Verb};
pub use z4_host::{
    ClaimPurpose, JobMonitor, JobSpec, PoolClaim, PoolKind, PoolPermit, ResourcePool, RetryBackoff,
    WEBHOOK_CONNECTION_BYTES,
};
pub use z4_registry::UpgradeCommand;
pub use z4_registry::{AlertMatcher, Silence};
pub use z4_task_shard::{
    AttemptStats, Delivery, DurationHistogram, LeaseRecall, TaskMetrics, TaskTypeKey, with_tasks,
};
