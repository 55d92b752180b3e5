//! A leader reads the tasks of a cancel or a similar change before it proposes it, to find damage in time (ADR-0042).
//!
//! Entries are built on the thread of all shards. So on a cold disk, the shard does these reads in a turn before.
//!
//! Sources: ADR-0061.

use z4_store::ShardStore;
use z4_tasks::{ReplicaFault, TaskMachine, changes_tasks};
use z4_types::{CaughtFault, ErrorKind, TaskId};

use super::{PROBED_TASKS_MAX, Pending, TaskShard};
use crate::rows::ShardRowsRef;

/// Commands are read ahead until they have this many bytes, which is about as many tasks as an entry takes.
const COMMAND_BYTES_MAX: usize = PROBED_TASKS_MAX * size_of::<TaskId>();
/// A longer command gets a turn even if the disk seems warm. It may be the first one for a while that needs the disk.
const SHORT_BYTES_MAX: usize = 16 * size_of::<TaskId>();

impl TaskShard {
    pub(super) fn must_probe_ahead(&self, store: &ShardStore) -> bool {
        let changes = self.pending.iter().map(|next| &next.encoded).filter(|encoded| changes_tasks(encoded));
        let longest = changes.map(|encoded| encoded.len()).max();
        self.probed.is_empty() && longest.is_some_and(|bytes| bytes > SHORT_BYTES_MAX || store.is_cold())
    }

    /// Probes the commands of the next entry.
    pub(super) fn probe_ahead(&mut self, store: &ShardStore) {
        let rows = ShardRowsRef(store);
        let commands = || self.pending.iter().map(|next| &next.encoded[..]);
        let mut bytes = 0;
        let changes = commands().filter(|encoded| changes_tasks(encoded)).take_while(|encoded| {
            bytes += encoded.len();
            bytes - encoded.len() < COMMAND_BYTES_MAX
        });
        if store.is_cold() {
            self.machine.prefetch(&rows, changes);
        }

        let mut total = 0;
        for encoded in commands() {
            // A failed read marks the rows as damaged, and then `probe` tries again.
            let tasks = probe(&self.machine, store, encoded, PROBED_TASKS_MAX).unwrap_or(PROBED_TASKS_MAX);
            self.probed.push_back(tasks);
            total += tasks;
            if total >= PROBED_TASKS_MAX {
                break;
            }
        }
    }

    /// Returns how many tasks the command changes that was the first of `pending`.
    pub(super) fn probe(&mut self, store: &ShardStore, command: &Pending) -> Result<usize, ReplicaFault> {
        let tasks_max = match self.probed.pop_front() {
            _ if store.is_damaged() => usize::MAX,
            Some(tasks) => return Ok(tasks),
            None => PROBED_TASKS_MAX,
        };
        probe(&self.machine, store, &command.encoded, tasks_max)
    }
}

/// Probes a command for damage. If it hits a bug instead, it is proposed, because only all replicas may reject it.
fn probe(
    machine: &TaskMachine,
    store: &ShardStore,
    encoded: &[u8],
    tasks_max: usize,
) -> Result<usize, ReplicaFault> {
    match CaughtFault::catch(|| machine.probe(&ShardRowsRef(store), encoded, tasks_max)) {
        Err(caught) if caught.fault.kind == ErrorKind::Corrupt && !store.is_damaged() => Ok(PROBED_TASKS_MAX),
        probed => probed.map_err(|caught| caught.fault),
    }
}
