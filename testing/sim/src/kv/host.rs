//! A running host, as the clients of the key-value store use it.
//!
//! Questions are answered in the same way as on a real host: short ones from the replica's rows, long ones from a view.
//!
//! # Caveats
//! - A view is read at once. On a real host, the replica goes on while another thread reads it.

use z4_env::MemoryDisk;
use z4_host::{HostMachine, MachineResponse, ReplicaFault};
use z4_kv::{Error, ReadRequest, decode_answer};
use z4_multiraft::{AppliedState, Driver, FeedCursor, MachineRows, ReplicatedMachine};
use z4_types::{ErrorKind, ShardId};

use crate::checks::Violation;
use crate::faults;

/// A host that is running, and that clients can reach.
pub(crate) struct Host<'a> {
    /// The number of the host.
    pub(crate) at: usize,
    /// How often the host was started so far.
    pub(crate) lives: u64,
    /// The shard of the key-value store.
    pub(crate) shard: ShardId,
    pub(crate) driver: &'a mut Driver<HostMachine>,
    pub(crate) disk: &'a MemoryDisk,
    /// The number of disk errors when the host was last started.
    pub(crate) errors_before: u64,
}

impl Host<'_> {
    /// Returns whether the host considers itself the leader of the store.
    pub(super) fn leads(&self) -> bool {
        self.driver.leaders().of(self.shard).is_some_and(|leader| leader.here)
    }

    /// Subscribes to the events of the host's replica. Returns None if it has none that can be read.
    pub(super) fn subscribe(&mut self) -> Option<FeedCursor> {
        Some(replicated(self.driver.applied(self.shard)?.machine).feed().watch(None))
    }

    /// Asks the host's own replica. Returns None if there is none, or if an injected fault prevents the answer.
    pub(super) fn ask(&mut self, question: &ReadRequest) -> Result<Option<MachineResponse>, Violation> {
        let Some(shown) = self.driver.applied(self.shard) else { return Ok(None) };
        match query(shown, question) {
            Ok(answer) => Ok(answer),
            Err(_) if !self.disk.is_up() || faults::errors(&self.disk.counters()) > self.errors_before => {
                Ok(None)
            }
            Err(fault) => Err(Violation::new("FAULT", format!("{question:?} failed for no reason: {fault}"))),
        }
    }
}

/// Answers a question. Returns None if its view was lost, which happens when the disk was full.
pub(super) fn query(
    shown: AppliedState<'_, HostMachine>,
    question: &ReadRequest,
) -> Result<Option<MachineResponse>, ReplicaFault> {
    let AppliedState { machine, store, now } = shown;
    let (machine, question) = (replicated(machine), question.encode());
    let bytes = match machine.long_query(now, &question) {
        None => machine.query(store, now, &question)?,
        Some(read) => match read(&MachineRows(&store.view()?)) {
            Err(fault) if fault.kind == ErrorKind::Unavailable => return Ok(None),
            bytes => bytes?,
        },
    };
    Ok(Some(MachineResponse { index: store.meta().applied, bytes }))
}

/// Returns what an answer of the store says.
pub(super) fn decode(answer: &MachineResponse) -> Result<z4_kv::KvResponse, Error> {
    decode_answer(&answer.bytes).expect("the store can read its own answers")
}

fn replicated(machine: &HostMachine) -> &ReplicatedMachine {
    match machine {
        HostMachine::Other(machine) => machine,
        HostMachine::Native(_) => unreachable!("the shard is a key-value store"),
    }
}
