//! The answers of the store.

use bytes::Bytes;

use crate::history::HistoryPage;
use crate::pair::{KeyValuePair, LeaseId, Revision};
use crate::request::RevisionOffset;

/// The answer to a command or a question.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KvResponse {
    /// The revision that a change has created. For a read, the newest revision of the store, even if an older one
    /// was read.
    pub revision: Revision,
    /// The result, depending on the request.
    pub body: ResponseBody,
}

/// The result of a command, a question, or an operation of a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ResponseBody {
    /// A key was set.
    Put {
        /// The previous pair, if it was requested and existed.
        previous: Option<KeyValuePair>,
    },
    /// Keys were deleted.
    Deleted {
        /// How many keys were deleted.
        count: u64,
        /// The deleted pairs, if they were requested.
        previous: Vec<KeyValuePair>,
    },
    /// Keys were read.
    Range {
        /// The pairs, in the requested order.
        pairs: Vec<KeyValuePair>,
        /// Whether there are more pairs than the limit allows.
        more: bool,
        /// The number of keys in the range, whatever the limit is.
        count: u64,
    },
    /// A transaction ran.
    Txn {
        /// Whether the conditions held.
        succeeded: bool,
        /// The answers of the operations that ran, in their order. A read before the first change has the previous
        /// revision.
        answers: Vec<KvResponse>,
    },
    /// The command was executed and has no further result, such as a compaction.
    Done,
    /// A lease was made or renewed.
    Lease {
        /// The id of the lease.
        id: LeaseId,
        /// How many seconds the lease lasts from now on. 0 if it does not exist any more.
        seconds: i64,
    },
    /// The state of a lease.
    LeaseState {
        /// The id of the lease.
        id: LeaseId,
        /// The remaining seconds, rounded down. -1: the lease does not exist.
        left_seconds: i64,
        /// The duration of the lease in seconds. Each renewal starts it again.
        seconds: i64,
        /// The keys that are attached to the lease, if they were requested.
        keys: Vec<Bytes>,
    },
    /// All leases. The one that ends first comes first.
    Leases(Vec<LeaseId>),
    /// The newest and the oldest revision of the store.
    Status(RevisionStatus),
    /// A part of the history: the events of some keys.
    History(HistoryPage),
    /// A part of one revision.
    HistoryPart {
        /// The events. Its `next` is that revision if another part follows.
        page: HistoryPage,
        /// Where the next part begins.
        rest: RevisionOffset,
    },
    /// A hash of all pairs.
    Hash {
        /// The hash.
        hash: u32,
        /// The revision whose pairs were hashed.
        revision: Revision,
        /// The oldest revision that can be read.
        compacted: Revision,
    },
}

/// Which revisions the store has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RevisionStatus {
    /// The newest revision.
    pub revision: Revision,
    /// The oldest revision that can be read. 0: nothing was ever compacted.
    pub compacted: Revision,
    /// Whether old versions are still being removed after a compaction.
    pub sweeping: bool,
}
