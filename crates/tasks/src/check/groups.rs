//! Checks tasks with groups: the rows of the tasks, the rows of the groups and the groups in memory must agree.

use std::collections::{BTreeMap, BTreeSet};

use z4_types::{TaskId, TaskState};

use super::{check_head, rows};
use crate::bucket::Bucket;
use crate::codec::{MalformedBytes, RawTask};
use crate::counts::prompt::{self, block_of, point_of};
use crate::fair::{GroupNumber, ParkedLineId};
use crate::groups::chunks::{self, GroupLine};
use crate::lifecycle::Status;
use crate::rows::head::IndexPoint;
use crate::rows::{GroupMember, ScheduledRow, State, key, read_group_settings};
use crate::task_types::TypeHash;
use crate::{ReplicaFault, RowReader};

/// What is known about the waiting tasks of a group that have the same priority: how many there are, and the first
/// one.
type Line = (u64, IndexPoint);

/// The stored rows about waiting tasks with groups. They are compared with the tasks one by one.
#[derive(Debug, Default)]
pub(super) struct Seen {
    /// The waiting tasks with groups, as found in storage. Each is removed when it is checked, so none may be left
    /// at the end.
    in_group: BTreeMap<(GroupLine, IndexPoint), ScheduledRow>,
    /// The rows that list tasks with groups by due time. Each is removed when its task is checked, so none may be
    /// left at the end.
    timed: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The rows that count tasks with groups which were due as soon as they were created.
    prompt: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The same counts as in `prompt`, but computed from the tasks that were checked so far.
    prompt_found: BTreeMap<Vec<u8>, u64>,
    /// For each queue number, the first of the rows that list tasks with groups by due time.
    first_timed: BTreeMap<u32, Vec<u8>>,
    /// For each queue, group number and priority: how many of the tasks that were checked so far are waiting, and
    /// the first one.
    lines: BTreeMap<(u32, GroupNumber, u8), Line>,
    /// The rows of parked lines, and the lines that the tasks add up to. They are checked like the ordinary ones.
    parked: BTreeMap<Vec<u8>, Vec<u8>>,
    parked_lines: BTreeMap<(u32, GroupNumber, ParkedLineId), Line>,
    /// For each queue and group number: how many of the tasks that were checked so far are leased.
    leased: BTreeMap<(u32, GroupNumber), u32>,
    /// The tasks checked so far that were leased as part of a run.
    leased_in_runs: BTreeSet<TaskId>,
}

impl Seen {
    pub(super) fn read(bucket: &Bucket, store: &dyn RowReader) -> Result<Self, ReplicaFault> {
        let mut in_group = BTreeMap::new();
        for (key, value) in rows(store, b'F', bucket.id)? {
            chunks::read_row(&key, &value, &mut |line, point, row| {
                // Tasks that are gone may only be in the row of the first task. Anywhere else, they count as rows
                // without a task.
                let has_gone = |head| point < head && chunks::is_same(point, head);
                if !bucket.head_of(line).is_some_and(has_gone) {
                    in_group.insert((line, point), row);
                }
                true
            })?;
        }
        let timed = rows(store, b'U', bucket.id)?.into_iter().collect();
        let prompt = rows(store, b'u', bucket.id)?.into_iter().collect();
        let parked =
            rows(store, b'd', bucket.id)?.into_iter().filter(|(key, _)| key.get(5) == Some(&key::PARKED));
        Ok(Self { in_group, timed, prompt, parked: parked.collect(), ..Self::default() })
    }

    /// Checks what storage says about a task with a group. `has_state` says whether the task has a state row.
    pub(super) fn task(
        &mut self,
        bucket: &Bucket,
        id: TaskId,
        item: &RawTask<'_>,
        state: &State,
        has_state: bool,
    ) -> Result<(), String> {
        if let Status::Parked(task_type) = state.status {
            return self.parked_task(bucket, id, item, state, task_type);
        }
        let Some(name) = item.group else {
            ensure!(
                state.member == GroupMember::None,
                "task {id} has no group, but its state has {:?}",
                state.member
            );
            return Ok(());
        };
        let queue = bucket.queue(state.queue).map_err(|fault| fault.what)?;
        let number = queue.groups.as_ref().and_then(|groups| groups.number(name));
        match state.phase() {
            TaskState::Waiting => {
                ensure!(
                    state.member == GroupMember::Named,
                    "waiting task {id} refers to its group by {:?}",
                    state.member
                );
                let number = number
                    .ok_or_else(|| format!("task {id} is waiting in group {name}, which does not exist"))?;
                let point = (state.next_try.0, id.0);
                let line = self.lines.entry((state.queue, number, state.priority)).or_insert((0, point));
                *line = (line.0 + 1, line.1.min(point));
                let place = GroupLine { queue: state.queue, group: number, priority: state.priority };
                let found = self.in_group.remove(&(place, point));
                let found = found.ok_or_else(|| format!("task {id} is not in the line of group {name}"))?;
                let expected = state.scheduled(has_state);
                ensure!(found == expected, "the line has {found:?} for task {id} instead of {expected:?}");
                self.by_time(id, item, state, expected)?;
            }
            TaskState::Leased => {
                let expected = number.map_or(GroupMember::None, GroupMember::Leased);
                ensure!(
                    state.member == expected,
                    "leased task {id} of group {name} refers to its group by {:?}",
                    state.member
                );
                let number = number
                    .ok_or_else(|| format!("task {id} is leased in group {name}, which does not exist"))?;
                *self.leased.entry((state.queue, number)).or_default() += 1;
                self.leased_in_runs.extend(state.history.is_in_run.then_some(id));
            }
            _ => ensure!(
                state.member == GroupMember::Named,
                "task {id}, which is neither waiting nor leased, refers to its group by {:?}",
                state.member
            ),
        }
        Ok(())
    }

    /// Checks the rows of a parked task.
    fn parked_task(
        &mut self,
        bucket: &Bucket,
        id: TaskId,
        item: &RawTask<'_>,
        state: &State,
        task_type: TypeHash,
    ) -> Result<(), String> {
        let is_own_type = task_type == TypeHash::of(item.task_type().unwrap_or_default());
        ensure!(is_own_type, "task {id} is parked under another type than its own");
        let member = if item.group.is_some() { GroupMember::Named } else { GroupMember::None };
        ensure!(state.member == member, "parked task {id} refers to its group by {:?}", state.member);

        let groups = bucket.queue(state.queue).map_err(|fault| fault.what)?.groups.as_ref();
        let number = item.group.map_or(Some(GroupNumber::UNGROUPED), |name| groups?.number(name));
        let number = number.ok_or_else(|| format!("task {id} is parked in a group that does not exist"))?;

        let (line_id, point) =
            (ParkedLineId { task_type, priority: state.priority }, (state.next_try.0, id.0));
        let line = self.parked_lines.entry((state.queue, number, line_id)).or_insert((0, point));
        *line = (line.0 + 1, line.1.min(point));

        let row = self.parked.remove(&key::parked(state.queue, number, line_id, point));
        let row = row.map(|value| ScheduledRow::read(&value));
        ensure!(row == Some(Ok(state.scheduled(true))), "the parked line has {row:?} for task {id}");
        self.by_time(id, item, state, state.scheduled(true))
    }

    /// Checks that lists can find a waiting task by its due time.
    fn by_time(
        &mut self,
        id: TaskId,
        item: &RawTask<'_>,
        state: &State,
        expected: ScheduledRow,
    ) -> Result<(), String> {
        if state.is_counted_as_prompt(id) {
            let key = key::prompt(state.queue, block_of(id)).to_vec();
            *self.prompt_found.entry(key).or_default() += 1;
        } else {
            let key = key::timed(state.queue, state.next_try, id).to_vec();
            let timed = self.timed.remove(&key);
            let fits = timed.iter().all(|value| ScheduledRow::signature(value).may_have(item.signature()));
            ensure!(fits, "task {id} has a wrong signature");
            let timed = timed.map(|value| ScheduledRow::read(&value)).transpose();
            ensure!(timed == Ok(Some(expected)), "the row by due time of task {id} is {timed:?}");
            let first = self.first_timed.entry(state.queue).or_insert_with(|| key.clone());
            *first = std::mem::take(first).min(key);
        }
        Ok(())
    }
}

impl Bucket {
    /// Checks the groups in memory, after all tasks were checked.
    pub(super) fn check_groups(&self, store: &dyn RowReader, seen: &mut Seen) -> Result<(), String> {
        ensure!(self.chunks.is_written(), "the lines of groups were not written");
        ensure!(seen.in_group.is_empty(), "{} tasks in lines of groups do not exist", seen.in_group.len());
        ensure!(seen.parked.is_empty(), "{} tasks in parked lines do not exist", seen.parked.len());
        ensure!(seen.timed.is_empty(), "{} rows by due time without a task", seen.timed.len());
        let counted: Result<BTreeMap<_, _>, _> =
            seen.prompt.iter().map(|(key, value)| Ok((key.clone(), prompt::read_count(value)?))).collect();
        let counted = counted.map_err(|malformed: MalformedBytes| ReplicaFault::from(malformed).what)?;
        ensure!(
            counted == seen.prompt_found,
            "tasks that were due when created: the rows count {counted:?}, but there are {:?}",
            seen.prompt_found
        );
        let mut stored: BTreeMap<_, _> =
            rows(store, b'G', self.id).map_err(|fault| fault.what)?.into_iter().collect();
        let mut set: BTreeMap<_, _> =
            rows(store, b'I', self.id).map_err(|fault| fault.what)?.into_iter().collect();
        let (mut open, mut grouped) = (0, BTreeSet::new());
        for (number, queue) in self.queues.iter() {
            let name = &queue.name;
            for (group, settings) in &queue.group_settings {
                let row = set.remove(&key::group_settings(number, group));
                let row = row.map(|row| read_group_settings(&row)).transpose();
                let row = row.map_err(|malformed| ReplicaFault::from(malformed).what)?;
                ensure!(
                    row.as_ref() == Some(settings),
                    "group {group} of queue {name} has other settings on disk than in memory"
                );
            }
            let mut waiting: BTreeMap<u8, u64> = BTreeMap::new();
            if let Some(groups) = &queue.groups {
                grouped.insert(number);
                ensure!(!groups.is_empty(), "queue {name} still has a scheduler, but no groups");
                for (group, row) in groups.rows() {
                    let value = stored.remove(&key::group(number, group.0)[..]);
                    let fresh = group == GroupNumber::UNGROUPED && value.is_none() && groups.is_unserved();
                    ensure!(
                        fresh || value.as_deref() == Some(&row[..]),
                        "group {group:?} of queue {name} is different on disk and in memory"
                    );
                }
                let ungrouped =
                    groups.get(GroupNumber::UNGROUPED).map(|group| (GroupNumber::UNGROUPED, group));
                for (of, group) in ungrouped.into_iter().chain(groups.iter()) {
                    for (id, line) in group.parked_lines() {
                        let found = seen.parked_lines.remove(&(number, of, id));
                        ensure!(
                            found == Some(line),
                            "{id:?} of group {of:?} is {line:?}, but {found:?} was found"
                        );
                        *waiting.entry(id.priority).or_default() += line.0;
                    }
                }
                for (of, group) in groups.iter() {
                    for (priority, line) in group.lines() {
                        let found = seen.lines.remove(&(number, of, priority));
                        ensure!(
                            found == Some(line),
                            "the line with priority {priority} of group {of:?} is {line:?} in memory, but {found:?} was found"
                        );
                        *waiting.entry(priority).or_default() += line.0;
                    }
                    let leased = seen.leased.remove(&(number, of)).unwrap_or(0);
                    ensure!(
                        leased == group.leased(),
                        "group {of:?} has {leased} leased tasks, but counts {}",
                        group.leased()
                    );
                    for id in group.run().into_iter().flat_map(|run| run.leased()) {
                        ensure!(
                            seen.leased_in_runs.remove(&id),
                            "task {id} is leased only according to its run"
                        );
                    }
                    ensure!(
                        *group.limits() == *queue.limits_of(group.name()),
                        "group {} of queue {name} still uses old limits",
                        group.name()
                    );
                }
                open += groups.len();
                ensure!(queue.groups_counted == groups.len(), "queue {name} has a wrong number of groups");
            }
            let waiting: Vec<(u8, u64)> = waiting.into_iter().collect();
            ensure!(
                waiting == queue.grouped,
                "queue {name} has a wrong number of waiting tasks with groups: {:?}",
                queue.grouped
            );
            check_head("due time", queue.timed.get(), seen.first_timed.get(&number), |key| {
                key::read_timed(key).map(|(at, id)| (at.0, id.0))
            })?;
            let mut rows = counted.keys().filter(|key| key[1..5] == number.to_be_bytes());
            let (first, last) = (rows.clone().next(), rows.next_back());
            let last = last.map(|key| key::read_prompt(key)).transpose();
            let head = queue.prompt.check(last.map_err(|malformed| ReplicaFault::from(malformed).what)?)?;
            check_head("prompt", head, first, |key| key::read_prompt(key).map(point_of))?;
        }
        ensure!(
            grouped == *self.group_index.queues(),
            "the queues with groups are {grouped:?} instead of {:?}",
            self.group_index.queues()
        );
        ensure!(
            open == self.group_index.count(),
            "there are {open} groups, but the bucket counts {}",
            self.group_index.count()
        );
        ensure!(stored.is_empty(), "{} rows of groups that do not exist", stored.len());
        ensure!(set.is_empty(), "{} groups have settings, but no queue", set.len());
        ensure!(
            seen.lines.is_empty() && seen.parked_lines.is_empty() && seen.leased.is_empty(),
            "there are tasks of groups that do not exist"
        );
        Ok(())
    }
}
