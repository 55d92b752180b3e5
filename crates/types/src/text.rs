//! Small functions on texts that several crates need.

use std::borrow::Cow;

/// Returns the first `max` bytes of a text, or fewer if that would cut a character in half.
#[inline]
#[must_use]
pub fn cut(text: &str, max: usize) -> &str {
    let mut end = text.len().min(max);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    &text[..end]
}

/// Shortens a text to `max` bytes by leaving out its middle, and says so there. Some languages put what matters at the
/// beginning of a stack trace, and others at its end.
///
/// ```
/// let long = format!("first{}last", "é".repeat(100));
/// assert_eq!(z4_types::cut_middle(&long, 40), "firsté\n[… 196 bytes left out]\nélast");
/// ```
#[must_use]
pub fn cut_middle(text: &str, max: usize) -> Cow<'_, str> {
    if text.len() <= max {
        return text.into();
    }

    let mark = |bytes: usize| format!("\n[… {bytes} bytes left out]\n");
    let Some(room) = max.checked_sub(mark(text.len()).len()) else { return cut(text, max).into() };
    let head = cut(text, room / 2);
    let tail = (text.len() - (room - head.len())..).find_map(|at| text.get(at..)).unwrap_or_default();
    format!("{head}{}{tail}", mark(text.len() - head.len() - tail.len())).into()
}

/// Returns how many letters must be added, removed or changed to turn `a` into `b` (Levenshtein distance).
#[must_use]
pub fn edit_distance(a: &str, b: &str) -> usize {
    let b: Vec<char> = b.chars().collect();
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (at, letter) in a.chars().enumerate() {
        let mut diagonal = row[0];
        row[0] = at + 1;
        for (column, other) in b.iter().enumerate() {
            let above = row[column + 1];
            let changed = diagonal + usize::from(letter != *other);
            row[column + 1] = changed.min(above + 1).min(row[column] + 1);
            diagonal = above;
        }
    }
    row[b.len()]
}

/// Returns bytes as hexadecimal text in lower case.
#[must_use]
pub fn hex(bytes: &[u8]) -> String {
    bytes
        .iter()
        .flat_map(|byte| [byte >> 4, byte & 15])
        .filter_map(|digit| char::from_digit(digit.into(), 16))
        .collect()
}

/// Returns the bytes of hexadecimal text, or `None` if it is something else.
#[must_use]
pub fn unhex(text: &str) -> Option<Vec<u8>> {
    let digit = |byte: u8| char::from(byte).to_digit(16).and_then(|digit| u8::try_from(digit).ok());
    if !text.len().is_multiple_of(2) {
        return None;
    }
    text.as_bytes().as_chunks().0.iter().map(|&[high, low]| Some(digit(high)? << 4 | digit(low)?)).collect()
}

/// Returns 128 bits in the form of a UUID.
#[must_use]
pub fn uuid(bits: u128) -> String {
    let digits = format!("{bits:032x}");
    [0..8, 8..12, 12..16, 16..20, 20..32].map(|part| &digits[part]).join("-")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_are_cut_at_character_boundaries() {
        assert_eq!([cut("abc", 3), cut("abc", 2), cut("aé", 2), cut("é", 1)], ["abc", "ab", "a", ""]);
    }
}
