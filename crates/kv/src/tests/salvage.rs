//! Salvages of a store with leases, large values and a history, with a gap at each kind of row.

use z4_machine::{MemoryStore, RowStore as _, StoreWithGap};

use super::harness::Harness;
use crate::{Command, Delete, KeyRange, KeyValuePair, Put, RangeQuery, ReadRequest, ResponseBody, salvage};

fn put(store: &mut Harness, number: i64) {
    let value = vec![number as u8; if number % 50 == 0 { 5_000 } else { 5 }];
    let lease = i64::from(number % 30 == 1);
    let put = Put { key: format!("{number:03}").into(), value: value.into(), lease, ..Put::default() };
    store.run(&Command::Put(put)).expect("is set");
}

fn pairs(store: &Harness) -> Vec<KeyValuePair> {
    let read = |count_only| {
        let range = RangeQuery { range: KeyRange::prefix(b""), count_only, ..RangeQuery::default() };
        store.ask(&ReadRequest::Range(range)).expect("is read").body
    };
    let (ResponseBody::Range { pairs, .. }, ResponseBody::Range { count, .. }) = (read(false), read(true))
    else {
        panic!("no range")
    };
    assert_eq!(usize::try_from(count), Ok(pairs.len()));
    pairs
}

#[test]
fn a_salvaged_store_has_all_keys_that_were_not_named_and_goes_on() {
    let mut old = Harness::new(false);
    old.run(&Command::Grant { id: 1, seconds: 60 }).expect("is granted");
    for number in (0..300).chain(0..60) {
        put(&mut old, number);
    }

    let rows = Vec::from_iter(old.rows.rows.rows().keys());
    for (kind, are_waiting) in
        rows.chunk_by(|one, other| one[0] == other[0]).flat_map(|kind| [(kind, false), (kind, true)])
    {
        let gap = kind[kind.len() / 2].clone()..vec![kind[0][0] + 1];
        let mut left = StoreWithGap::new(&old.rows.rows, gap, &MemoryStore::new());
        let losses = salvage(&mut left, 1 << 40, are_waiting).expect("in memory");
        let mut new = Harness::new(true);
        for (key, value) in left.rows.rows() {
            new.rows.put(key, value);
        }
        new.run(&Command::Sweep).expect("it opens");

        let mut expected = pairs(&old);
        expected.retain(|pair| losses.named.iter().all(|loss| pair.key != loss.name));
        assert_eq!(pairs(&new), expected);
        assert_eq!(expected.len() < 300, b"KLV".contains(&kind[0][0]));

        put(&mut new, 50);
        new.pass(100_000);
        assert!(pairs(&new).iter().all(|pair| pair.lease.0 == 0), "the lease has ended");
        let deleted = new
            .run(&Command::Delete(Delete { range: KeyRange::prefix(b""), previous: true }))
            .expect("is done");
        new.run(&Command::Compact { revision: deleted.revision.0.cast_signed() }).expect("is done");
        new.pass(100_000);
        assert_eq!(pairs(&new), []);
    }
}
