//! Messages between hosts: two TCP connections to each other host, and a handshake that checks each host's identity.
//!
//! ```text
//!  driver ── FrameSender::send ──> Queue ──> lane's task ══ TCP ══> reader ── PeerHandler::frame ──> driver's inbox
//!            never blocks          bounded   connects, batches      checks, limits memory
//! ```
//! **Two lanes.** Raft sends tiny heartbeats and snapshots of many gigabytes. If a heartbeat had to wait behind a
//! snapshot, the other hosts would assume that the leader is dead. So there are two *lanes* to each host, urgent and
//! bulk. They share no queue, no socket and no memory limit.
//!
//! **One direction per connection.** Each host opens the connections on which it sends, so two hosts have four
//! connections between them. With one connection for both directions, the hosts would have to agree on who opens it and
//! what happens if both do; this is where such protocols go wrong, and two more sockets cost nothing. The only traffic
//! in the reverse direction is *beats*, small keep-alives which show that the reader is still there.
//!
//! **Lost messages.** If a lane's queue is full, a message is dropped and the sender is told. If a connection breaks,
//! what was in it is lost. This is fine, because Raft repeats what matters. A message that does arrive is undamaged (it
//! has a checksum), in order within its lane, and comes from a host that the handler has admitted.
//!
//! **Back-pressure.** The handler may hold only a limited number of bytes per lane; this limit is the lane's
//! [`MemoryPermit`]. When it is used up, we stop reading. TCP then slows the sender, its queue fills up, and `send`
//! returns false there.
//!
//! **Requests.** Besides one-way messages, there are requests with responses: [`ask`] for a single request, and
//! [`Transport::call`] for many over a connection that stays open.
//!
//! # Invariants
//! - Memory is limited: by the queue and one batch for each outgoing lane, by the memory permit for each incoming lane,
//!   and to a few kilobytes for each handshake.
//! - Received data never causes a panic, and nothing waits for ever. Damaged data closes the connection; this is
//!   counted, and the sender is told why.
//! - At most one connection at a time is read for a host and lane.
//!
//! # Not here
//! - The content of a message: `z4-multiraft` packs it. Who is a member: [`PeerHandler::admit`].
//! - Sockets and encryption: `z4-net`. Without TLS, we trust anybody who can reach the port and knows the cluster id.
//!
//! Sources: ADR-0010; etcd's rafthttp (streams beside pipelines); Dragonboat's and TiKV's drop-and-report transports.

mod batch;
mod bootstrap_probe;
mod calls;
mod config;
mod connect;
mod dial;
mod error;
mod foreign;
mod frame;
mod handler;
mod handshake;
mod hello;
mod inbound;
mod listen;
mod queue;
mod reader;
mod request;
mod source_hints;
mod status;
mod stream;
mod transport;

pub use bootstrap_probe::{expected_by, turn_callers_away};
pub use config::{Config, SizeLimits, TimingConfig};
pub use error::Error;
pub use foreign::ForeignProtocol;
pub use frame::BadFrame;
pub use handler::{BoxedFuture, MemoryPermit, PeerHandler, ReceivedFrame};
pub use hello::{
    BadHandshake, ConnectionPurpose, HandshakeRefusal, HostIdentity, NAME_BYTES_MAX, RefusalReason,
    TrafficLane,
};
pub use request::{RawResponse, ask};
pub use source_hints::SourceHints;
pub use status::{IncomingStatus, ListeningStatus, OutgoingStatus, PeerStatus, Status, TrafficCount};
pub use transport::{FrameSender, Transport};
