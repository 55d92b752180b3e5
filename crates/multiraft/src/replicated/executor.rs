//! Runs the commands of one entry on a state machine: the part of [`ReplicatedMachine`](super::ReplicatedMachine) that
//! changes rows.
//!
//! It knows nothing about callers. So it can run on the driver's thread, or travel with a user's machine to another
//! one.
//!
//! # Invariants
//! - What is written depends only on the entry and the rows.

use std::collections::BTreeSet;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;
use z4_machine::bug_log::{BugLog, Quarantine, WorkScope};
use z4_machine::{LogPosition, RowMachine};
use z4_store::ShardStore;
use z4_types::{ClusterVersion, CounterFloor, Index, LogEntry, Millis, ReplicaFault, ShardTime};

use super::entry::{EntryCommands, LoggedCommand};
use super::history::EntryEvents;
use super::request_ids::{Request, Requests};
use super::rows::{MachineRows, SHARED};
use super::{MachineResponse, ProposalError, batch, history};
use crate::containment::read_bug_log;

/// The key of the row with the time of the last entry.
const TIME: [u8; 2] = [SHARED, b't'];
/// The key of the row with [`LogPosition::floor`].
const FLOOR: [u8; 2] = [SHARED, b'f'];
/// The key of the row with [`LogPosition::version`], if that is not 1.
const VERSION: [u8; 2] = [SHARED, b'v'];

/// What is kept in memory between two entries, besides the machine itself.
#[derive(Default)]
pub(crate) struct Executor {
    requests: Requests,
    /// The time of the last entry.
    pub(crate) time: ShardTime,
    floor: u64,
    version: u32,
    /// The cluster version of the last entry.
    cluster_version: ClusterVersion,
    bug_log: BugLog,
    /// What the bug log quarantines at `time`. Set at the start of each entry.
    quarantine: Quarantine,
    /// The positions of the commands that are left out of the next entry.
    pub(super) rejected: BTreeSet<u32>,
    /// The position of the command that is running. It stays set if the command fails.
    pub(super) running: Option<u32>,
}

/// The results of the commands of one entry.
pub(crate) struct ExecutedEntry {
    pub(super) time: ShardTime,
    /// The answers to the commands, in order. Empty if nobody waits for them.
    pub(super) answers: Vec<Result<MachineResponse, ProposalError>>,
    /// `None` if they are too large for watchers.
    pub(super) events: Option<Vec<Bytes>>,
    /// Whether the first command has left the rows as they were. The command of an alarm is always the first.
    pub(super) first_changed_nothing: bool,
}

impl Executor {
    /// Reads the request ids and the time from the rows, and lets `machine` read its own.
    pub(crate) fn load(machine: &mut dyn RowMachine, store: &ShardStore) -> Result<Self, ReplicaFault> {
        let this = Self {
            requests: Requests::load(store)?,
            time: stored_time(store)?,
            floor: stored_number(store, &FLOOR)?,
            version: stored_number(store, &VERSION)? as u32,
            bug_log: read_bug_log(store)?,
            ..Self::default()
        };
        machine.reload(&MachineRows(store))?;
        Ok(this)
    }

    /// Returns the elapsed time before which there is no room for more request ids.
    pub(crate) fn crowded_until(&self) -> Millis {
        self.requests.crowded_until()
    }

    /// Runs the commands of `entry`. `is_awaited` says whether callers may be waiting for the answers.
    pub(crate) fn run(
        &mut self,
        machine: &mut dyn RowMachine,
        store: &mut ShardStore,
        entry: &LogEntry,
        is_awaited: bool,
    ) -> Result<ExecutedEntry, ReplicaFault> {
        let commands = EntryCommands::read(&entry.data)?;
        // Elapsed time never goes back, even if a new leader knew it less exactly than the one before.
        let time = ShardTime::new(commands.time.elapsed.max(self.time.elapsed), commands.time.ahead_ms());
        self.time = time;
        self.cluster_version = commands.cluster_version;
        self.quarantine = self.bug_log.quarantine(time.elapsed);

        // The version comes from the entry, so that all replicas change their behaviour at the same index.
        if commands.version > self.version.max(1) {
            self.version = commands.version;
            store.put(&VERSION, &u64::from(self.version).to_le_bytes());
        }
        let at = LogPosition {
            index: entry.index,
            term: entry.term,
            time,
            floor: self.floor,
            version: self.version.max(1),
            answered: is_awaited,
        };

        let mut answers = Vec::new();
        let mut events = EntryEvents::new(self.cluster_version);
        let before = store.digest();
        let mut after_first = None;
        for (position, command) in (0..).zip(commands) {
            self.running = Some(position);
            let answer = if self.rejected.remove(&position) {
                Err(ProposalError::Rejected)
            } else {
                self.command(machine, store, at, command?, &mut events)?
            };
            self.running = None;
            after_first.get_or_insert(store.digest());
            if is_awaited {
                answers.push(answer);
            }
        }

        // Request ids, the time and the history are rows, so that restarts and snapshots keep them.
        machine.end_entry(&mut MachineRows(&mut *store), &at)?;
        self.requests.end_entry(store, entry.index, time.elapsed)?;
        store.put(&TIME, [time.elapsed.0.to_le_bytes(), time.ahead_ms().to_le_bytes()].as_flattened());
        if machine.keeps_history() {
            history::append(store, entry.index, &events)?;
        }

        let mut events = (!events.are_too_large()).then_some(events.list);
        if 2 * events.iter().flatten().map(Bytes::len).sum::<usize>() < entry.data.len() {
            // Events can be slices of the entry. Copy them, or a few small ones would keep a large entry in memory.
            for event in events.iter_mut().flatten() {
                *event = Bytes::copy_from_slice(event);
            }
        }
        Ok(ExecutedEntry { time, answers, events, first_changed_nothing: after_first == Some(before) })
    }

    /// Applies the entry with which a rescue or a restore begins.
    pub(crate) fn renew(
        &mut self,
        machine: &mut dyn RowMachine,
        store: &mut ShardStore,
        renewal: CounterFloor,
    ) -> Result<(), ReplicaFault> {
        self.floor = self.floor.max(renewal.floor);
        store.put(&FLOOR, &self.floor.to_le_bytes());
        machine.renew(&mut MachineRows(store), renewal)
    }

    /// Runs one command or batch, unless its request id is known.
    fn command(
        &mut self,
        machine: &mut dyn RowMachine,
        store: &mut ShardStore,
        at: LogPosition,
        LoggedCommand { request, is_batch, command }: LoggedCommand,
        events: &mut EntryEvents,
    ) -> Result<Result<MachineResponse, ProposalError>, ReplicaFault> {
        let request = request.map(|id| Request::new(id, is_batch, &command));
        if let Some(request) = request
            && let Some(known) = self.requests.find(store, request)?
        {
            return Ok(known);
        }
        if !self.quarantine.is_empty() && self.quarantine.covers(scope_of(&command)) {
            return Ok(Err(ProposalError::Rejected));
        }

        let at = LogPosition { answered: at.answered || request.is_some(), ..at };
        let is_strict = self.cluster_version >= ClusterVersion::THIRD;
        let mut run = |command: &Bytes| {
            let rows = &mut MachineRows(&mut *store);
            let outcome = if is_strict {
                machine.apply_strictly(rows, &at, command)?
            } else {
                machine.apply(rows, &at, command)?
            };
            events.extend(outcome.events);
            Ok(outcome.answer)
        };
        let answer = if is_batch { batch::apply(&command, run)? } else { run(&command)? };

        // A repeat may find room in another entry. If we remembered this refusal, it would only get the refusal again.
        let may_be_repeated = is_strict && !is_batch && machine.is_busy_answer(&answer);
        if let Some(request) = request.filter(|_| !may_be_repeated) {
            self.requests.remember(request, at.index, at.time.elapsed, &answer, is_batch);
        }
        if answer.len() > batch::COMMAND_ANSWER_BYTES_MAX {
            return Ok(Err(ProposalError::AnswerNotKept));
        }
        Ok(Ok(MachineResponse { index: at.index, bytes: answer }))
    }
}

/// Returns the scope of all commands that are equal to this one.
pub(super) fn scope_of(command: &[u8]) -> WorkScope {
    WorkScope::Command { class: 0, content: xxh3_64(command) }
}

/// Returns the time of the last entry that was applied to the rows.
pub(super) fn stored_time(store: &ShardStore) -> Result<ShardTime, ReplicaFault> {
    let Some(row) = store.get(&TIME)? else { return Ok(ShardTime::default()) };
    let ([elapsed, ahead], []) = row.as_chunks() else {
        return Err(ReplicaFault::corrupt("a shard's stored time cannot be read"));
    };
    Ok(ShardTime::new(Millis(u64::from_le_bytes(*elapsed)), i64::from_le_bytes(*ahead)))
}

/// Returns the index at which the log has continued after a restore or a rescue, or 0. That index is the floor. If a
/// rescue could not skip indexes, its floor is far beyond the end of the log.
pub(super) fn restored_at(store: &ShardStore) -> Result<Index, ReplicaFault> {
    let floor = Index(stored_number(store, &FLOOR)?);
    Ok(if floor <= store.meta().applied { floor } else { Index(0) })
}

/// Returns the number in a row, or 0 if there is no such row.
fn stored_number(store: &ShardStore, key: &[u8]) -> Result<u64, ReplicaFault> {
    let Some(row) = store.get(key)? else { return Ok(0) };
    row[..]
        .try_into()
        .map(u64::from_le_bytes)
        .map_err(|_| ReplicaFault::corrupt("a number stored for a shard cannot be read"))
}
