//! Keeps a machine's own files in step with the rows of its shard.
//!
//! Such a shard has two stores. The machine has its files, and we have rows with request ids, answers and events. They
//! become durable at different times, so after a crash either can be ahead. If the checkpoint waited for the machine,
//! one slow machine would hold up the whole host. Instead, each side leaves the other what it needs to catch up.
//!
//! ```text
//! files behind:   synced at 7 ── the commands of 8 and 9 are in our rows ─────> checkpoint at 9
//! files ahead:    checkpoint at 5 ── the outcomes of 6 and 7 are in a file ───> synced at 7
//! ```
//! The commands since the last sync are kept in rows, and run again when the machine is opened. Most of these rows are
//! deleted before a checkpoint sees them. In the other direction, the answers and events are written to a file before
//! each sync (`outcomes.rs`). When the log is applied again, they stand in for the machine.
//!
//! # Invariants
//! - The machine sees each command after the index that `open` returned exactly once, and no earlier one.
//! - The rows do not depend on how far the files are. They alone decide when the commands are deleted, and the files
//!   are synced before that.

use std::io::{self, BufReader};
use std::path::{Path, PathBuf};

use bytes::{Buf as _, Bytes};
use z4_env::DirLock;
use z4_machine::{
    ApplyOutcome, FileMachine, LeaderTime, LogPosition, RowMachine, RowReader, RowStore, ScheduledCommand,
    StreamQuery,
};
use z4_types::{DurationMs, ErrorKind, Index, Millis, ReplicaFault, ShardId, ShardTime};

use super::guard::{Progress, ProgressReader};
use super::outcomes::Outcomes;
use crate::replicated::{pack, unpack};

/// The first byte of the key of a row with the commands of one entry.
const COMMANDS: u8 = b'c';
/// The key of the row with the last regular sync: its index, its elapsed time, and the bytes since then.
const LAST_SYNC: &[u8] = b"s";
/// The files are synced when commands and outcomes have this many bytes. This and the next two numbers decide which
/// rows exist, so they are part of the data format.
const SYNC_BYTES: u64 = 4 << 20;
/// The files are synced after an entry that comes this long after the last sync.
const SYNC_AGE: DurationMs = DurationMs(5_000);
/// The bytes that are counted for a command, an answer or an event besides its length.
const ITEM_OVERHEAD: u64 = 16;
/// `ENFILE` and `EMFILE`, which have the same numbers on all Unix systems, but no `io::ErrorKind`.
const TOO_MANY_OPEN_FILES: [i32; 2] = [23, 24];

/// A machine with its own files, as a machine with rows. See the documentation of the module.
pub(super) struct OwnFiles {
    machine: Box<dyn FileMachine>,
    dir: PathBuf,
    /// The index of the machine's last sync.
    pub(super) synced: Index,
    outcomes: Outcomes,
    /// The commands of the entry that is being applied, and their size together with their outcomes.
    commands: Vec<Bytes>,
    bytes: u64,
    /// A host can be started again in a process in which its old machine still hangs. Dropped after the machine.
    _lock: Box<dyn DirLock>,
}

impl OwnFiles {
    /// Opens the files of a replica whose rows are at `applied`. If those came in a snapshot, replaces the files too.
    pub(super) fn open(
        mut machine: Box<dyn FileMachine>,
        store: &z4_store::Store,
        dir: &Path,
        (shard, applied): (ShardId, Index),
        progress: &Progress,
    ) -> io::Result<Self> {
        let (disk, own) = (store.disk(), dir.join("files"));
        disk.create_dir_all(&own)?;
        let lock = disk.lock_dir(dir)?;
        let synced = if let Some(state) = store.attachment(shard, applied)? {
            disk.remove_dir_all(&own)?;
            disk.create_dir_all(&own)?;
            machine.open(&own)?;
            machine.load(&mut BufReader::new(ProgressReader(state, progress)))?;
            machine.sync(applied)?;
            applied
        } else {
            machine.open(&own)?
        };
        if synced > applied {
            // The process may have been killed during this sync, when its result was readable but not durable yet.
            machine.sync(synced)?;
        }
        // It is easy to forget that the name of a new file must be synced too.
        disk.sync_dir(&own)?;
        store.remove_attachments(shard, applied)?;
        let outcomes = Outcomes::open(disk.clone(), dir, applied, synced)?;
        Ok(Self { machine, dir: own, synced, outcomes, commands: Vec::new(), bytes: 0, _lock: lock })
    }

    /// Returns the state at `applied` as a stream, or None while the files are ahead of that.
    pub(super) fn save(
        &mut self,
        applied: Index,
        progress: &Progress,
    ) -> Result<Option<Box<dyn io::Read + Send>>, ReplicaFault> {
        progress.step();
        self.sync(applied)?;

        // This can take as long as copying the state. Another leader would have to do the same.
        progress.step();
        progress.expect_long_call();
        (self.synced == applied).then(|| self.machine.save()).transpose().map_err(fault_in(&self.dir))
    }

    /// Notes that a checkpoint has reached `durable`.
    pub(super) fn release(&mut self, durable: Index) -> Result<(), ReplicaFault> {
        self.outcomes.release(durable).map_err(fault_in(&self.dir))
    }

    fn sync(&mut self, index: Index) -> Result<(), ReplicaFault> {
        if self.synced < index {
            self.outcomes
                .write(index)
                .and_then(|()| self.machine.sync(index))
                .map_err(fault_in(&self.dir))?;
            self.synced = index;
        }
        Ok(())
    }

    /// Calls the machine for the entry `index`. If its files contain that entry, returns what it said then instead.
    fn once(
        &mut self,
        index: Index,
        call: impl FnOnce(&mut dyn FileMachine) -> io::Result<ApplyOutcome>,
    ) -> Result<ApplyOutcome, ReplicaFault> {
        let outcome = if index <= self.synced {
            self.outcomes.next(index)
        } else {
            call(&mut *self.machine).inspect(|outcome| self.outcomes.push(index, outcome))
        };
        outcome.map_err(fault_in(&self.dir))
    }
}

impl RowMachine for OwnFiles {
    fn apply(
        &mut self,
        _: &mut dyn RowStore,
        at: &LogPosition,
        command: &Bytes,
    ) -> Result<ApplyOutcome, ReplicaFault> {
        let outcome = self.once(at.index, |machine| machine.apply(at, command))?;
        let items = [command, &outcome.answer].into_iter().chain(&outcome.events);
        self.bytes += items.map(|item| item.len() as u64 + ITEM_OVERHEAD).sum::<u64>();
        self.commands.push(command.clone());
        Ok(outcome)
    }

    fn end_entry(&mut self, rows: &mut dyn RowStore, at: &LogPosition) -> Result<(), ReplicaFault> {
        // Once the machine's digest is in a row, it is part of the digest of the shard.
        let digest = self.once(at.index, |machine| Ok(machine.digest().to_le_bytes().to_vec().into()))?;
        let commands = pack(std::mem::take(&mut self.commands));
        rows.insert(&key(at.index), &[&at.encode()[..], &digest.answer, &commands].concat());
        let [index, time, bytes] = last_sync(rows)?;
        let mut last = [index, time, bytes + std::mem::take(&mut self.bytes)];
        if last[2] >= SYNC_BYTES || at.time.elapsed.since(Millis(time)) >= SYNC_AGE {
            self.sync(at.index)?;
            let mut keys = Vec::new();
            rows.scan(&key(Index(index)), Some(&[COMMANDS + 1]), &mut |key, _| {
                keys.push(key.to_vec());
                true
            })?;
            keys.iter().for_each(|key| rows.delete(key));
            last = [at.index.0, at.time.elapsed.0, 0];
        }
        rows.put(LAST_SYNC, last.map(u64::to_le_bytes).as_flattened());
        Ok(())
    }

    fn query(&self, _: &dyn RowReader, now: ShardTime, question: &Bytes) -> Result<Bytes, ReplicaFault> {
        self.machine.query(now, question).map_err(fault_in(&self.dir))
    }

    fn stream_query(&self, now: ShardTime, question: &Bytes) -> Option<StreamQuery> {
        self.machine.stream_query(now, question)
    }

    fn reload(&mut self, rows: &dyn RowReader) -> Result<(), ReplicaFault> {
        let [promised, ..] = last_sync(rows)?;
        if self.synced.0 < promised {
            return Err(ReplicaFault::corrupt(format!(
                "its files end at entry {}, but were synced at entry {promised}; delete this replica, so that it is \
                 copied again ({})",
                self.synced,
                self.dir.display()
            )));
        }
        let mut entries = Vec::new();
        rows.scan(&key(self.synced.next()), Some(&[COMMANDS + 1]), &mut |_, row| {
            entries.push(read_commands(row));
            true
        })?;
        for entry in entries {
            let (at, commands) = entry.ok_or_else(malformed)?;
            for command in &commands {
                self.machine.apply(&at, command).map_err(fault_in(&self.dir))?;
            }
        }
        Ok(())
    }

    fn alarm(&self, _: &dyn RowReader, lead: &LeaderTime) -> Result<Option<ScheduledCommand>, ReplicaFault> {
        Ok(self.machine.alarm(lead))
    }
}

/// Returns a function that adds the directory to an error. A shortage that can pass has the kind `Overloaded`.
pub(super) fn fault_in(dir: &Path) -> impl Fn(io::Error) -> ReplicaFault {
    move |error| ReplicaFault {
        kind: if is_shortage(&error) { ErrorKind::Overloaded } else { ErrorKind::Internal },
        what: format!("{error} ({})", dir.display()),
    }
}

fn is_shortage(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
        || error.raw_os_error().is_some_and(|code| TOO_MANY_OPEN_FILES.contains(&code))
}

fn key(index: Index) -> Vec<u8> {
    [&[COMMANDS][..], &index.0.to_be_bytes()].concat()
}

fn last_sync(rows: &dyn RowReader) -> Result<[u64; 3], ReplicaFault> {
    match rows.get(LAST_SYNC)?.as_deref() {
        None => Ok([0; 3]),
        Some(mut row) if row.len() == 24 => Ok([(); 3].map(|()| row.get_u64_le())),
        Some(_) => Err(malformed()),
    }
}

fn read_commands(mut row: &[u8]) -> Option<(LogPosition, Vec<Bytes>)> {
    let (at, _digest) = (LogPosition::take(&mut row, true)?, row.try_get_u64_le().ok()?);
    Some((at, unpack(Bytes::copy_from_slice(row))?))
}

fn malformed() -> ReplicaFault {
    ReplicaFault::corrupt(
        "its rows cannot be read; did this shard previously use a different type of state machine?",
    )
}
