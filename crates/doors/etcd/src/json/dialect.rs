//! Rewrites a request from the JSON that etcd accepts to the standard JSON of protobuf.
//!
//! etcd reads JSON with Go's standard library, which has its own rules. It accepts some things that the standard
//! refuses: bytes as a list of numbers, line breaks in base64, `null` as a message, several fields of one `oneof`. And
//! it refuses some that the standard accepts: base64 without padding or in the alphabet for URLs, and `1.0` as an
//! integer.
//!
//! # Caveats
//! - Only the types that etcd's API uses are supported: no floating point numbers or maps.

use base64::Engine;
use base64::engine::general_purpose::{GeneralPurpose, PAD, STANDARD};
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};
use serde_json::{Map, Number, Value};

/// Base64 as Go reads it.
const LENIENT: GeneralPurpose =
    GeneralPurpose::new(&base64::alphabet::STANDARD, PAD.with_decode_allow_trailing_bits(true));

/// Returns the standard form of a message, without its unknown fields, or the reason why etcd refuses it.
///
/// The recursion is bounded, because `serde_json` parses at most 128 levels.
pub(super) fn standard(message: &MessageDescriptor, value: &Value) -> Result<Value, String> {
    if !value.is_object() && !value.is_null() {
        return Err(format!("expected an object, got {value}"));
    }
    let mut fields = Map::new();
    for field in message.fields() {
        let value = match value.get(field.json_name()).or_else(|| value.get(field.name())) {
            None | Some(Value::Null) => continue,
            Some(Value::Array(items)) if field.is_list() => {
                items.iter().map(|item| single(&field, item)).collect::<Result<_, _>>()?
            }
            Some(value) if field.is_list() => {
                return Err(format!("{} must be a list: {value}", field.name()));
            }
            Some(value) => single(&field, value)?,
        };
        // Of several fields of a `oneof`, the last one counts.
        for other in field.containing_oneof().iter().flat_map(|oneof| oneof.fields()) {
            fields.remove(other.name());
        }
        fields.insert(field.name().to_owned(), value);
    }
    Ok(Value::Object(fields))
}

/// Returns the standard form of a field's value, or of one element if the field is a list.
fn single(field: &FieldDescriptor, value: &Value) -> Result<Value, String> {
    let name = field.name();
    let converted = match (field.kind(), value) {
        (Kind::Message(message), _) => return standard(&message, value),
        (Kind::Bytes, Value::String(text)) => {
            // The program `base64` breaks long lines.
            let text = text.replace(['\r', '\n'], "");
            LENIENT.decode(&text).map_err(|error| format!("{name} is not base64: {error}"))?;
            Some(text.into())
        }
        (Kind::Bytes, _) => {
            serde_json::from_value::<Vec<u8>>(value.clone()).ok().map(|bytes| STANDARD.encode(bytes).into())
        }
        (Kind::String, _) => value.as_str().map(Value::from),
        (Kind::Bool, _) => value.as_bool().map(Value::from),
        (Kind::Enum(of), Value::String(text)) => {
            of.get_value_by_name(text).map(|known| known.number().into())
        }
        // Parsed as any value, a text could become a tree that nobody has counted.
        (kind, Value::String(text)) => match serde_json::from_str::<Option<Number>>(text) {
            Ok(None) => Some(0.into()),
            parsed => parsed.ok().and_then(|number| integer(&kind, &number.into())),
        },
        (kind, _) => integer(&kind, value),
    };
    converted.ok_or_else(|| format!("the value of {name} has the wrong type: {value}"))
}

fn integer(kind: &Kind, value: &Value) -> Option<Value> {
    match kind {
        Kind::Uint64 | Kind::Uint32 => value.as_u64().map(Value::from),
        _ => value.as_i64().map(Value::from),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::json::{convert, converter};
    use crate::pb;

    fn read<M: prost::Name + Default>(value: &Value) -> Result<M, String> {
        convert(&converter(), value)
    }

    #[test]
    fn requests_can_be_written_in_both_styles_and_with_numbers_as_texts() {
        let compare = json!({"key": "YQ==", "target": "CREATE", "createRevision": "7"});
        let put = json!({"requestPut": {"key": "YQ==", "value": "/+\n8/", "lease": "-3", "unknown": 1}});
        let range =
            json!({"request_range": {"key": "YQ==", "limit": 5, "sort_order": 2, "serializable": true}});
        let txn: pb::TxnRequest =
            read(&json!({"compare": [compare], "success": [put, range]})).expect("valid");
        let union = pb::compare::TargetUnion::CreateRevision(7);
        assert_eq!((txn.compare[0].target, &txn.compare[0].target_union), (1, &Some(union)));
        let Some(pb::request_op::Request::RequestPut(put)) = &txn.success[0].request else {
            panic!("{txn:?}")
        };
        assert_eq!((&put.value[..], put.lease), (&[0xff, 0xef, 0x3f][..], -3));
        let Some(pb::request_op::Request::RequestRange(range)) = &txn.success[1].request else {
            panic!("{txn:?}")
        };
        assert_eq!((range.limit, range.sort_order, range.serializable), (5, 2, true));
    }

    #[test]
    fn what_cannot_be_understood_is_an_error_and_no_panic() {
        for value in [
            json!([]),
            json!({"key": 7}),
            json!({"key": "*"}),
            json!({"key": "YQ"}),
            json!({"key": "-_-_"}),
            json!({"limit": 1.0}),
            json!({"limit": "+1"}),
            json!({"limit": {}}),
            json!({"limit": "9223372036854775808"}),
            json!({"keys_only": 1}),
            json!({"sort_order": "UP"}),
        ] {
            assert!(read::<pb::RangeRequest>(&value).is_err(), "{value}");
        }
    }

    #[test]
    fn what_only_etcd_accepts_is_accepted() {
        let range = json!({"key": [97], "range_end": "YR==", "limit": " 1", "revision": "null"});
        let expected =
            pb::RangeRequest { key: "a".into(), range_end: "a".into(), limit: 1, ..Default::default() };
        assert_eq!(read(&range), Ok(expected));
        let compare = json!({"version": 1, "lease": 2});
        let txn: pb::TxnRequest = read(&json!({"compare": [compare], "success": [null]})).expect("valid");
        assert_eq!(txn.compare[0].target_union, Some(pb::compare::TargetUnion::Lease(2)));
        assert_eq!(txn.success, [pb::RequestOp::default()]);
    }

    #[test]
    fn the_deepest_request_that_can_be_parsed_fits_on_the_stack() {
        let nested = |levels| {
            let text = r#"{"success":[{"request_txn":"#.repeat(levels) + "{}" + &"}]}".repeat(levels);
            serde_json::from_str::<Value>(&text)
        };
        assert!(read::<pb::TxnRequest>(&nested(42).expect("JSON")).is_ok());
        assert!(nested(43).is_err());
    }

    #[test]
    fn answers_look_like_those_of_etcd() {
        let header = pb::ResponseHeader { cluster_id: u64::MAX, revision: 9, ..Default::default() };
        let pair = |key: &'static str| pb::KeyValue { key: key.into(), version: 1, ..Default::default() };
        let range =
            pb::RangeResponse { header: Some(header), kvs: vec![pair("a"), pair("b")], more: true, count: 3 };
        let text = converter().write(&range).expect("JSON");
        let expected = r#"{"header":{"cluster_id":"18446744073709551615","revision":"9"},"kvs":[{"key":"YQ==","version":"1"},{"key":"Yg==","version":"1"}],"more":true,"count":"3"}"#;
        assert_eq!(text, expected);
        let deleted = pb::Event { r#type: 1, kv: Some(pair("a")), prev_kv: None };
        let watch = pb::WatchResponse {
            events: vec![deleted],
            cancel_reason: "a \"b\"".to_owned(),
            ..Default::default()
        };
        let text = converter().write(&watch).expect("JSON");
        let expected =
            r#"{"cancel_reason":"a \"b\"","events":[{"type":"DELETE","kv":{"key":"YQ==","version":"1"}}]}"#;
        assert_eq!(text, expected);
    }
}
