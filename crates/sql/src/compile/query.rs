//! Compiles queries: WITH, UNION, ORDER BY and LIMIT around their SELECTs.
//!
//! A compiled query keeps its select list apart from the rest until it is printed. So whoever uses it, a UNION for
//! example, can still convert its columns to other types.

use sqlparser::ast::{
    Cte, Expr, LimitClause, OrderBy, OrderByExpr, OrderByKind, OrderBySort, Query, SetExpr, SetOperator,
    SetQuantifier, TableAlias, Value,
};

use super::expansion::ColumnSizes;
use super::scope::{CommonTable, Compiler, Condition, Context, Field, Scope, find, refuse_any};
use super::task_keys::TaskKeys;
use super::typed::{TypedExpr, common_type};
use crate::dialect::Tokens;
use crate::error::{Error, Result, refuse};
use crate::value::{Column, Type};

/// MySQL cuts the names of result columns to so many characters.
pub(super) const LABEL_MAX: usize = 255;

pub(crate) struct CompiledQuery {
    pub(crate) sql: String,
    pub(crate) columns: Vec<Column>,
    /// Whether the query has a LIMIT of its own.
    pub(crate) limited: bool,
    pub(crate) conditions: Vec<Condition>,
    /// The largest value or temporary row that the query may handle.
    pub(crate) value_bytes_max: usize,
}

/// Compiles the query that starts at a token.
pub(crate) fn compile(tokens: &Tokens, start: usize, context: Context<'_>) -> Result<CompiledQuery> {
    let query = tokens.query(start)?;
    let mut compiler = Compiler::new(context, tokens, TaskKeys::default());
    let default_limit = context.session.select_limit().map(|rows| rows as i64);
    let mut block = compiler.limited_query(&query, default_limit)?;
    if let Some(task_keys) = compiler.task_keys.for_second_pass() {
        compiler = Compiler::new(context, tokens, task_keys);
        block = compiler.limited_query(&query, default_limit)?;
    }
    let columns = block.items.iter().map(Field::column).collect();
    let sql = block.sql();
    let value_bytes_max = compiler.column_sizes.check(&sql, &block.items)?;
    Ok(CompiledQuery {
        sql,
        columns,
        limited: query.limit_clause.is_some(),
        conditions: compiler.conditions,
        value_bytes_max,
    })
}

/// A compiled query: what comes before the select list, the list, and what follows it.
pub(super) struct QueryBlock {
    pub(super) head: String,
    pub(super) items: Vec<Field>,
    pub(super) tail: String,
}

impl QueryBlock {
    pub(super) fn sql(&self) -> String {
        let items: Vec<_> =
            self.items.iter().enumerate().map(|(at, item)| format!("{} AS c{at}", item.value.sql)).collect();
        format!("{} {}{}", self.head, items.join(", "), self.tail)
    }

    fn convert(&mut self, types: &[Type]) -> Result<()> {
        for (item, ty) in self.items.iter_mut().zip(types) {
            item.value = TypedExpr { origin: None, ..item.value.clone().to(*ty)? };
        }
        Ok(())
    }

    fn common_types(&self, other: &Self) -> Result<Vec<Type>> {
        if self.items.len() != other.items.len() {
            return Err(Error::new(
                1222,
                "21000",
                "The used SELECT statements have a different number of columns",
            ));
        }
        self.items
            .iter()
            .zip(&other.items)
            .map(|(left, right)| common_type(left.value.ty, right.value.ty))
            .collect()
    }
}

/// Returns the columns of a query as they are seen from outside, where it is the table with this number.
pub(super) fn seen_as(
    number: usize,
    table: &str,
    items: &[Field],
    sizes: &mut ColumnSizes,
) -> Result<Vec<Field>> {
    let field = |(at, item): (usize, &Field)| Field {
        table: table.to_owned(),
        name: item.name.clone(),
        value: TypedExpr { origin: item.value.origin, ..item.value.passed_on(format!("t{number}.c{at}")) },
    };
    let columns = Vec::from_iter(items.iter().enumerate().map(field));
    sizes.define(&columns, items)?;
    Ok(columns)
}

/// Every column carries a copy of these names, so they must be short.
pub(super) fn check_alias(alias: &TableAlias) -> Result<()> {
    let mut names = alias.columns.iter().map(|column| &column.name).chain([&alias.name]);
    if names.any(|name| name.value.len() > LABEL_MAX) {
        return Err(Error::limit(format!("an alias may have at most {LABEL_MAX} bytes")));
    }
    Ok(())
}

/// Applies the column names of `alias (a, b)`.
pub(super) fn rename(mut items: Vec<Field>, alias: &TableAlias) -> Result<Vec<Field>> {
    check_alias(alias)?;
    if ![0, items.len()].contains(&alias.columns.len()) {
        return Err(Error::new(
            1353,
            "HY000",
            format!("{} lists the wrong number of column names", alias.name),
        ));
    }
    for (item, column) in items.iter_mut().zip(&alias.columns) {
        item.name.clone_from(&column.name.value);
    }
    Ok(items)
}

impl Compiler<'_> {
    pub(super) fn query(&mut self, query: &Query) -> Result<QueryBlock> {
        self.limited_query(query, None)
    }

    /// Compiles a query to which the caller adds `default_limit` if it has no LIMIT of its own.
    fn limited_query(&mut self, query: &Query, default_limit: Option<i64>) -> Result<QueryBlock> {
        let Query {
            with,
            body,
            order_by,
            limit_clause,
            fetch,
            locks,
            for_clause,
            settings,
            format_clause,
            pipe_operators,
        } = query;
        refuse_any(&[
            (fetch.is_some(), "FETCH: use LIMIT"),
            (!locks.is_empty(), "FOR UPDATE and FOR SHARE: z4's SQL interface is read-only"),
            (
                for_clause.is_some()
                    || settings.is_some()
                    || format_clause.is_some()
                    || !pipe_operators.is_empty(),
                "FOR, SETTINGS, FORMAT and |>",
            ),
        ])?;
        let order = match order_by {
            None => &[][..],
            Some(OrderBy { kind: OrderByKind::Expressions(keys), interpolate: None }) => keys,
            Some(other) => return refuse(other),
        };
        let known = self.common_tables.len();
        let tables = with.iter().flat_map(|with| with.cte_tables.iter().map(|table| (table, with.recursive)));
        let tables = tables
            .map(|(table, recursive)| self.common_table(table, recursive))
            .collect::<Result<Vec<_>>>()?;
        let limit = limit_clause.as_ref().map(|clause| self.limit(clause)).transpose()?;
        let mut block = match &**body {
            SetExpr::Select(select) => {
                self.select(select, order, limit.as_ref().map(|limit| limit.0).or(default_limit))?
            }
            other => self.body(other, order)?,
        };
        self.common_tables.truncate(known);
        if !tables.is_empty() {
            block.head = format!("WITH {} {}", tables.join(", "), block.head);
        }
        if let Some((_, clause)) = limit {
            block.tail += &clause;
        }
        self.spend(block.head.len() + block.tail.len())?;
        Ok(block)
    }

    /// Returns a plain SELECT of all columns of a query.
    pub(super) fn wrap(&mut self, sql: &str, items: &[Field]) -> Result<QueryBlock> {
        self.spend(sql.len())?;
        let number = self.next_table();
        Ok(QueryBlock {
            head: "SELECT".to_owned(),
            items: seen_as(number, "", items, &mut self.column_sizes)?,
            tail: format!(" FROM ({sql}) AS t{number}"),
        })
    }

    fn common_table(&mut self, table: &Cte, recursive: bool) -> Result<String> {
        let (name, number) = (table.alias.name.value.clone(), self.next_table());
        if let (true, Query { with: None, order_by: None, limit_clause: None, fetch: None, body, .. }) =
            (recursive, &*table.query)
            && let SetExpr::SetOperation { left, op: op @ SetOperator::Union, set_quantifier, right } =
                &**body
        {
            let mut first = self.body(left, &[])?;
            self.common_tables.push(CommonTable {
                name,
                number,
                fields: rename(first.items.clone(), &table.alias)?,
                second_part: Vec::new(),
                used: false,
            });
            let mut next = self.body(right, &[])?;
            let types = first.common_types(&next)?;
            let own = self.common_tables.last_mut().expect("it was just added");
            if own.used && first.items.iter().zip(&types).any(|(item, ty)| item.value.ty != *ty) {
                return refuse(
                    "a recursive WITH whose two parts have different types: use CAST in the first part",
                );
            }
            first.convert(&types)?;
            next.convert(&types)?;
            own.fields = rename(first.items.clone(), &table.alias)?;
            own.second_part.clone_from(&next.items);
            return Ok(format!(
                "w{number} AS ({} {} {})",
                first.sql(),
                set_operator(op, set_quantifier)?,
                next.sql()
            ));
        }
        let block = self.query(&table.query)?;
        let sql = format!("w{number} AS ({})", block.sql());
        self.common_tables.push(CommonTable {
            name,
            number,
            fields: rename(block.items, &table.alias)?,
            second_part: Vec::new(),
            used: false,
        });
        Ok(sql)
    }

    fn body(&mut self, body: &SetExpr, order: &[OrderByExpr]) -> Result<QueryBlock> {
        let mut block = match body {
            SetExpr::Select(select) => return self.select(select, order, None),
            SetExpr::Query(query) => {
                let inner = self.query(query)?;
                self.wrap(&inner.sql(), &inner.items)?
            }
            SetExpr::SetOperation { left, op, set_quantifier, right } => {
                let chained = matches!(**left, SetExpr::SetOperation { .. });
                let (mut left, mut right) = (self.body(left, &[])?, self.body(right, &[])?);
                let types = left.common_types(&right)?;
                left.items
                    .iter()
                    .chain(&right.items)
                    .for_each(|item| self.task_keys.note(&item.value, false));
                // MySQL converts all parts at once. In two steps, 1 could become 1.0 and then '1.0'.
                let twice = |(item, ty): (&Field, &Type)| {
                    matches!(
                        (item.value.ty, ty),
                        (
                            Type::Decimal(_) | Type::Double | Type::DateTime(_) | Type::Time(_),
                            Type::Text | Type::Blob
                        )
                    )
                };
                if chained && left.items.iter().zip(&types).any(twice) {
                    return refuse(
                        "a UNION in which a column becomes text only in the third or a later SELECT: use CAST",
                    );
                }
                left.convert(&types)?;
                right.convert(&types)?;
                for (item, other) in left.items.iter_mut().zip(&right.items) {
                    item.value.collation = item.value.collation.or(other.value.collation);
                    if item.value.collation.is_some() && *set_quantifier != SetQuantifier::All {
                        return refuse(format!("{op} together with COLLATE: use UNION ALL, or LOWER()"));
                    }
                }
                let block = self.wrap(
                    &format!("{} {} {}", left.sql(), set_operator(op, set_quantifier)?, right.sql()),
                    &left.items,
                )?;
                self.column_sizes.define(&block.items, &right.items)?;
                block
            }
            other => return refuse(other),
        };
        self.scopes.push(Scope { items: block.items.clone(), ..Scope::default() });
        block.tail += &self.order_by(order, Self::sort_key)?;
        self.scopes.pop();
        Ok(block)
    }

    /// Unlike in GROUP BY, an alias comes before a column of the same name.
    pub(super) fn sort_key(&mut self, key: &Expr) -> Result<TypedExpr> {
        if let Expr::Identifier(name) = bare(key)
            && let Some(item) = find(self.scope().items.iter(), &name.value)?.cloned()
        {
            self.spend(item.sql.len())?;
            return Ok(item);
        }
        self.group_key(key)
    }

    /// Returns an ORDER BY clause, or nothing if there are no keys.
    pub(super) fn order_by(
        &mut self,
        keys: &[OrderByExpr],
        mut compile: impl FnMut(&mut Self, &Expr) -> Result<TypedExpr>,
    ) -> Result<String> {
        let mut sql = String::new();
        for key in keys {
            let direction = match (&key.options.sort, key.options.nulls_first, &key.with_fill) {
                (None | Some(OrderBySort::Asc), None, None) => "",
                (Some(OrderBySort::Desc), None, None) => " DESC",
                _ => return refuse(format!("ORDER BY {key}")),
            };
            sql += if sql.is_empty() { " ORDER BY " } else { ", " };
            sql += &(compile(self, &key.expr)?.key()? + direction);
        }
        Ok(sql)
    }

    /// Returns the number of rows, and the clause.
    fn limit(&mut self, clause: &LimitClause) -> Result<(i64, String)> {
        let (limit, offset) = match clause {
            LimitClause::OffsetCommaLimit { offset, limit } => (limit, Some(offset)),
            LimitClause::LimitOffset { limit: Some(limit), offset, limit_by } if limit_by.is_empty() => {
                (limit, offset.as_ref().map(|offset| &offset.value))
            }
            other => return refuse(other),
        };
        let mut count = |expr| match position(expr) {
            // MySQL's manual recommends 18446744073709551615 for "all the rest".
            Some(count) => Ok(count.min(1 << 60) as i64),
            None => self.expr(expr).and_then(|count| self.known_int(&count, 0..=i64::MAX, "a LIMIT")),
        };
        let rows = count(limit)?;
        Ok(match offset {
            Some(offset) => (rows, format!(" LIMIT {rows} OFFSET {}", count(offset)?)),
            None => (rows, format!(" LIMIT {rows}")),
        })
    }
}

fn set_operator(operator: &SetOperator, quantifier: &SetQuantifier) -> Result<String> {
    match (operator, quantifier) {
        (SetOperator::Union, SetQuantifier::All) => Ok("UNION ALL".to_owned()),
        (
            SetOperator::Union | SetOperator::Except | SetOperator::Intersect,
            SetQuantifier::None | SetQuantifier::Distinct,
        ) => Ok(operator.to_string()),
        _ => refuse(format!("{operator} {quantifier}")),
    }
}

/// Returns the name that a column or a string gives to its result column.
pub(super) fn own_name(expr: &Expr) -> Option<&str> {
    match bare(expr) {
        Expr::Identifier(name) => Some(&name.value),
        Expr::CompoundIdentifier(parts) if !parts[0].value.starts_with('@') => Some(&parts.last()?.value),
        Expr::Value(literal) => match &literal.value {
            Value::SingleQuotedString(text) | Value::DoubleQuotedString(text) => Some(text.trim_start()),
            _ => None,
        },
        _ => None,
    }
}

/// Returns an expression without the parentheses around it.
pub(super) fn bare(expr: &Expr) -> &Expr {
    if let Expr::Nested(inner) = expr { bare(inner) } else { expr }
}

/// Returns the number, if the expression is just one.
pub(super) fn position(expr: &Expr) -> Option<usize> {
    match bare(expr) {
        Expr::UnaryOp { op: sqlparser::ast::UnaryOperator::Plus, expr } => position(expr),
        Expr::Value(literal) => {
            if let Value::Number(digits, _) = &literal.value {
                digits.parse().ok()
            } else {
                None
            }
        }
        _ => None,
    }
}
