//! Limits how much a statement can grow inside SQLite.
//!
//! SQLite replaces each use of a subquery's column with that column's expression. So twenty nested subqueries of the
//! form `SELECT a AND a AS a` become a million conditions. Some of its planner's loops take quadratic time, and cannot
//! be interrupted (P18). We therefore estimate the growth first.
//!
//! The unit is the *operand*: a column, or an item of a list. We count them in the compiled text, where every column
//! has the form `t1.c2`.
//!
//! # Caveats
//! - The estimate is an upper bound. It includes subqueries that SQLite doesn't expand, and commas in strings.

use std::collections::BTreeMap;

use super::scope::Field;
use crate::error::{Error, Result};
use crate::running;

/// How many operands a statement may gain. A large report gains a few hundred.
const GROWTH_MAX: usize = 10_000;

/// For each column of a subquery or common table, the number of operands that replace it.
#[derive(Default)]
pub(super) struct ColumnSizes(BTreeMap<String, usize>);

impl ColumnSizes {
    /// Notes that the columns of a table stand for these expressions. A UNION does this for each of its parts.
    pub(super) fn define(&mut self, columns: &[Field], expressions: &[Field]) -> Result<()> {
        for (column, expression) in columns.iter().zip(expressions) {
            let sql = &expression.value.sql;
            running::spend(sql.len())?;
            let operands = self.sizes_in(sql).fold(sql.matches(',').count(), usize::saturating_add);

            let size = self.0.entry(column.value.sql.clone()).or_default();
            *size = size.saturating_add(operands.max(1));
        }
        Ok(())
    }

    /// Refuses a compiled statement that would grow too much.
    pub(super) fn check(&self, sql: &str) -> Result<()> {
        let growth = self.sizes_in(sql).map(|size| size - 1).fold(0, usize::saturating_add);
        if growth > GROWTH_MAX {
            return Err(Error::limit(
                "the statement is too complex, because it reuses large expressions from subqueries too often: simplify it",
            ));
        }
        Ok(())
    }

    /// Returns the size of each column that `sql` uses, once for each use.
    fn sizes_in(&self, sql: &str) -> impl Iterator<Item = usize> {
        let words = sql.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '.');
        let columns = words.filter(|word| word.starts_with('t') && word.contains(".c"));
        columns.map(|column| self.0.get(column).copied().unwrap_or(1))
    }
}
