//! The life cycle of a task.

pub(crate) mod attempt_info;
pub(crate) mod attempts;
pub(crate) mod backoff;
pub(crate) mod cause;
pub(crate) mod index;
pub(crate) mod lease_absence;
pub(crate) mod lease_owner;
pub(crate) mod notifications;
pub(crate) mod recent;
pub(crate) mod retention;
mod status;
pub(crate) mod tombstones;

pub(crate) use status::{LeaseTerm, Status};
