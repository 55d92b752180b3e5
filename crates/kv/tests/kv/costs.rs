//! Tests that small requests cannot make the store read or hold large amounts of stored data (P10, P18).
//!
//! We count rows and bytes, and not the time. The tests inside the crate use tiny batches. These use the real ones.

use std::borrow::Cow;
use std::cell::Cell;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;
use z4_kv::{
    Command, ComparisonOp, Delete, Error, ExpectedValue, KeyRange, KvMachine, KvResponse, Put, RangeQuery,
    ReadRequest, ResponseBody, Revision, SortField, TXN_ROWS_MAX, Txn, TxnCondition, TxnOperation,
    decode_answer, limited,
};
use z4_machine::{
    LogPosition, MemoryStore, Millis, ReplicaFault, RowMachine, RowReader, RowStore, RowVisitor,
};

const MIB: usize = 1 << 20;

/// Counts the rows and bytes that are read.
#[derive(Default)]
struct CountingStore {
    rows: MemoryStore,
    read_rows: Cell<u64>,
    read_bytes: Cell<usize>,
}

impl CountingStore {
    fn count(&self, bytes: usize) {
        self.read_rows.update(|rows| rows + 1);
        self.read_bytes.update(|all| all + bytes);
    }
}

impl RowReader for CountingStore {
    fn get(&self, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>, ReplicaFault> {
        let value = self.rows.get(key)?;
        self.count(value.as_ref().map_or(0, |value| value.len()));
        Ok(value)
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: &mut RowVisitor<'_>) -> Result<(), ReplicaFault> {
        self.rows.scan(from, to, &mut |key, value| {
            self.count(key.len() + value.len());
            visit(key, value)
        })
    }

    fn get_many(&self, _: &[&[u8]], _: &mut dyn FnMut(usize, &[u8])) -> Result<(), ReplicaFault> {
        panic!("the store does not use this")
    }
}

impl RowStore for CountingStore {
    fn insert(&mut self, key: &[u8], value: &[u8]) {
        self.rows.insert(key, value);
    }

    fn put(&mut self, key: &[u8], value: &[u8]) {
        self.rows.put(key, value);
    }

    fn delete(&mut self, key: &[u8]) {
        self.rows.delete(key);
    }
}

/// A store with cluster version 3.
#[derive(Default)]
struct Store {
    machine: KvMachine,
    rows: CountingStore,
    at: LogPosition,
}

impl Store {
    fn with_keys(keys: impl Iterator<Item = Bytes>) -> Self {
        let mut store = Self::default();
        keys.for_each(|key| store.set(key, 0));
        store.begin_entry();
        store
    }

    /// Begins a log entry, and counts from zero.
    fn begin_entry(&mut self) {
        self.at = LogPosition { index: self.at.index.next(), answered: true, ..self.at };
        self.rows.read_rows.set(0);
        self.rows.read_bytes.set(0);
    }

    fn set(&mut self, key: impl Into<Bytes>, value_bytes: usize) {
        self.begin_entry();
        let put = Put { key: key.into(), value: vec![1; value_bytes].into(), ..Put::default() };
        self.run(&Command::Put(put)).expect("is set");
    }

    fn run(&mut self, command: &Command) -> Result<KvResponse, Error> {
        let outcome = self.machine.apply_strictly(&mut self.rows, &self.at, &command.encode());
        decode_answer(&outcome.expect("the rows are good").answer).expect("written by the machine")
    }

    /// Returns the answer, and the most memory that the read has held.
    fn ask(&self, question: &ReadRequest) -> (Result<KvResponse, Error>, usize) {
        let mut answer = Bytes::new();
        let memory = allocation_counter::measure(|| {
            answer = self.machine.query(&self.rows, self.at.time, &question.encode()).expect("is read");
        });
        let held = usize::try_from(memory.bytes_max).expect("it was in memory");
        (decode_answer(&answer).expect("written by the machine"), held)
    }

    fn count(&self, range: KeyRange) -> u64 {
        let question = ReadRequest::Range(RangeQuery { range, count_only: true, ..RangeQuery::default() });
        match self.ask(&question).0.expect("is read").body {
            ResponseBody::Range { count, .. } => count,
            body => panic!("{body:?} is no range"),
        }
    }

    fn delete_all(&mut self) -> Revision {
        self.run(&Command::Delete(Delete { range: all(), previous: false })).expect("is done").revision
    }
}

fn all() -> KeyRange {
    KeyRange::prefix(b"")
}

fn keys(prefix: &str, are_markers: bool) -> impl Iterator<Item = Bytes> {
    let keys = (0..10_000_000).map(move |number| Bytes::from(format!("{prefix}{number:07}")));
    keys.filter(move |key| xxh3_64(key).is_multiple_of(128) == are_markers)
}

fn long_keys(count: usize, bytes: usize) -> impl Iterator<Item = Bytes> {
    (0..count).map(move |number| format!("{number:07}{}", "k".repeat(bytes)).into())
}

fn put(key: impl Into<Bytes>) -> TxnOperation {
    TxnOperation::Put(Put { key: key.into(), ..Put::default() })
}

fn delete(key: Bytes) -> TxnOperation {
    TxnOperation::Delete(Delete { range: KeyRange::key(key), previous: false })
}

fn txn(then: Vec<TxnOperation>) -> Txn {
    Txn { then, ..Txn::default() }
}

/// Returns a transaction that creates and deletes each of `keys`.
fn toggle(keys: impl Iterator<Item = Bytes>) -> Command {
    let steps = keys.flat_map(|key| [put(key.clone()), delete(key)]);
    Command::Txn(txn(steps.map(|step| TxnOperation::Txn(txn(vec![step]))).collect()))
}

/// Returns a transaction that compares the values of `range` several times, and writes.
fn compare(range: KeyRange, times: usize) -> Command {
    let expected = ExpectedValue::Value("x".into());
    let compare = TxnCondition { range, result: ComparisonOp::Less, expected };
    Command::Txn(Txn { compares: vec![compare; times], ..txn(vec![put("z")]) })
}

#[test]
fn p18_new_markers_read_a_limited_number_of_rows_for_a_command_and_for_an_entry() {
    let mut store = Store::with_keys(keys("", false).take(20_000));
    let toggles = toggle(keys("0010000-", true).take(60));
    store.run(&toggles).expect("is done");
    assert!(store.rows.read_rows.get() < TXN_ROWS_MAX + 1_000, "{:?} rows", store.rows.read_rows);

    (0..20).for_each(|_| drop(store.run(&toggles).expect("is done")));
    assert!(store.rows.read_rows.get() < 5 * TXN_ROWS_MAX, "{:?} rows", store.rows.read_rows);

    // The entry is full, so these keys do not become markers.
    store.run(&Command::Txn(txn(keys("0010000-", true).take(9).map(put).collect()))).expect("is done");
    assert_eq!([store.count(all()), store.count(KeyRange::prefix(b"0010000-"))], [20_009, 9]);
    store.delete_all();
    assert_eq!(store.count(all()), 0);
}

#[test]
fn p18_new_markers_read_a_limited_amount_of_long_keys() {
    let mut store = Store::with_keys(long_keys(20, MIB));
    store.run(&toggle(keys("0000010-", true).take(30))).expect("is done");
    assert!(store.rows.read_bytes.get() < 70 * MIB, "{:?} bytes", store.rows.read_bytes);
}

#[test]
fn p18_an_entry_compares_a_limited_amount_of_large_values_and_long_keys() {
    let mut store = Store::with_keys(long_keys(1, 7 * MIB));
    store.set("large", 7 * MIB);
    store.set("lock/1", 5_000);

    for range in [KeyRange::key("large"), KeyRange::prefix(b"0")] {
        store.begin_entry();
        assert_eq!(store.run(&compare(range.clone(), 16)).err(), Some(Error::TooMuchWork));
        let answers = Vec::from_iter((0..200).map(|_| store.run(&compare(range.clone(), 1)).err()));
        assert_eq!([answers[0], answers[199]], [None, Some(Error::TooBusy)]);
        assert!(store.rows.read_bytes.get() < 270 * MIB, "{:?} bytes", store.rows.read_bytes);
        store.run(&compare(KeyRange::prefix(b"lock/"), 1)).expect("other clients are still served");
    }
}

#[test]
fn p18_reads_that_a_transaction_makes_expensive_with_its_own_changes_count_for_its_entry() {
    let [first, last] = ["a", "c"].map(|prefix| keys(prefix, true).next().expect("there is one"));
    let mut store = Store::with_keys(keys("b", false).take(50_000).chain([first.clone(), last]));

    // The count is cheap until the first marker is deleted.
    let count = TxnOperation::Range(RangeQuery { range: all(), count_only: true, ..RangeQuery::default() });
    let commands = [txn(vec![delete(first.clone()), count]), txn(vec![put(first)])].map(Command::Txn);
    commands.iter().cycle().take(100).for_each(|command| drop(store.run(command)));
    assert!(store.rows.read_rows.get() < 6 * TXN_ROWS_MAX, "{:?} rows", store.rows.read_rows);
}

#[test]
fn p10_a_short_page_holds_few_long_keys_at_any_revision_and_in_any_order() {
    let mut store = Store::with_keys(long_keys(100, MIB / 4));
    store.set("z", 0);
    let old = RangeQuery { range: all(), limit: 1, revision: 101, ..RangeQuery::default() };
    let sorted = RangeQuery { target: SortField::Modified, ..old.clone() };

    for are_deleted in [false, true] {
        if are_deleted {
            store.delete_all();
        }
        for page in [&old, &sorted] {
            let (answer, held) = store.ask(&ReadRequest::Range(page.clone()));
            assert!(matches!(answer.expect("is read").body, ResponseBody::Range { count: 100, .. }));
            assert!(held < 6 * MIB, "{held} bytes");
        }
    }
}

#[test]
fn p10_a_watcher_holds_only_a_part_of_a_large_revision() {
    let mut store = Store::with_keys(long_keys(200, MIB / 4));
    let revision = store.delete_all();

    let (answer, held) =
        store.ask(&ReadRequest::History { from: revision, changes_max: 1_000, ranges: vec![all()] });
    assert_eq!(answer.err(), Some(Error::AnswerTooLarge));
    assert!(held < 20 * MIB, "{held} bytes");

    // The last part must cost no more than the first.
    let (mut from, mut events) = (Default::default(), 0);
    while events < 200 {
        store.begin_entry();
        let (answer, held) =
            store.ask(&ReadRequest::RevisionPart { revision, from, previous: true, ranges: vec![all()] });
        let ResponseBody::HistoryPart { page, rest } = answer.expect("is read").body else {
            panic!("is no part")
        };
        assert!(held < 20 * MIB, "{held} bytes");
        assert!(
            store.rows.read_bytes.get() < 10 * MIB,
            "{:?} bytes after {events} events",
            store.rows.read_bytes
        );

        events += page.events[0].events.as_ref().expect("has events").len();
        assert_eq!(page.next > revision, events == 200);
        from = rest;
    }
}

#[test]
fn an_event_with_two_of_the_largest_values_can_be_read_without_the_previous_one() {
    let mut store = Store::default();
    (0..2).for_each(|_| store.set("key", 8 * MIB - 10));
    let revision = Revision(3);
    let part = |previous| ReadRequest::RevisionPart {
        revision,
        from: Default::default(),
        previous,
        ranges: vec![all()],
    };

    let whole = ReadRequest::History { from: revision, changes_max: 1, ranges: vec![all()] };
    for (question, expected) in
        [(whole, Some(Error::AnswerTooLarge)), (part(true), Some(Error::AnswerTooLarge)), (part(false), None)]
    {
        assert_eq!(store.ask(&question).0.err(), expected);
    }
}

#[test]
fn p18_one_command_ends_few_leases_with_large_values() {
    let mut store = Store::default();
    store.begin_entry();
    for id in 1..=20 {
        store.run(&Command::Grant { id, seconds: 10 }).expect("is granted");
        let put =
            Put { key: format!("{id}").into(), value: vec![1; MIB].into(), lease: id, ..Put::default() };
        store.run(&Command::Put(put)).expect("is set");
    }

    store.at.time = Millis(60_000).into();
    store.begin_entry();
    store.run(&Command::EndLeases).expect("is done");
    assert!(store.rows.read_bytes.get() < 6 * MIB, "{:?} bytes", store.rows.read_bytes);
    (0..4).for_each(|_| drop(store.run(&Command::EndLeases)));
    assert_eq!(store.count(all()), 0);
}

/// Replicas of release 0.2.0 read up to 500 keys ahead, and count them.
#[test]
fn an_old_page_in_a_transaction_of_cluster_version_2_costs_what_it_did() {
    let mut store = Store::with_keys(long_keys(20, MIB).chain(["z".into()]));
    let page = RangeQuery { range: all(), limit: 1, revision: 21, keys_only: true, ..RangeQuery::default() };
    let command = limited(&Command::Txn(txn(vec![TxnOperation::Range(page); 2])).encode());
    let outcome = store.machine.apply(&mut store.rows, &store.at, &command).expect("the rows are good");
    assert_eq!(decode_answer(&outcome.answer), Ok(Err(Error::TooMuchWork)));
    assert_eq!((store.rows.read_rows.get(), store.rows.read_bytes.get()), (66, 65_014_134));
}
