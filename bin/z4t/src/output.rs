//! Output: data on stdout, messages on stderr; tables for people, JSON for programs.
//!
//! Names, labels and reasons are whatever somebody wrote. Text for people therefore goes out without control
//! characters: no name clears a screen or begins a line of its own. JSON escapes them by itself and stays exact.
//!
//! Nothing here panics if the reader is gone: `println!` would, so it is not used. A command that only shows
//! something ends then. Any other command goes on without its output, because a script must be able to trust exit
//! code 0.

mod json;
pub(crate) mod messages;
mod progress;
mod table;
mod terminal;

use std::fmt;
use std::io::{self, IsTerminal as _, Write as _};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use serde::Serialize;
use z4_client::ReadFreshness;

use crate::failure::Failure;
use crate::time::format_time;

pub(crate) use json::{DeliveryJson, Payload, TaskJson, TaskResult, base64, outcome};
pub(crate) use progress::Progress;
pub(crate) use table::{Column, Table, cut, fields};
pub(crate) use terminal::{Text, TextTone, columns, is_person};
pub(crate) use z4_types::values::{count, things};

/// What is shown in place of a payload that the server has left out.
pub(crate) const HIDDEN: &str = "(hidden: needs the read-payloads permission)";

/// Whether the command has nothing to do but its output.
static ENDS_WITHOUT_READER: AtomicBool = AtomicBool::new(false);

/// How data is printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Format {
    /// A table that fits the terminal, with times such as 2m ago
    Table,
    /// A table with all columns, and with exact times
    Wide,
    /// One JSON object per line
    Json,
    /// Comma-separated values; only for `z4t sql`
    Csv,
}

/// Prints a message on stderr. It may have several lines, like an error in a filter. Errors are ignored: there is no
/// other place to report them.
pub(crate) fn talk(text: fmt::Arguments<'_>) {
    let text = text.to_string();
    let lines: Vec<String> = text.split('\n').map(harmless).collect();
    messages::write(format!("{}\n", lines.join("\n")).into_bytes());
}

/// Prints a message on stderr that begins with a coloured word: `error: …`.
pub(crate) fn talk_of(word: &str, mark: TextTone, text: impl fmt::Display) {
    let text = text.to_string();
    let lines: Vec<String> = text.split('\n').map(harmless).collect();
    let word = mark.paint(word, terminal::has_colours(&io::stderr()));
    messages::write(format!("{word}: {}\n", lines.join("\n")).into_bytes());
}

/// Prints a remark on stderr, for example about what a list leaves out.
pub(crate) fn note(text: impl fmt::Display) {
    talk_of("note", TextTone::Warn, text);
}

/// Makes a text safe to print on one line: replaces each control character, such as a line break, by a dot.
pub(crate) fn harmless(text: &str) -> String {
    text.chars().map(|c| if c.is_control() { '\u{b7}' } else { c }).collect()
}

/// Prints how fresh the answer to a --stale request is.
pub(crate) fn talk_of_freshness(freshness: Option<&ReadFreshness>) {
    let Some(ReadFreshness { host, applied, time, .. }) = freshness else {
        return talk(format_args!("not a stale read: this server version always reads from the leader"));
    };
    let time = time.map(|at| format!(", written at {}", format_time(at))).unwrap_or_default();
    talk(format_args!(
        "stale read from host {host}, up to entry {applied} of the shard's log{time}; the leader may have \
         newer data"
    ));
}

/// Prints one line and flushes it.
pub(crate) fn line(text: impl fmt::Display) -> Result<(), Failure> {
    exactly(&harmless(&text.to_string()))
}

/// Prints a text of this program, such as a script, without replacing any characters in it.
pub(crate) fn lines(text: &str) -> Result<(), Failure> {
    exactly(text)
}

/// Prints one line in its colour and flushes it.
pub(crate) fn text(text: &Text) -> Result<(), Failure> {
    exactly(&text.mark.paint(&harmless(&text.text), terminal::has_colours(&io::stdout())))
}

/// Prints a stored value. A file or a pipe gets exactly its bytes, and a terminal gets its lines as harmless text.
pub(crate) fn value(bytes: &[u8]) -> Result<(), Failure> {
    if io::stdout().is_terminal() {
        let Ok(text) = std::str::from_utf8(bytes) else { return line(payload(bytes)) };
        return text.lines().try_for_each(line);
    }
    write(bytes)
}

/// Prints a line without changing it, and flushes it.
pub(crate) fn exactly(text: &str) -> Result<(), Failure> {
    write(format!("{text}\n").as_bytes())
}

/// Sets whether output that nobody reads fails with [`Failure::Closed`], or is dropped.
pub(crate) fn set_ends_without_reader(ends: bool) {
    ENDS_WITHOUT_READER.store(ends, Relaxed);
}

/// Writes to stdout, and flushes it.
pub(crate) fn write(bytes: &[u8]) -> Result<(), Failure> {
    let mut out = io::stdout().lock();
    match out.write_all(bytes).and_then(|()| out.flush()).map_err(Failure::from) {
        Err(Failure::Closed) if !ENDS_WITHOUT_READER.load(Relaxed) => Ok(()),
        written => written,
    }
}

/// Prints a value as one line of JSON and flushes it.
pub(crate) fn json(value: &impl Serialize) -> Result<(), Failure> {
    exactly(&to_json(value, serde_json::to_string)?)
}

/// Prints a value as indented JSON.
pub(crate) fn pretty(value: &impl Serialize) -> Result<(), Failure> {
    exactly(&to_json(value, serde_json::to_string_pretty)?)
}

fn to_json<T>(value: &T, write: fn(&T) -> serde_json::Result<String>) -> Result<String, Failure> {
    write(value).map_err(|error| Failure::Failed(format!("cannot write JSON: {error}")))
}

/// Returns a payload as text on one line, in full.
pub(crate) fn payload(bytes: &[u8]) -> String {
    std::str::from_utf8(bytes).map_or_else(|_| format!("<{} bytes>", bytes.len()), harmless)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_for_people_has_no_control_characters() {
        assert_eq!(harmless("\x1b[2J\nstate  done\r\u{9b}"), "·[2J·state  done··");
        assert_eq!(harmless("ärger, 怒"), "ärger, 怒");
        assert_eq!(payload(b"a\x1b[2Jb"), "a·[2Jb");
        assert_eq!(payload(&[0xff, 1]), "<2 bytes>");
    }
}
