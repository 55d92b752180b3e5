//! Runs one statement at a time.
//!
//! An engine remembers nothing about a client: that is in the [`Session`]. So a few engines, one for each thread, serve
//! any number of connections. A prepared statement is only its text. It is compiled anew with each set of parameters,
//! because their types decide what it means.

use std::rc::Rc;

use rusqlite::Connection;

use crate::compile::{CompiledQuery, Context, compile};
use crate::dialect::Tokens;
use crate::error::{Error, Result};
use crate::functions::{Cell, borrow, typed_value};
use crate::session::Session;
use crate::source::{DataSource, ResultSink};
use crate::sqlite::{self, Reads};
use crate::statement::{Setting, Statement, classify};
use crate::value::{Column, Value};
use crate::{explain, running};

/// The stack that the thread of an engine needs for the deepest statement that we accept, in a debug build. Ordinary
/// statements touch a tiny part of it.
pub const STACK_BYTES: usize = 128 << 20;

/// The size of the largest row. The sink copies it, outside of the limit of memory.
const ROW_BYTES_MAX: usize = 64 << 20;

/// The limits of one statement. Its time is limited by [`DataSource::check`].
#[derive(Debug, Clone, Copy)]
pub struct StatementLimits {
    /// How many rows it may read from its source. A join may read a row many times, and each time counts.
    pub rows_read_max: u64,
    /// How many rows it may return.
    pub rows_returned_max: u64,
}

impl Default for StatementLimits {
    fn default() -> Self {
        Self { rows_read_max: 100_000_000, rows_returned_max: 10_000_000 }
    }
}

/// What a statement did.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StatementOutcome {
    /// It gave a result with so many rows to the sink.
    Rows(u64),
    /// It succeeded, and has no result.
    Done,
    /// It is a KILL, which the caller must carry out.
    Kill {
        /// The id of the connection.
        connection: u64,
        /// Whether the connection stays open.
        query_only: bool,
    },
}

/// What is known about a statement before it has its parameters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PreparedStatement {
    /// How many `?` it has.
    pub parameters: usize,
    /// The columns of its result. Where a type depends on a parameter, it may be different when the statement runs.
    pub columns: Vec<Column>,
}

/// Runs statements on the calling thread, whose stack must have [`STACK_BYTES`].
#[derive(Debug)]
pub struct Engine {
    connection: Connection,
    limits: StatementLimits,
}

impl Engine {
    /// Creates an engine.
    ///
    /// # Errors
    /// If the other engines have used up the memory.
    pub fn new(limits: StatementLimits) -> Result<Self> {
        Ok(Self { connection: sqlite::open()?, limits })
    }

    /// Checks a statement without running it. Constants are computed, so the source is asked whether to go on.
    ///
    /// # Errors
    /// If it is malformed, names something that does not exist, or is refused.
    pub fn prepare(
        &mut self,
        session: &Session,
        sql: &str,
        source: Rc<dyn DataSource>,
    ) -> Result<PreparedStatement> {
        running::with(source, || {
            let tokens = Tokens::new(sql, session)?;
            let context = Context { session, parameters: None, now_micros: 0, explain: false };
            let columns = match classify(&tokens, session)? {
                Statement::Query => compile(&tokens, 0, context)?.columns,
                Statement::Show(query) => compile(&query, 0, context)?.columns,
                Statement::Explain(_) => explain::columns(),
                _ => Vec::new(),
            };
            Ok(PreparedStatement { parameters: tokens.parameters, columns })
        })
    }

    /// Runs a statement. The source and all its scans are dropped before this returns.
    ///
    /// # Errors
    /// As [`Self::prepare`], and if a limit is reached or the source or the sink fail. The sink may have rows by then.
    pub fn run(
        &mut self,
        session: &mut Session,
        sql: &str,
        parameters: &[Value<'_>],
        source: Rc<dyn DataSource>,
        sink: &mut dyn ResultSink,
    ) -> Result<StatementOutcome> {
        let now_micros = source.now_micros();
        let outcome = running::with(source, || {
            let tokens = Tokens::new(sql, session)?;
            if tokens.parameters != parameters.len() {
                let message = format!(
                    "the statement needs {} parameters, but has {}",
                    tokens.parameters,
                    parameters.len()
                );
                return Err(Error::new(1210, "HY000", message));
            }
            let context = Context { session, parameters: Some(parameters), now_micros, explain: false };
            Reads::start(self.limits.rows_read_max, false);
            match classify(&tokens, session)? {
                Statement::Query => {
                    return self.query(compile(&tokens, 0, context)?, session.select_limit(), sink);
                }
                Statement::Show(query) => return self.query(compile(&query, 0, context)?, None, sink),
                Statement::Explain(start) => {
                    return self
                        .explain(&compile(&tokens, start, Context { explain: true, ..context })?, sink);
                }
                Statement::Kill { connection, query_only } => {
                    return Ok(StatementOutcome::Kill { connection, query_only });
                }
                Statement::Set(settings) => *session = self.set(settings, context)?,
                Statement::Use(database) => session.use_database(&database)?,
                Statement::Begin => session.in_transaction = true,
                Statement::End => session.in_transaction = false,
                Statement::Nothing => {}
            }
            Ok(StatementOutcome::Done)
        });
        sqlite::READS.take();
        outcome
    }

    fn query(
        &self,
        mut query: CompiledQuery,
        default_limit: Option<u64>,
        sink: &mut dyn ResultSink,
    ) -> Result<StatementOutcome> {
        if let (false, Some(limit)) = (query.limited, default_limit) {
            query.sql += &format!(" LIMIT {limit}");
        }
        let mut statement = sqlite::prepare(&self.connection, &query.sql, query.value_bytes_max)?;
        let mut rows = statement.raw_query();
        let mut next = rows.next()?;
        sink.columns(&query.columns)?;
        let mut count = 0;
        while let Some(row) = next {
            if count == self.limits.rows_returned_max {
                return Err(Error::limit(format!(
                    "the result has more than {count} rows: narrow the range, or add a LIMIT"
                )));
            }
            let (mut values, mut bytes) = (Vec::with_capacity(query.columns.len()), 0);
            for (at, column) in query.columns.iter().enumerate() {
                let value = row.get_ref(at)?;
                bytes += value.as_bytes().map_or(0, <[u8]>::len);
                if bytes > ROW_BYTES_MAX {
                    return Err(Error::limit(format!(
                        "a row has more than {ROW_BYTES_MAX} bytes: select fewer or smaller columns"
                    )));
                }
                values.push(typed_value(value, column.ty)?);
            }
            sink.row(&values)?;
            count += 1;
            next = rows.next()?;
        }
        Ok(StatementOutcome::Rows(count))
    }

    fn explain(&self, query: &CompiledQuery, sink: &mut dyn ResultSink) -> Result<StatementOutcome> {
        let steps = explain::explain(&self.connection, query, self.limits.rows_read_max)?;
        sink.columns(&explain::columns())?;
        for step in &steps {
            sink.row(&step.each_ref().map(|text| Value::Text(text)))?;
        }
        Ok(StatementOutcome::Rows(steps.len() as u64))
    }

    /// Returns the session with the new values. So a SET that fails changes nothing.
    fn set(&self, settings: Vec<(String, Setting)>, mut context: Context<'_>) -> Result<Session> {
        let mut session = context.session.clone();
        for (name, setting) in settings {
            match setting {
                Setting::Default => session.set(&name, None)?,
                Setting::Word(word) => session.set(&name, Some(&word))?,
                Setting::Query(tokens) => {
                    let query = compile(&tokens, 0, context)?;
                    context.parameters = context.parameters.map(|all| &all[tokens.parameters..]);
                    let value: Cell = sqlite::prepare(&self.connection, &query.sql, query.value_bytes_max)?
                        .query_row([], |row| row.get(0))?;
                    let ty = query.columns[0].ty;
                    if name.starts_with('@') {
                        session.set_user_variable(&name, value, ty)?;
                    } else {
                        let mut text = if value == Cell::Null { b"NULL".to_vec() } else { Vec::new() };
                        typed_value(borrow(&value), ty)?.write_text(ty, &mut text);
                        session.set(&name, Some(&String::from_utf8_lossy(&text)))?;
                    }
                }
            }
        }
        Ok(session)
    }
}
