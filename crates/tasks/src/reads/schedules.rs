//! Reads schedules and their history.

use std::collections::BTreeMap;

use z4_machine::ReadExt as _;
use z4_types::labels::SET;
use z4_types::limits::SCHEDULE_HISTORY_MAX;
use z4_types::{BucketId, BucketSet, QueueName};

use super::{queue_number, queue_record};
use crate::rows::{Definition, Progress, key, read_fate};
use crate::schedule::slots::definition_row;
use crate::schedule::{ScheduleInfo, ScheduleSlotRecord};
use crate::{ReplicaFault, RowReader};

/// A page of schedules ends when it has this many bytes, because schedules contain payloads, which may be large.
const PAGE_BYTES: usize = 1 << 20;

/// Returns a schedule, or `None` if it does not exist.
///
/// # Errors
/// If storage fails.
pub fn schedule(
    store: &dyn RowReader,
    queue: &QueueName,
    name: &str,
) -> Result<Option<ScheduleInfo>, ReplicaFault> {
    let Some(number) = queue_number(store, queue)? else { return Ok(None) };
    if store.get(&key::progress(number, name))?.is_none() {
        return Ok(None);
    }
    describe(store, number, queue, name, &definition_row(store, number, name)?).map(Some)
}

/// Returns up to `limit` schedules of a queue, sorted by name. Starts with the first name after `after`. Returns
/// fewer if the schedules are large, but at least one. `None`, if the queue does not exist.
///
/// # Errors
/// If storage fails.
pub fn schedules(
    store: &dyn RowReader,
    queue: &QueueName,
    after: Option<&str>,
    limit: usize,
) -> Result<Option<Vec<ScheduleInfo>>, ReplicaFault> {
    let Some(number) = queue_number(store, queue)? else { return Ok(None) };
    let queue = queue_record(store, number)?.name;
    let mut page = Page::new(limit);
    page.add(store, number, &queue, after)?;
    Ok(Some(page.found))
}

/// Returns up to `limit` schedules of the queues in `buckets` whose names are `wanted`, and whether there are more.
/// They are sorted by queue and name, and start after `after`. Returns fewer if the schedules are large, but at least
/// one. The buckets must not be closed.
///
/// Queues without schedules cost nothing. Each queue with schedules costs two reads, even if it is on another page.
///
/// # Errors
/// If storage fails.
pub fn schedules_in(
    store: &dyn RowReader,
    buckets: &BucketSet,
    wanted: &dyn Fn(&str) -> bool,
    after: Option<(&QueueName, &str)>,
    limit: usize,
) -> Result<(Vec<ScheduleInfo>, bool), ReplicaFault> {
    // The rows are sorted by the numbers of their queues, so we must see all names to know the first ones.
    let mut first: BTreeMap<QueueName, u32> = BTreeMap::new();
    let mut from = 0;
    while let Some(number) = next_with_schedules(store, from)? {
        from = number + 1;
        if !buckets.contains(BucketId::of_queue(number)) {
            continue;
        }
        let queue = queue_record(store, number)?.name;
        if wanted(queue.as_str()) && after.is_none_or(|(last, _)| queue >= *last) {
            first.insert(queue, number);
        }
        // The queue of `after` may have nothing left, and one more queue shows that there is a next page.
        if first.len() > limit.saturating_add(2) {
            first.pop_last();
        }
    }
    let mut page = Page::new(limit);
    for (queue, number) in first {
        page.add(store, number, &queue, after.filter(|(last, _)| **last == queue).map(|(_, name)| name))?;
        if page.has_more {
            break;
        }
    }
    Ok((page.found, page.has_more))
}

/// Returns how many schedules the queues in `buckets` have whose names are `wanted`. It reads all of those schedules.
///
/// # Errors
/// If storage fails.
pub fn schedule_count(
    store: &dyn RowReader,
    buckets: &BucketSet,
    wanted: &dyn Fn(&str) -> bool,
) -> Result<usize, ReplicaFault> {
    let mut count = 0;
    let mut next = 0;
    while let Some(number) = next_with_schedules(store, next)? {
        next = number + 1;
        if buckets.contains(BucketId::of_queue(number)) && wanted(queue_record(store, number)?.name.as_str())
        {
            let [from, to] = key::schedules_of(number);
            store.scan(&from, Some(&to), &mut |_, _| {
                count += 1;
                true
            })?;
        }
    }
    Ok(count)
}

/// Returns the queue and the name of each schedule of `set`, in the queues in `buckets` whose names are `wanted`. It
/// reads all schedules of those queues.
///
/// # Errors
/// If storage fails.
pub fn schedules_of_set(
    store: &dyn RowReader,
    buckets: &BucketSet,
    wanted: &dyn Fn(&str) -> bool,
    set: &str,
) -> Result<Vec<(QueueName, String)>, ReplicaFault> {
    let name_if_member = |key: &[u8], value: &[u8]| -> Result<Option<String>, ReplicaFault> {
        let is_member = Definition::read(value)?.schedule.template.pairs().any(|pair| pair == (SET, set));
        let (_, name) = key::read_schedule_of(key)?;
        Ok(is_member.then(|| name.to_owned()))
    };

    let mut members = Vec::new();
    let mut next = 0;
    while let Some(number) = next_with_schedules(store, next)? {
        next = number + 1;
        if !buckets.contains(BucketId::of_queue(number)) {
            continue;
        }
        let queue = queue_record(store, number)?.name;
        if wanted(queue.as_str()) {
            let [from, to] = key::schedules_of(number);
            store.scan(&from, Some(&to), &mut |key, value| {
                let found = name_if_member(key, value).transpose();
                members.extend(found.map(|name| Ok((queue.clone(), name?))));
                true
            })?;
        }
    }
    members.into_iter().collect()
}

/// Returns the lowest number of a queue that has schedules, beginning at `from`.
fn next_with_schedules(store: &dyn RowReader, from: u32) -> Result<Option<u32>, ReplicaFault> {
    let ([from, _], mut next) = (key::schedules_of(from), None);
    store.scan(&from, Some(b"t"), &mut |key, _| {
        next = Some(key::read_schedule_of(key).map(|(number, _)| number));
        false
    })?;
    Ok(next.transpose()?)
}

/// A page of schedules while it is filled.
struct Page {
    found: Vec<ScheduleInfo>,
    limit: usize,
    /// The size of the definitions in `found`.
    bytes: usize,
    /// Whether a schedule was left out because the page is full.
    has_more: bool,
}

impl Page {
    fn new(limit: usize) -> Self {
        Self { found: Vec::new(), limit, bytes: 0, has_more: false }
    }

    /// Adds the schedules of a queue whose names come after `after`, as far as they fit.
    fn add(
        &mut self,
        store: &dyn RowReader,
        number: u32,
        queue: &QueueName,
        after: Option<&str>,
    ) -> Result<(), ReplicaFault> {
        let [mut from, to] = key::schedules_of(number);
        if let Some(after) = after {
            // The first possible key after that name.
            from.extend_from_slice(after.as_bytes());
            from.push(0);
        }
        let mut rows = Vec::new();
        store.try_scan(&from, &to, |key, value| {
            if self.found.len() + rows.len() >= self.limit || self.bytes >= PAGE_BYTES {
                self.has_more = true;
                return Ok(false);
            }
            self.bytes += value.len();
            let (_, name) = key::read_schedule_of(key)?;
            rows.push((name.to_owned(), value.to_vec()));
            Ok(true)
        })?;

        for (name, value) in rows {
            self.found.push(describe(store, number, queue, &name, &value)?);
        }
        Ok(())
    }
}

/// Returns the history of a schedule: what it did each time it should have created a task, the latest first.
/// Contains up to `limit` records whose numbers are smaller than `before`. `None`, if the schedule does not exist.
///
/// # Errors
/// If storage fails.
pub fn schedule_history(
    store: &dyn RowReader,
    queue: &QueueName,
    name: &str,
    before: Option<u64>,
    limit: usize,
) -> Result<Option<Vec<ScheduleSlotRecord>>, ReplicaFault> {
    let Some(number) = queue_number(store, queue)? else { return Ok(None) };
    let Some(value) = store.get(&key::progress(number, name))? else { return Ok(None) };
    let rows = Progress::read(&value)?.rows;
    let first = rows.saturating_sub(SCHEDULE_HISTORY_MAX);
    let end = before.map_or(rows, |before| before.clamp(first, rows));
    let from = end.saturating_sub(limit as u64).max(first);
    let mut found = Vec::new();
    store.try_scan(&key::history(number, name, from), &key::history(number, name, end), |key, value| {
        let (.., row) = key::read_history(key)?;
        found.push(read_fate(row.unwrap_or_default(), value)?);
        Ok(true)
    })?;
    found.reverse();
    Ok(Some(found))
}

/// Creates the description of a schedule from its rows.
fn describe(
    store: &dyn RowReader,
    number: u32,
    queue: &QueueName,
    name: &str,
    definition: &[u8],
) -> Result<ScheduleInfo, ReplicaFault> {
    let Definition { etag, created_at, paused, schedule } = Definition::read(definition)?;
    let lost = || ReplicaFault::corrupt(format!("schedule {name} of queue {queue} has no progress row"));
    let value = store.get(&key::progress(number, name))?.ok_or_else(lost)?;
    let Progress { next, passed, buffered, last, counts, .. } = Progress::read(&value)?;
    Ok(ScheduleInfo {
        queue: queue.clone(),
        name: name.to_owned(),
        schedule: schedule.to_schedule(),
        etag,
        created_at,
        paused,
        next,
        passed,
        buffered,
        last,
        counts,
    })
}
