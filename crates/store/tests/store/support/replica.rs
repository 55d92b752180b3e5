//! Shards of leaders and followers for the snapshot tests, each next to a plain map with the same rows.

use std::collections::BTreeMap;
use std::sync::Arc;

use z4_env::{MemoryDisk, Rng, SeededRng};
use z4_store::{Config, FrozenChanges, ShardMeta, ShardStore, SnapshotReader, StagedSnapshot, Store};
use z4_types::{ShardId, Term};

use super::rows;

pub(crate) type Map = BTreeMap<Vec<u8>, Vec<u8>>;
pub(crate) type State = BTreeMap<ShardId, (ShardMeta, Map)>;

pub(crate) const SHARD: ShardId = ShardId(2);
/// Length of the longest values, bytes. A few of them fill a chunk of a snapshot.
pub(crate) const LONG: usize = 100_000;

pub(crate) fn open(disk: &MemoryDisk) -> Store {
    Store::open(
        Arc::new(disk.clone()),
        Config { cache_bytes: 1 << 20, section_bytes: 64 << 10, ..Config::new("/data") },
    )
    .unwrap()
}

pub(crate) fn content(shard: &ShardStore) -> Map {
    rows(|from, to, visit| shard.scan(from, to, visit)).unwrap()
}

pub(crate) fn state(store: &Store) -> State {
    let shards = store.shards().unwrap();
    shards.into_iter().map(|(id, meta)| (id, (meta, content(&store.shard(id).unwrap())))).collect()
}

/// The rows of a shard, and a plain map that must always contain the same.
pub(crate) struct Replica {
    pub(crate) store: ShardStore,
    pub(crate) model: Map,
    /// Length of the longest value, bytes.
    pub(crate) longest: usize,
}

impl Replica {
    pub(crate) fn new(store: &Store, id: ShardId) -> Self {
        let store = store.shard(id).unwrap();
        let model = content(&store);
        Self { store, model, longest: LONG }
    }

    pub(crate) fn change(&mut self, rng: &mut SeededRng, count: u64) {
        for _ in 0..count {
            // Includes keys that sort after any end that a careless scan may use.
            let mut key = vec![[b'a', 0, 255][rng.below(3) as usize], rng.below(100) as u8];
            if rng.chance(1, 10) {
                key = vec![255; rng.below(80) as usize];
            }
            if rng.chance(1, 3) {
                self.store.delete(&key);
                self.model.remove(&key);
            } else {
                let length = [0, 10, 300, self.longest / 3, self.longest][rng.below(5) as usize];
                let value = vec![rng.below(256) as u8; length];
                self.store.put(&key, &value);
                self.model.insert(key, value);
            }
        }
        self.store.set_applied(self.store.meta().applied.next(), Term(1 + rng.below(3)));
        self.store.set_conf(vec![rng.below(256) as u8; rng.below(9) as usize]);
    }

    pub(crate) fn checkpoint(&mut self, store: &Store) {
        let frozen: Vec<FrozenChanges> = self.store.freeze().into_iter().collect();
        self.store.installed(&store.checkpoint(&frozen).unwrap());
    }
}

/// Creates a disk with a base that has rows in three shards.
pub(crate) fn filled(seed: u64, longest: usize) -> (MemoryDisk, State) {
    let (disk, mut rng) = (MemoryDisk::new(seed), SeededRng::new(seed));
    let store = open(&disk);
    for id in [1, 2, 3] {
        let mut shard = Replica { longest, ..Replica::new(&store, ShardId(id)) };
        let count = 10 + rng.below(40);
        shard.change(&mut rng, count);
        shard.checkpoint(&store);
    }
    let state = state(&store);
    drop(store);
    (disk, state)
}

pub(crate) fn stage_all(store: &Store, reader: &mut SnapshotReader) -> StagedSnapshot {
    let mut staging = store.stage(SHARD, reader.stream()).unwrap();
    while let Some(chunk) = reader.next_chunk().unwrap() {
        staging.append(&chunk).unwrap();
    }
    staging.finish().unwrap()
}

pub(crate) fn chunks(reader: &mut SnapshotReader) -> Vec<Vec<u8>> {
    std::iter::from_fn(|| reader.next_chunk().unwrap()).collect()
}

pub(crate) fn leader(seed: u64, longest: usize) -> (Store, Replica) {
    let mut rng = SeededRng::new(1_000 + seed);
    let leader = open(&MemoryDisk::default());
    let mut shard = Replica { longest, ..Replica::new(&leader, SHARD) };
    shard.change(&mut rng, 120);
    shard.checkpoint(&leader);
    shard.change(&mut rng, 10);
    (leader, shard)
}
