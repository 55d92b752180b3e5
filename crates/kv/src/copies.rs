//! Predicts how many stored bytes a command will keep or return, before it changes anything.
//!
//! An entry that has copied too much still runs the commands that copy little (see `txn_limits`). To find out, we
//! choose the branches of a transaction, and try its reads. Only the pairs in their answers count. So a lock can look
//! for the oldest of many waiters, and the branch that doesn't run can name any value.
//!
//! The real reads will also see the transaction's own changes. So we add the pairs that it has set in each range. A
//! changed key can also make room in a page for another pair, so we read one more pair for each such key.
//!
//! # Invariants
//! - The prediction is never too low, except that a command may get back what it writes once for free.

use std::collections::BTreeMap;
use std::ops::Bound;

use z4_machine::{ReplicaFault, RowReader};

use crate::budget::{ANSWER_BYTES_MAX, PAIR_BYTES, ResponseBudget};
use crate::request::{Command, Delete, KeyRange, Put, RangeQuery, TxnOperation};
use crate::rows::Meta;
use crate::{range, txn};

/// Returns whether `command` will copy at most `bytes_max`.
pub(crate) fn fit(
    rows: &dyn RowReader,
    meta: &Meta,
    command: &Command,
    bytes_max: usize,
) -> Result<bool, ReplicaFault> {
    let mut budget = ResponseBudget::default();
    budget.spend(ANSWER_BYTES_MAX - bytes_max);
    let mut copies = Copies {
        rows,
        meta,
        budget,
        written: BTreeMap::new(),
        free_bytes: 0,
        deleted: Vec::new(),
        deleted_keys: 0,
    };

    match command {
        Command::Put(put) => copies.add_put(put)?,
        Command::Delete(delete) => copies.add_delete(delete)?,
        Command::Txn(txn) => {
            for operation in txn::chosen_operations(rows, txn)? {
                match operation {
                    _ if copies.budget.is_exceeded() => break,
                    TxnOperation::Put(put) => copies.add_put(put)?,
                    TxnOperation::Delete(delete) => copies.add_delete(delete)?,
                    TxnOperation::Range(range) => copies.add_range(range)?,
                    TxnOperation::Txn(_) => unreachable!("its operations are listed instead"),
                }
            }
        }
        _ => {}
    }
    Ok(!copies.budget.is_exceeded())
}

/// What the operations of a command have copied and changed so far.
struct Copies<'c> {
    rows: &'c dyn RowReader,
    meta: &'c Meta,
    budget: ResponseBudget,
    /// The keys that were set, with the bytes of their new pairs.
    written: BTreeMap<&'c [u8], usize>,
    /// How much of those pairs can be returned for free. One copy is no larger than the command itself.
    free_bytes: usize,
    /// The deleted ranges whose keys are not in `deleted_keys` yet. Most commands never need their number.
    deleted: Vec<&'c KeyRange>,
    deleted_keys: u64,
}

impl<'c> Copies<'c> {
    fn add_put(&mut self, put: &'c Put) -> Result<(), ReplicaFault> {
        let current = RangeQuery { range: KeyRange::key(put.key.clone()), ..RangeQuery::default() };
        if put.previous {
            self.read(&current)?;
        }
        let kept_bytes = if put.keep_value { self.read(&current)? } else { 0 };

        let own_bytes = put.key.len() + put.value.len() + PAIR_BYTES;
        self.written.insert(&put.key, own_bytes + kept_bytes);
        self.free_bytes += own_bytes;
        Ok(())
    }

    fn add_delete(&mut self, delete: &'c Delete) -> Result<(), ReplicaFault> {
        if delete.previous {
            self.add_range(&RangeQuery { range: delete.range.clone(), ..RangeQuery::default() })?;
        }
        self.deleted.push(&delete.range);
        Ok(())
    }

    fn add_range(&mut self, query: &RangeQuery) -> Result<(), ReplicaFault> {
        if query.count_only {
            return Ok(());
        }

        let mut changed_keys = 0;
        let written =
            self.written.range::<[u8], _>((Bound::Included(&query.range.key[..]), Bound::Unbounded));
        for (_, &bytes) in written.take_while(|(key, _)| query.range.contains(key)) {
            let free_bytes = bytes.min(self.free_bytes);
            self.free_bytes -= free_bytes;
            self.budget.spend(bytes - free_bytes);
            changed_keys += 1;
        }

        let mut query = query.clone();
        if query.limit > 0 {
            for range in std::mem::take(&mut self.deleted) {
                self.deleted_keys += range::count(self.rows, self.meta, range, None)?;
            }
            query.limit = query.limit.saturating_add_unsigned(changed_keys + self.deleted_keys);
        }
        self.read(&query).map(drop)
    }

    /// Counts the answer to a read of the stored pairs, and returns its bytes.
    fn read(&mut self, query: &RangeQuery) -> Result<usize, ReplicaFault> {
        let before = self.budget.spent();
        // A read with a bad revision returns nothing, and one that is too large has exceeded the budget.
        drop(range::read(self.rows, self.meta, query, &mut self.budget)?);
        Ok(self.budget.spent() - before)
    }
}
