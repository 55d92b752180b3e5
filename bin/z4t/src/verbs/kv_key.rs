//! `get`, `set` and `delete`: one key of the key-value store.
//!
//! Changes are sent as transactions, which the client repeats safely if a host dies. So `set --if-revision` does not
//! take its own first attempt for somebody else's change.

use std::io::Read;

use serde_json::json;
use z4_client::ErrorKind;
use z4_proto::etcd::compare::{CompareTarget, TargetUnion};
use z4_proto::etcd::request_op::Request;
use z4_proto::etcd::response_op::Response;
use z4_proto::etcd::{
    Compare, DeleteRangeRequest, KeyValue, PutRequest, RangeRequest, RequestOp, TxnRequest, TxnResponse,
};

use crate::args::{KvRead, KvSet};
use crate::failure::Failure;
use crate::key_values::{self, REQUEST_BYTES_MAX};
use crate::output;
use crate::output::TextTone;
use crate::session::Session;

pub(super) async fn get(z4: &Session, key: String, read: KvRead) -> Result<(), Failure> {
    let request = RangeRequest {
        key: key.clone().into(),
        serializable: read.stale,
        revision: read.revision.unwrap_or(0),
        ..Default::default()
    };
    let pair = z4.client.kv_range(request).await?.kvs.pop();
    print(z4, &pair.ok_or_else(|| missing(&key))?)
}

pub(super) async fn set(z4: &Session, set: KvSet) -> Result<(), Failure> {
    let KvSet { key, value, if_revision } = set;
    let put = PutRequest { key: key.clone().into(), value: read_value(&value)?.into(), ..Default::default() };
    let look = RangeRequest { key: put.key.clone(), keys_only: true, ..Default::default() };
    let unchanged = if_revision.map(|revision| Compare {
        key: put.key.clone(),
        target: CompareTarget::Mod.into(),
        target_union: Some(TargetUnion::ModRevision(revision)),
        ..Default::default()
    });
    let request = TxnRequest {
        compare: unchanged.into_iter().collect(),
        success: only(Request::RequestPut(put)),
        failure: only(Request::RequestRange(look)),
    };
    let answer = z4.client.kv_txn(request).await?;
    if !answer.succeeded {
        return Err(Failure::Conflict(match pair_in(answer) {
            Some(pair) => format!("{key} was changed in revision {}; read it again", pair.mod_revision),
            None => format!("{key} does not exist; --if-revision 0 creates it"),
        }));
    }
    let revision = key_values::revision(answer.header);
    if z4.is_json() {
        return output::json(&json!({ "key": key, "revision": revision }));
    }
    output::line(format_args!("set {key} in revision {revision}"))
}

pub(super) async fn delete(z4: &Session, key: String) -> Result<(), Failure> {
    let delete = DeleteRangeRequest { key: key.clone().into(), prev_kv: true, ..Default::default() };
    let request = TxnRequest { success: only(Request::RequestDeleteRange(delete)), ..Default::default() };
    if let Some(pair) = deleted(&key, z4.client.kv_txn(request).await)? {
        return print(z4, &pair);
    }
    output::talk_of(
        "note",
        TextTone::Warn,
        format_args!("deleted {key}, but the response with its old value was lost"),
    );
    if z4.is_json() { output::json(&json!({ "key": key })) } else { Ok(()) }
}

/// Returns the pair that was deleted. None if an earlier attempt has deleted it, and it was too large to be remembered.
fn deleted(key: &str, answer: Result<TxnResponse, z4_client::Error>) -> Result<Option<KeyValue>, Failure> {
    match answer {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(None),
        answer => pair_in(answer?).map(Some).ok_or_else(|| missing(key)),
    }
}

/// Returns the bytes that `text` stands for: those of a file (`@FILE`), of standard input (`-`), or its own.
pub(super) fn read_value(text: &str) -> Result<Vec<u8>, Failure> {
    let mut bytes = Vec::new();
    // One byte more is enough to see that the input is too large, and it may be endless.
    let mut read = |input: &mut dyn Read| input.take(REQUEST_BYTES_MAX as u64 + 1).read_to_end(&mut bytes);
    let (name, length) = match text.strip_prefix('@') {
        _ if text == "-" => ("standard input", read(&mut std::io::stdin())),
        Some(path) => (path, std::fs::File::open(path).and_then(|mut file| read(&mut file))),
        None => return Ok(text.into()),
    };
    if length.map_err(|error| Failure::Failed(format!("cannot read {name}: {error}")))? > REQUEST_BYTES_MAX {
        return Err(Failure::Usage(format!(
            "{name} exceeds the request size limit of {REQUEST_BYTES_MAX} bytes"
        )));
    }
    Ok(bytes)
}

fn only(request: Request) -> Vec<RequestOp> {
    vec![RequestOp { request: Some(request) }]
}

/// Returns the pair that the only operation of a transaction has read or deleted.
fn pair_in(mut answer: TxnResponse) -> Option<KeyValue> {
    match answer.responses.pop()?.response? {
        Response::ResponseRange(mut range) => range.kvs.pop(),
        Response::ResponseDeleteRange(mut deleted) => deleted.prev_kvs.pop(),
        Response::ResponsePut(_) | Response::ResponseTxn(_) => None,
    }
}

fn missing(key: &str) -> Failure {
    // People who know kubectl type `z4t get queues`.
    let tip = match key.trim_end_matches('s') {
        noun @ ("queue" | "task" | "schedule" | "host" | "shard") => {
            format!("; did you mean z4t {noun} list?")
        }
        _ => String::new(),
    };
    Failure::NotFound(format!("key {key} does not exist{tip}"))
}

fn print(z4: &Session, pair: &KeyValue) -> Result<(), Failure> {
    if z4.is_json() {
        return output::json(&key_values::json(pair, true));
    }
    if !z4.is_wide() {
        return output::value(&pair.value);
    }
    output::fields(&[
        ("key", output::payload(&pair.key).into()),
        ("value", output::payload(&pair.value).into()),
        ("revision", pair.mod_revision.to_string().into()),
        ("created in", pair.create_revision.to_string().into()),
        ("version", pair.version.to_string().into()),
        ("lease", key_values::lease(pair).into()),
    ])
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn a_delete_that_was_done_succeeds_although_its_answer_is_lost() {
        let failed = |kind| Err(z4_types::Failure::new(kind, "ANY", "any").into());
        assert_matches!(deleted("a", failed(ErrorKind::AlreadyExists)), Ok(None));
        assert!(deleted("a", failed(ErrorKind::OutcomeUnknown)).is_err());
        assert_matches!(deleted("a", Ok(TxnResponse::default())), Err(Failure::NotFound(_)));
    }
}
