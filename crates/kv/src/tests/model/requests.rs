//! Random requests.

use bytes::Bytes;
use proptest::prelude::*;

use crate::{
    Command, Compare, Comparison, Delete, Expected, KeyRange, Operation, Order, Put, Range, Retention,
    Target, Txn,
};

fn key() -> impl Strategy<Value = Bytes> {
    let any = prop::collection::vec(prop::sample::select(vec![0, b'a', 255]), 1..4).prop_map(Bytes::from);
    // One key is busy, so that it gets many versions.
    prop_oneof![3 => any, 1 => Just(Bytes::from_static(b"a"))]
}

fn value() -> impl Strategy<Value = Bytes> {
    prop_oneof![
        10 => prop::sample::select(vec!["", "x", "y"]).prop_map(Bytes::from),
        1 => (4_095_usize..4_098).prop_map(|length| vec![b'l'; length].into()),
    ]
}

fn lease() -> impl Strategy<Value = i64> {
    prop_oneof![3 => Just(0_i64), 1 => 1_i64..4]
}

pub(super) fn key_range() -> impl Strategy<Value = KeyRange> {
    let end = prop_oneof![2 => Just(Bytes::new()), 1 => Just(Bytes::from_static(&[0])), 3 => key()];
    (key(), end).prop_map(|(key, end)| KeyRange { key, end })
}

fn put() -> impl Strategy<Value = Put> {
    let keeps = prop_oneof![6 => Just((false, false)), 1 => any::<(bool, bool)>()];
    (key(), value(), lease(), any::<bool>(), keeps).prop_map(|(key, value, lease, previous, keeps)| {
        let (keep_value, keep_lease) = keeps;
        let value = if keep_value { Bytes::new() } else { value };
        Put { key, value, lease: if keep_lease { 0 } else { lease }, previous, keep_value, keep_lease }
    })
}

fn delete() -> impl Strategy<Value = Delete> {
    (key_range(), any::<bool>()).prop_map(|(range, previous)| Delete { range, previous })
}

pub(super) fn range() -> impl Strategy<Value = Range> {
    let order = prop::sample::select(vec![Order::Ascending, Order::Descending]);
    let targets =
        vec![Target::Key, Target::Key, Target::Version, Target::Created, Target::Modified, Target::Value];
    let bound = || prop_oneof![6 => Just(0_i64), 1 => 1_i64..30];
    let flags = any::<(bool, bool)>();
    let bounds = (bound(), bound(), bound(), bound());
    let limit = prop_oneof![1 => Just(0_i64), 2 => -1_i64..9];
    (key_range(), limit, order, prop::sample::select(targets), flags, bounds).prop_map(
        |(range, limit, order, target, (keys_only, count), bounds)| Range {
            range,
            limit,
            revision: 0,
            order,
            target,
            keys_only,
            count_only: count && keys_only,
            modified_min: bounds.0,
            modified_max: bounds.1,
            created_min: bounds.2,
            created_max: bounds.3,
        },
    )
}

fn compare() -> impl Strategy<Value = Compare> {
    let results = vec![Comparison::Equal, Comparison::Greater, Comparison::Less, Comparison::NotEqual];
    let expected = prop_oneof![
        (0_i64..4).prop_map(Expected::Version),
        (0_i64..20).prop_map(Expected::Created),
        (0_i64..20).prop_map(Expected::Modified),
        lease().prop_map(Expected::Lease),
        value().prop_map(Expected::Value),
    ];
    (key_range(), prop::sample::select(results), expected).prop_map(|(range, result, expected)| Compare {
        range,
        result,
        expected,
    })
}

fn txn() -> impl Strategy<Value = Txn> {
    let at_revision = (range(), -2_i64..30).prop_map(|(range, revision)| Range { revision, ..range });
    let operation = prop_oneof![
        4 => put().prop_map(Operation::Put),
        1 => delete().prop_map(Operation::Delete),
        2 => range().prop_map(Operation::Range),
        1 => at_revision.prop_map(Operation::Range),
    ];
    let of = |operation: BoxedStrategy<Operation>| {
        let branch = || prop::collection::vec(operation.clone(), 0..4);
        (prop::collection::vec(compare(), 0..2), branch(), branch())
            .prop_map(|(compares, then, otherwise)| Txn { compares, then, otherwise })
    };
    let operation = operation.prop_recursive(2, 16, 4, move |inner| of(inner).prop_map(Operation::Txn));
    of(operation.boxed())
}

pub(super) fn command() -> impl Strategy<Value = Command> {
    let retention =
        (0_u64..40, 0_u64..60_000).prop_map(|(revisions, age_ms)| Retention { revisions, age_ms });
    prop_oneof![
        8 => put().prop_map(Command::Put),
        3 => delete().prop_map(Command::Delete),
        6 => txn().prop_map(Command::Txn),
        1 => (-1_i64..60).prop_map(|revision| Command::Compact { revision }),
        2 => (1_i64..4, -1_i64..40).prop_map(|(id, seconds)| Command::Grant { id, seconds }),
        1 => (1_i64..4).prop_map(|id| Command::Renew { id }),
        1 => (1_i64..4).prop_map(|id| Command::Revoke { id }),
        1 => retention.prop_map(Command::Retain),
    ]
}
