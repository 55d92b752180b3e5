//! Turns the conditions of a query into the bounds of scans.
//!
//! This has two steps. While SQLite plans, it offers us the conditions on a table's columns, without their values, once
//! for each order of joins that it considers. We pick those that a scan can use and name a cost: that is a [`Plan`].
//! While SQLite runs, it passes the values for the plan that it chose, and we make [`Scan`]s of them.
//!
//! A plan without the bounds that `tasks` or `kv` need is not an error at once. It only has a huge cost, so SQLite
//! looks for a join order that provides them. It fails when it runs. So `WHERE 1 = 0` and `LIMIT 0`, with which tools
//! ask for the columns of a table, succeed.

use std::collections::BTreeSet;
use std::rc::Rc;

use rusqlite::fallible_streaming_iterator::FallibleStreamingIterator;
use rusqlite::types::ValueRef;
use rusqlite::vtab::{Filters, IndexConstraintOp, IndexInfo};

use crate::error::{Error, Result};
use crate::json;
use crate::source::{Bounds, Order, Scan};
use crate::tables::Table;

/// No queue, id or task key is longer. A longer one matches nothing, and is not copied into scans.
pub(super) const NAME_BYTES_MAX: usize = 255;
/// The bytes of all queue names in one IN, counting some overhead for each.
const QUEUE_NAMES_BYTES_MAX: usize = 16 << 20;
/// How many conditions on metadata a scan gets. The engine alone tests any others.
pub const METADATA_PAIRS_MAX: usize = 8;
/// The same holds for a longer condition.
const PAIR_BYTES_MAX: usize = 1_024;

/// What the value of a condition means for a scan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Role {
    Queue,
    /// A whole list of queues, from IN.
    Queues,
    Id,
    TaskKey,
    // These five compare with the column by which the table is ordered.
    At,
    From,
    After,
    To,
    Before,
    /// LIMIT or OFFSET. A scan must deliver their sum.
    Count,
    /// A name and a value that the metadata must have.
    Pair,
}

use Role::{After, At, Before, Count, From, Id, Pair, Queue, Queues, TaskKey, To};

/// A condition that a scan could use.
#[derive(Debug, Clone, Copy)]
struct Term {
    /// Its place among the conditions that SQLite offered.
    index: usize,
    column: usize,
    role: Role,
}

/// One way to read a table.
#[derive(Debug, Clone)]
pub(crate) struct Plan {
    pub(crate) table: Table,
    /// The conditions whose values SQLite passes, in this order.
    terms: Vec<Term>,
    columns: u64,
    pub(super) order: Option<Order>,
    /// What the query must add before this plan may run.
    missing: Option<&'static str>,
}

/// Returns the column that names the queue.
pub(super) fn queue_column(table: Table) -> Option<usize> {
    table.column(if table == Table::Queues { "name" } else { "queue" })
}

impl Plan {
    /// Picks conditions from those that SQLite offers, and tells it what that costs.
    pub(super) fn choose(table: Table, info: &mut IndexInfo) -> Result<Self> {
        let offered = offered(table, info)?;
        let first = |role| offered.iter().copied().find(|term| term.role == role);
        let all = |roles: &[Role]| {
            offered.iter().copied().filter(|term| roles.contains(&term.role)).collect::<Vec<_>>()
        };
        let queue = first(Queue).or(first(Queues));
        let range = all(&[At, From, After, To, Before]);
        let missing = missing(
            table,
            queue.is_some(),
            !all(&[At, From, After]).is_empty(),
            !all(&[At, To, Before]).is_empty(),
        );

        let mut plan =
            Self { table, terms: Vec::new(), columns: info.col_used(), order: None, missing: None };
        let rows = if let Some(id) = first(Id) {
            plan.terms = vec![id];
            1.0
        } else if let (Some(queue), Some(key), true) = (queue, first(TaskKey), range.is_empty()) {
            // This finds only the task that holds the key now. A range also finds those that held it before, so a
            // plan with a range must always win, and half a range is an error. See also `compile/task_keys.rs`.
            plan.terms = vec![queue, key];
            1e16
        } else if missing.is_some() {
            plan.missing = missing;
            1e60
        } else if range.is_empty() {
            plan.terms.extend(queue);
            if queue.is_some() { 10.0 } else { 100.0 }
        } else {
            plan.terms.extend(queue.iter().chain(&range));
            plan.order = order(table, range[0].column, info);
            let counts = all(&[Count]);
            let sorted = plan.order.is_some() || info.num_of_order_by() == 0;
            if sorted && plan.terms.len() + counts.len() == info.constraints().count() {
                plan.terms.extend(counts);
            }
            plan.terms.extend(all(&[Pair]).into_iter().take(METADATA_PAIRS_MAX));
            if first(At).is_some() { 10.0 } else { 10_000.0 }
        };

        for (number, term) in (1..).zip(&plan.terms) {
            if term.role == Queues {
                info.set_in_constraint(term.index, true)?;
            }
            let mut usage = info.constraint_usage(term.index);
            usage.set_argv_index(number);
            // SQLite skips the OFFSET itself. It also checks point reads and metadata again, which costs little.
            usage.set_omit(!matches!(term.role, Count | Id | TaskKey | Pair));
        }
        info.set_order_by_consumed(plan.order.is_some());
        info.set_estimated_cost(rows * 10.0);
        info.set_estimated_rows(f64::min(rows, 10_000.0) as i64);
        Ok(plan)
    }

    /// Returns the columns whose conditions become bounds.
    pub(crate) fn bounded_columns(&self) -> BTreeSet<usize> {
        self.terms.iter().filter(|term| !matches!(term.role, Count | Pair)).map(|term| term.column).collect()
    }

    /// Returns the error that says what to add, if the plan lacks bounds. `considered` are all plans of the query.
    pub(crate) fn check(&self, considered: &[Self]) -> Result<()> {
        let Some(missing) = self.missing else { return Ok(()) };
        let message = match self.table {
            Table::Kv => format!(
                "a query on kv must fix a key, a prefix or a range: add {missing}, for example WHERE `key` LIKE 'config/%'"
            ),
            // The query does have bounds, so asking for them again would only confuse.
            _ if considered.iter().any(|plan| plan.table == self.table && plan.missing.is_none()) => format!(
                "one part of this query reads tasks without {missing}: name the queue and both bounds of deliver_at \
                 inside each side of an OR, and for each use of tasks in a join or a subquery"
            ),
            _ => format!(
                "a query on tasks must fix the queue and bound deliver_at on both sides: add {missing}, for example \
                 WHERE queue = 'emails' AND deliver_at BETWEEN NOW() - INTERVAL 1 DAY AND NOW(). \
                 Use no function on these columns except DATE(). In a LEFT JOIN, put the conditions in ON. \
                 One task can also be read by its id, or by queue and task_key without a condition on deliver_at"
            ),
        };
        Err(Error::new(1235, "42000", message))
    }

    /// Returns one scan for each queue, or none if no row can match. The plan must have passed [`Self::check`].
    pub(super) fn scans(&self, values: &Filters<'_>) -> Result<Vec<Scan>> {
        let (mut queues, mut id, mut key, mut limit) = (None, None, None, None);
        let (mut times, mut keys) = (Range::default(), Range::default());
        let mut metadata = Vec::new();
        for (at, (term, value)) in self.terms.iter().zip(values.iter()).enumerate() {
            match (term.role, value) {
                (Queues, _) => queues = Some(queue_list(values, at)?),
                (Pair, ValueRef::Text(pair)) if pair.len() > PAIR_BYTES_MAX => {}
                (Pair, _) => {
                    let (name, text) = json::split_pair(value.as_str().map_err(Error::internal)?);
                    metadata.push((name.into_owned(), text.to_owned()));
                }
                (_, ValueRef::Null) => return Ok(Vec::new()),
                (_, ValueRef::Text(name)) if name.len() > NAME_BYTES_MAX => return Ok(Vec::new()),
                (Queue, _) => queues = Some(BTreeSet::from([values.get(at)?])),
                (Id, _) => id = Some(values.get(at)?),
                (TaskKey, _) => key = Some(values.get::<String>(at)?),
                (Count, ValueRef::Integer(count)) => {
                    limit = Some((count as u64).saturating_add(limit.unwrap_or(0)))
                }
                (role, ValueRef::Integer(micros)) => times.narrow(role, micros, micros.saturating_add(1)),
                (role, ValueRef::Blob(key)) => keys.narrow(role, key.to_vec(), [key, &[0]].concat()),
                (role, _) => return Err(Error::internal(format!("the bound {role:?} has the wrong type"))),
            }
        }
        let (mut columns, metadata) = (self.columns, Rc::from(metadata));
        if let (Some(_), Some(column)) = (&queues, queue_column(self.table)) {
            // The cursor knows the queue without asking.
            columns &= !(1 << column);
        }
        let of_queue = |queue| match (&key, times.from.zip(times.end)) {
            (Some(key), _) => Some(Bounds::TaskKey { queue, key: key.clone() }),
            (None, Some((from, end))) => {
                let [from_ms, end_ms] = [from, end].map(|micros| (micros.max(0) as u64).div_ceil(1000));
                (from_ms < end_ms).then(|| Bounds::Times { queue, from_ms, to_ms: end_ms - 1 })
            }
            (None, None) => Some(Bounds::Queue(queue)),
        };
        let bounds = match (id, queues, keys.from.zip(keys.end)) {
            (Some(id), ..) => vec![Bounds::Id(id)],
            (_, Some(queues), _) => queues.into_iter().filter_map(of_queue).collect(),
            (.., Some((from, to))) => Vec::from_iter((from < to).then_some(Bounds::Keys { from, to })),
            _ => vec![Bounds::All],
        };
        Ok(bounds
            .into_iter()
            .map(|bounds| Scan {
                table: self.table,
                bounds,
                columns,
                order: self.order,
                limit,
                metadata: Rc::clone(&metadata),
            })
            .collect())
    }
}

fn offered(table: Table, info: &IndexInfo) -> Result<Vec<Term>> {
    use IndexConstraintOp as Op;
    let mut terms = Vec::new();
    for (index, condition) in info.constraints().enumerate().filter(|(_, condition)| condition.is_usable()) {
        let column = condition.column() as usize;
        let name = table.columns().get(column).map_or("", |column| column.0);
        let ordered = matches!((table, name), (Table::Tasks, "deliver_at") | (Table::Kv, "key"));
        let role = match condition.operator() {
            Op::SQLITE_INDEX_CONSTRAINT_LIMIT | Op::SQLITE_INDEX_CONSTRAINT_OFFSET => Count,
            Op::SQLITE_INDEX_CONSTRAINT_EQ if Some(column) == queue_column(table) => {
                if info.is_in_constraint(index)? { Queues } else { Queue }
            }
            Op::SQLITE_INDEX_CONSTRAINT_EQ if (table, name) == (Table::Tasks, "id") => Id,
            Op::SQLITE_INDEX_CONSTRAINT_EQ if (table, name) == (Table::Tasks, "task_key") => TaskKey,
            Op::SQLITE_INDEX_CONSTRAINT_MATCH if (table, name) == (Table::Tasks, "metadata") => Pair,
            Op::SQLITE_INDEX_CONSTRAINT_EQ if ordered => At,
            Op::SQLITE_INDEX_CONSTRAINT_GE if ordered => From,
            Op::SQLITE_INDEX_CONSTRAINT_GT if ordered => After,
            Op::SQLITE_INDEX_CONSTRAINT_LE if ordered => To,
            Op::SQLITE_INDEX_CONSTRAINT_LT if ordered => Before,
            _ => continue,
        };
        terms.push(Term { index, column, role });
    }
    Ok(terms)
}

fn missing(table: Table, queue: bool, lower: bool, upper: bool) -> Option<&'static str> {
    match (table, queue, lower, upper) {
        (Table::Tasks, false, true, true) => Some("the queue"),
        (Table::Tasks, false, ..) => Some("the queue and a range of deliver_at"),
        (Table::Tasks, true, false, false) => Some("a range of deliver_at"),
        (Table::Kv, _, false, false) => Some("a condition on `key`"),
        (Table::Tasks | Table::Kv, _, false, true) => Some("a lower bound"),
        (Table::Tasks | Table::Kv, _, true, false) => Some("an upper bound"),
        _ => None,
    }
}

/// Returns the order that SQLite wants, if a scan can deliver it.
fn order(table: Table, column: usize, info: &IndexInfo) -> Option<Order> {
    let only =
        info.order_bys().next().filter(|by| info.num_of_order_by() == 1 && by.column() as usize == column)?;
    if only.is_order_by_desc() {
        (table == Table::Tasks).then_some(Order::Descending)
    } else {
        Some(Order::Ascending)
    }
}

fn queue_list(values: &Filters<'_>, at: usize) -> Result<BTreeSet<String>> {
    let (mut list, mut queues, mut bytes) = (values.in_values(at)?, BTreeSet::new(), 0);
    while let Some(value) = list.next()? {
        if let ValueRef::Text(name) = value.into()
            && name.len() <= NAME_BYTES_MAX
        {
            bytes += name.len() + size_of::<Scan>();
            if bytes > QUEUE_NAMES_BYTES_MAX {
                return Err(Error::limit("the list of queues is too long: name fewer queues"));
            }
            queues.insert(String::from_utf8_lossy(name).into_owned());
        }
    }
    Ok(queues)
}

/// The values with `from <= value < end`.
#[derive(Default)]
struct Range<T> {
    from: Option<T>,
    end: Option<T>,
}

impl<T: Ord> Range<T> {
    /// Applies a comparison with `value`. `next` is the smallest value that is larger.
    fn narrow(&mut self, role: Role, value: T, next: T) {
        let (from, end) = match role {
            From => (Some(value), None),
            After => (Some(next), None),
            To => (None, Some(next)),
            Before => (None, Some(value)),
            _ => (Some(value), Some(next)),
        };
        self.from = self.from.take().max(from);
        self.end = self.end.take().into_iter().chain(end).min();
    }
}
