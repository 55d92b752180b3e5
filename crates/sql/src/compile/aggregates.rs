//! Compiles aggregates and window functions.
//!
//! SQLite's COUNT, MIN, MAX and its window functions mean what MySQL's do, once all values of an expression have one
//! type. SUM and the variance are ours, and AVG is a SUM divided by a COUNT. JSON_ARRAYAGG is a GROUP_CONCAT in
//! brackets.

use sqlparser::ast::{
    Expr, FunctionArgumentClause, Ident, NamedWindowDefinition, NamedWindowExpr, WindowFrameBound,
    WindowFrameUnits, WindowSpec, WindowType,
};

use super::arithmetic::{arithmetic, is_exact};
use super::calls::joined;
use super::query::position;
use super::scope::Compiler;
use super::typed::{TypedExpr, call, one_of, scale, unknown_function};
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
        const NAMES: &str = "count sum avg min max group_concat json_arrayagg json_objectagg \
                             std stddev stddev_pop stddev_samp variance var_pop var_samp";
        self.over.is_some() || NAMES.split(' ').any(|name| name == self.name)
    }
}

impl Compiler<'_> {
    pub(super) fn aggregate(&mut self, call: &Call<'_>) -> Result<TypedExpr> {
        self.scope().aggregated |= call.over.is_none();
        self.scope().has_windows |= call.over.is_some();
        let having = self.scope().having.take();
        // An aggregate sees the rows as they are, but a window sees the rows that ROLLUP has made.
        let rollup = self.scope().rollup.take_if(|_| call.over.is_none());
        let result = match (call.name, call.clauses, call.over) {
            ("group_concat", _, None) => self.group_concat(call)?,
            (_, [clause, ..], _) => return refuse(format!("{clause} in {}", call.name.to_uppercase())),
            ("json_arrayagg" | "json_objectagg", ..) => self.json_aggregate(call)?,
            _ => self.plain_aggregate(call)?,
        };
        if rollup.is_some() {
            self.scope().rollup = rollup;
        }
        self.scope().having = having;
        Ok(result)
    }

    fn plain_aggregate(&mut self, aggregate: &Call<'_>) -> Result<TypedExpr> {
        let name = aggregate.name;
        let over = aggregate.over.map(|window| self.window(window)).transpose()?.unwrap_or_default();
        let distinct = if aggregate.distinct { "DISTINCT " } else { "" };
        let apply = |name: &str, arguments: &str, ty| {
            TypedExpr::new(format!("{name}({distinct}{arguments}){over}"), ty)
        };
        let mut arguments = self.raws(aggregate.arguments.iter().copied())?;
        if aggregate.distinct || !["sum", "avg", "std", "var"].iter().any(|start| name.starts_with(start)) {
            arguments = arguments.into_iter().map(TypedExpr::settled).collect::<Result<_>>()?;
        }
        let count = |value, least| self.known_int(value, least..=i32::MAX.into(), "a number of rows");
        Ok(match (name, &arguments[..]) {
            ("count" | "row_number" | "rank" | "dense_rank", []) => apply(name, "", Type::Int),
            ("percent_rank" | "cume_dist", []) => apply(name, "", Type::Double),
            ("count", [value]) => apply(name, &value.clone().comparable()?.sql, Type::Int),
            ("count", _) if aggregate.distinct => {
                let parts = arguments
                    .iter()
                    .map(|value| Ok(call("_hex", [value.clone().comparable()?])?.sql))
                    .collect::<Result<Vec<_>>>()?;
                apply(name, &parts.join(" || ',' || "), Type::Int)
            }
            ("min" | "max", [value]) if value.needs_key() => {
                let keyed = call("_behind_key", [value.clone().comparable()?, value.clone()])?;
                value.passed_on(call("_without_key", [apply(name, &keyed.sql, Type::Blob)])?.sql)
            }
            ("min" | "max" | "first_value" | "last_value" | "lag" | "lead", [value]) => {
                value.passed_on(apply(name, &value.sql, value.ty).sql)
            }
            (
                "std" | "stddev" | "stddev_pop" | "stddev_samp" | "variance" | "var_pop" | "var_samp",
                [value],
            ) if !aggregate.distinct => {
                let function = if name.ends_with("samp") { "z4_var_samp" } else { "z4_var_pop" };
                let variance = apply(function, &value.clone().to(Type::Double)?.sql, Type::Double);
                if name.starts_with("std") { call("sqrt", [variance])? } else { variance }
            }
            ("sum" | "avg", [value]) => {
                let (value, ty) = match value.ty {
                    ty if is_exact(ty) => (value.clone(), Type::Decimal(scale(ty))),
                    _ => (value.clone().to(Type::Double)?, Type::Double),
                };
                let sum = TypedExpr { kept: value.kept, ..apply("z4_sum", &value.sql, ty) };
                if name == "sum" {
                    sum
                } else {
                    arithmetic(sum, "divide", apply("count", &value.sql, Type::Int))?
                }
            }
            ("ntile", [groups]) => apply(name, &count(groups, 1)?.to_string(), Type::Int),
            ("nth_value" | "lag" | "lead", [value, rows]) => {
                value.passed_on(apply(name, &format!("{}, {}", value.sql, count(rows, 0)?), value.ty).sql)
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

    fn json_aggregate(&mut self, aggregate: &Call<'_>) -> Result<TypedExpr> {
        let over = aggregate.over.map(|window| self.window(window)).transpose()?.unwrap_or_default();
        let enclose = |open, part, close| {
            TypedExpr::new(format!("('{open}' || group_concat({part}, ', '){over} || '{close}')"), Type::Json)
        };
        match (aggregate.name, &aggregate.arguments[..]) {
            _ if aggregate.distinct => {
                refuse(format!("DISTINCT in {}: use a subquery", aggregate.name.to_uppercase()))
            }
            ("json_arrayagg", [value]) => Ok(enclose('[', self.json_item(value)?, ']')),
            ("json_objectagg", pair @ [_, _]) => {
                call("_sort_members", [enclose('{', self.json_member(pair, false)?, '}')])
            }
            (name, others) => Err(unknown_function(name, others.len())),
        }
    }

    fn group_concat(&mut self, aggregate: &Call<'_>) -> Result<TypedExpr> {
        if aggregate.distinct && aggregate.arguments.len() > 1 {
            return refuse("GROUP_CONCAT(DISTINCT …) of several values: use CONCAT()");
        }
        let value = self.plain_call("concat", &aggregate.arguments)?;
        let (mut order, mut separator, ty) = (String::new(), TypedExpr::text(","), value.ty);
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
        if !aggregate.distinct {
            return Ok(joined(
                format!("group_concat({}, {}{order})", value.sql, separator.sql),
                ty,
                &[value],
            ));
        }
        if value.needs_key() {
            return refuse("GROUP_CONCAT(DISTINCT …) together with COLLATE: use LOWER()");
        }
        // With DISTINCT, SQLite always separates by commas. In hexadecimal the values have none of their own.
        let all = TypedExpr::new(
            format!("group_concat(DISTINCT {}{order})", call("_hex", [value])?.sql),
            Type::Text,
        );
        call("_rejoin", [all, separator])?.to(ty)
    }

    /// Returns an OVER clause.
    fn window(&mut self, window: &WindowType) -> Result<String> {
        // A window must not use itself.
        let windows = std::mem::take(&mut self.scope().windows);
        let WindowSpec { window_name, partition_by, order_by, window_frame } = match window {
            WindowType::WindowSpec(spec) => spec,
            WindowType::NamedWindow(name) => named_window(&windows, name)?,
        };
        if let Some(name) = window_name {
            return refuse(format!("a window that extends the window {name}: write it out"));
        }
        let was_in_window = std::mem::replace(&mut self.is_in_window, true);
        let mut last_type = Type::Null;
        let mut key = |compiler: &mut Self, key: &Expr| match position(key) {
            Some(_) => refuse("the position of a column in a window: name the column"),
            None => compiler.expr(key).inspect(|key| last_type = key.ty),
        };
        let partitions =
            partition_by.iter().map(|expr| key(self, expr)?.key()).collect::<Result<Vec<_>>>()?;
        let mut sql = if partitions.is_empty() {
            String::new()
        } else {
            format!("PARTITION BY {}", partitions.join(", "))
        };
        sql += &self.order_by(order_by, key)?;
        if let Some(frame) = window_frame {
            let countable =
                frame.units == WindowFrameUnits::Rows || matches!(last_type, Type::Int | Type::Double);
            let start = self.frame_bound(&frame.start_bound, countable)?;
            let end = self
                .frame_bound(frame.end_bound.as_ref().unwrap_or(&WindowFrameBound::CurrentRow), countable)?;
            sql += &format!(" {} BETWEEN {start} AND {end}", frame.units);
        }
        (self.scope().windows, self.is_in_window) = (windows, was_in_window);
        Ok(format!(" OVER ({sql})"))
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

fn named_window<'a>(windows: &'a [NamedWindowDefinition], name: &Ident) -> Result<&'a WindowSpec> {
    match windows.iter().find(|window| window.0.value.eq_ignore_ascii_case(&name.value)) {
        Some(NamedWindowDefinition(_, NamedWindowExpr::WindowSpec(spec))) => Ok(spec),
        _ => Err(Error::new(3579, "HY000", format!("Window name '{name}' is not defined"))),
    }
}
