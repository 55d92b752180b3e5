//! Reads the rows that commands will need before they are applied, many at a time.
//!
//! Applying reads one row, and then knows which one it needs next. On a cold disk, each of them is a wait. But the
//! tasks of an entry do not depend on each other. So we take all of them through the same steps together, and wait once
//! for each step:
//! ```text
//!   keys and request ids ──▶ states of the tasks ──▶ their bodies ──▶ their places in their groups
//! ```
//! # Invariants
//! - This changes nothing but the caches of storage. So it may guess wrong, and it ignores errors.
//! # Not here
//! - Leases, which know their tasks only while they are applied: `apply/lease.rs` reads ahead itself.
//!
//! Sources: ADR-0061.

use std::collections::BTreeMap;

use z4_types::{BucketId, TaskId, TaskState};

use crate::bucket::Bucket;
use crate::codec::{EntryReader, MalformedBytes, RawCommand, RawCreate, RawVerdict, read_command};
use crate::command::{TargetTask, TaskRef};
use crate::counts::prompt::block_of;
use crate::groups::chunks::GroupLine;
use crate::rows::key::{self, RequestScope};
use crate::rows::{State, read_unlabelled_body};
use crate::workflow::unique_keys::KeyHolder;
use crate::{RowReader, TaskMachine};

/// Bodies are read ahead until they have this many bytes. More might push each other out of the caches.
const BODY_BYTES_MAX: usize = 16 << 20;
/// How many bodies are read between two looks at that limit.
const BODIES_AT_ONCE: usize = 128;

/// What some commands name.
#[derive(Default)]
struct PrefetchSet {
    /// Rows that lead to no others.
    rows: Vec<Vec<u8>>,
    /// Rows of task keys, which lead to their tasks.
    keys: Vec<Vec<u8>>,
    /// Tasks whose body is needed only if they have a key.
    acked: Vec<TaskId>,
    tasks: Vec<TaskId>,
}

impl TaskMachine {
    /// Reads what these encoded commands will need, so that [`TaskMachine::probe`] does not wait for the disk.
    pub fn prefetch<'c>(&self, store: &dyn RowReader, commands: impl Iterator<Item = &'c [u8]>) {
        self.prefetch_all(store, commands.flat_map(read_command));
    }

    pub(crate) fn prefetch_entry(&self, store: &dyn RowReader, mut entry: EntryReader<'_>) {
        self.prefetch_all(store, std::iter::from_fn(|| entry.next().ok()?));
    }

    fn prefetch_all<'c>(&self, store: &dyn RowReader, commands: impl Iterator<Item = RawCommand<'c>>) {
        let mut wanted = PrefetchSet::default();
        for command in commands {
            let _ = self.want(command, &mut wanted);
        }

        let PrefetchSet { rows, keys, acked, mut tasks } = wanted;
        load(store, rows, |_, _| None);
        load(store, keys, |_, value| KeyHolder::read(value).ok().map(|holder| tasks.push(holder.id)));
        load(store, acked.into_iter().map(key::leased), |row, value| {
            let id = key::read_id(row).ok()?;
            State::read(id, value).ok()?.0.has_key.then(|| tasks.push(id))
        });
        load_tasks(store, &tasks, |id| self.bucket(id));
    }

    fn want(&self, command: RawCommand<'_>, wanted: &mut PrefetchSet) -> Result<(), MalformedBytes> {
        match command {
            RawCommand::Create(create) | RawCommand::CreateLinked(_, create) => {
                self.want_new(create, wanted)?
            }
            RawCommand::Offer(offer) => {
                let names = offer.rows.iter().filter_map(|(_, task)| Some(&task.key.as_ref()?.name));
                wanted.keys.extend(names.filter_map(|name| self.key_row(offer.queue.as_str(), name)));
            }
            RawCommand::Settle(mut list) => {
                while let Some(one) = list.next_settlement()? {
                    match one.verdict {
                        RawVerdict::Ack { .. } => wanted.acked.push(one.id),
                        RawVerdict::Renew { .. } | RawVerdict::Extend { .. } | RawVerdict::Spare { .. } => {
                            wanted.rows.push(key::leased(one.id).into());
                        }
                        _ => wanted.tasks.push(one.id),
                    }
                }
            }
            RawCommand::Cancel(mut list) => {
                wanted.tasks.extend(std::iter::from_fn(|| list.next_id().ok()?))
            }
            RawCommand::CancelIf(mut list) | RawCommand::PurgeIf(mut list) | RawCommand::RunNow(mut list) => {
                while let Some(target) = list.next_target()? {
                    self.want_target(&target, wanted);
                }
            }
            RawCommand::Redrive(mut list) => {
                while let Some((target, _)) = list.next_redrive()? {
                    self.want_target(&target, wanted);
                }
            }
            RawCommand::SendBack(tasks) => {
                tasks.iter().for_each(|(target, _)| self.want_target(target, wanted))
            }
            RawCommand::Update(update) => self.want_target(&update.target, wanted),
            _ => {}
        }
        Ok(())
    }

    fn want_new(&self, mut create: RawCreate<'_>, wanted: &mut PrefetchSet) -> Result<(), MalformedBytes> {
        let bucket = BucketId::of_name(create.queue);
        wanted.rows.extend(create.request.map(|id| key::request(bucket, RequestScope::Batch, id).into()));
        while let Some(item) = create.items.next_item()? {
            wanted.rows.extend(item.request.map(|id| key::request(bucket, RequestScope::Task, id).into()));
            wanted.keys.extend(item.key.and_then(|key| self.key_row(create.queue, key.name)));
        }
        Ok(())
    }

    fn want_target(&self, target: &TargetTask, wanted: &mut PrefetchSet) {
        match &target.which {
            TaskRef::Id(id) => wanted.tasks.push(*id),
            TaskRef::Key { queue, key } => wanted.keys.extend(self.key_row(queue.as_str(), key)),
        }
    }

    fn key_row(&self, queue: &str, name: &str) -> Option<Vec<u8>> {
        let (number, _) = self.bucket(BucketId::of_name(queue))?.named(queue)?;
        Some(key::task_key(number, name))
    }
}

/// Reads what is needed to end these tasks, or to move them in their queues.
pub(crate) fn load_tasks<'b>(
    store: &dyn RowReader,
    ids: &[TaskId],
    bucket: impl Fn(BucketId) -> Option<&'b Bucket>,
) {
    let mut states = BTreeMap::new();
    for row in [key::leased, key::state] {
        let missing: Vec<_> = ids.iter().copied().filter(|id| !states.contains_key(id)).map(row).collect();
        load(store, missing, |row, value| {
            let id = key::read_id(row).ok()?;
            states.insert(id, State::read(id, value).ok()?.0).map(drop)
        });
    }

    let mut rows = Vec::new();
    let mut lines = Vec::new();
    let mut body_bytes = 0;
    for some in ids.chunks(BODIES_AT_ONCE) {
        if body_bytes >= BODY_BYTES_MAX {
            break;
        }
        load(store, some.iter().copied().map(key::body), |row, value| {
            body_bytes += value.len();
            let id = key::read_id(row).ok()?;
            let item = read_unlabelled_body(value).ok()?;
            let queue = bucket(id.bucket())?.queues.get(id.queue())?;
            rows.extend(
                item.key.filter(|_| queue.stats.awaited > 0).map(|key| key::task_key(id.queue(), key.name)),
            );

            let state = states.get(&id).copied().unwrap_or_else(|| State::pristine(id, &item));
            let groups = queue.groups.as_ref().filter(|_| state.phase() == TaskState::Waiting)?;
            let line =
                GroupLine { queue: id.queue(), group: groups.number(item.group?)?, priority: state.priority };
            let point = (state.next_try.0, id.0);
            rows.push(key::prompt(id.queue(), block_of(id)).into());

            // When the first task of a line leaves, a scan finds the next one.
            let is_first = groups.get(line.group)?.head(line.priority) == Some(point);
            if is_first {
                lines.push(line.row(point))
            } else {
                rows.push(line.row(point).into())
            }
            Some(())
        });
    }
    load(store, rows, |_, _| None);
    load_lines(store, &lines);
}

/// Reads the beginning of the lines of groups, from these rows on.
pub(crate) fn load_lines(store: &dyn RowReader, rows: &[[u8; 34]]) {
    store.prepare_scans(&Vec::from_iter(rows.iter().map(|row| &row[..])));
}

/// Reads rows together, and shows those that exist to `see`. Its result only lets it use `?`.
pub(crate) fn load(
    store: &dyn RowReader,
    keys: impl IntoIterator<Item: AsRef<[u8]>>,
    mut see: impl FnMut(&[u8], &[u8]) -> Option<()>,
) {
    let keys = Vec::from_iter(keys);
    let mut keys = Vec::from_iter(keys.iter().map(AsRef::as_ref));
    keys.sort_unstable();
    keys.dedup();
    store.read_ahead(&keys, &mut |at, value| {
        see(keys[at], value);
    });
}
