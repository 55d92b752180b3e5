//! Long keys must not make the writes of other clients expensive (P18).

use xxhash_rust::xxh3::xxh3_64;

use super::harness::Harness;
use crate::rows::COUNT;
use crate::{Command, Delete, KeyRange, Put, RangeQuery, ReadRequest, ResponseBody};

const LONG_BYTES: usize = 100_000;

/// Returns keys that begin with `prefix`, and whose hashes would make them markers on all levels, or on none.
fn keys(prefix: &str, bytes: usize, are_markers: bool) -> impl Iterator<Item = String> {
    let padding = "x".repeat(bytes - prefix.len() - 6);
    let all = (0..1_000_000).map(move |number| format!("{prefix}{number:06}{padding}"));
    all.filter(move |key| {
        let zeros = xxh3_64(key.as_bytes()).trailing_zeros();
        if are_markers { zeros >= 4 } else { zeros == 0 }
    })
}

fn put_all(store: &mut Harness, keys: impl Iterator<Item = String>) {
    for key in keys {
        store.run(&Command::Put(Put { key: key.into(), ..Put::default() })).expect("is set");
    }
}

fn delete(store: &mut Harness, prefix: &[u8]) {
    store
        .run(&Command::Delete(Delete { range: KeyRange::prefix(prefix), previous: false }))
        .expect("is done");
}

fn count(store: &Harness) -> u64 {
    let all = RangeQuery { range: KeyRange::prefix(b""), count_only: true, ..RangeQuery::default() };
    match store.ask(&ReadRequest::Range(all)).expect("is read").body {
        ResponseBody::Range { count, .. } => count,
        body => panic!("{body:?} is no range"),
    }
}

fn markers(store: &Harness) -> usize {
    store.rows.rows.rows().keys().filter(|key| key[0] == COUNT && key.len() > 3).count()
}

#[test]
fn p18_a_long_key_is_not_rewritten_for_its_neighbours_even_if_it_predates_the_upgrade() {
    for is_strict in [true, false] {
        let mut store = Harness::new(true);
        store.is_strict = is_strict;
        put_all(&mut store, keys("b", LONG_BYTES, true).take(2).chain(keys("c", 10, true).take(1)));

        store.is_strict = true;
        store.rows.written_key_bytes = 0;
        put_all(&mut store, keys("a", 10, false).take(20));
        assert_eq!(count(&store), 23);
        delete(&mut store, b"a");
        assert!(store.rows.written_key_bytes < LONG_BYTES, "{} bytes", store.rows.written_key_bytes);

        delete(&mut store, b"b");
        assert_eq!(count(&store), 1);
    }
}

#[test]
fn markers_have_up_to_1024_bytes_from_cluster_version_3_on() {
    for (is_strict, bytes, expected) in [(true, 1_024, 2), (true, 1_025, 0), (false, 1_025, 2)] {
        let mut store = Harness::new(false);
        store.is_strict = is_strict;
        put_all(&mut store, keys("a", bytes, true).take(1));
        assert_eq!(markers(&store), expected, "{bytes} bytes");
    }
}

#[test]
fn p18_new_markers_do_not_read_all_the_long_keys_behind_them() {
    let mut store = Harness::new(false);
    put_all(&mut store, keys("b", LONG_BYTES, false).take(50));

    store.rows.scanned_key_bytes.set(0);
    put_all(&mut store, keys("a", 10, true).take(10));
    let scanned = store.rows.scanned_key_bytes.get();
    assert!(scanned < 10 * 2 * LONG_BYTES, "{scanned} bytes");
    assert_eq!(count(&store), 60);
}
