//! What can still be read from a damaged log, and what the scrub finds.

use std::path::Path;

use z4_env::Disk;

use super::corruption::segment;
use super::*;
use crate::{LogFragment, SalvagedLog, SalvagedShardLog};

/// Writes a batch for each (shard, index, term), and flips a bit in the batches at the positions `rotten`.
fn log(batches: &[(u32, u64, u64)], rotten: &[usize]) -> (MemoryDisk, Wal) {
    let disk = MemoryDisk::default();
    let (mut wal, _) = open(&disk, 8192).expect("a new log");
    let mut offsets = Vec::new();
    for &(shard, index, term) in batches {
        offsets.push(wal.active.end);
        let hard_state = Some(state(term, 1, index - 1));
        let entries = vec![entry(index, term, b"data")];
        let record = ShardRecord { shard: ShardId(shard), hard_state, truncate: None, entries };
        commit(&mut wal, &WriteBatch { records: vec![record] });
    }
    for at in rotten {
        disk.rot(&segment(1), offsets[*at] + 30).expect("in memory");
    }
    (disk, wal)
}

/// Returns what is left of the shards 1 and 2, whose bases have the entries up to `floor`, of term 1.
fn salvage(disk: &MemoryDisk, floor: u64) -> Result<SalvagedLog, Error> {
    Wal::set_aside(disk, &config(8192), &[1, 2].map(|shard| (ShardId(shard), (Index(floor), Term(1)))).into())
}

fn remains(disk: &MemoryDisk, floor: u64) -> SalvagedShardLog {
    salvage(disk, floor).expect("in memory")[&ShardId(1)].clone()
}

fn fragment(term_before: u64, entries: &[(u64, u64)]) -> LogFragment {
    let entries = entries.iter().map(|(index, term)| entry(*index, *term, b"data")).collect();
    LogFragment { term_before: Term(term_before), entries }
}

fn is_set_aside(disk: &MemoryDisk) -> bool {
    Wal::is_set_aside(disk, Path::new(DIR)).expect("in memory")
}

#[test]
fn the_fragment_behind_a_hole_knows_the_term_of_the_lost_entry() {
    let (disk, _) = log(&[(1, 1, 1), (1, 2, 1), (1, 3, 2), (1, 4, 3), (1, 5, 3)], &[2]);
    let found = remains(&disk, 1);
    assert_eq!(found.fragments, [fragment(1, &[(2, 1)]), fragment(2, &[(4, 3), (5, 3)])]);
    assert_eq!(found.hard_state, state(3, 1, 4));
}

#[test]
fn a_commit_index_does_not_vouch_for_entries_whose_replacement_was_lost() {
    let (disk, _) = log(&[(1, 1, 2), (1, 2, 2), (1, 2, 3), (1, 3, 3)], &[2]);
    let found = remains(&disk, 0);
    assert_eq!([1, 2, 3].map(|term| found.certain_commit(Term(term)).0), [0, 1, 2]);
}

#[test]
fn entries_that_replace_others_are_a_fragment_of_their_own() {
    let (disk, _) = log(&[(1, 1, 2), (1, 2, 2), (1, 2, 3)], &[]);
    assert_eq!(remains(&disk, 0).fragments, [fragment(1, &[(1, 2), (2, 2)]), fragment(2, &[(2, 3)])]);
}

#[test]
fn a_shard_has_its_end_if_the_mark_shows_that_its_last_entry_was_read() {
    let batches = [(1, 1, 1), (1, 2, 1), (2, 1, 1), (2, 2, 1)];
    let ends = |disk: &MemoryDisk| {
        Vec::from_iter(salvage(disk, 0).expect("in memory").values().map(|each| each.has_end))
    };
    for (rotten, expected) in [(0, [true, true]), (1, [false, true]), (2, [true, true]), (3, [true, false])] {
        let (disk, _) = log(&batches, &[rotten]);
        assert_eq!(ends(&disk), expected, "batch {rotten} is damaged");
    }

    let (disk, _) = log(&batches, &[0]);
    disk.remove(&Path::new(DIR).join(crate::sync_mark::NAME)).expect("in memory");
    assert_eq!(ends(&disk), [false, false]);
}

#[test]
fn fragments_stay_over_restarts_until_they_are_dropped() {
    let (disk, _) = log(&[(1, 1, 1), (1, 2, 1)], &[0]);
    assert!(remains(&disk, 0).has_end);
    let (mut wal, recovered) = open(&disk, 8192).expect("a new log");
    assert_eq!(recovered, RecoveredLog::default());
    let mut batch = entries(1, 1, 2, 0);
    batch.records[0].entries = vec![entry(1, 1, b"data")];
    commit(&mut wal, &batch);

    assert!(is_set_aside(&disk));
    let again = remains(&disk, 0);
    assert_eq!(again.fragments, [fragment(1, &[(2, 1)]), fragment(1, &[(1, 1)])]);
    assert!(again.has_end, "neither log has lost its end");

    let (wal, _) = open(&disk, 8192).expect("a new log");
    wal.drop_aside().expect("in memory");
    assert!(!is_set_aside(&disk));
    assert!(disk.files().iter().all(|(path, _)| path.extension().is_none_or(|it| it != "damaged")));
}

#[test]
fn further_restarts_neither_spread_nor_end_the_doubt_about_a_shard() {
    let ends = |disk: &MemoryDisk| {
        Vec::from_iter(salvage(disk, 0).expect("in memory").values().map(|each| each.has_end))
    };
    let (disk, _) = log(&[(1, 1, 1), (1, 2, 1), (2, 1, 1), (2, 2, 1)], &[1]);
    assert_eq!(ends(&disk), [false, true]);
    assert_eq!(ends(&disk), [false, true], "the host stopped before it had a new log");

    for (index, is_rotten) in [(3, false), (4, false), (5, true)] {
        let (mut wal, _) =
            open_above(&disk, 8192, &[(ShardId(2), Index(index - 1))].into()).expect("a new log");
        let (file, offset) = (segment(wal.active.sequence), wal.active.end);
        commit(&mut wal, &entries(2, index, index + 1, 4));
        if is_rotten {
            disk.rot(&file, offset + 30).expect("in memory");
        }
        assert_eq!(ends(&disk), [false, !is_rotten], "entry {index}");
    }
}

#[test]
fn a_power_cut_while_the_log_is_set_aside_neither_hides_the_damage_nor_loses_a_fragment() {
    let (damaged, _) = log(&[(1, 1, 1), (1, 2, 1)], &[0]);
    for seed in 0..200 {
        let disk = damaged.copy(seed);
        disk.set_faults(DiskFaults { names_in_any_order: true, ..DiskFaults::default() });
        disk.crash_after(1 + seed % 20);
        drop(salvage(&disk, 0));
        disk.disarm();
        disk.crash();
        disk.restart();

        assert!(is_set_aside(&disk) || open(&disk, 8192).is_err(), "seed {seed}");
        assert_eq!(remains(&disk, 0).fragments, [fragment(1, &[(2, 1)])], "seed {seed}");
    }
}

#[test]
fn the_scrub_reports_damage_once_and_the_log_leaves_that_segment() {
    let spoilers: [fn(&MemoryDisk) -> std::io::Result<()>; 3] = [
        |disk| disk.rot(&segment(1), 100),
        |disk| disk.rot(&segment(1), 4096 + 30),
        |disk| disk.remove(&segment(1)),
    ];
    for spoil in spoilers {
        let (disk, mut wal) = log(&[(1, 1, 1)], &[]);
        let reader = wal.reader();
        assert!(reader.scrub(&mut |_| true).is_none());

        spoil(&disk).expect("in memory");
        assert!(
            matches!(reader.scrub(&mut |_| true), Some(Error::Corrupt { file, .. }) if file == segment(1))
        );
        assert!(reader.is_damaged());
        assert!(reader.scrub(&mut |_| true).is_none());

        commit(&mut wal, &entries(1, 2, 3, 10));
        assert_eq!(wal.active.sequence, 2);
    }
}

#[test]
fn an_unreadable_sector_is_damage_unless_it_is_behind_the_end_of_the_log() {
    // The header, the start of the only batch, its middle, and unused space.
    for (offset, is_damage) in [(0, true), (4_096, true), (9_000, true), (30_000, false)] {
        let disk = MemoryDisk::default();
        let (mut wal, _) = open(&disk, 65_536).expect("a new log");
        let entries = vec![entry(1, 1, &[7; 10_000])];
        let record = ShardRecord { shard: ShardId(1), hard_state: None, truncate: None, entries };
        commit(&mut wal, &WriteBatch { records: vec![record] });
        wal.active.file.set_len(65_536).expect("in memory");
        drop(wal);

        // Without the mark, nothing else tells that the batch was complete.
        disk.remove(&Path::new(DIR).join(crate::sync_mark::NAME)).expect("in memory");
        disk.make_unreadable(&segment(1), offset).expect("in memory");
        match open(&disk, 65_536) {
            Ok((_, found)) => {
                assert!(!is_damage, "offset {offset}");
                assert_eq!(found.shards[&ShardId(1)].entries.len(), 1);
                assert!(disk.read(&segment(1)).is_ok(), "the sector is cut off");
            }
            Err(error) => {
                assert!(is_damage && matches!(error, Error::Corrupt { .. }), "offset {offset}: {error}");
                assert_eq!(remains(&disk, 0).fragments.len(), usize::from(offset == 0));
            }
        }
    }
}
