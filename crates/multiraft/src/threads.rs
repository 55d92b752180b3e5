//! The threads that wait for the disk, so that the driver does not have to: for the log, checkpoints, merges,
//! snapshots, and new log files.
//!
//! Each thread ends when its queue is closed. If one fails or panics, it tells the driver, so that no host continues
//! without one of its threads.
//!
//! The bodies are futures only so that a simulation can run them. On a real thread, each `await` blocks
//! ([`z4_env::thread`]).

use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::RecvTimeoutError;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use z4_env::simulation::{self, BlockingWork};
use z4_env::thread::{self, JoinHandle, Receiver, Sender, channel};
use z4_env::{Clock, IoPriority, IoPriorityHandle};
use z4_store::{CompletedCheckpoint, FrozenChanges, MergeStep, Store};
use z4_types::{ErrorKind, Index, ReplicaFault, ShardId};
use z4_wal::{SegmentPreallocator, Wal, WriteBatch};

use crate::driver::LogInstruction;
use crate::inbox::Inbox;
use crate::machine::StateMachine;
use crate::metrics::Metrics;
use crate::runner::DriverMessage;
use crate::snapshot::SnapshotJob;
use crate::vacuum::VacuumScheduler;

/// The pause before a batch that found the disk full is tried again.
pub(crate) const FULL_RETRY: Duration = Duration::from_millis(100);

/// How often the merge thread looks for something to merge while it has nothing else to do.
const MAINTAIN_EVERY: Duration = Duration::from_secs(1);
/// The pause between two merges, in which other threads can get their turn to write the base.
const MAINTAIN_PAUSE: Duration = Duration::from_millis(1);
/// How often a checkpoint that waits for merges checks whether they have caught up.
const CATCH_UP_PAUSE: Duration = Duration::from_millis(5);

/// A job for the log thread.
pub(crate) enum LogJob {
    /// Write a batch to disk. The answer is `Persisted`, or `LogFull` as long as there is no space.
    Write(WriteBatch),
    /// Carry out these orders before the next batch.
    Orders(Vec<LogInstruction>),
    /// The database now has the entries up to these indexes, so the log can drop them.
    Release(Vec<(ShardId, Index)>),
    /// Mark the last batch as complete, because nothing was written for a while.
    Seal,
    /// Remove the log files that were not needed lately.
    Shrink,
}

/// A job for the checkpoint thread.
pub(crate) enum CheckpointJob {
    /// Write these changes, which are only in memory so far, to the database. The answer is `Checkpointed`.
    Run(Vec<FrozenChanges>),
    /// Free the memory of these changes, which are in the database now. With many rows, this takes long.
    Free(Vec<FrozenChanges>, CompletedCheckpoint),
}

/// What the threads of a runner share.
pub(crate) struct Shared<M: StateMachine> {
    pub(crate) inbox: Arc<Inbox<DriverMessage<M>>>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) clock: Arc<dyn Clock>,
}

impl<M: StateMachine> Clone for Shared<M> {
    fn clone(&self) -> Self {
        Self {
            inbox: Arc::clone(&self.inbox),
            metrics: Arc::clone(&self.metrics),
            clock: Arc::clone(&self.clock),
        }
    }
}

impl<M: StateMachine> Shared<M> {
    /// Sends a message to the driver. Does nothing if the driver has ended.
    pub(crate) fn tell(&self, message: DriverMessage<M>) {
        drop(self.inbox.push(message));
    }

    /// Starts a thread. If the thread fails or panics, the driver is told.
    pub(crate) fn spawn<Body>(
        self,
        name: &'static str,
        body: impl FnOnce(Self) -> Body,
    ) -> std::io::Result<JoinHandle<()>>
    where
        M: 'static,
        Body: Future<Output = Result<(), ReplicaFault>> + Send + 'static,
    {
        let body = body(self.clone());
        let reporter = PanicReporter { shared: self, thread: name };
        thread::spawn(name, async move {
            if let Err(fault) = body.await {
                reporter.shared.tell(DriverMessage::Failed(fault));
            }
            drop(reporter);
        })
    }
}

/// Tells the driver if a thread ends with a panic.
struct PanicReporter<M: StateMachine> {
    shared: Shared<M>,
    thread: &'static str,
}

impl<M: StateMachine> Drop for PanicReporter<M> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let what = format!("thread {} panicked; see its message above", self.thread);
            self.shared.tell(DriverMessage::Failed(ReplicaFault { kind: ErrorKind::Internal, what }));
        }
    }
}

/// Changes the disk priority of another thread, as soon as that thread runs.
#[derive(Debug, Clone, Default)]
pub(crate) struct ThreadIoPriority(Arc<OnceLock<IoPriorityHandle>>);

impl ThreadIoPriority {
    /// Called by the thread itself when it begins. Sets its first priority.
    pub(crate) fn begin(&self, urgency: IoPriority) {
        // Simulated threads share one real thread.
        if simulation::is_active() {
            return;
        }
        self.0.set(IoPriorityHandle::of_this_thread()).expect("a turn is one thread's");
        self.ask(urgency);
    }

    /// Sets how soon the disk should serve the requests of the thread.
    pub(crate) fn ask(&self, urgency: IoPriority) {
        if let Some(Err(error)) = self.0.get().map(|turn| turn.ask(urgency)) {
            tracing::debug!(%error, ?urgency, "the disk does not support I/O priorities");
        }
    }
}

pub(crate) fn log_fault(error: &z4_wal::Error) -> ReplicaFault {
    ReplicaFault { kind: error.kind(), what: format!("the log cannot be written: {error}") }
}

/// Writes a batch and syncs it to disk.
pub(crate) fn write_and_sync(
    wal: &mut Wal,
    batch: &WriteBatch,
    metrics: &Metrics,
    clock: &dyn Clock,
) -> Result<(), z4_wal::Error> {
    let began_ns = clock.unmoved_ns();
    let bytes_before = metrics.log_bytes.load(Relaxed);
    wal.append(batch)?;
    let started = clock.monotonic_ns();
    wal.sync()?;
    metrics.fsync.record_ns(clock.monotonic_ns() - started);
    measure_log(wal, metrics);

    let took_ns = clock.unmoved_ns() - began_ns;
    metrics.log_busy_ns.fetch_add(took_ns, Relaxed);
    metrics.log_speed.lock().wrote(metrics.log_bytes.load(Relaxed) - bytes_before, took_ns);
    Ok(())
}

fn measure_log(wal: &Wal, metrics: &Metrics) {
    let stats = wal.stats();
    metrics.log_segments.store(stats.segments as u64, Relaxed);
    metrics.log_bytes.store(stats.written_bytes, Relaxed);
    metrics.log_room_bytes.store(wal.room(), Relaxed);
    metrics.log_files_bytes.store(stats.bytes + stats.spare_bytes, Relaxed);
}

/// Carries out an order of the driver, before the log takes the next batch.
pub(crate) fn obey(wal: &mut Wal, order: LogInstruction) {
    match order {
        LogInstruction::Release(shard, through) => wal.release(shard, through),
        LogInstruction::Forget(shard) => wal.forget(shard),
        LogInstruction::DropAside => {
            if let Err(error) = wal.drop_aside() {
                tracing::warn!(%error, "cannot remove the damaged log; it will be removed at the next start");
            }
        }
    }
}

/// Drops log entries whose changes are in the database, and makes old log files available again.
pub(crate) fn release_and_recycle(
    wal: &mut Wal,
    release: &[(ShardId, Index)],
    metrics: &Metrics,
) -> Result<(), ReplicaFault> {
    for (shard, index) in release {
        wal.release(*shard, *index);
    }
    wal.recycle().map_err(|error| log_fault(&error))?;
    measure_log(wal, metrics);
    Ok(())
}

/// Removes the log files that were not needed lately. If the disk is too full for that, the next call does it.
pub(crate) fn shrink(wal: &mut Wal, metrics: &Metrics) -> Result<(), ReplicaFault> {
    let result = wal.shrink();
    measure_log(wal, metrics);
    match result {
        Err(error) if error.kind() != ErrorKind::Overloaded => Err(log_fault(&error)),
        _ => Ok(()),
    }
}

/// Marks the last batch as complete. If the disk is too full for that, the next batch does it.
pub(crate) fn seal(wal: &mut Wal) -> Result<(), ReplicaFault> {
    match wal.seal() {
        Err(error) if error.kind() != ErrorKind::Overloaded => Err(log_fault(&error)),
        _ => Ok(()),
    }
}

/// The thread that writes the log. While it has no job, another thread may do one in its place.
pub(crate) struct LogThread {
    /// Each job carries a clone until it is done.
    wal: Arc<Mutex<Wal>>,
    jobs: Sender<LogWork>,
}

type LogWork = (LogJob, Arc<Mutex<Wal>>);

impl LogThread {
    /// Queues a job. If the thread has failed, it has sent a message before.
    pub(crate) fn send(&self, job: LogJob) {
        self.jobs.send((job, Arc::clone(&self.wal)));
    }

    /// Returns the log, unless a job is left that must come first.
    pub(crate) fn if_idle(&self) -> Option<Arc<Mutex<Wal>>> {
        (Arc::strong_count(&self.wal) == 1).then(|| Arc::clone(&self.wal))
    }
}

pub(crate) fn start_log<M: StateMachine + 'static>(
    wal: Wal,
    shared: Shared<M>,
) -> std::io::Result<(LogThread, JoinHandle<()>)> {
    let (jobs, mut queue) = channel();
    let thread = shared.spawn("z4-log", move |shared| async move {
        ThreadIoPriority::default().begin(IoPriority::First);
        let mut held = None;
        while let Some((job, log)) = next_job(&mut queue, &mut held).await {
            if matches!(job, LogJob::Write(_)) {
                simulation::delay(BlockingWork::LogSync).await;
            }
            let wal = &mut *log.lock();
            match job {
                LogJob::Write(batch) => {
                    match write_and_sync(wal, &batch, &shared.metrics, &*shared.clock) {
                        Ok(()) => shared.tell(DriverMessage::Persisted),
                        Err(error) if error.kind() == ErrorKind::Overloaded => {
                            tracing::warn!(%error, "the log cannot grow; requests wait until there is disk space");
                            held = Some((LogJob::Write(batch), Arc::clone(&log)));
                            shared.tell(DriverMessage::LogFull);
                        }
                        Err(error) => return Err(log_fault(&error)),
                    }
                }
                LogJob::Orders(orders) => orders.into_iter().for_each(|order| obey(wal, order)),
                LogJob::Release(release) => release_and_recycle(wal, &release, &shared.metrics)?,
                LogJob::Seal => seal(wal)?,
                LogJob::Shrink => shrink(wal, &shared.metrics)?,
            }
        }
        Ok(())
    })?;
    Ok((LogThread { wal: Arc::new(Mutex::new(wal)), jobs }, thread))
}

/// Returns the next job, or None if the driver has ended. A batch that found the disk full is tried again after other
/// jobs, which may free space, or after a pause.
async fn next_job(queue: &mut Receiver<LogWork>, held: &mut Option<LogWork>) -> Option<LogWork> {
    if held.is_none() {
        return queue.recv().await;
    }
    match queue.recv_timeout(FULL_RETRY).await {
        Ok(job) => Some(job),
        Err(RecvTimeoutError::Timeout) => held.take(),
        Err(RecvTimeoutError::Disconnected) => None,
    }
}

/// Starts the checkpoint thread. It wakes the merge thread through `merges` after each checkpoint.
pub(crate) fn start_checkpoints<M: StateMachine + 'static>(
    store: Store,
    merges: Sender<()>,
    shared: Shared<M>,
) -> std::io::Result<(Sender<CheckpointJob>, ThreadIoPriority, JoinHandle<()>)> {
    let (jobs, mut queue) = channel();
    let turn = ThreadIoPriority::default();
    let turn_here = turn.clone();
    measure_base(&store, &shared.metrics);
    let thread = shared.spawn("z4-checkpoint", move |shared| async move {
        turn_here.begin(IoPriority::Last);
        while let Some(job) = queue.recv().await {
            // This slows down a flood of changes to the speed of merging, unless the merge thread has failed.
            while matches!(job, CheckpointJob::Run(_)) && merges.is_connected() && store.must_await_merge()? {
                thread::pause(CATCH_UP_PAUSE).await;
            }

            let began_ns = shared.clock.unmoved_ns();
            match job {
                CheckpointJob::Free(frozen, done) => drop((frozen, done)),
                CheckpointJob::Run(frozen) => {
                    let started = shared.clock.monotonic_ns();
                    simulation::delay(BlockingWork::Background).await;
                    let result = store.checkpoint(&frozen);
                    shared.metrics.checkpoint.record_ns(shared.clock.monotonic_ns() - started);
                    measure_base(&store, &shared.metrics);
                    shared.tell(DriverMessage::Checkpointed(frozen, result));
                    merges.send(());
                }
            }
            shared.metrics.compaction_busy_ns.fetch_add(shared.clock.unmoved_ns() - began_ns, Relaxed);
        }
        Ok(())
    })?;
    Ok((jobs, turn, thread))
}

/// Starts the thread that merges runs and vacuums. It looks for work after each signal, and every second.
pub(crate) fn start_merges<M: StateMachine + 'static>(
    store: Store,
    mut vacuum: VacuumScheduler,
    shared: Shared<M>,
) -> std::io::Result<(Sender<()>, ThreadIoPriority, JoinHandle<()>)> {
    let (signals, mut queue) = channel();
    let turn = ThreadIoPriority::default();
    let turn_here = turn.clone();
    let thread = shared.spawn("z4-merge", move |shared| async move {
        turn_here.begin(IoPriority::Last);
        let mut pause = MAINTAIN_EVERY;
        loop {
            match queue.recv_timeout(pause).await {
                Err(RecvTimeoutError::Disconnected) => return Ok(()),
                Err(RecvTimeoutError::Timeout) => {}
                // A host that stops after its last checkpoint should not begin another merge.
                Ok(()) => {
                    pause = MAINTAIN_PAUSE;
                    continue;
                }
            }

            let began_ns = shared.clock.unmoved_ns();
            vacuum.poll(&store, &shared);
            let has_progressed = match store.prepare_merge()? {
                MergeStep::Idle => false,
                MergeStep::Done => true,
                MergeStep::Prepared(merge) => {
                    simulation::delay(BlockingWork::Background).await;
                    store.commit_merge(merge)?
                }
            };
            pause = if has_progressed { MAINTAIN_PAUSE } else { MAINTAIN_EVERY };
            measure_base(&store, &shared.metrics);
            shared.metrics.compaction_busy_ns.fetch_add(shared.clock.unmoved_ns() - began_ns, Relaxed);
        }
    })?;
    Ok((signals, turn, thread))
}

pub(crate) fn start_snapshots<M: StateMachine + 'static>(
    store: Store,
    shared: Shared<M>,
) -> std::io::Result<(Sender<SnapshotJob>, ThreadIoPriority, JoinHandle<()>)> {
    let (jobs, mut queue) = channel::<SnapshotJob>();
    let turn = ThreadIoPriority::default();
    let turn_here = turn.clone();
    let thread = shared.spawn("z4-snapshot", move |shared| async move {
        turn_here.begin(IoPriority::Last);
        while let Some(work) = queue.recv().await {
            simulation::delay(BlockingWork::Background).await;
            work.count(&shared.metrics);
            let done = work.run(&store);
            done.count(&shared.metrics);
            shared.tell(DriverMessage::Snapshot(Box::new(done)));
        }
        Ok(())
    })?;
    Ok((jobs, turn, thread))
}

fn measure_base(store: &Store, metrics: &Metrics) {
    let size = store.base_bytes();
    metrics.base_bytes.store(size.allocated, Relaxed);
    metrics.base_live_bytes.store(size.live, Relaxed);
}

pub(crate) fn start_spares<M: StateMachine + 'static>(
    maker: SegmentPreallocator,
    shared: Shared<M>,
) -> std::io::Result<(Sender<()>, JoinHandle<()>)> {
    let (jobs, mut queue) = channel();
    let thread = shared.spawn("z4-spares", move |_| async move {
        ThreadIoPriority::default().begin(IoPriority::Last);
        while queue.recv().await.is_some() {
            // If the disk is full, the log works without new files. It gives a warning when it cannot.
            if let Err(error) = maker.make() {
                tracing::debug!(%error, "a spare log file cannot be written");
            }
        }
        Ok(())
    })?;
    Ok((jobs, thread))
}
