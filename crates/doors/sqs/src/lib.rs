//! The Amazon SQS API, on the service port. An SQS application only has to change its endpoint.
//!
//! ```text
//! request ─▶ signature.rs ─▶ wire.rs ─────────▶ actions/ ─▶ z4-service
//!            who sends it    JSON or a form,    one function for each action
//!                            as the same tree
//! ```
//! The door stores nothing itself:
//!
//! | in SQS | in z4 | see |
//! |---|---|---|
//! | a queue, its attributes and tags | the queue of that name, its settings and labels | `queue.rs`, `attributes.rs` |
//! | a message and its attributes | a task and its metadata | `message.rs` |
//! | a receive, its visibility timeout and receipt handle | a lease, its duration and token | `receipt.rs` |
//! | a message group | a group, which is serial in a FIFO queue | `actions/send.rs` |
//! | a deduplication id, or the id of an SDK's call | a request id | `actions/send.rs` |
//! | a move task | a requeue | `actions/moves.rs` |
//!
//! # Not here
//! - Permissions, quotas and the audit log: `z4-service`. Limits for connections and memory: `z4-port`.
//! - The differences from SQS: `docs/clients/sqs.md`.
//!
//! Sources: Amazon's model of SQS (version 2012-11-05) in botocore; ADR-0064.

mod actions;
mod attributes;
mod context;
mod door;
mod error;
mod input;
mod message;
mod names;
mod queue;
mod receipt;
mod signature;
mod unverified;
mod wire;

pub use door::open;
pub use error::Error;
pub use signature::Signature;
pub use wire::Protocol;
