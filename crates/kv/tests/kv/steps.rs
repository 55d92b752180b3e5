//! Tests that the machine does its own work in small steps with pauses, and still keeps up with its clients.
//!
//! The tests inside the crate use tiny steps and no pauses. These use the real ones.

use z4_kv::{
    Command, KvMachine, KvResponse, Put, ReadRequest, ResponseBody, Txn, TxnOperation, decode_answer,
};
use z4_machine::{LeaderTime, LogPosition, MemoryStore, Millis, RowMachine, ShardTime};

#[derive(Default)]
struct Leader {
    machine: KvMachine,
    rows: MemoryStore,
    now: ShardTime,
}

impl Leader {
    fn run(&mut self, command: &Command) {
        let at = LogPosition { time: self.now, ..LogPosition::default() };
        self.machine.apply(&mut self.rows, &at, &command.encode()).expect("rows in memory do not fail");
    }

    fn ask(&self, question: &ReadRequest) -> KvResponse {
        let answer = self.machine.query(&self.rows, self.now, &question.encode());
        decode_answer(&answer.expect("rows in memory do not fail")).expect("an answer").expect("no error")
    }

    /// Waits for the machine's next command and runs it. Returns how long it has waited, milliseconds.
    fn step(&mut self) -> u64 {
        let alarm = self.machine.alarm(&self.rows, &LeaderTime { now: self.now, since: Millis(0) });
        let alarm = alarm.expect("rows in memory do not fail").expect("there is work left");
        let before = self.now.elapsed;
        self.now = alarm.at.max(before).into();
        self.run(&Command::decode(&alarm.command).expect("written by the machine"));
        self.now.elapsed.since(before).0
    }

    fn leases(&self) -> usize {
        let ResponseBody::Leases(leases) = self.ask(&ReadRequest::Leases).body else {
            panic!("another answer")
        };
        leases.len()
    }
}

#[test]
fn sweeping_pauses_and_is_still_faster_than_large_transactions() {
    let put = |key: u8| TxnOperation::Put(Put { key: vec![key].into(), ..Put::default() });
    let txn = Command::Txn(Txn { then: (0..100).map(put).collect(), ..Txn::default() });
    let mut leader = Leader::default();
    (0..50).for_each(|_| leader.run(&txn));
    leader.run(&Command::Compact { revision: 51 });
    leader.step();
    let mut written = 0;
    while matches!(leader.ask(&ReadRequest::Status).body, ResponseBody::Status(status) if status.sweeping) {
        (0..10).for_each(|_| leader.run(&txn));
        written += 10;
        assert!(leader.step() > 0, "a pause comes before each further step");
    }
    assert!((10..50).contains(&written), "{written} transactions came while 50 were removed");
}

#[test]
fn leases_that_are_due_together_end_in_small_steps_within_a_second() {
    let mut leader = Leader::default();
    (1..=30_000).for_each(|id| leader.run(&Command::Grant { id, seconds: 10 }));
    assert_eq!(leader.step(), 10_000);
    assert!(leader.step() > 0, "a pause comes before the second step");
    assert!((29_900..30_000).contains(&leader.leases()));
    while leader.machine.alarm(&leader.rows, &LeaderTime { now: leader.now, since: Millis(0) }) != Ok(None) {
        leader.step();
    }
    assert_eq!(leader.leases(), 0);
    assert!(leader.now.elapsed < Millis(11_000), "the last one ended at {:?}", leader.now);
}
