//! Compiles FROM: tables, subqueries and joins.
//!
//! Every inner join becomes a plain JOIN, whose order SQLite is free to choose. It needs that freedom to read `queues`
//! before `tasks`. A RIGHT JOIN becomes a LEFT JOIN with its sides exchanged, and USING becomes ON.

use sqlparser::ast::{
    Join, JoinConstraint, JoinOperator, ObjectName, TableAlias, TableFactor, TableWithJoins,
};

use super::conditions::compare;
use super::query::{check_alias, rename, seen_as};
use super::scope::{Compiler, Field, Fields, Scope, find, split_name};
use super::task_keys::TaskKeys;
use super::typed::TypedExpr;
use crate::catalog::{self, Definition, Listing};
use crate::error::{Error, Result, refuse};
use crate::value::Type;

/// A table, or several that are joined.
struct Relation {
    sql: String,
    fields: Fields,
    joined: bool,
}

impl Relation {
    fn new(sql: &str, number: usize, all: Vec<Field>) -> Self {
        Self {
            sql: format!("{sql} AS t{number}"),
            fields: Fields { visible: (0..all.len()).collect(), all },
            joined: false,
        }
    }

    fn operand(&self) -> String {
        if self.joined { format!("({})", self.sql) } else { self.sql.clone() }
    }
}

impl Compiler<'_> {
    /// Returns the FROM clause, or nothing if there are no tables, and the columns.
    pub(super) fn tables(&mut self, from: &[TableWithJoins]) -> Result<(String, Fields)> {
        let (mut sql, mut fields) = (String::new(), Fields::default());
        for tables in from {
            let relation = self.joins(tables)?;
            sql += if sql.is_empty() { " FROM " } else { ", " };
            sql += &relation.sql;
            fields = combine(fields, relation.fields)?;
        }
        Ok((sql, fields))
    }

    fn joins(&mut self, tables: &TableWithJoins) -> Result<Relation> {
        let first = self.relation(&tables.relation)?;
        tables.joins.iter().try_fold(first, |left, join| self.join(left, join))
    }

    fn join(&mut self, left: Relation, join: &Join) -> Result<Relation> {
        use JoinOperator::{CrossJoin, Inner, Left, LeftOuter, Right, RightOuter, StraightJoin};
        let (word, exchanged, constraint) = match &join.join_operator {
            JoinOperator::Join(on) | Inner(on) | CrossJoin(on) | StraightJoin(on) => ("JOIN", false, on),
            Left(on) | LeftOuter(on) => ("LEFT JOIN", false, on),
            Right(on) | RightOuter(on) => ("LEFT JOIN", true, on),
            _ => return refuse(join),
        };
        let right = self.relation(&join.relation)?;
        let (first, second) = if exchanged { (&right, &left) } else { (&left, &right) };
        let sql = format!("{} {word} {}", first.sql, second.operand());
        let (on, fields) = match constraint {
            JoinConstraint::None if word == "JOIN" => ("1".to_owned(), combine(left.fields, right.fields)?),
            JoinConstraint::On(on) => {
                self.scopes.push(Scope { fields: combine(left.fields, right.fields)?, ..Scope::default() });
                (self.filter(on)?, self.scopes.pop().expect("it was just pushed").fields)
            }
            JoinConstraint::Using(names) if exchanged => {
                using(right.fields, left.fields, names, &mut self.task_keys)?
            }
            JoinConstraint::Using(names) => using(left.fields, right.fields, names, &mut self.task_keys)?,
            _ => return refuse(format!("{join}: use ON")),
        };
        self.spend(sql.len())?;
        Ok(Relation { sql: format!("{sql} ON {on}"), fields, joined: true })
    }

    fn relation(&mut self, factor: &TableFactor) -> Result<Relation> {
        let relation = match factor {
            // Hints about indexes do not change a result.
            TableFactor::Table {
                name,
                alias,
                args: None,
                with_hints,
                version: None,
                with_ordinality: false,
                partitions,
                json_path: None,
                sample: None,
                index_directives: _,
                inheritance: None,
            } if with_hints.is_empty()
                && partitions.is_empty()
                && alias.iter().all(|alias| alias.columns.is_empty()) =>
            {
                self.table(name, alias.as_ref())?
            }
            TableFactor::Derived { lateral: false, subquery, alias: Some(alias), sample: None } => {
                let (block, number) = (self.query(subquery)?, self.next_table());
                Relation::new(
                    &format!("({})", block.sql()),
                    number,
                    seen_as(number, &alias.name.value, &rename(block.items, alias)?, &mut self.column_sizes)?,
                )
            }
            TableFactor::Derived { alias: None, .. } => {
                return Err(Error::new(1248, "42000", "Every derived table must have its own alias"));
            }
            TableFactor::NestedJoin { table_with_joins, alias: None } => self.joins(table_with_joins)?,
            other => return refuse(format!("FROM {other}")),
        };
        self.spend(relation.sql.len() + relation.fields.all.iter().map(Field::bytes).sum::<usize>())?;
        Ok(relation)
    }

    fn table(&mut self, name: &ObjectName, alias: Option<&TableAlias>) -> Result<Relation> {
        alias.map_or(Ok(()), check_alias)?;
        let (database, name) = split_name(name)?;
        let (alias, number) = (alias.map_or(name, |alias| &alias.name.value), self.next_table());
        if database.is_none() {
            if let Some(table) =
                self.common_tables.iter_mut().rfind(|table| table.name.eq_ignore_ascii_case(name))
            {
                table.used = true;
                let columns = seen_as(number, alias, &table.fields, &mut self.column_sizes)?;
                self.column_sizes.define(&columns, &table.second_part)?;
                return Ok(Relation::new(&format!("w{}", table.number), number, columns));
            }
            if name.eq_ignore_ascii_case("dual") {
                return Ok(Relation::new("(SELECT 1)", number, Vec::new()));
            }
        }
        let definition = catalog::find(database.unwrap_or(self.context.session.database()), name)?;
        let columns = definition.columns();
        let field = |(at, &(name, ty)): (usize, &(&str, Type))| {
            let at = if name == "namespace" {
                columns.iter().position(|column| column.0 == "queue").unwrap_or(at)
            } else {
                at
            };
            let sql = self.task_keys.column(name, (number, at));
            let is_task_id = matches!(name, "id" | "task_id") && ty == Type::Text;
            let value = TypedExpr { origin: Some((number, at)), is_task_id, ..TypedExpr::new(sql, ty) };
            Field { table: alias.to_owned(), name: name.to_owned(), value }
        };
        let sql = match definition {
            Definition::Source(table) => format!("z4_{}", table.name()),
            Definition::Listing(listing) => {
                self.assignments.allow();
                self.listing(listing, &columns)?
            }
        };
        Ok(Relation::new(&sql, number, columns.iter().enumerate().map(field).collect()))
    }

    /// Writes the rows of a table of `information_schema` into the query. Its names compare without case, as in MySQL.
    fn listing(&self, listing: &Listing, columns: &[(&str, Type)]) -> Result<String> {
        let mut rows = (listing.rows)(self.context.session);
        let count = rows.len();
        // VALUES needs at least one row. There must be no spare one otherwise: SQLite may apply the LIMIT after an
        // outer ORDER BY.
        rows.resize(count.max(1), Vec::new());
        let mut values = Vec::new();
        for row in rows {
            let cell = |&(name, ty): &(&str, Type)| match row.iter().find(|cell| cell.0 == name) {
                Some((_, text)) => Ok(TypedExpr::text(text).to(ty)?.sql),
                None => Ok("NULL".to_owned()),
            };
            values.push(columns.iter().map(cell).collect::<Result<Vec<_>>>()?.join(", "));
        }
        let names: Vec<_> =
            (0..columns.len()).map(|at| format!("column{} COLLATE NOCASE AS c{at}", at + 1)).collect();
        Ok(format!("(SELECT {} FROM (VALUES ({})) LIMIT {count})", names.join(", "), values.join("), (")))
    }
}

fn combine(mut left: Fields, right: Fields) -> Result<Fields> {
    if let Some(field) = right.all.first().filter(|field| left.of(&field.table).next().is_some()) {
        return Err(Error::new(1066, "42000", format!("Not unique table/alias: '{}'", field.table)));
    }
    left.visible.extend(right.visible.iter().map(|at| at + left.all.len()));
    left.all.extend(right.all);
    Ok(left)
}

/// Returns the condition and the columns of a join with USING. The shared columns come first, and only once.
fn using(
    mut left: Fields,
    mut right: Fields,
    names: &[ObjectName],
    task_keys: &mut TaskKeys,
) -> Result<(String, Fields)> {
    let names = names.iter().map(|name| Ok(split_name(name)?.1)).collect::<Result<Vec<_>>>()?;
    let mut conditions = Vec::new();
    for name in &names {
        let side =
            |fields: &Fields| find(fields.visible(), name)?.cloned().ok_or_else(|| Error::no_column(name));
        let (left, right) = (side(&left)?, side(&right)?);
        task_keys.note(&left, true);
        task_keys.note(&right, true);
        conditions.push(compare(left, "=", right)?.sql);
    }
    let shared = |field: &Field| names.iter().any(|name| field.name.eq_ignore_ascii_case(name));
    left.visible.sort_by_key(|at| !shared(&left.all[*at]));
    right.visible.retain(|at| !shared(&right.all[*at]));
    Ok((conditions.join(" AND "), combine(left, right)?))
}
