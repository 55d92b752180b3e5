//! The two clocks of a bucket.

pub(crate) mod change;
