//! Counts the round trips to a disk on which nothing is cached.

use std::collections::BTreeSet;
use std::io::Result;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use z4_env::{DirLock, Disk, File, FilesystemSpace, MemoryDisk, OpenMode};
use z4_store::{Config, ShardStore, Store};
use z4_types::ShardId;

/// One round trip brings all blocks that were asked for before it.
#[derive(Default)]
struct Trips {
    count: usize,
    asked: BTreeSet<(PathBuf, u64)>,
    arrived: BTreeSet<(PathBuf, u64)>,
}

struct FarDisk(MemoryDisk, Arc<Mutex<Trips>>);
struct FarFile(Arc<dyn File>, Arc<Mutex<Trips>>, PathBuf);

#[rustfmt::skip]
impl Disk for FarDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> Result<Arc<dyn File>> {
        Ok(Arc::new(FarFile(self.0.open(path, mode)?, Arc::clone(&self.1), path.into())))
    }
    fn create_dir_all(&self, path: &Path) -> Result<()> { self.0.create_dir_all(path) }
    fn list(&self, dir: &Path) -> Result<Vec<String>> { self.0.list(dir) }
    fn rename(&self, from: &Path, to: &Path) -> Result<()> { self.0.rename(from, to) }
    fn remove(&self, path: &Path) -> Result<()> { self.0.remove(path) }
    fn sync_dir(&self, dir: &Path) -> Result<()> { self.0.sync_dir(dir) }
    fn exists(&self, path: &Path) -> Result<bool> { self.0.exists(path) }
    fn space(&self, path: &Path) -> Result<FilesystemSpace> { self.0.space(path) }
    fn lock_dir(&self, dir: &Path) -> Result<Box<dyn DirLock>> { self.0.lock_dir(dir) }
}

#[rustfmt::skip]
impl File for FarFile {
    fn read_ahead(&self, offset: u64, _: u64) {
        let asked = &mut self.1.lock().asked;
        asked.insert((self.2.clone(), offset));
        assert!(asked.len() <= 16, "the log would have to wait behind all of them");
    }
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> Result<()> {
        let Trips { count, asked, arrived } = &mut *self.1.lock();
        if !arrived.contains(&(self.2.clone(), offset)) {
            *count += 1;
            arrived.append(asked);
        }
        self.0.read_exact_at(buffer, offset)
    }
    fn write_all_at(&self, data: &[u8], offset: u64) -> Result<()> { self.0.write_all_at(data, offset) }
    fn sync_data(&self) -> Result<()> { self.0.sync_data() }
    fn len(&self) -> Result<u64> { self.0.len() }
    fn set_len(&self, len: u64) -> Result<()> { self.0.set_len(len) }
}

/// Returns the round trips of `read` for scattered keys, in a shard with three runs.
fn trips(read: impl Fn(&ShardStore, &[&[u8]])) -> usize {
    let trips = Arc::<Mutex<Trips>>::default();
    let store =
        Store::open(Arc::new(FarDisk(MemoryDisk::default(), Arc::clone(&trips))), Config::new("/data"))
            .unwrap();
    let mut shard = store.shard(ShardId(1)).unwrap();
    for run in 0..3 {
        (run..30_000_u32).step_by(3).for_each(|number| shard.insert(&number.to_be_bytes(), &[1; 200]));
        let done = store.checkpoint(shard.freeze().as_slice()).unwrap();
        shard.installed(&done);
    }

    store.scrub(&mut |_| true);
    assert!(!shard.is_cold(), "only lookups count");
    (0..10_u32).for_each(|number| drop(shard.get(&(number * 1_000).to_be_bytes())));
    assert!(shard.is_cold());

    trips.lock().count = 0;
    let keys = Vec::from_iter((0..30_000).step_by(100).map(u32::to_be_bytes));
    read(&shard, &Vec::from_iter(keys.iter().map(|key| &key[..])));

    assert!((0..300).all(|_| store.check_reads()) && !shard.is_cold(), "it does not stay cold");
    trips.lock().count
}

#[test]
fn scattered_rows_share_their_round_trips() {
    let alone = trips(|shard, keys| assert!(keys.iter().all(|key| shard.get(key).unwrap().is_some())));
    let together = trips(|shard, keys| shard.get_many(keys, &mut |_, _| {}).unwrap());
    assert!(together * 8 < alone, "{together} against {alone}");
}

#[test]
fn scattered_scans_share_their_round_trips() {
    let scan = |shard: &ShardStore, keys: &[&[u8]]| {
        keys.iter().for_each(|key| shard.scan(key, b"z", &mut |_, _| false).unwrap());
    };
    let together = trips(|shard, keys| {
        shard.prepare_scans(keys);
        scan(shard, keys);
    });
    assert!(together * 8 < trips(scan), "{together}");
}
