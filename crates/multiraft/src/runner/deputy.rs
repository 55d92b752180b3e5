//! The loop of the driver, and the *deputy*: a thread that takes the loop over while one shard is busy for long.
//!
//! # The problem
//! One thread runs all shards of a host, because most commands take microseconds. But a request of twenty bytes can
//! delete a million keys. No heartbeat would leave the host for seconds, and no other shard would answer.
//!
//! The simplest solution applies all entries on other threads. That adds two switches between threads to each request.
//! Doing it only for expensive entries needs an estimate, and the cost depends on rows that we have not read yet.
//!
//! # Our solution
//! The driver's thread runs a turn itself, but unlocks the driver meanwhile. Nearly always, nobody notices. If the turn
//! has computed for some milliseconds, the deputy locks the driver and runs the loop, until the turn has ended.
//! ```text
//! z4-driver   pass · turn of A ───────────────────────────────────────── · pass · turn of B · pass
//! z4-deputy              5 ms · pass · pass · pass · pass · pass · pass
//! z4-machine                      turn of B       turn of C                  next turn of A ────────
//! ```
//! The deputy has no deputy, so it gives all turns to the pool. The next turns of a slow shard go there too, and so
//! do ordinary turns while the driver is busy (`load.rs`).
//!
//! Waiting for reads counts like computing. So a shard whose rows are on a slow disk soon waits for it alone.
//!
//! In the same way, the driver's thread syncs a small batch itself if it has nothing else to do. If the disk does not
//! answer, the deputy goes on, and notices that as it would with the log's own thread (ADR-0063).
//!
//! # Not here
//! - A read that hangs does not count, because it never ends. It is left to `watchdog.rs`, because other hosts can
//!   help.
//!
//! Sources: ADR-0048; `sysmon` in the runtime of Go, which hands on a processor whose thread is in a long system call.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::thread::Thread;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use z4_env::simulation::{self, BlockingWork};
use z4_env::{CpuClock, DiskWaitTime};
use z4_types::{ErrorKind, ReplicaFault, ShardId};
use z4_wal::WriteBatch;

use super::{DriverMessage, LogMode, Shell};
use crate::machine::StateMachine;
use crate::replica::ShardWork;
use crate::threads::{log_fault, write_and_sync};
use crate::worker::{JobOutput, MachineJob};

/// How often the deputy looks at the driver's thread. It acts on a turn that it sees twice.
const LOOK_EVERY: Duration = Duration::from_millis(5);
/// After this many looks without any turn, the deputy sleeps until the next one. So an idle host stays idle.
const IDLE_LOOKS: u32 = 4;
/// A turn is long if it takes this much CPU time. Two switches between threads are cheap compared with that.
const LONG_TURN_NS: u64 = 2_000_000;
/// The same for the time that it waits for reads. Where one row was not cached, the next ones will not be either.
const LONG_WAIT_NS: u64 = 200_000;
/// After this time, a pass begins no more turns, and a turn no more entries.
const TURNS_NS: u64 = 10_000_000;
/// Often enough that every simulated run lends shards to the pool.
const SIMULATED_TURNS_PER_LONG_TURN: u64 = 16;
/// A simulated driver counts as busy for one phase out of every few. These give the number of phases and their length.
const SIMULATED_PHASES_PER_BUSY_PHASE: u64 = 4;
const SIMULATED_PHASE_NS: u64 = 300_000_000;

/// What the driver's thread and its deputy tell each other.
#[derive(Default)]
struct Signals {
    /// Changes when the driver's thread begins or ends a turn. It is odd during one.
    turn: AtomicU64,
    /// Whether that turn is a write to the log.
    is_writing: AtomicBool,
    /// Whether the deputy runs the loop, or is about to.
    is_acting: AtomicBool,
    /// Whether the deputy must be woken for the next turn.
    is_asleep: AtomicBool,
    has_ended: AtomicBool,
    /// Set when the deputy has run the loop: with what result, and the CPU time of the driver's thread before.
    acted: Mutex<Option<(Result<(), ReplicaFault>, u64)>>,
}

/// The thread that runs the loop at the moment.
struct Looper<'l, 's, M: StateMachine> {
    shell: MutexGuard<'l, Shell<'s, M>>,
    signals: &'l Signals,
    /// None if this is the deputy, or a simulated driver.
    deputy: Option<&'l Thread>,
    messages: Vec<DriverMessage<M>>,
}

/// Runs the driver until it has stopped or failed.
pub(super) fn run<M: StateMachine>(shell: &Mutex<Shell<'_, M>>) -> Result<(), ReplicaFault> {
    let signals = &Signals::default();
    let waits = DiskWaitTime::of_this_thread();
    let cpu = CpuClock::of_this_thread();
    std::thread::scope(|scope| {
        let deputy = std::thread::Builder::new()
            .name("z4-deputy".into())
            .spawn_scoped(scope, move || stand_by(shell, signals, cpu, &waits))
            .map_err(|error| ReplicaFault {
                kind: ErrorKind::Internal,
                what: format!("a thread cannot be started: {error}"),
            })?;

        let result = catch(|| Looper::new(shell.lock(), signals, Some(deputy.thread())).run());
        signals.has_ended.store(true, SeqCst);
        deputy.thread().unpark();
        result
    })
}

/// Like [`run`], as a task of a simulation. It needs no deputy, because a turn on this task takes no simulated time.
pub(super) async fn run_simulated<M: StateMachine>(shell: &Mutex<Shell<'_, M>>) -> Result<(), ReplicaFault> {
    let signals = Signals::default();
    let shared = shell.lock().shared;
    let looper = || Looper { shell: shell.lock(), signals: &signals, deputy: None, messages: Vec::new() };

    looper().first_passes()?;
    loop {
        simulation::delay(BlockingWork::DriverPass).await;
        let is_idle = looper().step()?;
        if shell.lock().may_end(is_idle) {
            return shell.lock().seal();
        }

        let Some(timeout) = shell.lock().begin_sleep()? else { continue };
        let is_writing = shell.lock().driver.is_writing();
        shared.inbox.wait(timeout, is_writing).await;
        shell.lock().end_sleep();
    }
}

/// Even after a panic, callers must be answered and the host must learn that we have ended.
fn catch<T>(run: impl FnOnce() -> Result<T, ReplicaFault>) -> Result<T, ReplicaFault> {
    catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|_| {
        Err(ReplicaFault {
            kind: ErrorKind::Internal,
            what: "the driver panicked; see its message above".into(),
        })
    })
}

fn is_long(computed_ns: u64, waited_ns: u64) -> bool {
    match simulation::current() {
        // Real CPU time would differ between two runs of a seed.
        Some(simulator) => simulator.random().is_multiple_of(SIMULATED_TURNS_PER_LONG_TURN),
        None => computed_ns >= LONG_TURN_NS || waited_ns >= LONG_WAIT_NS,
    }
}

/// Returns how long `work` has waited for reads.
fn waited_ns(work: impl FnOnce()) -> u64 {
    let waits = DiskWaitTime::of_this_thread();
    let before_ns = waits.total_ns();
    work();
    waits.total_ns() - before_ns
}

/// The life of the deputy. `cpu` and `waits` are those of the driver's thread.
fn stand_by<M: StateMachine>(
    shell: &Mutex<Shell<'_, M>>,
    signals: &Signals,
    cpu: CpuClock,
    waits: &DiskWaitTime,
) {
    let mut seen = 0;
    let mut seen_at_ns = 0;
    let mut seen_waits_ns = 0;
    let mut idle_looks = 0;
    while !signals.has_ended.load(SeqCst) {
        std::thread::park_timeout(LOOK_EVERY);
        let turn = signals.turn.load(SeqCst);
        let is_overdue = || {
            signals.is_writing.load(SeqCst)
                || is_long(cpu.used_ns().saturating_sub(seen_at_ns), waits.total_ns() - seen_waits_ns)
        };
        if turn != seen {
            seen = turn;
            seen_at_ns = cpu.used_ns();
            seen_waits_ns = waits.total_ns();
            idle_looks = 0;
        } else if turn.is_multiple_of(2) {
            idle_looks += 1;
        } else if is_overdue() && signals.acted.lock().is_none() {
            signals.is_acting.store(true, SeqCst);
            if let Some(shell) = shell.try_lock().filter(|_| signals.turn.load(SeqCst) == turn) {
                let mut looper = Looper::new(shell, signals, None);
                let result = catch(|| looper.run_during(turn));
                *signals.acted.lock() = Some((result, seen_at_ns));
            }
            signals.is_acting.store(false, SeqCst);
        }

        // The flag is set before the check. So a turn that begins now is either seen here, or wakes this thread.
        if idle_looks >= IDLE_LOOKS {
            signals.is_asleep.store(true, SeqCst);
            if signals.turn.load(SeqCst) == seen && !signals.has_ended.load(SeqCst) {
                std::thread::park();
            }
        }
    }
}

impl<'l, 's, M: StateMachine> Looper<'l, 's, M> {
    fn new(shell: MutexGuard<'l, Shell<'s, M>>, signals: &'l Signals, deputy: Option<&'l Thread>) -> Self {
        let mut this = Self { shell, signals, deputy, messages: Vec::new() };
        this.take_over();
        this
    }

    /// Lets the inbox wake this thread, and measures the CPU time of this thread from now on.
    fn take_over(&mut self) {
        self.shell.shared.inbox.attach();
        self.note_held();
        self.shell.cpu = CpuClock::of_this_thread();
        self.shell.held_since_ns = self.shell.cpu.used_ns();
    }

    /// Records how much CPU time has passed since the last look at the inbox.
    fn note_held(&mut self) {
        let used_ns = self.shell.cpu.used_ns();
        let held_ns = used_ns.saturating_sub(std::mem::replace(&mut self.shell.held_since_ns, used_ns));
        self.shell.shared.metrics.held.record_ns(held_ns);
        self.shell.shared.metrics.held_ns_max.fetch_max(held_ns, Relaxed);
    }

    /// Elects the leaders of shards with a single voter, so that requests that are already waiting find one.
    fn first_passes(&mut self) -> Result<(), ReplicaFault> {
        self.passes()?;
        while self.shell.driver.is_interrupted() && !self.shell.driver.is_writing() {
            self.passes()?;
        }
        Ok(())
    }

    /// The loop of the driver's thread.
    fn run(&mut self) -> Result<(), ReplicaFault> {
        self.first_passes()?;
        loop {
            let is_idle = self.step()?;
            if self.shell.may_end(is_idle) {
                return self.shell.seal();
            }
            self.shell.sleep()?;
        }
    }

    /// The loop of the deputy.
    fn run_during(&mut self, turn: u64) -> Result<(), ReplicaFault> {
        loop {
            self.step()?;
            if self.signals.turn.load(SeqCst) != turn {
                return Ok(());
            }
            self.shell.sleep()?;
        }
    }

    /// Reads the inbox, and does what follows from it. Returns whether nothing is in progress.
    fn step(&mut self) -> Result<bool, ReplicaFault> {
        self.note_held();
        self.shell.shared.inbox.drain_into(&mut self.messages);
        for message in self.messages.drain(..) {
            self.shell.read(message)?;
        }
        self.shell.retry_held()?;

        // After the passes, a slow shard may be lent again.
        if self.shell.driver.has_slow_shards() && !self.shell.stopping {
            self.shell.begin_checkpoint();
        }
        let is_idle = self.passes()?;
        self.shell.begin_checkpoint();

        self.shell.housekeep();
        self.shell.shrink_log()?;
        Ok(is_idle)
    }

    /// Runs passes until there is nothing more to do, a batch is being written, or it is time to read messages.
    /// Returns whether nothing is in progress.
    fn passes(&mut self) -> Result<bool, ReplicaFault> {
        let shared = self.shell.shared;
        loop {
            let batch = self.shell.prepare()?;
            let has_written = batch.is_some();
            let mut is_held = false;
            match batch {
                // If one of the turns takes long, the deputy finds the batch there.
                Some(batch) if self.deputy.is_some() && self.shell.may_write_here(&batch) => {
                    self.shell.held = Some((batch, 0));
                    is_held = true;
                }
                Some(batch) => self.shell.write(batch)?,
                None => {}
            }

            let started_ns = shared.clock.unmoved_ns();
            let is_late = || shared.clock.unmoved_ns() >= started_ns + TURNS_NS;
            self.take_turns(&is_late)?;
            let progress = self.shell.driver.apply()?;
            if progress {
                let took_ns = shared.clock.unmoved_ns() - started_ns;
                shared.metrics.apply.record_ns(took_ns);
                self.shell.applied_in_ns = (3 * self.shell.applied_in_ns + took_ns) / 4;
            }

            self.shell.hand_out_work();
            if let Some((batch, _)) = self.shell.held.take_if(|_| is_held) {
                self.write_here(batch)?;
            }
            if self.shell.driver.is_interrupted() {
                return Ok(false);
            }
            if has_written || !progress {
                return Ok(!has_written && !self.shell.driver.is_writing());
            }
        }
    }

    /// Runs the turns that are due, or gives them to the pool.
    fn take_turns(&mut self, is_late: &dyn Fn() -> bool) -> Result<(), ReplicaFault> {
        let mut jobs = Vec::new();
        while let Some(mut turn) = self.shell.driver.next_turn(is_late()) {
            let is_pooled = turn.is_long || !turn.is_needed_soon && self.wants_pool(turn.shard());
            match self.deputy.filter(|_| !is_pooled) {
                Some(deputy) => {
                    // This turn may take long after all, and the others must not wait for it.
                    self.shell.pool.run(std::mem::take(&mut jobs));
                    self.run_here(turn, deputy, is_late)?;
                }
                None if simulation::is_active() && !is_pooled => {
                    turn.run(is_late);
                    turn.is_long = is_long(0, 0);
                    self.shell.driver.turn_done(turn)?;
                }
                None => jobs.push(self.pool_job(turn)),
            }
        }
        self.shell.pool.run(jobs);
        Ok(())
    }

    /// Returns whether an ordinary turn of `shard` should run in the pool.
    fn wants_pool(&self, shard: ShardId) -> bool {
        if simulation::is_active() {
            // Simulated work takes no time, so the driver is never busy.
            return (self.shell.counted_ns / SIMULATED_PHASE_NS)
                .is_multiple_of(SIMULATED_PHASES_PER_BUSY_PHASE);
        }
        let config = &self.shell.config;
        config.has_spare_cores && config.log_mode == LogMode::Thread && self.shell.load.wants_pool(shard)
    }

    fn write_here(&mut self, batch: WriteBatch) -> Result<(), ReplicaFault> {
        let Some((deputy, log)) = self.deputy.zip(self.shell.idle_log()) else {
            return self.shell.write(batch);
        };

        // The log is locked first, so that no job of the deputy can overtake this batch.
        let shared = self.shell.shared;
        let mut wal = log.lock();
        let began_ns = shared.clock.unmoved_ns();
        self.signals.is_writing.store(true, SeqCst);
        let (written, _) =
            self.unlocked(deputy, || write_and_sync(&mut wal, &batch, &shared.metrics, &*shared.clock))?;
        self.signals.is_writing.store(false, SeqCst);
        drop(wal);

        // This time counts for the log, and not for the driver.
        self.shell.counted_ns += shared.clock.unmoved_ns() - began_ns.max(self.shell.counted_ns);
        match written {
            Ok(()) => self.shell.persisted(),
            // The log's thread knows how to wait for space.
            Err(error) if error.kind() == ErrorKind::Overloaded => self.shell.write(batch),
            Err(error) => Err(log_fault(&error)),
        }
    }

    fn run_here(
        &mut self,
        mut turn: ShardWork<M>,
        deputy: &Thread,
        is_late: &dyn Fn() -> bool,
    ) -> Result<(), ReplicaFault> {
        let clock = &self.shell.shared.clock;
        let began_ns = clock.unmoved_ns();
        let (waited_ns, relieved_ns) = self.unlocked(deputy, || waited_ns(|| turn.run(is_late)))?;
        self.shell.load.note_turn(turn.shard(), clock.unmoved_ns() - began_ns);
        turn.is_long = relieved_ns.is_some() || is_long(0, waited_ns);
        if let Some(used_ns) = relieved_ns {
            self.shell.shared.metrics.long_turns.record_ns(used_ns);
        }
        self.shell.driver.turn_done(turn)
    }

    /// Does `work` while the deputy may take over. If it has, this also returns the CPU time of the work.
    fn unlocked<T>(
        &mut self,
        deputy: &Thread,
        work: impl FnOnce() -> T,
    ) -> Result<(T, Option<u64>), ReplicaFault> {
        let shared = self.shell.shared;
        let signals = self.signals;
        let done = MutexGuard::unlocked(&mut self.shell, || {
            signals.turn.fetch_add(1, SeqCst);
            if signals.is_asleep.swap(false, SeqCst) {
                deputy.unpark();
            }

            let done = catch(|| Ok(work()));

            // Any message ends the deputy's sleep, and then it sees that we are back.
            signals.turn.fetch_add(1, SeqCst);
            if signals.is_acting.load(SeqCst) {
                drop(shared.inbox.push(DriverMessage::Look(Box::new(|_| {}))));
            }
            done
        })?;

        let Some((result, began_ns)) = signals.acted.lock().take() else { return Ok((done, None)) };
        result?;
        self.take_over();
        Ok((done, Some(self.shell.held_since_ns.saturating_sub(began_ns))))
    }

    fn pool_job(&self, mut turn: ShardWork<M>) -> MachineJob {
        let shared = self.shell.shared.clone();
        MachineJob::new(turn.shard(), &Arc::default(), move |_| {
            let cpu = CpuClock::of_this_thread();
            let began_ns = cpu.used_ns();
            let until_ns = shared.clock.unmoved_ns() + TURNS_NS;
            let waited_ns = waited_ns(|| turn.run(&|| shared.clock.unmoved_ns() >= until_ns));

            let used_ns = cpu.used_ns().saturating_sub(began_ns);
            turn.is_long = is_long(used_ns, waited_ns);
            if turn.is_long {
                shared.metrics.long_turns.record_ns(used_ns);
            }
            drop(shared.inbox.push(DriverMessage::TurnDone(Box::new(turn), used_ns)));
            JobOutput::Nothing
        })
    }
}
