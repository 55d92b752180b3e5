//! Pools of one process with a simple server. Messages take time and keep their order within a subscription. A pool
//! gets a step only when its documentation asks for one, so a missing timer or wake-up shows as work that is never
//! done.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use proptest::prelude::*;
use z4_types::{DurationMs, LeaseToken, Millis, TaskId};

use crate::*;

/// A task: how it must be begun, and how many milliseconds it takes.
type Job = (IsolationMode, u64);

enum Event {
    /// The server gets a message.
    Hear(PoolAction<Job>),
    HearAck(LeaseKey),
    /// The worker gets a message.
    Deliver(SubscriptionId, Vec<Delivery<Job>>),
    AloneAnswered(LeaseKey),
    Settled(LeaseKey),
    Finish(LeaseKey),
}

#[derive(Default)]
struct Queue {
    due: VecDeque<Job>,
    credit: u32,
    latency: u64,
    begun: u64,
}

#[derive(Default)]
struct World {
    now: u64,
    process: IsolationCoordinator,
    pools: Vec<(SlotPool<Job>, PoolLimits)>,
    queues: BTreeMap<(usize, SubscriptionId), Queue>,
    /// By time and sequence number, with the pool that they are about.
    events: BTreeMap<(u64, u64), (usize, Event)>,
    numbers: u64,
    leased: BTreeMap<LeaseToken, Job>,
    /// The leases that the server would blame for a crash.
    alone: BTreeSet<LeaseToken>,
    running: BTreeSet<LeaseToken>,
}

impl World {
    fn add_pool(&mut self, concurrency: u32, hold: u32, queues: Vec<(SubscriptionPriority, u64, Vec<Job>)>) {
        let rules = PoolLimits { concurrency, hold, total: None };
        let mut pool = SlotPool::new(rules, &mut self.process);
        for (share, latency, jobs) in queues {
            let subscription = pool.add_subscription(share);
            pool.connected(subscription);
            self.queues.insert(
                (self.pools.len(), subscription),
                Queue { due: jobs.into(), latency, ..Queue::default() },
            );
        }
        self.pools.push((pool, rules));
        self.step(self.pools.len() - 1);
    }

    fn after(&mut self, delay: u64, pool: usize, event: Event) {
        self.numbers += 1;
        self.events.insert((self.now + delay, self.numbers), (pool, event));
    }

    fn send(&mut self, pool: usize, subscription: SubscriptionId, event: Event) {
        self.after(self.queues[&(pool, subscription)].latency, pool, event);
    }

    fn queue(&mut self, pool: usize, subscription: SubscriptionId) -> &mut Queue {
        self.queues.get_mut(&(pool, subscription)).expect("a subscription")
    }

    /// Runs until nothing more happens, or until `end`.
    fn run(&mut self, end: u64) {
        while self.now < end {
            let timers =
                self.pools.iter().enumerate().filter_map(|(at, (pool, _))| Some((pool.timer()?.0, at)));
            match (timers.min(), self.events.first_key_value().map(|((time, _), _)| *time)) {
                (Some((time, pool)), next) if next.is_none_or(|next| time < next) => {
                    self.now = self.now.max(time);
                    self.step(pool);
                }
                (_, Some(time)) => {
                    let (_, (pool, event)) = self.events.pop_first().expect("just seen");
                    self.now = time;
                    self.happen(pool, event);
                }
                _ => return,
            }
            while self.process.take_changed() {
                (0..self.pools.len()).for_each(|pool| self.step(pool));
            }
            let is_alone = |token| self.running.iter().all(|other| other == token);
            assert!(self.alone.iter().all(is_alone), "{:?} is alone, but {:?} run", self.alone, self.running);
        }
    }

    fn happen(&mut self, at: usize, event: Event) {
        let (pool, now) = (&mut self.pools[at].0, Millis(self.now));
        match event {
            Event::Hear(action) => return self.serve(at, action),
            Event::HearAck(lease) => {
                self.end_lease(at, lease);
                return;
            }
            Event::Deliver(subscription, tasks) => pool.delivered(subscription, tasks, now),
            Event::AloneAnswered(lease) => pool.alone_answered(lease),
            Event::Settled(lease) => {
                pool.round_trip(
                    lease.subscription,
                    DurationMs(self.queues[&(at, lease.subscription)].latency * 2),
                );
                pool.settled(lease);
            }
            Event::Finish(lease) => {
                assert_eq!(pool.finished(lease, true, now), Some(lease));
                self.running.remove(&lease.token);
                self.send(at, lease.subscription, Event::HearAck(lease));
            }
        }
        self.step(at);
    }

    fn step(&mut self, at: usize) {
        let (pool, rules) = &mut self.pools[at];
        let subscriptions = self.queues.keys().filter(|(pool, _)| *pool == at).count();
        assert!(pool.held() <= rules.hold as usize * subscriptions, "it holds {}", pool.held());
        for action in pool.step(&mut self.process, Millis(self.now)) {
            match action {
                PoolAction::Begin { lease, task: (care, takes) } => {
                    let must_be_alone = care == IsolationMode::Isolate && self.now < isolation_wait(2).0;
                    assert!(!must_be_alone || self.alone.contains(&lease.token), "not isolated");
                    self.running.insert(lease.token);
                    self.queue(at, lease.subscription).begun += 1;
                    self.after(takes, at, Event::Finish(lease));
                }
                PoolAction::GiveBack(LeaseKey { subscription, .. })
                | PoolAction::Alone { lease: LeaseKey { subscription, .. }, .. }
                | PoolAction::Credit { subscription, .. } => self.send(at, subscription, Event::Hear(action)),
                PoolAction::Suspect(_) | PoolAction::Beside(_) => {}
                PoolAction::Tell { .. } | PoolAction::Abandon(_) => panic!("nothing was revoked"),
            }
        }
    }

    fn end_lease(&mut self, pool: usize, lease: LeaseKey) -> Job {
        self.alone.remove(&lease.token);
        self.send(pool, lease.subscription, Event::Settled(lease));
        self.leased.remove(&lease.token).expect("a lease ends once")
    }

    fn serve(&mut self, pool: usize, action: PoolAction<Job>) {
        let subscription = match action {
            PoolAction::Alone { lease, alone } => {
                self.alone.retain(|token| *token != lease.token);
                self.alone.extend(alone.then_some(lease.token));
                return self.send(pool, lease.subscription, Event::AloneAnswered(lease));
            }
            PoolAction::GiveBack(lease) => {
                let job = self.end_lease(pool, lease);
                self.queue(pool, lease.subscription).due.push_front(job);
                lease.subscription
            }
            PoolAction::Credit { subscription, tasks } => {
                self.queue(pool, subscription).credit += tasks;
                assert!(self.queue(pool, subscription).credit <= self.pools[pool].1.hold);
                subscription
            }
            _ => unreachable!("not a message"),
        };
        let mut tasks = Vec::new();
        while self.queue(pool, subscription).credit > 0
            && let Some(task) = self.queue(pool, subscription).due.pop_front()
        {
            self.queue(pool, subscription).credit -= 1;
            self.numbers += 1;
            let token = LeaseToken(self.numbers);
            self.leased.insert(token, task);
            tasks.push(Delivery {
                id: TaskId(token.0.into()),
                token,
                care: task.0,
                interruptions: 2,
                expires_soon: false,
                has_time_limit: false,
                time_limit: None,
                payload: (),
                task,
            });
        }
        if !tasks.is_empty() {
            self.send(pool, subscription, Event::Deliver(subscription, tasks));
        }
    }
}

/// Lets four slots work for the time of 2,000 tasks. Each queue has a rank, a weight and a number of tasks. Returns
/// how many have begun from each.
fn shares(takes: u64, queues: &[(u32, u32, usize)]) -> Vec<u64> {
    let mut world = World::default();
    let queue = |&(rank, weight, tasks)| {
        (SubscriptionPriority { rank, weight }, 1, vec![(IsolationMode::Ordinary, takes); tasks])
    };
    world.add_pool(4, 32, queues.iter().map(queue).collect());
    // The others wait for an empty queue of a better rank while that is new.
    world.run(takes * 500 + if queues[0].2 == 0 { 300 } else { 0 });
    let begun: Vec<u64> = world.queues.values().map(|queue| queue.begun).collect();
    assert!(begun.iter().sum::<u64>() > 1_800, "slots were idle: {begun:?} of {takes} ms");
    begun
}

#[test]
fn weights_hold_for_short_and_long_tasks() {
    for takes in [1, 20, 150, 5_000] {
        let begun = shares(takes, &[(0, 6, 5_000), (0, 3, 5_000), (0, 1, 5_000), (0, 9, 0)]);
        let all: u64 = begun.iter().sum();
        for (begun_here, percent) in begun.iter().zip([60, 30, 10, 0]) {
            assert!((begun_here * 100 / all).abs_diff(percent) <= 3, "{begun:?} of {takes} ms");
        }
    }
}

#[test]
fn the_order_holds_for_short_and_long_tasks() {
    for takes in [1, 20, 150, 5_000] {
        let begun = shares(takes, &[(0, 1, 0), (1, 1, 5_000), (2, 1, 5_000)]);
        assert!(begun[2] <= 8, "{begun:?} of {takes} ms");
        assert_eq!(shares(takes, &[(0, 1, 5_000), (1, 1, 5_000)])[1], 0, "also at the start");
        assert_eq!(shares(takes, &[(0, 1, 500), (1, 1, 5_000)])[0], 500);
    }
}

#[test]
fn order_and_weights_hold_with_a_distant_server() {
    let mut world = World::default();
    let queue = |(rank, weight)| {
        (SubscriptionPriority { rank, weight }, 60, vec![(IsolationMode::Ordinary, 20); 5_000])
    };
    world.add_pool(8, 16, [(0, 3), (0, 1), (1, 1)].map(queue).into());
    world.run(20_000);
    let begun: Vec<u64> = world.queues.values().map(|queue| queue.begun).collect();
    assert!(begun[0] > begun[1] * 5 / 2 && begun[2] < 50, "{begun:?}");
}

fn queue() -> impl Strategy<Value = (SubscriptionPriority, u64, Vec<Job>)> {
    let care = prop::sample::select(vec![
        IsolationMode::Ordinary,
        IsolationMode::Ordinary,
        IsolationMode::Confirm,
        IsolationMode::Confirm,
        IsolationMode::Isolate,
    ]);
    let jobs = prop::collection::vec((care, prop::sample::select(vec![0, 1, 30, 500, 3_000])), 0..20);
    ((0..2u32, 1..4u32).prop_map(|(rank, weight)| SubscriptionPriority { rank, weight }), 1..150u64, jobs)
}

proptest! {
    /// [`World::run`] checks that a task which is alone has no neighbour, and that a pool holds a limited number of
    /// tasks.
    #[test]
    fn p13_pools_of_one_process_keep_their_word_and_finish_everything(
        pools in prop::collection::vec((1..5u32, 0..8u32, prop::collection::vec(queue(), 1..4)), 1..4),
    ) {
        let mut world = World::default();
        for (concurrency, ahead, queues) in pools {
            world.add_pool(concurrency, concurrency + ahead, queues);
        }
        world.run(3_600_000);
        prop_assert!(world.events.is_empty(), "it never comes to rest");
        prop_assert!(world.leased.is_empty() && world.queues.values().all(|queue| queue.due.is_empty()), "stuck");
    }
}
