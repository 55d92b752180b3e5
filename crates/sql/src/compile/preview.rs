//! Recognises what a table browser sends when somebody clicks on `tasks`.
//!
//! A query of `tasks` must name its queues and a range, so that nobody reads millions of tasks by accident. But a
//! browser knows nothing of that. It asks for the first rows, and for their number. If the count fails, `mysqlshow`
//! prints 0. So these two statements, without any condition, read `all_tasks` instead. So does that of a dump program,
//! which we know by its `SQL_NO_CACHE`.

use sqlparser::ast::{Distinct, GroupByExpr, Select};

use super::scope::Scope;
use crate::tables::Table;

/// The largest LIMIT of a preview.
pub(crate) const PREVIEW_ROWS_MAX: i64 = 1_000;

/// If a SELECT is a preview, a dump or a count of all tasks, returns its compiled FROM clause with `all_tasks` in it.
pub(super) fn without_rule(select: &Select, scope: &Scope, limit: Option<i64>, from: &str) -> Option<String> {
    let alias = from.strip_prefix(&format!(" FROM z4_{} AS ", Table::Tasks.name()))?;
    let is_plain = !alias.contains(' ')
        && select.selection.is_none()
        && select.having.is_none()
        && select.distinct != Some(Distinct::Distinct)
        && matches!(&select.group_by, GroupByExpr::Expressions(keys, _) if keys.is_empty());
    let is_count = matches!(&scope.items[..], [only] if ["count()", "count(1)"].contains(&&*only.value.sql));
    let is_dump = select.select_modifiers.as_ref().is_some_and(|all| all.sql_no_cache);
    let is_preview = limit.is_some_and(|rows| rows <= PREVIEW_ROWS_MAX);
    let is_list = !scope.aggregated && !scope.has_windows && (is_preview || is_dump);
    (is_plain && (is_count || is_list)).then(|| format!(" FROM z4_{} AS {alias}", Table::AllTasks.name()))
}
