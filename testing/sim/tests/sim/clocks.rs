//! Sets clocks by hours and suspends hosts. No task comes early by the clock of most hosts, or more than ten seconds
//! late.

use z4_sim::cluster::clocks::ClockFault::{self, *};
use z4_sim::cluster::clocks::upset;

fn check(hosts: usize, upsets: &[ClockFault]) {
    for seed in 1..=6 {
        let delivered =
            upset(seed, hosts, upsets).unwrap_or_else(|why| panic!("seed {seed}, {hosts} hosts: {why}"));
        assert!(delivered >= 3 * upsets.len(), "seed {seed} delivered only {delivered} tasks");
    }
}

#[test]
fn p12_a_host_alone_goes_by_its_own_clock() {
    check(1, &[SetAll(1), SetAll(-5), SuspendAll(2), SetAll(30)]);
}

#[test]
fn p12_tasks_follow_the_clock_of_most_hosts_in_both_directions() {
    for hosts in [3, 5] {
        check(hosts, &[SetLeader(2), SetAll(1), SetOthers(-3), SetLeader(-4), SetAll(-2), SetOthers(24)]);
    }
}

#[test]
fn p12_tasks_are_on_time_after_hosts_were_suspended() {
    check(3, &[SuspendLeader(1), SuspendAll(2), SuspendLeader(12)]);
}

#[test]
fn p2_a_host_that_starts_with_a_wrong_clock_delivers_nothing_early() {
    check(3, &[1, -2, 3, 24].map(RestartWithOneWrong));
}
