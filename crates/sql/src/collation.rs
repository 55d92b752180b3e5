//! The collations that ignore case, which a statement asks for with COLLATE.
//!
//! Our columns compare byte by byte. To compare two texts in another collation, we make a key of each, and compare the
//! keys. A key has the letters of its text without their case, and in most collations without their accents.
//!
//! # Caveats
//! - MySQL has a table with a weight for each character, and we have only the rules of Unicode and a few exceptions.
//!   They agree on ASCII, and nearly everywhere on Latin, Greek and Cyrillic letters. Other characters sort by their
//!   numbers here, and so do the accents of one letter.

use unicode_normalization::char::{decompose_canonical, decompose_compatible};

use crate::error::{Result, refuse};
use crate::functions::fits;
use crate::running;

/// The order of signs, digits and three alphabets in the Unicode Collation Algorithm.
const ORDER: &str = "\t\n\x0b\x0c\r _-,;:!?.·'\"()[]{}@*/\\&#%`^+÷×<=>|~$0123456789\
    aæbcdđðefghħiıjklłmnŋoøpqĸrstŧuvwxyzþαβγδεζηθικλμνξοπρστυφχψωабвгдђеєжзѕиійјклљмнњопрстћуфхцчџшщъыьэюя";

/// The names and numbers that MySQL has for the collations in [`Collation::ALL`].
pub(crate) const NAMES: [(&str, u16); 4] = [
    ("utf8mb4_general_ci", 45),
    ("utf8mb4_unicode_ci", 224),
    ("utf8mb4_0900_ai_ci", 255),
    ("utf8mb4_0900_as_ci", 305),
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Collation {
    /// Compares letter by letter, so `ß` is `s`. It ignores spaces at the end.
    General,
    /// Follows Unicode, so `ß` is `ss`. It ignores spaces at the end.
    Unicode,
    /// The same, but spaces at the end count. This is the default of MySQL 8.
    WithoutAccents,
    /// The same, but accents count too.
    WithAccents,
}

impl Collation {
    /// A function gets a collation as its index in this list.
    pub(crate) const ALL: [Self; 4] = [Self::General, Self::Unicode, Self::WithoutAccents, Self::WithAccents];

    /// Returns the collation with this name, or `None` for one that compares bytes.
    pub(crate) fn named(name: &str) -> Result<Option<Self>> {
        let full = name.to_lowercase().replace("utf8_", "utf8mb4_").replace("utf8mb3_", "utf8mb4_");
        match NAMES.iter().position(|known| known.0 == full) {
            Some(at) => Ok(Some(Self::ALL[at])),
            None if full == "utf8mb4_bin" || full == "utf8mb4_0900_bin" => Ok(None),
            None => refuse(format!("the collation {name}: use utf8mb4_0900_ai_ci or utf8mb4_bin")),
        }
    }

    /// Returns bytes that sort as the text does. No key is the beginning of another.
    ///
    /// One character can decompose into 18, so this fails as soon as the key is larger than a value may be.
    pub(crate) fn sort_key(self, text: &str) -> Result<Vec<u8>> {
        let text =
            if matches!(self, Self::General | Self::Unicode) { text.trim_end_matches(' ') } else { text };
        let weight = |letter: char| match self {
            // MySQL has this letter directly after the one that it is made of.
            Self::General if letter == 'Й' => 'И' as usize * 2 + 1,
            Self::General => letter as usize * 2,
            _ => 1 + ORDER.find(letter).unwrap_or(ORDER.len() + letter as usize),
        };
        let push =
            |key: &mut Vec<u8>, weight: usize| key.extend_from_slice(&(weight as u32).to_be_bytes()[1..]);

        let mut key = Vec::new();
        for c in text.chars() {
            let letters = self.base(c);
            running::spend(1 + letters.len())?;
            fits(key.len())?;
            for letter in letters {
                push(&mut key, weight(letter) + 1);
            }
        }
        push(&mut key, 0);

        if self == Self::WithAccents {
            for c in text.chars() {
                running::spend(1)?;
                fits(key.len())?;
                decompose_compatible(small(c), |part| push(&mut key, part as usize + 1));
            }
            push(&mut key, 0);
        }
        Ok(key)
    }

    /// Returns the text with one character for each of its own, for LIKE.
    pub(crate) fn letters(self, text: &str) -> Result<String> {
        let letter = |c: char| match self.base(c)[..] {
            // A sign must not turn into a wildcard.
            [base] if base.is_alphanumeric() && self != Self::WithAccents => base,
            _ => small(c),
        };
        text.chars().map(|c| running::spend(1).map(|()| letter(c))).collect()
    }

    /// Returns what is left of a character without its case and its accents.
    fn base(self, c: char) -> Vec<char> {
        let mut parts = Vec::new();
        let mut keep = |part: char| parts.extend((!is_ignored(part)).then(|| small(part)));
        match (self, small(c)) {
            // Cyrillic has this as a letter of its own.
            (_, 'й') => return vec![if self == Self::General { 'Й' } else { 'й' }],
            (Self::General, 'ß') => return vec!['S'],
            (Self::General, _) => {
                decompose_canonical(c, keep);
                return vec![capital(if let [only] = parts[..] { only } else { c })];
            }
            (_, 'ß') => "ss".chars().for_each(keep),
            (_, 'œ') => "oe".chars().for_each(keep),
            (_, 'ґ') => keep('г'),
            (Self::Unicode, _) => decompose_compatible(c, keep),
            (_, 'æ') => "ae".chars().for_each(keep),
            (_, 'ø') => keep('o'),
            (_, 'đ' | 'ð') => keep('d'),
            (_, 'ħ') => keep('h'),
            (_, 'ł') => keep('l'),
            _ => decompose_compatible(c, keep),
        }
        parts
    }
}

/// Returns true for accents, and for control characters other than white space.
fn is_ignored(c: char) -> bool {
    matches!(c, '\u{300}'..='\u{36f}' | '\u{fe00}'..='\u{fe0f}') || c.is_control() && !c.is_whitespace()
}

fn small(c: char) -> char {
    if c == 'ς' { 'σ' } else { c.to_lowercase().next().unwrap_or(c) }
}

fn capital(c: char) -> char {
    Some(c.to_uppercase()).filter(|upper| upper.len() == 1).and_then(|mut upper| upper.next()).unwrap_or(c)
}
