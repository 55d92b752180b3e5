//! The end of a simulation: faults end, unanswered requests are repeated, all tasks are delivered, the power fails once
//! more, and everything is counted.
//!
//! # Invariants
//! - If consumers always have credit, a task is delivered in the first pass of the driver after it became due.

use super::{CheckResult, DiskFaults, Event, HostSimulation, QueueStats, ReplicaFault, ensure};
use z4_env::Rng;
use z4_types::limits::OUTAGE_GRACE_MS;

use crate::simulated_host::SimulatedHost;

/// For how many tasks each consumer gets credit: more than it can ever use.
const PLENTY: u32 = 10_000;
/// How many rounds it can take until all tasks are delivered. The time steps grow from round to round, so these are
/// years of simulated time.
const ROUNDS_MAX: u32 = 80;
/// The shortest and the longest time step, milliseconds. The longest is longer than any wait between two attempts
/// of a task.
const STEP_MS: (u64, u64) = (500, 12 * 3_600_000);
/// A little more than the time after which the host checks again whether consumers have taken their deliveries,
/// milliseconds.
const OUTBOX_MS: u64 = 12;
/// A little more than the time after which the host repeats a failed checkpoint, milliseconds.
const RETRY_MS: u64 = 1_100;
/// After the wall clock was last set, the host must show the same time again within this many seconds.
const SECONDS_TO_FOLLOW: u32 = 4;
/// How often a step is repeated if the host dies in it because of faults that were injected before.
const TRIES_MAX: u32 = 40;
/// After a read has failed, a replica tries again within this many ticks.
const REPAIR_TICKS: u32 = 100;

impl HostSimulation {
    pub(super) fn drain(&mut self) -> CheckResult {
        self.note(format_args!("heal"));
        self.healed = true;
        self.disk.set_faults(DiskFaults::default());
        self.disk.set_capacity(None);
        self.disk.disarm();
        self.close_full_api();
        if self.rng.chance(1, 2) {
            let result = self.act(Event::PowerLoss);
            self.after(result)?;
        }
        self.await_repairs()?;
        self.verify()?;
        self.follow_the_wall()?;
        self.ask_again()?;
        self.deliver_all()?;
        self.note(format_args!("last loss of power"));
        let result = self.act(Event::PowerLoss);
        self.after(result)?;
        self.verify()?;
        self.ask_again()?;
        self.deliver_all()?;
        self.calm_full_api()?;
        self.scan()?;
        self.reached.reach("drained");
        Ok(())
    }

    /// Runs one part of the end phase, and repeats it if the host dies in it. This can happen because of a fault
    /// that was injected before.
    pub(super) fn through(
        &mut self,
        mut part: impl FnMut(&mut Self) -> Result<(), ReplicaFault>,
    ) -> CheckResult {
        for _ in 0..TRIES_MAX {
            let life = self.life;
            let mut result = part(self);
            if result.is_ok() && self.disk.is_up() {
                result = self.shell().rest();
            }
            self.after(result)?;
            if self.life == life {
                return Ok(());
            }
        }
        ensure!(false, "LIVE", "after all faults have ended, the host died {TRIES_MAX} times in a row");
        Ok(())
    }

    fn ready(&mut self) -> CheckResult {
        self.through(|_| Ok(()))
    }

    /// Lets the host repeat a checkpoint that failed because the disk was full. Until then, it accepts no new tasks.
    fn settle(&mut self) -> CheckResult {
        self.clock.step_ms(RETRY_MS);
        self.ready()
    }

    /// Lets replicas heal that a failed read has paused. That needs ticks, and the snapshot thread, which a single host
    /// has no other use for.
    fn await_repairs(&mut self) -> CheckResult {
        for _ in 0..REPAIR_TICKS {
            let shell = self.shell();
            if !shell.has_seen_damage() || shell.driver.status().iter().all(|status| status.leading) {
                break;
            }
            self.clock.step_ms(self.swarm.host.tick_ms);
            self.through(|world| world.shell().snapshot_step().map(drop))?;
        }
        Ok(())
    }

    /// Checks that the host leads all its shards and that its rows are right.
    fn verify(&mut self) -> CheckResult {
        self.settle()?;
        ensure!(
            self.recovered,
            "LIVE",
            "after all faults have ended, the host does not lead its shards: {:?}",
            self.shell().driver.status()
        );
        self.check_rows()
    }

    /// Checks that the host's time follows the wall clock within seconds, no matter how the clock was set.
    fn follow_the_wall(&mut self) -> CheckResult {
        for _ in 0..SECONDS_TO_FOLLOW {
            self.settle()?;
        }
        let off = self.shell().driver.wall_ahead_ms();
        ensure!(off.abs() <= 1_000, "P12", "the wall clock is {off} ms ahead of the host's time");
        Ok(())
    }

    /// Repeats the create requests that were not answered, until each has an answer.
    fn ask_again(&mut self) -> CheckResult {
        for _ in 0..TRIES_MAX {
            self.settle()?;
            if self.clients.unfinished.is_empty() {
                return Ok(());
            }
            for _ in 0..self.clients.unfinished.len() {
                self.through(|world| {
                    let Self { clients, model, reached, shell, .. } = world;
                    clients.retry(running(shell), model, reached);
                    Ok(())
                })?;
            }
        }
        ensure!(false, "LIVE", "{} creates are still refused", self.clients.unfinished.len());
        Ok(())
    }

    /// To the host, a long step is an outage. Its leases end only if it then runs for a while.
    pub(super) fn outlast_grace(&mut self) -> CheckResult {
        (0..=OUTAGE_GRACE_MS / STEP_MS.0 + 1).try_for_each(|_| {
            self.clock.step_ms(STEP_MS.0);
            self.ready()
        })
    }

    fn deliver_all(&mut self) -> CheckResult {
        let mut step = STEP_MS.0;
        self.none_due_before = None;
        let mut life = 0;
        for _ in 0..ROUNDS_MAX {
            if life != self.life {
                // This is so at the beginning, and after the host has died: all consumers connect again, and tasks
                // may be late.
                self.none_due_before = None;
                life = self.life;
                self.through(|world| {
                    for queue in 0..world.clients.queues.len() {
                        let id = world.clients.open(running(&mut world.shell), Some(queue));
                        world.clients.credit(running(&mut world.shell), Some(id), Some(PLENTY));
                    }
                    Ok(())
                })?;
                continue;
            }
            self.ack_everything()?;
            // A shard may have found the outbox full just now, and waits before it looks again.
            self.clock.step_ms(OUTBOX_MS);
            if self.count()? == 0 {
                self.none_due_before = None;
                return Ok(());
            }
            if !self.clients.held.is_empty() {
                // These have arrived while we counted. With a tiny outbox, more may be waiting behind them.
                continue;
            }
            if life == self.life {
                self.none_due_before = Some(self.shell().earliest());
            }
            self.clock.step_ms(step);
            step = (step * 2).min(STEP_MS.1);
            self.ready()?;
            if step == STEP_MS.1 {
                self.outlast_grace()?;
            }
        }
        let left = self.counted;
        ensure!(false, "LIVE", "after {ROUNDS_MAX} rounds there are still tasks left: {left:?}");
        Ok(())
    }

    fn ack_everything(&mut self) -> CheckResult {
        // If the host's outbox is tiny, it delivers one task at a time.
        for _ in 0..u64::from(TRIES_MAX) + self.model.wanted() {
            if self.clients.held.is_empty() {
                return Ok(());
            }
            // The host may first check whether earlier deliveries were taken.
            self.clock.step_ms(OUTBOX_MS);
            self.through(|world| {
                let Self { clients, shell, .. } = world;
                clients.ack_all(running(shell));
                let consumers: Vec<_> = clients.consumers.keys().copied().collect();
                for id in consumers {
                    clients.credit(running(shell), Some(id), Some(PLENTY));
                }
                Ok(())
            })?;
        }
        ensure!(false, "LIVE", "the same tasks are delivered again and again: {:?}", self.clients.held);
        Ok(())
    }

    /// Asks for the counters of all queues. Returns how many tasks are waiting or leased.
    fn count(&mut self) -> Result<u64, super::Violation> {
        self.through(|world| {
            world.counted = QueueStats::default();
            let Self { clients, shell, .. } = world;
            clients.count(running(shell));
            Ok(())
        })?;
        Ok(self.counted.waiting + self.counted.leased)
    }

    /// Checks that all remaining tasks are listed, and that the counters match everything that happened.
    fn scan(&mut self) -> CheckResult {
        for queue in 0..self.clients.queues.len() {
            self.through(|world| {
                let Self { clients, shell, .. } = world;
                clients.list(running(shell), Some(queue));
                Ok(())
            })?;
        }
        self.count()?;
        self.model.check_counters(&self.counted)?;
        self.check_rows()
    }
}

fn running(shell: &mut Option<SimulatedHost>) -> &mut SimulatedHost {
    shell.as_mut().expect("a host that died was started again")
}
