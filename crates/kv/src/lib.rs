//! z4's key-value store: etcd's semantics, as a state machine without I/O, clocks or random numbers.
//!
//! A simple key-value store can tell you the value of `a` now. Programs that coordinate other programs ask for more:
//! Has `a` changed since I last read it? Tell me about every change below `services/`, without missing one. Give me the
//! second page of this list as it was when I read the first page. etcd answers all of these with one idea. Each request
//! that changes something creates a new *revision*, and you can read the state of any revision until it is *compacted*.
//!
//! ```text
//! revision 2: put a=1       revision 3: put b=1       revision 4: delete a       revision 5: txn { put a=2, put b=2 }
//!
//! range from a at revision 3: a=1, b=1       watch a from revision 3: deleted in 4, a=2 in 5       compact 4: 2 and 3 are gone
//! ```
//! # Example
//! ```
//! use z4_kv::{Command, KeyRange, KvMachine, Put, RangeQuery, range};
//! use z4_machine::{RowMachine, LogPosition, MemoryStore};
//!
//! let (mut machine, mut rows) = (KvMachine::new(), MemoryStore::new());
//! let put = Command::Put(Put { key: "a".into(), value: "1".into(), ..Put::default() });
//! machine.apply(&mut rows, &LogPosition::default(), &put.encode()).expect("rows in memory do not fail");
//! let all = RangeQuery { range: KeyRange::prefix(b""), ..RangeQuery::default() };
//! let answer = range(&rows, &all).expect("rows in memory do not fail").expect("the request is valid");
//! assert_eq!(answer.revision.0, 2, "an empty store is at revision 1");
//! ```
//! # Where to find what
//! | module | what it explains |
//! |---|---|
//! | `write`, `changes` | what a put or a delete does to the rows: current values are sorted by key, and old values by revision |
//! | `range`, `short_ranges`, `old_revisions` | how ranges are read, now and at an old revision |
//! | `counts` | how a page of a long list knows the length of the list |
//! | `txn`, `check` | transactions, and which of them are refused |
//! | `budget`, `txn_limits`, `copies` | how large an answer can be, and how much a transaction can visit and copy |
//! | `meter`, `batch` | how reads are counted, and how much of a scan is in memory at a time |
//! | `lease` | leases and their expiry |
//! | `compact` | how old revisions are removed |
//! | `history`, `watch` | how watchers get every change |
//!
//! ADR-0016 has the reasons.
//!
//! # Invariants
//! - All changes of the compacted revision and of every later one are stored.
//! - Everything in memory can be rebuilt from the rows. So a restart never changes an answer.
//!
//! # Not here
//! - Protobuf and gRPC. The etcd door converts them.
//! - Finding the leader, and reading from other hosts: `z4-service`.

mod batch;
mod budget;
mod changes;
mod check;
mod codec;
mod compact;
mod copies;
mod counts;
mod error;
mod event;
mod footprint;
mod history;
mod import;
mod lease;
mod machine;
mod meter;
mod old_revisions;
mod pair;
mod range;
mod request;
mod response;
mod rows;
mod salvage;
mod short_ranges;
#[cfg(test)]
mod tests;
mod txn;
mod txn_limits;
mod unchanged_ranges;
mod watch;
mod write;

pub use codec::{MalformedBytes, decode_answer, encode_answer};
pub use error::Error;
pub use event::{Event, LIVE_BYTES_MAX, RevisionEvents};
pub use footprint::{RowOwner, footprint, weigh};
pub use history::HistoryPage;
pub use import::first_rows;
pub use lease::LEADER_GRACE;
pub use machine::KvMachine;
pub use pair::{KeyValuePair, LeaseId, Revision};
pub use range::range;
pub use request::{
    Command, ComparisonOp, Delete, ExpectedValue, KeyRange, LEASE_SECONDS_MAX, LEASE_SECONDS_MIN, Put,
    RangeQuery, ReadRequest, RevisionOffset, RevisionRetention, SortField, SortOrder, TXN_OPERATIONS_MAX,
    TXN_OPERATIONS_TOTAL_MAX, Txn, TxnCondition, TxnOperation,
};
pub use response::{KvResponse, ResponseBody, RevisionStatus};
pub use salvage::salvage;
pub use txn_limits::{TXN_ROWS_MAX, TXN_SCANS_MAX, TxnReadSet, limited};
pub use unchanged_ranges::UnchangedRange;
pub use watch::{NO_WATCHER, WatchNotice, WatchNoticeKind, WatchRefusal, WatchRequest, Watchers};
