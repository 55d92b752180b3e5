//! The statement that runs on this thread.
//!
//! SQLite calls us back for rows, for functions and to ask whether it should go on. Those callbacks are registered once
//! for an engine, but need the source of the current statement. And SQLite passes only a message along when one of them
//! fails, while we need the error's number too. A statement stays on one thread, so both are kept with the thread.

use std::cell::{Cell, RefCell};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;

use crate::error::{Error, Result};
use crate::source::DataSource;

/// How much work a statement does between two checks, in bytes or simple steps: about a millisecond at most.
const WORK_PER_CHECK: usize = 16 << 10;

thread_local! {
    static UNCHECKED_WORK: Cell<usize> = const { Cell::new(0) };
    static SOURCE: RefCell<Option<Rc<dyn DataSource>>> = const { RefCell::new(None) };
    static FAILURE: RefCell<Option<Error>> = const { RefCell::new(None) };
}

/// Does the work of one statement, and drops the source afterwards.
pub(crate) fn with<T>(source: Rc<dyn DataSource>, work: impl FnOnce() -> Result<T>) -> Result<T> {
    SOURCE.set(Some(source));
    FAILURE.set(None);
    UNCHECKED_WORK.set(0);
    let result = without_panic(work);
    SOURCE.set(None);
    result
}

pub(crate) fn source() -> Rc<dyn DataSource> {
    SOURCE.with_borrow(Clone::clone).expect("a statement is running")
}

/// Returns an error if the statement must end. Every long loop calls this, or [`spend`].
pub(crate) fn check() -> Result<()> {
    SOURCE.with_borrow(|source| source.as_ref().map_or(Ok(()), |source| source.check()))
}

/// Counts `work` bytes or simple steps, and calls [`check`] when enough have accumulated.
///
/// A function may pass over its arguments a few times without this. Anything slower must count its work, because the
/// limit on the size of the arguments doesn't bound its time.
pub(crate) fn spend(work: usize) -> Result<()> {
    let unchecked = UNCHECKED_WORK.get() + work;
    if unchecked < WORK_PER_CHECK {
        UNCHECKED_WORK.set(unchecked);
        return Ok(());
    }
    UNCHECKED_WORK.set(0);
    check()
}

/// Runs a callback of SQLite and remembers its error. A panic that reached SQLite would end the process.
#[inline]
pub(crate) fn callback<T>(work: impl FnOnce() -> Result<T>) -> rusqlite::Result<T> {
    without_panic(work).map_err(|error| {
        let message = error.message.replace('\0', " ");
        FAILURE.set(FAILURE.take().or(Some(error)));
        rusqlite::Error::ModuleError(message)
    })
}

#[inline]
fn without_panic<T>(work: impl FnOnce() -> Result<T>) -> Result<T> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|_| Err(Error::internal("the query panicked")))
}

impl Error {
    pub(crate) fn out_of_memory() -> Self {
        Self::limit("the query needs more memory than SQL may use: narrow its range, or sort fewer rows")
    }
}

impl From<rusqlite::Error> for Error {
    fn from(error: rusqlite::Error) -> Self {
        use rusqlite::ErrorCode::{DiskFull, OutOfMemory, SystemIoFailure, TooBig};
        FAILURE.take().unwrap_or_else(|| match (error.sqlite_error_code(), error) {
            // Temporary files are in memory, so they fail for the same reason.
            (Some(OutOfMemory | DiskFull | SystemIoFailure), _) => Self::out_of_memory(),
            (Some(TooBig), _) => Self::limit(
                "a value or a row of the query is too large: select fewer or smaller columns, or simplify it",
            ),
            (_, rusqlite::Error::SqlInputError { msg, .. }) => {
                Self::unsupported(format!("this query: {msg}"))
            }
            (_, error) => Self::unsupported(format!("this query: {error}")),
        })
    }
}
