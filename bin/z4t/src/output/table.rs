//! Tables that fit the terminal.
//!
//! A line that is too long breaks in the middle of a word, and then nobody can read any of them. So a table gives way,
//! in this order:
//!
//! 1. Columns in which nothing stands, or only zeros, are left out.
//! 2. Long texts are cut, the last column first: payloads before reasons.
//! 3. Columns that are good to have and no more are left out.
//! 4. Names and other words are cut, the longest first.
//!
//! With `-o wide` nothing gives way. Into a pipe or file nothing is cut, but empty columns are left out as well, so
//! that people see the same with and without `less`; programs should ask for JSON.

use std::io;

use unicode_width::UnicodeWidthStr as _;

use super::terminal::{Text, columns, has_colours};
use super::{Format, harmless};
use crate::failure::Failure;

/// Number of spaces between two columns.
const GAP: usize = 2;
/// The names in a table are never cut to fewer characters than this.
const NAME_MIN: usize = 12;
/// Printed at the end of a text that was cut.
const CUT: char = '…';

/// A column of a table: its title, and what happens to it if the terminal is too narrow.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Column {
    head: &'static str,
    number: bool,
    /// Whether the column is shown even if all its cells are empty.
    stays: bool,
    /// Whether the column is shown only with `-o wide`.
    wide: bool,
    /// Whether the column is left out if the terminal is too narrow.
    spare: bool,
    /// The smallest width to which the column can be cut. `None`: it is cut only if nothing else helps.
    cut: Option<usize>,
}

impl Column {
    const fn new(head: &'static str) -> Self {
        Self { head, number: false, stays: false, wide: false, spare: false, cut: None }
    }

    /// Creates the column that names what each row is about. It is always shown, and cut only if nothing else helps.
    pub(crate) const fn name(head: &'static str) -> Self {
        Self { stays: true, ..Self::new(head) }
    }

    /// Creates a column for short texts, which are cut only if nothing else helps.
    pub(crate) const fn word(head: &'static str) -> Self {
        Self::new(head)
    }

    /// Creates a column for numbers, which are aligned to the right.
    pub(crate) const fn number(head: &'static str) -> Self {
        Self { number: true, ..Self::new(head) }
    }

    /// Creates a column for long texts, which are cut to no less than `shortest` characters if the terminal is too
    /// narrow.
    pub(crate) const fn text(head: &'static str, shortest: usize) -> Self {
        Self { cut: Some(shortest), ..Self::new(head) }
    }

    /// Shows the column even if all its cells are empty.
    pub(crate) const fn always(self) -> Self {
        Self { stays: true, ..self }
    }

    /// Shows the column only with `-o wide`.
    pub(crate) const fn only_wide(self) -> Self {
        Self { wide: true, ..self }
    }

    /// Leaves the column out if the terminal is too narrow.
    pub(crate) const fn spare(self) -> Self {
        Self { spare: true, ..self }
    }
}

/// A table that is being filled with rows and then printed.
#[derive(Debug)]
pub(crate) struct Table<const N: usize> {
    columns: [Column; N],
    rows: Vec<[Text; N]>,
    wide: bool,
}

impl<const N: usize> Table<N> {
    pub(crate) fn new(format: Option<Format>, columns: [Column; N]) -> Self {
        Self { columns, rows: Vec::new(), wide: format == Some(Format::Wide) }
    }

    pub(crate) fn row(&mut self, mut cells: [Text; N]) {
        for cell in &mut cells {
            cell.text = harmless(&cell.text);
        }
        self.rows.push(cells);
    }

    /// Prints the table. If it has no rows, prints nothing.
    pub(crate) fn print(&self) -> Result<(), Failure> {
        let text = self.text(columns().filter(|_| !self.wide), has_colours(&io::stdout()));
        super::write(text.as_bytes())
    }

    /// Returns the table as text. `width` is the width of the terminal in characters; `None`: no limit.
    fn text(&self, width: Option<usize>, colours: bool) -> String {
        if self.rows.is_empty() {
            return String::new();
        }
        let shown = self.layout(width);
        let mut text = String::new();
        let heads = self.columns.each_ref().map(|column| Text::from(column.head));
        for row in std::iter::once(&heads).chain(&self.rows) {
            for (place, (at, width)) in shown.iter().enumerate() {
                let cell = cut(&row[*at].text, *width);
                let room = " ".repeat(width.saturating_sub(cell.width()));
                let painted = row[*at].mark.paint(&cell, colours);
                let last = place + 1 == shown.len();
                match self.columns[*at].number {
                    true => text.push_str(&format!("{room}{painted}")),
                    // No spaces at the end of a line.
                    false if last => text.push_str(&painted),
                    false => text.push_str(&format!("{painted}{room}")),
                }
                if !last {
                    text.push_str(&" ".repeat(GAP));
                }
            }
            text.truncate(text.trim_end_matches(' ').len());
            text.push('\n');
        }
        text
    }

    /// Decides which columns are shown. Returns the index and the width of each.
    fn layout(&self, width: Option<usize>) -> Vec<(usize, usize)> {
        let says_something =
            |at: usize| self.rows.iter().any(|row| !["", "0", "-"].contains(&row[at].text.as_str()));
        let natural = |at: usize| {
            let cells = self.rows.iter().map(|row| row[at].text.width());
            cells.chain([self.columns[at].head.len()]).max().unwrap_or_default()
        };
        let is_shown = |at: &usize| {
            let column = self.columns[*at];
            self.wide || (!column.wide && (column.stays || says_something(*at)))
        };
        let mut shown: Vec<(usize, usize)> = (0..N).filter(is_shown).map(|at| (at, natural(at))).collect();
        let Some(width) = width else { return shown };
        let excess = |shown: &[(usize, usize)]| {
            let needed = shown.iter().map(|(_, width)| width + GAP).sum::<usize>().saturating_sub(GAP);
            needed.saturating_sub(width)
        };
        self.cut_texts(&mut shown, excess);
        while excess(&shown) > 0 {
            let Some(place) = shown.iter().rposition(|(at, _)| self.columns[*at].spare) else { break };
            shown.remove(place);
            // What was cut for it gets its room back.
            for (at, width) in &mut shown {
                *width = natural(*at);
            }
            self.cut_texts(&mut shown, excess);
        }
        for _ in 0..excess(&shown) {
            let long = shown.iter_mut().filter(|(at, width)| !self.columns[*at].number && *width > NAME_MIN);
            let Some((_, longest)) = long.max_by_key(|(_, width)| *width) else { break };
            *longest -= 1;
        }
        shown
    }

    fn cut_texts(&self, shown: &mut [(usize, usize)], excess: impl Fn(&[(usize, usize)]) -> usize) {
        for place in (0..shown.len()).rev() {
            let (at, width) = shown[place];
            if let Some(shortest) = self.columns[at].cut {
                let shortest = shortest.max(self.columns[at].head.len());
                shown[place].1 = width - excess(shown).min(width.saturating_sub(shortest));
            }
        }
    }
}

/// Shortens a text to at most `width` columns of the terminal. Chinese characters and emoji take two columns each.
pub(crate) fn cut(text: &str, width: usize) -> String {
    if text.width() <= width {
        return text.to_owned();
    }
    // Some characters take no room, so the search needs a limit of its own.
    let beginnings = text.char_indices().map(|(at, _)| &text[..at]).take(4 * width);
    let kept = beginnings.take_while(|beginning| beginning.width() < width).last().unwrap_or_default();
    format!("{kept}{CUT}")
}

/// Prints names and values, one pair a line. Pairs without a value are left out.
pub(crate) fn fields(pairs: &[(&str, Text)]) -> Result<(), Failure> {
    let said: Vec<_> = pairs.iter().filter(|(_, value)| !value.text.is_empty()).collect();
    let width = said.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
    let colours = has_colours(&io::stdout());
    for (name, value) in said {
        super::exactly(&format!("{name:width$}  {}", value.mark.paint(&harmless(&value.text), colours)))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tasks(format: Option<Format>) -> Table<6> {
        let mut table = Table::new(
            format,
            [
                Column::name("ID"),
                Column::number("FAILURES"),
                Column::word("GROUP").spare(),
                Column::text("ERROR", 10),
                Column::text("PAYLOAD", 10),
                Column::number("SHARD").only_wide(),
            ],
        );
        for (failures, error) in [(0_u64, ""), (12, "smtp 550: mailbox unavailable")] {
            let payload = r#"{"customer":"c7","order":17,"lines":[1,2,3]}"#;
            let id = "01ma3k5v7n00000400000000ab";
            table.row([id.into(), failures.into(), "".into(), error.into(), payload.into(), 3_u64.into()]);
        }
        table
    }

    #[test]
    fn a_table_gives_way_until_it_fits() {
        assert_eq!(
            tasks(None).text(Some(80), false),
            "\
ID                          FAILURES  ERROR                          PAYLOAD
01ma3k5v7n00000400000000ab         0                                 {\"customer…
01ma3k5v7n00000400000000ab        12  smtp 550: mailbox unavailable  {\"customer…
"
        );
        for width in [50, 60, 70, 80, 100, 200] {
            let text = tasks(None).text(Some(width), false);
            assert!(text.lines().all(|line| line.chars().count() <= width), "{width}\n{text}");
        }
        let whole = tasks(None).text(None, false);
        assert!(whole.contains("[1,2,3]}") && !whole.contains("GROUP"), "nothing is cut in a pipe\n{whole}");
        let wide = tasks(Some(Format::Wide)).text(None, false);
        assert!(wide.contains("GROUP") && wide.contains("SHARD"), "{wide}");
    }

    #[test]
    fn what_is_good_to_have_goes_before_names_are_cut() {
        let columns = [Column::name("QUEUE"), Column::number("WAITING"), Column::number("DUE").spare()];
        let mut table = Table::new(None, columns);
        table.row(["acme/emails/of/the/newsletter".into(), 17_u64.into(), 3_u64.into()]);
        assert!(table.text(Some(43), false).contains("DUE"));
        assert!(!table.text(Some(40), false).contains("DUE"));
        assert_eq!(
            table.text(Some(30), false),
            "QUEUE                  WAITING\nacme/emails/of/the/n…       17\n"
        );
    }

    #[test]
    fn wide_characters_take_two_columns() {
        let mut table = Table::new(None, [Column::name("KEY"), Column::text("PAYLOAD", 7)]);
        table.row(["東京".into(), "日本語日本語".into()]);
        assert_eq!(table.text(Some(14), false), "KEY   PAYLOAD\n東京  日本語…\n");
    }

    #[test]
    fn long_names_fit_in_whichever_column_they_are() {
        let mut table =
            Table::new(None, [Column::name("QUEUE"), Column::name("SCHEDULE"), Column::word("ZONE")]);
        table.row(["shop/reports/daily".into(), "s".repeat(90).into(), "z".repeat(90).into()]);
        let text = table.text(Some(80), false);
        assert!(text.lines().all(|line| line.width() <= 80) && text.contains("shop/reports/daily"), "{text}");
    }

    #[test]
    fn colours_do_not_count_as_width() {
        let mut table =
            Table::new(None, [Column::name("QUEUE"), Column::number("DEAD"), Column::word("STATUS")]);
        table.row(["a".into(), Text::bad("2"), Text::warn("paused")]);
        assert_eq!(
            table.text(Some(80), true),
            "QUEUE  DEAD  STATUS\na         \x1b[31m2\x1b[0m  \x1b[33mpaused\x1b[0m\n"
        );
        assert_eq!(Table::new(None, [Column::name("QUEUE")]).text(None, false), "", "no rows, no table");
    }
}
