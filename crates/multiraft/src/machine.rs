//! What a shard must provide so that the driver can run it: a state machine and the leader's part around it.
//!
//! `apply` runs on every replica and does the same on each. The other methods never change rows. On the leader they
//! collect writes, pack them into entries when the driver asks for one, and answer callers when an entry has been
//! applied.
//!
//! Most machines do not need this trait. They implement [`z4_machine::RowMachine`], and [`crate::ReplicatedMachine`]
//! does the rest.
//!
//! # Not here
//! - Channels for answers. Writes and reads bring their own way to answer the caller.

use bytes::Bytes;
use z4_store::ShardStore;
use z4_types::{Index, LogEntry, Millis, ReplicaFault, ShardId, ShardTime, Term};

use crate::containment::BugContainment;

/// Why a write or read was refused. In all cases nothing was proposed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RefusalReason {
    /// This host does not lead the shard.
    NotLeader,
    /// This host has no such shard.
    NoSuchShard,
    /// The host is stopping.
    Stopping,
    /// The disks are full, and the write takes space for good.
    DiskFull,
    /// The shard has too many waiting calls, or cannot remember any more request ids at the moment.
    Overloaded,
    /// The replica on this host has stopped, because its state machine has failed or hangs, or because of damage.
    Stopped,
}

/// The state of a replica. Everything in it is committed. It can be behind the leader if this replica does not lead.
pub struct AppliedState<'a, M> {
    /// The state machine, at the applied index.
    pub machine: &'a mut M,
    /// The rows of the replica. The applied index is in their meta data, and is not zero.
    pub store: &'a mut ShardStore,
    /// The current time of the shard. Invariant: elapsed time is not before that of the last applied entry.
    pub now: ShardTime,
}

/// A linearizable read. This function is called once, in a turn of its shard, with the state of the replica or with the
/// reason why the read is refused. It answers the caller, and must not block.
///
/// If it returns a fault, the replica stops.
pub type LinearizableRead<M> =
    Box<dyn FnOnce(Result<AppliedState<'_, M>, RefusalReason>) -> Result<(), ReplicaFault> + Send>;

/// Tells a read that it is refused.
pub(crate) fn refuse<M>(read: LinearizableRead<M>, why: RefusalReason) {
    // A fault is about rows, and this read has seen none.
    drop(read(Err(why)));
}

/// A write that can be refused.
pub trait RefusableWrite: Send {
    /// Answers the caller. `shard` is the shard that the write was sent to.
    fn refuse(self, shard: ShardId, why: RefusalReason);
}

/// What a shard accepts at the moment, depending on the free disk space. Later variants are stricter.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum WriteAdmission {
    /// All writes are accepted.
    #[default]
    All,
    /// Only the reserved space is left. Writes that take space for good, such as new tasks, are refused.
    FreeingOnly,
    /// Half of the reserved space is used as well. Consumers can still report that a task is done, but without
    /// results or error texts.
    BareOnly,
}

/// The state machine of a shard, together with what only the leader does: it collects writes for the log, and
/// answers callers.
pub trait StateMachine: Send + 'static {
    /// A change that a caller wants, and the way to answer the caller.
    type Write: RefusableWrite;

    /// Takes a write. The machine keeps it for the next entry, or refuses it at once.
    fn write(&mut self, write: Self::Write);

    /// Sets which kinds of commands the machine may put into entries from now on, for callers or by itself. Before
    /// the first call, all kinds are allowed. Machines that take little space can ignore this.
    fn admit(&mut self, _admission: WriteAdmission) {}

    /// Packs all waiting writes into one log entry. Returns None if there are none. The elapsed time in `now` never
    /// goes back, but the wall time can.
    ///
    /// # Errors
    /// If storage fails.
    fn entry(&mut self, store: &ShardStore, now: ShardTime) -> Result<Option<Bytes>, ReplicaFault>;

    /// Returns whether [`StateMachine::entry`] would wait for the disk. It runs on the thread of all shards, so the
    /// machine then gets a turn for [`StateMachine::read_ahead`] first, after which this must be false.
    fn must_read_ahead(&self, _store: &ShardStore) -> bool {
        false
    }

    /// Reads the rows that the next call of [`StateMachine::entry`] needs.
    fn read_ahead(&mut self, _store: &ShardStore) {}

    /// Returns a shorter entry with the same meaning, if it can. Called for large entries while the log is slow.
    fn compress(&mut self, entry: Bytes) -> Bytes {
        entry
    }

    /// Tells the machine the index and term of the log entry that it has returned last.
    fn proposed(&mut self, index: Index, term: Term);

    /// Applies a committed entry. The entry is never empty. If this replica is `leading`, it also answers callers.
    ///
    /// # Errors
    /// If storage fails or the entry cannot be understood. Unless the machine is containable, the host stops.
    fn apply(&mut self, store: &mut ShardStore, entry: &LogEntry, leading: bool) -> Result<(), ReplicaFault>;

    /// Returns the machine, if the replicas can work around its failed checks and panics.
    fn containable(&mut self) -> Option<&mut dyn BugContainment> {
        None
    }

    /// Tells the machine that a snapshot has replaced all rows, so it must read them again. This replica is not the
    /// leader.
    ///
    /// # Errors
    /// If storage fails or the rows cannot be understood.
    fn reload(&mut self, store: &ShardStore) -> Result<(), ReplicaFault>;

    /// Applies the entry with which a rescue or a restore begins. Numbers that must never go back are raised here.
    ///
    /// # Errors
    /// As [`StateMachine::apply`].
    fn renew(
        &mut self,
        _store: &mut ShardStore,
        _renewal: z4_types::CounterFloor,
    ) -> Result<(), ReplicaFault> {
        Ok(())
    }

    /// Returns whether callers may store the indexes of entries. If so, a rescue skips the indexes of lost entries.
    fn exposes_indexes(&self) -> bool {
        false
    }

    /// Says for people what the rows with these keys were.
    fn describe(&self, _keys: &[z4_store::KeyRange]) -> String {
        "some rows".to_owned()
    }

    /// Tells the machine that this replica has become the leader.
    fn lead(&mut self);

    /// Tells the machine that this replica is not the leader any more. The outcome of everything in flight is unknown
    /// now.
    fn follow(&mut self);

    /// Tells a leader, before [`StateMachine::entry`], that its shard has stood still for more than a second, or still
    /// does. Its clients could not renew their leases meanwhile. See `driver/stalls.rs`.
    fn stalled(&mut self) {}

    /// Tells the machine that a test has moved the clock forward. That is no outage.
    fn clock_moved(&mut self, _by: z4_types::DurationMs) {}

    /// Tells the machine that the host is stopping. It closes the streams of waiting consumers, but keeps what is in
    /// flight.
    fn stop(&mut self);

    /// Returns the wall time at which [`StateMachine::entry`] should be called even if no write arrives. `now` is the
    /// time that `entry` would get.
    ///
    /// # Errors
    /// If storage fails.
    fn deadline(&mut self, store: &ShardStore, now: ShardTime) -> Result<Option<Millis>, ReplicaFault>;

    /// Returns whether the machine can do without ticks for now. If so, and if its shard is idle, it is called only for
    /// requests, entries and its deadline. Otherwise it is also called at every tick.
    fn may_hibernate(&self) -> bool {
        false
    }

    /// Returns the time of the last applied entry.
    fn time(&self) -> ShardTime;
}
