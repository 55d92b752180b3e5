//! The task API: the gRPC services `z4.v1.Tasks`, `Queues`, `Schedules`, `Events`, `Admin` and `Cluster`.
//!
//! Each method checks its request and converts it in `convert.rs`, makes a call on a [`z4_host::Handle`],
//! and converts the answer back. It also says which shard the request is about; `z4-grpc` brings the request to
//! the host that leads this shard. The door decides nothing by itself: what a task is and who gets it is decided
//! by the crates behind the handle.
//!
//! A program that embeds a host opens the API with a [`Listener`]. To share the port with other doors, use [`open`]:
//!
//! ```no_run
//! # async fn example(handle: z4_host::Handle) -> std::io::Result<()> {
//! let listener = z4_net::Listener::bind("127.0.0.1:6355").await?;
//! let (stop, stopping) = tokio::sync::watch::channel(false);
//! let mut port = z4_grpc::Port::new(handle, stopping);
//! z4_api::open(&mut port);
//! let served = tokio::spawn(port.serve(listener));
//! // Later: tells consumers to go elsewhere, and answers the calls that have begun.
//! stop.send_replace(true);
//! served.await.expect("the server does not panic");
//! # Ok(())
//! # }
//! ```
//!
//! # Not here
//! - What all gRPC services need, such as limits and forwarding: `z4-grpc`. Messages and their conversions: `z4-proto`.
//! - Which shard holds a queue, and who leads it: the host knows.

mod admin;
mod arrivals;
mod batches;
mod cluster;
mod consumers;
mod convert;
mod door;
mod events;
mod explain;
mod filters;
mod listener;
mod messages;
mod moves;
mod queues;
mod schedules;
mod status;
mod tasks;

pub use door::open;
pub use listener::Listener;
