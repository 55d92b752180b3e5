//! Errors in expressions and time zone names: where, what is wrong, and what to write instead.

use std::fmt;

use z4_types::ErrorKind;

use crate::field::Field;

/// Why an expression or a time zone was refused. The caller has to correct it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The expression cannot be read, or uses something we do not support.
    #[error(transparent)]
    Syntax(Box<SyntaxError>),
    /// The expression can be read, but no date ever matches it.
    #[error(transparent)]
    NeverFires(Box<SyntaxError>),
    /// There is no time zone with this name.
    #[error("unknown time zone {shown}: {instead}", shown = QuotedInput(.name))]
    UnknownZone {
        /// The unknown name that the user has given.
        name: String,
        /// A hint for the user: what to write instead.
        instead: String,
        /// The most similar name, if there is one.
        near: Option<String>,
    },
}

/// An error in an expression: its position, and how to correct it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SyntaxError {
    /// Byte offset of the error in the given text.
    pub at: usize,
    /// The position of the error in characters, counted from 1.
    pub column: usize,
    /// The field that contains the error, if it is in one.
    pub field: Option<Field>,
    /// What is wrong, as a text for the user.
    pub problem: String,
    /// A hint for the user: what to write instead.
    pub instead: String,
}

impl Error {
    /// Returns what the caller should do: correct the request.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        ErrorKind::Invalid
    }

    /// Returns the position in the expression, if the error is about an expression.
    #[must_use]
    pub fn place(&self) -> Option<&SyntaxError> {
        match self {
            Self::Syntax(error) | Self::NeverFires(error) => Some(error),
            Self::UnknownZone { .. } => None,
        }
    }

    pub(crate) fn syntax(
        at: usize,
        field: Option<Field>,
        problem: impl Into<String>,
        instead: impl Into<String>,
    ) -> Self {
        Self::Syntax(SyntaxError::new(at, field, problem, instead))
    }

    /// Sets the column of the error, now that `text` is known.
    pub(crate) fn within(mut self, text: &str) -> Self {
        if let Self::Syntax(error) | Self::NeverFires(error) = &mut self {
            error.column = text.char_indices().take_while(|(at, _)| *at < error.at).count() + 1;
        }
        self
    }
}

impl SyntaxError {
    /// Creates an error whose column is not known yet. `Expression::parse` adds it, because only that has the
    /// whole text.
    pub(crate) fn new(
        at: usize,
        field: Option<Field>,
        problem: impl Into<String>,
        instead: impl Into<String>,
    ) -> Box<Self> {
        Box::new(Self { at, column: 0, field, problem: problem.into(), instead: instead.into() })
    }
}

impl fmt::Display for SyntaxError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cron expression, column {}", self.column)?;
        if let Some(field) = self.field {
            write!(f, " ({field})")?;
        }
        write!(f, ": {}; {}", self.problem, self.instead)
    }
}

impl std::error::Error for SyntaxError {}

/// Quotes what a person wrote, on one line and shortened if it is long.
pub(crate) struct QuotedInput<'a>(pub(crate) &'a str);

impl fmt::Display for QuotedInput<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const CHARACTERS: usize = 40;
        let short: String = self.0.chars().take(CHARACTERS).collect();
        let rest = if short.len() < self.0.len() { "…" } else { "" };
        write!(f, "`{}{rest}`", short.escape_debug())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_written_is_shown_on_one_line_and_cut() {
        assert_eq!(QuotedInput("a\nb").to_string(), "`a\\nb`");
        assert_eq!(QuotedInput(&"ä".repeat(50)).to_string(), format!("`{}…`", "ä".repeat(40)));
    }
}
