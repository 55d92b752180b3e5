//! A host: one member of a cluster, including its replicas, its role in placing shards, and its routing to other hosts.
//!
//! ```text
//! boot ────────> opens the directories and returns a z4_multiraft::Driver. It starts no threads, so the simulator uses it too
//! Host ────────> starts the threads around that driver, and the connections to other hosts
//! Handle ──────> inspects and changes the cluster
//! Router ──────> takes a call to a replica that can answer it, here or on another host
//! Controller ──> creates and removes replicas as the registry says
//! ```
//! A host knows nothing about what its shards hold, except for the registry. The program passes its [`MachineCatalog`]
//! in.
//!
//! # Not here
//! - The library for programs with their own state machines: `z4-embed`. Start there if you want to use z4.
//! - Tasks: `z4-task-shard`. Client calls: `z4-service`. Protocols: the doors.
//!
//! Sources: ADR-0030.

mod blocking;
mod boot;
mod bootstrap;
mod budget;
mod call_counts;
mod clocks;
mod cluster;
mod config;
mod controller;
mod copies;
mod desired_hosts;
mod disks;
mod error;
mod failures;
mod first_calls;
mod handle;
mod identity;
mod local;
mod machine;
mod machines;
mod open;
mod peer_requests;
mod pool;
mod pools;
mod records;
mod registry_shard;
mod request;
mod rescue;
mod routing;
mod running;
mod start;
mod stop_permit;
mod supervisor;

pub use blocking::run_blocking;
pub use boot::{OpenedHost, boot, erase, write_identity};
pub use budget::{MemoryBudget, MemoryPermit};
pub use call_counts::CallCounts;
pub use clocks::PeerClock;
pub use config::{Config, SizeLimits};
pub use controller::{Controller, ControllerAction, HostAnnouncement, ReplicaControl};
pub use desired_hosts::DesiredHosts;
pub use disks::HostDiskUsage;
pub use error::{BootError, Error, RETRY_AFTER, START_EMPTY};
pub use failures::{ELECTION_WAIT, not_leader};
pub use handle::{
    ClusterOverview, EventWatch, HostHandle, LeaderContext, RegistryWatch, ReplicaState, ShardHealth,
    ShardState,
};
pub use identity::HostIdentity;
pub use local::{LocalReplicas, ReadFreshness, applied};
pub use machine::{
    HostMachine, HostRead, HostWrite, NativeMachine, NativeMachineFactory, ReplySender, read, read_view,
    reply,
};
pub use machines::MachineCatalog;
pub use open::ReplicaOpener;
pub use pool::{ClaimPurpose, PoolClaim, PoolPermit, ResourcePool};
pub use pools::{PoolKind, PoolRules, ResourcePools, WEBHOOK_CONNECTION_BYTES};
pub use records::{FencedHosts, ReplicaOrigin, ReplicaRecord, ReplicaRecords};
pub use registry_shard::{PublishedRegistry, change_registry};
pub use request::CommandRequest;
pub use rescue::{Reachability, RescueAction, SurvivingReplica};
pub use routing::{
    CallLabels, EventCursor, Idempotency, LongPollSlots, ResponseStream, RetryBackoff, RetryState, Route,
    RouteAttempt, RouteDestination, RoutedResponse, Router,
};
pub use running::{Host, Network};
pub use stop_permit::StopPermit;
pub use supervisor::{JobMonitor, JobResult, JobSpec, Supervisor};
pub use z4_consensus::ForcedMembership;
#[doc(hidden)]
pub use z4_machine::{bug_log, failpoint};
pub use z4_multiraft::wake_afterwards;
pub use z4_multiraft::{
    DiskFullness, FeedUpdate, HostImpairment, ImpairmentCause, MachineResponse, MachineRows, ProposalMode,
    ReplicaFault, ReplicaStatus, SalvageRequest, SalvageStatus, SalvagedRows,
};
pub use z4_registry::{
    BucketProgress, ChangeEvent, FOR_CLIENTS, HostLiveness, HostRecord, HostStatus, HostTags, LearnerRule,
    PlacementRules, Registry, RegistryRefusal, Replica, ReplicaFailure, ReplicaRole, ShardRecord, parse_tags,
};
pub use z4_store::{PinnedRows, ReadView, ShardSalvage, SnapshotLoader, SnapshotReader, StagedSnapshot};
