//! The state machine. It applies the commands of the log and answers questions.

use std::cell::Cell;
use std::sync::LazyLock;

use bytes::Bytes;
use z4_machine::{
    ApplyOutcome, LeaderTime, LogPosition, LongQuery, Millis, ReplicaFault, RowMachine, RowReader, RowStore,
    ScheduledCommand, ShardTime,
};
use z4_types::{DurationMs, PlantedBug};

use crate::budget::{PAGE_BYTES_MAX, ResponseBudget};
use crate::codec::encode_answer;
use crate::compact::first_mark;
use crate::counts::KeyCounts;
use crate::history::HistoryPage;
use crate::pair::LeaseId;
use crate::request::{Command, QUESTION_ROWS_MAX, ReadRequest, RevisionRetention};
use crate::response::{KvResponse, ResponseBody, RevisionStatus};
use crate::rows::{self, META, MarkerRule, Meta};
use crate::txn_limits::{self, EntryWork};
use crate::write::Write;
use crate::{Error, history, lease, meter, range, short_ranges, txn};

/// The pause between two steps of the machine's own work: sweeping, and ending leases. Without it, these steps would
/// keep the log and the CPU busy, and every request would wait behind one.
const REST: DurationMs = DurationMs(if cfg!(test) { 0 } else { 2 });

/// The key-value store of one shard.
#[derive(Debug, Default)]
pub struct KvMachine {
    pub(crate) state: State,
}

/// What the machine keeps in memory. All that matters for answers can be rebuilt from the rows.
#[derive(Debug, Default)]
pub(crate) struct State {
    pub(crate) meta: Meta,
    pub(crate) counts: KeyCounts,
    pub(crate) retention: RevisionRetention,
    /// The time before which no lease ends. None if there are no leases. If a lease was renewed or revoked, this
    /// can be too early. It is corrected when that time has come.
    pub(crate) first_end: Cell<Option<Millis>>,
    /// The time of the oldest mark. (Marks say when a revision was made: see `compact`.)
    pub(crate) first_mark: Option<Millis>,
    /// The time before which the leader proposes no command of its own. A restart may forget it.
    pub(crate) rest_until: Millis,
    pub(crate) work: EntryWork,
}

impl KvMachine {
    /// Returns the machine of an empty store. Use [`RowMachine::reload`] if there are rows.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Runs an encoded command, by the rules of cluster version 3 if `is_strict` is set.
    fn execute(
        &mut self,
        rows: &mut dyn RowStore,
        at: &LogPosition,
        command: &Bytes,
        is_strict: bool,
    ) -> Result<ApplyOutcome, ReplicaFault> {
        self.state.work.begin(at.index, command.len(), is_strict);
        let limited = txn_limits::unmarked(command);
        let command = Command::decode(limited.as_ref().unwrap_or(command))?;
        let (answer, events) = match command.check() {
            Err(error) => (Err(error), Vec::new()),
            Ok(()) if is_strict && self.state.work.is_full_for(rows, &self.state.meta, &command)? => {
                (Err(Error::TooBusy), Vec::new())
            }
            Ok(()) => {
                // All replicas must count the same bytes, even if nobody waits for their answers.
                let at = LogPosition { answered: at.answered || is_strict, ..*at };
                run(&mut Write::new(rows, &mut self.state, at), &command, is_strict || limited.is_some())?
            }
        };
        let answer = if at.answered { encode_answer(&answer) } else { Bytes::new() };
        Ok(ApplyOutcome { answer, events })
    }
}

impl State {
    pub(crate) fn read(rows: &dyn RowReader) -> Result<Self, ReplicaFault> {
        Ok(Self {
            meta: Meta::read(rows)?,
            counts: KeyCounts::read(rows)?,
            retention: rows::read_retention(rows)?,
            first_end: Cell::new(lease::first_end(rows)?.filter(|_| !PlantedBug::LeaseLivesOn.is_on())),
            first_mark: first_mark(rows)?.map(|(at, _)| at),
            rest_until: Millis(0),
            work: EntryWork::default(),
        })
    }
}

impl RowMachine for KvMachine {
    fn keeps_history(&self) -> bool {
        // Watchers that are behind read the old revisions.
        false
    }

    fn operation_names(&self) -> Option<fn(&Bytes) -> &'static str> {
        Some(operation_name)
    }

    fn apply(
        &mut self,
        rows: &mut dyn RowStore,
        at: &LogPosition,
        command: &Bytes,
    ) -> Result<ApplyOutcome, ReplicaFault> {
        self.execute(rows, at, command, false)
    }

    fn apply_strictly(
        &mut self,
        rows: &mut dyn RowStore,
        at: &LogPosition,
        command: &Bytes,
    ) -> Result<ApplyOutcome, ReplicaFault> {
        if self.state.meta.markers == MarkerRule::AnyKey {
            self.state.counts.remove_long_markers(rows);
            self.state.meta.markers = MarkerRule::ShortKeys;
            rows.put(META, &self.state.meta.to_row());
        }
        self.execute(rows, at, command, true)
    }

    fn is_busy_answer(&self, answer: &[u8]) -> bool {
        static TOO_BUSY: LazyLock<Bytes> = LazyLock::new(|| encode_answer(&Err(Error::TooBusy)));
        *TOO_BUSY == *answer
    }

    fn query(&self, rows: &dyn RowReader, now: ShardTime, question: &Bytes) -> Result<Bytes, ReplicaFault> {
        answer(rows, &self.state.meta, now, question)
    }

    fn short_query_at(
        &self,
        rows: &dyn RowReader,
        now: ShardTime,
        question: &Bytes,
    ) -> Result<Option<Bytes>, ReplicaFault> {
        match ReadRequest::decode(question) {
            Ok(ReadRequest::Range(range)) => short_ranges::read(rows, &self.state.meta, &range),
            // This is how a renewal's permissions are checked, so it must not wait behind its user's long reads.
            Ok(ReadRequest::Lease { id, with_keys: true }) => {
                let state = lease::look_if_small(rows, &self.state.meta, now, id.into())?;
                Ok(state.map(|state| encode_answer(&Ok(state))))
            }
            _ => Ok(None),
        }
    }

    fn long_query(&self, now: ShardTime, question: &Bytes) -> Option<LongQuery> {
        let is_long =
            match ReadRequest::decode(txn_limits::unmarked(question).as_ref().unwrap_or(question)).ok()? {
                ReadRequest::Range(range) => !range.range.end.is_empty(),
                ReadRequest::Txn(_) | ReadRequest::Leases | ReadRequest::LeaseKeys { .. } => true,
                ReadRequest::RevisionPart { .. } => true,
                ReadRequest::Lease { with_keys, .. } => with_keys,
                ReadRequest::Status => false,
                ReadRequest::Part { .. } | ReadRequest::History { .. } | ReadRequest::Hash { .. } => true,
            };
        let question = question.clone();
        is_long
            .then(|| -> LongQuery { Box::new(move |rows| answer(rows, &Meta::read(rows)?, now, &question)) })
    }

    fn reload(&mut self, rows: &dyn RowReader) -> Result<(), ReplicaFault> {
        self.state = State::read(rows)?;
        Ok(())
    }

    fn renew(
        &mut self,
        rows: &mut dyn RowStore,
        renewal: z4_types::CounterFloor,
    ) -> Result<(), ReplicaFault> {
        self.state.skip_to(rows, crate::Revision(renewal.floor))
    }

    fn alarm(
        &self,
        rows: &dyn RowReader,
        lead: &LeaderTime,
    ) -> Result<Option<ScheduledCommand>, ReplicaFault> {
        let leases = lease::next_alarm(&self.state, rows, lead)?;
        let sweep = self.state.next_sweep();
        let (at, command) = match (leases, sweep) {
            // If both are due, the leases come first, because sweeping can wait.
            (Some(end), Some(sweep)) if sweep < end && lead.now.elapsed < end => (sweep, Command::Sweep),
            (Some(end), _) => (end, Command::EndLeases),
            (None, Some(sweep)) => (sweep, Command::Sweep),
            (None, None) => return Ok(None),
        };
        Ok(Some(ScheduledCommand {
            at: at.max(self.state.rest_until),
            command: command.encode(),
            grows: false,
        }))
    }
}

fn operation_name(command: &Bytes) -> &'static str {
    match Command::decode(txn_limits::unmarked(command).as_ref().unwrap_or(command)) {
        Ok(Command::Put(_)) => "put",
        Ok(Command::Delete(_)) => "delete",
        Ok(Command::Txn(_)) => "transaction",
        Ok(Command::Compact { .. } | Command::Sweep | Command::Retain(_)) => "compaction",
        Ok(Command::Grant { .. } | Command::Renew { .. } | Command::Revoke { .. }) => "lease update",
        Ok(Command::EndLeases) => "lease expiry",
        Err(_) => "unreadable command",
    }
}

/// Answers a question from `rows`. `meta` is the state of the store that belongs to them.
fn answer(
    rows: &dyn RowReader,
    meta: &Meta,
    now: ShardTime,
    question: &Bytes,
) -> Result<Bytes, ReplicaFault> {
    // The question may come from a host with a newer version. That is no reason to stop the replica.
    let limited = txn_limits::unmarked(question);
    let Ok(question) = ReadRequest::decode(limited.as_ref().unwrap_or(question)) else {
        return Ok(encode_answer(&Err(Error::UnknownQuestion)));
    };
    let answer = match question {
        ReadRequest::Range(range) => range::read(rows, meta, &range, &mut ResponseBudget::default())?,
        ReadRequest::Part { range, after } => range::part(rows, meta, &range, after.as_ref())?,
        ReadRequest::Txn(txn) => {
            // A host that does not mark its questions does not know the error either.
            let refusal = if limited.is_some() { Error::TooMuchWork } else { Error::AnswerTooLarge };
            let mut left = QUESTION_ROWS_MAX;
            meter::within(&mut left, rows, |rows| txn::read(rows, meta, &txn))?.unwrap_or(Err(refusal))
        }
        ReadRequest::Lease { id, with_keys } => lease::look(rows, meta, now, id.into(), with_keys)?,
        ReadRequest::LeaseKeys { id, after } => Ok(lease::keys_after(rows, meta, now, id.into(), &after)?),
        ReadRequest::Leases => Ok(lease::all(rows, meta)?),
        ReadRequest::Status => Ok(status(meta)),
        ReadRequest::History { from, changes_max, ranges } => {
            let changes_max = usize::try_from(changes_max).unwrap_or(usize::MAX);
            history::read(rows, meta, from, changes_max, &ranges)?.map(history_response)
        }
        ReadRequest::RevisionPart { revision, from, previous, ranges } => {
            let (page, rest) = history::read_part(rows, meta, revision, from, previous, &ranges)?;
            Ok(KvResponse { revision: page.revision, body: ResponseBody::HistoryPart { page, rest } })
        }
        ReadRequest::Hash { revision } => range::hash(rows, meta, revision)?,
    };

    // A page always has its first event, which can have two of the largest values.
    let encoded = encode_answer(&answer);
    let is_page = answer.is_ok_and(|answer| {
        matches!(answer.body, ResponseBody::History(_) | ResponseBody::HistoryPart { .. })
    });
    Ok(if is_page && encoded.len() > PAGE_BYTES_MAX {
        encode_answer(&Err(Error::AnswerTooLarge))
    } else {
        encoded
    })
}

fn history_response(page: HistoryPage) -> KvResponse {
    KvResponse { revision: page.revision, body: ResponseBody::History(page) }
}

fn status(meta: &Meta) -> KvResponse {
    let Meta { revision, compacted, swept, .. } = *meta;
    let status = RevisionStatus { revision, compacted, sweeping: swept < compacted };
    KvResponse { revision, body: ResponseBody::Status(status) }
}

/// The answer to a command, and the encoded events of each revision that it has created.
type Done = (Result<KvResponse, Error>, Vec<Bytes>);

/// Runs a command that has passed its checks.
fn run(write: &mut Write<'_>, command: &Command, is_limited: bool) -> Result<Done, ReplicaFault> {
    let body = match command {
        Command::Put(put) => match txn::check_put(write.rows, put)? {
            Ok(()) => Ok(ResponseBody::Put { previous: write.put(put)? }),
            Err(error) => Err(error),
        },
        Command::Delete(delete) => {
            let (count, previous) = write.delete(delete)?;
            Ok(ResponseBody::Deleted { count, previous })
        }
        Command::Txn(txn) if is_limited => txn::run_limited(write, txn)?,
        Command::Txn(txn) => txn::run(write, txn)?,
        Command::Compact { revision } => write.compact(*revision)?,
        Command::Grant { id, seconds } => write.grant((*id).into(), *seconds)?,
        Command::Renew { id } => Ok(write.renew((*id).into())?),
        Command::Revoke { id } => write.revoke((*id).into())?,
        Command::EndLeases => {
            let events = write.end_leases()?;
            let answer = KvResponse { revision: write.revision(), body: ResponseBody::Done };
            return Ok((Ok(answer), events));
        }
        Command::Sweep => {
            write.sweep()?;
            Ok(ResponseBody::Done)
        }
        Command::Retain(retention) => {
            write.retain(*retention);
            Ok(ResponseBody::Done)
        }
    };
    write.state.work.copied_bytes += write.budget.spent();
    let events = write.end_revision()?;
    let too_large = if events.is_some() { Error::DoneWithoutAnswer } else { Error::AnswerTooLarge };
    let body = if write.budget.is_exceeded() { Err(too_large) } else { body };
    let revision = write.revision();
    Ok((body.map(|body| KvResponse { revision, body }), events.into_iter().collect()))
}

impl Write<'_> {
    /// Delays the next step of the machine's own work, so that requests get through.
    pub(crate) fn rest(&mut self) {
        self.state.rest_until = self.at.time.elapsed + REST;
    }

    /// Writes the row with the state of the whole store, such as its revision.
    pub(crate) fn save_meta(&mut self) {
        self.rows.put(META, &self.state.meta.to_row());
    }
}

/// Returns the duration of a lease in seconds and the time when it ends, if the lease exists.
pub(crate) fn read_lease(rows: &dyn RowReader, id: LeaseId) -> Result<Option<(i64, Millis)>, ReplicaFault> {
    let Some(row) = rows.get(&rows::lease(id))? else { return Ok(None) };
    let [seconds, end] = rows::numbers(&row, "lease")?;
    Ok(Some((seconds.cast_signed(), Millis(end))))
}
