//! What a shard does when somebody changes the wall clock.
//!
//! Waiting tasks are sorted by the wall clock time at which they are due. So a task with a date ("deliver at
//! 8:00") is always right, in whichever direction the clock is changed, and without any work. Two kinds of tasks
//! are not right any more and must be moved in the rows:
//!
//! ```text
//!                              clock set forward                clock set back
//!   due at a date              due, if the date has come        waits for the date again
//!   waiting for its retry      moved: waits as long as planned  moved: waits as long as planned
//!   already due, has no date   nothing to do                    moved: stays due
//! ```
//! - **Retries.** A task that failed waits for a duration, say ten minutes. Its place in the row order was
//!   computed from that duration and the old clock. The rows `r` list these tasks. Until all of them have been
//!   moved, the bucket leases no tasks: after a change forward, some would be delivered too early.
//! - **Tasks that were due.** A task without a date is due when it is created, say at 12:00. If the clock is then
//!   set back to 11:00, the task would have to wait for an hour. So it is moved to 11:00. Moving a task twice does
//!   no harm.
//! - **Serial groups.** Moving tasks to one time would lose their order. So in a queue with serial groups, all due and
//!   leased tasks move back by as much as the clock, and the queue delivers nothing until they have.
//!
//! There can be millions of such tasks, so each entry moves only a limited number.
//!
//! # Invariants
//! - Only tasks that were created before the change are moved. The counter in a task's id tells; the time in the
//!   id may be out of order after such a change.
//! # Caveats
//! - When the clock is set back, the entry that notices it counts the due tasks of every queue again. It reads the
//!   keys of all tasks between the new time and the old one, which takes a third of a second for a million tasks.
//! - A task that still waits for its delay keeps its due time when the clock is set back, so it waits longer.
//!
//! Source: ADR-0012.

use z4_machine::ReadExt as _;
use z4_types::{ClusterVersion, DurationMs, Millis, TaskId, TaskState};

use crate::bucket::Bucket;
use crate::clock::BucketTime;
use crate::lifecycle::index::FoundTask;
use crate::queue::Queue;
use crate::reads::in_line;
use crate::rows::{State, StepBack, key};
use crate::{ReplicaFault, RowStore};

impl Bucket {
    /// Notes that somebody has changed the wall clock. Waiting tasks are sorted by due time, so some are now in the
    /// wrong place; the next log entries move them. `before` is the time before the change, as this bucket counts
    /// it.
    pub(crate) fn clock_changed(
        &mut self,
        store: &mut dyn RowStore,
        before: BucketTime,
    ) -> Result<(), ReplicaFault> {
        let time = self.time();
        // What the wall clock would show now if nobody had changed it.
        let unset = before.wall_at(time.elapsed);
        self.meta.moves.retries = Some(TaskId::new(Millis(0), self.first_queue(), 0));
        if time.wall < unset {
            let (made_before, after) = (self.meta.next_counter, time.wall);
            let done = (after, TaskId(u128::MAX));
            self.meta.moves.remember(StepBack {
                before: unset,
                after,
                made_before,
                queue: self.first_queue(),
                done,
            });
            self.shift_leased_tasks(store, unset.since(after))?;
        }
        for number in self.queues.numbers() {
            let Some(queue) = self.queues.get_mut(number) else { continue };
            if let Some(groups) = &mut queue.groups {
                groups.step(time.ahead_ms(), time.elapsed);
            }
            self.recount(store, number)?;
            self.touch(number)?;
        }
        Ok(())
    }

    /// Returns whether a queue must not deliver yet, because some of its tasks would come too early or out of order.
    #[inline]
    pub(crate) fn is_reordering(&self, queue: &Queue) -> bool {
        self.meta.moves.moves_retries() || (self.meta.moves.is_pending() && self.keeps_order(queue))
    }

    fn keeps_order(&self, queue: &Queue) -> bool {
        self.version >= ClusterVersion::THIRD
            && (queue.effective.group_serial
                || queue.group_settings.values().any(|group| group.serial == Some(true)))
    }

    /// Moves the places to which leased tasks return, so that they stay ahead of the rest of their serial groups.
    fn shift_leased_tasks(
        &mut self,
        store: &mut dyn RowStore,
        shift: DurationMs,
    ) -> Result<(), ReplicaFault> {
        let mut leased = Vec::new();
        for (number, _) in self.queues.iter().filter(|(_, queue)| self.keeps_order(queue)) {
            let [from, to] = [number, number + 1].map(|queue| key::leased(TaskId::new(Millis(0), queue, 0)));
            store.try_scan(&from, &to, |key, value| {
                let id = key::read_id(key)?;
                leased.push((id, State::read(id, value)?.0));
                Ok(true)
            })?;
        }

        for (id, before) in leased {
            let texts = self.texts(store, id)?;
            let state = State { next_try: shifted(before.next_try, shift), ..before };
            self.write_state(store, id, Some(&before), &state, texts.as_texts());
        }
        Ok(())
    }

    /// Moves some of the tasks that are in the wrong place in the order by due time, because the wall clock was
    /// changed. Looks at no more than `limit` tasks, and returns how many it looked at.
    pub(crate) fn move_some(
        &mut self,
        store: &mut dyn RowStore,
        limit: usize,
    ) -> Result<usize, ReplicaFault> {
        if let Some(from) = self.meta.moves.retries {
            return self.move_retries(store, from, limit);
        }
        let Some(&step) = self.meta.moves.back.first() else { return Ok(0) };
        let (looked_at, left) = self.move_back(store, step, limit)?;
        match left {
            Some(left) => self.meta.moves.back[0] = left,
            None => drop(self.meta.moves.back.remove(0)),
        }

        // Wake the consumers of the queues that were closed until now.
        if !self.meta.moves.is_pending() {
            let closed = Vec::from_iter(
                self.queues.iter().filter(|(_, queue)| self.keeps_order(queue)).map(|(number, _)| number),
            );
            closed.into_iter().try_for_each(|number| self.touch(number))?;
        }
        Ok(looked_at)
    }

    fn move_retries(
        &mut self,
        store: &mut dyn RowStore,
        from: TaskId,
        limit: usize,
    ) -> Result<usize, ReplicaFault> {
        let mut found = Vec::new();
        store.try_scan(&key::retry(from), &key::span(b'r', self.id)[1], |key, _| {
            found.push(key::read_id(key)?);
            Ok(found.len() < limit)
        })?;

        for &id in &found {
            let task = self.find(store, id)?;
            let task = task.filter(|task| task.state.phase() == TaskState::Waiting);
            let (retry_at, task) =
                task.and_then(|task| Some((task.state.retry_at?, task))).ok_or_else(|| {
                    ReplicaFault::corrupt(format!("task {id} is listed as waiting for a retry, but is not"))
                })?;
            let place = self.time().wall_at(retry_at).min(Millis::MAX_NAMEABLE);
            self.replace(store, id, &task, place)?;
        }
        self.meta.moves.retries = match found.last() {
            Some(last) if found.len() == limit => Some(TaskId(last.0 + 1)),
            _ => None,
        };
        if self.meta.moves.retries.is_none() {
            // All queues were closed to consumers until now: wake those that wait.
            self.queues.numbers().into_iter().try_for_each(|number| self.touch(number))?;
        }
        Ok(found.len())
    }

    /// Moves some of the tasks that were already due when the clock was set back, so that they stay due. Returns
    /// how many tasks were checked, and what remains to be done.
    fn move_back(
        &mut self,
        store: &mut dyn RowStore,
        step: StepBack,
        limit: usize,
    ) -> Result<(usize, Option<StepBack>), ReplicaFault> {
        if step.queue - self.first_queue() >= self.queues.given_out() {
            return Ok((0, None));
        }
        let next = || Some(StepBack { queue: step.queue + 1, done: (step.after, TaskId(u128::MAX)), ..step });
        let Some(queue) = self.queues.get(step.queue) else { return Ok((0, next())) };
        if queue.stats.waiting == 0 {
            return Ok((0, next()));
        }

        // Older tasks must move too, or the shifted ones would overtake them.
        let shift = self.keeps_order(queue).then(|| step.before.since(step.after));
        let is_first_page = step.done == (step.after, TaskId(u128::MAX));
        let after = if shift.is_some() && is_first_page { (Millis(0), TaskId(0)) } else { step.done };
        let found = in_line(store, step.queue, after, Millis(step.before.0 + 1), limit)?;
        for &(_, id) in &found {
            let task = self.find(store, id)?;
            let task = task.ok_or_else(|| {
                ReplicaFault::corrupt(format!("task {id} is listed as waiting, but does not exist"))
            })?;
            let state = &task.state;
            // A failed task that holds up its serial group moves too, or later tasks of the group would overtake
            // it.
            // A dated task that is still due moves too, or it would lose its place in the order.
            let is_still_due = shift.is_some() && state.next_try <= step.after;
            let moves = !state.is_dated || is_still_due || state.holds_group_until().is_some();
            if id.counter() < step.made_before && moves && state.retry_at.is_none() {
                let place = shift.map_or(step.after, |shift| shifted(state.next_try, shift));
                self.replace(store, id, &task, place)?;
            }
        }
        let left = match found.last() {
            Some(&done) if found.len() == limit => Some(StepBack { done, ..step }),
            _ => next(),
        };
        Ok((found.len(), left))
    }

    /// Changes the due time of a waiting task, which also changes its place in the order of its queue.
    fn replace(
        &mut self,
        store: &mut dyn RowStore,
        id: TaskId,
        task: &FoundTask,
        place: Millis,
    ) -> Result<(), ReplicaFault> {
        let mut state = task.state;
        if state.next_try == place {
            return Ok(());
        }
        let texts = if task.has_state { self.texts(store, id)? } else { Default::default() };
        self.unschedule(store, id, &state)?;
        state = State { next_try: place, ..state.unparked() };
        self.write_state(store, id, task.has_state.then_some(&task.state), &state, texts.as_texts());
        self.schedule(store, id, &FoundTask { state, has_state: true })?;
        state.holds_group_until().map_or(Ok(()), |until| self.hold_group(store, id, &state, until))
    }
}

/// Returns the new place of a due task. It is a millisecond earlier still, to stay ahead of a push in the same entry.
fn shifted(place: Millis, shift: DurationMs) -> Millis {
    Millis(place.0.saturating_sub(shift.0 + 1))
}
