//! Counts, and the numbers that come before a unit.

/// How many digits may follow the point. Nine are enough for the nanoseconds of a duration in JSON.
const DECIMALS_MAX: usize = 9;

/// Returns a whole number with commas between thousands: `12,345`.
#[must_use]
pub fn count(number: u64) -> String {
    match number {
        ..1_000 => number.to_string(),
        _ => format!("{},{:03}", count(number / 1_000), number % 1_000),
    }
}

/// Returns a number with its noun: `1 task`, `2,000 tasks`.
#[must_use]
pub fn things(number: u64, noun: &str) -> String {
    let plural = if number == 1 { "" } else { "s" };
    format!("{} {noun}{plural}", count(number))
}

/// Reads a whole number, with or without commas between thousands.
#[must_use]
pub fn parse_count(text: &str) -> Option<u64> {
    without_commas(text.trim())?.parse().ok()
}

/// Returns `None` if a comma does not separate thousands. Whoever writes `1,5` or `0,500` means a fraction.
fn without_commas(text: &str) -> Option<String> {
    let Some((first, others)) = text.split_once(',') else { return Some(text.to_owned()) };
    let begins_well = (1..=3).contains(&first.len()) && !first.starts_with('0');
    let are_thousands = others.split(',').all(|group| group.len() == 3);
    (begins_well && are_thousands).then(|| text.replace(',', ""))
}

/// A number such as `1,500` or `1.5`. It is not a float, so that `1.1s` is exactly 1,100 milliseconds.
pub(super) struct Decimal {
    /// All digits, without the point.
    digits: String,
    /// How many of them follow the point.
    decimals: u32,
}

impl Decimal {
    /// Reads the number at the start of `text`. Also returns what follows it, without leading spaces.
    pub(super) fn split(text: &str) -> Option<(Self, &str)> {
        let rest = text.trim_start_matches(|c| matches!(c, '0'..='9' | ',' | '.'));
        let number = &text[..text.len() - rest.len()];
        let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
        let is_fraction = (1..=DECIMALS_MAX).contains(&fraction.len()) && !fraction.contains([',', '.']);
        if whole.is_empty() || !is_fraction {
            return None;
        }

        let digits = without_commas(whole)? + fraction;
        Some((Self { digits, decimals: fraction.len() as u32 }, rest.trim_start()))
    }

    /// Multiplies by `unit`, and rounds up so that no delay gets shorter. Returns `None` if that is too large.
    pub(super) fn times(&self, unit: u64) -> Option<u64> {
        let scaled = self.digits.parse::<u128>().ok()?.checked_mul(unit.into())?;
        scaled.div_ceil(10_u128.pow(self.decimals)).try_into().ok()
    }
}
