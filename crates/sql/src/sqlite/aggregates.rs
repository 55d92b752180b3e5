//! The aggregates in which SQLite differs from MySQL.
//!
//! SQLite's SUM of integers overflows, and it corrects the rounding errors of doubles, which MySQL does not. And where
//! a subquery stands for one value, SQLite takes its first row, while MySQL fails if there is a second.
//! SQLite has no variance at all.

use rusqlite::Connection;
use rusqlite::functions::{Aggregate, Context, FunctionFlags, WindowAggregate};
use rusqlite::types::ValueRef;

use super::memory::Reservation;
use crate::error::{Error, Result, refuse};
use crate::functions::{Cell, IntoCell};
use crate::number::Decimal;
use crate::running::callback;

pub(super) fn register(connection: &Connection, flags: FunctionFlags) -> rusqlite::Result<()> {
    connection.create_window_function("z4_sum", 1, flags, Sum)?;
    connection.create_window_function("z4_var_pop", 1, flags, Variance { spared: 0.0 })?;
    connection.create_window_function("z4_var_samp", 1, flags, Variance { spared: 1.0 })?;
    connection.create_aggregate_function("z4_only", 1, flags, Only)
}

/// Adds integers or decimals to a decimal, or doubles to a double.
struct Sum;

#[derive(Default)]
struct Total {
    count: i64,
    exact: Decimal,
    double: Option<f64>,
    /// Whether `double` may have been rounded. Then subtracting a value does not undo adding it.
    rounded: bool,
}

impl Total {
    fn add(&mut self, value: ValueRef<'_>, sign: i8) -> Result<()> {
        let exact = match value {
            ValueRef::Integer(int) => Decimal::from_int(int),
            ValueRef::Blob(bytes) => Decimal::from_bytes(bytes),
            ValueRef::Real(_) if sign < 0 && self.rounded => {
                return refuse(
                    "SUM or AVG of inexact numbers over a moving window: use CAST(… AS DECIMAL(20, 6))",
                );
            }
            ValueRef::Real(double) => {
                let sum = self.double.unwrap_or(0.0) + double * f64::from(sign);
                self.rounded |= double.fract() != 0.0 || sum.abs() > 1e15;
                self.double = Some(sum);
                Decimal(0)
            }
            _ => return Ok(()),
        };
        self.exact = Decimal::checked(self.exact.0.checked_add(exact.0 * i128::from(sign)))?;
        self.count += i64::from(sign);
        Ok(())
    }
}

impl Aggregate<Total, Cell> for Sum {
    fn init(&self, _: &mut Context<'_>) -> rusqlite::Result<Total> {
        Ok(Total::default())
    }

    fn step(&self, context: &mut Context<'_>, total: &mut Total) -> rusqlite::Result<()> {
        callback(|| total.add(context.get_raw(0), 1))
    }

    fn finalize(&self, _: &mut Context<'_>, mut total: Option<Total>) -> rusqlite::Result<Cell> {
        self.value(total.as_mut())
    }
}

impl WindowAggregate<Total, Cell> for Sum {
    fn value(&self, total: Option<&mut Total>) -> rusqlite::Result<Cell> {
        callback(|| match total {
            None | Some(Total { count: 0, .. }) => Ok(Cell::Null),
            Some(Total { double: Some(sum), .. }) => sum.cell(),
            Some(total) => total.exact.cell(),
        })
    }

    fn inverse(&self, context: &mut Context<'_>, total: &mut Total) -> rusqlite::Result<()> {
        callback(|| total.add(context.get_raw(0), -1))
    }
}

/// Computes the variance of doubles in one pass, by Welford's method. MySQL does too, so it rounds in the same way.
struct Variance {
    /// How much less than the number of values the sum of squares is divided by: 1 for a sample.
    spared: f64,
}

#[derive(Default)]
struct Spread {
    count: f64,
    mean: f64,
    /// The sum of the squared distances from the mean.
    squares: f64,
}

impl Aggregate<Spread, Cell> for Variance {
    fn init(&self, _: &mut Context<'_>) -> rusqlite::Result<Spread> {
        Ok(Spread::default())
    }

    fn step(&self, context: &mut Context<'_>, spread: &mut Spread) -> rusqlite::Result<()> {
        if let ValueRef::Real(value) = context.get_raw(0) {
            let distance = value - spread.mean;
            spread.count += 1.0;
            spread.mean += distance / spread.count;
            spread.squares += distance * (value - spread.mean);
        }
        Ok(())
    }

    fn finalize(&self, _: &mut Context<'_>, mut spread: Option<Spread>) -> rusqlite::Result<Cell> {
        self.value(spread.as_mut())
    }
}

impl WindowAggregate<Spread, Cell> for Variance {
    fn value(&self, spread: Option<&mut Spread>) -> rusqlite::Result<Cell> {
        let spread = spread.filter(|spread| spread.count > self.spared);
        callback(|| spread.map(|spread| spread.squares / (spread.count - self.spared)).cell())
    }

    fn inverse(&self, _: &mut Context<'_>, _: &mut Spread) -> rusqlite::Result<()> {
        callback(|| refuse("STDDEV or VARIANCE over a moving window"))
    }
}

/// Returns the value of the only row.
struct Only;

/// The value of the first row, and the memory for it.
type FirstRow = Option<(Cell, Reservation)>;

impl Aggregate<FirstRow, Cell> for Only {
    fn init(&self, _: &mut Context<'_>) -> rusqlite::Result<FirstRow> {
        Ok(None)
    }

    fn step(&self, context: &mut Context<'_>, only: &mut FirstRow) -> rusqlite::Result<()> {
        callback(|| {
            if only.is_some() {
                return Err(Error::new(1242, "21000", "Subquery returns more than 1 row"));
            }
            let memory = Reservation::new(context.get_raw(0).as_bytes().map_or(0, <[u8]>::len))?;
            *only = Some((context.get(0)?, memory));
            Ok(())
        })
    }

    fn finalize(&self, _: &mut Context<'_>, only: Option<FirstRow>) -> rusqlite::Result<Cell> {
        Ok(only.flatten().map_or(Cell::Null, |(value, _)| value))
    }
}
