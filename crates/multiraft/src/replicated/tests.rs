//! Tests without a driver: entries are proposed, "committed" and applied by hand.

use parking_lot::Mutex;
use tempfile::TempDir;
use z4_env::RealDisk;
use z4_machine::{ApplyOutcome, LogPosition, RowReader, RowStore as _};
use z4_types::EntryKind;

use super::*;

/// A state machine that adds numbers. It adds one number without a caller, at the time `DUE`.
struct Sum;

/// When the state machine adds a number without a caller.
const DUE: Millis = Millis(60_000);

impl RowMachine for Sum {
    fn apply(
        &mut self,
        rows: &mut dyn z4_machine::RowStore,
        at: &LogPosition,
        command: &Bytes,
    ) -> Result<ApplyOutcome, ReplicaFault> {
        let number = match &command[..] {
            b"due" if at.time.elapsed < DUE || rows.get(b"done")?.is_some() => return Ok("not due".into()),
            b"due" => {
                rows.put(b"done", b"");
                1_000
            }
            b"after 1" if sum(rows)? == 0 => return Ok("busy".into()),
            b"after 1" => 10,
            b"long" => return Ok(vec![7; 5_000].into()),
            b"flood" => {
                let bytes = Bytes::from(vec![7; 1 << 20]);
                return Ok(ApplyOutcome::from(bytes.clone()).with_event(bytes));
            }
            number => std::str::from_utf8(number).expect("text").parse().expect("a number"),
        };
        let sum = sum(rows)? + number;
        rows.put(b"sum", &sum.to_le_bytes());
        let text = Bytes::from(sum.to_string());
        Ok(ApplyOutcome::from(text.clone()).with_event(text))
    }

    fn is_busy_answer(&self, answer: &[u8]) -> bool {
        answer == b"busy"
    }

    fn query(&self, rows: &dyn RowReader, _: ShardTime, _: &Bytes) -> Result<Bytes, ReplicaFault> {
        Ok(sum(rows)?.to_string().into())
    }

    fn alarm(
        &self,
        rows: &dyn RowReader,
        lead: &LeaderTime,
    ) -> Result<Option<ScheduledCommand>, ReplicaFault> {
        if rows.get(b"oversized")?.is_some() {
            let command = vec![b'0'; z4_types::limits::FRAME_BYTES_MAX].into();
            return Ok(Some(ScheduledCommand { at: Millis(0), command, grows: true }));
        }
        let is_done = rows.get(b"done")?.is_some();
        // Clients get a second to find a new leader.
        let at = DUE.max(lead.since + DurationMs(1_000));
        Ok((!is_done).then(|| ScheduledCommand { at, command: "due".into(), grows: true }))
    }
}

fn sum(rows: &dyn RowReader) -> Result<u64, ReplicaFault> {
    Ok(rows.get(b"sum")?.map_or(0, |row| u64::from_le_bytes((*row).try_into().expect("eight bytes"))))
}

type Answers = Arc<Mutex<Vec<Result<Bytes, ProposalError>>>>;

struct Shard {
    half: ReplicatedMachine,
    store: ShardStore,
    last: Index,
    term: Term,
    now: ShardTime,
    answers: Answers,
    _dir: TempDir,
}

impl Shard {
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let store = z4_store::Store::open(Arc::new(RealDisk), z4_store::Config::new(dir.path()));
        let mut store = store.expect("opens").shard(ShardId(1)).expect("opens");
        store.set_applied(Index(1), Term(1));
        let mut half = ReplicatedMachine::open(Box::new(Sum), &store).expect("opens");
        half.lead();
        let now = ShardTime::new(Millis(10_000), 500);
        Self { half, store, last: Index(1), term: Term(2), now, answers: Answers::default(), _dir: dir }
    }

    fn propose(&mut self, command: &'static str, request: Option<u128>) {
        let answers = Arc::clone(&self.answers);
        self.half.write(Proposal {
            user: 0,
            command: command.into(),
            grows: command != "0",
            request: request.map(RequestId),
            mode: ProposalMode::default(),
            reply: Box::new(move |answer| {
                let mut answers = answers.lock();
                answers.push(answer.map(|answer| answer.bytes));
            }),
        });
    }

    /// Proposes an entry if there is something to propose.
    fn entry(&mut self) -> Option<LogEntry> {
        let data = self.half.entry(&self.store, self.now).expect("no fault")?;
        let index = self.last.next();
        self.half.proposed(index, self.term);
        Some(LogEntry { index, term: self.term, kind: EntryKind::Normal, data })
    }

    fn apply(&mut self, entry: &LogEntry) {
        self.half.apply(&mut self.store, entry, true).expect("no fault");
        self.store.set_applied(entry.index, entry.term);
        self.last = entry.index;
    }

    /// Proposes and applies until nothing is waiting. Returns the number of entries.
    fn run(&mut self) -> usize {
        let mut entries = 0;
        while let Some(entry) = self.entry() {
            self.apply(&entry);
            entries += 1;
            assert!(entries < 100, "there is no end");
        }
        entries
    }

    fn pass(&mut self, ms: u64) {
        self.now = ShardTime::new(self.now.elapsed + DurationMs(ms), 500);
    }

    /// Restarts the process. The rows are the same, and the term is new.
    fn restart(&mut self) {
        self.half = ReplicatedMachine::open(Box::new(Sum), &self.store).expect("opens");
        self.term = self.term.next();
        self.half.lead();
    }

    fn answers(&mut self) -> Vec<Result<Bytes, ProposalError>> {
        std::mem::take(&mut *self.answers.lock())
    }

    fn sum(&self) -> Bytes {
        self.half.query(&self.store, self.now, &Bytes::new()).expect("no fault")
    }
}

fn done(texts: &[&'static str]) -> Vec<Result<Bytes, ProposalError>> {
    texts.iter().map(|text| Ok((*text).into())).collect()
}

#[test]
fn commands_that_wait_share_an_entry_and_each_caller_gets_its_own_answer() {
    let mut shard = Shard::new();
    for command in ["1", "2", "3"] {
        shard.propose(command, None);
    }
    assert_eq!(shard.half.deadline(&shard.store, shard.now), Ok(Some(Millis(0))));
    assert_eq!(shard.run(), 1);
    assert_eq!(shard.answers(), done(&["1", "3", "6"]));
    assert_eq!(shard.sum(), "6");
    assert_eq!(shard.half.time(), shard.now);
    let large: &'static str = "0".repeat(ENTRY_BYTES_TARGET * 3 / 4).leak();
    for _ in 0..3 {
        shard.propose(large, None);
    }
    assert_eq!(shard.run(), 3, "a large one goes alone");
}

#[test]
fn a_repeat_has_no_effect_and_gets_the_first_answer_also_after_a_restart() {
    let mut shard = Shard::new();
    shard.propose("5", Some(7));
    shard.propose("5", Some(7));
    shard.propose("1", Some(8));
    shard.propose("long", Some(9));
    shard.run();
    assert_eq!(shard.answers()[..3], done(&["5", "5", "6"]));
    shard.restart();
    for (command, id) in [("5", 7), ("1", 8), ("long", 9), ("1", 10)] {
        shard.propose(command, Some(id));
    }
    shard.run();
    let mut expected = done(&["5", "6"]);
    expected.push(Err(ProposalError::AnswerNotKept));
    expected.extend(done(&["7"]));
    assert_eq!(shard.answers(), expected);
    // After ten minutes the ids are forgotten, a few with each entry.
    shard.pass(REQUEST_WINDOW);
    shard.propose("0", None);
    shard.run();
    shard.propose("5", Some(7));
    shard.run();
    assert_eq!(shard.sum(), "1012", "and the alarm has come");
}

#[test]
fn a_request_that_found_no_room_can_be_repeated_and_then_runs_once() {
    use z4_types::ClusterVersion;

    for (version, repeated) in [(ClusterVersion::SECOND, "busy"), (ClusterVersion::THIRD, "11")] {
        let mut shard = Shard::new();
        shard.half.gate = Arc::new(move || (version, 1));
        for (command, id) in [("after 1", 7), ("1", 8), ("after 1", 7), ("after 1", 7)] {
            shard.propose(command, Some(id));
            shard.run();
        }
        assert_eq!(shard.answers(), done(&["busy", "1", repeated, repeated]));
    }
}

const REQUEST_WINDOW: u64 = z4_types::limits::REQUEST_WINDOW_MS;

#[test]
fn new_requests_are_refused_before_young_ones_are_forgotten() {
    let mut shard = Shard::new();
    let mut id = 0;
    for _ in 0..20 {
        for _ in 0..100 {
            shard.propose("1", Some(id));
            id += 1;
        }
        shard.run();
    }
    let (done, refused): (Vec<_>, Vec<_>) = shard.answers().into_iter().partition(Result::is_ok);
    assert_eq!((done.len(), refused.len()), (1_000, 1_000));
    assert_eq!(refused[0], Err(ProposalError::Refused(RefusalReason::Overloaded)));
    shard.pass(20_000);
    assert_eq!(
        shard.run(),
        0,
        "time alone must end this: all callers may be refused, so that no entry comes"
    );
    for _ in 0..30 {
        for _ in 0..100 {
            shard.propose("1", Some(id));
            id += 1;
        }
        shard.run();
        shard.pass(20_000);
    }
    assert_eq!(shard.answers().into_iter().filter(Result::is_err).count(), 0, "old ones made room");
    let before = shard.store.digest();
    shard.restart();
    assert_eq!(shard.store.digest(), before);
    shard.propose("1", Some(id - 1));
    shard.run();
    let sum = shard.sum();
    assert_eq!(shard.answers(), [Ok(sum)], "the last one is remembered");
}

#[test]
fn when_leadership_is_lost_callers_learn_whether_their_command_may_have_been_done() {
    let mut shard = Shard::new();
    shard.propose("1", Some(1));
    let lost = shard.entry().expect("an entry");
    shard.propose("2", Some(2));
    shard.half.follow();
    assert_eq!(
        shard.answers(),
        [Err(ProposalError::Unknown), Err(ProposalError::Refused(RefusalReason::NotLeader))]
    );
    // The next leader has the entry, and commits it.
    shard.apply(&lost);
    shard.term = shard.term.next();
    shard.half.lead();
    shard.propose("1", Some(1));
    shard.propose("2", Some(2));
    shard.run();
    assert_eq!(shard.answers(), done(&["1", "3"]));
}

#[test]
fn a_full_disk_refuses_commands_that_take_space_also_those_of_the_machine_itself() {
    let mut shard = Shard::new();
    shard.half.admit(WriteAdmission::FreeingOnly);
    shard.propose("1", None);
    shard.propose("0", None);
    shard.pass(DUE.0);
    assert_eq!(shard.run(), 1);
    assert_eq!(shard.answers(), [Err(ProposalError::Refused(RefusalReason::DiskFull)), Ok("0".into())]);
    shard.half.admit(WriteAdmission::All);
    shard.pass(1_000);
    assert_eq!(shard.run(), 1);
    assert_eq!(shard.sum(), "1000");
}

#[test]
fn an_alarm_comes_once_and_in_time_and_a_new_leader_knows_of_it() {
    let mut shard = Shard::new();
    assert_eq!(shard.half.deadline(&shard.store, shard.now), Ok(Some(Millis(0))), "it wants to begin");
    assert_eq!(shard.run(), 0);
    let wall = Millis(DUE.0 + 500);
    assert_eq!(shard.half.deadline(&shard.store, shard.now), Ok(Some(wall)), "by the wall clock");
    shard.pass(DUE.0 - 10_000 - 1);
    assert_eq!(shard.run(), 0);
    shard.pass(1);
    // A leader proposes the alarm, and is replaced before it knows whether it was committed.
    let stale = shard.entry().expect("the alarm");
    assert!(shard.entry().is_none(), "one at a time");
    shard.half.follow();
    shard.half.lead();
    assert_eq!(shard.run(), 0, "clients have a second to find the new leader");
    shard.apply(&stale);
    assert_eq!(shard.sum(), "1000");
    shard.pass(5_000);
    assert_eq!(shard.run(), 0, "once");
    assert_eq!(shard.half.deadline(&shard.store, shard.now), Ok(None));
}

#[test]
fn an_idle_shard_records_a_clock_jump_once() {
    let mut shard = Shard::new();
    shard.propose("1", None);
    shard.run();

    // Without this entry, a restart would take the jump for elapsed time, and end all leases.
    shard.now = ShardTime::new(shard.now.elapsed, 3_600_000);
    assert_eq!(shard.half.deadline(&shard.store, shard.now), Ok(Some(Millis(0))));
    let entry = shard.entry().expect("records the jump");
    assert_eq!(shard.entry(), None);
    shard.apply(&entry);
    shard.restart();
    assert_eq!(shard.half.time(), shard.now);
    assert_eq!(shard.entry(), None);
}

#[test]
fn after_a_stall_waiting_commands_come_before_the_alarm_and_clients_get_their_time() {
    let mut shard = Shard::new();
    shard.run();
    shard.propose("1", None);
    shard.pass(DUE.0);
    shard.half.stalled();
    shard.run();
    shard.pass(999);
    shard.run();
    assert_eq!(shard.sum(), "1");
    shard.pass(1);
    shard.run();
    assert_eq!(shard.sum(), "1001");
}

/// A state machine that always asks for the same command, which changes nothing.
struct Nag;

impl RowMachine for Nag {
    fn apply(
        &mut self,
        _: &mut dyn z4_machine::RowStore,
        _: &LogPosition,
        _: &Bytes,
    ) -> Result<ApplyOutcome, ReplicaFault> {
        Ok(ApplyOutcome::default())
    }
    fn query(&self, _: &dyn RowReader, _: ShardTime, _: &Bytes) -> Result<Bytes, ReplicaFault> {
        Ok(Bytes::new())
    }
    fn alarm(&self, _: &dyn RowReader, _: &LeaderTime) -> Result<Option<ScheduledCommand>, ReplicaFault> {
        Ok(Some(ScheduledCommand { at: Millis(0), command: "now".into(), grows: false }))
    }
}

#[test]
fn a_machine_that_wants_the_same_for_ever_does_not_fill_the_log() {
    let mut shard = Shard::new();
    shard.half = ReplicatedMachine::open(Box::new(Nag), &shard.store).expect("opens");
    shard.half.lead();
    let mut entries = 0;
    for _ in 0..1_000 {
        entries += shard.run();
        shard.pass(1);
    }
    assert!((9..=11).contains(&entries), "{entries} in a second");
}

#[test]
fn watchers_get_every_event_and_are_told_about_snapshots() {
    let mut shard = Shard::new();
    let mut place = shard.half.feed().watch(Some(Index(1)));
    let mut next = || match place.poll_next(&mut std::task::Context::from_waker(std::task::Waker::noop())) {
        std::task::Poll::Ready(news) => news,
        std::task::Poll::Pending => None,
    };
    shard.propose("1", Some(1));
    shard.propose("2", None);
    shard.propose("1", Some(1));
    shard.run();
    let events = ["1", "3"].map(Bytes::from).into_iter().collect();
    assert_eq!(next(), Some(FeedUpdate::Events { index: Index(2), events }), "a repeat has no events");
    shard.store.set_applied(Index(50), Term(9));
    shard.half.reload(&shard.store).expect("reads");
    assert_eq!(next(), Some(FeedUpdate::Missed(Index(50))));
}

#[test]
fn a_machine_sees_its_own_rows_and_no_others() {
    let mut shard = Shard::new();
    shard.propose("1", Some(1));
    shard.run();
    let mut rows = MachineRows(&mut shard.store);
    let long = [3; 200];
    for key in [&[][..], &[0, b't'], &[0xff; 3], &long] {
        rows.put(key, key);
        assert_eq!(rows.get(key).expect("reads").as_deref(), Some(key));
    }
    let mut keys = Vec::new();
    rows.scan(&[], None, &mut |key, _| {
        keys.push(key.to_vec());
        true
    })
    .expect("reads");
    assert_eq!(keys, [&[][..], &[0, b't'], &long, b"sum", &[0xff; 3]]);
    let mut found = Vec::new();
    rows.get_many(&[&[0, b't'], b"absent", b"sum"], &mut |at, _| found.push(at)).expect("reads");
    assert_eq!(found, [0, 2]);
    let view = shard.store.view().expect("a view");
    assert_eq!(MachineRows(&view).get(b"sum").expect("reads").map(|row| row.len()), Some(8));
    assert_eq!(
        ReplicatedMachine::open(Box::new(Sum), &shard.store).expect("ours are as they were").time(),
        shard.now
    );
}

#[test]
fn an_entry_that_cannot_be_read_stops_the_replica() {
    let mut shard = Shard::new();
    let entry = LogEntry { index: Index(2), term: Term(2), kind: EntryKind::Normal, data: "?".into() };
    let fault = shard.half.apply(&mut shard.store, &entry, false).expect_err("it is skipped by nobody");
    assert_eq!(fault.kind, ErrorKind::Corrupt);
}

#[test]
fn an_alarm_that_could_not_be_replicated_is_not_proposed() {
    let mut shard = Shard::new();
    MachineRows(&mut shard.store).put(b"oversized", b"");
    assert!(shard.entry().is_none());
    shard.propose("1", None);
    assert_eq!((shard.run(), shard.answers()), (1, done(&["1"])));
}

#[test]
fn a_batch_is_applied_even_if_its_answers_and_events_are_too_large_to_keep() {
    for version in [z4_types::ClusterVersion::SECOND, z4_types::ClusterVersion::THIRD] {
        let mut shard = Shard::new();
        shard.half.gate = Arc::new(move || (version, 1));
        shard.propose("1", None);
        shard.run();
        let before = shard.last;
        let mut watcher = shard.half.feed().watch(Some(before));

        let (sender, answer) = std::sync::mpsc::channel();
        shard.half.write(Proposal {
            command: pack([["flood"].repeat(40), vec!["2"]].concat()),
            grows: true,
            request: None,
            mode: ProposalMode { batch: true, at_commit: false },
            user: 0,
            reply: Box::new(move |answer| sender.send(answer.err()).expect("the test waits")),
        });
        shard.run();
        assert_eq!((answer.try_recv(), shard.sum()), (Ok(Some(ProposalError::AnswerNotKept)), "3".into()));

        let missed = FeedUpdate::Missed(shard.last);
        let update = watcher.poll_next(&mut std::task::Context::from_waker(std::task::Waker::noop()));
        assert!(update == std::task::Poll::Ready(Some(missed.clone())));
        assert_eq!(shard.half.history(&shard.store, before), Ok(vec![missed]));
    }
}

#[test]
fn a_watcher_from_before_a_restore_is_told_that_it_has_missed_events() {
    const FLOOR: Index = Index(1 << 40);
    let mut shard = Shard::new();
    shard.propose("1", None);
    shard.run();
    let before = shard.last;

    // The restored rows have the floor as their index.
    shard.last = FLOOR;
    shard.store.set_applied(FLOOR, shard.term);
    let renewal = z4_types::CounterFloor { floor: FLOOR.0, is_restore: true };
    shard.half.renew(&mut shard.store, renewal).expect("no fault");
    shard.propose("2", None);
    shard.run();

    assert_eq!(shard.half.history(&shard.store, before), Ok(vec![FeedUpdate::Missed(FLOOR)]));
    let later = FeedUpdate::Events { index: shard.last, events: ["3".into()].into() };
    assert_eq!(shard.half.history(&shard.store, FLOOR), Ok(vec![later]));
}
