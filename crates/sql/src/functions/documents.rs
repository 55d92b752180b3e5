//! The JSON functions.
//!
//! A text that is not JSON becomes NULL where a document is needed, where MySQL would fail. So one task with another
//! kind of payload does not fail a query over a whole queue.

use std::borrow::Cow;

use super::call::{Arguments, Cell, Function, IntoCell, function};
use crate::error::{Error, Result, refuse};
use crate::json::{
    self, children, deeper, extract, member, normalize, split_pair, unquote, write_json_string,
};
use crate::running;
use crate::value::Type::{Blob, Double, Int, Json, Text};

pub(super) const ALL: &[Function] = &[
    function("_to_json", &[Blob], Json, |a| document(a).cell()),
    function("json_valid", &[Blob], Int, |a| document(a)?.is_some().cell()),
    function("json_extract", &[Json, Text], Json, |a| extract(a.text(0), a.text(1)).cell()),
    function("_json_extract_text", &[Json, Text], Text, |a| {
        extract(a.text(0), a.text(1))?.as_deref().map(unquote).cell()
    }),
    function("_match", &[Text, Json], Int, |a| {
        let (name, text) = split_pair(a.text(0));
        member(a.text(1), &name).map(|value| unquote(value) == text).cell()
    }),
    function("json_unquote", &[Text], Text, |a| match a.text(0) {
        text if text.len() < 2 || !text.starts_with('"') || !text.ends_with('"') => text.cell(),
        text => document(a)?
            .ok_or_else(|| Error::unreadable(format!("{text} as a JSON string")))
            .and_then(|value| unquote(&value).cell()),
    }),
    function("_json_to_number", &[Json], Text, |a| {
        if a.text(0) == "true" { "1".cell() } else { unquote(a.text(0)).cell() }
    }),
    // A number is rounded, but a string is cut at its point like any text.
    function("_json_to_whole", &[Json], Text, |a| match (type_name(a.text(0)), a.text(0)) {
        ("DOUBLE", number) => {
            number.parse::<f64>().ok().map(|double| double.round_ties_even().to_string()).cell()
        }
        (_, "true") => "1".cell(),
        (_, other) => unquote(other).cell(),
    }),
    function("_boolean_to_json", &[Int], Json, |a| (a.int(0) != 0).to_string().cell()),
    function("_double_to_json", &[Double], Json, |a| json::show_double(a.double(0)).cell()),
    function("_json_key", &[Json], Blob, |a| json::sort_key(a.text(0)).cell()),
    function("_sort_members", &[Json], Json, |a| json::sort_members(a.text(0)).cell()),
    function("json_value", &[Json, Text], Text, |a| {
        one(a, 1)?.as_deref().filter(|value| *value != "null").map(unquote).cell()
    }),
    function("json_quote", &[Text], Text, |a| {
        let mut quoted = String::new();
        write_json_string(a.text(0), &mut quoted);
        quoted.cell()
    }),
    function("json_type", &[Json], Text, |a| type_name(a.text(0)).cell()),
    function("json_length", &[Json, Text], Int, |a| {
        one(a, 1)?
            .map(|value| if value.starts_with(['{', '[']) { children(&value).count() } else { 1 })
            .cell()
    })
    .optional(),
    function("json_keys", &[Json, Text], Json, |a| {
        let keys = |object: &str| children(object).map(|child| child.0).collect::<Vec<_>>().join(", ");
        one(a, 1)?.filter(|value| value.starts_with('{')).map(|object| format!("[{}]", keys(&object))).cell()
    })
    .optional(),
    function("json_contains", &[Json, Json, Text], Int, |a| {
        one(a, 2)?.map(|value| contains(&value, a.text(1), 0)).cell()
    })
    .optional(),
    function("json_contains_path", &[Json, Text, Text], Int, contains_path).repeated(),
];

fn document(a: Arguments<'_>) -> Result<Option<String>> {
    str::from_utf8(a.bytes(0)).map_or(Ok(None), normalize)
}

/// Returns the value at the optional path in argument `at`.
fn one(a: Arguments<'_>, at: usize) -> Result<Option<Cow<'_, str>>> {
    match a.text_or(at, "$") {
        path if path.contains('*') => refuse("a JSON path with * in this function: use JSON_EXTRACT"),
        path => extract(a.text(0), path),
    }
}

fn type_name(value: &str) -> &'static str {
    match value.bytes().next() {
        Some(b'{') => "OBJECT",
        Some(b'[') => "ARRAY",
        Some(b'"') => "STRING",
        Some(b't' | b'f') => "BOOLEAN",
        Some(b'n') => "NULL",
        _ if value.contains(['.', 'e', 'E']) => "DOUBLE",
        _ if value.parse::<u64>().is_ok_and(|int| int > u32::MAX.into()) => "UNSIGNED INTEGER",
        _ => "INTEGER",
    }
}

fn contains(value: &str, part: &str, depth: usize) -> Result<bool> {
    let contains = |value: &str, part: &str| contains(value, part, deeper(depth)?);
    // Returns true if some child gives this answer.
    let some = |parent, answer: bool, test: &dyn Fn(&str, &str) -> Result<bool>| -> Result<bool> {
        for (key, child) in children(parent) {
            running::check()?;
            if test(key, child)? == answer {
                return Ok(true);
            }
        }
        Ok(false)
    };
    Ok(match (type_name(value), type_name(part)) {
        ("ARRAY", "ARRAY") => {
            !some(part, false, &|_, wanted| some(value, true, &|_, element| contains(element, wanted)))?
        }
        ("ARRAY", _) => some(value, true, &|_, element| contains(element, part))?,
        ("OBJECT", "OBJECT") => !some(part, false, &|key, wanted| {
            member(value, &unquote(key)).map_or(Ok(false), |found| contains(found, wanted))
        })?,
        ("OBJECT", _) | (_, "OBJECT" | "ARRAY") => false,
        _ => json::sort_key(value)? == json::sort_key(part)?,
    })
}

fn contains_path(a: Arguments<'_>) -> Result<Cell> {
    let mut found = 0;
    for path in a.texts(2) {
        running::check()?;
        found += usize::from(extract(a.text(0), path)?.is_some());
    }
    match a.text(1).to_ascii_lowercase().as_str() {
        "one" => (found > 0).cell(),
        "all" => (found == a.count() - 2).cell(),
        other => refuse(format!("JSON_CONTAINS_PATH with '{other}': use 'one' or 'all'")),
    }
}
