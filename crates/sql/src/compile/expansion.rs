//! Limits how large a statement can become inside SQLite.
//!
//! SQLite replaces each use of a subquery's column with that column's expression, and we do the same with aliases. So
//! twenty nested subqueries of the form `SELECT a AND a AS a` become a million conditions. Some loops of SQLite's
//! planner take quadratic time, and cannot be interrupted (P18). We therefore measure the expanded statement first.
//! A constant has size 1. Columns weigh more, and AND and OR most, because the slowest loops iterate over a condition's
//! terms. In the compiled text, every column has the form `t1.c2`.
//!
//! While a statement runs, SQLite can be interrupted only at a jump, and an expression may have none. Each of its
//! operators can copy or compare a whole value. So the larger a statement is, the smaller its values must be.
//!
//! # Caveats
//! - The count is an estimate. It includes subqueries that SQLite doesn't expand. It leaves out columns that a subquery
//!   only passes on, because a long UNION does that at each of its parts.

use std::collections::BTreeMap;

use super::scope::Field;
use crate::error::{Error, Result};
use crate::functions::VALUE_BYTES_MAX;
use crate::running;

/// The maximum size of a statement after expansion.
const SIZE_MAX: usize = 80_000;
/// The weight of each use of a column.
const COLUMN_SIZE: usize = 4;
/// The weight of each AND or OR. With [`SIZE_MAX`], this limits a condition to about 4,000 terms.
const CONNECTIVE_SIZE: usize = 20;
/// The maximum product of a statement's size and the bytes of its largest value. Such a row takes a few seconds.
const ROW_WORK_MAX: u64 = 32 << 30;

/// Maps each column of a subquery or common table to the size of its expanded expression.
#[derive(Default)]
pub(super) struct ColumnSizes(BTreeMap<String, usize>);

impl ColumnSizes {
    /// Notes that the columns of a table stand for these expressions. Of the parts of a UNION, the largest counts,
    /// because SQLite plans each part separately.
    pub(super) fn define(&mut self, columns: &[Field], expressions: &[Field]) -> Result<()> {
        for (column, expression) in columns.iter().zip(expressions) {
            running::spend(expression.value.sql.len())?;
            let new_size = self.size_of(&without_literals(&expression.value.sql));
            let size = self.0.entry(column.value.sql.clone()).or_insert(COLUMN_SIZE);
            *size = new_size.max(*size);
        }
        Ok(())
    }

    /// Refuses a compiled statement that would become too large. Otherwise returns how many bytes each of its values
    /// may have. `result` is its outermost select list.
    pub(super) fn check(&self, sql: &str, result: &[Field]) -> Result<usize> {
        // Every item of a select list ends with an alias such as ` AS c0`.
        let sql = without_literals(sql);
        let parts = sql.split(" AS c").map(|part| {
            part.rsplit_once(' ').filter(|(_, last)| is_column(last)).map_or(part, |(before, _)| before)
        });
        let passed_on = result.iter().map(|item| item.value.sql.as_str()).filter(|sql| is_column(sql));
        let size = parts.chain(passed_on).map(|part| self.size_of(part)).fold(0, usize::saturating_add);

        if size > SIZE_MAX {
            return Err(Error::limit(
                "the statement is too complex, because it reuses large expressions too often through aliases or \
                 subqueries: simplify it",
            ));
        }
        Ok((ROW_WORK_MAX / size.max(1) as u64).min(VALUE_BYTES_MAX as u64) as usize)
    }

    fn size_of(&self, sql: &str) -> usize {
        let words = sql.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '.');
        let sizes = words.map(|word| match word {
            "AND" | "OR" => CONNECTIVE_SIZE,
            column if is_column(column) => self.0.get(column).copied().unwrap_or(COLUMN_SIZE),
            number if number.starts_with(|first: char| first.is_ascii_digit()) => 1,
            _ => 0,
        });
        sizes.fold(0, usize::saturating_add)
    }
}

fn is_column(word: &str) -> bool {
    let numbers = word.strip_prefix('t').and_then(|rest| rest.split_once(".c"));
    numbers.is_some_and(|(table, column)| table.parse::<usize>().is_ok() && column.parse::<usize>().is_ok())
}

/// Replaces each string literal with a number. Quotes inside a literal are doubled, so the even-numbered pieces are
/// outside literals.
fn without_literals(sql: &str) -> String {
    Vec::from_iter(sql.split('\'').step_by(2)).join(" 0")
}
