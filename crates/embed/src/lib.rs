//! Replicates your own state machine across several hosts: you implement the commands, and z4 does the rest.
//!
//! Say that your service hands out ticket numbers, and no number may be given twice, even if a server burns down. One
//! server is not enough, and several would have to agree. The usual answer is a *replicated state machine*: the servers
//! agree on a log of commands, and each runs them in the same order. A Raft library gives you that log, and leaves you
//! with storage, snapshots, membership, routing and retries. This crate provides all of them.
//!
//! Each process of your program runs a [`Host`]. The hosts form a cluster, which has any number of *shards*. A shard is
//! one instance of your machine with a log of its own. Its copies, the *replicas*, are on some of the hosts, and every
//! host can call it.
//!
//! # A whole program
//! ```
//! use z4_embed::{
//!     CommandContext, Config, Host, Index, JsonMachine, MachineCatalog, PlacementRules, ReplicaFault,
//!     TableReader, TypedMachine,
//! };
//!
//! /// Hands out ticket numbers for each desk.
//! struct Tickets;
//!
//! impl TypedMachine for Tickets {
//!     type Command = String; // take a ticket at this desk
//!     type Answer = u64;
//!     type Query = String; // which was the last ticket at this desk?
//!     type Reply = Option<u64>;
//!     type Event = (String, u64);
//!
//!     fn apply(&self, context: &mut CommandContext<'_, Self::Event>, desk: String) -> Result<u64, ReplicaFault> {
//!         let number = context.get(&desk)?.unwrap_or(0) + 1;
//!         context.put(&desk, &number)?;
//!         context.emit((desk, number));
//!         Ok(number)
//!     }
//!
//!     fn query(&self, table: &TableReader<'_>, desk: String) -> Result<Option<u64>, ReplicaFault> {
//!         table.get(desk)
//!     }
//! }
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let dir = tempfile::tempdir()?;
//!     let machines = MachineCatalog::new().with("tickets", |_shard| JsonMachine(Tickets));
//!     let host = Host::start(Config::new("a", &dir, "127.0.0.1:0").with_machines(machines)).await?;
//!     let tickets = host.create_shard("tickets", "town-hall", PlacementRules::new()).await?.typed::<Tickets>();
//!
//!     let desk = "passports".to_owned();
//!     assert_eq!(tickets.propose(&desk).await?.value, 1);
//!     assert_eq!(tickets.query(&desk).await?.value, Some(1));
//!     assert_eq!(tickets.watch(Index(0)).next().await?.items, [(desk, 1)]);
//!     Ok(host.shutdown().await?)
//! }
//! ```
//! This cluster has one host. For three, give each the same [`Config::with_peers`], and add more later with
//! [`Config::with_join`]. Nothing else changes. The [`PlacementRules`] says where replicas may be, for example
//! `PlacementRules::new().voters(3).spread("zone")`. If a host is permanently lost, its replicas are rebuilt elsewhere.
//!
//! # Writing a machine
//! There is one rule: **the result of a command depends only on the state and the command.** Do not read a clock (the
//! time is in [`LogPosition`]), draw random numbers, iterate over a hash map or call another service. Reject an invalid
//! command by returning an answer. A [`ReplicaFault`] or a panic stops the replica, and would stop the other replicas
//! too, because they run the same command.
//!
//! | To keep the state in | implement | and register it with |
//! |---|---|---|
//! | rows, with serde types | [`TypedMachine`] | [`MachineCatalog::with`] and [`JsonMachine`] |
//! | rows, as bytes | [`RowMachine`] | [`MachineCatalog::with`] |
//! | a value in memory | [`ValueMachine`] | [`MachineCatalog::with`] and [`InMemoryMachine`] |
//! | files of your own | [`FileMachine`] | [`MachineCatalog::with_files`] |
//!
//! Machines run on threads of their own, so a slow machine delays only its shard. [`MemoryStore`] tests one without a
//! host.
//!
//! # Calling a shard
//! | Method | Answered by | Returns |
//! |---|---|---|
//! | [`Shard::propose`] | the leader | the machine's answer, when the command is stored and applied |
//! | [`Shard::commit`] | the leader | the index of the command in the log, as soon as it is stored |
//! | [`Shard::query`] | the leader | an answer that includes every command confirmed before |
//! | [`Shard::query_stale`] | the nearest healthy replica | an answer that may be old, even without a leader |
//! | [`Shard::watch`] | the nearest healthy replica | the machine's events, each once and in order |
//!
//! Every answer has an [`Index`], its place in the log. Watch from the index of a query, and you miss no change since
//! that answer. Pass the index of a proposal to [`Shard::wait_for`], and stale queries show your own write. For high
//! rates, use [`Shard::propose_batch`] and the other batch methods.
//!
//! If the leader dies during a proposal, the library repeats it at the next leader, and a request id makes sure that it
//! takes effect once. If your own process may die too, choose the id yourself ([`CommandRequest::with_id`]).
//!
//! A host has all methods of its [`HostHandle`]. [`HostHandle::registry`] lists the hosts, shards and replicas as this
//! host knows them, and [`HostHandle::newest_registry`] asks the leader. `examples/locks` and `examples/ledger` are
//! complete services.
//!
//! # Not here
//! - Tasks and the key-value store. A program that wants them too uses `z4-service`, as the server `z4` does.
//! - How hosts find each other and place shards: `z4-host`.

mod admin;
mod host;
mod shard;
mod stream;
mod typed;
mod typed_shard;
mod watch;

pub use bytes::Bytes;
pub use host::{Host, HostHandle};
pub use shard::{BatchResponses, CommandBatch, Shard};
pub use stream::ShardStream;
pub use typed::{CommandContext, JsonMachine, TableReader, TypedMachine, TypedStream};
pub use typed_shard::{IndexedResponse, TypedShard};
pub use watch::{EntryEvents, ShardWatch};
pub use z4_host::{
    BootError, CommandRequest, Config, Error, MachineCatalog, MachineResponse, PlacementRules, Registry,
};
pub use z4_machine::{
    ApplyOutcome, FileMachine, InMemoryMachine, LeaderTime, LogPosition, LongQuery, MemoryStore, RowMachine,
    RowReader, RowStore, ScheduledCommand, StreamQuery, StreamSink, ValueMachine,
};
pub use z4_types::{
    CounterFloor, DurationMs, ErrorKind, HostId, Index, Millis, ReplicaFault, RequestId, ShardId, ShardTime,
};

// Names from 0.2.0, kept so that existing programs compile.
#[doc(hidden)]
pub use self::{
    ApplyOutcome as Outcome, BatchResponses as Answers, CommandBatch as Batch, CommandContext as Context,
    CommandRequest as Request, CounterFloor as Renewal, DurationMs as Duration, EntryEvents as Events,
    ErrorKind as Kind, FileMachine as Files, HostHandle as Handle, InMemoryMachine as InMemory,
    IndexedResponse as Indexed, JsonMachine as Json, LeaderTime as Lead, LogPosition as At,
    MachineCatalog as Machines, MachineResponse as Answer, PlacementRules as Placement,
    ReplicaFault as Fault, RowMachine as Apply, RowReader as Read, RowStore as Store,
    ScheduledCommand as Alarm, ShardTime as Time, StreamSink as Sink, TableReader as Table,
    TypedMachine as Typed, ValueMachine as Value,
};
