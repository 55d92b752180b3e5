//! Compiles one SELECT: its list, and the clauses from WHERE to ORDER BY.
//!
//! The order matters, because it decides what a name can mean. WHERE comes first and sees only the tables. The later
//! clauses also see the aliases of the list.

use sqlparser::ast::{
    Distinct, Expr, GroupByExpr, GroupByWithModifier, OrderByExpr, Select, SelectFlavor, SelectItem,
    SelectItemQualifiedWildcardKind,
};

use super::preview::without_rule;
use super::query::{LABEL_MAX, QueryBlock, own_name, position};
use super::rollup::Rollup;
use super::scope::{Compiler, Field, Fields, Scope, refuse_any, split_name};
use super::typed::TypedExpr;
use crate::error::{Error, Result, refuse};

/// How many columns a SELECT may have.
const COLUMNS_MAX: usize = 1000;

impl Compiler<'_> {
    /// Compiles a SELECT of which at most `limit` rows are wanted. The caller adds that clause.
    pub(super) fn select(
        &mut self,
        select: &Select,
        order: &[OrderByExpr],
        limit: Option<i64>,
    ) -> Result<QueryBlock> {
        let (group_by, has_rollup) = check_clauses(select)?;
        // A scope has a copy of its windows. If they could nest, each level would copy all deeper ones.
        if self.is_in_window && !select.named_window.is_empty() {
            return refuse("a WINDOW clause inside another window: write it out after OVER");
        }
        let (mut from, fields) = self.tables(&select.from)?;
        self.scopes.push(Scope { fields, windows: select.named_window.clone(), ..Scope::default() });
        let mut filters =
            Vec::from_iter(select.selection.as_ref().map(|filter| self.filter(filter)).transpose()?);
        self.scope().rollup = has_rollup.then(Rollup::default);
        self.scope().items = self.items(select)?;
        let mut keys = group_by.iter().map(|key| self.group_key(key)).collect::<Result<Vec<_>>>()?;
        let plain_keys = keys.iter().map(|key| key.sql.clone()).collect();
        if has_rollup {
            let rollup = Rollup::new(self.next_table(), keys)?;
            from = if from.is_empty() { " FROM (SELECT 1)".to_owned() } else { from } + &rollup.join();
            keys = rollup.keys();
            (self.scope().rollup, self.scope().items) = (Some(rollup), Vec::new());
            self.scope().items = self.items(select)?;
        }
        let mut grouping = by("GROUP", &keys)?;
        if let Some(having) = &select.having {
            (self.scope().having, self.scope().is_testing) = (Some(plain_keys), true);
            let having = self.raw(having)?.truth()?;
            (self.scope().having, self.scope().is_testing) = (None, false);
            // Without groups, MySQL's HAVING is a WHERE that can use aliases.
            if self.scope().aggregated || !group_by.is_empty() {
                grouping += &format!(" HAVING {having}");
            } else {
                filters.push(having);
            }
        }
        let order = if order.is_empty() && has_rollup {
            by("ORDER", &keys)?
        } else {
            self.order_by(order, Self::sort_key)?
        };
        let scope = self.scopes.pop().expect("it was pushed above");
        let mut tail = without_rule(select, &scope, limit, &from).unwrap_or(from);
        if !filters.is_empty() {
            tail += &format!(" WHERE {}", filters.join(" AND "));
        }
        let is_distinct = select.distinct == Some(Distinct::Distinct);
        if is_distinct {
            grouping += &distinct_by_keys(&scope, !group_by.is_empty())?;
        }
        let head = if is_distinct { "SELECT DISTINCT" } else { "SELECT" };
        Ok(QueryBlock { head: head.to_owned(), items: scope.items, tail: tail + &grouping + &order })
    }

    fn items(&mut self, select: &Select) -> Result<Vec<Field>> {
        let mut items = Vec::new();
        for (item, text) in select.projection.iter().zip(self.tokens.labels(select)) {
            let named = |name: &str, value| Field {
                table: String::new(),
                name: name.chars().take(LABEL_MAX).collect(),
                value,
            };
            match item {
                SelectItem::UnnamedExpr(expr) => {
                    items.push(named(own_name(expr).unwrap_or(text), self.item(expr)?))
                }
                SelectItem::ExprWithAlias { expr, alias } => {
                    items.push(named(&alias.value, self.item(expr)?))
                }
                wildcard => {
                    let Scope { fields, rollup, .. } = self.scope();
                    for field in expand(wildcard, fields)? {
                        let key = rollup.as_ref().and_then(|rollup| rollup.replace(&field.value));
                        items.push(Field { value: key.unwrap_or(field.value), ..field });
                    }
                }
            }
            if items.len() > COLUMNS_MAX {
                return Err(Error::limit(format!("a SELECT may have at most {COLUMNS_MAX} columns")));
            }
        }
        self.assignments.end_list();
        self.spend(items.iter().map(Field::bytes).sum())?;
        Ok(items)
    }

    pub(super) fn group_key(&mut self, key: &Expr) -> Result<TypedExpr> {
        let Some(position) = position(key) else { return self.expr(key) };
        let item = self
            .scope()
            .items
            .get(position.wrapping_sub(1))
            .ok_or_else(|| Error::no_column(position))?
            .value
            .clone();
        self.spend(item.sql.len())?;
        Ok(item)
    }
}

/// Returns a GROUP BY or an ORDER BY, or nothing if there are no keys.
fn by(verb: &str, keys: &[TypedExpr]) -> Result<String> {
    let keys = keys.iter().cloned().map(TypedExpr::key).collect::<Result<Vec<_>>>()?;
    Ok(if keys.is_empty() { String::new() } else { format!(" {verb} BY {}", keys.join(", ")) })
}

/// SQLite's DISTINCT compares bytes. Returns a GROUP BY that also merges the values that are equal in another way.
fn distinct_by_keys(scope: &Scope, is_grouped: bool) -> Result<String> {
    let values: Vec<_> = scope.items.iter().map(|item| item.value.clone()).collect();
    if !is_grouped && !scope.aggregated && !scope.has_windows && values.iter().any(TypedExpr::needs_key) {
        by("GROUP", &values)
    } else if values.iter().any(|value| value.collation.is_some()) {
        refuse("DISTINCT with COLLATE over groups or windows: use a subquery")
    } else {
        Ok(String::new())
    }
}

/// Refuses the clauses that we do not compile, and returns the keys of GROUP BY and whether it has ROLLUP. The pattern
/// names every field, so a clause that sqlparser learns later cannot be ignored by accident.
fn check_clauses(select: &Select) -> Result<(&[Expr], bool)> {
    let Select {
        select_token: _,
        optimizer_hints: _,
        distinct,
        select_modifiers,
        top,
        top_before_distinct: _,
        projection: _,
        exclude,
        into,
        from: _,
        lateral_views,
        prewhere,
        selection: _,
        connect_by,
        group_by,
        cluster_by,
        distribute_by,
        sort_by,
        having: _,
        named_window: _,
        qualify,
        window_before_qualify: _,
        value_table_mode,
        flavor,
    } = select;
    refuse_any(&[
        (matches!(distinct, Some(Distinct::On(_))), "DISTINCT ON"),
        (
            select_modifiers.as_ref().is_some_and(|all| all.sql_calc_found_rows),
            "SQL_CALC_FOUND_ROWS: use COUNT(*)",
        ),
        (top.is_some(), "TOP: use LIMIT"),
        (into.is_some(), "SELECT INTO"),
        (qualify.is_some() || prewhere.is_some() || exclude.is_some(), "QUALIFY, PREWHERE and EXCLUDE"),
        (lateral_views.len() + connect_by.len() > 0, "LATERAL VIEW and CONNECT BY"),
        (cluster_by.len() + distribute_by.len() + sort_by.len() > 0, "CLUSTER BY, DISTRIBUTE BY and SORT BY"),
        (value_table_mode.is_some() || *flavor != SelectFlavor::Standard, "this form of SELECT"),
    ])?;
    match group_by {
        GroupByExpr::Expressions(keys, modifiers) if modifiers.is_empty() => Ok((keys, false)),
        GroupByExpr::Expressions(keys, modifiers)
            if modifiers[..] == [GroupByWithModifier::Rollup] && !keys.is_empty() =>
        {
            Ok((keys, true))
        }
        other => refuse(other),
    }
}

fn expand(wildcard: &SelectItem, fields: &Fields) -> Result<Vec<Field>> {
    let found: Vec<_> = match wildcard {
        SelectItem::Wildcard(_) => fields.visible().cloned().collect(),
        SelectItem::QualifiedWildcard(SelectItemQualifiedWildcardKind::ObjectName(table), _) => {
            fields.of(split_name(table)?.1).cloned().collect()
        }
        other => return refuse(other),
    };
    if found.is_empty() {
        Err(Error::new(1051, "42S02", format!("There is no table for {wildcard}")))
    } else {
        Ok(found)
    }
}
