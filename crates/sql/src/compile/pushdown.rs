//! Rewrites conditions so that SQLite offers them to a scan. The meaning always stays the same.
//!
//! SQLite only offers conditions of the form `column operator value`. So `metadata->>'$.user' = 'ann'` becomes
//! `metadata MATCH '"user"ann'`, where MATCH is a function of ours. The scan can then skip all other tasks before it
//! copies anything of them.
//!
//! For `queue = 'a' AND (range OR range)`, SQLite runs one scan for each range, and offers the queue to both. It does
//! not do that with a condition that has a subquery. So we copy such a condition into each side of the OR ourselves.
//!
//! A scan cannot use a comparison with `DATE(deliver_at)`, so we add the bounds that follow from it.

use sqlparser::ast::BinaryOperator::{self, And, Eq, Or};
use sqlparser::ast::{Expr, InTarget};

use super::query::{bare, own_name};
use super::scope::Compiler;
use super::typed::TypedExpr;
use crate::calendar::DAY;
use crate::error::Result;
use crate::functions::Cell;
use crate::json;
use crate::value::Type;

/// Returns `member = value` as a MATCH, if it compares the text of a member of a column with a constant.
pub(super) fn as_match(member: &TypedExpr, value: &TypedExpr) -> Option<String> {
    match_of(member.sql.strip_prefix("z4__json_extract_text(")?, value.constant_text()?)
}

/// If `member = value` compares a member as JSON with a constant string, returns the MATCH that follows from it, and an
/// AND. The comparison must stay, because MATCH does not tell the string `"5"` from the number.
pub(super) fn implied_match(member: &TypedExpr, value: &TypedExpr) -> Option<String> {
    let text = value.constant_text()?;
    let text = if value.ty == Type::Json { json::string(text)? } else { text.into() };
    Some(
        match_of(member.sql.strip_prefix("z4_json_extract(").filter(|_| member.ty == Type::Json)?, &text)?
            + " AND ",
    )
}

fn match_of(arguments: &str, text: &str) -> Option<String> {
    let arguments = arguments.strip_suffix("')")?;
    let (column, path) = arguments.split_once(", '")?;
    if path.contains('\'') || !is_bare_column(column) {
        return None;
    }
    let pair = json::join_pair(&json::member_name(path)?, text);
    Some(format!("{column} MATCH {}", TypedExpr::text(&pair).sql))
}

/// If `left operator right` compares the day of a column with a constant, returns the bounds of the column that follow
/// from it. Each begins with AND. They may be a day too wide, so the comparison must stay.
pub(super) fn day_bounds(left: &TypedExpr, operator: &str, right: &TypedExpr) -> String {
    let mut bounds = String::new();
    for (day, other, later, earlier) in
        [(left, right, [">", ">="], ["<", "<="]), (right, left, ["<", "<="], [">", ">="])]
    {
        let column = day.sql.strip_prefix("z4_date(").and_then(|rest| rest.strip_suffix(')'));
        let Some(column) = column.filter(|column| is_bare_column(column)) else { continue };
        let Some(Cell::Integer(micros)) = other.constant else { continue };
        if operator == "=" || later.contains(&operator) {
            bounds += &format!(" AND {column} >= {micros}");
        }
        if operator == "=" || earlier.contains(&operator) {
            bounds += &format!(" AND {column} < {}", micros.saturating_add(DAY));
        }
    }
    bounds
}

/// For `column <=> constant`, returns ` AND column = constant`, which a scan can use. Returns an empty string for NULL,
/// and for all other comparisons.
pub(super) fn implied_equality(left: &TypedExpr, operator: &str, right: &TypedExpr) -> String {
    let is_bound = |column: &TypedExpr, value: &TypedExpr| {
        is_bare_column(&column.sql) && !matches!(value.constant, None | Some(Cell::Null))
    };
    if operator == "IS" && (is_bound(left, right) || is_bound(right, left)) {
        format!(" AND {} = {}", left.sql, right.sql)
    } else {
        String::new()
    }
}

/// Returns the text within `CAST(text AS BINARY)`, or a plain text as it is. Texts compare by their bytes anyway.
pub(super) fn without_cast(value: &TypedExpr) -> Option<TypedExpr> {
    match &value.constant {
        _ if value.ty == Type::Text => value.collation.is_none().then(|| value.clone()),
        Some(Cell::Blob(bytes)) if value.ty == Type::Blob => {
            std::str::from_utf8(bytes).ok().map(TypedExpr::text)
        }
        _ => {
            let column = value.sql.strip_prefix("z4__text_to_blob(")?.strip_suffix(')')?;
            is_bare_column(column).then(|| TypedExpr::new(column.to_owned(), Type::Text))
        }
    }
}

fn is_bare_column(sql: &str) -> bool {
    sql.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'.')
}

impl Compiler<'_> {
    /// Compiles a filter that takes its queues from a subquery and has several ranges. Returns `None` for any other.
    pub(super) fn ranges_with_subquery(&mut self, filter: &Expr) -> Result<Option<String>> {
        let parts = operands(filter, &And);
        let Some(subquery) = parts.iter().position(|part| is_queue_from_subquery(part)) else {
            return Ok(None);
        };
        if !parts.iter().any(|part| ranges(part).is_some()) {
            return Ok(None);
        }
        let queues = self.raw(parts[subquery])?.truth()?;
        let mut all = Vec::new();
        for (at, part) in parts.into_iter().enumerate() {
            all.push(match ranges(part) {
                Some(ranges) => self.each_with(&queues, &ranges)?,
                None if at == subquery => queues.clone(),
                None => self.raw(part)?.truth()?,
            });
        }
        Ok(Some(format!("({})", all.join(" AND "))))
    }

    fn each_with(&mut self, queues: &str, ranges: &[&Expr]) -> Result<String> {
        self.spend(queues.len() * ranges.len())?;
        let sides = ranges.iter().map(|range| Ok(format!("{queues} AND {}", self.raw(range)?.truth()?)));
        Ok(format!("({})", sides.collect::<Result<Vec<_>>>()?.join(" OR ")))
    }
}

/// Returns the operands of a chain like `a AND b AND c`.
fn operands<'a>(chain: &'a Expr, operator: &BinaryOperator) -> Vec<&'a Expr> {
    let (mut found, mut unseen) = (Vec::new(), vec![chain]);
    while let Some(expr) = unseen.pop() {
        match bare(expr) {
            Expr::BinaryOp { left, op, right } if op == operator => unseen.extend([&**right, &**left]),
            _ => found.push(expr),
        }
    }
    found
}

fn is_queue_from_subquery(condition: &Expr) -> bool {
    let has_subquery = match bare(condition) {
        Expr::In { target: InTarget::Subquery(_), negated: false, .. } => true,
        Expr::BinaryOp { left, op: Eq, right } => {
            [left, right].iter().any(|side| matches!(bare(side), Expr::Subquery(_)))
        }
        _ => false,
    };
    has_subquery && ["queue", "namespace"].iter().any(|column| compares(condition, column))
}

/// Returns the sides of an OR, if each of them selects tasks by their date.
fn ranges(condition: &Expr) -> Option<Vec<&Expr>> {
    let sides = operands(condition, &Or);
    let is_bound = |part: &&Expr| compares(part, "deliver_at");
    (sides.len() > 1 && sides.iter().all(|side| operands(side, &And).iter().any(is_bound))).then_some(sides)
}

fn compares(condition: &Expr, column: &str) -> bool {
    let is_column = |side: &Expr| own_name(side).is_some_and(|name| name.eq_ignore_ascii_case(column));
    match bare(condition) {
        Expr::BinaryOp { left, right, .. } => is_column(left) || is_column(right),
        Expr::Between { expr, .. } | Expr::In { expr, .. } => is_column(expr),
        _ => false,
    }
}
