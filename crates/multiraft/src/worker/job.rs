//! The jobs that call users' state machines, and their results. Everything here runs away from the driver's thread.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;
use z4_machine::{
    ApplyOutcome, FileMachine, LeaderTime, LogPosition, LongQuery, RowMachine, RowReader, RowStore,
    ScheduledCommand, StreamQuery,
};
use z4_store::{DraftRows, ShardStore, SnapshotAttachment};
use z4_types::{EntryKind, ErrorKind, Index, LogEntry, Millis, ReplicaFault, ShardId, ShardTime};

use super::files::{OwnFiles, fault_in};
use super::guard::{CopiedRows, Progress, WritableRows, catch};
use crate::replicated::{
    ExecutedEntry, Executor, MachineReport, MachineRows, QueryRequest, StreamSink, collect_answers,
};

/// A round ends after the entry that brings its changes to this many bytes. The driver cannot count them before.
const CHANGED_BYTES_MAX: usize = 8 << 20;

/// Creates the state machine of a shard. It is called when a replica starts, and again after each snapshot.
#[derive(Clone)]
pub enum MachineFactory {
    /// The machine keeps its state in rows or in memory.
    Rows(Arc<dyn Fn(ShardId) -> Box<dyn RowMachine> + Send + Sync>),
    /// The machine has its own files.
    Files(Arc<dyn Fn(ShardId) -> Box<dyn FileMachine> + Send + Sync>),
    /// The program has no machine for the shard. The replica stays stopped, and gives this reason.
    Missing(String),
}

/// What a replica needs to run a user's state machine.
pub struct MachineSetup {
    /// Creates the machine.
    pub factory: MachineFactory,
    /// The store of the host.
    pub store: z4_store::Store,
    /// The directory of this replica. It is only created for a machine with its own files.
    pub dir: PathBuf,
}

impl MachineSetup {
    /// Returns the last entry that the machine's own files may contain, if that is not in a checkpoint yet.
    pub(crate) fn last_synced(&self) -> Option<Index> {
        super::outcomes::last_stored(&**self.store.disk(), &self.dir)
    }
}

/// Work that calls a user's state machine. It can take any time, so no other job may have to wait for it.
pub struct MachineJob {
    shard: ShardId,
    progress: Arc<Progress>,
    work: Work,
}

type Work = Box<dyn FnOnce(&Arc<Progress>) -> JobOutput + Send>;

/// The result of a job, for [`crate::Driver::machine_done`].
pub struct MachineJobResult {
    pub(crate) shard: ShardId,
    pub(crate) progress: Arc<Progress>,
    pub(crate) done: JobOutput,
}

impl MachineJobResult {
    /// Returns whether the driver has nothing to learn from this result.
    pub(crate) fn is_empty(&self) -> bool {
        matches!(self.done, JobOutput::Nothing)
    }
}

pub(crate) enum JobOutput {
    Round(Box<RoundDone>),
    /// The answers to questions that take long.
    Answers(Result<Vec<Bytes>, String>),
    /// The state of a machine with its own files, for a snapshot.
    Saved(Result<SnapshotAttachment, String>),
    Nothing,
}

impl MachineJob {
    pub(crate) fn new(
        shard: ShardId,
        progress: &Arc<Progress>,
        work: impl FnOnce(&Arc<Progress>) -> JobOutput + Send + 'static,
    ) -> Self {
        Self { shard, progress: Arc::clone(progress), work: Box::new(work) }
    }

    /// Returns a job that drops `value`, which contains a user's code, and then deletes the directory of `removed`.
    pub(crate) fn dispose(
        shard: ShardId,
        value: impl Send + 'static,
        removed: Option<Arc<MachineSetup>>,
    ) -> Self {
        Self::new(shard, &Arc::default(), move |_| {
            let dropped = catch(|| {
                drop(value);
                Ok(())
            });
            if let Err(error) = dropped {
                tracing::warn!(%shard, error, "a state machine could not be closed");
            }
            if let Some(setup) = removed.filter(|setup| !matches!(setup.factory, MachineFactory::Rows(_)))
                && let Err(error) = setup.store.disk().remove_dir_all(&setup.dir)
                && error.kind() != io::ErrorKind::NotFound
            {
                tracing::warn!(%shard, %error, "cannot delete a removed replica's files; they will be deleted at the next start");
            }
            JobOutput::Nothing
        })
    }

    /// Returns a job that cleans up after a round whose replica was removed while it ran.
    pub(crate) fn dispose_removed(shard: ShardId, done: Box<RoundDone>) -> Self {
        let setup = Arc::clone(&done.round.setup);
        Self::dispose(shard, done, Some(setup))
    }

    /// Returns the shard that the job belongs to.
    #[must_use]
    pub fn shard(&self) -> ShardId {
        self.shard
    }

    /// Runs the job. Panics of the machine are caught.
    #[must_use]
    pub fn run(self) -> MachineJobResult {
        MachineJobResult { shard: self.shard, done: (self.work)(&self.progress), progress: self.progress }
    }
}

/// A machine that has read its state.
pub(crate) struct LoadedMachine {
    machine: Guarded,
    executor: Executor,
}

/// The main kind of job: everything that a replica has for its machine at one moment.
pub(crate) struct Round {
    pub(crate) setup: Arc<MachineSetup>,
    pub(crate) loaded: Option<Box<LoadedMachine>>,
    /// Whether to drop `loaded` and create the machine anew.
    pub(crate) opens: bool,
    pub(crate) draft: DraftRows,
    /// The last entry in a checkpoint.
    pub(crate) durable: Index,
    pub(crate) entries: Vec<LogEntry>,
    /// The questions of each caller. They are answered after the entries.
    pub(crate) questions: Vec<QueryRequest>,
    pub(crate) now: ShardTime,
    /// Since when this replica leads, if it does.
    pub(crate) led_since: Option<Millis>,
    /// Whether the state is wanted for a snapshot.
    pub(crate) saves: bool,
}

/// A round and its results.
pub(crate) struct RoundDone {
    pub(crate) round: Round,
    /// For each entry that was completed: the digest after it, and the results of its commands if it has any.
    pub(crate) applied: Vec<(u64, Option<ExecutedEntry>)>,
    /// The answers for each caller, and the index of the state that they show.
    pub(crate) answers: Vec<Result<QueryOutput, String>>,
    pub(crate) shown: Index,
    pub(crate) report: MachineReport,
    pub(crate) saved: Option<Box<dyn io::Read + Send>>,
    /// Why the machine cannot go on. Only `applied` is complete then.
    pub(crate) failure: Option<String>,
    /// Whether the cause is that the machine's own files lack disk space or file descriptors.
    pub(crate) is_shortage: bool,
}

/// What the machine has returned for one caller.
pub(crate) enum QueryOutput {
    Results(Vec<QueryResult>),
    Stream(StreamQuery, Arc<dyn StreamSink>),
}

/// The answer to a question, or a function that computes it from a view.
pub(crate) enum QueryResult {
    Answer(Bytes),
    Long(LongQuery),
}

impl Round {
    pub(crate) fn run(self, progress: &Arc<Progress>) -> JobOutput {
        let mut done = Box::new(RoundDone {
            round: self,
            applied: Vec::new(),
            answers: Vec::new(),
            shown: Index(0),
            report: MachineReport::default(),
            saved: None,
            failure: None,
            is_shortage: false,
        });
        let has_files = matches!(done.round.setup.factory, MachineFactory::Files(_));
        let fill = || {
            done.fill(progress)
                .inspect_err(|fault| done.is_shortage = has_files && fault.kind == ErrorKind::Overloaded)
        };
        done.failure = catch(fill).err();
        JobOutput::Round(done)
    }

    fn open(&mut self, progress: &Arc<Progress>) -> Result<(), ReplicaFault> {
        // The old machine must close its files first.
        drop(self.loaded.take());
        let (MachineSetup { factory, store, dir }, rows) = (&*self.setup, self.draft.rows());
        let style = match factory {
            MachineFactory::Rows(new) => Style::Rows(new(rows.id())),
            MachineFactory::Files(new) => {
                let opened =
                    OwnFiles::open(new(rows.id()), store, dir, (rows.id(), rows.meta().applied), progress);
                Style::Files(Box::new(opened.map_err(fault_in(dir))?))
            }
            MachineFactory::Missing(_) => unreachable!("a stopped replica starts no jobs"),
        };
        let machine = Guarded { style, progress: Arc::clone(progress), hash: 0 };
        // Stored before it reads its rows, so that a panic does not drop it. A second panic would abort the process.
        let loaded = self.loaded.insert(Box::new(LoadedMachine { machine, executor: Executor::default() }));
        loaded.executor = Executor::load(&mut loaded.machine, rows)?;
        Ok(())
    }
}

impl RoundDone {
    fn fill(&mut self, progress: &Arc<Progress>) -> Result<(), ReplicaFault> {
        let round = &mut self.round;
        if round.opens {
            round.open(progress)?;
            progress.is_opening.store(false, Relaxed);
        }
        let loaded = round.loaded.as_mut().expect("the first round opens the machine");
        loaded.machine.progress = Arc::clone(progress);
        for entry in &round.entries {
            progress.index.store(entry.index.0, Relaxed);
            self.applied.push(loaded.apply(round.draft.rows(), entry, round.led_since.is_some())?);
            if round.draft.keep() >= CHANGED_BYTES_MAX || progress.is_overdue.load(Relaxed) {
                break;
            }
        }
        let (LoadedMachine { machine, executor }, rows) = (&mut **loaded, MachineRows(&*round.draft.rows()));
        let now = ShardTime::new(round.now.elapsed.max(executor.time.elapsed), round.now.ahead_ms());
        for (number, asked) in round.questions.iter().enumerate() {
            progress.caller.store(number + 1, Relaxed);
            // A question changes nothing, so the replica goes on. Otherwise one caller could stop all replicas.
            self.answers.push(catch(|| machine.answer(&rows, now, asked)));
        }
        progress.caller.store(0, Relaxed);
        if let Some(since) = round.led_since {
            self.report.alarm = machine.alarm(&rows, &LeaderTime { now, since })?;
            self.report.alarm_for = Some((since, now.ahead_ms()));
        }
        self.report.crowded_until = executor.crowded_until();
        self.report.lacks_history = !machine.keeps_history();
        self.shown = rows.0.meta().applied;
        if let Style::Files(files) = &mut machine.style {
            files.release(round.durable)?;
            self.saved = if round.saves { files.save(self.shown, progress)? } else { None };
            self.shown = self.shown.max(files.synced);
        }
        Ok(())
    }
}

impl LoadedMachine {
    fn apply(
        &mut self,
        rows: &mut ShardStore,
        entry: &LogEntry,
        is_awaited: bool,
    ) -> Result<(u64, Option<ExecutedEntry>), ReplicaFault> {
        let mut executed = None;
        if entry.kind == EntryKind::Normal && !entry.data.is_empty() {
            executed = Some(self.executor.run(&mut self.machine, rows, entry, is_awaited)?);
            rows.add_to_digest(std::mem::take(&mut self.machine.hash));
        }
        if let Some(takeover) = z4_consensus::ForcedMembership::of(entry) {
            self.executor.renew(&mut self.machine, rows, takeover.renewal)?;
        }
        rows.set_applied(entry.index, entry.term);
        Ok((rows.digest(), executed))
    }
}

enum Style {
    Rows(Box<dyn RowMachine>),
    Files(Box<OwnFiles>),
}

/// A user's machine, with the precautions of `guard.rs` around each call.
struct Guarded {
    style: Style,
    progress: Arc<Progress>,
    /// The hash of all answers and events of the current entry. It reveals differences in state that is not in rows.
    hash: u64,
}

impl Guarded {
    fn call(&self) -> &dyn RowMachine {
        self.progress.step();
        match &self.style {
            Style::Rows(machine) => &**machine,
            Style::Files(machine) => &**machine,
        }
    }

    fn call_mut(&mut self) -> (&mut dyn RowMachine, &Progress) {
        self.progress.step();
        match &mut self.style {
            Style::Rows(machine) => (&mut **machine, &self.progress),
            Style::Files(machine) => (&mut **machine, &self.progress),
        }
    }

    /// Runs a command with `apply`.
    fn run(
        &mut self,
        rows: &mut dyn RowStore,
        at: &LogPosition,
        apply: impl FnOnce(
            &mut dyn RowMachine,
            &mut dyn RowStore,
            &LogPosition,
        ) -> Result<ApplyOutcome, ReplicaFault>,
    ) -> Result<ApplyOutcome, ReplicaFault> {
        let (machine, progress) = self.call_mut();
        let at = LogPosition { answered: true, ..*at };
        let outcome = apply(machine, &mut CopiedRows(WritableRows(rows, progress)), &at)?;
        let items = std::iter::once(&outcome.answer).chain(&outcome.events);
        self.hash = items.fold(self.hash, |hash, item| xxh3_64_with_seed(item, hash));
        Ok(outcome)
    }

    fn answer(
        &self,
        rows: &dyn RowReader,
        now: ShardTime,
        asked: &QueryRequest,
    ) -> Result<QueryOutput, ReplicaFault> {
        Ok(match asked {
            QueryRequest::Questions(questions, caller) => {
                let find = |question| match caller {
                    Some(caller) if caller.strong_count() == 0 => Err(z4_store::Error::CallerGone.into()),
                    _ => self.find(rows, now, question),
                };
                let size = |result: &QueryResult| match result {
                    QueryResult::Answer(bytes) => bytes.len(),
                    QueryResult::Long(_) => 0,
                };
                QueryOutput::Results(collect_answers(questions.iter().map(find), size)?)
            }
            QueryRequest::Stream(question, sink) => match self.call().stream_query(now, question) {
                Some(query) => QueryOutput::Stream(query, Arc::clone(sink)),
                None => QueryOutput::Results(Vec::new()),
            },
        })
    }

    fn find(
        &self,
        rows: &dyn RowReader,
        now: ShardTime,
        question: &Bytes,
    ) -> Result<QueryResult, ReplicaFault> {
        match self.call().long_query(now, question) {
            Some(read) => Ok(QueryResult::Long(read)),
            None => self.query(rows, now, question).map(QueryResult::Answer),
        }
    }
}

impl RowMachine for Guarded {
    fn apply(
        &mut self,
        rows: &mut dyn RowStore,
        at: &LogPosition,
        command: &Bytes,
    ) -> Result<ApplyOutcome, ReplicaFault> {
        self.run(rows, at, |machine, rows, at| machine.apply(rows, at, command))
    }

    fn apply_strictly(
        &mut self,
        rows: &mut dyn RowStore,
        at: &LogPosition,
        command: &Bytes,
    ) -> Result<ApplyOutcome, ReplicaFault> {
        self.run(rows, at, |machine, rows, at| machine.apply_strictly(rows, at, command))
    }

    fn end_entry(&mut self, rows: &mut dyn RowStore, at: &LogPosition) -> Result<(), ReplicaFault> {
        let (machine, progress) = self.call_mut();
        machine
            .end_entry(&mut CopiedRows(WritableRows(rows, progress)), &LogPosition { answered: true, ..*at })
    }

    fn query(&self, rows: &dyn RowReader, now: ShardTime, question: &Bytes) -> Result<Bytes, ReplicaFault> {
        self.call().query(&CopiedRows(rows), now, question)
    }

    fn renew(
        &mut self,
        rows: &mut dyn RowStore,
        renewal: z4_types::CounterFloor,
    ) -> Result<(), ReplicaFault> {
        let (machine, progress) = self.call_mut();
        machine.renew(&mut CopiedRows(WritableRows(rows, progress)), renewal)
    }

    fn reload(&mut self, rows: &dyn RowReader) -> Result<(), ReplicaFault> {
        self.call_mut().0.reload(&CopiedRows(rows))
    }

    fn alarm(
        &self,
        rows: &dyn RowReader,
        lead: &LeaderTime,
    ) -> Result<Option<ScheduledCommand>, ReplicaFault> {
        self.call().alarm(&CopiedRows(rows), lead)
    }

    fn keeps_history(&self) -> bool {
        self.call().keeps_history()
    }
}
