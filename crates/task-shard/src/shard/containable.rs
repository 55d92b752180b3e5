//! Lets a task shard roll back an entry that has hit a bug, while its leader keeps callers and consumers (ADR-0067).
//!
//! The reports of a quarantined task are refused, so it stays leased although its worker is done with it. The leader
//! remembers such leases. When the quarantine and the lease are both over, it releases the task, which counts no
//! failure (`expiry.rs`).
//!
//! # Caveats
//! - A rollback ends the copy of a moving bucket, which then starts again.

use std::collections::BTreeSet;

use z4_multiraft::BugContainment;
use z4_multiraft::bug_log::FailedWork;
use z4_store::ShardStore;
use z4_types::{LeaseToken, LogEntry, ReplicaFault, ShardTime, TaskId};

use super::{TaskShard, Waiter};
use crate::rows::{ShardRows, ShardRowsRef};

/// How many leases with refused reports are remembered, which takes a few MiB. Others end like any overdue lease.
const UNSETTLED_MAX: usize = 100_000;

impl TaskShard {
    pub(super) fn note_unsettled(&mut self, task: TaskId, token: LeaseToken, is_final: bool) {
        *self.unsettled.entry((task, token)).or_default() |= is_final;
        if self.unsettled.len() > UNSETTLED_MAX {
            self.unsettled.pop_first();
        }
    }

    /// Returns who has sent a command of `entry`, if this replica has proposed it for a caller.
    fn user(&self, entry: &LogEntry, position: u32) -> Option<u64> {
        let (index, term, waiters) = self.inflight.front()?;
        match waiters.get(position as usize)? {
            Waiter::Caller { user, .. } if (*index, *term) == (entry.index, entry.term) => Some(*user),
            _ => None,
        }
    }
}

impl BugContainment for TaskShard {
    fn recover(&mut self, store: &ShardStore, rejected: &BTreeSet<u32>) -> Result<(), ReplicaFault> {
        self.machine.recover(&ShardRowsRef(store), rejected)?;
        for task in self.results.tasks() {
            self.machine.watch(task, true);
        }
        self.consumers.touch_all();
        Ok(())
    }

    fn dry_run(&mut self, store: &mut ShardStore, entry: &LogEntry) -> Result<(), ReplicaFault> {
        self.machine.apply(&mut ShardRows(store), &entry.data).map(drop)
    }

    fn outline(&self, entry: &LogEntry) -> Result<(ShardTime, u32), ReplicaFault> {
        self.machine.outline(&entry.data)
    }

    fn running_command(&self) -> Option<u32> {
        self.machine.running_command()
    }

    fn culprit(&self, entry: &LogEntry, command: Option<u32>) -> Option<FailedWork> {
        let user = command.and_then(|position| self.user(entry, position)).unwrap_or(0);
        Some(FailedWork { user, ..self.machine.culprit(&entry.data, command)? })
    }
}
