//! What the shards of a host run: either tasks, or a state machine of the trait [`z4_machine::Apply`], such as the
//! registry. This module passes calls on to the right one, and prepares reads.

use bytes::Bytes;
use z4_multiraft::{Admission, Applied, Fault, Proposal, Refuse, Refused, Replicated, StateMachine};
use z4_store::{ShardStore, View};
use z4_types::{Entry, Index, Millis, ShardId, Term, Time};

use crate::error::Error;
use crate::rows::RowsRef;
use crate::shard::{TaskShard, Write, fault};

/// The state machine of a shard, together with the work that only the shard's leader does.
pub enum HostMachine {
    /// A shard with tasks.
    Tasks(Box<TaskShard>),
    /// A shard with any other state machine.
    Other(Box<Replicated>),
}

/// A write to any shard.
pub enum HostWrite {
    /// A write to a task shard.
    Task(Write),
    /// A write to a shard with any other state machine.
    Other(Proposal),
}

/// A read of any shard.
pub type HostRead = z4_multiraft::Read<HostMachine>;

/// What a read of a task shard can see.
pub struct TasksShown<'a> {
    /// The shard, at its applied index.
    pub shard: &'a mut TaskShard,
    /// The rows of the shard.
    pub store: &'a mut ShardStore,
    /// The current time of the shard.
    pub now: Time,
}

impl TasksShown<'_> {
    /// Returns the rows, for functions of `z4-tasks` that read them.
    #[must_use]
    pub fn rows(&self) -> RowsRef<'_> {
        RowsRef(self.store)
    }
}

/// Returns a read of a task shard. `look` computes the answer, and `reply` gets it, or an error.
pub fn read_tasks<T>(
    shard: ShardId,
    reply: impl FnOnce(Result<T, Error>) + Send + 'static,
    look: impl FnOnce(TasksShown<'_>) -> Result<T, z4_tasks::Fault> + Send + 'static,
) -> HostRead {
    read(shard, reply, move |shown| match shown {
        Applied { machine: HostMachine::Tasks(shard), store, now } => {
            look(TasksShown { shard, store, now }).map(Ok).map_err(fault)
        }
        _ => Ok(Err(Error::NoSuchShard(shard))),
    })
}

/// Returns a read that takes a frozen view of a shard of any kind, and the current wall time.
pub fn read_view(
    shard: ShardId,
    reply: impl FnOnce(Result<(Millis, View), Error>) + Send + 'static,
) -> HostRead {
    read(shard, reply, |shown| Ok(Ok((shown.now.wall, shown.store.view()?))))
}

/// Returns a read of a shard of any kind. `look` computes the answer, or refuses the read.
pub(crate) fn read<T>(
    shard: ShardId,
    reply: impl FnOnce(Result<T, Error>) + Send + 'static,
    look: impl FnOnce(Applied<'_, HostMachine>) -> Result<Result<T, Error>, Fault> + Send + 'static,
) -> HostRead {
    Box::new(move |shown| {
        reply(match shown {
            Ok(shown) => look(shown)?,
            Err(why) => Err(Error::from_refused(why, shard)),
        });
        Ok(())
    })
}

impl Refuse for HostWrite {
    fn refuse(self, shard: ShardId, why: Refused) {
        match self {
            Self::Task(write) => write.refuse(shard, why),
            Self::Other(proposal) => proposal.refuse(shard, why),
        }
    }
}

impl StateMachine for HostMachine {
    type Write = HostWrite;

    fn write(&mut self, write: HostWrite) {
        match (self, write) {
            (Self::Tasks(shard), HostWrite::Task(write)) => shard.write(write),
            (Self::Other(shard), HostWrite::Other(proposal)) => shard.write(proposal),
            (Self::Tasks(shard), write) => write.refuse(shard.id(), Refused::NoSuchShard),
            (Self::Other(shard), write) => write.refuse(shard.id(), Refused::NoSuchShard),
        }
    }

    fn admit(&mut self, admission: Admission) {
        match self {
            Self::Tasks(shard) => shard.admit(admission),
            Self::Other(shard) => shard.admit(admission),
        }
    }

    fn entry(&mut self, store: &ShardStore, now: Time) -> Result<Option<Bytes>, Fault> {
        match self {
            Self::Tasks(shard) => shard.entry(store, now),
            Self::Other(shard) => shard.entry(store, now),
        }
    }

    fn proposed(&mut self, index: Index, term: Term) {
        match self {
            Self::Tasks(shard) => shard.proposed(index, term),
            Self::Other(shard) => shard.proposed(index, term),
        }
    }

    fn apply(&mut self, store: &mut ShardStore, entry: &Entry, leading: bool) -> Result<(), Fault> {
        match self {
            Self::Tasks(shard) => shard.apply(store, entry, leading),
            Self::Other(shard) => shard.apply(store, entry, leading),
        }
    }

    fn reload(&mut self, store: &ShardStore) -> Result<(), Fault> {
        match self {
            Self::Tasks(shard) => shard.reload(store),
            Self::Other(shard) => shard.reload(store),
        }
    }

    fn lead(&mut self) {
        match self {
            Self::Tasks(shard) => shard.lead(),
            Self::Other(shard) => shard.lead(),
        }
    }

    fn follow(&mut self) {
        match self {
            Self::Tasks(shard) => shard.follow(),
            Self::Other(shard) => shard.follow(),
        }
    }

    fn stop(&mut self) {
        match self {
            Self::Tasks(shard) => shard.stop(),
            Self::Other(shard) => shard.stop(),
        }
    }

    fn deadline(&mut self, store: &ShardStore, now: Time) -> Result<Option<Millis>, Fault> {
        match self {
            Self::Tasks(shard) => shard.deadline(store, now),
            Self::Other(shard) => shard.deadline(store, now),
        }
    }

    fn may_hibernate(&self) -> bool {
        match self {
            Self::Tasks(_) => false,
            // The heartbeats of the registry tell its leader which hosts are missing.
            Self::Other(shard) => shard.id() != ShardId(0) && shard.may_hibernate(),
        }
    }

    fn time(&self) -> Time {
        match self {
            Self::Tasks(shard) => shard.time(),
            Self::Other(shard) => shard.time(),
        }
    }
}
