//! Converts requests from the JSON of etcd's API.

use bytes::Bytes;
use serde_json::Value;

use super::Case;
use crate::tests::harness::latin;
use crate::{
    Command, ComparisonOp, Delete, Error, ExpectedValue, KeyRange, Put, RangeQuery, ReadRequest, SortField,
    SortOrder, Txn, TxnCondition, TxnOperation, WatchRequest,
};

/// A request to the store.
pub(super) enum Request {
    Command(Command),
    Question(ReadRequest),
}

/// A request on a watch stream.
pub(super) enum OfStream {
    Create(WatchRequest),
    Cancel(i64),
    Progress,
    Nothing,
}

fn bytes(value: &Value) -> Bytes {
    match value {
        Value::Null => Bytes::new(),
        Value::String(text) => latin(text),
        Value::Object(repeat) => {
            let [text, times] = repeat["$repeat"].as_array().expect("a list").as_slice() else {
                panic!("{value} is no repetition")
            };
            let times = usize::try_from(times.as_u64().expect("a number")).expect("a small one");
            latin(&text.as_str().expect("a text").repeat(times))
        }
        _ => panic!("{value} is not bytes"),
    }
}

fn is(value: &Value) -> bool {
    value.as_bool().unwrap_or_default()
}

fn key_range(value: &Value) -> KeyRange {
    KeyRange { key: bytes(&value["key"]), end: bytes(&value["range_end"]) }
}

/// Returns the item of `all` that has this name. The first item is the default.
fn named<T: Copy>(value: &Value, all: &[(&str, T)]) -> Option<T> {
    match value {
        Value::Null => Some(all[0].1),
        Value::String(name) => all.iter().find(|(known, _)| known == name).map(|(_, value)| *value),
        _ => None,
    }
}

impl Case {
    /// Returns a number from a test case. It can also be written as the name of a revision or of a lease.
    fn number(&self, value: &Value) -> i64 {
        match value {
            Value::Null => 0,
            Value::String(text) => match text.strip_prefix("$r").map(str::parse::<i64>) {
                Some(offset) => self.base.cast_signed() + offset.expect("an offset"),
                None => {
                    let number: usize =
                        text.strip_prefix("$lease").and_then(|number| number.parse().ok()).expect("a lease");
                    self.leases[number - 1].into()
                }
            },
            value => value.as_i64().expect("a number"),
        }
    }

    pub(super) fn request(&self, method: &str, body: &Value) -> Result<Request, Error> {
        let id = self.number(&body["ID"]);
        Ok(match method {
            "KV/Put" => Request::Command(Command::Put(self.put(body))),
            "KV/DeleteRange" => Request::Command(Command::Delete(delete(body))),
            "KV/Range" => Request::Question(ReadRequest::Range(self.range(body)?)),
            "KV/Txn" => {
                let txn = self.txn(body)?;
                if txn.only_reads() {
                    Request::Question(ReadRequest::Txn(txn))
                } else {
                    Request::Command(Command::Txn(txn))
                }
            }
            "KV/Compact" => Request::Command(Command::Compact { revision: self.number(&body["revision"]) }),
            "Lease/LeaseGrant" => Request::Command(Command::Grant { id, seconds: self.number(&body["TTL"]) }),
            "Lease/LeaseRevoke" => Request::Command(Command::Revoke { id }),
            "Lease/LeaseKeepAlive" => Request::Command(Command::Renew { id }),
            "Lease/LeaseTimeToLive" => {
                Request::Question(ReadRequest::Lease { id, with_keys: is(&body["keys"]) })
            }
            "Lease/LeaseLeases" => Request::Question(ReadRequest::Leases),
            _ => panic!("{method} is unknown"),
        })
    }

    fn put(&self, body: &Value) -> Put {
        Put {
            key: bytes(&body["key"]),
            value: bytes(&body["value"]),
            lease: self.number(&body["lease"]),
            previous: is(&body["prev_kv"]),
            keep_value: is(&body["ignore_value"]),
            keep_lease: is(&body["ignore_lease"]),
        }
    }

    fn range(&self, body: &Value) -> Result<RangeQuery, Error> {
        let orders = [
            ("NONE", SortOrder::Ascending),
            ("ASCEND", SortOrder::Ascending),
            ("DESCEND", SortOrder::Descending),
        ];
        let targets = [
            ("KEY", SortField::Key),
            ("VERSION", SortField::Version),
            ("CREATE", SortField::Created),
            ("MOD", SortField::Modified),
            ("VALUE", SortField::Value),
        ];
        Ok(RangeQuery {
            range: key_range(body),
            limit: self.number(&body["limit"]),
            revision: self.number(&body["revision"]),
            order: named(&body["sort_order"], &orders).ok_or(Error::InvalidSort)?,
            target: named(&body["sort_target"], &targets).ok_or(Error::InvalidSort)?,
            keys_only: is(&body["keys_only"]),
            count_only: is(&body["count_only"]),
            modified_min: self.number(&body["min_mod_revision"]),
            modified_max: self.number(&body["max_mod_revision"]),
            created_min: self.number(&body["min_create_revision"]),
            created_max: self.number(&body["max_create_revision"]),
        })
    }

    fn txn(&self, body: &Value) -> Result<Txn, Error> {
        let list = |of: &str| body[of].as_array().cloned().unwrap_or_default();
        let operations =
            |of| list(of).iter().map(|operation| self.operation(operation)).collect::<Result<_, _>>();
        Ok(Txn {
            compares: list("compare").iter().map(|compare| self.compare(compare)).collect(),
            then: operations("success")?,
            otherwise: operations("failure")?,
        })
    }

    fn operation(&self, body: &Value) -> Result<TxnOperation, Error> {
        let (kind, body) = body.as_object().and_then(|body| body.iter().next()).ok_or(Error::KeyNotFound)?;
        Ok(match kind.as_str() {
            "request_put" => TxnOperation::Put(self.put(body)),
            "request_delete_range" => TxnOperation::Delete(delete(body)),
            "request_range" => TxnOperation::Range(self.range(body)?),
            "request_txn" => TxnOperation::Txn(self.txn(body)?),
            _ => panic!("{kind} is unknown"),
        })
    }

    fn compare(&self, body: &Value) -> TxnCondition {
        let results = [
            ("EQUAL", ComparisonOp::Equal),
            ("GREATER", ComparisonOp::Greater),
            ("LESS", ComparisonOp::Less),
            ("NOT_EQUAL", ComparisonOp::NotEqual),
        ];
        let expected = match body["target"].as_str().unwrap_or("VERSION") {
            "VERSION" => ExpectedValue::Version(self.number(&body["version"])),
            "CREATE" => ExpectedValue::Created(self.number(&body["create_revision"])),
            "MOD" => ExpectedValue::Modified(self.number(&body["mod_revision"])),
            "LEASE" => ExpectedValue::Lease(self.number(&body["lease"])),
            "VALUE" => ExpectedValue::Value(bytes(&body["value"])),
            target => panic!("{target} is unknown"),
        };
        TxnCondition {
            range: key_range(body),
            result: named(&body["result"], &results).expect("a comparison"),
            expected,
        }
    }

    pub(super) fn watch_request(&self, body: &Value) -> OfStream {
        let Some((kind, body)) = body.as_object().and_then(|body| body.iter().next()) else {
            return OfStream::Nothing;
        };
        match kind.as_str() {
            "create_request" => {
                let filters = body["filters"].to_string();
                OfStream::Create(WatchRequest {
                    range: key_range(body),
                    start: self.number(&body["start_revision"]),
                    id: self.number(&body["watch_id"]),
                    puts: !filters.contains("NOPUT"),
                    deletes: !filters.contains("NODELETE"),
                    previous: is(&body["prev_kv"]),
                })
            }
            "cancel_request" => OfStream::Cancel(self.number(&body["watch_id"])),
            "progress_request" => OfStream::Progress,
            _ => panic!("{kind} is unknown"),
        }
    }
}

fn delete(body: &Value) -> Delete {
    Delete { range: key_range(body), previous: is(&body["prev_kv"]) }
}
