//! Compiles `GROUP BY … WITH ROLLUP`, which SQLite does not have.
//!
//! `GROUP BY a, b WITH ROLLUP` groups three times: by both keys, by `a`, and by nothing. We join each row with the
//! levels 2, 1 and 0, which say how many keys count, and group by the level too. So the tables are read only once:
//!
//! ```text
//! SELECT CASE WHEN level > 0 THEN a END, CASE WHEN level > 1 THEN b END, COUNT(*)
//!   FROM tasks CROSS JOIN levels GROUP BY level, 1, 2
//! ```
//!
//! Wherever a key is used after the grouping, it is replaced by its CASE. An expression is a key if it compiles to the
//! same text.

use sqlparser::ast::Expr;

use super::conditions::condition;
use super::scope::Compiler;
use super::typed::TypedExpr;
use crate::error::{Error, Result, refuse};
use crate::value::Type;

/// Each key multiplies the rows that are sorted once more.
const KEYS_MAX: usize = 16;

/// Without keys, this stands for a ROLLUP whose keys are not known yet, because they may name items of the select list.
#[derive(Clone, Default)]
pub(super) struct Rollup {
    /// The number of the table of levels.
    table: usize,
    keys: Vec<TypedExpr>,
}

impl Rollup {
    pub(super) fn new(table: usize, keys: Vec<TypedExpr>) -> Result<Self> {
        if keys.len() > KEYS_MAX
            || keys.iter().any(|key| key.constant.is_some() || key.sql.contains("(SELECT "))
        {
            return refuse(format!(
                "WITH ROLLUP by a constant, by a subquery or by more than {KEYS_MAX} keys"
            ));
        }
        Ok(Self { table, keys })
    }

    /// Returns what to add to FROM. With CROSS JOIN, SQLite keeps the levels in the innermost loop.
    pub(super) fn join(&self) -> String {
        let levels: Vec<_> = (0..=self.keys.len()).map(|level| format!("({level})")).collect();
        format!(" CROSS JOIN (VALUES {}) AS t{}", levels.join(", "), self.table)
    }

    /// Returns the keys to group by. They also sort each total after its parts, as MySQL does.
    pub(super) fn keys(&self) -> Vec<TypedExpr> {
        (0..self.keys.len()).flat_map(|at| [self.is_total(at), self.key(at)]).collect()
    }

    /// Returns what a value is after the grouping, if it is a key.
    pub(super) fn replace(&self, value: &TypedExpr) -> Option<TypedExpr> {
        self.position(value).map(|at| self.key(at))
    }

    fn position(&self, value: &TypedExpr) -> Option<usize> {
        self.keys.iter().position(|key| (&key.sql, key.ty) == (&value.sql, value.ty))
    }

    fn key(&self, at: usize) -> TypedExpr {
        let key = &self.keys[at];
        key.passed_on(format!("(CASE WHEN t{}.column1 > {at} THEN {} END)", self.table, key.sql))
    }

    fn is_total(&self, at: usize) -> TypedExpr {
        condition(format!("t{}.column1 <= {at}", self.table))
    }
}

impl Compiler<'_> {
    /// Returns what an expression is after the grouping, if it is a key of WITH ROLLUP.
    pub(super) fn rolled_up(&mut self, expr: &Expr) -> Result<Option<TypedExpr>> {
        let Some(rollup) = self.scope().rollup.take_if(|rollup| !rollup.keys.is_empty()) else {
            return Ok(None);
        };
        let key = rollup.replace(&self.before_grouping(expr)?);
        self.scope().rollup = Some(rollup);
        Ok(key)
    }

    /// Compiles `GROUPING(a, b)`, which has a bit for each key that says whether the row is a total over it.
    pub(super) fn grouping(&mut self, arguments: &[&Expr]) -> Result<TypedExpr> {
        let wrong = || Error::new(3602, "HY000", "GROUPING() takes only keys of a GROUP BY WITH ROLLUP");
        let rollup = self.scope().rollup.take().filter(|_| arguments.len() <= KEYS_MAX).ok_or_else(wrong)?;
        let mut sql = "0".to_owned();
        for argument in arguments.iter().filter(|_| !rollup.keys.is_empty()) {
            let value = self.before_grouping(argument)?;
            // An alias stands for an item, in which the key has been replaced already.
            let of_alias = || (0..rollup.keys.len()).find(|at| rollup.key(*at).sql == value.sql);
            let at = rollup.position(&value).or_else(of_alias).ok_or_else(wrong)?;
            sql = format!("({sql} * 2 + {})", rollup.is_total(at).sql);
        }
        self.scope().rollup = Some(rollup);
        Ok(TypedExpr::new(sql, Type::Int))
    }

    /// Compiles an expression without replacing keys. The caller puts its own ROLLUP back into the scope.
    fn before_grouping(&mut self, expr: &Expr) -> Result<TypedExpr> {
        self.scope().rollup = Some(Rollup::default());
        self.expr(expr)
    }
}
