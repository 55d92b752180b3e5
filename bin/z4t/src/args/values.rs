//! Reads the values that the arguments of several commands have. Times and durations are in `time.rs`.

use z4_client::TaskId;
use z4_types::values;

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
