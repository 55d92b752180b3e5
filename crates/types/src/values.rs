//! Durations, times, sizes, rates and counts, as people read and type them.
//!
//! People copy a value from one place to another: from the dashboard into a command, or from a filter into an option.
//! That works only if all places speak the same language. So `z4t`, the dashboard, the settings of the server,
//! filters, `@every` and the HTTP API all use this module.
//!
//! | | written as | also read |
//! |---|---|---|
//! | duration | `1h30m`, `90m`, `90 min` | `1.5h`, `2 weeks` |
//! | time | `2030-01-31T09:30:00Z`, `now`, `in 5m`, `5m ago` | `now+5m`, `+5m`, `now-5m`, `-5m` |
//! | size | `500MB`, `1.5 GiB` | `1000`, `2 tib` |
//! | rate | `30/m`, `30 a minute` | `0.5`, `30/min` |
//! | count | `12,345` | `12345` |
//!
//! The text of an error lacks its subject, such as "is too long". The caller puts the value or its field before it.
//!
//! # Invariants
//! - Whatever this module writes, it can read.
//! # Not here
//! - Dates without an offset. They need a time zone, which only the dashboard knows.
//! # Caveats
//! - Other hosts parse filters and cron expressions again, so a new spelling needs a new cluster version.

mod duration;
mod number;
mod rate;
mod size;
#[cfg(test)]
mod tests;
mod time;

pub use duration::{InvalidDuration, SingleUnitDuration};
pub use number::{count, parse_count, things};
pub use rate::{InvalidRate, parse_rate, rate_in_words, rate_text};
pub use size::{InvalidSize, parse_size, rough_size, size_text};
pub use time::{InvalidTime, SubMillisPolicy, TimeSpec};

// Names from 0.2.0, kept so that existing programs compile.
#[doc(hidden)]
pub use self::{SingleUnitDuration as InOneUnit, SubMillisPolicy as SubMillis, TimeSpec as Moment};
