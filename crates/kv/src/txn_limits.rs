//! Limits the work of a transaction.
//!
//! A single range reads each key once. But a transaction can have thousands of ranges, and a small limit does not
//! make a sorted range cheap. So we count the rows that it visits, and refuse it if they are too many.
//!
//! A transaction that writes must be refused by all replicas or by none, and before its first change. So they count
//! only what is equal on all of them, and first try its reads without its changes. They do so only for a request that
//! is marked as [`limited`]. Older entries in the log keep their meaning.
//!
//! A command that keeps or returns stored values copies megabytes for a few bytes of request, and an entry can have
//! thousands of them. From cluster version 3 on, they share a limit for those bytes. Commands that copy little are
//! exempt (see `copies`), so that one client's large values cannot keep the others from taking a lock.
//!
//! # Not here
//! - Deletes. They must be atomic for any number of keys, and each key can be deleted only once.
//! - The size of a single answer: `budget`.
//!
//! # Caveats
//! - Tombstones differ between replicas, so they are not counted. `z4-service` tries many ranges on a view first.
//!
//! Sources: ADR-0048.

use std::borrow::Cow;
use std::cell::Cell;

use bytes::Bytes;
use z4_machine::{Index, ReplicaFault, RowReader, RowVisitor};
use z4_types::ErrorKind;

use crate::range::stops_early;
use crate::request::{Command, KeyRange, RangeQuery, TXN_OPERATIONS_MAX, Txn, TxnOperation};
use crate::rows::Meta;
use crate::{Error, copies};

/// Maximum number of rows that a writing transaction may visit, because all other writes wait for it. The largest
/// possible response has fewer pairs than this.
pub const TXN_ROWS_MAX: u64 = 250_000;
/// Maximum number of multi-key ranges in a writing transaction. Only nested transactions can reach this limit.
pub const TXN_SCANS_MAX: usize = 3 * TXN_OPERATIONS_MAX;
/// Maximum number of rows that a read-only request with several ranges may visit. It reads a frozen view, so it does
/// not block other requests.
pub(crate) const QUESTION_ROWS_MAX: u64 = if cfg!(test) { 500_000 } else { 10_000_000 };
/// Once the transactions in one log entry have visited this many rows, each further transaction may visit only
/// [`SMALL_TXN_ROWS`].
const ENTRY_ROWS_MAX: u64 = 4 * TXN_ROWS_MAX;
const SMALL_TXN_ROWS: u64 = 5_000;
/// A transaction that reads at most this many single keys is not worth counting.
const FEW_READS: usize = 16;
/// A row counts once more for each so many bytes.
const ROW_BYTES: usize = 256;
/// Finding a key costs about as much as visiting this many rows.
const SEEK_ROWS: u64 = 8;
/// The byte in front of a request whose work is limited. No other request begins with it.
const LIMITED: u8 = 128;
/// Once the commands of one log entry have kept or returned this many stored bytes, further such commands are refused
/// unless they copy little.
const ENTRY_COPIED_BYTES_MAX: usize = 16 << 20;
/// Commands that copy at most this many bytes are exempt from the limit of their entry.
const SMALL_COPY_BYTES: usize = 64 << 10;

/// Marks an encoded transaction, so that its work is limited. This needs cluster version 2.
#[must_use]
pub fn limited(request: &[u8]) -> Bytes {
    [&[LIMITED], request].concat().into()
}

/// Returns the request after the mark of [`limited`], if it has one.
pub(crate) fn unmarked(request: &Bytes) -> Option<Bytes> {
    (request.first() == Some(&LIMITED)).then(|| request.slice(1..))
}

/// What a transaction may read, in both branches and in all nested transactions.
#[derive(Debug, Default)]
pub struct TxnReadSet<'t> {
    /// The ranges in which it may visit every key. Those of deletes are left out.
    pub whole_ranges: Vec<&'t KeyRange>,
    /// The ranges of which it needs only the first keys, or the count.
    pub first_pages: Vec<&'t RangeQuery>,
    /// How many of its ranges can have several keys.
    pub scans: usize,
    single_keys: usize,
}

impl<'t> TxnReadSet<'t> {
    /// Returns what `txn` may read.
    #[must_use]
    pub fn of(txn: &'t Txn) -> Self {
        let mut reads = Self::default();
        reads.add_txn(txn);
        reads
    }

    /// Returns whether the transaction is cheap, whatever is stored.
    #[must_use]
    pub fn are_few(&self) -> bool {
        self.scans == 0 && self.single_keys <= FEW_READS
    }

    fn add_txn(&mut self, txn: &'t Txn) {
        for compare in &txn.compares {
            self.add(&compare.range);
        }
        for operation in txn.then.iter().chain(&txn.otherwise) {
            match operation {
                TxnOperation::Put(put) => self.single_keys += usize::from(put.keep_value),
                TxnOperation::Delete(delete) => self.scans += usize::from(!delete.range.end.is_empty()),
                TxnOperation::Range(range) if !range.range.end.is_empty() && stops_early(range) => {
                    self.scans += 1;
                    self.first_pages.push(range);
                }
                TxnOperation::Range(range) => self.add(&range.range),
                TxnOperation::Txn(nested) => self.add_txn(nested),
            }
        }
    }

    fn add(&mut self, range: &'t KeyRange) {
        if range.end.is_empty() {
            self.single_keys += 1;
        } else {
            self.scans += 1;
            self.whole_ranges.push(range);
        }
    }
}

/// The rows that the transactions of the current log entry have visited. An entry can have thousands of them.
#[derive(Debug, Default)]
pub(crate) struct EntryWork {
    index: Index,
    rows: u64,
    /// The bytes of the values that commands have kept or returned.
    pub(crate) copied_bytes: usize,
}

impl EntryWork {
    /// Begins a command of the entry `index`.
    pub(crate) fn begin(&mut self, index: Index) {
        if self.index != index {
            *self = Self { index, ..Self::default() };
        }
    }

    /// Returns whether the entry has copied too much to run `command`.
    pub(crate) fn is_full_for(
        &mut self,
        rows: &dyn RowReader,
        meta: &Meta,
        command: &Command,
    ) -> Result<bool, ReplicaFault> {
        if self.copied_bytes < ENTRY_COPIED_BYTES_MAX {
            return Ok(false);
        }

        // Finding out is work too, and an entry can have thousands of commands that are refused afterwards.
        let is_small = self.limit(rows, |rows| copies::fit(rows, meta, command, SMALL_COPY_BYTES).map(Ok))?;
        Ok(is_small != Ok(true))
    }

    /// Runs the reads of a transaction, within what its entry has left.
    pub(crate) fn limit<T>(
        &mut self,
        rows: &dyn RowReader,
        read: impl FnOnce(&dyn RowReader) -> Result<Result<T, Error>, ReplicaFault>,
    ) -> Result<Result<T, Error>, ReplicaFault> {
        let is_full = self.rows >= ENTRY_ROWS_MAX;
        let allowed = if is_full { SMALL_TXN_ROWS } else { TXN_ROWS_MAX };

        let mut left = allowed;
        let result = within(&mut left, rows, read)?;
        self.rows += allowed - left;
        Ok(result.unwrap_or(Err(if is_full { Error::TooBusy } else { Error::TooMuchWork })))
    }
}

/// Runs `read`, and subtracts the rows that it visits from `left`. Stops it and returns None if they are used up.
pub(crate) fn within<T>(
    left: &mut u64,
    rows: &dyn RowReader,
    read: impl FnOnce(&dyn RowReader) -> Result<T, ReplicaFault>,
) -> Result<Option<T>, ReplicaFault> {
    let counted = Counted { rows, left: Cell::new(*left) };
    let result = read(&counted);
    *left = counted.left.get();
    match result {
        Err(fault) if fault == used_up() => Ok(None),
        result => result.map(Some),
    }
}

/// Rows whose reads fail when nothing is left.
struct Counted<'r> {
    rows: &'r dyn RowReader,
    left: Cell<u64>,
}

impl Counted<'_> {
    /// Returns whether anything is left afterwards.
    fn spend(&self, rows: u64, bytes: usize) -> bool {
        self.left.set(self.left.get().saturating_sub(rows + (bytes / ROW_BYTES) as u64));
        self.left.get() > 0
    }

    fn charge(&self, rows: u64, bytes: usize) -> Result<(), ReplicaFault> {
        if self.spend(rows, bytes) { Ok(()) } else { Err(used_up()) }
    }
}

impl RowReader for Counted<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>, ReplicaFault> {
        let value = self.rows.get(key)?;
        self.charge(SEEK_ROWS, value.as_ref().map_or(0, |value| value.len()))?;
        Ok(value)
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: &mut RowVisitor<'_>) -> Result<(), ReplicaFault> {
        self.rows
            .scan(from, to, &mut |key, value| self.spend(1, key.len() + value.len()) && visit(key, value))?;
        self.charge(SEEK_ROWS, 0)
    }

    fn get_many(&self, keys: &[&[u8]], found: &mut dyn FnMut(usize, &[u8])) -> Result<(), ReplicaFault> {
        for (at, key) in keys.iter().enumerate() {
            if let Some(value) = self.get(key)? {
                found(at, &value);
            }
        }
        Ok(())
    }
}

/// The fault that ends a read. It never leaves [`within`].
fn used_up() -> ReplicaFault {
    ReplicaFault { kind: ErrorKind::Overloaded, what: "the request has visited too many rows".into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `tests/txn_limits.rs` tests how the limits apply.
    #[test]
    fn the_mark_and_the_limits_have_the_released_values() {
        let refusal = |error| z4_types::hex(&crate::encode_answer(&Err(error)));
        let facts = [
            ("marked request", z4_types::hex(&limited(b"a"))),
            ("rows of a transaction", TXN_ROWS_MAX.to_string()),
            ("scans of a transaction", TXN_SCANS_MAX.to_string()),
            ("rows of an entry", ENTRY_ROWS_MAX.to_string()),
            ("rows of a small transaction", SMALL_TXN_ROWS.to_string()),
            ("few reads", FEW_READS.to_string()),
            ("bytes of a row", ROW_BYTES.to_string()),
            ("rows of a seek", SEEK_ROWS.to_string()),
            ("copied bytes of an entry", ENTRY_COPIED_BYTES_MAX.to_string()),
            ("copied bytes of a small command", SMALL_COPY_BYTES.to_string()),
            ("bytes of a pair", crate::budget::PAIR_BYTES.to_string()),
            ("bytes of an answer", crate::budget::ANSWER_BYTES_MAX.to_string()),
            ("bytes of a marker", crate::counts::MARKER_BYTES_MAX.to_string()),
            ("too much work", refusal(Error::TooMuchWork)),
            ("too busy", refusal(Error::TooBusy)),
        ];
        let advice =
            "Replicas of all releases must refuse the same transactions. Other limits need a new mark.";
        z4_golden::pin("kv-work", &facts.map(|(name, value)| (name.to_owned(), value)).into(), advice);
    }
}
