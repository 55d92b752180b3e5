//! The smaller parts of a bucket in a salvage: events, reserved keys, request ids and schedules.

use std::collections::{BTreeMap, BTreeSet};

use z4_machine::DamagedRows;
use z4_types::limits::SCHEDULE_HISTORY_MAX;
use z4_types::{BucketId, Millis, SalvageLosses};

use super::prefix;
use super::tasks::{is_open, queue_name};
use crate::ReplicaFault;
use crate::bucket::Bucket;
use crate::rows::key::{self, SlotTrigger};
use crate::rows::{Definition, Progress, QueueRecord, RememberedResponse, StreamRow};
use crate::workflow::unique_keys::{KeyHolder, read_end};

/// A stream has no holes, so each keeps only the events after its last lost one. Its readers are told that they are
/// behind.
pub(super) fn keep_whole_streams(
    rows: &mut dyn DamagedRows,
    id: BucketId,
    losses: &mut SalvageLosses,
) -> Result<(), ReplicaFault> {
    let mut kept = BTreeMap::new();
    let mut has_lost_stream = false;
    rows.each(&prefix(b'V', id), &mut |rows, row, value| {
        // An outdated row would give out sequence numbers again.
        if rows.is_doubtful(row) {
            rows.delete(row);
            return Ok(());
        }

        let old = StreamRow::read(value)?;
        let mut first = old.next;
        while first > old.first && rows.get(&key::event(id, old.stream, first - 1))?.is_some() {
            first -= 1;
        }
        if first > old.oldest() {
            let queue =
                QueueRecord::read(&rows.get(&key::queue(key::read_queue(row)?))?.unwrap_or_default())?.name;
            losses.add("events", queue.as_str(), "", &format!("its events before number {first} are lost"));
        }
        rows.put(row, &StreamRow { first, ..old }.write());
        kept.insert(old.stream, first..old.next);
        Ok(())
    })?;

    rows.each(&prefix(b'v', id), &mut |rows, row, _| {
        let (stream, sequence) = key::read_event(row)?;
        if kept.get(&stream).is_none_or(|kept| !kept.contains(&sequence)) {
            has_lost_stream |= !kept.contains_key(&stream) && rows.has_gap_in(&prefix(b'V', id));
            rows.delete(row);
        }
        Ok(())
    })?;
    if has_lost_stream {
        losses.add("events", "", "", "a queue loses its events, and begins a new stream");
    }
    rows.clear(&prefix(b'w', id))
}

/// Keeps the keys that are reserved after the end of their tasks. Each has two rows, and one is enough. Open tasks take
/// their keys again later.
pub(super) fn keep_reserved_keys(rows: &mut dyn DamagedRows, id: BucketId) -> Result<(), ReplicaFault> {
    rows.each(&prefix(b'Z', id), &mut |rows, row, value| {
        let (until, id) = key::read_key_end(row)?;
        let holder = key::task_key(id.queue(), read_end(value)?);
        if rows.is_doubtful(&holder) {
            rows.put(&holder, &KeyHolder { id, until, next: None }.write());
        }
        rows.delete(row);
        Ok(())
    })?;

    rows.each(&prefix(b'K', id), &mut |rows, row, value| {
        let holder = KeyHolder::read(value)?;
        if holder.is_open() || rows.get(&key::queue(holder.id.queue()))?.is_none() {
            rows.delete(row);
        } else {
            rows.put(&key::key_end(holder.until, holder.id), key::read_task_key(row)?.as_bytes());
        }
        Ok(())
    })
}

/// Sorts the remembered requests by their age again.
pub(super) fn index_requests(rows: &mut dyn DamagedRows, bucket: &Bucket) -> Result<(), ReplicaFault> {
    rows.each(&prefix(b'P', bucket.id), &mut |rows, row, value| {
        let at = RememberedResponse::read(value)?.at;
        match row {
            [_, _, _, scope, request @ ..] if at <= bucket.time().elapsed => {
                rows.put(
                    &[&prefix(b'E', bucket.id)[..], &at.0.to_be_bytes(), request, &[*scope]].concat(),
                    &[],
                );
            }
            // The bucket has lost its own time.
            _ => rows.delete(row),
        }
        Ok(())
    })
}

/// Keeps the schedules that have their definition and know their next slot. Call this after the tasks were added.
pub(super) fn index_schedules(
    rows: &mut dyn DamagedRows,
    bucket: &mut Bucket,
    losses: &mut SalvageLosses,
) -> Result<(), ReplicaFault> {
    let mut seen = BTreeSet::new();
    let mut slots = BTreeMap::new();
    rows.each(&prefix(b't', bucket.id), &mut |rows, row, _| {
        let (at, queue, waits, name) = key::read_slot(row)?;
        seen.insert((queue, name.to_owned()));
        if waits == SlotTrigger::Next {
            slots.insert((queue, name.to_owned()), at);
        }
        rows.delete(row);
        Ok(())
    })?;

    // How many rows of history each schedule that we keep has written.
    let mut kept = BTreeMap::new();
    rows.each(&prefix(b's', bucket.id), &mut |rows, row, value| {
        let (queue, name) = key::read_schedule_of(row)?;
        let schedule = (queue, name.to_owned());
        let is_paused = Definition::read(value)?.paused.is_some();
        let Some(progress) = progress(rows, queue, name, is_paused, slots.get(&schedule).copied())? else {
            rows.delete(row);
            seen.insert(schedule);
            return Ok(());
        };

        if rows.is_doubtful(row) || rows.has_gap_in(&key::progress(queue, name)) {
            losses.add(
                "schedule-outdated",
                queue_name(bucket, queue),
                name,
                "may lose its history or its last change",
            );
        }
        kept.insert(schedule, progress.rows);
        index_schedule(rows, bucket, queue, name, progress)
    })?;
    bucket.meta.schedules = kept.len() as u64;

    rows.each(&prefix(b'h', bucket.id), &mut |rows, row, _| {
        let (queue, name, number) = key::read_history(row)?;
        let schedule = (queue, name.to_owned());
        if !kept
            .get(&schedule)
            .is_some_and(|written| number.is_none_or(|number| history(*written).contains(&number)))
        {
            rows.delete(row);
        }
        seen.insert(schedule);
        Ok(())
    })?;
    for (queue, name) in seen.iter().filter(|schedule| !kept.contains_key(schedule)) {
        losses.add("schedule-lost", queue_name(bucket, *queue), name, "is lost; create it again");
    }
    Ok(())
}

/// Returns the progress of a schedule, unless nothing says when it fires next. `slot` is what the index has said.
fn progress(
    rows: &dyn DamagedRows,
    queue: u32,
    name: &str,
    is_paused: bool,
    slot: Option<Millis>,
) -> Result<Option<Progress>, ReplicaFault> {
    let row = key::progress(queue, name);
    let stored = rows.get(&row)?.map(|value| Progress::read(&value)).transpose()?;
    let can_begin_again = rows.is_doubtful(&row) && (is_paused || slot.is_some());
    let Some(mut progress) = stored.or(can_begin_again.then(Progress::default)) else { return Ok(None) };

    if rows.is_doubtful(&row) {
        progress.next = slot.filter(|slot| *slot > progress.passed).or(progress.next);
    }
    progress.next = progress.next.filter(|_| !is_paused);
    for number in history(progress.rows) {
        if rows.get(&key::history(queue, name, number))?.is_none() {
            progress.rows = 0;
        }
    }
    Ok(Some(progress))
}

fn index_schedule(
    rows: &mut dyn DamagedRows,
    bucket: &Bucket,
    queue: u32,
    name: &str,
    mut progress: Progress,
) -> Result<(), ReplicaFault> {
    if let Some(next) = progress.next {
        rows.put(&key::slot(next, queue, SlotTrigger::Next, name), &[]);
    }

    // It must not wait for a task that is lost.
    if let Some(task) = progress.watched
        && !bucket.phase(rows, task)?.is_some_and(is_open)
    {
        progress.watched = None;
    }
    match (progress.watched, progress.buffered) {
        (Some(task), _) => rows.put(&key::watch(task), name.as_bytes()),
        (None, Some(slot)) => rows.put(&key::slot(slot, queue, SlotTrigger::Released, name), &[]),
        (None, None) => {}
    }

    let mut value = Vec::new();
    progress.write(&mut value);
    rows.put(&key::progress(queue, name), &value);
    Ok(())
}

/// Returns the numbers of the rows of history that are kept after so many were `written`.
fn history(written: u64) -> std::ops::Range<u64> {
    written.saturating_sub(SCHEDULE_HISTORY_MAX)..written
}
