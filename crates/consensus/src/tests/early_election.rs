//! Elections that do not wait for the timeout. Replica 1 is the leader that is gone, or seems to be.

use super::recovery::Shard;

fn led_by_first() -> Shard {
    let mut shard = Shard::new(3);
    assert!(shard.elect(1, &[2, 3]));
    shard
}

/// Delivers the pre-vote and the vote between the two followers. Returns whether `candidate` has won.
fn wins(shard: &mut Shard, candidate: u64, other: u64) -> bool {
    shard.round_trip(candidate, &[other]);
    shard.round_trip(candidate, &[other]);
    shard.node(candidate).is_leader()
}

#[test]
fn followers_elect_without_a_tick_even_if_old_entries_still_arrive() {
    let mut shard = led_by_first();
    shard.node(1).propose("late".into()).expect("it leads");
    shard.node(2).elect_early(0);
    shard.node(3).elect_early(1);
    shard.deliver(1, 2);
    shard.deliver(1, 3);
    assert!(wins(&mut shard, 2, 3));
}

#[test]
fn the_second_follower_gets_its_turn_if_the_first_lacks_entries() {
    let mut shard = led_by_first();
    shard.node(1).propose("last".into()).expect("it leads");
    shard.deliver(1, 3);
    shard.node(2).elect_early(0);
    shard.node(3).elect_early(1);
    assert!(!wins(&mut shard, 2, 3));

    shard.node(3).tick();
    shard.node(3).tick();
    assert!(wins(&mut shard, 3, 2));
}

#[test]
fn one_follower_alone_deposes_nobody_and_follows_the_next_heartbeat() {
    let mut shard = led_by_first();
    let term = shard.node(1).term();
    shard.node(2).elect_early(0);
    shard.round_trip(2, &[1, 3]);

    shard.node(1).tick();
    shard.node(1).tick();
    shard.deliver(1, 2);
    shard.node(2).tick();
    assert_eq!((shard.node(2).leader(), shard.node(2).term()), (1, term));
}

#[test]
fn an_impaired_follower_lets_its_turn_pass() {
    let mut shard = led_by_first();
    shard.node(2).set_impaired(true);
    shard.node(2).elect_early(0);
    shard.node(3).elect_early(1);
    assert!(!wins(&mut shard, 2, 3));
}
