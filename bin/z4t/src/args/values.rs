//! Reads the values that the arguments of several commands have. Times and durations are in `time.rs`.

use std::ffi::OsStr;

use clap::builder::TypedValueParser;
use z4_client::TaskId;
use z4_types::values;

/// Lets one of clap's parsers of numbers read a count as z4 shows it, with commas between thousands.
#[derive(Clone)]
pub(super) struct Count<P>(pub(super) P);

impl<P: TypedValueParser> TypedValueParser for Count<P> {
    type Value = P::Value;

    fn parse_ref(
        &self,
        command: &clap::Command,
        arg: Option<&clap::Arg>,
        text: &OsStr,
    ) -> Result<P::Value, clap::Error> {
        // If it is no count, clap says why.
        let digits = text.to_str().and_then(values::parse_count).map(|count| count.to_string());
        self.0.parse_ref(command, arg, digits.as_deref().map_or(text, OsStr::new))
    }
}

pub(super) fn parse_id(text: &str) -> Result<TaskId, String> {
    text.parse().map_err(|why: z4_types::ParseIdError| why.to_string())
}

pub(super) fn parse_size(text: &str) -> Result<u64, String> {
    values::parse_size(text).map_err(|why| format!("{text:?} {why}"))
}

/// Returns a rate per second.
pub(super) fn parse_rate(text: &str) -> Result<f64, String> {
    values::parse_rate(text).map_err(|why| format!("{text:?} {why}"))
}

pub(super) fn parse_count<T: TryFrom<u64> + Into<u64>>(text: &str, max: T) -> Result<T, String> {
    let max = max.into();
    let count = values::parse_count(text).filter(|count| *count <= max);
    count
        .and_then(|count| count.try_into().ok())
        .ok_or_else(|| format!("{text:?} is not a whole number from 0 to {max}"))
}

pub(super) fn parse_pair(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err("write KEY=VALUE".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    #[test]
    fn counts_can_be_typed_as_they_are_shown() {
        for command in ["user quota u --tasks", "queue group set q g --concurrency", "task list q --limit"] {
            let is_accepted = |count: &str| {
                crate::args::Cli::try_parse_from(format!("z4t {command} {count}").split(' ')).is_ok()
            };
            assert!(is_accepted("1,000"), "{command}");
            assert!(!is_accepted("1,5"), "{command}");
        }
    }
}
