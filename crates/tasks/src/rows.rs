//! The rows of a task shard: their keys and values. See "Task rows" in `docs/FORMATS.md`.
//!
//! # Not here
//! - Which rows a task has at a time: `index` moves a task between its rows, and `check` verifies them.

pub(crate) mod cached_map;
mod config;
mod event;
mod group;
pub(crate) mod head;
mod history;
pub(crate) mod key;
mod lease;
mod moves;
pub(crate) mod prefetch;
mod queue;
mod recent;
mod request;
mod run;
mod schedule;
pub(crate) mod signature;
mod state;
pub(crate) mod stored_texts;

pub(crate) use config::{Config, read_policies, write_policies};
pub(crate) use event::{ClosedStream, StreamRow, read_event, read_event_head, write_event};
pub(crate) use group::{read_group_settings, write_group_settings};
pub(crate) use history::{AttemptHistory, LastFailure};
pub(crate) use lease::{LeaseRow, SharedLeaseRow};
pub(crate) use moves::StepBack;
pub(crate) use queue::{CountedDue, DeliveryState, Meta, QueueRecord, read_queue_id, read_time, write_time};
pub(crate) use recent::{RecentIndex, RecentRow, RecentTask};
pub(crate) use request::{RememberedResponse, RequestsByAge, single_answer, write_list, write_run};
pub(crate) use run::RunFlags;
pub(crate) use schedule::{Definition, Progress, read_fate, write_definition, write_fate};
pub(crate) use state::{
    DatedRow, Defaults, GroupMember, OwnDurations, OwnedTexts, ScheduledRow, State, Texts, read_body,
    read_defaults, read_unlabelled_body, write_body,
};
