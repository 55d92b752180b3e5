//! Tasks that wait for others: such a task is blocked until all of them have ended. Then it either starts to wait for a
//! consumer, or is cancelled because one of them failed.
//!
//! The machine does not tell the waiting tasks about an end at once. Each entry delivers a limited number of these
//! notices at its end, and an `Advance` command delivers more. So the judge keeps, for each blocked task, the tasks it
//! waits for and those of them that have ended without a notice so far. If an entry could deliver all open notices,
//! they must have arrived when it ends. If there were too many, or if it is doubtful how a task ended, the judge reads
//! from the rows who was notified.
//!
//! # Invariants
//! - `blocked` holds exactly the tasks that wait for others. Each of them waits for at least one.
//! # Caveats
//! - Waiting for an ended task is allowed only if that task is still kept. The judge does not know this and accepts
//!   both answers.

use std::collections::{BTreeMap, BTreeSet};

use z4_tasks::command::{NewTask, OnDependencyFailure};
use z4_tasks::outcome::CommandRefusal;
use z4_tasks::{EventKind, RowReader, TaskMachine, WaitReason};
use z4_types::limits::REQUEST_WINDOW_MS;
use z4_types::{BucketId, Millis, QueueName, TaskId};

use super::TaskOracle;
use super::state::{ModelTaskState, TaskModel};
use crate::checks::{CheckResult, Violation, ensure};
use crate::report::CoverageCounts;

/// When an entry is applied, at least this many notices are delivered: a notice tells a waiting task that another
/// task has ended.
const NOTICES_PER_ENTRY: usize = 64;

/// The tasks that a blocked task waits for.
#[derive(Debug, Clone, Default)]
pub struct TaskDependencies {
    /// The tasks that have not ended yet, or whose end was not reported to the blocked task yet.
    pub on: BTreeSet<TaskId>,
    /// The tasks in `on` that have ended, and whether they succeeded. None if that is uncertain.
    pub ended: BTreeMap<TaskId, Option<bool>>,
    /// Whether the blocked task runs even if one of the tasks that it waits for fails.
    pub runs_anyway: bool,
}

impl TaskDependencies {
    /// Returns whether the blocked task will be cancelled because one of the tasks that it waits for has failed.
    fn fails(&self) -> bool {
        !self.runs_anyway && self.ended.values().any(|done| *done == Some(false))
    }

    fn is_unsure(&self) -> bool {
        self.ended.values().any(Option::is_none)
    }
}

/// Returns whether a task in this state counts as successful for the tasks that wait for it. `None`: it has not
/// ended, or that is uncertain.
fn is_done(state: ModelTaskState) -> Option<bool> {
    match state {
        ModelTaskState::Ended("something") => None,
        ModelTaskState::Ended(why) => Some(why == "its ack"),
        ModelTaskState::Dead => Some(false),
        _ => None,
    }
}

impl TaskOracle {
    /// Returns the tasks that wait for the task `id`.
    pub(super) fn behind(&self, id: TaskId) -> Vec<TaskId> {
        let waits = |other: &&TaskId| self.tasks[*other].waits.on.contains(&id);
        self.blocked.iter().filter(waits).copied().collect()
    }

    /// Returns which tasks a new task waits for, and whether that is certain.
    pub(super) fn waits_of(&self, id: TaskId, task: &NewTask) -> Result<(TaskDependencies, bool), Violation> {
        let runs_anyway = task.on_failure == OnDependencyFailure::Run;
        let (mut waits, mut sure) = (TaskDependencies { runs_anyway, ..TaskDependencies::default() }, true);
        for before in &task.after {
            let Some(known) = self.sure(*before) else {
                ensure!(
                    self.tasks.contains_key(before),
                    "AFTER",
                    "task {id} waits for {before}, which never existed"
                );
                (sure, _) = (false, waits.on.insert(*before));
                continue;
            };
            match (known.state, is_done(known.state)) {
                (ModelTaskState::Waiting | ModelTaskState::Blocked | ModelTaskState::Leased { .. }, _) => {
                    waits.on.insert(*before);
                }
                // The end of a task that is not stored is remembered for a limited time.
                _ if known.ended_at.is_some_and(|at| self.elapsed.since(at).0 >= REQUEST_WINDOW_MS) => {}
                (state, Some(false)) => ensure!(
                    runs_anyway,
                    "AFTER",
                    "task {id} was created although it must be cancelled if {before} fails, and that is {state:?}"
                ),
                _ => {}
            }
        }
        Ok((waits, sure))
    }

    /// Checks that a create request was refused for a good reason, which has to do with the tasks that the new task
    /// should wait for.
    pub(super) fn after_refused(
        &self,
        name: &QueueName,
        task: &NewTask,
        refusal: &CommandRefusal,
        reached: &mut CoverageCounts,
    ) -> CheckResult {
        let is_live = |id: &TaskId| self.sure(*id).is_some_and(|known| known.state.is_open());
        match refusal {
            CommandRefusal::AfterUnknown(id) | CommandRefusal::AfterForgotten(id) => {
                ensure!(
                    !is_live(id),
                    "AFTER",
                    "a create that waits for task {id} was refused as if it did not exist, but it is {:?}",
                    self.tasks[id].state
                );
                reached.reach("wait for an ended task refused");
            }
            CommandRefusal::AfterFailed(id) => {
                let key = task.key.as_ref().map(|key| key.name.as_str());
                let is_replaced = key.is_some_and(|key| self.holders(name, key).contains(id));
                let state = self.sure(*id).map(|known| known.state);
                let failed = state.is_none_or(|state| state == ModelTaskState::Dead || !state.is_open());
                let is_acked = state == Some(ModelTaskState::Ended("its ack"));
                ensure!(
                    task.on_failure == OnDependencyFailure::Cancel && (is_replaced || failed && !is_acked),
                    "AFTER",
                    "a create that waits for task {id} was refused as if it had failed, but it is {state:?}"
                );
                reached.reach("wait for a failed task refused");
            }
            CommandRefusal::AfterElsewhere(id) => {
                let queue = self.tasks.get(id).map(|task| &task.queue);
                ensure!(
                    queue.is_none_or(|queue| BucketId::of(queue) != BucketId::of(name)),
                    "AFTER",
                    "a create in queue {name} that waits for task {id} was refused, but both have the same bucket"
                );
                reached.reach("wait for a task of another bucket refused");
            }
            _ => {}
        }
        Ok(())
    }

    /// Notes that a task has ended, for all tasks that wait for it.
    pub(super) fn record_end(&mut self, id: TaskId, before: ModelTaskState) {
        let state = self.tasks[&id].state;
        if state == ModelTaskState::Blocked {
            self.blocked.insert(id);
        } else if self.blocked.remove(&id) {
            let waits = std::mem::take(&mut self.tasks.get_mut(&id).expect("it is judged").waits);
            for other in waits.on {
                self.touched_queues.insert(self.tasks[&other].queue.clone());
            }
        }
        let is_over = |state: ModelTaskState| state == ModelTaskState::Dead || !state.is_open();
        if is_over(before) || !is_over(state) {
            return;
        }
        for other in self.behind(id) {
            let task = self.tasks.get_mut(&other).expect("it waits");
            task.waits.ended.insert(id, is_done(state));
        }
    }

    /// Tells all waiting tasks which of the tasks they wait for have ended. This can end further tasks, whose ends
    /// are reported as well.
    pub(super) fn notify_all(&mut self, reached: &mut CoverageCounts) {
        loop {
            let hears = |id: &&TaskId| !self.tasks[*id].waits.ended.is_empty() && !self.doubted.contains(id);
            let Some(id) = self.blocked.iter().find(hears).copied() else { return };
            self.notify_one(id, reached);
        }
    }

    fn notify_one(&mut self, id: TaskId, reached: &mut CoverageCounts) {
        let waits = &self.tasks[&id].waits;
        if waits.is_unsure() {
            self.doubt(id);
            return;
        }
        if waits.fails() {
            self.change(id, |task| task.state = ModelTaskState::Ended("the end of one before it"));
            self.queue_of(id).stats.cancelled += 1;
            self.expect_event(id, EventKind::Cancelled);
            reached.reach("task cancelled because another failed");
            return;
        }
        let has_failed = waits.ended.values().any(|done| *done == Some(false));
        let now = self.now;
        let heard = std::mem::take(&mut self.tasks.get_mut(&id).expect("it waits").waits.ended);
        for other in heard.keys() {
            self.touched_queues.insert(self.tasks[other].queue.clone());
        }
        self.change(id, |task| {
            task.waits.on.retain(|other| !heard.contains_key(other));
            if task.waits.on.is_empty() {
                if !task.is_dated && task.due == id.created_at() {
                    task.due = now;
                }
                task.is_dated &= task.due >= now;
                (task.state, task.due) =
                    (ModelTaskState::Waiting, task.due.max(now).min(Millis::MAX_NAMEABLE));
            }
        });
        if self.tasks[&id].state == ModelTaskState::Waiting {
            self.expect_event(id, EventKind::Updated);
            reached.reach("task unblocked");
            if has_failed {
                reached.reach("task run although another failed");
            }
        }
    }

    /// Tells waiting tasks at the end of an entry which others have ended, if one entry can report all of these
    /// ends. Otherwise it is uncertain which tasks were told. That is also so if earlier entries have left some
    /// over, because an entry only works in the buckets that it uses.
    pub(super) fn notify_some(&mut self, has_old_notices: bool, reached: &mut CoverageCounts) {
        let edges: usize = self.blocked.iter().map(|id| self.tasks[id].waits.on.len()).sum();
        let are_few =
            edges <= NOTICES_PER_ENTRY || self.doubted.is_empty() && self.open_notices() <= NOTICES_PER_ENTRY;
        if are_few && !has_old_notices {
            self.notify_all(reached);
        } else {
            self.doubt_notified();
        }
    }

    /// Returns how many ends of tasks must still be reported to waiting tasks, including those that follow from
    /// these reports.
    pub(super) fn open_notices(&self) -> usize {
        let hears = |id: &&TaskId| !self.tasks[*id].waits.ended.is_empty();
        let mut next: Vec<TaskId> = self.blocked.iter().filter(hears).copied().collect();
        let mut count = next.iter().map(|id| self.tasks[id].waits.ended.len()).sum();
        let mut seen = BTreeSet::new();
        while let Some(id) = next.pop() {
            let waits = &self.tasks[&id].waits;
            if seen.insert(id) && (waits.fails() || !waits.runs_anyway && waits.ended.is_empty()) {
                let behind = self.behind(id);
                count += behind.len();
                next.extend(behind);
            }
        }
        count
    }

    /// Notes that the state of waiting tasks is uncertain if the end of another task must still be reported to them.
    /// It is then read from the rows.
    pub(super) fn doubt_notified(&mut self) {
        let hears = |id: &&TaskId| !self.tasks[*id].waits.ended.is_empty();
        let all: Vec<TaskId> = self.blocked.iter().filter(hears).copied().collect();
        all.into_iter().for_each(|id| self.doubt(id));
    }

    /// Notes that it is uncertain how a task has ended. The same then holds for the state of the tasks that wait for
    /// it.
    pub(super) fn doubt_behind(&mut self, id: TaskId) {
        self.behind(id).into_iter().for_each(|other| self.doubt(other));
    }

    /// Notes that all tasks are uncertain that wait for an uncertain one, also through others. An `Advance` may have
    /// told them of its end, and the next command of the same entry can show that.
    pub(super) fn spread_doubts(&mut self) {
        let mut next: Vec<TaskId> = self.doubted.iter().copied().collect();
        while let Some(id) = next.pop() {
            for other in self.behind(id) {
                if !self.doubted.contains(&other) {
                    self.doubt(other);
                    next.push(other);
                }
            }
        }
    }

    /// Reads from the rows which tasks a blocked task waits for.
    pub(super) fn adopt_waits(&mut self, machine: &TaskMachine, rows: &dyn RowReader, id: TaskId) {
        // We ask as if it were 1970. Otherwise an expired TTL would be given as the reason.
        let why = z4_tasks::explain(rows, machine, id, Millis(0).into()).expect("rows in memory can be read");
        let Some(WaitReason::Blocked { first, .. }) = why else { return };
        let on: BTreeSet<TaskId> = first.into_iter().collect();
        let over = |state: ModelTaskState| state == ModelTaskState::Dead || !state.is_open();
        let ended =
            on.iter().map(|other| (*other, self.tasks[other].state)).filter(|(_, state)| over(*state));
        let ended = ended.map(|(other, state)| (other, is_done(state))).collect();
        let waits = &mut self.tasks.get_mut(&id).expect("it is judged").waits;
        (waits.on, waits.ended) = (on, ended);
    }

    /// Returns how many waiting tasks the tasks of this queue hold up. A waiting task counts once for each task that
    /// it waits for.
    pub(super) fn awaited(&self, name: &QueueName) -> u64 {
        let waits = self.blocked.iter().flat_map(|id| &self.tasks[id].waits.on);
        waits.filter(|id| self.tasks[*id].queue == *name).count() as u64
    }
}

/// Checks that a blocked task waits for as many others as its row says.
pub(super) fn compare_waits(id: TaskId, task: &TaskModel, blockers: u32) -> CheckResult {
    let known = &task.waits.on;
    ensure!(
        blockers as usize == known.len() && blockers > 0,
        "AFTER",
        "task {id} waits for {blockers} others but must wait for {known:?}"
    );
    Ok(())
}
