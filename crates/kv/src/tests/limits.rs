//! Answers that would be too large, and sweeps that would remove too much.

use z4_machine::{RowMachine as _, RowStore as _};

use super::harness::Harness;
use crate::budget::{ANSWER_BYTES_MAX, PAIR_BYTES};
use crate::rows::META;
use crate::{
    Command, Delete, Error, KeyRange, Put, RangeQuery, ReadRequest, ResponseBody, Revision, SortOrder, Txn,
    TxnOperation,
};

/// Four pairs with such a value and a key of one byte fill an answer exactly.
const QUARTER: usize = ANSWER_BYTES_MAX / 4 - PAIR_BYTES - 1;

fn put(key: u8, bytes: usize) -> Put {
    Put { key: vec![key].into(), value: vec![0; bytes].into(), ..Put::default() }
}

fn txn(then: Vec<TxnOperation>) -> Txn {
    Txn { then, ..Txn::default() }
}

fn all() -> RangeQuery {
    RangeQuery { range: KeyRange::prefix(b""), ..RangeQuery::default() }
}

/// Returns a store with the keys 1, 2, and so on, whose values have these sizes.
fn store(sizes: &[usize]) -> Harness {
    let mut store = Harness::new(false);
    for (key, bytes) in (1..).zip(sizes) {
        store.run(&Command::Put(put(key, *bytes))).expect("is set");
    }
    store
}

fn keys(store: &Harness, range: RangeQuery) -> Result<Vec<u8>, Error> {
    let ResponseBody::Range { pairs, .. } = store.ask(&ReadRequest::Range(range))?.body else {
        panic!("no range")
    };
    Ok(pairs.iter().map(|pair| pair.key[0]).collect())
}

#[test]
fn a_read_is_refused_only_if_its_own_page_is_too_large() {
    let store = store(&[&[QUARTER; 10][..], &[0; 4]].concat());
    let last = |limit| RangeQuery { limit, order: SortOrder::Descending, ..all() };
    assert_eq!(keys(&store, RangeQuery { limit: 4, ..all() }), Ok(vec![1, 2, 3, 4]));
    assert_eq!(keys(&store, last(7)), Ok(vec![14, 13, 12, 11, 10, 9, 8]));
    for range in [all(), RangeQuery { limit: 5, ..all() }, last(8), last(0)] {
        assert_eq!(keys(&store, range), Err(Error::AnswerTooLarge));
    }
}

#[test]
fn only_short_ranges_are_read_on_the_thread_of_the_shards() {
    let is_short = |sizes: &[usize]| is_answered_at_once(&store(sizes), &ReadRequest::Range(all()));
    assert_eq!([&[1; 4][..], &[1; 5], &[QUARTER]].map(is_short), [true, false, false]);
}

#[test]
fn the_keys_of_a_small_lease_are_listed_without_waiting_for_a_view() {
    let is_short = |keys: u16| {
        let mut store = store(&[]);
        store.run(&Command::Grant { id: 7, seconds: 60 }).expect("is granted");
        for key in 0..keys {
            let put = Put { key: format!("lock/{key}").into(), lease: 7, ..Put::default() };
            store.run(&Command::Put(put)).expect("is set");
        }
        is_answered_at_once(&store, &ReadRequest::Lease { id: 7, with_keys: true })
    };
    assert_eq!([0, 1, 1_000].map(is_short), [true, true, false]);
}

fn is_answered_at_once(store: &Harness, question: &ReadRequest) -> bool {
    let answer = store.machine.short_query_at(&store.rows, store.now(), &question.encode());
    answer.expect("the rows are good").is_some()
}

#[test]
fn every_version_of_a_busy_key_is_found_also_after_it_was_deleted() {
    let mut store = store(&[]);
    let delete = Command::Delete(Delete { range: all().range, previous: false });
    let mut states = Vec::new();
    for round in 0..40 {
        let puts = Command::Txn(txn((1..6).map(|key| TxnOperation::Put(put(key, round))).collect()));
        store.run(if round == 29 { &delete } else { &puts }).expect("is done");
        states.push(store.ask(&ReadRequest::Range(all())).expect("is read"));
    }
    for (compacted, oldest) in states.iter().enumerate() {
        for state in &states[compacted..] {
            let old = RangeQuery { revision: state.revision.0.cast_signed(), ..all() };
            assert_eq!(store.ask(&ReadRequest::Range(old)).expect("is read").body, state.body);
        }
        let since =
            ReadRequest::History { from: oldest.revision, changes_max: 1_000, ranges: vec![all().range] };
        assert_eq!(store.history(&since).events, store.events[compacted..]);
        store.run(&Command::Compact { revision: oldest.revision.0.cast_signed() }).expect("is done");
        store.pass(0);
    }
}

#[test]
fn the_reads_of_a_transaction_share_one_budget_and_all_its_writes_are_made() {
    let mut store = store(&[QUARTER]);
    let reads = vec![TxnOperation::Txn(txn(vec![TxnOperation::Range(all()); 2])); 3];
    assert_eq!(store.ask(&ReadRequest::Txn(txn(reads.clone()))).err(), Some(Error::AnswerTooLarge));
    assert_eq!(store.run(&Command::Txn(txn(reads.clone()))).err(), Some(Error::AnswerTooLarge));
    let mixed = [vec![TxnOperation::Put(put(2, 0))], reads, vec![TxnOperation::Put(put(3, 0))]].concat();
    assert_eq!(store.run(&Command::Txn(txn(mixed))).err(), Some(Error::DoneWithoutAnswer));
    assert_eq!(keys(&store, all()), Ok(vec![1, 2, 3]));
    assert_eq!(store.events.last().map(|events| events.revision), Some(Revision(3)));
}

#[test]
fn a_write_whose_previous_pairs_are_too_large_is_done_and_says_so() {
    let mut store = store(&[QUARTER; 6]);
    let puts = (1..=6).map(|key| TxnOperation::Put(Put { previous: true, keep_value: true, ..put(key, 0) }));
    assert_eq!(store.run(&Command::Txn(txn(puts.collect()))).err(), Some(Error::DoneWithoutAnswer));
    let delete = Command::Delete(Delete { range: all().range, previous: true });
    assert_eq!(store.run(&delete).err(), Some(Error::DoneWithoutAnswer));
    assert_eq!(keys(&store, all()), Ok(vec![]));
}

#[test]
fn a_key_that_the_compacted_revision_has_set_and_deleted_can_still_be_watched() {
    let mut store = store(&[]);
    let delete = TxnOperation::Delete(Delete { range: all().range, previous: false });
    let both = [TxnOperation::Put(put(1, 5_000)), delete].map(|each| TxnOperation::Txn(txn(vec![each])));
    store.run(&Command::Txn(txn(both.into()))).expect("is allowed");
    store.run(&Command::Compact { revision: 2 }).expect("is compacted");
    store.pass(1);
    let history =
        store.history(&ReadRequest::History { from: Revision(2), changes_max: 9, ranges: vec![all().range] });
    let events =
        history.events[0].events.iter().flatten().map(|event| (event.deleted, event.pair.value.len()));
    assert_eq!(events.collect::<Vec<_>>(), [(false, 5_000), (true, 0)]);
}

#[test]
fn a_sweep_stays_small_whatever_pace_the_meta_row_asks_for() {
    let mut store = store(&[0; 250]);
    store.run(&Command::Compact { revision: 251 }).expect("is compacted");
    store.machine.state.meta.written = 1 << 40;
    store.rows.put(META, &store.machine.state.meta.to_row());
    for swept in [201, 251] {
        store.run(&Command::Sweep).expect("sweeps");
        assert_eq!(store.machine.state.meta.swept, Revision(swept));
    }
}

#[test]
fn a_watcher_continues_from_a_revision_that_has_aged_out_unless_it_has_missed_something() {
    let mut store = Harness::new(true);
    let put = |key: &'static str| Command::Put(crate::Put { key: key.into(), ..Default::default() });
    let delete =
        |key: &'static str| Command::Delete(crate::Delete { range: KeyRange::key(key), previous: false });
    let retain = Command::Retain(crate::RevisionRetention { revisions: 0, age_ms: 60_000 });
    let before =
        [retain, put("quiet/a"), put("changed/a"), put("deleted/a"), put("quiet/b"), delete("quiet/b")];
    let start = before
        .iter()
        .map(|command| store.run(command).expect("runs").revision)
        .max()
        .expect("has some")
        .next();
    for command in [put("busy"), put("changed/a"), delete("deleted/a"), put("busy"), put("busy")] {
        store.run(&command).expect("runs");
    }
    (0..3).for_each(|_| store.pass(60_000));
    let continues = |store: &Harness, prefix: &[u8]| {
        let mut watchers = crate::Watchers::new(store.ask(&ReadRequest::Status).expect("is read").revision);
        watchers.create(crate::WatchRequest {
            start: start.0.cast_signed(),
            ..crate::WatchRequest::new(KeyRange::prefix(prefix))
        });
        while let Some(question) = watchers.missing(10) {
            watchers.catch_up(&store.history(&question)).for_each(drop);
        }
        !watchers.is_empty()
    };
    let prefixes = ["quiet/", "nothing/", "changed/", "deleted/"];
    assert_eq!(prefixes.map(|prefix| continues(&store, prefix.as_bytes())), [true, true, false, false]);

    let revision = store.run(&put("busy")).expect("runs").revision.0.cast_signed();
    store.run(&Command::Compact { revision }).expect("runs");
    assert!(!continues(&store, b"quiet/"), "a compaction by a client acts as in etcd");
}

/// This is what `etcdctl watch` does after a restart of its host, if the key was written just before the watch began.
#[test]
fn a_watcher_from_the_revision_that_wrote_its_key_gets_that_event_again() {
    let mut store = Harness::new(true);
    let put = |key: &'static str| Command::Put(crate::Put { key: key.into(), ..Default::default() });
    store.run(&Command::Retain(crate::RevisionRetention { revisions: 0, age_ms: 60_000 })).expect("runs");
    let revisions = ["a", "a", "busy", "busy"].map(|key| store.run(&put(key)).expect("runs").revision);
    (0..3).for_each(|_| store.pass(60_000));
    let notices = [0, 1, 2].map(|from| {
        let mut watchers = crate::Watchers::new(revisions[3]);
        let start = revisions[from].0.cast_signed();
        watchers.create(crate::WatchRequest { start, ..crate::WatchRequest::new(KeyRange::prefix(b"a")) });
        let question = watchers.missing(10).expect("is behind");
        watchers.catch_up(&store.history(&question)).last().map(|notice| notice.kind)
    });
    let [Some(crate::WatchNoticeKind::Compacted(_)), Some(crate::WatchNoticeKind::Events(events)), None] =
        notices
    else {
        panic!("{notices:?}")
    };
    assert_eq!(events.iter().map(|event| event.pair.modified).collect::<Vec<_>>(), [revisions[1]]);
}
