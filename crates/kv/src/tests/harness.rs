//! A machine with its rows and a clock, for tests.

use std::cell::RefCell;

use bytes::Bytes;
use z4_machine::{Index, LeaderTime, LogPosition, Millis, RowMachine, ShardTime, Term};

use super::costs::{RecordingStore, check_memory};
use super::strict_store::StrictStore;
use crate::machine::State;
use crate::txn_limits::unmarked;
use crate::{
    Command, Error, HistoryPage, KvMachine, KvResponse, ReadRequest, ResponseBody, RevisionEvents,
    decode_answer,
};

/// The kinds of entries in [`Harness::log`].
pub(super) const COMMAND: u8 = 1;
const QUESTION: u8 = 2;

/// A machine for tests.
pub(super) struct Harness {
    pub(super) rows: StrictStore,
    pub(super) machine: KvMachine,
    /// The elapsed time of the test, milliseconds.
    pub(super) clock: u64,
    /// The time at which this replica became the leader.
    pub(super) led_since: u64,
    /// Whether the machine is restarted before each command.
    pub(super) restarts: bool,
    /// Whether the cluster has version 3.
    pub(super) is_strict: bool,
    /// The rows of a second replica, which restarts before each command and builds no answers.
    pub(super) follower: Option<StrictStore>,
    index: u64,
    /// The events that were not taken yet.
    pub(super) events: Vec<RevisionEvents>,
    /// All commands and questions so far. Each has its kind, an encoded [`LogPosition`], and its bytes.
    pub(super) log: RefCell<Vec<Vec<u8>>>,
}

impl Harness {
    pub(super) fn new(restarts: bool) -> Self {
        Self {
            rows: StrictStore::default(),
            machine: KvMachine::new(),
            clock: 1_000_000,
            led_since: 0,
            restarts,
            is_strict: true,
            follower: None,
            index: 0,
            events: Vec::new(),
            log: RefCell::default(),
        }
    }

    pub(super) fn now(&self) -> ShardTime {
        ShardTime::new(Millis(self.clock), 7_000)
    }

    /// Applies a command and checks the invariants.
    pub(super) fn run(&mut self, command: &Command) -> Result<KvResponse, Error> {
        let bytes = command.encode();
        assert_eq!(Command::decode(&bytes).as_ref(), Ok(command), "a command survives its encoding");
        self.run_encoded(bytes)
    }

    /// Like [`Self::run`], for a command that may be marked with [`crate::limited`].
    pub(super) fn run_encoded(&mut self, bytes: Bytes) -> Result<KvResponse, Error> {
        if self.restarts {
            self.machine = reloaded(&self.rows);
        }
        self.index += 1;
        let at = LogPosition {
            index: Index(self.index),
            term: Term(1),
            time: self.now(),
            answered: true,
            version: KvMachine::version(),
            ..LogPosition::default()
        };
        self.note(COMMAND, &at, &bytes);
        let apply = if self.is_strict { KvMachine::apply_strictly } else { KvMachine::apply };
        let mut rows = RecordingStore::new(&mut self.rows);
        let outcome = apply(&mut self.machine, &mut rows, &at, &bytes).expect("the rows are good");

        // A sweep has a limit of its own.
        let command = Command::decode(&unmarked(&bytes).unwrap_or_else(|| bytes.clone()));
        if self.is_strict && command != Ok(Command::Sweep) {
            let (read, charged) = (rows.rows_to_charge(), self.machine.state.work.rows);
            assert!(read <= charged, "a command has read {read} rows, but was charged for {charged}");
        }

        if let Some(rows) = &mut self.follower {
            let at = LogPosition { answered: false, ..at };
            let followed = apply(&mut reloaded(rows), rows, &at, &bytes).expect("the rows are good");
            assert!(followed.events == outcome.events && rows.rows == self.rows.rows, "the replicas differ");
        }

        for event in &outcome.events {
            self.events.push(RevisionEvents::decode(event).expect("written by the machine"));
        }
        self.check();
        decode_answer(&outcome.answer).expect("written by the machine")
    }

    /// Continues at the revision `floor`, as after a rescue or a restore.
    pub(super) fn renew(&mut self, renewal: z4_types::CounterFloor) {
        self.machine.renew(&mut self.rows, renewal).expect("the rows are good");
        if let Some(rows) = &mut self.follower {
            reloaded(rows).renew(rows, renewal).expect("the rows are good");
        }
        self.check();
    }

    pub(super) fn ask(&self, question: &ReadRequest) -> Result<KvResponse, Error> {
        let bytes = question.encode();
        assert_eq!(ReadRequest::decode(&bytes).as_ref(), Ok(question), "a question survives its encoding");
        self.note(QUESTION, &LogPosition { time: self.now(), ..LogPosition::default() }, &bytes);
        let answer = check_memory(&bytes, self.rows.row_bytes_max, || {
            let answer = match self.machine.long_query(self.now(), &bytes) {
                Some(answer) => answer(&self.rows),
                None => self.machine.query(&self.rows, self.now(), &bytes),
            };
            answer.expect("the rows are good")
        });
        if let Some(short) =
            self.machine.short_query_at(&self.rows, self.now(), &bytes).expect("the rows are good")
        {
            assert_eq!(short, answer, "both ways to read give the same answer");
        }
        decode_answer(&answer).expect("written by the machine")
    }

    fn note(&self, kind: u8, at: &LogPosition, request: &[u8]) {
        self.log.borrow_mut().push([&[kind], &at.encode()[..], request].concat());
    }

    /// Reads a part of the history.
    pub(super) fn history(&self, question: &ReadRequest) -> HistoryPage {
        match self.ask(question).expect("history is always answered").body {
            ResponseBody::History(history) => history,
            body => panic!("{body:?} is no history"),
        }
    }

    /// Lets time pass, and runs the commands that the machine wants in the meantime.
    pub(super) fn pass(&mut self, ms: u64) {
        let end = self.clock + ms;
        loop {
            let lead = LeaderTime { now: self.now(), since: Millis(self.led_since) };
            let alarm = self.machine.alarm(&self.rows, &lead).expect("the rows are good");
            let Some(alarm) = alarm.filter(|alarm| alarm.at.0 <= end) else { break };
            if alarm.at.0 > self.clock {
                // The driver asks again at that time.
                self.clock = alarm.at.0;
                continue;
            }
            let before = self.rows.rows.clone();
            self.run(&Command::decode(&alarm.command).expect("written by the machine"))
                .expect("an alarm is in order");
            assert_ne!(
                before, self.rows.rows,
                "an alarm must change something, or it would be repeated for ever"
            );
        }
        self.clock = end;
    }

    /// Checks that the machine has in memory what it would read from the rows.
    fn check(&self) {
        let read = State::read(&self.rows).expect("the rows are good");
        let State { meta, counts, retention, first_end, first_mark, rest_until: _, work: _ } =
            &self.machine.state;
        assert_eq!((&read.meta, &read.counts, &read.retention), (meta, counts, retention));
        assert_eq!(read.first_mark, *first_mark);
        assert!(
            first_end.get() <= read.first_end.get() || read.first_end.get().is_none(),
            "no lease ends before this time"
        );
        assert!(first_end.get().is_some() || read.first_end.get().is_none(), "there is a lease");
    }
}

fn reloaded(rows: &StrictStore) -> KvMachine {
    let mut machine = KvMachine::new();
    machine.reload(rows).expect("the rows are good");
    machine
}

/// Returns the bytes of a string in which each character is one byte.
pub(super) fn latin(text: &str) -> Bytes {
    text.chars().map(|char| u8::try_from(u32::from(char)).expect("a byte")).collect::<Vec<_>>().into()
}
