//! Requests of etcd's API, as commands and questions of the store.
//!
//! Numbers stand for choices in protobuf, and a client may send any. What etcd refuses, or crashes on, is refused here.

use z4_kv::{
    ComparisonOp, Delete, Error, ExpectedValue, KeyRange, Put, RangeQuery, SortField, SortOrder, Txn,
    TxnCondition, TxnOperation, WatchRequest,
};

use crate::pb;
use crate::pb::compare::TargetUnion;
use crate::pb::request_op::Request;

pub(crate) fn put(request: pb::PutRequest) -> Put {
    Put {
        key: request.key,
        value: request.value,
        lease: request.lease,
        previous: request.prev_kv,
        keep_value: request.ignore_value,
        keep_lease: request.ignore_lease,
    }
}

pub(crate) fn delete(request: pb::DeleteRangeRequest) -> Delete {
    Delete { range: KeyRange { key: request.key, end: request.range_end }, previous: request.prev_kv }
}

pub(crate) fn range(request: pb::RangeRequest) -> Result<RangeQuery, Error> {
    let order = match request.sort_order {
        0 | 1 => SortOrder::Ascending,
        2 => SortOrder::Descending,
        _ => return Err(Error::InvalidSort),
    };
    let targets =
        [SortField::Key, SortField::Version, SortField::Created, SortField::Modified, SortField::Value];
    let target = usize::try_from(request.sort_target).ok().and_then(|target| targets.get(target).copied());
    Ok(RangeQuery {
        range: KeyRange { key: request.key, end: request.range_end },
        limit: request.limit,
        revision: request.revision,
        order,
        target: target.ok_or(Error::InvalidSort)?,
        keys_only: request.keys_only,
        count_only: request.count_only,
        modified_min: request.min_mod_revision,
        modified_max: request.max_mod_revision,
        created_min: request.min_create_revision,
        created_max: request.max_create_revision,
    })
}

pub(crate) fn txn(request: pb::TxnRequest) -> Result<Txn, Error> {
    let operations = |branch: Vec<pb::RequestOp>| branch.into_iter().map(operation).collect::<Result<_, _>>();
    Ok(Txn {
        compares: request.compare.into_iter().map(compare).collect::<Result<_, _>>()?,
        then: operations(request.success)?,
        otherwise: operations(request.failure)?,
    })
}

fn operation(operation: pb::RequestOp) -> Result<TxnOperation, Error> {
    // etcd has this text for an operation that is none.
    Ok(match operation.request.ok_or(Error::KeyNotFound)? {
        Request::RequestRange(request) => TxnOperation::Range(range(request)?),
        Request::RequestPut(request) => TxnOperation::Put(put(request)),
        Request::RequestDeleteRange(request) => TxnOperation::Delete(delete(request)),
        Request::RequestTxn(request) => TxnOperation::Txn(txn(request)?),
    })
}

/// Converts a comparison of a transaction. If its value has another type than its target needs, it counts as 0 or
/// empty, as in etcd.
fn compare(compare: pb::Compare) -> Result<TxnCondition, Error> {
    let expected = match (compare.target, compare.target_union) {
        (1, Some(TargetUnion::CreateRevision(number))) => ExpectedValue::Created(number),
        (1, _) => ExpectedValue::Created(0),
        (2, Some(TargetUnion::ModRevision(number))) => ExpectedValue::Modified(number),
        (2, _) => ExpectedValue::Modified(0),
        (3, Some(TargetUnion::Value(value))) => ExpectedValue::Value(value),
        (3, _) => ExpectedValue::Value([][..].into()),
        (4, Some(TargetUnion::Lease(number))) => ExpectedValue::Lease(number),
        (4, _) => ExpectedValue::Lease(0),
        (0, Some(TargetUnion::Version(number))) => ExpectedValue::Version(number),
        (0, _) => ExpectedValue::Version(0),
        _ => return Err(Error::InvalidCompare),
    };
    let result = match compare.result {
        0 => ComparisonOp::Equal,
        1 => ComparisonOp::Greater,
        2 => ComparisonOp::Less,
        3 => ComparisonOp::NotEqual,
        _ => return Err(Error::InvalidCompare),
    };
    Ok(TxnCondition { range: KeyRange { key: compare.key, end: compare.range_end }, result, expected })
}

pub(crate) fn watch(request: &pb::WatchCreateRequest) -> WatchRequest {
    let has = |filter: pb::watch_create_request::FilterType| request.filters.contains(&filter.into());
    WatchRequest {
        // These are copies, because a part of the request would keep all of it in memory.
        range: KeyRange { key: request.key.to_vec().into(), end: request.range_end.to_vec().into() },
        start: request.start_revision,
        id: request.watch_id,
        puts: !has(pb::watch_create_request::FilterType::Noput),
        deletes: !has(pb::watch_create_request::FilterType::Nodelete),
        previous: request.prev_kv,
    }
}
