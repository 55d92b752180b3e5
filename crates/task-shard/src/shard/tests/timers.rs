//! Timers that come due one after the other need few entries, and hold up nothing else.

use super::*;

/// Returns a shard with five tasks for each of the next 200 milliseconds, and their consumer.
fn ticking() -> (Rig, Receiver<Vec<Delivery>>) {
    let mut rig = Rig::new(48 << 20);
    for ms in 1..=200 {
        rig.create("mail", 5, &NewTask { due: DueTime::After(DurationMs(ms)), ..task(10) });
    }
    let (_, reader) = rig.consume("mail", 10_000, 16 << 20);
    rig.rest();
    (rig, reader)
}

/// Lets `ms` milliseconds pass, and acks each task at once. Returns the number of tasks and of entries.
fn work(rig: &mut Rig, reader: &Receiver<Vec<Delivery>>, ms: u64) -> (usize, u64) {
    let (mut count, first) = (0, rig.next_index);
    for _ in 0..ms {
        rig.now = rig.now + DurationMs(1);
        rig.rest();
        for tasks in reader.try_iter() {
            count += tasks.len();
            rig.settle(&tasks, &LeaseVerdict::Ack);
        }
        rig.rest();
    }
    (count, rig.next_index - first)
}

/// What a run of [`simulate`] has shown.
#[derive(Debug, Default)]
struct TimerRun {
    /// The wall times of all entries.
    entries: Vec<u64>,
    /// For each task, how long after its time it was delivered, milliseconds.
    lateness: Vec<u64>,
}

impl TimerRun {
    fn latest(&self) -> u64 {
        self.lateness.iter().copied().max().expect("has tasks")
    }
}

/// Returns a timer that is due at the wall time `at`, and has that time as its payload.
fn timer(at: u64) -> NewTask {
    NewTask { due: DueTime::At(Millis(at)), payload: at.to_le_bytes().to_vec().into(), ..NewTask::default() }
}

/// Returns a shard with five timers for each millisecond from 1,100 to 1,699. The queues take turns, and each has a
/// consumer.
fn dense(queues: u64, change: impl Fn(&mut NewTask)) -> (Rig, Vec<Receiver<Vec<Delivery>>>) {
    let mut rig = Rig::new(48 << 20);
    for number in 0..3_000 {
        let mut task = timer(1_100 + number / 5);
        change(&mut task);
        rig.create(&format!("mail-{}", number % queues), 1, &task);
    }
    // Each queue keeps a later timer, as it would in a steady flow.
    (0..queues).for_each(|queue| rig.create(&format!("mail-{queue}"), 20, &timer(9_000)));
    let readers =
        (0..queues).map(|queue| rig.consume(&format!("mail-{queue}"), 10_000, 16 << 20).1).collect();
    rig.rest();
    (rig, readers)
}

/// Runs until the wall time `until`, with commits that take `commit_ms`. Consumers ack at once. `each_ms` can add work.
fn simulate(
    rig: &mut Rig,
    readers: &[Receiver<Vec<Delivery>>],
    (until, commit_ms): (u64, u64),
    mut each_ms: impl FnMut(&mut Rig),
) -> TimerRun {
    let mut run = TimerRun::default();
    let mut commits = VecDeque::new();
    while rig.now.0 < until || !commits.is_empty() {
        rig.now = rig.now + DurationMs(1);
        each_ms(rig);
        loop {
            while commits.front().is_some_and(|at| *at <= rig.now.0) {
                commits.pop_front();
                let entry = rig.packed.pop_front().expect("was proposed");
                rig.shard.apply(&mut rig.store, &entry, true).expect("applies");
            }
            for tasks in readers.iter().flat_map(Receiver::try_iter) {
                let due =
                    |task: &Delivery| u64::from_le_bytes(task.body.payload[..].try_into().expect("a time"));
                run.lateness
                    .extend(tasks.iter().map(|task| rig.now.0.checked_sub(due(task)).expect("not early")));
                rig.settle(&tasks, &LeaseVerdict::Ack);
            }

            // Like the driver, this asks for an entry only if the shard wants that.
            let deadline = rig.shard.deadline(&rig.store, rig.now.into()).expect("tells");
            if deadline.is_none_or(|at| at > rig.now) || rig.now.0 > until || !rig.pack() {
                break;
            }
            run.entries.push(rig.now.0);
            commits.push_back(rig.now.0 + commit_ms);
        }
    }
    run
}

#[test]
fn the_leases_and_acks_of_a_round_share_an_entry_at_the_same_times_in_every_shard() {
    for (queues, commit_ms, round_ms) in [(1, 0, 8), (1, 2, 6), (16, 1, 7), (100, 1, 7)] {
        let (mut rig, readers) = dense(queues, |_| {});
        let start = simulate(&mut rig, &readers, (1_401, commit_ms), |_| {});
        let steady = simulate(&mut rig, &readers, (1_681, commit_ms), |_| {});
        let end = simulate(&mut rig, &readers, (1_720, commit_ms), |_| {});

        let rounds: Vec<u64> = (1_402..=1_681).filter(|at| at % round_ms == 0).collect();
        assert_eq!(steady.entries, rounds, "{queues} queues: one commit for a round's timers and their acks");
        for run in [&start, &steady, &end] {
            assert!(run.latest() <= 9, "{queues} queues: {run:?}");
        }
        assert_eq!(start.lateness.len() + steady.lateness.len() + end.lateness.len(), 3_000);
        assert!(rig.shard.pending.is_empty(), "the last ack does not wait");
    }
}

#[test]
fn rounds_are_shorter_where_commits_are_slow() {
    for commit_ms in 3..=8 {
        let (mut rig, readers) = dense(1, |_| {});
        simulate(&mut rig, &readers, (1_400, commit_ms), |_| {});
        let run = simulate(&mut rig, &readers, (1_690, commit_ms), |_| {});
        // The first tasks have waited for the start of this run.
        assert!(run.lateness[100..].iter().all(|late| *late <= 9), "commits of {commit_ms} ms: {run:?}");
    }
}

#[test]
fn a_disk_with_occasional_slow_commits_gets_short_rounds() {
    let (mut rig, readers) = dense(1, |_| {});
    simulate(&mut rig, &readers, (1_200, 5), |_| {});
    for start in (1_200..1_600).step_by(200) {
        simulate(&mut rig, &readers, (start + 180, 0), |_| {});
        let slow = simulate(&mut rig, &readers, (start + 200, 5), |_| {});
        assert!(slow.latest() <= 9, "{slow:?}");
    }
}

#[test]
fn large_rounds_are_shorter_because_their_delivery_takes_time() {
    let mut rig = Rig::new(48 << 20);
    (1_100..1_300).for_each(|at| rig.create("mail", 40, &timer(at)));
    let readers = [rig.consume("mail", 10_000, 16 << 20).1];
    simulate(&mut rig, &readers, (1_200, 0), |_| {});
    assert!(simulate(&mut rig, &readers, (1_290, 0), |_| {}).latest() <= 6);
}

#[test]
fn neither_groups_nor_new_timers_suspend_the_rounds() {
    let (mut rig, readers) = dense(1, |task| task.group = Some("tenant".into()));
    simulate(&mut rig, &readers, (1_201, 0), |_| {});
    let run = simulate(&mut rig, &readers, (1_681, 0), |rig| {
        if rig.now.0 % 16 == 3 {
            rig.create("mail-0", 60, &timer(9_000));
        }
    });
    assert_eq!(run.entries.len(), 60 + 30, "rounds and pushes");
}

#[test]
fn a_lone_timer_never_waits_even_beside_dense_ones() {
    for at in 1_400..1_408 {
        let (mut rig, mut readers) = dense(1, |_| {});
        rig.create("lone", 1, &timer(at));
        let (_, lone) = rig.consume("lone", 10, 1 << 20);
        simulate(&mut rig, &readers, (at - 1, 0), |_| {});
        readers = vec![lone];
        assert_eq!(simulate(&mut rig, &readers, (at, 0), |_| {}).lateness, [0]);
    }

    let mut rig = Rig::new(48 << 20);
    (0..100).for_each(|number| rig.create("mail", 1, &timer(1_100 + 9 * number)));
    let readers = [rig.consume("mail", 1_000, 1 << 20).1];
    assert_eq!(simulate(&mut rig, &readers, (2_000, 0), |_| {}).lateness, [0; 100]);
}

#[test]
fn a_burst_among_dense_timers_does_not_wait_for_further_rounds() {
    let (mut rig, readers) = dense(1, |_| {});
    rig.create("mail-0", 2_000, &timer(1_303));
    let run = simulate(&mut rig, &readers, (1_400, 1), |_| {});
    assert!(run.latest() <= 9, "{}", run.latest());
}

#[test]
fn a_queue_that_has_missed_a_round_does_not_wait_for_the_next_one() {
    // Each queue asks for several times its share of the tasks, so they do not all fit into one entry.
    let mut rig = Rig::new(48 << 20);
    let queues: Vec<_> = (0..300).map(|queue| format!("mail-{queue}")).collect();
    for queue in &queues {
        (0..20).for_each(|round| rig.create(queue, 1, &timer(1_097 + 8 * round)));
        rig.create(queue, 20, &timer(9_000));
    }
    let readers: Vec<_> = queues.iter().map(|queue| rig.consume(queue, 100, 1 << 20).1).collect();
    let run = simulate(&mut rig, &readers, (1_270, 0), |_| {});
    assert_eq!(run.lateness.len(), 6_000);
    assert!(run.latest() <= 7, "{}", run.latest());
}

#[test]
fn beside_a_backlog_an_ack_waits_two_milliseconds_at_most() {
    let (mut rig, readers) = dense(1, |_| {});
    rig.create("serial", 1_000, &task(10));
    simulate(&mut rig, &readers, (1_200, 0), |_| {});

    // This consumer asks for its next task when its ack is answered.
    let (consumer, serial) = rig.consume("serial", 1, 1 << 20);
    let mut handled = 0;
    simulate(&mut rig, &readers, (1_500, 0), |rig| {
        if let Ok(tasks) = serial.try_recv() {
            handled += 1;
            rig.settle(&tasks, &LeaseVerdict::Ack);
        } else if rig
            .shard
            .machine
            .stats(&QueueName::new("serial").expect("valid"))
            .is_some_and(|of| of.leased == 0)
        {
            rig.write(WriteRequest::Credit { consumer, tasks: 1, bytes: 1 << 20 });
        }
    });
    assert!(handled >= 300 / 4, "{handled}");
}

#[test]
fn a_push_between_two_rounds_is_delivered_at_once_and_takes_the_acks_along() {
    for ms in [24, 25] {
        let (mut rig, reader) = ticking();
        work(&mut rig, &reader, ms);
        assert_eq!(rig.shard.pending.len(), 1, "an ack waits");
        rig.create("mail", 1, &task(99));
        rig.rest();
        assert!(reader.try_iter().flatten().any(|task| task.body.payload.len() == 99));
        assert!(rig.shard.pending.is_empty());
    }
}

#[test]
fn in_a_steady_flow_acks_travel_with_the_next_push_but_never_while_tasks_wait() {
    let mut rig = Rig::new(48 << 20);
    let (_, reader) = rig.consume("mail", 10_000, 16 << 20);
    let entries_for = |rig: &mut Rig, pushes: u32| -> u64 {
        let push = |_| {
            rig.create("mail", 1, &task(10));
            work(rig, &reader, 1).1
        };
        (0..pushes).map(push).sum()
    };
    assert_eq!(entries_for(&mut rig, 10), 20);
    entries_for(&mut rig, ack_batching::STEADY_ENTRIES);
    assert_eq!(entries_for(&mut rig, 10), 10);

    rig.create("unheard", 1, &task(10));
    rig.rest();
    assert_eq!(entries_for(&mut rig, 10), 20);

    entries_for(&mut rig, ack_batching::STEADY_ENTRIES);
    assert_eq!(rig.shard.pending.len(), 1);
    work(&mut rig, &reader, 2);
    assert!(rig.shard.pending.is_empty(), "the last ack waits no longer for a push");
}
