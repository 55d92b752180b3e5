//! Decides where a task may be looked up by its key.
//!
//! `queue = 'a' AND task_key = 'k'` finds the task that has the key now. With a condition on `deliver_at`, it must also
//! find the tasks that had the key before, and only a scan does that. But SQLite does not tell a plan about every
//! condition. With `YEAR(deliver_at) = 2022`, the plan would see only the key, and rows would be missing.
//!
//! So the compiler notes which columns are tested. If both columns of one table are, it compiles the query again and
//! hides that table's key from the plan. The query then scans a range, or is refused because it has none.

use std::collections::BTreeSet;

use super::typed::{ColumnOrigin, TypedExpr};
use crate::tables::Table;

#[derive(Default)]
pub(super) struct TaskKeys {
    /// The columns that conditions name.
    tested: BTreeSet<ColumnOrigin>,
    /// The columns that any expression or UNION has used so far.
    used: BTreeSet<ColumnOrigin>,
    /// The keys that plans must not see. Empty in the first pass.
    hidden: BTreeSet<ColumnOrigin>,
}

impl TaskKeys {
    pub(super) fn note(&mut self, value: &TypedExpr, is_tested: bool) {
        self.used.extend(value.origin);
        if is_tested {
            self.tested.extend(value.origin);
            // A computed column may stand for any column that was used before.
            if value.origin.is_none() && value.constant.is_none() {
                self.tested.extend(&self.used);
            }
        }
    }

    /// Returns what the second pass starts with, if one is needed.
    pub(super) fn for_second_pass(&self) -> Option<Self> {
        let (key, date) = (Table::Tasks.column("task_key")?, Table::Tasks.column("deliver_at")?);
        let tested = &self.tested;
        let has_date = |&(table, column): &ColumnOrigin| column == key && tested.contains(&(table, date));
        let hidden: BTreeSet<_> = tested.iter().copied().filter(has_date).collect();
        (!hidden.is_empty()).then(|| Self { hidden, ..Self::default() })
    }

    /// Returns the SQL for a column of a table. In SQLite a plus changes no value, but keeps a column from being a
    /// bound.
    pub(super) fn column(&self, name: &str, (table, column): ColumnOrigin) -> String {
        let sql = format!("t{table}.c{column}");
        if name == "task_key" && self.hidden.contains(&(table, column)) { format!("(+{sql})") } else { sql }
    }
}
