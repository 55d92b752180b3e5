//! Damage to synced data is never mistaken for an interrupted write, nor the other way round.

use std::path::{Path, PathBuf};

use z4_env::Disk;
use z4_types::ErrorKind;

use super::*;

pub(super) fn segment(sequence: u64) -> PathBuf {
    Path::new(DIR).join(format!("{sequence:016x}.wal"))
}

/// Tries to open a damaged log. Returns the file and the offset that the error names, after checking the rest of
/// the error.
fn refusal(disk: &MemoryDisk, segment_bytes: u64) -> Option<(PathBuf, u64)> {
    match open(disk, segment_bytes) {
        Ok(_) => None,
        Err(error) => {
            assert_eq!(error.kind(), ErrorKind::Corrupt, "{error}");
            let Error::Corrupt { file, offset, .. } = error else { panic!("{error}") };
            Some((file, offset))
        }
    }
}

#[test]
fn any_flipped_byte_before_the_last_batch_is_damage_and_names_the_file() {
    let disk = MemoryDisk::default();
    let (mut wal, _) = open(&disk, 8192).expect("a new log");
    // Three segments: two that are full, and one with two batches.
    for at in 0..12 {
        let mut batch = entries(1, at * 3 + 1, at * 3 + 4, 200);
        batch.records[0].hard_state = Some(state(1, 1, at));
        batch.records.extend(entries(2, at + 1, at + 2, 40).records);
        commit(&mut wal, &batch);
    }
    let before_last = wal.active.end;
    let last_of = |sequence: u64| {
        let bytes = disk.read(&segment(sequence)).expect("in memory");
        bytes.iter().rposition(|b| *b != 0).expect("a header at least") + 1
    };
    assert_eq!(wal.active.sequence, 3);
    commit(&mut wal, &entries(1, 37, 38, 10));
    for (sequence, end) in [(1, last_of(1)), (2, last_of(2)), (3, before_last as usize)] {
        for offset in 0..end {
            let copy = disk.copy(offset as u64);
            copy.rot(&segment(sequence), offset as u64).expect("in memory");
            let (file, at) = refusal(&copy, 8192).unwrap_or_else(|| panic!("{sequence}: {offset} accepted"));
            assert_eq!(file, segment(sequence));
            assert!(at <= offset as u64, "the first bad place is not behind the flip");
        }
    }
}

#[test]
fn a_sealed_log_notices_damage_to_its_last_batch() {
    let disk = MemoryDisk::default();
    let (mut wal, _) = open(&disk, 8192).expect("a new log");
    commit(&mut wal, &entries(1, 1, 2, 100));
    let unsealed = disk.copy(0);
    unsealed.rot(&segment(1), 4096 + 60).expect("in memory");
    assert!(refusal(&unsealed, 8192).is_some(), "the mark says that the batch was synced");
    // A power cut can take the mark.
    unsealed.remove(&Path::new(DIR).join(crate::sync_mark::NAME)).expect("in memory");
    let (_, recovered) = open(&unsealed, 8192).expect("it looks like a torn write");
    assert_eq!(recovered, RecoveredLog::default());

    wal.seal().expect("the disk is healthy");
    let syncs = disk.counters().op(DiskOp::Sync);
    wal.seal().expect("a sealed log stays as it is");
    assert_eq!(disk.counters().op(DiskOp::Sync), syncs, "a second seal would prove nothing new");
    disk.rot(&segment(1), 4096 + 60).expect("in memory");
    assert_eq!(refusal(&disk, 8192), Some((segment(1), 4096)));
}

#[test]
fn a_missing_segment_is_damage() {
    let disk = MemoryDisk::default();
    let (mut wal, _) = open(&disk, 8192).expect("a new log");
    for at in 0..4 {
        commit(&mut wal, &entries(1, at + 1, at + 2, 3000));
    }
    assert_eq!(wal.active.sequence, 4);
    let copy = disk.copy(0);
    copy.remove(&segment(2)).expect("in memory");
    assert_eq!(refusal(&copy, 8192), Some((segment(2), 0)));
    let copy = disk.copy(0);
    copy.remove(&segment(1)).expect("in memory");
    let (file, _) = refusal(&copy, 8192).expect("entry 2 does not follow an empty base");
    assert_eq!(file, segment(2));
}

#[test]
fn a_segment_named_but_never_used_is_no_damage() {
    let disk = MemoryDisk::default();
    let (mut wal, _) = open(&disk, 8192).expect("a new log");
    commit(&mut wal, &entries(1, 1, 4, 100));
    disk.write(&segment(2), &[0; 8192]).expect("in memory");
    let (mut wal, recovered) = open(&disk, 8192).expect("nothing is lost");
    assert_eq!(indexes(&recovered, 1), [1, 2, 3]);
    commit(&mut wal, &entries(1, 4, 5, 100));
    let (_, recovered) = open(&disk, 8192).expect("the log went on");
    assert_eq!(indexes(&recovered, 1), [1, 2, 3, 4]);
}

#[test]
fn an_older_or_newer_format_is_refused_as_such() {
    let disk = MemoryDisk::default();
    drop(open(&disk, 8192).expect("a new log"));
    let mut bytes = disk.read(&segment(1)).expect("in memory");
    for version in [1, 3] {
        bytes[8] = version;
        let crc = crc32c::crc32c(&bytes[..4092]);
        bytes[4092..4096].copy_from_slice(&crc.to_le_bytes());
        disk.write(&segment(1), &bytes).expect("in memory");
        let error = open(&disk, 8192).map(|_| ()).expect_err("only version 2 is read");
        assert_eq!(error.kind(), ErrorKind::Unsupported, "{error}");
    }
}

#[test]
fn stale_bytes_of_a_recycled_file_never_count() {
    let disk = MemoryDisk::default();
    let (mut wal, _) = open(&disk, 8192).expect("a new log");
    let maker = wal.spare_maker();
    while maker.make().expect("the disk is healthy") {}
    let mut rng = SeededRng::new(1);
    let mut next = 1;
    for _ in 0..200 {
        commit(&mut wal, &entries(1, next, next + 4, 300));
        next += 4;
        wal.release(ShardId(1), Index(next - 1));
        wal.recycle().expect("the disk is healthy");
        let floor = BTreeMap::from([(ShardId(1), Index(next - 1))]);
        let (again, recovered) =
            open_above(&crashed(&disk, &mut rng), 8192, &floor).expect("only stale bytes follow");
        assert_eq!(indexes(&recovered, 1), Vec::<u64>::new());
        assert_eq!(again.reader().last_index(ShardId(1)), Some(Index(next - 1)));
    }
    assert!(wal.stats().recycled > 60, "files were reused: {:?}", wal.stats());
    assert!(wal.stats().segments <= 2);
}

#[test]
fn what_is_left_of_a_torn_batch_never_counts_later() {
    // A batch of many records. One of the first is destroyed, the others stay valid.
    let disk = MemoryDisk::default();
    let (mut wal, _) = open(&disk, 1 << 16).expect("a new log");
    let maker = wal.spare_maker();
    maker.make().expect("the disk is healthy");
    commit(&mut wal, &entries(1, 1, 2, 10));
    let torn_at = wal.active.end;
    let mut batch = WriteBatch::default();
    for shard in 2..12 {
        batch.records.extend(entries(shard, 1, 2, 100).records);
    }
    wal.append(&batch).expect("the disk is healthy");
    disk.rot(&segment(wal.active.sequence), torn_at + 40).expect("in memory");
    let (mut wal, recovered) = open(&disk, 1 << 16).expect("torn");
    assert_eq!(recovered.shards.len(), 1);
    // This batch has the same number, and its record is as long as the destroyed one, so the old second record follows
    // it directly.
    commit(&mut wal, &entries(2, 1, 2, 100));
    let (_, recovered) = open(&disk, 1 << 16).expect("clean");
    assert_eq!(recovered.shards.keys().map(|g| g.0).collect::<Vec<_>>(), [1, 2]);
}
