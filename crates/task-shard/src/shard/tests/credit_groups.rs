//! Tests of consumers that share their credit.

use super::*;

/// The consumers of one worker, for the queues `t/0`, `t/1` and so on.
struct Group(Vec<(ConsumerId, Receiver<Vec<Delivery>>)>);

impl Group {
    fn open(rig: &mut Rig, number: u64, queues: usize) -> Self {
        let terms = ConsumerOptions { credit_group: Some(number), ..ConsumerOptions::default() };
        Self((0..queues).map(|at| rig.consume_on(terms.clone(), &format!("t/{at}"), 0, 64 << 20)).collect())
    }

    /// Gives credit, and returns the queue of each task that arrives.
    fn grant(&self, rig: &mut Rig, tasks: u32) -> Vec<usize> {
        rig.write(WriteRequest::Credit { consumer: self.0[0].0, tasks, bytes: 0 });
        rig.rest();
        let readers = self.0.iter().enumerate();
        readers.flat_map(|(at, (_, reader))| reader.try_iter().flatten().map(move |_| at)).collect()
    }
}

fn fill(rig: &mut Rig, queues: usize, tasks_each: usize) {
    for at in 0..queues {
        rig.create(&format!("t/{at}"), tasks_each, &task(1));
    }
}

#[test]
fn a_burst_in_many_queues_leases_only_the_credit_of_each_group() {
    let mut rig = Rig::new(48 << 20);
    let groups = [1, 2, 3].map(|number| Group::open(&mut rig, number, 500));
    fill(&mut rig, 500, 2);

    for round in 0..62 {
        assert_eq!(groups[round % 3].grant(&mut rig, 16).len(), 16);
    }
    assert_eq!(groups[0].grant(&mut rig, 16).len(), 8);
    assert_eq!(rig.shard.machine().totals().deliveries, 1_000);
}

#[test]
fn busy_queues_take_turns_however_the_credit_arrives() {
    for grant in [1, 7, 50] {
        let mut rig = Rig::new(48 << 20);
        let group = Group::open(&mut rig, 1, 20);
        fill(&mut rig, 10, 300);
        rig.rest();

        let mut counts = [0_u32; 10];
        for _ in 0..700 / grant {
            group.grant(&mut rig, grant).into_iter().for_each(|at| counts[at] += 1);
        }
        assert!(counts.iter().all(|count| count.abs_diff(70) <= 5), "{counts:?} with grants of {grant}");
    }
}

#[test]
fn a_task_in_any_queue_is_leased_by_the_entry_that_creates_it() {
    let mut rig = Rig::new(48 << 20);
    let group = Group::open(&mut rig, 1, 100);
    assert_eq!(group.grant(&mut rig, 2), [0; 0]);

    rig.create("t/40", 1, &task(1));
    rig.create("t/77", 1, &task(1));
    assert!(rig.pack());
    rig.apply();
    assert_eq!(rig.shard.machine().totals().deliveries, 2);
}

#[test]
fn a_single_busy_queue_gets_all_the_credit_in_one_lease() {
    let mut rig = Rig::new(48 << 20);
    let group = Group::open(&mut rig, 1, 100);
    rig.create("t/9", 300, &task(1));
    assert_eq!(group.grant(&mut rig, 1), [9]);

    rig.write(WriteRequest::Credit { consumer: group.0[0].0, tasks: 200, bytes: 0 });
    rig.rest();
    assert_eq!(Vec::from_iter(group.0[9].1.try_iter().map(|tasks| tasks.len())), [200]);
}

/// Opens a managed member of group 1 for the queue `other`, and returns what it is told. It expects no tasks.
fn open_listener(rig: &mut Rig, consumer: ConsumerId) -> Receiver<LeaseRecall> {
    struct Recalls(Sender<LeaseRecall>);
    impl DeliverySink for Recalls {
        fn deliver(&mut self, _: Vec<Delivery>) -> bool {
            panic!("the credit is gone");
        }
        fn recall(&mut self, recall: LeaseRecall) {
            self.0.send(recall).expect("the test listens");
        }
        fn closed(&mut self, _: Error) {}
    }

    let (sender, recalls) = channel();
    rig.write(WriteRequest::Open {
        consumer,
        queue: QueueName::new("other").expect("valid"),
        name: "worker".into(),
        lease: LEASE,
        terms: ConsumerOptions { credit_group: Some(1), is_managed: true, ..ConsumerOptions::default() },
        sink: Box::new(Recalls(sender)),
    });
    recalls
}

#[test]
fn a_worker_is_told_when_its_credit_is_dropped_with_a_member() {
    let mut rig = Rig::new(48 << 20);
    let group = Group::open(&mut rig, 1, 1);
    let consumer = ConsumerId(100);
    let recalls = open_listener(&mut rig, consumer);
    rig.write(WriteRequest::Credit { consumer, tasks: 5, bytes: 1 << 20 });

    rig.write(WriteRequest::Close { consumer: group.0[0].0 });
    rig.create("other", 1, &task(1));
    rig.rest();
    assert_eq!(Vec::from_iter(recalls.try_iter()), [LeaseRecall::CreditReset]);
}

/// The worker grants all its free slots for each reset that it hears of.
#[test]
fn members_that_leave_together_cause_one_reset() {
    let mut rig = Rig::new(48 << 20);
    let members = Vec::from_iter((100..200).map(ConsumerId));
    let recalls = Vec::from_iter(members.iter().map(|member| open_listener(&mut rig, *member)));
    let grant = |rig: &mut Rig| rig.write(WriteRequest::Credit { consumer: members[1], tasks: 5, bytes: 0 });
    let close = |rig: &mut Rig, leaving: &[ConsumerId]| {
        for consumer in leaving {
            rig.write(WriteRequest::Close { consumer: *consumer });
        }
        [0, 1].map(|at| recalls[at].try_iter().count())
    };

    grant(&mut rig);
    assert_eq!(close(&mut rig, &members[50..]), [1, 0]);
    grant(&mut rig);
    assert_eq!(close(&mut rig, &members[2..50]), [1, 0], "the new credit is dropped too");
    assert_eq!(close(&mut rig, &members[..1]), [0, 1], "the member that was told may not have heard it");
}
