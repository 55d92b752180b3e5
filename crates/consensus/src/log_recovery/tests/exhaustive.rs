//! All small cases with three and five voters.
//!
//! A case says what each voter really had, and what has become of it. The rule sees only the reports. Its decisions are
//! compared with the truth, not with a second copy of the rule.

use super::*;

/// Logs, as the terms of their entries. The last one is from a leader that has overwritten term 2.
const LOGS: [&[u64]; 4] = [&[1], &[1, 2], &[1, 2, 2], &[1, 3]];

#[derive(Debug, Clone, Copy, PartialEq)]
enum Fate {
    Intact,
    /// It is intact, but does not answer.
    Silent,
    /// It has lost everything after the first entry, and its term.
    Cut,
    /// Its later entries are behind a hole.
    Hole,
}

#[derive(Debug, Clone, Copy)]
struct Voter {
    term: u64,
    log: &'static [u64],
    fate: Fate,
}

impl Voter {
    fn is_damaged(&self) -> bool {
        matches!(self.fate, Fate::Cut | Fate::Hole)
    }
}

fn end_of(log: &[u64]) -> LogPosition {
    at(log[log.len() - 1], log.len() as u64)
}

/// Returns all shards of `count` voters of these `kinds`. The first is damaged; the order of the rest does not matter.
fn shards(count: usize, kinds: &[Voter]) -> Vec<Vec<Voter>> {
    let mut shards = Vec::new();
    for own in kinds.iter().filter(|voter| voter.is_damaged()) {
        complete(vec![*own], count, kinds, &mut shards);
    }
    shards
}

fn complete(shard: Vec<Voter>, count: usize, kinds: &[Voter], shards: &mut Vec<Vec<Voter>>) {
    if shard.len() == count {
        return shards.push(shard);
    }
    for (first, voter) in kinds.iter().enumerate() {
        complete([&shard[..], &[*voter]].concat(), count, &kinds[first..], shards);
    }
}

/// Returns the report of the first voter, and those of the others. Voters are numbered from 0.
fn reports(shard: &[Voter], has_leader: bool, commit: Index) -> (LogReport, LogReports) {
    // The most tempting leader is the intact voter that is furthest ahead, even if it has been deposed.
    let intact = (0..).zip(shard).filter(|(_, voter)| voter.fate == Fate::Intact);
    let leader = intact.max_by_key(|(_, voter)| (voter.term, end_of(voter.log))).map(|(id, _)| id);

    let report = |id: u64, voter: &Voter| LogReport {
        term: Term(if voter.fate == Fate::Cut { 1 } else { voter.term }),
        end: if voter.is_damaged() { at(1, 1) } else { end_of(voter.log) },
        reach: if voter.fate == Fate::Cut { at(1, 1) } else { end_of(voter.log) },
        commit: commit.min(end_of(voter.log).index),
        members: Membership::of((0..shard.len() as u64).collect()),
        members_at: Index(1),
        is_leader: has_leader && leader == Some(id),
        is_in_doubt: voter.is_damaged(),
        has_end: voter.fate != Fate::Cut,
    };
    let answering = (0..).zip(shard).skip(1).filter(|(_, voter)| voter.fate != Fate::Silent);
    (report(0, &shard[0]), settled(answering.map(|(id, voter)| (id, report(id, voter)))))
}

#[test]
fn no_vote_is_given_twice_except_as_the_caveat_says() {
    let fates = [Fate::Intact, Fate::Silent, Fate::Cut];
    let kinds: Vec<_> =
        (1..=4).flat_map(|term| fates.map(|fate| Voter { term, log: LOGS[0], fate })).collect();
    for count in [3, 5] {
        let mut has_met_caveat = false;
        for shard in shards(count, &kinds) {
            let (own, others) = reports(&shard, true, Index(1));
            let Some(rejoin) = RecoveryEvidence::new(0, &own, &others).rejoin() else { continue };

            // We may have voted for anybody who is in a term that we had reached. A damaged voter has restarted, and
            // counts no votes any more.
            let candidates = shard.iter().filter(|voter| !voter.is_damaged() && voter.term <= shard[0].term);
            for candidate in candidates.filter(|voter| Term(voter.term) > rejoin.abstain_through) {
                let far_behind = shard.iter().filter(|voter| voter.term + 2 <= candidate.term);
                assert_eq!(candidate.fate, Fate::Silent, "{shard:?}");
                assert_eq!(far_behind.count(), count - 2, "all but the candidate and us: {shard:?}");
                has_met_caveat = true;
            }
        }
        assert_eq!(has_met_caveat, count == 5);
    }
}

#[test]
fn no_committed_entry_is_given_up_while_it_has_a_copy_and_none_without_a_warning() {
    let fates = [Fate::Intact, Fate::Silent, Fate::Cut, Fate::Hole];
    let kinds = LOGS.map(|log| fates.map(|fate| Voter { term: end_of(log).term.0, log, fate }));
    for shard in [3, 5].into_iter().flat_map(|count| shards(count, kinds.as_flattened())) {
        let copies = |log: &[u64]| shard.iter().filter(|voter| voter.log.starts_with(log)).count();
        let committed =
            LOGS.into_iter().rfind(|log| 2 * copies(log) > shard.len()).expect("all have entry 1");

        // Raft elects no leader that lacks a committed entry.
        if shard
            .iter()
            .any(|voter| end_of(voter.log) > end_of(committed) && !voter.log.starts_with(committed))
        {
            continue;
        }
        for has_leader in [false, true] {
            for known_commit in [Index(1), end_of(committed).index] {
                check_entries(&shard, has_leader, end_of(committed), known_commit);
            }
        }
    }
}

fn check_entries(shard: &[Voter], has_leader: bool, committed: LogPosition, known_commit: Index) {
    let (own, others) = reports(shard, has_leader, known_commit);
    let evidence = RecoveryEvidence::new(0, &own, &others);
    let is_any_silent = shard.iter().any(|voter| voter.fate == Fate::Silent);
    let holders = || shard.iter().filter(|voter| end_of(voter.log) >= committed);
    let has_good_copy = holders().any(|voter| !voter.is_damaged());

    let Some(rejoin) = evidence.rejoin() else {
        return assert!(is_any_silent, "it asks for ever: {shard:?}");
    };
    if holders().any(|voter| voter.fate != Fate::Cut) {
        assert!(rejoin.least_log >= committed, "it elects a log that lacks an entry: {shard:?}");
    }

    let caught_up_to = match evidence.verdict(own.end < rejoin.least_log) {
        RecoveryVerdict::Wait => return assert!(is_any_silent, "it waits for ever: {shard:?}"),
        RecoveryVerdict::LostAfter(best) => {
            return assert!(best < committed && !has_good_copy, "false alarm: {shard:?}");
        }
        RecoveryVerdict::SettleFor(best) => best,
        RecoveryVerdict::Recovered | RecoveryVerdict::RecoveredUpTo(_) => own.end,
    };
    if caught_up_to < committed {
        assert!(!has_good_copy, "it gives up an entry that has a copy: {shard:?}");
        assert!(caught_up_to.index >= known_commit, "it gives up an entry knowingly: {shard:?}");
        assert_ne!(evidence.verdict(false), RecoveryVerdict::Recovered, "there is no warning: {shard:?}");
    }
}
