//! Sends random commands and questions to the machine and to a simple model, which must give the same answers.
//!
//! After each command, the harness also checks that the machine's memory matches its rows, and that a follower which
//! has just restarted writes the same rows and events. It checks the invariants of `costs.rs` too, and some cases begin
//! with many long keys for that. `z4-random` shrinks failures, and runs this test as a fuzzer.
//!
//! # Not here
//! - Requests that reach the limits for work and answer size: `txn_limits.rs` and `limits.rs`.

mod model;
mod requests;

use z4_random::{RandomTest, TestCase};
use z4_types::CounterFloor;

use super::harness::Harness;
use crate::budget::{ANSWER_BYTES_MAX, PAIR_BYTES};
use crate::rows::{ANCHOR, Meta, PRESENT, VALUE};
use crate::{
    Command, Delete, Error, Event, KeyRange, LIVE_BYTES_MAX, Put, RangeQuery, ReadRequest, ResponseBody,
    Revision, RevisionEvents, RevisionStatus, Txn, TxnOperation, UnchangedRange, copies, limited,
};
use model::Model;
use requests::{COMMANDS, LONG_KEY_BYTES, QUESTIONS};

#[test]
fn random_commands() {
    let goals = [COMMANDS.names, QUESTIONS.names].concat();
    RandomTest { run, cases: 500, steps_max: 160, goals: &goals }.check();
}

fn run(case: &mut TestCase) {
    let mut test = Test { harness: Harness::new(case.one_in(4)), model: Model::new() };
    test.harness.follower = Some(Default::default());
    test.harness.is_strict = case.one_in(2);
    if case.one_in(16) {
        test.add_ballast(case);
    }

    type Step = fn(&mut Test, &mut TestCase);
    let steps: [(u32, Step); 5] = [
        (40, Test::command),
        (30, Test::question),
        (6, Test::pass_time),
        (1, Test::renew),
        (1, Test::upgrade),
    ];
    while case.next_step() {
        case.weighted(&steps)(&mut test, case);
        test.model.follow_compaction(&test.status(), test.harness.clock);
        test.check_events();
    }
    test.compact_everything();
}

struct Test {
    harness: Harness,
    model: Model,
}

impl Test {
    /// Adds far more bytes than a small request may read or hold. They may be deleted again, in one revision.
    fn add_ballast(&mut self, case: &mut TestCase) {
        let (first, is_deleted) = (case.pick(&[b'a', 0, 255]), case.one_in(2));
        case.log(|| format!("ballast that begins with {first}, deleted: {is_deleted}"));
        let put = |number| {
            let key = [&[first, b'b', number][..], &[b'k'; LONG_KEY_BYTES]].concat();
            TxnOperation::Put(Put { key: key.into(), ..Put::default() })
        };
        let fill = Command::Txn(Txn { then: (0..128).map(put).collect(), ..Txn::default() });
        let delete = Command::Delete(Delete { range: KeyRange::prefix(&[first]), previous: false });
        for command in [fill].into_iter().chain(is_deleted.then_some(delete)) {
            assert_eq!(self.harness.run(&command), self.model.run(&command, self.harness.clock));
        }
    }

    fn check_events(&mut self) {
        let (found, mut expected) = (std::mem::take(&mut self.harness.events), self.model.take_events());
        // The machine only announces a large revision.
        for (_, expected) in found.iter().zip(&mut expected).filter(|(found, _)| found.events.is_none()) {
            let events = expected.events.take().unwrap_or_default();
            assert!(
                events.len() * 3 * LONG_KEY_BYTES > LIVE_BYTES_MAX,
                "{} events are missing",
                events.len()
            );
        }
        assert_eq!(found, expected);
    }

    fn command(&mut self, case: &mut TestCase) {
        let mut command = COMMANDS.draw(case, &self.model);
        let is_limited = case.one_in(2);
        case.log(|| format!("{command:?}{}", if is_limited { " (limited)" } else { "" }));
        let predicted = self.predicted_copies(&command);
        let written_before = self.harness.rows.written_key_bytes;
        let answer = if is_limited {
            self.harness.run_encoded(limited(&command.encode()))
        } else {
            self.harness.run(&command)
        };

        if let Command::Put(put) = &command
            && self.harness.is_strict
        {
            let written = self.harness.rows.written_key_bytes - written_before;
            assert!(written < 8 * put.key.len() + LONG_KEY_BYTES, "a put has rewritten another long key");
        }

        if answer.is_ok() {
            let copied = self.harness.machine.state.work.copied_bytes;
            assert!(copied <= predicted + written_bytes(&command), "{copied} bytes, not {predicted}");
            let is_exact =
                matches!(&command, Command::Delete(_) | Command::Put(Put { keep_value: false, .. }));
            assert!(!is_exact || predicted == copied, "{copied} bytes, not {predicted}");
        }

        // The store may choose any id. The model refuses one that is in use.
        if let Command::Grant { id: wanted @ 0, .. } = &mut command
            && let Ok(ResponseBody::Lease { id, .. }) = answer.as_ref().map(|answer| &answer.body)
        {
            *wanted = id.0.cast_signed();
            assert!(*wanted > 0);
        }

        assert_eq!(answer, self.model.run(&command, self.harness.clock));
        if answer.is_ok() {
            case.reach((COMMANDS.name_of)(&command));
        }
    }

    /// Returns the lowest limit on copied bytes that `command` would pass.
    fn predicted_copies(&self, command: &Command) -> usize {
        let meta = Meta::read(&self.harness.rows).expect("the rows are good");
        let fits = |bytes| copies::fit(&self.harness.rows, &meta, command, bytes).expect("the rows are good");
        if fits(0) {
            return 0;
        }
        let (mut too_low, mut enough) = (0_usize, ANSWER_BYTES_MAX);
        while enough - too_low > 1 {
            let middle = too_low.midpoint(enough);
            *(if fits(middle) { &mut enough } else { &mut too_low }) = middle;
        }
        enough
    }

    fn question(&mut self, case: &mut TestCase) {
        let question = QUESTIONS.draw(case, &self.model);
        case.log(|| format!("ask {question:?}"));
        let answer = self.harness.ask(&question);
        if answer.is_ok() {
            case.reach((QUESTIONS.name_of)(&question));
        }

        let now = self.harness.clock;
        let body = answer.clone().map(|answer| answer.body);
        match question {
            ReadRequest::Range(range) => {
                assert_eq!(answer, self.model.range(&range));

                // Ranges without sorting and filters have a fast path.
                let RangeQuery { range, limit, keys_only, .. } = range;
                let plain = RangeQuery { range, limit, keys_only, ..RangeQuery::default() };
                assert_eq!(self.harness.ask(&ReadRequest::Range(plain.clone())), self.model.range(&plain));
            }
            ReadRequest::Part { range, .. } => {
                let range = RangeQuery { limit: 0, ..range };
                if let Ok(ResponseBody::Range { pairs, .. }) = self.model.range(&range).map(|all| all.body) {
                    assert_eq!(in_parts(&self.harness, range), pairs);
                }
            }
            ReadRequest::Txn(txn) if txn.only_reads() => {
                assert_eq!(answer, self.model.run(&Command::Txn(txn), now))
            }
            ReadRequest::Txn(_) => assert!(answer.is_err(), "a question cannot write"),
            ReadRequest::Lease { id, with_keys } => {
                assert_eq!(body, Ok(self.model.lease(id, with_keys, now)))
            }
            ReadRequest::LeaseKeys { id, .. } => {
                assert_eq!(self.lease_in_parts(id), self.model.lease(id, true, now))
            }
            ReadRequest::RevisionPart { revision, previous, ranges, .. } => {
                let history = self.model.history(&ranges, revision).unwrap_or_default();
                let whole = history.into_iter().filter(|events| events.revision == revision);
                let events = whole.flat_map(|events| events.events.unwrap_or_default());
                let expected =
                    events.map(|event| Event { previous: event.previous.filter(|_| previous), ..event });
                assert_eq!(self.revision_in_parts(revision, previous, &ranges), Vec::from_iter(expected));
            }
            ReadRequest::Leases => {
                assert_eq!(
                    body,
                    Ok(ResponseBody::Leases(self.model.leases().into_iter().map(|(_, id)| id).collect()))
                );
            }
            ReadRequest::History { from, changes_max, ranges } => {
                assert_eq!(self.history(from, changes_max, &ranges), self.model.history(&ranges, from));
            }
            // The status is checked after each step, and the hash at the end.
            ReadRequest::Status | ReadRequest::Hash { .. } => {}
        }
    }

    fn pass_time(&mut self, case: &mut TestCase) {
        let ms = case.pick(&[0, 1, 1_999, 2_000, 7_000, 10_000, 30_000, 600_000]);
        if case.one_in(3) {
            case.log(|| format!("{ms} ms pass without alarms"));
            self.harness.clock += ms;
        } else {
            case.log(|| format!("{ms} ms pass"));
            self.run_alarms(ms);
        }
    }

    fn run_alarms(&mut self, ms: u64) {
        self.model.end_leases(self.harness.clock, self.harness.clock + ms);
        self.harness.pass(ms);
        assert!(!self.status().sweeping, "sweeping has had enough time to end");
    }

    fn upgrade(&mut self, case: &mut TestCase) {
        case.log(|| "the cluster has version 3".to_owned());
        self.harness.is_strict = true;
    }

    fn renew(&mut self, case: &mut TestCase) {
        let floor = self.model.revision() + case.below(4);
        let renewal = CounterFloor { floor: floor as u64, is_restore: case.one_in(2) };
        case.log(|| format!("{renewal:?}"));
        self.harness.renew(renewal);
        self.model.skip_to(floor, self.harness.clock);
    }

    /// Checks that a complete compaction leaves only the current versions, and does not change them.
    fn compact_everything(&mut self) {
        self.run_alarms(0);
        self.model.follow_compaction(&self.status(), self.harness.clock);

        // Watchers can still read the compacted revision, so a version that it both wrote and deleted would stay.
        let put = Command::Put(Put { key: "last".into(), ..Put::default() });
        assert_eq!(self.harness.run(&put), self.model.run(&put, self.harness.clock));
        self.run_alarms(0);
        self.model.follow_compaction(&self.status(), self.harness.clock);

        let revision = self.model.revision() as i64;
        let hash = |harness: &Harness| match harness
            .ask(&ReadRequest::Hash { revision })
            .map(|answer| answer.body)
        {
            Ok(ResponseBody::Hash { hash, .. }) => hash,
            answer => panic!("{answer:?} is not a hash"),
        };
        let before = hash(&self.harness);

        let compact = Command::Compact { revision };
        assert_eq!(self.harness.run(&compact), self.model.run(&compact, self.harness.clock));
        self.run_alarms(0);
        assert_eq!(hash(&self.harness), before);

        let count = |letter| self.harness.rows.rows.rows().keys().filter(|key| key[0] == letter).count();
        assert_eq!([PRESENT, ANCHOR, VALUE].map(count), [self.model.keys(), 0, self.model.large_values()]);
    }

    fn status(&self) -> RevisionStatus {
        match self.harness.ask(&ReadRequest::Status).map(|answer| answer.body) {
            Ok(ResponseBody::Status(status)) => status,
            answer => panic!("{answer:?} is not a status"),
        }
    }

    fn lease_in_parts(&self, id: i64) -> ResponseBody {
        let mut all = Vec::new();
        loop {
            let question = ReadRequest::LeaseKeys { id, after: all.last().cloned().unwrap_or_default() };
            let mut body = self.harness.ask(&question).expect("is answered").body;
            let ResponseBody::LeaseState { keys, .. } = &mut body else { panic!("{body:?} is no lease") };
            if keys.is_empty() {
                *keys = all;
                return body;
            }
            all.append(keys);
        }
    }

    fn revision_in_parts(&self, revision: Revision, previous: bool, ranges: &[KeyRange]) -> Vec<Event> {
        let (mut all, mut from) = (Vec::new(), Default::default());
        loop {
            let question = ReadRequest::RevisionPart { revision, from, previous, ranges: ranges.to_vec() };
            let body = self.harness.ask(&question).expect("is answered").body;
            let ResponseBody::HistoryPart { page: part, rest } = body else { panic!("{body:?} is no part") };
            from = rest;
            let is_last = part.next > revision || part.events.is_empty();
            all.extend(part.events.into_iter().flat_map(|events| events.events.unwrap_or_default()));
            if is_last {
                return all;
            }
        }
    }

    /// Reads the history part by part, as a watcher does.
    fn history(
        &self,
        mut from: Revision,
        changes_max: u64,
        ranges: &[KeyRange],
    ) -> Result<Vec<RevisionEvents>, Error> {
        let mut found = Vec::new();
        loop {
            let part =
                self.harness.history(&ReadRequest::History { from, changes_max, ranges: ranges.to_vec() });
            if part.oldest > from {
                assert!(ranges.iter().all(|range| part.quiet.iter().any(|quiet| quiet.range == *range)));
                for UnchangedRange { range, since, written } in part.quiet {
                    let since = if written.is_none() { since } else { since.next() };
                    assert!(self.model.is_quiet(&range, since), "{range:?} has changed since {since:?}");
                }
                return Err(Error::Compacted);
            }

            assert!(part.next > from || part.next > part.revision, "the watcher makes no progress");
            found.extend(part.events);
            from = part.next;
            if from > part.revision {
                return Ok(found);
            }
        }
    }
}

/// Returns the bytes of the pairs that a transaction has in its puts.
fn written_bytes(command: &Command) -> usize {
    let Command::Txn(txn) = command else { return 0 };
    let of_operation = |operation: &TxnOperation| match operation {
        TxnOperation::Put(put) => put.key.len() + put.value.len() + PAIR_BYTES,
        TxnOperation::Txn(nested) => written_bytes(&Command::Txn(nested.clone())),
        _ => 0,
    };
    txn.then.iter().chain(&txn.otherwise).map(of_operation).sum()
}

/// Returns the pairs of a range without a limit, as the parts bring them.
fn in_parts(harness: &Harness, range: RangeQuery) -> Vec<crate::KeyValuePair> {
    let mut all: Vec<crate::KeyValuePair> = Vec::new();
    loop {
        let question = ReadRequest::Part {
            range: RangeQuery { keys_only: false, ..range.clone() },
            after: all.last().cloned(),
        };
        let Ok(ResponseBody::Range { pairs, more, .. }) = harness.ask(&question).map(|part| part.body) else {
            panic!("no part")
        };
        all.extend(pairs);
        if !more {
            all.iter_mut().filter(|_| range.keys_only).for_each(|pair| pair.value.clear());
            return all;
        }
    }
}
