//! Runs a few seeds completely: no promise is broken, and the same seed gives the same digest.

use z4_sim::simulated_host::FIRST_SEED_WITH_TURNS;
use z4_sim::{cluster, world};

#[test]
fn seeds_keep_every_promise_and_replay_to_the_same_digest() {
    for seed in 1..=4 {
        let first = world::run(seed, false);
        assert_eq!(first.violation, None, "seed {seed}");
        assert!(first.boots > 1 && first.tasks > 0, "seed {seed} shows something");
        assert_eq!(world::run(seed, false).digest, first.digest, "seed {seed} replays");
    }
}

#[test]
fn clusters_keep_every_promise_and_replay_to_the_same_digest() {
    for seed in 1..=3 {
        let first = cluster::run(seed, false);
        assert_eq!(first.violation, None, "seed {seed}");
        assert!(first.facts > 0 && first.boots >= first.hosts, "seed {seed} shows something");
        assert_eq!(first.reached.count("kv history complete"), 1, "seed {seed} has a key-value store");
        assert_eq!(cluster::run(seed, false).digest, first.digest, "seed {seed} replays");
    }
}

#[test]
fn clusters_keep_every_promise_while_some_turns_take_long() {
    for seed in (FIRST_SEED_WITH_TURNS..).take(5) {
        assert_eq!(cluster::run(seed, false).violation, None, "seed {seed}");
    }
}

#[test]
fn many_shards_hibernate_and_survive_the_death_of_a_host() {
    for seed in [1, 2] {
        assert_eq!(cluster::many_shards::run(seed, 100, |_, _| ()), Ok(()), "seed {seed}");
    }
}
