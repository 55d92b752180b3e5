//! Each shard has its own time. The log of one shard does not change the time of another.
//!
//! # Not here
//! - How a host follows its wall clock: unit tests of `clock.rs`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use parking_lot::Mutex;
use z4_consensus::{LogReader, Membership};
use z4_env::{Clock, RealDisk};
use z4_multiraft::{
    Driver, DriverSettings, RefusableWrite, RefusalReason, Replica, ReplicaConfig, ReplicaFault,
    ShardRequest, StateMachine,
};
use z4_store::{ShardStore, Store};
use z4_types::{HardState, Index, LogEntry, Millis, ShardId, ShardTime, Term};

const START: u64 = 1_000_000;
const HOUR: u64 = 3_600_000;

#[derive(Default)]
struct TestClock(AtomicU64);

impl Clock for TestClock {
    fn wall(&self) -> Millis {
        Millis(START + self.0.load(Relaxed))
    }
    fn monotonic_ns(&self) -> u64 {
        self.0.load(Relaxed) * 1_000_000
    }
}

/// A command with an elapsed time, as if a leader with another clock had proposed it.
struct Pretend(u64);

impl RefusableWrite for Pretend {
    fn refuse(self, _: ShardId, _: RefusalReason) {}
}

/// A state machine that remembers the time in its log, and the times that its own entries would have had.
struct Stamps {
    waiting: Vec<u64>,
    time: ShardTime,
    stamped: Arc<Mutex<Vec<ShardTime>>>,
}

impl StateMachine for Stamps {
    type Write = Pretend;

    fn write(&mut self, write: Pretend) {
        self.waiting.push(write.0);
    }
    fn entry(&mut self, _: &ShardStore, now: ShardTime) -> Result<Option<Bytes>, ReplicaFault> {
        let Some(pretended) = self.waiting.pop() else { return Ok(None) };
        self.stamped.lock().push(now);
        Ok(Some(Bytes::copy_from_slice(&pretended.to_le_bytes())))
    }
    fn proposed(&mut self, _: Index, _: Term) {}
    fn apply(&mut self, _: &mut ShardStore, entry: &LogEntry, _: bool) -> Result<(), ReplicaFault> {
        let at = entry.data[..].try_into().expect("eight bytes");
        let elapsed = self.time.elapsed.max(Millis(u64::from_le_bytes(at)));
        self.time = ShardTime { elapsed, wall: elapsed };
        Ok(())
    }
    fn reload(&mut self, _: &ShardStore) -> Result<(), ReplicaFault> {
        Ok(())
    }
    fn lead(&mut self) {}
    fn follow(&mut self) {}
    fn stop(&mut self) {}
    fn deadline(&mut self, _: &ShardStore, now: ShardTime) -> Result<Option<Millis>, ReplicaFault> {
        Ok((!self.waiting.is_empty()).then_some(now.wall))
    }
    fn time(&self) -> ShardTime {
        self.time
    }
}

struct NoReadBack;

impl LogReader for NoReadBack {
    fn entries(&self, _: ShardId, _: Index, _: Index, _: usize) -> Option<Vec<LogEntry>> {
        None
    }
    fn term(&self, _: ShardId, _: Index) -> Option<Term> {
        None
    }
}

/// Lets `ms` milliseconds pass, and runs the driver until there is nothing to do.
fn pass(driver: &mut Driver<Stamps>, hands: &TestClock, ms: u64) {
    hands.0.fetch_add(ms, Relaxed);
    for _ in 0..10 {
        driver.advance();
        if driver.prepare().expect("prepares").is_some() {
            driver.persisted().expect("goes on");
        }
        driver.apply().expect("applies");
    }
}

#[test]
fn p12_a_log_that_is_ahead_moves_the_time_of_its_own_shard_and_of_no_other() {
    let hands = Arc::new(TestClock::default());
    let dir = tempfile::tempdir().expect("a directory");
    let store = Store::open(Arc::new(RealDisk), z4_store::Config::new(dir.path())).expect("opens");
    let mut driver = Driver::new(DriverSettings::default(), hands.clone(), store.clone());
    let shards = [ShardId(1), ShardId(2)];
    let stamps = shards.map(|shard| {
        let mut shard_store = store.shard(shard).expect("opens");
        shard_store.set_conf(Membership::of(vec![1]).encode());
        shard_store.set_applied(Index(1), Term(1));
        let stamped = Arc::new(Mutex::new(Vec::new()));
        let machine = Stamps { waiting: Vec::new(), time: ShardTime::default(), stamped: stamped.clone() };
        let config = ReplicaConfig {
            remains: None,
            shard,
            replica: 1,
            election_seed: 7,
            hard_state: HardState::default(),
            entries: Vec::new(),
            forget_from: None,
            read_back: Box::new(NoReadBack),
        };
        driver.add(Replica::open(config, shard_store, machine).expect("opens"));
        stamped
    });
    for _ in 0..100 {
        pass(&mut driver, &hands, 100);
    }
    assert!(driver.status().iter().all(|status| status.leading));

    let ahead = START + 10_000 + 2 * HOUR;
    driver.input(ShardRequest::Write(shards[0], Pretend(ahead)));
    pass(&mut driver, &hands, 0);
    for shard in shards {
        driver.input(ShardRequest::Write(shard, Pretend(0)));
    }
    pass(&mut driver, &hands, 1_000);
    let last = |shard: usize| *stamps[shard].lock().last().expect("it proposed");
    let wall = Millis(START + 11_000);
    assert_eq!(last(1), ShardTime::from(wall), "the other shard's time is this host's");
    assert_eq!(last(0), ShardTime { wall, elapsed: Millis(ahead + 1_000) }, "its own goes on from there");
}
