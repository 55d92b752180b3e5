//! Tests that a page of a long list costs as much as a page of a short one.
//!
//! We count the rows that are read, and not the time. So the result is the same on every machine.

use std::borrow::Cow;
use std::cell::Cell;

use bytes::Bytes;
use z4_kv::{Command, KeyRange, KvMachine, Put, RangeQuery, ResponseBody, Revision, range};
use z4_machine::{LogPosition, MemoryStore, ReplicaFault, RowMachine, RowReader, RowVisitor};

/// Counts the rows that are read, and how often we seek.
struct Counting<'r> {
    rows: &'r MemoryStore,
    visited: Cell<u64>,
    seeks: Cell<u64>,
}

impl RowReader for Counting<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>, ReplicaFault> {
        self.seeks.set(self.seeks.get() + 1);
        self.rows.get(key)
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: &mut RowVisitor<'_>) -> Result<(), ReplicaFault> {
        self.seeks.set(self.seeks.get() + 1);
        self.rows.scan(from, to, &mut |key, value| {
            self.visited.set(self.visited.get() + 1);
            visit(key, value)
        })
    }

    fn get_many(&self, _: &[&[u8]], _: &mut dyn FnMut(usize, &[u8])) -> Result<(), ReplicaFault> {
        panic!("a range does not use this")
    }
}

fn put(key: String) -> Bytes {
    Command::Put(Put { key: key.into(), value: "value".into(), ..Put::default() }).encode()
}

/// Reads a page of 500 keys. Returns the length of the list, the number of rows read, and the number of seeks.
fn page(rows: &MemoryStore, prefix: &str, from: u64, revision: Revision) -> (u64, u64, u64) {
    let mut keys = KeyRange::prefix(prefix.as_bytes());
    keys.key = format!("{prefix}{from:07}").into();
    let revision = revision.0.cast_signed();
    let request = RangeQuery { range: keys, limit: 500, revision, ..RangeQuery::default() };
    let counting = Counting { rows, visited: Cell::new(0), seeks: Cell::new(0) };
    let answer = range(&counting, &request).expect("rows in memory do not fail").expect("a good request");
    let ResponseBody::Range { pairs, more: true, count } = answer.body else {
        panic!("{answer:?} is not a full page")
    };
    assert_eq!(pairs.len(), 500);
    (count, counting.visited.get(), counting.seeks.get())
}

#[test]
fn a_page_of_a_million_keys_costs_as_much_as_one_of_a_thousand() {
    let (mut machine, mut rows, at) = (KvMachine::new(), MemoryStore::new(), LogPosition::default());
    let mut apply =
        |command: &Bytes| machine.apply(&mut rows, &at, command).expect("rows in memory do not fail");
    let lists = [("few/", 1_000), ("many/", 1_000_000)];
    for (prefix, keys) in lists {
        for key in 0..keys {
            apply(&put(format!("{prefix}{key:07}")));
        }
    }
    let then = Revision(lists.iter().map(|(_, keys)| keys).sum::<u64>() + 1);
    // Later pages are read at the revision of the first page, while other clients go on writing.
    for key in 0..1_000 {
        apply(&put(format!("many/{key:07}")));
        apply(&put(format!("many/{key:07}/new")));
    }
    for revision in [Revision(0), then] {
        let new = if revision == then { 0 } else { 1_000 };
        let (few, few_rows, few_seeks) = page(&rows, "few/", 0, revision);
        assert_eq!(few, 1_000);
        for from in [0, 1, 123_456, 777_000] {
            let (many, many_rows, many_seeks) = page(&rows, "many/", from, revision);
            assert_eq!(many, 1_000_000 - from + u64::saturating_sub(new, from));
            assert!(
                many_rows < few_rows + few_rows / 2 + 1_000,
                "{many_rows} rows, and {few_rows} for a few keys"
            );
            // Each key of the page that has changed since the revision takes one step back.
            let steps = if revision == then && from < 1_000 { 500 } else { 0 };
            assert!(
                many_seeks < few_seeks + steps + 10,
                "{many_seeks} seeks, and {few_seeks} for a few keys"
            );
            println!(
                "at {revision} from {from}: {many_rows} rows, {many_seeks} seeks; few: {few_rows}, {few_seeks}"
            );
        }
    }
}
