//! Regular expressions: REGEXP and the functions whose names begin with it.
//!
//! MySQL uses the library ICU. We use the syntax and the compiler of the crate `regex`, with a matcher that never
//! backtracks. So the time of a match is at most the size of the pattern times the length of the text. Both know all of
//! Unicode, and their patterns look much the same. We translate the parts that differ, and refuse those that need
//! backtracking. Whether a pattern is refused never depends on the text.
//!
//! The hard part is `$`, which in ICU also matches before a line break at the end. `regex` cannot look ahead. So our
//! translation takes that line break into the match, and marks with an empty group where the match really ends.

mod case_folding;
mod matcher;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;

use regex_automata::nfa::thompson::NFA;

use super::call::{Arguments, Cell, Function, IntoCell, fits, function};
use crate::error::{Error, Result, refuse};
use crate::running;
use crate::value::Type::{Int, Text};
use matcher::{Automaton, Matcher};

const PATTERN_BYTES_MAX: usize = 2048;
/// Compiling cannot be interrupted. To ignore case, it goes through all characters of each class. This is enough for
/// seven classes with all of Unicode, such as `[\s\S]`.
const FOLDED_CHARACTERS_MAX: usize = 8 << 20;
/// The size of a compiled pattern. Each `\w` takes about 50 KiB.
const COMPILED_BYTES_MAX: usize = 4 << 20;
/// How many compiled patterns a thread keeps.
const PATTERNS_KEPT: usize = 8;
/// The characters that end a line in ICU.
const BREAKS: &str = r"\n\x0B\x0C\r\x85\u{2028}\u{2029}";

/// The compiler fills in the optional arguments. The last one always has the flags.
pub(super) const ALL: &[Function] = &[
    function("_regexp_like", &[Text, Text, Text], Int, |a| {
        Matcher::new(&*pattern(a)?, a.text(0), false)?.is_match().cell()
    }),
    function("_regexp_substr", &[Text, Text, Int, Int, Text], Text, |a| {
        nth(a)?.map(|place| &a.text(0)[place]).cell()
    }),
    function("_regexp_instr", &[Text, Text, Int, Int, Int, Text], Int, |a| {
        let end = |place: Range<usize>| if a.int(4) == 0 { place.start } else { place.end };
        nth(a)?.map_or(0, |place| a.text(0)[..end(place)].chars().count() + 1).cell()
    }),
    function("_regexp_replace", &[Text, Text, Text, Int, Int, Text], Text, replace),
];

/// Patterns by their text and their flags.
type Compiled = BTreeMap<(String, String), Rc<Automaton>>;

fn compile(pattern: &str, flags: &str) -> Result<Automaton> {
    let refusal = |why: &str| Error::unsupported(format!("this REGEXP ({why}): '{pattern}'"));
    let translated = translate(pattern, flags).map_err(refusal)?;
    if translated.contains("(?i") && case_folding::characters(&translated)? > FOLDED_CHARACTERS_MAX {
        return Err(refusal("it ignores case, and has too many large character classes"));
    }

    running::check()?;
    let tree = regex_syntax::parse(&translated)
        .map_err(|error| refusal(error.to_string().lines().last().unwrap_or_default()))?;
    let config = NFA::config().nfa_size_limit(Some(COMPILED_BYTES_MAX));
    let nfa = NFA::compiler().configure(config).build_from_hir(&tree);
    nfa.map(Automaton::new).map_err(|_| refusal("it is too large"))
}

/// Returns the compiled pattern of a call.
fn pattern(a: Arguments<'_>) -> Result<Rc<Automaton>> {
    thread_local! {
        static COMPILED: RefCell<Compiled> = const { RefCell::new(BTreeMap::new()) };
    }
    running::check()?;
    let key = (a.text(1).to_owned(), a.text(a.count() - 1).to_owned());
    COMPILED.with_borrow_mut(|compiled| {
        if let Some(known) = compiled.get(&key) {
            return Ok(Rc::clone(known));
        }
        if compiled.len() == PATTERNS_KEPT {
            compiled.clear();
        }
        let new = Rc::new(compile(&key.0, &key.1)?);
        compiled.insert(key, Rc::clone(&new));
        Ok(new)
    })
}

/// Returns the byte at which a search starts.
fn start(text: &str, position: i64) -> Result<usize> {
    let mut starts = text.char_indices().map(|(at, _)| at).chain([text.len()]);
    let skipped = usize::try_from(position).ok().and_then(|position| position.checked_sub(1));
    skipped
        .and_then(|skipped| starts.nth(skipped))
        .ok_or_else(|| Error::unreadable(format!("this text from position {position}")))
}

/// Returns the place of the match that the third and the fourth argument ask for.
fn nth(a: Arguments<'_>) -> Result<Option<Range<usize>>> {
    let pattern = pattern(a)?;
    let matches = Matcher::new(&pattern, a.text(0), false)?.matches(start(a.text(0), a.int(2))?);
    for (groups, number) in matches.zip(1..) {
        let place = groups?.swap_remove(0);
        if number >= a.int(3) {
            return Ok(Some(place));
        }
    }
    Ok(None)
}

fn replace(a: Arguments<'_>) -> Result<Cell> {
    let (pattern, text, only) = (pattern(a)?, a.text(0), a.int(4));
    let needs_groups = a.text(2).contains('$');
    let matches = Matcher::new(&pattern, text, needs_groups)?.matches(start(text, a.int(3))?);

    let (mut out, mut copied) = (String::new(), 0);
    // MySQL replaces nothing in an empty text.
    for (groups, number) in matches.zip(1..).filter(|_| !text.is_empty()) {
        let groups = groups?;
        if number >= only {
            out.push_str(&text[copied..groups[0].start]);
            copied = groups[0].end;
            expand(a.text(2), text, &groups, &mut out)?;
            if only != 0 {
                break;
            }
        }
    }
    (out + &text[copied..]).cell()
}

/// Appends a replacement, in which `$1` is the first group and a backslash protects the next character.
fn expand(replacement: &str, text: &str, groups: &[Range<usize>], out: &mut String) -> Result<()> {
    running::spend(replacement.len())?;
    let mut characters = replacement.chars().peekable();
    while let Some(character) = characters.next() {
        match character {
            '\\' if matches!(characters.peek(), Some('u' | 'U')) => {
                return refuse("\\u in a replacement: write the character");
            }
            '\\' => out.extend(characters.next()),
            '$' => {
                let mut group = None;
                // A further digit belongs to the number only if there is such a group.
                while let Some(digit) = characters.peek().and_then(|c| c.to_digit(10))
                    && let number = group.unwrap_or(0) * 10 + digit as usize
                    && number < groups.len()
                {
                    group = Some(number);
                    characters.next();
                }
                let Some(group) = group else {
                    return refuse("a $ in a replacement that names no group: write \\\\$");
                };
                out.push_str(&text[groups[group].clone()]);
            }
            _ => out.push(character),
        }
        fits(out.len())?;
    }
    Ok(())
}

/// Returns a pattern of ICU as one of `regex`, or why there is none.
fn translate(pattern: &str, flags: &str) -> std::result::Result<String, &'static str> {
    if pattern.is_empty() || pattern.len() > PATTERN_BYTES_MAX {
        return Err("it is empty or too long");
    }
    if flags.len() > PATTERN_BYTES_MAX || flags.contains(|flag| !"cimn".contains(flag)) {
        return Err("only the flags c, i, m and n are supported");
    }
    let ignores_case = flags.rfind('i') > flags.rfind('c');
    let mut out =
        [if ignores_case { "(?i)" } else { "" }, if flags.contains('m') { "(?mR)" } else { "" }].concat();
    let (mut rest, mut brackets) = (pattern, 0_usize);
    while let Some(character) = rest.chars().next() {
        if let Some((name, after)) = rest.strip_prefix("[:").and_then(|rest| rest.split_once(":]")) {
            out.push_str(named_class(name).ok_or("it has an unknown class")?);
            rest = after;
            continue;
        }
        rest = &rest[character.len_utf8()..];
        match character {
            '\\' => {
                let escaped = rest.chars().next().ok_or("it ends with a backslash")?;
                rest = &rest[escaped.len_utf8()..];
                match escaped {
                    'd' | 'D' | 'w' | 'W' | 's' | 'S' | 'b' | 'B' | 'A' | 'z' | 'n' | 'r' | 't' | 'f'
                    | 'p' | 'P' | 'x' | 'u' => out.extend(['\\', escaped]),
                    _ if escaped.is_ascii_alphanumeric() => {
                        return Err("it has a back-reference or an unusual escape");
                    }
                    _ => out.push_str(&regex_syntax::escape(&escaped.to_string())),
                }
            }
            '[' => {
                brackets += 1;
                // A closing bracket is an ordinary character if it comes first.
                let length =
                    ["]", "^]"].iter().find(|first| rest.starts_with(**first)).map_or(0, |first| first.len());
                out.extend(["[", &rest[..length]]);
                rest = &rest[length..];
            }
            ']' => {
                brackets = brackets.saturating_sub(1);
                out.push(']');
            }
            '~' => out.push_str(r"\~"),
            _ if brackets > 0 => out.push(character),
            '(' if rest.starts_with('?')
                && !["?:", "?i)", "?i:", "?-i)"].iter().any(|known| rest.starts_with(known)) =>
            {
                return Err("it has flags, names or look-around");
            }
            '+' | '*' | '?' | '}' if rest.starts_with('+') && !ends_in_property(&out) => {
                return Err("it has possessive repeats");
            }
            '.' if flags.contains('n') => out.push_str("(?s:.)"),
            '.' => out.push_str(&format!("[^{BREAKS}]")),
            '$' if flags.contains('m') => out.push('$'),
            '$' if !rest.is_empty() && !rest.starts_with([')', '|']) => {
                return Err("it has text after $; for a dollar sign, write \\\\$");
            }
            '$' => out.push_str(&format!(r"(?:\z|(?<end{}>)(?:\r\n|[{BREAKS}])\z)", rest.len())),
            _ => out.push(character),
        }
    }
    Ok(out)
}

/// Returns true inside of the braces of `\p{L}` or `\x{41}`, which are no repeat.
fn ends_in_property(pattern: &str) -> bool {
    pattern.rsplit_once('{').is_some_and(|(before, inside)| {
        !inside.contains('}') && [r"\p", r"\P", r"\x"].iter().any(|escape| before.ends_with(escape))
    })
}

/// In `regex`, classes such as `[:alpha:]` have only the characters of ASCII.
fn named_class(name: &str) -> Option<&'static str> {
    Some(match name {
        "alpha" => r"\p{Alphabetic}",
        "alnum" => r"[\p{Alphabetic}\d]",
        "blank" => r"[\p{Zs}\t]",
        "cntrl" => r"\p{Cc}",
        "digit" => r"\d",
        "graph" => r"[^\s\p{Cc}\p{Cn}]",
        "lower" => r"\p{Lowercase}",
        "print" => r"[^\p{Cc}\p{Cn}\p{Zl}\p{Zp}]",
        "punct" => r"\p{P}",
        "space" => r"\s",
        "upper" => r"\p{Uppercase}",
        "word" => r"\w",
        "xdigit" => r"[\d\p{Hex_Digit}]",
        _ => return None,
    })
}
