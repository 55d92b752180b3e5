//! What a program with a state machine of its own uses: starting a host, and calling shards by name.
//!
//! The documentation of the crate shows how the parts fit together. Sources: ADR-0021.

mod shard;
mod start;
mod typed;
mod typed_shard;
mod watch;

pub use shard::{Answers, Batch, Shard};
pub use typed::{Context, Json, Table, Typed};
pub use typed_shard::{Indexed, TypedShard};
pub use watch::{Events, ShardWatch};
