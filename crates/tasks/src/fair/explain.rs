//! Explains why a group is not served, or how many groups are before it.
//!
//! # Not here
//! - Why a certain task of the group is not served: it may be behind others, or the queue may be paused
//!   (`reads/explain`).

use z4_types::Millis;

use super::group::Key;
use super::limits::LimitStatus;
use super::{GroupNumber, Groups};
use crate::clock::BucketTime;

/// Why no task of a group is delivered right now. If there are several reasons, the first one of this list is used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reason {
    /// The group has no waiting tasks.
    Empty,
    /// None of the group's waiting tasks is due yet.
    NotDue {
        /// When the first task of the group is due.
        until: Millis,
    },
    /// The concurrency limit of the group is reached.
    Full {
        /// Number of leased tasks of the group.
        leased: u32,
        /// The concurrency limit of the group.
        limit: u32,
        /// Whether the limit is 1 because the tasks of the group must run one at a time.
        serial: bool,
    },
    /// A consumer has paused the group, or the group is serial and waits until a failed task is tried again.
    Slowed {
        /// When the pause ends, or the failed task is tried again.
        until: Millis,
    },
    /// The rate limit of the group is reached.
    Rate {
        /// When the rate limit allows the next task.
        until: Millis,
    },
    /// Nothing holds the group back. Its next task is delivered when its turn comes.
    Ready {
        /// The priority of the group's next task after ageing (tasks become more urgent while they wait).
        class: u8,
        /// How many other groups have their turn before this one, as of the last lease. At most
        /// [`AHEAD_COUNTED_MAX`].
        ahead: usize,
    },
}

/// To explain why a group has to wait, we count the groups that have their turn before it, up to this number. They
/// are counted one by one, and beyond this the exact number does not matter.
pub(crate) const AHEAD_COUNTED_MAX: usize = 1_000;

impl Groups {
    /// Returns whether some groups have tasks that were due before `late_before`, and limits hold back all of those
    /// groups. Only the first `groups_max` groups are checked.
    pub(crate) fn are_late_groups_held(
        &self,
        late_before: Millis,
        time: BucketTime,
        groups_max: usize,
    ) -> bool {
        let groups = self.iter().take(groups_max).map(|(_, group)| group);
        let mut late =
            groups.filter(|group| group.first_due().is_some_and(|due| due < late_before)).peekable();
        late.peek().is_some()
            && late.all(|group| {
                group.blocked_until() > time.elapsed
                    || !matches!(group.limit_status(time.elapsed), LimitStatus::Open)
            })
    }

    /// Tasks without a group take turns with the groups. Returns how many groups have their turn before the tasks
    /// without a group of this priority.
    pub(crate) fn ahead_of_ungrouped(&self, priority: u8) -> usize {
        let own = self.slots[0].as_ref().map_or(0, |group| group.tags.get(priority));
        let tag = own.max(self.virtual_times.get(priority));
        let key = Key { class: priority, tag, at: Millis(0), number: 0, priority };
        self.ready.before(key).take(AHEAD_COUNTED_MAX).count()
    }

    /// Returns why no task of a group is delivered at this time, or `None` if there is no such group. Times in the
    /// answer are wall-clock time.
    pub(crate) fn explain(&self, number: GroupNumber, time: BucketTime) -> Option<Reason> {
        let (group, now) = (self.get(number)?, time.elapsed);
        let Some(due) = group.first_due() else { return Some(Reason::Empty) };
        if due > time.wall {
            return Some(Reason::NotDue { until: due });
        }
        let (leased, serial) = (group.leased, group.limits.serial);
        Some(match group.limit_status(now) {
            LimitStatus::Full { limit } => Reason::Full { leased, limit, serial },
            _ if group.blocked_until() > now => Reason::Slowed { until: time.wall_at(group.blocked_until()) },
            LimitStatus::Token { at } => Reason::Rate { until: time.wall_at(at) },
            LimitStatus::Open => {
                let key = group.eligibility(number.0, self.ageing, self.ahead_ms, now).ready?;
                let ahead = self.ready.before(key).filter(|other| other.number != number.0);
                Reason::Ready { class: key.class, ahead: ahead.take(AHEAD_COUNTED_MAX).count() }
            }
        })
    }
}
