//! Lists the tasks of a queue in the order of `deliver_at`, in pages.
//!
//! The tasks of a queue are in several indexes, and each index is in this order:
//! - New waiting tasks are in the schedule, with one index for each priority.
//! - Leased tasks that were due when they were created are sorted by creation time.
//! - Recent tasks are sorted in memory.
//! - All other tasks that have a state row are in an index by date, one for each state.
//! - New waiting tasks with a group have indexes of their own: see `prompt`.
//!
//! A page has the first tasks of all indexes together. We stop reading an index as soon as it cannot add to the
//! page any more.
//!
//! # Invariants
//! - Tasks are sorted by `deliver_at`, then by id. A page token has both for the last task of the page. So other
//!   tasks that come or go between two pages cannot cause gaps or duplicates.
//! # Caveats
//! - To list only due tasks, or only those that are not due yet, all waiting tasks that have been tried before must
//!   be read.

use std::cell::OnceCell;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use z4_types::limits::LIST_PAGE_MAX;
use z4_types::{Millis, QueueName, TaskId, TaskState, TaskStates};

use super::prompt::{self, made_between};
use super::{ScanPosition, TaskInfo, TaskScan, describe, queue_number};
use crate::clock::BucketTime;
use crate::codec::{ByteReader, MalformedBytes};
use crate::command::InvalidField;
use crate::containment::meter::MeteredStore;
use crate::lifecycle::recent::recent_tasks;
use crate::rows::signature::MetadataBloom;
use crate::rows::{DatedRow, QueueRecord, RecentTask, ScheduledRow, State, key};
use crate::{ReplicaFault, RowReader};

/// A page of tasks ends early when its payloads and texts have this many bytes, but it has at least one task. The
/// other fields of `LIST_PAGE_MAX` tasks need less than 1 MiB. So a page is smaller than 4 MiB, which is the
/// default limit of gRPC clients.
const PAGE_BYTES_MAX: usize = 2 << 20;
/// A page that ends early still has this many tasks. Callers use up to two of them to find out whether there are more.
pub(super) const SHORT_PAGE_MIN: usize = 3;
/// How many bodies are read together. The indexes do not know the size of their labels and `after` lists.
const BODIES_AT_ONCE: usize = 128;

/// Selects the tasks to list.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListFilter {
    /// Only tasks in one of these states.
    pub states: TaskStates,
    /// Only tasks whose `deliver_at` is at this time or later.
    pub from: Option<Millis>,
    /// Only tasks whose `deliver_at` is before this time.
    pub to: Option<Millis>,
    /// Only waiting tasks that are tried next at this time or later. Tasks in other states are not affected.
    pub tried_from: Option<Millis>,
    /// Only waiting tasks that are tried next before this time. Tasks in other states are not affected.
    pub tried_to: Option<Millis>,
}

impl ListFilter {
    /// Selects all tasks that have not ended, whatever their times are.
    pub const OPEN: Self =
        Self { states: TaskStates::OPEN, from: None, to: None, tried_from: None, tried_to: None };
}

impl Default for ListFilter {
    fn default() -> Self {
        Self::OPEN
    }
}

/// Where a page of tasks has ended. The next page starts after it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageToken {
    deliver_at: Millis,
    id: TaskId,
}

/// One page of the tasks of a queue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskListPage {
    /// The tasks, sorted by `deliver_at`, then by id.
    pub tasks: Vec<TaskInfo>,
    /// Where the next page starts. `None`, if this is the last one.
    pub next: Option<PageToken>,
}

impl PageToken {
    const VERSION: u8 = 1;

    /// Returns the token for the page that follows this task.
    #[must_use]
    pub fn after(task: &TaskInfo) -> Self {
        Self { deliver_at: task.deliver_at, id: task.id }
    }

    /// Converts the token to bytes, for the caller to keep.
    #[must_use]
    pub fn to_bytes(self) -> [u8; 25] {
        let mut bytes = [0; 25];
        bytes[0] = Self::VERSION;
        bytes[1..9].copy_from_slice(&self.deliver_at.0.to_le_bytes());
        bytes[9..].copy_from_slice(&self.id.0.to_le_bytes());
        bytes
    }

    /// Converts bytes back to a token.
    ///
    /// # Errors
    /// `InvalidField`, if these bytes are not a token.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, InvalidField> {
        let read = || {
            let mut reader = ByteReader::new(bytes);
            if reader.u8("")? != Self::VERSION {
                return Err(MalformedBytes(""));
            }
            let token = Self { deliver_at: Millis(reader.u64("")?), id: TaskId(reader.u128("")?) };
            reader.end("").map(|()| token)
        };
        read().map_err(|_| InvalidField {
            field: "page_token",
            problem:
                "is not a page token from a list request; pass the token unchanged, or start without one"
                    .into(),
        })
    }
}

/// A row of an index, for listing tasks. A list of tasks is put together from several indexes.
pub(super) struct Row {
    /// The time by which the index of this row is sorted, and the id of the task.
    pub(super) at: (Millis, TaskId),
    pub(super) state: TaskState,
    /// When the task is tried next, if it is waiting.
    pub(super) next_try: Millis,
    /// The length of the task's payload in bytes. Only known for tasks that have not changed since they were
    /// created.
    pub(super) payload_bytes: Option<u32>,
    pub(super) signature: MetadataBloom,
    /// False if the filter excludes the task, or if the task is found through another index.
    is_wanted: bool,
}

impl Row {
    /// Returns the row of a wanted task, from an index that knows only one time.
    pub(super) fn new(at: (Millis, TaskId), state: TaskState, payload_bytes: Option<u32>) -> Self {
        Self { at, state, next_try: at.0, payload_bytes, signature: MetadataBloom::UNKNOWN, is_wanted: true }
    }
}

/// Puts a page together from the rows of several indexes.
pub(super) trait Collector {
    /// Whether `tried_from` and `tried_to` also exclude tasks that have a state row. No index has these in that order,
    /// so there is then no limit for the rows that are passed.
    const TESTS_NEXT_TRY: bool = true;

    /// Adds a task that may belong on the page.
    fn keep(&mut self, row: Row);

    /// Returns whether neither a task at `at` nor any later one can be on the page.
    fn is_full_before(&self, at: (Millis, TaskId)) -> bool;

    /// Lowers the limit to the number of tasks that were kept before `at`, unless these are too few for a page.
    fn end_before(&mut self, at: (Millis, TaskId));

    /// Returns the place for the error of a row that could not be read.
    fn malformed(&mut self) -> &mut Option<MalformedBytes>;

    /// Adds the task of an index row, unless the filter excludes it. Returns false if neither this row nor any
    /// later one can be on the page.
    #[inline]
    fn offer_row(&mut self, row: Result<Row, MalformedBytes>) -> bool {
        match row {
            Ok(row) if self.is_full_before(row.at) => return false,
            Ok(row) if row.is_wanted => self.keep(row),
            Ok(_) => {}
            Err(error) => {
                *self.malformed() = Some(error);
                return false;
            }
        }
        true
    }
}

/// Collects tasks from several indexes, and keeps the first `limit` of them.
struct Top {
    limit: usize,
    /// The first tasks found so far, by `deliver_at` and id. For tasks that have not changed since they were
    /// created, the value is the length of the payload in bytes.
    kept: BTreeMap<(Millis, TaskId), Option<u32>>,
    /// The first error from an index row that could not be read.
    malformed: Option<MalformedBytes>,
}

impl Top {
    fn new(limit: usize) -> Self {
        Self { limit, kept: BTreeMap::new(), malformed: None }
    }
}

impl Collector for Top {
    fn keep(&mut self, row: Row) {
        if self.kept.len() == self.limit {
            self.kept.pop_last();
        }
        self.kept.insert(row.at, row.payload_bytes);
    }

    fn is_full_before(&self, at: (Millis, TaskId)) -> bool {
        self.kept.len() == self.limit && self.kept.last_key_value().is_none_or(|(last, _)| at > *last)
    }

    fn end_before(&mut self, at: (Millis, TaskId)) {
        let before = self.kept.range(..at).count();
        if before >= SHORT_PAGE_MIN {
            self.kept.retain(|kept, _| *kept < at);
            self.limit = before;
        }
    }

    fn malformed(&mut self) -> &mut Option<MalformedBytes> {
        &mut self.malformed
    }
}

/// Lists the tasks of a queue that match `filter`, starting after the token `after`. Returns up to `limit` tasks,
/// and at most `LIST_PAGE_MAX`. A page can be shorter if payloads or metadata are large. If the queue does not
/// exist, the list is empty.
///
/// # Errors
/// If storage fails.
pub fn list(
    store: &dyn RowReader,
    queue: &QueueName,
    filter: ListFilter,
    after: Option<&PageToken>,
    limit: u32,
) -> Result<TaskListPage, ReplicaFault> {
    let limit = limit.clamp(1, LIST_PAGE_MAX) as usize;
    let Some(number) = queue_number(store, queue)? else {
        return Ok(TaskListPage { tasks: Vec::new(), next: None });
    };
    let mut start = (filter.from.unwrap_or(Millis(0)), TaskId(0));
    if let Some(&PageToken { deliver_at, id }) = after {
        start = start.max((deliver_at, TaskId(id.0.saturating_add(1))));
    }
    let end = filter.to.unwrap_or(Millis::NEVER);
    // One task more than the page has, to find out whether there is a next page.
    let mut top = Top::new(limit + 1);
    if start.0 < end {
        let time = super::time(store, z4_types::BucketId::of(queue))?;
        gather(&MeteredStore::new(store), number, &filter, start, end, time, &mut top)?;
        Recent::default().gather(store, number, filter.states, start, end, &mut top)?;
    }
    fill(store, queue, &Vec::from_iter(top.kept), top.limit - 1)
}

/// Lists tasks like [`list`], but in the opposite order. With bounds for the next try, a page can be short or empty
/// although more follow.
///
/// # Errors
/// If storage fails.
pub fn list_newest(
    store: &dyn RowReader,
    queue: &QueueName,
    filter: ListFilter,
    after: Option<&PageToken>,
    limit: u32,
) -> Result<TaskListPage, ReplicaFault> {
    let limit = limit.clamp(1, LIST_PAGE_MAX) as usize;
    let Some(scan) = TaskScan::of(store, queue)? else {
        return Ok(TaskListPage { tasks: Vec::new(), next: None });
    };
    let scan = scan.only(filter.states).new_ones_between(filter.tried_from, filter.tried_to);

    let start = ScanPosition::at(filter.from.unwrap_or(Millis(0)));
    let mut end = ScanPosition::at(filter.to.unwrap_or(Millis::NEVER));
    if let Some(token) = after {
        end = end.min(ScanPosition::before(token.deliver_at, token.id));
    }
    let last = scan.last(start..end, limit + 1)?;
    let found =
        Vec::from_iter(last.tasks.iter().map(|task| ((task.deliver_at, task.id), task.payload_bytes)));

    // The scan applies these bounds only to new tasks.
    let tried = filter.tried_from.unwrap_or(Millis(0))..filter.tried_to.unwrap_or(Millis::NEVER);
    let mut page = fill(store, queue, &found, found.len() - usize::from(last.is_full))?;
    page.tasks.retain(|task| task.next_try().is_none_or(|at| tried.contains(&at)));
    Ok(page)
}

/// The recent tasks of a queue in the order of lists. Their index has another order, so it is read once and sorted.
#[derive(Default)]
pub(super) struct Recent(OnceCell<Vec<RecentTask>>);

impl Recent {
    /// Collects those that can be on the page, from `start` to `end`.
    pub(super) fn gather(
        &self,
        store: &dyn RowReader,
        queue: u32,
        states: TaskStates,
        start: (Millis, TaskId),
        end: Millis,
        top: &mut impl Collector,
    ) -> Result<(), ReplicaFault> {
        if states.and(TaskStates::FINISHED).is_empty() {
            return Ok(());
        }
        let place = |task: &RecentTask| (task.deliver_at, task.id);
        let tasks = match self.0.get() {
            Some(tasks) => tasks,
            None => {
                let mut tasks = recent_tasks(store, queue)?;
                tasks.sort_by_key(place);
                self.0.get_or_init(|| tasks)
            }
        };

        for task in &tasks[tasks.partition_point(|task| place(task) < start)..] {
            let row =
                Row { is_wanted: states.contains(task.phase), ..Row::new(place(task), task.phase, None) };
            if task.deliver_at >= end || !top.offer_row(Ok(row)) {
                break;
            }
        }
        Ok(())
    }
}

/// Returns the first `limit` waiting tasks of a queue in the order of `next_try`, between the position `after` and
/// the time `end`. Can only be used between log entries, because it does not see the changes of the current one.
pub(crate) fn in_line(
    store: &dyn RowReader,
    queue: u32,
    after: (Millis, TaskId),
    end: Millis,
    limit: usize,
) -> Result<Vec<(Millis, TaskId)>, ReplicaFault> {
    let start = match after.1.0.checked_add(1) {
        Some(next) => (after.0, TaskId(next)),
        None => (Millis(after.0.0 + 1), TaskId(0)),
    };
    let mut top = Top::new(limit);
    if start.0 < end {
        gather_lines(store, queue, start, end, false, &mut top)?;
    }
    Ok(top.kept.into_keys().collect())
}

/// Collects from all indexes the tasks that can be on the page, from `start` to `end`.
pub(super) fn gather<C: Collector>(
    store: &dyn RowReader,
    queue: u32,
    filter: &ListFilter,
    start: (Millis, TaskId),
    end: Millis,
    time: BucketTime,
    top: &mut C,
) -> Result<(), ReplicaFault> {
    let tried = filter.tried_from.unwrap_or(Millis(0))..filter.tried_to.unwrap_or(Millis::NEVER);
    // The index by date comes first. The others also have rows of tasks that are in this one. Once the page is full,
    // these rows can be skipped without reading on to the end.
    for state in filter.states.iter() {
        let from = key::by_date(queue, state, start.0, start.1);
        let to = key::by_date(queue, state, end, TaskId(0));
        store.scan(&from, Some(&to), &mut |key, value| {
            let read = || {
                let row = Row::new(key::read_by_date(key)?, state, None);
                if state != TaskState::Waiting {
                    return Ok(row);
                }
                let next_try = DatedRow::read(value)?.tried_at(time);
                Ok(Row { next_try, is_wanted: !C::TESTS_NEXT_TRY || tried.contains(&next_try), ..row })
            };
            top.offer_row(read())
        })?;
    }
    if filter.states.contains(TaskState::Waiting) {
        // These tasks are new, so they are tried first at `deliver_at`.
        let (start, end) = (start.max((tried.start, TaskId(0))), end.min(tried.end));
        if start.0 < end {
            gather_lines(store, queue, start, end, true, top)?;
        }
    }
    if filter.states.contains(TaskState::Leased) {
        let [from, to] = made_between(queue, start, end).map(key::leased);
        store.scan(&from, Some(&to), &mut |key, value| {
            let read = || {
                let id = key::read_id(key)?;
                let (state, _) = State::read(id, value)?;
                let at = (id.created_at(), id);
                Ok(Row { is_wanted: state.deliver_at == at.0, ..Row::new(at, TaskState::Leased, None) })
            };
            top.offer_row(read())
        })?;
    }
    top.malformed().take().map_or(Ok(()), |error| Err(error.into()))
}

/// Collects the waiting tasks of a queue whose `next_try` is between `start` and `end`. If `untouched` is set, only
/// tasks are collected that have not changed since they were created (they have no state row).
fn gather_lines(
    store: &dyn RowReader,
    queue: u32,
    start: (Millis, TaskId),
    end: Millis,
    untouched: bool,
    top: &mut impl Collector,
) -> Result<(), ReplicaFault> {
    let record = store
        .get(&key::queue(queue))?
        .ok_or_else(|| ReplicaFault::corrupt(format!("queue {queue} has no record")))?;
    let mut offer = |at: Result<(Millis, TaskId), MalformedBytes>, value: &[u8]| {
        let read = || {
            let row = ScheduledRow::read(value)?;
            let payload_bytes = (!row.has_state).then_some(row.payload_bytes);
            Ok(Row {
                is_wanted: !untouched || !row.has_state,
                signature: ScheduledRow::signature(value),
                ..Row::new(at?, TaskState::Waiting, payload_bytes)
            })
        };
        top.offer_row(read())
    };
    for (priority, _) in QueueRecord::read(&record)?.lines {
        let from = key::schedule(queue, priority, start.0, start.1);
        let to = key::schedule(queue, priority, end, TaskId(0));
        store.scan(&from, Some(&to), &mut |key, value| offer(key::read_schedule(key), value))?;
    }
    let (from, to) = (key::timed(queue, start.0, start.1), key::timed(queue, end, TaskId(0)));
    store.scan(&from, Some(&to), &mut |key, value| offer(key::read_timed(key), value))?;
    prompt::visit(store, queue, start, end, untouched, top)?;
    top.malformed().take().map_or(Ok(()), |error| Err(error.into()))
}

/// Creates a page from the collected tasks: reads them from storage until the page has enough bytes.
fn fill(
    store: &dyn RowReader,
    queue: &QueueName,
    all: &[((Millis, TaskId), Option<u32>)],
    limit: usize,
) -> Result<TaskListPage, ReplicaFault> {
    let shown = &all[..all.len().min(limit)];
    let has_state = |entry: &&((Millis, TaskId), Option<u32>)| entry.1.is_none();
    let states = read_states(store, shown.iter().filter(has_state).map(|((_, id), _)| *id))?;

    // The lengths of the payloads are known already, so that we do not read bodies that will not fit. The metadata
    // is only in the bodies, so we have to check again below.
    let mut payloads = 0;
    let mut candidates = 0;
    for ((_, id), payload_bytes) in shown {
        payloads += match (payload_bytes, states.get(id)) {
            (Some(payload_bytes), _) => *payload_bytes,
            (None, Some(value)) => State::read(*id, value)?.0.payload_bytes,
            (None, None) => {
                return Err(ReplicaFault::corrupt(format!("an index has task {id}, which has no state row")));
            }
        } as usize;
        if candidates > 0 && payloads > PAGE_BYTES_MAX {
            break;
        }
        candidates += 1;
    }
    let shown = &shown[..candidates];
    let mut bodies = BTreeMap::new();
    let mut tasks = Vec::with_capacity(candidates);
    let time = super::time_and_floor(store, z4_types::BucketId::of(queue))?;
    let mut bytes = 0;
    for (at, ((_, id), _)) in shown.iter().enumerate() {
        if at.is_multiple_of(BODIES_AT_ONCE) {
            let ids = shown[at..].iter().take(BODIES_AT_ONCE).map(|((_, id), _)| *id);
            bodies = read_sorted(store, ids, key::body)?;
        }
        let body = bodies
            .get(id)
            .ok_or_else(|| ReplicaFault::corrupt(format!("an index has task {id}, which has no body row")))?;
        let task = describe(*id, queue, body, states.get(id).map(Vec::as_slice), time)?;
        bytes += task.weight();
        if !tasks.is_empty() && bytes > PAGE_BYTES_MAX {
            break;
        }
        tasks.push(task);
    }
    let shown = &shown[..tasks.len()];
    let last = shown.last().map(|((deliver_at, id), _)| PageToken { deliver_at: *deliver_at, id: *id });
    Ok(TaskListPage { next: last.filter(|_| tasks.len() < all.len()), tasks })
}

impl TaskInfo {
    /// Returns the size in bytes of the parts of a task that can be large: payload, metadata and texts.
    #[must_use]
    pub fn weight(&self) -> usize {
        let task = self;
        let pairs: usize = task.metadata.iter().map(|(key, value)| key.len() + value.len()).sum();
        let consumer = task.lease.as_ref().map_or(0, |lease| lease.consumer.len());
        let kept = [&task.last_error, &task.progress];
        let kept: usize = kept.into_iter().flatten().map(String::len).sum();
        task.payload.len() + pairs + consumer + kept + 32 * task.after.len()
    }
}

/// Returns the stored states of these tasks. New tasks, which have no stored state yet, are left out.
pub(super) fn read_states(
    store: &dyn RowReader,
    ids: impl Iterator<Item = TaskId>,
) -> Result<BTreeMap<TaskId, Vec<u8>>, ReplicaFault> {
    let ids: Vec<TaskId> = ids.collect();
    let mut states = read_sorted(store, ids.iter().copied(), key::leased)?;
    let others = ids.iter().copied().filter(|id| !states.contains_key(id)).collect::<Vec<_>>();
    states.extend(read_sorted(store, others.into_iter(), key::state)?);
    Ok(states)
}

/// Reads one stored row for each task, in a single pass over storage.
fn read_sorted(
    store: &dyn RowReader,
    ids: impl Iterator<Item = TaskId>,
    row: impl Fn(TaskId) -> [u8; 17],
) -> Result<BTreeMap<TaskId, Vec<u8>>, ReplicaFault> {
    let mut ids: Vec<TaskId> = ids.collect();
    ids.sort_unstable_by_key(key::order);
    let keys: Vec<[u8; 17]> = ids.iter().map(|id| row(*id)).collect();
    let keys: Vec<&[u8]> = keys.iter().map(<[u8; 17]>::as_slice).collect();
    let mut rows = BTreeMap::new();
    store.get_many(&keys, &mut |position, value| {
        rows.insert(ids[position], value.to_vec());
    })?;
    Ok(rows)
}
