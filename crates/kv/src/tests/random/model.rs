//! The simple model. It stores the whole content and the events of every revision.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bytes::Bytes;

use crate::rows::VALUE_INLINE_MAX;
use crate::{
    Body, Command, Compare, Comparison, Delete, Error, Event, Events, Expected, KeyRange, KvAnswer, LeaseId,
    Operation, Order, Pair, Put, Range, Retention, Revision, Status, Target, Txn,
};

type Pairs = BTreeMap<Bytes, Pair>;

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
    retention: Retention,
    told: Vec<Events>,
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

    fn put(&mut self, put: &Put) -> Body {
        let revision = Revision(self.revision);
        let before = self.state.pairs.get(&put.key).cloned();
        let old = before.clone().unwrap_or_default();
        let pair = Pair {
            key: put.key.clone(),
            value: if put.keep_value { old.value } else { put.value.clone() },
            created: if before.is_some() { old.created } else { revision },
            modified: revision,
            version: old.version + 1,
            lease: if put.keep_lease { old.lease } else { put.lease.into() },
        };
        self.state.pairs.insert(put.key.clone(), pair.clone());
        self.state.events.push(Event { pair, deleted: false, previous: before.clone() });
        Body::Put { previous: before.filter(|_| put.previous) }
    }

    fn delete(&mut self, is_meant: impl Fn(&Pair) -> bool) -> Vec<Pair> {
        let gone: Vec<Pair> = self.state.pairs.values().filter(|pair| is_meant(pair)).cloned().collect();
        for previous in gone.clone() {
            self.state.pairs.remove(&previous.key);
            let pair =
                Pair { key: previous.key.clone(), modified: Revision(self.revision), ..Pair::default() };
            self.state.events.push(Event { pair, deleted: true, previous: Some(previous) });
        }
        gone
    }

    fn delete_range(&mut self, delete: &Delete) -> Body {
        let gone = self.delete(|pair| delete.range.contains(&pair.key));
        Body::Deleted { count: gone.len() as u64, previous: if delete.previous { gone } else { Vec::new() } }
    }
}

impl Model {
    pub(super) fn new() -> Self {
        Self {
            states: vec![State::default(); 2],
            compacted: 0,
            leases: BTreeMap::new(),
            retention: Retention::default(),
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
            self.told
                .push(Events { revision: Revision(work.revision), events: Some(work.state.events.clone()) });
            self.states.push(work.state);
        }
    }

    pub(super) fn take_events(&mut self) -> Vec<Events> {
        std::mem::take(&mut self.told)
    }

    pub(super) fn run(&mut self, command: &Command, at: u64) -> Result<KvAnswer, Error> {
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
                Body::Done
            }
            Command::Grant { id, .. } if self.leases.contains_key(id) => return Err(Error::LeaseExists),
            Command::Grant { id, seconds } => {
                let seconds = (*seconds).max(2);
                self.leases.insert(*id, (seconds, at + seconds as u64 * 1_000));
                Body::Lease { id: (*id).into(), seconds }
            }
            Command::Renew { id } => {
                let lease = self.leases.get_mut(id);
                let seconds = lease.map_or(0, |(seconds, end)| {
                    *end = at + *seconds as u64 * 1_000;
                    *seconds
                });
                Body::Lease { id: (*id).into(), seconds }
            }
            Command::Revoke { id } => {
                self.leases.remove(id).ok_or(Error::LeaseNotFound)?;
                work.delete(|pair| pair.lease == LeaseId::from(*id));
                Body::Done
            }
            Command::Retain(retention) => {
                self.retention = *retention;
                Body::Done
            }
            Command::EndLeases => {
                self.end_leases(at, at);
                Body::Done
            }
            Command::Sweep => Body::Done,
        };
        self.end(work);
        Ok(KvAnswer { revision: Revision(self.revision() as u64), body })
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
    pub(super) fn follow_compaction(&mut self, status: &Status, now: u64) {
        assert_eq!(status.revision.0, self.revision() as u64);
        assert!(status.compacted.0 >= self.compacted, "a compaction was undone");
        if status.compacted.0 > self.compacted {
            let Retention { revisions, age_ms } = self.retention;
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

    fn branch<'t>(&self, txn: &'t Txn) -> (bool, &'t [Operation]) {
        let succeeded = txn.compares.iter().all(|compare| holds(&self.now().pairs, compare));
        (succeeded, if succeeded { &txn.then } else { &txn.otherwise })
    }

    fn check(&self, txn: &Txn) -> Result<(), Error> {
        self.branch(txn).1.iter().try_for_each(|operation| match operation {
            Operation::Put(put) => self.check_put(put),
            Operation::Txn(txn) => self.check(txn),
            Operation::Range(range) if range.revision > self.revision() as i64 => Err(Error::FutureRevision),
            Operation::Range(range) if range.revision != 0 => {
                let oldest = if self.compacted == 0 { -1 } else { self.compacted as i64 };
                if range.revision < oldest { Err(Error::Compacted) } else { Ok(()) }
            }
            _ => Ok(()),
        })
    }

    fn txn(&self, txn: &Txn, work: &mut Work) -> Result<Body, Error> {
        let (succeeded, operations) = self.branch(txn);
        let mut answers = Vec::new();
        for operation in operations {
            let body = match operation {
                Operation::Put(put) => work.put(put),
                Operation::Delete(delete) => work.delete_range(delete),
                Operation::Txn(txn) => self.txn(txn, work)?,
                Operation::Range(range) if range.revision > 0 => {
                    find(&self.states[range.revision as usize].pairs, range)
                }
                Operation::Range(range) => find(&work.state.pairs, range),
            };
            answers.push(KvAnswer { revision: work.read_revision(), body });
        }
        Ok(Body::Txn { succeeded, answers })
    }

    pub(super) fn range(&self, range: &Range) -> Result<KvAnswer, Error> {
        range.range.check()?;
        let pairs = match range.revision {
            ..=0 => &self.now().pairs,
            revision if revision > self.revision() as i64 => return Err(Error::FutureRevision),
            revision if revision < self.compacted as i64 => return Err(Error::Compacted),
            revision => &self.states[revision as usize].pairs,
        };
        Ok(KvAnswer { revision: Revision(self.revision() as u64), body: find(pairs, range) })
    }

    pub(super) fn lease(&self, id: i64, with_keys: bool, now: u64) -> Body {
        let Some(&(seconds, end)) = self.leases.get(&id) else {
            return Body::LeaseState { id: id.into(), left_seconds: -1, seconds: 0, keys: Vec::new() };
        };
        let attached = self.now().pairs.values().filter(|pair| with_keys && pair.lease == LeaseId::from(id));
        let keys = attached.map(|pair| pair.key.clone()).collect();
        Body::LeaseState {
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
    pub(super) fn history(&self, ranges: &[KeyRange], from: Revision) -> Result<Vec<Events>, Error> {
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
                found.push(Events { revision: Revision(revision as u64), events: Some(events) });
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

fn holds(pairs: &Pairs, compare: &Compare) -> bool {
    let found: Vec<&Pair> = pairs.values().filter(|pair| compare.range.contains(&pair.key)).collect();
    let is_right = |pair: &Pair| {
        let number = |field: u64, expected: &i64| (field as i64).cmp(expected);
        let order = match &compare.expected {
            Expected::Version(expected) => number(pair.version, expected),
            Expected::Created(expected) => number(pair.created.0, expected),
            Expected::Modified(expected) => number(pair.modified.0, expected),
            Expected::Lease(expected) => number(pair.lease.0, expected),
            Expected::Value(expected) => pair.value.cmp(expected),
        };
        match compare.result {
            Comparison::Equal => order.is_eq(),
            Comparison::Greater => order.is_gt(),
            Comparison::Less => order.is_lt(),
            Comparison::NotEqual => order.is_ne(),
        }
    };
    match &compare.expected {
        Expected::Value(_) if found.is_empty() => false,
        _ if found.is_empty() => is_right(&Pair::default()),
        _ => found.into_iter().all(is_right),
    }
}

fn find(pairs: &Pairs, range: &Range) -> Body {
    let all: Vec<Pair> = pairs.values().filter(|pair| range.range.contains(&pair.key)).cloned().collect();
    let count = all.len() as u64;
    if range.count_only {
        return Body::Range { pairs: Vec::new(), more: false, count };
    }
    let within = |revision: Revision, min: i64, max: i64| {
        (min == 0 || revision.0 as i64 >= min) && (max == 0 || revision.0 as i64 <= max)
    };
    let is_wanted = |pair: &Pair| {
        within(pair.modified, range.modified_min, range.modified_max)
            && within(pair.created, range.created_min, range.created_max)
    };
    let mut pairs: Vec<Pair> = all.into_iter().filter(is_wanted).collect();
    let number = |pair: &Pair| match range.target {
        Target::Version => pair.version,
        Target::Created => pair.created.0,
        Target::Modified => pair.modified.0,
        Target::Key | Target::Value => 0,
    };
    let text = |pair: &Pair| match range.target {
        Target::Key => pair.key.clone(),
        Target::Value => pair.value.clone(),
        _ => Bytes::new(),
    };
    // The sort is stable, so equal pairs stay in the order of their keys.
    match range.order {
        Order::Ascending => pairs.sort_by_key(|pair| (number(pair), text(pair))),
        Order::Descending => pairs.sort_by_key(|pair| Reverse((number(pair), text(pair)))),
    }
    let limit = if range.limit <= 0 { usize::MAX } else { range.limit as usize };
    let more = pairs.len() > limit;
    pairs.truncate(limit);
    if range.keys_only {
        pairs.iter_mut().for_each(|pair| pair.value = Bytes::new());
    }
    Body::Range { pairs, more, count }
}
