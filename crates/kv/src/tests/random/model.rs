//! The simple model. It stores the whole content and the events of every revision.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bytes::Bytes;

use crate::rows::VALUE_INLINE_MAX;
use crate::{
    Command, ComparisonOp, Delete, Error, Event, ExpectedValue, KeyRange, KeyValuePair, KvResponse, LeaseId,
    Put, RangeQuery, ResponseBody, Revision, RevisionEvents, RevisionRetention, RevisionStatus, SortField,
    SortOrder, Txn, TxnCondition, TxnOperation,
};

type Pairs = BTreeMap<Bytes, KeyValuePair>;

/// A revision: its time, the content of the store, and its events.
#[derive(Default, Clone)]
struct State {
    at: u64,
    pairs: Pairs,
    events: Vec<Event>,
}

pub(super) struct Model {
    /// The state of each revision, starting with 0. An empty store is at revision 1.
    states: Vec<State>,
    compacted: u64,
    /// The leases by id. Each has a duration in seconds and the time at which it ends.
    leases: BTreeMap<i64, (i64, u64)>,
    retention: RevisionRetention,
    told: Vec<RevisionEvents>,
}

/// A command that is being applied, with the new state.
struct Work {
    state: State,
    revision: u64,
}

impl Work {
    /// Returns the revision that a read sees.
    fn read_revision(&self) -> Revision {
        Revision(self.revision - u64::from(self.state.events.is_empty()))
    }

    fn put(&mut self, put: &Put) -> ResponseBody {
        let revision = Revision(self.revision);
        let before = self.state.pairs.get(&put.key).cloned();
        let old = before.clone().unwrap_or_default();
        let pair = KeyValuePair {
            key: put.key.clone(),
            value: if put.keep_value { old.value } else { put.value.clone() },
            created: if before.is_some() { old.created } else { revision },
            modified: revision,
            version: old.version + 1,
            lease: if put.keep_lease { old.lease } else { put.lease.into() },
        };
        self.state.pairs.insert(put.key.clone(), pair.clone());
        self.state.events.push(Event { pair, deleted: false, previous: before.clone() });
        ResponseBody::Put { previous: before.filter(|_| put.previous) }
    }

    fn delete(&mut self, is_meant: impl Fn(&KeyValuePair) -> bool) -> Vec<KeyValuePair> {
        let gone: Vec<KeyValuePair> =
            self.state.pairs.values().filter(|pair| is_meant(pair)).cloned().collect();
        for previous in gone.clone() {
            self.state.pairs.remove(&previous.key);
            let pair = KeyValuePair {
                key: previous.key.clone(),
                modified: Revision(self.revision),
                ..KeyValuePair::default()
            };
            self.state.events.push(Event { pair, deleted: true, previous: Some(previous) });
        }
        gone
    }

    fn delete_range(&mut self, delete: &Delete) -> ResponseBody {
        let gone = self.delete(|pair| delete.range.contains(&pair.key));
        ResponseBody::Deleted {
            count: gone.len() as u64,
            previous: if delete.previous { gone } else { Vec::new() },
        }
    }
}

impl Model {
    pub(super) fn new() -> Self {
        Self {
            states: vec![State::default(); 2],
            compacted: 0,
            leases: BTreeMap::new(),
            retention: RevisionRetention::default(),
            told: Vec::new(),
        }
    }

    pub(super) fn revision(&self) -> usize {
        self.states.len() - 1
    }

    fn now(&self) -> &State {
        self.states.last().expect("there is one")
    }

    fn begin(&self, at: u64) -> Work {
        let state = State { at, pairs: self.now().pairs.clone(), events: Vec::new() };
        Work { state, revision: self.states.len() as u64 }
    }

    fn end(&mut self, work: Work) {
        if !work.state.events.is_empty() {
            self.told.push(RevisionEvents {
                revision: Revision(work.revision),
                events: Some(work.state.events.clone()),
            });
            self.states.push(work.state);
        }
    }

    pub(super) fn take_events(&mut self) -> Vec<RevisionEvents> {
        std::mem::take(&mut self.told)
    }

    pub(super) fn run(&mut self, command: &Command, at: u64) -> Result<KvResponse, Error> {
        command.check()?;
        let mut work = self.begin(at);
        let body = match command {
            Command::Put(put) => {
                self.check_put(put)?;
                work.put(put)
            }
            Command::Delete(delete) => work.delete_range(delete),
            Command::Txn(txn) => {
                self.check(txn)?;
                self.txn(txn, &mut work)?
            }
            Command::Compact { revision } if *revision <= self.compacted as i64 => {
                return Err(Error::Compacted);
            }
            Command::Compact { revision } if *revision > self.revision() as i64 => {
                return Err(Error::FutureRevision);
            }
            Command::Compact { revision } => {
                self.compacted = *revision as u64;
                ResponseBody::Done
            }
            Command::Grant { id, .. } if self.leases.contains_key(id) => return Err(Error::LeaseExists),
            Command::Grant { id, seconds } => {
                let seconds = (*seconds).max(2);
                self.leases.insert(*id, (seconds, at + seconds as u64 * 1_000));
                ResponseBody::Lease { id: (*id).into(), seconds }
            }
            Command::Renew { id } => {
                let lease = self.leases.get_mut(id);
                let seconds = lease.map_or(0, |(seconds, end)| {
                    *end = at + *seconds as u64 * 1_000;
                    *seconds
                });
                ResponseBody::Lease { id: (*id).into(), seconds }
            }
            Command::Revoke { id } => {
                self.leases.remove(id).ok_or(Error::LeaseNotFound)?;
                work.delete(|pair| pair.lease == LeaseId::from(*id));
                ResponseBody::Done
            }
            Command::Retain(retention) => {
                self.retention = *retention;
                ResponseBody::Done
            }
            Command::EndLeases => {
                self.end_leases(at, at);
                ResponseBody::Done
            }
            Command::Sweep => ResponseBody::Done,
        };
        self.end(work);
        Ok(KvResponse { revision: Revision(self.revision() as u64), body })
    }

    /// Returns the ends and ids of all leases, in the order in which they end.
    pub(super) fn leases(&self) -> Vec<(u64, LeaseId)> {
        let mut leases = Vec::from_iter(self.leases.iter().map(|(id, (_, end))| (*end, LeaseId::from(*id))));
        leases.sort_unstable();
        leases
    }

    /// Ends the leases that are due by `until`, each when it is due, but not before `from`.
    pub(super) fn end_leases(&mut self, from: u64, until: u64) {
        for (end, id) in self.leases().into_iter().filter(|(end, _)| *end <= until) {
            self.leases.remove(&id.0.cast_signed());
            let mut work = self.begin(end.max(from));
            work.delete(|pair| pair.lease == id);
            self.end(work);
        }
    }

    /// Jumps to a later revision, and forgets the history before it.
    pub(super) fn skip_to(&mut self, revision: usize, at: u64) {
        if revision > self.revision() {
            self.states.resize(revision + 1, self.begin(at).state);
            self.compacted = revision as u64;
        }
    }

    /// Adopts the machine's automatic compaction, which must keep what the retention says.
    pub(super) fn follow_compaction(&mut self, status: &RevisionStatus, now: u64) {
        assert_eq!(status.revision.0, self.revision() as u64);
        assert!(status.compacted.0 >= self.compacted, "a compaction was undone");
        if status.compacted.0 > self.compacted {
            let RevisionRetention { revisions, age_ms } = self.retention;
            let is_old = |state: &State| age_ms > 0 && state.at.saturating_add(age_ms) <= now;
            let last_old = self.states.iter().rposition(is_old).unwrap_or(0) as u64;
            let last_of_many =
                if revisions > 0 { (self.revision() as u64).saturating_sub(revisions) } else { 0 };
            assert!(status.compacted.0 <= last_old.max(last_of_many), "revisions were compacted too early");
            self.compacted = status.compacted.0;
        }
    }

    fn check_put(&self, put: &Put) -> Result<(), Error> {
        if (put.keep_value || put.keep_lease) && !self.now().pairs.contains_key(&put.key) {
            return Err(Error::KeyNotFound);
        }
        if put.lease != 0 && !self.leases.contains_key(&put.lease) {
            return Err(Error::LeaseNotFound);
        }
        Ok(())
    }

    fn branch<'t>(&self, txn: &'t Txn) -> (bool, &'t [TxnOperation]) {
        let succeeded = txn.compares.iter().all(|compare| holds(&self.now().pairs, compare));
        (succeeded, if succeeded { &txn.then } else { &txn.otherwise })
    }

    fn check(&self, txn: &Txn) -> Result<(), Error> {
        self.branch(txn).1.iter().try_for_each(|operation| match operation {
            TxnOperation::Put(put) => self.check_put(put),
            TxnOperation::Txn(txn) => self.check(txn),
            TxnOperation::Range(range) if range.revision > self.revision() as i64 => {
                Err(Error::FutureRevision)
            }
            TxnOperation::Range(range) if range.revision != 0 => {
                let oldest = if self.compacted == 0 { -1 } else { self.compacted as i64 };
                if range.revision < oldest { Err(Error::Compacted) } else { Ok(()) }
            }
            _ => Ok(()),
        })
    }

    fn txn(&self, txn: &Txn, work: &mut Work) -> Result<ResponseBody, Error> {
        let (succeeded, operations) = self.branch(txn);
        let mut answers = Vec::new();
        for operation in operations {
            let body = match operation {
                TxnOperation::Put(put) => work.put(put),
                TxnOperation::Delete(delete) => work.delete_range(delete),
                TxnOperation::Txn(txn) => self.txn(txn, work)?,
                TxnOperation::Range(range) if range.revision > 0 => {
                    find(&self.states[range.revision as usize].pairs, range)
                }
                TxnOperation::Range(range) => find(&work.state.pairs, range),
            };
            answers.push(KvResponse { revision: work.read_revision(), body });
        }
        Ok(ResponseBody::Txn { succeeded, answers })
    }

    pub(super) fn range(&self, range: &RangeQuery) -> Result<KvResponse, Error> {
        range.range.check()?;
        let pairs = match range.revision {
            ..=0 => &self.now().pairs,
            revision if revision > self.revision() as i64 => return Err(Error::FutureRevision),
            revision if revision < self.compacted as i64 => return Err(Error::Compacted),
            revision => &self.states[revision as usize].pairs,
        };
        Ok(KvResponse { revision: Revision(self.revision() as u64), body: find(pairs, range) })
    }

    pub(super) fn lease(&self, id: i64, with_keys: bool, now: u64) -> ResponseBody {
        let Some(&(seconds, end)) = self.leases.get(&id) else {
            return ResponseBody::LeaseState {
                id: id.into(),
                left_seconds: -1,
                seconds: 0,
                keys: Vec::new(),
            };
        };
        let attached = self.now().pairs.values().filter(|pair| with_keys && pair.lease == LeaseId::from(id));
        let keys = attached.map(|pair| pair.key.clone()).collect();
        ResponseBody::LeaseState {
            id: id.into(),
            left_seconds: (end.saturating_sub(now) / 1_000) as i64,
            seconds,
            keys,
        }
    }

    /// Returns whether no key of `range` has changed from `since` up to the oldest revision that can be read.
    pub(super) fn is_quiet(&self, range: &KeyRange, since: Revision) -> bool {
        let compacted = self.states.iter().take(self.compacted as usize).skip(since.0 as usize);
        compacted.flat_map(|state| &state.events).all(|event| !range.contains(&event.pair.key))
    }

    /// Returns the events of some keys from a revision on.
    pub(super) fn history(&self, ranges: &[KeyRange], from: Revision) -> Result<Vec<RevisionEvents>, Error> {
        if from.0 < self.compacted {
            return Err(Error::Compacted);
        }
        let mut found = Vec::new();
        for (revision, state) in self.states.iter().enumerate().skip(from.0 as usize) {
            let wanted = state
                .events
                .iter()
                .filter(|event| ranges.iter().any(|range| range.contains(&event.pair.key)))
                .cloned();
            let known = |event: Event| Event {
                previous: event.previous.filter(|_| revision as u64 > self.compacted),
                ..event
            };
            let events: Vec<Event> = wanted.map(known).collect();
            if !events.is_empty() {
                found.push(RevisionEvents { revision: Revision(revision as u64), events: Some(events) });
            }
        }
        Ok(found)
    }

    pub(super) fn keys(&self) -> usize {
        self.now().pairs.len()
    }

    /// Returns how many values are stored in their own rows.
    pub(super) fn large_values(&self) -> usize {
        self.now().pairs.values().filter(|pair| pair.value.len() > VALUE_INLINE_MAX).count()
    }
}

fn holds(pairs: &Pairs, compare: &TxnCondition) -> bool {
    let found: Vec<&KeyValuePair> = pairs.values().filter(|pair| compare.range.contains(&pair.key)).collect();
    let is_right = |pair: &KeyValuePair| {
        let number = |field: u64, expected: &i64| (field as i64).cmp(expected);
        let order = match &compare.expected {
            ExpectedValue::Version(expected) => number(pair.version, expected),
            ExpectedValue::Created(expected) => number(pair.created.0, expected),
            ExpectedValue::Modified(expected) => number(pair.modified.0, expected),
            ExpectedValue::Lease(expected) => number(pair.lease.0, expected),
            ExpectedValue::Value(expected) => pair.value.cmp(expected),
        };
        match compare.result {
            ComparisonOp::Equal => order.is_eq(),
            ComparisonOp::Greater => order.is_gt(),
            ComparisonOp::Less => order.is_lt(),
            ComparisonOp::NotEqual => order.is_ne(),
        }
    };
    match &compare.expected {
        ExpectedValue::Value(_) if found.is_empty() => false,
        _ if found.is_empty() => is_right(&KeyValuePair::default()),
        _ => found.into_iter().all(is_right),
    }
}

fn find(pairs: &Pairs, range: &RangeQuery) -> ResponseBody {
    let all: Vec<KeyValuePair> =
        pairs.values().filter(|pair| range.range.contains(&pair.key)).cloned().collect();
    let count = all.len() as u64;
    if range.count_only {
        return ResponseBody::Range { pairs: Vec::new(), more: false, count };
    }
    let within = |revision: Revision, min: i64, max: i64| {
        (min == 0 || revision.0 as i64 >= min) && (max == 0 || revision.0 as i64 <= max)
    };
    let is_wanted = |pair: &KeyValuePair| {
        within(pair.modified, range.modified_min, range.modified_max)
            && within(pair.created, range.created_min, range.created_max)
    };
    let mut pairs: Vec<KeyValuePair> = all.into_iter().filter(is_wanted).collect();
    let number = |pair: &KeyValuePair| match range.target {
        SortField::Version => pair.version,
        SortField::Created => pair.created.0,
        SortField::Modified => pair.modified.0,
        SortField::Key | SortField::Value => 0,
    };
    let text = |pair: &KeyValuePair| match range.target {
        SortField::Key => pair.key.clone(),
        SortField::Value => pair.value.clone(),
        _ => Bytes::new(),
    };
    // The sort is stable, so equal pairs stay in the order of their keys.
    match range.order {
        SortOrder::Ascending => pairs.sort_by_key(|pair| (number(pair), text(pair))),
        SortOrder::Descending => pairs.sort_by_key(|pair| Reverse((number(pair), text(pair)))),
    }
    let limit = if range.limit <= 0 { usize::MAX } else { range.limit as usize };
    let more = pairs.len() > limit;
    pairs.truncate(limit);
    if range.keys_only {
        pairs.iter_mut().for_each(|pair| pair.value = Bytes::new());
    }
    ResponseBody::Range { pairs, more, count }
}
