//! Numbers, durations and commands as people read them.

use z4_types::Duration;

const UNITS: [(u64, &str); 5] =
    [(86_400_000, "d"), (3_600_000, "h"), (60_000, "min"), (1_000, "s"), (1, "ms")];

/// Returns a whole number with commas: `12,345`.
pub(crate) fn count(number: u64) -> String {
    match number {
        ..1_000 => number.to_string(),
        _ => format!("{},{:03}", count(number / 1_000), number % 1_000),
    }
}

/// Returns a number with its noun: `1 task`, `2 tasks`.
pub(crate) fn things(number: u64, noun: &str) -> String {
    format!("{} {noun}{}", count(number), if number == 1 { "" } else { "s" })
}

/// Returns a measured value with two or three digits: `0.25`, `12`, `1.2k`.
pub(crate) fn about(value: f64) -> String {
    let (value, unit) = match value {
        ..1e3 => (value, ""),
        ..1e6 => (value / 1e3, "k"),
        _ => (value / 1e6, "M"),
    };
    let digits = usize::from(value < 10.0) + usize::from(value < 1.0);
    let text = format!("{value:.digits$}");
    format!("{}{unit}", if digits > 0 { text.trim_end_matches('0').trim_end_matches('.') } else { &text })
}

/// Returns a size in bytes: `12 KiB`.
pub(crate) fn bytes(size: u64) -> String {
    let power = (size.max(1).ilog2() + 1).saturating_sub(1) / 10;
    let value = size as f64 / (1_u64 << (10 * power)) as f64;
    let digits = usize::from(power > 0 && value < 10.0);
    format!("{value:.digits$} {}", ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"][power as usize])
}

/// Returns a duration, rounded to the largest unit of which it has two: `90 s`, `4 min`.
pub(crate) fn roughly(Duration(ms): Duration) -> String {
    let (unit, name) = UNITS[..3].iter().find(|(unit, _)| ms >= 2 * unit).unwrap_or(&UNITS[3]);
    format!("{} {name}", count(ms.saturating_add(unit / 2) / unit))
}

/// Returns a duration in the largest unit that divides it: `90 min`.
pub(crate) fn exactly(Duration(ms): Duration) -> String {
    let (unit, name) = UNITS.iter().find(|(unit, _)| ms >= *unit && ms % unit == 0).unwrap_or(&UNITS[3]);
    format!("{} {name}", count(ms / unit))
}

/// Returns a duration of the API. One that is not set is zero.
pub(crate) fn span(span: Option<z4_proto::Duration>) -> Duration {
    span.and_then(|span| z4_proto::convert::duration(span, "").ok()).unwrap_or(Duration(0))
}

/// Returns `text` with a capital letter and a full stop.
pub(crate) fn sentence(text: &str) -> String {
    let mut letters = text.chars();
    let first: String = letters.next().into_iter().flat_map(char::to_uppercase).collect();
    format!("{first}{}{}", letters.as_str(), if text.ends_with(['.', '?', '!', '…']) { "" } else { "." })
}

/// Returns the beginning of a text, with an ellipsis if there is more.
pub(crate) fn shortened(text: &str, bytes_max: usize) -> String {
    let start = z4_types::cut(text, bytes_max);
    if start.len() < text.len() { format!("{start}…") } else { text.to_owned() }
}

/// A command line that can be pasted into a shell, whatever its values are.
pub(crate) struct Command {
    line: String,
    /// The arguments from the first one on that begins with a hyphen. They come last, after `--`.
    last: String,
}

impl Command {
    /// Begins a `z4t` command with `words`, which are not quoted.
    pub(crate) fn z4t(words: &str) -> Self {
        Self { line: format!("z4t {words}"), last: String::new() }
    }

    /// Adds an argument.
    pub(crate) fn value(self, value: &str) -> Self {
        if self.last.is_empty() && !value.starts_with('-') {
            return self.then(&quoted(value));
        }
        Self { last: format!("{} {}", self.last, quoted(value)), ..self }
    }

    /// Adds an option, unless its value is empty.
    pub(crate) fn option(self, name: &str, value: &str) -> Self {
        let joint = if value.starts_with('-') { '=' } else { ' ' };
        if value.is_empty() { self } else { self.then(&format!("--{name}{joint}{}", quoted(value))) }
    }

    /// Gives the command `text` as its standard input.
    pub(crate) fn input(self, text: &str) -> Self {
        Self { line: format!("printf %s {} | {}", quoted(text), self.line), ..self }
    }

    /// Adds words that are not quoted.
    pub(crate) fn then(self, words: &str) -> Self {
        Self { line: format!("{} {words}", self.line), ..self }
    }

    pub(crate) fn text(&self) -> String {
        format!("{}{}{}", self.line, if self.last.is_empty() { "" } else { " --" }, self.last)
    }
}

fn quoted(value: &str) -> String {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "_-./:+,".contains(letter);
    if !value.is_empty() && value.chars().all(is_plain) {
        value.to_owned()
    } else {
        format!("'{}'", value.replace('\'', r"'\''"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_short_and_keep_their_zeros() {
        assert_eq!([0, 999, 1_000_050].map(count), ["0", "999", "1,000,050"]);
        assert_eq!(
            [0.0, 0.254, 2.0, 9.99, 100.0, 1_250_000.0].map(about),
            ["0", "0.25", "2", "10", "100", "1.2M"]
        );
        assert_eq!([0, 1_023, 1_536, 50 << 30].map(bytes), ["0 B", "1023 B", "1.5 KiB", "50 GiB"]);
        assert_eq!([400, 90_000, 299_000].map(|ms| roughly(Duration(ms))), ["0 s", "90 s", "5 min"]);
        assert_eq!([0, 1_500, 5_400_000].map(|ms| exactly(Duration(ms))), ["0 s", "1,500 ms", "90 min"]);
    }

    #[test]
    fn a_value_cannot_break_out_of_a_command() {
        let command =
            Command::z4t("queue pause").value("a/b").option("note", "it's $(x)").option("author", "");
        assert_eq!(command.text(), r"z4t queue pause a/b --note 'it'\''s $(x)'");
        let command = Command::z4t("schedule pause").value("--help").value("daily").option("note", "-");
        assert_eq!(command.text(), "z4t schedule pause --note=- -- --help daily");
    }
}
