//! The parts that pages are made of. Each has a template in `templates`, and its looks in `assets/z4.css`.
//!
//! # Invariants
//! - An [`Html`] comes only from a template, which has escaped all texts in it.

mod chart;
mod form;
mod table;
mod text;

use std::fmt;

use askama::Template;
use z4_types::{ErrorKind, Failure};

use crate::formatting::{QuotedCommand, sentence};
use crate::link::Link;
pub(crate) use chart::{Chart, Colour, Column, Scale};
pub(crate) use form::{Field, Form};
pub(crate) use table::{Direction, RowSelection, Table, more, row};
pub(crate) use text::{Line, Span, Tone};

/// A finished piece of a page.
#[derive(Default)]
pub(crate) struct Html(String);

impl askama::filters::HtmlSafe for Html {}

impl fmt::Display for Html {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

pub(crate) fn html(part: &impl Template) -> Html {
    Html(part.render().expect("no value of a template fails to be written"))
}

/// Lets parts be added to cards and pages.
macro_rules! parts {
    ($($part:ty),*) => {$(
        impl From<$part> for Html {
            fn from(part: $part) -> Self {
                html(&part)
            }
        }
    )*};
}
parts!(Card, Chart, EmptyState, PropertyList, Form, Notice, Table, Tabs, Tiles, Timeline);

impl<T: Into<Self>> From<Option<T>> for Html {
    fn from(part: Option<T>) -> Self {
        part.map(Into::into).unwrap_or_default()
    }
}

/// A part whose data could not be read says why, and the rest of the page is still shown.
impl<T: Into<Self>> From<Result<T, Failure>> for Html {
    fn from(part: Result<T, Failure>) -> Self {
        part.map_or_else(|failure| Notice::of_failure(&failure).into(), Into::into)
    }
}

/// The parts that have no more than a line of HTML.
#[derive(Template)]
#[template(path = "small.html")]
enum Small<'a> {
    #[template(block = "paragraph")]
    Paragraph { line: Line },
    #[template(block = "command")]
    Command { text: &'a str },
    #[template(block = "code")]
    Code { label: &'a str, text: &'a str },
    #[template(block = "beside")]
    Beside { parts: [Html; 2] },
    #[template(block = "stack")]
    Stack { parts: Vec<Html> },
    #[template(block = "entry")]
    Entry { parts: Vec<Html> },
    #[template(block = "folded")]
    Folded { summary: &'a str, part: Html },
    #[template(block = "progress")]
    Progress { done: u64, total: Option<u64> },
    #[template(block = "shares")]
    Shares { ends: Vec<(Tone, u64)> },
}

pub(crate) fn paragraph(line: impl Into<Line>) -> Html {
    html(&Small::Paragraph { line: line.into() })
}

/// Returns a faint paragraph, such as one that says what a list leaves out.
pub(crate) fn remark(text: impl Into<Span>) -> Html {
    paragraph(text.into().faint())
}

/// Returns a command with a button that copies it.
pub(crate) fn command(command: &QuotedCommand) -> Html {
    html(&Small::Command { text: &command.text() })
}

/// Returns a text with its spaces and lines. `label` is for screen readers.
pub(crate) fn code(label: &str, text: &str) -> Html {
    html(&Small::Code { label, text })
}

/// Puts two parts side by side, if there is room.
pub(crate) fn beside(left: impl Into<Html>, right: impl Into<Html>) -> Html {
    html(&Small::Beside { parts: [left.into(), right.into()] })
}

/// Puts parts below each other.
pub(crate) fn stack(parts: impl IntoIterator<Item = Html>) -> Html {
    html(&Small::Stack { parts: parts.into_iter().collect() })
}

/// Returns one of several things in a card, with a rule above it. This is for what is too large for a row of a table.
pub(crate) fn entry(parts: impl IntoIterator<Item = Html>) -> Html {
    html(&Small::Entry { parts: parts.into_iter().collect() })
}

/// Hides a part until somebody asks for it.
pub(crate) fn folded(summary: &str, part: impl Into<Html>) -> Html {
    html(&Small::Folded { summary, part: part.into() })
}

/// Returns a progress bar. Without a total it only shows that something goes on.
pub(crate) fn progress(done: u64, total: Option<u64>) -> Html {
    html(&Small::Progress { done, total })
}

/// Returns a wide bar with a colour for each part of `total`. It is only a picture, so give the numbers too.
pub(crate) fn shares(parts: &[(Tone, u64)], total: u64) -> Html {
    // One dead task among a million must be visible, so each part takes at least 1 %.
    let shown = Vec::from_iter(parts.iter().filter(|(_, number)| *number > 0));
    let room = 100 - shown.len() as u64;

    let mut ends = Vec::new();
    let mut sum = 0;
    for (place, (tone, number)) in (1..).zip(shown) {
        sum += number;
        ends.push((*tone, place + sum * room / total.max(1)));
    }
    html(&Small::Shares { ends })
}

/// A box with a title.
#[derive(Template, Default)]
#[template(path = "card.html")]
pub(crate) struct Card {
    title: String,
    note: String,
    /// What is shown at the right of the title.
    tools: Html,
    body: Vec<Html>,
}

impl Card {
    pub(crate) fn new(title: impl Into<String>) -> Self {
        Self { title: title.into(), ..Self::default() }
    }

    pub(crate) fn plain() -> Self {
        Self::default()
    }

    pub(crate) fn note(self, note: impl Into<String>) -> Self {
        Self { note: note.into(), ..self }
    }

    pub(crate) fn tools(self, tools: impl Into<Html>) -> Self {
        Self { tools: tools.into(), ..self }
    }

    pub(crate) fn add(mut self, part: impl Into<Html>) -> Self {
        self.body.push(part.into());
        self
    }
}

/// A message in the colour of its tone.
#[derive(Template)]
#[template(path = "notice.html")]
pub(crate) struct Notice {
    tone: Tone,
    title: String,
    lines: Vec<Line>,
}

impl Notice {
    pub(crate) fn new(tone: Tone, title: impl Into<String>) -> Self {
        Self { tone, title: title.into(), lines: Vec::new() }
    }

    pub(crate) fn of_failure(failure: &Failure) -> Self {
        let tone = if matches!(failure.kind, ErrorKind::NotFound | ErrorKind::Denied) {
            Tone::Quiet
        } else {
            Tone::Bad
        };
        let message = without_field(failure);
        let (what, advice) = message.split_once("; ").unwrap_or((message, ""));
        let notice = Self::new(tone, sentence(what));
        if advice.is_empty() { notice } else { notice.line(sentence(advice)) }
    }

    pub(crate) fn line(mut self, line: impl Into<Line>) -> Self {
        self.lines.push(line.into());
        self
    }
}

/// Returns the message of a failure without the name of a field of the API, if the rest says as much.
pub(crate) fn without_field(failure: &Failure) -> &str {
    let field = failure.field.as_deref().unwrap_or_default();
    let rest = failure.message.strip_prefix(field).and_then(|rest| rest.strip_prefix(": "));
    rest.filter(|rest| rest.contains(field.rsplit('.').next().unwrap_or(field))).unwrap_or(&failure.message)
}

/// What is shown in place of an empty list: why it is empty, and how to fill it.
#[derive(Template)]
#[template(path = "empty.html")]
pub(crate) struct EmptyState {
    title: &'static str,
    text: &'static str,
    command: Html,
}

impl EmptyState {
    pub(crate) fn new(title: &'static str, text: &'static str) -> Self {
        Self { title, text, command: Html::default() }
    }

    pub(crate) fn command(self, line: &QuotedCommand) -> Self {
        Self { command: command(line), ..self }
    }
}

/// Names with their values.
#[derive(Template, Default)]
#[template(path = "facts.html")]
pub(crate) struct PropertyList(Vec<(String, Line)>);

impl PropertyList {
    pub(crate) fn add(mut self, name: &str, value: impl Into<Line>) -> Self {
        self.0.push((name.to_owned(), value.into()));
        self
    }

    pub(crate) fn maybe(self, name: &str, value: Option<impl Into<Line>>) -> Self {
        value.into_iter().fold(self, |facts, value| facts.add(name, value))
    }
}

/// A row of large numbers.
#[derive(Template)]
#[template(path = "tiles.html")]
pub(crate) struct Tiles(pub(crate) Vec<Tile>);

pub(crate) struct Tile {
    pub(crate) name: &'static str,
    pub(crate) value: String,
    pub(crate) note: String,
    pub(crate) tone: Tone,
    pub(crate) link: Option<Link>,
}

impl Tile {
    pub(crate) fn new(name: &'static str, value: String, note: impl Into<String>) -> Self {
        Self { name, value, note: note.into(), tone: Tone::Quiet, link: None }
    }

    pub(crate) fn link(self, link: Link) -> Self {
        Self { link: Some(link), ..self }
    }

    /// Gives the number a colour, if `is_so`.
    pub(crate) fn tone_if(self, is_so: bool, tone: Tone) -> Self {
        if is_so { Self { tone, ..self } } else { self }
    }
}

/// Links of which one is the current one.
#[derive(Template)]
#[template(path = "tabs.html")]
pub(crate) struct Tabs {
    label: &'static str,
    class: &'static str,
    /// The text, the link, and whether it is the current one.
    tabs: Vec<(String, Link, bool)>,
}

impl Tabs {
    /// Returns tabs for the pages about one subject. `label` is for screen readers, and must be unique on its page.
    pub(crate) fn pages(label: &'static str) -> Self {
        Self { label, class: "tabs", tabs: Vec::new() }
    }

    /// Returns a small switch between views of the same thing.
    pub(crate) fn switch(label: &'static str) -> Self {
        Self { class: "switch", ..Self::pages(label) }
    }

    pub(crate) fn add(mut self, text: impl Into<String>, link: Link, is_current: bool) -> Self {
        self.tabs.push((text.into(), link, is_current));
        self
    }
}

/// What has happened and what will, in order. All steps take the same room, however long the waits between them are.
#[derive(Template)]
#[template(path = "timeline.html")]
pub(crate) struct Timeline(pub(crate) Vec<TimelineEntry>);

pub(crate) struct TimelineEntry {
    pub(crate) what: String,
    pub(crate) detail: String,
    pub(crate) when: Line,
    pub(crate) tone: Tone,
    pub(crate) is_future: bool,
}
