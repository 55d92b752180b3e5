//! LIKE and REGEXP. Both tell upper case from lower case, as `=` does.
//!
//! MySQL, MariaDB and we use three different libraries for regular expressions. We accept what means the same in all
//! of them. Ours never backtracks, so its time is at most the size of the pattern times the size of the text.

use std::cell::RefCell;
use std::collections::BTreeMap;

use regex_lite::{Regex, RegexBuilder};

use super::call::{Arguments, Cell, Function, IntoCell, function};
use crate::error::{Error, Result, refuse};
use crate::running;
use crate::value::Type::{Blob, Int, Text};

/// A match cannot be interrupted, so the bytes of the compiled pattern times those of the text have a limit.
const REGEX_WORK_MAX: usize = 1 << 27;
/// Shorter texts count as this long, so that they share one compiled pattern.
const REGEX_TEXT_MIN: usize = 2048;
/// How many compiled patterns a thread keeps.
const REGEXES_KEPT: usize = 16;

pub(super) const ALL: &[Function] = &[
    function("_like", &[Text, Text, Int], Int, |a| {
        like(a, |first| first.leading_ones().max(1) as usize).cell()
    }),
    function("_like_bytes", &[Blob, Blob, Int], Int, |a| like(a, |_| 1).cell()),
    function("regexp_like", &[Text, Text], Int, regexp),
];

/// `width` returns the length of the character that starts with a byte.
fn like(a: Arguments<'_>, width: impl Fn(u8) -> usize) -> Result<bool> {
    let (mut text, mut pattern, escape) = (a.bytes(0), a.bytes(1), a.int(2) as u8);
    // After a mismatch the last `%` takes one more character. Earlier ones never need to.
    let mut retry: Option<(&[u8], &[u8])> = None;
    let mut steps = 0_u16;
    while let Some(&first) = text.first() {
        steps = steps.wrapping_add(1);
        if steps == 0 {
            running::check()?;
        }
        let matched = match pattern {
            [mark, plain, rest @ ..] if *mark == escape => (*plain == first).then_some((1, rest)),
            [b'%'] => return Ok(true),
            [b'%', rest @ ..] => {
                retry = Some((text, rest));
                Some((0, rest))
            }
            [b'_', rest @ ..] => Some((width(first), rest)),
            [plain, rest @ ..] => (*plain == first).then_some((1, rest)),
            [] => None,
        };
        (text, pattern) = match (matched, retry) {
            (Some((length, rest)), _) => (&text[length..], rest),
            (None, Some((from, rest))) => *retry.insert((&from[width(from[0])..], rest)),
            (None, None) => return Ok(false),
        };
    }
    Ok(pattern.iter().all(|byte| *byte == b'%'))
}

/// Returns the bytes with which everything starts that matches a LIKE pattern.
pub(crate) fn like_prefix(pattern: &[u8], escape: u8) -> Vec<u8> {
    let mut bytes = pattern.iter().copied();
    let next = || match bytes.next()? {
        b'%' | b'_' => None,
        byte if byte == escape => bytes.next(),
        byte => Some(byte),
    };
    std::iter::from_fn(next).collect()
}

fn regexp(a: Arguments<'_>) -> Result<Cell> {
    thread_local! {
        static COMPILED: RefCell<BTreeMap<(String, usize), Regex>> = const { RefCell::new(BTreeMap::new()) };
    }
    let (text, pattern) = (a.text(0), a.text(1));
    if !text.is_ascii()
        && (escaped(pattern).any(|letter| letter.is_ascii_alphabetic())
            || pattern.contains("[:")
            || pattern.contains("(?i"))
    {
        return refuse(
            "REGEXP with classes such as \\w or with (?i) on text that is not ASCII: list the characters",
        );
    }
    if text.ends_with('\n') && pattern.contains('$') {
        return refuse("REGEXP with $ on text that ends in a line break: remove it with TRIM()");
    }
    running::check()?;
    let key = (pattern.to_owned(), REGEX_WORK_MAX / text.len().max(REGEX_TEXT_MIN).next_power_of_two());
    COMPILED.with_borrow_mut(|compiled| {
        if !compiled.contains_key(&key) {
            if compiled.len() == REGEXES_KEPT {
                compiled.clear();
            }
            compiled.insert(key.clone(), compile(pattern, key.1)?);
        }
        compiled[&key].is_match(text).cell()
    })
}

/// Returns the characters that follow a backslash.
fn escaped(pattern: &str) -> impl Iterator<Item = char> {
    let mut characters = pattern.chars();
    std::iter::from_fn(move || characters.find(|c| *c == '\\').and_then(|_| characters.next()))
}

fn compile(pattern: &str, bytes_max: usize) -> Result<Regex> {
    let refusal = |why: &str| Error::unsupported(format!("this REGEXP ({why}): '{pattern}'"));
    if pattern.len() > REGEX_TEXT_MIN {
        return Err(refusal("it is too long"));
    }
    if escaped(pattern).any(|c| (c.is_alphanumeric() || "<>".contains(c)) && !"dDwWsSbBnrt".contains(c)) {
        return Err(refusal("of the escapes with letters, use only \\d \\w \\s \\b \\n \\r \\t"));
    }
    let flags = pattern.split("(?").skip(1).any(|group| !group.starts_with(':') && !group.starts_with("i)"));
    if flags || ["++", "*+", "?+", "}+"].iter().any(|possessive| pattern.contains(possessive)) {
        return Err(refusal("it has flags, look-around or possessive repeats"));
    }
    RegexBuilder::new(pattern).size_limit(bytes_max).build().map_err(|error| refusal(&error.to_string()))
}
