//! Waiting tasks counted by due time.
//!
//! "How many tasks of this queue are due within the next hour?" must cost the same with ten waiting tasks and with
//! ten million. So the counts are kept up to date, per *step* of ten seconds:
//!
//! ```text
//!    passed            current      one row `W` for each later step that has tasks
//!   ──────────────────┼────────────┼────────┼────────┼──── … ──▶ due time
//!                     step         step + 1
//! ```
//! All steps that are over share one number, `passed`. The step that contains the present has another one,
//! `current`. Both are in the queue's record, which every entry writes anyway, so a task that is due at once costs
//! nothing extra. Each later step has a row, which is written at most once per entry.
//!
//! The next hour can still have 360 rows, and the survey asks every few seconds about every queue. So a queue remembers
//! the sums that were asked for last, and keeps them right when tasks come and go. The next reader only adds the rows
//! that time has passed over since.
//!
//! # Invariants
//! - `passed`, `current` and the rows add up to the number of waiting tasks.
//! - The current step changes only when the record is written. It is never later than the wall clock, and goes
//!   back with it.
//! # Caveats
//! - If no entry concerns a queue for a while, its current step stays behind. Then a reader also adds up the rows
//!   of the steps since.

use std::cell::Cell;
use std::collections::BTreeMap;

use z4_machine::ReadExt as _;
use z4_types::Millis;

use crate::codec::{ByteReader, MalformedBytes};
use crate::rows::{CountedDue, key};
use crate::{ReplicaFault, RowReader, RowStore};

/// The length of the steps in which waiting tasks are counted by due time, in milliseconds.
pub(crate) const STEP_MS: u64 = 10_000;

/// Waiting tasks are counted by due time, and the counts of past times have to be added together. This is how many
/// of these counts one log entry may read. Later entries do the rest.
const FOLDED_PER_ENTRY: usize = 64;

/// The waiting tasks of one queue, counted by due time in steps of ten seconds.
#[derive(Debug, Default)]
pub(crate) struct DueHistogram {
    pub(crate) counted: CountedDue,
    /// Changes to the counts of later steps that are not written to storage yet. Invariant: empty between log
    /// entries.
    pub(crate) changes: BTreeMap<u64, i64>,
    /// What [`DueHistogram::sums`] has found last time. This is only a cache, and no row depends on it.
    sums: Cell<Option<[Sum; SUMS]>>,
}

/// For how many steps [`DueHistogram::sums`] is asked.
const SUMS: usize = 5;

/// How many waiting tasks are due by the end of a step.
#[derive(Debug, Clone, Copy)]
struct Sum {
    step: u64,
    tasks: u64,
    /// Invariant: no step after `step` and before this one has tasks.
    next: u64,
}

impl From<CountedDue> for DueHistogram {
    fn from(counted: CountedDue) -> Self {
        Self { counted, ..Self::default() }
    }
}

/// Returns the number of the ten-second step that contains a time.
pub(crate) fn step_of(at: Millis) -> u64 {
    at.0 / STEP_MS
}

fn plus(count: &mut u64, change: i64) -> Result<(), ReplicaFault> {
    *count = count
        .checked_add_signed(change)
        .ok_or_else(|| ReplicaFault::corrupt("there are more waiting tasks than were counted by due time"))?;
    Ok(())
}

impl DueHistogram {
    /// Adds `change` to the count of the tasks that are due at `at`: 1 when a task begins to wait, -1 when it stops
    /// waiting.
    #[inline]
    pub(crate) fn count(&mut self, at: Millis, change: i64) -> Result<(), ReplicaFault> {
        let step = step_of(at);
        if let Some(sums) = self.sums.get_mut() {
            for sum in sums {
                if step <= sum.step {
                    // Only some replicas have this cache, so it must not make an entry fail.
                    sum.tasks = sum.tasks.saturating_add_signed(change);
                } else {
                    sum.next = sum.next.min(step);
                }
            }
        }
        match step.cmp(&self.counted.step) {
            std::cmp::Ordering::Less => plus(&mut self.counted.passed, change),
            std::cmp::Ordering::Equal => plus(&mut self.counted.current, change),
            std::cmp::Ordering::Greater => {
                *self.changes.entry(step).or_default() += change;
                Ok(())
            }
        }
    }

    /// Makes the step that contains `now` the current one, and writes the counts that have changed.
    pub(crate) fn write(
        &mut self,
        store: &mut dyn RowStore,
        queue: u32,
        now: Millis,
    ) -> Result<(), ReplicaFault> {
        let present = step_of(now);
        if present > self.counted.step {
            self.fold(store, queue, present)?;
        }
        for (step, change) in std::mem::take(&mut self.changes) {
            if change == 0 {
                continue;
            }
            let key = key::step(queue, step);
            let mut count = store.get(&key)?.map_or(Ok(0), |value| read_count(&value))?;
            plus(&mut count, change)?;
            if count == 0 {
                store.delete(&key);
            } else {
                store.put(&key, &count.to_le_bytes());
            }
        }
        Ok(())
    }

    /// Tasks are counted in steps of ten seconds. Makes `present` the current step, and adds the counts of all
    /// steps before it together. If there are more than one log entry may read, an earlier step becomes the current
    /// one.
    fn fold(&mut self, store: &mut dyn RowStore, queue: u32, present: u64) -> Result<(), ReplicaFault> {
        let mut rows = rows(store, queue, self.counted.step + 1, present, FOLDED_PER_ENTRY + 1)?;
        let step = if rows.len() > FOLDED_PER_ENTRY {
            rows.truncate(FOLDED_PER_ENTRY);
            rows[FOLDED_PER_ENTRY - 1].0
        } else {
            present
        };
        let CountedDue { passed, current, .. } = self.counted;
        self.counted = CountedDue { step, passed: passed + current, current: 0 };
        for (of, count) in rows {
            store.delete(&key::step(queue, of));
            let to = if of < step { &mut self.counted.passed } else { &mut self.counted.current };
            *to += count;
        }
        let later = self.changes.split_off(&(step + 1));
        for (of, change) in std::mem::replace(&mut self.changes, later) {
            let to = if of < step { &mut self.counted.passed } else { &mut self.counted.current };
            plus(to, change)?;
        }
        Ok(())
    }

    /// Returns the number of waiting tasks for each ten-second step that has any, up to step `last`. All tasks of
    /// steps before the current one are counted together, under the step just before the current one.
    pub(crate) fn counts(
        &self,
        store: &dyn RowReader,
        queue: u32,
        last: u64,
    ) -> Result<BTreeMap<u64, u64>, ReplicaFault> {
        let CountedDue { step, passed, current } = self.counted;
        let mut counts: BTreeMap<u64, u64> =
            rows(store, queue, step + 1, last, usize::MAX)?.into_iter().collect();
        *counts.entry(step).or_default() += current;
        *counts.entry(step.saturating_sub(1)).or_default() += passed;
        for (&of, &change) in self.changes.range(..=last) {
            plus(counts.entry(of).or_default(), change)?;
        }
        Ok(counts)
    }

    /// Returns how many waiting tasks are due by the end of each of these steps. They must be in ascending order, and
    /// none may be before the last step that has passed. Call this only between log entries.
    pub(crate) fn sums(
        &self,
        store: &dyn RowReader,
        queue: u32,
        lasts: [u64; SUMS],
    ) -> Result<[u64; SUMS], ReplicaFault> {
        let CountedDue { step, passed, current } = self.counted;
        // The rows of earlier steps are gone, so no sum can go on from there.
        let mut known = Sum { step, tasks: passed + current, next: step + 1 };
        let mut sums = self.sums.get().unwrap_or([known; SUMS]);
        let mut found = [passed; SUMS];
        for (at, last) in lasts.into_iter().enumerate().filter(|(_, last)| *last >= step) {
            if (known.step..=last).contains(&sums[at].step) && sums[at].next >= known.next {
                known = sums[at];
            }
            known = known.up_to(store, queue, last)?;
            (sums[at], found[at]) = (known, known.tasks);
        }
        self.sums.set(Some(sums));
        Ok(found)
    }

    /// Compares the counts by due time with `due`, the true number of tasks in each ten-second step. Returns an
    /// error that describes the first difference.
    pub(crate) fn check(
        &self,
        store: &dyn RowReader,
        queue: u32,
        due: &BTreeMap<u64, u64>,
    ) -> Result<(), String> {
        let CountedDue { step, passed, current } = self.counted;
        let sum = |range: &mut dyn Iterator<Item = (&u64, &u64)>| range.map(|(_, count)| count).sum::<u64>();
        let rows = rows(store, queue, 0, u64::MAX, usize::MAX).map_err(|fault| fault.what)?;
        let mut later: BTreeMap<u64, i64> =
            rows.into_iter().map(|(of, count)| (of, i64::try_from(count).unwrap_or(i64::MAX))).collect();
        for (of, change) in &self.changes {
            *later.entry(*of).or_default() += change;
        }
        let expected: BTreeMap<u64, i64> = due
            .range(step + 1..)
            .map(|(of, count)| (*of, i64::try_from(*count).unwrap_or(i64::MAX)))
            .collect();
        if passed != sum(&mut due.range(..step)) || current != due.get(&step).copied().unwrap_or(0) {
            return Err(format!("queue {queue}: {:?}, counted {due:?}", self.counted));
        }
        for known in self.sums.get().into_iter().flatten() {
            let next = due.range(known.step + 1..).next().map_or(u64::MAX, |(of, _)| *of);
            if known.tasks != sum(&mut due.range(..=known.step)) || known.next > next {
                return Err(format!("queue {queue}: remembered {known:?}, counted {due:?}"));
            }
        }
        if later != expected {
            return Err(format!("queue {queue}: steps {later:?}, counted {expected:?}"));
        }
        Ok(())
    }
}

impl Sum {
    /// Returns the sum for the step `last`, which is not before the step of this one.
    fn up_to(self, store: &dyn RowReader, queue: u32, last: u64) -> Result<Self, ReplicaFault> {
        if last < self.next {
            return Ok(Self { step: last, ..self });
        }
        let mut sum = Self { step: last, tasks: self.tasks, next: u64::MAX };
        each_row(store, queue, self.next, u64::MAX, |step, count| {
            if step <= last {
                sum.tasks += count;
            } else {
                sum.next = step;
            }
            step <= last
        })?;
        Ok(sum)
    }
}

/// Returns how many tasks are stored as due in each ten-second step from `from` to `last`, as pairs of step and
/// count. Returns at most `limit` pairs.
fn rows(
    store: &dyn RowReader,
    queue: u32,
    from: u64,
    last: u64,
    limit: usize,
) -> Result<Vec<(u64, u64)>, ReplicaFault> {
    let mut rows = Vec::new();
    each_row(store, queue, from, last, |step, count| {
        rows.push((step, count));
        rows.len() < limit
    })?;
    Ok(rows)
}

/// Visits the stored steps from `from` to `last` with their counts, as long as `visit` returns true.
pub(crate) fn each_row(
    store: &dyn RowReader,
    queue: u32,
    from: u64,
    last: u64,
    mut visit: impl FnMut(u64, u64) -> bool,
) -> Result<(), ReplicaFault> {
    let to = match last.checked_add(1) {
        Some(end) => key::step(queue, end),
        None => key::step(queue + 1, 0),
    };
    if from > last {
        return Ok(());
    }
    store.try_scan(&key::step(queue, from), &to, |key, value| {
        Ok(visit(key::read_step(key)?, read_count(value)?))
    })
}

pub(crate) fn read_count(value: &[u8]) -> Result<u64, MalformedBytes> {
    ByteReader::new(value).u64("step count")
}
