//! Numbers, durations and commands as people read them.

use z4_types::DurationMs;
pub(crate) use z4_types::shell::QuotedCommand;
pub(crate) use z4_types::values::{count, rough_size as bytes, things};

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

/// Returns a duration, rounded to the largest unit of which it has two: `90 s`, `4 min`.
pub(crate) fn roughly(duration: DurationMs) -> String {
    duration.rounded().spaced()
}

/// Returns a measured time with two or three digits: `0.25 ms`, `1.2 s`, `4 min`.
pub(crate) fn measured(seconds: f64) -> String {
    match seconds {
        ..0.9995 => format!("{} ms", about(seconds * 1e3)),
        ..120.0 => format!("{} s", about(seconds)),
        _ => roughly(DurationMs((seconds * 1e3) as u64)),
    }
}

pub(crate) fn seconds(span: z4_proto::Duration) -> f64 {
    span.seconds as f64 + f64::from(span.nanos) / 1e9
}

/// Returns a duration in the largest unit that divides it: `90 min`.
pub(crate) fn exactly(duration: DurationMs) -> String {
    duration.in_one_unit().spaced()
}

/// Returns a duration of the API. One that is not set is zero.
pub(crate) fn span(span: Option<z4_proto::Duration>) -> DurationMs {
    span.and_then(|span| z4_proto::convert::duration(span, "").ok()).unwrap_or(DurationMs(0))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_short_and_keep_their_zeros() {
        assert_eq!(
            [0.0, 0.254, 2.0, 9.99, 100.0, 1_250_000.0].map(about),
            ["0", "0.25", "2", "10", "100", "1.2M"]
        );
    }
}
