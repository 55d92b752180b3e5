//! Compares the store with a plain map, under random changes, freezes, checkpoints, failures and views.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::support::rows;
use z4_env::{MemoryDisk, Rng, SeededRng};
use z4_store::{CompletedCheckpoint, Config, FrozenChanges, ReadView, ShardStore, Store};
use z4_types::{ErrorKind, Index, ShardId, Term};

type Map = BTreeMap<Vec<u8>, Vec<u8>>;

/// Returns a random key. There are few different ones, so that keys are written again. Some are too long to be
/// stored in the tree node.
fn key(rng: &mut SeededRng) -> Vec<u8> {
    let mut key = vec![b'a' + rng.below(3) as u8, rng.below(40) as u8];
    if rng.chance(1, 5) {
        key.resize(60, rng.below(3) as u8);
    }
    key
}

fn value(rng: &mut SeededRng) -> Vec<u8> {
    let len = [0, 3, 22, 23, 300, 5_000][rng.below(6) as usize];
    vec![rng.below(256) as u8; len]
}

struct Replica {
    store: ShardStore,
    model: Map,
    frozen: Option<FrozenChanges>,
    views: Vec<(ReadView, Map, Index)>,
    /// A store that gets the same changes but never writes a checkpoint. Its digest must be the same.
    shadow: ShardStore,
    applied: u64,
}

impl Replica {
    fn step(&mut self, rng: &mut SeededRng) {
        let at = key(rng);
        match rng.below(100) {
            0..35 if !self.model.contains_key(&at) => {
                let value = value(rng);
                self.store.insert(&at, &value);
                self.shadow.insert(&at, &value);
                self.model.insert(at, value);
            }
            0..55 => {
                let value = value(rng);
                self.store.put(&at, &value);
                self.shadow.put(&at, &value);
                self.model.insert(at, value);
            }
            55..75 => {
                self.store.delete(&at);
                self.shadow.delete(&at);
                self.model.remove(&at);
            }
            75..78 => {
                // Take from the head and look again, as a consumer does.
                for _ in 0..rng.below(20) {
                    let mut head = None;
                    self.store
                        .scan(b"a", b"d", &mut |key, _| {
                            head = Some(key.to_vec());
                            false
                        })
                        .unwrap();
                    assert_eq!(head.as_ref(), self.model.keys().next());
                    let Some(head) = head else { break };
                    self.store.delete(&head);
                    self.shadow.delete(&head);
                    self.model.remove(&head);
                }
            }
            78..85 => {
                self.applied += 1;
                self.store.set_applied(Index(self.applied), Term(1));
                self.shadow.set_applied(Index(self.applied), Term(1));
            }
            85..92 => self.read(rng),
            92..95 if self.views.len() < 3 => {
                let view = self.store.view().unwrap();
                self.views.push((view, self.model.clone(), Index(self.applied)));
            }
            _ => {
                if !self.views.is_empty() {
                    self.check_view(rng.below(self.views.len() as u64) as usize);
                }
            }
        }
        assert_eq!(self.store.digest(), self.shadow.digest());
    }

    fn read(&mut self, rng: &mut SeededRng) {
        let at = key(rng);
        assert_eq!(self.store.get(&at).unwrap().as_deref(), self.model.get(&at).map(Vec::as_slice));
        let (from, to) = (key(rng), key(rng));
        let limit = if rng.chance(1, 2) { 3 } else { usize::MAX };
        let mut seen = Vec::new();
        self.store
            .scan(&from, &to, &mut |key, value| {
                seen.push((key.to_vec(), value.to_vec()));
                seen.len() < limit
            })
            .unwrap();
        let expected: Vec<_> = self
            .model
            .iter()
            .filter(|(key, _)| **key >= from && **key < to)
            .take(limit)
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect();
        assert_eq!(seen, expected);
        let mut keys: Vec<Vec<u8>> = (0..rng.below(30)).map(|_| key(rng)).collect();
        keys.sort();
        let slices: Vec<&[u8]> = keys.iter().map(Vec::as_slice).collect();
        let mut found = vec![None; keys.len()];
        self.store.get_many(&slices, &mut |at, value| found[at] = Some(value.to_vec())).unwrap();
        let expected: Vec<_> = keys.iter().map(|key| self.model.get(key).cloned()).collect();
        assert_eq!(found, expected);
    }

    fn check_view(&mut self, nth: usize) {
        let (view, model, applied) = self.views.swap_remove(nth);
        assert_eq!(rows(|from, to, visit| view.scan(from, to, visit)).unwrap(), model);
        assert_eq!(view.meta().applied, applied);
        let _pinned = view.pin(&model.keys().step_by(2).collect::<Vec<_>>(), usize::MAX).unwrap();
        for (key, value) in &model {
            assert_eq!(view.get(key).unwrap().as_deref(), Some(value.as_slice()));
        }
    }
}

fn checkpoint(store: &Store, disk: &MemoryDisk, shards: &mut [Replica], rng: &mut SeededRng) {
    for shard in shards.iter_mut() {
        if rng.chance(3, 4) {
            shard.frozen = shard.store.freeze();
        }
    }
    // Writers continue while the view is read.
    for _ in 0..rng.below(60) {
        let shard = rng.below(shards.len() as u64) as usize;
        shards[shard].step(rng);
    }
    let frozen: Vec<FrozenChanges> = shards.iter().filter_map(|shard| shard.frozen.clone()).collect();
    disk.set_full(rng.chance(1, 4));
    let result = store.checkpoint(&frozen);
    while rng.chance(2, 3) && store.maintain().unwrap() {}
    disk.set_full(false);
    for _ in 0..rng.below(30) {
        let shard = rng.below(shards.len() as u64) as usize;
        shards[shard].step(rng);
    }
    match result {
        Ok(done) => installed(shards, &done),
        Err(error) => {
            assert_eq!(error.kind(), ErrorKind::Overloaded, "{error}");
            for shard in shards {
                if let Some(frozen) = shard.frozen.take() {
                    shard.store.abandoned(frozen);
                }
            }
        }
    }
}

fn installed(shards: &mut [Replica], done: &CompletedCheckpoint) {
    for shard in shards {
        shard.store.installed(done);
        shard.frozen = None;
    }
}

fn history(seed: u64) -> Vec<u64> {
    let mut rng = SeededRng::new(seed);
    let disk = MemoryDisk::default();
    let open = || {
        let config =
            Config { cache_bytes: 16 << 10, section_bytes: 128 << (seed % 10), ..Config::new("/data") };
        let store = Store::open(Arc::new(disk.clone()), config).unwrap();
        store.compress_if(move || !seed.is_multiple_of(3));
        store
    };
    let mut store = open();
    let shadows = Store::open(Arc::new(MemoryDisk::default()), Config::new("/shadow")).unwrap();
    let mut shards: Vec<Replica> = (0..3)
        .map(|id| Replica {
            store: store.shard(ShardId(id)).unwrap(),
            model: Map::new(),
            frozen: None,
            views: Vec::new(),
            shadow: shadows.shard(ShardId(id)).unwrap(),
            applied: 0,
        })
        .collect();
    for _ in 0..12 {
        for _ in 0..rng.below(250) {
            let shard = rng.below(shards.len() as u64) as usize;
            shards[shard].step(&mut rng);
        }
        checkpoint(&store, &disk, &mut shards, &mut rng);
        for shard in &shards {
            assert_eq!(rows(|from, to, visit| shard.store.scan(from, to, visit)).unwrap(), shard.model);
        }
        if rng.chance(1, 6) {
            // A clean restart: freeze everything, write it, and open the store again.
            let frozen: Vec<FrozenChanges> =
                shards.iter_mut().filter_map(|shard| shard.store.freeze()).collect();
            let done = store.checkpoint(&frozen).unwrap();
            installed(&mut shards, &done);
            let metas: Vec<_> = shards.iter().map(|shard| shard.store.meta().clone()).collect();
            let kept: Vec<_> = shards
                .into_iter()
                .map(|shard| (shard.store.id(), shard.model, shard.shadow, shard.applied))
                .collect();
            drop(store);
            store = open();
            shards = kept
                .into_iter()
                .map(|(id, model, shadow, applied)| Replica {
                    store: store.shard(id).unwrap(),
                    model,
                    frozen: None,
                    views: Vec::new(),
                    shadow,
                    applied,
                })
                .collect();
            for (shard, meta) in shards.iter().zip(metas) {
                assert_eq!(*shard.store.meta(), meta);
                assert_eq!(rows(|from, to, visit| shard.store.scan(from, to, visit)).unwrap(), shard.model);
            }
        }
    }
    let live: usize = shards.iter().map(|shard| shard.store.bytes() + shard.store.frozen_bytes()).sum();
    assert!(live < 100 << 20);
    shards.iter().map(|shard| shard.store.digest()).collect()
}

#[test]
fn the_store_equals_a_naive_map_under_any_history() {
    for seed in 0..60 {
        history(seed);
    }
}

#[test]
fn the_same_history_has_the_same_digest() {
    assert_eq!(history(1_000), history(1_000));
    assert_ne!(history(1_000), history(1_001));
}

#[test]
fn deleting_a_shard_removes_its_rows_and_nothing_else() {
    let disk = MemoryDisk::default();
    let store = Store::open(Arc::new(disk), Config::new("/data")).unwrap();
    let mut frozen = Vec::new();
    for id in [1, 2, u32::MAX] {
        let mut shard = store.shard(ShardId(id)).unwrap();
        for key in 0..500u32 {
            shard.insert(&key.to_be_bytes(), &[id as u8; 50]);
        }
        shard.set_applied(Index(9), Term(2));
        frozen.extend(shard.freeze());
    }
    assert_eq!(store.checkpoint(&frozen).unwrap().rows(), 1_500);
    let before = store.base_bytes().live;
    store.delete_shard(ShardId(2)).unwrap();
    assert_eq!(store.shards().unwrap().keys().copied().collect::<Vec<_>>(), [ShardId(1), ShardId(u32::MAX)]);
    assert_eq!(store.base_bytes().live, before / 3 * 2);
    for (id, expected) in [(1, 500), (2, 0), (u32::MAX, 500)] {
        let shard = store.shard(ShardId(id)).unwrap();
        assert_eq!(rows(|from, to, visit| shard.scan(from, to, visit)).unwrap().len(), expected);
    }
    store.delete_shard(ShardId(u32::MAX)).unwrap();
    assert_eq!(store.shards().unwrap().len(), 1);
}

#[test]
fn an_unchanged_shard_has_nothing_to_freeze_and_annihilated_rows_cost_the_base_nothing() {
    let store = Store::open(Arc::new(MemoryDisk::default()), Config::new("/data")).unwrap();
    let mut shard = store.shard(ShardId(1)).unwrap();
    assert!(shard.freeze().is_none());
    shard.insert(b"a", b"1");
    // The view puts the fresh row into a layer of its own. Deleting the row must leave nothing behind all the same.
    let view = shard.view().unwrap();
    shard.delete(b"a");
    shard.set_applied(Index(1), Term(1));
    let frozen = shard.freeze().unwrap();
    let done = store.checkpoint(&[frozen]).unwrap();
    assert_eq!(done.rows(), 0);
    shard.installed(&done);
    assert_eq!(store.shards().unwrap()[&ShardId(1)].applied, Index(1));
    assert_eq!(view.get(b"a").unwrap().as_deref(), Some(&b"1"[..]));
    assert_eq!(shard.get(b"a").unwrap(), None);
    assert_eq!((shard.bytes(), shard.frozen_bytes()), (0, 0));
    assert!(shard.freeze().is_none());
}

#[test]
fn values_cross_threads_as_the_drivers_need() {
    fn send<T: Send>() {}
    fn sync<T: Sync>() {}
    send::<ShardStore>();
    send::<ReadView>();
    send::<FrozenChanges>();
    send::<CompletedCheckpoint>();
    sync::<CompletedCheckpoint>();
    send::<Store>();
    sync::<Store>();
}
