//! The errors of statements, with the numbers that MySQL gives them.
//!
//! Drivers decide by the number what to do. SQLAlchemy, for example, takes 1146 to mean that a table does not exist.
//! The message is for people, and says what to change.

use std::fmt::Display;

/// The result of anything in this crate that can fail.
pub type Result<T> = std::result::Result<T, Error>;

/// The number of [`Error::unreadable`].
pub(crate) const UNREADABLE: u16 = 1292;

/// Why a statement failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    /// MySQL's error number.
    pub code: u16,
    /// The SQLSTATE, five characters.
    pub state: &'static str,
    /// What went wrong, and what to do.
    pub message: String,
    /// Whether the host was busy. MySQL has one number for that and for a statement that needs too much.
    pub is_overloaded: bool,
}

impl Error {
    /// Creates an error.
    pub fn new(code: u16, state: &'static str, message: impl Into<String>) -> Self {
        Self { code, state, message: message.into(), is_overloaded: false }
    }

    /// Creates the error of a statement that was killed.
    pub fn interrupted() -> Self {
        Self::new(1317, "70100", "Query execution was interrupted")
    }

    /// Creates the error of a statement that ran out of time.
    pub fn timed_out(limit_ms: u64) -> Self {
        Self::new(3024, "HY000", format!("the query took longer than {limit_ms} ms: narrow its range"))
    }

    /// Refuses a form that we cannot answer as MySQL would.
    pub(crate) fn unsupported(what: impl Display) -> Self {
        let what: String = what.to_string().chars().take(400).collect();
        Self::new(1235, "42000", format!("z4 does not support {what}"))
    }

    /// Says that a function cannot read a value. If the value is a constant, it is a mistake in the statement, and the
    /// statement fails. If it comes from a row, the function returns NULL, so that one odd task spoils no search.
    pub(crate) fn unreadable(what: impl Display) -> Self {
        let what: String = what.to_string().chars().take(400).collect();
        Self::new(UNREADABLE, "22007", format!("z4 cannot read {what}"))
    }

    pub(crate) fn syntax(what: impl Display) -> Self {
        let what: String = what.to_string().chars().take(400).collect();
        Self::new(1064, "42000", format!("You have an error in your SQL syntax: {what}"))
    }

    pub(crate) fn limit(what: impl Into<String>) -> Self {
        Self::new(1041, "HY000", what)
    }

    pub(crate) fn out_of_range(ty: &str) -> Self {
        Self::new(1690, "22003", format!("{ty} value is out of range"))
    }

    pub(crate) fn no_table(database: &str, table: &str) -> Self {
        Self::new(1146, "42S02", format!("Table '{database}.{table}' doesn't exist"))
    }

    pub(crate) fn no_column(name: impl Display) -> Self {
        Self::new(1054, "42S22", format!("Unknown column '{name}'"))
    }

    pub(crate) fn internal(what: impl Display) -> Self {
        Self::new(1105, "HY000", format!("internal error, please report it: {what}"))
    }
}

/// Returns the refusal of a form that we cannot answer as MySQL would.
pub(crate) fn refuse<T>(what: impl Display) -> Result<T> {
    Err(Error::unsupported(what))
}
