//! `cargo xtask wrap`: wraps prose and comments at 120 columns. The check fails if this would change a file.
//!
//! rustfmt can wrap comments only on nightly Rust, and nothing else would cover Markdown and scripts too. A paragraph
//! is filled again from its first long line, and only as far as needed. So the difference stays small.
//!
//! # Not here
//! - Tables, headings, drawings, blocks of code, and comments at the end of a line of code. They may be wider.
//! - Commented-out settings, commands and linter directives. They are never broken, and never joined with prose.

use std::fs;
use std::process::Command;

use anyhow::{Result, ensure};

use crate::workspace;

const WIDTH: usize = 120;
/// Patterns for git, and how a line of prose begins in those files. Longer markers come first.
const KINDS: [(&[&str], &[&str]); 3] = [
    (&["*.md"], &["> ", ""]),
    (&["*.rs", "*.go"], &["//! ", "/// ", "// "]),
    (&["*.py", "*.sh", "*.toml", ".ci"], &["#: ", "# "]),
];
/// How shell commands and directives for tools begin.
const CODE_STARTS: [&str; 7] = ["$ ", "export ", "shellcheck ", "ruff: ", "mypy: ", "fmt: ", "SAFETY: "];

/// Fails if a file has prose that is too wide.
pub(crate) fn check() -> Result<()> {
    let names: Vec<String> = changes()?.into_iter().map(|(name, _)| name).collect();
    ensure!(
        names.is_empty(),
        "these files have prose beyond {WIDTH} columns; run `cargo xtask wrap`:\n  {}",
        names.join("\n  ")
    );
    Ok(())
}

/// Wraps all files that git tracks.
pub(crate) fn run() -> Result<()> {
    for (name, text) in changes()? {
        fs::write(workspace::root().join(&name), text)?;
        println!("wrapped {name}");
    }
    Ok(())
}

/// Returns the name and the new text of each file that needs wrapping.
fn changes() -> Result<Vec<(String, String)>> {
    let mut changes = Vec::new();
    for (patterns, markers) in KINDS {
        let names = workspace::output(Command::new("git").args(["ls-files", "-z", "--"]).args(patterns))?;
        for name in names.split_terminator('\0') {
            // Git still tracks a file that was deleted until the deletion is committed.
            let Ok(text) = fs::read_to_string(workspace::root().join(name)) else { continue };
            let wrapped = wrap(&text, markers, WIDTH);
            if wrapped != text {
                changes.push((name.to_owned(), wrapped));
            }
        }
    }
    Ok(changes)
}

/// A line of a paragraph.
struct Prose<'a> {
    /// The indentation, the marker of a comment, and the bullet of a list.
    prefix: &'a str,
    /// The prefix of a line that continues this one. It has spaces in place of the bullet.
    next_prefix: String,
    text: &'a str,
}

impl<'a> Prose<'a> {
    /// Returns `None` if the line is code, or begins with none of the markers for another reason.
    fn parse(line: &'a str, markers: &[&str]) -> Option<Self> {
        let content = markers.iter().find_map(|marker| line.trim_start().strip_prefix(marker))?.trim_start();
        let text = match content.split_once(' ') {
            Some((first, rest)) if is_bullet(first) => rest,
            _ => content,
        };

        let margin = &line[..line.len() - content.len()];
        let next_prefix = format!("{margin}{}", " ".repeat(content.len() - text.len()));
        Some(Self { prefix: &line[..line.len() - text.len()], next_prefix, text })
    }

    fn may_be_wrapped(&self) -> bool {
        let is_aligned = self.text.contains("   ");
        let is_link_target = self.text.starts_with('[') && self.text.contains("]: ");
        !self.text.is_empty()
            && !begins_block(self.text)
            && !is_aligned
            && !is_link_target
            && !is_code(self.text)
    }
}

/// Returns whether a line looks like a setting, a command or a directive, for which line breaks matter.
fn is_code(text: &str) -> bool {
    let is_name =
        |name: &str| name.chars().all(|letter| letter.is_ascii_alphanumeric() || "_-.\"".contains(letter));
    let is_assignment = text.split_once('=').is_some_and(|(name, _)| is_name(name.trim_end()));
    let is_table_header =
        text.starts_with('[') && text.ends_with(']') && is_name(text.trim_matches(['[', ']']));

    // Prose has its options between backticks.
    let has_option = text.split('`').step_by(2).any(|part| part.contains(" --"));
    let is_program = ["z4 ", "z4t ", "z4-bench ", "cargo "].iter().any(|start| text.starts_with(start));
    let is_command = (is_program && has_option) || text.ends_with('\\');

    is_assignment || is_table_header || is_command || CODE_STARTS.iter().any(|start| text.starts_with(start))
}

fn is_bullet(word: &str) -> bool {
    let is_number = word.strip_suffix(['.', ')']).is_some_and(|number| number.parse::<u32>().is_ok());
    is_number || matches!(word, "*" | "-" | "+")
}

/// Returns whether Markdown gives this text a meaning of its own at the start of a line.
fn begins_block(text: &str) -> bool {
    ["|", "#", "<", ">", "![", "```"].iter().any(|start| text.starts_with(start))
}

fn wrap(text: &str, markers: &[&str], width: usize) -> String {
    let mut wrapped = Vec::new();
    let mut is_in_code = false;
    let mut lines = text.split('\n').peekable();
    while let Some(line) = lines.next() {
        let prose = Prose::parse(line, markers);
        is_in_code ^= prose.as_ref().is_some_and(|prose| prose.text.starts_with("```"));
        let Some(prose) = prose.filter(|prose| !is_in_code && prose.may_be_wrapped()) else {
            wrapped.push(line.to_owned());
            continue;
        };

        let continues = |line: &&str| {
            Prose::parse(line, markers)
                .is_some_and(|next| next.prefix == prose.next_prefix && next.may_be_wrapped())
        };
        let mut line = line.to_owned();
        while let Some(at) = find_break(&line, prose.prefix.len(), width) {
            wrapped.push(line[..at].trim_end().to_owned());
            line = format!("{}{}", prose.next_prefix, &line[at + 1..]);

            // What is left over goes in front of the paragraph's next line.
            if let Some(next) = lines.next_if(continues) {
                line = format!("{line} {}", &next[prose.next_prefix.len()..]);
            }
        }
        wrapped.push(line);
    }
    wrapped.join("\n")
}

/// Returns the offset of the space at which a line should end, or `None` if it fits or cannot be broken.
fn find_break(line: &str, prefix_len: usize, width: usize) -> Option<usize> {
    let (limit, _) = line.char_indices().nth(width)?;
    let is_good = |&at: &usize| {
        // People search for commands and names, so what is between backticks stays on one line.
        let is_in_code = line[..at].matches('`').count() % 2 == 1 && line[at..].contains('`');
        let next_word = line[at + 1..].split(' ').next().unwrap_or_default();
        !is_in_code && !next_word.is_empty() && !is_bullet(next_word) && !begins_block(next_word)
    };
    let spaces = line.rmatch_indices(' ').map(|(at, _)| at);
    spaces.filter(|&at| prefix_len < at && at <= limit).find(is_good)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str, expected: &str) {
        assert_eq!(wrap(text, &["// "], 16), expected);
        assert_eq!(wrap(expected, &["// "], 16), expected, "a second run changes nothing");
    }

    #[test]
    fn words_move_to_the_next_line_of_their_paragraph() {
        check("// one two three four\n// five\n// six\n", "// one two three\n// four five\n// six\n");
        check("// - one two three\n// - four", "// - one two\n//   three\n// - four");
        check("// öne twö thrée four\ncode();", "// öne twö thrée\n// four\ncode();");
    }

    #[test]
    fn a_break_changes_no_meaning() {
        check("// it is at most 5. Yes", "// it is at\n// most 5. Yes");
        check("// run `z4t task get`", "// run\n// `z4t task get`");
    }

    #[test]
    fn commented_out_code_is_neither_broken_nor_joined() {
        for code in [
            r#"initial_peers = "a=b:1, c=d:2""#,
            "Z4_PEER_ID=a z4 server",
            "[[schedule]]",
            "z4t task list mail --stale",
            "$ make compose_up image",
            "shellcheck disable=SC2086",
        ] {
            check(
                &format!("// one two three four\n// {code}\n// five"),
                &format!("// one two three\n// four\n// {code}\n// five"),
            );
        }
    }

    #[test]
    fn code_and_tables_stay_as_they_are() {
        for text in
            ["let one = two + three;", "// | one | two | three |", "// ```\n// one two three four\n// ```"]
        {
            check(text, text);
        }
    }
}
