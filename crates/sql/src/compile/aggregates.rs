//! Compiles aggregates and window functions.
//!
//! SQLite's COUNT, MIN, MAX and its window functions mean what MySQL's do, once all values of an expression have one
//! type. SUM is ours, and AVG is a SUM divided by a COUNT.

use sqlparser::ast::{
    Expr, FunctionArgumentClause, Ident, NamedWindowExpr, WindowFrameBound, WindowFrameUnits, WindowSpec,
    WindowType,
};

use super::arithmetic::{arithmetic, is_exact};
use super::query::position;
use super::scope::Compiler;
use super::typed::{Typed, call, one_of, scale, unknown_function};
use crate::error::{Error, Result, refuse};
use crate::value::Type;

/// A call of a function, with everything that an aggregate can have.
pub(super) struct Call<'a> {
    pub(super) name: &'a str,
    /// Empty for `COUNT(*)`.
    pub(super) arguments: Vec<&'a Expr>,
    pub(super) distinct: bool,
    pub(super) clauses: &'a [FunctionArgumentClause],
    pub(super) over: Option<&'a WindowType>,
}

impl Call<'_> {
    pub(super) fn is_aggregate(&self) -> bool {
        self.over.is_some() || matches!(self.name, "count" | "sum" | "avg" | "min" | "max" | "group_concat")
    }
}

impl Compiler<'_> {
    pub(super) fn aggregate(&mut self, call: &Call<'_>) -> Result<Typed> {
        self.scope().aggregated |= call.over.is_none();
        let having = self.scope().having.take();
        let result = match (call.name, call.clauses, call.over) {
            ("group_concat", _, None) => self.group_concat(call)?,
            (_, [clause, ..], _) => return refuse(format!("{clause} in {}", call.name.to_uppercase())),
            _ => self.plain_aggregate(call)?,
        };
        self.scope().having = having;
        Ok(result)
    }

    fn plain_aggregate(&mut self, aggregate: &Call<'_>) -> Result<Typed> {
        let name = aggregate.name;
        let over = aggregate.over.map(|window| self.window(window)).transpose()?.unwrap_or_default();
        let distinct = if aggregate.distinct { "DISTINCT " } else { "" };
        let apply =
            |name: &str, arguments: &str, ty| Typed::new(format!("{name}({distinct}{arguments}){over}"), ty);
        let mut arguments = self.raws(aggregate.arguments.iter().copied())?;
        if aggregate.distinct || !matches!(name, "sum" | "avg") {
            arguments = arguments.into_iter().map(Typed::settled).collect::<Result<_>>()?;
        }
        let count = |value, least| self.known_int(value, least..=i32::MAX.into(), "a number of rows");
        Ok(match (name, &arguments[..]) {
            ("count" | "row_number" | "rank" | "dense_rank", []) => apply(name, "", Type::Int),
            ("percent_rank" | "cume_dist", []) => apply(name, "", Type::Double),
            ("count", [value]) => apply(name, &value.sql, Type::Int),
            ("count", _) if aggregate.distinct => {
                let parts = arguments
                    .iter()
                    .map(|value| Ok(call("_hex", [value.clone()])?.sql))
                    .collect::<Result<Vec<_>>>()?;
                apply(name, &parts.join(" || ',' || "), Type::Int)
            }
            ("min" | "max" | "first_value" | "last_value" | "lag" | "lead", [value]) => {
                apply(name, &value.sql, value.ty)
            }
            ("sum" | "avg", [value]) => {
                let (value, ty) = match value.ty {
                    ty if is_exact(ty) => (value.clone(), Type::Decimal(scale(ty))),
                    _ => (value.clone().to(Type::Double)?, Type::Double),
                };
                let sum = Typed { kept: value.kept, ..apply("z4_sum", &value.sql, ty) };
                if name == "sum" {
                    sum
                } else {
                    arithmetic(sum, "divide", apply("count", &value.sql, Type::Int))?
                }
            }
            ("ntile", [groups]) => apply(name, &count(groups, 1)?.to_string(), Type::Int),
            ("nth_value" | "lag" | "lead", [value, rows]) => {
                apply(name, &format!("{}, {}", value.sql, count(rows, 0)?), value.ty)
            }
            ("lag" | "lead", [value, rows, default]) => {
                let rows = count(rows, 0)?;
                one_of(vec![value.clone(), default.clone()], |both| {
                    format!("{name}({}, {rows}, {}){over}", both[0].sql, both[1].sql)
                })?
            }
            _ if aggregate.over.is_some() => {
                return refuse(format!("this call of {} with OVER", name.to_uppercase()));
            }
            _ => return Err(unknown_function(name, arguments.len())),
        })
    }

    fn group_concat(&mut self, aggregate: &Call<'_>) -> Result<Typed> {
        if aggregate.distinct && aggregate.arguments.len() > 1 {
            return refuse("GROUP_CONCAT(DISTINCT …) of several values: use CONCAT()");
        }
        let value = self.plain_call("concat", &aggregate.arguments)?;
        let (mut order, mut separator, ty) = (String::new(), Typed::text(","), value.ty);
        for clause in aggregate.clauses {
            match clause {
                FunctionArgumentClause::OrderBy(keys) => {
                    order = self.order_by(keys, |compiler, key| match position(key) {
                        Some(at) => compiler.expr(
                            aggregate
                                .arguments
                                .get(at.wrapping_sub(1))
                                .ok_or_else(|| Error::no_column(at))?,
                        ),
                        None => compiler.expr(key),
                    })?;
                }
                FunctionArgumentClause::Separator(text) => {
                    separator = self.literal(&text.value)?.to(Type::Text)?
                }
                other => return refuse(format!("{other} in GROUP_CONCAT")),
            }
        }
        let value = value.to(Type::Text)?;
        if !aggregate.distinct {
            return Typed::new(format!("group_concat({}, {}{order})", value.sql, separator.sql), Type::Text)
                .to(ty);
        }
        // With DISTINCT, SQLite always separates by commas. In hexadecimal the values have none of their own.
        let joined =
            Typed::new(format!("group_concat(DISTINCT {}{order})", call("_hex", [value])?.sql), Type::Text);
        call("_rejoin", [joined, separator])?.to(ty)
    }

    /// Returns an OVER clause.
    fn window(&mut self, window: &WindowType) -> Result<String> {
        let WindowSpec { window_name, partition_by, order_by, window_frame } = match window {
            WindowType::WindowSpec(spec) => spec.clone(),
            WindowType::NamedWindow(name) => self.named_window(name)?,
        };
        if let Some(name) = window_name {
            return refuse(format!("a window that extends the window {name}: write it out"));
        }
        // A window must not use itself.
        let windows = std::mem::take(&mut self.scope().windows);
        let mut last_type = Type::Null;
        let mut key = |compiler: &mut Self, key: &Expr| match position(key) {
            Some(_) => refuse("the position of a column in a window: name the column"),
            None => compiler.expr(key).inspect(|key| last_type = key.ty),
        };
        let partitions =
            partition_by.iter().map(|expr| Ok(key(self, expr)?.key())).collect::<Result<Vec<_>>>()?;
        let mut sql = if partitions.is_empty() {
            String::new()
        } else {
            format!("PARTITION BY {}", partitions.join(", "))
        };
        sql += &self.order_by(&order_by, key)?;
        if let Some(frame) = window_frame {
            let countable =
                frame.units == WindowFrameUnits::Rows || matches!(last_type, Type::Int | Type::Double);
            let start = self.frame_bound(&frame.start_bound, countable)?;
            let end =
                self.frame_bound(&frame.end_bound.unwrap_or(WindowFrameBound::CurrentRow), countable)?;
            sql += &format!(" {} BETWEEN {start} AND {end}", frame.units);
        }
        self.scope().windows = windows;
        Ok(format!(" OVER ({sql})"))
    }

    fn named_window(&mut self, name: &Ident) -> Result<WindowSpec> {
        match self
            .scope()
            .windows
            .iter()
            .find(|window| window.0.value.eq_ignore_ascii_case(&name.value))
            .map(|window| &window.1)
        {
            Some(NamedWindowExpr::WindowSpec(spec)) => Ok(spec.clone()),
            _ => Err(Error::new(3579, "HY000", format!("Window name '{name}' is not defined"))),
        }
    }

    fn frame_bound(&mut self, bound: &WindowFrameBound, countable: bool) -> Result<String> {
        let (distance, direction) = match bound {
            WindowFrameBound::CurrentRow => return Ok("CURRENT ROW".to_owned()),
            WindowFrameBound::Preceding(distance) => (distance, "PRECEDING"),
            WindowFrameBound::Following(distance) => (distance, "FOLLOWING"),
        };
        let Some(distance) = distance else { return Ok(format!("UNBOUNDED {direction}")) };
        if !countable {
            return refuse("RANGE with a distance over anything but integers and doubles: use ROWS");
        }
        let distance = self.expr(distance)?;
        Ok(format!("{} {direction}", self.known_int(&distance, 0..=i64::MAX, "a distance")?))
    }
}
