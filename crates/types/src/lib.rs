//! The plain values that all z4 crates share: IDs, units, limits and error kinds.
//!
//! A type starts out next to the code that uses it, and moves here when a second crate needs it. Nothing here does IO,
//! reads a clock or allocates without bound.
//!
//! # Not here
//! - Encodings on disk and wire: those belong to the crate that owns the bytes (`docs/FORMATS.md`). They
//!   share only the [`ByteReader`] and the `put_` functions.
//! - Protobuf messages: `z4-proto` converts at the doors.

pub mod alerts;
mod bucket;
mod bucket_set;
mod counter_floor;
mod error_kind;
mod failure;
mod fault;
mod id;
mod json_check;
pub mod labels;
pub mod limits;
mod log;
mod losses;
mod planted;
mod queue;
pub mod queue_settings;
mod reader;
pub mod reason;
mod shard_kind;
pub mod shell;
mod since_version;
mod stored_texts;
mod task_state;
mod task_type;
mod text;
mod thread_safe;
mod time;
mod units;
pub mod values;
mod version;

pub use bucket::{BUCKETS, BucketId};
pub use bucket_set::BucketSet;
pub use counter_floor::CounterFloor;
pub use error_kind::ErrorKind;
pub use failure::{Failure, FailureDetail, LeaderHint};
pub use fault::{CaughtFault, ReplicaFault, panic_message};
pub use id::{ClusterId, ClusterIncarnation, HostId, LeaseToken, ParseIdError, RequestId, ShardId, TaskId};
pub use json_check::{JsonReader, JsonRefusal};
pub use log::{EntryKind, HardState, LogEntry};
pub use losses::{SalvageLoss, SalvageLosses};
pub use planted::PlantedBug;
pub use queue::{InvalidQueueName, QueueName};
pub use reader::{
    ByteReader, MalformedBytes, put_len, put_long_bytes, put_long_text, put_u32, put_u64, put_u128,
};
pub use shard_kind::{InvalidShardKind, ShardKind};
pub use since_version::{SinceVersion, with_wire_version};
pub use stored_texts::{FailedChangeAudit, RESCUE_ADVICE, TaskChangeText, host_state_text, needs_rescue};
pub use task_state::{TaskState, TaskStates};
pub use task_type::{TYPE_LABEL, set_task_type, take_task_type, task_type};
pub use text::{cut, cut_middle, edit_distance, hex, unhex, uuid};
pub use thread_safe::ThreadSafe;
pub use time::{DurationMs, Millis, ShardTime};
pub use units::{Index, Priority, Term};
pub use values::{InvalidDuration, InvalidTime, SubMillisPolicy};
pub use version::{ClusterVersion, VersionGate};

// Names from 0.2.0, kept so that existing programs compile.
#[doc(hidden)]
pub use self::{
    ByteReader as Reader, ClusterIncarnation as Life, CounterFloor as Renewal, DurationMs as Duration,
    ErrorKind as Kind, FailedChangeAudit as FailedChange, LeaderHint as Leader, LeaseToken as Token,
    LogEntry as Entry, MalformedBytes as Malformed, ReplicaFault as Fault, SalvageLoss as Loss,
    SalvageLosses as Losses, ShardTime as Time, SinceVersion as Since, SubMillisPolicy as SubMillis,
};
