//! Connects the lively queues (see [`crate::lively`]) to the simulation of one host.

use z4_env::{Clock, SeededRng};
use z4_host::Permit;
use z4_task_shard::Write;
use z4_types::{Millis, ShardId};

use super::{Checked, Violation, World, ensure};
use crate::clock::SimClock;
use crate::lively::Hosts;
use crate::shell::Shell;

/// At the end of a simulation, how many rounds can pass without any progress. The time steps grow from round to
/// round, so these are years of simulated time.
const IDLE_ROUNDS_MAX: u32 = 60;
/// The shortest and the longest time step between rounds, milliseconds.
const STEP_MS: (u64, u64) = (500, 12 * 3_600_000);
/// A little more than the time after which the host checks again whether consumers have taken their deliveries,
/// milliseconds.
const OUTBOX_MS: u64 = 12;

/// The only host of this simulation, in the form in which the clients of `lively.rs` use it.
struct One<'a> {
    shell: &'a mut Shell,
    clock: &'a SimClock,
}

impl Hosts for One<'_> {
    fn leader(&mut self, _shard: ShardId, _rng: &mut SeededRng) -> Option<usize> {
        Some(0)
    }

    fn permit(&mut self, _host: usize, bytes: usize, freeing: bool) -> Option<Permit> {
        let budget = &self.shell.budget;
        if freeing { budget.take_freeing(bytes) } else { budget.take(bytes) }
    }

    fn write(&mut self, _host: usize, shard: ShardId, write: Write) -> bool {
        self.shell.write(shard, write);
        true
    }

    fn wall(&self) -> Millis {
        self.clock.wall()
    }
}

impl World {
    /// Lets the clients of `lively.rs` act. They use every kind of command.
    pub(super) fn act_lively(&mut self) {
        let Self { lively, shell, clock, .. } = self;
        let shell = shell.as_mut().expect("a host that died was started again");
        lively.act(&mut One { shell, clock });
    }

    /// Checks the new entries of the log, and the answers that the clients of `lively.rs` have received.
    pub(super) fn follow_lively(&mut self) -> Checked {
        self.lively.follow(&mut self.reached)?;
        for line in self.lively.listen(|_| true)? {
            self.note(format_args!("{line}"));
        }
        Ok(())
    }

    /// Compares the rows of the host with those of reference copies, which applied the same log entries but were
    /// never restarted.
    pub(super) fn compare_lively(&mut self) -> Checked {
        let shell = self.shell.as_mut().expect("it runs");
        match self.lively.compare(&mut shell.driver) {
            Ok(seen) => seen,
            Err(_) if !self.disk.is_up() || self.has_eio() => Ok(()),
            Err(what) => Err(Violation::new(
                "FAULT",
                format!("the rows cannot be read although the disk had no error: {what}"),
            )),
        }
    }

    /// Disconnects the consumers of the queues that `lively.rs` uses.
    pub(super) fn close_lively(&mut self) {
        let Self { lively, shell, clock, .. } = self;
        let shell = shell.as_mut().expect("a host that died was started again");
        lively.close_all(&mut One { shell, clock });
    }

    /// At the end of a simulation: removes all limits and pauses on the queues of `lively.rs`, and delivers their
    /// tasks.
    pub(super) fn calm_lively(&mut self) -> Checked {
        if !self.lively.is_on() {
            return Ok(());
        }
        let (mut idle, mut step) = (0, STEP_MS.0);
        while idle < IDLE_ROUNDS_MAX {
            let before = self.lively.progress();
            self.clock.step_ms(OUTBOX_MS);
            self.through(|world| {
                let World { lively, shell, clock, .. } = world;
                let shell = shell.as_mut().expect("a host that died was started again");
                lively.calm(&mut One { shell, clock: &*clock });
                Ok(())
            })?;
            if self.lively.open() == 0 && self.lively.waiting() == 0 {
                return self.lively.end(&mut self.reached);
            }
            if self.lively.progress() == before {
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
        let left = self.lively.open();
        ensure!(false, "LIVE", "{left} tasks of lively queues are left: {}", self.lively.left());
        Ok(())
    }
}
