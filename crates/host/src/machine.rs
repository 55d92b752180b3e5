//! What the shards of a host run. This module passes calls on to the right machine, and prepares reads.
//!
//! Most machines have the trait [`z4_machine::RowMachine`], and the host does the rest for them. A *native* machine
//! builds its own log entries, and has writes of its own type. Task shards are native. The host does not know their
//! types, so whoever sends a write or reads such a machine converts it.

use std::any::Any;

use bytes::Bytes;
use tokio::sync::oneshot;
use z4_multiraft::{
    AppliedState, BugContainment, Proposal, RefusableWrite, RefusalReason, ReplicaFault, ReplicatedMachine,
    StateMachine, WriteAdmission,
};
use z4_store::{ReadView, ShardStore};
use z4_types::{CaughtFault, Index, LogEntry, Millis, ShardId, ShardTime, Term, VersionGate};

use crate::error::Error;

/// The state machine of a shard, together with the work that only the shard's leader does.
pub enum HostMachine {
    /// A machine that builds its own log entries.
    Native(Box<dyn NativeMachine>),
    /// A machine with the trait [`z4_machine::RowMachine`].
    Other(Box<ReplicatedMachine>),
}

/// A write to any shard.
pub enum HostWrite {
    /// A write to a native machine, and the function that refuses it. See [`HostWrite::native`].
    Native(AnyWrite, fn(AnyWrite, ShardId, RefusalReason)),
    /// A write to any other machine.
    Other(Proposal),
}

type AnyWrite = Box<dyn Any + Send>;

/// A state machine that builds its own log entries. It refuses writes that are not of its type.
pub trait NativeMachine: StateMachine<Write = HostWrite> + Any {}

/// Opens the native machines of one kind, and holds what they share on a host.
pub trait NativeMachineFactory: Any + Send + Sync {
    /// Opens the machine of a replica from its rows.
    ///
    /// # Errors
    /// If storage fails or the rows cannot be understood.
    fn open(&self, store: &ShardStore, gate: VersionGate) -> Result<Box<dyn NativeMachine>, ReplicaFault>;
}

/// A read of any shard.
pub type HostRead = z4_multiraft::LinearizableRead<HostMachine>;

/// Receives the answer to a request. Called exactly once, on the driver's thread, so it must not block. It is a
/// function and not a channel, because the simulator has no channels.
pub type ReplySender<T> = Box<dyn FnOnce(Result<T, Error>) + Send>;

/// Returns a reply that writes to a channel, and the receiver of that channel.
pub fn reply<T: Send + 'static>() -> (ReplySender<T>, oneshot::Receiver<Result<T, Error>>) {
    let (sender, receiver) = oneshot::channel();
    // It is no error if the caller has stopped waiting.
    (Box::new(move |answer| drop(sender.send(answer))), receiver)
}

impl HostMachine {
    /// Returns the machine if it is a native one of type `M`.
    pub fn native<M: NativeMachine>(&mut self) -> Option<&mut M> {
        let Self::Native(machine) = self else { return None };
        (&mut **machine as &mut dyn Any).downcast_mut()
    }
}

impl HostWrite {
    /// Returns a write for a native machine.
    pub fn native<W: RefusableWrite + 'static>(write: W) -> Self {
        Self::Native(Box::new(write), |write, shard, why| {
            write.downcast::<W>().expect("this function was made for the write").refuse(shard, why);
        })
    }

    /// Returns the write that was given to [`HostWrite::native`].
    ///
    /// # Errors
    /// Returns `self` if the write has another type.
    pub fn into_native<W: 'static>(self) -> Result<W, Self> {
        let Self::Native(write, refuse) = self else { return Err(self) };
        write.downcast().map(|write| *write).map_err(|write| Self::Native(write, refuse))
    }
}

/// Returns a read that takes a frozen view of a shard of any kind, and the current wall time.
pub fn read_view(
    shard: ShardId,
    reply: impl FnOnce(Result<(Millis, ReadView), Error>) + Send + 'static,
) -> HostRead {
    read(shard, reply, |shown| Ok(Ok((shown.now.wall, shown.store.view()?))))
}

/// Returns a read of a shard of any kind. `look` computes the answer, or refuses the read.
pub fn read<T>(
    shard: ShardId,
    reply: impl FnOnce(Result<T, Error>) + Send + 'static,
    look: impl FnOnce(AppliedState<'_, HostMachine>) -> Result<Result<T, Error>, ReplicaFault> + Send + 'static,
) -> HostRead {
    Box::new(move |shown| {
        reply(match shown {
            // A read changes nothing, so the replica can go on.
            Ok(AppliedState { machine, store, now }) => {
                match CaughtFault::catch(|| look(AppliedState { machine, store, now })) {
                    Ok(found) => found,
                    Err(caught) if caught.fault.kind != z4_types::ErrorKind::Corrupt => {
                        return Err(caught.fault);
                    }
                    Err(caught) if store.is_damaged() => Err(caught.fault.into()),
                    Err(caught) => Err(Error::failed_read(shard, &caught)),
                }
            }
            Err(why) => Err(Error::from_refused(why, shard)),
        });
        Ok(())
    })
}

impl RefusableWrite for HostWrite {
    fn refuse(self, shard: ShardId, why: RefusalReason) {
        match self {
            Self::Native(write, refuse) => refuse(write, shard, why),
            Self::Other(proposal) => proposal.refuse(shard, why),
        }
    }
}

impl StateMachine for HostMachine {
    type Write = HostWrite;

    fn write(&mut self, write: HostWrite) {
        match (self, write) {
            (Self::Native(shard), write) => shard.write(write),
            (Self::Other(shard), HostWrite::Other(proposal)) => shard.write(proposal),

            (Self::Other(shard), write) => write.refuse(shard.id(), RefusalReason::NoSuchShard),
        }
    }

    fn admit(&mut self, admission: WriteAdmission) {
        match self {
            Self::Native(shard) => shard.admit(admission),
            Self::Other(shard) => shard.admit(admission),
        }
    }

    fn entry(&mut self, store: &ShardStore, now: ShardTime) -> Result<Option<Bytes>, ReplicaFault> {
        match self {
            Self::Native(shard) => shard.entry(store, now),
            Self::Other(shard) => shard.entry(store, now),
        }
    }

    fn must_read_ahead(&self, store: &ShardStore) -> bool {
        matches!(self, Self::Native(shard) if shard.must_read_ahead(store))
    }

    fn read_ahead(&mut self, store: &ShardStore) {
        if let Self::Native(shard) = self {
            shard.read_ahead(store);
        }
    }

    fn compress(&mut self, entry: Bytes) -> Bytes {
        match self {
            Self::Native(shard) => shard.compress(entry),
            Self::Other(shard) => shard.compress(entry),
        }
    }

    fn proposed(&mut self, index: Index, term: Term) {
        match self {
            Self::Native(shard) => shard.proposed(index, term),
            Self::Other(shard) => shard.proposed(index, term),
        }
    }

    fn apply(&mut self, store: &mut ShardStore, entry: &LogEntry, leading: bool) -> Result<(), ReplicaFault> {
        match self {
            Self::Native(shard) => shard.apply(store, entry, leading),
            Self::Other(shard) => shard.apply(store, entry, leading),
        }
    }

    fn containable(&mut self) -> Option<&mut dyn BugContainment> {
        match self {
            Self::Native(shard) => shard.containable(),
            Self::Other(shard) => shard.containable(),
        }
    }

    fn reload(&mut self, store: &ShardStore) -> Result<(), ReplicaFault> {
        match self {
            Self::Native(shard) => shard.reload(store),
            Self::Other(shard) => shard.reload(store),
        }
    }

    fn renew(&mut self, store: &mut ShardStore, renewal: z4_types::CounterFloor) -> Result<(), ReplicaFault> {
        match self {
            Self::Native(shard) => shard.renew(store, renewal),
            Self::Other(shard) => shard.renew(store, renewal),
        }
    }

    fn describe(&self, keys: &[z4_store::KeyRange]) -> String {
        match self {
            Self::Native(shard) => shard.describe(keys),
            Self::Other(shard) => shard.describe(keys),
        }
    }

    fn lead(&mut self) {
        match self {
            Self::Native(shard) => shard.lead(),
            Self::Other(shard) => shard.lead(),
        }
    }

    fn follow(&mut self) {
        match self {
            Self::Native(shard) => shard.follow(),
            Self::Other(shard) => shard.follow(),
        }
    }

    fn clock_moved(&mut self, by: z4_types::DurationMs) {
        match self {
            Self::Native(shard) => shard.clock_moved(by),
            Self::Other(shard) => shard.clock_moved(by),
        }
    }

    fn stalled(&mut self) {
        match self {
            Self::Native(shard) => shard.stalled(),
            Self::Other(shard) => shard.stalled(),
        }
    }

    fn stop(&mut self) {
        match self {
            Self::Native(shard) => shard.stop(),
            Self::Other(shard) => shard.stop(),
        }
    }

    fn deadline(&mut self, store: &ShardStore, now: ShardTime) -> Result<Option<Millis>, ReplicaFault> {
        match self {
            Self::Native(shard) => shard.deadline(store, now),
            Self::Other(shard) => shard.deadline(store, now),
        }
    }

    fn exposes_indexes(&self) -> bool {
        matches!(self, Self::Other(shard) if shard.id() != ShardId(0) && shard.exposes_indexes())
    }

    fn may_hibernate(&self) -> bool {
        match self {
            Self::Native(shard) => shard.may_hibernate(),
            // The heartbeats of the registry tell its leader which hosts are missing.
            Self::Other(shard) => shard.id() != ShardId(0) && shard.may_hibernate(),
        }
    }

    fn time(&self) -> ShardTime {
        match self {
            Self::Native(shard) => shard.time(),
            Self::Other(shard) => shard.time(),
        }
    }
}
