//! The plain values every room of z4 speaks: ids, units, limits, and the kind of an error.
//!
//! A type is born beside its interface and moves here when a second crate needs it. Nothing here does IO,
//! reads a clock or allocates without bound.
//!
//! # Not here
//! - Encodings on disk and wire: those belong to the crate that owns the bytes (`docs/FORMATS.md`). They
//!   share only the [`Reader`] and the `put_` functions.
//! - Protobuf messages: `z4-proto` converts at the doors.

mod bucket;
mod bucket_set;
mod failure;
mod fault;
mod id;
mod kind;
pub mod labels;
pub mod limits;
mod log;
mod losses;
mod planted;
mod queue;
pub mod queue_settings;
mod reader;
pub mod reason;
mod renewal;
mod shard_kind;
pub mod shell;
mod since;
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
pub use failure::{Failure, FailureDetail, Leader};
pub use fault::{CaughtFault, Fault, panic_message};
pub use id::{ClusterId, HostId, Life, ParseIdError, RequestId, ShardId, TaskId, Token};
pub use kind::Kind;
pub use log::{Entry, EntryKind, HardState};
pub use losses::{Loss, Losses};
pub use planted::PlantedBug;
pub use queue::{InvalidQueueName, QueueName};
pub use reader::{Malformed, Reader, put_len, put_long_bytes, put_long_text, put_u32, put_u64, put_u128};
pub use renewal::Renewal;
pub use shard_kind::{InvalidShardKind, ShardKind};
pub use since::{Since, with_wire_version};
pub use stored_texts::{FailedChange, RESCUE_ADVICE, TaskChangeText, host_state_text, needs_rescue};
pub use task_state::{TaskState, TaskStates};
pub use task_type::{TYPE_LABEL, set_task_type, take_task_type, task_type};
pub use text::{cut, cut_middle, edit_distance, hex, unhex, uuid};
pub use thread_safe::ThreadSafe;
pub use time::{Duration, Millis, Time};
pub use units::{Index, Priority, Term};
pub use values::{InvalidDuration, InvalidTime, SubMillis};
pub use version::{ClusterVersion, VersionGate};
