//! What the engine needs from the outside: where rows come from, and where results go.
//!
//! The engine knows nothing about shards or hosts. For each statement it gets a [`DataSource`], and opens a
//! [`ScanRequest`] of it for each table and queue that the statement reads. Rows are pulled one by one, and a scan is
//! dropped as soon as the statement has seen enough.
//!
//! # Invariants
//! - A scan names at most one queue. The engine merges the scans of several queues itself.
//! - The engine does not check ranges of times or keys again, so a source must apply them exactly.

use std::rc::Rc;

use crate::error::{Error, Result};
use crate::tables::Table;
use crate::value::{Column, Value};

/// The data and the surroundings of one statement. A join opens the same table many times, so a source should keep
/// its views until it is dropped.
pub trait DataSource {
    /// Starts a scan. A queue or a task that does not exist gives no rows, and is not an error.
    fn open(&self, scan: &ScanRequest) -> Result<Box<dyn RowCursor>>;

    /// Returns the shards that the scan would read, for EXPLAIN: for example `shard 3 on peer1`.
    fn shards(&self, scan: &ScanRequest) -> String;

    /// Returns an error if the statement must end: it was killed, or its time is over. The engine calls this many
    /// times in a millisecond. After an error, all further calls must fail too.
    fn check(&self) -> Result<()>;

    /// Returns the value of `NOW()`, in microseconds since 1970.
    fn now_micros(&self) -> i64;
}

/// A running scan. It starts before its first row.
pub trait RowCursor {
    /// Moves to the next row. Returns false at the end. Rows that it reads and skips are paid from `budget`.
    fn advance(&mut self, budget: &mut RowBudget) -> Result<bool>;

    /// Returns a cell of the current row. `column` is an index into [`Table::columns`], and one that the scan wants.
    fn value(&mut self, column: usize) -> Result<Value<'_>>;
}

/// How many more rows a statement may read.
#[derive(Debug)]
pub struct RowBudget(pub(crate) u64);

impl RowBudget {
    /// Counts rows that were read.
    ///
    /// # Errors
    /// If the statement has now read too many.
    #[inline]
    pub fn spend(&mut self, rows: u64) -> Result<()> {
        let spent = || Error::limit("the query reads too many rows: narrow its range, or join on id");
        self.0 = self.0.checked_sub(rows).ok_or_else(spent)?;
        Ok(())
    }
}

/// The states that a task can have.
pub const TASK_STATES: [&str; 8] =
    ["scheduled", "due", "blocked", "leased", "dead", "done", "cancelled", "expired"];

/// Which rows and columns of a table to read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScanRequest {
    /// The table.
    pub table: Table,
    /// The rows.
    pub bounds: ScanBounds,
    /// Bit `n` is set if the engine may ask for column `n`. A scan of tasks always has the bit of `id`.
    pub columns: u64,
    /// The order in which rows must come. It is only set for [`ScanBounds::Times`] and [`ScanBounds::Keys`].
    pub order: Option<ScanOrder>,
    /// The engine reads at most this many rows.
    pub limit: Option<u64>,
    /// Names with values. The source may skip a task whose metadata lacks one of them. The engine checks them again.
    pub metadata: Rc<[(String, String)]>,
    /// Unless this is empty, the source may skip a task whose state is none of these. The engine checks it again.
    pub states: Rc<[String]>,
}

impl ScanRequest {
    /// Returns true if the engine may ask for this column.
    pub fn wants(&self, column: usize) -> bool {
        self.columns >> column & 1 == 1
    }
}

/// The order of a scan: by `deliver_at` for tasks, by `key` for keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ScanOrder {
    /// The smallest first.
    Ascending,
    /// The largest first. The engine asks this only of tasks.
    Descending,
}

/// The rows of a scan.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ScanBounds {
    /// All rows. Never used for `tasks` and `kv`.
    All,
    /// The rows of one queue in `queues`, `groups`, `schedules`, `slots`, `events` or `consumers`.
    Queue(String),
    /// The tasks of a queue with `from_ms <= deliver_at <= to_ms`. The range is never empty.
    Times {
        /// The queue.
        queue: String,
        /// The first millisecond since 1970.
        from_ms: u64,
        /// The last millisecond. It may be later than any date.
        to_ms: u64,
    },
    /// The task with this id. The text may be anything.
    Id(String),
    /// The task of a queue that holds this key now.
    TaskKey {
        /// The queue.
        queue: String,
        /// The key.
        key: String,
    },
    /// The pairs with `from <= key < to`. The range is never empty.
    Keys {
        /// The first key.
        from: Vec<u8>,
        /// The first key after the range, or `None` if it has no end.
        to: Option<Vec<u8>>,
    },
}

/// Receives a result. An error that it returns ends the statement.
pub trait ResultSink {
    /// Starts the result. It is called once the first row has been computed, so most errors come before it.
    fn columns(&mut self, columns: &[Column]) -> Result<()>;

    /// Takes one row.
    fn row(&mut self, values: &[Value<'_>]) -> Result<()>;
}
