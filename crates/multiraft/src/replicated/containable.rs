//! Leaves out the commands that trigger a bug in the key-value store or the registry (ADR-0067).
//!
//! Commands are opaque here, so the only scope is that of equal commands. An alarm is a command like any other.

use std::collections::BTreeSet;

use z4_machine::bug_log::FailedWork;
use z4_store::ShardStore;
use z4_types::{LogEntry, ReplicaFault, ShardTime};

use super::ReplicatedMachine;
use super::entry::EntryCommands;
use super::executor::scope_of;
use crate::containment::BugContainment;

const INLINE: &str = "only inline machines are containable";

impl BugContainment for ReplicatedMachine {
    fn recover(&mut self, store: &ShardStore, rejected: &BTreeSet<u32>) -> Result<(), ReplicaFault> {
        self.read_rows(store)?;
        let (_, executor) = self.inline.as_mut().expect(INLINE);
        executor.rejected.clone_from(rejected);
        Ok(())
    }

    fn dry_run(&mut self, store: &mut ShardStore, entry: &LogEntry) -> Result<(), ReplicaFault> {
        // Answers are computed only as far as a follower would.
        let (machine, executor) = self.inline.as_mut().expect(INLINE);
        executor.run(&mut **machine, store, entry, false).map(drop)
    }

    fn outline(&self, entry: &LogEntry) -> Result<(ShardTime, u32), ReplicaFault> {
        let commands = EntryCommands::read(&entry.data)?;
        let time = ShardTime::new(commands.time.elapsed.max(self.time.elapsed), commands.time.ahead_ms());
        Ok((time, commands.count() as u32))
    }

    fn running_command(&self) -> Option<u32> {
        let (_, executor) = self.inline.as_ref().expect(INLINE);
        executor.running
    }

    fn culprit(&self, entry: &LogEntry, command: Option<u32>) -> Option<FailedWork> {
        let position = command? as usize;
        let command = EntryCommands::read(&entry.data).ok()?.nth(position)?.ok()?.command;
        let (machine, _) = self.inline.as_ref().expect(INLINE);
        let operation = machine.operation_names()?(&command).to_owned();
        let proposed = self.inflight.front().filter(|_| self.is_awaited(entry));
        let user = proposed.map_or(0, |proposed| proposed.users[position]);
        Some(FailedWork { scope: scope_of(&command), operation, queue: String::new(), user })
    }
}
