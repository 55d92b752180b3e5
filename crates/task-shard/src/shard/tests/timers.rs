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

#[test]
fn the_leases_and_acks_of_two_milliseconds_share_an_entry_and_the_last_ack_does_not_wait() {
    let (mut rig, reader) = ticking();
    let (before, _) = work(&mut rig, &reader, 20);
    assert!(before >= 95, "a task is at most a millisecond late");
    assert_eq!(work(&mut rig, &reader, 100), (500, 50));
    assert_eq!(before + 500 + work(&mut rig, &reader, 81).0, 1_000);
    assert!(rig.shard.pending.is_empty());
}

#[test]
fn a_push_between_two_rounds_is_delivered_at_once_and_takes_the_acks_along() {
    for ms in [20, 21] {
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
