//! Connects the full-API queues (see [`crate::full_api`]) to the simulation of a cluster. Their clients go to any host
//! that claims to be the leader, and are cut off from hosts like all other clients.

use z4_env::{Clock, Rng, SeededRng};
use z4_host::MemoryPermit;
use z4_task_shard::WriteRequest;
use z4_types::{Millis, ShardId};

use super::ClusterSimulation;
use super::node::Node;
use crate::checks::{CheckResult, Violation, ensure};
use crate::full_api::HostAccess;

/// At the end of a simulation, how many rounds can pass without any progress. The time steps grow from round to
/// round, so these are years of simulated time.
const IDLE_ROUNDS_MAX: u32 = 60;
/// The shortest and the longest time step between rounds, milliseconds.
const LEAP_MS: (u64, u64) = (500, 12 * 3_600_000);
/// How many time steps a round has. During these, requests are answered and deliveries are accepted.
const ROUND_STEPS: u32 = 15;
/// The length of a time step, nanoseconds.
const STEP_NS: u64 = 1_000_000;
/// How many time steps a round has after a long jump in time, because new leaders may have to be elected.
const LEAP_STEPS: u32 = 30;

/// The running hosts, in the form in which the clients of `full_api.rs` use them.
struct Reach<'a> {
    nodes: &'a mut [Node],
    now: u64,
}

impl HostAccess for Reach<'_> {
    fn leader(&mut self, shard: ShardId, rng: &mut SeededRng) -> Option<usize> {
        let up = self.nodes.iter().filter(|node| node.is_up());
        let (leaders, others): (Vec<&Node>, Vec<&Node>) = up.partition(|node| node.leads(shard));
        // Several hosts may claim to be the leader. Sometimes a client asks the wrong one.
        let from =
            if leaders.is_empty() || !others.is_empty() && rng.chance(1, 20) { others } else { leaders };
        (!from.is_empty()).then(|| from[rng.below(from.len() as u64) as usize].at)
    }

    fn permit(&mut self, host: usize, bytes: usize, freeing: bool) -> Option<MemoryPermit> {
        let budget = &self.nodes[host].shell.as_ref()?.budget;
        if freeing { budget.take_freeing(bytes) } else { budget.take(bytes) }
    }

    fn write(&mut self, host: usize, shard: ShardId, write: WriteRequest) -> bool {
        let node = &mut self.nodes[host];
        let heard = self.now >= node.cut_off_until;
        match node.shell.as_mut().filter(|_| heard) {
            Some(shell) => shell.write(shard, write),
            None => return false,
        }
        true
    }

    fn wall(&self) -> Millis {
        self.nodes[0].clock.wall()
    }
}

impl ClusterSimulation {
    /// Lets the clients of `full_api.rs` act. They use every kind of command.
    pub(super) fn act_full_api(&mut self) {
        let Self { full_api, nodes, time, .. } = self;
        full_api.act(&mut Reach { nodes, now: time.monotonic_ns() });
    }

    /// Checks the new entries of all logs, and the answers that the clients of `full_api.rs` have received.
    pub(super) fn follow_full_api(&mut self) -> CheckResult {
        self.full_api.follow(&mut self.reached)?;
        let Self { full_api, nodes, time, .. } = self;
        let now = time.monotonic_ns();
        for line in full_api.listen(|host| now >= nodes[host].cut_off_until)? {
            self.note(format_args!("{line}"));
        }
        Ok(())
    }

    /// Compares the rows of a host with those of reference copies, which applied the same log entries but were never
    /// restarted.
    pub(super) fn compare_full_api(&mut self, at: usize) -> CheckResult {
        let Some(shell) = self.nodes[at].shell.as_mut() else { return Ok(()) };
        match self.full_api.compare(&mut shell.driver) {
            Ok(seen) => seen,
            Err(_) if !self.nodes[at].disk.is_up() || self.nodes[at].has_errors() => Ok(()),
            Err(what) => Err(Violation::new("FAULT", format!("rows cannot be read for no reason: {what}"))),
        }
    }

    /// Disconnects the consumers of the queues that `full_api.rs` uses.
    pub(super) fn close_full_api(&mut self) {
        let Self { full_api, nodes, time, .. } = self;
        full_api.close_all(&mut Reach { nodes, now: time.monotonic_ns() });
    }

    /// At the end of a simulation: removes all limits and pauses on the queues of `full_api.rs`, and delivers their
    /// tasks.
    pub(super) fn calm_full_api(&mut self) -> CheckResult {
        if !self.full_api.is_on() {
            return Ok(());
        }
        let (mut idle, mut leap) = (0, LEAP_MS.0);
        while idle < IDLE_ROUNDS_MAX {
            let before = self.full_api.progress();
            let Self { full_api, nodes, time, .. } = self;
            full_api.calm(&mut Reach { nodes, now: time.monotonic_ns() });
            for _ in 0..ROUND_STEPS {
                self.moment(STEP_NS)?;
            }
            self.follow_full_api()?;
            if self.full_api.open() == 0 && self.full_api.waiting() == 0 {
                return self.full_api.end(&mut self.reached);
            }
            if self.full_api.progress() == before {
                idle += 1;
                self.pass_time(leap * 1_000_000);
                leap = (leap * 2).min(LEAP_MS.1);
                if leap == LEAP_MS.1 {
                    self.outlast_grace()?;
                }
                for _ in 0..LEAP_STEPS {
                    self.moment(STEP_NS)?;
                }
            } else {
                (idle, leap) = (0, LEAP_MS.0);
            }
        }
        let left = self.full_api.open();
        ensure!(false, "LIVE", "{left} tasks of full-API queues are left: {}", self.full_api.left());
        Ok(())
    }
}
