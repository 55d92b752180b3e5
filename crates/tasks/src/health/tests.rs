//! When setbacks are too many. In a story, `.` is a success, `x` a failure of a new task, `r` another failure of one
//! and the same task, and `e` an expiry.

use super::*;
use crate::lifecycle::cause::FailureCause;

const TASK: TaskId = TaskId(1);
const DEFAULT: FailureTolerance = FailureTolerance(None);

/// Plays a story with an outcome every `pause_ms`. Returns for each whether the failures were then too many.
fn play(story: &str, pause_ms: u64) -> (RecentOutcomes, Vec<bool>) {
    let mut outcomes = RecentOutcomes::default();
    let mut verdicts = Vec::new();
    for (number, outcome) in (0..).zip(story.chars()) {
        let now = Millis(number * pause_ms);
        match outcome {
            '.' => outcomes.succeeded(now),
            'x' => outcomes.failed(TaskId(u128::from(number) + 2), FailureCause(1), "boom", now),
            'r' => outcomes.failed(TASK, FailureCause(1), "boom", now),
            _ => outcomes.set_back(FailureKind::Expired, TaskId(number.into()), now),
        }
        verdicts.push(outcomes.failing(DEFAULT, now, &|_| true).is_some());
    }
    (outcomes, verdicts)
}

fn first_alarm(story: &str, pause_ms: u64) -> Option<usize> {
    play(story, pause_ms).1.iter().position(|is_failing| *is_failing)
}

#[test]
fn occasional_failures_are_quiet_at_any_speed() {
    for pause_ms in [1, 100, 5_000, 3_600_000] {
        for successes in [9, 99] {
            assert_eq!(first_alarm(&format!("x{}", ".".repeat(successes)).repeat(200), pause_ms), None);
        }
    }
    assert_eq!(first_alarm("xxx.", 2_000), None, "a hiccup");
    let timeouts_come_last = [".".repeat(1_980), "x".repeat(20), ".".repeat(20)].concat();
    assert_eq!(first_alarm(&timeouts_come_last, 5), None);
}

#[test]
fn many_failures_are_noticed_at_any_speed() {
    assert_eq!(first_alarm(&"x".repeat(100), 1), Some(9));
    assert_eq!(first_alarm(&"x..".repeat(100), 10), Some(27));
    assert_eq!(first_alarm("....xxx", 3_600_000), Some(6));
    assert_eq!(first_alarm(&"xx.".repeat(10), 3_600_000), Some(15));

    let (after_a_burst, _) = play(&(".".repeat(100_000) + "xxx"), 0);
    let failing = after_a_burst.failing(DEFAULT, Millis(15_000), &|_| true).expect("nothing works any more");
    assert_eq!(failing.share, FailureRatio { count: 3, of: 3 });
}

#[test]
fn the_alarm_lasts_through_the_back_off_and_ends_with_its_tasks() {
    let (broken, _) = play(&"x".repeat(50), 1);
    assert!(broken.failing(DEFAULT, Millis(7_200_000), &|_| true).is_some());
    assert!(broken.failing(DEFAULT, Millis(61_000), &|_| false).is_none());

    let (cured, _) = play(&["x".repeat(50), ".".repeat(50)].concat(), 1);
    assert!(cured.failing(DEFAULT, Millis(61_000), &|_| true).is_none());

    let (expired, _) = play("eee", 1);
    let is_shown = |now| expired.too_many(FailureKind::Expired, DEFAULT, Millis(now), &|_| false).is_some();
    assert_eq!([3_000_000, 4_000_000].map(is_shown), [true, false]);
}

#[test]
fn an_alarm_that_has_ended_returns_only_with_a_new_failure() {
    for failures in (10..150).step_by(5) {
        let (_, alarms) = play(&[".".repeat(400), "x".repeat(failures), ".".repeat(400)].concat(), 200);
        let after_the_last = &alarms[399 + failures..];
        assert!(!after_the_last.windows(2).any(|pair| pair == [false, true]), "{failures} failures");
    }
}

#[test]
fn the_commonest_error_is_found_among_a_million_others_in_fixed_memory() {
    let mut outcomes = RecentOutcomes::default();
    for number in 0..1_500_000 {
        let cause = FailureCause(if number % 3 == 0 { 1 } else { number + 1 });
        outcomes.failed(TASK, cause, "", Millis(0));
    }
    assert_eq!(outcomes.commonest_error().map(|error| error.cause), Some(FailureCause(1)));
    assert!(format!("{outcomes:?}").len() < 2_000);

    outcomes.failed(TASK, FailureCause(2), "a new problem\nwith details", Millis(3_600_000));
    assert_eq!(outcomes.commonest_error().expect("has one").text, "a new problem…");
}

#[test]
fn one_bad_task_is_quiet_however_often_it_is_retried() {
    for pause_ms in [1, 5_000, 3_600_000] {
        assert_eq!(first_alarm(&"r".repeat(500), pause_ms), None);
    }
}

#[test]
fn failures_that_are_minutes_apart_stay_reported_in_between() {
    let (broken, _) = play("xxxx", 600_000);
    let is_shown = |minutes: u64| broken.failing(DEFAULT, Millis(minutes * 60_000), &|_| false).is_some();
    assert_eq!([39, 59, 61].map(is_shown), [true, true, false]);
}

#[test]
fn a_tolerance_moves_all_three_limits() {
    let is_failing = |story: &str, pause_ms, percent| {
        let now = Millis(story.len() as u64 * pause_ms);
        play(story, pause_ms).0.failing(FailureTolerance(Some(percent)), now, &|_| true).is_some()
    };
    let (busy, slow) = ("x.".repeat(100), "xx.".repeat(10));
    assert_eq!([40, 60].map(|percent| is_failing(&busy, 10, percent)), [true, false]);
    assert_eq!([25, 70].map(|percent| is_failing(&slow, 600_000, percent)), [true, false]);
    assert_eq!([25, 50].map(|percent| is_failing(".xxxxx", 600_000, percent)), [true, false]);
    assert_eq!([1, 100].map(|percent| is_failing(&"x".repeat(500), 10, percent)), [true, false]);
    assert!(is_failing(&format!("x{}", ".".repeat(19)).repeat(20), 10, 2));
}
