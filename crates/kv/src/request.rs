//! The requests to the store.
//!
//! The types are close to those of etcd's API, so that a door has little to convert. Numbers that clients can choose
//! freely are `i64`, as in that API, and can be negative.

use bytes::Bytes;

use crate::Error;
use crate::pair::Revision;

/// Maximum number of items in each of a transaction's three lists. A nested transaction's limit is reduced by the
/// length of the outer transaction's longest list.
pub const TXN_OPERATIONS_MAX: usize = 128;
/// Maximum number of conditions and operations in a transaction, including nested transactions.
pub const TXN_OPERATIONS_TOTAL_MAX: usize = 4_096;
/// Maximum lease TTL, in seconds.
pub const LEASE_SECONDS_MAX: i64 = 9_000_000_000;
/// Minimum lease TTL, in seconds. Shorter TTLs are rounded up.
pub const LEASE_SECONDS_MIN: i64 = 2;
/// Maximum number of rows that a read-only request with several ranges may visit. It reads a frozen view, so it does
/// not block other requests.
pub(crate) const QUESTION_ROWS_MAX: u64 = if cfg!(test) { 500_000 } else { 10_000_000 };

/// A position among the changes of one revision. It is the same on all replicas.
///
/// The changes are stored in two lists (see `changes.rs`), so it has an offset for each: the number of the row in the
/// upper 32 bits, and the number of the change within that row in the lower 32.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RevisionOffset(pub(crate) [u64; 2]);

/// A request that can change the store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// Sets a key.
    Put(Put),
    /// Deletes keys.
    Delete(Delete),
    /// Runs several operations together, depending on conditions.
    Txn(Txn),
    /// Compacts the history: removes the versions of keys that were replaced before a revision.
    Compact {
        /// The oldest revision that can be read afterwards.
        revision: i64,
    },
    /// Creates a lease.
    Grant {
        /// The id of the new lease. If it is 0, the store chooses one.
        id: i64,
        /// The duration in seconds.
        seconds: i64,
    },
    /// Renews a lease for its full duration.
    Renew {
        /// The id of the lease.
        id: i64,
    },
    /// Ends a lease and deletes its keys.
    Revoke {
        /// The id of the lease.
        id: i64,
    },
    /// Ends the leases that are due. Only the store itself sends this.
    EndLeases,
    /// Compacts automatically, and removes some old versions. Only the store itself sends this.
    Sweep,
    /// Configures automatic compaction.
    Retain(RevisionRetention),
}

/// A request that only reads.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReadRequest {
    /// Reads keys.
    Range(RangeQuery),
    /// Reads the next part of a range whose answer is too large for one. A part has a few MiB, and `more` says whether
    /// another follows. Read all parts at the same revision.
    Part {
        /// The range. Its limit counts from `after`.
        range: RangeQuery,
        /// The last pair of the part before. It needs its value only if the range is sorted by that.
        after: Option<crate::KeyValuePair>,
    },
    /// A transaction that only reads.
    Txn(Txn),
    /// Reads the state of a lease.
    Lease {
        /// The id of the lease.
        id: i64,
        /// Whether to return the keys that are attached to the lease.
        with_keys: bool,
    },
    /// Reads the next keys of a lease that has too many for one answer. The answer has no keys after the last one.
    LeaseKeys {
        /// The id of the lease.
        id: i64,
        /// The last key of the previous answer, or an empty key.
        after: Bytes,
    },
    /// Lists all leases.
    Leases,
    /// Reads the current revision and the oldest one.
    Status,
    /// Reads the events of some keys. The answer is [`Error::AnswerTooLarge`] if those of `from` alone are too large.
    History {
        /// The first revision whose events are wanted.
        from: Revision,
        /// The answer ends after about this many changes, which include those of other keys.
        changes_max: u64,
        /// The keys whose events are wanted.
        ranges: Vec<KeyRange>,
    },
    /// Reads the next part of a revision whose events are too large for one answer. A part has a few MiB. The answer is
    /// a [`crate::ResponseBody::HistoryPart`].
    RevisionPart {
        /// The revision whose events are wanted.
        revision: Revision,
        /// Where to begin: the default for the first part, and then the `rest` of the previous part.
        from: RevisionOffset,
        /// Whether the events contain the previous pairs.
        previous: bool,
        /// The keys whose events are wanted. They must be the same for all parts.
        ranges: Vec<KeyRange>,
    },
    /// Computes a hash of all pairs, to compare replicas.
    Hash {
        /// The revision whose pairs are hashed. 0 or less: the current one.
        revision: i64,
    },
}

/// A range of keys, as etcd writes it. If `end` is empty, the range contains only `key`. If `end` is a single zero
/// byte, it contains `key` and all later keys. Otherwise it contains the keys from `key` up to `end`, without
/// `end` itself.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyRange {
    /// The first key.
    pub key: Bytes,
    /// The end of the range. See [`KeyRange`] for what it can be.
    pub end: Bytes,
}

/// Sets a key.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Put {
    /// The key.
    pub key: Bytes,
    /// The new value.
    pub value: Bytes,
    /// The lease that the key will be attached to. 0 for none.
    pub lease: i64,
    /// Whether to return the previous pair.
    pub previous: bool,
    /// Whether to keep the old value.
    pub keep_value: bool,
    /// Whether to keep the old lease.
    pub keep_lease: bool,
}

/// Deletes keys.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Delete {
    /// The keys to delete.
    pub range: KeyRange,
    /// Whether to return the deleted pairs.
    pub previous: bool,
}

/// Reads keys.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RangeQuery {
    /// The keys to read.
    pub range: KeyRange,
    /// How many pairs to return at most. 0 or less for no limit.
    pub limit: i64,
    /// The revision to read. 0 or less for the current one.
    pub revision: i64,
    /// The sort order. Pairs are sorted before the limit is applied.
    pub order: SortOrder,
    /// The field to sort by.
    pub target: SortField,
    /// Whether to return keys without values.
    pub keys_only: bool,
    /// Whether to return only the number of keys. This ignores the limit and the following filters.
    pub count_only: bool,
    /// Leaves out pairs that were modified before this revision. 0 for no filter. Filters do not change the count.
    pub modified_min: i64,
    /// Leaves out pairs that were modified after this revision.
    pub modified_max: i64,
    /// Leaves out pairs that were created before this revision.
    pub created_min: i64,
    /// Leaves out pairs that were created after this revision.
    pub created_max: i64,
}

/// A sort order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum SortOrder {
    /// The smallest pair comes first. Equal pairs are sorted by key.
    #[default]
    Ascending,
    /// The largest pair comes first. Equal pairs are sorted by key, smallest first.
    Descending,
}

/// A field to sort by.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum SortField {
    /// Sort by the key.
    #[default]
    Key,
    /// Sort by the version: how often the key was set since it was created.
    Version,
    /// Sort by the revision in which the key was created.
    Created,
    /// Sort by the revision in which the key was last set.
    Modified,
    /// Sort by the value.
    Value,
}

/// A transaction. It runs `then` if all conditions hold, and `otherwise` if not.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Txn {
    /// The conditions. Even in nested transactions, they are tested against the state before the outermost transaction.
    pub compares: Vec<TxnCondition>,
    /// The operations to run if all conditions hold.
    pub then: Vec<TxnOperation>,
    /// The operations to run if a condition does not hold.
    pub otherwise: Vec<TxnOperation>,
}

/// An operation of a transaction. It sees the changes of earlier operations.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TxnOperation {
    /// Sets a key.
    Put(Put),
    /// Deletes keys.
    Delete(Delete),
    /// Reads keys.
    Range(RangeQuery),
    /// Runs a nested transaction.
    Txn(Txn),
}

/// A condition. It must hold for all pairs of its range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TxnCondition {
    /// The keys whose pairs are tested.
    pub range: KeyRange,
    /// How the field must compare to the expected value.
    pub result: ComparisonOp,
    /// The field that is tested, and the value that it is compared with.
    pub expected: ExpectedValue,
}

/// A comparison of a field with an expected value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ComparisonOp {
    /// The field is equal to the expected value.
    Equal,
    /// The field is greater than the expected value.
    Greater,
    /// The field is less than the expected value.
    Less,
    /// The field is different from the expected value.
    NotEqual,
}

/// A field of a pair and its expected value. If a key does not exist, all numbers are 0, and no condition on its value
/// holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ExpectedValue {
    /// The number of times that the key was set since it was created.
    Version(i64),
    /// The revision in which the key was created.
    Created(i64),
    /// The revision in which the key was last set.
    Modified(i64),
    /// The value of the key.
    Value(Bytes),
    /// The id of the lease that the key is attached to.
    Lease(i64),
}

/// How many old revisions are kept. Revisions that exceed one of the limits are compacted automatically.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RevisionRetention {
    /// How many revisions to keep. 0 for no limit.
    pub revisions: u64,
    /// The age up to which revisions are kept, in milliseconds. 0 for no limit.
    pub age_ms: u64,
}

impl Default for RevisionRetention {
    /// Returns the default: history is kept for ten minutes. That is long enough to read a list page by page, or
    /// for a watcher to reconnect.
    fn default() -> Self {
        Self { revisions: 0, age_ms: 10 * 60 * 1_000 }
    }
}

impl Command {
    /// Returns whether the command can use more disk space. Such commands are refused when the disk is full.
    #[must_use]
    pub fn grows(&self) -> bool {
        match self {
            Self::Put(_) | Self::Grant { .. } => true,
            Self::Txn(txn) => txn.any(&mut |operation| matches!(operation, TxnOperation::Put(_))),
            _ => false,
        }
    }

    /// Checks everything that can be checked without the store. `apply` does this as well. If the server calls
    /// this before it proposes a command, invalid commands do not get into the log.
    ///
    /// # Errors
    /// The errors of etcd.
    pub fn check(&self) -> Result<(), Error> {
        match self {
            Self::Put(put) => put.check(),
            Self::Delete(delete) => delete.range.check(),
            Self::Txn(txn) => txn.check(),
            Self::Grant { seconds, .. } if *seconds > LEASE_SECONDS_MAX => Err(Error::LeaseTooLong),
            _ => Ok(()),
        }
    }
}

impl Txn {
    /// Returns whether the transaction cannot change anything. Then it can be asked as a [`ReadRequest`].
    #[must_use]
    pub fn only_reads(&self) -> bool {
        !self.any(&mut |operation| matches!(operation, TxnOperation::Put(_) | TxnOperation::Delete(_)))
    }

    /// Returns whether `is` returns true for any operation, including nested ones.
    fn any(&self, is: &mut dyn FnMut(&TxnOperation) -> bool) -> bool {
        self.then.iter().chain(&self.otherwise).any(|operation| match operation {
            TxnOperation::Txn(txn) => txn.any(is),
            operation => is(operation),
        })
    }
}

impl KeyRange {
    /// Returns the range of a single key.
    pub fn key(key: impl Into<Bytes>) -> Self {
        Self { key: key.into(), end: Bytes::new() }
    }

    /// Returns a range from its two ends, as etcd writes them. See [`KeyRange`].
    pub fn new(key: impl Into<Bytes>, end: impl Into<Bytes>) -> Self {
        Self { key: key.into(), end: end.into() }
    }

    /// Returns the range of all keys that begin with `prefix`.
    #[must_use]
    pub fn prefix(prefix: &[u8]) -> Self {
        let kept = prefix.iter().rposition(|byte| *byte != 0xff).map_or(0, |last| last + 1);
        let mut end = prefix[..kept].to_vec();
        match end.last_mut() {
            Some(last) => *last += 1,
            None => end.push(0),
        }
        // An empty prefix means all keys, and the first possible key is one zero byte.
        let key = if prefix.is_empty() { Bytes::from_static(&[0]) } else { Bytes::copy_from_slice(prefix) };
        Self { key, end: end.into() }
    }

    /// Returns whether `key` is in the range.
    #[must_use]
    pub fn contains(&self, key: &[u8]) -> bool {
        match &self.end[..] {
            [] => key == self.key,
            [0] => key >= &self.key[..],
            end => key >= &self.key[..] && key < end,
        }
    }

    /// Returns the items whose keys are in the range. `sorted` must be ordered by those keys.
    pub fn slice_of<'s, T>(&self, sorted: &'s [T], key_of: impl Fn(&T) -> &[u8]) -> &'s [T] {
        let rest = &sorted[sorted.partition_point(|item| key_of(item) < &self.key[..])..];
        &rest[..rest.partition_point(|item| self.contains(key_of(item)))]
    }

    /// Returns whether the range ends after `other`.
    #[must_use]
    pub fn ends_after(&self, other: &Self) -> bool {
        self.upper_bound() > other.upper_bound()
    }

    /// Returns whether the range is endless, the key at which it ends, and whether it includes that key.
    fn upper_bound(&self) -> (bool, &[u8], bool) {
        match &self.end[..] {
            [] => (false, &self.key, true),
            [0] => (true, &[], false),
            end => (false, end, false),
        }
    }

    /// Returns whether the range cannot contain any key.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        !matches!(&self.end[..], [] | [0]) && self.end <= self.key
    }

    pub(crate) fn check(&self) -> Result<(), Error> {
        if self.key.is_empty() { Err(Error::EmptyKey) } else { Ok(()) }
    }
}
