//! Transactions: several operations that happen together, depending on conditions.
//!
//! A transaction runs in three steps, and only the last one writes. First we decide which branches run. All conditions
//! are tested against the state before the transaction, also those of nested transactions. Then we check whether any
//! operation has to be refused, again with that state. After that, all operations run in order, and each one sees what
//! the earlier ones have done.

use std::cmp::Ordering;

use z4_machine::{ReplicaFault, RowReader};
use z4_types::PlantedBug;

use crate::Error;
use crate::budget::ResponseBudget;
use crate::machine::read_lease;
use crate::range::{self, visit};
use crate::request::{ComparisonOp, ExpectedValue, KeyRange, Put, Txn, TxnCondition, TxnOperation};
use crate::response::{KvResponse, ResponseBody};
use crate::rows::{Meta, Version, present};
use crate::write::Write;

/// A transaction after we have decided which branch runs.
struct Chosen<'t> {
    succeeded: bool,
    operations: Vec<(&'t TxnOperation, Option<Chosen<'t>>)>,
}

impl<'t> Chosen<'t> {
    fn collect_operations(self, all: &mut Vec<&'t TxnOperation>) {
        for (operation, nested) in self.operations {
            match nested {
                Some(nested) => nested.collect_operations(all),
                None => all.push(operation),
            }
        }
    }
}

/// Returns the puts, deletes and ranges that a transaction would run now, in order.
pub(crate) fn chosen_operations<'t>(
    rows: &dyn RowReader,
    txn: &'t Txn,
) -> Result<Vec<&'t TxnOperation>, ReplicaFault> {
    let mut all = Vec::new();
    choose(rows, txn)?.collect_operations(&mut all);
    Ok(all)
}

/// Runs a transaction.
pub(crate) fn run(write: &mut Write<'_>, txn: &Txn) -> Result<Result<ResponseBody, Error>, ReplicaFault> {
    let chosen = choose(write.rows, txn)?;
    if let Err(error) = check_command(write.rows, &write.state.meta, &chosen)? {
        return Ok(Err(error));
    }
    run_chosen(write, &chosen)
}

/// Runs a transaction, unless it would visit too many rows (see `txn_limits`).
pub(crate) fn run_limited(
    write: &mut Write<'_>,
    txn: &Txn,
) -> Result<Result<ResponseBody, Error>, ReplicaFault> {
    let (meta, mut budget) = (write.state.meta, write.budget);
    let chosen = write.state.work.limit(write.rows, |rows| {
        let chosen = choose(rows, txn)?;
        if let Err(error) = check_command(rows, &meta, &chosen)? {
            return Ok(Err(error));
        }
        try_reads(rows, &meta, &chosen, &mut budget)?;
        Ok(Ok(chosen))
    })?;

    write.is_limited = true;
    match chosen {
        Ok(chosen) => run_chosen(write, &chosen),
        Err(error) => Ok(Err(error)),
    }
}

/// Reads what the operations will read, only to count the rows.
fn try_reads(
    rows: &dyn RowReader,
    meta: &Meta,
    chosen: &Chosen<'_>,
    budget: &mut ResponseBudget,
) -> Result<(), ReplicaFault> {
    for (operation, nested) in &chosen.operations {
        match (operation, nested) {
            (TxnOperation::Range(range), _) if !budget.is_exceeded() => {
                drop(range::read(rows, meta, range, budget)?)
            }
            // This copies a value that is not in the request.
            (TxnOperation::Put(put), _) if put.keep_value => {
                let key = KeyRange::key(put.key.clone());
                visit(rows, &key, None, &mut |key, version| version.value(rows, key).map(|_| true))?;
            }
            (_, Some(nested)) => try_reads(rows, meta, nested, budget)?,
            _ => {}
        }
    }
    Ok(())
}

/// Runs a transaction that only reads.
pub(crate) fn read(
    rows: &dyn RowReader,
    meta: &Meta,
    txn: &Txn,
) -> Result<Result<KvResponse, Error>, ReplicaFault> {
    if let Err(error) = txn.check() {
        return Ok(Err(error));
    }
    if !txn.only_reads() {
        return Ok(Err(Error::UnknownQuestion));
    }
    let chosen = choose(rows, txn)?;
    if let Err(error) = check(rows, meta, &chosen)? {
        return Ok(Err(error));
    }
    let body = read_chosen(rows, meta, &chosen, &mut ResponseBudget::default())?;
    Ok(body.map(|body| KvResponse { revision: meta.revision, body }))
}

fn choose<'t>(rows: &dyn RowReader, txn: &'t Txn) -> Result<Chosen<'t>, ReplicaFault> {
    let mut succeeded = true;
    for compare in &txn.compares {
        succeeded = succeeded && holds(rows, compare)?;
    }
    let branch = if succeeded { &txn.then } else { &txn.otherwise };
    let operations = branch.iter().map(|operation| {
        let nested = match operation {
            TxnOperation::Txn(txn) => Some(choose(rows, txn)?),
            _ => None,
        };
        Ok((operation, nested))
    });
    Ok(Chosen { succeeded, operations: operations.collect::<Result<_, ReplicaFault>>()? })
}

/// Returns whether a condition holds for all pairs of its range. If the range has no pairs, the condition is
/// tested with a key that does not exist.
fn holds(rows: &dyn RowReader, compare: &TxnCondition) -> Result<bool, ReplicaFault> {
    let (mut holds, mut found) = (true, false);
    visit(rows, &compare.range, None, &mut |key, version| {
        found = true;
        let order = match &compare.expected {
            ExpectedValue::Value(value) => version.value(rows, key)?[..].cmp(value),
            expected => compare_number(Some(version), expected),
        };
        holds = is_as_wanted(compare.result, order);
        Ok(holds)
    })?;
    Ok(match &compare.expected {
        _ if found => holds,
        ExpectedValue::Value(_) => false,
        expected => is_as_wanted(compare.result, compare_number(None, expected)),
    })
}

/// Compares a field that is a number. For a key that does not exist, all numbers are 0.
fn compare_number(version: Option<&Version<'_>>, expected: &ExpectedValue) -> Ordering {
    let field = |field: fn(&Version<'_>) -> u64| version.map_or(0, field).cast_signed();
    match expected {
        ExpectedValue::Version(number) => field(|version| version.version).cmp(number),
        ExpectedValue::Created(number) => field(|version| version.created.0).cmp(number),
        ExpectedValue::Modified(number) => field(|version| version.modified.0).cmp(number),
        ExpectedValue::Lease(number) => field(|version| version.lease.0).cmp(number),
        ExpectedValue::Value(_) => unreachable!("values are compared elsewhere"),
    }
}

fn is_as_wanted(wanted: ComparisonOp, order: Ordering) -> bool {
    match wanted {
        ComparisonOp::Equal => order.is_eq(),
        ComparisonOp::Greater => order.is_gt(),
        ComparisonOp::Less => order.is_lt(),
        ComparisonOp::NotEqual => order.is_ne(),
    }
}

/// Like [`check`], for a transaction in the log.
fn check_command(
    rows: &dyn RowReader,
    meta: &Meta,
    chosen: &Chosen<'_>,
) -> Result<Result<(), Error>, ReplicaFault> {
    Ok(match check(rows, meta, chosen)? {
        Err(Error::LeaseNotFound) if PlantedBug::TxnHalfApplied.is_on() => Ok(()),
        checked => checked,
    })
}

/// Returns an error if one of the operations has to be refused.
fn check(rows: &dyn RowReader, meta: &Meta, chosen: &Chosen<'_>) -> Result<Result<(), Error>, ReplicaFault> {
    for (operation, nested) in &chosen.operations {
        let checked = match (operation, nested) {
            (TxnOperation::Put(put), _) => check_put(rows, put)?,
            (TxnOperation::Range(range), _) => check_revision(meta, range.revision),
            (_, Some(nested)) => check(rows, meta, nested)?,
            _ => Ok(()),
        };
        if checked.is_err() {
            return Ok(checked);
        }
    }
    Ok(Ok(()))
}

/// Checks the revision of a read in a transaction. Outside of transactions, a negative revision means the current one.
/// Here, it counts as compacted as soon as anything was compacted.
fn check_revision(meta: &Meta, revision: i64) -> Result<(), Error> {
    let oldest = if meta.compacted.0 == 0 { -1 } else { meta.compacted.0.cast_signed() };
    if revision > meta.revision.0.cast_signed() {
        Err(Error::FutureRevision)
    } else if revision != 0 && revision < oldest {
        Err(Error::Compacted)
    } else {
        Ok(())
    }
}

/// Checks that the key exists if its value or lease is to be kept, and that the lease exists.
pub(crate) fn check_put(rows: &dyn RowReader, put: &Put) -> Result<Result<(), Error>, ReplicaFault> {
    if (put.keep_value || put.keep_lease) && rows.get(&present(&put.key))?.is_none() {
        return Ok(Err(Error::KeyNotFound));
    }
    if put.lease != 0 && read_lease(rows, put.lease.into())?.is_none() {
        return Ok(Err(Error::LeaseNotFound));
    }
    Ok(Ok(()))
}

fn run_chosen(
    write: &mut Write<'_>,
    chosen: &Chosen<'_>,
) -> Result<Result<ResponseBody, Error>, ReplicaFault> {
    let mut answers = Vec::with_capacity(chosen.operations.len());
    for (operation, nested) in &chosen.operations {
        if matches!(operation, TxnOperation::Range(range) if range.revision > 0) {
            // Also on replicas that skip the read, because all must have the same rows.
            write.flush_changes();
        }
        let body = match (operation, nested) {
            (TxnOperation::Put(put), _)
                if PlantedBug::TxnHalfApplied.is_on() && check_put(write.rows, put)?.is_err() =>
            {
                return Ok(Err(Error::LeaseNotFound));
            }
            (TxnOperation::Put(put), _) => ResponseBody::Put { previous: write.put(put)? },
            (TxnOperation::Delete(delete), _) => {
                let (count, previous) = write.delete(delete)?;
                ResponseBody::Deleted { count, previous }
            }
            // Without an answer, there is no need to read.
            (TxnOperation::Range(_), _) if !write.is_answered() => continue,
            (TxnOperation::Range(range), _) => {
                let meta = Meta { revision: write.revision(), ..write.state.meta };
                let mut read = |rows: &dyn RowReader| range::read(rows, &meta, range, &mut write.budget);
                let answer = if write.is_limited {
                    write.state.work.limit_answer(write.rows, read)?
                } else {
                    Some(read(write.rows)?)
                };
                match answer {
                    Some(Ok(answer)) => answer.body,
                    // The other operations must still run.
                    None | Some(Err(Error::AnswerTooLarge)) => {
                        write.budget.exceed();
                        continue;
                    }
                    Some(Err(error)) => return Ok(Err(error)),
                }
            }
            (TxnOperation::Txn(_), nested) => {
                let nested = nested.as_ref().expect("each transaction has its branch chosen");
                match run_chosen(write, nested)? {
                    Ok(body) => body,
                    Err(error) => return Ok(Err(error)),
                }
            }
        };
        answers.push(KvResponse { revision: write.revision(), body });
    }
    Ok(Ok(ResponseBody::Txn { succeeded: chosen.succeeded, answers }))
}

fn read_chosen(
    rows: &dyn RowReader,
    meta: &Meta,
    chosen: &Chosen<'_>,
    budget: &mut ResponseBudget,
) -> Result<Result<ResponseBody, Error>, ReplicaFault> {
    let mut answers = Vec::new();
    for (operation, nested) in &chosen.operations {
        let body = match (operation, nested) {
            (TxnOperation::Range(range), _) => {
                range::read(rows, meta, range, budget)?.map(|answer| answer.body)
            }
            (_, Some(nested)) => read_chosen(rows, meta, nested, budget)?,
            _ => unreachable!("it only reads"),
        };
        match body {
            Ok(body) => answers.push(KvResponse { revision: meta.revision, body }),
            Err(error) => return Ok(Err(error)),
        }
    }
    Ok(Ok(ResponseBody::Txn { succeeded: chosen.succeeded, answers }))
}
