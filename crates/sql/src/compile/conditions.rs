//! Compiles comparisons, IN, BETWEEN and LIKE.
//!
//! MySQL compares values of different types by converting them: text beside a number is a number, and text beside a
//! date is a date. We write those conversions out. A column that already has the right type stays bare, so SQLite can
//! offer the condition to the scan as a bound. JSON and texts with a collation are compared by keys that we make of
//! them.
//!
//! We differ from MySQL in one point. It compares a text with an integer as two doubles, so a search for a long id
//! finds all ids that begin with the same 16 digits. We compare all digits.

use sqlparser::ast::{BinaryOperator, Expr, InTarget, Query};

use super::pushdown::{as_match, day_bounds, implied_equality, implied_match, without_cast};
use super::query::{QueryBlock, bare};
use super::scope::{Compiler, Condition};
use super::typed::{ColumnOrigin, TypedExpr, call, list};
use crate::collation::Collation;
use crate::error::{Error, Result, refuse};
use crate::functions::{Cell, like_prefix};
use crate::number::SCALE;
use crate::value::Type;

/// Returns a condition, whose value is 1, 0 or NULL.
pub(super) fn condition(sql: String) -> TypedExpr {
    TypedExpr::new(format!("({sql})"), Type::Int).boolean()
}

/// How two values are compared.
#[derive(Clone, Copy, PartialEq)]
enum Basis {
    /// As values of this type.
    Plain(Type),
    /// As numbers with any number of digits.
    Digits,
    Json,
    Collated(Collation),
}

pub(super) fn compare(left: TypedExpr, operator: &str, right: TypedExpr) -> Result<TypedExpr> {
    let left = beside(&right, left);
    let right = beside(&left, right);
    let (left, right) = without_cast(&left).zip(without_cast(&right)).unwrap_or((left, right));
    let basis = compared_as(&left, &right)?;
    let implied = implied_match(&left, &right).or_else(|| implied_match(&right, &left));
    let implied = implied.filter(|_| operator == "=").unwrap_or_default();
    let (left, right) = (operand(left, basis)?, operand(right, basis)?);
    if operator == "="
        && let Some(sql) = as_match(&left, &right).or_else(|| as_match(&right, &left))
    {
        return Ok(condition(sql));
    }
    let bounds = day_bounds(&left, operator, &right) + &implied_equality(&left, operator, &right);
    Ok(condition(format!("{implied}{} {operator} {}{bounds}", left.sql, right.sql)))
}

/// Beside the id of a task, a constant can have the form of a UUID, as it can in every other place that takes an id.
fn beside(column: &TypedExpr, value: TypedExpr) -> TypedExpr {
    let text = value.constant_text().filter(|text| column.is_task_id && text.contains('-'));
    let id = text.and_then(|text| text.parse::<z4_types::TaskId>().ok());
    id.map_or(value, |id| TypedExpr::text(&id.to_string()))
}

fn compared_as(left: &TypedExpr, right: &TypedExpr) -> Result<Basis> {
    use Type::{Blob, Date, DateTime, Decimal, Double, Int, Json, Null, Text, Time};
    let integer = |value: &TypedExpr| value.constant_text().is_some_and(|text| text.parse::<i64>().is_ok());
    Ok(Basis::Plain(match (left.ty, right.ty) {
        (Json, Blob) | (Blob, Json) => {
            return refuse("comparing JSON with bytes: use ->> or CAST(… AS JSON)");
        }
        (Date | DateTime(_), _) | (_, Date | DateTime(_)) => DateTime(6),
        (Time(_), _) | (_, Time(_)) => Time(6),
        (Json, _) | (_, Json) => return Ok(Basis::Json),
        (Int | Null, Int | Null) => Int,
        (Int, Text) | (Text, Int) if integer(left) || integer(right) => Int,
        (Int | Decimal(0), Text) | (Text, Int | Decimal(0)) => return Ok(Basis::Digits),
        (Int | Decimal(_) | Null, Int | Decimal(_) | Null) => Decimal(SCALE),
        (Text | Null, Text | Null) => {
            return Ok(left.collation.or(right.collation).map_or(Basis::Plain(Text), Basis::Collated));
        }
        (Text | Blob | Null, Text | Blob | Null) => Blob,
        _ => Double,
    }))
}

fn operand(value: TypedExpr, basis: Basis) -> Result<TypedExpr> {
    match (value.ty, basis) {
        (_, Basis::Json) => value.into_json()?.comparable(),
        (_, Basis::Digits) => call("_number_key", [value]),
        (_, Basis::Collated(collation)) => TypedExpr { collation: Some(collation), ..value }.comparable(),
        // A mistyped date should be an error, not an empty result.
        (Type::Text | Type::Int, Basis::Plain(Type::DateTime(_))) if value.constant.is_some() => {
            call("_require_datetime", [value])
        }
        (Type::Int, Basis::Plain(Type::DateTime(_))) => {
            refuse("comparing a number with a date: use FROM_UNIXTIME() or CAST")
        }
        (_, Basis::Plain(ty)) => value.to(ty),
    }
}

/// Only the comparisons and IN compare JSON as JSON. Elsewhere MySQL would compare with the quotes, which nobody means.
pub(super) fn no_json(value: &TypedExpr, place: &str) -> Result<()> {
    if value.ty == Type::Json {
        refuse(format!("JSON in {place}: use ->> or JSON_UNQUOTE()"))
    } else {
        Ok(())
    }
}

/// Converts a value and all that it is compared with to one type.
pub(super) fn comparable(
    value: TypedExpr,
    others: Vec<TypedExpr>,
    place: &str,
) -> Result<(TypedExpr, Vec<TypedExpr>)> {
    use Basis::{Collated, Digits, Plain};
    use Type::{Decimal, Double, Int, Text};
    let others = Vec::from_iter(others.into_iter().map(|other| beside(&value, other)));
    let texts = without_cast(&value).zip(others.iter().map(without_cast).collect());
    let (value, others) = texts.unwrap_or((value, others));

    let mut common = None;
    if place != "IN" {
        others.iter().chain([&value]).try_for_each(|each| no_json(each, place))?;
    }
    for other in others.iter().filter(|other| other.ty != Type::Null) {
        let basis = compared_as(&value, other)?;
        common = Some(match (common.unwrap_or(basis), basis) {
            (before, _) if before == basis => basis,
            (Plain(Text), collated @ Collated(_)) | (collated @ Collated(_), Plain(Text)) => collated,
            (Plain(Int | Decimal(_)), Plain(Int | Decimal(_))) => Plain(Decimal(SCALE)),
            (Plain(Int | Decimal(_)) | Digits, Plain(Int | Decimal(_)) | Digits) => Digits,
            (Plain(Int | Decimal(_) | Double) | Digits, Plain(Int | Decimal(_) | Double) | Digits) => {
                Plain(Double)
            }
            _ => return refuse(format!("values of different types in {place}: use CAST")),
        });
    }
    let basis = common.unwrap_or(Plain(value.ty));
    Ok((
        operand(value, basis)?,
        others.into_iter().map(|other| operand(other, basis)).collect::<Result<_>>()?,
    ))
}

impl Compiler<'_> {
    /// Compiles the condition of WHERE or ON.
    pub(super) fn filter(&mut self, filter: &Expr) -> Result<String> {
        self.scope().is_testing = true;
        let sql = match self.ranges_with_subquery(filter)? {
            Some(sql) => sql,
            None => self.raw(filter)?.truth()?,
        };
        self.scope().is_testing = false;
        if self.context.explain {
            self.note_conditions(filter)?;
        }
        Ok(sql)
    }

    fn note_conditions(&mut self, filter: &Expr) -> Result<()> {
        match bare(filter) {
            Expr::BinaryOp { left, op: BinaryOperator::And, right } => {
                self.note_conditions(left)?;
                self.note_conditions(right)
            }
            one => {
                let text = one.to_string();
                self.spend(text.len())?;
                self.conditions.push(Condition { text, bounds: self.possible_bounds(one) });
                Ok(())
            }
        }
    }

    fn possible_bounds(&self, filter: &Expr) -> Vec<Vec<ColumnOrigin>> {
        use BinaryOperator::{And, Eq, Gt, GtEq, Lt, LtEq, Or};
        let (sides, range) = match bare(filter) {
            Expr::BinaryOp { left, op: And | Or, right } => {
                return [self.possible_bounds(left), self.possible_bounds(right)].concat();
            }
            Expr::BinaryOp { left, op: op @ (Eq | Lt | LtEq | Gt | GtEq), right } => {
                (vec![left, right], *op != Eq)
            }
            Expr::In { expr, negated: false, .. } => (vec![expr], false),
            Expr::Between { expr, negated: false, .. } => (vec![expr], true),
            _ => (Vec::new(), false),
        };
        let columns = sides.into_iter().filter_map(|side| self.name(bare(side)).ok());
        // Scans take ranges of times and of keys, but not of names.
        vec![
            columns
                .filter(|column| !range || column.ty != Type::Text)
                .filter_map(|column| column.origin)
                .collect(),
        ]
    }

    /// Compiles what stands before IN, BETWEEN, LIKE or REGEXP.
    pub(super) fn subject(&mut self, expr: &Expr) -> Result<TypedExpr> {
        match expr {
            Expr::In { .. } | Expr::Between { .. } | Expr::Like { .. } | Expr::RLike { .. } => {
                refuse("a chain of IN, BETWEEN, LIKE or REGEXP: add parentheses")
            }
            _ => self.raw(expr),
        }
    }

    pub(super) fn between(&mut self, value: &Expr, low: &Expr, high: &Expr) -> Result<TypedExpr> {
        let (value, ends) =
            comparable(self.subject(value)?, vec![self.raw(low)?, self.raw(high)?], "BETWEEN")?;
        // SQLite offers comparisons to the scans for the sides of a nearby OR, but not a BETWEEN.
        if value.origin.is_some() {
            return Ok(condition(format!("{0} >= {1} AND {0} <= {2}", value.sql, ends[0].sql, ends[1].sql)));
        }
        let bounds = day_bounds(&value, ">=", &ends[0]) + &day_bounds(&value, "<=", &ends[1]);
        Ok(condition(format!("{} BETWEEN {} AND {}{bounds}", value.sql, ends[0].sql, ends[1].sql)))
    }

    pub(super) fn is_in(&mut self, value: &Expr, target: &InTarget) -> Result<TypedExpr> {
        let value = self.subject(value)?;
        let (value, set) = match target {
            InTarget::List(items) => {
                let (value, items) = comparable(value, self.raws(items)?, "IN")?;
                (value, list(&items))
            }
            InTarget::Subquery(query) => {
                let mut block = self.one_column(query)?;
                let (value, mut items) = comparable(value, vec![block.items[0].value.clone()], "IN")?;
                block.items[0].value = items.remove(0);
                (value, block.sql())
            }
            _ => return refuse("IN without a list or a subquery"),
        };
        Ok(condition(format!("{} IN ({set})", value.sql)))
    }

    pub(super) fn one_column(&mut self, query: &Query) -> Result<QueryBlock> {
        let block = self.query(query)?;
        if block.items.len() != 1 {
            return Err(Error::new(1241, "21000", "Operand should contain 1 column(s)"));
        }
        self.wrap(&block.sql(), &block.items)
    }

    pub(super) fn like(&mut self, value: &Expr, pattern: &Expr, escape: Option<&Expr>) -> Result<TypedExpr> {
        let escape = escape.map_or(Ok(TypedExpr::text("\\")), |escape| self.expr(escape))?;
        let escape = match escape.constant_text().map(str::as_bytes) {
            Some(&[byte]) if byte != b'%' && byte != b'_' => byte,
            _ => return refuse("this ESCAPE: use one ASCII character other than % and _"),
        };
        let (value, pattern) = (self.subject(value)?, self.expr(pattern)?);
        if value.ty != Type::Blob && pattern.ty != Type::Blob {
            let collation = value.collation.or(pattern.collation);
            let letters = |text| match collation {
                Some(_) if escape.is_ascii_alphabetic() => refuse("a letter as ESCAPE together with COLLATE"),
                Some(collation) => call("_collation_letters", [text, TypedExpr::int(collation as u8)]),
                None => Ok(text),
            };
            return Ok(call("_like", [letters(value)?, letters(pattern)?, TypedExpr::int(escape)])?.boolean());
        }
        let (value, pattern) = (value.to(Type::Blob)?, pattern.to(Type::Blob)?);
        let from = if let Some(Cell::Blob(pattern)) = &pattern.constant {
            like_prefix(pattern, escape)
        } else {
            Vec::new()
        };
        let like = call("_like_bytes", [value.clone(), pattern, TypedExpr::int(escape)])?.boolean();
        // The range says nothing new, but a scan of keys can use it.
        let Some(last) = from.iter().rposition(|byte| *byte < u8::MAX) else { return Ok(like) };
        let to = [&from[..last], &[from[last] + 1]].concat();
        let [from, to] = [from, to].map(|key| TypedExpr::constant(Cell::Blob(key), Type::Blob).sql);
        Ok(condition(format!("{0} >= {from} AND {0} < {to} AND {1}", value.sql, like.sql)))
    }
}
