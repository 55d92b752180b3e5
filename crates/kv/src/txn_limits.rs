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
//! From cluster version 3 on, the mark no longer matters. Every read of a command is charged to its entry, except for
//! the pairs that it changes. That includes the reads that make its answer, and those that make new markers.
//!
//! # Not here
//! - How rows are counted: `meter`.
//! - Deletes. They must be atomic for any number of keys, and each key can be deleted only once.
//! - The size of a single answer: `budget`.
//!
//! # Caveats
//! - Tombstones differ between replicas, so they are not counted. `z4-service` tries many ranges on a view first.
//!
//! Sources: ADR-0048.

use bytes::Bytes;
use z4_machine::{Index, ReplicaFault, RowReader};

use crate::counts::MarkerBudget;
use crate::meter::{self, LargeRows, Meter, SMALL_TXN_ROWS, rows_for};
use crate::range::stops_early;
use crate::request::{Command, KeyRange, RangeQuery, TXN_OPERATIONS_MAX, Txn, TxnOperation};
use crate::rows::Meta;
use crate::{Error, copies};

/// Maximum number of rows that a writing transaction may visit, because all other writes wait for it. The largest
/// possible response has fewer pairs than this.
pub const TXN_ROWS_MAX: u64 = 250_000;
/// Maximum number of multi-key ranges in a writing transaction. Only nested transactions can reach this limit.
pub const TXN_SCANS_MAX: usize = 3 * TXN_OPERATIONS_MAX;
/// Once the transactions in one log entry have visited this many rows, each further transaction may visit only
/// [`SMALL_TXN_ROWS`].
const ENTRY_ROWS_MAX: u64 = 4 * TXN_ROWS_MAX;
/// Maximum number of rows that a command may visit for its new markers. Beyond that, its keys do not become markers.
const MARKER_ROWS_MAX: u64 = if cfg!(test) { 100 } else { TXN_ROWS_MAX };
/// A transaction that reads at most this many single keys is not marked.
const FEW_READS: usize = 16;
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

    /// Returns whether the transaction reads only a few single keys, and so needs no mark. Their values can be large,
    /// so from cluster version 3 on, the store limits such a transaction too.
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

/// The rows that the commands of the current log entry have visited. An entry can have thousands of them.
#[derive(Debug, Default)]
pub(crate) struct EntryWork {
    index: Index,
    pub(crate) rows: u64,
    /// The bytes of the values that commands have kept or returned.
    pub(crate) copied_bytes: usize,
    /// Once the entry is full, a command is refused without reading these rows again.
    large_rows: LargeRows,
    /// Whether the current command follows the rules of cluster version 3.
    is_strict: bool,
    /// How many more rows it can visit for its answer, and for its new markers.
    answer_rows: u64,
    marker_rows: u64,
}

impl EntryWork {
    /// Begins a command of the entry `index`.
    pub(crate) fn begin(&mut self, index: Index, command_bytes: usize, is_strict: bool) {
        if self.index != index {
            *self = Self { index, ..Self::default() };
        }
        self.is_strict = is_strict;
        self.marker_rows = self.allowance().min(MARKER_ROWS_MAX);
        // The real reads also see what the transaction itself has written. If that is far more, it gets no answer.
        self.answer_rows =
            2 * if is_strict { self.allowance() + rows_for(command_bytes) } else { TXN_ROWS_MAX };
    }

    pub(crate) fn is_strict(&self) -> bool {
        self.is_strict
    }

    fn is_full(&self) -> bool {
        self.rows >= ENTRY_ROWS_MAX
    }

    /// Returns how many rows the next transaction may visit.
    fn allowance(&self) -> u64 {
        if self.is_full() { SMALL_TXN_ROWS } else { TXN_ROWS_MAX }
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
        let refusal = if self.is_full() { Error::TooBusy } else { Error::TooMuchWork };
        let (result, _) = self.charge(rows, self.allowance(), self.is_full(), read)?;
        Ok(result.unwrap_or(Err(refusal)))
    }

    /// Runs a read for the answer of a limited transaction. Returns None if it would visit too many rows.
    pub(crate) fn limit_answer<T>(
        &mut self,
        rows: &dyn RowReader,
        read: impl FnOnce(&dyn RowReader) -> Result<T, ReplicaFault>,
    ) -> Result<Option<T>, ReplicaFault> {
        if !self.is_strict {
            return meter::within(&mut self.answer_rows, rows, read);
        }
        let result;
        (result, self.answer_rows) = self.charge(rows, self.answer_rows, false, read)?;
        Ok(result)
    }

    /// Runs `read` within `allowed` rows, and charges the entry for it. Also returns how many are left.
    fn charge<T>(
        &mut self,
        rows: &dyn RowReader,
        allowed: u64,
        avoids_large_rows: bool,
        read: impl FnOnce(&dyn RowReader) -> Result<T, ReplicaFault>,
    ) -> Result<(Option<T>, u64), ReplicaFault> {
        let mut meter = Meter::new(rows, allowed);
        meter.found = self.is_strict.then_some(&self.large_rows);
        meter.avoided = meter.found.filter(|_| avoids_large_rows);
        let result = meter.run(read)?;

        self.rows += if self.is_strict { meter.spent() } else { meter.spent().min(allowed) };
        Ok((result, allowed.saturating_sub(meter.spent())))
    }
}

impl MarkerBudget for EntryWork {
    fn limit_marker<T>(
        &mut self,
        rows: &dyn RowReader,
        read: impl FnOnce(&dyn RowReader) -> Result<T, ReplicaFault>,
    ) -> Result<Option<T>, ReplicaFault> {
        if !self.is_strict {
            return read(rows).map(Some);
        }
        if self.marker_rows == 0 {
            return Ok(None);
        }
        let result;
        (result, self.marker_rows) = self.charge(rows, self.marker_rows, self.is_full(), read)?;
        Ok(result)
    }

    fn visit_for_marker(&mut self) -> bool {
        if !self.is_strict {
            return true;
        }
        let Some(left) = self.marker_rows.checked_sub(1) else { return false };
        self.marker_rows = left;
        self.rows += 1;
        true
    }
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
            ("bytes of a row", meter::ROW_BYTES.to_string()),
            ("rows of a seek", meter::SEEK_ROWS.to_string()),
            ("bytes of a large row's key", meter::LARGE_ROW_KEY_BYTES.to_string()),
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
