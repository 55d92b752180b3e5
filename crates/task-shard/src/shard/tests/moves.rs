//! The copy of a bucket outruns any producers, and a target that does not answer holds them up only briefly.

use z4_tasks::{MoveAttempt, MoveCommand, MoveOperation};

use super::*;
use crate::BucketMover;

const ATTEMPT: MoveAttempt = MoveAttempt { number: 1, count: 1 };

/// Returns a shard that has begun to send a queue of 3 MB.
fn sending() -> Rig {
    let mut rig = Rig::new(1 << 20);
    rig.create("mail", 300, &task(10_000));
    let step = MoveOperation::Start([BucketId::of_name("mail")].into_iter().collect());
    rig.shard.write(BucketMover::proposal(MoveCommand { attempt: ATTEMPT, step }, Box::new(drop)));
    rig.rest();
    rig
}

/// Reads a chunk, and then pushes 3 MB. Returns whether the chunk was complete.
fn race(rig: &mut Rig, number: u64) -> bool {
    let chunk = rig.shard.machine.next_chunk(&ShardRowsRef(&rig.store), ATTEMPT, number, 512);
    rig.create("mail", 300, &task(10_000));
    rig.rest();
    chunk.expect("reads").expect("goes on").is_complete
}

#[test]
fn the_copy_catches_up_with_producers_that_send_three_times_as_much() {
    let mut rig = sending();
    assert!((0..40).any(|number| race(&mut rig, number)));
    assert!(rig.shard.pending.is_empty(), "the freeze must not wait");
}

#[test]
fn producers_go_on_if_the_next_chunk_is_not_asked_for() {
    let mut rig = sending();
    race(&mut rig, 0);
    assert!(!rig.shard.pending.is_empty());
    rig.now = rig.now + DurationMs(250);
    rig.create("mail", 1_000, &task(10_000));
    rig.rest();
    assert!(rig.shard.pending.is_empty());
}
