//! Counters that answer "how many tasks?" without reading the tasks.

pub(crate) mod due;
pub(crate) mod due_counts;
pub(crate) mod prompt;
pub(crate) mod shares;
pub(crate) mod stats;
pub(crate) mod tally;
