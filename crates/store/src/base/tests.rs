//! Tests of how rows are cut into sections, and of the order that each commit checks.

mod compaction;
mod concurrent_merges;
mod vacuum;

use z4_env::MemoryDisk;

use super::*;

/// A section is small below 1,000 bytes.
const SECTION: u64 = 8_000;

fn directory() -> Directory {
    let directory = Directory::new(Arc::new(MemoryDisk::default()), "/base".into(), SECTION, 1 << 16);
    directory.disk.create_dir_all(&directory.path).expect("in memory");
    directory
}

/// Cuts series of rows of `row_size` bytes. Each series has the beginning of its keys, and their number.
fn cut(row_size: u64, series: &[(&str, u32)]) -> Vec<Section> {
    let directory = directory();
    let mut writer = Writer::new(&directory);
    let mut cutter = SectionSplitter::default();
    for (prefix, count) in series {
        for number in 0..*count {
            let key = format!("{prefix}{}", char::from(b'0' + number as u8)).into_bytes();
            let value = vec![0; (row_size - run::size(&key, None)) as usize];
            cutter.push(&mut writer, &key, &value).expect("in memory");
        }
    }
    cutter.finish(&mut writer).expect("in memory")
}

/// Checks the first key and the number of rows of each section.
#[track_caller]
fn check(row_size: u64, series: &[(&str, u32)], expected: &[(&str, u64)]) {
    let sections = cut(row_size, series);
    let found =
        sections.iter().map(|each| (str::from_utf8(&each.start).expect("text"), each.size() / row_size));
    assert_eq!(found.collect::<Vec<_>>(), expected);
}

#[test]
fn the_cutter_ends_a_section_when_it_is_full() {
    check(2_000, &[], &[]);
    check(2_000, &[("a", 4)], &[("a0", 4)]);
    check(2_000, &[("a", 9)], &[("a0", 4), ("a4", 4), ("a8", 1)]);
}

#[test]
fn the_cutter_ends_a_section_after_a_series_that_is_not_small() {
    check(200, &[("a", 5), ("b", 1)], &[("a0", 5), ("b0", 1)]);
    check(200, &[("a", 4), ("b", 1)], &[("a0", 5)]);
}

#[test]
fn the_cutter_needs_a_new_series_for_each_seam() {
    check(200, &[("a", 9), ("b", 2), ("c", 1)], &[("a0", 9), ("b0", 3)]);
}

#[test]
fn the_cutter_tells_the_next_queue_from_a_counter_that_carries() {
    check(200, &[("bodya0", 5), ("bodyb0", 1)], &[("bodya00", 5), ("bodyb00", 1)]);
    check(200, &[("bodya0", 5), ("bodya1", 1)], &[("bodya00", 6)]);
}

#[test]
fn the_cutter_takes_one_large_row_for_no_series() {
    check(2_000, &[("a", 1), ("b", 1)], &[("a0", 2)]);
}

#[test]
#[cfg(debug_assertions)]
fn a_commit_refuses_each_kind_of_disorder() {
    let check = |spoil: fn(&mut [Section]), expected: &str| {
        let mut sections = without_first_start(cut(2_000, &[("a", 9)]));
        spoil(&mut sections);
        let changes =
            Changes::from([(ShardId(1), Some(Arc::new(StoredShard { sections, ..StoredShard::default() })))]);

        let base = Base::open(Arc::new(MemoryDisk::default()), &Config::new("/data")).expect("in memory");
        let commit = || base.commit(&mut Writing::default(), Writer::new(&base.directory), changes, false);
        let panic = std::panic::catch_unwind(std::panic::AssertUnwindSafe(commit)).expect_err(expected);
        assert_eq!(panic.downcast_ref::<&str>().copied(), Some(expected));
    };

    check(|all| all[0].start = b"a0".into(), "the first section starts at the least key");
    check(|all| all.swap(1, 2), "the starts of sections ascend");
    check(|all| all[1].runs.clear(), "a section has a run");
    check(|all| all[1].runs.push(all[0].runs[0].clone()), "newer runs lie on top of older ones");
    check(|all| all[1].start = b"a5".into(), "a run begins in its section");
    check(|all| all[1].start = b"a2".into(), "a run ends in its section");
}
