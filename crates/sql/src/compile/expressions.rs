//! Compiles expressions. The `match` in this file is the list of all forms that we accept.

use sqlparser::ast::{
    BinaryOperator, CaseWhen, CastKind, CeilFloorKind, DataType, DateTimeField, Expr, Ident, TrimWhereField,
    UnaryOperator, Value,
};

use super::arithmetic::{arithmetic, is_exact, unary};
use super::conditions::{comparable, compare, condition};
use super::scope::{Compiler, split_name};
use super::times::{as_moment, as_time};
use super::typed::{TypedExpr, call, one_of};
use crate::collation::Collation;
use crate::error::{Error, Result, refuse};
use crate::functions::IntoCell;
use crate::number::{Decimal, SCALE, too_long};
use crate::session::is_utf8;
use crate::value::Type;

/// How deep an expression may be. Each further operator of a chain adds a level.
const DEPTH_MAX: usize = 400;

impl Compiler<'_> {
    /// Compiles an expression whose value is shown, sorted or grouped.
    pub(super) fn expr(&mut self, expr: &Expr) -> Result<TypedExpr> {
        self.raw(expr)?.settled()
    }

    /// Compiles an expression that is computed with further, so a decimal keeps all its digits.
    pub(super) fn raw(&mut self, expr: &Expr) -> Result<TypedExpr> {
        if self.depth == DEPTH_MAX {
            return Err(Error::limit(format!(
                "an expression chains more than {DEPTH_MAX} operators: use IN, or split it"
            )));
        }
        self.depth += 1;
        let typed = match self.rolled_up(expr)? {
            Some(key) => key,
            None => self.form(expr)?,
        };
        self.depth -= 1;
        self.spend(typed.sql.len())?;
        Ok(typed)
    }

    pub(super) fn raws<'e>(&mut self, exprs: impl IntoIterator<Item = &'e Expr>) -> Result<Vec<TypedExpr>> {
        exprs.into_iter().map(|expr| self.raw(expr)).collect()
    }

    fn form(&mut self, whole: &Expr) -> Result<TypedExpr> {
        use CeilFloorKind::DateTimeField as To;
        match whole {
            Expr::Identifier(_) | Expr::CompoundIdentifier(_) => {
                if let Some(value) = self.assignments.read(whole)? {
                    return Ok(value);
                }
                let value = self.name(whole)?;
                let is_tested = self.is_tested(&value);
                self.task_keys.note(&value, is_tested);
                Ok(value)
            }
            Expr::Value(literal) => self.literal(&literal.value),
            Expr::TypedString(literal) => {
                typed_literal(&literal.data_type, self.literal(&literal.value.value)?)
            }
            Expr::Nested(expr) | Expr::UnaryOp { op: UnaryOperator::Plus, expr } => self.raw(expr),
            Expr::UnaryOp { op: UnaryOperator::Minus, expr } => {
                arithmetic(TypedExpr::int(0), "subtract", self.raw(expr)?)
            }
            Expr::UnaryOp { op: UnaryOperator::Not, expr } => not(true, self.raw(expr)?),
            Expr::BinaryOp { left, op, right } => self.binary(left, op, right),
            Expr::IsNull(expr) | Expr::IsUnknown(expr) => {
                Ok(condition(format!("{} IS NULL", self.raw(expr)?.sql)))
            }
            Expr::IsNotNull(expr) | Expr::IsNotUnknown(expr) => {
                Ok(condition(format!("{} IS NOT NULL", self.raw(expr)?.sql)))
            }
            Expr::IsTrue(expr) => self.is(expr, "TRUE"),
            Expr::IsNotTrue(expr) => self.is(expr, "NOT TRUE"),
            Expr::IsFalse(expr) => self.is(expr, "FALSE"),
            Expr::IsNotFalse(expr) => self.is(expr, "NOT FALSE"),
            Expr::In { expr, target, negated, global: false } => not(*negated, self.is_in(expr, target)?),
            Expr::Between { expr, negated, low, high } => not(*negated, self.between(expr, low, high)?),
            Expr::Like { negated, any: false, expr, pattern, escape_char } => {
                not(*negated, self.like(expr, pattern, escape_char.as_deref())?)
            }
            Expr::RLike { negated, expr, pattern, regexp: _ } => {
                let arguments = vec![self.subject(expr)?, self.raw(pattern)?];
                not(*negated, self.scalar("regexp_like", arguments)?)
            }
            Expr::Exists { subquery, negated } => {
                not(*negated, condition(format!("EXISTS ({})", self.query(subquery)?.sql())))
            }
            Expr::Subquery(query) => {
                let mut block = self.one_column(query)?;
                block.items[0].value.sql = format!("z4_only({})", block.items[0].value.sql);
                Ok(block.items[0].value.passed_on(format!("({})", block.sql())))
            }
            Expr::Case { operand, conditions, else_result, .. } => {
                self.case(operand.as_deref(), conditions, else_result.as_deref())
            }
            Expr::Cast { kind: CastKind::Cast, expr, data_type, format: None }
            | Expr::Convert { is_try: false, expr, data_type: Some(data_type), charset: None, .. } => {
                cast(self.raw(expr)?, data_type)
            }
            Expr::Convert { expr, data_type: None, charset: Some(charset), .. } => {
                in_charset(self.raw(expr)?, &charset.to_string())
            }
            Expr::Prefixed { prefix, value } => {
                in_charset(self.raw(value)?, prefix.value.trim_start_matches('_'))
            }
            Expr::Collate { expr, collation } => match self.raw(expr)? {
                TypedExpr { ty: Type::Blob, .. } => refuse("COLLATE of bytes: use CAST(… AS CHAR)"),
                value => Ok(TypedExpr {
                    collation: Collation::named(split_name(collation)?.1)?,
                    ..value.to(Type::Text)?
                }),
            },
            Expr::Function(function) => self.function(function),
            Expr::Extract { field, expr, .. } => self.extract(field, expr),
            Expr::Ceil { expr, field: To(DateTimeField::NoDateTime) } => unary("ceiling", self.raw(expr)?),
            Expr::Floor { expr, field: To(DateTimeField::NoDateTime) } => unary("floor", self.raw(expr)?),
            Expr::Position { expr, r#in } => self.plain_call("locate", &[expr, r#in]),
            Expr::Substring { expr, substring_from: Some(from), substring_for, .. } => match substring_for {
                Some(length) => self.plain_call("substring", &[expr, from, length]),
                None => self.plain_call("substring", &[expr, from]),
            },
            Expr::Trim { trim_where, trim_what, expr, trim_characters: None } => {
                self.trim(trim_where.as_ref(), trim_what.as_deref(), expr)
            }
            _ => refuse(format!("the expression {whole}")),
        }
    }

    /// Compiles a column or a variable.
    pub(super) fn name(&self, expr: &Expr) -> Result<TypedExpr> {
        let parts = match expr {
            Expr::Identifier(name) => std::slice::from_ref(name),
            Expr::CompoundIdentifier(parts) => parts,
            _ => &[],
        };
        let is_call = |name: &Ident| {
            ["current_user", "utc_timestamp", "utc_date", "utc_time"]
                .iter()
                .any(|call| name.value.eq_ignore_ascii_case(call))
        };
        match parts {
            [first, ..] if first.quote_style.is_none() && first.value.starts_with('@') => {
                let (cell, ty) = self.context.session.variable(&expr.to_string())?;
                Ok(TypedExpr::constant(cell, ty))
            }
            [name] if name.quote_style.is_none() && is_call(name) => {
                self.scalar(&name.value.to_lowercase(), Vec::new())
            }
            [name] => self.column(None, name),
            [table, name] | [_, table, name] => self.column(Some(table), name),
            _ => Err(Error::no_column(expr)),
        }
    }

    pub(super) fn literal(&self, literal: &Value) -> Result<TypedExpr> {
        match literal {
            Value::Null => Ok(TypedExpr::null()),
            Value::Boolean(truth) => Ok(TypedExpr::int(*truth).boolean()),
            Value::Number(digits, false) => number(digits),
            Value::SingleQuotedString(text) | Value::DoubleQuotedString(text) => Ok(TypedExpr::text(text)),
            Value::HexStringLiteral(hex) if hex.bytes().all(|digit| digit.is_ascii_hexdigit()) => {
                call("unhex", [TypedExpr::text(hex)])
            }
            Value::Placeholder(mark) => {
                let Some(parameters) = self.context.parameters else { return Ok(TypedExpr::null()) };
                let value =
                    mark.strip_prefix('?').and_then(|number| parameters.get(number.parse::<usize>().ok()?));
                TypedExpr::parameter(*value.ok_or_else(|| Error::syntax(format!("unexpected {mark}")))?)
            }
            other => refuse(format!("the literal {other}")),
        }
    }

    fn is(&mut self, expr: &Expr, what: &str) -> Result<TypedExpr> {
        Ok(condition(format!("{} IS {what}", self.raw(expr)?.truth()?)))
    }

    fn binary(&mut self, left: &Expr, operator: &BinaryOperator, right: &Expr) -> Result<TypedExpr> {
        use BinaryOperator as Op;
        match (left, operator, right) {
            (time, Op::Plus, interval @ Expr::Interval(_))
            | (interval @ Expr::Interval(_), Op::Plus, time) => return self.add_interval(time, interval, 1),
            (time, Op::Minus, interval @ Expr::Interval(_)) => return self.add_interval(time, interval, -1),
            (_, Op::Assignment, value) => {
                return self.assignments.check(value).and_then(|()| self.raw(value));
            }
            // SQLAlchemy makes a double of JSON by adding a zero with more digits than our decimals have.
            (_, Op::Plus, Expr::Value(zero)) if zero.to_string() == "0.0000000000000000000000" => {
                let left = self.raw(left)?;
                return if is_exact(left.ty) { Err(too_long()) } else { left.to(Type::Double) };
            }
            _ => {}
        }
        let (left, right) = (self.raw(left)?, self.raw(right)?);
        let bits = |name, left: TypedExpr, right: TypedExpr| match (left.ty, right.ty) {
            (Type::Int | Type::Null, Type::Int | Type::Null) => call(name, [left, right]),
            _ => refuse(format!("{operator} of anything but integers: use CAST(… AS SIGNED)")),
        };
        match operator {
            Op::And | Op::Or => Ok(condition(format!("{} {operator} {}", left.truth()?, right.truth()?))),
            Op::Xor => compare(not(true, left)?, "<>", not(true, right)?),
            Op::Eq | Op::NotEq | Op::Lt | Op::LtEq | Op::Gt | Op::GtEq => {
                compare(left, &operator.to_string(), right)
            }
            Op::Spaceship => compare(left, "IS", right),
            Op::Plus => arithmetic(left, "add", right),
            Op::Minus => arithmetic(left, "subtract", right),
            Op::Multiply => arithmetic(left, "multiply", right),
            Op::Divide => arithmetic(left, "divide", right),
            Op::MyIntegerDivide => arithmetic(left, "div", right),
            Op::Modulo => arithmetic(left, "mod", right),
            Op::BitwiseAnd => bits("_bit_and", left, right),
            Op::BitwiseOr => bits("_bit_or", left, right),
            Op::BitwiseXor => bits("_bit_xor", left, right),
            Op::PGBitwiseShiftLeft => bits("_shift_left", left, right),
            Op::PGBitwiseShiftRight => bits("_shift_right", left, right),
            Op::Arrow => call("json_extract", [left, right]),
            Op::LongArrow => call("_json_extract_text", [left, right]),
            other => refuse(format!("the operator {other}")),
        }
    }

    fn case(
        &mut self,
        operand: Option<&Expr>,
        branches: &[CaseWhen],
        otherwise: Option<&Expr>,
    ) -> Result<TypedExpr> {
        let tests = self.raws(branches.iter().map(|branch| &branch.condition))?;
        let (operand, tests): (_, Vec<_>) = match operand {
            Some(operand) => {
                let mut operand = self.raw(operand)?;
                // SQLAlchemy asks for JSON's null in this way. Here the text with its quotes is what is meant.
                if operand.ty == Type::Json && tests.iter().all(|test| test.constant_text() == Some("null")) {
                    operand = operand.to(Type::Text)?;
                }
                let (operand, tests) = comparable(operand, tests, "CASE")?;
                (operand.sql, tests.into_iter().map(|test| test.sql).collect())
            }
            None => (String::new(), tests.into_iter().map(TypedExpr::truth).collect::<Result<_>>()?),
        };
        let mut results = self.raws(branches.iter().map(|branch| &branch.result))?;
        results.push(otherwise.map_or(Ok(TypedExpr::null()), |otherwise| self.raw(otherwise))?);
        one_of(results, |results| {
            let branches: Vec<_> = tests
                .iter()
                .zip(results)
                .map(|(test, result)| format!("WHEN {test} THEN {}", result.sql))
                .collect();
            format!("(CASE {operand} {} ELSE {} END)", branches.join(" "), results[tests.len()].sql)
        })
    }

    fn trim(&mut self, side: Option<&TrimWhereField>, what: Option<&Expr>, text: &Expr) -> Result<TypedExpr> {
        let what = what.map_or(Ok(TypedExpr::text(" ")), |what| self.raw(what))?;
        let mut text = self.raw(text)?;
        if text.ty == Type::Blob || what.ty == Type::Blob {
            return refuse("TRIM of bytes: use CAST(… AS CHAR)");
        }
        for (function, other_side) in
            [("_trim_start", TrimWhereField::Trailing), ("_trim_end", TrimWhereField::Leading)]
        {
            if side != Some(&other_side) {
                text = call(function, [text, what.clone()])?;
            }
        }
        Ok(text)
    }
}

fn not(negated: bool, value: TypedExpr) -> Result<TypedExpr> {
    Ok(if negated { condition(format!("NOT {}", value.truth()?)) } else { value })
}

fn number(digits: &str) -> Result<TypedExpr> {
    if let Ok(int) = digits.parse::<i64>() {
        return Ok(TypedExpr::int(int));
    }
    if digits.contains(['e', 'E']) {
        return Ok(TypedExpr::constant(digits.parse::<f64>().map_err(Error::syntax).cell()?, Type::Double));
    }
    let scale = digits.split_once('.').map_or(0, |(_, fraction)| fraction.len());
    if scale > SCALE.into() {
        return Err(too_long());
    }
    Ok(TypedExpr::constant(Decimal::parse(digits).cell()?, Type::Decimal(scale as u8)))
}

fn typed_literal(ty: &DataType, text: TypedExpr) -> Result<TypedExpr> {
    let shown = format!("the literal {ty} {}", text.sql);
    let name = ty.to_string();
    let value = if name == "TIME" { as_time(text)? } else { as_moment(text)? };
    match (name.as_str(), value.ty) {
        ("DATE", Type::Date) | ("TIMESTAMP", Type::DateTime(_)) | ("TIME", _) if value.sql != "NULL" => {
            Ok(value)
        }
        _ => refuse(shown),
    }
}

fn in_charset(value: TypedExpr, charset: &str) -> Result<TypedExpr> {
    let value = TypedExpr { collation: None, ..value };
    match charset.to_lowercase().as_str() {
        "binary" => value.to(Type::Blob),
        name if is_utf8(name) => value.to(Type::Text),
        name => refuse(format!("the character set {name}: use utf8mb4")),
    }
}

fn cast(value: TypedExpr, target: &DataType) -> Result<TypedExpr> {
    let shown = target.to_string().to_uppercase();
    let (name, sizes) = shown.trim_end_matches(')').split_once('(').unwrap_or((&shown, ""));
    let sizes: Vec<i64> = sizes.split_terminator(',').map(|size| size.trim().parse().unwrap_or(-1)).collect();
    let size = |at: usize, default| sizes.get(at).copied().unwrap_or(default);
    let value = TypedExpr { collation: None, is_boolean: value.is_boolean && name == "JSON", ..value };
    match (name, &sizes[..]) {
        ("SIGNED" | "SIGNED INTEGER" | "INT" | "INTEGER", []) => value.to(Type::Int),
        // An id in a document may need all 64 bits, and our integers have a sign.
        ("UNSIGNED" | "UNSIGNED INTEGER", []) if matches!(value.ty, Type::Text | Type::Json) => {
            let text = if value.ty == Type::Json { call("_json_to_whole", [value])? } else { value };
            Ok(call("_text_to_unsigned", [text])?.with_type(Type::Decimal(0)))
        }
        ("UNSIGNED" | "UNSIGNED INTEGER", []) => call("_unsigned", [value]),
        ("DOUBLE", []) => value.to(Type::Double),
        ("DECIMAL", [] | [1..=65] | [1..=65, 0..18]) if size(1, 0) <= size(0, 10) => {
            let value = match value.ty {
                _ if size(0, 10) - size(1, 0) > 20 => value,
                Type::Json => call("_at_most_20_digits", [call("_json_to_number", [value])?])?,
                Type::Text => call("_at_most_20_digits", [value])?,
                _ => value,
            };
            let fitted =
                call("_fit_decimal", [value, TypedExpr::int(size(0, 10)), TypedExpr::int(size(1, 0))])?;
            Ok(fitted.with_type(Type::Decimal(size(1, 0) as u8)))
        }
        ("CHAR", []) => value.to(Type::Text),
        ("CHAR", [length @ (0..)]) => call("left", [value, TypedExpr::int(*length)]),
        ("BINARY", []) => value.to(Type::Blob),
        ("JSON", []) if matches!(value.ty, Type::Text | Type::Blob) => value.to(Type::Json),
        ("JSON", []) => value.into_json(),
        ("DATE", []) => call("date", [value]),
        ("DATETIME", [] | [0..=6]) => Ok(call("_round_datetime", [value, TypedExpr::int(size(0, 0))])?
            .with_type(Type::DateTime(size(0, 0) as u8))),
        ("TIME", [] | [0..=6]) => {
            Ok(call("_round_time", [value, TypedExpr::int(size(0, 0))])?
                .with_type(Type::Time(size(0, 0) as u8)))
        }
        _ => refuse(format!("CAST AS {shown}")),
    }
}
