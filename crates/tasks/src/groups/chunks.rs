//! The rows of tasks that wait in a group. Tasks that were created together share a row.
//!
//! The waiting tasks of a group form a line for each priority, sorted by due time and id. The simplest solution
//! would be a row for each task. But then pushing a thousand tasks for a hundred tenants changes a thousand places
//! in storage, and so do the leases later.
//!
//! So we divide the ids into *chunks* of 1,024 consecutive ones. A row holds all tasks of a line that have the same
//! due time and whose ids are in the same chunk. The rows are sorted by due time and chunk, so reading them in
//! order gives the tasks in order.
//!
//! Tasks are taken from the start of a line. The row of the group remembers which task is the first one. So a lease
//! does not have to change the row: everything before the first task is gone. A row is deleted when its last task
//! is gone.
//! ```text
//!  row of the group        rows of the line, for tasks due at 9:00
//!  first task: 1027        chunk 0: [1020 1023]      chunk 1024: [1025 1027 1030]
//!                                   deleted                       gone ▲ first task
//! ```
//! Changed rows are kept in memory while an entry is applied, and are written once, at its end.
//!
//! # Invariants
//! - Only the row with the first task of the line may have tasks that are gone, and they are before the first task.
//!   Whoever scans a line starts at its first task.
//! - Between entries, no row is open. Within an entry, the open rows are written before anybody scans them.
//! # Caveats
//! - To remove a task from the middle of a line, its whole row is written again. This can be 28 KB if many tasks
//!   were pushed to the same group at once.
//! # Not here
//! - Which task is the first of its line: the groups know that (`fair`).

mod fronts;

use z4_machine::ReadExt as _;
use z4_types::{Millis, TaskId};

use crate::codec::MalformedBytes;
use crate::fair::GroupNumber;
use crate::rows::cached_map::CachedMap;
use crate::rows::head::IndexPoint;
use crate::rows::{OwnDurations, ScheduledRow, key};
use crate::{ReplicaFault, RowReader, RowStore};
use fronts::ChunkFronts;

/// Task ids are divided into chunks of this many consecutive ids, a power of two. Waiting tasks whose ids are in
/// the same chunk can be stored together in one row.
const LENGTH: u128 = 1 << 10;
/// Size of one task within a row, in bytes.
const MEMBER: usize = 14;
/// Flags of a task. They are the upper bits of a 16-bit number. The lower bits are the position of the task's id in
/// its chunk.
///
/// An extension is not a task. It follows the task with the same position, and holds its [`OwnDurations`].
const IS_EXTENSION: u16 = 1 << 12;
const IS_DATED: u16 = 1 << 13;
const HAS_STATE: u16 = 1 << 14;
const HAS_KEY: u16 = 1 << 15;

/// How many unused buffers are kept for the next log entry. Each has at most `SPARE_BYTES_MAX` bytes.
const SPARE_MAX: usize = 1024;
const SPARE_BYTES_MAX: usize = 512;

/// One task within a row, or its extension, as bytes.
type Member = [u8; MEMBER];

/// Names a group and a priority. The waiting tasks of the group that have this priority are called a line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct GroupLine {
    pub(crate) queue: u32,
    pub(crate) group: GroupNumber,
    pub(crate) priority: u8,
}

/// Identifies a stored row of waiting tasks. These tasks have the same group and priority, are due at the same
/// time, and their ids are in the same chunk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct ChunkKey {
    line: GroupLine,
    /// When the tasks of the row are due, in milliseconds since 1970.
    at: u64,
    /// The first task id of the chunk: all tasks of the row have ids in this chunk.
    first: u128,
}

/// A stored row of waiting tasks, in memory while the current log entry changes it.
#[derive(Debug)]
struct Chunk {
    /// The tasks, sorted by id. The first `gone` bytes belong to tasks that are not waiting any more.
    bytes: Vec<u8>,
    gone: usize,
    origin: Origin,
}

/// Whether storage already has the row that is being changed in memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Origin {
    /// The row is not in storage, and never was.
    Unused,
    /// The row is not in storage now, but it may have been there earlier.
    Absent,
    /// The row is in storage.
    Stored,
}

/// The rows of waiting tasks that the current log entry changes. They are written at its end.
#[derive(Debug)]
pub(crate) struct Chunks {
    /// The changed rows. Invariant: empty between log entries.
    open: CachedMap<ChunkKey, Chunk>,
    /// Task ids contain a creation time and a counter. Before the current log entry, storage never had a row for
    /// ids with this time and counter, or with later ones. So it need not be searched for such rows.
    unused_from: (Millis, u64),
    /// Empty buffers that can be used again.
    spare: Vec<Vec<u8>>,
    pub(crate) fronts: ChunkFronts,
}

/// Splits an id into the first id of its chunk and its position in the chunk.
fn split(id: u128) -> (u128, u16) {
    (id & !(LENGTH - 1), (id & (LENGTH - 1)) as u16)
}

/// Returns the position of a task in its chunk, from its bytes in a row.
fn last_bits(member: &Member) -> u16 {
    u16::from_le_bytes([member[0], member[1]]) & (LENGTH - 1) as u16
}

fn write_member(last_bits: u16, row: &ScheduledRow) -> Member {
    let flags = if row.has_state { HAS_STATE } else { 0 }
        | if row.has_key { HAS_KEY } else { 0 }
        | if row.is_dated { IS_DATED } else { 0 };
    let mut member = [0; MEMBER];
    member[..2].copy_from_slice(&(last_bits | flags).to_le_bytes());
    member[2..6].copy_from_slice(&row.payload_bytes.to_le_bytes());
    member[6..].copy_from_slice(&row.ttl_at.0.to_le_bytes());
    member
}

fn write_extension(last_bits: u16, durations: OwnDurations) -> Member {
    let mut member = [0; MEMBER];
    member[..2].copy_from_slice(&(last_bits | IS_EXTENSION).to_le_bytes());
    member[2..].copy_from_slice(&durations.write());
    member
}

fn is_extension(member: &Member) -> bool {
    u16::from_le_bytes([member[0], member[1]]) & IS_EXTENSION != 0
}

fn read_member(member: &Member, extension: Option<&Member>) -> ScheduledRow {
    let [a, b, payload @ .., _, _, _, _, _, _, _, _] = *member;
    let [.., c, d, e, f, g, h, i, j] = *member;
    let place = u16::from_le_bytes([a, b]);
    ScheduledRow {
        has_state: place & HAS_STATE != 0,
        payload_bytes: u32::from_le_bytes(payload),
        ttl_at: Millis(u64::from_le_bytes([c, d, e, f, g, h, i, j])),
        has_key: place & HAS_KEY != 0,
        is_dated: place & IS_DATED != 0,
        durations: extension.map(|[_, _, bytes @ ..]| OwnDurations::read(bytes)).unwrap_or_default(),
    }
}

/// Reads the tasks of a row.
fn read_members(value: &[u8]) -> Result<&[Member], MalformedBytes> {
    match value.as_chunks() {
        ([], _) => Err(MalformedBytes("a row of a group has no tasks")),
        (members, []) => Ok(members),
        _ => Err(MalformedBytes("invalid length of a row of a group")),
    }
}

/// Calls `visit` for each task of a row, until it returns false. This includes tasks at the start of the row that
/// are not waiting any more. Returns the last result of `visit`.
///
/// # Errors
/// If the row is damaged.
pub(crate) fn read_row(
    key: &[u8],
    value: &[u8],
    visit: &mut dyn FnMut(GroupLine, IndexPoint, ScheduledRow) -> bool,
) -> Result<bool, MalformedBytes> {
    let (queue, group, priority, at, TaskId(first)) = key::read_in_group(key)?;
    let line = GroupLine { queue, group: GroupNumber(group), priority };
    let mut members = read_members(value)?.iter().peekable();
    while let Some(member) = members.next() {
        let row = read_member(member, members.next_if(|next| is_extension(next)));
        if !visit(line, (at.0, first | u128::from(last_bits(member))), row) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns the key of the row that contains a task. `place` is the same key, but ends with the whole id of the task
/// instead of the first id of its chunk. Other bytes are returned unchanged.
pub(crate) fn row_of(place: &[u8]) -> Vec<u8> {
    match key::read_in_group(place) {
        Ok((queue, group, priority, at, TaskId(id))) => {
            key::in_group(queue, group, priority, at, TaskId(split(id).0)).to_vec()
        }
        Err(_) => place.to_vec(),
    }
}

/// Calls `visit` for the waiting tasks of a line (same group and priority) in order, starting at `from`, until it
/// returns false. `from` must not be before the first task of the line.
///
/// # Errors
/// If storage fails, or a row is damaged.
pub(crate) fn scan(
    store: &dyn RowReader,
    line: GroupLine,
    from: IndexPoint,
    visit: &mut dyn FnMut(IndexPoint, ScheduledRow) -> bool,
) -> Result<(), ReplicaFault> {
    let GroupLine { queue, group: GroupNumber(group), priority } = line;
    let start = line.row(from);
    store.try_scan(&start, &key::in_group_end(queue, group, priority), |key, value| {
        Ok(read_row(key, value, &mut |_, point, row| point < from || visit(point, row))?)
    })
}

/// Returns whether two tasks of the same group and priority are stored in the same row.
pub(crate) fn is_same(one: IndexPoint, other: IndexPoint) -> bool {
    (one.0, split(one.1).0) == (other.0, split(other.1).0)
}

impl GroupLine {
    /// Returns the key of the row with the task at `point`.
    pub(crate) fn row(self, point: IndexPoint) -> [u8; 34] {
        ChunkKey::of(self, point).key()
    }
}

impl ChunkKey {
    fn of(line: GroupLine, (at, id): IndexPoint) -> Self {
        Self { line, at, first: split(id).0 }
    }

    fn key(&self) -> [u8; 34] {
        let GroupLine { queue, group: GroupNumber(group), priority } = self.line;
        key::in_group(queue, group, priority, Millis(self.at), TaskId(self.first))
    }
}

impl Chunk {
    /// Returns the tasks of this row that are still waiting.
    fn members(&self) -> &[Member] {
        self.bytes[self.gone..].as_chunks().0
    }

    /// Searches for a task by its position in the chunk. Returns its index in the row, or as an error the index at
    /// which it has to be inserted.
    fn find(&self, place: u16) -> Result<usize, usize> {
        let members = self.members();
        match (members.first(), members.last()) {
            // Most tasks are added at the end and removed from the start.
            (Some(first), _) if last_bits(first) == place => Ok(0),
            (_, Some(last)) if last_bits(last) < place => Err(members.len()),
            _ => {
                let at = members.partition_point(|member| last_bits(member) < place);
                if members.get(at).is_some_and(|member| last_bits(member) == place) {
                    Ok(at)
                } else {
                    Err(at)
                }
            }
        }
    }
}

impl Chunks {
    /// Creates the value without any changed rows.
    pub(crate) fn new() -> Self {
        Self {
            open: CachedMap::new(),
            unused_from: (Millis::NEVER, 0),
            spare: Vec::new(),
            fronts: ChunkFronts::default(),
        }
    }

    /// Called at the start of a log entry. Task ids contain a creation time and a counter. `unused_from` says that
    /// storage never had a row for ids with this time and counter, or with later ones.
    pub(crate) fn begin(&mut self, unused_from: (Millis, u64)) {
        self.unused_from = unused_from;
    }

    /// Returns a row of waiting tasks for changing it. The row already has the earlier changes of the current log
    /// entry. It is read from storage if necessary.
    fn open(&mut self, store: &dyn RowReader, place: ChunkKey) -> Result<&mut Chunk, ReplicaFault> {
        self.open.get_or_create(place, place.line.group.0, || {
            let (mut bytes, mut origin) = (self.spare.pop().unwrap_or_default(), Origin::Unused);
            let first = TaskId(place.first);
            if (first.created_at(), first.counter()) < self.unused_from {
                origin = Origin::Absent;
                if let Some(value) = store.get(&place.key())? {
                    read_members(&value)?;
                    bytes.extend_from_slice(&value);
                    origin = Origin::Stored;
                }
            }
            Ok(Chunk { bytes, gone: 0, origin })
        })
    }

    /// Adds a waiting task to the others of its group and priority.
    ///
    /// # Errors
    /// `Corrupt`, if the task is there already. If storage fails.
    pub(crate) fn add(
        &mut self,
        store: &dyn RowReader,
        line: GroupLine,
        point: IndexPoint,
        row: &ScheduledRow,
    ) -> Result<(), ReplicaFault> {
        self.fronts.changed(line, point);
        let chunk = self.open(store, ChunkKey::of(line, point))?;
        let (_, place) = split(point.1);
        let Err(at) = chunk.find(place) else {
            return Err(ReplicaFault::corrupt(format!("task {:032x} is already waiting", point.1)));
        };
        let at = chunk.gone + at * MEMBER;
        let both = [write_member(place, row), write_extension(place, row.durations)];
        let added = &both[..if row.durations.is_set() { 2 } else { 1 }];
        chunk.bytes.extend_from_slice(added.as_flattened());
        chunk.bytes[at..].rotate_right(added.len() * MEMBER);
        Ok(())
    }

    /// Deletes the row of the task `gone`. Call this when `gone` was the last task in its row and is not waiting
    /// any more.
    pub(crate) fn pass(&mut self, line: GroupLine, gone: IndexPoint) {
        let empty = || Ok::<_, ReplicaFault>(Chunk { bytes: Vec::new(), gone: 0, origin: Origin::Stored });
        let chunk = self.open.get_or_create(ChunkKey::of(line, gone), line.group.0, empty);
        let chunk = chunk.expect("nothing is read");
        chunk.gone = chunk.bytes.len();
    }

    /// Removes from the row of `head` the tasks before it, which are not waiting any more. `head` is the first task
    /// of its line. This is necessary before a new task is added in front of `head`: otherwise the old ones would
    /// seem to be waiting again.
    ///
    /// # Errors
    /// If storage fails.
    pub(crate) fn trim(
        &mut self,
        store: &dyn RowReader,
        line: GroupLine,
        head: IndexPoint,
    ) -> Result<(), ReplicaFault> {
        let chunk = self.open(store, ChunkKey::of(line, head))?;
        let place = split(head.1).1;
        chunk.gone += chunk.members().partition_point(|member| last_bits(member) < place) * MEMBER;
        Ok(())
    }

    /// Removes a waiting task that is not the first one of its group and priority.
    ///
    /// # Errors
    /// `Corrupt`, if the task is not waiting there. If storage fails.
    pub(crate) fn remove(
        &mut self,
        store: &dyn RowReader,
        line: GroupLine,
        point: IndexPoint,
    ) -> Result<(), ReplicaFault> {
        self.fronts.changed(line, point);
        let chunk = self.open(store, ChunkKey::of(line, point))?;
        let Ok(at) = chunk.find(split(point.1).1) else {
            return Err(ReplicaFault::corrupt(format!("task {:032x} is not waiting in its line", point.1)));
        };

        let has_extension = chunk.members().get(at + 1).is_some_and(is_extension);
        let length = if has_extension { 2 * MEMBER } else { MEMBER };
        if at == 0 {
            chunk.gone += length;
        } else {
            let start = chunk.gone + at * MEMBER;
            chunk.bytes.drain(start..start + length);
        }
        Ok(())
    }

    /// Returns the task that follows `point` among the waiting tasks with the same group and priority. `point` must
    /// not be before the first one.
    ///
    /// # Errors
    /// If storage fails.
    pub(crate) fn behind(
        &mut self,
        store: &mut dyn RowStore,
        line: GroupLine,
        (at, id): IndexPoint,
    ) -> Result<Option<IndexPoint>, ReplicaFault> {
        self.write(store);
        let mut found = None;
        scan(store, line, (at, id.saturating_add(1)), &mut |point, _| {
            found = Some(point);
            false
        })?;
        Ok(found)
    }

    /// Writes all changed rows.
    pub(crate) fn write(&mut self, store: &mut dyn RowStore) {
        for (place, mut chunk) in self.open.drain() {
            let (key, value) = (place.key(), &chunk.bytes[chunk.gone..]);
            match chunk.origin {
                Origin::Stored if value.is_empty() => store.delete(&key),
                _ if value.is_empty() => {}
                Origin::Unused => store.insert(&key, value),
                Origin::Absent | Origin::Stored => store.put(&key, value),
            }
            if self.spare.len() < SPARE_MAX && chunk.bytes.capacity() <= SPARE_BYTES_MAX {
                chunk.bytes.clear();
                self.spare.push(chunk.bytes);
            }
        }
        // The rows that were just written may be opened again. Until the next `begin`, assume that any row may
        // exist.
        self.unused_from = (Millis::NEVER, 0);
    }

    /// Returns whether there are no changes left to write.
    pub(crate) fn is_written(&self) -> bool {
        self.open.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;
    use z4_types::DurationMs;

    use super::*;
    use crate::MemoryStore;

    const GROUPS: u32 = 3;

    fn id(counter: u64) -> TaskId {
        TaskId::new(Millis(9), 7, counter)
    }

    fn line(group: u32) -> GroupLine {
        GroupLine { queue: 7, group: GroupNumber(group), priority: 128 }
    }

    fn row(counter: u64) -> ScheduledRow {
        let ttl_at = if counter.is_multiple_of(3) { Millis(counter) } else { Millis::NEVER };
        ScheduledRow {
            has_state: counter.is_multiple_of(5),
            payload_bytes: counter as u32,
            ttl_at,
            has_key: counter % 7 == 1,
            is_dated: counter % 7 == 2,
            durations: OwnDurations {
                time_limit: DurationMs(counter % 2),
                keep: DurationMs((counter % 3) << 46),
            },
        }
    }

    fn all(store: &MemoryStore, group: u32, from: IndexPoint) -> Vec<(IndexPoint, ScheduledRow)> {
        let mut all = Vec::new();
        scan(store, line(group), from, &mut |point, row| {
            all.push((point, row));
            true
        })
        .expect("reads");
        all
    }

    /// Returns the first task of a group after this position, according to the model.
    fn next(
        model: &BTreeMap<(u32, IndexPoint), ScheduledRow>,
        group: u32,
        (at, id): IndexPoint,
    ) -> Option<IndexPoint> {
        model.range((group, (at, id + 1))..(group + 1, (0, 0))).next().map(|(place, _)| place.1)
    }

    proptest! {
        /// Adds and removes random tasks, and compares the chunks with a sorted map. A step has the group, due time and
        /// counter of a task, which is removed if it is waiting, and added if not. If the last number is 0, the rows
        /// are written and compared.
        #[test]
        fn chunks_hold_the_waiting_tasks_in_order(
            steps in proptest::collection::vec((1..=GROUPS, 9..12_u64, 1_000..1_060_u64, 0..8_u8), 1..300),
        ) {
            let (mut store, mut chunks) = (MemoryStore::new(), Chunks::new());
            let mut model: BTreeMap<(u32, IndexPoint), ScheduledRow> = BTreeMap::new();
            for (group, at, counter, end) in steps {
                let (line, point) = (line(group), (at, id(counter).0));
                let head = next(&model, group, (0, 0));
                if model.remove(&(group, point)).is_none() {
                    if let Some(head) = head.filter(|head| point < *head) {
                        chunks.trim(&store, line, head).expect("reads");
                    }
                    chunks.add(&store, line, point, &row(counter)).expect("it does not wait");
                    prop_assert!(chunks.add(&store, line, point, &row(counter)).is_err(), "it is there");
                    model.insert((group, point), row(counter));
                } else if head < Some(point) {
                    chunks.remove(&store, line, point).expect("it waits");
                    prop_assert!(chunks.remove(&store, line, point).is_err(), "it went already");
                } else {
                    let behind = next(&model, group, point);
                    prop_assert_eq!(chunks.behind(&mut store, line, point).expect("reads"), behind);
                    if behind.is_none_or(|head| !is_same(head, point)) {
                        chunks.pass(line, point);
                    }
                }
                if end > 0 {
                    continue;
                }
                chunks.write(&mut store);
                for group in 1..=GROUPS {
                    let expected: Vec<_> = model
                        .range((group, (0, 0))..(group + 1, (0, 0)))
                        .map(|(place, row)| (place.1, *row))
                        .collect();
                    let head = next(&model, group, (0, 0));
                    prop_assert_eq!(head.map_or(Vec::new(), |head| all(&store, group, head)), expected);
                }
            }
            // When all tasks are gone, no row is left.
            for (group, point) in model.into_keys() {
                chunks.pass(line(group), point);
            }
            chunks.write(&mut store);
            prop_assert!(store.rows().is_empty());
        }
    }

    #[test]
    fn tasks_made_together_share_a_row_that_goes_with_the_last() {
        let (mut store, mut chunks) = (MemoryStore::new(), Chunks::new());
        chunks.begin((Millis(9), 0));
        for counter in 1_000..1_050 {
            chunks.add(&store, line(1), (9, id(counter).0), &row(counter)).expect("new");
        }
        chunks.write(&mut store);
        assert_eq!(store.rows().len(), 2, "a new chunk starts at 1,024");
        for counter in (1_000..1_050).rev() {
            chunks.remove(&store, line(1), (9, id(counter).0)).expect("it waits");
        }
        chunks.write(&mut store);
        assert!(store.rows().is_empty() && chunks.is_written());
    }
}
