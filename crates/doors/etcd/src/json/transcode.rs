//! Converts messages between protobuf and JSON, according to the .proto files.
//!
//! The rules are those of protobuf's JSON format: bytes are base64, numbers with 64 bits are strings, and fields with default
//! values are left out. Names are written as in the .proto files, because etcd does so. Both forms of a name are accepted.
//!
//! # Caveats
//! - Only the types that etcd's API uses are supported: no floating point numbers, maps or signed varints.

use std::collections::BTreeMap;
use std::fmt::Write;

use base64::Engine;
use base64::engine::general_purpose::{GeneralPurpose, PAD, STANDARD};
use bytes::{Buf, Bytes};
use prost::Message as _;
use prost::encoding::{WireType, decode_key, decode_varint, encode_key, encode_varint};
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, EnumDescriptorProto, FileDescriptorSet};
use serde_json::Value;

/// Base64 as Go reads it.
const LENIENT: GeneralPurpose =
    GeneralPurpose::new(&base64::alphabet::STANDARD, PAD.with_decode_allow_trailing_bits(true));
/// How deep messages can be nested. Deeper ones are refused, as by the decoder of protobuf.
const DEPTH_MAX: usize = 100;

/// The messages and enums of some .proto files, as needed to convert between protobuf and JSON.
#[derive(Debug, Default)]
pub(crate) struct Schema {
    /// The fields of each message, by its full name.
    messages: BTreeMap<String, Vec<Field>>,
    /// The names of each value of an enum, by the full name of the enum.
    enums: BTreeMap<String, Vec<(i32, String)>>,
    /// The types of the request and the answer of each method, by service and method.
    #[cfg(test)]
    methods: BTreeMap<String, (String, String)>,
}

#[derive(Debug)]
struct Field {
    number: u32,
    name: String,
    camel_name: String,
    kind: Type,
    /// If the field is a message or an enum: the full name of that type.
    of: String,
    repeated: bool,
}

impl Schema {
    pub(crate) fn new(descriptors: &[u8]) -> Self {
        let files = FileDescriptorSet::decode(descriptors).expect("the build has encoded it").file;
        let mut schema = Self::default();
        for file in &files {
            let package = file.package();
            file.message_type.iter().for_each(|message| schema.add_message(package, message));
            file.enum_type.iter().for_each(|of| schema.add_enum(package, of));
            #[cfg(test)]
            for service in &file.service {
                schema.methods.extend(service.method.iter().map(|method| {
                    let of = |name: &str| name.trim_start_matches('.').to_owned();
                    let types = (of(method.input_type()), of(method.output_type()));
                    (format!("{}/{}", service.name(), method.name()), types)
                }));
            }
        }
        schema
    }

    /// Returns the types of the request and the answer of a method, such as `KV/Put`.
    #[cfg(test)]
    pub(crate) fn types(&self, method: &str) -> (&str, &str) {
        let (input, output) = &self.methods[method];
        (input, output)
    }

    /// Changes all values of a message in JSON, except for messages in it. `change` gets the message, the name of the field, its
    /// type and the value.
    #[cfg(test)]
    pub(crate) fn map(
        &self,
        message: &str,
        value: &Value,
        change: &mut dyn FnMut(&str, &str, Type, &Value) -> Value,
    ) -> Value {
        let Value::Object(values) = value else { return value.clone() };
        let changed = values.iter().map(|(name, value)| {
            let field =
                self.messages[message].iter().find(|field| field.name == *name).expect("a known field");
            let mut one = |value: &Value| match field.kind {
                Type::Message => self.map(&field.of, value, change),
                kind => change(message, name, kind, value),
            };
            let value = match value {
                Value::Array(items) if field.repeated => items.iter().map(one).collect(),
                value => one(value),
            };
            (name.clone(), value)
        });
        Value::Object(changed.collect())
    }

    fn add_message(&mut self, outer: &str, message: &DescriptorProto) {
        let name = format!("{outer}.{}", message.name());
        message.nested_type.iter().for_each(|nested| self.add_message(&name, nested));
        message.enum_type.iter().for_each(|of| self.add_enum(&name, of));
        let fields = message.field.iter().map(|field| Field {
            number: u32::try_from(field.number()).expect("fields have positive numbers"),
            name: field.name().to_owned(),
            camel_name: field.json_name().to_owned(),
            kind: field.r#type(),
            of: field.type_name().trim_start_matches('.').to_owned(),
            repeated: field.label() == Label::Repeated,
        });
        self.messages.insert(name, fields.collect());
    }

    fn add_enum(&mut self, outer: &str, of: &EnumDescriptorProto) {
        let values = of.value.iter().map(|value| (value.number(), value.name().to_owned()));
        self.enums.insert(format!("{outer}.{}", of.name()), values.collect());
    }

    /// Converts a message from JSON to protobuf. Unknown fields are ignored.
    pub(crate) fn to_protobuf(&self, message: &str, value: &Value) -> Result<Vec<u8>, String> {
        let mut bytes = Vec::new();
        self.write_message(message, value, &mut bytes, 0)?;
        Ok(bytes)
    }

    fn write_message(
        &self,
        message: &str,
        value: &Value,
        out: &mut Vec<u8>,
        depth: usize,
    ) -> Result<(), String> {
        if value.is_null() {
            return Ok(());
        }
        let Value::Object(values) = value else { return Err(format!("expected an object, got {value}")) };
        if depth > DEPTH_MAX {
            return Err("the request is nested too deeply".to_owned());
        }
        for field in &self.messages[message] {
            match values.get(&field.camel_name).or_else(|| values.get(&field.name)) {
                None | Some(Value::Null) => {}
                Some(Value::Array(items)) if field.repeated => {
                    items.iter().try_for_each(|item| self.write_field(field, item, out, depth))?;
                }
                Some(value) if field.repeated => {
                    return Err(format!("{} must be a list: {value}", field.name));
                }
                Some(value) => self.write_field(field, value, out, depth)?,
            }
        }
        Ok(())
    }

    fn write_field(
        &self,
        field: &Field,
        value: &Value,
        out: &mut Vec<u8>,
        depth: usize,
    ) -> Result<(), String> {
        let wrong = || format!("the value of {} has the wrong type: {value}", field.name);
        let bytes = match field.kind {
            Type::Message => {
                let mut bytes = Vec::new();
                self.write_message(&field.of, value, &mut bytes, depth + 1)?;
                bytes
            }
            Type::String => value.as_str().ok_or_else(wrong)?.as_bytes().to_vec(),
            Type::Bytes if value.is_array() => serde_json::from_value(value.clone()).map_err(|_| wrong())?,
            Type::Bytes => {
                // The program `base64` breaks long lines.
                let text = value.as_str().ok_or_else(wrong)?.replace(['\r', '\n'], "");
                LENIENT.decode(text).map_err(|error| format!("{} is not base64: {error}", field.name))?
            }
            _ => {
                let number = self.number(field, value).ok_or_else(wrong)?;
                encode_key(field.number, WireType::Varint, out);
                encode_varint(number, out);
                return Ok(());
            }
        };
        encode_key(field.number, WireType::LengthDelimited, out);
        encode_varint(bytes.len() as u64, out);
        out.extend_from_slice(&bytes);
        Ok(())
    }

    /// Returns a number, bool or enum value as its varint.
    fn number(&self, field: &Field, value: &Value) -> Option<u64> {
        match (field.kind, value) {
            (Type::Bool, value) => value.as_bool().map(u64::from),
            (Type::Enum, Value::String(text)) => {
                let named = self.enums[&field.of].iter().find(|(_, name)| name == text);
                named.map(|(number, _)| i64::from(*number).cast_unsigned())
            }
            (_, Value::String(text)) => match serde_json::from_str(text).ok()? {
                Value::Null => Some(0),
                number => self.number(field, &Value::Number(number.as_number()?.clone())),
            },
            (Type::Uint64 | Type::Uint32, value) => value.as_u64(),
            (_, value) => value.as_i64().map(i64::cast_unsigned),
        }
    }

    /// Converts a message from protobuf to JSON.
    ///
    /// # Panics
    /// Panics if the bytes are not such a message. They come from our own encoder.
    pub(crate) fn to_json(&self, message: &str, bytes: &[u8]) -> String {
        let mut text = String::with_capacity(bytes.len() * 2);
        self.read_message(message, Bytes::copy_from_slice(bytes), &mut text);
        text
    }

    /// Reads a protobuf message and appends its JSON to `out`. Our encoder writes fields in order, so the JSON can
    /// be written while reading.
    fn read_message(&self, message: &str, mut bytes: Bytes, out: &mut String) {
        const OURS: &str = "the message comes from our own encoder";
        let fields = &self.messages[message];
        out.push('{');
        // The field whose array is open.
        let (mut open, mut is_first) = (None, true);
        while bytes.has_remaining() {
            let (number, wire_type) = decode_key(&mut bytes).expect(OURS);
            let field = fields.iter().find(|field| field.number == number).expect(OURS);
            if open != Some(number) {
                if open.take().is_some() {
                    out.push(']');
                }
                if !std::mem::take(&mut is_first) {
                    out.push(',');
                }
                write!(out, "\"{}\":", field.name).expect("to a string");
                if field.repeated {
                    open = Some(number);
                    out.push('[');
                }
            } else {
                out.push(',');
            }
            let length = decode_varint(&mut bytes).expect(OURS);
            if wire_type == WireType::Varint {
                self.read_number(field, length, out);
                continue;
            }
            let value = bytes.split_to(usize::try_from(length).expect(OURS));
            match field.kind {
                Type::Message => self.read_message(&field.of, value, out),
                Type::Bytes => {
                    out.push('"');
                    STANDARD.encode_string(&value, out);
                    out.push('"');
                }
                _ => {
                    let text = std::str::from_utf8(&value).expect(OURS);
                    write!(out, "{}", Value::from(text)).expect("to a string");
                }
            }
        }
        if open.is_some() {
            out.push(']');
        }
        out.push('}');
    }

    fn read_number(&self, field: &Field, number: u64, out: &mut String) {
        let written = match field.kind {
            Type::Bool => write!(out, "{}", number != 0),
            Type::Int64 => write!(out, "\"{}\"", number.cast_signed()),
            Type::Uint64 => write!(out, "\"{number}\""),
            Type::Enum => {
                let named =
                    self.enums[&field.of].iter().find(|(known, _)| i64::from(*known) == number.cast_signed());
                match named {
                    Some((_, name)) => write!(out, "\"{name}\""),
                    None => write!(out, "{number}"),
                }
            }
            _ => write!(out, "{number}"),
        };
        written.expect("to a string");
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{DESCRIPTORS, pb};

    fn read<M: prost::Name + Default>(value: &Value) -> Result<M, String> {
        let bytes = Schema::new(DESCRIPTORS).to_protobuf(&M::full_name(), value)?;
        M::decode(&bytes[..]).map_err(|error| error.to_string())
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
            json!({"limit": {}}),
            json!({"limit": "9223372036854775808"}),
            json!({"keys_only": 1}),
            json!({"sort_order": "UP"}),
        ] {
            assert!(read::<pb::RangeRequest>(&value).is_err(), "{value}");
        }
        let mut deep = json!({});
        for _ in 0..200 {
            deep = json!({"success": [{"request_txn": deep}]});
        }
        assert!(read::<pb::TxnRequest>(&deep).is_err());
    }

    #[test]
    fn answers_look_like_those_of_etcd() {
        let header = pb::ResponseHeader { cluster_id: u64::MAX, revision: 9, ..Default::default() };
        let pair = |key: &'static str| pb::KeyValue { key: key.into(), version: 1, ..Default::default() };
        let range =
            pb::RangeResponse { header: Some(header), kvs: vec![pair("a"), pair("b")], more: true, count: 3 };
        let text = Schema::new(DESCRIPTORS).to_json("etcdserverpb.RangeResponse", &range.encode_to_vec());
        let expected = r#"{"header":{"cluster_id":"18446744073709551615","revision":"9"},"kvs":[{"key":"YQ==","version":"1"},{"key":"Yg==","version":"1"}],"more":true,"count":"3"}"#;
        assert_eq!(text, expected);
        let deleted = pb::Event { r#type: 1, kv: Some(pair("a")), prev_kv: None };
        let watch = pb::WatchResponse {
            events: vec![deleted],
            cancel_reason: "a \"b\"".to_owned(),
            ..Default::default()
        };
        let text = Schema::new(DESCRIPTORS).to_json("etcdserverpb.WatchResponse", &watch.encode_to_vec());
        let expected =
            r#"{"cancel_reason":"a \"b\"","events":[{"type":"DELETE","kv":{"key":"YQ==","version":"1"}}]}"#;
        assert_eq!(text, expected);
    }
}
