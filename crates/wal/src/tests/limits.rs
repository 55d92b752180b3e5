//! Tests a full disk, failed syncs and sizes at their limits.

use std::assert_matches;

use z4_types::ErrorKind;

use super::*;

#[test]
fn a_full_disk_refuses_the_batch_and_nothing_else() {
    for spares in [false, true] {
        let disk = MemoryDisk::default();
        let (mut wal, _) = open(&disk, 8192).expect("a new log");
        let maker = wal.spare_maker();
        while spares && maker.make().expect("the disk is healthy") {}
        commit(&mut wal, &entries(1, 1, 2, 100));
        disk.set_capacity(Some(disk.used_bytes()));
        let mut next = 2;
        let error = loop {
            match wal.append(&entries(1, next, next + 1, 700)) {
                Ok(()) => wal.sync().expect("syncs need no space"),
                Err(error) => break error,
            }
            next += 1;
        };
        assert_eq!(error.kind(), ErrorKind::Overloaded, "{error}");
        assert!(wal.room() < 700, "what has room is never refused");
        assert!(wal.append(&entries(1, next, next + 1, 9000)).is_err(), "still full");
        assert!(maker.make().is_err() || wal.stats().spares == 2, "no space for spares either");
        let (_, recovered) = open(&disk.copy(0), 8192).expect("nothing of the refused batch is there");
        assert_eq!(indexes(&recovered, 1), (1..next).collect::<Vec<_>>());

        disk.set_capacity(None);
        commit(&mut wal, &entries(1, next, next + 1, 700));
        let (_, recovered) = open(&disk, 8192).expect("the log went on");
        assert_eq!(indexes(&recovered, 1), (1..=next).collect::<Vec<_>>());
    }
}

#[test]
fn a_full_disk_that_copies_on_write_refuses_the_batch_and_nothing_else() {
    let disk = MemoryDisk::default();
    let (mut wal, _) = open(&disk, 8192).expect("a new log");
    let maker = wal.spare_maker();
    while maker.make().expect("the disk is healthy") {}
    commit(&mut wal, &entries(1, 1, 2, 100));

    disk.set_full(true);
    for _ in 0..3 {
        let error = wal.append(&entries(1, 2, 3, 100)).expect_err("the disk is full");
        assert_eq!(error.kind(), ErrorKind::Overloaded, "{error}");
    }

    disk.set_full(false);
    commit(&mut wal, &entries(1, 2, 4, 50));
    let (_, recovered) = open(&crashed(&disk, &mut SeededRng::new(1)), 8192).expect("the log went on");
    assert_eq!(indexes(&recovered, 1), [1, 2, 3]);
}

#[test]
fn copies_of_old_entries_do_not_keep_a_batch_off_a_full_disk() {
    let disk = MemoryDisk::default();
    let (mut wal, _) = open(&disk, 8192).expect("a new log");
    commit(&mut wal, &entries(7, 1, 2, 9000));
    for at in 1..=10 {
        commit(&mut wal, &entries(1, at, at + 1, 3000));
    }
    wal.release(ShardId(1), Index(10));
    wal.recycle().expect("picks the entry of shard 7");
    assert_eq!(wal.to_copy.len(), 1);
    disk.set_capacity(Some(disk.used_bytes()));
    commit(&mut wal, &entries(1, 11, 12, 100));
    assert_eq!((wal.stats().copied_forward, wal.recycle().expect("needs no space")), (0, 0));

    disk.set_capacity(None);
    commit(&mut wal, &entries(1, 12, 13, 100));
    assert!(wal.recycle().expect("the disk is healthy") > 0, "the copy is made when there is room");
    let (_, recovered) = open_above(&disk, 8192, &BTreeMap::from([(ShardId(1), Index(10))])).expect("whole");
    assert_eq!((indexes(&recovered, 7), indexes(&recovered, 1)), (vec![1], vec![11, 12]));
}

#[test]
fn a_failed_sync_ends_the_log() {
    let disk = MemoryDisk::default();
    let (mut wal, _) = open(&disk, 8192).expect("a new log");
    wal.append(&entries(1, 1, 2, 100)).expect("written");
    disk.fail_nth(DiskOp::Sync, 1);
    assert_eq!(wal.sync().expect_err("injected").kind(), ErrorKind::Internal);
    assert!(matches!(wal.sync(), Err(Error::Poisoned)), "a sync is never tried again");
    assert_matches!(wal.append(&entries(1, 2, 3, 100)), Err(Error::Poisoned));
    assert_matches!(wal.recycle(), Err(Error::Poisoned));
}

#[test]
fn a_batch_larger_than_a_segment_extends_one_and_is_cut_back() {
    let disk = MemoryDisk::default();
    let (mut wal, _) = open(&disk, 8192).expect("a new log");
    let maker = wal.spare_maker();
    while maker.make().expect("the disk is healthy") {}
    commit(&mut wal, &entries(1, 1, 2, 100));
    commit(&mut wal, &entries(1, 2, 4, 50_000));
    commit(&mut wal, &entries(1, 4, 5, 100));
    let (again, recovered) = open(&disk.copy(0), 8192).expect("whole");
    assert_eq!(indexes(&recovered, 1), [1, 2, 3, 4]);
    assert_eq!(again.stats().bytes, wal.stats().bytes);
    let before = disk.used_bytes();
    wal.release(ShardId(1), Index(3));
    assert!(wal.recycle().expect("the disk is healthy") >= 2);
    assert!(disk.used_bytes() < before - 80_000, "{} of {before} bytes are still used", disk.used_bytes());
}

#[test]
fn the_largest_entry_and_the_smallest_segment_work() {
    let disk = MemoryDisk::default();
    let (mut wal, _) = open(&disk, 4096).expect("room for a header");
    let maker = wal.spare_maker();
    for at in 0..4 {
        while maker.make().expect("the disk is healthy") {}
        commit(&mut wal, &entries(1, at + 1, at + 2, 1 << 20));
    }
    let (_, recovered) = open(&disk, 4096).expect("whole");
    assert_eq!(indexes(&recovered, 1), [1, 2, 3, 4]);
    let error = open(&disk, 4095).map(|_| ()).expect_err("no room for a header");
    assert_eq!(error.kind(), ErrorKind::Invalid, "{error}");
}

#[test]
#[should_panic(expected = "only after the last one was synced")]
fn a_second_batch_before_the_sync_is_a_bug() {
    let (mut wal, _) = open(&MemoryDisk::default(), 8192).expect("a new log");
    wal.append(&entries(1, 1, 2, 1)).expect("written");
    drop(wal.append(&entries(1, 2, 3, 1)));
}

#[test]
#[should_panic(expected = "leaves a gap")]
fn a_gap_without_a_release_is_a_bug() {
    let (mut wal, _) = open(&MemoryDisk::default(), 8192).expect("a new log");
    commit(&mut wal, &entries(1, 1, 4, 1));
    drop(wal.append(&entries(1, 5, 6, 1)));
}

#[test]
#[should_panic(expected = "the commit index went from 3 to 2")]
fn a_commit_index_never_decreases() {
    let (mut wal, _) = open(&MemoryDisk::default(), 8192).expect("a new log");
    let record = |commit| ShardRecord {
        shard: ShardId(1),
        hard_state: Some(state(1, 1, commit)),
        truncate: None,
        entries: Vec::new(),
    };
    commit(&mut wal, &WriteBatch { records: vec![record(3)] });
    drop(wal.append(&WriteBatch { records: vec![record(2)] }));
}

#[test]
fn a_batch_costs_one_sync_and_an_empty_one_none() {
    let disk = MemoryDisk::default();
    let (mut wal, _) = open(&disk, 1 << 16).expect("a new log");
    let maker = wal.spare_maker();
    maker.make().expect("the disk is healthy");
    commit(&mut wal, &entries(1, 1, 2, 100));
    let syncs = disk.counters().op(DiskOp::Sync);
    for at in 2..12 {
        let mut batch = entries(1, at, at + 1, 100);
        batch.records.extend(entries(2, at - 1, at, 100).records);
        commit(&mut wal, &batch);
    }
    assert_eq!(disk.counters().op(DiskOp::Sync), syncs + 10);
    assert_eq!(wal.stats().syncs, 11);

    commit(&mut wal, &WriteBatch::default());
    assert_eq!(disk.counters().op(DiskOp::Sync), syncs + 11, "an empty batch tests the disk");
}

#[test]
fn a_log_that_was_busy_keeps_its_files_for_a_while_and_then_gives_them_back() {
    let disk = MemoryDisk::default();
    let (mut wal, _) = open(&disk, 8192).expect("a new log");
    let maker = wal.spare_maker();
    for at in 1..=8 {
        maker.make().expect("the disk is healthy");
        commit(&mut wal, &entries(1, at, at + 1, 3000));
        if at == 6 {
            commit(&mut wal, &entries(7, 1, 2, 10));
        }
    }
    wal.release(ShardId(1), Index(8));
    wal.recycle().expect("the disk is healthy");
    assert!(wal.stats().spares > 2 && wal.stats().segments > 2, "{:?}", wal.stats());
    (0..3).for_each(|_| wal.shrink().expect("the disk is healthy"));
    assert_eq!((wal.stats().segments, wal.stats().spares, disk.files().len()), (1, 2, 4));
    let (_, recovered) = open_above(&disk, 8192, &BTreeMap::from([(ShardId(1), Index(8))])).expect("whole");
    assert_eq!(indexes(&recovered, 7), [1], "the entry of the idle shard was copied");
}

#[test]
fn the_log_does_without_spare_files_that_somebody_has_deleted() {
    use z4_env::Disk as _;

    let disk = MemoryDisk::default();
    let (mut wal, _) = open(&disk, 8192).expect("a new log");
    let maker = wal.spare_maker();
    while maker.make().expect("the disk is healthy") {}
    for (path, _) in disk.files().iter().filter(|(path, _)| path.extension().is_some_and(|it| it == "spare"))
    {
        disk.remove(path).expect("in memory");
    }

    for index in 1..10 {
        commit(&mut wal, &entries(1, index, index + 1, 3_000));
    }
}
