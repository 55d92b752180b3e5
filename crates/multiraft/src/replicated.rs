//! Runs a state machine with the trait [`Apply`]: the leader's part, written once for all of them.
//!
//! The machine says what a command does. Everything around that is the same for all machines, and easy to get wrong:
//! callers wait while the log is busy; many commands then share one entry; when the entry is applied, each answer must go to
//! the right caller. And if another host becomes the leader in the meantime, each caller must learn whether it can simply
//! try again. A command that was never proposed has not happened. Of one that was proposed, nobody knows.
//!
//! ```text
//! Proposal ──> waiting ──entry()──> packed ──proposed()──> in flight ──apply()──> answer
//!                 │                                            │
//!                 └── leadership lost: refused                 └── leadership lost: unknown, repeat it with its request id
//! ```
//! # Invariants
//! - `inflight` has one item for each entry that was proposed in this leadership and is not applied yet, in log order.
//! - Every proposal is answered exactly once.
//! - What `apply` writes depends only on the entry and the rows.
//!
//! # Not here
//! - Limits for the number of waiting calls: callers reserve memory before they call (`host/src/budget.rs`).
//!
//! Sources: ADR-0014.

mod entry;
mod feed;
mod requests;
mod rows;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use z4_machine::{Alarm, Apply, At, Lead, LongQuery};
use z4_store::ShardStore;
use z4_types::limits::ENTRY_BYTES_TARGET;
use z4_types::{Duration, Entry, Fault, Index, Millis, RequestId, ShardId, Term, Time};

use crate::machine::{Admission, Refuse, Refused, StateMachine};
use entry::EntryBuilder;
use requests::Requests;

pub use entry::Commands;
pub use feed::{Feed, News, Place};
pub use rows::{MachineRows, machine_key};

/// The key of the row with the time of the last entry.
const TIME: [u8; 2] = [rows::SHARED, b't'];
/// The pause after an alarm, a command that the state machine asks for itself, has changed nothing. Without it, a
/// machine that asks for the same command again and again would fill the log.
const ALARM_REST: Duration = Duration(100);

/// A command that a caller wants to be applied.
pub struct Proposal {
    /// The command. Only the machine understands it.
    pub command: Bytes,
    /// Whether the command takes disk space for good. If so, it is refused while the disk is full.
    pub grows: bool,
    /// Identifies the request. Another proposal with the same id changes nothing and gets the same answer.
    pub request: Option<RequestId>,
    /// Takes the answer. Called once, on the driver's thread, so it must not block.
    pub reply: Box<dyn FnOnce(Result<Answer, Unanswered>) + Send>,
}

/// The answer of a machine to a command or a question.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Answer {
    /// The entry that contained the command, or the last entry that was applied when the question was answered.
    pub index: Index,
    /// The answer. Only the machine understands it.
    pub bytes: Bytes,
}

/// Why a proposal has no answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unanswered {
    /// The command was not proposed, for this reason.
    Refused(Refused),
    /// The command was proposed, and then this replica stopped leading. Repeat the command with the same request id.
    Unknown,
    /// The request id was used before. The command was applied then, but its answer was too long to be kept.
    AnswerNotKept,
}

impl Refuse for Proposal {
    fn refuse(self, _: ShardId, why: Refused) {
        (self.reply)(Err(Unanswered::Refused(why)));
    }
}

/// Who waits for the result of a command.
enum Waiter {
    Caller(Box<dyn FnOnce(Result<Answer, Unanswered>) + Send>),
    Alarm,
}

/// Runs a state machine as a replica of a shard. Does the leader's work for it: packs commands into log entries, and
/// answers callers.
pub struct Replicated {
    shard: ShardId,
    machine: Box<dyn Apply>,
    requests: Requests,
    /// The time of the last log entry.
    time: Time,
    feed: Arc<Feed>,
    admission: Admission,
    waiting: VecDeque<Proposal>,
    /// Who waits for the results of the log entry that was built last. Its index is not known yet.
    packed: Vec<Waiter>,
    inflight: VecDeque<(Index, Term, Vec<Waiter>)>,
    leading: bool,
    /// The elapsed time at which this replica could propose its first entry as the leader.
    led_since: Option<Millis>,
    /// Whether the command of an alarm is proposed and not applied yet. There is at most one.
    ringing: bool,
    /// The elapsed time before which no alarm is proposed.
    rest_until: Millis,
}

impl Replicated {
    /// Opens a machine. It is not told to load its rows if the replica still waits for its first snapshot.
    ///
    /// # Errors
    /// If storage fails or the rows cannot be understood.
    pub fn open(machine: Box<dyn Apply>, store: &ShardStore) -> Result<Self, Fault> {
        let applied = store.meta().applied;
        let mut this = Self {
            shard: store.id(),
            machine,
            requests: Requests::default(),
            time: Time::default(),
            feed: Arc::new(Feed::new(applied)),
            admission: Admission::All,
            waiting: VecDeque::new(),
            packed: Vec::new(),
            inflight: VecDeque::new(),
            leading: false,
            led_since: None,
            ringing: false,
            rest_until: Millis(0),
        };
        if applied > Index(0) {
            this.read_rows(store)?;
        }
        Ok(this)
    }

    /// Returns the shard's id.
    #[must_use]
    pub fn id(&self) -> ShardId {
        self.shard
    }

    /// Answers a question about the rows.
    ///
    /// # Errors
    /// If storage fails or the rows cannot be understood.
    pub fn query(&self, store: &ShardStore, now: Time, question: &Bytes) -> Result<Bytes, Fault> {
        self.machine.query(&MachineRows(store), now, question)
    }

    /// Returns a function that answers `question` from a view, if that takes long. See [`Apply::long_query`].
    #[must_use]
    pub fn long_query(&self, now: Time, question: &Bytes) -> Option<LongQuery> {
        self.machine.long_query(now, question)
    }

    /// Returns the events of this replica, for watchers.
    #[must_use]
    pub fn feed(&self) -> &Arc<Feed> {
        &self.feed
    }

    fn read_rows(&mut self, store: &ShardStore) -> Result<(), Fault> {
        self.requests = Requests::load(store)?;
        self.time = match store.get(&TIME)? {
            Some(row) => {
                read_time(&row).ok_or_else(|| Fault::corrupt("the time of a shard cannot be read"))?
            }
            None => Time::default(),
        };
        self.machine.reload(&MachineRows(store))
    }

    /// Returns the next alarm of the machine, unless one is in the log already or the disk has no room for it.
    fn next_alarm(&self, store: &ShardStore, now: Time, since: Millis) -> Result<Option<Alarm>, Fault> {
        if self.ringing {
            return Ok(None);
        }
        let alarm = self.machine.alarm(&MachineRows(store), &Lead { now, since })?;
        let alarm = alarm.filter(|alarm| !alarm.grows || self.admission == Admission::All);
        Ok(alarm.map(|alarm| Alarm { at: alarm.at.max(self.rest_until), ..alarm }))
    }

    /// Returns the callers that wait for the results of `entry`. There are none if another leader proposed the
    /// entry, or if this replica proposed it before it lost its leadership.
    fn waiters(&mut self, entry: &Entry) -> Vec<Waiter> {
        let is_next = |(index, term, _): &(Index, Term, _)| (*index, *term) == (entry.index, entry.term);
        if self.leading && self.inflight.front().is_some_and(is_next) {
            return self.inflight.pop_front().expect("looked at above").2;
        }
        Vec::new()
    }
}

impl StateMachine for Replicated {
    type Write = Proposal;

    fn write(&mut self, proposal: Proposal) {
        let why = if proposal.grows && self.admission != Admission::All {
            Refused::DiskFull
        } else if proposal.request.is_some() && self.requests.is_crowded(self.time.elapsed) {
            Refused::Overloaded
        } else {
            return self.waiting.push_back(proposal);
        };
        (proposal.reply)(Err(Unanswered::Refused(why)));
    }

    fn admit(&mut self, admission: Admission) {
        self.admission = admission;
    }

    fn entry(&mut self, store: &ShardStore, now: Time) -> Result<Option<Bytes>, Fault> {
        assert!(
            self.packed.is_empty(),
            "the driver says the index of an entry before it asks for the next one"
        );
        let since = *self.led_since.get_or_insert(now.elapsed);
        let alarm = self.next_alarm(store, now, since)?.filter(|alarm| alarm.at <= now.elapsed);
        if alarm.is_none() && self.waiting.is_empty() {
            return Ok(None);
        }
        let mut entry = EntryBuilder::new(now);
        if let Some(alarm) = alarm {
            entry.push(None, &alarm.command);
            self.packed.push(Waiter::Alarm);
            self.ringing = true;
        }
        while let Some(next) = self.waiting.front()
            && (entry.is_empty() || entry.bytes() + next.command.len() <= ENTRY_BYTES_TARGET)
        {
            let next = self.waiting.pop_front().expect("looked at above");
            entry.push(next.request, &next.command);
            self.packed.push(Waiter::Caller(next.reply));
        }
        Ok(Some(entry.finish()))
    }

    fn proposed(&mut self, index: Index, term: Term) {
        self.inflight.push_back((index, term, std::mem::take(&mut self.packed)));
    }

    fn apply(&mut self, store: &mut ShardStore, entry: &Entry, _leading: bool) -> Result<(), Fault> {
        let commands = Commands::read(&entry.data)?;
        // Elapsed time never goes back, even if a new leader knew it less exactly than the one before.
        let time = Time::new(commands.time.elapsed.max(self.time.elapsed), commands.time.ahead_ms());
        self.time = time;
        let mut waiters = self.waiters(entry).into_iter();
        let mut events = Vec::new();
        for command in commands {
            let (request, command) = command?;
            let waiter = waiters.next();
            let known = match request {
                Some(id) => self.requests.find(store, id)?,
                None => None,
            };
            let answer = if let Some(known) = known {
                known
            } else {
                let answered = request.is_some() || matches!(waiter, Some(Waiter::Caller(_)));
                let at = At { index: entry.index, term: entry.term, time, answered };
                let before = store.digest();
                let outcome = self.machine.apply(&mut MachineRows(&mut *store), &at, &command)?;
                if matches!(waiter, Some(Waiter::Alarm)) && store.digest() == before {
                    self.rest_until = time.elapsed + ALARM_REST;
                }
                if let Some(id) = request {
                    self.requests.remember(id, entry.index, time.elapsed, &outcome.answer);
                }
                events.extend(outcome.events);
                Ok(Answer { index: entry.index, bytes: outcome.answer })
            };
            match waiter {
                Some(Waiter::Caller(reply)) => reply(answer),
                Some(Waiter::Alarm) => self.ringing = false,
                None => {}
            }
        }
        self.requests.end_entry(store, entry.index, time.elapsed)?;
        store.put(&TIME, &write_time(time));
        if 2 * events.iter().map(Bytes::len).sum::<usize>() < entry.data.len() {
            // Events can be slices of the entry. Copy them, or a few small ones would keep a large entry in memory.
            events.iter_mut().for_each(|event| *event = Bytes::copy_from_slice(event));
        }
        self.feed.applied(entry.index, events);
        Ok(())
    }

    fn reload(&mut self, store: &ShardStore) -> Result<(), Fault> {
        self.read_rows(store)?;
        self.feed.jumped(store.meta().applied);
        Ok(())
    }

    fn lead(&mut self) {
        assert!(self.inflight.is_empty(), "a new leader has proposed nothing");
        self.leading = true;
    }

    fn follow(&mut self) {
        (self.leading, self.led_since, self.ringing) = (false, None, false);
        for waiter in self.inflight.drain(..).flat_map(|(.., waiters)| waiters) {
            if let Waiter::Caller(reply) = waiter {
                reply(Err(Unanswered::Unknown));
            }
        }
        for proposal in self.waiting.drain(..) {
            (proposal.reply)(Err(Unanswered::Refused(Refused::NotLeader)));
        }
    }

    fn stop(&mut self) {
        self.feed.close();
    }

    fn deadline(&mut self, store: &ShardStore, now: Time) -> Result<Option<Millis>, Fault> {
        if !self.leading {
            return Ok(None);
        }
        match self.led_since {
            Some(since) if self.waiting.is_empty() => {
                Ok(self.next_alarm(store, now, since)?.map(|alarm| now.wall_at(alarm.at)))
            }
            _ => Ok(Some(Millis(0))),
        }
    }

    fn time(&self) -> Time {
        self.time
    }
}

impl Drop for Replicated {
    fn drop(&mut self) {
        // The replica was removed from this host, or the host stops.
        self.feed.close();
    }
}

fn write_time(time: Time) -> [u8; 16] {
    let mut row = [0; 16];
    row[..8].copy_from_slice(&time.elapsed.0.to_le_bytes());
    row[8..].copy_from_slice(&time.ahead_ms().to_le_bytes());
    row
}

fn read_time(row: &[u8]) -> Option<Time> {
    let (elapsed, ahead) = row.split_first_chunk()?;
    Some(Time::new(Millis(u64::from_le_bytes(*elapsed)), i64::from_le_bytes(ahead.try_into().ok()?)))
}
