//! Numbers of bytes as text: `500MB` and `1.5 GiB`.

use super::number::{Decimal, parse_count};

/// The units with their bytes, the largest first.
const UNITS: [(&str, u64); 11] = [
    ("EiB", 1 << 60),
    ("PiB", 1 << 50),
    ("TiB", 1 << 40),
    ("TB", 1_000_000_000_000),
    ("GiB", 1 << 30),
    ("GB", 1_000_000_000),
    ("MiB", 1 << 20),
    ("MB", 1_000_000),
    ("KiB", 1 << 10),
    ("kB", 1_000),
    BYTE,
];
const BYTE: (&str, u64) = ("B", 1);

/// A text is not a size.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("is not a size; write a number with a unit, such as 500MB or 2GiB")]
pub struct InvalidSize;

/// Reads a number of bytes, such as `1000`, `500MB` or `1.5 GiB`. The case of the unit does not matter.
///
/// # Errors
/// If the text is something else, or the size does not fit into 64 bits.
pub fn parse_size(text: &str) -> Result<u64, InvalidSize> {
    if let Some(bytes) = parse_count(text) {
        return Ok(bytes);
    }

    let text = text.trim();
    let (number, unit) = Decimal::split(text.strip_prefix('+').unwrap_or(text)).ok_or(InvalidSize)?;
    let (_, bytes) =
        UNITS.into_iter().find(|(name, _)| name.eq_ignore_ascii_case(unit)).ok_or(InvalidSize)?;
    number.times(bytes).ok_or(InvalidSize)
}

/// Returns the exact size, in the largest unit that divides it: `1536MiB`.
#[must_use]
pub fn size_text(size: u64) -> String {
    let dividing = UNITS.into_iter().find(|(_, bytes)| size > 0 && size.is_multiple_of(*bytes));
    let (unit, bytes) = dividing.unwrap_or(BYTE);
    format!("{}{unit}", size / bytes)
}

/// Returns a measured size, rounded: `1.5 KiB`, `50 GiB`.
#[must_use]
pub fn rough_size(size: u64) -> String {
    let largest = UNITS.into_iter().find(|(_, bytes)| bytes.is_power_of_two() && size >= *bytes);
    let (unit, bytes) = largest.unwrap_or(BYTE);
    let number = size as f64 / bytes as f64;
    let decimals = usize::from(bytes > 1 && number < 10.0);
    format!("{number:.decimals$} {unit}")
}
