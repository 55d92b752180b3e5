//! The next few tasks of the lines that are being served, kept from one lease to the next.
//!
//! With ten thousand groups, a lease takes one task of each, and a group's next turn is a hundred leases away. A scan
//! for each task would be most of the cost of a lease: it searches every layer and every run. Reading a few more rows
//! then costs little.
//!
//! # Invariants
//! - From each of its tasks that is still waiting, a front has exactly the tasks that follow in the line.
//! - This is only a cache. Losing it in a restart does not affect any result.

use std::collections::BTreeMap;

use super::{GroupLine, scan};
use crate::rows::ScheduledRow;
use crate::rows::head::IndexPoint;
use crate::{ReplicaFault, RowReader};

/// How many tasks are read in advance for one line, and for the groups of a whole shard. Each takes 64 bytes.
const LINE_TASKS_MAX: usize = 12;
const SHARD_TASKS_MAX: usize = 1 << 17;

/// See the documentation of the module.
#[derive(Debug, Default)]
pub(crate) struct ChunkFronts {
    lines: BTreeMap<GroupLine, Vec<(IndexPoint, ScheduledRow)>>,
    /// How many more tasks a scan reads than it was asked for.
    extra: usize,
}

impl ChunkFronts {
    /// Limits the memory, by the number of groups in this bucket and in its shard.
    pub(crate) fn fit(&mut self, groups_here: usize, groups_in_shard: usize) {
        self.extra = (SHARD_TASKS_MAX / groups_in_shard.max(1)).min(LINE_TASKS_MAX);
        // Fronts are left behind by cancels, and when a more urgent line takes over.
        if self.lines.len() > 2 * groups_here {
            self.lines.clear();
        }
    }

    /// Notes that a task was added to a line, or was removed from its middle.
    #[inline]
    pub(super) fn changed(&mut self, line: GroupLine, point: IndexPoint) {
        if let Some(front) = self.lines.get_mut(&line) {
            front.truncate(front.partition_point(|(at, _)| *at < point));
        }
    }

    /// Returns whether [`ChunkFronts::read`] needs no scan for the same arguments.
    pub(crate) fn has(&self, line: GroupLine, from: IndexPoint, count: usize) -> bool {
        self.lines.get(&line).is_some_and(|front| rest(front, from).len() >= count)
    }

    /// Appends up to `count` waiting tasks to `rows`, starting at `from`, which is not before the first of the line.
    pub(crate) fn read(
        &mut self,
        store: &dyn RowReader,
        line: GroupLine,
        from: IndexPoint,
        count: usize,
        rows: &mut Vec<(IndexPoint, ScheduledRow)>,
    ) -> Result<(), ReplicaFault> {
        if let Some(known) = self.lines.get(&line).and_then(|front| rest(front, from).get(..count)) {
            rows.extend_from_slice(known);
            // A lease asks for one more than it takes, unless this is the last task of the line.
            if count == 1 {
                self.lines.remove(&line);
            }
            return Ok(());
        }

        // If a lease takes many tasks of one line, its scan costs little for each of them.
        let extra = if (2..self.extra).contains(&count) { self.extra } else { 0 };
        let begin = rows.len();
        scan(store, line, from, &mut |point, row| {
            rows.push((point, row));
            rows.len() < begin + count + extra
        })?;
        if extra > 0 {
            self.lines.insert(line, rows[begin..].to_vec());
        } else {
            self.lines.remove(&line);
        }
        rows.truncate(begin + count);
        Ok(())
    }
}

/// Returns the part of a front that begins exactly at `from`.
fn rest(front: &[(IndexPoint, ScheduledRow)], from: IndexPoint) -> &[(IndexPoint, ScheduledRow)] {
    front.iter().position(|(at, _)| *at == from).map_or(&[], |at| &front[at..])
}
