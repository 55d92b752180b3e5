//! Compiles `@name := value` in a select list, as far as MariaDB's ODBC driver needs it to list columns.
//!
//! In MySQL an assignment changes the session while the rows go by, in an order that is not defined. We cannot do that.
//! But the driver uses variables only as names for values: one item of the list assigns, and later items of the same
//! row read. So we replace each such reading by the expression that was assigned.
//!
//! That is only right if every row assigns the variable before it reads it. Everything else is refused, such as the
//! counter `@n := @n + 1`. The variable of the session does not change, so only queries of `information_schema` may
//! assign.

use std::collections::{BTreeMap, BTreeSet};

use sqlparser::ast::{BinaryOperator, Expr, FunctionArg, FunctionArgExpr, FunctionArguments};

use super::query::bare;
use super::scope::Compiler;
use super::typed::TypedExpr;
use crate::error::{Result, refuse};

#[derive(Default)]
pub(super) struct Assignments {
    is_allowed: bool,
    /// The right sides of the assignments that may be compiled, by their addresses in the syntax tree.
    expected: BTreeSet<*const Expr>,
    /// What each variable stands for. `None` once the select list that assigned it has ended.
    values: BTreeMap<String, Option<TypedExpr>>,
    /// The variables that were read from the session.
    read: BTreeSet<String>,
}

impl Assignments {
    pub(super) fn allow(&mut self) {
        self.is_allowed = true;
    }

    /// Refuses an assignment of this value unless [`Compiler::item`] has found it.
    pub(super) fn check(&self, value: &Expr) -> Result<()> {
        if self.expected.contains(&std::ptr::from_ref(value)) { Ok(()) } else { refusal() }
    }

    /// Returns what a name stands for, if it is a variable that this statement has assigned.
    pub(super) fn read(&mut self, name: &Expr) -> Result<Option<TypedExpr>> {
        let Some(name) = variable(name) else { return Ok(None) };
        match self.values.get(&name) {
            Some(None) => refusal(),
            Some(value) => Ok(value.clone()),
            None => {
                self.read.insert(name);
                Ok(None)
            }
        }
    }

    pub(super) fn end_list(&mut self) {
        self.values.values_mut().for_each(|value| *value = None);
    }
}

impl Compiler<'_> {
    /// Compiles an item of a select list, and notes what it assigns.
    pub(super) fn item(&mut self, item: &Expr) -> Result<TypedExpr> {
        let inner = if let Expr::Cast { expr, .. } = item { expr } else { item };
        let mut values = Vec::new();
        let Some(name) = assigned(inner, &mut values).filter(|_| self.assignments.is_allowed) else {
            return self.expr(item);
        };
        self.assignments.expected.extend(values.into_iter().map(std::ptr::from_ref));
        let (value, shown) = (self.expr(inner)?, self.expr(item)?);
        if self.assignments.read.contains(&name) {
            return refusal();
        }
        self.assignments.values.insert(name, Some(value));
        Ok(shown)
    }
}

/// Returns the variable that always has the value of this expression afterwards, and collects the values it can get.
fn assigned<'a>(expr: &'a Expr, values: &mut Vec<&'a Expr>) -> Option<String> {
    let branches: Vec<&Expr> = match bare(expr) {
        Expr::BinaryOp { left, op: BinaryOperator::Assignment, right } => {
            values.push(right);
            return variable(left);
        }
        Expr::Case { conditions, else_result: Some(otherwise), .. } => {
            conditions.iter().map(|branch| &branch.result).chain([&**otherwise]).collect()
        }
        Expr::Function(call) if call.name.to_string().eq_ignore_ascii_case("if") => {
            let FunctionArguments::List(list) = &call.args else { return None };
            let branch = |argument: &'a FunctionArg| match argument {
                FunctionArg::Unnamed(FunctionArgExpr::Expr(branch)) => Some(branch),
                _ => None,
            };
            list.args.iter().skip(1).map(branch).collect::<Option<_>>()?
        }
        _ => return None,
    };
    let mut names = branches.into_iter().map(|branch| assigned(branch, values));
    let first = names.next()??;
    names.all(|name| name.as_ref() == Some(&first)).then_some(first)
}

fn variable(expr: &Expr) -> Option<String> {
    let Expr::Identifier(name) = expr else { return None };
    let is_variable =
        name.quote_style.is_none() && name.value.starts_with('@') && !name.value.starts_with("@@");
    is_variable.then(|| name.value.to_lowercase())
}

fn refusal<T>() -> Result<T> {
    refuse("this use of := in a query: use SET, a subquery or a window function")
}
