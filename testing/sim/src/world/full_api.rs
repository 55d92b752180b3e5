//! Connects the full-API queues (see [`crate::full_api`]) to the simulation of one host.

use z4_env::{Clock, SeededRng};
use z4_host::MemoryPermit;
use z4_task_shard::WriteRequest;
use z4_types::{Millis, ShardId};

use super::{CheckResult, HostSimulation, Violation, ensure};
use crate::clock::SimClock;
use crate::full_api::HostAccess;
use crate::simulated_host::SimulatedHost;

/// At the end of a simulation, how many rounds can pass without any progress. The time steps grow from round to
/// round, so these are years of simulated time.
const IDLE_ROUNDS_MAX: u32 = 60;
/// The shortest and the longest time step between rounds, milliseconds.
const STEP_MS: (u64, u64) = (500, 12 * 3_600_000);
/// A little more than the time after which the host checks again whether consumers have taken their deliveries,
/// milliseconds.
const OUTBOX_MS: u64 = 12;

/// The only host of this simulation, in the form in which the clients of `full_api.rs` use it.
struct One<'a> {
    shell: &'a mut SimulatedHost,
    clock: &'a SimClock,
}

impl HostAccess for One<'_> {
    fn leader(&mut self, _shard: ShardId, _rng: &mut SeededRng) -> Option<usize> {
        Some(0)
    }

    fn permit(&mut self, _host: usize, bytes: usize, freeing: bool) -> Option<MemoryPermit> {
        let budget = &self.shell.budget;
        if freeing { budget.take_freeing(bytes) } else { budget.take(bytes) }
    }

    fn write(&mut self, _host: usize, shard: ShardId, write: WriteRequest) -> bool {
        self.shell.write(shard, write);
        true
    }

    fn wall(&self) -> Millis {
        self.clock.wall()
    }
}

impl HostSimulation {
    /// Lets the clients of `full_api.rs` act. They use every kind of command.
    pub(super) fn act_full_api(&mut self) {
        let Self { full_api, shell, clock, .. } = self;
        let shell = shell.as_mut().expect("a host that died was started again");
        full_api.act(&mut One { shell, clock });
    }

    /// Checks the new entries of the log, and the answers that the clients of `full_api.rs` have received.
    pub(super) fn follow_full_api(&mut self) -> CheckResult {
        self.full_api.follow(&mut self.reached)?;
        for line in self.full_api.listen(|_| true)? {
            self.note(format_args!("{line}"));
        }
        Ok(())
    }

    /// Compares the rows of the host with those of reference copies, which applied the same log entries but were
    /// never restarted.
    pub(super) fn compare_full_api(&mut self) -> CheckResult {
        let shell = self.shell.as_mut().expect("it runs");
        match self.full_api.compare(&mut shell.driver) {
            Ok(seen) => seen,
            Err(_) if !self.disk.is_up() || self.has_eio() => Ok(()),
            Err(what) => Err(Violation::new(
                "FAULT",
                format!("the rows cannot be read although the disk had no error: {what}"),
            )),
        }
    }

    /// Disconnects the consumers of the queues that `full_api.rs` uses.
    pub(super) fn close_full_api(&mut self) {
        let Self { full_api, shell, clock, .. } = self;
        let shell = shell.as_mut().expect("a host that died was started again");
        full_api.close_all(&mut One { shell, clock });
    }

    /// At the end of a simulation: removes all limits and pauses on the queues of `full_api.rs`, and delivers their
    /// tasks.
    pub(super) fn calm_full_api(&mut self) -> CheckResult {
        if !self.full_api.is_on() {
            return Ok(());
        }
        let (mut idle, mut step) = (0, STEP_MS.0);
        while idle < IDLE_ROUNDS_MAX {
            let before = self.full_api.progress();
            self.clock.step_ms(OUTBOX_MS);
            self.through(|world| {
                let HostSimulation { full_api, shell, clock, .. } = world;
                let shell = shell.as_mut().expect("a host that died was started again");
                full_api.calm(&mut One { shell, clock: &*clock });
                Ok(())
            })?;
            if self.full_api.open() == 0 && self.full_api.waiting() == 0 {
                return self.full_api.end(&mut self.reached);
            }
            if self.full_api.progress() == before {
                idle += 1;
                self.clock.step_ms(step);
                step = (step * 2).min(STEP_MS.1);
                if step == STEP_MS.1 {
                    self.outlast_grace()?;
                }
            } else {
                (idle, step) = (0, STEP_MS.0);
            }
        }
        let left = self.full_api.open();
        ensure!(false, "LIVE", "{left} tasks of full-API queues are left: {}", self.full_api.left());
        Ok(())
    }
}
