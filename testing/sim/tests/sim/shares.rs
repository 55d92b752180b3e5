//! Groups with different weights share a queue fairly: of ten thousand leases of a real host, with a power failure in
//! the middle, each group gets its share to within a tenth.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use z4_env::{Clock, MemoryDisk};
use z4_host::Error;
use z4_sim::SimClock;
use z4_sim::calls::create_tasks;
use z4_sim::checks::StateDigests;
use z4_sim::simulated_host::SimulatedHost;
use z4_sim::swarm::HostSimConfig;
use z4_task_shard::{ConsumerId, ConsumerOptions, Delivery, DeliverySink, TaskProposal, WriteRequest};
use z4_tasks::command::{Command, LeaseVerdict, NewTask, SetGroup, Settlement};
use z4_tasks::{GroupFields, GroupPatch, GroupSettings, encode_create};
use z4_types::{DurationMs, Millis, QueueName, ShardId};

/// Weights of the groups. Their shares are 5 %, 10 %, 15 %, 20 % and 50 %.
const WEIGHTS: [u32; 5] = [1, 2, 3, 4, 10];
/// How many deliveries the test counts.
const LEASES: u64 = 10_000;
/// The number of consumers.
const CONSUMERS: u64 = 8;
/// How many tasks each consumer can have at a time.
const AT_A_TIME: u32 = 7;
/// How many tasks each group has in addition to its share, so that it never runs out of tasks.
const BEYOND: u64 = 1_500;

/// Collects the deliveries of a consumer.
#[derive(Clone, Default)]
struct Inbox(Arc<Mutex<Vec<(ConsumerId, Delivery)>>>);

struct Sink(ConsumerId, Inbox);

impl DeliverySink for Sink {
    fn deliver(&mut self, tasks: Vec<Delivery>) -> bool {
        let named = tasks.into_iter().map(|task| (self.0, task));
        self.1.0.lock().extend(named);
        true
    }

    fn closed(&mut self, _: Error) {}
}

struct Rig {
    swarm: HostSimConfig,
    disk: MemoryDisk,
    clock: SimClock,
    digests: StateDigests,
    shell: SimulatedHost,
    inbox: Inbox,
    queue: QueueName,
    shard: ShardId,
    consumers: u64,
}

fn swarm() -> HostSimConfig {
    let mut swarm = HostSimConfig::draw(1);
    let host = &mut swarm.host;
    (host.task_shards, host.log_thread, host.segment_bytes, host.spares) = (1, true, 4 << 20, 1);
    (host.cache_bytes, host.inbox_bytes, host.outbox_bytes) = (16 << 20, 64 << 20, 64 << 20);
    (host.checkpoint_bytes, host.checkpoint_age_ms, host.stall_bytes) = (4 << 20, 3_600_000, 32 << 20);
    (host.tick_ms, host.segments_max, host.reserve_bytes) = (1_000, 16, 1 << 20);
    swarm
}

impl Rig {
    fn new() -> Self {
        let (swarm, disk, clock, digests) =
            (swarm(), MemoryDisk::new(1), SimClock::new(), StateDigests::default());
        clock.follow_stalls(&disk);
        let shell = start(&swarm, &disk, &clock, &digests);
        let queue = QueueName::new("mail").expect("a valid name");
        let shard = shell.registry().shard_of(&queue);
        Self { swarm, disk, clock, digests, shell, inbox: Inbox::default(), queue, shard, consumers: 0 }
    }

    fn rest(&mut self) {
        self.shell.rest().expect("nothing goes wrong");
    }

    fn group(&mut self, group: &str, weight: u32) {
        let set = GroupSettings { weight: Some(weight), ..GroupSettings::default() };
        let patch = GroupPatch { set, clear: GroupFields::default() };
        let set = SetGroup { queue: self.queue.clone(), group: group.to_owned(), patch };
        let permit = self.shell.budget.take(1_000).expect("room");
        let reply = Box::new(|answer: Result<_, Error>| assert!(answer.is_ok()));
        let proposal = TaskProposal::new(&Command::SetGroup(set), reply, Some(Arc::new(permit)));
        self.shell.write(self.shard, WriteRequest::Propose(proposal));
        self.rest();
    }

    fn fill(&mut self, group: &str, count: u64) {
        let task = NewTask {
            payload: Bytes::from_static(b"letter"),
            group: Some(group.to_owned()),
            ..NewTask::default()
        };
        let tasks = vec![task; 500];
        for _ in 0..count.div_ceil(500) {
            let encoded = encode_create(&self.queue, None, &tasks);
            let permit = self.shell.budget.take(encoded.len()).expect("room");
            let reply = Box::new(|answer: Result<_, Error>| assert!(answer.is_ok()));
            let write = create_tasks(self.queue.clone(), encoded, 500, reply, permit);
            self.shell.write(self.shard, write);
            self.rest();
        }
    }

    fn open(&mut self) {
        for _ in 0..CONSUMERS {
            self.consumers += 1;
            let consumer = ConsumerId(self.consumers);
            let sink = Box::new(Sink(consumer, self.inbox.clone()));
            let (queue, name, lease) = (self.queue.clone(), "c".to_owned(), DurationMs(3_600_000));
            self.shell.write(
                self.shard,
                WriteRequest::Open { consumer, queue, name, lease, terms: ConsumerOptions::default(), sink },
            );
            self.shell.write(self.shard, WriteRequest::Credit { consumer, tasks: AT_A_TIME, bytes: 1 << 30 });
        }
    }

    /// Acks the tasks that were delivered, and asks for as many new ones. Returns the groups of the delivered tasks.
    fn work(&mut self) -> Vec<String> {
        self.clock.step_ms(1);
        self.rest();
        let tasks = std::mem::take(&mut *self.inbox.0.lock());
        let mut groups = Vec::new();
        let mut acks = Vec::new();
        for (consumer, task) in tasks {
            groups.push(task.body.group.expect("all have one").into());
            acks.push(Settlement::new(task.pick.id, task.pick.token, LeaseVerdict::Ack));
            self.shell.write(self.shard, WriteRequest::Credit { consumer, tasks: 1, bytes: 1_000 });
        }
        let permit = self.shell.budget.take(64 * acks.len()).expect("room");
        let reply = Box::new(|answer: Result<_, Error>| assert!(answer.is_ok()));
        let proposal = TaskProposal::new(&Command::Settle(acks), reply, Some(Arc::new(permit)));
        self.shell.write(self.shard, WriteRequest::Propose(proposal));
        groups
    }

    /// Cuts the power and starts the host again.
    fn crash(&mut self) {
        self.disk.crash();
        self.disk.restart();
        self.shell = start(&self.swarm, &self.disk, &self.clock, &self.digests);
        self.rest();
        assert!(self.shell.is_recovered());
        self.inbox.0.lock().clear();
        self.open();
    }
}

fn start(
    swarm: &HostSimConfig,
    disk: &MemoryDisk,
    clock: &SimClock,
    digests: &StateDigests,
) -> SimulatedHost {
    let config = swarm.config("shares".as_ref());
    let mut shell = SimulatedHost::start(swarm, &config, disk, clock, digests, true, Millis(clock.wall().0))
        .expect("undamaged directories");
    shell.rest().expect("nothing goes wrong");
    shell
}

#[test]
fn groups_get_their_shares_also_after_a_restart() {
    let mut rig = Rig::new();
    let sum = u64::from(WEIGHTS.iter().sum::<u32>());
    let names: Vec<String> = WEIGHTS.iter().map(|weight| format!("of weight {weight}")).collect();
    for (name, weight) in names.iter().zip(WEIGHTS) {
        rig.fill(name, LEASES * u64::from(weight) / sum + BEYOND);
        rig.group(name, weight);
    }
    rig.open();
    let mut counts = [0_u64; 5];
    let mut crashed = false;
    for _ in 0..LEASES {
        if counts.iter().sum::<u64>() >= LEASES {
            break;
        }
        for group in rig.work() {
            if counts.iter().sum::<u64>() < LEASES {
                counts[names.iter().position(|name| *name == group).expect("one of them")] += 1;
            }
        }
        if !crashed && counts.iter().sum::<u64>() > LEASES / 2 {
            crashed = true;
            rig.crash();
        }
    }
    assert!(crashed && counts.iter().sum::<u64>() == LEASES, "{counts:?}");
    for (count, weight) in counts.iter().zip(WEIGHTS) {
        let share = LEASES * u64::from(weight) / sum;
        assert!(count.abs_diff(share) * 10 <= share, "weight {weight}: {count} of {share}: {counts:?}");
    }
}
