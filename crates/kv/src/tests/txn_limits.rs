//! Transactions that would visit too many rows.

use bytes::Bytes;
use z4_machine::{Index, LogPosition, MemoryStore, RowMachine as _, ShardTime};

use crate::{
    Command, ComparisonOp, Delete, Error, ExpectedValue, KeyRange, KvMachine, Put, RangeQuery, ReadRequest,
    SortField, Txn, TxnCondition, TxnOperation, decode_answer, limited,
};

const KEYS: u64 = 10_000;

struct Store {
    machine: KvMachine,
    rows: MemoryStore,
    at: LogPosition,
}

impl Store {
    fn new() -> Self {
        let at = LogPosition { answered: true, ..LogPosition::default() };
        let mut store = Self { machine: KvMachine::new(), rows: MemoryStore::new(), at };
        for number in 0..KEYS {
            store.apply(&Command::Put(put(&format!("key/{number}"))).encode()).expect("is set");
        }
        store
    }

    /// Returns whether the command has changed the store.
    fn apply(&mut self, command: &Bytes) -> Result<bool, Error> {
        let outcome = self.machine.apply(&mut self.rows, &self.at, command).expect("the rows are good");
        if self.at.answered && outcome.events.is_empty() {
            decode_answer(&outcome.answer).expect("written by the machine")?;
        }
        Ok(!outcome.events.is_empty())
    }

    /// Returns whether the command has changed the store on cluster version 3.
    fn apply_strictly(&mut self, command: &Command) -> bool {
        let outcome = self.machine.apply_strictly(&mut self.rows, &self.at, &command.encode());
        !outcome.expect("the rows are good").events.is_empty()
    }

    fn run(&mut self, txn: Txn) -> Result<bool, Error> {
        self.apply(&limited(&Command::Txn(txn).encode()))
    }
}

fn put(key: &str) -> Put {
    Put { key: key.to_owned().into(), ..Put::default() }
}

fn sorted(count: usize) -> Vec<TxnOperation> {
    let range = RangeQuery {
        range: KeyRange::prefix(b"key/"),
        limit: 1,
        target: SortField::Value,
        ..RangeQuery::default()
    };
    vec![TxnOperation::Range(range); count]
}

fn put_and(operations: Vec<TxnOperation>) -> Txn {
    Txn { then: [vec![TxnOperation::Put(put("new"))], operations].concat(), ..Txn::default() }
}

#[test]
fn all_replicas_refuse_the_same_transactions_before_their_first_change() {
    let mut store = Store::new();
    assert_eq!(store.run(put_and(sorted(24))), Ok(true));
    assert_eq!(store.run(put_and(sorted(25))), Err(Error::TooMuchWork));

    store.at = LogPosition { index: Index(1), answered: false, ..store.at };
    assert_eq!(store.run(put_and(sorted(24))), Ok(true));
    assert_eq!(store.run(put_and(sorted(25))), Ok(false));
}

#[test]
fn an_entry_of_the_first_version_keeps_its_meaning() {
    assert_eq!(Store::new().apply(&Command::Txn(put_and(sorted(25))).encode()), Ok(true));
}

#[test]
fn conditions_and_bytes_count_but_deletes_do_not() {
    let mut store = Store::new();
    let large = Put { value: vec![1; 1 << 20].into(), ..put("large") };
    store.apply(&Command::Put(large).encode()).expect("is set");

    for range in [KeyRange::prefix(b"key/"), KeyRange::key("large")] {
        let compare = TxnCondition {
            range,
            result: ComparisonOp::NotEqual,
            expected: ExpectedValue::Value("x".into()),
        };
        let txn = Txn { compares: vec![compare; 100], ..put_and(Vec::new()) };
        assert_eq!(store.run(txn), Err(Error::TooMuchWork));
    }

    let delete = TxnOperation::Delete(Delete { range: KeyRange::prefix(b"key/"), previous: false });
    assert_eq!(store.run(put_and([sorted(24), vec![delete]].concat())), Ok(true));
}

#[test]
fn an_entry_with_many_expensive_transactions_still_takes_cheap_ones() {
    let mut store = Store::new();
    let answers = [25, 25, 25, 25, 1, 0].map(|ranges| store.run(put_and(sorted(ranges))));
    assert_eq!(answers[3..], [Err(Error::TooMuchWork), Err(Error::TooBusy), Ok(true)]);

    store.at.index = Index(1);
    assert_eq!(store.run(put_and(sorted(1))), Ok(true));
}

#[test]
fn an_entry_copies_a_limited_amount_of_kept_values() {
    let mut store = Store::new();
    store
        .apply(&Command::Put(Put { value: vec![1; 4 << 20].into(), ..put("large") }).encode())
        .expect("is set");
    let keep = Put { keep_value: true, ..put("large") };
    let (single, nested) = (Command::Put(keep.clone()), Command::Txn(put_and(vec![TxnOperation::Put(keep)])));

    let are_run = [&single, &nested].repeat(3).into_iter().map(|command| store.apply_strictly(command));
    assert_eq!(Vec::from_iter(are_run), [true, true, true, true, false, false]);
    assert_eq!(store.apply(&single.encode()), Ok(true), "an older entry keeps its meaning");

    store.at.index = Index(1);
    assert!(store.apply_strictly(&single));
}

#[test]
fn a_question_is_refused_with_an_error_that_its_host_knows() {
    let store = Store::new();
    let question = ReadRequest::Txn(Txn { then: sorted(51), ..Txn::default() }).encode();
    for (question, error) in [(limited(&question), Error::TooMuchWork), (question, Error::AnswerTooLarge)] {
        let read = store.machine.long_query(ShardTime::default(), &question).expect("it needs a view");
        assert_eq!(decode_answer(&read(&store.rows).expect("the rows are good")), Ok(Err(error)));
    }
}

#[test]
fn an_entry_returns_a_limited_amount_of_stored_values() {
    let mut store = Store::new();
    let large = Put { value: vec![1; 4 << 20].into(), ..put("large") };
    store.apply(&Command::Put(large.clone()).encode()).expect("is set");
    let read = TxnOperation::Range(RangeQuery { range: KeyRange::key("large"), ..RangeQuery::default() });
    let reads = Command::Txn(put_and(vec![TxnOperation::Txn(Txn { then: vec![read], ..Txn::default() })]));
    let replaces = Command::Put(Put { previous: true, ..large });
    let deletes = Command::Delete(Delete { range: KeyRange::key("large"), previous: true });

    // Followers build no answers, but must refuse the same commands.
    for (index, answered) in [(1, true), (2, false)] {
        store.at = LogPosition { index: Index(index), answered, ..store.at };
        let mut is_run = |command: &Command| store.apply_strictly(command);
        assert!([&reads, &replaces, &reads, &replaces].into_iter().all(&mut is_run));
        assert!(![&reads, &replaces, &deletes].into_iter().any(&mut is_run));
        assert!(is_run(&Command::Put(put("small"))), "a command that returns no values is not affected");
    }
    assert_eq!(store.apply(&reads.encode()), Ok(true), "an entry of cluster version 2 keeps its meaning");
}

#[test]
fn p18_a_full_entry_still_runs_commands_that_return_little() {
    let mut store = Store::new();
    let large = Put { value: vec![1; 4 << 20].into(), previous: true, ..put("large") };
    store.apply(&Command::Put(large.clone()).encode()).expect("is set");
    store.at.index = Index(1);
    let fills = Command::Put(large);
    assert_eq!((0..5).filter(|_| store.apply_strictly(&fills)).count(), 4);

    let read = |key| TxnOperation::Range(RangeQuery { range: KeyRange::key(key), ..RangeQuery::default() });
    assert!(store.apply_strictly(&Command::Put(Put { previous: true, ..put("small") })));
    assert!(store.apply_strictly(&Command::Txn(put_and(vec![read("small")]))));
    assert!(store.apply_strictly(&Command::Delete(Delete { range: KeyRange::key("small"), previous: true })));

    let own = TxnOperation::Put(Put { value: vec![1; 1 << 20].into(), ..put("own") });
    let reads_own_value = put_and([vec![own], vec![read("own"); 10]].concat());
    assert!(!store.apply_strictly(&Command::Txn(reads_own_value)));
}

impl Store {
    /// Begins an entry that has no room for large copies.
    fn fill_entry(&mut self) {
        let large = Put { value: vec![1; 4 << 20].into(), previous: true, ..put("large") };
        self.set("large", 4 << 20);
        self.at.index = self.at.index.next();
        let fills = Command::Put(large);
        assert_eq!((0..5).filter(|_| self.apply_strictly(&fills)).count(), 4);
    }

    fn set(&mut self, key: &str, bytes: usize) {
        self.apply(&Command::Put(Put { value: vec![1; bytes].into(), ..put(key) }).encode()).expect("is set");
    }
}

fn read(range: KeyRange, limit: i64) -> TxnOperation {
    TxnOperation::Range(RangeQuery { range, limit, ..RangeQuery::default() })
}

#[test]
fn p18_a_full_entry_judges_a_transaction_by_the_bytes_that_it_returns() {
    let mut store = Store::new();
    store.fill_entry();

    let large = || vec![read(KeyRange::key("large"), 0)];
    let replace = |number| {
        TxnOperation::Put(Put {
            value: vec![1; 1_000].into(),
            previous: true,
            ..put(&format!("key/{number}"))
        })
    };
    for (what, txn) in [
        ("a large value in the other branch", Txn { otherwise: large(), ..put_and(Vec::new()) }),
        ("the first of many keys, as a lock reads it", put_and(sorted(1))),
        ("many small reads", put_and(vec![read(KeyRange::key("key/1"), 0); 100])),
        ("many writes that return little", put_and((0..100).map(replace).collect())),
    ] {
        assert!(store.apply_strictly(&Command::Txn(txn)), "{what}");
    }
    assert!(!store.apply_strictly(&Command::Txn(put_and(large()))));
}

#[test]
fn a_transaction_cannot_hide_a_large_value_behind_keys_that_it_deletes() {
    let mut store = Store::new();
    (0..3).for_each(|number| store.set(&format!("la{number}"), 1));
    store.fill_entry();

    let delete = TxnOperation::Delete(Delete { range: KeyRange::new("la0", "la3"), previous: false });
    assert!(!store.apply_strictly(&Command::Txn(put_and(vec![delete, read(KeyRange::prefix(b"la"), 1)]))));
}

#[test]
fn a_full_entry_runs_commands_that_copy_up_to_64_kib() {
    let fitting_bytes = (64 << 10) - "fits".len() - crate::budget::PAIR_BYTES;
    let mut store = Store::new();
    store.set("fits", fitting_bytes);
    store.set("over", fitting_bytes + 1);
    store.fill_entry();

    let mut replace = |key| store.apply_strictly(&Command::Put(Put { previous: true, ..put(key) }));
    assert_eq!([replace("fits"), replace("over")], [true, false]);
}

#[test]
fn only_a_refusal_for_lack_of_room_lets_a_request_id_be_used_again() {
    let mut store = Store::new();
    store.fill_entry();

    let mut is_busy = |put| {
        let outcome = store.machine.apply_strictly(&mut store.rows, &store.at, &Command::Put(put).encode());
        store.machine.is_busy_answer(&outcome.expect("the rows are good").answer)
    };
    assert!(is_busy(Put { previous: true, ..put("large") }));
    assert!(!is_busy(Put { keep_value: true, ..put("missing") }));
    assert!(!is_busy(put("small")));
}
