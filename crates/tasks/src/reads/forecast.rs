//! Counts the waiting tasks of a queue by the period in which they come due.
//!
//! The tasks are already counted in steps of ten seconds (`crate::steps`), so this only adds up steps. It reads one row
//! for each step that has tasks, up to the end of the last period. Only the present step has both due tasks and others,
//! and there we look at single tasks, as the counters of a queue do (`crate::due`).

use serde::{Deserialize, Serialize};
use z4_types::{BucketId, DurationMs, Millis, QueueName};

use super::{queue_number, time};
use crate::counts::due::due_later_in_step;
use crate::counts::due_counts::{STEP_MS, each_row, step_of};
use crate::rows::{CountedDue, QueueRecord, key};
use crate::{ReplicaFault, RowReader};

/// A row of periods of equal length, one directly after the other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForecastPeriods {
    /// Invariant: a multiple of [`ForecastPeriods::STEP`].
    from: Millis,
    /// Invariant: a multiple of [`ForecastPeriods::STEP`], and not zero.
    length: DurationMs,
    count: u32,
}

impl ForecastPeriods {
    /// Periods begin and end at multiples of this.
    pub const STEP: DurationMs = DurationMs(STEP_MS);

    /// Returns `count` periods. `from` and `length` are rounded down to whole steps, but a period has at least one.
    #[must_use]
    pub fn new(from: Millis, length: DurationMs, count: u32) -> Self {
        let length = DurationMs((length.0 / STEP_MS).max(1) * STEP_MS);
        Self { from: Millis(step_of(from) * STEP_MS), length, count }
    }

    /// Returns the number of periods.
    #[must_use]
    pub fn count(self) -> usize {
        self.count as usize
    }

    /// Returns when a period begins. The first one has the number 0.
    #[must_use]
    pub fn start_of(self, period: usize) -> Millis {
        Millis(self.from.0.saturating_add(self.length.0.saturating_mul(period as u64)))
    }

    /// Returns the number of the period that contains a time, if there is one.
    #[must_use]
    pub fn containing(self, at: Millis) -> Option<usize> {
        let period = at.0.checked_sub(self.from.0)? / self.length.0;
        (period < u64::from(self.count)).then_some(period as usize)
    }
}

/// When the waiting tasks of a queue come due. Those that do so between now and the first period are in none of the
/// numbers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DueForecast {
    /// Tasks that are due already, as in [`DueCounts`](crate::DueCounts).
    pub due: u64,
    /// The other tasks, for each period.
    pub periods: Vec<u64>,
    /// Tasks that come due after the last period.
    pub later: u64,
    /// How many rows were read. This tells how expensive the answer was.
    pub rows_read: u64,
}

/// Returns how many waiting tasks of a queue come due in each period, or `None` if the queue does not exist.
///
/// # Errors
/// If storage fails.
pub fn coming_due(
    store: &dyn RowReader,
    queue: &QueueName,
    periods: ForecastPeriods,
    now: Millis,
) -> Result<Option<DueForecast>, ReplicaFault> {
    let Some(number) = queue_number(store, queue)? else { return Ok(None) };
    let record = store
        .get(&key::queue(number))?
        .ok_or_else(|| ReplicaFault::corrupt(format!("queue {queue} has no record")))?;
    let QueueRecord { stats, counted: CountedDue { step, passed, current }, lines, grouped, .. } =
        QueueRecord::read(&record)?;
    let now = now.max(time(store, BucketId::of(queue))?.wall);
    let present = step_of(now);
    let last = step_of(periods.start_of(periods.count())).saturating_sub(1);
    let priorities = lines.iter().map(|(priority, _)| *priority);
    let soon = due_later_in_step(store, number, priorities, !grouped.is_empty(), now)?;

    let mut found =
        DueForecast { due: passed, periods: vec![0; periods.count()], later: stats.waiting, rows_read: soon };
    let mut add = |of: u64, tasks: u64| {
        // The record is only written when an entry concerns the queue, so there can be rows for steps that are over.
        let not_due = match of.cmp(&present) {
            std::cmp::Ordering::Less => 0,
            std::cmp::Ordering::Equal => soon.min(tasks),
            std::cmp::Ordering::Greater => tasks,
        };
        found.due += tasks - not_due;
        if let Some(period) = periods.containing(Millis(of * STEP_MS)) {
            found.periods[period] += not_due;
        }
        if of <= last {
            found.later = found.later.saturating_sub(not_due);
        }
        found.rows_read += 1;
        true
    };
    add(step, current);
    each_row(store, number, step + 1, last.max(present), add)?;
    found.later = found.later.saturating_sub(found.due);
    Ok(Some(found))
}
