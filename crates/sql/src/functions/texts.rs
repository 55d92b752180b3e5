//! Functions of text and of bytes.
//!
//! Positions count from 1, in characters for text and in bytes for bytes. A function that also works on bytes has a
//! twin whose name ends in `_bytes`, which the compiler picks if an argument is binary.

use std::ops::Range;

use super::call::{Arguments, Cell, Function, IntoCell, fits, function};
use crate::collation::Collation;
use crate::error::{Error, Result, refuse};
use crate::value::Type::{Blob, Int, Text};

pub(super) const ALL: &[Function] = &[
    function("length", &[Blob], Int, |a| a.bytes(0).len().cell()),
    function("bit_length", &[Blob], Int, |a| (a.bytes(0).len() * 8).cell()),
    function("char_length", &[Text], Int, |a| a.text(0).chars().count().cell()),
    function("_char_length_bytes", &[Blob], Int, |a| a.bytes(0).len().cell()),
    function("ascii", &[Blob], Int, |a| a.bytes(0).first().map_or(0, |byte| i64::from(*byte)).cell()),
    function("concat", &[Text], Text, |a| a.texts(0).collect::<String>().cell()).repeated(),
    function("_concat_bytes", &[Blob], Blob, |a| {
        (0..a.count()).map(|at| a.bytes(at)).collect::<Vec<_>>().concat().cell()
    })
    .repeated(),
    function("upper", &[Text], Text, |a| change_case(a.text(0), char::to_uppercase)),
    function("lower", &[Text], Text, |a| change_case(a.text(0), char::to_lowercase)),
    function("substring", &[Text, Int, Int], Text, |a| cut_text(a, middle)).optional(),
    function("_substring_bytes", &[Blob, Int, Int], Blob, |a| cut_bytes(a, middle)).optional(),
    function("left", &[Text, Int], Text, |a| cut_text(a, left)),
    function("_left_bytes", &[Blob, Int], Blob, |a| cut_bytes(a, left)),
    function("right", &[Text, Int], Text, |a| cut_text(a, right)),
    function("_right_bytes", &[Blob, Int], Blob, |a| cut_bytes(a, right)),
    function("substring_index", &[Text, Text, Int], Text, substring_index),
    function("locate", &[Text, Text, Int], Int, |a| locate(a.text(0), a.text(1), a.int_or(2, 1))).optional(),
    function("instr", &[Text, Text], Int, |a| locate(a.text(1), a.text(0), 1)),
    function("ltrim", &[Text], Text, |a| a.text(0).trim_start_matches(' ').cell()),
    function("rtrim", &[Text], Text, |a| a.text(0).trim_end_matches(' ').cell()),
    function("_trim_start", &[Text, Text], Text, |a| a.text(0).trim_start_matches(a.text(1)).cell()),
    function("_trim_end", &[Text, Text], Text, |a| a.text(0).trim_end_matches(a.text(1)).cell()),
    function("replace", &[Text, Text, Text], Text, replace),
    function("reverse", &[Text], Text, |a| a.text(0).chars().rev().collect::<String>().cell()),
    function("repeat", &[Text, Int], Text, |a| repeat(a.text(0), a.int(1))),
    function("space", &[Int], Text, |a| repeat(" ", a.int(0))),
    function("lpad", &[Text, Int, Text], Text, |a| pad(a, |text, padding| padding + &text)),
    function("rpad", &[Text, Int, Text], Text, |a| pad(a, |text, padding| text + &padding)),
    function("strcmp", &[Blob, Blob], Int, |a| (a.bytes(0).cmp(a.bytes(1)) as i64).cell()),
    function("find_in_set", &[Text, Text], Int, |a| {
        let (wanted, set) = (a.text(0), a.text(1));
        set.split(',').position(|item| item == wanted && !set.is_empty()).map_or(0, |at| at + 1).cell()
    }),
    function("_hex", &[Blob], Text, |a| hex(a.bytes(0)).cell()),
    function("_hex_int", &[Int], Text, |a| format!("{:X}", a.int(0)).cell()),
    function("unhex", &[Blob], Blob, |a| unhex(a.bytes(0)).cell()),
    function("_text_to_blob", &[Text], Blob, |a| a.bytes(0).to_vec().cell()),
    function("_blob_to_text", &[Blob], Text, |a| {
        str::from_utf8(a.bytes(0))
            .map_err(|_| Error::unreadable("using bytes that are not UTF-8 as text: use HEX()"))
            .cell()
    }),
    // With one character for each byte, the functions of text work on any bytes.
    function("_spell_bytes", &[Blob], Text, |a| {
        a.bytes(0).iter().copied().map(char::from).collect::<String>().cell()
    }),
    function("_unspell_bytes", &[Text], Blob, |a| {
        a.text(0).chars().map(|c| c as u8).collect::<Vec<_>>().cell()
    }),
    function("char", &[Int], Blob, |a| {
        let bytes = (a.int(0) as u32).to_be_bytes();
        bytes[bytes.iter().position(|byte| *byte != 0).unwrap_or(3)..].to_vec().cell()
    }),
    function("_rejoin", &[Text, Blob], Blob, rejoin),
    function("_collation_key", &[Text, Int], Blob, |a| {
        Collation::ALL[a.int(1) as usize].sort_key(a.text(0)).cell()
    }),
    function("_collation_letters", &[Text, Int], Text, |a| {
        Collation::ALL[a.int(1) as usize].letters(a.text(0)).cell()
    }),
    // MIN and MAX compare the key in front, and the text behind it is their result.
    function("_behind_key", &[Blob, Text], Blob, |a| {
        [a.bytes(0), a.bytes(1), &a.bytes(0).len().to_be_bytes()].concat().cell()
    }),
    function("_without_key", &[Blob], Text, |a| {
        let (both, length) = a.bytes(0).split_last_chunk().expect("it ends with the length of the key");
        str::from_utf8(&both[usize::from_be_bytes(*length)..]).map_err(Error::internal).cell()
    }),
];

pub(crate) fn hex(bytes: &[u8]) -> String {
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
    digits.map(|digit| char::from(b"0123456789ABCDEF"[usize::from(digit)])).collect()
}

fn unhex(digits: &[u8]) -> Option<Vec<u8>> {
    let byte = |pair: &[u8]| {
        pair.iter().try_fold(0, |high, low| Some(high * 16 + char::from(*low).to_digit(16)? as u8))
    };
    digits.rchunks(2).rev().map(byte).collect()
}

/// Decodes a list of texts in hexadecimal with commas between them, and joins them with a separator.
fn rejoin(a: Arguments<'_>) -> Result<Cell> {
    let (mut joined, mut separator) = (Vec::new(), &[][..]);
    for item in a.text(0).split(',').filter_map(|item| unhex(item.as_bytes())) {
        fits(joined.len() + separator.len() + item.len())?;
        joined.extend_from_slice(separator);
        joined.extend(item);
        separator = a.bytes(1);
    }
    joined.cell()
}

/// MySQL maps one character to one character, so `ß` stays as it is.
fn change_case<I: ExactSizeIterator<Item = char>>(text: &str, change: fn(char) -> I) -> Result<Cell> {
    let one = |old| {
        Some(change(old))
            .filter(|new| new.len() == 1 || old == 'İ')
            .and_then(|mut new| new.next())
            .unwrap_or(old)
    };
    text.chars().map(one).collect::<String>().cell()
}

/// Picks a part of a value that has the given length.
type Part = fn(Arguments<'_>, i64) -> Range<i64>;

fn left(a: Arguments<'_>, length: i64) -> Range<i64> {
    0..a.int(1).clamp(0, length)
}

fn right(a: Arguments<'_>, length: i64) -> Range<i64> {
    length - a.int(1).clamp(0, length)..length
}

fn middle(a: Arguments<'_>, length: i64) -> Range<i64> {
    let start = if a.int(1) < 0 { length + a.int(1) } else { a.int(1) - 1 };
    if (0..length).contains(&start) {
        start..start + a.int_or(2, length).clamp(0, length - start)
    } else {
        0..0
    }
}

fn cut_text(a: Arguments<'_>, part: Part) -> Result<Cell> {
    let characters = a.text(0).chars();
    let part = part(a, characters.clone().count() as i64);
    characters.take(part.end as usize).skip(part.start as usize).collect::<String>().cell()
}

fn cut_bytes(a: Arguments<'_>, part: Part) -> Result<Cell> {
    let part = part(a, a.bytes(0).len() as i64);
    a.bytes(0)[part.start as usize..part.end as usize].to_vec().cell()
}

fn substring_index(a: Arguments<'_>) -> Result<Cell> {
    let (text, separator, count) = (a.text(0), a.text(1), a.int(2));
    let mut found = text.match_indices(separator).map(|found| found.0);
    if i32::try_from(count).is_err() {
        refuse("SUBSTRING_INDEX with a count of more than 32 bits")
    } else if separator.is_empty() || count == 0 {
        "".cell()
    } else if count > 0 {
        found.nth(count as usize - 1).map_or(text, |at| &text[..at]).cell()
    } else {
        let from_start = found.clone().count().checked_sub(count.unsigned_abs() as usize);
        from_start.and_then(|nth| found.nth(nth)).map_or(text, |at| &text[at + separator.len()..]).cell()
    }
}

fn locate(wanted: &str, text: &str, from: i64) -> Result<Cell> {
    if wanted.is_empty() && from > 1 {
        return refuse("LOCATE of an empty text from a position");
    }
    let search = || {
        let skipped = usize::try_from(from).ok()?.checked_sub(1)?;
        let start = text.char_indices().map(|(at, _)| at).chain([text.len()]).nth(skipped)?;
        Some(text[..start + text[start..].find(wanted)?].chars().count() + 1)
    };
    search().unwrap_or(0).cell()
}

fn replace(a: Arguments<'_>) -> Result<Cell> {
    let (text, old, new) = (a.text(0), a.text(1), a.text(2));
    if old.is_empty() {
        return text.cell();
    }
    fits(text.matches(old).count() * new.len())?;
    text.replace(old, new).cell()
}

fn repeat(text: &str, times: i64) -> Result<Cell> {
    let times = if text.is_empty() { 0 } else { times.max(0) as usize };
    fits(text.len().saturating_mul(times))?;
    text.repeat(times).cell()
}

fn pad(a: Arguments<'_>, join: fn(String, String) -> String) -> Result<Cell> {
    let Ok(length) = usize::try_from(a.int(1)) else { return Ok(Cell::Null) };
    let text: String = a.text(0).chars().take(fits(length)?).collect();
    let missing = length - text.chars().count();
    if missing > 0 && a.text(2).is_empty() {
        return "".cell();
    }
    join(text, a.text(2).chars().cycle().take(missing).collect()).cell()
}
