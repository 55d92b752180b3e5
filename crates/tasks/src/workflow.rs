//! Relationships between tasks: unique keys, dependencies, batches, follow-ups and dead letters.
//!
//! Each feature owns its rows. `lifecycle.rs` calls it when a task changes state. A log entry can change only one
//! bucket, so relationships between buckets use one of two protocols: `workflow/link.rs` reports a task's outcome, and
//! `workflow/hand_over.rs` creates a task exactly once. `relationships.rs` has the rule for combining features.

pub(crate) mod batch;
pub(crate) mod dead_letters;
pub(crate) mod dependencies;
pub(crate) mod hand_over;
pub(crate) mod link;
pub(crate) mod outgoing;
mod relationships;
pub(crate) mod requeue;
pub(crate) mod results;
pub(crate) mod unique_keys;
