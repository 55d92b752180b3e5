//! What the key-value store must answer: a model that keeps a whole copy of all pairs for every revision.
//!
//! It has no rows, never restarts and never removes anything. Of `z4-kv` it uses only the types of requests and
//! answers. A command works on a copy of the pairs, which is thrown away if the command fails. So the model cannot
//! apply half of a transaction. Clones share their revisions, which makes it cheap to keep one for every entry of the
//! log.
//!
//! # Not here
//! - What `generator.rs` never asks for: sorting, filters, and requests that are invalid in any state. Faults change
//!   nothing about them, and the tests of `z4-kv` cover them.

use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;
use z4_kv::{
    Command, ComparisonOp, Delete, Error, Event, ExpectedValue, KeyValuePair, KvResponse, Put, RangeQuery,
    ReadRequest, ResponseBody, Revision, RevisionRetention, Txn, TxnCondition, TxnOperation,
};
use z4_types::{DurationMs, Millis};

use crate::checks::{CheckResult, ensure};
use crate::report::CoverageCounts;

/// The pairs of a revision, and the changes that led to them.
#[derive(Default)]
struct State {
    /// The elapsed time at which the revision was made.
    at: Millis,
    pairs: BTreeMap<Bytes, KeyValuePair>,
    events: Vec<Event>,
}

/// The key-value store at one place of the log.
#[derive(Clone)]
pub(super) struct Model {
    /// The state of each revision, from 0 on. An empty store is at revision 1.
    states: Vec<Rc<State>>,
    /// The oldest revision that can be read.
    pub(super) compacted: Revision,
    /// The duration of each lease in seconds, and when it ends.
    leases: BTreeMap<i64, (i64, Millis)>,
    /// How long revisions are kept.
    age: DurationMs,
}

impl Model {
    pub(super) fn new() -> Self {
        Self {
            states: vec![Rc::default(), Rc::default()],
            compacted: Revision(0),
            leases: BTreeMap::new(),
            age: DurationMs(RevisionRetention::default().age_ms),
        }
    }

    pub(super) fn revision(&self) -> Revision {
        Revision(self.states.len() as u64 - 1)
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&KeyValuePair> {
        self.present().pairs.get(key)
    }

    /// Returns the ids of all leases, in the order in which they end.
    pub(super) fn lease_ids(&self) -> Vec<i64> {
        let mut ids: Vec<i64> = self.leases.keys().copied().collect();
        ids.sort_by_key(|id| self.leases[id].1);
        ids
    }

    /// Returns the events of the revisions from `first` to `last`.
    pub(super) fn events(&self, first: Revision, last: Revision) -> impl Iterator<Item = &Event> {
        self.states.iter().take(last.0 as usize + 1).skip(first.0 as usize).flat_map(|state| &state.events)
    }

    /// Answers a question.
    pub(super) fn ask(&self, question: &ReadRequest) -> Result<KvResponse, Error> {
        let body = match question {
            ReadRequest::Range(range) => self.range(self.present(), range)?,
            ReadRequest::Txn(txn) => self.txn(&mut self.begin(), txn)?,
            ReadRequest::Leases => {
                ResponseBody::Leases(self.lease_ids().into_iter().map(Into::into).collect())
            }
            other => unreachable!("clients do not ask {other:?}"),
        };
        Ok(KvResponse { revision: self.revision(), body })
    }

    /// Runs a command at the elapsed time `now`.
    pub(super) fn run(
        &mut self,
        command: &Command,
        now: Millis,
        reached: &mut CoverageCounts,
    ) -> Result<KvResponse, Error> {
        let mut next = self.begin();
        let body = match *command {
            Command::Put(ref put) => self.put(&mut next, put)?,
            Command::Delete(ref delete) => self.delete(&mut next, delete),
            Command::Txn(ref txn) => self.txn(&mut next, txn)?,
            Command::Compact { revision } => self.compact(Revision(revision.cast_unsigned()))?,
            Command::Grant { id, .. } if self.leases.contains_key(&id) => return Err(Error::LeaseExists),
            Command::Grant { id, seconds } => self.start_lease(id, seconds, now),
            Command::Renew { id } => match self.leases.get(&id) {
                Some(&(seconds, _)) => self.start_lease(id, seconds, now),
                None => ResponseBody::Lease { id: id.into(), seconds: 0 },
            },
            Command::Revoke { id } => self.end_lease(id, now).map(|_| ResponseBody::Done)?,
            Command::EndLeases => {
                for id in self.lease_ids() {
                    if self.leases[&id].1 <= now && self.end_lease(id, now)? > 0 {
                        reached.reach("kv lease expired with keys");
                    }
                }
                ResponseBody::Done
            }
            Command::Sweep => ResponseBody::Done,
            Command::Retain(retention) => {
                self.age = DurationMs(retention.age_ms);
                ResponseBody::Done
            }
        };
        self.commit(next, now);
        Ok(KvResponse { revision: self.revision(), body })
    }

    /// Notes that the store has compacted itself up to `oldest`. How far it goes is its own choice, as long as it keeps
    /// every revision that was current within the configured age.
    pub(super) fn swept(
        &mut self,
        oldest: Revision,
        now: Millis,
        reached: &mut CoverageCounts,
    ) -> CheckResult {
        if oldest > self.compacted {
            let is_old = self.states.get(oldest.0 as usize).is_some_and(|state| state.at + self.age <= now);
            ensure!(
                is_old,
                "KV-MODEL",
                "the store has compacted itself up to revision {oldest}, which is too young"
            );
            self.compacted = oldest;
            reached.reach("kv compacted by age");
        }
        Ok(())
    }

    fn present(&self) -> &State {
        self.states.last().expect("an empty store has a state")
    }

    fn begin(&self) -> State {
        State { pairs: self.present().pairs.clone(), ..State::default() }
    }

    /// Makes `next` a new revision, if anything has changed.
    fn commit(&mut self, next: State, now: Millis) {
        if !next.events.is_empty() {
            self.states.push(Rc::new(State { at: now, ..next }));
        }
    }

    fn compact(&mut self, revision: Revision) -> Result<ResponseBody, Error> {
        if revision > self.revision() {
            return Err(Error::FutureRevision);
        }
        if revision <= self.compacted {
            return Err(Error::Compacted);
        }
        self.compacted = revision;
        Ok(ResponseBody::Done)
    }

    fn start_lease(&mut self, id: i64, seconds: i64, now: Millis) -> ResponseBody {
        self.leases.insert(id, (seconds, now + DurationMs::from_secs(seconds.cast_unsigned())));
        ResponseBody::Lease { id: id.into(), seconds }
    }

    /// Ends a lease in a revision of its own. Returns how many keys it had.
    fn end_lease(&mut self, id: i64, now: Millis) -> Result<usize, Error> {
        self.leases.remove(&id).ok_or(Error::LeaseNotFound)?;
        let mut next = self.begin();
        let gone = self.remove(&mut next, |pair| pair.lease == id.into());
        self.commit(next, now);
        Ok(gone.len())
    }

    fn put(&self, next: &mut State, put: &Put) -> Result<ResponseBody, Error> {
        if put.lease != 0 && !self.leases.contains_key(&put.lease) {
            return Err(Error::LeaseNotFound);
        }
        let modified = self.revision().next();
        let (created, version) =
            next.pairs.get(&put.key).map_or((modified, 1), |old| (old.created, old.version + 1));
        let (key, value) = (put.key.clone(), put.value.clone());
        let pair = KeyValuePair { key, value, created, modified, version, lease: put.lease.into() };
        let previous = next.pairs.insert(put.key.clone(), pair.clone());
        next.events.push(Event { pair, deleted: false, previous: previous.clone() });
        Ok(ResponseBody::Put { previous: previous.filter(|_| put.previous) })
    }

    fn delete(&self, next: &mut State, delete: &Delete) -> ResponseBody {
        let gone = self.remove(next, |pair| delete.range.contains(&pair.key));
        ResponseBody::Deleted {
            count: gone.len() as u64,
            previous: if delete.previous { gone } else { Vec::new() },
        }
    }

    fn remove(&self, next: &mut State, is_meant: impl Fn(&KeyValuePair) -> bool) -> Vec<KeyValuePair> {
        let gone: Vec<KeyValuePair> = next.pairs.values().filter(|pair| is_meant(pair)).cloned().collect();
        for old in &gone {
            next.pairs.remove(&old.key);
            let pair = KeyValuePair {
                key: old.key.clone(),
                modified: self.revision().next(),
                ..KeyValuePair::default()
            };
            next.events.push(Event { pair, deleted: true, previous: Some(old.clone()) });
        }
        gone
    }

    fn range(&self, newest: &State, range: &RangeQuery) -> Result<ResponseBody, Error> {
        let state = match range.revision.cast_unsigned() {
            0 => newest,
            revision if revision < self.compacted.0 => return Err(Error::Compacted),
            revision => self.states.get(revision as usize).ok_or(Error::FutureRevision)?,
        };
        let mut pairs: Vec<KeyValuePair> =
            state.pairs.values().filter(|pair| range.range.contains(&pair.key)).cloned().collect();
        let count = pairs.len();
        if range.limit > 0 {
            pairs.truncate(range.limit as usize);
        }
        Ok(ResponseBody::Range { more: pairs.len() < count, pairs, count: count as u64 })
    }

    fn txn(&self, next: &mut State, txn: &Txn) -> Result<ResponseBody, Error> {
        let succeeded = txn.compares.iter().all(|compare| self.holds(compare));
        let mut answers = Vec::new();
        for operation in if succeeded { &txn.then } else { &txn.otherwise } {
            let body = match operation {
                TxnOperation::Put(put) => self.put(next, put)?,
                TxnOperation::Delete(delete) => self.delete(next, delete),
                TxnOperation::Range(range) => self.range(next, range)?,
                TxnOperation::Txn(txn) => self.txn(next, txn)?,
            };
            let revision = if next.events.is_empty() { self.revision() } else { self.revision().next() };
            answers.push(KvResponse { revision, body });
        }
        Ok(ResponseBody::Txn { succeeded, answers })
    }

    /// Tests a condition on a single key against the state before the command.
    fn holds(&self, compare: &TxnCondition) -> bool {
        let pair = self.get(&compare.range.key).cloned().unwrap_or_default();
        let order = match &compare.expected {
            ExpectedValue::Value(_) if pair.version == 0 => return false,
            ExpectedValue::Value(value) => pair.value.cmp(value),
            ExpectedValue::Version(number) => pair.version.cast_signed().cmp(number),
            ExpectedValue::Created(number) => pair.created.0.cast_signed().cmp(number),
            ExpectedValue::Modified(number) => pair.modified.0.cast_signed().cmp(number),
            ExpectedValue::Lease(number) => pair.lease.0.cast_signed().cmp(number),
        };
        match compare.result {
            ComparisonOp::Equal => order.is_eq(),
            ComparisonOp::NotEqual => order.is_ne(),
            ComparisonOp::Less => order.is_lt(),
            ComparisonOp::Greater => order.is_gt(),
        }
    }
}
