//! Two invariants that find unbounded work and memory, whichever feature causes them. The harness checks them for every
//! command and question, so also for the random ones.
//!
//! - From cluster version 3 on, a command reads only what it changes, what it names, and what its entry is charged for.
//!   An unmetered read fails this check at any size, long before it would reach a limit.
//! - The memory that a question holds is bounded by its request, its answer and a few rows.

use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::BTreeSet;

use bytes::Bytes;
use z4_machine::{ReplicaFault, RowReader, RowStore, RowVisitor};

use crate::budget::ANSWER_BYTES_MAX;
use crate::meter::{SEEK_ROWS, rows_for};
use crate::rows::{self, FORGOTTEN, LEASE, LEASE_END, MARK, PRESENT, VALUE};
use crate::{Error, encode_answer};

/// Records what one command reads and changes.
pub(super) struct RecordingStore<'r> {
    rows: &'r mut dyn RowStore,
    /// The key of each row that was read, and as how many rows it counts.
    reads: RefCell<Vec<(Vec<u8>, u64)>>,
    changed: BTreeSet<Vec<u8>>,
}

impl<'r> RecordingStore<'r> {
    pub(super) fn new(rows: &'r mut dyn RowStore) -> Self {
        Self { rows, reads: RefCell::default(), changed: BTreeSet::new() }
    }

    /// Returns the cost of the reads that only the meter can limit.
    pub(super) fn rows_to_charge(&self) -> u64 {
        let is_exempt = |row: &[u8]| match row[0] {
            // These rows are small, and a command reads a limited number of them.
            LEASE | LEASE_END | MARK => true,
            // A value is replaced or deleted only once.
            VALUE => self.changed.contains(&rows::present(&row[9..])),
            _ => row == FORGOTTEN || self.changed.contains(row),
        };
        self.reads.borrow().iter().filter(|(row, _)| !is_exempt(row)).map(|(_, cost)| cost).sum()
    }

    fn record(&self, key: &[u8], rows: u64, bytes: usize) {
        self.reads.borrow_mut().push((key.to_vec(), rows + rows_for(bytes)));
    }
}

impl RowReader for RecordingStore<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>, ReplicaFault> {
        let value = self.rows.get(key)?;
        // The command names this key, and the value of a pair's row is small.
        if key[0] != PRESENT {
            self.record(key, SEEK_ROWS, value.as_ref().map_or(0, |value| value.len()));
        }
        Ok(value)
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: &mut RowVisitor<'_>) -> Result<(), ReplicaFault> {
        self.rows.scan(from, to, &mut |key, value| {
            self.record(key, 1, key.len() + value.len());
            visit(key, value)
        })
    }

    fn get_many(&self, _: &[&[u8]], _: &mut dyn FnMut(usize, &[u8])) -> Result<(), ReplicaFault> {
        panic!("commands do not use this")
    }
}

impl RowStore for RecordingStore<'_> {
    fn insert(&mut self, key: &[u8], value: &[u8]) {
        self.changed.insert(key.to_vec());
        self.rows.insert(key, value);
    }

    fn put(&mut self, key: &[u8], value: &[u8]) {
        self.changed.insert(key.to_vec());
        self.rows.put(key, value);
    }

    fn delete(&mut self, key: &[u8]) {
        self.changed.insert(key.to_vec());
        self.rows.delete(key);
    }
}

/// Returns the answer of `read`, and checks how much memory it has held.
pub(super) fn check_memory(question: &[u8], row_bytes_max: usize, read: impl FnOnce() -> Bytes) -> Bytes {
    let mut answer = Bytes::new();
    let held = allocation_counter::measure(|| answer = read()).bytes_max;

    let is_too_large = answer == encode_answer(&Err(Error::AnswerTooLarge));
    let answer_bytes = if is_too_large { ANSWER_BYTES_MAX } else { answer.len() };
    // A small pair takes many times more memory than its encoding.
    let message_bytes = question.len() + answer_bytes;
    let allowed = 4 * message_bytes + 64 * message_bytes.min(2 << 10) + 32 * row_bytes_max + (16 << 10);
    assert!(held <= allowed as u64, "a read has held {held} bytes for an answer of {}", answer.len());
    answer
}
