//! The keys and values of a TOML file, each with its line.

use toml::Spanned;
use toml::de::{DeTable, DeValue};

/// A reason why the file cannot be applied.
#[derive(Debug)]
pub(super) struct Problem {
    /// `None` if the problem is about an object that is pruned.
    pub(super) line: Option<usize>,
    pub(super) text: String,
    /// Whether the file is fine, but the caller lacks a right.
    pub(super) is_denial: bool,
}

/// A key of a section, with its value.
pub(super) struct Entry<'a> {
    /// In a section, underscores are replaced by dashes. The names in a table, such as labels, stay as they are.
    pub(super) key: String,
    pub(super) line: usize,
    value: &'a DeValue<'a>,
    /// The offsets of the file's line breaks.
    breaks: &'a [usize],
}

impl Problem {
    pub(super) fn at(line: usize, text: impl Into<String>) -> Self {
        Self { line: Some(line), text: text.into(), is_denial: false }
    }
}

impl<'a> Entry<'a> {
    /// Returns a problem in this line. `what` continues a sentence that begins with the key.
    pub(super) fn problem(&self, what: impl std::fmt::Display) -> Problem {
        Problem::at(self.line, format!("{} {what}", self.key))
    }

    /// Returns a problem in this line, for a parser's error that is a sentence of its own.
    pub(super) fn invalid(&self, why: impl std::fmt::Display) -> Problem {
        Problem::at(self.line, format!("{}: {why}", self.key))
    }

    /// Returns a single value as it would be typed on the command line.
    pub(super) fn text(&self) -> Result<String, Problem> {
        match self.value {
            DeValue::String(text) => Ok(text.to_string()),
            DeValue::Integer(number) => i128::from_str_radix(number.as_str(), number.radix())
                .map(|number| number.to_string())
                .map_err(|why| self.invalid(why)),
            DeValue::Float(number) => Ok(number.as_str().to_owned()),
            DeValue::Boolean(is_on) => Ok(is_on.to_string()),
            DeValue::Datetime(time) => Ok(time.to_string()),
            DeValue::Array(_) | DeValue::Table(_) => Err(self.problem("must be a single value")),
        }
    }

    pub(super) fn texts(&self) -> Result<Vec<String>, Problem> {
        let items = self.items().ok_or_else(|| self.problem(r#"must be a list, such as ["a", "b"]"#))?;
        items.iter().map(Self::text).collect()
    }

    /// Returns the entries of a table, in the order of their lines.
    pub(super) fn table(&self) -> Result<Vec<Self>, Problem> {
        let table = self.value.as_table();
        Ok(entries(table.ok_or_else(|| self.problem("must be a table, such as { name = … }"))?, self.breaks))
    }

    pub(super) fn pairs<T: FromIterator<(String, String)>>(&self) -> Result<T, Problem> {
        self.table()?.iter().map(|pair| Ok((pair.key.clone(), pair.text()?))).collect()
    }

    /// Returns the items of a list, each under this entry's key.
    pub(super) fn items(&self) -> Option<Vec<Self>> {
        Some(self.value.as_array()?.iter().map(|item| self.child(item)).collect())
    }

    pub(super) fn is_table(&self) -> bool {
        self.value.is_table()
    }

    fn child(&self, value: &'a Spanned<DeValue<'a>>) -> Self {
        let line = line_at(self.breaks, value.span().start);
        Self { key: self.key.clone(), line, value: value.get_ref(), breaks: self.breaks }
    }
}

/// Returns the entries of a table in the order of their lines. `breaks` are the offsets of the file's line breaks.
pub(super) fn entries<'a>(table: &'a DeTable<'a>, breaks: &'a [usize]) -> Vec<Entry<'a>> {
    let mut entries = Vec::from_iter(table.iter().map(|(key, value)| Entry {
        key: key.get_ref().to_string(),
        line: line_at(breaks, key.span().start),
        value: value.get_ref(),
        breaks,
    }));
    entries.sort_by_key(|entry| entry.line);
    entries
}

pub(super) fn line_at(breaks: &[usize], offset: usize) -> usize {
    breaks.partition_point(|at| *at < offset) + 1
}
