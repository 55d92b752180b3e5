//! Reads and writes numbers of bytes with their units.

/// The units of sizes, the largest first.
const UNITS: [(&str, u64); 9] = [
    ("TiB", 1 << 40),
    ("TB", 1_000_000_000_000),
    ("GiB", 1 << 30),
    ("GB", 1_000_000_000),
    ("MiB", 1 << 20),
    ("MB", 1_000_000),
    ("KiB", 1 << 10),
    ("kB", 1_000),
    ("B", 1),
];

/// Reads a number of bytes, such as `1000`, `500MB` or `2GiB`.
pub(crate) fn parse_size(text: &str) -> Result<u64, String> {
    let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len()));
    let unit = if unit.is_empty() { "B" } else { unit.trim() };
    let unit = UNITS.iter().find(|(name, _)| name.eq_ignore_ascii_case(unit));
    let size = unit.and_then(|(_, bytes)| number.parse::<u64>().ok()?.checked_mul(*bytes));
    size.ok_or_else(|| "write a whole number with a unit, such as 500MB or 2GiB".to_owned())
}

/// Writes a size in the unit that gives the smallest whole number.
pub(crate) fn size_text(size: u64) -> String {
    let (unit, bytes) = UNITS.into_iter().find(|(_, bytes)| size.is_multiple_of(*bytes)).unwrap_or(("B", 1));
    format!("{}{unit}", size / bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_is_written_as_it_was_read() {
        for text in ["7B", "500MB", "2GiB", "1536MiB", "3TB"] {
            assert_eq!(parse_size(text).map(size_text).as_deref(), Ok(text));
        }
        assert_eq!([parse_size("0"), parse_size("2 kb")], [Ok(0), Ok(2_000)]);
        assert!(
            ["", "GB", "1.5GB", "-1", "2X", "99999999999TiB"].iter().all(|text| parse_size(text).is_err())
        );
    }
}
