//! The commands that `z4t`, the dashboard and error messages suggest.
//!
//! Any producer can choose a queue name, and admins paste our suggestions into their shells. So always use this module
//! to put a queue name into a command.
//!
//! # Not here
//! - The quoting of PowerShell.

// Names from 0.2.0, kept so that existing programs compile.
#[doc(hidden)]
pub use self::QuotedCommand as Command;

/// A command line with quoted values, which is safe to paste into a shell.
#[derive(Debug)]
#[must_use]
pub struct QuotedCommand {
    line: String,
    /// The first argument that starts with a hyphen, and all later ones. They go at the end, after `--`.
    last: String,
}

impl QuotedCommand {
    /// Begins a `z4t` command with `words`, which are not quoted.
    pub fn z4t(words: &str) -> Self {
        Self { line: format!("z4t {words}"), last: String::new() }
    }

    /// Adds an argument.
    pub fn value(self, value: &str) -> Self {
        if self.last.is_empty() && !value.starts_with('-') {
            return self.then(&quoted(value));
        }
        Self { last: format!("{} {}", self.last, quoted(value)), ..self }
    }

    /// Adds an option, unless its value is empty.
    pub fn option(self, name: &str, value: &str) -> Self {
        let joint = if value.starts_with('-') { '=' } else { ' ' };
        if value.is_empty() { self } else { self.then(&format!("--{name}{joint}{}", quoted(value))) }
    }

    /// Adds a payload as the next word.
    pub fn payload(self, text: &str) -> Self {
        // For z4t, these would name a file, its standard input or an option.
        if !text.starts_with(['@', '-']) {
            return self.then(&quoted(text));
        }
        Self { line: format!("printf %s {} | {} -", quoted(text), self.line), ..self }
    }

    /// Adds words that are not quoted.
    pub fn then(self, words: &str) -> Self {
        Self { line: format!("{} {words}", self.line), ..self }
    }

    /// Returns the whole line.
    #[must_use]
    pub fn text(&self) -> String {
        format!("{}{}{}", self.line, if self.last.is_empty() { "" } else { " --" }, self.last)
    }
}

/// Quotes `value` so that sh, bash, zsh and fish read it as one word.
#[must_use]
pub fn quoted(value: &str) -> String {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "_-./:+,".contains(letter);
    if !value.is_empty() && value.chars().all(is_plain) {
        return value.to_owned();
    }

    let mut word = String::from("'");
    let mut letters = value.chars().peekable();
    while let Some(letter) = letters.next() {
        match (letter, letters.peek()) {
            ('\'', _) => word.push_str(r"'\''"),
            // For fish, this backslash would be an escape even within single quotes.
            ('\\', None | Some('\\' | '\'')) => word.push_str(r"'\\'"),
            _ => word.push(letter),
        }
    }
    word + "'"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_cannot_break_out_of_a_command() {
        let command =
            QuotedCommand::z4t("queue pause").value("a/b").option("note", "it's $(x)").option("author", "");
        assert_eq!(command.text(), r"z4t queue pause a/b --note 'it'\''s $(x)'");
        let command = QuotedCommand::z4t("schedule pause").value("--help").value("daily").option("note", "-");
        assert_eq!(command.text(), "z4t schedule pause --note=- -- --help daily");
        assert_eq!(quoted(r"\n\'; x"), r"'\n'\\''\''; x'");
    }
}
