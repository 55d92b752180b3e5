//! How many tasks of a queue are due now, and how many will be soon.
//!
//! `steps` counts the waiting tasks for each step of ten seconds. Only within the current step do we have to look
//! at single tasks.

use std::collections::BTreeMap;

use z4_machine::ReadExt as _;
use z4_types::{DurationMs, Millis, QueueName};

use crate::bucket::Bucket;
use crate::counts::due_counts::{STEP_MS, read_count, step_of};
use crate::counts::stats::DueCounts;
use crate::rows::{CountedDue, key};
use crate::{ReplicaFault, RowReader};

/// Tasks are counted by due time in steps of ten seconds. This is how many tasks of the current step are read at
/// most, to find out which of them are due already.
const LOOKED_AT_MAX: u64 = 1_000;

impl Bucket {
    /// Corrects the number of due tasks of a queue after the wall clock was set back: tasks that were due may not
    /// be due any more.
    pub(crate) fn recount(&mut self, store: &dyn RowReader, number: u32) -> Result<(), ReplicaFault> {
        let present = step_of(self.time().wall);
        let CountedDue { step, passed, current } = self.queue(number)?.steps.counted;
        if step <= present {
            return Ok(());
        }
        let mut counts = self.due_between(store, number, present, step)?;
        let later: u64 = counts.values().sum();
        let passed = (passed + current).checked_sub(later).ok_or_else(|| {
            ReplicaFault::corrupt(format!("queue {number} has more waiting tasks than it counts"))
        })?;
        let current = counts.remove(&present).unwrap_or(0);
        let steps = &mut self.queue_mut(number)?.steps;
        steps.counted = CountedDue { step: present, passed, current };
        for (of, count) in counts {
            *steps.changes.entry(of).or_default() += i64::try_from(count).unwrap_or(i64::MAX);
        }
        Ok(())
    }

    /// Returns how many waiting tasks of a queue are due in each step of ten seconds, from step `first` to step
    /// `last`. Steps without tasks are left out.
    fn due_between(
        &self,
        store: &dyn RowReader,
        number: u32,
        first: u64,
        last: u64,
    ) -> Result<BTreeMap<u64, u64>, ReplicaFault> {
        let (from, to) = (Millis(first * STEP_MS), Millis((last + 1) * STEP_MS));
        let mut counts = BTreeMap::new();
        let mut add = |at: Millis, count: u64| {
            *counts.entry(step_of(at)).or_default() += count;
            Ok(true)
        };

        let none = z4_types::TaskId(0);
        for line in &self.queue(number)?.lines {
            let [from, to] = [from, to].map(|at| key::schedule(number, line.priority, at, none));
            store.try_scan(&from, &to, |key, _| add(key::read_schedule(key)?.0, 1))?;
        }

        // Tasks with a group are in one of two other indexes.
        store.try_scan(&key::timed(number, from, none), &key::timed(number, to, none), |key, _| {
            add(key::read_timed(key)?.0, 1)
        })?;
        let first_made = |at| key::prompt(number, z4_types::TaskId::new(at, 0, 0));
        store.try_scan(&first_made(from), &first_made(to), |key, value| {
            add(key::read_prompt(key)?.created_at(), read_count(value)?)
        })?;
        Ok(counts)
    }

    /// Returns how many tasks of a queue are due by the end of the ten-second step that contains `now`.
    pub(crate) fn due_at_most(
        &self,
        store: &dyn RowReader,
        queue: &QueueName,
        now: Millis,
    ) -> Result<u64, ReplicaFault> {
        let Some((number, queue)) = self.named(queue.as_str()) else { return Ok(0) };
        Ok(queue.steps.counts(store, number, step_of(now))?.values().sum())
    }

    /// Returns how many tasks of a queue are due at `now` and how many will be soon, or `None` if there is no such
    /// queue. Tasks are counted in steps of ten seconds: this reads at most one row for each step of the next hour that
    /// has tasks, and a limited number of tasks in the current step.
    ///
    /// # Errors
    /// If storage fails.
    pub(crate) fn due(
        &self,
        store: &dyn RowReader,
        queue: &QueueName,
        now: Millis,
    ) -> Result<Option<DueCounts>, ReplicaFault> {
        self.named(queue.as_str()).map(|(number, _)| self.due_of(store, number, now)).transpose()
    }

    /// Does the same as [`Bucket::due`] for the queue with this number.
    pub(crate) fn due_of(
        &self,
        store: &dyn RowReader,
        number: u32,
        now: Millis,
    ) -> Result<DueCounts, ReplicaFault> {
        let queue = self.queue(number)?;
        if queue.stats.waiting == 0 {
            return Ok(DueCounts::default());
        }
        let now = now.max(self.time().wall);
        let present = step_of(now);
        let within = |minutes: u64| step_of(now + DurationMs::from_secs(60 * minutes));
        let lasts = [present.saturating_sub(1), present, within(1), within(5), within(60)];
        let [passed, by_present, by_1_minute, by_5_minutes, by_60_minutes] =
            queue.steps.sums(store, number, lasts)?;
        let oldest_due = self.earliest(store, number)?.filter(|at| *at <= now);
        let due = match oldest_due {
            None => 0,
            Some(_) if present > 0 && by_present == passed => passed,
            Some(_) => {
                let priorities = queue.lines.iter().filter(|line| line.waiting > 0).map(|line| line.priority);
                let soon = due_later_in_step(store, number, priorities, !queue.grouped.is_empty(), now)?;
                by_present.saturating_sub(soon)
            }
        };
        Ok(DueCounts {
            due,
            in_1_minute: by_1_minute - due,
            in_5_minutes: by_5_minutes - due,
            in_60_minutes: by_60_minutes - due,
            oldest_due,
        })
    }
}

/// Returns how many tasks will become due between `now` and the end of the current step of ten seconds. `priorities`
/// are those of the waiting tasks without a group. Stops counting at [`LOOKED_AT_MAX`].
pub(crate) fn due_later_in_step(
    store: &dyn RowReader,
    number: u32,
    priorities: impl Iterator<Item = u8>,
    has_groups: bool,
    now: Millis,
) -> Result<u64, ReplicaFault> {
    let end = Millis((step_of(now) + 1) * STEP_MS);
    let mut found = 0;
    for priority in priorities {
        let from = key::schedule(number, priority, now + DurationMs(1), z4_types::TaskId(0));
        let to = key::schedule(number, priority, end, z4_types::TaskId(0));
        store.scan(&from, Some(&to), &mut |_, _| {
            found += 1;
            found < LOOKED_AT_MAX
        })?;
        if found >= LOOKED_AT_MAX {
            return Ok(found);
        }
    }
    if has_groups {
        let from = key::timed(number, now + DurationMs(1), z4_types::TaskId(0));
        store.scan(&from, Some(&key::timed(number, end, z4_types::TaskId(0))), &mut |_, _| {
            found += 1;
            found < LOOKED_AT_MAX
        })?;
    }
    Ok(found)
}
