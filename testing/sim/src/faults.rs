//! Faults around a host: scheduled errors of its disk, and damaged files.
//!
//! Damage is tested on a copy. The disk of the stopped host is copied, one bit of the copy is flipped, and a host is
//! started from the copy. It must either name the damaged file, or have exactly the same data as before.
//! Then the copy is deleted, and the simulation goes on with the undamaged disk. So one simulation can test a lot of
//! damage.
//!
//! # Caveats
//! - Nothing proves whether the last batch in the log was complete (see `z4-wal`). So the newest segment is damaged
//!   only if the log was closed properly.

use std::path::{Path, PathBuf};

use z4_env::disk::{DiskCounters, DiskFaults, DiskOp, InjectedFault, MemoryDisk};
use z4_env::{Disk, OpenMode, Rng, SeededRng};
use z4_host::{Config, HostMachine};
use z4_task_shard::ShardRowsRef;
use z4_types::TaskId;

use crate::checks::{CheckResult, StateDigests, Violation, check_machines, ensure};
use crate::clock::SimClock;
use crate::model::ClientModel;
use crate::report::CoverageCounts;
use crate::simulated_host::SimulatedHost;
use crate::swarm::HostSimConfig;

/// A scheduled crash or error happens within this many disk calls of a running host.
const SOON: u64 = 120;
/// A scheduled crash or error happens within this many disk calls of a host that is starting.
const SOON_STARTING: u64 = 80;

/// Returns how many disk errors have happened so far, including those because the disk was full.
#[must_use]
pub fn errors(counters: &DiskCounters) -> u64 {
    [
        InjectedFault::ReadEio,
        InjectedFault::WriteEio,
        InjectedFault::SyncEio,
        InjectedFault::NameEio,
        InjectedFault::DiskFull,
    ]
    .iter()
    .map(|fault| counters.injected(*fault))
    .sum()
}

/// Returns how many disk errors have happened so far, without those because the disk was full.
#[must_use]
pub fn eios(counters: &DiskCounters) -> u64 {
    errors(counters) - counters.injected(InjectedFault::DiskFull)
}

/// Schedules a power failure during one of the next disk calls.
pub fn crash_soon(disk: &MemoryDisk, rng: &mut SeededRng) {
    // Most faults happen very soon, because the calls of a single batch or checkpoint are the interesting ones.
    let within = if rng.chance(2, 3) { 12 } else { SOON };
    disk.crash_after(1 + rng.below(within));
}

/// Lets one of the next disk calls fail.
pub fn eio_soon(disk: &MemoryDisk, rng: &mut SeededRng) {
    let op = [
        DiskOp::Write,
        DiskOp::Sync,
        DiskOp::Sync,
        DiskOp::Rename,
        DiskOp::SyncDir,
        DiskOp::SetLen,
        DiskOp::Read,
        DiskOp::Open,
    ][rng.below(8) as usize];
    let within = if rng.chance(2, 3) { 3 } else { 20 };
    disk.fail_nth(op, 1 + rng.below(within));
}

/// Schedules a power failure or a disk error while the host starts.
pub fn spoil_start(disk: &MemoryDisk, rng: &mut SeededRng) {
    if rng.chance(3, 4) {
        disk.crash_after(1 + rng.below(SOON_STARTING));
    } else {
        eio_soon(disk, rng);
    }
}

/// Returns the newest segment of the log with its content.
#[must_use]
pub fn newest_segment(disk: &MemoryDisk) -> Option<(PathBuf, Vec<u8>)> {
    let (path, len) = disk.files().into_iter().rfind(|(path, _)| is_segment(path))?;
    let file = disk.open(&path, OpenMode::Read).ok()?;
    let mut bytes = vec![0; len as usize];
    file.read_exact_at(&mut bytes, 0).ok()?;
    Some((path, bytes))
}

fn is_segment(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "wal")
}

/// A stopped host, with everything that is needed to start it from a copy of its disk.
pub struct StoppedHost<'a> {
    /// The settings of the host's simulation.
    pub swarm: &'a HostSimConfig,
    /// The configuration of the host.
    pub config: &'a Config,
    /// The disk of the host.
    pub disk: &'a MemoryDisk,
    /// The clock of the host.
    pub clock: &'a SimClock,
    /// The digests of the entries that the host has applied.
    pub digests: &'a StateDigests,
    /// What the clients of the host know about its tasks.
    pub model: &'a ClientModel,
    /// Whether the log was sealed after its last batch, which proves that this batch was synced.
    pub sealed: bool,
}

impl StoppedHost<'_> {
    /// Flips a bit in a copy of the disk, and starts a host from it.
    ///
    /// # Errors
    /// A violation of P8 if the host starts with wrong data, or does not start and does not name the damaged file;
    /// or any other violation.
    pub fn try_damage(&self, rng: &mut SeededRng, reached: &mut CoverageCounts) -> CheckResult {
        let copy = self.disk.copy(rng.next_u64());
        copy.set_faults(DiskFaults::default());
        copy.set_capacity(None);
        copy.disarm();
        let newest = copy.files().into_iter().map(|(path, _)| path).rfind(|path| is_segment(path));
        let spared = if self.sealed { None } else { newest };
        let kind = rng.below(10);
        let struck = copy.rot_random(|path| match kind {
            0..4 => path.parent().is_some_and(|dir| dir.ends_with("base")),
            4..9 => is_segment(path) && Some(path) != spared.as_deref(),
            _ => path.ends_with("HOST"),
        });
        let Some(struck) = struck else { return Ok(()) };
        let started = SimulatedHost::start(
            self.swarm,
            self.config,
            &copy,
            self.clock,
            self.digests,
            false,
            self.model.latest(),
        );
        let refusal = match started {
            Err(refusal) => Some(refusal.to_string()),
            Ok(mut shell) => match shell.rest() {
                Err(fault) => Some(fault.what),
                Ok(()) => self.compare(&mut shell)?,
            },
        };
        let Some(refusal) = refusal else {
            reached.reach("damage without effect");
            return Ok(());
        };
        let directory = struck.path.parent().unwrap_or(Path::new("")).display().to_string();
        // In this case, the two `HOST` files contradict each other, and the host cannot know which one is damaged.
        let named = refusal.contains(&directory) || struck.path.ends_with("HOST") && refusal.contains("sim/");
        ensure!(
            named,
            "P8",
            "byte {} of {} was damaged; the refusal does not name it: {refusal}",
            struck.offset,
            struck.path.display()
        );
        reached.reach("damage refused");
        Ok(())
    }

    /// Compares the data of the host that was started from a damaged copy with the right data. If a read reports the
    /// damage after all, returns that error.
    fn compare(&self, shell: &mut SimulatedHost) -> Result<Option<String>, Violation> {
        self.digests.check()?;
        // The host runs, and says what is damaged.
        let trouble = shell.driver.troubles().pop().map(|(_, text)| text);
        if trouble.is_some() {
            return Ok(shell.driver.take_incident().map(|incident| incident.text).or(trouble));
        }
        for status in shell.driver.status() {
            let last = self.digests.last(status.shard);
            ensure!(
                status.applied >= last,
                "P8",
                "shard {}: entry {last} was applied, after damage the host starts silently at {}",
                status.shard,
                status.applied
            );
        }
        if let Err(what) = check_machines(&mut shell.driver) {
            ensure!(what.contains(".runs"), "P8", "damage is not noticed: {what}");
            return Ok(Some(what));
        }
        let mut wrong = None;
        let certain: Vec<TaskId> = self.model.certain(shell.latest()).collect();
        let registry = shell.registry();
        shell.driver.for_each(|shard, machine, store| {
            if let HostMachine::Native(_) = machine {
                let missing = certain
                    .iter()
                    .filter(|id| registry.shard_of_task(**id) == shard)
                    .find(|id| matches!(z4_tasks::get(&ShardRowsRef(store), **id), Ok(None)));
                wrong = missing.copied().or(wrong);
            }
        });
        match wrong {
            Some(id) => Err(Violation::new("P8", format!("after damage, task {id} is silently missing"))),
            None => Ok(None),
        }
    }
}
