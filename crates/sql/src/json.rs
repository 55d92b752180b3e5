//! Reads JSON documents in place, and follows MySQL's paths through them.
//!
//! A filter on metadata looks at a million documents, so we build no trees. A value is a slice of its document's text.
//! That is only simple because an expression of type JSON is always valid: metadata is written by z4, and any other
//! text passes through [`normalize`] first, which also writes it as MySQL would.

mod normal;
mod order;

use std::borrow::Cow;

pub(crate) use normal::{normalize, show_double, sort_members};
pub(crate) use order::sort_key;

use crate::error::{Error, Result, refuse};
use crate::running;

/// How deep arrays and objects may nest. MySQL has the same limit.
const DEPTH_MAX: usize = 100;

/// Appends a text as a JSON string, with its quotes.
pub fn write_json_string(text: &str, out: &mut String) {
    out.push('"');
    let mut rest = text;
    while let Some(at) = rest.bytes().position(|byte| byte < 0x20 || byte == b'"' || byte == b'\\') {
        out.push_str(&rest[..at]);
        match rest.as_bytes()[at] {
            b'"' => out.push_str("\\\""),
            b'\\' => out.push_str("\\\\"),
            b'\n' => out.push_str("\\n"),
            b'\r' => out.push_str("\\r"),
            b'\t' => out.push_str("\\t"),
            8 => out.push_str("\\b"),
            12 => out.push_str("\\f"),
            other => out.push_str(&format!("\\u{other:04x}")),
        }
        rest = &rest[at + 1..];
    }
    out.push_str(rest);
    out.push('"');
}

/// Returns the depth of the children of a value. A recursive query can build documents of any depth.
pub(crate) fn deeper(depth: usize) -> Result<usize> {
    if depth > DEPTH_MAX {
        return Err(Error::new(3157, "22032", "The JSON document exceeds the maximum depth"));
    }
    Ok(depth + 1)
}

/// Returns the length of the first string with its quotes. It exceeds the text if the string does not end.
fn string_length(bytes: &[u8]) -> usize {
    let mut at = 1;
    while let Some(&byte) = bytes.get(at) {
        match byte {
            b'"' => break,
            b'\\' => at += 2,
            _ => at += 1,
        }
    }
    at + 1
}

fn value_length(bytes: &[u8]) -> usize {
    if bytes.first() == Some(&b'"') {
        return string_length(bytes);
    }
    let (mut at, mut depth) = (0, 0);
    while let Some(&byte) = bytes.get(at) {
        match byte {
            b',' | b']' | b'}' | ..=b' ' if depth == 0 => break,
            b'"' => at += string_length(&bytes[at..]) - 1,
            b'[' | b'{' => depth += 1,
            b']' | b'}' => depth -= 1,
            _ => {}
        }
        at += 1;
    }
    at
}

/// Returns the text of a JSON string, or `None` if the value is something else.
pub(crate) fn string(value: &str) -> Option<Cow<'_, str>> {
    let mut rest = value.strip_prefix('"')?.strip_suffix('"')?;
    if !rest.as_bytes().contains(&b'\\') {
        return Some(rest.into());
    }
    // Escapes are UTF-16, in which a character may take two of them.
    let mut units = Vec::new();
    while let Some((plain, escape)) = rest.split_once('\\') {
        units.extend(plain.encode_utf16());
        let (unit, length) = match escape.bytes().next()? {
            b'u' => (u16::from_str_radix(escape.get(1..5).filter(|hex| !hex.starts_with('+'))?, 16).ok()?, 5),
            b'b' => (8, 1),
            b't' => (9, 1),
            b'n' => (10, 1),
            b'f' => (12, 1),
            b'r' => (13, 1),
            same @ (b'"' | b'\\' | b'/') => (same.into(), 1),
            _ => return None,
        };
        units.push(unit);
        rest = &escape[length..];
    }
    units.extend(rest.encode_utf16());
    String::from_utf16(&units).ok().map(Cow::Owned)
}

/// Returns the text of a string, and any other value as it is.
pub(crate) fn unquote(value: &str) -> Cow<'_, str> {
    string(value).unwrap_or(value.into())
}

/// Returns the quoted keys and the values of an object, or the elements of an array with empty keys.
pub(crate) fn children(value: &str) -> impl Iterator<Item = (&str, &str)> {
    let object = value.starts_with('{');
    let mut rest = if value.starts_with(['{', '[']) { value } else { "" };
    let mut take = move || {
        // One character comes before each part: the bracket, a comma or a colon.
        let start = rest.get(1..)?.trim_ascii_start();
        let part;
        (part, rest) = start.split_at_checked(value_length(start.as_bytes()))?;
        (!part.is_empty()).then_some(part)
    };
    std::iter::from_fn(move || Some((if object { take()? } else { "" }, take()?)))
}

pub(crate) fn member<'a>(object: &'a str, name: &str) -> Option<&'a str> {
    children(object).find(|(key, _)| string(key).is_some_and(|key| key == name)).map(|child| child.1)
}

/// Returns the name in a path like `$.name`, or `None` for any other path.
pub(crate) fn member_name(path: &str) -> Option<Cow<'_, str>> {
    match step(path.strip_prefix('$')?)? {
        (Step::Member(name), "") => Some(name),
        _ => None,
    }
}

/// Returns the name of a member and its text as one value: the name in quotes, and then the text as it is.
pub(crate) fn join_pair(name: &str, text: &str) -> String {
    let mut pair = String::new();
    write_json_string(name, &mut pair);
    pair + text
}

/// Undoes [`join_pair`].
pub(crate) fn split_pair(pair: &str) -> (Cow<'_, str>, &str) {
    let (name, text) = pair.split_at(string_length(pair.as_bytes()));
    (unquote(name), text)
}

enum Step<'a> {
    Member(Cow<'a, str>),
    Element(usize),
    /// All children of a value that starts with this bracket.
    All(char),
}

/// Returns the first step of a path, and the others.
fn step(path: &str) -> Option<(Step<'_>, &str)> {
    if let Some(rest) = path.strip_prefix('[') {
        let (index, rest) = rest.split_once(']')?;
        return Some((if index == "*" { Step::All('[') } else { Step::Element(index.parse().ok()?) }, rest));
    }
    let rest = path.strip_prefix('.')?;
    match rest.bytes().next()? {
        b'*' => Some((Step::All('{'), &rest[1..])),
        b'"' => {
            let (name, rest) = rest.split_at_checked(string_length(rest.as_bytes()))?;
            Some((Step::Member(string(name)?), rest))
        }
        _ => {
            let length = rest
                .bytes()
                .take_while(|byte| !matches!(byte, b'.' | b'[' | b'*' | b' ' | b'"' | b'\\'))
                .count();
            (length > 0).then(|| (Step::Member(rest[..length].into()), &rest[length..]))
        }
    }
}

/// Returns the value at a path. A path with `*` gives an array of all values that it finds.
pub(crate) fn extract<'a>(document: &'a str, path: &str) -> Result<Option<Cow<'a, str>>> {
    let unknown =
        || Error::unsupported(format!("the JSON path '{path}': use steps like $.a.\"b c\"[0], .* and [*]"));
    let mut rest = path.strip_prefix('$').ok_or_else(unknown)?;
    let mut one = Some(document);
    let mut many: Option<Vec<&str>> = None;
    while !rest.is_empty() {
        let next;
        (next, rest) = step(rest).ok_or_else(unknown)?;

        // Each step can scan all that the previous step has found.
        let found = many.as_deref().unwrap_or(one.as_slice());
        running::spend(1 + found.iter().map(|value| value.len()).sum::<usize>())?;

        let follow = |value: &'a str| match &next {
            Step::Member(name) => member(value, name),
            Step::Element(index) if value.starts_with('[') => {
                children(value).nth(*index).map(|child| child.1)
            }
            // Anything else counts as an array of one element.
            Step::Element(0) => Some(value),
            _ => None,
        };
        match (&next, many.take()) {
            (Step::All(bracket), values) => {
                let values = values.unwrap_or_else(|| one.into_iter().collect()).into_iter();
                many = Some(
                    values
                        .filter(|value| value.starts_with(*bracket))
                        .flat_map(children)
                        .map(|child| child.1)
                        .collect(),
                );
            }
            (_, Some(_)) if path.len() > 256 => {
                return refuse("a JSON path with * that is longer than 256 bytes");
            }
            (_, Some(values)) => many = Some(values.into_iter().filter_map(follow).collect()),
            (_, None) => one = one.and_then(follow),
        }
    }
    Ok(match many {
        Some(values) => (!values.is_empty()).then(|| format!("[{}]", values.join(", ")).into()),
        None => one.map(Cow::Borrowed),
    })
}
