//! Tests of the history of a shard, and of what is judged from it. Times are in seconds.

use z4_tasks::{DueCounts, QueueStats};

use super::*;
use crate::survey::AttentionReason;

const PLENTY: usize = 1_000_000;

/// Returns a queue into which so many tasks were pushed. All of them wait, and none is due.
fn queue(name: &str, pushed: u64) -> QueueSample {
    QueueSample {
        number: u32::from(BucketId::of_name(name).number()) << 16,
        name: QueueName::new(name).expect("valid"),
        stats: QueueStats { pushed, waiting: pushed, ..QueueStats::default() },
        due: DueCounts::default(),
        is_paused: false,
        is_paused_by_breaker: false,
        is_held: false,
        latency_target: None,
        are_late_groups_held: false,
        longest_success: None,
        tolerance: z4_tasks::FailureTolerance::default(),
        troubles: None,
    }
}

fn due_since(seconds: u64, queue: QueueSample) -> QueueSample {
    let oldest_due = Some(Millis(seconds * 1_000));
    QueueSample { due: DueCounts { due: 1, oldest_due, ..DueCounts::default() }, ..queue }
}

fn reading(seconds: u64, queues: impl IntoIterator<Item = QueueSample>) -> ReplicaSample {
    let mut queues: Vec<_> = queues.into_iter().map(|queue| (queue, 0)).collect();
    queues.sort_by_key(|(queue, _)| queue.number);
    ReplicaSample {
        at: Millis(seconds * 1_000),
        applied: (Index(1), Index(1)),
        buckets: BucketSet::ALL,
        queues,
    }
}

/// Returns the history of the queue `a`, from pairs of times and pushed tasks.
fn history(readings: &[(u64, u64)]) -> ShardHistory {
    let mut history = ShardHistory::default();
    for (seconds, pushed) in readings {
        history.record(&reading(*seconds, [queue("a", *pushed)]), PLENTY);
    }
    history
}

/// Returns the time of each step, and its rate of creations.
fn created(steps: &[HistoryStep]) -> Vec<(u64, f64)> {
    steps.iter().map(|step| (step.at.0 / 1_000, step.created_per_second)).collect()
}

fn of(history: &ShardHistory, name: &str, span: HistorySpan) -> Vec<HistoryStep> {
    history.of_queue(&QueueName::new(name).expect("valid"), span)
}

fn sum(shards: &[&ShardHistory]) -> Vec<HistoryStep> {
    add_up(&Vec::from_iter(shards.iter().map(|shard| shard.of_all(HistorySpan::Hour))))
}

#[test]
fn only_watched_time_counts_and_the_rest_is_a_gap() {
    let history = history(&[(5, 1_000), (10, 1_010), (20, 1_010), (95, 9_000), (102, 9_021)]);
    assert_eq!(created(&of(&history, "a", HistorySpan::Hour)), [(0, 2.0), (10, 0.0), (90, 3.0), (100, 3.0)]);
    assert_eq!(
        created(&of(&history, "a", HistorySpan::Day)),
        [(0, 31.0 / 22.0)],
        "an unfinished step is shown"
    );
    assert_eq!(sum(&[&history]), of(&history, "a", HistorySpan::Hour));
}

#[test]
fn a_clock_that_is_set_back_counts_nothing_twice() {
    let little = history(&[(10, 0), (25, 30), (22, 40), (30, 50)]);
    assert_eq!(created(&of(&little, "a", HistorySpan::Hour)), [(10, 2.0), (20, 3.0)]);
    let much = history(&[(280, 0), (320, 40), (380, 100), (310, 105), (320, 155)]);
    assert_eq!(created(&of(&much, "a", HistorySpan::Hour)), [(280, 1.0), (290, 1.0), (310, 5.0)]);
}

#[test]
fn the_sum_keeps_what_a_deleted_queue_has_done_and_its_namesake_does_not() {
    let mut history = history(&[(0, 0), (10, 100), (20, 30)]);
    assert_eq!(created(&of(&history, "a", HistorySpan::Hour)), [(0, 0.0), (10, 3.0)]);
    history.record(&reading(30, []), PLENTY);
    assert_eq!(created(&sum(&[&history])), [(0, 10.0), (10, 3.0), (20, 0.0)]);
    assert!(history.queues.is_empty());
}

#[test]
fn a_missing_shard_is_a_gap_and_a_new_one_is_not() {
    let moved = BucketSet::from(BucketId::of_name("b"));
    let (mut source, mut target) = (ShardHistory::default(), ShardHistory::default());
    source.record(&reading(0, [queue("a", 0), queue("b", 0)]), PLENTY);
    source.record(&reading(19, [queue("a", 19), queue("b", 190)]), PLENTY);
    target.record(&ReplicaSample { buckets: BucketSet::NONE, ..reading(20, []) }, PLENTY);
    for at in [21, 30, 40] {
        source.record(
            &ReplicaSample { buckets: BucketSet::ALL.without(&moved), ..reading(at, [queue("a", at)]) },
            PLENTY,
        );
        target.record(&ReplicaSample { buckets: moved, ..reading(at, [queue("b", 10 * at)]) }, PLENTY);
    }
    // The step from 10 s has only what the source has kept, so it is not known.
    assert_eq!(created(&sum(&[&source, &target])), [(0, 11.0), (20, 10.0), (30, 11.0)]);
    assert_eq!(created(&sum(&[&source])), [(0, 11.0)]);
    assert_eq!(created(&of(&target, "b", HistorySpan::Hour)), [(30, 10.0)], "its old counts are no burst");
    let only_b =
        [&source, &target].map(|shard| shard.of_some(|name| name.as_str() == "b", HistorySpan::Hour));
    assert_eq!(created(&add_up(&only_b)), [(30, 10.0)], "its past is unknown, not zero");
}

#[test]
fn a_copied_history_goes_on_when_its_new_replica_has_caught_up() {
    let at = |seconds, index, pushed| ReplicaSample {
        applied: (Index(index), Index(index)),
        ..reading(seconds, [queue("a", pushed)])
    };
    let mut theirs = history(&[(0, 0)]);
    theirs.record(&at(10, 7, 50), PLENTY);
    let mut ours: ShardHistory =
        postcard::from_bytes(&postcard::to_vec(&theirs).expect("writes")).expect("reads");
    assert_eq!(
        (ours.known(Millis(12_000)), ours.known(Millis(99_000))),
        (DurationMs(12_000), DurationMs(10_000))
    );
    assert_eq!(ours.record(&at(15, 3, 20), PLENTY), RecordResult::Behind);
    assert_eq!(ours.record(&at(20, 9, 60), PLENTY), RecordResult::Continued);
    assert_eq!(created(&of(&ours, "a", HistorySpan::Hour)), [(0, 5.0), (10, 1.0)]);
}

#[test]
fn when_points_are_scarce_late_and_busy_queues_keep_their_past() {
    let mut history = ShardHistory::default();
    for step in 0..=60 {
        let quiet = ["a", "b", "c", "d"].map(|name| queue(name, 2 * step));
        let others = [queue("busy", 100 * step), due_since(0, queue("late", step)), queue("idle", 5)];
        history.record(&reading(10 * step, quiet.into_iter().chain(others)), 150);
        assert!(history.queues.iter().map(Tracked::extra_points).sum::<usize>() <= 150);
    }
    let known = |name| of(&history, name, HistorySpan::Hour);
    assert_eq!(["busy", "late", "idle"].map(|name| known(name).len()), [60; 3]);
    assert!(
        (6..60).contains(&known("a").len()) && known("a").iter().all(|step| step.created_per_second == 0.2)
    );
    assert_eq!(sum(&[&history]).len(), 60);
}

#[test]
fn a_paused_queue_is_late_but_makes_no_sum_late() {
    let mut history = ShardHistory::default();
    for at in [100, 109] {
        let paused = QueueSample { is_paused: true, ..due_since(0, queue("a", 1)) };
        history.record(&reading(at, [paused, due_since(100, queue("b", 1))]), PLENTY);
    }
    let lateness = |steps: Vec<HistoryStep>| (steps[0].due, steps[0].lateness.0);
    assert_eq!(lateness(of(&history, "a", HistorySpan::Hour)), (1, 109_000));
    assert_eq!(lateness(sum(&[&history])), (2, 9_000));
    assert_eq!(lateness(add_up(&[history.of_some(|_| true, HistorySpan::Hour)])), (2, 9_000));
}

#[test]
fn a_queue_lacks_a_consumer_only_after_a_while_without_any_sign_of_one() {
    let mut history = ShardHistory::default();
    let mut lacks = |seconds, deliveries, change: fn(&mut (QueueSample, u64))| {
        let mut reading = reading(seconds, [due_since(1_000, queue("a", 9))]);
        reading.queues[0].0.stats.deliveries = deliveries;
        change(&mut reading.queues[0]);
        history.record(&reading, PLENTY);
        history.judge(reading)[0].needs(AttentionReason::NoConsumer)
    };
    assert!(!lacks(1_005, 0, |_| {}), "a consumer with a pattern may not have found it yet");
    assert!(lacks(1_010, 0, |_| {}));
    assert!(!lacks(1_015, 1, |_| {}) && !lacks(1_025, 1, |_| {}), "a worker polls, but was never seen");
    assert!(lacks(1_030, 1, |_| {}));
    assert!(!lacks(1_050, 1, |(_, consumers)| *consumers = 1));
    assert!(!lacks(1_070, 1, |(queue, _)| queue.stats.leased = 1), "a worker is busy with a long task");
    assert!(!lacks(1_090, 1, |(queue, _)| queue.is_held = true), "a limit holds it back");
    assert!(lacks(1_110, 1, |_| {}));
}

#[test]
fn rates_are_those_of_the_last_minute() {
    let mut history = history(&[(0, 0), (50, 5_000), (100, 5_000), (130, 5_000)]);
    let last = reading(160, [queue("a", 5_120)]);
    history.record(&last, PLENTY);
    assert_eq!(history.judge(last)[0].numbers.created_per_second, 2.0);
}
