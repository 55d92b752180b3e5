//! Payloads and results as text or as JSON, instead of base64.
//!
//! Protobuf's JSON writes bytes in base64, which nobody types or reads. So a request may say `"payloadText": "hello"`
//! or `"payloadJson": {"order": 7}`, and `?bytes=text` or `?bytes=json` asks for answers in the same form. The .proto
//! files do not have these fields. We replace them in the text, before a request is converted and after an answer was.
//! So gRPC pays nothing, and `payloadJson` is stored exactly as it was written, with its large numbers and its order.
//!
//! `"payload": "user-123"` is valid base64, in the alphabet for URLs. Protobuf requires that we take it, and 0.1.0 did.
//! But libraries write the standard alphabet with padding. So if a value has another form and does not decode to text,
//! the answer gets a `warning`.
//!
//! # Caveats
//! - A text that is also standard base64, such as `user1234`, cannot be told from bytes.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::ops::Range;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};
use serde::de::IgnoredAny;
use serde_json::Value;
use z4_proto::reason;
use z4_types::{Failure, cut};

use super::convert::check_json_size;
use super::diagnostics::{field_of, object_of};

/// The fields that have the data of users. `value` is a cell of SQL.
const FIELDS: [&str; 3] = ["payload", "result", "value"];
/// How deep we look into a message. No such field is deeper, and the stack is limited.
const DEPTH_MAX: usize = 8;

/// How bytes are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BytesEncoding {
    Base64,
    Text,
    Json,
}

/// A request in protobuf's own JSON.
pub(super) struct StandardJson<'a> {
    pub(super) text: Cow<'a, [u8]>,
    /// Set if a value was probably not meant as base64.
    pub(super) warning: Option<String>,
}

/// Returns whether a field can also be written as text or as JSON.
pub(crate) fn has_readable_forms(field: &FieldDescriptor) -> bool {
    field.kind() == Kind::Bytes && FIELDS.contains(&field.name())
}

/// Replaces the text and the JSON in a request by base64. Mistakes of syntax are left to the converter.
pub(super) fn request<'a>(message: &MessageDescriptor, bytes: &'a [u8]) -> Result<StandardJson<'a>, Failure> {
    let text = str::from_utf8(bytes).unwrap_or_default();
    let mut changes = Vec::new();
    let mut given = BTreeSet::new();
    let mut warning = None;
    for Found { object, place, name, form, value } in Search::all(message, text) {
        if !given.insert((object, name)) {
            let what = format!("is given twice; set only one of {name}, {name}Text and {name}Json");
            return Err(Failure::invalid(name, reason::FIELD_INVALID, what));
        }

        let encoded = match form {
            BytesEncoding::Base64 => {
                warning = warning.or_else(|| doubt(name, value));
                continue;
            }
            // As for all fields, null means that it is not set.
            BytesEncoding::Text if value == "null" => {
                changes.push((place, format!(r#""{name}":null"#)));
                continue;
            }
            BytesEncoding::Json => STANDARD.encode(value),
            BytesEncoding::Text => STANDARD.encode(serde_json::from_str::<String>(value).map_err(|_| {
                let what = format!("must be a string; for other values, use {name}Json");
                Failure::invalid(&format!("{name}Text"), reason::FIELD_INVALID, what)
            })?),
        };
        changes.push((place, format!(r#""{name}":"{encoded}""#)));
    }

    let text = if changes.is_empty() { bytes.into() } else { replaced(text, changes).into_bytes().into() };
    Ok(StandardJson { text, warning })
}

/// Writes the bytes in an answer in this form, as far as they have it, and adds the warning.
pub(super) fn answer(
    message: &MessageDescriptor,
    mut text: String,
    form: BytesEncoding,
    warning: Option<String>,
) -> String {
    if form != BytesEncoding::Base64 {
        let found = Search::all(message, &text).into_iter();
        text = replaced(&text, found.filter_map(|each| Some((each.place.clone(), each.readable(form)?))));
    }
    if let Some(warning) = warning {
        let comma = if text.starts_with("{}") { "" } else { "," };
        text.insert_str(1, &format!(r#""warning":{}{comma}"#, Value::from(warning)));
    }
    text
}

/// Returns a warning if a value looks like a text that only happens to be base64.
fn doubt(name: &str, value: &str) -> Option<String> {
    let written: String = serde_json::from_str(value).ok()?;
    if written.len().is_multiple_of(4) && !written.contains(['-', '_']) {
        return None;
    }
    let bytes = STANDARD_NO_PAD.decode(written.trim_end_matches('=').replace('-', "+").replace('_', "/"));
    if bytes.is_ok_and(|bytes| as_text(&bytes).is_some()) {
        return None;
    }
    Some(format!(
        "{name}: `{}` was decoded as base64; if you meant it as text, use {name}Text",
        cut(&written, 40)
    ))
}

/// Returns bytes as text, unless they have control characters for which JSON needs six bytes each.
fn as_text(bytes: &[u8]) -> Option<&str> {
    let is_plain = bytes.iter().all(|byte| *byte >= b' ' || b"\n\r\t".contains(byte));
    str::from_utf8(bytes).ok().filter(|_| is_plain)
}

fn replaced(text: &str, changes: impl IntoIterator<Item = (Range<usize>, String)>) -> String {
    let mut changed = String::with_capacity(text.len());
    let mut done = 0;
    for (place, new) in changes {
        changed.extend([&text[done..place.start], &new]);
        done = place.end;
    }
    changed + &text[done..]
}

/// One of the [`FIELDS`] in a text.
struct Found<'a> {
    /// Where its object begins.
    object: usize,
    /// Where it is, from its name to the end of its value.
    place: Range<usize>,
    name: &'static str,
    form: BytesEncoding,
    value: &'a str,
}

impl Found<'_> {
    fn readable(&self, form: BytesEncoding) -> Option<String> {
        let bytes = STANDARD.decode(self.value.trim_matches('"')).ok()?;
        let text = as_text(&bytes)?;

        // We parse all of it, because a payload that is nested too deeply would make the whole answer unreadable.
        let is_json = || check_json_size(&bytes).is_ok() && serde_json::from_str::<Value>(text).is_ok();
        Some(if form == BytesEncoding::Json && is_json() {
            format!(r#""{}Json":{}"#, self.name, text.trim())
        } else {
            format!(r#""{}Text":{}"#, self.name, Value::from(text))
        })
    }
}

/// Walks through a text beside its descriptor. So a label with the name `payload` is not taken for one.
struct Search<'a> {
    text: &'a str,
    at: usize,
    found: Vec<Found<'a>>,
}

impl<'a> Search<'a> {
    /// Returns the fields in their order, or none if the text is not JSON.
    fn all(message: &MessageDescriptor, text: &'a str) -> Vec<Found<'a>> {
        let mut search = Self { text, at: 0, found: Vec::new() };
        search.messages(message, 0).map(|()| search.found).unwrap_or_default()
    }

    /// Reads a message or a list of them.
    fn messages(&mut self, message: &MessageDescriptor, depth: usize) -> Option<()> {
        let object = self.at;
        if depth < DEPTH_MAX && self.skip('[') {
            while !self.skip(']') {
                self.messages(message, depth + 1)?;
                self.separator(']')?;
            }
        } else if depth < DEPTH_MAX && self.skip('{') {
            while !self.skip('}') {
                self.field(message, object, depth)?;
                self.separator('}')?;
            }
        } else {
            self.value()?;
        }
        Some(())
    }

    fn field(&mut self, message: &MessageDescriptor, object: usize, depth: usize) -> Option<()> {
        let start = self.at;
        let written = self.value()?.trim_matches('"');
        self.skip(':').then_some(())?;
        if let Some(inner) = field_of(message, written).as_ref().and_then(object_of) {
            return self.messages(&inner, depth + 1);
        }

        let value = self.value()?;
        for name in FIELDS {
            let form = match written.strip_prefix(name) {
                Some("") => BytesEncoding::Base64,
                Some("Text" | "_text") => BytesEncoding::Text,
                Some("Json" | "_json") => BytesEncoding::Json,
                _ => continue,
            };
            if field_of(message, name).is_some_and(|field| has_readable_forms(&field)) {
                self.found.push(Found { object, place: start..self.at, name, form, value });
            }
        }
        Some(())
    }

    /// Reads any value, and returns it as it is written.
    fn value(&mut self) -> Option<&'a str> {
        let rest = &self.text[self.at..];
        let mut values = serde_json::Deserializer::from_str(rest).into_iter::<IgnoredAny>();
        values.next()?.ok()?;
        self.at += values.byte_offset();
        Some(rest[..values.byte_offset()].trim_ascii_start())
    }

    /// Reads a comma, unless `end` follows. The size of a request is judged by its commas.
    fn separator(&mut self, end: char) -> Option<()> {
        (self.skip(',') || self.text[self.at..].starts_with(end)).then_some(())
    }

    /// Skips spaces, and then `sign` if it is there. Returns whether it was.
    fn skip(&mut self, sign: char) -> bool {
        let rest = self.text[self.at..].trim_ascii_start();
        let is_there = rest.starts_with(sign);
        self.at = self.text.len() - rest.len() + usize::from(is_there);
        is_there
    }
}
