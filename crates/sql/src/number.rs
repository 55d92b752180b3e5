//! Exact decimal numbers, and MySQL's ways to read and write numbers as text.
//!
//! In MySQL `0.1 + 0.2 = 0.3` is true, and a sum or a quotient of integers is exact. SQLite has no such type. Ours is a
//! 128-bit integer with 18 digits after the point, which leaves 20 before it. SQLite sees it as 16 bytes that sort in
//! the order of the numbers, so it can compare, group and sort them without our help. What does not fit is an error.

use crate::error::{Error, Result};

/// The digits after the point that every [`Decimal`] has.
pub(crate) const SCALE: u8 = 18;
pub(crate) const ONE: i128 = 10_i128.pow(SCALE as u32);

/// An exact number, in units of 10^-18.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Decimal(pub(crate) i128);

impl Decimal {
    pub(crate) fn from_int(int: i64) -> Self {
        Self(i128::from(int) * ONE)
    }

    /// Returns the result of a checked operation.
    pub(crate) fn checked(units: Option<i128>) -> Result<Self> {
        units.filter(|units| *units != i128::MIN).map(Self).ok_or_else(too_long)
    }

    /// Returns the number that has `scale` of these digits after the point.
    pub(crate) fn new(digits: i128, scale: u8) -> Result<Self> {
        Self::checked(
            SCALE.checked_sub(scale).and_then(|missing| digits.checked_mul(10_i128.pow(missing.into()))),
        )
    }

    /// Reads a number without an exponent, and drops the digits that we have no room for.
    pub(crate) fn parse(text: &str) -> Result<Self> {
        let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
        Self::checked(format!("{whole}{fraction:0<18.18}").parse().ok())
    }

    pub(crate) fn from_bytes(bytes: &[u8]) -> Self {
        Self(i128::from_be_bytes(bytes.try_into().expect("a decimal has 16 bytes")) ^ i128::MIN)
    }

    pub(crate) fn to_bytes(self) -> [u8; 16] {
        (self.0 ^ i128::MIN).to_be_bytes()
    }

    /// Returns the digits up to `scale` places after the point.
    pub(crate) fn digits(self, scale: u8) -> i128 {
        self.0 / 10_i128.pow((SCALE - scale).into())
    }

    pub(crate) fn to_double(self) -> f64 {
        // Converting the integer and then dividing would round twice.
        show_decimal(self.0, SCALE).parse().expect("digits are a number")
    }

    pub(crate) fn times(self, other: Self) -> Result<Self> {
        let ((left, left_scale), (right, right_scale)) = (self.shortest(), other.shortest());
        Self::new(left.checked_mul(right).ok_or_else(too_long)?, left_scale + right_scale)
    }

    /// Divides by a number that is not zero, and stops after `scale` places.
    pub(crate) fn divided(self, by: Self, scale: u8) -> Result<Self> {
        let (mut quotient, mut rest) = (self.0 / by.0, self.0 % by.0);
        for _ in 0..scale {
            rest = rest.checked_mul(10).ok_or_else(too_long)?;
            quotient = quotient
                .checked_mul(10)
                .and_then(|tens| tens.checked_add(rest / by.0))
                .ok_or_else(too_long)?;
            rest %= by.0;
        }
        Self::new(quotient, scale)
    }

    /// Rounds to so many places after the point. A half goes away from zero.
    pub(crate) fn round(self, places: i64) -> Result<Self> {
        Ok(Self::checked(self.0.checked_add(unit(places) / 2 * self.0.signum()))?.truncate(places))
    }

    pub(crate) fn truncate(self, places: i64) -> Self {
        Self(if places < -20 { 0 } else { self.0 - self.0 % unit(places) })
    }

    /// Returns the digits without the zeros at their end, and how many of them follow the point.
    fn shortest(self) -> (i128, u8) {
        let (mut digits, mut scale) = (self.0, SCALE);
        for zeros in [16, 8, 4, 2, 1] {
            let power = 10_i128.pow(u32::from(zeros));
            if scale >= zeros && digits % power == 0 {
                (digits, scale) = (digits / power, scale - zeros);
            }
        }
        (digits, scale)
    }
}

fn unit(places: i64) -> i128 {
    10_i128.pow((18 - places.clamp(-20, 18)) as u32)
}

pub(crate) fn too_long() -> Error {
    Error::unsupported(
        "a DECIMAL with more than 20 digits before the point or 18 after it: use CAST(… AS DOUBLE)",
    )
}

pub(crate) fn show_decimal(digits: i128, scale: u8) -> String {
    let scale = usize::from(scale);
    let mut text = format!("{}{:02$}", if digits < 0 { "-" } else { "" }, digits.unsigned_abs(), scale + 1);
    if scale > 0 {
        text.insert(text.len() - scale, '.');
    }
    text
}

pub(crate) fn show_double(double: f64) -> String {
    if double == 0.0 {
        "0".to_owned()
    } else if double.abs() < 1e-15 || double.abs() >= 1e15 && double.fract() == 0.0 {
        format!("{double:e}")
    } else {
        double.to_string()
    }
}

/// Returns the number at the start of a text, which is what MySQL computes with: `5` of `'5abc'`, and `0` of `'abc'`.
pub(crate) fn numeric_prefix(text: &str) -> &str {
    let text = text.trim_ascii_start();
    let bytes = text.as_bytes();
    let after_sign = |at: usize| at + usize::from(matches!(bytes.get(at), Some(b'+' | b'-')));
    let after_digits = |at: usize| at + bytes[at..].iter().take_while(|byte| byte.is_ascii_digit()).count();
    let mut end = after_digits(after_sign(0));
    if bytes.get(end) == Some(&b'.') {
        end = after_digits(end + 1);
    }
    if !bytes[..end].iter().any(u8::is_ascii_digit) {
        return "0";
    }
    if matches!(bytes.get(end), Some(b'e' | b'E'))
        && bytes.get(after_sign(end + 1)).is_some_and(u8::is_ascii_digit)
    {
        end = after_digits(after_sign(end + 1));
    }
    &text[..end]
}

/// Appends bytes that sort as the number in a text does, however many digits it has. Doubles would not do for this:
/// they have 16 digits, so thousands of ids of 19 digits are the same double.
pub(crate) fn write_sort_key(number: &str, key: &mut Vec<u8>) {
    let unsigned = number.trim_start_matches(['+', '-']);
    let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let digits = [whole, fraction].concat();
    let significant = digits.trim_start_matches('0');
    if significant.is_empty() {
        return key.push(1);
    }
    let exponent = exponent.parse().unwrap_or(if exponent.starts_with('-') { i32::MIN } else { i32::MAX });
    let magnitude = i64::from(exponent) + significant.len() as i64 - fraction.len() as i64;
    let size = (magnitude ^ i64::MIN).to_be_bytes().into_iter();
    let size = size.chain(significant.trim_end_matches('0').bytes()).chain([0]);
    if number.starts_with('-') {
        key.push(0);
        key.extend(size.map(|byte| !byte));
    } else {
        key.push(2);
        key.extend(size);
    }
}
