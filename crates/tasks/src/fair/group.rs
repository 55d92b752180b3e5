//! One group: its waiting tasks, its tags, and what it has used of its limits.
//!
//! [`Group::eligibility`] decides whether a group can be served. [`Groups`](super::Groups) only remembers the
//! result.
//!
//! # Invariants
//! - Without an event, the result of `eligibility` stays the same until `recheck_at`.

use std::sync::Arc;

use z4_types::{DurationMs, Millis, TaskId};

use super::GroupNumber;
use super::limits::{GroupLimits, LimitStatus, TokenBucket};
use super::parked::ParkedLine;
use super::run::SerialRun;
use super::small_vec::SmallVec;
use super::throttle::Throttle;
use crate::ReplicaFault;
use crate::clock::Elapsed;
use crate::rows::head::IndexPoint;

/// The waiting tasks of a group that have the same priority, sorted by due time and id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Line {
    /// Number of these waiting tasks. Invariant: above 0, and equal to the number of stored tasks with this group
    /// and priority.
    pub(super) waiting: u64,
    /// When the first of these tasks is due, by the wall clock.
    at: Millis,
    /// The id of the first task, in two halves, because a `u128` would make every group 32 bytes larger by its
    /// alignment.
    id: [u64; 2],
    /// The priority that all tasks of this line have.
    pub(super) priority: u8,
}

impl Line {
    pub(super) fn new(priority: u8, waiting: u64, head: IndexPoint) -> Self {
        let mut line = Self { waiting, at: Millis(0), id: [0; 2], priority };
        line.set_head(head);
        line
    }

    pub(super) fn head(&self) -> IndexPoint {
        (self.at.0, u128::from(self.id[0]) << 64 | u128::from(self.id[1]))
    }

    pub(super) fn head_id(&self) -> TaskId {
        TaskId(self.head().1)
    }

    #[expect(clippy::cast_possible_truncation, reason = "the two halves of an id")]
    pub(super) fn set_head(&mut self, (at, id): IndexPoint) {
        self.at = Millis(at);
        self.id = [(id >> 64) as u64, id as u64];
    }

    /// Returns when the first task is due, in elapsed time.
    pub(super) fn due(&self, ahead_ms: i64) -> Elapsed {
        Elapsed(self.at.0.saturating_add_signed(-ahead_ms))
    }

    /// Returns how urgent the first task is at `now`: its priority after ageing. Also returns when this priority
    /// will change. The task is due at `due`.
    fn class(&self, ageing: Option<DurationMs>, due: Elapsed, now: Elapsed) -> (u8, Elapsed) {
        let Some(span) = ageing else { return (self.priority, Elapsed::NEVER) };
        let span = span.0.max(1);
        let gained = now.since(due).0 / span;
        let class = u8::try_from(gained).map_or(0, |gained| self.priority.saturating_sub(gained));
        let next =
            if class == 0 { Elapsed::NEVER } else { due + DurationMs((gained + 1).saturating_mul(span)) };
        (class, next)
    }
}

/// A position in virtual time for each class (priority after ageing). Classes that are not listed have position 0.
/// Says how far one group, or a whole queue, has come in taking turns.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct VirtualTimes {
    /// Each class (priority after ageing) with its position. Invariant: sorted by class, no position is 0.
    pub(super) set: SmallVec<(u8, u64)>,
}

impl VirtualTimes {
    pub(super) fn get(&self, class: u8) -> u64 {
        self.set.iter().find(|tag| tag.0 == class).map_or(0, |tag| tag.1)
    }

    pub(super) fn set(&mut self, class: u8, value: u64) {
        match self.set.binary_search_by_key(&class, |tag| tag.0) {
            Ok(at) if value == 0 => self.set.remove(at),
            Ok(at) => self.set[at].1 = value,
            Err(_) if value == 0 => {}
            Err(at) => self.set.insert(at, (class, value)),
        }
    }

    /// If the position of a class is lower than `value`, sets it to `value`.
    pub(super) fn raise(&mut self, class: u8, value: u64) {
        self.set(class, value.max(self.get(class)));
    }

    /// Removes the positions of a group that are behind the virtual time of the queue, because they no longer delay
    /// it. Keeps the tags of classes in which tasks are waiting.
    pub(super) fn prune<'l>(&mut self, virtual_times: &Self, lines: impl Iterator<Item = &'l Line> + Clone) {
        let kept = |(class, tag): &(u8, u64)| {
            *tag > virtual_times.get(*class) || lines.clone().any(|line| line.priority == *class)
        };
        if !self.set.iter().all(kept) {
            let all = std::mem::take(&mut self.set);
            self.set.replace(all.iter().copied().filter(kept));
        }
    }

    /// Returns whether some tag is ahead of virtual time, which means that the group has had more than its share.
    pub(super) fn any_ahead_of(&self, virtual_times: &Self) -> bool {
        self.set.iter().any(|(class, tag)| *tag > virtual_times.get(*class))
    }
}

/// The place of a group in the order of turns. Groups are sorted by the priority of their next task after ageing,
/// then by position in virtual time (`tag`), then by how long the next task has been due. Without the due time, new
/// groups with small numbers could keep another group waiting forever.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    pub(super) class: u8,
    pub(super) tag: u64,
    /// When the first task is due, by the wall clock.
    pub(super) at: Millis,
    pub(super) number: u32,
    /// The priority of the task that the group gets next. Does not affect the order, because each group has only
    /// one key.
    pub(super) priority: u8,
}

/// Whether a task of a group can be delivered now, and when to check that again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Eligibility {
    /// The place of the group in the order of turns. `None`: no task of the group can be delivered now.
    pub(super) ready: Option<Key>,
    /// When the group has to be checked again: by then, it may be possible to deliver a task just because time has
    /// passed. Invariant: in the future.
    pub(super) recheck_at: Elapsed,
}

impl Eligibility {
    /// Only an event can let the group be served.
    pub(super) const NEVER: Self = Self { ready: None, recheck_at: Elapsed::NEVER };
}

/// A failed task of a serial group. No other task of the group is delivered until this one is done, except for
/// tasks that somebody has put before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SerialHold {
    /// The priority of the failed task.
    pub(crate) priority: u8,
    /// Due time and id of the failed task. Invariant: it is waiting.
    pub(crate) point: IndexPoint,
    /// When the failed task is tried again, in elapsed time.
    pub(crate) until: Elapsed,
}

/// A group of tasks within a queue, such as those of one tenant.
#[derive(Debug)]
pub(crate) struct Group {
    pub(super) name: Box<str>,
    pub(super) limits: Arc<GroupLimits>,
    /// How many tasks of the group are leased. Always 0 for the tasks without a group.
    pub(super) leased: u32,
    /// The waiting tasks of the group: one element for each priority that has any, sorted by priority.
    pub(super) lines: SmallVec<Line>,
    /// The tasks that were set aside for consumers of their type, sorted by type and priority. Most groups have
    /// none, so this is a boxed slice, which is smaller than a `Vec`.
    pub(super) parked: Box<[ParkedLine]>,
    /// For each class (priority after ageing), the position in virtual time at which the group gets its next turn.
    pub(super) tags: VirtualTimes,
    pub(super) bucket: TokenBucket,
    /// No task of this group is delivered before this time, because a consumer has asked for a pause.
    pub(super) slowed_until: Elapsed,
    /// A temporary concurrency limit, because tasks of the group were turned away.
    pub(super) throttle: Option<Throttle>,
    /// The failed task that the other tasks of this serial group wait for. Boxed, because hardly any group has one.
    pub(super) hold: Option<Box<SerialHold>>,
    /// The tasks that a consumer has leased together. Invariant: `None` if no task of the group is leased.
    pub(super) run: Option<Box<SerialRun>>,
    /// If the group has no tasks: when to forget it. Otherwise 0.
    pub(super) keep_until: Elapsed,
    /// The last result of `eligibility`: the place of the group in the order of turns, and when to check again.
    /// Says where to find the group in the sets of [`Groups`](super::Groups).
    pub(super) ready: Option<Key>,
    pub(super) recheck_at: Elapsed,
    /// Whether the row of this group has to be written.
    pub(super) is_dirty: bool,
    /// Whether its stored row leaves out `leased`, so that the end of a lease need not write it.
    pub(super) omits_lease_count: bool,
}

impl Group {
    pub(super) fn new(name: &str, limits: Arc<GroupLimits>) -> Self {
        Self {
            name: name.into(),
            limits,
            leased: 0,
            lines: SmallVec::None,
            parked: Box::default(),
            tags: VirtualTimes::default(),
            bucket: TokenBucket::default(),
            slowed_until: Elapsed(0),
            throttle: None,
            hold: None,
            run: None,
            keep_until: Elapsed(0),
            ready: None,
            recheck_at: Elapsed::NEVER,
            is_dirty: false,
            omits_lease_count: false,
        }
    }

    /// Returns the name of the group. It is empty for the tasks without a group.
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Returns the limits of the group.
    pub(crate) fn limits(&self) -> &GroupLimits {
        &self.limits
    }

    #[cfg(test)]
    pub(crate) fn waiting(&self) -> u64 {
        self.lines.iter().map(|line| line.waiting).sum()
    }

    /// Returns how many tasks of this priority are waiting.
    pub(super) fn waiting_in(&self, priority: u8) -> u64 {
        self.lines.iter().find(|line| line.priority == priority).map_or(0, |line| line.waiting)
    }

    /// Returns the first waiting task of the group that has this priority.
    pub(crate) fn head(&self, priority: u8) -> Option<IndexPoint> {
        self.lines.iter().find(|line| line.priority == priority).map(Line::head)
    }

    /// Returns each priority in which tasks of the group are waiting, with the number of these tasks and the first
    /// one.
    pub(crate) fn lines(&self) -> impl Iterator<Item = (u8, (u64, IndexPoint))> {
        self.lines.iter().map(|line| (line.priority, (line.waiting, line.head())))
    }

    /// Returns until when no task of this group is delivered, because a consumer has asked for it or because of a
    /// failed task. The time may have passed already.
    pub(crate) fn blocked_until(&self) -> Elapsed {
        self.hold().map_or(self.slowed_until, |hold| self.slowed_until.max(hold.until))
    }

    /// Returns the failed task that the other tasks of the group wait for, if there is one.
    pub(crate) fn hold(&self) -> Option<&SerialHold> {
        self.hold.as_deref()
    }

    /// Returns the run that the group's leased tasks belong to, if there is one.
    pub(crate) fn run(&self) -> Option<&SerialRun> {
        self.run.as_deref()
    }

    /// Returns whether the first task of a line has come back from the run of a serial group, and only later tasks are
    /// still leased.
    fn resumes_run(&self, line: &Line) -> bool {
        let Some(run) = self.run().filter(|_| self.limits.serial) else { return false };
        let knows_all_leases = run.leased().count() == self.leased as usize;
        knows_all_leases && run.is_before_leased(line.head_id())
    }

    /// Returns whether the limits of the group allow another lease. A run counts as one task.
    pub(super) fn limit_status(&self, now: Elapsed) -> LimitStatus {
        let is_resuming = self.run.is_some() && self.lines.iter().any(|line| self.resumes_run(line));
        let leased = if is_resuming { 0 } else { self.leased };
        self.present_limits().gate(leased.into(), self.bucket, now)
    }

    /// Returns whether tasks of the group wait for a failed one, although the group is not serial any more.
    pub(super) fn has_needless_hold(&self) -> bool {
        self.hold.is_some() && !self.limits.serial
    }

    /// If the other tasks of the group wait for the failed task with this priority, due time and id, lets them
    /// continue.
    pub(super) fn release_hold(&mut self, priority: u8, point: IndexPoint) {
        self.hold.take_if(|hold| (hold.priority, hold.point) == (priority, point));
    }

    /// Returns the number of leased tasks.
    pub(crate) fn leased(&self) -> u32 {
        self.leased
    }

    /// Returns whether any task of the group is waiting or leased.
    pub(super) fn is_open(&self) -> bool {
        self.leased > 0 || !self.lines.is_empty() || !self.parked.is_empty()
    }

    pub(super) fn line(&mut self, priority: u8) -> Option<&mut Line> {
        self.lines.iter_mut().find(|line| line.priority == priority)
    }

    /// Adds the waiting tasks of a priority in which the group had none so far.
    pub(super) fn add_line(&mut self, line: Line) {
        let at = self.lines.partition_point(|other| other.priority < line.priority);
        self.lines.insert(at, line);
    }

    /// Removes the first waiting task of a priority. `next` is the one that follows.
    pub(super) fn advance(
        &mut self,
        number: GroupNumber,
        priority: u8,
        next: Option<IndexPoint>,
    ) -> Result<(), ReplicaFault> {
        let at = self.lines.iter().position(|line| line.priority == priority);
        let at = at.ok_or_else(|| {
            ReplicaFault::corrupt(format!("the group with number {} has no such line", number.0))
        })?;
        let line = &mut self.lines[at];
        line.waiting -= 1;
        match next {
            Some(next) if line.waiting > 0 && next > line.head() => line.set_head(next),
            None if line.waiting == 0 => self.lines.remove(at),
            _ => {
                return Err(ReplicaFault::corrupt(format!(
                    "the group with number {} should have {} more tasks of priority {priority}, but its rows say otherwise",
                    number.0, line.waiting
                )));
            }
        }
        Ok(())
    }

    /// Returns when the earliest task is due, by the wall clock.
    pub(crate) fn first_due(&self) -> Option<Millis> {
        self.lines.iter().chain(self.parked.iter().map(|parked| &parked.line)).map(|line| line.at).min()
    }

    /// Returns whether a task of the group's ordinary lines can be delivered at `now`, and when to check that again.
    /// The wall clock is `ahead_ms` milliseconds ahead of elapsed time.
    pub(super) fn eligibility(
        &self,
        number: u32,
        ageing: Option<DurationMs>,
        ahead_ms: i64,
        now: Elapsed,
    ) -> Eligibility {
        if !self.parked.is_empty() && self.serial_blocker().is_some() {
            return Eligibility::NEVER;
        }
        let hold = self.hold();
        let is_in_run = self.limits.serial && self.run.is_some();
        let served = |line: &&Line| {
            if is_in_run {
                self.resumes_run(line)
            } else {
                hold.is_none_or(|hold| hold.priority == line.priority)
            }
        };
        self.eligibility_of(self.lines.iter().filter(served), number, ageing, ahead_ms, now)
    }

    /// Does the same as [`Group::eligibility`] for some of the group's lines.
    pub(super) fn eligibility_of<'l>(
        &self,
        lines: impl Iterator<Item = &'l Line> + Clone,
        number: u32,
        ageing: Option<DurationMs>,
        ahead_ms: i64,
        now: Elapsed,
    ) -> Eligibility {
        let Some(due) = lines.clone().map(|line| line.due(ahead_ms)).min() else {
            return Eligibility::NEVER;
        };
        let free = match self.limit_status(now) {
            LimitStatus::Full { .. } => return Eligibility::NEVER,
            LimitStatus::Token { at } => at.max(self.blocked_until()),
            LimitStatus::Open => self.blocked_until(),
        };
        if due.max(free) > now {
            return Eligibility { ready: None, recheck_at: due.max(free) };
        }
        let mut recheck_at = Elapsed::NEVER;
        let mut best: Option<(u8, Millis, u8)> = None;
        for line in lines.clone().filter(|line| line.due(ahead_ms) <= now) {
            let (class, next) = line.class(ageing, line.due(ahead_ms), now);
            recheck_at = recheck_at.min(next);
            let this = (class, line.at, line.priority);
            best = Some(best.map_or(this, |best| best.min(this)));
        }
        let (class, at, priority) = best.expect("one line is due");
        // A line that becomes due matters only if it is more urgent than what is due already. Otherwise it is
        // behind, and ageing cannot change that, because the other task has waited for longer.
        for line in lines.filter(|line| line.priority < class) {
            let due = line.due(ahead_ms);
            if due > now {
                recheck_at = recheck_at.min(due);
            }
        }
        let key = Key { class, tag: self.tags.get(class), at, number, priority };
        Eligibility { ready: Some(key), recheck_at }
    }
}
