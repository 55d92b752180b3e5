//! When the bug log quarantines what, and its bytes.

use super::*;

fn fail(log: &mut BugLog, scope: WorkScope, seconds: u64) -> Quarantine {
    let culprit = FailedWork { scope, operation: "push".into(), queue: "mail".into(), user: 7 };
    let failure =
        CaughtFault { fault: ReplicaFault::corrupt("é".repeat(1_000)), location: "keys.rs:1".into() };
    let now = ShardTime::new(Millis(seconds * 1_000), 5);
    log.record(culprit, &failure, now);
    log.quarantine(now.elapsed)
}

fn task(queue: u32, counter: u64) -> WorkScope {
    WorkScope::Task(TaskId::new(Millis(1), queue, counter))
}

#[test]
fn a_command_is_quarantined_only_if_it_keeps_coming() {
    let mut log = BugLog::default();
    let command = WorkScope::Command { class: 1, content: 2 };
    let covered = [0, 1, 2, 3_600].map(|second| fail(&mut log, command, second).covers(command));
    assert_eq!(covered, [false, false, true, false]);
}

#[test]
fn a_quarantine_doubles_while_the_failure_returns() {
    let mut log = BugLog::default();
    let mut now = 0;
    for seconds in [30, 60, 120, 240, 480, 480] {
        let end = fail(&mut log, task(1, 1), now).next_end().expect("it is quarantined");
        now += seconds;
        assert_eq!(end, Millis(now * 1_000));
        assert!(log.quarantine(end).is_empty());
    }
}

#[test]
fn many_failing_tasks_quarantine_their_queue_and_no_other() {
    let mut log = BugLog::default();
    for counter in 0..8 {
        assert!(!fail(&mut log, task(1, counter), 0).covers(task(1, 99)));
    }
    let quarantine = fail(&mut log, task(1, 8), 0);
    assert!(quarantine.covers(task(1, 99)));
    assert!(!quarantine.covers(task(2, 99)));
}

#[test]
fn the_row_is_bounded_and_reads_back() {
    let mut log = BugLog::default();
    for number in 0..400 {
        let bucket = BucketId::new(number).expect("a bucket");
        log.note_remedy(number.into());
        for scope in [
            task(number.into(), 1),
            WorkScope::Queue(number.into()),
            WorkScope::Schedules(number.into()),
            WorkScope::Cleanup(bucket),
            WorkScope::Timers(bucket),
            WorkScope::CommandClass(number.into()),
            WorkScope::Command { class: u64::MAX, content: number.into() },
        ] {
            fail(&mut log, scope, 0);
        }
    }

    let row = log.encode();
    assert!(row.len() < 256 << 10);
    assert!(BugLog::decode(Some(&row[..row.len() - 1])).is_err());
    assert_eq!(BugLog::decode(Some(&row)), Ok(log));
}
