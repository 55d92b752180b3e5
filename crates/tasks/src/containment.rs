//! Keeps one command from stopping a shard: work budgets bound its cost (ADR-0068), and quarantines skip the work that
//! triggers a bug (ADR-0067).

pub(crate) mod budget;
pub(crate) mod culprit;
pub(crate) mod meter;
pub(crate) mod quarantine;
