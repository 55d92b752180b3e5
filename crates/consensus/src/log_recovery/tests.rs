//! A script for each case of log recovery in ADR-0037. `tests/exhaustive.rs` tries all small cases.
//!
//! Each line of a script is a report, and the first one is that of the replica in doubt. `2:7` is entry 7 of term 2.
//! `doubt` means that the log is damaged, and `cut` that it may also have lost its end.

mod exhaustive;

use super::*;
use crate::tests::at;

const THREE: &[u64] = &[1, 2, 3];
const FIVE: &[u64] = &[1, 2, 3, 4, 5];

fn parse(voters: &[u64], line: &str) -> (u64, LogReport) {
    let number = |text: &str| text.parse().expect("a number");
    let position = |text: &str| {
        let (term, index) = text.split_once(':').expect("term:index");
        at(number(term), number(index))
    };

    let (id, words) = line.split_once(' ').expect("an id and a report");
    let mut report =
        LogReport { members: Membership::of(voters.to_vec()), has_end: true, ..LogReport::default() };
    for word in words.split(' ') {
        match word.split_once('=').unwrap_or((word, "")) {
            ("term", term) => report.term = Term(number(term)),
            ("end", end) => report.end = position(end),
            ("reach", reach) => report.reach = position(reach),
            ("commit", index) => report.commit = Index(number(index)),
            ("applied", index) => report.members_at = Index(number(index)),
            ("voters", ids) => report.members.voters = ids.split(',').map(number).collect(),
            ("outgoing", ids) => report.members.voters_outgoing = ids.split(',').map(number).collect(),
            ("learners", ids) => report.members.learners = ids.split(',').map(number).collect(),
            ("leader", _) => report.is_leader = true,
            ("doubt", _) => report.is_in_doubt = true,
            ("cut", _) => report.has_end = false,
            _ => panic!("unknown word {word}"),
        }
    }
    report.reach = report.reach.max(report.end);
    report.term = report.term.max(report.reach.term);
    (number(id), report)
}

/// Returns reports that have been repeated until no more entries can be expected.
fn settled(reports: impl Iterator<Item = (u64, LogReport)>) -> LogReports {
    LogReports(reports.map(|(id, report)| (id, Answer { report, repeats: SAME_ANSWERS })).collect())
}

#[track_caller]
fn check(voters: &[u64], script: &[&str], expected: &str) {
    let (id, own) = parse(voters, script[0]);
    let others = settled(script[1..].iter().map(|line| parse(voters, line)));
    let evidence = RecoveryEvidence::new(id, &own, &others);

    let show = |at: LogPosition| format!("{}:{}", at.term, at.index);
    let found =
        evidence.rejoin().map_or("keep asking".into(), |RejoinConditions { abstain_through, least_log }| {
            let verdict = match evidence.verdict(own.end < least_log) {
                RecoveryVerdict::Wait => "wait".into(),
                RecoveryVerdict::Recovered => "recovered".into(),
                RecoveryVerdict::RecoveredUpTo(best) => format!("recovered up to {}", show(best)),
                RecoveryVerdict::SettleFor(best) => format!("settle for {}", show(best)),
                RecoveryVerdict::LostAfter(best) => format!("lost after {}", show(best)),
            };
            format!("term {abstain_through}, require {}, {verdict}", show(least_log))
        });
    assert_eq!(found, expected);
}

#[test]
fn of_three_voters_both_others_must_answer() {
    check(THREE, &["1 end=2:6 doubt cut"], "keep asking");
    check(THREE, &["1 end=2:6 doubt cut", "2 end=2:6"], "keep asking");
    check(THREE, &["1 end=2:6 doubt cut", "2 end=2:7 leader"], "keep asking");
}

#[test]
fn a_forgotten_entry_is_required_of_every_candidate() {
    check(THREE, &["1 end=2:6 doubt cut", "2 end=2:7", "3 end=2:6"], "term 2, require 2:7, settle for 2:7");
}

#[test]
fn a_single_voter_does_not_lead_without_entries_that_a_learner_knows_to_be_committed() {
    let own = "1 end=2:6 commit=6 learners=2 applied=6 doubt";
    check(&[1], &[own, "2 end=2:6 commit=6"], "term 2, require 2:6, recovered");
    check(&[1], &[own, "2 end=2:9 commit=9"], "term 2, require 3:0, lost after 2:6");

    // These entries were given up by a rescue.
    check(&[1], &[own, "2 end=1:9 commit=9"], "term 2, require 2:6, recovered");

    // Neither further entries nor a higher commit index prove a loss on their own.
    check(&[1], &[own, "2 end=2:9 commit=6"], "term 2, require 2:6, recovered");
    check(&[1], &[own, "2 end=2:6 commit=9"], "term 2, require 2:6, recovered");

    // A replica that is not a member proves nothing.
    check(&[1], &[own, "3 end=2:9 commit=9"], "term 2, require 2:6, recovered");
}

#[test]
fn a_single_voter_waits_while_a_learner_may_still_send_it_entries() {
    let (id, own) = parse(&[1], "1 end=2:6 commit=6 learners=2 applied=6 doubt");
    let (learner, report) = parse(&[1], "2 end=2:9 commit=9");
    let mut others = LogReports::default();
    let repeats_needed = (0..100).find(|_| {
        others.add(learner, report.clone(), false);
        RecoveryEvidence::new(id, &own, &others).rejoin().is_some()
    });
    assert_eq!(repeats_needed, Some(SAME_ANSWERS));
}

#[test]
fn a_forgotten_vote_is_not_given_again() {
    check(THREE, &["1 end=2:7 doubt cut", "2 end=2:7 term=5", "3 end=2:7"], "term 5, require 2:7, recovered");
}

#[test]
fn a_later_term_beats_a_longer_log() {
    check(THREE, &["1 end=2:9 doubt", "2 end=3:7", "3 end=2:6"], "term 3, require 3:7, settle for 3:7");
}

#[test]
fn a_fragment_behind_a_hole_is_given_up_unless_it_is_known_to_be_committed() {
    check(
        THREE,
        &["1 end=2:4 reach=2:7 commit=5 doubt", "2 end=2:5", "3 end=2:4"],
        "term 2, require 2:7, settle for 2:5",
    );
    check(
        THREE,
        &["1 end=2:4 reach=2:7 commit=6 doubt", "2 end=2:5 doubt", "3 end=2:4"],
        "term 2, require 2:7, lost after 2:5",
    );
}

#[test]
fn if_a_committed_entry_is_gone_everywhere_only_a_rescue_can_be_elected() {
    check(
        THREE,
        &["1 end=2:6 doubt cut", "2 end=2:6 commit=7 doubt cut", "3 end=2:6"],
        "term 2, require 3:0, lost after 2:6",
    );
}

#[test]
fn if_most_logs_have_lost_their_end_the_shard_goes_on_with_a_warning() {
    check(
        THREE,
        &["1 end=2:6 doubt cut", "2 end=2:6 doubt cut", "3 end=2:6"],
        "term 2, require 2:6, recovered up to 2:6",
    );
    check(THREE, &["1 end=2:6 doubt cut", "2 end=2:6 doubt", "3 end=2:6"], "term 2, require 2:6, recovered");
}

#[test]
fn a_single_voter_goes_on_only_with_its_whole_log() {
    check(&[1], &["1 end=2:7 doubt"], "term 2, require 2:7, recovered");
    check(&[1], &["1 end=2:7 doubt cut"], "term 2, require 3:0, lost after 2:7");
    check(&[1], &["1 end=2:4 reach=2:7 doubt"], "term 2, require 2:7, lost after 2:4");
}

#[test]
fn of_five_voters_one_may_be_silent_if_the_newest_leader_and_two_more_are_intact() {
    check(
        FIVE,
        &["1 end=2:6 doubt", "2 end=2:7 leader", "3 end=2:6", "4 end=2:6"],
        "term 3, require 2:7, wait",
    );
    check(FIVE, &["1 end=2:6 doubt", "2 end=2:7 leader", "3 end=2:6", "4 end=2:6 doubt"], "keep asking");
    check(FIVE, &["1 end=2:6 doubt", "2 end=2:7 leader", "3 end=2:6", "4 end=2:6 term=3"], "keep asking");
    check(FIVE, &["1 end=2:6 doubt", "2 end=2:7", "3 end=2:6", "4 end=2:6"], "keep asking");
}

#[test]
fn during_a_joint_change_the_outgoing_voters_must_answer_too() {
    check(THREE, &["1 end=2:7 doubt outgoing=1,4", "2 end=2:7 leader", "3 end=2:7"], "keep asking");
    check(
        THREE,
        &["1 end=2:7 doubt outgoing=1,4", "2 end=2:7", "3 end=2:7", "4 end=2:7 term=4"],
        "term 4, require 2:7, recovered",
    );
}

#[test]
fn a_learner_is_no_witness() {
    check(THREE, &["1 end=2:7 doubt", "2 end=2:7 leader", "9 end=2:7"], "keep asking");
}

#[test]
fn a_forgotten_change_of_members_is_learned_from_anybody() {
    check(&[1], &["1 end=2:5 applied=5 doubt", "2 end=2:7 applied=7 voters=1,2,3"], "keep asking");
    check(
        &[1],
        &["1 end=2:5 applied=5 doubt", "2 end=2:3 applied=3 voters=1,2,3"],
        "term 2, require 2:5, recovered",
    );
}

#[test]
fn a_replica_that_knows_no_members_does_not_take_itself_for_the_only_one() {
    check(&[], &["1 doubt"], "keep asking");
}

#[test]
fn nothing_is_given_up_until_no_log_has_grown_for_many_answers() {
    let (id, own) = parse(THREE, "1 end=2:4 reach=2:9 doubt");
    let mut others = LogReports::default();
    let mut rounds_to_settle = |lines: [&str; 2], mut has_own_grown| {
        (0..100).find(|_| {
            for (from, report) in lines.map(|line| parse(THREE, line)) {
                others.add(from, report, std::mem::take(&mut has_own_grown));
            }
            assert_eq!(others.count(), 2);
            RecoveryEvidence::new(id, &own, &others).verdict(true) != RecoveryVerdict::Wait
        })
    };

    assert_eq!(rounds_to_settle(["2 end=2:4", "3 end=2:4"], false), Some(SAME_ANSWERS));
    assert_eq!(rounds_to_settle(["2 end=2:4", "3 end=2:4 term=3"], false), Some(0));
    assert_eq!(rounds_to_settle(["2 end=2:4", "3 end=2:5"], false), Some(SAME_ANSWERS));
    assert_eq!(rounds_to_settle(["2 end=2:4", "3 end=2:5"], true), Some(SAME_ANSWERS - 1));
}
