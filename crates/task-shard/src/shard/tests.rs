//! Tests of a shard in a real directory, driven step by step. The memory of deliveries stays limited, and tasks keep
//! moving.

use std::sync::mpsc::{Receiver, Sender, channel};

use z4_env::RealDisk;
use z4_store::{Config, Store};
use z4_tasks::command::{DueTime, NewTask};
use z4_tasks::encode_create;
use z4_types::{DurationMs, EntryKind};

mod budget;
mod cold_disk;
mod commits;
mod disconnects;
mod expiry;
mod moves;
mod routing;
mod timers;

use super::memory_budget::TaskSizeEstimate;
use super::*;

mod credit_groups;
mod disk_full;

const SHARD: ShardId = ShardId(1);
/// A time step that is longer than the pause after deliveries have used too much memory.
const STEP: DurationMs = DurationMs(100);
const LEASE: DurationMs = DurationMs(60_000);

struct Sink(Sender<Vec<Delivery>>);

impl DeliverySink for Sink {
    fn deliver(&mut self, tasks: Vec<Delivery>) -> bool {
        self.0.send(tasks).is_ok()
    }
    fn closed(&mut self, _: Error) {}
}

/// A task shard for tests, with a log that is written at once.
struct Rig {
    shard: TaskShard,
    store: ShardStore,
    outbox: Arc<MemoryBudget>,
    requests: Arc<MemoryBudget>,
    now: Millis,
    packed: VecDeque<LogEntry>,
    next_index: u64,
    next_consumer: u64,
    _dir: tempfile::TempDir,
}

impl Rig {
    fn new(outbox_bytes: usize) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let store = Store::open(Arc::new(RealDisk), Config::new(dir.path())).expect("opens");
        let store = store.shard(SHARD).expect("a new group");
        let outbox = MemoryBudget::new(outbox_bytes);
        let shard = TaskShard::open(SHARD, &store, Arc::default(), Arc::clone(&outbox)).expect("opens");
        Self {
            shard,
            store,
            outbox,
            requests: MemoryBudget::new(1 << 30),
            now: Millis(1_000),
            packed: VecDeque::new(),
            next_index: 1,
            next_consumer: 0,
            _dir: dir,
        }
    }

    fn write(&mut self, write: WriteRequest) {
        self.shard.write(write.into());
    }

    fn create(&mut self, queue: &str, count: usize, task: &NewTask) {
        let queue = QueueName::new(queue).expect("valid");
        for chunk in vec![task.clone(); count].chunks(100) {
            let due_now = if task.due == DueTime::Now { chunk.len() as u32 } else { 0 };
            let encoded = encode_create(&queue, None, chunk);
            let permit = self.requests.take_always(encoded.len());
            let reply = Box::new(|answer: Result<CommandOutcome, _>| assert!(answer.is_ok()));
            let due_now = Some((queue.clone(), due_now));
            self.write(WriteRequest::Propose(TaskProposal {
                user: 0,
                encoded,
                grows: true,
                tenant: None,
                due_now,
                reply,
                permit: Some(std::sync::Arc::new(permit)),
            }));
        }
    }

    fn settle(&mut self, tasks: &[Delivery], verdict: &LeaseVerdict) {
        let word = |task: &Delivery| Settlement::new(task.pick.id, task.pick.token, verdict.clone());
        let permit = self.requests.take_always(0);
        let reply = Box::new(|answer: Result<CommandOutcome, _>| assert!(answer.is_ok()));
        let command = Command::Settle(tasks.iter().map(word).collect());
        self.write(WriteRequest::Propose(TaskProposal::new(
            &command,
            reply,
            Some(std::sync::Arc::new(permit)),
        )));
    }

    fn consume(&mut self, queue: &str, tasks: u32, bytes: u64) -> (ConsumerId, Receiver<Vec<Delivery>>) {
        self.consume_on(ConsumerOptions::default(), queue, tasks, bytes)
    }

    fn consume_on(
        &mut self,
        terms: ConsumerOptions,
        queue: &str,
        tasks: u32,
        bytes: u64,
    ) -> (ConsumerId, Receiver<Vec<Delivery>>) {
        let (sender, receiver) = channel();
        let consumer = ConsumerId(self.next_consumer);
        self.next_consumer += 1;
        let queue = QueueName::new(queue).expect("valid");
        self.write(WriteRequest::Open {
            consumer,
            queue,
            name: format!("c{}", consumer.0),
            lease: LEASE,
            terms,
            sink: Box::new(Sink(sender)),
        });
        self.write(WriteRequest::Credit { consumer, tasks, bytes });
        (consumer, receiver)
    }

    /// Builds a log entry from what is waiting. Returns whether there was anything.
    fn pack(&mut self) -> bool {
        let Some(data) = self.shard.entry(&self.store, self.now.into()).expect("packs") else { return false };
        let index = Index(self.next_index);
        self.next_index += 1;
        self.shard.proposed(index, Term(1));
        self.packed.push_back(LogEntry { index, term: Term(1), kind: EntryKind::Normal, data });
        true
    }

    fn apply(&mut self) {
        while let Some(entry) = self.packed.pop_front() {
            self.shard.apply(&mut self.store, &entry, true).expect("applies");
        }
    }

    /// Packs and applies entries until there is nothing to do at this time. Like the driver, it has two entries in
    /// flight.
    fn rest(&mut self) {
        for _ in 0..10_000 {
            let (one, two) = (self.pack(), self.pack());
            self.apply();
            let deadline = self.shard.deadline(&self.store, self.now.into()).expect("tells");
            if !one && !two && deadline.is_none_or(|at| at > self.now) {
                return;
            }
        }
        panic!("no rest");
    }

    /// Lets time pass, reads all tasks and acks them, until there are no more. Returns the number of tasks, and the
    /// most memory that deliveries used.
    fn drain(&mut self, readers: &[&Receiver<Vec<Delivery>>]) -> (usize, usize) {
        let (mut count, mut most) = (0, 0);
        loop {
            self.rest();
            most = most.max(self.outbox.used());
            let mut came: Vec<Delivery> = Vec::new();
            readers.iter().for_each(|reader| came.extend(reader.try_iter().flatten()));
            if came.is_empty() {
                return (count, most);
            }
            count += came.len();
            self.settle(&came, &LeaseVerdict::Ack);
            drop(came);
            self.now = self.now + STEP;
        }
    }
}

fn task(payload: usize) -> NewTask {
    NewTask { payload: vec![7; payload].into(), ..NewTask::default() }
}

#[test]
fn large_tasks_due_at_once_for_many_consumers_stay_within_the_outbox() {
    let (limit, size) = (4 << 20, 256 << 10);
    let mut rig = Rig::new(limit);
    rig.create("mail", 100, &task(size));
    let readers: Vec<_> = (0..64).map(|_| rig.consume("mail", 100, 16 << 20).1).collect();
    let readers: Vec<_> = readers.iter().collect();
    let (count, most) = rig.drain(&readers);
    assert_eq!(count, 100);
    assert!(most <= limit, "{most} bytes were on their way, the limit is {limit}");
    assert!(most > limit / 2, "{most} bytes at a time waste an outbox of {limit}");
    assert_eq!(rig.outbox.used(), 0);
}

#[test]
fn tasks_without_payload_also_count_against_the_outbox() {
    let limit = 100 * DELIVERY_OVERHEAD;
    let mut rig = Rig::new(limit);
    rig.create("mail", 2_000, &task(0));
    let readers: Vec<_> = (0..8).map(|_| rig.consume("mail", 1_000, 1 << 20).1).collect();
    let (count, most) = rig.drain(&readers.iter().collect::<Vec<_>>());
    assert_eq!(count, 2_000);
    assert!(most <= limit, "{most} bytes were on their way, the limit is {limit}");
}

#[test]
fn tasks_with_unexpectedly_large_metadata_are_released_and_delivered_later() {
    let limit = 1 << 20;
    let mut rig = Rig::new(limit);
    let heavy = NewTask { metadata: vec![("k".into(), "v".repeat(16 << 10))], ..task(0) };
    rig.create("mail", 300, &heavy);
    let (_, reader) = rig.consume("mail", 1_000, 16 << 20);
    let (count, most) = rig.drain(&[&reader]);
    assert_eq!(count, 300);
    let piece = PIECE_TASKS * (17 << 10);
    assert!(most <= limit + piece, "{most} bytes were on their way, the limit is {limit}");
    let stats = rig.shard.machine().totals();
    assert!(
        stats.redelivered <= 300,
        "{} redeliveries: the size of a task is underestimated only once",
        stats.redelivered
    );
}

#[test]
fn an_outbox_that_is_smaller_than_a_task_delivers_one_task_at_a_time() {
    let mut rig = Rig::new(512);
    rig.create("mail", 5, &task(1 << 20));
    rig.create("news", 5, &task(10));
    let (_, mail) = rig.consume("mail", 10, 16 << 20);
    let (_, news) = rig.consume("news", 10, 16 << 20);
    assert_eq!(rig.drain(&[&mail, &news]).0, 10);
}

#[test]
fn p18_a_user_with_many_consumers_that_do_not_read_does_not_block_others() {
    let mut rig = Rig::new(8 << 20);
    rig.create("slow", 20, &task(1 << 20));
    let origin = crate::ConsumerOrigin { user: "deaf".into(), ..Default::default() };
    let terms = ConsumerOptions { origin, ..ConsumerOptions::default() };
    let _stuck: Vec<_> = (0..20).map(|_| rig.consume_on(terms.clone(), "slow", 1, 64 << 20)).collect();
    rig.drain(&[]);

    rig.create("fast", 5, &task(1 << 20));
    let (_, fast) = rig.consume("fast", 5, 64 << 20);
    assert_eq!(rig.drain(&[&fast]).0, 5);
}

#[test]
fn a_consumer_that_does_not_read_does_not_block_others() {
    let mut rig = Rig::new(8 << 20);
    rig.create("slow", 2_000, &task(10 << 10));
    rig.create("fast", 2_000, &task(10 << 10));
    let stuck: Vec<_> = (0..10).map(|_| rig.consume("slow", 10_000, 64 << 20)).collect();
    let (_, fast) = rig.consume("fast", 10_000, 64 << 20);
    assert_eq!(rig.drain(&[&fast]).0, 2_000);
    assert!(rig.outbox.used() > 1 << 20, "the others have got their share");
    let readers: Vec<_> = stuck.iter().map(|(_, reader)| reader).collect();
    assert_eq!(rig.drain(&readers).0, 2_000, "when the others read, they get the rest without new credit");
    drop(stuck);
    assert_eq!(rig.outbox.used(), 0);
}

#[test]
fn a_closed_consumer_releases_its_part_of_the_outbox() {
    let mut rig = Rig::new(1 << 20);
    rig.create("mail", 100, &task(10 << 10));
    let (consumer, reader) = rig.consume("mail", 100, 16 << 20);
    rig.rest();
    assert!(rig.outbox.used() > 0);
    rig.write(WriteRequest::Close { consumer });
    drop(reader);
    assert_eq!(rig.outbox.used(), 0);
    // The consumer is closed while its lease is in flight. The lease and its tasks are given back as well.
    let (consumer, reader) = rig.consume("mail", 100, 16 << 20);
    assert!(rig.pack());
    assert!(rig.outbox.used() > 0, "reserved");
    rig.write(WriteRequest::Close { consumer });
    rig.apply();
    assert_eq!((rig.outbox.used(), reader.try_iter().count()), (0, 0));
    let (_, reader) = rig.consume("mail", 100, 16 << 20);
    assert!(rig.drain(&[&reader]).0 > 0);
}

#[test]
fn a_waiting_consumer_gets_each_task_however_it_becomes_due() {
    let mut rig = Rig::new(1 << 20);
    let (_, reader) = rig.consume("mail", 1_000, 16 << 20);
    let expect = |rig: &mut Rig, what: &str| {
        rig.rest();
        let mut came: Vec<_> = reader.try_iter().flatten().collect();
        assert_eq!(came.len(), 1, "{what}");
        came.remove(0)
    };
    rig.create("mail", 1, &task(1));
    let delivery = expect(&mut rig, "a create");
    rig.settle(&[delivery], &LeaseVerdict::Release { delay: DurationMs(0) });
    let delivery = expect(&mut rig, "a release");
    rig.settle(
        &[delivery],
        &LeaseVerdict::Nack { delay: Some(DurationMs(0)), reason: String::new(), slow_group: None },
    );
    let delivery = expect(&mut rig, "a nack");
    let later = DurationMs(5_000);
    rig.settle(&[delivery], &LeaseVerdict::Release { delay: later });
    rig.rest();
    assert_eq!(reader.try_iter().count(), 0, "not due yet");
    let deadline =
        rig.shard.deadline(&rig.store, rig.now.into()).expect("tells").expect("something is coming");
    assert_eq!(deadline, rig.now + later);
    rig.now = deadline;
    drop(expect(&mut rig, "its time"));
    rig.now = rig.now + LEASE;
    drop(expect(&mut rig, "the end of a lease"));
}

#[test]
fn the_estimated_size_of_tasks_follows_the_latest_deliveries() {
    let mut weights = TaskSizeEstimate::default();
    weights.learn(1 << 20, 100);
    let large = weights.one();
    weights.learn(10, 0);
    assert!(weights.one() < large, "the estimate shrinks after small tasks");
}

/// The call LeaseTasks uses a consumer of one delivery. In an earlier version, this consumer leased as many tasks
/// as would fit with 256 bytes each, gave back the rest, and counted those as delivered.
#[test]
fn a_consumer_of_one_delivery_gets_all_tasks_that_fit_and_no_others_are_leased() {
    let once = || ConsumerOptions { once: true, ..ConsumerOptions::default() };
    for (size, tasks, bytes, expected) in
        [(260, 2, 2 << 20, 2), (10_000, 100, 2 << 20, 100), (10_000, 1_000, 45_000, 4), (2_000_000, 9, 1, 1)]
    {
        let mut rig = Rig::new(48 << 20);
        rig.create("mail", 200, &task(size));
        let (consumer, reader) = rig.consume_on(once(), "mail", tasks, bytes);
        rig.rest();
        let came: Vec<Vec<Delivery>> = reader.try_iter().collect();
        assert_eq!(came.iter().map(Vec::len).collect::<Vec<_>>(), [expected], "{tasks} of {size} bytes");
        rig.write(WriteRequest::Leave { consumer, how: DisconnectReason::Broken });
        rig.rest();
        let stats = rig.shard.machine().totals();
        assert_eq!((stats.leased, stats.deliveries), (expected as u64, expected as u64));
    }
    // A consumer that got nothing at first must not be left out later.
    let mut rig = Rig::new(48 << 20);
    let (_, reader) = rig.consume_on(once(), "mail", 5, 1 << 20);
    rig.rest();
    rig.create("mail", 3, &task(10));
    rig.rest();
    rig.create("mail", 3, &task(10));
    rig.rest();
    assert_eq!(reader.try_iter().map(|tasks| tasks.len()).collect::<Vec<_>>(), [3], "one delivery");
}

#[test]
fn tasks_that_were_leased_but_not_sent_do_not_count_as_delivered() {
    let mut rig = Rig::new(1 << 20);
    rig.create("mail", 3, &task(10));
    let (consumer, reader) = rig.consume("mail", 10, 1 << 20);
    assert!(rig.pack());
    rig.write(WriteRequest::Close { consumer });
    rig.apply();
    drop(reader);
    let (_, reader) = rig.consume("mail", 10, 1 << 20);
    rig.rest();
    let came: Vec<Delivery> = reader.try_iter().flatten().collect();
    assert_eq!(came.iter().map(|task| task.pick.deliveries).collect::<Vec<_>>(), [1, 1, 1]);
}
