//! Webhooks: z4 is the worker of a queue, and posts each task to a URL.
//!
//! The leader of the queue's shard opens an ordinary consumer. So retries, rates, groups, the circuit breaker and
//! `explain` need no code here.
//!
//! ```text
//! worker.rs ─▶ receiver_lanes.rs ─▶ target.rs ─────▶ http.rs ─────────▶ outcome.rs
//! takes a      waits for a          builds and       posts it, where    turns the answer
//! task         slot                 signs a request  addresses.rs lets  into an ack or a nack
//! ```
//!
//! # Invariants
//! - No connection is opened to an address that `addresses.rs` has not just allowed.
//! - Every request has a time limit, and a slot in the pool `webhook_bytes`.
//! # Not here
//! - Who may set a webhook, sealing, and when a worker starts: `z4-service`.
//! - Redirects, proxies and compressed answers. We support none of them, on purpose.
//! # Caveats
//! - If a leader dies, its request can still be running at the receiver when the next one arrives.
//!
//! Sources: the Standard Webhooks specification; ADR-0066.

mod addresses;
mod door;
mod http;
mod outcome;
mod receiver_lanes;
mod secrets;
mod settings;
mod target;
mod url;
mod worker;

pub use addresses::AllowedAddresses;
pub use door::start;
