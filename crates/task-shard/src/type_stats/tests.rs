//! Each attempt is counted once, under its type if there is room, and the table stays small.

use z4_tasks::AttemptOutcome;
use z4_types::LeaseToken;

use super::*;

const HOUR_MS: u64 = 3_600_000;
const TASK: TaskId = TaskId(1);

fn name(queue: &str) -> QueueName {
    QueueName::new(queue).expect("valid")
}

fn ack(token: u64) -> EndedAttempt {
    EndedAttempt {
        job: token.into(),
        has_pushed_retry: false,
        id: TASK,
        token: LeaseToken(token),
        outcome: AttemptOutcome::Succeeded,
        waited: Some(DurationMs(2)),
        run_micros: Some(500),
        failure: None,
    }
}

/// Delivers a task of each type, and acknowledges them in the opposite order.
fn run(work: &TypeStatsTable, queue: &str, types: &[impl AsRef<str>], now: u64) {
    let queue = name(queue);
    let mut running = RunningTasks::default();
    let tasks = types.iter().enumerate().map(|(token, name)| (LeaseToken(token as u64), name.as_ref()));
    running.delivered(work, (TASK.queue(), &queue), crate::ConsumerId(0), tasks, Millis(now));
    let acks: Vec<_> = (0..types.len() as u64).rev().map(ack).collect();
    running.ended(work, acks.iter(), |_| Some(&queue), |_, _, _| (), Millis(now));
    assert!(running.is_empty());
}

fn attempts(
    work: &TypeStatsTable,
    resolution: TimelineResolution,
    now: u64,
    is_wanted: impl Fn(&TaskTypeKey) -> bool,
) -> u64 {
    let records = work.records(is_wanted);
    let steps = records.iter().flat_map(|record| record.timeline.steps(resolution, Millis(now)));
    steps.map(|(_, stats)| stats.attempts()).sum()
}

#[test]
fn an_attempt_that_was_not_delivered_here_or_ends_twice_counts_as_another_type() {
    let work = TypeStatsTable::default();
    let queue = name("mail");
    let mut running = RunningTasks::default();
    let tasks = [(LeaseToken(5), "a"), (LeaseToken(6), ""), (LeaseToken(8), "a")];
    running.delivered(&work, (TASK.queue(), &queue), crate::ConsumerId(0), tasks.into_iter(), Millis(0));
    running.ended(&work, [4, 5, 5, 7, 8, 6].map(ack).iter(), |_| Some(&queue), |_, _, _| (), Millis(0));

    let of = |name| attempts(&work, TimelineResolution::Minutes, 0, |key| key.task_type.as_deref() == name);
    assert_eq!([Some("a"), Some(""), None].map(of), [2, 1, 3]);
    assert!(running.is_empty());
}

#[test]
fn a_million_types_fill_the_table_and_later_make_room_for_a_real_one() {
    let work = TypeStatsTable::default();
    for queue in 0..2_500 {
        let types: Vec<_> = (0..400).map(|number| (queue * 400 + number).to_string()).collect();
        run(&work, &format!("q{queue}"), &types, 0);
    }
    assert_eq!(work.records(|_| true).len(), ROWS_MAX);
    let totals = work.totals(|_| true);
    assert_eq!(totals.len(), ROWS_IN_METRICS_MAX);
    assert_eq!(totals.values().map(AttemptStats::attempts).sum::<u64>(), 1_000_000);

    for second in 0..300 {
        run(&work, "mail", &["real"], 2 * HOUR_MS + second * 1_000);
    }
    assert_eq!(work.records(|key| key.task_type.as_deref() == Some("real")).len(), 1);
    assert_eq!(attempts(&work, TimelineResolution::HalfHours, 3 * HOUR_MS, |_| true), 1_000_300);
    let others = TaskTypeKey::default();
    assert!(work.totals(|_| true)[&others].attempts() >= totals[&others].attempts(), "a counter never falls");
}

#[test]
fn a_timeline_keeps_an_hour_and_a_day() {
    let work = TypeStatsTable::default();
    for minute in 0..3_000 {
        run(&work, "mail", &["a"], minute * 60_000);
    }
    let now = 2_999 * 60_000;
    assert_eq!(attempts(&work, TimelineResolution::Minutes, now, |_| true), 60);
    assert_eq!(attempts(&work, TimelineResolution::HalfHours, now, |_| true), 1_440);
    assert_eq!(attempts(&work, TimelineResolution::HalfHours, now - 24 * HOUR_MS, |_| true), 0);
}

#[test]
fn percentiles_of_a_sum_are_at_most_an_eighth_off() {
    for scale in [1, 7, 1_000, 123_456_789] {
        let mut halves = [AttemptStats::default(), AttemptStats::default()];
        for value in (1..=100).rev() {
            halves[usize::from(value < 40)].run.record(value * scale);
        }
        let [mut sum, lower] = halves;
        sum.add(&lower);
        for percent in 1..=100 {
            let found = sum.run.percentile(percent).expect("has values");
            assert!(found.abs_diff(percent * scale) <= percent * scale / 8, "{percent} {scale}: {found}");
        }
        assert_eq!(sum.run.count_below(1 << 16), (65_535 / scale).min(100));
        assert_eq!(sum.wait.percentile(50), None);
    }
}
