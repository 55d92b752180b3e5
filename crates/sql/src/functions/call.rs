//! How a function is declared and called, and how SQLite holds the values of each type.
//!
//! | type | in SQLite |
//! |---|---|
//! | BIGINT, DOUBLE, text, bytes | the same |
//! | DECIMAL | 16 bytes that sort as the numbers do |
//! | DATE, DATETIME, TIME | an integer of microseconds |
//! | JSON | text that is known to be valid |

use std::borrow::Cow;

pub(crate) use rusqlite::types::Value as Cell;
use rusqlite::types::ValueRef;

use crate::error::{Error, Result};
use crate::number::Decimal;
use crate::running;
use crate::value::{Type, Value};

/// The size of the largest value. Several payloads fit, and no function takes long over it.
pub(crate) const VALUE_BYTES_MAX: usize = 8 << 20;

/// A call that handles more bytes than this asks whether the statement must end.
const CHECK_BYTES: usize = 1024;

/// The types of arguments that take any number of digits.
pub(super) const DECIMAL: Type = Type::Decimal(18);
pub(super) const DATETIME: Type = Type::DateTime(6);
pub(super) const TIME: Type = Type::Time(6);

type Body = fn(Arguments<'_>) -> Result<Cell>;

pub(crate) struct Function {
    pub(crate) name: &'static str,
    /// The types of the arguments. The last one also holds for any further arguments.
    pub(crate) takes: &'static [Type],
    /// The smallest and the largest number of arguments.
    pub(crate) arity: (usize, usize),
    pub(crate) gives: Type,
    body: Body,
}

pub(super) const fn function(
    name: &'static str,
    takes: &'static [Type],
    gives: Type,
    body: Body,
) -> Function {
    Function { name, takes, arity: (takes.len(), takes.len()), gives, body }
}

impl Function {
    /// Makes the last argument optional.
    pub(super) const fn optional(mut self) -> Self {
        self.arity.0 -= 1;
        self
    }

    /// Lets the last argument repeat.
    pub(super) const fn repeated(mut self) -> Self {
        self.arity.1 = usize::MAX;
        self
    }

    pub(crate) fn call(&self, values: &[ValueRef<'_>]) -> Result<Cell> {
        if values.iter().any(|value| matches!(value, ValueRef::Null)) {
            return Ok(Cell::Null);
        }
        let taken = fits(values.iter().map(|value| bytes(*value).len()).sum())?;
        let result = (self.body)(Arguments(values))?;
        if taken + bytes(borrow(&result)).len() > CHECK_BYTES {
            running::check()?;
        }
        Ok(result)
    }
}

/// Returns the size if a value may have it. Functions ask before they allocate.
pub(crate) fn fits(bytes: usize) -> Result<usize> {
    if bytes > VALUE_BYTES_MAX {
        return Err(Error::limit(format!("a function may take or return at most {VALUE_BYTES_MAX} bytes")));
    }
    Ok(bytes)
}

/// The arguments of a call. The accessors panic if the compiler passed another type than the function declares.
#[derive(Clone, Copy)]
pub(super) struct Arguments<'a>(pub(super) &'a [ValueRef<'a>]);

impl<'a> Arguments<'a> {
    pub(super) fn count(self) -> usize {
        self.0.len()
    }

    pub(super) fn int(self, at: usize) -> i64 {
        self.0[at].as_i64().expect("the argument is an integer")
    }

    pub(super) fn int_or(self, at: usize, default: i64) -> i64 {
        if at < self.count() { self.int(at) } else { default }
    }

    pub(super) fn double(self, at: usize) -> f64 {
        self.0[at].as_f64().expect("the argument is a double")
    }

    pub(super) fn decimal(self, at: usize) -> Decimal {
        Decimal::from_bytes(self.bytes(at))
    }

    pub(super) fn bytes(self, at: usize) -> &'a [u8] {
        bytes(self.0[at])
    }

    pub(super) fn text(self, at: usize) -> &'a str {
        str::from_utf8(self.bytes(at)).expect("text is UTF-8")
    }

    pub(super) fn text_or(self, at: usize, default: &'a str) -> &'a str {
        if at < self.count() { self.text(at) } else { default }
    }

    pub(super) fn texts(self, from: usize) -> impl Iterator<Item = &'a str> {
        (from..self.count()).map(move |at| self.text(at))
    }
}

fn bytes(value: ValueRef<'_>) -> &[u8] {
    match value {
        ValueRef::Text(bytes) | ValueRef::Blob(bytes) => bytes,
        _ => &[],
    }
}

pub(crate) fn borrow(cell: &Cell) -> ValueRef<'_> {
    cell.into()
}

/// Returns what a value of SQLite means in an expression of this type.
pub(crate) fn typed_value(value: ValueRef<'_>, ty: Type) -> Result<Value<'_>> {
    Ok(match (value, ty) {
        (ValueRef::Null, _) => Value::Null,
        (ValueRef::Integer(int), Type::Int) => Value::Int(int),
        (ValueRef::Integer(micros), Type::Date | Type::DateTime(_)) => Value::DateTime(micros),
        (ValueRef::Integer(micros), Type::Time(_)) => Value::Time(micros),
        (ValueRef::Real(double), Type::Double) => Value::Double(double),
        (ValueRef::Text(text), Type::Text | Type::Json) => {
            Value::Text(str::from_utf8(text).map_err(Error::internal)?)
        }
        (ValueRef::Blob(bytes), Type::Blob) => Value::Blob(bytes),
        (ValueRef::Blob(bytes), Type::Decimal(scale)) => {
            Value::Decimal(Decimal::from_bytes(bytes).digits(scale), scale)
        }
        _ => return Err(Error::internal(format!("a value of type {ty:?} is held as {}", value.data_type()))),
    })
}

/// What a function can return.
pub(crate) trait IntoCell {
    fn cell(self) -> Result<Cell>;
}

macro_rules! into_cell {
    ($($ty:ty: $convert:expr;)*) => {$(
        impl IntoCell for $ty {
            fn cell(self) -> Result<Cell> {
                let convert: fn(Self) -> Result<Cell> = $convert;
                convert(self)
            }
        }
    )*};
}

into_cell! {
    i64: |int| Ok(Cell::Integer(int));
    i128: |int| i64::try_from(int).map_err(|_| Error::out_of_range("BIGINT"))?.cell();
    usize: |count| (count as i64).cell();
    bool: |truth| i64::from(truth).cell();
    f64: |double| double.is_finite().then_some(Cell::Real(double)).ok_or_else(|| Error::out_of_range("DOUBLE"));
    Decimal: |decimal| decimal.to_bytes().to_vec().cell();
    String: |text| Ok(Cell::Text(text));
    &str: |text| text.to_owned().cell();
    Cow<'_, str>: |text| text.into_owned().cell();
    Vec<u8>: |bytes| Ok(Cell::Blob(bytes));
}

impl<T: IntoCell> IntoCell for Option<T> {
    fn cell(self) -> Result<Cell> {
        self.map_or(Ok(Cell::Null), T::cell)
    }
}

impl<T: IntoCell> IntoCell for Result<T> {
    fn cell(self) -> Result<Cell> {
        self?.cell()
    }
}
