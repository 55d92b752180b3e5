//! Groups whose tasks have to wait although they are due.
//!
//! This has two reasons: a failed task blocks its serial group until it is tried again, or a consumer has asked
//! for a pause of the group. If somebody says "run all these tasks now", such tasks are meant as well: running one
//! ends the wait. If no group has to wait, tasks that are due need not be looked at.

use std::collections::BTreeSet;

use z4_tasks::TaskInfo;
use z4_types::{BucketId, Failure, Millis, QueueName};

use crate::call::CallContext;
use crate::queues::GROUPS;

/// How many groups are read at a time.
const PAGE: usize = 1_000;

/// The groups of a queue that have to wait.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct BlockedGroups {
    /// The time at which the groups were read.
    now: Millis,
    /// Groups whose deliveries a consumer has stopped for a while.
    resting: BTreeSet<String>,
    /// Whether at least one group is blocked by a failed task.
    held: bool,
}

impl BlockedGroups {
    /// Reads which groups of a queue have to wait.
    pub(super) async fn of(call: CallContext<'_>, queue: &QueueName) -> Result<Self, Failure> {
        let mut blocked = Self::default();
        let mut after = None;
        loop {
            let (now, page) = call.ask(BucketId::of(queue), &GROUPS, (queue.clone(), after, PAGE)).await?;
            blocked.now = blocked.now.max(now);
            for group in page.groups {
                if group.waiting == 0 || group.blocked_until.is_none_or(|until| until <= now) {
                    continue;
                }
                match group.held_by {
                    Some(_) => blocked.held = true,
                    None => drop(blocked.resting.insert(group.name)),
                }
            }
            after = page.next;
            if after.is_none() {
                return Ok(blocked);
            }
        }
    }

    /// Returns whether any group has to wait.
    pub(super) fn is_any(&self) -> bool {
        self.held || !self.resting.is_empty()
    }

    /// Returns whether `task` cannot be delivered now because of its group.
    pub(super) fn makes_wait(&self, task: &TaskInfo) -> bool {
        let blocked = || task.group.as_ref().is_some_and(|group| self.resting.contains(group));
        task.next_try().is_some_and(|at| at > self.now) || blocked()
    }
}
