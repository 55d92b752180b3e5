//! Encodes what the server sends: greetings, OK and error packets, columns and rows.
//!
//! The rows of a plain query are text. Those of a prepared statement are binary: numbers and times have fixed forms,
//! and a bitmap says which values are NULL.

use z4_sql::{CivilDateTime, Column, Error, Result, SERVER_VERSION, Session, Type, Value};

use super::decode::{capability, field};
use crate::errno;

/// A payload of this size or more continues in the next packet.
pub(crate) const PAYLOAD_MAX: usize = 0xff_ffff;
/// Clients decode a value by the character set of its column. Some return bytes for `utf8mb4_bin`, so we name
/// `utf8mb4_general_ci` here, although texts are compared byte by byte.
const UTF8: u8 = 45;
const BINARY: u8 = 63;
const FLAG_BLOB: u8 = 16;
const FLAG_BINARY: u8 = 128;
/// Transactions have no effect, but some drivers check that BEGIN sets this.
const STATUS_IN_TRANSACTION: u8 = 1;
const STATUS_AUTOCOMMIT: u8 = 2;
/// Another result follows, because the query has more statements.
pub(crate) const STATUS_MORE_RESULTS: u8 = 8;
/// The number of decimals of a column that has no fixed number.
const ANY_DECIMALS: u8 = 31;

/// Whole packets, ready to be sent.
#[derive(Default)]
pub(crate) struct Packets {
    pub(crate) bytes: Vec<u8>,
    /// The number of the next packet.
    pub(crate) sequence: u8,
}

/// Returns the status flags that OK and EOF packets have.
pub(crate) fn status(session: &Session) -> u8 {
    u8::from(session.autocommit()) * STATUS_AUTOCOMMIT
        + u8::from(session.in_transaction()) * STATUS_IN_TRANSACTION
}

impl Packets {
    pub(crate) fn starting_at(sequence: u8) -> Self {
        Self { bytes: Vec::new(), sequence }
    }

    /// Adds the payload that `write` appends, in as many packets as it needs.
    pub(crate) fn packet<T>(&mut self, write: impl FnOnce(&mut Vec<u8>) -> T) -> T {
        let mut start = self.bytes.len();
        self.bytes.extend([0; 4]);
        let written = write(&mut self.bytes);
        loop {
            let length = (self.bytes.len() - start - 4).min(PAYLOAD_MAX);
            let header = length as u32 | u32::from(self.sequence) << 24;
            self.bytes[start..start + 4].copy_from_slice(&header.to_le_bytes());
            self.sequence = self.sequence.wrapping_add(1);
            if length < PAYLOAD_MAX {
                return written;
            }
            start += 4 + length;
            self.bytes.splice(start..start, [0; 4]);
        }
    }

    /// Adds a payload that consists of these parts.
    pub(crate) fn parts(&mut self, parts: &[&[u8]]) {
        self.packet(|out| parts.iter().for_each(|part| out.extend_from_slice(part)));
    }

    pub(crate) fn greeting(&mut self, connection: u32, challenge: &[u8; 20], method: &str, offers_tls: bool) {
        let capabilities = (capability::OURS | if offers_tls { capability::TLS } else { 0 }).to_le_bytes();
        self.packet(|out| {
            out.push(10);
            out.extend(SERVER_VERSION.bytes().chain([0]));
            out.extend(connection.to_le_bytes());
            out.extend(challenge[..8].iter().chain(&[0]));
            out.extend(&capabilities[..2]);
            out.extend([UTF8, STATUS_AUTOCOMMIT, 0]);
            out.extend(&capabilities[2..]);
            out.push(challenge.len() as u8 + 1);
            out.extend([0; 10]);
            out.extend(challenge[8..].iter().chain(&[0]));
            out.extend(method.bytes().chain([0]));
        });
    }

    /// Asks the client for another proof of its password.
    pub(crate) fn switch(&mut self, challenge: &[u8; 20], method: &str) {
        self.parts(&[&[0xfe], method.as_bytes(), &[0], challenge, &[0]]);
    }

    pub(crate) fn ok(&mut self, status: u8) {
        self.parts(&[&[0, 0, 0, status, 0, 0, 0]]);
    }

    pub(crate) fn eof(&mut self, status: u8) {
        self.parts(&[&[0xfe, 0, 0, status, 0]]);
    }

    pub(crate) fn error(&mut self, error: &Error) {
        // The message can quote a part of the statement.
        let message: String = error.message.chars().take(1_000).collect();
        self.parts(&[&[0xff], &error.code.to_le_bytes(), b"#", error.state.as_bytes(), message.as_bytes()]);
    }

    /// Describes a prepared statement.
    pub(crate) fn prepared(&mut self, id: u32, parameters: u16, columns: &[Column], status: u8) {
        self.parts(&[
            &[0],
            &id.to_le_bytes(),
            &(columns.len() as u16).to_le_bytes(),
            &parameters.to_le_bytes(),
            &[0; 3],
        ]);
        self.columns(&vec![Column { name: "?".to_owned(), ty: Type::Text }; parameters.into()], status);
        self.columns(columns, status);
    }

    /// Begins a result.
    pub(crate) fn head(&mut self, columns: &[Column], status: u8) {
        self.packet(|out| put_length(out, columns.len()));
        self.columns(columns, status);
    }

    /// Lists the columns of a table, each with NULL as its default.
    pub(crate) fn fields(&mut self, table: &str, columns: &[Column], status: u8) {
        for column in columns {
            self.packet(|out| {
                put_column(out, table, column);
                out.push(0xfb);
            });
        }
        self.eof(status);
    }

    fn columns(&mut self, columns: &[Column], status: u8) {
        for column in columns {
            self.packet(|out| put_column(out, "", column));
        }
        if !columns.is_empty() {
            self.eof(status);
        }
    }

    pub(crate) fn text_row(&mut self, types: &[Type], values: &[Value<'_>]) {
        self.packet(|out| types.iter().zip(values).for_each(|(ty, value)| put_text(out, *ty, value)));
    }

    pub(crate) fn binary_row(&mut self, types: &[Type], values: &[Value<'_>]) -> Result<()> {
        self.packet(|out| {
            // A zero, and then the bitmap, whose first two bits are not used.
            let nulls = out.len() + 1;
            out.resize(nulls + (values.len() + 2).div_ceil(8), 0);
            for (bit, (ty, value)) in (2..).zip(types.iter().zip(values)) {
                match value {
                    Value::Null => out[nulls + bit / 8] |= 1 << (bit % 8),
                    value => put_binary(out, *ty, value)?,
                }
            }
            Ok(())
        })
    }
}

fn put_column(out: &mut Vec<u8>, table: &str, column: &Column) {
    let fraction = |digits: u8| if digits == 0 { 0 } else { u32::from(digits) + 1 };
    let (ty, length, decimals) = match column.ty {
        Type::Null => (field::NULL, 0, 0),
        Type::Int => (field::LONGLONG, 20, 0),
        Type::Double => (field::DOUBLE, 22, ANY_DECIMALS),
        Type::Decimal(scale) => (field::DECIMAL, 40, scale),
        Type::Text => (field::VAR_STRING, 65_532, 0),
        Type::Blob => (field::BLOB, PAYLOAD_MAX as u32, 0),
        Type::Json => (field::JSON, PAYLOAD_MAX as u32, 0),
        Type::Date => (field::DATE, 10, 0),
        Type::DateTime(digits) => (field::DATETIME, 19 + fraction(digits), digits),
        Type::Time(digits) => (field::TIME, 10 + fraction(digits), digits),
    };
    let (characters, flags) = match column.ty {
        Type::Text | Type::Json => (UTF8, 0),
        Type::Blob => (BINARY, FLAG_BINARY | FLAG_BLOB),
        _ => (BINARY, FLAG_BINARY),
    };
    for text in ["def", "", table, table, &column.name, &column.name] {
        put_bytes(out, text.as_bytes());
    }
    out.extend([12, characters, 0]);
    out.extend(length.to_le_bytes());
    out.extend([ty, flags, 0, decimals, 0, 0]);
}

fn put_text(out: &mut Vec<u8>, ty: Type, value: &Value<'_>) {
    match value {
        Value::Null => out.push(0xfb),
        Value::Text(text) => put_bytes(out, text.as_bytes()),
        Value::Blob(bytes) => put_bytes(out, bytes),
        short => {
            let start = out.len();
            out.push(0);
            short.write_text(ty, out);
            let length = out.len() - start - 1;
            assert!(length <= 250, "the length of a number or a time fits into one byte");
            out[start] = length as u8;
        }
    }
}

fn put_binary(out: &mut Vec<u8>, ty: Type, value: &Value<'_>) -> Result<()> {
    match (ty, *value) {
        (Type::Int, Value::Int(int)) => out.extend(int.to_le_bytes()),
        (Type::Double, Value::Double(double)) => out.extend(double.to_le_bytes()),
        (Type::Date | Type::DateTime(_), Value::DateTime(micros)) => {
            let CivilDateTime { year, month, day, hour, minute, second, micro } =
                CivilDateTime::from_micros(micros);
            out.push(if ty == Type::Date { 4 } else { 11 });
            out.extend([year, year >> 8, month, day].map(|part| part as u8));
            if ty != Type::Date {
                out.extend([hour, minute, second].map(|part| part as u8));
                out.extend((micro as u32).to_le_bytes());
            }
        }
        (Type::Time(_), Value::Time(micros)) => {
            let (seconds, micro) = (micros.unsigned_abs() / 1_000_000, micros.unsigned_abs() % 1_000_000);
            out.extend([12, u8::from(micros < 0)]);
            out.extend(((seconds / 86_400) as u32).to_le_bytes());
            out.extend([seconds / 3_600 % 24, seconds / 60 % 60, seconds % 60].map(|part| part as u8));
            out.extend((micro as u32).to_le_bytes());
        }
        (Type::Decimal(_) | Type::Text | Type::Json | Type::Blob, _) => put_text(out, ty, value),
        _ => return Err(errno::internal(format!("a column of type {ty:?} has a value of another type"))),
    }
    Ok(())
}

fn put_length(out: &mut Vec<u8>, length: usize) {
    let (first, more) = match length {
        ..=250 => return out.push(length as u8),
        251..=0xffff => (252, 2),
        0x1_0000..=0xff_ffff => (253, 3),
        _ => (254, 8),
    };
    out.push(first);
    out.extend(&(length as u64).to_le_bytes()[..more]);
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_length(out, bytes.len());
    out.extend_from_slice(bytes);
}
