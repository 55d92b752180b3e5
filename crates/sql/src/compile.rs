//! Compiles a query of MySQL into one for SQLite that has the same result.
//!
//! One pass over the syntax tree resolves every name, finds every type and writes the new text. For example,
//!
//! ```text
//! SELECT priority + 1 FROM tasks WHERE namespace = 'a' AND deliver_at = '1970-01-02' AND consumer > 5
//! SELECT z4__add_int(t1.c4, 1) AS c0 FROM z4_tasks AS t1
//!  WHERE t1.c1 = 'a' AND t1.c5 = 86400000000 AND z4__text_to_double(t1.c11) > 5.0
//! ```
//!
//! # Invariants
//! - Both sides of a comparison have the same type, so SQLite's own rules for mixed types never apply.
//! - All names in the output are made here, so SQLite's rules for finding names never matter. The only text of the
//!   client in it is inside literals, and one function quotes them all.
//! - Every `match` over the tree ends in a refusal, so new forms of a newer sqlparser are refused too.

mod aggregates;
mod arithmetic;
mod assignments;
mod calls;
mod conditions;
mod expansion;
mod expressions;
mod from;
mod preview;
mod pushdown;
mod query;
mod rollup;
mod scope;
mod select;
mod task_keys;
mod times;
mod typed;

pub(crate) use preview::PREVIEW_ROWS_MAX;
pub(crate) use query::{CompiledQuery, compile};
pub(crate) use scope::Context;
