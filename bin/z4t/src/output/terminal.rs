//! What is known of the terminal: whether there is one, how wide it is, whether it has colours.
//!
//! Colours carry meaning and nothing else: red is broken, yellow wants to be looked at, green is well. They are off
//! where nobody would see them, with `NO_COLOR` (<https://no-color.org>), and on terminals that call themselves dumb.

use std::io::IsTerminal;
use std::os::fd::AsFd;

use rustix::termios::tcgetwinsize;

/// The assumed width of a terminal that does not report its width, in characters.
const COLUMNS_DEFAULT: usize = 80;
/// Output is formatted for at least this many characters per line, even if the terminal is narrower.
const COLUMNS_MIN: usize = 40;

/// Whether a text is good or bad news, which decides its colour.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum TextTone {
    /// Nothing special.
    #[default]
    Plain,
    /// All is well.
    Good,
    /// Somebody should look at this.
    Warn,
    /// Something is broken.
    Bad,
}

impl TextTone {
    /// Returns the text with the escape codes for its colour, if `colours` is true.
    pub(crate) fn paint(self, text: &str, colours: bool) -> String {
        let code = match self {
            _ if !colours || text.is_empty() => return text.to_owned(),
            Self::Plain => return text.to_owned(),
            Self::Good => "32",
            Self::Warn => "33",
            Self::Bad => "31",
        };
        format!("\x1b[{code}m{text}\x1b[0m")
    }
}

/// A text for the terminal, with a mark that decides its colour.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Text {
    pub(crate) text: String,
    pub(crate) mark: TextTone,
}

impl Text {
    pub(crate) fn good(text: impl Into<String>) -> Self {
        Self { text: text.into(), mark: TextTone::Good }
    }

    pub(crate) fn warn(text: impl Into<String>) -> Self {
        Self { text: text.into(), mark: TextTone::Warn }
    }

    pub(crate) fn bad(text: impl Into<String>) -> Self {
        Self { text: text.into(), mark: TextTone::Bad }
    }

    /// Returns a number that should be 0, marked as bad (red) if it is not.
    pub(crate) fn bad_unless_zero(number: u64) -> Self {
        if number == 0 { number.into() } else { Self::bad(number.to_string()) }
    }
}

impl From<String> for Text {
    fn from(text: String) -> Self {
        Self { text, mark: TextTone::Plain }
    }
}

impl From<&str> for Text {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

impl From<u64> for Text {
    fn from(number: u64) -> Self {
        number.to_string().into()
    }
}

impl From<u32> for Text {
    fn from(number: u32) -> Self {
        number.to_string().into()
    }
}

impl<T: Into<Self>> From<Option<T>> for Text {
    fn from(text: Option<T>) -> Self {
        text.map(Into::into).unwrap_or_default()
    }
}

/// Returns the width of the terminal in characters. `None`: stdout is not a terminal, so lines can have any length.
pub(crate) fn columns() -> Option<usize> {
    let out = std::io::stdout();
    if !out.is_terminal() {
        return None;
    }
    let known =
        tcgetwinsize(out.as_fd()).ok().map(|size| usize::from(size.ws_col)).filter(|columns| *columns > 0);
    Some(known.unwrap_or(COLUMNS_DEFAULT).max(COLUMNS_MIN))
}

/// Returns whether there is a person who can see and answer a question, because stdin and stderr are terminals.
pub(crate) fn is_person() -> bool {
    std::io::stdin().is_terminal() && std::io::stderr().is_terminal()
}

pub(super) fn has_colours(stream: &impl IsTerminal) -> bool {
    let says = |name| std::env::var_os(name).filter(|value| !value.is_empty());
    stream.is_terminal() && says("NO_COLOR").is_none() && says("TERM").is_none_or(|term| term != "dumb")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_means_something_is_coloured() {
        assert_eq!(TextTone::Bad.paint("2", true), "\x1b[31m2\x1b[0m");
        assert_eq!(TextTone::Bad.paint("2", false), "2");
        assert_eq!(TextTone::Plain.paint("2", true), "2");
        assert_eq!(Text::bad_unless_zero(0), Text::from(0_u64));
        assert_eq!(Text::bad_unless_zero(3).mark, TextTone::Bad);
    }
}
