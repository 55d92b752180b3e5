//! Tests of leases whose consumer is gone.

use std::assert_matches;

use z4_tasks::command::{SetMode, SetQueue};
use z4_tasks::{LeaseOwner, MoveAttempt, MoveCommand, MoveOperation, QueueSettings, SettingsPatch};
use z4_types::limits::CONSUMER_ABSENCE_MS;

use super::*;
use crate::mover::BucketMover;

/// A moment less than the time that a consumer has to come back.
const ALMOST: DurationMs = DurationMs(CONSUMER_ABSENCE_MS - 1);
const LONG: DurationMs = DurationMs(2 * CONSUMER_ABSENCE_MS);
const ALICE: LeaseOwner = LeaseOwner(7);
const BOB: LeaseOwner = LeaseOwner(8);

fn as_who(owner: LeaseOwner) -> ConsumerOptions {
    ConsumerOptions { owner, ..ConsumerOptions::default() }
}

/// The settings of a consumer that has come back with these leases.
fn back(owner: LeaseOwner, held: &[Delivery]) -> ConsumerOptions {
    ConsumerOptions { held: Some(held.iter().map(|task| task.pick.token).collect()), ..as_who(owner) }
}

impl Rig {
    /// Connects a consumer to `mail`, and returns what it gets at once.
    pub(super) fn get(
        &mut self,
        terms: ConsumerOptions,
        tasks: u32,
    ) -> (ConsumerId, Receiver<Vec<Delivery>>, Vec<Delivery>) {
        let (consumer, reader) = self.consume_on(terms, "mail", tasks, 64 << 20);
        self.rest();
        let came = reader.try_iter().flatten().collect();
        (consumer, reader, came)
    }

    /// Lets other consumers of `mail` take over this long after a disconnect.
    pub(super) fn set_takeover_delay(&mut self, delay: DurationMs) {
        let set = QueueSettings { takeover_delay: Some(delay), ..QueueSettings::default() };
        let queue = QueueName::new("mail").expect("valid");
        let patch = SettingsPatch { set, ..SettingsPatch::default() };
        let command =
            Command::SetQueue(Box::new(SetQueue { queue, mode: SetMode::Upsert, etag: None, patch }));
        self.write(WriteRequest::Propose(TaskProposal::new(&command, Box::new(drop), None)));
    }

    pub(super) fn leave(&mut self, consumer: ConsumerId, how: DisconnectReason) {
        self.write(WriteRequest::Leave { consumer, how });
        self.rest();
    }

    /// Another host becomes the leader. It has the rows and nothing else.
    pub(super) fn change_leader(&mut self) {
        self.apply();
        self.shard.follow();
        let outbox = Arc::clone(&self.outbox);
        self.shard = TaskShard::open(SHARD, &self.store, Arc::default(), outbox).expect("opens");
        self.shard.lead();
        self.rest();
    }

    /// Sends a step of the first move, as the mover does.
    fn step(&mut self, step: MoveOperation) {
        let step = MoveCommand { attempt: MoveAttempt { number: 1, count: 1 }, step };
        self.shard.write(BucketMover::proposal(step, Box::new(drop)));
    }

    pub(super) fn start_moving(&mut self, queue: &str) {
        self.step(MoveOperation::Start(BucketId::of_name(queue).into()));
        self.rest();
    }

    /// Closes the moving bucket and opens it again. To the leader, this is as if the bucket had left and come back.
    pub(super) fn freeze_and_thaw(&mut self) {
        for step in [MoveOperation::Freeze(0), MoveOperation::Thaw(0)] {
            let closed = self.shard.machine().move_state().closed;
            self.step(step);
            self.rest();
            assert_ne!(self.shard.machine().move_state().closed, closed);
        }
    }

    pub(super) fn pass(&mut self, span: DurationMs) {
        self.now = self.now + span;
        self.rest();
    }

    /// Returns the numbers of failures and attempts of the tasks that are delivered now.
    pub(super) fn counts(&mut self) -> Vec<(u32, u32)> {
        let (consumer, _reader, came) = self.get(ConsumerOptions::default(), 10_000);
        self.write(WriteRequest::Close { consumer });
        came.iter().map(|task| (task.pick.failures, task.pick.deliveries)).collect()
    }
}

#[test]
fn the_tasks_of_a_consumer_that_leaves_properly_are_released_without_a_failure() {
    let mut rig = Rig::new(48 << 20);
    rig.create("mail", 3, &task(10));
    let (consumer, _reader, came) = rig.get(as_who(ALICE), 10);
    // The ack that the consumer sent before its goodbye counts.
    rig.settle(&came[..1], &LeaseVerdict::Ack);
    rig.leave(consumer, DisconnectReason::Goodbye);
    assert_eq!(rig.counts(), [(0, 2), (0, 2)]);
}

#[test]
fn a_closed_connection_ends_no_lease_before_it_expires() {
    for how in [DisconnectReason::Broken, DisconnectReason::Displaced] {
        let mut rig = Rig::new(48 << 20);
        rig.create("mail", 2, &task(10));
        let (consumer, _reader, came) = rig.get(ConsumerOptions { is_managed: true, ..as_who(ALICE) }, 10);
        rig.settle(&came[..1], &LeaseVerdict::Alone { ttl: LEASE, is_alone: true });
        rig.leave(consumer, how);
        rig.pass(DurationMs(LEASE.0 - 1));
        assert_eq!(rig.counts(), [], "{how:?}");
        rig.pass(DurationMs(1));
        assert_eq!(rig.counts(), [(0, 2), (0, 2)], "not even the task that ran alone has failed");
    }
}

#[test]
fn a_consumer_that_returns_late_keeps_its_tasks_and_loses_those_that_never_arrived() {
    let mut rig = Rig::new(48 << 20);
    rig.create("mail", 2, &task(10));
    let (consumer, _reader, came) = rig.get(as_who(ALICE), 10);
    rig.leave(consumer, DisconnectReason::Broken);
    rig.pass(DurationMs(LEASE.0 / 2));
    let _back = rig.get(back(ALICE, &came[..1]), 0);
    assert_eq!(rig.counts(), [(0, 2)]);
}

#[test]
fn with_a_takeover_delay_a_lost_consumer_has_that_long_to_return() {
    let mut rig = Rig::new(48 << 20);
    rig.set_takeover_delay(DurationMs(CONSUMER_ABSENCE_MS));
    rig.create("mail", 2, &task(10));
    let (consumer, _reader, _) = rig.get(as_who(ALICE), 10);
    rig.leave(consumer, DisconnectReason::Broken);
    rig.pass(ALMOST);
    assert_eq!(rig.counts(), []);
    let deadline = rig.shard.deadline(&rig.store, rig.now.into()).expect("tells");
    assert_eq!(deadline, Some(rig.now + DurationMs(1)), "nobody else would wake the shard");
    rig.pass(DurationMs(1));
    assert_eq!(rig.counts(), [(1, 2), (1, 2)]);
}

#[test]
fn a_consumer_that_returns_in_time_keeps_only_the_tasks_that_it_has_received() {
    let mut rig = Rig::new(48 << 20);
    rig.create("mail", 3, &task(10));
    let (consumer, _reader, came) = rig.get(as_who(ALICE), 10);
    rig.leave(consumer, DisconnectReason::Broken);
    rig.pass(ALMOST);
    // It has no credit, so the tasks that were lost on their way to it go to others.
    let (_, _reader, none) = rig.get(back(ALICE, &came[..2]), 0);
    assert!(none.is_empty());
    assert_eq!(rig.counts(), [(0, 2)]);
    rig.pass(LONG);
    assert_eq!(rig.counts(), []);
    rig.settle(&came[..2], &LeaseVerdict::Ack);
    rig.rest();
    assert_eq!(rig.shard.machine().totals().acked, 2);
}

/// The tasks that a consumer gets on its new stream must not be mistaken for those that were lost with the old stream.
#[test]
fn a_consumer_that_returns_keeps_the_tasks_of_its_new_stream() {
    let mut rig = Rig::new(48 << 20);
    rig.create("mail", 4, &task(10));
    let (consumer, _reader, _) = rig.get(as_who(ALICE), 2);
    rig.leave(consumer, DisconnectReason::Broken);
    let (_, _reader, came) = rig.get(back(ALICE, &[]), 4);
    assert_eq!(
        came.len(),
        4,
        "two were never delivered, and the consumer says that it never got the other two"
    );
    rig.pass(LONG);
    assert_eq!(rig.counts(), []);
}

#[test]
fn a_consumer_that_leaves_a_new_leader_also_releases_its_older_tasks() {
    let mut rig = Rig::new(48 << 20);
    rig.create("mail", 2, &task(10));
    let (_, _reader, _) = rig.get(as_who(ALICE), 2);
    rig.change_leader();
    let (consumer, _reader, _) = rig.get(as_who(ALICE), 0);
    rig.leave(consumer, DisconnectReason::Goodbye);
    assert_eq!(rig.counts(), [(0, 2), (0, 2)]);
}

#[test]
fn a_new_stream_of_a_consumer_replaces_its_old_one() {
    let mut rig = Rig::new(48 << 20);
    rig.create("mail", 1, &task(10));
    let (first, old, came) = rig.get(as_who(ALICE), 5);
    let (_, new, _) = rig.get(back(ALICE, &came), 5);
    rig.create("mail", 1, &task(10));
    rig.rest();
    assert_eq!((old.try_iter().count(), new.try_iter().count()), (0, 1));
    // Only now does the host notice that the old connection was lost.
    rig.leave(first, DisconnectReason::Broken);
    rig.pass(LONG);
    assert_eq!(rig.counts(), []);
}

/// The old stream has waited in a frozen host, or behind a partition.
#[test]
fn an_old_stream_that_arrives_late_ends_neither_the_new_one_nor_its_leases() {
    let mut rig = Rig::new(48 << 20);
    rig.create("mail", 1, &task(10));
    let (consumer, new, _came) = rig.get(ConsumerOptions { epoch: 2, ..as_who(ALICE) }, 5);
    let late = ConsumerOptions { epoch: 1, ..back(ALICE, &[]) };
    assert!(rig.get(late.clone(), 5).2.is_empty());
    rig.create("mail", 1, &task(10));
    rig.rest();
    assert_eq!(new.try_iter().count(), 1);
    rig.leave(consumer, DisconnectReason::Broken);
    rig.get(late, 0);
    assert_eq!(rig.shard.machine().totals().leased, 2);
}

#[test]
fn many_leases_are_released_in_several_commands() {
    let mut rig = Rig::new(48 << 20);
    rig.create("mail", 5_000, &task(1));
    let (consumer, _reader, came) = rig.get(as_who(ALICE), 5_000);
    assert_eq!(came.len(), 5_000);
    drop(came);
    rig.leave(consumer, DisconnectReason::Goodbye);
    assert_eq!(rig.shard.machine().totals().leased, 0);
    let (consumer, _reader, _) = rig.get(as_who(BOB), 5_000);
    rig.leave(consumer, DisconnectReason::Goodbye);
    // The next pass starts after a short pause, because the first one has checked many leases.
    rig.pass(DurationMs(20));
    assert_eq!(rig.shard.machine().totals().leased, 0);
}

/// A consumer that only reports why it was closed.
struct Told(Sender<Error>);

impl DeliverySink for Told {
    fn deliver(&mut self, _: Vec<Delivery>) -> bool {
        true
    }
    fn closed(&mut self, why: Error) {
        self.0.send(why).expect("the test listens");
    }
}

#[test]
fn a_draining_consumer_is_told_when_its_leader_changes_or_its_bucket_moves() {
    let told_after = |change: fn(&mut Rig)| {
        let mut rig = Rig::new(48 << 20);
        rig.create("mail", 1, &task(10));
        rig.start_moving("mail");
        let (consumer, (sender, told)) = (ConsumerId(0), channel());
        let (queue, sink) = (QueueName::new("mail").expect("valid"), Box::new(Told(sender)));
        rig.write(WriteRequest::Open {
            consumer,
            queue,
            name: "c".into(),
            lease: LEASE,
            terms: as_who(ALICE),
            sink,
        });
        rig.write(WriteRequest::Credit { consumer, tasks: 1, bytes: 100 });
        assert!(rig.pack(), "a lease is on its way");
        rig.write(WriteRequest::Close { consumer });
        rig.rest();
        change(&mut rig);
        told.try_recv().expect("it is told")
    };
    assert_matches!(told_after(Rig::change_leader), Error::NotLeader(_));
    assert_matches!(told_after(Rig::freeze_and_thaw), Error::BucketMoved(_));
}

#[test]
fn tasks_that_nobody_has_received_do_not_stay_leased_in_a_frozen_bucket() {
    for is_proposed in [false, true] {
        let mut rig = Rig::new(48 << 20);
        rig.create("mail", 2, &task(10));
        rig.start_moving("mail");
        drop(rig.consume("mail", 2, 100));
        if is_proposed {
            assert!(rig.pack());
        }
        rig.freeze_and_thaw();
        assert_eq!(rig.counts(), [(0, 1), (0, 1)]);
    }
}

#[test]
fn deliveries_go_on_after_a_freeze_that_was_ignored() {
    let mut rig = Rig::new(48 << 20);
    rig.create("mail", 1, &task(10));
    rig.start_moving("mail");
    rig.step(MoveOperation::Freeze(9));
    assert_eq!(rig.counts(), [(0, 1)]);
}

#[test]
fn p16_a_consumer_of_another_queue_with_the_same_owner_ends_no_leases() {
    let mut rig = Rig::new(48 << 20);
    rig.create("mail", 3, &task(10));
    let (_alice, _reader, came) = rig.get(as_who(ALICE), 10);
    assert_eq!(came.len(), 3);

    let (impostor, _nothing) = rig.consume_on(back(ALICE, &[]), "other", 10, 64 << 20);
    rig.rest();
    assert_eq!(rig.counts(), []);
    rig.leave(impostor, DisconnectReason::Goodbye);
    assert_eq!(rig.counts(), []);
}
