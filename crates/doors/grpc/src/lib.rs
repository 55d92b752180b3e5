//! Everything that gRPC doors have in common. A new door only adds its services.
//!
//! A *door* is an API for one kind of client: the task API, the API of etcd. All doors of a host share a [`Port`].
//! For each of their calls, it does what must not depend on the API:
//!
//! - it limits memory, calls and connections, so that careless or malicious clients cannot harm others,
//! - it ends calls in time,
//! - it forwards calls to the host that leads their shard,
//! - it counts calls, and serves health checks and reflection,
//! - it serves plain HTTP on the same port, for clients without gRPC. [`Json`] converts their messages.
//!
//! # How to add a door
//! Compile the .proto files with `tonic-prost-build`, with type names (`Config::enable_type_names`), and keep
//! their descriptors. In the .proto files, `option idempotency_level` says which methods can be repeated if a
//! leader fails. Implement the trait of each service with [`Door::unary`], and say in [`Call::serve`] which shard
//! a request is about. Limits, deadlines and forwarding need no further code:
//!
//! ```no_run
//! use tonic::{Request, Response, Status, async_trait, codegen::BoxStream};
//! use z4_grpc::{Call, Door, DoorConfig, Port, failure};
//! use z4_proto::status::Failure;
//! use z4_proto::v1::events_server::{Events, EventsServer};
//! use z4_proto::v1::{ListEventsRequest, ListEventsResponse, WatchRequest, WatchResponse};
//! use z4_types::ShardId;
//!
//! struct Service(Door);
//!
//! #[async_trait]
//! impl Events for Service {
//!     async fn list_events(
//!         &self,
//!         request: Request<ListEventsRequest>,
//!     ) -> Result<Response<ListEventsResponse>, Status> {
//!         self.0.unary(request, list).await
//!     }
//!
//!     type WatchStream = BoxStream<WatchResponse>;
//!     async fn watch(&self, _: Request<WatchRequest>) -> Result<Response<Self::WatchStream>, Status> {
//!         Err(Status::unimplemented("not in this example"))
//!     }
//! }
//!
//! async fn list(call: Call<'_>, request: ListEventsRequest) -> Result<ListEventsResponse, Failure> {
//!     // Runs on the host that leads the shard. If that is another one, the request is sent there.
//!     let here = |_request| async move {
//!         let snapshot = call.read(call.handle().snapshot()).await?;
//!         Ok(ListEventsResponse { more: snapshot.queues_total > 0, ..Default::default() })
//!     };
//!     call.serve(ShardId(1), request, here).await
//! }
//!
//! /// Adds the door to a port.
//! pub fn open(port: &mut Port) {
//!     let door = port.open(DoorConfig {
//!         name: "example",
//!         descriptors: z4_proto::FILE_DESCRIPTOR_SET,
//!         creates: &[],
//!         waits: &[],
//!         failure,
//!         status: Status::from,
//!     });
//!     port.add(EventsServer::new(Service(door)));
//!     port.add_routes(axum::Router::new().route("/version", axum::routing::get(async || "1")));
//! }
//! ```
//!
//! The program makes a `Port::new(handle, stopping)`, calls `open` of each door, and then `port.serve(listener)`.
//!
//! A method with a stream of requests reads them with [`Messages`], and begins with [`Call::serve_stream`]. One
//! that waits for something to happen uses [`Door::long_poll`] and [`Call::wait`].
//!
//! # What clients cannot do
//! | a client that | gets | see |
//! |---|---|---|
//! | sends or announces very much at once | a refusal when the memory for requests is used up | `budget.rs` |
//! | sends a message slowly, or stops in the middle | the end of its call | `meter.rs` |
//! | sends a small message that is huge once decoded | a refusal before it is decoded | `schema.rs` |
//! | does not read its answers | the end of its connection, if others need the memory | `answer.rs` |
//! | opens many connections and sends nothing | the end of idle ones, if others need the place | `connections.rs` |
//! | keeps thousands of long polls or streams open | a refusal; some places are only for short calls | `budget.rs`, `connections.rs` |
//! | sends small messages faster than they are handled | back-pressure | `inbound.rs` |
//! | is a web page of another origin | a refusal | `origin.rs` |
//! | wants another cluster | a refusal | `cluster.rs` |
//!
//! # Not here
//! - What the methods of an API do, and which errors they have.

mod answer;
mod budget;
mod call;
mod calls;
mod cluster;
mod connections;
mod counts;
mod deadline;
mod door;
mod failures;
mod forward;
mod frames;
mod health;
mod http2;
mod inbound;
mod json;
mod long;
mod messages;
mod meter;
mod origin;
mod plain;
mod port;
mod schema;
mod socket;
mod streams;

pub use budget::{Budget, REQUEST_BYTES_MAX, Share, Waiting};
pub use call::{Call, FORWARDED_BY, is_forwarded};
pub use calls::Serve;
pub use connections::{Link, Unread};
pub use deadline::{CALL_DEFAULT, CALL_MAX, Deadline};
pub use door::{Door, DoorConfig};
pub use failures::{
    ELECTION_WAIT, defect, draining, failure, not_leader, protocol, read_expired, write_expired,
};
pub use forward::{Destination, Pauses, Served, open_at_leader};
pub use json::{Json, JsonStyle};
pub use long::LongAnswer;
pub use messages::{Messages, Next};
pub use meter::Broken;
pub use origin::HostNames;
pub use plain::http_error;
pub use port::Port;
