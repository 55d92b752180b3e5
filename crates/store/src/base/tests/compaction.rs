//! Each rule of the compaction planner, just below and at its threshold. The runs have sizes, but no rows.

use std::collections::BTreeSet;

use super::*;
use crate::base::plan::{Job, Merge};
use crate::base::run::{Run, RunSummary};

/// The least free space with which the disk is not nearly full, and one byte less.
const ROOMY: u64 = 32 * SECTION;
const TIGHT: u64 = ROOMY - 1;

/// Returns a manifest with these sections. The first word of each is its key, and the others are its runs, oldest
/// first.
///
/// `100` is a run of that size, `100-20` one that makes 20 bytes of garbage, and `100/500` one in a file of 500 bytes.
/// `!100` is damaged. Each run has its own file, and they are numbered from 1.
fn manifest(sections: &[&str]) -> Manifest {
    let directory = directory();
    let number = |text: &str| text.trim_start_matches('!').parse().expect("a number");
    let run = |key: &str, word: &str| {
        let (rest, file_bytes) = word.split_once('/').unwrap_or((word, "0"));
        let (size, garbage) = rest.split_once('-').unwrap_or((rest, "0"));
        let size: u64 = number(size);
        let file = directory.open(directory.next_number(), size.max(number(file_bytes))).expect("in memory");
        let summary = RunSummary {
            size,
            bytes: size,
            garbage: number(garbage),
            first: key.into(),
            ..RunSummary::default()
        };
        let run = Run::new(summary, file, 0);
        if word.starts_with('!') {
            run.mark(Error::corrupt(&run.file.path, "a bit has flipped"));
        }
        run
    };

    let sections = sections.iter().map(|line| {
        let (key, runs) = line.split_once(' ').expect("a key and runs");
        Section { start: key.into(), runs: runs.split(' ').map(|word| run(key, word)).collect() }
    });
    let stored = StoredShard { sections: sections.collect(), ..StoredShard::default() };
    Manifest::new([(ShardId(1), Arc::new(stored))].into())
}

fn plan(free_bytes: u64, sections: &[&str]) -> String {
    let show = |merge: &Merge| format!("{:?} from run {}", merge.sections, merge.first_run);
    let planner = Planner { section_bytes: SECTION, free_bytes };
    match planner.next(&manifest(sections)) {
        None => "nothing".into(),
        Some(Job::Merge(merges)) => {
            format!("merge {}", merges.iter().map(show).collect::<Vec<_>>().join(", "))
        }
        Some(Job::Move(files)) => format!("move {files:?}"),
    }
}

#[test]
fn a_run_is_merged_when_the_newer_ones_have_three_times_its_size() {
    assert_eq!(plan(ROOMY, &["a 5000 100 100 100 99"]), "nothing");
    assert_eq!(plan(ROOMY, &["a 5000 100 100 100 100"]), "merge 0..1 from run 1");
    assert_eq!(plan(ROOMY, &["a 100 100 300"]), "merge 0..1 from run 0");
}

#[test]
fn with_ten_runs_the_same_size_is_enough() {
    assert_eq!(plan(ROOMY, &["a 900 200 100 50 25 13 7 4 2"]), "nothing");
    assert_eq!(plan(ROOMY, &["a 900 200 100 50 25 13 7 4 2 1"]), "merge 0..1 from run 1");
}

#[test]
fn a_section_is_rewritten_when_a_fifth_is_garbage_or_a_twentieth_on_a_full_disk() {
    assert_eq!(plan(ROOMY, &["a 900 100-199"]), "nothing");
    assert_eq!(plan(ROOMY, &["a 900 100-200"]), "merge 0..1 from run 0");
    assert_eq!(plan(TIGHT, &["a 900 100-49"]), "nothing");
    assert_eq!(plan(TIGHT, &["a 900 100-50"]), "merge 0..1 from run 0");
}

#[test]
fn neighbours_of_one_kind_become_one_while_they_are_small_together() {
    assert_eq!(plan(ROOMY, &["a1 500", "a2 500"]), "nothing");
    assert_eq!(plan(ROOMY, &["a0 5000", "a1 500", "a2 400", "a3 99", "a4 1"]), "merge 1..4 from run 0");
    assert_eq!(plan(ROOMY, &["a 100", "b 100"]), "nothing");
}

#[test]
fn runs_move_when_a_ninth_of_all_files_and_a_section_are_unused_or_a_twentieth_on_a_full_disk() {
    assert_eq!(plan(ROOMY, &["a 8000/18000"]), "nothing");
    assert_eq!(plan(ROOMY, &["a 7999/18000"]), "move {1}");
    assert_eq!(plan(TIGHT, &["a 1900/2000"]), "nothing");
    assert_eq!(plan(TIGHT, &["a 1899/2000"]), "move {1}");
}

#[test]
fn the_emptiest_files_move_first_and_nearly_full_ones_stay() {
    assert_eq!(
        plan(ROOMY, &["a 8000/12000", "b 9000/90000", "c 40000/100000", "d 8000/16000"]),
        "move {2, 3}"
    );
    assert_eq!(plan(ROOMY, &["a 801/900", "b 800/900", "c 100/90000"]), "move {2, 3}");
}

#[test]
fn damaged_runs_are_left_for_the_repair() {
    assert_eq!(plan(ROOMY, &["a !100 300", "b 100 300"]), "merge 1..2 from run 0");
    assert_eq!(plan(ROOMY, &["a1 100", "a2 !100", "a3 100"]), "nothing");
    assert_eq!(plan(ROOMY, &["a !100/90000", "b 100/90000"]), "move {2}");
}

#[test]
fn merges_come_before_moves_unless_space_matters() {
    assert_eq!(plan(ROOMY, &["a 100 300", "b 100/90000"]), "merge 0..1 from run 0");
    assert_eq!(plan(TIGHT, &["a 100 300", "b 100/90000"]), "move {3}");
    assert_eq!(plan(ROOMY, &["a 100 300", "b 100/900000"]), "move {3}");
}

#[test]
fn a_job_ends_when_it_has_read_two_sections() {
    assert_eq!(
        plan(ROOMY, &["a 1000 7000", "b 1000 7000", "c 1 3"]),
        "merge 0..1 from run 0, 1..2 from run 0"
    );
    assert_eq!(plan(ROOMY, &["a 1000 14999", "b 1 3"]), "merge 0..1 from run 0, 1..2 from run 0");
}

#[test]
fn a_job_writes_at_most_half_of_the_free_space() {
    assert_eq!(plan(799, &["a 100 300"]), "nothing");
    assert_eq!(plan(800, &["a 100 300"]), "merge 0..1 from run 0");
    assert_eq!(plan(1000, &["a 100 300", "b 100 300", "c 25 75"]), "merge 0..1 from run 0, 2..3 from run 0");
}

#[test]
fn garbage_needs_no_room_if_the_whole_section_is_merged() {
    assert_eq!(plan(200, &["a 900 100-900"]), "merge 0..1 from run 0");
    assert_eq!(plan(199, &["a 900 100-900"]), "nothing");
    assert_eq!(plan(799, &["a 9000 100 300-100"]), "nothing");
}

#[test]
fn a_24th_of_garbage_is_as_urgent_as_one_more_run() {
    assert_eq!(plan(ROOMY, &["a 22000 1000 1000", "b 23000 1000-1999"]), "merge 0..1 from run 0");
    assert_eq!(plan(ROOMY, &["a 22000 1000 1000", "b 23000 1000-2000"]), "merge 1..2 from run 0");
}

#[test]
fn the_merges_of_a_job_are_in_the_order_of_their_keys() {
    assert_eq!(plan(ROOMY, &["a 1 3", "b 1 3-2"]), "merge 0..1 from run 0, 1..2 from run 0");
}

#[test]
fn a_section_is_cut_at_about_twice_the_usual_size_depending_on_its_key() {
    let cut_at = |size: u64| {
        ('a'..='z').filter(|key| plan(ROOMY, &[&format!("{key} {} 1", size - 1)]) != "nothing").count()
    };
    assert_eq!(cut_at(12_000), 0);
    assert!((7..20).contains(&cut_at(16_000)));
    assert_eq!(cut_at(20_000), 26);

    let limit = 12_000 + filter::hash(b"a") % SECTION;
    assert_eq!(plan(ROOMY, &[&format!("a {} 1", limit - 1)]), "nothing");
    assert_eq!(plan(ROOMY, &[&format!("a {limit} 1")]), "merge 0..1 from run 0");
    assert_eq!(plan(ROOMY, &["a 90000"]), "nothing", "it may be a single row");
}

#[test]
fn more_than_32_small_files_are_put_together() {
    let with = |last| [["a 100", "b 100"].repeat(16), vec![last, "d 5000"]].concat();
    assert_eq!(plan(ROOMY, &with("c 1000")), "nothing");
    assert_eq!(plan(ROOMY, &with("c 999")), format!("move {:?}", BTreeSet::from_iter(1..=33)));
    assert_eq!(plan(400, &with("c 999")), "move {1, 2}");
    assert_eq!(plan(200, &with("c 999")), "nothing", "one file would only change its name");
}

fn is_behind(section: &str) -> bool {
    Planner { section_bytes: SECTION, free_bytes: ROOMY }.is_behind(&manifest(&[section]))
}

#[test]
fn with_24_runs_checkpoints_must_help_and_the_smaller_merge_comes_first() {
    let section = |runs: usize| format!("a 5000{}", " 10-100".repeat(runs - 1));
    assert!(!is_behind(&section(23)));
    assert_eq!(plan(ROOMY, &[&section(23)]), "merge 0..1 from run 0");
    assert!(is_behind(&section(24)));
    assert_eq!(plan(ROOMY, &[&section(24)]), "merge 0..1 from run 1");
}

#[test]
fn checkpoints_must_help_when_the_files_exceed_twice_the_rows_and_32_sections() {
    assert!(!is_behind("a 1000/258000"));
    assert!(is_behind("a 1000/258001"));
}
