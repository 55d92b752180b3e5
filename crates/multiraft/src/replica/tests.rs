//! Replicas that heal each other, without drivers: each case of ADR-0037 for rows, logs and forks.

mod salvage;
mod shard;

use std::assert_matches;

use z4_consensus::{ForcedMembership, LogPosition};
use z4_types::{CounterFloor, ErrorKind, HostId, Index, ReplicaFault, Term};

use super::IncidentKind::{Damaged, Lost, Repaired};
use crate::frame_part::HealingMessage;
use shard::{Host, Shard, log};

/// Offsets in the file of the rows, in different blocks.
const EARLY: u64 = 6_000;
const LATE: u64 = 20_000;

#[test]
fn replicas_that_are_all_damaged_in_different_places_repair_each_other() {
    let mut shard = Shard::healthy();
    for (host, offset) in shard.hosts.iter_mut().zip([EARLY, EARLY, LATE]) {
        host.rot(offset);
    }
    shard.pass(200);

    for host in &shard.hosts {
        assert_eq!(host.incidents, [Damaged, Repaired]);
        assert!(host.has_all_rows());
        assert!(host.replica.health.is_quiet(), "all loans have ended");
    }
}

#[test]
fn a_damaged_leader_hands_over_before_an_election_timeout() {
    let mut shard = Shard::healthy();
    shard.hosts[0].rot(EARLY);
    shard.pass(2);
    assert!(shard.hosts[0].replica.is_paused());
    assert_matches!(shard.leader(), Some(1 | 2));
}

#[test]
fn rows_without_a_good_copy_are_reported_once_and_stop_only_a_replica_that_needs_them() {
    let mut shard = Shard::healthy();
    for host in &mut shard.hosts {
        host.rot(EARLY);
    }
    shard.pass(1_000);

    let host = &mut shard.hosts[0];
    assert_eq!(host.incidents, [Damaged, Lost]);
    assert!(host.replica.health.trouble().is_some_and(|text| text.contains("z4t rescue plan")));
    assert!(host.replica.health.stop().is_none());
    host.replica.get_stuck(Index(u64::MAX));
    assert!(host.replica.health.stop().is_some());
}

#[test]
fn rows_of_another_state_are_not_used_for_a_repair() {
    let mut shard = Shard::healthy();
    for donor in &mut shard.hosts[..2] {
        donor.replica.store.put(b"differs", b"");
    }
    shard.hosts[2].rot(EARLY);
    shard.pass(400);
    assert_eq!(shard.hosts[2].incidents, [Damaged, Lost]);
}

#[test]
fn a_half_applied_entry_is_undone_and_the_log_is_applied_again() {
    let mut shard = Shard::healthy();
    let host = &mut shard.hosts[1];
    host.rot(EARLY);
    host.replica.store.put(b"half", b"");
    host.replica
        .survive(ReplicaFault::corrupt("a row"), Some(Index(3)))
        .expect("damage is no reason to stop");
    assert_eq!(host.applied(), Index(1));
    assert!(host.replica.is_paused());

    shard.pass(100);
    let host = &shard.hosts[1];
    assert_eq!(host.applied(), Index(2));
    assert_eq!(host.replica.store.digest(), shard.hosts[0].replica.store.digest());
    assert!(host.has_all_rows());
    assert!(!host.replica.is_paused());
}

#[test]
fn a_fault_that_damage_does_not_explain_is_passed_on() {
    let mut host = Host::open(1, Vec::new(), None);
    assert!(host.replica.survive(ReplicaFault::corrupt("an entry"), None).is_err());
    host.rot(EARLY);
    assert!(
        host.replica.survive(ReplicaFault { kind: ErrorKind::Internal, what: "a bug".into() }, None).is_err()
    );
}

#[test]
fn a_donor_offers_a_checkpoint_or_writes_one_or_says_that_it_is_too_late() {
    // The checkpoint is at 1, and entry 5 is applied.
    let ask = |least, most| {
        let mut donor = Host::open(1, Vec::new(), None).replica;
        donor.store.set_applied(Index(5), Term(1));
        donor.lend(2, Index(least)..=Index(most));
        (donor.health.effects.messages.pop().map(|(_, what)| what), donor.health.effects.wants_checkpoint)
    };
    assert_eq!(ask(1, 9), (Some(HealingMessage::Offer(Index(1))), false));
    assert_eq!(ask(2, 5), (None, true));
    assert_eq!(ask(2, 4), (Some(HealingMessage::Offer(Index(0))), false));
    assert_eq!(ask(6, 9), (None, false));
}

#[test]
fn logs_with_different_holes_are_put_together() {
    let mut shard = Shard::with_holes([4, 5, 2]);
    shard.pass(100);
    assert!(shard.leader().is_some());
    for host in &shard.hosts {
        let first = LogPosition { term: Term(1), index: Index(1) };
        assert!(
            host.replica
                .consensus
                .entries_after(first, 1_000)
                .is_some_and(|all| all.starts_with(&log(2..=6)))
        );
        assert!(!host.replica.health.is_in_doubt());
        assert_eq!(host.incidents, []);
    }
}

#[test]
fn a_committed_entry_without_a_copy_stops_the_shard_until_a_rescue() {
    let mut shard = Shard::with_holes([4, 4, 4]);
    shard.pass(200);
    assert_eq!(shard.leader(), None);
    for host in &shard.hosts {
        assert_eq!(host.incidents, [Lost]);
        assert_eq!(host.replica.health.stop().map(|(after, _)| *after), Some(Index(3)));
    }

    let takeover = ForcedMembership {
        voter: 1,
        learners: Vec::new(),
        renewal: CounterFloor { floor: 1, is_restore: false },
    };
    assert!(shard.hosts[0].replica.take_over(&takeover));
    shard.pass(50);
    assert_eq!(shard.leader(), Some(0));
}

#[test]
fn a_replica_in_doubt_waits_for_the_host_with_the_last_copy() {
    let mut shard = Shard {
        hosts: vec![Host::open(1, Vec::new(), Some(Default::default())), Host::open(2, Vec::new(), None)],
    };
    shard.pass(200);
    assert_eq!(shard.leader(), None);

    shard.hosts.push(Host::open(3, log(2..=6), None));
    shard.pass(100);
    assert!(shard.hosts.iter().all(|host| host.applied() > Index(6)));
}

#[test]
fn a_loss_that_the_log_has_not_noticed_is_found_by_the_leaders_heartbeat() {
    let mut shard = Shard::healthy();
    shard.hosts[1] = Host::open(2, Vec::new(), None);
    shard.pass(50);
    assert_eq!(shard.hosts[1].incidents, [Damaged]);
    assert_eq!(shard.hosts[1].applied(), Index(2));
    assert!(!shard.hosts[1].replica.health.is_in_doubt());
}

#[test]
fn a_fork_stops_both_sides_unless_the_other_copy_has_no_vote() {
    let committed = |id, data: &'static str| {
        let mut host = Host::open(id, Vec::new(), None);
        let mut entries = log(2..=2);
        entries[0].data = data.into();
        host.replica.note_committed(&entries);
        host
    };
    let mut shard = Shard { hosts: vec![committed(1, "one"), committed(2, "other")] };
    let theirs = HealingMessage::History(shard.hosts[1].replica.health.history.clone());

    let replica = &mut shard.hosts[0].replica;
    replica.hear_healing(9, &HostId("learner".into()), theirs.clone());
    assert!(!replica.health.is_silent());
    replica.hear_healing(2, &HostId("voter".into()), theirs);

    shard.pass(50);
    for host in &mut shard.hosts {
        assert_eq!(host.incidents, [Lost]);
        assert_eq!(host.replica.health.stop().map(|(at, _)| *at), Some(Index(2)));
        host.replica.hear_healing(
            3,
            &HostId("damaged".into()),
            HealingMessage::Ask { least: Index(1), most: Index(1) },
        );
        assert!(host.replica.health.loans.is_empty(), "a copy that may be wrong is given to nobody");
    }

    // The operator has chosen the other copy.
    let replica = &mut shard.hosts[0].replica;
    replica.follow_takeover(Term(1_002));
    assert!(!replica.health.is_silent());
    assert!(!replica.consensus.campaign());
}

#[test]
fn the_commit_index_is_written_once_after_a_whole_tick_without_entries() {
    let mut shard = Shard::healthy();
    let mut tick = || {
        shard.hosts[1].replica.commit_record().and_then(|record| record.hard_state).map(|state| state.commit)
    };
    assert_eq!([tick(), tick(), tick()], [None, Some(Index(2)), None]);
}
