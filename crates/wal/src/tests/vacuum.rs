//! A vacuum removes released entries from all files, and keeps everything else.

use std::path::Path;

use z4_env::{Disk as _, OpenMode};

use super::*;

const SEGMENT: u64 = 16 << 10;

/// Returns the names of the files with data of the entry at `index`.
fn files_with(disk: &MemoryDisk, index: u8) -> Vec<String> {
    let mut names = disk.list(Path::new(DIR)).expect("lists");
    names.retain(|name| {
        let file = disk.open(&Path::new(DIR).join(name), OpenMode::Read).expect("opens");
        file.read_all().expect("reads").windows(64).any(|bytes| bytes == [index; 64])
    });
    names
}

#[test]
fn a_vacuum_clears_spares_and_the_active_segment_and_keeps_what_is_needed() {
    let disk = MemoryDisk::default();
    let (mut wal, _) = open(&disk, SEGMENT).expect("opens");
    while wal.spare_maker().make().expect("has room") {}
    let idle = ShardRecord {
        shard: ShardId(2),
        hard_state: Some(state(3, 1, 0)),
        truncate: None,
        entries: Vec::new(),
    };
    for index in 1..=7 {
        commit(&mut wal, &entries(1, index, index + 1, 2_500));
    }
    commit(&mut wal, &WriteBatch { records: vec![idle] });

    // Entry 7 is small enough to be copied forward, so the vacuum must wait for its release.
    wal.release(ShardId(1), Index(6));
    wal.reader().begin_vacuum();
    wal.shrink().expect("shrinks");
    assert!(wal.reader().is_vacuuming());
    assert!(files_with(&disk, 1)[0].ends_with(".spare"));
    assert!(files_with(&disk, 6)[0].ends_with(".wal"));

    commit(&mut wal, &entries(1, 8, 9, 100));
    wal.release(ShardId(1), Index(7));
    wal.shrink().expect("shrinks");
    assert!(!wal.reader().is_vacuuming());

    let disk = crashed(&disk, &mut SeededRng::new(1));
    assert_eq!((1..=7).flat_map(|index| files_with(&disk, index)).next(), None);
    let (_, recovered) = open_above(&disk, SEGMENT, &[(ShardId(1), Index(7))].into()).expect("opens");
    assert_eq!(indexes(&recovered, 1), [8]);
    assert_eq!(recovered.shards[&ShardId(2)].hard_state, state(3, 1, 0));
}
