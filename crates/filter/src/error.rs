//! Errors in a filter. They say where the mistake is, what is wrong, and what to write instead.

use std::fmt;
use std::ops::Range;

use z4_types::{ErrorKind, edit_distance};

/// How many characters of a long line an error message shows: before the error, and from the error on.
const SHOWN: (usize, usize) = (60, 40);
/// For an unknown name, a similar one is suggested if at most one letter in this many differs.
const TYPO_PART: usize = 3;

/// An error in a filter. It prints the reason, the line, and a caret under the wrong part.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ParseError {
    /// The line of the error, counted from 1.
    line: usize,
    /// The column of the error in characters, counted from 1.
    column: usize,
    /// The wrong word, as it was written. Empty if the error is at the end of the text.
    token: String,
    problem: String,
    /// The line, or the part of it around the error.
    shown: String,
    /// Position and length of the token within `shown`, in characters.
    caret: (usize, usize),
}

impl ParseError {
    /// Creates an error about the part `text[span]`. Invariant: the span is within the text and does not split a
    /// character.
    pub(crate) fn new(text: &str, span: Range<usize>, problem: impl Into<String>) -> Self {
        let start = text[..span.start].rfind('\n').map_or(0, |newline| newline + 1);
        let whole: Vec<char> = text[start..].chars().take_while(|letter| *letter != '\n').collect();
        let token = &text[span.clone()];
        let place = text[start..span.start].chars().count();
        let from = place.saturating_sub(SHOWN.0);
        let until = whole.len().min(place + SHOWN.1);
        let printable = |letter: &char| if letter.is_control() { ' ' } else { *letter };
        let mut shown: String = whole[from..until].iter().map(printable).collect();
        if from > 0 {
            shown.insert(0, '…');
        }
        if until < whole.len() {
            shown.push('…');
        }
        Self {
            line: text[..span.start].matches('\n').count() + 1,
            column: place + 1,
            token: token.chars().take(SHOWN.1).collect(),
            problem: problem.into(),
            shown,
            // The wrong part can continue on the next line. The caret only marks what is on the first one.
            caret: (
                place - from + usize::from(from > 0),
                token.lines().next().map_or(0, |line| line.chars().count()).clamp(1, SHOWN.1),
            ),
        }
    }

    /// Returns the line of the error, counted from 1.
    #[must_use]
    pub fn line(&self) -> usize {
        self.line
    }

    /// Returns the column of the error, in characters, counted from 1.
    #[must_use]
    pub fn column(&self) -> usize {
        self.column
    }

    /// Returns the wrong word, shortened if it is long. Empty if the error is at the end of the text.
    #[must_use]
    pub fn token(&self) -> &str {
        &self.token
    }

    /// Returns what is wrong and what to write instead, on one line and without the position.
    #[must_use]
    pub fn problem(&self) -> &str {
        &self.problem
    }

    /// Returns what the caller should do: correct the text.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        ErrorKind::Invalid
    }
}

impl fmt::Display for ParseError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.line > 1 {
            write!(f, "line {}, ", self.line)?;
        }
        let (indent, width) = self.caret;
        writeln!(f, "column {}: {}", self.column, self.problem)?;
        writeln!(f, "  {}", self.shown)?;
        write!(f, "  {:indent$}{:^<width$}", "", "")
    }
}

impl std::error::Error for ParseError {}

/// Returns "; did you mean …?" if one of `names` is similar to `typo`, and otherwise an empty text.
pub(crate) fn did_you_mean(typo: &str, names: impl Iterator<Item = &'static str>) -> String {
    let close = names.map(|name| (edit_distance(&typo.to_lowercase(), name), name));
    match close.min_by_key(|(distance, _)| *distance) {
        Some((distance, name)) if distance <= typo.len().div_ceil(TYPO_PART) => {
            format!("; did you mean {name}?")
        }
        _ => String::new(),
    }
}
