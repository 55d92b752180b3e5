//! Histories of one task, good and bad, and what the ledger says about them.

use super::Violation::{Duplicated, Early, Lost, Phantom, Redelivered, TokenReused, Unanswered};
use super::*;

/// Runs a script about one task that is due at 100 ms. The clock starts there. The commands are:
/// `push ID`, `deliver ID TOKEN [NTH]`, `ack TOKEN`, `gone TOKEN`, `at MS`, `kill`, `back`, and `reconnect` for a new
/// stream.
fn play(script: &str) -> Ledger {
    let (mut ledger, mut now, mut outages) = (Ledger::new(1, Millis(0)), Millis(100), 0);
    let task = ledger.add(now).expect("there is room");
    for line in script.split(';').map(str::trim).filter(|line| !line.is_empty()) {
        let mut words = line.split(' ');
        let verb = words.next().expect("a command");
        let n: Vec<u64> = words.map(|word| word.parse().expect("a number")).collect();
        match verb {
            "push" => ledger.pushed(task, TaskId(n[0].into()), now),
            "deliver" => {
                let (id, nth) = (TaskId(n[0].into()), n.get(2).map_or(1, |nth| *nth as u32));
                ledger.delivered(Some(task), Delivery { id, token: LeaseToken(n[1]), nth, outages, at: now });
            }
            "ack" => ledger.ack_ok(task, LeaseToken(n[0]), now),
            "gone" => ledger.acked(task, LeaseToken(n[0]), now),
            "at" => now = Millis(n[0]),
            "kill" => ledger.outage_begins(now),
            "back" => _ = ledger.outage_ends(now),
            "reconnect" => outages = ledger.outages(),
            other => panic!("no such command: {other}"),
        }
    }
    ledger
}

fn judge(script: &str) -> Vec<Violation> {
    play(script).report().violations.into_keys().collect()
}

#[test]
fn a_task_pushed_delivered_and_acked_breaks_no_promise() {
    assert_eq!(judge("push 7; deliver 7 1; ack 1"), []);
}

#[test]
fn only_an_overdue_delayed_task_is_late() {
    assert!(!play("push 7").is_late(Millis(100 + LATENESS_MS_MAX)));
    assert!(play("push 7").is_late(Millis(101 + LATENESS_MS_MAX)));
    assert!(!play("push 7; deliver 7 1").is_late(Millis(1_000)));

    let mut ledger = Ledger::new(1, Millis(0));
    ledger.add(Millis(0)).expect("there is room");
    assert!(!ledger.is_late(Millis(1_000)), "the task has no delay");
}

#[test]
fn a_run_that_acked_everything_is_complete() {
    let ledger = play("push 7; at 103; deliver 7 1; ack 1");
    assert_eq!(ledger.counts(), TaskCounts { total: 1, pushed: 1, delivered: 1, acked: 1 });
    assert!(ledger.counts().is_complete());
    assert_eq!(ledger.report().lateness_ms, [3]);
}

#[test]
fn p1_a_pushed_task_that_never_came_out_is_lost() {
    assert_eq!(judge("push 7"), [Lost]);
}

#[test]
fn p4_a_task_delivered_and_then_gone_without_an_ack_is_lost_too() {
    assert_eq!(judge("push 7; deliver 7 1"), [Lost]);
}

#[test]
fn a_lost_task_is_named() {
    let expected = format!("  1 tasks were pushed with OK but never acked:\n    {}\n", TaskId(7));
    assert_eq!(play("push 7").report().to_string(), expected);
}

#[test]
fn a_cut_lease_may_bring_a_task_back_before_its_ack() {
    let report = play("push 7; deliver 7 1; kill; reconnect; deliver 7 2 2; ack 2").report();
    assert!(report.is_clean(), "{report}");
    assert_eq!(report.redelivered, 1);
}

#[test]
fn a_delivery_that_the_crash_cut_off_before_we_saw_it_counts_as_one() {
    let report = play("push 7; deliver 7 2 2").report();
    assert_eq!((report.delivered, report.redelivered), (1, 1));
}

#[test]
fn a_task_may_be_acked_before_its_push_is_answered() {
    assert_eq!(judge("deliver 7 1; ack 1; kill; push 7"), []);
}

#[test]
fn a_push_without_an_answer_fails_the_run() {
    assert_eq!(judge(""), [Unanswered]);
    assert_eq!(judge("deliver 7 1; ack 1"), [Unanswered], "a delivery is no answer to the push");
}

#[test]
fn p5_a_delivery_after_the_ack_is_named_at_once() {
    let ledger = play("push 7; deliver 7 1; ack 1; deliver 7 2");
    assert!(!ledger.so_far().is_clean());
    assert_eq!(ledger.report().violations[&Redelivered], [TaskId(7).to_string()]);
}

#[test]
fn p5_a_delivery_after_the_ack_and_an_outage_is_a_redelivery_whatever_its_token() {
    for token in [1, 2] {
        let script = format!("push 7; deliver 7 2; ack 2; kill; reconnect; deliver 7 {token}");
        assert_eq!(judge(&script), [Redelivered, TokenReused]);
    }
}

#[test]
fn p5_an_ack_must_not_count_once_a_later_lease_exists() {
    assert_eq!(judge("push 7; deliver 7 1; deliver 7 2; ack 1"), [Redelivered]);
    assert_eq!(
        judge("push 7; deliver 7 1; deliver 7 2; gone 1; ack 2"),
        [],
        "the other consumer has acked it"
    );
}

#[test]
fn an_older_delivery_read_late_is_no_redelivery() {
    assert_eq!(judge("push 7; deliver 7 2; ack 2; deliver 7 1"), []);
    assert_eq!(judge("push 7; deliver 7 2; ack 2; kill; deliver 7 1"), []);
}

#[test]
fn p3_a_token_that_does_not_grow_is_an_error() {
    assert_eq!(judge("push 7; deliver 7 4; deliver 7 4; ack 4"), [TokenReused]);
    assert_eq!(judge("push 7; deliver 7 4; kill; reconnect; deliver 7 3; ack 4"), [TokenReused]);
}

#[test]
fn p6_one_push_under_two_ids_is_a_duplicate() {
    assert_eq!(judge("push 7; deliver 8 1; ack 1"), [Duplicated]);
}

#[test]
fn p6_a_task_created_twice_is_named_with_both_ids() {
    let report = play("deliver 7 1; ack 1; push 8").report();
    assert_eq!(report.violations[&Duplicated], [format!("{} and {}", TaskId(7), TaskId(8))]);
}

#[test]
fn p2_a_delivery_before_its_time_is_early() {
    assert_eq!(judge("push 7; at 99; deliver 7 1; ack 1"), [Early]);
}

#[test]
fn tasks_due_while_the_server_was_down_have_no_lateness() {
    assert_eq!(play("push 7; at 90; kill; at 110; back; deliver 7 1").report().lateness_ms, [0; 0]);
}

#[test]
fn the_gap_is_counted_from_the_kill() {
    assert_eq!(play("at 500; kill; at 800; push 7").outage_ends(Millis(900)), Duration::from_millis(300));
}

#[test]
fn payloads_nobody_pushed_are_counted() {
    let mut ledger = play("");
    let delivery = Delivery { id: TaskId(1), token: LeaseToken(1), nth: 1, outages: 0, at: Millis(0) };
    assert_eq!([Some(5), None].map(|number| ledger.delivered(number, delivery)), [None, None]);
    assert_eq!(ledger.report().count(Phantom), 2);
}

#[test]
fn tasks_that_are_left_in_a_queue_fail_the_run() {
    let mut ledger = play("push 7; deliver 7 1; ack 1");
    ledger.left_in("mail", 0);
    assert!(ledger.so_far().is_clean());
    ledger.left_in("mail", 1);
    assert!(!ledger.so_far().is_clean());
}
