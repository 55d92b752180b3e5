//! Times in filters. `z4_types::values` reads them.
//!
//! # Caveats
//! - Times in z4 are whole milliseconds. A more precise one is refused: if we rounded it, either `<` or `<=` would be
//!   wrong.

use z4_types::values::Moment;
use z4_types::{Millis, SubMillis};

/// Parses a time. The error is a part of a sentence, which the caller completes.
pub(crate) fn parse(text: &str, now: Millis) -> Result<Millis, String> {
    let moment = Moment::parse(text, SubMillis::Refuse).map_err(|why| format!("{text:?} {why}"))?;
    Ok(moment.resolve(now))
}

/// Returns another spelling of a time, if release 0.1.0 cannot read this one. After `now` and a sign, that release
/// knows only whole numbers with short units.
pub(crate) fn respelled(text: &str) -> Option<String> {
    let duration = text.trim_start_matches("now").trim_start_matches(['+', '-']);
    let mut units = duration.split(|c: char| c.is_ascii_digit()).filter(|unit| !unit.is_empty());
    if units.all(|unit| ["ms", "s", "m", "h", "d", "w"].contains(&unit)) {
        return None;
    }

    match Moment::parse(text, SubMillis::Refuse).ok()? {
        Moment::At(_) => None,
        Moment::In(duration) => Some(format!("now+{}", duration.text())),
        Moment::Ago(duration) => Some(format!("now-{}", duration.text())),
    }
}

#[cfg(test)]
mod tests {
    use crate::portable;

    #[test]
    fn only_times_that_the_first_release_cannot_read_are_rewritten() {
        let old =
            "deliver_at<now  created_at > '-90m1w' created_at < '2030-01-31 09:30:00Z' key = '4 min ago'";
        assert_eq!(portable(old).expect("valid"), old);

        let new = "created_at > '4 min ago' AND (deliver_at < +1.5h OR deliver_at > 'in 2d')";
        let rewritten = "created_at > 'now-4m' AND (deliver_at < 'now+1h30m' OR deliver_at > 'now+2d')";
        assert_eq!(portable(new).expect("valid"), rewritten);
    }
}
