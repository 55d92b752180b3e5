//! Forms and their fields.

use askama::Template;

use super::{Html, Line, Span};
use crate::link::Link;

/// A form with one button.
#[derive(Template)]
#[template(path = "form.html")]
pub(crate) struct Form {
    method: &'static str,
    /// Where it is sent. The values of the link that are no field are sent as hidden ones.
    link: Link,
    class: &'static str,
    /// What the script does with the form: `preview` or `continue`.
    script: &'static str,
    fields: Vec<Field>,
    /// What is shown between the fields and the button.
    parts: Vec<Html>,
    button: String,
    button_class: &'static str,
    /// The links after the button.
    others: Line,
}

/// A field of a form. Its value is the one that the form's link has.
pub(crate) struct Field {
    name: &'static str,
    label: &'static str,
    help: String,
    example: String,
    kind: Kind,
    is_required: bool,
    /// The heading of the fields from this one on. Most have none.
    heading: &'static str,
}

enum Kind {
    Text,
    Secret,
    Area,
    /// The value and the text of each choice.
    Choice(Vec<(String, String)>),
}

impl Form {
    /// Returns a form that opens a page.
    pub(crate) fn get(link: Link, button: impl Into<String>) -> Self {
        let (fields, parts, others) = Default::default();
        Self {
            method: "get",
            link,
            class: "",
            script: "",
            fields,
            parts,
            button: button.into(),
            button_class: "",
            others,
        }
    }

    /// Returns a form that changes something.
    pub(crate) fn post(link: Link, button: impl Into<String>) -> Self {
        Self { method: "post", ..Self::get(link, button) }.primary()
    }

    pub(crate) fn field(mut self, field: Field) -> Self {
        self.fields.push(field);
        self
    }

    pub(crate) fn add(mut self, part: impl Into<Html>) -> Self {
        self.parts.push(part.into());
        self
    }

    /// Adds a link after the button.
    pub(crate) fn or(mut self, text: &str, link: &Link) -> Self {
        self.others.0.push(Span::button(text, link));
        self
    }

    pub(crate) fn primary(self) -> Self {
        Self { button_class: "primary", ..self }
    }

    /// Warns that the change cannot be undone.
    pub(crate) fn dangerous(self) -> Self {
        Self { button_class: "danger", ..self }
    }

    /// Puts the field and the button on one line. Only screen readers get the label.
    pub(crate) fn inline(self) -> Self {
        Self { class: "inline", ..self }
    }

    /// Lets the script show the page for the values of the fields while somebody types.
    pub(crate) fn previewed(self) -> Self {
        Self { script: "preview", ..self }
    }

    /// Lets the script send the form at once. This is how long work goes on, a piece with each request.
    pub(crate) fn continuing(self) -> Self {
        Self { script: "continue", ..self }
    }

    fn hidden(&self) -> Vec<&(String, String)> {
        self.link
            .values
            .iter()
            .filter(|(name, _)| self.fields.iter().all(|field| field.name != name))
            .collect()
    }
}

impl Field {
    pub(crate) fn text(name: &'static str, label: &'static str) -> Self {
        Self {
            name,
            label,
            help: String::new(),
            example: String::new(),
            kind: Kind::Text,
            is_required: false,
            heading: "",
        }
    }

    pub(crate) fn secret(name: &'static str, label: &'static str) -> Self {
        Self { kind: Kind::Secret, ..Self::text(name, label).required() }
    }

    /// Returns a field with several lines.
    pub(crate) fn area(name: &'static str, label: &'static str) -> Self {
        Self { kind: Kind::Area, ..Self::text(name, label) }
    }

    pub(crate) fn choice(name: &'static str, label: &'static str, choices: &[(&str, &str)]) -> Self {
        let choices = choices.iter().map(|&(value, text)| (value.to_owned(), text.to_owned())).collect();
        Self { kind: Kind::Choice(choices), ..Self::text(name, label) }
    }

    pub(crate) fn heading(self, heading: &'static str) -> Self {
        Self { heading, ..self }
    }

    pub(crate) fn required(self) -> Self {
        Self { is_required: true, ..self }
    }

    pub(crate) fn help(self, help: impl Into<String>) -> Self {
        Self { help: help.into(), ..self }
    }

    /// Sets what the field shows while it is empty.
    pub(crate) fn example(self, example: impl Into<String>) -> Self {
        Self { example: example.into(), ..self }
    }
}
