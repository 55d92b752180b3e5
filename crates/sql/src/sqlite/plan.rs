//! Turns the conditions of a query into the bounds of scans.
//!
//! This has two steps. While SQLite plans, it offers us the conditions on a table's columns, without their values, once
//! for each order of joins that it considers. We pick those that a scan can use and name a cost: that is a [`Plan`].
//! While SQLite runs, it passes the values for the plan that it chose, and we make [`ScanRequest`]s of them.
//!
//! A plan without the bounds that `tasks` needs is not an error at once. It only has a huge cost, so SQLite
//! looks for a join order that provides them. It fails when it runs. So `WHERE 1 = 0` and `LIMIT 0`, with which tools
//! ask for the columns of a table, succeed. `all_tasks` and `kv` take whatever bounds they get. The fewer they are,
//! the higher is the cost.

use std::collections::BTreeSet;
use std::rc::Rc;

use rusqlite::fallible_streaming_iterator::FallibleStreamingIterator;
use rusqlite::types::ValueRef;
use rusqlite::vtab::{Filters, IndexConstraintOp, IndexInfo};

use crate::compile::PREVIEW_ROWS_MAX;
use crate::error::{Error, Result};
use crate::json;
use crate::source::{ScanBounds, ScanOrder, ScanRequest, TASK_STATES};
use crate::tables::Table;

/// No queue, id or task key is longer. A longer one matches nothing, and is not copied into scans.
pub(super) const NAME_BYTES_MAX: usize = 255;
/// The bytes of all queue names in one IN, counting some overhead for each.
const QUEUE_NAMES_BYTES_MAX: usize = 16 << 20;
/// How many conditions on metadata a scan gets. The engine alone tests any others.
pub const METADATA_PAIRS_MAX: usize = 8;
/// The same holds for a longer condition.
const PAIR_BYTES_MAX: usize = 1_024;

/// The end of a range of times that has none. In microseconds, it still fits into 63 bits.
pub(crate) const NO_END_MS: u64 = 1 << 52;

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
    State,
    /// A whole list of states, from IN.
    States,
}

use Role::{After, At, Before, Count, From, Id, Pair, Queue, Queues, State, States, TaskKey, To};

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
    pub(super) order: Option<ScanOrder>,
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
        let (lower, upper) = (!all(&[At, From, After]).is_empty(), !all(&[At, To, Before]).is_empty());
        let missing = missing(queue.is_some(), lower, upper).filter(|_| table == Table::Tasks);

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
        } else if table.primary_key().is_none() {
            plan.terms.extend(queue);
            if queue.is_some() { 10.0 } else { 100.0 }
        } else {
            plan.terms.extend(queue.iter().chain(&range));
            // Only a few queues can be merged, and without their names we do not know how many there are.
            plan.order = order(table, info).filter(|_| table == Table::Kv || queue.is_some());
            let counts = all(&[Count]);
            let sorted = plan.order.is_some() || info.num_of_order_by() == 0;
            if sorted && plan.terms.len() + counts.len() == info.constraints().count() {
                plan.terms.extend(counts);
            }
            plan.terms.extend(all(&[Pair]).into_iter().take(METADATA_PAIRS_MAX));
            plan.terms.extend(first(State).or(first(States)));
            let open_sides =
                [lower, upper, table == Table::Kv || queue.is_some()].into_iter().filter(|has| !has);
            let rows = if first(At).is_some() { 10.0 } else { 10_000.0 };
            open_sides.fold(rows, |rows, _| rows * 30.0)
        };

        for (number, term) in (1..).zip(&plan.terms) {
            if matches!(term.role, Queues | States) {
                info.set_in_constraint(term.index, true)?;
            }
            let mut usage = info.constraint_usage(term.index);
            usage.set_argv_index(number);
            // SQLite skips the OFFSET itself. It also checks point reads, metadata and states again, which costs
            // little.
            usage.set_omit(!matches!(term.role, Count | Id | TaskKey | Pair | State | States));
        }
        info.set_order_by_consumed(plan.order.is_some());
        info.set_estimated_cost(rows * 10.0);
        info.set_estimated_rows(f64::min(rows, 10_000.0) as i64);
        Ok(plan)
    }

    /// Returns how much memory the plan takes.
    pub(super) fn bytes(&self) -> usize {
        size_of::<Self>() + self.terms.capacity() * size_of::<Term>()
    }

    /// Returns the columns whose conditions become bounds.
    pub(crate) fn bounded_columns(&self) -> BTreeSet<usize> {
        self.terms
            .iter()
            .filter(|term| !matches!(term.role, Count | Pair | State | States))
            .map(|term| term.column)
            .collect()
    }

    /// Returns the error that says what to add, if the plan lacks bounds. `considered` are all plans of the query.
    pub(crate) fn check(&self, considered: &[Self]) -> Result<()> {
        let Some(missing) = self.missing else { return Ok(()) };
        // If the query does have bounds, asking for them again would only confuse.
        let message = if considered.iter().any(|plan| plan.table == self.table && plan.missing.is_none()) {
            format!(
                "one part of this query reads tasks without {missing}: name the queue and both bounds of deliver_at \
                 inside each side of an OR, and for each use of tasks in a join or a subquery. Or use all_tasks, \
                 which needs no bounds"
            )
        } else {
            format!(
                "a query on tasks must name the queue and bound deliver_at on both sides: add {missing}, \
                 for example WHERE queue = 'emails' AND deliver_at BETWEEN '2022-04-16' AND '2022-04-17'. \
                 To search all dates or all queues, use the table all_tasks instead. On tasks, do not \
                 apply functions other than DATE() to these columns, and put the conditions of a LEFT JOIN \
                 in ON. No bounds are needed for an id, for a queue and a task_key, or for a LIMIT of up \
                 to {PREVIEW_ROWS_MAX} without conditions"
            )
        };
        Err(Error::new(1235, "42000", message))
    }

    /// Returns true if the cursor must list the queues, and repeat the scan for each.
    pub(super) fn reads_every_queue(&self) -> bool {
        self.table == Table::AllTasks
            && !self.terms.iter().any(|term| matches!(term.role, Queue | Queues | Id))
    }

    /// Returns one scan for each queue, or none if no row can match. The plan must have passed [`Self::check`].
    /// If it [reads every queue](Self::reads_every_queue), the one scan has an empty name for them.
    pub(super) fn scans(&self, values: &Filters<'_>) -> Result<Vec<ScanRequest>> {
        let (mut queues, mut id, mut key, mut limit) = (None, None, None, None);
        let (mut times, mut keys) = (Range::default(), Range::default());
        let (mut metadata, mut states) = (Vec::new(), None);
        if self.reads_every_queue() {
            queues = Some(BTreeSet::from([String::new()]));
        }
        for (at, (term, value)) in self.terms.iter().zip(values.iter()).enumerate() {
            match (term.role, value) {
                (Queues, _) => queues = Some(name_list(values, at)?),
                (States, _) => states = Some(name_list(values, at)?),
                (Pair, ValueRef::Text(pair)) if pair.len() > PAIR_BYTES_MAX => {}
                (Pair, _) => {
                    let (name, text) = json::split_pair(value.as_str().map_err(Error::internal)?);
                    metadata.push((name.into_owned(), text.to_owned()));
                }
                (_, ValueRef::Null) => return Ok(Vec::new()),
                (_, ValueRef::Text(name)) if name.len() > NAME_BYTES_MAX => return Ok(Vec::new()),
                (Queue, _) => queues = Some(BTreeSet::from([values.get(at)?])),
                (State, _) => states = Some(BTreeSet::from([values.get(at)?])),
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
        let is_known = |state: &String| TASK_STATES.contains(&state.as_str());
        let states: Rc<[String]> = match states {
            Some(states) if !states.iter().any(is_known) => return Ok(Vec::new()),
            states => states.into_iter().flatten().filter(is_known).collect(),
        };
        let (mut columns, metadata) = (self.columns, Rc::from(metadata));
        if let (Some(_), Some(column)) = (&queues, queue_column(self.table)) {
            // The cursor knows the queue without asking.
            columns &= !(1 << column);
        }
        let to_ms = |micros: i64| (micros.max(0) as u64).div_ceil(1000);
        let (from_ms, end_ms) = (times.from.map_or(0, to_ms), times.end.map_or(NO_END_MS + 1, to_ms));
        let of_queue = |queue| match (&key, self.table.stored()) {
            (Some(key), _) => Some(ScanBounds::TaskKey { queue, key: key.clone() }),
            (None, Table::Tasks) => {
                (from_ms < end_ms).then(|| ScanBounds::Times { queue, from_ms, to_ms: end_ms - 1 })
            }
            (None, _) => Some(ScanBounds::Queue(queue)),
        };
        let bounds = match (id, queues) {
            (Some(id), _) => vec![ScanBounds::Id(id)],
            (_, Some(queues)) => queues.into_iter().filter_map(of_queue).collect(),
            _ if self.table == Table::Kv => {
                let (from, to) = (keys.from.unwrap_or_default(), keys.end);
                Vec::from_iter(
                    to.as_ref().is_none_or(|to| from < *to).then_some(ScanBounds::Keys { from, to }),
                )
            }
            _ => vec![ScanBounds::All],
        };
        Ok(bounds
            .into_iter()
            .map(|bounds| ScanRequest {
                table: self.table.stored(),
                bounds,
                columns,
                order: self.order,
                limit,
                metadata: Rc::clone(&metadata),
                states: Rc::clone(&states),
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
        let (ordered, of_tasks) = (Some(column) == ordered_column(table), table.stored() == Table::Tasks);
        let role = match condition.operator() {
            Op::SQLITE_INDEX_CONSTRAINT_LIMIT | Op::SQLITE_INDEX_CONSTRAINT_OFFSET => Count,
            Op::SQLITE_INDEX_CONSTRAINT_EQ if Some(column) == queue_column(table) => {
                if info.is_in_constraint(index)? { Queues } else { Queue }
            }
            Op::SQLITE_INDEX_CONSTRAINT_EQ if of_tasks && name == "id" => Id,
            Op::SQLITE_INDEX_CONSTRAINT_EQ if of_tasks && name == "state" => {
                if info.is_in_constraint(index)? { States } else { State }
            }
            // In `all_tasks`, a key also finds the tasks that had it before.
            Op::SQLITE_INDEX_CONSTRAINT_EQ if (table, name) == (Table::Tasks, "task_key") => TaskKey,
            Op::SQLITE_INDEX_CONSTRAINT_MATCH if of_tasks && name == "metadata" => Pair,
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

fn ordered_column(table: Table) -> Option<usize> {
    table.column(if table == Table::Kv { "key" } else { "deliver_at" })
}

fn missing(queue: bool, lower: bool, upper: bool) -> Option<&'static str> {
    match (queue, lower, upper) {
        (false, true, true) => Some("the queue"),
        (false, ..) => Some("the queue and a range of deliver_at"),
        (true, false, false) => Some("a range of deliver_at"),
        (true, false, true) => Some("a lower bound"),
        (true, true, false) => Some("an upper bound"),
        (true, true, true) => None,
    }
}

/// Returns the order that SQLite wants, if a scan can deliver it.
fn order(table: Table, info: &IndexInfo) -> Option<ScanOrder> {
    let column = ordered_column(table)?;
    let only =
        info.order_bys().next().filter(|by| info.num_of_order_by() == 1 && by.column() as usize == column)?;
    if only.is_order_by_desc() {
        (table != Table::Kv).then_some(ScanOrder::Descending)
    } else {
        Some(ScanOrder::Ascending)
    }
}

fn name_list(values: &Filters<'_>, at: usize) -> Result<BTreeSet<String>> {
    let (mut list, mut queues, mut bytes) = (values.in_values(at)?, BTreeSet::new(), 0);
    while let Some(value) = list.next()? {
        if let ValueRef::Text(name) = value.into()
            && name.len() <= NAME_BYTES_MAX
        {
            bytes += name.len() + size_of::<ScanRequest>();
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
