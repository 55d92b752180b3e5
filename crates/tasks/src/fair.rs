//! Fairness between the groups of a queue: whose task is next.
//!
//! # The problem
//! Many tenants share a queue. One of them pushes a million tasks, and a minute later another one pushes ten. First
//! in, first out would make the second tenant wait for the whole million. So each task can name a *group*, such as
//! the tenant or a document, and the groups have to share the consumers fairly.
//!
//! # The simplest solution
//! Round robin: keep the groups in a circle, and take one task from each in turn. The ten tasks are then done after
//! ten rounds, however long the backlog of the other tenant is.
//!
//! # Why that is not enough
//! - **Weights.** A tenant with weight 5 is to get five turns while others get one. Five turns in a row would be
//!   unfair to the others in the meantime, so they have to be spread out.
//! - **Limits.** A group may be at its concurrency limit, out of tokens of its rate limit, or paused by a consumer.
//!   With a million groups in the circle, we cannot walk past all that have to wait.
//!   A group can also be throttled, which is a concurrency limit that adapts by itself (`throttle.rs`).
//! - **Priorities.** Urgent tasks come first, whatever their group. But they must not disturb the shares that the
//!   groups have among their less urgent tasks.
//! - **Tenants that come back.** A tenant that was away for a week must not get all the turns that it has missed,
//!   while everybody else waits.
//!
//! # Our solution
//! We use *start-time fair queueing*. Each group has a counter, its *tag*. A task moves the tag of its group
//! forward by a *stride*: 1 for weight 1, ½ for weight 2, ⅕ for weight 5. The group with the smallest tag is always
//! next. This alone makes the shares follow the weights, with turns that are spread evenly: a group with half the
//! stride can take two steps while others take one.
//!
//! A new group cannot start with tag 0, though. All others would have to wait until it has caught up with them. So
//! the queue remembers its *virtual time*, which is the tag that the last served group had before its task. A new
//! group starts there, and so does a group that comes back later. It takes its place among the others, without
//! credit or debt.
//!
//! # An example
//! The whale has a million tasks and weight 1, gold has a hundred tasks and weight 2. The minnow comes after six
//! tasks have been served. If tags are equal, the group whose first task has been due the longest is next.
//! ```text
//!         tags before             served   its new tag   virtual time
//!         whale  gold  minnow
//!     1     0     0               whale         1             0
//!     2     1     0               gold          0.5           0
//!     3     1     0.5             gold          1             0.5
//!     4     1     1               whale         2             1
//!     5     2     1               gold          1.5           1
//!     6     2     1.5             gold          2             1.5
//!   the minnow pushes two tasks, and starts at the virtual time
//!     7     2     2     1.5       minnow        2.5           1.5
//!     8     2     2     2.5       whale         3             2
//!     9     3     2     2.5       gold          2.5           2
//!    10     3     2.5   2.5       gold          3             2.5
//!    11     3     3     2.5       minnow        3.5           2.5
//! ```
//! Of the first six tasks, gold got four and the whale two. The minnow was served at once, and had both tasks done
//! after five turns. `tests/example.rs` plays this example and compares each line. In the code, a stride of 1 is
//! [`STRIDE`].
//!
//! # Groups that cannot be served now
//! With a million groups, we cannot look at all of them to find one that can be served. So each group is in one of
//! three places:
//! ```text
//!   ready                      timers                        neither
//!   sorted by class and tag    sorted by time                waits for an event
//!   ─────────────────────────  ────────────────────────────  ─────────────────────────────
//!   can be served now; the     first task is not due yet,    at its concurrency limit,
//!   first group is next        no token, or paused           or has no waiting tasks
//!          ▲                            │
//!          └──── the time has come ─────┘
//! ```
//! [`Group::eligibility`] decides where a group belongs. It is called again after each change that can affect this.
//!
//! # Priorities
//! Groups are sorted by *class* first, and by tag within a class. The class of a task is its priority. If the queue
//! has ageing, the class becomes more urgent by one for each span of time that the task has waited. Each class has
//! a virtual time of its own, and a group has a tag for each class. With a single virtual time, urgent tasks would
//! move it past the tags of the groups that wait in less urgent classes, and the weights of these groups would be
//! forgotten.
//!
//! # How a lease uses it
//! The waiting tasks of a group form a *line* for each priority, sorted by due time. A group knows the first task
//! of each of its lines. So a choice reads nothing from storage, and after a restart one row per group is enough.
//! Whoever removes the first task of a line says which one follows. A lease finds that out by reading a few rows
//! ahead ([`ReadAhead`]): a thousand tasks of a hundred groups take a hundred short scans.
//! ```text
//! room = min(tasks asked for, what the limits of the queue allow)
//! groups.set_ungrouped(first tasks of the lines without a group)
//! while picked < room:
//!     choice = groups.next(now), or stop
//!     (row, next) = read_ahead.take(groups, choice, …)
//!     if its TTL has passed:             groups.remove(…, next): the task expires
//!     else if the consumer has no room:  stop; the group was not charged
//!     else:                              groups.charge(choice, next, now): the task is delivered
//! ```
//! Creating a task calls `push`. An ack and a final failure call `ended`. A failure that is retried, a release and
//! an expired lease call `returned`. Cancelling a waiting task calls `remove`.
//!
//! If a task of a serial group fails, it keeps its place in the line, and the others wait until it has been
//! retried. Otherwise they would overtake it ([`SerialHold`]). A consumer of the SQS API can lease several tasks of a
//! serial group together (`fair/run.rs`).
//!
//! # Invariants
//! - A choice depends only on the rows and the time. Groups that were rebuilt from their rows choose the same
//!   tasks.
//! - A group never gets a task while it is at its concurrency limit, except for the tasks of its run. In any span of
//!   time `t`, at most `burst + rate · t` tasks of it start.
//! - A group has a number as long as it has tasks that wait or are leased, is paused, lacks tokens, or has just had
//!   more than its share. After that, another group can get the number. Only `F` rows, the states of leased tasks
//!   and the group's own row may refer to it.
//!
//! # Not here
//! - The wall clock. All times here are elapsed time, except for the due times of tasks.
//! - Rows of tasks, TTLs, and the limits of the queue itself: the commands (`apply`). A paused queue does not ask
//!   who is next.
//! - Which settings apply to a group: the caller passes them.
//! - Tasks whose type a consumer does not handle: `fair/parked.rs`.
//!
//! # Caveats
//! - When many groups become due at the same moment, the next choice has to look at all of them. For a million
//!   groups, this takes a quarter of a second. [`Groups::recheck`] does it in smaller parts, ahead of time.
//! - If a group with more than its share has no tasks for longer than [`DEBT_KEPT`], this is forgotten. It gains
//!   one turn at most.
//!
//! Sources: Goyal, Vin, Cheng, "Start-time Fair Queueing", SIGCOMM 1996; ADR-0011 items 7 and 8.

mod explain;
mod group;
mod limits;
mod names;
mod parked;
mod read_ahead;
mod ready;
mod row;
mod run;
mod small_vec;
#[cfg(test)]
mod tests;
mod throttle;
mod timers;
mod tuning;

use std::collections::BTreeSet;
use std::sync::Arc;

use z4_types::{DurationMs, PlantedBug, TaskId};

pub(crate) use explain::{AHEAD_COUNTED_MAX, Reason};
pub(crate) use group::{Group, SerialHold};
pub(crate) use limits::{GroupLimits, LimitStatus, Limits, TokenBucket};
pub(crate) use parked::ParkedLineId;
pub(crate) use read_ahead::ReadAhead;

use crate::ReplicaFault;
use crate::clock::Elapsed;
use crate::rows::head::IndexPoint;
use crate::task_types::{TaskTypes, TypeHash};
use group::{Key, Line, VirtualTimes};
use names::GroupNames;
use parked::ParkedIndex;
use ready::ReadyGroups;

/// Groups take turns in the order of their positions in virtual time. This is how far a task moves the position of
/// its group if the group has weight 1. With larger weights the result is rounded, by less than 1 %. Virtual time
/// lasts for 2^48 tasks: 89 years at 100,000 tasks per second. After that, positions stay at their maximum, and
/// groups are served by the due time of their first task.
const STRIDE: u64 = 1 << 16;

/// Largest weight of a group. The smallest is 1. Settings do not allow other values.
pub(crate) const WEIGHT_MAX: u32 = 1_000;

/// All group numbers are smaller than this. A larger number in storage is damaged, and must not be used: the groups
/// are kept in an array, so it would allocate memory for all smaller numbers, too.
const NUMBERS_MAX: u32 = 1 << 24;

/// How long a group without tasks is remembered if it has had more than its share. If it were forgotten at once, a
/// group that always gets its next task when the last one is done would count as new each time, and always be
/// first.
const DEBT_KEPT: DurationMs = DurationMs(1_000);

/// The number of a group within its queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct GroupNumber(pub(crate) u32);

impl GroupNumber {
    /// The number that stands for all tasks without a group. These tasks are treated like a group with weight 1 and
    /// no limits.
    pub(crate) const UNGROUPED: Self = Self(0);
}

/// The task that should be delivered next, and the group that it belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct NextDelivery {
    pub(crate) group: GroupNumber,
    /// The priority of the task.
    pub(crate) priority: u8,
    /// The priority of the task after ageing: the longer it has waited, the more urgent.
    pub(crate) class: u8,
    /// Due time and id of the task.
    pub(crate) head: IndexPoint,
    /// The type of the task, if it comes from a parked line.
    pub(crate) parked: Option<TypeHash>,
}

impl NextDelivery {
    fn of(key: &Key, line: &Line, parked: Option<TypeHash>) -> Self {
        let Key { number, priority, class, .. } = *key;
        Self { group: GroupNumber(number), priority, class, head: line.head(), parked }
    }

    /// Returns the line of the task, if it is parked.
    pub(crate) fn parked_line(&self) -> Option<ParkedLineId> {
        self.parked.map(|task_type| ParkedLineId { task_type, priority: self.priority })
    }
}

/// The groups of one queue. Decides which of them gets its next task delivered.
#[derive(Debug)]
pub(crate) struct Groups {
    /// All groups; the index is their number. Invariant: number 0 stands for the tasks without a group.
    slots: Vec<Option<Box<Group>>>,
    /// Finds the number of a group by its name. Invariant: contains exactly the groups in `slots`, except for
    /// number 0.
    names: GroupNames,
    /// Group numbers that are not in use. Invariant: exactly the empty slots.
    free: BTreeSet<u32>,
    /// The virtual time of each class (priority after ageing): how far the groups have come in taking turns.
    /// Invariant: never decreases.
    virtual_times: VirtualTimes,
    /// The groups from which a task can be delivered now, in the order of their turns. Invariant: exactly the
    /// groups whose `ready` is set.
    ready: ReadyGroups,
    parked: ParkedIndex,
    /// When to check again whether a task of a group can be delivered, with the number of the group. Invariant:
    /// contains the `recheck_at` of every group, unless it is never.
    timers: BTreeSet<(Elapsed, u32)>,
    /// Groups without tasks, and when to forget them. Invariant: exactly the groups whose `keep_until` is set.
    idle: BTreeSet<(Elapsed, u32)>,
    /// The numbers of groups whose rows have to be written. May contain duplicates. Invariant: empty between log
    /// entries, and contains each group whose `is_dirty` is set.
    dirty: Vec<u32>,
    /// Groups that still wait for a failed task although they are not serial any more (see `groups/release_holds.rs`).
    /// Invariant: contains all such groups, but may also contain others.
    needless_holds: BTreeSet<u32>,
    /// How long a task has to wait until it becomes more urgent by one priority. `None`: it never does.
    ageing: Option<DurationMs>,
    /// How far the wall clock is ahead of the time that has elapsed, in milliseconds. Due times are wall-clock
    /// time.
    ahead_ms: i64,
    /// Whether the rows that are written from now on leave out the number of leased tasks. Needs cluster version 3.
    pub(crate) omits_lease_counts: bool,
}

impl Groups {
    /// Creates the scheduler of a queue, without any groups yet. The wall clock is `ahead_ms` milliseconds ahead of
    /// elapsed time.
    pub(crate) fn new(ageing: Option<DurationMs>, ahead_ms: i64) -> Self {
        let ungrouped = Group::new("", Arc::new(GroupLimits::default()));
        Self {
            slots: vec![Some(Box::new(ungrouped))],
            names: GroupNames::default(),
            free: BTreeSet::new(),
            virtual_times: VirtualTimes::default(),
            ready: ReadyGroups::default(),
            parked: ParkedIndex::default(),
            timers: BTreeSet::new(),
            idle: BTreeSet::new(),
            dirty: Vec::new(),
            needless_holds: BTreeSet::new(),
            ageing,
            ahead_ms,
            omits_lease_counts: false,
        }
    }

    /// Returns the number of groups. Tasks without a group do not count as one.
    pub(crate) fn len(&self) -> usize {
        self.slots.len() - 1 - self.free.len()
    }

    /// Returns whether the queue has neither groups nor parked tasks. If so, the caller should drop this value, and
    /// delete the row for the tasks without a group.
    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0 && !self.has_parked()
    }

    /// Returns the number of the group with this name, if there is one.
    pub(crate) fn number(&self, name: &str) -> Option<GroupNumber> {
        self.names.find(name, |number| is_named(&self.slots, number, name)).map(GroupNumber)
    }

    /// Returns the group with this number, if it exists.
    pub(crate) fn get(&self, number: GroupNumber) -> Option<&Group> {
        self.slots.get(number.0 as usize)?.as_deref()
    }

    /// Returns all groups by number, without number 0.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (GroupNumber, &Group)> {
        let slots = (0..).zip(&self.slots).skip(1);
        slots.filter_map(|(number, slot)| Some((GroupNumber(number), slot.as_deref()?)))
    }

    /// Returns the groups whose number is at least `first`, without number 0.
    pub(crate) fn from(&self, first: u32) -> impl Iterator<Item = (GroupNumber, &Group)> {
        let first = first.max(1);
        let slots = (first..).zip(self.slots.iter().skip(first as usize));
        slots.filter_map(|(number, slot)| Some((GroupNumber(number), slot.as_deref()?)))
    }

    // Tasks that come and go.

    /// Adds a waiting task to a group. Creates the group with `limits` if it does not exist. Returns the number of
    /// the group. If the new task is now the first one of its group and priority, the old first one is returned
    /// too.
    ///
    /// # Errors
    /// `Corrupt`, if the same task is already there as the first one.
    pub(crate) fn push(
        &mut self,
        name: &str,
        limits: impl FnOnce() -> Arc<GroupLimits>,
        priority: u8,
        point: IndexPoint,
        now: Elapsed,
    ) -> Result<(GroupNumber, Option<IndexPoint>), ReplicaFault> {
        let Self { names, slots, .. } = self;
        let found = names.find_again(name, |number| is_named(slots, number, name)).map(GroupNumber);
        let number = found.unwrap_or_else(|| self.open(name, limits()));
        Ok((number, self.insert(number, priority, point, now)?))
    }

    /// Counts a task that is leased already, when a salvage builds the groups again. Returns the number of its group.
    pub(crate) fn count_leased(
        &mut self,
        name: &str,
        limits: Arc<GroupLimits>,
        now: Elapsed,
    ) -> Result<GroupNumber, ReplicaFault> {
        let number = self.number(name).unwrap_or_else(|| self.open(name, limits));
        self.group_mut(number)?.leased += 1;
        self.changed(number, now);
        Ok(number)
    }

    /// Makes a leased task wait again. `point` is its due time and id. If it is now the first task of its group and
    /// priority, the old first task is returned.
    ///
    /// # Errors
    /// `Corrupt`, if no task of the group is leased.
    pub(crate) fn returned(
        &mut self,
        number: GroupNumber,
        priority: u8,
        point: IndexPoint,
        now: Elapsed,
    ) -> Result<Option<IndexPoint>, ReplicaFault> {
        // This order matters: a group without tasks might lose its number.
        let head = self.insert(number, priority, point, now)?;
        self.end_lease_in_run(number, TaskId(point.1))?;
        self.ended(number, now)?;
        Ok(head)
    }

    /// Ends the lease of a task that will not wait again.
    ///
    /// # Errors
    /// `Corrupt`, if no task of the group is leased.
    pub(crate) fn ended(&mut self, number: GroupNumber, now: Elapsed) -> Result<(), ReplicaFault> {
        if number == GroupNumber::UNGROUPED {
            return Ok(());
        }
        let group = self.group_mut(number)?;
        let was_full = group.present_limits().concurrency.is_some_and(|limit| group.leased >= limit);
        group.leased = group.leased.checked_sub(1).ok_or_else(|| {
            ReplicaFault::corrupt(format!("group {} has fewer leased tasks than leases that end", group.name))
        })?;
        let changes_row = !group.omits_lease_count || group.run.is_some();
        if group.leased == 0 {
            group.run = None;
        }
        if was_full || !group.is_open() {
            self.changed(number, now);
        } else if changes_row {
            self.mark_dirty(number.0);
        }
        Ok(())
    }

    /// Removes a waiting task without delivering it, for example because it was cancelled. If it was the first one
    /// of its group and priority and there are others, `next` is called and returns the one that follows.
    ///
    /// # Errors
    /// `Corrupt`, if there is no such task. Errors of `next`.
    pub(crate) fn remove(
        &mut self,
        number: GroupNumber,
        priority: u8,
        point: IndexPoint,
        next: impl FnOnce() -> Result<Option<IndexPoint>, ReplicaFault>,
        now: Elapsed,
    ) -> Result<(), ReplicaFault> {
        let group = self.group_mut(number)?;
        group.release_hold(priority, point);
        let line = group.line(priority).ok_or_else(|| no_such_task(number, point))?;
        if line.head() == point {
            let next = if line.waiting > 1 { next()? } else { None };
            group.advance(number, priority, next)?;
        } else if point < line.head() || line.waiting == 1 {
            return Err(no_such_task(number, point));
        } else {
            line.waiting -= 1;
        }
        self.changed(number, now);
        Ok(())
    }

    /// Sets which tasks without a group are waiting. `lines` has an element for each priority in which there are
    /// any: the priority, the number of tasks, and the first task. The elements must be sorted by priority. Call
    /// this before [`Groups::next`].
    pub(crate) fn set_ungrouped(&mut self, lines: impl Iterator<Item = (u8, u64, IndexPoint)>, now: Elapsed) {
        let ungrouped = self.slots[0].as_mut().expect("slot 0 is never empty");
        // The tags stay as they are, because the result must not depend on how often this is called. A tag that is
        // too small is corrected when the task is served.
        ungrouped.lines.replace(lines.map(|(priority, waiting, head)| Line::new(priority, waiting, head)));
        self.update_place(0, now);
        self.ready.end_batch();
    }

    // Service.

    /// Returns the task that has the next turn at `now`, or `None` if no task can be delivered. Parked tasks count only
    /// if they have one of these `types`. Changes nothing but caches.
    pub(crate) fn next(&mut self, types: &TaskTypes, now: Elapsed) -> Option<NextDelivery> {
        self.recheck(now, usize::MAX);
        let ordinary = self.next_ordinary();
        if !self.has_parked() {
            return ordinary.map(|(_, task)| task);
        }

        let handled = self.ready_parked_types().filter(|task_type| types.contains(*task_type));
        let turns = handled.filter_map(|task_type| self.next_parked(task_type)).chain(ordinary);
        turns.min_by_key(|(key, task)| (*key, task.head)).map(|(_, task)| task)
    }

    /// Returns the task of an ordinary line that has the next turn, and its place in the order of turns.
    #[inline]
    fn next_ordinary(&self) -> Option<(Key, NextDelivery)> {
        let key = self.ready.first()?;
        let group = self.get(GroupNumber(key.number)).expect("a ready group exists");
        let line = group.lines.iter().find(|line| line.priority == key.priority);
        Some((
            *key,
            NextDelivery::of(key, line.expect("a ready group has the line that it is ready with"), None),
        ))
    }

    /// Returns the task behind one that was just charged, if their group is serial and only that holds it back.
    pub(crate) fn next_in_run(&self, last: &NextDelivery, now: Elapsed) -> Option<NextDelivery> {
        let group = self.get(last.group).filter(|group| group.limits.serial && group.parked.is_empty())?;
        let line = group.lines.iter().find(|line| line.priority == last.priority)?;
        let has_token = matches!(group.limits.effective().gate(0, group.bucket, now), LimitStatus::Open);
        // A new run is recorded only after all its tasks are chosen. So a recorded one is being delivered again.
        let is_in_order = group.run().is_none_or(|run| run.is_before_leased(line.head_id()));
        let is_due = line.due(self.ahead_ms) <= now;
        (has_token && is_in_order && is_due).then(|| NextDelivery {
            head: line.head(),
            parked: None,
            ..*last
        })
    }

    /// Returns the lines that will probably be served next: group, priority and first task.
    pub(crate) fn upcoming(&mut self, now: Elapsed) -> impl Iterator<Item = (GroupNumber, u8, IndexPoint)> {
        self.recheck(now, usize::MAX);
        self.ready.unserved().filter_map(|key| {
            let group = GroupNumber(key.number);
            Some((group, key.priority, self.get(group)?.head(key.priority)?))
        })
    }

    /// Counts the chosen task as leased, and moves its group back in the order of turns. `next` is the task that
    /// follows the chosen one in the same group and priority.
    ///
    /// # Errors
    /// `Corrupt`, if `next` contradicts the number of tasks that wait in the line.
    pub(crate) fn charge(
        &mut self,
        choice: &NextDelivery,
        next: Option<IndexPoint>,
        now: Elapsed,
    ) -> Result<(), ReplicaFault> {
        let time = self.virtual_times.get(choice.class);
        let group = self.group_mut(choice.group)?;
        let start = group.tags.get(choice.class).max(time);
        group.tags.set(choice.class, start.saturating_add(group.limits.stride()));
        if let Some(rate) = group.limits.limits.rate {
            group.bucket.take(rate, now, 1);
        }
        if choice.group != GroupNumber::UNGROUPED {
            group.leased += 1;
        }
        if let Some(line) = choice.parked_line() {
            self.take_parked(choice.group, line, choice.head, next)?;
        } else {
            debug_assert!(group.line(choice.priority).is_some_and(|line| line.head() == choice.head));
            group.release_hold(choice.priority, choice.head);
            group.advance(choice.group, choice.priority, next)?;
        }
        self.virtual_times.set(choice.class, start);
        self.mark_dirty(0);
        self.changed(choice.group, now);
        Ok(())
    }

    /// Makes a leased task not count towards the rate limit of its group, because it did not reach a consumer. The
    /// group does not get an extra turn as compensation, because other groups have had their turns since.
    ///
    /// # Errors
    /// `Corrupt`, if there is no such group.
    pub(crate) fn refund(&mut self, number: GroupNumber, now: Elapsed) -> Result<(), ReplicaFault> {
        let group = self.group_mut(number)?;
        if let Some(rate) = group.limits.limits.rate {
            group.bucket.give_back(rate);
            self.changed(number, now);
        }
        Ok(())
    }

    /// Makes a serial group wait until its failed task has been retried. See [`SerialHold`].
    ///
    /// # Errors
    /// `Corrupt`, if there is no such group.
    pub(crate) fn hold(
        &mut self,
        number: GroupNumber,
        hold: SerialHold,
        now: Elapsed,
    ) -> Result<(), ReplicaFault> {
        if !PlantedBug::FailedTaskIsOvertaken.is_on() {
            self.group_mut(number)?.hold = Some(Box::new(hold));
        }
        self.changed(number, now);
        Ok(())
    }

    // Things that change with time.

    /// Must be called after the wall clock was changed, because this changes how long it takes until tasks are due.
    /// Takes O(n log n).
    pub(crate) fn step(&mut self, ahead_ms: i64, now: Elapsed) {
        self.ahead_ms = ahead_ms;
        for number in 0..u32::try_from(self.slots.len()).expect("numbers are 32 bits") {
            if self.slots[number as usize].is_some() {
                self.update_place(number, now);
            }
        }
    }

    // Helpers.

    fn group_mut(&mut self, number: GroupNumber) -> Result<&mut Group, ReplicaFault> {
        let slot = self.slots.get_mut(number.0 as usize).and_then(Option::as_deref_mut);
        slot.ok_or_else(|| {
            ReplicaFault::corrupt(format!(
                "there is no group with number {}, but a task refers to it",
                number.0
            ))
        })
    }

    /// Creates a group with a free number, and returns the number.
    fn open(&mut self, name: &str, limits: Arc<GroupLimits>) -> GroupNumber {
        let number = self.free.pop_first().unwrap_or_else(|| {
            self.slots.push(None);
            u32::try_from(self.slots.len() - 1).expect("a shard has far fewer groups")
        });
        self.names.insert(name, number);
        self.slots[number as usize] = Some(Box::new(Group::new(name, limits)));
        GroupNumber(number)
    }

    /// Forgets a group that has no tasks and nothing else to remember, and frees its number.
    fn close(&mut self, number: u32) {
        let group = self.slots[number as usize].take().expect("the group exists");
        self.names.remove(&group.name, number);
        self.free.insert(number);
        self.dirty.push(number);
    }

    /// Adds a task to the waiting tasks of its group and priority. If the new task is now the first one, the old
    /// first one is returned.
    fn insert(
        &mut self,
        number: GroupNumber,
        priority: u8,
        point: IndexPoint,
        now: Elapsed,
    ) -> Result<Option<IndexPoint>, ReplicaFault> {
        if number == GroupNumber::UNGROUPED {
            return Ok(None);
        }
        let mut passed = None;
        let time = self.virtual_times.get(priority);
        let group = self.group_mut(number)?;
        match group.line(priority) {
            Some(line) if line.head() == point => {
                return Err(ReplicaFault::corrupt(format!("task {:032x} is already waiting", point.1)));
            }
            Some(line) if line.head() < point => {
                // The group does not move, because its first task is the same.
                line.waiting += 1;
                self.mark_dirty(number.0);
                return Ok(None);
            }
            Some(line) => {
                line.waiting += 1;
                passed = Some(line.head());
                line.set_head(point);
            }
            None => {
                group.add_line(Line::new(priority, 1, point));
                group.tags.raise(priority, time);
            }
        }
        self.changed(number, now);
        Ok(passed)
    }

    /// Notes that the row of a group has to be written.
    fn mark_dirty(&mut self, number: u32) {
        let group = self.slots[number as usize].as_mut().expect("a group that changed exists");
        if !std::mem::replace(&mut group.is_dirty, true) {
            self.dirty.push(number);
        }
    }

    /// Notes that a group has changed: its row has to be written, and we have to check again whether a task of the
    /// group can be delivered now.
    fn changed(&mut self, number: GroupNumber, now: Elapsed) {
        let number = number.0;
        self.mark_dirty(number);
        let group = self.slots[number as usize].as_mut().expect("a group that changed exists");
        let before = std::mem::take(&mut group.keep_until);
        if number > 0 {
            let parked = group.parked.iter().map(|parked| &parked.line);
            group.tags.prune(&self.virtual_times, group.lines.iter().chain(parked));
            if !group.is_open() {
                let rest = group.slowed_until.max(group.bucket.full_from(group.limits.limits.rate));
                let debt = if group.tags.any_ahead_of(&self.virtual_times) { now + DEBT_KEPT } else { now };
                // A group that was already idle keeps its time. What happens in the meantime can only make it
                // longer.
                let term = rest.max(if before == Elapsed(0) { debt } else { before });
                group.keep_until = term.max(Elapsed(1));
            }
        }
        let keep_until = group.keep_until;
        if before > Elapsed(0) {
            self.idle.remove(&(before, number));
        }
        self.update_place(number, now);
        if keep_until > now {
            self.idle.insert((keep_until, number));
        } else if keep_until > Elapsed(0) {
            self.close(number);
        }
    }

    /// Checks whether a task of a group can be delivered at `now`, and updates the sets of groups accordingly. If a
    /// task can be delivered, the group is added to the ready groups. If it has to wait until a certain time, it is
    /// added to the timers.
    fn update_place(&mut self, number: u32, now: Elapsed) {
        let group = self.slots[number as usize].as_mut().expect("the group exists");
        let mut eligibility = group.eligibility(number, self.ageing, self.ahead_ms, now);
        if !group.parked.is_empty() {
            let recheck_at = self.parked.update(group, number, self.ageing, self.ahead_ms, now);
            eligibility.recheck_at = eligibility.recheck_at.min(recheck_at);
        }
        if group.ready != eligibility.ready {
            self.ready.move_group(group.ready.as_ref(), eligibility.ready);
            group.ready = eligibility.ready;
        }
        if group.recheck_at != eligibility.recheck_at {
            if group.recheck_at != Elapsed::NEVER {
                self.timers.remove(&(group.recheck_at, number));
            }
            if eligibility.recheck_at != Elapsed::NEVER {
                self.timers.insert((eligibility.recheck_at, number));
            }
            group.recheck_at = eligibility.recheck_at;
        }
    }
}

fn is_named(slots: &[Option<Box<Group>>], number: u32, name: &str) -> bool {
    slots.get(number as usize).and_then(Option::as_ref).is_some_and(|group| *group.name == *name)
}

fn no_such_task(number: GroupNumber, point: IndexPoint) -> ReplicaFault {
    ReplicaFault::corrupt(format!(
        "task {:032x} is not waiting in the group with number {}",
        point.1, number.0
    ))
}
