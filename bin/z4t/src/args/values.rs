//! Reads the values that the arguments of several commands have. Times and sizes are in `time.rs` and `size.rs`.

use z4_client::TaskId;

pub(super) fn parse_id(text: &str) -> Result<TaskId, String> {
    text.parse().map_err(|why: z4_types::ParseIdError| why.to_string())
}

pub(super) fn parse_pair(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err("write KEY=VALUE".to_owned()),
    }
}
