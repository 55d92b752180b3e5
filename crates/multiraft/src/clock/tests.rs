//! Tests with clocks that are set, on one host or on most.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::*;

const HOUR: u64 = 3_600_000;
const START: u64 = 1_000_000_000;

/// The clocks of a host. The wall clock can be set, the monotonic clock cannot.
struct TestClock {
    wall_ms: AtomicU64,
    mono_ns: AtomicU64,
}

impl TestClock {
    fn new() -> Self {
        Self { wall_ms: AtomicU64::new(START), mono_ns: AtomicU64::new(7) }
    }

    fn pass(&self, ms: u64) {
        self.wall_ms.fetch_add(ms, Relaxed);
        self.mono_ns.fetch_add(ms * 1_000_000, Relaxed);
    }

    fn set_ahead(&self, ms: i64) {
        self.wall_ms.fetch_add(ms.cast_unsigned(), Relaxed);
    }
}

impl Clock for TestClock {
    fn wall(&self) -> Millis {
        Millis(self.wall_ms.load(Relaxed))
    }
    fn monotonic_ns(&self) -> u64 {
        self.mono_ns.load(Relaxed)
    }
}

/// Lets time pass in steps of 100 ms, and returns what the clock then shows.
fn look(clock: &mut WallClock, hands: &TestClock, ms: u64) -> u64 {
    for _ in 0..ms / 100 {
        hands.pass(100);
        clock.now(hands);
    }
    clock.now(hands).0
}

#[test]
fn a_small_difference_is_worked_off_a_step_is_believed_within_seconds() {
    let hands = TestClock::new();
    let mut clock = WallClock::new(&hands);
    hands.set_ahead(200);
    assert_eq!(look(&mut clock, &hands, 1_000), START + 1_050, "a twentieth of what passes");
    look(&mut clock, &hands, 10_000);
    for (set, expected) in [(HOUR.cast_signed(), HOUR), (-HOUR.cast_signed(), 0)] {
        let before = clock.now(&hands).0;
        hands.set_ahead(set);
        assert_eq!(look(&mut clock, &hands, 1_500), before + 1_500, "it may be set again");
        let after = look(&mut clock, &hands, 1_500);
        assert_eq!(after, hands.wall().0);
        assert_eq!(after - START, 11_200 + 3_000 * if set > 0 { 1 } else { 2 } + expected);
    }
    assert_eq!(clock.steps(), (2, -HOUR.cast_signed()));
}

#[test]
fn a_clock_that_was_set_for_a_moment_is_not_believed() {
    let hands = TestClock::new();
    let mut clock = WallClock::new(&hands);
    hands.set_ahead(HOUR.cast_signed());
    look(&mut clock, &hands, 1_500);
    hands.set_ahead(-HOUR.cast_signed());
    assert_eq!(look(&mut clock, &hands, 5_000), START + 6_500);
    assert_eq!(clock.steps().0, 0);
}

#[test]
fn most_hosts_are_right_and_of_two_the_own_one_counts() {
    let hands = TestClock::new();
    let right = own_offset(&hands);
    hands.set_ahead(HOUR.cast_signed());
    let wrong = own_offset(&hands);
    let after = |others: &[i128]| {
        let mut clock = WallClock::new(&hands);
        clock.hear(others.to_vec(), others.len() + 1);
        clock.now(&hands);
        hands.pass(3_000);
        (i128::from(clock.now(&hands).0) * 1_000_000 - i128::from(hands.monotonic_ns()) - right) / 1_000_000
    };
    let hour = i128::from(HOUR);
    assert_eq!(after(&[]), hour);
    assert_eq!(after(&[right]), hour, "nobody can tell");
    assert_eq!(after(&[right, right]), 0);
    assert_eq!(after(&[wrong, right]), hour);
    assert_eq!(after(&[wrong, right, right]), hour, "two against two");
    assert_eq!(after(&[wrong, right, right, right]), 0);
}

#[test]
fn the_time_jumps_only_with_a_majority_of_all_hosts() {
    let hour_ns = i128::from(HOUR) * 1_000_000;
    for (hosts, heard, set) in (3..=5)
        .flat_map(|hosts| (0..hosts).flat_map(move |heard| (0..=heard).map(move |set| (hosts, heard, set))))
    {
        for sign in [1, -1] {
            // Our own clock is set, and so are `set` of the `heard` others. The remaining hosts are down.
            let hands = TestClock::new();
            let mut clock = WallClock::new(&hands);
            let right = own_offset(&hands);
            let others =
                (0..heard).map(|host| if host < set { right + i128::from(sign) * hour_ns } else { right });
            clock.hear(others.collect(), hosts);
            hands.set_ahead(sign * HOUR.cast_signed());

            let has_jumped = look(&mut clock, &hands, 5_000) != START + 5_000;
            assert_eq!(has_jumped, 2 * (set + 1) > hosts, "{hosts} hosts, {heard} heard, {set} of them set");
        }
    }
}

#[test]
fn hosts_that_are_down_do_not_vouch_for_a_clock_that_was_wrong_from_the_start() {
    for hosts in 3..=5 {
        let hands = TestClock::new();
        let right = own_offset(&hands);
        hands.set_ahead(HOUR.cast_signed());
        let mut clock = WallClock::new(&hands);
        clock.hear(vec![right; 2], hosts);
        assert_eq!(look(&mut clock, &hands, 5_000), START + 5_000, "{hosts} hosts");

        // Now the time is confirmed, and two clocks move it only if they are the majority.
        clock.hear(vec![right; 2], hosts);
        hands.set_ahead(-HOUR.cast_signed());
        clock.hear(vec![right + i128::from(HOUR) * 1_000_000; 2], hosts);
        assert_eq!(look(&mut clock, &hands, 5_000) != START + 10_000, hosts == 3, "{hosts} hosts");
    }
}

#[test]
fn a_shard_counts_the_time_that_passes_whatever_the_wall_shows() {
    let mut shard_clock = ShardClock::default();
    let second = 1_000_000_000;
    let last = ShardTime::from(Millis(START));
    shard_clock.applied(last, Millis(START), second);
    let later = shard_clock.time(last, Millis(START + 1_000), 2 * second);
    assert_eq!(later, ShardTime::from(Millis(START + 1_000)));
    // The wall clock is set forward by an hour. Durations do not change, dates do.
    let set = shard_clock.time(last, Millis(START + 2_000 + HOUR), 3 * second);
    assert_eq!(set, ShardTime { wall: Millis(START + 2_000 + HOUR), elapsed: Millis(START + 2_000) });
    shard_clock.hold(set, 3 * second);
    let later = shard_clock.time(set, Millis(START + 3_000 + HOUR), 4 * second);
    assert_eq!(later.ahead_ms(), set.ahead_ms(), "a constant between steps");
    // Another host was the leader in between, and its entry is old by now. The elapsed time continues from where it
    // was.
    shard_clock.applied(set, Millis(START + 60_000), 4 * second);
    assert_eq!(shard_clock.time(set, Millis(START + 60_000), 4 * second).elapsed, Millis(START + 3_000));
}

#[test]
fn after_a_restart_the_wall_tells_how_long_the_host_was_away() {
    let mut shard_clock = ShardClock::default();
    let last = ShardTime { wall: Millis(START + HOUR), elapsed: Millis(START) };
    shard_clock.applied(last, Millis(START + 2 * HOUR), 5);
    let time = shard_clock.time(last, Millis(START + 2 * HOUR), 5);
    assert_eq!(time, ShardTime { wall: Millis(START + 2 * HOUR), elapsed: Millis(START + HOUR) });
    // The same if the base had everything, so that no entry was applied again.
    assert_eq!(ShardClock::default().time(last, Millis(START + 2 * HOUR), 5), time);
    // The host has started with a clock in 1970. It cannot know how much time has passed.
    let booted = shard_clock.time(last, Millis(60_000), 5);
    assert_eq!(booted, ShardTime { wall: Millis(60_000), elapsed: Millis(START) });
}

#[test]
fn a_new_leader_waits_until_other_clocks_confirm_its_time_but_not_for_ever() {
    let among = |hosts: usize, voters: usize, hours_ahead: &[i128]| {
        let hands = TestClock::new();
        let (mut clock, mut confirmation) = (WallClock::new(&hands), ClockConfirmation::Wanted);
        let other = |hours: &i128| own_offset(&hands) + hours * i128::from(HOUR) * 1_000_000;
        clock.hear(hours_ahead.iter().map(other).collect(), hosts);
        (0..10_000).step_by(100).find(|_| {
            clock.now(&hands);
            confirmation.check(&clock, voters, hands.monotonic_ns());
            hands.pass(100);
            confirmation == ClockConfirmation::Done
        })
    };
    assert_eq!(among(3, 1, &[]), Some(4_000), "a single voter can be elected before it hears anybody");
    assert_eq!(among(3, 1, &[0]), Some(0));
    let waited_ms = |voters: usize, hours_ahead: &[i128]| among(voters, voters, hours_ahead);
    assert_eq!(waited_ms(1, &[]), Some(0));
    assert_eq!(waited_ms(3, &[0]), Some(0), "a normal failover");
    assert_eq!(waited_ms(2, &[-1]), Some(0), "nobody else can be asked");
    assert_eq!(waited_ms(3, &[-1, -1]), Some(2_000), "until it uses the time of the others");
    assert_eq!(waited_ms(3, &[-1]), Some(4_000), "the third host may still answer");
    assert_eq!(waited_ms(5, &[0]), Some(4_000));
}
