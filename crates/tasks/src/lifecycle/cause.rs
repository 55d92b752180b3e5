//! The cause of a failure: a hash that is equal for failures that come from the same bug.
//!
//! "row 17 has no price" and "row 18 has no price" are one problem. So we do not group by the text, but as Sentry does:
//! 1. With a stack trace, by the class of the exception and the program's own functions (`cause/trace.rs`). Line
//!    numbers and folders are left out, because each deployment changes them.
//! 2. Otherwise by the text, without what differs from task to task: quoted values, addresses, paths, and words with
//!    digits. A status code stays, because "HTTP 404" and "HTTP 503" are different problems.
//!
//! One line of code can fail in several ways: HTTP 503 is worth a retry, and HTTP 402 is not. So the failures of a
//! cause are divided further, into variants. A variant depends only on the text of the error, and is never stored.
//!
//! # Invariants
//! - No row depends on this code. The host that receives a failure computes its cause, and the log entry carries it. So
//!   a release may improve the grouping (ADR-0052).
//! # Caveats
//! - Without a trace, a value that is a plain word is not recognised: "no user ann" and "no user bob" are two causes.

#[cfg(test)]
mod tests;
mod trace;

use std::fmt;
use std::num::ParseIntError;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

pub use trace::CodeLocation;
pub(crate) use trace::without_traceback;

/// How many of the innermost frames count. Those further out may have been cut from a long trace.
const FRAMES_MAX: usize = 8;
/// How many words of a text count. What follows is usually data, such as the body of an answer.
const WORDS_MAX: usize = 24;
/// A number of up to three digits is kept if it follows one of these words.
const BEFORE_CODES: [&str; 7] = ["http", "status", "code", "error", "errno", "signal", "exit"];
/// A number that follows one of these words is not an HTTP status, whatever it looks like.
const BEFORE_IDS: [&str; 9] = ["id", "order", "user", "item", "row", "line", "invoice", "account", "after"];
/// Stands for one or several values that were taken out.
const VALUE: &str = "*";

/// Names the cause of a failure. [`FailureCause::of`] never returns 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct FailureCause(pub u64);

impl FailureCause {
    /// Returns the cause of a failure. Both texts may be empty.
    #[must_use]
    pub fn of(error: &str, stack_trace: &str) -> Self {
        // Older clients have only the error to put their trace into.
        let stack_trace = if stack_trace.is_empty() { error } else { stack_trace };
        let frames = trace::own_frames(stack_trace);

        // A frame without a function is only a file, which is too little to tell two bugs apart.
        let has_function = frames.iter().any(|frame| !frame.function.is_empty());
        let class = class_of(error).or_else(|| stack_trace.lines().rev().find_map(class_of));
        let mut parts = match class {
            Some(class) if has_function => vec![class],
            _ => constant_words(without_traceback(error)),
        };

        for frame in frames.iter().take(FRAMES_MAX) {
            parts.extend([frame.file_name(), frame.function, frame.code]);
        }
        Self(xxh3_64(parts.join("\n").as_bytes()).max(1))
    }
}

impl fmt::Display for FailureCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl FromStr for FailureCause {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, ParseIntError> {
        u64::from_str_radix(text, 16).map(Self)
    }
}

/// Identifies the text of an error, apart from the values that differ from task to task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ErrorVariant(pub u64);

impl ErrorVariant {
    /// Returns the variant of an error, which may be empty.
    #[must_use]
    pub fn of(error: &str) -> Self {
        // A number that is mistaken for a code only adds a variant, so we can accept more of them than for a cause.
        let error = without_traceback(error);
        let mut words = constant_words(error);
        words.extend(http_status(error));
        Self(xxh3_64(words.join("\n").as_bytes()))
    }
}

impl fmt::Display for ErrorVariant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// Returns the class of an exception from a line such as "shop.OutOfStock: item 7". JavaScript's plain `Error` is not
/// one, because programs use it for everything.
fn class_of(line: &str) -> Option<&str> {
    let class = line.split_once(": ").map_or(line, |(class, _)| class);
    let is_name = class.chars().all(|c| c.is_ascii_alphanumeric() || "._:$<>\\".contains(c));
    let last_part = class.rsplit(['.', ':', '\\']).next()?;
    let is_camel_case = last_part.starts_with(char::is_uppercase)
        && last_part.ends_with(char::is_alphabetic)
        && last_part.contains(char::is_lowercase);
    (is_name && is_camel_case && class != "Error").then_some(class)
}

/// Returns the first words of an error, with [`VALUE`] for those that differ from task to task.
fn constant_words(error: &str) -> Vec<&str> {
    // The texts of z4 itself end with the name of a consumer (`rows/stored_texts.rs`).
    let mut rest = error.split_once(" (consumer ").map_or(error, |(text, _)| text);
    let mut words: Vec<&str> = Vec::new();
    while words.len() < WORDS_MAX {
        let is_assigned = rest.starts_with('=');
        rest = rest.trim_start_matches(is_separator);
        if rest.is_empty() {
            break;
        }

        let quoted = quoted_length(rest);
        let (word, after) = rest.split_at(quoted.or_else(|| rest.find(is_separator)).unwrap_or(rest.len()));
        rest = after;

        let before = words.last().copied().unwrap_or_default();
        let is_value = quoted.is_some() || is_assigned || looks_like_value(word);
        if !is_value || is_code(before, word) {
            words.push(word);
        } else if before != VALUE {
            words.push(VALUE);
        }
    }
    words
}

fn is_separator(c: char) -> bool {
    c.is_whitespace() || ",;:=()[]<>".contains(c)
}

/// Returns the length of the quotation or JSON object that `text` begins with. Its end may have been cut off.
fn quoted_length(text: &str) -> Option<usize> {
    let end = match text.chars().next()? {
        quote @ ('"' | '\'' | '`') => text[1..].find(quote).map(|at| at + 2),
        '{' => text.rfind('}').map(|at| at + 1),
        _ => return None,
    };
    Some(end.unwrap_or(text.len()))
}

fn looks_like_value(word: &str) -> bool {
    // One of 2,500 hashes with eight digits happens to have only letters.
    let is_hash = word.len() >= 6 && word.chars().all(|c| c.is_ascii_hexdigit());
    is_hash || word.contains(|c: char| c.is_ascii_digit() || "@/\\".contains(c))
}

fn is_code(before: &str, word: &str) -> bool {
    let is_short_number = word.len() <= 3 && word.chars().all(|c| c.is_ascii_digit());
    is_short_number && BEFORE_CODES.iter().any(|known| before.eq_ignore_ascii_case(known))
}

/// Returns the first number in an error that could be the status of a failed HTTP request.
fn http_status(error: &str) -> Option<&str> {
    // Paths, versions and ids keep their inner punctuation, so their parts do not count.
    let words = error.split(|c| is_separator(c) || "{}\"'".contains(c)).filter(|word| !word.is_empty());
    let mut before = "";
    for word in words.take(2 * WORDS_MAX).map(|word| word.trim_end_matches('.')) {
        let is_status = word.len() == 3 && matches!(word.parse(), Ok(400..=431 | 451 | 499..=530_u16));
        let last_part = before.rsplit('_').next().unwrap_or_default();
        if is_status && !BEFORE_IDS.iter().any(|known| last_part.eq_ignore_ascii_case(known)) {
            return Some(word);
        }
        before = word;
    }
    None
}
