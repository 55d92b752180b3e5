//! Installing a snapshot replaces all rows of a shard at once, even if something fails or a checkpoint is under way.

use std::assert_matches;

use crate::support::lose_power;
use crate::support::replica::{
    LONG, Replica, SHARD, chunks, content, filled, leader, open, stage_all, state,
};
use z4_env::{Disk, MemoryDisk, Rng, SeededRng};
use z4_store::{Error, FrozenChanges, ShardMeta, SnapshotReader};
use z4_types::{ErrorKind, ShardId};

#[test]
fn a_crash_at_any_point_of_an_install_leaves_all_old_or_all_new() {
    let (mut old, mut new) = (0, 0);
    for seed in 0..8 {
        let (_leader, mut shard) = leader(seed, 3_000);
        let mut reader = SnapshotReader::new(shard.store.view().unwrap());
        let stream = reader.stream();
        let (full, before) = filled(seed, 3_000);
        drop(stage_all(&open(&full), &mut reader));
        let mut after = before.clone();
        after.insert(SHARD, (shard.store.meta().clone(), shard.model.clone()));
        let mut rng = SeededRng::new(seed);
        for calls in 1.. {
            let disk = full.copy(rng.next_u64());
            let store = open(&disk);
            // The file is already complete.
            let staged = store.stage(SHARD, stream).unwrap().finish().unwrap();
            disk.crash_at_change(calls);
            let installed = store.install(&staged);
            let (died, promised) = (!disk.is_up(), installed.is_ok());
            drop((staged, store));
            lose_power(&disk);
            let store = open(&disk);
            let found = state(&store);
            if found == after {
                new += 1;
            } else {
                assert!(!promised, "seed {seed}, call {calls}: an acknowledged install is durable");
                assert!(found == before, "seed {seed}, call {calls}");
                old += 1;
            }
            // Whatever is left of the staging file is either used or removed.
            let staging = store.stage(SHARD, stream).unwrap();
            assert!(staging.is_complete() || staging.next_number() == 0);
            drop(staging);
            store.discard_staging().unwrap();
            assert!(disk.list("/data/snapshots".as_ref()).unwrap().is_empty());
            if !died {
                assert!(promised);
                break;
            }
        }
    }
    assert!(old > 50 && new > 15, "{old} old, {new} new");
}

#[test]
fn a_full_disk_gives_the_space_back_while_staging_and_lets_an_install_be_repeated() {
    let (_leader, mut shard) = leader(3, LONG);
    let mut reader = SnapshotReader::new(shard.store.view().unwrap());
    let (disk, before) = filled(4, LONG);
    let store = open(&disk);
    let mut staging = store.stage(SHARD, reader.stream()).unwrap();
    staging.append(&reader.next_chunk().unwrap().unwrap()).unwrap();
    disk.set_full(true);
    let error = staging.append(&reader.next_chunk().unwrap().unwrap()).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Overloaded, "{error}");
    assert!(disk.list("/data/snapshots".as_ref()).unwrap().is_empty());
    assert_eq!(staging.next_number(), 0);
    disk.set_full(false);
    reader.seek(0).unwrap();
    for chunk in chunks(&mut reader) {
        staging.append(&chunk).unwrap();
    }
    let staged = staging.finish().unwrap();
    let mut follower = store.shard(SHARD).unwrap();
    follower.put(b"of before", b"1");
    disk.set_full(true);
    for _ in 0..2 {
        assert_eq!(store.install(&staged).unwrap_err().kind(), ErrorKind::Overloaded);
    }
    disk.set_full(false);
    assert!(state(&store) == before);
    store.install(&staged).unwrap();
    follower.reset_to_base().unwrap();
    assert_eq!(follower.meta(), shard.store.meta());
    assert!(content(&follower) == shard.model);
}

#[test]
fn a_damaged_staging_file_is_refused_and_the_shard_goes_on_as_it_was() {
    let (_leader, mut shard) = leader(4, LONG);
    let mut reader = SnapshotReader::new(shard.store.view().unwrap());
    let (disk, before) = filled(5, LONG);
    let store = open(&disk);
    let staged = stage_all(&store, &mut reader);
    let mut follower = Replica::new(&store, SHARD);
    follower.change(&mut SeededRng::new(9), 20);
    let name = disk.list("/data/snapshots".as_ref()).unwrap().remove(0);
    let path = std::path::Path::new("/data/snapshots").join(name);
    disk.rot(&path, disk.read(&path).unwrap().len() as u64 / 2).unwrap();
    assert_matches!(store.install(&staged), Err(Error::ChunkRefused { .. }));
    assert!(state(&store) == before);
    follower.checkpoint(&store);
    assert!(state(&store)[&SHARD].1 == follower.model);
    // When it is opened again, it is cut off before the damage.
    let staging = store.stage(SHARD, reader.stream()).unwrap();
    assert!(!staging.is_complete() && staging.next_number() > 0);
}

#[test]
fn what_was_frozen_before_an_install_or_a_removal_is_never_written_after_it() {
    let (_leader, mut shard) = leader(5, LONG);
    let (meta, model) = (shard.store.meta().clone(), shard.model.clone());
    let (disk, before) = filled(6, LONG);
    let store = open(&disk);
    let mut rng = SeededRng::new(1);
    let (mut follower, mut other) = (Replica::new(&store, SHARD), Replica::new(&store, ShardId(1)));
    follower.change(&mut rng, 20);
    other.change(&mut rng, 20);
    let sets = [follower.store.freeze().unwrap(), other.store.freeze().unwrap()];
    store.install(&stage_all(&store, &mut SnapshotReader::new(shard.store.view().unwrap()))).unwrap();
    follower.store.reset_to_base().unwrap();
    let done = store.checkpoint(&sets).unwrap();
    assert_eq!(done.frozen().iter().map(FrozenChanges::shard).collect::<Vec<_>>(), [ShardId(1)]);
    follower.store.installed(&done);
    other.store.installed(&done);
    assert_eq!(follower.store.meta(), &meta);
    assert!(content(&follower.store) == model);
    assert!(content(&other.store) == other.model);
    // The same with a checkpoint that failed.
    follower.model = model;
    follower.change(&mut rng, 5);
    let set = follower.store.freeze().unwrap();
    store.delete_shard(SHARD).unwrap();
    follower.store.reset_to_base().unwrap();
    follower.store.abandoned(set.clone());
    assert_eq!(follower.store.meta(), &ShardMeta::default());
    assert!(content(&follower.store).is_empty());
    // Now without a store to tell: the shard was deleted while its checkpoint is still under way.
    drop(follower);
    assert_eq!(store.checkpoint(&[set]).unwrap().frozen().len(), 0);
    assert_eq!(store.shards().unwrap().keys().copied().collect::<Vec<_>>(), [ShardId(1), ShardId(3)]);
    assert!(state(&store)[&ShardId(3)] == before[&ShardId(3)]);
    // A new replica of the shard starts empty and is written as usual.
    let mut anew = Replica::new(&store, SHARD);
    anew.change(&mut rng, 5);
    anew.checkpoint(&store);
    drop((anew.store, other));
    drop(store);
    assert!(state(&open(&disk))[&SHARD].1 == anew.model);
}

#[test]
#[should_panic(expected = "resetting would lose changes")]
fn a_store_whose_rows_nobody_replaced_is_not_reset() {
    let store = open(&MemoryDisk::default());
    let _ = store.shard(SHARD).unwrap().reset_to_base();
}
