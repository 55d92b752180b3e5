//! Reads the frames of a stack trace, in the formats of common languages.
//!
//! | language | a frame |
//! |---|---|
//! | Python | `File "shop/mail.py", line 42, in send`, and the code on the next line. The innermost comes last |
//! | JavaScript, Java | `at send (shop/mail.js:42:7)`, `at shop.Mail.send(Mail.java:42)` |
//! | Rust | `3: shop::send`, and `at src/mail.rs:42:7` on the next line; or `panicked at src/mail.rs:42:7:` |
//! | Go | `main.send(0x1)`, and `/shop/mail.go:42 +0x1d` on the next line |
//! | Ruby | `shop/mail.rb:42:in 'send'` |
//!
//! All other lines are skipped, because a trace can be the end of a program's stderr.

use serde::{Deserialize, Serialize};
use z4_types::cut;

/// A frame belongs to a library or the runtime if its path contains one of these.
const LIBRARY_PATHS: [&str; 12] = [
    "site-packages",
    "dist-packages",
    "/lib/python",
    "<frozen ",
    "node_modules",
    "node:",
    "/rustc/",
    "/.cargo/",
    "/pkg/mod/",
    "/src/runtime/",
    "/gems/",
    "/lib/ruby/",
];
/// The same for how the name of its function begins.
const LIBRARY_FUNCTIONS: [&str; 6] = ["java.", "jdk.", "sun.", "std::", "core::", "z4_client::"];
/// How many bytes each text of a location has at most. Minified code has very long lines.
const TEXT_BYTES_MAX: usize = 300;

/// The place in a program's own code where an attempt has failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CodeLocation {
    /// The file, line and function, such as "shop/mail.py:42 in send".
    pub place: String,
    /// The source code of that line. Empty if the trace does not have it.
    pub code: String,
}

/// One call in a stack trace. `function` and `code` may be empty.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Frame<'a> {
    path: &'a str,
    line: u32,
    pub(super) function: &'a str,
    pub(super) code: &'a str,
}

impl CodeLocation {
    /// Returns the innermost place of a trace that is not in a library, or `None` if we cannot read the trace.
    #[must_use]
    pub fn of(stack_trace: &str) -> Option<Self> {
        let Frame { path, line, function, code } = *own_frames(stack_trace).first()?;
        let place = match function {
            "" => format!("{path}:{line}"),
            _ => format!("{path}:{line} in {function}"),
        };
        let shortened = |text: &str| cut(text, TEXT_BYTES_MAX).to_owned();
        Some(Self { place: shortened(&place), code: shortened(code) })
    }
}

impl<'a> Frame<'a> {
    /// Reads `path:line` or `path:line:column`.
    fn at(place: &'a str, function: &'a str) -> Option<Self> {
        let split = |text: &'a str| {
            let (rest, number) = text.rsplit_once(':')?;
            Some((rest, number.parse().ok()?))
        };
        let last = split(place)?;
        let (path, line) = split(last.0).unwrap_or(last);
        // A time of day and an IP address with a port look much the same.
        path.ends_with(|c: char| !c.is_ascii_digit()).then_some(Self { path, line, function, code: "" })
    }

    pub(super) fn file_name(&self) -> &'a str {
        self.path.rsplit(['/', '\\']).next().unwrap_or_default()
    }

    fn is_own(&self) -> bool {
        !LIBRARY_PATHS.iter().any(|part| self.path.contains(part))
            && !LIBRARY_FUNCTIONS.iter().any(|start| self.function.starts_with(start))
    }
}

/// Returns the frames of the program's own code, the innermost first. If it has none, returns those of libraries.
pub(super) fn own_frames(stack_trace: &str) -> Vec<Frame<'_>> {
    let lines: Vec<&str> = stack_trace.lines().collect();
    let line = |at: usize| lines.get(at).copied().unwrap_or_default();

    let mut frames: Vec<_> = (0..lines.len()).rev().filter_map(|at| python(line(at), line(at + 1))).collect();
    if frames.is_empty() {
        frames.extend(
            (0..lines.len()).filter_map(|at| other(line(at.wrapping_sub(1)).trim(), line(at).trim())),
        );
    }

    if frames.iter().any(Frame::is_own) {
        frames.retain(Frame::is_own);
    }
    // The depth of a recursion depends on the data.
    frames.dedup();
    frames
}

/// Returns an error without the frames that Python prints before its message. Other languages begin with the message.
pub(crate) fn without_traceback(error: &str) -> &str {
    let Some((_, rest)) = error.rsplit_once("\n  File \"") else { return error };
    let mut from_each_line = rest.match_indices('\n').map(|(at, _)| &rest[at + 1..]);
    from_each_line.find(|text| text.starts_with(|c: char| !c.is_whitespace())).unwrap_or(error)
}

fn python<'a>(line: &'a str, next: &'a str) -> Option<Frame<'a>> {
    // A group of exceptions is drawn with bars.
    let margin = [' ', '|'];
    let text = line.trim_start_matches(margin);
    let (path, rest) = text.strip_prefix("File \"")?.split_once("\", line ")?;
    let (number, function) = rest.split_once(", in ").unwrap_or((rest, ""));

    let code = next.trim_start_matches(margin);
    let is_indented = next.len() - code.len() > line.len() - text.len();
    Some(Frame { path, line: number.parse().ok()?, function, code: if is_indented { code } else { "" } })
}

fn other<'a>(before: &'a str, line: &'a str) -> Option<Frame<'a>> {
    if let Some(call) = line.strip_prefix("at ") {
        if let Some((function, place)) = call.strip_suffix(')').and_then(|call| call.split_once('(')) {
            return Frame::at(place, function.trim());
        }
        let numbered = before.split_once(": ").filter(|(number, _)| number.parse::<u32>().is_ok());
        return Frame::at(call, numbered.map_or("", |(_, function)| function));
    }
    if let Some((_, rest)) = line.split_once("panicked at ") {
        return Frame::at(rest.split(' ').next()?.trim_end_matches(':'), "");
    }
    if let Some((place, rest)) = line.split_once(":in ") {
        return Frame::at(place.trim_start_matches("from "), rest.split(['`', '\'']).nth(1)?);
    }
    let place = line.split(' ').next().filter(|place| place.contains(".go:"))?;
    Frame::at(place, before.rsplit_once('(')?.0)
}
