//! Replaces what is different each time a command runs: ids of tasks, and times.
//!
//! A page can then show real ones, which are easier to read than `...`. Spaces count as one, because a longer time
//! makes a column of a table wider.

/// Replaces each time in a line of output by a fixed word, and each id by another one. So the output of a command
/// can be compared with an earlier one, although times and ids are different.
pub(super) fn line(text: &str) -> String {
    let words: Vec<String> = text.split_whitespace().map(word).collect();
    let mut steady: Vec<&str> = Vec::new();
    let mut rest = &words[..];
    while let Some(first) = rest.first() {
        let next = rest.get(1).map_or("", String::as_str);
        let length = match (bare(first), bare(next)) {
            ("now", _) => 1,
            ("in", span) | (span, "ago") if is_span(span) => 2,
            _ => 0,
        };
        steady.push(if length == 0 { first } else { "WHEN" });
        rest = &rest[length.max(1)..];
    }
    steady.join(" ")
}

/// Returns a word without the parentheses and punctuation around it.
fn bare(word: &str) -> &str {
    word.trim_matches(|c: char| "(),;".contains(c))
}

/// Returns whether a word is a duration in one unit, such as `15h`.
fn is_span(word: &str) -> bool {
    let number = word.trim_end_matches(['s', 'm', 'h', 'd']);
    number.len() + 1 == word.len() && number.bytes().all(|byte| byte.is_ascii_digit())
}

/// Replaces ids and full times in a word by fixed texts. These begin with the same two characters as real ones, so
/// that a pattern such as `01...` still matches.
fn word(text: &str) -> String {
    let is_part = |c: char| c.is_ascii_alphanumeric() || "-:.+".contains(c);
    let mut steady = String::new();
    let mut rest = text;
    while !rest.is_empty() {
        let (part, others) = rest.split_at(rest.find(|c| !is_part(c)).unwrap_or(rest.len()));
        let (id, end) = part.split_at(part.len().min(26));
        let is_time = part.len() >= 20 && part.starts_with("20") && part.contains('T');
        if is_time {
            steady.push_str("20TIME");
        } else if id.len() == 26
            && id.starts_with("01")
            && !end.starts_with(|c: char| c.is_ascii_alphanumeric())
        {
            steady.push_str("01ID");
            steady.push_str(end);
        } else {
            steady.push_str(part);
        }
        let (gap, others) = others.split_at(others.find(is_part).unwrap_or(others.len()));
        steady.push_str(gap);
        rest = others;
    }
    steady
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_and_times_are_equal_and_nothing_else() {
        let json = r#"{"id":"01ma3k5v7n00000400000000ab","due":"2026-12-22T14:00:00.123Z","of":3}"#;
        assert_eq!(line(json), r#"{"id":"01ID","due":"20TIME","of":3}"#);
        assert_eq!(line("error: 01ma3k5v7n00000400000000ab: gone"), "error: 01ID: gone");
        assert_eq!(line("mail   12s ago  x"), line("mail  now  x"));
        assert_eq!(line("next  2026-12-22T08:00:00+01:00 (in 15h)"), "next 20TIME WHEN");
        assert_eq!(line("wait 5s, doubling up to 10m"), "wait 5s, doubling up to 10m");
        assert_eq!(line("ärger in Kiel"), "ärger in Kiel");
    }
}
