//! The state of the compiler, and how it finds what a name means.
//!
//! Each SELECT has a scope with the columns of its tables. A name is looked up from the innermost scope outwards. In
//! GROUP BY, HAVING and ORDER BY it may also be an alias of the select list, which is then replaced by its expression.

use sqlparser::ast::{Ident, NamedWindowDefinition, ObjectName};

use super::assignments::Assignments;
use super::expansion::ColumnSizes;
use super::rollup::Rollup;
use super::task_keys::TaskKeys;
use super::typed::{ColumnOrigin, TypedExpr};
use crate::dialect::Tokens;
use crate::error::{Error, Result, refuse};
use crate::functions::Cell;
use crate::running;
use crate::session::Session;
use crate::value::{Column, Type, Value};

/// The bytes of all pieces of SQL that one compilation may produce. Some forms repeat their operands, so without a
/// limit a short statement could grow exponentially.
const OUTPUT_BYTES_MAX: usize = 32 << 20;

/// What a query is compiled with.
#[derive(Clone, Copy)]
pub(crate) struct Context<'a> {
    pub(crate) session: &'a Session,
    /// `None` while the statement is only being prepared. Then every parameter counts as NULL.
    pub(crate) parameters: Option<&'a [Value<'a>]>,
    pub(crate) now_micros: i64,
    /// Whether to collect the conditions for EXPLAIN.
    pub(crate) explain: bool,
}

/// One of the conditions that AND joins in a WHERE or an ON.
pub(crate) struct Condition {
    pub(crate) text: String,
    /// For each comparison in it, the columns that it could be a bound of.
    pub(crate) bounds: Vec<Vec<ColumnOrigin>>,
}

/// A column of a table, or an item of a select list.
#[derive(Clone)]
pub(super) struct Field {
    pub(super) table: String,
    pub(super) name: String,
    pub(super) value: TypedExpr,
}

impl Field {
    /// Returns how much memory a copy of this field takes.
    pub(super) fn bytes(&self) -> usize {
        size_of::<Self>() + self.table.len() + self.name.len() + self.value.sql.len()
    }

    pub(super) fn column(&self) -> Column {
        Column { name: self.name.clone(), ty: self.value.ty }
    }
}

/// The columns of a FROM clause, or of a part of one.
#[derive(Default)]
pub(super) struct Fields {
    /// What `table.name` can mean.
    pub(super) all: Vec<Field>,
    /// What `name` and `*` mean, as indexes into `all`. A column of USING is here only once.
    pub(super) visible: Vec<usize>,
}

impl Fields {
    pub(super) fn visible(&self) -> impl Iterator<Item = &Field> {
        self.visible.iter().map(|at| &self.all[*at])
    }

    pub(super) fn of<'a>(&'a self, table: &'a str) -> impl Iterator<Item = &'a Field> {
        self.all.iter().filter(move |field| field.table.eq_ignore_ascii_case(table))
    }
}

#[derive(Default)]
pub(super) struct Scope {
    pub(super) fields: Fields,
    /// The select list, once its aliases may be used.
    pub(super) items: Vec<Field>,
    /// In HAVING, outside of aggregates: the keys of GROUP BY. There an alias hides every column but these.
    pub(super) having: Option<Vec<String>>,
    pub(super) windows: Vec<NamedWindowDefinition>,
    /// Whether an aggregate has been seen.
    pub(super) aggregated: bool,
    /// Whether a function with OVER has been seen.
    pub(super) has_windows: bool,
    /// The keys of WITH ROLLUP, wherever they can be NULL: after the grouping, and outside of aggregates.
    pub(super) rollup: Option<Rollup>,
    /// Whether a WHERE, an ON or a HAVING is being compiled.
    pub(super) is_testing: bool,
}

/// A table that WITH defines.
pub(super) struct CommonTable {
    pub(super) name: String,
    pub(super) number: usize,
    pub(super) fields: Vec<Field>,
    /// The select list after the UNION of a WITH RECURSIVE.
    pub(super) second_part: Vec<Field>,
    pub(super) used: bool,
}

pub(super) struct Compiler<'a> {
    pub(super) context: Context<'a>,
    pub(super) tokens: &'a Tokens,
    pub(super) scopes: Vec<Scope>,
    pub(super) common_tables: Vec<CommonTable>,
    pub(super) conditions: Vec<Condition>,
    pub(super) task_keys: TaskKeys,
    pub(super) assignments: Assignments,
    pub(super) column_sizes: ColumnSizes,
    /// How deep in an expression the compiler is.
    pub(super) depth: usize,
    /// Whether the compiler is inside the definition of a window, at any depth.
    pub(super) is_in_window: bool,
    tables: usize,
    output_bytes: usize,
}

impl<'a> Compiler<'a> {
    pub(super) fn new(context: Context<'a>, tokens: &'a Tokens, task_keys: TaskKeys) -> Self {
        let (scopes, common_tables, conditions) = (vec![Scope::default()], Vec::new(), Vec::new());
        Self {
            context,
            tokens,
            scopes,
            common_tables,
            conditions,
            task_keys,
            assignments: Assignments::default(),
            column_sizes: ColumnSizes::default(),
            depth: 0,
            is_in_window: false,
            tables: 0,
            output_bytes: 0,
        }
    }

    pub(super) fn scope(&mut self) -> &mut Scope {
        self.scopes.last_mut().expect("the outermost scope stays")
    }

    /// Returns whether a condition names this column, directly or from inside a subquery.
    pub(super) fn is_tested(&self, column: &TypedExpr) -> bool {
        let owns = |scope: &Scope| scope.fields.all.iter().any(|field| field.value.sql == column.sql);
        self.scopes
            .iter()
            .rev()
            .enumerate()
            .any(|(distance, scope)| scope.is_testing && (distance == 0 || owns(scope)))
    }

    /// Returns a number that no other table of the query has.
    pub(super) fn next_table(&mut self) -> usize {
        self.tables += 1;
        self.tables
    }

    /// Counts output towards its limit.
    pub(super) fn spend(&mut self, bytes: usize) -> Result<()> {
        self.output_bytes += bytes;
        if self.output_bytes > OUTPUT_BYTES_MAX {
            return Err(Error::limit("the statement is too complex: simplify it"));
        }
        running::check()
    }

    pub(super) fn column(&self, table: Option<&Ident>, name: &Ident) -> Result<TypedExpr> {
        let name = name.value.as_str();
        for (distance, scope) in self.scopes.iter().rev().enumerate() {
            if distance > 0
                && scope.rollup.is_some()
                && scope.fields.all.iter().any(|field| field.name.eq_ignore_ascii_case(name))
            {
                return refuse(format!("the column {name} of a query WITH ROLLUP inside a subquery"));
            }
            if let Some(table) = table {
                match find(scope.fields.of(&table.value), name)? {
                    Some(column) => return Ok(column.clone()),
                    None => continue,
                }
            }
            let column = find(scope.fields.visible(), name);
            if let Ok(Some(column)) = column
                && scope.having.as_ref().is_none_or(|keys| keys.contains(&column.sql))
            {
                return Ok(column.clone());
            }
            match find(scope.items.iter(), name)? {
                Some(_) if distance > 0 => return refuse(format!("the alias {name} inside a subquery")),
                Some(item) => return Ok(item.clone()),
                None => {}
            }
            if let Some(column) = column? {
                return Ok(column.clone());
            }
        }
        Err(Error::no_column(table.map_or(name.to_owned(), |table| format!("{}.{name}", table.value))))
    }

    /// Returns an integer that must be known before the query runs, and lie in a range.
    pub(super) fn known_int(
        &self,
        value: &TypedExpr,
        range: std::ops::RangeInclusive<i64>,
        what: &str,
    ) -> Result<i64> {
        let int = match (&value.constant, value.ty) {
            (Some(Cell::Integer(int)), Type::Int) => Some(*int),
            // Some drivers send every parameter as text or as a double.
            (Some(Cell::Text(text)), _) => text.parse().ok(),
            (Some(Cell::Real(double)), _) if double.fract() == 0.0 => Some(*double as i64),
            (Some(Cell::Null), _) if self.context.parameters.is_none() => Some(1),
            _ => None,
        };
        let refusal = || {
            Error::unsupported(format!(
                "{what} other than a constant from {} to {}",
                range.start(),
                range.end()
            ))
        };
        int.filter(|int| range.contains(int)).ok_or_else(refusal)
    }
}

/// Returns the value of the field with this name. It is an error if the name has two meanings.
pub(super) fn find<'a>(fields: impl Iterator<Item = &'a Field>, name: &str) -> Result<Option<&'a TypedExpr>> {
    let mut found = fields.filter(|field| field.name.eq_ignore_ascii_case(name)).map(|field| &field.value);
    match found.next() {
        Some(first) if found.any(|other| other.sql != first.sql) => Err(Error::new(
            1052,
            "23000",
            format!("Column '{name}' is ambiguous: qualify it with its table name"),
        )),
        first => Ok(first),
    }
}

/// Returns the parts of `name` or of `database.name`.
pub(super) fn split_name(name: &ObjectName) -> Result<(Option<&str>, &str)> {
    match name.0.iter().map(|part| part.as_ident()).collect::<Vec<_>>()[..] {
        [Some(name)] => Ok((None, &name.value)),
        [Some(database), Some(name)] => Ok((Some(&database.value), &name.value)),
        _ => refuse(format!("the name {name}")),
    }
}

/// Refuses the first of these clauses that is present.
pub(super) fn refuse_any(clauses: &[(bool, &str)]) -> Result<()> {
    clauses.iter().find(|clause| clause.0).map_or(Ok(()), |clause| refuse(clause.1))
}
