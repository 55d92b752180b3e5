//! Checks a JSON document, and writes it as MySQL does.
//!
//! MySQL does not keep the text of a document. It sorts the members of an object, shorter names first, and keeps only
//! the last member of each name. It writes numbers and strings in one way, so `1E2` becomes `100.0`. We do the same,
//! with one exception: an integer keeps all its digits, where MySQL would round one of more than 64 bits.

use std::borrow::Cow;

use super::{DEPTH_MAX, children, string, unquote, value_length, write_json_string};
use crate::error::Result;
use crate::{number, running};

/// Returns the document as MySQL writes it, or `None` if it is not JSON.
pub(crate) fn normalize(text: &str) -> Result<Option<String>> {
    let mut out = String::with_capacity(text.len() + 16);
    match copy_value(text, 0, &mut out) {
        Some("") => Ok(Some(out)),
        // An interrupted copy does not mean that the document is invalid.
        _ => running::check().map(|()| None),
    }
}

/// Returns an object with its members in MySQL's order, and with only the last member of each name.
pub(crate) fn sort_members(object: &str) -> String {
    let mut members: Vec<_> = children(object).map(|(key, value)| (unquote(key), key, value)).collect();
    members.reverse();
    members.sort_by(|left, right| rank(&left.0).cmp(&rank(&right.0)));
    members.dedup_by(|later, first| later.0 == first.0);
    let mut out = String::with_capacity(object.len());
    for (_, key, value) in members {
        out.extend([if out.is_empty() { "{" } else { ", " }, key, ": ", value]);
    }
    if out.is_empty() { "{}".to_owned() } else { out + "}" }
}

/// Returns a double as a JSON number, which never looks like an integer.
pub(crate) fn show_double(double: f64) -> String {
    let text = if double == 0.0 { double.to_string() } else { number::show_double(double) };
    if text.contains(['.', 'e']) { text } else { text + ".0" }
}

fn rank(name: &str) -> (usize, &str) {
    (name.len(), name)
}

/// Checks and copies the first value. Returns what follows it, or `None` if it is invalid or the statement must end.
fn copy_value<'a>(text: &'a str, depth: usize, out: &mut String) -> Option<&'a str> {
    let text = text.trim_ascii_start();
    let close = match text.bytes().next()? {
        b'[' | b'{' if depth == DEPTH_MAX => return None,
        b'[' => ']',
        b'{' => '}',
        b'"' => return Some(copy_string(text, out)?.1),
        _ => {
            let (scalar, rest) = text.split_at_checked(value_length(text.as_bytes()))?;
            out.push_str(&word_or_number(scalar)?);
            return Some(rest.trim_ascii_start());
        }
    };
    let (start, mut last_name, mut is_sorted) = (out.len(), None::<Cow<'_, str>>, true);
    out.push_str(&text[..1]);
    let mut rest = text[1..].trim_ascii_start();
    let mut more = !rest.starts_with(close);
    while more {
        if close == '}' {
            let (name, after) = copy_string(rest.trim_ascii_start(), out)?;
            is_sorted &= last_name.is_none_or(|last| rank(&last) < rank(&name));
            (last_name, rest) = (Some(name), after.strip_prefix(':')?);
            out.push_str(": ");
        }
        rest = copy_value(rest, depth + 1, out)?;
        more = rest.starts_with(',');
        if more {
            rest = &rest[1..];
            out.push_str(", ");
        }
    }
    out.push(close);
    rest = rest.strip_prefix(close)?;
    if !is_sorted {
        // Each enclosing object may copy this one again.
        running::spend(out.len() - start).ok()?;
        let sorted = sort_members(&out[start..]);
        out.replace_range(start.., &sorted);
    }
    Some(rest.trim_ascii_start())
}

/// Checks and copies the first string. Returns its text, and what follows it.
fn copy_string<'a>(text: &'a str, out: &mut String) -> Option<(Cow<'a, str>, &'a str)> {
    let (quoted, rest) = text.split_at_checked(value_length(text.as_bytes()))?;
    let content = string(quoted).filter(|_| quoted.bytes().all(|byte| byte >= 0x20))?;
    match &content {
        Cow::Borrowed(_) => out.push_str(quoted),
        Cow::Owned(unescaped) => write_json_string(unescaped, out),
    }
    Some((content, rest.trim_ascii_start()))
}

fn word_or_number(text: &str) -> Option<Cow<'_, str>> {
    let digits = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    let unsigned = text.strip_prefix('-').unwrap_or(text);
    let (number, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
    let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
    let parts = [whole, fraction, exponent.strip_prefix(['+', '-']).unwrap_or(exponent)];
    match text {
        "true" | "false" | "null" => Some(text.into()),
        "-0" => Some("0".into()),
        _ if !parts.into_iter().all(digits) || whole != "0" && whole.starts_with('0') => None,
        _ if whole == unsigned => Some(text.into()),
        _ => text
            .parse()
            .ok()
            .filter(|double: &f64| double.is_finite())
            .map(|double| show_double(double).into()),
    }
}
