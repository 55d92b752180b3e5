//! Counts what the base writes and keeps: the cost of a row must not grow with the backlog, and space must come back.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use z4_env::{Disk as _, MemoryDisk, OpenMode, Rng, SeededRng};
use z4_store::{Config, ShardStore, Store};
use z4_types::ShardId;

const SHARD: ShardId = ShardId(1);
const SECTION_BYTES: u64 = 64 << 10;

/// A shard on a disk in memory, and a count of the bytes that were written.
struct Host {
    disk: MemoryDisk,
    store: Store,
    shard: ShardStore,
    seen: BTreeSet<PathBuf>,
    written: u64,
}

impl Host {
    fn new() -> Self {
        Self::with_cache(48 << 20)
    }

    fn with_cache(cache_bytes: usize) -> Self {
        let disk = MemoryDisk::default();
        let config = Config { section_bytes: SECTION_BYTES, cache_bytes, ..Config::new("/data") };
        let store = Store::open(Arc::new(disk.clone()), config).unwrap();
        Self { disk, shard: store.shard(SHARD).unwrap(), store, seen: BTreeSet::new(), written: 0 }
    }

    fn checkpoint(&mut self) {
        let done = self.store.checkpoint(self.shard.freeze().as_slice()).unwrap();
        self.shard.installed(&done);
    }

    /// Writes a checkpoint, and does all merges that are due.
    fn settle(&mut self) {
        self.checkpoint();
        loop {
            let new = self.disk.files().into_iter().filter(|(path, _)| self.seen.insert(path.clone()));
            self.written += new.map(|(_, bytes)| bytes).sum::<u64>();
            if !self.store.maintain().unwrap() {
                return;
            }
        }
    }

    /// Overwrites files with zeros, so that any read from them fails its checksum.
    fn zero(&self, files: impl IntoIterator<Item = (PathBuf, u64)>) {
        for (path, bytes) in files {
            self.disk
                .open(&path, OpenMode::Write)
                .unwrap()
                .write_all_at(&vec![0; bytes as usize], 0)
                .unwrap();
        }
    }

    fn add_timers(&mut self, numbers: std::ops::Range<u64>) {
        for number in numbers {
            let [body, schedule] = keys(number);
            self.shard.insert(&body, &[1; 200]);
            self.shard.insert(&schedule, &[2; 5]);
        }
    }
}

/// Returns the keys of a timer: that of its body ascends, and that in the schedule is random.
fn keys(number: u64) -> [Vec<u8>; 2] {
    let (id, due) = (number.to_be_bytes(), SeededRng::new(number).next_u64().to_be_bytes());
    [[&b"B"[..], &id].concat(), [&b"S"[..], &due, &id].concat()]
}

const TIMER_BYTES: u64 = 9 + 200 + 17 + 5;

#[test]
fn a_late_timer_is_written_hardly_more_often_than_an_early_one() {
    let mut host = Host::new();
    let mut by_tenth = Vec::new();
    for tenth in 0..10 {
        let before = host.written;
        for first in (tenth * 10_000..).step_by(500).take(20) {
            host.add_timers(first..first + 500);
            host.settle();
        }
        by_tenth.push((host.written - before) / 10_000);
    }
    assert!(by_tenth.iter().all(|bytes| *bytes < 2 * TIMER_BYTES), "{by_tenth:?}");
}

#[test]
fn the_space_of_deleted_rows_returns_wherever_they_were() {
    let oldest: fn(u64) -> bool = |number| number < 15_000;
    for is_deleted in [oldest, |number| number % 4 > 0, |number| number % 3 == 0, |_| true] {
        let mut host = Host::new();
        for first in (0..20_000).step_by(1_000) {
            host.add_timers(first..first + 1_000);
            host.settle();
        }
        let deleted: Vec<u64> = (0..20_000).filter(|number| is_deleted(*number)).collect();
        for some in deleted.chunks(700) {
            some.iter().flat_map(|number| keys(*number)).for_each(|key| host.shard.delete(&key));
            host.settle();
        }
        let (live, used) = ((20_000 - deleted.len() as u64) * TIMER_BYTES, host.disk.used_bytes());
        assert!(used <= live * 3 / 2 + 2 * SECTION_BYTES, "{used} bytes for {live}");
    }
}

#[test]
fn a_few_large_rows_among_many_small_ones_give_their_space_back() {
    let mut host = Host::new();
    let large = |key: &u16| key % 1_000 == 500;
    (0..10_000).for_each(|key: u16| {
        host.shard.insert(&key.to_be_bytes(), &vec![0; if large(&key) { 50_000 } else { 1 }])
    });
    host.settle();
    (0..10_000).filter(large).for_each(|key| host.shard.delete(&key.to_be_bytes()));
    host.settle();
    assert!(host.store.base_bytes().allocated < 200_000, "{:?}", host.store.base_bytes());
}

#[test]
fn a_deleted_shard_frees_its_files_as_soon_as_no_view_reads_them() {
    let mut host = Host::new();
    host.add_timers(0..5_000);
    host.settle();
    let (view, Host { disk, store, shard, .. }) = (host.shard.view().unwrap(), host);
    drop(shard);
    store.delete_shard(SHARD).unwrap();
    assert_eq!((disk.files().len(), view.get(&keys(7)[0]).unwrap().map(|body| body.len())), (2, Some(200)));
    drop(view);
    store.maintain().unwrap();

    assert!(disk.used_bytes() <= 2 * 4096, "{}", disk.used_bytes());
}

#[test]
fn checkpoints_merge_by_themselves_if_nobody_else_does() {
    let mut host = Host::new();
    for round in 0..200u8 {
        host.shard.put(b"counter", &[round]);
        host.checkpoint();
    }
    assert!(host.disk.files().len() < 30, "{:?}", host.disk);
}

#[test]
fn long_keys_that_differ_only_at_their_ends_are_all_found() {
    let mut host = Host::new();
    let key = |number: u64| [&[7; 3_000][..], &(number * 7 % 100).to_be_bytes()].concat();
    for number in 0..100 {
        host.shard.insert(&key(number), &[]);
        host.settle();
    }
    assert!((0..100).all(|number| host.shard.get(&key(number)).unwrap().is_some()));
}

#[test]
fn pinned_rows_are_read_without_the_disk_until_they_are_dropped_and_hide_no_change() {
    let mut host = Host::new();
    host.add_timers(0..5_000);
    host.settle();
    let (bodies, view) =
        ([100, 2_000, 4_000].map(|number| keys(number)[0].clone()), host.store.checkpointed(SHARD));
    let pinned = view.pin(&bodies, 500).unwrap();
    let old_files = host.disk.files();
    host.shard.put(&bodies[1], b"new");
    host.checkpoint();
    host.zero(old_files);
    let length = |key: &Vec<u8>| host.shard.get(key).ok().map(|body| body.unwrap().len());
    assert_eq!(bodies.each_ref().map(length), [Some(200), Some(3), None], "there is room for two");
    drop(pinned);
    assert_eq!(length(&bodies[0]), None);
}

#[test]
fn new_keys_rarely_need_the_disk_even_if_the_filters_are_larger_than_the_cache_of_blocks() {
    let mut host = Host::with_cache(80 << 10);
    for first in (0..40_000).step_by(2_000) {
        host.add_timers(first..first + 2_000);
        host.settle();
    }
    let get = |number, row: usize| host.shard.get(&keys(number)[row]).map(|value| value.is_some());
    assert!((40_000..45_000).all(|number| get(number, 1) == Ok(false)));
    assert!((0..40_000).all(|number| get(number, 1) == Ok(true)));
    assert!((45_000..50_000).all(|number| get(number, 1) == Ok(false)));
    host.zero(host.disk.files());
    let from_disk = (50_000..60_000).filter(|number| get(*number, 1).is_err()).count();
    assert!(from_disk < 200, "{from_disk}");
}

#[test]
fn large_rows_are_compressed_only_if_that_is_allowed_and_pays() {
    let bytes = |may_compress: bool, letters: u64| {
        let mut host = Host::new();
        host.store.compress_if(move || may_compress);
        let mut rng = SeededRng::new(1);
        for number in 0..500_u32 {
            host.shard
                .insert(&number.to_be_bytes(), &Vec::from_iter((0..2_000).map(|_| rng.below(letters) as u8)));
        }
        host.settle();
        host.store.base_bytes()
    };

    let (plain, compressed) = (bytes(false, 4), bytes(true, 4));
    assert!(plain.allocated > 1_000_000 && compressed.allocated < 500_000, "{plain:?} {compressed:?}");
    assert!(
        compressed.live <= compressed.allocated,
        "the receiver of a snapshot asks for twice that much room"
    );
    assert!(bytes(true, 256).allocated <= plain.allocated);
}

/// Index blocks contain whole keys, so a run of long keys has many levels of large blocks.
#[test]
fn p10_a_scan_holds_few_keys_however_deep_the_index_is() {
    const KEY_BYTES: usize = 256 << 10;
    let config = Config { cache_bytes: 64 << 10, ..Config::new("/data") };
    let store = Store::open(Arc::new(MemoryDisk::default()), config).unwrap();
    let mut shard = store.shard(SHARD).unwrap();
    for number in 0..60 {
        shard.insert(&vec![number; KEY_BYTES], &[number]);
    }
    let done = store.checkpoint(shard.freeze().as_slice()).unwrap();
    shard.installed(&done);

    let mut values = Vec::with_capacity(60);
    let memory = allocation_counter::measure(|| {
        let mut visit = |_: &[u8], value: &[u8]| {
            values.push(value[0]);
            true
        };
        shard.scan(&[], &[255], &mut visit).unwrap();
    });
    assert_eq!(values, Vec::from_iter(0..60));
    assert!(memory.bytes_max < 6 * KEY_BYTES as u64, "{} bytes", memory.bytes_max);
}
