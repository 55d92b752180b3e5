//! Names the work in which an entry has failed, so that the replicas can leave it out (ADR-0067).
//!
//! A failure leaves the machine where it has stopped: it still knows its command, and the bucket still knows its unit
//! of work (`containment/quarantine.rs`). The unit is the better culprit, because one command can hold the acks of a
//! thousand tasks, or the timers of the whole shard.
//!
//! # Not here
//! - Rolling back, and searching for a culprit that the machine cannot name: `containment.rs` in `z4-multiraft`.

use std::collections::BTreeSet;

use xxhash_rust::xxh3::xxh3_64;
use z4_machine::bug_log::{FailedWork, WorkScope};
use z4_types::{BucketId, ShardTime, TaskId};

use crate::codec::{EntryReader, RawCommand, RawList, encode, plain_entry};
use crate::command::{Command, TargetTask, TaskRef};
use crate::machine::TaskMachine;
use crate::rows::key;
use crate::workflow::link::DependencyLinkCommand;
use crate::{ReplicaFault, RowReader};

impl TaskMachine {
    /// Reads the rows again after a rollback. The commands at the positions `rejected` are left out of the next entry.
    ///
    /// # Errors
    /// As [`TaskMachine::open`].
    pub fn recover(&mut self, store: &dyn RowReader, rejected: &BTreeSet<u32>) -> Result<(), ReplicaFault> {
        *self = Self::open(store)?;
        self.rejected.clone_from(rejected);
        Ok(())
    }

    /// Returns the time at which an entry is applied, and its number of commands.
    ///
    /// # Errors
    /// If the bytes are not an entry.
    pub fn outline(&self, entry: &[u8]) -> Result<(ShardTime, u32), ReplicaFault> {
        let entry = plain_entry(entry)?;
        let commands = EntryReader::read(&entry)?;
        let time = ShardTime::new(commands.time.elapsed.max(self.time.elapsed), commands.time.ahead_ms());
        Ok((time, commands.len() as u32))
    }

    /// Returns the position of the command in which the last entry has failed, if it was in one.
    #[must_use]
    pub fn running_command(&self) -> Option<u32> {
        self.running
    }

    /// Returns the unit of work in which `entry` has failed, or else its command at `position`.
    #[must_use]
    pub fn culprit(&self, entry: &[u8], position: Option<u32>) -> Option<FailedWork> {
        let entry = plain_entry(entry).ok()?;
        let mut commands = EntryReader::read(&entry).ok()?;
        let mut bytes = None;
        for _ in 0..position.map_or(0, |position| position + 1) {
            bytes = commands.next_bytes().ok()?;
        }
        let command = bytes.map(RawCommand::read);

        let unit = self.failed_unit(command.as_ref().and_then(|command| command.as_ref().ok()));
        let (operation, queue) = match &command {
            Some(Ok(command)) => self.describe_command(command),
            Some(Err(_)) => ("unreadable command", None),
            None => ("background work", None),
        };
        let scope = match (unit, &command) {
            (Some(unit), _) => unit,
            (None, Some(Ok(command))) => {
                self.leader_scope(command).unwrap_or_else(|| self.client_scope(command))
            }
            (None, Some(Err(_))) => WorkScope::Command { class: 0, content: 0 },
            (None, None) => return None,
        };

        let queue = match scope {
            WorkScope::Task(id) | WorkScope::TaskDependents(id, _) => self.queue_name(id.queue()),
            WorkScope::Queue(number) => self.queue_name(number),
            // Most buckets have one queue. Among several, we do not know which one has failed.
            WorkScope::Cleanup(id) | WorkScope::Timers(id) => {
                let names = &self.bucket(id)?.names;
                names.keys().next().filter(|_| names.len() == 1).map(|name| &**name)
            }
            _ => queue,
        };
        Some(FailedWork {
            scope,
            operation: operation.into(),
            queue: queue.unwrap_or_default().into(),
            user: 0,
        })
    }

    /// Returns the unit of work to blame instead of `command`, if there is one.
    fn failed_unit(&self, command: Option<&RawCommand<'_>>) -> Option<WorkScope> {
        let buckets = || self.buckets.iter().flatten();
        if let Some(unit) = buckets().find_map(|bucket| bucket.entry.running) {
            return Some(unit);
        }

        // At the end of an entry, a bucket writes the rows that it has buffered. That cannot be left out, so we blame
        // the work that may have changed them, one suspect per dry run. Many queues share the command for acks, timers
        // or notices, so that command is the last suspect.
        let bucket = buckets().find(|bucket| bucket.entry.is_finishing)?;
        let mut suspects = Vec::new();
        let is_background = !bucket.entry.has_command || matches!(command, Some(RawCommand::Advance { .. }));
        if is_background || matches!(command, Some(RawCommand::Settle(_))) {
            suspects.extend(bucket.entry.writing.map(WorkScope::Queue));
        }
        if let Some(RawCommand::Link(DependencyLinkCommand::Notify(notices))) = command {
            suspects
                .extend(notices.iter().filter(|notice| notice.to == bucket.id).map(|notice| notice.scope()));
        }

        // Even a quarantined notice makes its bucket do some background work.
        if is_background || matches!(command, Some(RawCommand::Link(DependencyLinkCommand::Notify(_)))) {
            suspects.extend([WorkScope::Cleanup(bucket.id), WorkScope::Timers(bucket.id)]);
        }
        suspects.into_iter().find(|scope| !self.quarantine.covers(*scope))
    }

    /// Returns whether a whole command is quarantined.
    #[inline]
    pub(crate) fn is_quarantined(&self, command: &RawCommand<'_>) -> bool {
        if self.quarantine.is_empty() {
            return false;
        }
        match self.leader_scope(command) {
            Some(scope) => self.quarantine.covers(scope),
            None => {
                self.quarantine.affects_class(self.class(command))
                    && self.quarantine.covers(self.client_scope(command))
            }
        }
    }

    /// Returns the scope of a command that the leader proposes again and again until it succeeds.
    fn leader_scope(&self, command: &RawCommand<'_>) -> Option<WorkScope> {
        let number = |name: &str| self.bucket(BucketId::of_name(name))?.names.get(name).copied();
        match command {
            RawCommand::Lease(lease, _) => number(lease.queue).map(WorkScope::Queue),
            RawCommand::Fire(fire) => number(fire.queue.as_str()).map(WorkScope::Schedules),
            _ => None,
        }
    }

    fn client_scope(&self, command: &RawCommand<'_>) -> WorkScope {
        let content = command
            .clone()
            .into_command()
            .map_or(0, |command| xxh3_64(&encode(&without_request_ids(command))));
        WorkScope::Command { class: self.class(command), content }
    }

    fn class(&self, command: &RawCommand<'_>) -> u64 {
        let (operation, queue) = self.describe_command(command);
        queue.map_or(0, |queue| xxh3_64(format!("{operation} {queue}").as_bytes()))
    }

    /// Returns the operation of a command and its queue. For a list of tasks, that is the queue of the first. The names
    /// are hashed into the bug log, so changing one needs a cluster version.
    fn describe_command<'a>(&'a self, command: &'a RawCommand<'_>) -> (&'static str, Option<&'a str>) {
        let of_task = |id: TaskId| self.queue_name(id.queue());
        let of_target = |target: &TargetTask| match &target.which {
            TaskRef::Id(id) => of_task(*id),
            TaskRef::Key { queue, .. } => {
                self.of(queue)?.named(queue.as_str()).map(|(_, queue)| queue.name.as_str())
            }
        };
        let of_targets = |mut list: RawList<'_>| of_target(&list.next_target().ok()??);
        // A settlement begins with the id of its task, and a redrive with its target.
        let of_ids = |mut list: RawList<'_>| of_task(list.next_id().ok()??);

        match command {
            RawCommand::Create(create) | RawCommand::CreateLinked(_, create) => ("push", Some(create.queue)),
            RawCommand::Import(import) => ("import", Some(import.queue.as_str())),
            RawCommand::Lease(lease, _) => ("delivery", Some(lease.queue)),
            RawCommand::Settle(list) => ("settlement", of_ids(*list)),
            RawCommand::Cancel(list) => ("cancel", of_ids(*list)),
            RawCommand::CancelIf(list) => ("cancel", of_targets(*list)),
            RawCommand::PurgeIf(list) => ("purge", of_targets(*list)),
            RawCommand::Purge(purge) => ("purge", Some(purge.queue.as_str())),
            RawCommand::Redrive(list) => ("redrive", of_targets(*list)),
            RawCommand::RunNow(list) => ("task update", of_targets(*list)),
            RawCommand::Update(update) => ("task update", of_target(&update.target)),
            RawCommand::FreeKey { queue, .. } => ("key release", Some(queue)),

            RawCommand::SetQueue(set) => ("queue update", Some(set.queue.as_str())),
            RawCommand::DeleteQueue { queue, .. } => ("queue deletion", Some(queue)),
            RawCommand::Pause(pause) => ("pause", Some(pause.queue.as_str())),
            RawCommand::SetGroup(set) => ("group update", Some(set.queue.as_str())),

            RawCommand::SetSchedule(set) => ("schedule update", Some(set.queue.as_str())),
            RawCommand::DeleteSchedule { queue, .. } => ("schedule deletion", Some(queue)),
            RawCommand::PauseSchedule(pause) => ("schedule pause", Some(pause.queue.as_str())),
            RawCommand::RunSchedule(run) => ("schedule run", Some(run.queue.as_str())),
            RawCommand::Fire(fire) => ("schedule run", Some(fire.queue.as_str())),

            RawCommand::Offer(offer) => ("hand-over", Some(offer.queue.as_str())),
            RawCommand::Withdraw(withdrawal) => ("follow-up removal", Some(withdrawal.queue.as_str())),
            RawCommand::ForgetOutgoing(_, rows) => {
                let number = rows.first().and_then(|row| key::read_queue(&key::outgoing(*row)).ok());
                ("hand-over cleanup", number.and_then(|number| self.queue_name(number)))
            }
            RawCommand::SendBack(tasks) => {
                ("send-back", tasks.first().and_then(|(target, _)| of_target(target)))
            }
            RawCommand::Erase(erase) => ("erase", Some(erase.queue.as_str())),
            RawCommand::Requeue(queue, _) => ("requeue", Some(queue.as_str())),
            RawCommand::OpenBatch(open) => ("batch creation", Some(open.queue.as_str())),
            RawCommand::Batch(id, _) => ("batch update", of_task(*id)),

            RawCommand::Advance { .. } => ("timer", None),
            RawCommand::Link(DependencyLinkCommand::Link(_, tasks))
                if tasks.iter().all(|id| id.queue() == tasks[0].queue()) =>
            {
                ("dependency update", tasks.first().and_then(|id| of_task(*id)))
            }
            RawCommand::Link(_) => ("dependency update", None),
            RawCommand::SetPolicies(_) => ("policy update", None),
            RawCommand::Move(_) => ("bucket move", None),
        }
    }

    fn queue_name(&self, number: u32) -> Option<&str> {
        self.queue(number).map(|queue| queue.name.as_str())
    }
}

/// Strips the request ids, so that a retry with new ids has the same hash as the original push.
fn without_request_ids(mut command: Command) -> Command {
    if let Command::Create { request, .. } | Command::CreateLinked { request, .. } = &mut command {
        *request = None;
    }
    if let Command::Create { tasks, .. }
    | Command::CreateLinked { tasks, .. }
    | Command::CreateIf(_, _, tasks) = &mut command
    {
        for task in tasks {
            task.request = None;
        }
    }
    if let Command::Import(import) = &mut command {
        for (task, _) in &mut import.tasks {
            task.request = None;
        }
    }
    if let Command::Withdraw(withdrawal) = &mut command {
        withdrawal.request = z4_types::RequestId(0);
    }
    command
}
