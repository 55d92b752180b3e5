//! Values and their types, as they enter the engine from a source and leave it for a client.
//!
//! A value borrows its text, so a row travels from the storage to the socket with few copies. The type of a result
//! column is known before the first row is read, and every value of the column has that type or is NULL.

use std::io::Write;

use crate::calendar::{self, CivilDateTime};
use crate::number;

/// The type of a column or of an expression.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Type {
    /// The type of the literal NULL.
    Null,
    /// A signed BIGINT.
    Int,
    /// A DOUBLE.
    Double,
    /// An exact number, with this many digits after the point.
    Decimal(u8),
    /// Text in utf8mb4, compared byte by byte.
    Text,
    /// Bytes.
    Blob,
    /// A JSON document. Its values are [`Value::Text`].
    Json,
    /// A day.
    Date,
    /// A time in UTC, shown with this many digits of a second.
    DateTime(u8),
    /// A time of day or a duration, shown with this many digits of a second.
    Time(u8),
}

/// One cell of a row, or one parameter of a prepared statement.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Value<'a> {
    /// NULL.
    Null,
    /// An integer.
    Int(i64),
    /// A floating-point number.
    Double(f64),
    /// An exact number, as its digits and how many of them follow the point: 3.50 is `Decimal(350, 2)`.
    Decimal(i128, u8),
    /// Text or JSON.
    Text(&'a str),
    /// Bytes.
    Blob(&'a [u8]),
    /// A DATETIME or a DATE, in microseconds since 1970 in UTC.
    DateTime(i64),
    /// A TIME, in microseconds. It may be negative or longer than a day.
    Time(i64),
}

impl Value<'_> {
    /// Appends the value as MySQL shows it in a column of type `ty`. Appends nothing for NULL.
    pub fn write_text(&self, ty: Type, out: &mut Vec<u8>) {
        let digits = match ty {
            Type::DateTime(digits) | Type::Time(digits) => digits,
            _ => 6,
        };
        match *self {
            Self::Null => {}
            Self::Int(int) => write!(out, "{int}").expect("a vector takes all bytes"),
            Self::Double(double) => out.extend(number::show_double(double).bytes()),
            Self::Decimal(units, scale) => out.extend(number::show_decimal(units, scale).bytes()),
            Self::Text(text) => out.extend_from_slice(text.as_bytes()),
            Self::Blob(bytes) => out.extend_from_slice(bytes),
            Self::DateTime(micros) if ty == Type::Date => CivilDateTime::from_micros(micros).write_date(out),
            Self::DateTime(micros) => CivilDateTime::from_micros(micros).write(digits, out),
            Self::Time(micros) => calendar::write_time(micros, digits, out),
        }
    }
}

/// A column of a result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Column {
    /// The alias, or else the expression as the statement spelled it.
    pub name: String,
    /// The type of all its values.
    pub ty: Type,
}
