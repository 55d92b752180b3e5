//! Tests what survives a crash, a full disk, a failed sync and damaged bytes.

use std::assert_matches;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use crate::support::{lose_power, rows};
use z4_env::disk::DiskOp;
use z4_env::{Disk, MemoryDisk, Rng, SeededRng};
use z4_store::{Config, Error, MergeStep, PreparedMerge, ShardMeta, ShardStore, Store};
use z4_types::{ErrorKind, Index, ShardId, Term};

const BASE: &str = "/data/base";

const MANIFEST: &str = "/data/base/MANIFEST";

type State = BTreeMap<ShardId, (ShardMeta, BTreeMap<Vec<u8>, Vec<u8>>)>;

fn config() -> Config {
    Config { cache_bytes: 1 << 20, section_bytes: 16 << 10, ..Config::new("/data") }
}

fn open(disk: &MemoryDisk) -> Result<Store, Error> {
    // Every second run is compressed, so that each fault meets both kinds.
    let store = Store::open(Arc::new(disk.clone()), config())?;
    let compresses = AtomicBool::new(false);
    store.compress_if(move || compresses.fetch_not(Relaxed));
    Ok(store)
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

/// Commits the merge that is under way, and prepares another one.
fn overlap_next_checkpoint(store: &Store, merge: Option<PreparedMerge>) -> Option<PreparedMerge> {
    if let Some(merge) = merge {
        store.commit_merge(merge).ok()?;
    }
    let Ok(MergeStep::Prepared(next)) = store.prepare_merge() else { return None };
    Some(next)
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
            disk.crash_at_change(1 + rng.below(if early { 12 } else { 300 }));
            let mut underway: Option<State> = None;
            if let Ok(store) = open(&disk) {
                assert_eq!(state(&store).unwrap(), expected, "seed {seed}");
                let mut shards: Vec<_> = (0..2).map(|id| store.shard(ShardId(id)).unwrap()).collect();
                let mut models: Vec<_> = (0..2u32)
                    .map(|id| expected.get(&ShardId(id)).map(|(_, rows)| rows.clone()).unwrap_or_default())
                    .collect();
                let mut merge = None;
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
                            // If the power fails in a merge, the next checkpoint fails too.
                            if seed < 150 {
                                while store.maintain() == Ok(true) {}
                            } else {
                                merge = overlap_next_checkpoint(&store, merge);
                            }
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

/// Opens a base that may be damaged, and reads all of it.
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
fn a_changed_swapped_cut_or_zeroed_part_is_reported_or_harmless() {
    let disk = MemoryDisk::default();
    let expected = filled(&disk);
    let mut rng = SeededRng::new(11);
    let (mut reported, mut harmless) = (0, 0);
    for nth in 0..1_500 {
        let (copy, files) = (disk.copy(nth), disk.files());
        let path = &files[rng.below(files.len() as u64) as usize].0;
        let mut bytes = disk.read(path).unwrap();
        let length = bytes.len().min(512);
        let [a, b] = [(); 2].map(|()| rng.below((bytes.len() - length + 1) as u64) as usize);
        match nth % 8 {
            0 => bytes.copy_within(a..a + length, b),
            1 => bytes[a..a + length].fill(0),
            2 => bytes.truncate(a),
            3 => bytes.extend_from_within(..a),
            _ => bytes[a + rng.below(length as u64) as usize] ^= 1 << rng.below(8),
        }
        copy.write(path, &bytes).unwrap();
        match read_all(&copy) {
            Ok(state) => {
                assert!(state == expected, "round {nth}");
                harmless += 1;
            }
            Err(error) => {
                assert_eq!(error.kind(), ErrorKind::Corrupt, "round {nth}: {error}");
                assert!(error.to_string().starts_with(path.to_str().unwrap()), "{error}");
                reported += 1;
            }
        }
    }
    assert!(reported > 300 && harmless > 0, "{reported} reported, {harmless} harmless");
}

#[test]
fn a_missing_file_is_reported_and_nothing_else_is_removed() {
    let disk = MemoryDisk::default();
    filled(&disk);
    for (path, _) in disk.files() {
        let copy = disk.copy(0);
        copy.remove(&path).unwrap();
        let (found, is_run) = (state(&open(&copy).unwrap()), |path: &Path| path.extension().is_some());
        if is_run(&path) {
            assert_matches!(found, Err(Error::Corrupt { file, .. }) if file == path);
        } else {
            assert_eq!(
                found.unwrap(),
                state(&open(&disk.copy(0)).unwrap()).unwrap(),
                "the manifest has a copy"
            );
        }
        assert!(
            disk.files().iter().all(|file| file.0 == path || !is_run(&file.0) || copy.files().contains(file))
        );
    }
}

#[test]
fn a_flipped_bit_in_one_copy_of_the_manifest_is_harmless() {
    let disk = MemoryDisk::default();
    let expected = filled(&disk);
    let length = disk.read(MANIFEST.as_ref()).unwrap().len() as u64;
    for at in (0..24).chain((24..length).step_by(499)) {
        let copy = disk.copy(at);
        copy.rot(MANIFEST.as_ref(), at).unwrap();
        assert!(state(&open(&copy).unwrap()).unwrap() == expected, "byte {at}");
    }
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
        assert_eq!(error.kind(), ErrorKind::Overloaded, "{error}");
    }
    assert_eq!(disk.list(BASE.as_ref()).unwrap().len(), 3, "the manifest, its copy, and the first file");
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
fn a_failed_sync_is_internal_and_stays_so() {
    let disk = MemoryDisk::default();
    let store = open(&disk).unwrap();
    let mut shard = store.shard(ShardId(1)).unwrap();
    shard.insert(b"a", b"1");
    let frozen = shard.freeze().unwrap();
    disk.fail_nth(DiskOp::Sync, 1);
    let error = store.checkpoint(std::slice::from_ref(&frozen)).unwrap_err();
    assert_matches!(error, Error::SyncFailed { .. });
    let again = store.checkpoint(&[frozen]).unwrap_err();
    assert_eq!(again.kind(), ErrorKind::Internal, "a failed sync is never retried: {again}");
}

#[test]
fn a_newer_base_is_refused_by_name() {
    use xxhash_rust::xxh3::xxh3_64;
    let disk = MemoryDisk::default();
    drop(open(&disk).unwrap());
    let mut bytes = b"z4 base\n\x04\0\0\0\0\0\0\0".to_vec();
    bytes.extend(xxh3_64(&bytes).to_le_bytes());
    disk.write(Path::new(MANIFEST), &bytes).unwrap();
    let error = open(&disk).err().unwrap();
    assert_matches!(error, Error::NewerFormat { found: 4, supported: 3, .. });
}

#[test]
fn the_manifest_and_a_run_have_their_golden_bytes() {
    let disk = MemoryDisk::default();
    let store = open(&disk).unwrap();
    let mut shard = store.shard(ShardId(7)).unwrap();
    shard.insert(b"key", b"value");
    shard.set_applied(Index(5), Term(6));
    store.checkpoint(&[shard.freeze().unwrap()]).unwrap();
    let run = disk.read(Path::new("/data/base/0000000000000001.runs")).unwrap();
    assert_eq!(&run[..20], b"keyvalue\x06\0\x10\0\x03\0\0\0\x01\0\0\0");
    let long = |fields: &[u64]| fields.iter().flat_map(|field| field.to_le_bytes()).collect::<Vec<_>>();
    let short = |fields: &[u32]| fields.iter().flat_map(|field| field.to_le_bytes()).collect::<Vec<_>>();
    let files = [long(&[3]), short(&[1]), long(&[1, 28])];
    let meta = [short(&[1, 7]), long(&[5, 6, shard.digest()]), short(&[0]), long(&[0, 0]), short(&[0])];
    let section = [short(&[1, 0, 1]), long(&[1, 0, 2, 28, 0]), short(&[28]), vec![0], long(&[12, 12, 0])];
    let body = [files.concat(), meta.concat(), section.concat(), b"\x03\0\0\0key".repeat(2)].concat();
    let mut copy = [b"z4 base\n".to_vec(), short(&[3, body.len() as u32]), body].concat();
    copy.extend(xxhash_rust::xxh3::xxh3_64(&copy).to_le_bytes());
    assert_eq!(disk.read(Path::new(MANIFEST)).unwrap(), copy);
}
