//! Takes the parameters out of a request, and checks their types.
//!
//! A form has only texts, so a text of digits counts as a number. Unknown parameters are ignored, as SQS does.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use serde_json::{Map, Value};

use crate::error::{Error, invalid, missing};

/// The parameters of a request, or the fields of a structure in it.
#[derive(Debug)]
pub(crate) struct Input(pub(crate) Map<String, Value>);

/// The type of a parameter.
pub(crate) trait Parameter: Sized {
    fn from_value(value: Value) -> Option<Self>;
}

impl Input {
    pub(crate) fn optional<T: Parameter>(&mut self, name: &str) -> Result<Option<T>, Error> {
        let value = self.0.remove(name).filter(|value| !value.is_null());
        value
            .map(|value| T::from_value(value).ok_or_else(|| invalid(name, "It has the wrong type")))
            .transpose()
    }

    pub(crate) fn or_empty<T: Parameter + Default>(&mut self, name: &str) -> Result<T, Error> {
        Ok(self.optional(name)?.unwrap_or_default())
    }

    /// Takes a text, a list or a map that must not be empty. A form cannot tell an empty list from none.
    pub(crate) fn required<T: Parameter + Default + PartialEq>(&mut self, name: &str) -> Result<T, Error> {
        self.optional(name)?.filter(|value| *value != T::default()).ok_or_else(|| missing(name))
    }

    pub(crate) fn number(&mut self, name: &str, range: RangeInclusive<u32>) -> Result<Option<u32>, Error> {
        let Some(number) = self.optional::<i64>(name)? else { return Ok(None) };
        match u32::try_from(number) {
            Ok(number) if range.contains(&number) => Ok(Some(number)),
            _ => Err(invalid(name, format_args!("Must be between {} and {}", range.start(), range.end()))),
        }
    }

    /// Takes the id of a group, of a deduplication or of an attempt.
    pub(crate) fn id(&mut self, name: &str) -> Result<Option<String>, Error> {
        let id: Option<String> = self.optional(name)?;
        let is_valid =
            |id: &str| (1..=128).contains(&id.len()) && id.bytes().all(|byte| byte.is_ascii_graphic());
        if !id.as_deref().is_none_or(is_valid) {
            return Err(invalid(name, "Must have 1 to 128 letters, digits and punctuation marks"));
        }
        Ok(id)
    }
}

impl Parameter for String {
    fn from_value(value: Value) -> Option<Self> {
        match value {
            Value::String(text) => Some(text),
            // SDKs of languages without types pass on what the program gives them.
            Value::Number(_) | Value::Bool(_) => Some(value.to_string()),
            _ => None,
        }
    }
}

impl Parameter for i64 {
    fn from_value(value: Value) -> Option<Self> {
        let whole = |number: f64| (number.fract() == 0.0).then_some(number as Self);
        value.as_f64().map_or_else(|| value.as_str()?.parse().ok(), whole)
    }
}

impl Parameter for Input {
    fn from_value(value: Value) -> Option<Self> {
        match value {
            Value::Object(fields) => Some(Self(fields)),
            // PHP writes an empty map like this.
            Value::Array(items) if items.is_empty() => Some(Self(Map::new())),
            _ => None,
        }
    }
}

impl<T: Parameter> Parameter for Vec<T> {
    fn from_value(value: Value) -> Option<Self> {
        let Value::Array(items) = value else { return None };
        items.into_iter().map(T::from_value).collect()
    }
}

impl<T: Parameter> Parameter for BTreeMap<String, T> {
    fn from_value(value: Value) -> Option<Self> {
        Input::from_value(value)?
            .0
            .into_iter()
            .map(|(name, value)| Some((name, T::from_value(value)?)))
            .collect()
    }
}
