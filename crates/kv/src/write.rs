//! Changes keys: what a put or a delete does to the rows.
//!
//! A [`Write`] exists while a command is applied. The first change creates a new revision, and all further changes
//! belong to the same one. If nothing changes, there is no new revision.
//!
//! ```text
//! put b=2 as revision 7       current value   b=1, modified in 4     ──→     b=2, modified in 7
//!                             changes                                        7: b was 1, modified in 4
//! ```

use std::borrow::Cow;

use bytes::Bytes;
use z4_machine::{LogPosition, ReplicaFault, RowStore};

use crate::batch::Batch;
use crate::budget::{ResponseBudget, cost};
use crate::changes::{Change, PartWriter};
use crate::event::EventWriter;
use crate::machine::State;
use crate::old_revisions::ANCHOR_EVERY;
use crate::pair::{KeyValuePair, LeaseId, Revision};
use crate::range::{pair, visit};
use crate::request::{Delete, KeyRange, Put};
use crate::rows::{self, EXISTENCE, META, UPDATE, VALUE_INLINE_MAX, Value, Version};

/// A command that is being applied.
pub(crate) struct Write<'m> {
    pub(crate) rows: &'m mut dyn RowStore,
    pub(crate) state: &'m mut State,
    pub(crate) at: LogPosition,
    /// How large the answer is so far.
    pub(crate) budget: ResponseBudget,
    /// Whether the reads for the answer can visit only a limited number of rows.
    pub(crate) is_limited: bool,
    /// The size of the keys and values that were deleted so far.
    pub(crate) deleted_bytes: usize,
    /// The events of the new revision so far. None if nothing has changed yet.
    events: Option<EventWriter>,
    /// How many operations of the command have run so far, not counting those that only read.
    operation: u32,
    /// The changes that create or delete keys, and those that replace values.
    existence: PartWriter,
    updates: PartWriter,
    /// Memory that each put uses again.
    scratch: Vec<u8>,
}

impl<'m> Write<'m> {
    pub(crate) fn new(rows: &'m mut dyn RowStore, state: &'m mut State, at: LogPosition) -> Self {
        let budget = ResponseBudget::of_command(state.work.is_strict());
        Self {
            rows,
            state,
            at,
            budget,
            is_limited: false,
            deleted_bytes: 0,
            events: None,
            operation: 0,
            existence: PartWriter::new(EXISTENCE),
            updates: PartWriter::new(UPDATE),
            scratch: Vec::new(),
        }
    }

    /// Returns whether pairs are still collected for the answer.
    pub(crate) fn is_answered(&self) -> bool {
        self.at.answered && !self.budget.is_exceeded()
    }

    /// Returns the revision that a read at this point sees. This is the new revision as soon as the command has
    /// changed something.
    pub(crate) fn revision(&self) -> Revision {
        if self.events.is_some() { self.state.meta.revision.next() } else { self.state.meta.revision }
    }

    /// Writes the changes so far. A read of an old revision needs them, to undo them.
    pub(crate) fn flush_changes(&mut self) {
        self.existence.flush(self.rows, self.state.meta.revision.next());
        self.updates.flush(self.rows, self.state.meta.revision.next());
    }

    /// Completes the new revision, if there is one, and returns its events.
    pub(crate) fn end_revision(&mut self) -> Result<Option<Bytes>, ReplicaFault> {
        self.operation = 0;
        let Some(events) = self.events.take() else { return Ok(None) };
        self.state.meta.revision = self.state.meta.revision.next();
        self.existence.finish(self.rows, self.state.meta.revision);
        self.updates.finish(self.rows, self.state.meta.revision);
        self.state.mark(self.rows, self.at.time.elapsed);
        self.rows.put(META, &self.state.meta.to_row());
        Ok(Some(events.finish()))
    }

    /// Sets a key. Returns the previous pair if it was requested.
    pub(crate) fn put(&mut self, put: &Put) -> Result<Option<KeyValuePair>, ReplicaFault> {
        let revision = self.state.meta.revision.next();
        let row_key = rows::present(&put.key);
        let replaced = self.rows.get(&row_key)?.map(Cow::into_owned);
        let before = replaced.as_deref().map(Version::read).transpose()?;
        let part = self.note(&put.key, before.as_ref().zip(replaced.as_deref()), false);
        let old_value = match &before {
            Some(before) => Some(before.value(self.rows, &put.key)?),
            None => None,
        };
        let value = match &old_value {
            Some(value) if put.keep_value => Cow::Owned(value.to_vec()),
            _ => Cow::Borrowed(&put.value[..]),
        };
        if put.keep_value {
            self.state.work.copied_bytes += value.len();
        }
        let is_apart = value.len() > VALUE_INLINE_MAX;
        let old_lease = before.map_or(LeaseId(0), |before| before.lease);
        let version = Version {
            modified: revision,
            created: before.map_or(revision, |before| before.created),
            version: before.map_or(0, |before| before.version) + 1,
            part: before.map_or(0, |_| part),
            lease: if put.keep_lease { old_lease } else { put.lease.into() },
            value: if is_apart { Value::Apart } else { Value::Here(&value) },
        };
        let previous = before.as_ref().zip(old_value.as_deref());
        self.events
            .get_or_insert_with(|| EventWriter::new(revision))
            .put(&put.key, &version, &value, previous);
        let previous = previous.filter(|_| put.previous && self.is_answered());
        let previous = previous.map(|(before, value)| pair(&put.key, before, Bytes::copy_from_slice(value)));

        self.scratch.clear();
        self.scratch.reserve(40 + if is_apart { 0 } else { value.len() });
        version.write(&mut self.scratch);
        if before.is_some() {
            self.rows.put(&row_key, &self.scratch);
        } else {
            // A checkpoint fills whole pages with such rows if they are adjacent.
            self.rows.insert(&row_key, &self.scratch);
        }
        z4_machine::failpoint::reach("put", || &put.key)?;
        if is_apart {
            self.rows.insert(&rows::value(revision, &put.key), &value);
        }
        if version.lease != old_lease {
            self.detach(old_lease, &put.key);
            if version.lease != LeaseId(0) {
                self.rows.put(&rows::attached(version.lease, &put.key), &[]);
            }
        }
        if before.is_none() {
            self.state.counts.add(self.rows, self.state.meta.markers, &put.key, &mut self.state.work)?;
        }
        self.operation += 1;
        Ok(previous.filter(|pair| self.budget.spend(cost(pair))))
    }

    /// Deletes keys. Returns their number, and the pairs if they were requested.
    pub(crate) fn delete(&mut self, delete: &Delete) -> Result<(u64, Vec<KeyValuePair>), ReplicaFault> {
        let (mut count, mut previous) = (0, Vec::new());
        let mut range = delete.range.clone();
        loop {
            let (mut keys, mut batch) = (Vec::new(), Batch::default());
            visit(self.rows, &range, None, &mut |key, _| {
                keys.push(key.to_vec());
                Ok(batch.add(key.len()))
            })?;
            for key in &keys {
                previous.extend(self.delete_key(key, delete.previous && self.is_answered())?);
            }
            count += keys.len() as u64;
            match keys.last() {
                Some(last) if batch.is_full() && !range.end.is_empty() => {
                    range = KeyRange::new([&last[..], &[0]].concat(), range.end);
                }
                _ => break,
            }
        }
        self.operation += 1;
        Ok((count, previous))
    }

    /// Deletes the keys of a lease.
    pub(crate) fn delete_attached(&mut self, lease: LeaseId) -> Result<u64, ReplicaFault> {
        let mut count = 0;
        let span = rows::attached_to(lease);
        let mut from = span.from.clone();
        loop {
            let (mut keys, mut batch) = (Vec::new(), Batch::default());
            rows::scan(self.rows, &from, &span.to, |row, _| {
                keys.push(row[span.from.len()..].to_vec());
                Ok(batch.add(row.len()))
            })?;
            for key in &keys {
                self.delete_key(key, false)?;
            }
            count += keys.len() as u64;
            match keys.last() {
                // Starting behind the deleted keys avoids their tombstones.
                Some(last) if batch.is_full() => from = rows::attached(lease, last),
                _ => break,
            }
        }
        self.operation += 1;
        Ok(count)
    }

    /// Deletes a key that exists.
    fn delete_key(&mut self, key: &[u8], wants_pair: bool) -> Result<Option<KeyValuePair>, ReplicaFault> {
        let revision = self.state.meta.revision.next();
        let row_key = rows::present(key);
        let row = self.rows.get(&row_key)?.map(Cow::into_owned);
        let row = row.ok_or_else(|| ReplicaFault::corrupt("a lease refers to a key that does not exist"))?;
        let before = Version::read(&row)?;
        let value = before.value(self.rows, key)?;
        self.deleted_bytes += key.len() + value.len();
        self.events.get_or_insert_with(|| EventWriter::new(revision)).delete(
            key,
            revision,
            (&before, &value),
        );
        let previous = wants_pair.then(|| pair(key, &before, Bytes::copy_from_slice(&value)));

        self.rows.delete(&row_key);
        self.detach(before.lease, key);
        self.note(key, Some((&before, &row)), true);
        self.state.counts.remove(self.rows, self.state.meta.markers, key);
        Ok(previous.filter(|pair| self.budget.spend(cost(pair))))
    }

    fn detach(&mut self, lease: LeaseId, key: &[u8]) {
        if lease != LeaseId(0) {
            self.rows.delete(&rows::attached(lease, key));
        }
    }

    /// Records that the new revision changes a key, and keeps the previous version, which is given with its row.
    /// Returns the number of the part that has the change.
    fn note(&mut self, key: &[u8], before: Option<(&Version<'_>, &[u8])>, deleted: bool) -> u32 {
        let (revision, operation) = (self.state.meta.revision.next(), self.operation);
        let mut change =
            Change { operation, key, deleted, before: Revision(0), before_apart: false, previous: &[] };
        if let Some((before, row)) = before {
            (change.before, change.before_apart) = (before.modified, before.value == Value::Apart);
            if deleted || before.version.is_multiple_of(ANCHOR_EVERY) {
                self.rows.insert(&rows::anchor(key, revision, before.modified), row);
            } else {
                change.previous = row;
            }
        }
        self.state.meta.written += change.weight();
        let parts = if deleted || before.is_none() { &mut self.existence } else { &mut self.updates };
        parts.add(self.rows, revision, &change)
    }
}
