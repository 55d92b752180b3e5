//! Random requests to the key-value store.
//!
//! Blind chance would seldom name a lease that exists, or the revision in which a key was set. So requests are drawn
//! with a look at the model, as if the client had just read the store. By the time that a request is applied, others
//! may have changed the same keys. These are the races that we want.

use bytes::Bytes;
use z4_env::{Rng, SeededRng};
use z4_kv::{
    Command, ComparisonOp, Delete, ExpectedValue, KeyRange, Put, RangeQuery, ReadRequest, RevisionRetention,
    Txn, TxnCondition, TxnOperation, WatchRequest,
};

use super::history::Request;
use super::model::Model;

/// The longest lease, seconds. Leases are short, so that many of them end while there are faults.
pub(super) const LEASE_SECONDS_MAX: u64 = 8;
/// All keys. Some are prefixes of others.
const KEYS: [&str; 8] = ["a", "a/1", "a/2", "a/3", "b", "b/1", "b/2", "c"];
/// How many different ids leases have. An id is used again after its lease has ended.
const LEASES: u64 = 5;
/// The size of a value that is large enough to get a row of its own.
const LARGE_BYTES: usize = 4_200;

/// Draws requests that fit the state of the store.
pub(super) struct RequestGenerator<'a> {
    pub(super) rng: &'a mut SeededRng,
    pub(super) model: &'a Model,
}

impl RequestGenerator<'_> {
    pub(super) fn request(&mut self) -> Request {
        match self.rng.below(10) {
            0..6 => Request::Write(self.command()),
            6..9 => Request::Read(self.question()),
            _ => Request::StaleRead(self.question()),
        }
    }

    pub(super) fn watch(&mut self) -> WatchRequest {
        let (puts, deletes) = self.one_of(&[(true, true), (true, true), (true, false), (false, true)]);
        let start = if self.rng.chance(1, 2) { self.revision() } else { 0 };
        WatchRequest { range: self.keys(), start, id: 0, puts, deletes, previous: self.rng.chance(1, 2) }
    }

    fn command(&mut self) -> Command {
        match self.rng.below(100) {
            0..35 => Command::Put(self.put()),
            35..43 => Command::Delete(self.delete()),
            43..73 => loop {
                // A transaction must not change a key twice.
                let command = Command::Txn(self.txn(Self::operation));
                if command.check().is_ok() {
                    break command;
                }
            },
            73..84 => {
                let seconds = (2 + self.rng.below(LEASE_SECONDS_MAX - 1)).cast_signed();
                Command::Grant { id: self.any_lease(), seconds }
            }
            84..92 => Command::Renew { id: self.lease() },
            92..95 => Command::Revoke { id: self.lease() },
            95..99 => Command::Compact { revision: self.revision() },
            _ => Command::Retain(RevisionRetention { revisions: 0, age_ms: 2_000 + self.rng.below(30_000) }),
        }
    }

    fn question(&mut self) -> ReadRequest {
        match self.rng.below(10) {
            0 => ReadRequest::Leases,
            1 => ReadRequest::Txn(self.txn(|draw| TxnOperation::Range(draw.range()))),
            _ => ReadRequest::Range(self.range()),
        }
    }

    fn txn(&mut self, operation: fn(&mut Self) -> TxnOperation) -> Txn {
        Txn {
            compares: (0..self.rng.below(3)).map(|_| self.compare()).collect(),
            then: (0..=self.rng.below(4)).map(|_| operation(self)).collect(),
            otherwise: (0..self.rng.below(3)).map(|_| operation(self)).collect(),
        }
    }

    fn operation(&mut self) -> TxnOperation {
        match self.rng.below(10) {
            0..6 => TxnOperation::Put(self.put()),
            6 => TxnOperation::Delete(self.delete()),
            7 => TxnOperation::Txn(self.txn(|draw| TxnOperation::Put(draw.put()))),
            _ => TxnOperation::Range(self.range()),
        }
    }

    fn compare(&mut self) -> TxnCondition {
        let key = self.key();
        let pair = self.model.get(&key).cloned().unwrap_or_default();
        let expected = match self.rng.below(6) {
            0 => ExpectedValue::Value(pair.value),
            1 => ExpectedValue::Version(pair.version.cast_signed()),
            2 => ExpectedValue::Created(0),
            3 => ExpectedValue::Lease(pair.lease.into()),
            _ => ExpectedValue::Modified(pair.modified.0.cast_signed()),
        };
        let other = self.one_of(&[ComparisonOp::NotEqual, ComparisonOp::Less, ComparisonOp::Greater]);
        let result = if self.rng.chance(1, 5) { other } else { ComparisonOp::Equal };
        TxnCondition { range: KeyRange::key(key), result, expected }
    }

    fn put(&mut self) -> Put {
        let mut value = format!("{:08x}", self.rng.below(1 << 32)).into_bytes();
        if self.rng.chance(1, 200) {
            value.resize(LARGE_BYTES, b'.');
        }
        let lease = if self.rng.chance(1, 3) { self.lease() } else { 0 };
        Put { key: self.key(), value: value.into(), lease, previous: self.rng.chance(1, 2), ..Put::default() }
    }

    fn delete(&mut self) -> Delete {
        Delete { range: self.keys(), previous: self.rng.chance(1, 2) }
    }

    fn range(&mut self) -> RangeQuery {
        let revision = if self.rng.chance(1, 4) { self.revision() } else { 0 };
        RangeQuery {
            range: self.keys(),
            revision,
            limit: self.one_of(&[0, 0, 1, 3]),
            ..RangeQuery::default()
        }
    }

    fn keys(&mut self) -> KeyRange {
        match self.rng.below(4) {
            0 => KeyRange::prefix(b""),
            1 => KeyRange::prefix(&self.key()[..1]),
            _ => KeyRange::key(self.key()),
        }
    }

    fn key(&mut self) -> Bytes {
        self.one_of(&KEYS).into()
    }

    /// Returns a recent revision, or the next one.
    fn revision(&mut self) -> i64 {
        self.model.revision().next().0.saturating_sub(self.rng.below(25)).max(1).cast_signed()
    }

    /// Returns the id of a lease that usually exists.
    fn lease(&mut self) -> i64 {
        let ids = self.model.lease_ids();
        if ids.is_empty() || self.rng.chance(1, 8) { self.any_lease() } else { self.one_of(&ids) }
    }

    fn any_lease(&mut self) -> i64 {
        (1 + self.rng.below(LEASES)).cast_signed()
    }

    fn one_of<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.rng.below(all.len() as u64) as usize]
    }
}

/// Returns the next command that it takes to attach a key to a new lease. None if that is done.
pub(super) fn towards_last_lease(model: &Model) -> Option<Command> {
    let (id, key) = (LEASES.cast_signed() + 1, Bytes::from(KEYS[0]));
    if !model.lease_ids().contains(&id) {
        return Some(Command::Grant { id, seconds: 3 });
    }
    let is_attached = model.get(&key).is_some_and(|pair| pair.lease == id.into());
    (!is_attached).then(|| Command::Put(Put { key, lease: id, ..Put::default() }))
}
