//! Reads the scans of one plan as one sequence of rows.
//!
//! `queue IN ('a', 'b')` gives a scan for each queue. Without an order we open them one after the other, so a LIMIT may
//! spare us the later ones. With ORDER BY deliver_at we open all of them and always take the earliest row.
//!
//! A query of `all_tasks` may name no queue. Then we read the names from `queues` as we need them.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BinaryHeap};

use rusqlite::types::ValueRef;

use super::memory::Reservation;
use super::plan::{NAME_BYTES_MAX, Plan, queue_column};
use crate::error::{Error, Result};
use crate::running;
use crate::source::{RowBudget, RowCursor, ScanBounds, ScanOrder, ScanRequest};
use crate::tables::Table;
use crate::value::{Type, Value};

/// How many scans one merge may have open. Each holds a page of rows.
const MERGED_MAX: usize = 256;
/// How many scans EXPLAIN lists.
const EXPLAINED_MAX: usize = 1000;

thread_local! {
    /// What the statement on this thread reads.
    pub(crate) static READS: RefCell<Reads> = RefCell::default();
    /// How many more rows it may read. This changes with every row, so it is kept apart.
    static ROWS_LEFT: Cell<u64> = const { Cell::new(0) };
}

#[derive(Default)]
pub(crate) struct Reads {
    /// All plans that SQLite considered. It names the chosen ones by their index.
    pub(crate) plans: Vec<Plan>,
    plan_memory: Reservation,
    /// For EXPLAIN: the scans that were asked for, each with the index of its plan.
    pub(crate) explained: Option<Vec<(usize, ScanRequest)>>,
    /// A number for each queue, from which row ids are made.
    queues: BTreeMap<String, i64>,
}

impl Reads {
    /// Starts a statement. If it is only explained, `tasks` and `kv` are not read and seem empty.
    pub(crate) fn start(rows_max: u64, explain: bool) {
        ROWS_LEFT.set(rows_max);
        READS.set(Self { explained: explain.then(Vec::new), ..Self::default() });
    }

    /// Keeps a plan until the statement ends, and returns its index.
    pub(super) fn add_plan(&mut self, plan: Plan) -> Result<usize> {
        self.plan_memory.grow(plan.bytes())?;
        self.plans.push(plan);
        Ok(self.plans.len() - 1)
    }
}

struct Open {
    scan: ScanRequest,
    rows: Box<dyn RowCursor>,
    position: i64,
}

impl Open {
    fn new(scan: ScanRequest) -> Result<Self> {
        running::check()?;
        Ok(Self { rows: running::source().open(&scan)?, scan, position: 0 })
    }

    fn advance(&mut self) -> Result<bool> {
        let mut budget = RowBudget(ROWS_LEFT.get());
        let has_row = self.rows.advance(&mut budget)?;
        budget.spend(has_row.into())?;
        ROWS_LEFT.set(budget.0);
        self.position += 1;
        Ok(has_row)
    }
}

/// Returns a copy for EXPLAIN, which shows only the start of long keys.
fn abridged(scan: &ScanRequest) -> ScanRequest {
    let ScanBounds::Keys { from, to } = &scan.bounds else { return scan.clone() };
    let start = |key: &Vec<u8>| key[..key.len().min(NAME_BYTES_MAX)].to_vec();
    with_bounds(scan, ScanBounds::Keys { from: start(from), to: to.as_ref().map(start) })
}

/// Returns about how much memory a scan holds, including the copy of its bounds that the source makes.
fn held_bytes(scan: &ScanRequest) -> usize {
    let bounds = match &scan.bounds {
        ScanBounds::Keys { from, to } => from.len() + to.as_ref().map_or(0, Vec::len),
        _ => queue(scan).map_or(0, str::len),
    };
    size_of::<ScanRequest>() + 2 * bounds
}

fn with_bounds(scan: &ScanRequest, bounds: ScanBounds) -> ScanRequest {
    ScanRequest { bounds, metadata: scan.metadata.clone(), states: scan.states.clone(), ..*scan }
}

/// Repeats a scan of tasks for each queue.
struct EveryQueue {
    names: Open,
    pattern: ScanRequest,
}

impl EveryQueue {
    fn new(pattern: ScanRequest) -> Result<Self> {
        let (table, metadata, states) = (Table::Queues, [].into(), [].into());
        let columns = 1 << Self::name_column();
        let names = Open::new(ScanRequest {
            table,
            bounds: ScanBounds::All,
            columns,
            order: None,
            limit: None,
            metadata,
            states,
        })?;
        Ok(Self { names, pattern })
    }

    fn name_column() -> usize {
        queue_column(Table::Queues).expect("queues have names")
    }

    fn next_scan(&mut self) -> Result<Option<ScanRequest>> {
        if !self.names.advance()? {
            return Ok(None);
        }
        match (self.names.rows.value(Self::name_column())?, &self.pattern.bounds) {
            (Value::Text(name), &ScanBounds::Times { from_ms, to_ms, .. }) => Ok(Some(with_bounds(
                &self.pattern,
                ScanBounds::Times { queue: name.to_owned(), from_ms, to_ms },
            ))),
            _ => Err(Error::internal("a scan of all queues lacks a name or a range")),
        }
    }
}

fn queue(scan: &ScanRequest) -> Option<&str> {
    match &scan.bounds {
        ScanBounds::Queue(queue) | ScanBounds::Times { queue, .. } | ScanBounds::TaskKey { queue, .. } => {
            Some(queue)
        }
        _ => None,
    }
}

#[derive(Default)]
pub(super) struct Cursor {
    columns: &'static [(&'static str, Type)],
    queue_column: Option<usize>,
    waiting: std::vec::IntoIter<ScanRequest>,
    /// Where further scans come from, if the plan names no queue.
    every_queue: Option<EveryQueue>,
    open: Vec<Open>,
    /// Which of the open scans has the current row. `None` at the end.
    current: Option<usize>,
    /// The column by which scans are merged, if they are.
    merged_by: Option<usize>,
    /// The other scans of a merge that have a row. The one whose row comes first is on top.
    next: BinaryHeap<(i64, usize)>,
    /// A statement can have hundreds of cursors, and keeps each one until it ends.
    _scans: Reservation,
}

impl Cursor {
    /// Returns a cursor on the first row of the scans of the plan with this index.
    pub(super) fn new(index: usize, plan: &Plan, mut scans: Vec<ScanRequest>) -> Result<Self> {
        READS.with_borrow_mut(|reads| {
            let Some(explained) = &mut reads.explained else { return };
            let room = EXPLAINED_MAX - explained.len();
            explained.extend(scans.iter().take(room).map(|scan| (index, abridged(scan))));
            scans.retain(|scan| !matches!(scan.table, Table::Tasks | Table::Kv));
        });
        let mut cursor = Self {
            columns: plan.table.columns(),
            queue_column: queue_column(plan.table),
            _scans: Reservation::new(scans.iter().map(held_bytes).sum())?,
            ..Self::default()
        };
        cursor.merged_by =
            plan.table.column("deliver_at").filter(|_| plan.order.is_some() && scans.len() > 1);
        match cursor.merged_by {
            Some(_) if scans.len() > MERGED_MAX => {
                return Err(Error::limit(format!(
                    "at most {MERGED_MAX} queues can be merged by deliver_at: use ORDER BY deliver_at, id to sort the rows instead"
                )));
            }
            Some(column) => {
                for (at, scan) in scans.into_iter().enumerate() {
                    cursor.open.push(Open::new(scan)?);
                    cursor.line_up(at, column)?;
                }
            }
            None if plan.reads_every_queue() => {
                cursor.every_queue = scans.pop().map(EveryQueue::new).transpose()?
            }
            None => cursor.waiting = scans.into_iter(),
        }
        cursor.advance()?;
        Ok(cursor)
    }

    pub(super) fn advance(&mut self) -> Result<()> {
        let current = self.current.take();
        if let Some(column) = self.merged_by {
            if let Some(at) = current {
                self.line_up(at, column)?;
            }
            self.current = self.next.pop().map(|(_, at)| at);
            return Ok(());
        }
        while !self.open.first_mut().map_or(Ok(false), Open::advance)? {
            self.open.clear();
            let next = match &mut self.every_queue {
                Some(queues) => queues.next_scan()?,
                None => self.waiting.next(),
            };
            let Some(scan) = next else { return Ok(()) };
            self.open.push(Open::new(scan)?);
        }
        self.current = Some(0);
        Ok(())
    }

    /// Moves one scan of a merge to its next row.
    fn line_up(&mut self, at: usize, column: usize) -> Result<()> {
        let open = &mut self.open[at];
        if open.advance()? {
            let Value::DateTime(time) = open.rows.value(column)? else {
                return Err(Error::internal("a task has no deliver_at"));
            };
            self.next.push((if open.scan.order == Some(ScanOrder::Descending) { time } else { -time }, at));
        }
        Ok(())
    }

    pub(super) fn ended(&self) -> bool {
        self.current.is_none()
    }

    pub(super) fn value(&mut self, column: usize) -> Result<ValueRef<'_>> {
        let open = &mut self.open[self.current.expect("SQLite reads no row after the last")];
        if Some(column) == self.queue_column
            && let Some(queue) = queue(&open.scan)
        {
            return Ok(ValueRef::Text(queue.as_bytes()));
        }
        // A value of another type would silently compare as unequal to everything.
        Ok(match (open.rows.value(column)?, self.columns[column]) {
            (Value::Null, _) => ValueRef::Null,
            (Value::Int(int), (_, Type::Int)) | (Value::DateTime(int), (_, Type::DateTime(_))) => {
                ValueRef::Integer(int)
            }
            (Value::Double(double), (_, Type::Double)) => ValueRef::Real(double),
            (Value::Text(text), (_, Type::Text | Type::Json)) => ValueRef::Text(text.as_bytes()),
            (Value::Blob(bytes), (_, Type::Blob)) => ValueRef::Blob(bytes),
            (_, (name, ty)) => {
                return Err(Error::internal(format!("a value of the column {name} is not of type {ty:?}")));
            }
        })
    }

    /// Returns a number for the current row. SQLite may run each side of an OR as a scan of its own, and recognises the
    /// rows that it has already seen by this number. So it must be the same in each scan of the same queue.
    pub(super) fn row_id(&self) -> i64 {
        let open = &self.open[self.current.expect("SQLite reads no row after the last")];
        READS.with_borrow_mut(|reads| {
            let unused = reads.queues.len() as i64;
            *reads.queues.entry(queue(&open.scan).unwrap_or("").to_owned()).or_insert(unused) << 32
                | open.position
        })
    }
}
