//! Checks that every source file starts with a module comment (its essay) and is short enough to read in one go.
//!
//! The check covers the files that git tracks. The first line must be a `//!` comment; only blank lines and crate
//! attributes may come before it. A file may have at most 600 lines of code before its inline tests. Test files may be
//! longer: they are listed, but the check passes.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, bail};

use crate::workspace;

/// The largest number of lines that a file may have, not counting its inline tests.
const LINES_MAX: usize = 600;

/// Checks that all source files start with a module comment and are not too long. Returns a summary.
///
/// # Errors
/// If a file has no module comment or is too long. The message has one line for each such file.
pub(crate) fn check() -> Result<String> {
    let files = tracked()?;
    let mut wrong = Vec::new();
    let mut long_tests = Vec::new();
    for path in &files {
        // Git still tracks a file that was deleted until the deletion is committed.
        let Ok(text) = fs::read_to_string(workspace::root().join(path)) else { continue };
        let shown = path.display();
        if !opens_with_essay(&text) {
            wrong.push(format!("{shown}: must start with a module comment: `//!` and at least one sentence"));
        }
        let lines = lines_before_tests(&text);
        if is_test_file(path) {
            if lines > LINES_MAX {
                long_tests.push(format!("{shown} ({lines} lines)"));
            }
        } else if lines > LINES_MAX {
            wrong.push(format!("{shown}: {lines} lines, but at most {LINES_MAX} are allowed: move a part that has its own purpose to a module"));
        }
    }
    if !wrong.is_empty() {
        bail!("source files that break the rules:\n  {}", wrong.join("\n  "));
    }
    let mut summary = format!("essays: all {} files start with one", files.len());
    if !long_tests.is_empty() {
        summary += &format!("; long test files: {}", long_tests.join(", "));
    }
    Ok(summary)
}

/// Returns the Rust files that git tracks, relative to the root.
fn tracked() -> Result<Vec<PathBuf>> {
    let names = workspace::output(Command::new("git").args(["ls-files", "-z", "--", "*.rs"]))?;
    Ok(names.split_terminator('\0').map(PathBuf::from).collect())
}

/// Returns whether `text` starts with a module comment that is not empty. Attributes for the whole crate may come
/// before the comment.
fn opens_with_essay(text: &str) -> bool {
    let mut lines = text.lines().map(str::trim_end);
    let first = lines.find(|line| !line.is_empty() && !line.starts_with("#!"));
    first.and_then(|line| line.strip_prefix("//!")).is_some_and(|rest| !rest.trim().is_empty())
}

/// Returns how many lines of code a file has before its inline tests. If it has none, all its lines count.
fn lines_before_tests(text: &str) -> usize {
    let lines: Vec<&str> = text.lines().collect();
    let tests_begin =
        |pair: &[&str]| pair[0] == "#[cfg(test)]" && pair[1].starts_with("mod ") && pair[1].ends_with('{');
    let end = lines.windows(2).position(tests_begin).unwrap_or(lines.len());

    // Comments and paragraphs make a file easier to read, so they are free.
    let is_code = |line: &&str| !line.is_empty() && !line.starts_with("//");
    lines[..end].iter().map(|line| line.trim()).filter(is_code).count()
}

fn is_test_file(path: &Path) -> bool {
    let in_tests = path.components().any(|part| part.as_os_str() == "tests");
    in_tests || path.file_name().is_some_and(|name| name == "tests.rs")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_source_file_starts_with_its_essay_and_is_short_enough() {
        if let Err(error) = check() {
            // A release archive has no git repository, so there are no tracked files to check.
            assert!(!workspace::root().join(".git").exists(), "{error}");
        }
    }

    #[test]
    fn an_essay_is_a_sentence_at_the_top() {
        assert!(opens_with_essay("//! The log.\n\nuse std;\n"));
        assert!(opens_with_essay("#![allow(unsafe_code)]\n//! The log.\n"));
        assert!(!opens_with_essay("//!\n"));
        assert!(!opens_with_essay("// The log.\n"));
        assert!(!opens_with_essay("use std;\n//! Too late.\n"));
        assert!(!opens_with_essay(""));
    }

    #[test]
    fn inline_tests_do_not_count_and_test_files_are_recognized_by_name() {
        assert_eq!(lines_before_tests("//! A.\nfn a() {}\n#[cfg(test)]\nmod tests {\n}\n"), 1);
        assert_eq!(lines_before_tests("//! A.\n#[cfg(test)]\nmod tests;\nfn a() {}\n"), 3);
        assert!(is_test_file(Path::new("crates/x/src/disk/tests.rs")));
        assert!(is_test_file(Path::new("crates/x/tests/door.rs")));
        assert!(!is_test_file(Path::new("crates/x/src/contests.rs")));
    }
}
