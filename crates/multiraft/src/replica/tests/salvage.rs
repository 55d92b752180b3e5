//! A replica's part in a salvage, also if that is cut off or meets another one (ADR-0042).

use z4_store::ShardSalvage;

use super::*;
use crate::SalvageRequest::{Discard, Look, PauseAt, Resume};

/// Returns a shard that has lost the same block on all hosts, and is paused for the salvage 1.
fn paused() -> Shard {
    let mut shard = Shard::healthy();
    for host in &mut shard.hosts {
        host.rot(EARLY);
        assert!(host.replica.obey_salvage(1, PauseAt(Index(2))).has_arrived);
    }
    shard
}

fn salvage(host: &mut Host) -> ShardSalvage {
    ShardSalvage::of(&host.replica.paused_view(1, Index(2)).expect("it is paused")).expect("it is small")
}

#[test]
fn a_healthy_replica_obeys_no_salvage_and_a_paused_one_no_second() {
    for mut shard in [Shard::healthy(), paused()] {
        assert!(!shard.hosts[0].replica.obey_salvage(2, PauseAt(Index(2))).is_paused);
        shard.hosts[0].replica.obey_salvage(2, Discard);
        shard.pass(2);
        assert!(!shard.hosts[0].replica.obey_salvage(2, Look).is_discarded);
    }
}

#[test]
fn a_pause_ends_by_itself_and_the_rows_are_then_not_replaced() {
    let mut shard = paused();
    let rows = salvage(&mut shard.hosts[0]);
    shard.pass(160);

    let host = &mut shard.hosts[0];
    assert!(!host.replica.replace_rows(1, host.store.stage_salvage(rows).expect("in memory")));
}

#[test]
fn discarded_rows_stay_unused_after_a_restart_while_the_salvaged_replica_leads() {
    let mut shard = paused();
    for host in &mut shard.hosts[..2] {
        assert!(!host.replica.obey_salvage(1, Discard).is_discarded, "it is not on the disk yet");
    }
    shard.pass(1);
    assert!(shard.hosts[0].replica.obey_salvage(1, Resume).is_discarded);
    shard.hosts[1].restart();

    let chosen = &mut shard.hosts[2];
    let rows = salvage(chosen);
    assert!(chosen.replica.replace_rows(1, chosen.store.stage_salvage(rows).expect("in memory")));
    shard.pass(100);

    assert!(shard.hosts[2].replica.is_leading());
    assert!(shard.hosts[2].applied() > Index(2));
    for host in &shard.hosts[..2] {
        assert_eq!(host.applied(), Index(2));
        assert!(host.replica.health.trouble().is_some_and(|text| text.contains("run it again")));
    }
}

#[test]
fn only_rows_that_no_replica_can_read_stay_doubtful() {
    let mut shard = paused();
    shard.hosts[0].rot(LATE);
    // The working set has a newer value of a row in the block that all have lost.
    shard.hosts[1].replica.store.put(&[0xF0, 20], b"newer");
    let mut chosen = salvage(&mut shard.hosts[0]);
    let donor = salvage(&mut shard.hosts[1]);
    assert_eq!(chosen.gaps().len(), 2);
    assert!(chosen.is_doubtful(&[0xF0, 20]));
    assert!(!chosen.is_doubtful(&[0xF0, 20, 1]), "the filter knows that there was no such key");

    for mut rest in chosen.gaps().to_vec() {
        while !rest.is_empty() {
            let (rows, until) = donor.certain_rows(&rest, 1_000).expect("in memory");
            chosen.fill(&(rest.start..until.clone()), rows, donor.gaps()).expect("in memory");
            rest.start = until;
        }
    }

    assert_eq!(chosen.gaps(), donor.gaps());
    for key in (0..100).map(|number| [0xF0, number]) {
        let best = shard.hosts[1].replica.store.get(&key);
        assert_eq!(chosen.is_doubtful(&key), best.is_err());
        assert_eq!(chosen.get(&key).expect("in memory"), best.unwrap_or_default());
    }
}

#[test]
fn replicas_that_cannot_help_each_other_are_paused_only_briefly() {
    let mut shard = Shard::healthy();
    for host in &mut shard.hosts {
        host.rot(EARLY);
    }
    shard.pass(15);
    assert!(shard.hosts.iter().all(|host| !host.replica.is_paused()));
}
