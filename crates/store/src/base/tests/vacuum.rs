//! A vacuum removes deleted keys and values from all files, and keeps the other rows.

use z4_env::OpenMode;

use super::*;
use crate::{ShardStore, Store};

/// Keys differ early, so that prefix compression leaves their ends readable.
pub(super) fn key(number: u32) -> Vec<u8> {
    format!("k{number:03}<key {number}>").into_bytes()
}

pub(super) fn value(number: u32) -> Vec<u8> {
    format!("<value {number}>{:200}", "").into_bytes()
}

pub(super) fn is_on_disk(store: &Store, bytes: &[u8]) -> bool {
    let Directory { disk, path, .. } = &store.base().directory;
    disk.list(path).expect("lists").iter().any(|name| {
        let file = disk.open(&path.join(name), OpenMode::Read).expect("opens");
        file.read_all().expect("reads").windows(bytes.len()).any(|window| window == bytes)
    })
}

fn checkpoint_and_merge(store: &Store, rows: &mut ShardStore) {
    let done = store.checkpoint(&[rows.freeze().expect("has changed")]).expect("has room");
    rows.installed(&done);
    while store.maintain().expect("has room") {}
}

pub(super) fn vacuum(store: &Store) {
    store.begin_vacuum();
    while store.maintain().expect("has room") {}
    assert!(!store.is_vacuuming());
}

#[test]
fn a_vacuum_removes_what_ordinary_merges_leave() {
    let config = Config { section_bytes: SECTION, ..Config::new("/data") };
    let store = Store::open(Arc::new(MemoryDisk::default()), config).expect("in memory");
    let mut rows = store.shard(ShardId(1)).expect("opens");
    for number in 0..500 {
        rows.put(&key(number), &value(number));
    }
    checkpoint_and_merge(&store, &mut rows);

    // One row is too little for a merge. Half a section is merged, but its first key stays in the manifest.
    let start = store.base().manifest().shards[&ShardId(1)].sections[5].start.clone();
    let first = (0..500).find(|number| key(*number) == start).expect("is a key");
    let deleted: Vec<u32> = (first..first + 18).chain([7]).collect();
    for number in &deleted {
        rows.delete(&key(*number));
    }
    checkpoint_and_merge(&store, &mut rows);
    assert!(is_on_disk(&store, &value(7)) && is_on_disk(&store, &start));

    vacuum(&store);
    for number in &deleted {
        assert!(!is_on_disk(&store, &key(*number)[4..]), "key {number}");
        assert!(!is_on_disk(&store, &value(*number)), "value {number}");
    }
    for number in 0..500 {
        let expected = (!deleted.contains(&number)).then(|| value(number));
        assert_eq!(rows.get(&key(number)).expect("reads").map(Vec::from), expected);
    }

    let before = store.base().manifest();
    vacuum(&store);
    assert!(Arc::ptr_eq(&before, &store.base().manifest()), "a clean base is not written again");
}
