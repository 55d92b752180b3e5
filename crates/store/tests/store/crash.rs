//! Tests what survives a crash, a full disk, a failed sync and damaged bytes.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use crate::support::{lose_power, rows};
use z4_env::disk::Op;
use z4_env::{MemoryDisk, Rng, SeededRng};
use z4_store::{Config, Error, Meta, ShardStore, Store};
use z4_types::{Index, Kind, ShardId, Term};

const BASE: &str = "/data/base.redb";

type State = BTreeMap<ShardId, (Meta, BTreeMap<Vec<u8>, Vec<u8>>)>;

fn config() -> Config {
    Config { cache_bytes: 1 << 20, ..Config::new("/data") }
}

fn open(disk: &MemoryDisk) -> Result<Store, Error> {
    Store::open(Arc::new(disk.clone()), config())
}

fn state(store: &Store) -> Result<State, Error> {
    let mut state = State::new();
    for (id, meta) in store.shards()? {
        let shard = store.shard(id)?;
        state.insert(id, (meta, rows(|from, to, visit| shard.scan(from, to, visit))?));
    }
    Ok(state)
}

fn change(shard: &mut ShardStore, model: &mut BTreeMap<Vec<u8>, Vec<u8>>, rng: &mut SeededRng) {
    for _ in 0..rng.below(400) {
        let key = (rng.below(2_000) as u16).to_be_bytes().to_vec();
        if rng.chance(1, 3) {
            shard.delete(&key);
            model.remove(&key);
        } else {
            let value = vec![rng.below(256) as u8; rng.below(400) as usize];
            shard.put(&key, &value);
            model.insert(key, value);
        }
    }
    shard.set_applied(shard.meta().applied.next(), Term(3));
    shard.set_conf(vec![1, 2, 3]);
}

#[test]
fn after_a_crash_the_base_is_exactly_the_last_acknowledged_checkpoint_or_the_one_under_way() {
    let (mut older, mut newer) = (0, 0);
    for seed in 0..300 {
        let mut rng = SeededRng::new(seed);
        let disk = MemoryDisk::new(seed);
        let mut expected = State::new();
        for _life in 0..4 {
            // The crash may also happen while the store opens.
            let early = rng.chance(1, 4);
            disk.crash_at_change(1 + rng.below(if early { 40 } else { 600 }));
            let mut underway: Option<State> = None;
            if let Ok(store) = open(&disk) {
                assert_eq!(state(&store).unwrap(), expected, "seed {seed}");
                let mut shards: Vec<_> = (0..2).map(|id| store.shard(ShardId(id)).unwrap()).collect();
                let mut models: Vec<_> = (0..2u32)
                    .map(|id| expected.get(&ShardId(id)).map(|(_, rows)| rows.clone()).unwrap_or_default())
                    .collect();
                for _ in 0..6 {
                    for (shard, model) in shards.iter_mut().zip(&mut models) {
                        change(shard, model, &mut rng);
                    }
                    let frozen: Vec<_> = shards.iter_mut().filter_map(ShardStore::freeze).collect();
                    let next: State = shards
                        .iter()
                        .zip(&models)
                        .map(|(shard, model)| (shard.id(), (shard.meta().clone(), model.clone())))
                        .collect();
                    match store.checkpoint(&frozen) {
                        Ok(done) => {
                            expected = next;
                            shards.iter_mut().for_each(|shard| shard.installed(&done));
                        }
                        Err(_) => {
                            underway = Some(next);
                            break;
                        }
                    }
                }
            }
            lose_power(&disk);
            let found = state(&open(&disk).unwrap()).unwrap();
            if let Some(underway) = underway.filter(|underway| *underway == found) {
                newer += 1;
                expected = underway;
            } else {
                older += 1;
                assert_eq!(found, expected, "seed {seed}");
            }
            // The check above opened and closed the store cleanly; crash after that too.
            lose_power(&disk);
        }
    }
    assert!(older > 50 && newer > 0, "both outcomes were seen: {older}, {newer}");
}

fn filled(disk: &MemoryDisk) -> State {
    let store = open(disk).unwrap();
    let mut rng = SeededRng::new(5);
    let mut shards: Vec<_> = (0..3).map(|id| store.shard(ShardId(id)).unwrap()).collect();
    for _ in 0..3 {
        for shard in &mut shards {
            change(shard, &mut BTreeMap::new(), &mut rng);
        }
        let frozen: Vec<_> = shards.iter_mut().filter_map(ShardStore::freeze).collect();
        let done = store.checkpoint(&frozen).unwrap();
        shards.iter_mut().for_each(|shard| shard.installed(&done));
    }
    let state = state(&store).unwrap();
    drop(shards);
    drop(store);
    state
}

/// Opens a database file that may be damaged, and reads all of it.
fn read_all(disk: &MemoryDisk) -> Result<State, Error> {
    let store = open(disk)?;
    let state = state(&store)?;
    // Reads of single keys visit other pages than scans.
    for (id, (_, rows)) in &state {
        let shard = store.shard(*id)?;
        for (key, value) in rows {
            assert_eq!(shard.get(key)?.as_deref(), Some(value.as_slice()));
        }
    }
    Ok(state)
}

#[test]
fn a_changed_byte_is_reported_or_harmless_never_wrong_rows_and_never_a_panic() {
    let disk = MemoryDisk::default();
    let expected = filled(&disk);
    let good = disk.read(Path::new(BASE)).unwrap();
    let mut rng = SeededRng::new(11);
    let (mut reported, mut harmless) = (0, 0);
    // Every byte of the super block and the header that is in use, then random ones.
    let head = (0..32).chain(4096..4096 + 336);
    let anywhere: Vec<usize> = (0..3_000).map(|_| rng.below(good.len() as u64) as usize).collect();
    for at in head.chain(anywhere) {
        let mut bad = good.clone();
        bad[at] ^= 1 << rng.below(8);
        disk.write(Path::new(BASE), &bad).unwrap();
        match read_all(&disk) {
            Ok(state) => {
                assert_eq!(state, expected, "byte {at}");
                harmless += 1;
            }
            Err(error) => {
                assert!(matches!(error.kind(), Kind::Corrupt), "byte {at}: {error}");
                assert!(error.to_string().starts_with(BASE), "{error}");
                reported += 1;
            }
        }
    }
    assert!(reported > 300 && harmless > 0, "{reported} reported, {harmless} harmless");
}

#[test]
fn a_swapped_cut_or_zeroed_part_is_reported_or_harmless() {
    let disk = MemoryDisk::default();
    let expected = filled(&disk);
    let good = disk.read(Path::new(BASE)).unwrap();
    let mut rng = SeededRng::new(12);
    let blocks = good.len() as u64 / 4096;
    let mut reported = 0;
    for nth in 0..400 {
        let mut bad = good.clone();
        let (a, b) = (rng.below(blocks) as usize * 4096, rng.below(blocks) as usize * 4096);
        match nth % 4 {
            0 => bad.copy_within(a..a + 4096, b),
            1 => bad[a..a + 4096].fill(0),
            2 => bad.truncate(a + rng.below(2) as usize * 100),
            _ => bad.extend_from_slice(&good[..a]),
        }
        disk.write(Path::new(BASE), &bad).unwrap();
        match read_all(&disk) {
            Ok(state) => assert_eq!(state, expected),
            Err(error) => {
                assert_eq!(error.kind(), Kind::Corrupt, "{error}");
                reported += 1;
            }
        }
    }
    assert!(reported > 100, "{reported}");
}

#[test]
fn a_full_disk_loses_nothing_and_the_next_checkpoint_succeeds() {
    let disk = MemoryDisk::default();
    let store = open(&disk).unwrap();
    let mut shard = store.shard(ShardId(1)).unwrap();
    shard.insert(b"a", b"1");
    shard.set_applied(Index(1), Term(1));
    let done = store.checkpoint(&[shard.freeze().unwrap()]).unwrap();
    shard.installed(&done);
    for key in 0..5_000u32 {
        shard.insert(&[b"k".as_slice(), &key.to_be_bytes()].concat(), &[1; 200]);
    }
    shard.set_applied(Index(2), Term(1));
    let frozen = shard.freeze().unwrap();
    disk.set_full(true);
    for _ in 0..3 {
        let error = store.checkpoint(std::slice::from_ref(&frozen)).unwrap_err();
        assert_eq!(error.kind(), Kind::Overloaded, "{error}");
    }
    assert_eq!(shard.get(b"a").unwrap().as_deref(), Some(&b"1"[..]), "readable while the disk is full");
    shard.abandoned(frozen);
    shard.delete(&[b"k".as_slice(), &7u32.to_be_bytes()].concat());
    shard.set_applied(Index(3), Term(1));
    disk.set_full(false);
    let frozen = shard.freeze().unwrap();
    let done = store.checkpoint(&[frozen]).unwrap();
    shard.installed(&done);
    drop((shard, store));
    let state = state(&open(&disk).unwrap()).unwrap();
    let (meta, rows) = &state[&ShardId(1)];
    assert_eq!(rows.len(), 5_000);
    assert_eq!(meta.applied, Index(3));
}

#[test]
fn the_space_of_deleted_rows_is_used_by_the_very_next_checkpoint() {
    let disk = MemoryDisk::default();
    let store = open(&disk).unwrap();
    let mut shard = store.shard(ShardId(1)).unwrap();
    let [first, _, second] = [true, false, true].map(|fills| {
        for key in 0..200u8 {
            if fills { shard.put(&[key], &[1; 60_000]) } else { shard.delete(&[key]) }
        }
        let done = store.checkpoint(&[shard.freeze().unwrap()]).unwrap();
        shard.installed(&done);
        // The file is longer than the space that it takes, so we count the blocks that were written.
        disk.read(BASE.as_ref()).unwrap().chunks(4096).filter(|block| *block != [0; 4096]).count()
    });
    assert!(second < first * 3 / 2, "the file has grown from {first} to {second} blocks");
}

#[test]
fn a_failed_sync_is_internal_and_stays_so() {
    let disk = MemoryDisk::default();
    let store = open(&disk).unwrap();
    let mut shard = store.shard(ShardId(1)).unwrap();
    shard.insert(b"a", b"1");
    let frozen = shard.freeze().unwrap();
    disk.fail_nth(Op::Sync, 1);
    let error = store.checkpoint(std::slice::from_ref(&frozen)).unwrap_err();
    assert!(matches!(error, Error::SyncFailed { .. }), "{error}");
    let again = store.checkpoint(&[frozen]).unwrap_err();
    assert_eq!(again.kind(), Kind::Internal, "a failed sync is never retried: {again}");
}

#[test]
fn a_newer_container_is_refused_by_name() {
    use xxhash_rust::xxh3::xxh3_64;
    let disk = MemoryDisk::default();
    drop(open(&disk).unwrap());
    let mut bytes = disk.read(Path::new(BASE)).unwrap();
    bytes[8] = 2;
    let check = xxh3_64(&bytes[..16]);
    bytes[16..24].copy_from_slice(&check.to_le_bytes());
    disk.write(Path::new(BASE), &bytes).unwrap();
    let error = open(&disk).err().unwrap();
    assert!(matches!(error, Error::NewerFormat { found: 2, supported: 1, .. }), "{error}");
}

#[test]
fn the_container_and_a_row_have_their_golden_bytes() {
    let disk = MemoryDisk::default();
    let store = open(&disk).unwrap();
    let mut shard = store.shard(ShardId(0x0102_0304)).unwrap();
    shard.insert(b"key", b"golden value");
    let done = store.checkpoint(&[shard.freeze().unwrap()]).unwrap();
    shard.installed(&done);
    let bytes = disk.read(Path::new(BASE)).unwrap();
    assert_eq!(&bytes[..16], b"z4 base\n\x01\0\0\0\0\x10\0\0");
    assert_eq!(&bytes[4096..4105], b"redb\x1A\x0A\xA9\x0D\x0A");
    assert_eq!(bytes[4096..4096 + 328], bytes[4096 + 2048..4096 + 2048 + 328], "two copies of the header");
    let row = b"\x01\x02\x03\x04keygolden value";
    assert!(bytes.windows(row.len()).any(|at| at == row), "the row lies as it is, key and value unchanged");
}

#[test]
fn two_crashes_in_a_row_cannot_tear_both_copies_of_the_header() {
    const FIRST: std::ops::Range<usize> = 4096..4096 + 328;
    const SECOND: u64 = 4096 + 2048;
    let disk = MemoryDisk::default();
    let expected = filled(&disk);
    disk.rot(BASE.as_ref(), SECOND).unwrap();
    let before = disk.read(BASE.as_ref()).unwrap();
    // The second crash comes when the restarted store writes the first copy for the first time.
    let mut attempts = (1..100).filter_map(|calls| {
        let restarted = disk.copy(0);
        restarted.copy_at_change(calls);
        drop(open(&restarted));
        restarted.take_copy()?.read(BASE.as_ref()).ok()
    });
    let mut torn = attempts.find(|bytes| bytes[FIRST] != before[FIRST]).expect("opening writes the header");
    torn[FIRST.start] ^= 1;
    disk.write(BASE.as_ref(), &torn).unwrap();
    assert_eq!(read_all(&disk).unwrap(), expected);
}
