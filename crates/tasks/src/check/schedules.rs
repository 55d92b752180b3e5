//! Checks the rows of schedules.

use std::collections::{BTreeMap, BTreeSet};

use z4_types::limits::SCHEDULE_HISTORY_MAX;
use z4_types::{TaskId, TaskState};

use super::{check_head, rows};
use crate::bucket::Bucket;
use crate::codec::MalformedBytes;
use crate::rows::key::{self, SlotTrigger};
use crate::rows::{Definition, Progress, read_fate};
use crate::schedule::slots::read_watch;
use crate::{ReplicaFault, RowReader};

fn text(malformed: MalformedBytes) -> String {
    ReplicaFault::from(malformed).what
}

impl Bucket {
    pub(super) fn check_schedules(&self, store: &dyn RowReader) -> Result<(), String> {
        let read = |letter| rows(store, letter, self.id).map_err(|fault| fault.what);
        let (mut definitions, mut waiting, mut watches) = (BTreeMap::new(), BTreeSet::new(), BTreeMap::new());
        for (key, value) in read(b's')? {
            let (queue, name) = key::read_schedule_of(&key).map_err(text)?;
            definitions.insert((queue, name.to_owned()), value);
        }
        let counted = definitions.len() as u64;
        ensure!(
            self.meta.schedules == counted,
            "there are {counted} schedules, but the bucket counts {}",
            self.meta.schedules
        );

        let times = read(b't')?;
        for (key, _) in &times {
            let (at, queue, waits, name) = key::read_slot(key).map_err(text)?;
            waiting.insert((queue, name.to_owned(), waits, at));
        }
        for (key, value) in read(b'i')? {
            let name = read_watch(&value).map_err(text)?;
            watches.insert(key::read_watch(&key).map_err(text)?, Box::from(name));
        }
        ensure!(
            watches == self.slots.watched,
            "the tasks that schedules wait for are {watches:?} on disk and {:?} in memory",
            self.slots.watched
        );
        let first = times.first().map(|(key, _)| key);
        if self.quarantine.is_empty() {
            check_head("slot", self.slots.head.get(), first, |key| {
                key::read_slot(key).map(|(at, ..)| (at.0, 0))
            })?;
        }

        let mut history: BTreeMap<(u32, String), Vec<u64>> = BTreeMap::new();
        let mut progress = BTreeMap::new();
        for (key, value) in read(b'h')? {
            let (queue, name, number) = key::read_history(&key).map_err(text)?;
            let schedule = (queue, name.to_owned());
            match number {
                None => drop(progress.insert(schedule, Progress::read(&value).map_err(text)?)),
                Some(number) => {
                    read_fate(number, &value).map_err(text)?;
                    history.entry(schedule).or_default().push(number);
                }
            }
        }
        ensure!(
            progress.keys().eq(definitions.keys()),
            "a schedule has no progress row, or the other way around"
        );
        for (schedule, progress) in &progress {
            let (queue, name) = schedule;
            self.queue(*queue).map_err(|fault| fault.what)?;
            let definition = Definition::read(&definitions[schedule]).map_err(text)?;
            let paused = definition.paused.is_some();
            ensure!(definition.etag > 0, "schedule {name} has etag 0");
            ensure!(!paused || progress.next.is_none(), "schedule {name} is paused, but has a next slot");

            if let Some(next) = progress.next {
                ensure!(next > progress.passed, "the next slot of schedule {name} has happened already");
                let row = (*queue, name.clone(), SlotTrigger::Next, next);
                ensure!(waiting.remove(&row), "schedule {name} has no row for its next slot");
            }
            if let Some(slot) = progress.buffered {
                match progress.watched {
                    Some(task) => {
                        let found = watches.remove(&task);
                        ensure!(
                            (task.queue(), &found) == (*queue, &Some(name.as_str().into())),
                            "schedule {name} waits for task {task}, but the watch row has {found:?}"
                        );
                        self.check_open(store, task)?;
                    }
                    None => {
                        let row = (*queue, name.clone(), SlotTrigger::Released, slot);
                        ensure!(
                            waiting.remove(&row),
                            "schedule {name} has no row for the slot that had to wait"
                        );
                    }
                }
            } else {
                ensure!(progress.watched.is_none(), "schedule {name} waits for a task, but no slot does");
            }
            let kept = progress.rows.saturating_sub(SCHEDULE_HISTORY_MAX)..progress.rows;
            let history = history.remove(schedule).unwrap_or_default();
            ensure!(
                history.iter().copied().eq(kept),
                "the history of schedule {name} has the wrong rows: {history:?}"
            );
        }
        ensure!(waiting.is_empty(), "slots without a schedule: {waiting:?}");
        ensure!(watches.is_empty(), "watch rows without a schedule: {watches:?}");
        ensure!(history.is_empty(), "histories without a schedule: {:?}", history.keys());
        Ok(())
    }

    fn check_open(&self, store: &dyn RowReader, task: TaskId) -> Result<(), String> {
        let info = crate::get(store, task).map_err(|fault| fault.what)?;
        let info = info.ok_or_else(|| format!("a schedule waits for task {task}, which does not exist"))?;
        let is_open = info.state != TaskState::Dead && !info.state.is_finished();
        ensure!(is_open, "a schedule waits for task {task}, which has ended");
        Ok(())
    }
}
