//! The values of the protocol (see "Values" in `README.md`), as the runner and the Rust program use them.

use anyhow::{Result, bail};
use serde::{Deserialize, Serialize, Serializer};
use serde_json::Value;

use crate::remote_program::bytes_of;

/// How a handler or a waiter asks its client for a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ReadAs {
    String,
    Bytes,
    Any,
}

impl ReadAs {
    pub(crate) const ALL: [Self; 3] = [Self::String, Self::Bytes, Self::Any];
}

/// The description of a value, which survives any language's JSON library.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "t", content = "v", rename_all = "snake_case")]
pub(crate) enum TaggedValue {
    Null,
    Absent,
    Bool(bool),
    String(String),
    Int(String),
    Float(String),
    List(Vec<Self>),
    Set(Vec<Self>),
    Object(Vec<(String, Self)>),
    Bytes(String),
    Time(String),
    InvalidString,
}

impl TaggedValue {
    /// Describes what the Rust client has read.
    pub(crate) fn from_json(value: &Value) -> Self {
        match value {
            Value::Null => Self::Null,
            Value::Bool(value) => Self::Bool(*value),
            Value::Number(number) if number.is_f64() => Self::Float(number.to_string()),
            Value::Number(number) => Self::Int(number.to_string()),
            Value::String(text) => Self::String(text.clone()),
            Value::Array(items) => Self::List(items.iter().map(Self::from_json).collect()),
            Value::Object(fields) => Self::Object(
                fields.iter().map(|(key, value)| (key.clone(), Self::from_json(value))).collect(),
            ),
        }
    }

    /// Reads a description that a program has printed. There, a missing `v` is the same as an empty one.
    pub(crate) fn from_program(printed: &Value) -> Result<Self> {
        let kind = printed["t"].as_str().unwrap_or_default();
        let text = || printed["v"].as_str().unwrap_or_default().to_owned();
        let items = printed["v"].as_array().into_iter().flatten();
        let field = |pair: &Value| Ok((String::deserialize(&pair[0])?, Self::from_program(&pair[1])?));

        Ok(match kind {
            "null" | "absent" => Self::Null,
            "bool" => Self::Bool(printed["v"] == true),
            "string" => Self::String(text()),
            "int" => Self::Int(text()),
            "float" => Self::Float(text()),
            "bytes" => Self::Bytes(text()),
            "list" => Self::List(items.map(Self::from_program).collect::<Result<_>>()?),
            "object" => Self::Object(items.map(field).collect::<Result<_>>()?),
            _ => bail!("{printed} does not describe a value"),
        })
    }

    /// Returns whether `got` is this value. Numbers are compared by value, and a time arrives as a string.
    pub(crate) fn is_same_as(&self, got: &Self) -> bool {
        let time = |text: &str| text.parse::<z4_proto::Timestamp>().ok();
        match (self, got) {
            (Self::Absent, Self::Null) => true,
            (Self::Int(_) | Self::Float(_), _) => self.exact_number() == got.exact_number(),
            (Self::Time(sent), Self::String(got)) => got.contains('T') && time(sent) == time(got),
            // These two stand in for values that only Go and Rust accept. See `Sample::expectation`.
            (Self::Bytes(base64), Self::String(got)) => base64 == got,
            (Self::List(sent) | Self::Set(sent), Self::List(got)) => {
                sent.len() == got.len() && sent.iter().zip(got).all(|(sent, got)| sent.is_same_as(got))
            }
            (Self::Object(sent), Self::Object(got)) => {
                let has_arrived = |(key, value): &(String, Self)| {
                    got.iter().any(|(got_key, got_value)| key == got_key && value.is_same_as(got_value))
                };
                sent.len() == got.len() && sent.iter().all(has_arrived)
            }
            _ => self == got,
        }
    }

    /// Returns whether this value or one inside it is as `holds` wants it.
    pub(crate) fn contains(&self, holds: fn(&Self) -> bool) -> bool {
        holds(self)
            || match self {
                Self::List(items) | Self::Set(items) => items.iter().any(|item| item.contains(holds)),
                Self::Object(fields) => fields.iter().any(|(_, value)| value.contains(holds)),
                _ => false,
            }
    }

    /// Returns one spelling for each number.
    fn exact_number(&self) -> Option<String> {
        match self {
            Self::Int(digits) => Some(digits.clone()),
            Self::Float(text) => {
                let number: f64 = text.parse().ok()?;
                Some(if number.fract() == 0.0 { format!("{number:.0}") } else { number.to_string() })
            }
            _ => None,
        }
    }
}

/// Serializes the value that is described, as the corresponding Rust type would.
pub(crate) struct AsRustValue<'a>(pub(crate) &'a TaggedValue);

impl Serialize for AsRustValue<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        use serde::ser::Error;

        match self.0 {
            TaggedValue::Null | TaggedValue::Absent => out.serialize_none(),
            TaggedValue::Bool(value) => out.serialize_bool(*value),
            TaggedValue::String(text) => out.serialize_str(text),
            TaggedValue::Int(digits) => out.serialize_i128(digits.parse().map_err(Error::custom)?),
            TaggedValue::Float(text) => out.serialize_f64(text.parse().map_err(Error::custom)?),
            TaggedValue::List(items) | TaggedValue::Set(items) => {
                out.collect_seq(items.iter().map(AsRustValue))
            }
            TaggedValue::Object(fields) => {
                out.collect_map(fields.iter().map(|(key, value)| (key, AsRustValue(value))))
            }
            TaggedValue::Bytes(text) => {
                out.serialize_bytes(&bytes_of(&text.as_str().into()).map_err(Error::custom)?)
            }
            TaggedValue::Time(_) | TaggedValue::InvalidString => Err(Error::custom("Rust has no such value")),
        }
    }
}
