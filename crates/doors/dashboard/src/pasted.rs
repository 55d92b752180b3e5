//! Turns a text that somebody has copied from a list into a filter.
//!
//! Lists don't print values as they are stored. They cut long ones and add an ellipsis, show a label as `name=value`,
//! join several values with dots, and put the lines of an error on one line. This module allows for all of that.

use z4_filter::{Field, Filter, quote};
use z4_types::{Millis, TaskId};

/// How much of a text is used, in bytes. A filter repeats the text for each field, and its length is limited.
const BYTES_MAX: usize = 400;
/// How many values of a line are used, and how many words. The number of terms in a filter is limited too.
const VALUES_MAX: usize = 8;
const WORDS_MAX: usize = 24;
/// A shorter text is not taken for the beginning of an id, because it would match the tasks of several minutes.
const ID_START_MIN: usize = 8;

/// A pasted text.
#[derive(Clone, Copy)]
pub(crate) struct PastedText<'a> {
    text: &'a str,
    /// Whether the text is only the beginning of a value.
    is_cut: bool,
}

impl<'a> PastedText<'a> {
    pub(crate) fn new(pasted: &'a str) -> Self {
        let pasted = pasted.trim();
        let start = pasted.strip_suffix('…').filter(|start| !start.is_empty()).unwrap_or(pasted);
        let text = z4_types::cut(start, BYTES_MAX);
        Self { text, is_cut: text.len() < pasted.len() }
    }

    /// Returns the text without its ellipsis.
    pub(crate) fn text(self) -> &'a str {
        self.text
    }

    /// Returns whether a list could have printed `value` as this text.
    pub(crate) fn matches(self, value: &str) -> bool {
        !value.is_empty() && if self.is_cut { value.starts_with(self.text) } else { value == self.text }
    }

    /// Returns a filter for the tasks that have this text in any field that a list prints.
    pub(crate) fn filter(self, reads_payloads: bool) -> String {
        if self.text.parse::<TaskId>().is_ok() {
            return format!("id = {}", self.text);
        }
        let Some((first, last)) = self.text.rsplit_once(" · ") else {
            return self.terms(reads_payloads).join(" OR ");
        };

        let values = first.split(" · ").map(PastedText::new).chain([Self { text: last, ..self }]);
        // An event says to whom a task was delivered, but the task forgets that when its lease ends.
        let values = values.filter(|value| !value.text.is_empty() && !value.text.starts_with("to "));
        let each =
            values.take(VALUES_MAX).map(|value| format!("({})", value.terms(reads_payloads).join(" OR ")));
        // An empty filter would match all tasks.
        each.reduce(|all, next| format!("{all} AND {next}"))
            .unwrap_or_else(|| self.terms(reads_payloads).join(" OR "))
    }

    /// Returns a filter for the errors and payloads that contain all words of the text, whatever is between them.
    /// Returns `None` for a single word.
    pub(crate) fn filter_by_words(self, reads_payloads: bool) -> Option<String> {
        let words = self.text.split_whitespace().flat_map(|word| word.split("\\n"));
        let words = Vec::from_iter(words.filter(|word| !word.is_empty()).take(WORDS_MAX).map(quote));
        let all_in = |field| Vec::from_iter(words.iter().map(|word| format!("{field}:{word}"))).join(" ");
        match words.len() {
            0 | 1 => None,
            _ if reads_payloads => Some(format!("({}) OR ({})", all_in("last_error"), all_in("payload"))),
            _ => Some(all_in("last_error")),
        }
    }

    /// Returns a term for each field that a single value could come from.
    fn terms(self, reads_payloads: bool) -> Vec<String> {
        let Self { text, is_cut } = self;
        let equals = |field: &str, value: &str| {
            let mut value = quote(value);
            if is_cut {
                value.insert(value.len() - 1, '*');
            }
            format!("{field} = {value}")
        };

        let mut terms =
            Vec::from(["key", "type", "group", "label", "consumer"].map(|field| equals(field, text)));
        if let Some((field @ ("key" | "group"), value)) = text.split_once(' ') {
            terms.push(equals(field, value));
        }
        if let Some((name, value)) = text.split_once('=').filter(|(name, _)| !name.is_empty()) {
            terms.push(equals(&format!("metadata[{}]", quote(name)), value));
        }
        if text.chars().all(|letter| letter.is_ascii_hexdigit()) && (text.len() == 16 || is_cut) {
            terms.extend(["cause", "variant"].map(|field| equals(field, text)));
        }
        if text.len() >= ID_START_MIN && text.chars().all(|letter| letter.is_ascii_alphanumeric()) {
            terms.extend(Some(format!("id = {text}*")).filter(|term| Filter::parse(term, Millis(0)).is_ok()));
        }
        terms.push(format!("last_error:{}", quote(text)));
        terms.extend(reads_payloads.then(|| format!("payload:{}", quote(text))));
        terms
    }
}

/// Returns whether a text that is not a valid filter was probably meant as one. Errors and labels also have colons and
/// equals signs, so it must begin with a field, or with a word and an operator between spaces.
pub(crate) fn is_meant_as_filter(text: &str) -> bool {
    let text = text.trim_start_matches(['(', ' ']).trim_start_matches("NOT ");
    let (name, rest) =
        text.split_at(text.find(|it: char| !it.is_alphanumeric() && it != '_').unwrap_or(text.len()));
    let is_field = Field::ALL.iter().any(|field| field.name() == name);
    let has_operator = rest.trim_start().starts_with(['=', '!', '<', '>', ':']);
    let has_label_name = name == "metadata" && rest.starts_with(['.', '[']);
    has_label_name || (has_operator && (is_field || rest.starts_with(' ')))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_text_becomes_a_valid_filter() {
        let long = ["\"".repeat(5_000), "0000000a… · ".repeat(50), "a b=c ".repeat(500)];
        let short =
            ["…", "=", "a=", "*…", "a ·  · b", "to a · to b", "01mbaxqm0a…", "zzzzzzzzzz", "key ", "\\n x y"];
        for text in long.iter().map(String::as_str).chain(short) {
            let pasted = PastedText::new(text);
            for filter in [pasted.filter(true)].into_iter().chain(pasted.filter_by_words(true)) {
                let parsed =
                    Filter::parse(&filter, Millis(0)).unwrap_or_else(|error| panic!("{text}: {error}"));
                assert!(!parsed.is_empty(), "{text} matches all tasks");
            }
        }
    }

    #[test]
    fn errors_and_labels_are_not_taken_for_filters() {
        for text in ["stat = dead", "state=ded", "(NOT type:", "metadata.a = "] {
            assert!(is_meant_as_filter(text), "{text}");
        }
        for text in ["HTTPError: 503", "customer=c7", "10.0.0.1:80", "key order-17", "{\"a\": 1}"] {
            assert!(!is_meant_as_filter(text), "{text}");
        }
    }
}
