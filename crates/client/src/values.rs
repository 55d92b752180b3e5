//! Encodes and decodes text and JSON in payloads and results, following the same rules as the other clients (ADR-0084).
//!
//! A value arrives intact, or is refused. `serde_json` alone does not ensure that: it writes `null` for NaN, and reads
//! an integer of more than 64 bits as a rounded float. So [`JsonReader`] checks a value before it is written, and we
//! look at the numbers of a text before it is parsed.
//!
//! # Caveats
//! - serde does not tell a set from a list, so a set is stored as a list.

use std::collections::BTreeMap;
use std::fmt::Display;

use bytes::Bytes;
use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use z4_types::{ErrorKind, JsonReader};

use crate::{Error, HandlerSuccess, NewTask, StoredTask, Task, WaitResult};

/// The [reason](Error::reason) of the error for a value that cannot be encoded or decoded.
pub const VALUE_INVALID: &str = "VALUE_INVALID";

/// The label that marks a payload as a string, where its bytes could mislead.
pub(crate) const STRING_LABEL: &str = "z4-string";
/// The label's value if the payload is the string itself.
const AS_TEXT: &str = "text";
/// The label's value if the payload is the string in JSON's quotes.
const AS_JSON: &str = "json";

const BYTE_ORDER_MARK: char = '\u{feff}';
const JSON_WHITE_SPACE: [char; 4] = [' ', '\t', '\n', '\r'];
/// JavaScript and Go write a float without an exponent if it has at most this many digits.
const PLAIN_FLOAT_DIGITS_MAX: usize = 21;

impl NewTask {
    /// Returns a task whose payload is a string. Unlike with [`NewTask::new`], a worker in another language cannot
    /// mistake `123` for a number.
    #[must_use]
    pub fn text(text: impl Into<String>) -> Self {
        let text = text.into();
        let start = text.strip_prefix(BYTE_ORDER_MARK).unwrap_or(&text).trim_start_matches(JSON_WHITE_SPACE);
        let looks_like_json = start.starts_with(['{', '[', '"']);
        let needs_label = text.is_empty() || looks_like_json || is_json(&text);

        let task = Self::new(text);
        if needs_label { task.metadata(STRING_LABEL, AS_TEXT) } else { task }
    }

    /// Returns a task whose payload is a value as JSON.
    ///
    /// ```
    /// # use z4_client::{HandlerError, HandlerSuccess, NewTask, Task};
    /// #[derive(serde::Serialize, serde::Deserialize)]
    /// struct Mail {
    ///     to: String,
    /// }
    ///
    /// let task = NewTask::json(&Mail { to: "ann@example.com".into() })?;
    ///
    /// async fn send(task: Task) -> Result<HandlerSuccess, HandlerError> {
    ///     let mail: Mail = task.json()?;
    ///     Ok(HandlerSuccess::json(&[mail.to])?)
    /// }
    /// # Ok::<(), z4_client::Error>(())
    /// ```
    ///
    /// # Errors
    /// `Invalid` if the value contains NaN, an infinity, raw bytes or an integer of more than 64 bits. The message has
    /// the path to it.
    pub fn json<T: Serialize + ?Sized>(value: &T) -> Result<Self, Error> {
        let json = to_json("payload", value)?;
        let is_string = json.starts_with(b"\"");

        let task = Self::new(json);
        Ok(if is_string { task.metadata(STRING_LABEL, AS_JSON) } else { task })
    }
}

impl Task {
    /// Returns the payload as a string.
    ///
    /// # Errors
    /// `Invalid` if it is not UTF-8. In a handler, `?` then fails the attempt.
    pub fn text(&self) -> Result<String, Error> {
        payload_text(&self.payload, self.string_label.as_deref())
    }

    /// Parses the payload as JSON. An empty payload is `null`.
    ///
    /// # Errors
    /// `Invalid` if it is not the JSON of a `T`, or contains an integer of more than 64 bits. In a handler, `?` then
    /// fails the attempt.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, Error> {
        from_json("payload", &self.payload)
    }

    /// Returns all labels, including `z4-string`, which [`Task::metadata`] leaves out. Use it to show or forward a task
    /// as it is stored.
    #[must_use]
    pub fn stored_metadata(&self) -> BTreeMap<String, String> {
        let mut labels = self.metadata.clone();
        labels.extend(self.string_label.clone().map(|form| (STRING_LABEL.to_owned(), form)));
        labels
    }
}

impl StoredTask {
    /// Returns the payload as a string.
    ///
    /// # Errors
    /// As [`Task::text`], and `Invalid` if the payload is hidden.
    pub fn text(&self) -> Result<String, Error> {
        payload_text(self.visible_payload()?, self.metadata.get(STRING_LABEL).map(String::as_str))
    }

    /// Parses the payload as JSON.
    ///
    /// # Errors
    /// As [`Task::json`], and `Invalid` if the payload is hidden.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, Error> {
        from_json("payload", self.visible_payload()?)
    }

    fn visible_payload(&self) -> Result<&[u8], Error> {
        if self.payload_hidden {
            return Err(invalid("cannot read the payload without the read-payloads permission"));
        }
        Ok(&self.payload)
    }
}

impl HandlerSuccess {
    /// Returns a success whose result is a string. A handler without follow-ups can return the `String` itself.
    #[must_use]
    pub fn text(text: impl Into<String>) -> Self {
        let text = text.into();
        // The reader removes one pair of quotes.
        let result = if is_json_string(&text) { serde_json::Value::String(text).to_string() } else { text };
        Self::new().result(result)
    }

    /// Returns a success whose result is a value as JSON.
    ///
    /// # Errors
    /// As [`NewTask::json`].
    pub fn json<T: Serialize + ?Sized>(value: &T) -> Result<Self, Error> {
        Ok(Self::new().result(to_json("result", value)?))
    }
}

impl WaitResult {
    /// Returns the result as a string. If it is a JSON string, that is without its quotes.
    ///
    /// # Errors
    /// `Invalid` if this is not [`WaitResult::Done`], or the result is not UTF-8.
    pub fn text(&self) -> Result<String, Error> {
        let text = utf8("result", self.result()?)?;
        if is_json_string(text) { from_json("result", text.as_bytes()) } else { Ok(text.to_owned()) }
    }

    /// Parses the result as JSON. An empty result is `null`.
    ///
    /// # Errors
    /// As [`Task::json`], and `Invalid` if this is not [`WaitResult::Done`].
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, Error> {
        from_json("result", self.result()?)
    }

    fn result(&self) -> Result<&Bytes, Error> {
        match self {
            Self::Done(result) => Ok(result),
            other => Err(invalid(format!("there is no result to read: the wait ended with {other:?}"))),
        }
    }
}

fn to_json<T: Serialize + ?Sized>(what: &str, value: &T) -> Result<Vec<u8>, Error> {
    let refuse = |why: &dyn Display| invalid(format!("cannot store the {what} as JSON: {why}"));
    JsonReader::AnyProgram.check(value).map_err(|why| refuse(&why))?;
    serde_json::to_vec(value).map_err(|why| refuse(&why))
}

fn from_json<T: DeserializeOwned>(what: &str, json: &[u8]) -> Result<T, Error> {
    let refuse = |why: &dyn Display| {
        invalid(format!("cannot read the {what} as the JSON of {}: {why}", std::any::type_name::<T>()))
    };
    let json = if json.is_empty() { "null" } else { utf8(what, json)? };
    if oversized_integer(json).is_some() {
        return Err(refuse(&"an integer has more than 64 bits; send it as a string"));
    }
    serde_json::from_str(json).map_err(|why| refuse(&without_values(&why)))
}

/// Describes a parse error without quoting the input. In a handler, the error becomes the failure reason, which users
/// without the verb `read-payloads` can see.
fn without_values(error: &serde_json::Error) -> String {
    let message = error.to_string();
    let names_only_the_type =
        ["missing field `", "duplicate field `", "invalid length ", "data did not match any "]
            .into_iter()
            .any(|start| message.starts_with(start));
    if !error.is_data() || names_only_the_type {
        return message;
    }

    // These have the form `unknown field VALUE, expected …`, or end with `, there are no fields`. The value may contain
    // the same words, so only the last match counts.
    let problem = ["invalid type", "invalid value", "unknown variant", "unknown field"]
        .into_iter()
        .find(|start| message.starts_with(*start));
    let value_end = message.rfind(", expected ").max(message.rfind(", there are no "));
    if let Some((problem, value_end)) = problem.zip(value_end) {
        return format!("{problem}{}", message.split_at(value_end).1);
    }

    // A custom `Deserialize` can put anything into its message.
    format!("invalid value at line {} column {}", error.line(), error.column())
}

fn payload_text(payload: &[u8], label: Option<&str>) -> Result<String, Error> {
    let text = utf8("payload", payload)?;
    // An update may have replaced the payload, and left the label behind.
    let is_quoted = label == Some(AS_JSON) && is_json_string(text);
    if is_quoted { from_json("payload", payload) } else { Ok(text.to_owned()) }
}

fn utf8<'a>(what: &str, bytes: &'a [u8]) -> Result<&'a str, Error> {
    str::from_utf8(bytes).map_err(|why| invalid(format!("the {what} is not UTF-8 text: {why}")))
}

fn is_json(text: &str) -> bool {
    serde_json::from_str::<IgnoredAny>(text).is_ok()
}

fn is_json_string(text: &str) -> bool {
    text.trim_start_matches(JSON_WHITE_SPACE).starts_with('"') && is_json(text)
}

/// Returns the first integer in a JSON text that `serde_json` could round.
fn oversized_integer(json: &str) -> Option<&str> {
    let (mut is_in_string, mut is_escaped) = (false, false);
    let is_separator = |character: char| {
        if is_escaped {
            is_escaped = false;
        } else if character == '\\' {
            is_escaped = true;
        } else if character == '"' {
            is_in_string = !is_in_string;
        }
        is_in_string || !matches!(character, '0'..='9' | '-' | '+' | '.' | 'e' | 'E')
    };
    json.split(is_separator).find(|number| is_oversized(number))
}

fn is_oversized(number: &str) -> bool {
    let digits = number.strip_prefix('-').unwrap_or(number);
    let is_integer = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
    if !is_integer || number.parse::<i64>().is_ok() || number.parse::<u64>().is_ok() {
        return false;
    }

    // `100000000000000000000` is also how other languages write the float 1e20.
    let is_float = digits.len() <= PLAIN_FLOAT_DIGITS_MAX
        && number.parse::<f64>().is_ok_and(|float| float.to_string() == number);
    !is_float
}

fn invalid(message: impl Into<String>) -> Error {
    Error::new(ErrorKind::Invalid, VALUE_INVALID, message)
}

#[cfg(test)]
mod tests;
