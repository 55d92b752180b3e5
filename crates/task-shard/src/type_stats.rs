//! Statistics of attempts, by queue and type, for all shards that a host leads or has led.
//!
//! A leader looks up the row of each task when it delivers it, and counts the attempt there when it ends
//! (`type_stats/running.rs`). All numbers can be added (`type_stats/stats.rs`), so whoever asks adds up the tables of
//! all hosts.
//!
//! # Invariants
//! - Each attempt is counted in exactly one row. If its type finds no room, that is the row for the *other* types of
//!   its queue. If the queue finds none either, it is the one row for all other queues.
//! - There are at most [`ROWS_MAX`] rows. One that is busy all day takes about 20 KB.
//! - The driver takes the lock once for a batch of tasks. Readers hold it only to copy rows, which share their past.
//! # Caveats
//! - The rows of a deleted queue stay for a day.
//!
//! Sources: ADR-0053.

mod running;
mod stats;
#[cfg(test)]
mod tests;
mod timeline;

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use z4_tasks::{CommonError, EndedAttempt, FailingAttempts, FailureTolerance, RecentOutcomes};
use z4_types::{DurationMs, Millis, QueueName, TaskId};

pub(crate) use running::RunningTasks;
pub use stats::{AttemptStats, DurationHistogram};
pub use timeline::{AttemptTimeline, TimelineResolution};

/// How many rows a host has.
const ROWS_MAX: usize = 2_000;
/// With this many rows, no further type gets one. The rest is for queues, so that invented types do not hide those.
const ROWS_FOR_TYPES_MAX: usize = 1_500;
/// How many types of one queue have rows.
const TYPES_PER_QUEUE_MAX: usize = 100;
/// The rows in this many places have metrics of their own. Each makes 33 series.
const ROWS_IN_METRICS_MAX: usize = 100;
/// A row is removed if it was not used for this long, or for the shorter time if room is scarce.
const IDLE_MAX: DurationMs = DurationMs::from_secs(86_400);
const IDLE_MAX_IF_SCARCE: DurationMs = DurationMs::from_secs(3_600);
/// How many rows are checked for that each second. Removing one takes up to a tenth of a millisecond.
const CHECKED_PER_SECOND: usize = 8;
/// The row for all other queues. It is never removed.
const OTHER_QUEUES: RowId = RowId { place: 0, serial: 0 };

/// The statistics of a host. See the documentation of the module.
#[derive(Debug, Default)]
pub struct TypeStatsTable(Mutex<Table>);

/// What a row is about.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TaskTypeKey {
    /// The queue. `None`: all other queues.
    pub queue: Option<QueueName>,
    /// The type, which is empty for tasks without one. `None`: all other types.
    pub task_type: Option<Arc<str>>,
}

/// A copy of a row.
#[derive(Debug, Clone)]
pub struct TypeStatsRow {
    /// What it is about.
    pub key: TaskTypeKey,
    /// Its attempts.
    pub timeline: AttemptTimeline,
    /// The commonest of its latest errors.
    pub error: Option<CommonError>,
}

#[derive(Debug)]
struct Table {
    rows: Vec<Option<Row>>,
    /// The places in `rows` that are empty.
    free: Vec<u16>,
    queues: BTreeMap<QueueName, QueueRows>,
    last_serial: u16,
    /// The totals of removed rows that had no metrics of their own. Without them a counter would go down.
    removed: AttemptStats,
    /// When rows were last checked for being idle, and the last place of those.
    checked_at: Millis,
    checked_place: usize,
}

#[derive(Debug, Default)]
struct QueueRows {
    types: BTreeMap<Arc<str>, RowId>,
    others: Option<RowId>,
}

/// Names a row. The serial number tells whether its place has gone to another one while a task was running.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct RowId {
    place: u16,
    serial: u16,
}

#[derive(Debug, Default)]
struct Row {
    key: TaskTypeKey,
    serial: u16,
    used_at: Millis,
    timeline: AttemptTimeline,
    outcomes: RecentOutcomes,
}

impl TypeStatsTable {
    /// Returns the rows that are wanted.
    pub fn records(&self, is_wanted: impl Fn(&TaskTypeKey) -> bool) -> Vec<TypeStatsRow> {
        let copy = |row: &Row| TypeStatsRow {
            key: row.key.clone(),
            timeline: row.timeline.clone(),
            error: row.outcomes.commonest_error().cloned(),
        };
        self.0.lock().rows.iter().flatten().filter(|row| is_wanted(&row.key)).map(copy).collect()
    }

    /// Returns the totals since the start for metrics: those of some rows, and under the default key those of the rest.
    pub fn totals(&self, may_name: impl Fn(&TaskTypeKey) -> bool) -> BTreeMap<TaskTypeKey, AttemptStats> {
        let table = self.0.lock();
        let mut totals = BTreeMap::from([(TaskTypeKey::default(), table.removed.clone())]);
        for (place, row) in table.rows.iter().enumerate() {
            let Some(row) = row else { continue };
            let is_named = place < ROWS_IN_METRICS_MAX && may_name(&row.key);
            let key = if is_named { row.key.clone() } else { TaskTypeKey::default() };
            row.timeline.add_total_to(totals.entry(key).or_default());
        }
        totals
    }

    /// Forgets the examples of errors in all rows that may count tasks of these queues.
    pub(crate) fn forget_errors(&self, is_affected: impl Fn(&QueueName) -> bool) {
        for row in self.0.lock().rows.iter_mut().flatten() {
            if row.key.queue.as_ref().is_none_or(&is_affected) {
                row.outcomes.forget_errors();
            }
        }
    }

    /// Returns the types of a queue that fail too often.
    pub(crate) fn failing(
        &self,
        queue: &QueueName,
        tolerance: FailureTolerance,
        now: Millis,
        is_open: &dyn Fn(TaskId) -> bool,
    ) -> Vec<FailingAttempts> {
        let table = self.0.lock();
        let Some(rows) = table.queues.get(queue) else { return Vec::new() };
        let judge = |(name, id): (&Arc<str>, &RowId)| {
            let failing = table.row(*id)?.outcomes.failing(tolerance, now, is_open)?;
            Some(FailingAttempts { task_type: Some(name.to_string()), ..failing })
        };
        rows.types.iter().filter_map(judge).collect()
    }
}

impl Default for Table {
    fn default() -> Self {
        Self {
            rows: vec![Some(Row::default())],
            free: Vec::new(),
            queues: BTreeMap::new(),
            last_serial: OTHER_QUEUES.serial,
            removed: AttemptStats::default(),
            checked_at: Millis(0),
            checked_place: 0,
        }
    }
}

impl Table {
    fn len(&self) -> usize {
        self.rows.len() - self.free.len()
    }

    fn row(&self, id: RowId) -> Option<&Row> {
        self.rows[usize::from(id.place)].as_ref().filter(|row| row.serial == id.serial)
    }

    /// Returns the row in which a type is counted, and adds it if there is room. `None` asks for the other types.
    fn find_or_add(&mut self, queue: &QueueName, task_type: Option<&str>, now: Millis) -> RowId {
        let rows = self.queues.get(queue);
        if let Some(id) = rows.zip(task_type).and_then(|(rows, name)| rows.types.get(name)) {
            return *id;
        }

        let task_type = task_type.filter(|_| self.has_room_for_type(queue));
        if let Some(others) = rows.and_then(|rows| rows.others).filter(|_| task_type.is_none()) {
            return others;
        }
        if self.len() >= ROWS_MAX {
            return OTHER_QUEUES;
        }
        self.add(queue, task_type.map(Arc::from), now)
    }

    fn has_room_for_type(&self, queue: &QueueName) -> bool {
        self.len() < ROWS_FOR_TYPES_MAX
            && self.queues.get(queue).is_none_or(|rows| rows.types.len() < TYPES_PER_QUEUE_MAX)
    }

    fn add(&mut self, queue: &QueueName, task_type: Option<Arc<str>>, now: Millis) -> RowId {
        let place = self.free.pop().unwrap_or_else(|| {
            self.rows.push(None);
            u16::try_from(self.rows.len() - 1).expect("ROWS_MAX fits")
        });
        self.last_serial = self.last_serial.wrapping_add(1);
        let id = RowId { place, serial: self.last_serial };

        let rows = self.queues.entry(queue.clone()).or_default();
        match &task_type {
            Some(name) => rows.types.insert(Arc::clone(name), id),
            None => rows.others.replace(id),
        };
        let key = TaskTypeKey { queue: Some(queue.clone()), task_type };
        self.rows[usize::from(place)] = Some(Row { key, serial: id.serial, used_at: now, ..Row::default() });
        id
    }

    /// Counts an attempt in a row that exists.
    fn count(&mut self, id: RowId, attempt: &EndedAttempt, now: Millis) {
        let row = self.rows[usize::from(id.place)].as_mut().expect("the caller has looked");
        row.used_at = now;
        row.timeline.at(now).count(attempt);
        row.outcomes.ended(attempt, now);
    }

    /// Looks at the next few rows, and removes those that are no longer used.
    fn remove_idle(&mut self, now: Millis) {
        if now.0.abs_diff(self.checked_at.0) < 1_000 {
            return;
        }
        self.checked_at = now;

        for _ in 0..CHECKED_PER_SECOND {
            self.checked_place = (self.checked_place + 1) % self.rows.len();
            let Some(row) = &self.rows[self.checked_place] else { continue };
            let Some(queue) = row.key.queue.clone() else { continue };
            let is_scarce = match row.key.task_type {
                Some(_) => !self.has_room_for_type(&queue),
                None => self.len() >= ROWS_FOR_TYPES_MAX,
            };
            if now.since(row.used_at) > if is_scarce { IDLE_MAX_IF_SCARCE } else { IDLE_MAX } {
                self.remove(self.checked_place, &queue, now);
            }
        }
    }

    fn remove(&mut self, place: usize, queue: &QueueName, now: Millis) {
        let row = self.rows[place].take().expect("the caller has looked");
        self.free.push(u16::try_from(place).expect("ROWS_MAX fits"));
        if place >= ROWS_IN_METRICS_MAX {
            row.timeline.add_total_to(&mut self.removed);
        }

        let rows = self.queues.get_mut(queue).expect("each row is listed under its queue");
        match &row.key.task_type {
            Some(name) => rows.types.remove(name),
            None => rows.others.take(),
        };
        let is_last = rows.types.is_empty() && rows.others.is_none();
        if is_last {
            self.queues.remove(queue);
        }

        // The sums of the day must still have its attempts.
        if now.since(row.used_at) <= IDLE_MAX {
            let stays_in_queue = row.key.task_type.is_some() && !is_last;
            let heir = if stays_in_queue { self.find_or_add(queue, None, row.used_at) } else { OTHER_QUEUES };
            let heir = self.rows[usize::from(heir.place)].as_mut().expect("was just found");
            heir.used_at = heir.used_at.max(row.used_at);
            heir.timeline.inherit(&row.timeline, now);
        }
    }
}
