//! Replicas with slow disks, and replicas that are behind.

use z4_types::Index;

use super::world::World;
use crate::{Node, PeerProgress, ReplicationMode};

#[test]
fn a_leader_is_elected_even_if_each_sync_outlasts_the_election_timeout() {
    for (seed, sync_ticks) in (0..40).zip([8, 12, 20, 30].into_iter().cycle()) {
        let mut world = World::new(seed, 3, &[1, 2, 3]);
        let mut busy_ticks = [0; 3];
        let has_committed = (0..1_000).any(|_| {
            world.now += 1;
            for (id, busy) in (1..).zip(&mut busy_ticks) {
                world.call(id, Node::tick);
                *busy += u64::from(world.unsynced(id) > 0);
                if *busy == sync_ticks {
                    world.sync(id, u64::MAX);
                    *busy = 0;
                }
            }
            world.deliver();
            world.leader().is_some_and(|id| world.node(id).commit() > Index(1))
        });
        assert!(has_committed, "seed {seed}, {sync_ticks} ticks per sync");
    }
}

#[test]
fn only_a_replica_that_is_receiving_entries_may_lag_and_count_as_caught_up() {
    let has_caught_up = |state, matched| {
        let (matched, next) = (Index(matched), Index(matched + 1));
        PeerProgress { replica: 2, matched, next, state, recent_active: true, learner: false }
            .has_caught_up(Index(100))
    };
    assert!(has_caught_up(ReplicationMode::Replicate, 90));
    assert!(has_caught_up(ReplicationMode::Probe, 100));
    assert!(!has_caught_up(ReplicationMode::Probe, 90));
    assert!(!has_caught_up(ReplicationMode::Snapshot, 90));
    assert!(!has_caught_up(ReplicationMode::Snapshot, 100));
}
