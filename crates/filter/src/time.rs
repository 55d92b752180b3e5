//! Times in filters. `z4_types::values` reads them.
//!
//! # Caveats
//! - Times in z4 are whole milliseconds. A more precise one is refused: if we rounded it, either `<` or `<=` would be
//!   wrong.

use z4_types::values::TimeSpec;
use z4_types::{Millis, SubMillisPolicy};

/// Parses a time. The error is a part of a sentence, which the caller completes.
pub(crate) fn parse(text: &str, now: Millis) -> Result<Millis, String> {
    let moment = TimeSpec::parse(text, SubMillisPolicy::Refuse).map_err(|why| format!("{text:?} {why}"))?;
    Ok(moment.resolve(now))
}
