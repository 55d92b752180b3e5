//! Connects the rows of a bucket with the groups of its queues.
//!
//! A queue has a [`Groups`] as long as a task is parked, or a group has tasks or is remembered. It decides whose
//! task is next (see `fair`). Here it is told when a task of a group starts to wait, leaves its line, or ends its
//! lease. The rows of groups that have changed are written once, at the end of an entry. A queue without groups
//! pays nothing for this.
//!
//! # Not here
//! - Choosing the next task: `fair`, called by `apply::lease`.
//! # Caveats
//! - When many groups become due at the same moment, the next lease has to look at all of them. For a million
//!   groups, this takes a quarter of a second. An Advance can do it in smaller parts, see [`Bucket::next_recheck`].

pub(crate) mod chunks;
pub(crate) mod parking;
mod receivers;
mod release_holds;
mod state;

use std::cmp::Ordering;
use std::collections::BTreeMap;

use z4_machine::ReadExt as _;
use z4_types::limits::GROUPS_PER_SHARD_MAX;
use z4_types::{ClusterVersion, DurationMs, Millis, PlantedBug, TaskId};

use crate::bucket::Bucket;
use crate::clock::Elapsed;
use crate::fair::{GroupNumber, Groups, SerialHold};
use crate::groups::chunks::GroupLine;
use crate::queue::{Queue, limits_of};
use crate::rows::head::{FirstRow, IndexPoint, locate, sooner};
use crate::rows::{GroupMember, State, key, read_group_settings, read_unlabelled_body};
use crate::{ReplicaFault, RowReader, RowStore};
pub(crate) use state::GroupIndex;

/// Groups without tasks are forgotten at the end of a log entry. This is the largest number for each queue that the
/// entry has changed.
const FORGOTTEN_PER_ENTRY: usize = 256;

/// Tasks of some groups cannot be delivered before a certain time, for example because the group is paused. If
/// there are at least this many such groups, an `Advance` command checks those whose time has come. If there are
/// fewer, the next lease checks them.
const RECHECKED_EARLY_FROM: usize = 10_000;

impl Bucket {
    /// Reads the groups of all queues and their settings. The settings of the queues must have been read before.
    pub(crate) fn read_groups(&mut self, store: &dyn RowReader) -> Result<(), ReplicaFault> {
        let mut fault = None;
        let [from, to] = key::span(b'I', self.id);
        store.scan(&from, Some(&to), &mut |key, value| {
            let read = || Ok((key::read_group_settings(key)?, read_group_settings(value)?));
            match read().map_err(|malformed: crate::codec::MalformedBytes| malformed.into()) {
                Ok(((number, name), settings)) => match self.queues.get_mut(number) {
                    Some(queue) => drop(queue.group_settings.insert(name.into(), settings)),
                    None => {
                        fault = Some(ReplicaFault::corrupt(format!(
                            "a group has settings, but its queue {number} does not exist"
                        )))
                    }
                },
                Err(error) => fault = Some(error),
            }
            fault.is_none()
        })?;
        // The rows of a queue are next to each other.
        let mut rows: Vec<(GroupNumber, Vec<u8>)> = Vec::new();
        let mut of = 0;
        let [from, to] = key::span(b'G', self.id);
        store.scan(&from, Some(&to), &mut |key, value| {
            let read = key::read_group(key).map_err(ReplicaFault::from).and_then(|(queue, number)| {
                if queue != of {
                    self.rebuild_groups(store, of, &std::mem::take(&mut rows))?;
                    of = queue;
                }
                rows.push((GroupNumber(number), value.to_vec()));
                Ok(())
            });
            fault = read.err();
            fault.is_none()
        })?;
        fault.map_or(Ok(()), Err)?;
        self.rebuild_groups(store, of, &rows)
    }

    /// Creates the groups of a queue from their rows.
    fn rebuild_groups(
        &mut self,
        store: &dyn RowReader,
        number: u32,
        rows: &[(GroupNumber, Vec<u8>)],
    ) -> Result<(), ReplicaFault> {
        if rows.is_empty() {
            return Ok(());
        }
        let (now, ahead_ms) = (self.time().elapsed, self.time().ahead_ms());
        let queue = self.queues.get_mut(number);
        let queue = queue
            .ok_or_else(|| ReplicaFault::corrupt(format!("queue {number} has groups, but does not exist")))?;
        let leased = count_leases(store, number, queue.stats.leased)?;
        let leased = |group| leased.get(&group).copied().unwrap_or(0);
        let rows = rows.iter().map(|(number, row)| (*number, &row[..]));
        let limits = |name: &str| {
            if PlantedBug::GroupLimitsForgotten.is_on() {
                return std::sync::Arc::clone(&queue.group_limits);
            }
            queue.limits_of(name)
        };
        let mut groups = Groups::rebuild(queue.effective.ageing, ahead_ms, rows, limits, leased, now)?;
        if groups.first_needless_hold().is_some() {
            self.group_index.needless_holds.insert(number);
        }
        queue.groups_counted = groups.len();
        self.group_index.count += groups.len();
        queue.groups = Some(Box::new(groups));
        self.group_index.queues.insert(number);
        Ok(())
    }

    /// Writes the rows of the groups that have changed, and forgets some groups that are no longer needed.
    pub(crate) fn write_groups(&mut self, store: &mut dyn RowStore, number: u32) -> Result<(), ReplicaFault> {
        let now = self.time().elapsed;
        let Some(Queue { groups: all @ Some(_), groups_counted, .. }) = &mut self.queues[number] else {
            return Ok(());
        };
        let groups = all.as_deref_mut().expect("matched above");
        groups.forget(now, FORGOTTEN_PER_ENTRY);
        groups.omits_lease_counts = self.version >= ClusterVersion::THIRD;
        let mut written = Ok(());
        groups.write(|group, row| {
            let key = key::group(number, group.0);
            match row {
                Some(row) => store.put(&key, row),
                None => written = written.clone().and_then(|()| delete_row(store, &key)),
            }
        });
        written?;
        self.group_index.count = self.group_index.count - *groups_counted + groups.len();
        *groups_counted = groups.len();
        if groups.is_empty() {
            delete_row(store, &key::group(number, 0))?;
            *all = None;
            self.group_index.queues.remove(&number);
        }
        Ok(())
    }

    /// Checks whether a task with this group can be created. Returns `None` if so. If the group is new and the
    /// shard has too many groups already, returns how many groups the shard has.
    pub(crate) fn groups_full(&self, number: u32, group: &str) -> Result<Option<usize>, ReplicaFault> {
        self.groups_exceed(number, group, GROUPS_PER_SHARD_MAX)
    }

    /// Returns how many groups the shard has, if this group is new and would take it beyond `limit`.
    fn groups_exceed(&self, number: u32, group: &str, limit: usize) -> Result<Option<usize>, ReplicaFault> {
        let all = self.group_index.count + self.entry.elsewhere.groups;
        if all < limit {
            return Ok(None);
        }
        let known = self.queue(number)?.groups.as_ref().and_then(|groups| groups.number(group));
        Ok(known.is_none().then_some(all))
    }

    /// Returns the name of the group that a task belongs to. Reads it from the body of the task.
    pub(crate) fn group_name(&self, store: &dyn RowReader, id: TaskId) -> Result<String, ReplicaFault> {
        let value = store
            .get(&key::body(id))?
            .ok_or_else(|| ReplicaFault::corrupt(format!("task {id} has no body row")))?;
        let item = read_unlabelled_body(&value)?;
        let name = item
            .group
            .ok_or_else(|| ReplicaFault::corrupt(format!("the body of task {id} does not name its group")))?;
        Ok(name.to_owned())
    }

    /// Returns the number of the group that a task is in.
    pub(crate) fn group_number(
        &self,
        store: &dyn RowReader,
        id: TaskId,
        state: &State,
    ) -> Result<GroupNumber, ReplicaFault> {
        if let GroupMember::Leased(number) = state.member {
            return Ok(number);
        }
        let name = self.group_name(store, id)?;
        let groups = self.queue(state.queue)?.groups.as_ref();
        let number = groups.and_then(|groups| groups.number(&name));
        number.ok_or_else(|| {
            ReplicaFault::corrupt(format!("task {id} is waiting in group {name}, which does not exist"))
        })
    }

    /// Tells the scheduler that a task of a group is now waiting, before its rows are written. Returns the number
    /// of its group. If the task is now the first one of its group and priority, the old first one is returned too.
    pub(crate) fn join_group(
        &mut self,
        id: TaskId,
        state: &State,
        name: Option<&str>,
    ) -> Result<(GroupNumber, Option<IndexPoint>), ReplicaFault> {
        let (now, ahead_ms) = (self.time().elapsed, self.time().ahead_ms());
        let point = (state.next_try.0, id.0);
        self.group_index.queues.insert(state.queue);
        let queue = self.queue_mut(state.queue)?;
        let ageing = queue.effective.ageing;
        let groups = queue.groups.get_or_insert_with(|| Box::new(Groups::new(ageing, ahead_ms)));
        let before = groups.len();
        let joined = match (state.member, name) {
            (GroupMember::Leased(number), _) => {
                (number, groups.returned(number, state.priority, point, now)?)
            }
            (_, Some(name)) => {
                let (settings, of_queue) = (&queue.group_settings, &queue.group_limits);
                groups.push(name, || limits_of(settings, of_queue, name), state.priority, point, now)?
            }
            _ => return Err(ReplicaFault::corrupt(format!("the group of task {id} has no name"))),
        };
        let opened = groups.len().saturating_sub(before);
        self.group_index.count += opened;
        count_opened(self.queue_mut(state.queue)?, opened);
        Ok(joined)
    }

    /// Tells the scheduler that a task of a group is no longer waiting, although it was not leased.
    pub(crate) fn leave_group(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        state: &State,
        group: GroupNumber,
    ) -> Result<(), ReplicaFault> {
        let now = self.time().elapsed;
        let line = GroupLine { queue: state.queue, group, priority: state.priority };
        let point = (state.next_try.0, id.0);
        self.queue_mut(line.queue)?;
        let groups = self.queues[line.queue].as_mut().and_then(|queue| queue.groups.as_mut());
        let groups =
            groups.ok_or_else(|| ReplicaFault::corrupt(format!("the group of task {id} does not exist")))?;
        let was_held = groups.get(group).is_some_and(|group| group.hold().is_some() || group.run().is_some());
        let next = || self.chunks.behind(store, line, point);
        groups.remove(group, line.priority, point, next, now)?;
        // The other tasks of the group may have waited for this one. Consumers have to look again.
        if was_held { self.touch(state.queue) } else { Ok(()) }
    }

    /// Returns the first waiting task of a group and priority.
    pub(crate) fn head_of(&self, line: GroupLine) -> Option<IndexPoint> {
        let groups = self.queues.get(line.queue)?.groups.as_ref()?;
        groups.get(line.group)?.head(line.priority)
    }

    /// Writes the changed rows of waiting tasks with groups. This is necessary at the end of a log entry, and
    /// before these rows are scanned.
    pub(crate) fn write_lines(&mut self, store: &mut dyn RowStore) {
        self.chunks.write(store);
        let unused_from = self.unused_from();
        self.chunks.begin(unused_from);
        self.chunks.fronts.fit(self.group_index.count, self.group_index.count + self.entry.elsewhere.groups);
    }

    /// Task ids contain a creation time and a counter. Returns a time and a counter such that no task with these or
    /// later ones has ever waited in a group.
    pub(crate) fn unused_from(&self) -> (Millis, u64) {
        let now = self.time().wall;
        match now.cmp(&self.meta.latest) {
            // This is the first entry in this millisecond, so no task was created in it yet.
            Ordering::Greater => (now, 0),
            Ordering::Equal => (now, self.meta.next_counter),
            Ordering::Less => (Millis::NEVER, 0),
        }
    }

    /// Tells the scheduler about a new lease, if it is part of a run.
    pub(crate) fn join_run(&mut self, id: TaskId, state: &State) -> Result<(), ReplicaFault> {
        let GroupMember::Leased(number) = state.member else { return Ok(()) };
        if !state.history.is_in_run || self.version < ClusterVersion::THIRD {
            return Ok(());
        }
        let now = self.time().elapsed;
        match &mut self.queue_mut(state.queue)?.groups {
            Some(groups) => groups.lease_in_run(number, id, now),
            None => Err(ReplicaFault::corrupt("a task is leased in a group, and its queue has none")),
        }
    }

    /// Tells the scheduler that a lease of a task with a group has ended, and that the task will not wait again.
    pub(crate) fn end_group_lease(&mut self, id: TaskId, state: &State) -> Result<(), ReplicaFault> {
        let GroupMember::Leased(number) = state.member else { return Ok(()) };
        let now = self.time().elapsed;
        match &mut self.queue_mut(state.queue)?.groups {
            Some(groups) => groups.end_lease_in_run(number, id).and_then(|()| groups.ended(number, now)),
            None => Err(ReplicaFault::corrupt("a task is leased in a group, and its queue has none")),
        }
    }

    /// Undoes the use of rate limits by a lease, for its queue and its group, because the task did not reach a
    /// consumer.
    pub(crate) fn refund(&mut self, state: &State) -> Result<(), ReplicaFault> {
        let now = self.time().elapsed;
        let queue = self.queue_mut(state.queue)?;
        if let Some(rate) = queue.limits.rate {
            queue.served.bucket.give_back(rate);
        }
        let GroupMember::Leased(number) = state.member else { return Ok(()) };
        queue.groups.as_mut().map_or(Ok(()), |groups| groups.refund(number, now))
    }

    /// Pauses the group of a leased task for a while, because its consumer has asked for it.
    pub(crate) fn slow_group(&mut self, state: &State, span: DurationMs) -> Result<(), ReplicaFault> {
        let GroupMember::Leased(number) = state.member else { return Ok(()) };
        let now = self.time().elapsed;
        let until = (now + span).min(Elapsed::MAX_NAMEABLE);
        match &mut self.queue_mut(state.queue)?.groups {
            Some(groups) => groups.slow(number, until, now),
            None => Err(ReplicaFault::corrupt("a task is leased in a group, and its queue has none")),
        }
    }

    /// Returns whether the other tasks of its group have to wait for a leased task if it fails. This is the case if
    /// the group is serial, and is not waiting for another failed task already.
    pub(crate) fn may_hold(&self, state: &State) -> Result<bool, ReplicaFault> {
        let GroupMember::Leased(number) = state.member else { return Ok(false) };
        let groups = self.queue(state.queue)?.groups.as_ref();
        let group = groups.and_then(|groups| groups.get(number));
        Ok(group.is_some_and(|group| group.limits().serial && group.hold().is_none()))
    }

    /// Makes the other tasks of its group wait for a failed task, which is tried again at `until` (elapsed time).
    pub(crate) fn hold_group(
        &mut self,
        store: &dyn RowReader,
        id: TaskId,
        state: &State,
        until: Elapsed,
    ) -> Result<(), ReplicaFault> {
        let (now, number) = (self.time().elapsed, self.group_number(store, id, state)?);
        let hold = SerialHold { priority: state.priority, point: (state.next_try.0, id.0), until };
        match &mut self.queue_mut(state.queue)?.groups {
            Some(groups) => groups.hold(number, hold, now),
            None => Err(ReplicaFault::corrupt(format!(
                "a group waits for task {id}, but its queue has no groups"
            ))),
        }
    }

    /// Ends the pause that a consumer has asked for. `id` is a waiting task of the group.
    pub(crate) fn end_group_slowdown(
        &mut self,
        store: &dyn RowReader,
        id: TaskId,
        state: &State,
    ) -> Result<(), ReplicaFault> {
        if state.member == GroupMember::None {
            return Ok(());
        }
        let (now, number) = (self.time().elapsed, self.group_number(store, id, state)?);
        match &mut self.queue_mut(state.queue)?.groups {
            Some(groups) => groups.end_slowdown(number, now)?,
            None => {
                return Err(ReplicaFault::corrupt(format!(
                    "task {id} is waiting in a group, but its queue has no groups"
                )));
            }
        }
        self.touch(state.queue)
    }

    /// Returns when the first waiting task is due that has a group or is parked. Limits and pauses are ignored.
    pub(crate) fn first_grouped(
        &self,
        store: &dyn RowReader,
        number: u32,
    ) -> Result<Option<Millis>, ReplicaFault> {
        let queue = self.queue(number)?;
        let timed = locate(
            store,
            &queue.timed,
            |(at, id)| key::timed(number, Millis(at), TaskId(id)),
            &key::timed_end(number),
            |key| key::read_timed(key).map(|(at, id)| (at.0, id.0)),
        )?;
        Ok(sooner(timed, queue.prompt.first(store, number)?))
    }

    /// Returns the groups of all queues.
    fn all_groups(&self) -> impl Iterator<Item = &Groups> {
        self.group_index.queues.iter().filter_map(|number| self.queues.get(*number)?.groups.as_deref())
    }

    /// Returns when the next group without tasks can be forgotten, in elapsed time.
    pub(crate) fn next_forgotten_group(&self) -> Option<Elapsed> {
        self.all_groups().filter_map(Groups::next_forget).min()
    }

    /// Returns when an Advance command should check the groups whose waiting time is over, in elapsed time. `None`,
    /// if there are only a few.
    pub(crate) fn next_recheck(&self) -> Option<Elapsed> {
        self.all_groups().filter_map(|groups| groups.next_recheck(RECHECKED_EARLY_FROM)).min()
    }

    /// Checks up to `limit` groups of each queue whose waiting time is over. Those from which a task can be
    /// delivered now become ready. This changes only memory, not storage.
    pub(crate) fn recheck_groups(&mut self, limit: u32) {
        let now = self.time().elapsed;
        for &number in &self.group_index.queues {
            let queue = self.queues[number].as_mut().and_then(|queue| queue.groups.as_deref_mut());
            if let Some(groups) = queue {
                groups.recheck(now, limit as usize);
            }
        }
    }

    /// Forgets up to `limit` groups that have no tasks and need not be remembered any more.
    pub(crate) fn forget_idle_groups(&mut self, limit: u32) -> Result<(), ReplicaFault> {
        let now = self.time().elapsed;
        let mut left = limit as usize;
        for number in self.group_index.queues.clone() {
            let queue = self.queues[number].as_mut().and_then(|queue| queue.groups.as_deref_mut());
            let Some(groups) = queue else { continue };
            let forgotten = groups.forget(now, left);
            left -= forgotten;
            if forgotten > 0 {
                self.queue_mut(number)?;
            }
        }
        Ok(())
    }

    /// Deletes all rows about the groups of a queue that is being deleted.
    pub(crate) fn forget_groups(
        &mut self,
        store: &mut dyn RowStore,
        number: u32,
    ) -> Result<(), ReplicaFault> {
        let Some(queue) = &mut self.queues[number] else { return Ok(()) };
        if let Some(groups) = queue.groups.take() {
            let numbers = groups.iter().map(|(number, _)| number.0).chain([0]);
            numbers.map(|group| key::group(number, group)).try_for_each(|key| delete_row(store, &key))?;
        }
        self.group_index.count -= std::mem::take(&mut queue.groups_counted);
        for group in queue.group_settings.keys() {
            store.delete(&key::group_settings(number, group));
        }
        self.group_index.queues.remove(&number);
        self.group_index.needless_holds.remove(&number);
        Ok(())
    }
}

/// Counts the leased tasks of each group in a queue that has `leased` leases in all.
fn count_leases(
    store: &dyn RowReader,
    queue: u32,
    leased: u64,
) -> Result<BTreeMap<GroupNumber, u32>, ReplicaFault> {
    let mut counts = BTreeMap::new();
    if leased == 0 {
        return Ok(counts);
    }

    let [from, to] = key::of_queue(b'T', queue);
    store.try_scan(&from, &to, |key, value| {
        if let GroupMember::Leased(group) = State::read(key::read_id(key)?, value)?.0.member {
            *counts.entry(group).or_default() += 1;
        }
        Ok(true)
    })?;
    Ok(counts)
}

/// Adds the groups that the current log entry has created to the number of groups in the shard.
fn count_opened(queue: &mut Queue, opened: usize) {
    queue.groups_counted += opened;
}

/// Deletes the row of a group, if it exists. A group that was created and forgotten within the same log entry has
/// none.
fn delete_row(store: &mut dyn RowStore, key: &[u8]) -> Result<(), ReplicaFault> {
    if store.get(key)?.is_some() {
        store.delete(key);
    }
    Ok(())
}

/// Returns each priority in which tasks without a group are waiting, with the number of these tasks and the first
/// one.
pub(crate) fn heads(
    store: &dyn RowReader,
    number: u32,
    queue: &Queue,
) -> Result<Vec<(u8, u64, IndexPoint)>, ReplicaFault> {
    let mut heads = Vec::new();
    for line in queue.lines.iter().filter(|line| line.waiting > 0) {
        locate::<Millis, _>(
            store,
            &line.head,
            |(at, id)| key::schedule(number, line.priority, Millis(at), TaskId(id)),
            &key::schedule_end(number, line.priority),
            |key| key::read_schedule(key).map(|(at, id)| (at.0, id.0)),
        )?;
        match line.head.get().first() {
            FirstRow::At(point) => heads.push((line.priority, line.waiting, point)),
            _ => {
                return Err(ReplicaFault::corrupt(format!(
                    "queue {} has fewer waiting tasks than it counts",
                    queue.name
                )));
            }
        }
    }
    Ok(heads)
}
