//! Shows bytes that users have stored, such as a payload: as JSON, as text or in hexadecimal.
//!
//! JSON is only indented, and never parsed into values. So large numbers keep their digits, and keys their order.

use std::fmt::Write as _;

use crate::formatting::{self, shortened};
use crate::parts::{Card, Span, Tabs, code, paragraph};
use crate::request::PageRequest;

/// How many bytes are shown.
const SHOWN_MAX: usize = 32 << 10;
/// How many bytes a row of a table shows.
const GLIMPSE_MAX: usize = 120;

/// Returns a card with `bytes`. `choice` names the value of the URL that says in which form.
pub(crate) fn card(visit: &PageRequest, title: &'static str, choice: &'static str, bytes: &[u8]) -> Card {
    if bytes.is_empty() {
        return Card::new(title).add(paragraph(Span::from("Empty").faint()));
    }
    let shown = &bytes[..bytes.len().min(SHOWN_MAX)];
    let is_json = serde_json::from_slice::<serde::de::IgnoredAny>(bytes).is_ok();
    let form = match visit.get(choice) {
        form @ ("text" | "hex") => form,
        _ if is_json => "json",
        _ if as_text(bytes).is_some() => "text",
        _ => "hex",
    };
    let text = match form {
        "json" => indented(&String::from_utf8_lossy(shown)),
        "text" => String::from_utf8_lossy(shown).into_owned(),
        _ => dump(shown),
    };
    let forms = [("JSON", "json"), ("Text", "text"), ("Hex", "hex")].into_iter().skip(usize::from(!is_json));
    let switch = forms
        .fold(Tabs::switch(choice), |tabs, (name, it)| tabs.add(name, visit.here(choice, it), it == form));
    let size = formatting::bytes(bytes.len() as u64);
    let note = if shown.len() < bytes.len() {
        format!("The first {} of {size}", formatting::bytes(SHOWN_MAX as u64))
    } else {
        size
    };
    Card::new(title).note(note).tools(switch).add(code(title, &text))
}

/// Returns the beginning of `bytes`, for a table.
pub(crate) fn glimpse(bytes: &[u8]) -> Span {
    match as_text(bytes) {
        Some("") => Span::nothing(),
        Some(text) => Span::code(shortened(text, GLIMPSE_MAX)).clipped(),
        None => Span::from(format!("{} of binary data", formatting::bytes(bytes.len() as u64))).faint(),
    }
}

/// Returns `bytes` as text, if a form can show them and send them back unchanged. Browsers change carriage returns.
pub(crate) fn editable(bytes: &[u8]) -> Option<&str> {
    as_text(bytes).filter(|text| text.len() <= SHOWN_MAX && !text.contains('\r'))
}

/// Returns `bytes` as text, if they are UTF-8 and do not look like binary data.
pub(crate) fn as_text(bytes: &[u8]) -> Option<&str> {
    let is_readable =
        |text: &&str| text.chars().take(SHOWN_MAX).all(|it| !it.is_control() || it.is_whitespace());
    std::str::from_utf8(bytes).ok().filter(is_readable)
}

/// Indents valid JSON, or the beginning of some.
fn indented(json: &str) -> String {
    let (mut text, mut depth, mut in_string, mut is_escaped) = (String::new(), 0_usize, false, false);
    // Without a limit, deep nesting would make the text grow with the square of its length.
    let new_line = |text: &mut String, depth: usize| text.extend(["\n", &"  ".repeat(depth.min(16))]);
    for letter in json.chars() {
        if in_string {
            (in_string, is_escaped) = (is_escaped || letter != '"', !is_escaped && letter == '\\');
            text.push(letter);
            continue;
        }
        match letter {
            '{' | '[' | ',' => {
                depth += usize::from(letter != ',');
                text.push(letter);
                new_line(&mut text, depth);
            }
            '}' | ']' => {
                depth = depth.saturating_sub(1);
                text.truncate(text.trim_end().len());
                if !text.ends_with(['{', '[']) {
                    new_line(&mut text, depth);
                }
                text.push(letter);
            }
            ':' => text.push_str(": "),
            _ if letter.is_whitespace() => {}
            _ => {
                in_string = letter == '"';
                text.push(letter);
            }
        }
    }
    text
}

/// Returns lines with an offset, eight bytes in hexadecimal, and the same as letters. They fit a telephone.
fn dump(bytes: &[u8]) -> String {
    bytes.chunks(8).enumerate().fold(String::new(), |mut text, (line, bytes)| {
        let digits: Vec<_> = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        let letters: String =
            bytes.iter().map(|it| if it.is_ascii_graphic() { char::from(*it) } else { '·' }).collect();
        let _ = writeln!(text, "{:04x}  {:23}  {letters}", line * 8, digits.join(" "));
        text
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_keeps_its_numbers_its_order_and_its_strings() {
        let json = r#"{"z":12345678901234567890123, "a":[ ],"s":["a, \"{b}\\",1.0]}"#;
        let expected = "{\n  \"z\": 12345678901234567890123,\n  \"a\": [],\n  \"s\": [\n    \"a, \\\"{b}\\\\\",\n    1.0\n  ]\n}";
        assert_eq!(indented(json), expected);
    }

    #[test]
    fn binary_data_is_dumped() {
        assert_eq!(as_text(b"PNG\0"), None);
        assert_eq!(dump(b"PNG\0"), "0000  50 4e 47 00              PNG·\n");
    }
}
