//! Tables, and the links to their other pages.

use askama::Template;

use super::{Html, Line, Span, paragraph};
use crate::link::Link;

/// Rows of text below headings.
#[derive(Template)]
#[template(path = "table.html")]
pub(crate) struct Table {
    /// For screen readers. It must be unique on its page.
    label: String,
    columns: Vec<Column>,
    rows: Vec<Vec<Line>>,
    ticks: Option<RowSelection>,
}

struct Column {
    heading: String,
    class: &'static str,
    /// The page that sorts by this column.
    link: Option<Link>,
    /// Set if the rows are sorted by this column.
    order: Option<Direction>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Direction {
    Ascending,
    Descending,
}

/// A checkbox in each row, and the buttons that appear when one is ticked. Only one table of a page can have them.
pub(crate) struct RowSelection {
    /// The id of each row.
    pub(crate) ids: Vec<String>,
    /// The text and the action of each button.
    pub(crate) buttons: Vec<(&'static str, &'static str)>,
    /// The page to return to.
    pub(crate) back: Link,
}

impl Direction {
    fn word(self) -> &'static str {
        match self {
            Self::Ascending => "ascending",
            Self::Descending => "descending",
        }
    }
}

impl Table {
    pub(crate) fn new(label: impl Into<String>) -> Self {
        Self { label: label.into(), columns: Vec::new(), rows: Vec::new(), ticks: None }
    }

    pub(crate) fn text(self, heading: &str) -> Self {
        self.column(heading, "")
    }

    /// Adds a column that is aligned to the right.
    pub(crate) fn number(self, heading: &str) -> Self {
        self.column(heading, "number")
    }

    /// Leaves the last column out on a telephone.
    pub(crate) fn spare(mut self) -> Self {
        if let Some(Column { class, .. }) = self.columns.last_mut() {
            *class = if class.is_empty() { "spare" } else { "number spare" };
        }
        self
    }

    /// Shows the last column, which has numbers, only on a wide screen.
    pub(crate) fn rare(mut self) -> Self {
        if let Some(Column { class, .. }) = self.columns.last_mut() {
            *class = "number rare";
        }
        self
    }

    /// Makes the heading of the last column a link that sorts by it. `order` is set if the rows are sorted by it now.
    pub(crate) fn sorts(mut self, link: Link, order: Option<Direction>) -> Self {
        if let Some(column) = self.columns.last_mut() {
            column.link = Some(link);
            column.order = order;
        }
        self
    }

    /// Lets the visitor tick rows, if there is anything to do with them.
    pub(crate) fn ticks(self, ticks: RowSelection) -> Self {
        Self { ticks: Some(ticks).filter(|ticks| !ticks.buttons.is_empty()), ..self }
    }

    fn column(mut self, heading: &str, class: &'static str) -> Self {
        self.columns.push(Column { heading: heading.to_owned(), class, link: None, order: None });
        self
    }

    /// Sets the rows. Each must have a cell for each column.
    pub(crate) fn rows<Row: Into<Vec<Line>>>(self, rows: impl IntoIterator<Item = Row>) -> Self {
        Self { rows: rows.into_iter().map(Into::into).collect(), ..self }
    }

    /// Returns the table, or `empty` if it has no rows.
    pub(crate) fn or(self, empty: impl Into<Html>) -> Html {
        if self.rows.is_empty() { empty.into() } else { self.into() }
    }
}

/// Returns the buttons that lead to the first and to the next page of the list at `here`. Its value `page` says where a
/// page begins, and `next` is empty on the last one.
pub(crate) fn more(here: &Link, next: &str) -> Option<Html> {
    let button = |text, page| Span::button(text, &here.clone().with("done", "").with("page", page));
    let first = (!here.get("page").is_empty()).then(|| button("First page", ""));
    let line: Line = first.into_iter().chain((!next.is_empty()).then(|| button("Next page", next))).collect();
    (!line.0.is_empty()).then(|| paragraph(line))
}

/// Returns a row of a table. Each cell is anything that can become a [`Line`].
macro_rules! row {
    ($($cell:expr),* $(,)?) => { [$($crate::parts::Line::from($cell)),*] };
}
pub(crate) use row;
