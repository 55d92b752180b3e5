//! Pieces of text: plain, linked, as code, as a badge or as a button.

use askama::Template;

use crate::formatting::{count, measured, seconds, shortened};
use crate::link::Link;

/// What a colour means. It means the same on every page, and never stands without a word.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Tone {
    /// Red: somebody has to act.
    Bad,
    /// Amber: something waits, or deserves a look.
    Warn,
    /// Blue: in the future.
    Info,
    /// Violet: at work.
    Busy,
    /// Green: done, or all right.
    Good,
    /// Grey: neither good nor bad.
    Quiet,
}

impl Tone {
    pub(super) fn class(self) -> &'static str {
        match self {
            Self::Bad => "bad",
            Self::Warn => "warn",
            Self::Info => "info",
            Self::Busy => "busy",
            Self::Good => "good",
            Self::Quiet => "quiet",
        }
    }
}

/// A piece of text with one look.
#[derive(Default)]
pub(crate) struct Span {
    text: String,
    class: String,
    href: Option<String>,
    hint: String,
    /// If it is set, a bar that is filled to this percentage comes before the text.
    percent: Option<u64>,
}

/// Pieces of text, with spaces between them.
#[derive(Template, Default)]
#[template(path = "line.html")]
pub(crate) struct Line(pub(crate) Vec<Span>);

impl askama::filters::HtmlSafe for Line {}

impl Span {
    pub(crate) fn link(text: &str, link: &Link) -> Self {
        Self::from(text).to(link)
    }

    /// Returns a text that is not broken at the end of a line.
    pub(crate) fn whole(text: impl Into<String>) -> Self {
        Self::from(text.into()).class("whole")
    }

    pub(crate) fn code(text: impl Into<String>) -> Self {
        Self::from(text.into()).class("mono")
    }

    pub(crate) fn badge(tone: Tone, text: impl Into<String>) -> Self {
        Self::from(text.into()).class("badge").class(tone.class())
    }

    pub(crate) fn button(text: &str, link: &Link) -> Self {
        Self::link(text, link).class("button")
    }

    /// Returns the id of a task, as a link to it.
    pub(crate) fn task(id: &str) -> Self {
        Self::code(id).class("whole").to(&Link::task(id))
    }

    pub(crate) fn queue(name: &str) -> Self {
        Self::link(name, &Link::queue(name))
    }

    /// Returns a measured time, or a dash.
    pub(crate) fn measured(time: Option<z4_proto::Duration>) -> Self {
        time.map_or_else(Self::nothing, |time| Self::whole(measured(seconds(time))))
    }

    /// Returns the beginning of an error, on a line of its own.
    pub(crate) fn error(text: &str) -> Self {
        let text = shortened(text, 300);
        Self::code(&text).tone(Tone::Bad).clipped().hint(text)
    }

    /// Returns a number for a table. Zero is faint, so that the others stand out.
    pub(crate) fn count(number: u64) -> Self {
        if number == 0 { Self::from("0").faint() } else { count(number).into() }
    }

    /// Returns the dash for a value that there is not.
    pub(crate) fn nothing() -> Self {
        Self::from("–").faint()
    }

    /// Returns a bar that shows `part` of `whole`, and a text after it.
    pub(crate) fn meter(part: u64, whole: u64, tone: Tone, text: String) -> Self {
        let percent = (u128::from(part.min(whole)) * 100).div_ceil(whole.max(1).into()) as u64;
        Self { percent: Some(percent), ..Self::from(text).class("meter").class(tone.class()) }
    }

    pub(crate) fn to(self, link: &Link) -> Self {
        Self { href: Some(link.to_string()), ..self }
    }

    pub(crate) fn faint(self) -> Self {
        self.class("faint")
    }

    pub(crate) fn strong(self) -> Self {
        self.class("strong")
    }

    pub(crate) fn tone(self, tone: Tone) -> Self {
        self.class("toned").class(tone.class())
    }

    /// Makes a button the one that is most likely wanted.
    pub(crate) fn primary(self) -> Self {
        self.class("primary")
    }

    /// Puts the text on a line of its own, and cuts it at the end of that line.
    pub(crate) fn clipped(self) -> Self {
        self.class("clipped")
    }

    /// Makes the text small and faint, and puts it below the one before.
    pub(crate) fn below(self) -> Self {
        self.class("below")
    }

    /// Shows the text only on a telephone, where its own column is left out.
    pub(crate) fn instead(self) -> Self {
        self.clipped().class("instead")
    }

    /// Sets what shows when one points at the text.
    pub(crate) fn hint(self, hint: impl Into<String>) -> Self {
        Self { hint: hint.into(), ..self }
    }

    fn class(mut self, class: &str) -> Self {
        self.class = if self.class.is_empty() { class.to_owned() } else { format!("{} {class}", self.class) };
        self
    }
}

impl From<String> for Span {
    fn from(text: String) -> Self {
        Self { text, ..Self::default() }
    }
}

impl From<&str> for Span {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

impl<T: Into<Span>> From<T> for Line {
    fn from(span: T) -> Self {
        Self(vec![span.into()])
    }
}

impl<const N: usize> From<[Span; N]> for Line {
    fn from(spans: [Span; N]) -> Self {
        Self(spans.into())
    }
}

impl FromIterator<Span> for Line {
    fn from_iter<I: IntoIterator<Item = Span>>(spans: I) -> Self {
        Self(spans.into_iter().collect())
    }
}
