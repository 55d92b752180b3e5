//! Generates every command and question, with all options.
//!
//! Most keys are short and contain the bytes 0 and 255, some values are at the limit for separate rows, and numbers
//! include the extremes, because mistakes are likely there.

use bytes::Bytes;
use z4_random::{TestCase, VariantGenerators, variants};

use super::model::Model;
use crate::request::LEASE_SECONDS_MAX;
use crate::rows::VALUE_INLINE_MAX;
use crate::{
    Command, ComparisonOp, Delete, ExpectedValue, KeyRange, Put, RangeQuery, ReadRequest, Revision,
    RevisionRetention, SortField, SortOrder, Txn, TxnCondition, TxnOperation,
};

/// The model ends all due leases in one command, which the machine does only for a few dozen.
const LEASES_MAX: usize = 16;
/// A key of this length is larger than all the row keys that a short put should write.
pub(super) const LONG_KEY_BYTES: usize = 5_000;

pub(super) const COMMANDS: VariantGenerators<Command, Model> = variants!(Command, |case, model| {
    8 Put => Command::Put(put(case, model)),
    3 Delete => Command::Delete(delete(case)),
    6 Txn => Command::Txn(txn(case, model, 2)),
    1 Compact => Command::Compact { revision: revision(case, model) },
    2 Grant => grant(case, model),
    1 Renew => Command::Renew { id: lease(case, model) },
    1 Revoke => Command::Revoke { id: lease(case, model) },
    1 EndLeases => Command::EndLeases,
    2 Sweep => Command::Sweep,
    1 Retain => Command::Retain(RevisionRetention {
        revisions: case.pick(&[0, 1, 3, 10, 40, u64::MAX]),
        age_ms: case.pick(&[0, 1, 5_000, 15_000, 60_000, u64::MAX]),
    }),
});

pub(super) const QUESTIONS: VariantGenerators<ReadRequest, Model> = variants!(ReadRequest, |case, model| {
    6 Range => ReadRequest::Range(range(case, model)),
    2 Part => ReadRequest::Part { range: range(case, model), after: None },
    2 Txn => ReadRequest::Txn(txn(case, model, 1)),
    1 Lease => ReadRequest::Lease { id: lease(case, model), with_keys: case.one_in(2) },
    1 LeaseKeys => ReadRequest::LeaseKeys { id: lease(case, model), after: Default::default() },
    2 RevisionPart => ReadRequest::RevisionPart {
        revision: Revision(revision(case, model).max(0).cast_unsigned()),
        from: Default::default(),
        previous: case.one_in(2),
        ranges: case.up_to(3, key_range),
    },
    1 Leases => ReadRequest::Leases,
    1 Status => ReadRequest::Status,
    4 History => ReadRequest::History {
        from: Revision(revision(case, model).max(0).cast_unsigned()),
        changes_max: case.pick(&[1, 2, 5, 20, u64::MAX]),
        ranges: case.up_to(3, key_range),
    },
    1 Hash => ReadRequest::Hash { revision: revision(case, model) },
});

const EXPECTED: VariantGenerators<ExpectedValue, Model> = variants!(ExpectedValue, |case, model| {
    1 Version => ExpectedValue::Version(case.pick(&[0, 1, 2, 3, -1])),
    1 Created => ExpectedValue::Created(revision(case, model)),
    1 Modified => ExpectedValue::Modified(revision(case, model)),
    1 Value => ExpectedValue::Value(value(case)),
    1 Lease => ExpectedValue::Lease(lease(case, model)),
});

const COMPARISONS: VariantGenerators<ComparisonOp, ()> = variants!(ComparisonOp, |case, none| {
    1 Equal => ComparisonOp::Equal,
    1 Greater => ComparisonOp::Greater,
    1 Less => ComparisonOp::Less,
    1 NotEqual => ComparisonOp::NotEqual,
});

const TARGETS: VariantGenerators<SortField, ()> = variants!(SortField, |case, none| {
    2 Key => SortField::Key,
    1 Version => SortField::Version,
    1 Created => SortField::Created,
    1 Modified => SortField::Modified,
    1 Value => SortField::Value,
});

/// A nested transaction is filled by [`txn`], which knows its depth.
const OPERATIONS: VariantGenerators<TxnOperation, Model> = variants!(TxnOperation, |case, model| {
    4 Put => TxnOperation::Put(put(case, model)),
    2 Delete => TxnOperation::Delete(delete(case)),
    3 Range => TxnOperation::Range(range(case, model)),
    2 Txn => TxnOperation::Txn(Txn::default()),
});

fn key(case: &mut TestCase) -> Bytes {
    if case.one_in(30) {
        let first = case.pick(&[b'a', 0, 255]);
        return [vec![first], vec![case.pick(b"abcdefgh"); LONG_KEY_BYTES]].concat().into();
    }

    // One key is busy, so that it gets many versions. An empty key is invalid.
    match case.weighted(&[(25, None), (25, Some(1)), (25, Some(2)), (25, Some(3)), (1, Some(0))]) {
        None => Bytes::from_static(b"a"),
        Some(length) => (0..length).map(|_| case.pick(&[b'a', 0, 255])).collect(),
    }
}

fn key_range(case: &mut TestCase) -> KeyRange {
    let end = match case.below(4) {
        0 => Bytes::new(),
        1 => Bytes::from_static(&[0]),
        _ => key(case),
    };
    KeyRange { key: key(case), end }
}

fn value(case: &mut TestCase) -> Bytes {
    if case.one_in(10) {
        return vec![case.pick(b"lm"); VALUE_INLINE_MAX - 1 + case.below(3)].into();
    }
    case.pick(&["", "x", "y"]).into()
}

/// Returns a revision that may be compacted, or may not exist yet.
fn revision(case: &mut TestCase, model: &Model) -> i64 {
    let current = model.revision() as i64;
    if case.one_in(8) {
        return case.pick(&[0, current + 1, -1, -2, i64::MAX, i64::MIN]);
    }
    let age_max = case.pick(&[4, model.revision()]);
    current - case.below(age_max) as i64
}

fn lease(case: &mut TestCase, model: &Model) -> i64 {
    let leases = model.leases();
    if leases.is_empty() || case.one_in(10) {
        case.pick(&[0, 1, -1])
    } else {
        case.pick(&leases).1.0.cast_signed()
    }
}

fn grant(case: &mut TestCase, model: &Model) -> Command {
    let is_chosen_by_store = model.leases().len() < LEASES_MAX && case.one_in(4);
    Command::Grant {
        id: if is_chosen_by_store { 0 } else { case.pick(&[1, 2, 255, -1, i64::MAX, i64::MIN]) },
        seconds: case.pick(&[2, 5, 10, 40, 0, i64::MIN, LEASE_SECONDS_MAX, i64::MAX]),
    }
}

fn put(case: &mut TestCase, model: &Model) -> Put {
    Put {
        key: key(case),
        value: value(case),
        lease: case.maybe(4, |case| lease(case, model)).unwrap_or(0),
        previous: case.one_in(2),
        keep_value: case.one_in(12),
        keep_lease: case.one_in(12),
    }
}

fn delete(case: &mut TestCase) -> Delete {
    Delete { range: key_range(case), previous: case.one_in(2) }
}

fn range(case: &mut TestCase, model: &Model) -> RangeQuery {
    let bound = |case: &mut TestCase| case.maybe(7, |case| revision(case, model)).unwrap_or(0);
    RangeQuery {
        range: key_range(case),
        limit: case.pick(&[0, 0, 1, 2, 3, 8, -1, i64::MAX]),
        revision: case.maybe(2, |case| revision(case, model)).unwrap_or(0),
        order: case.pick(&[SortOrder::Ascending, SortOrder::Descending]),
        target: TARGETS.draw(case, &()),
        keys_only: case.one_in(3),
        count_only: case.one_in(6),
        modified_min: bound(case),
        modified_max: bound(case),
        created_min: bound(case),
        created_max: bound(case),
    }
}

fn txn(case: &mut TestCase, model: &Model, depth_max: u32) -> Txn {
    let compare = |case: &mut TestCase| TxnCondition {
        range: key_range(case),
        result: COMPARISONS.draw(case, &()),
        expected: EXPECTED.draw(case, model),
    };
    let operation = |case: &mut TestCase| match OPERATIONS.draw(case, model) {
        TxnOperation::Txn(_) if depth_max > 0 => TxnOperation::Txn(txn(case, model, depth_max - 1)),
        operation => operation,
    };
    Txn {
        compares: case.up_to(2, compare),
        then: case.up_to(3, operation),
        otherwise: case.up_to(3, operation),
    }
}
