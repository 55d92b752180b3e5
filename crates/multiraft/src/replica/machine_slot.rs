//! The place of a replica's state machine. It is empty while a turn has the machine (`turn.rs`).
//!
//! Raft goes on meanwhile, so writes arrive, and the replica can lose or win the leadership. The slot keeps such calls,
//! and makes them in their order when the machine is back. Writes need no limit here, because their callers have
//! reserved memory for them.

use std::ops::{Deref, DerefMut};

use z4_types::ShardTime;

use crate::machine::StateMachine;

type Call<M> = Box<dyn FnOnce(&mut M) + Send>;

/// Holds a state machine. Dereferencing it panics while the machine is lent.
pub(crate) enum MachineSlot<M> {
    Here(M),
    Lent { time: ShardTime, calls: Vec<Call<M>> },
}

impl<M: StateMachine> MachineSlot<M> {
    /// Calls the machine now, or when it is back.
    #[inline]
    pub(crate) fn tell(&mut self, call: impl FnOnce(&mut M) + Send + 'static) {
        match self {
            Self::Here(machine) => call(machine),
            Self::Lent { calls, .. } => calls.push(Box::new(call)),
        }
    }

    /// Returns the time of the last entry that is known to be applied.
    pub(crate) fn time(&self) -> ShardTime {
        match self {
            Self::Here(machine) => machine.time(),
            Self::Lent { time, .. } => *time,
        }
    }

    pub(super) fn lend(&mut self) -> M {
        let lent = Self::Lent { time: self.time(), calls: Vec::new() };
        let Self::Here(machine) = std::mem::replace(self, lent) else { panic!("the machine is lent") };
        machine
    }

    pub(crate) fn put_back(&mut self, machine: M) {
        let Self::Lent { calls, .. } = std::mem::replace(self, Self::Here(machine)) else {
            panic!("the machine was not lent")
        };
        for call in calls {
            call(&mut **self);
        }
    }
}

impl<M> Deref for MachineSlot<M> {
    type Target = M;

    fn deref(&self) -> &M {
        let Self::Here(machine) = self else { panic!("the machine is lent") };
        machine
    }
}

impl<M> DerefMut for MachineSlot<M> {
    fn deref_mut(&mut self) -> &mut M {
        let Self::Here(machine) = self else { panic!("the machine is lent") };
        machine
    }
}
