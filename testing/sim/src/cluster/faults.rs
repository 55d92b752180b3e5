//! The faults of a cluster, and changes of its settings.

use z4_env::Rng;
use z4_registry::{HostStatus, RegistryCommand};
use z4_types::ShardId;

use super::ClusterSimulation;
use super::swarm::Fault;
use crate::checks::CheckResult;
use crate::faults;

/// By how much a clock can run too fast or too slow, in millionths.
const RATE_PPM_MAX: u64 = 200_000;

impl ClusterSimulation {
    /// Causes the given fault.
    pub(super) fn strike(&mut self, fault: Fault) -> CheckResult {
        self.note(format_args!("{fault:?}"));
        let count = self.nodes.len() as u64;
        match fault {
            Fault::Isolate => {
                let alone = self.some_node();
                if self.leads_something(alone) {
                    self.reached.reach("leader cut off");
                }
                let others = (0..self.nodes.len()).filter(|at| *at != alone).collect::<Vec<_>>();
                self.part(&[vec![alone], others]);
            }
            Fault::OneWay => {
                let deaf = self.some_node();
                let swap = self.rng.chance(1, 2);
                for at in (0..self.nodes.len()).filter(|at| *at != deaf) {
                    let (from, to) = if swap { (deaf, at) } else { (at, deaf) };
                    self.net.cut(&self.nodes[from].name, &self.nodes[to].name);
                }
                self.mend_later();
                self.reached.reach("one-way partition");
            }
            Fault::Split => {
                let halves = self.halves(None);
                self.part(&halves);
            }
            Fault::Bridge => {
                let bridge = self.rng.below(count) as usize;
                let halves = self.halves(Some(bridge));
                self.part(&halves);
                self.reached.reach("bridge partition");
            }
            Fault::Kill => {
                let at = self.some_node();
                self.kill(at)?;
            }
            Fault::PowerLoss => {
                let at = self.some_node();
                self.lose_power(&[at])?;
            }
            Fault::PowerLossOfMany => {
                let chosen: Vec<usize> = (0..self.nodes.len()).filter(|_| self.rng.chance(1, 2)).collect();
                self.lose_power(&chosen)?;
            }
            Fault::PowerLossOfAll => {
                self.reached.reach("power loss of all hosts");
                let all: Vec<usize> = (0..self.nodes.len()).collect();
                self.lose_power(&all)?;
            }
            Fault::KillLeader => {
                if let Some(at) = self.some_leader() {
                    if self.rng.chance(1, 2) {
                        self.nodes[at].disk.kill();
                    } else {
                        self.nodes[at].disk.crash();
                    }
                    self.after(at, Ok(()))?;
                }
            }
            Fault::CrashSoon => {
                let at = self.some_node();
                faults::crash_soon(&self.nodes[at].disk, &mut self.rng);
            }
            Fault::Eio => {
                let at = self.some_node();
                faults::eio_soon(&self.nodes[at].disk, &mut self.rng);
            }
            Fault::FullDisk => {
                let at = self.some_node();
                let room = self.rng.below(2 * self.swarm.sizes.reserve_bytes);
                let full = self.rng.chance(2, 3);
                let disk = &self.nodes[at].disk;
                disk.set_capacity(full.then(|| disk.used_bytes() + room));
            }
            Fault::SlowDisk if self.swarm.has_mtu_faults && self.rng.chance(1, 2) => {
                let at = self.some_node();
                self.lose_large_frames(at);
                self.mend_later();
            }
            Fault::SlowDisk => {
                let at = self.some_node();
                self.nodes[at].slow_until = self.later();
                self.reached.reach("slow disk");
            }
            Fault::Pause => {
                let at = self.some_node();
                if self.leads_something(at) {
                    self.reached.reach("leader paused");
                }
                self.nodes[at].paused_until = self.later();
            }
            Fault::WallJump => {
                let ms = self.rng.below(7_200_000).cast_signed() - 3_600_000;
                if self.rng.chance(1, 3) {
                    // NTP corrects all clocks at once, late.
                    self.nodes.iter().for_each(|node| node.clock.jump_wall_ms(ms));
                    self.reached.reach("all wall clocks jumped");
                    return Ok(());
                }
                let at = self.some_node();
                self.nodes[at].clock.jump_wall_ms(ms);
                self.reached.reach("wall clock jumped");
            }
            Fault::ClockRate => {
                let at = self.some_node();
                let ppm = self.rng.below(2 * RATE_PPM_MAX).cast_signed() - RATE_PPM_MAX.cast_signed();
                self.nodes[at].rate_ppm = ppm;
                self.reached.reach("clock runs too fast or too slow");
            }
            Fault::HandOver => self.hand_over(),
            Fault::DrainHost => self.drain_host(),
            Fault::Replication => {
                let replication = [1, 3, 3, 5][self.rng.below(4) as usize];
                self.change(RegistryCommand::SetReplication { replication });
            }
        }
        Ok(())
    }

    /// Ends the process of a host. Its kernel closes the connections, which the others see before its last entries.
    pub(super) fn kill(&mut self, at: usize) -> CheckResult {
        self.nodes[at].disk.kill();
        self.after(at, Ok(()))?;

        let name = self.nodes[at].name.clone();
        self.net.drop_urgent_from(&name);
        for node in self.nodes.iter_mut().filter(|node| !self.net.is_cut(&name, &node.name)) {
            if let Some(shell) = &mut node.shell {
                shell.driver.replace_leaders_on(&name);
            }
        }
        Ok(())
    }

    /// Loses the large frames that a host sends, those that it receives, or both.
    pub(super) fn lose_large_frames(&mut self, at: usize) {
        let (outgoing, incoming) = [(true, true), (true, false), (false, true)][self.rng.below(3) as usize];
        let name = &self.nodes[at].name;
        for other in &self.nodes {
            if outgoing {
                self.net.narrow(name, &other.name);
            }
            if incoming {
                self.net.narrow(&other.name, name);
            }
        }
        self.reached.reach("large frames lost");
    }

    fn later(&mut self) -> u64 {
        self.now() + (1 + self.rng.below(self.swarm.trouble_ms)) * 1_000_000
    }

    /// Returns a random host. Leaders are chosen more often, because a fault does more there.
    fn some_node(&mut self) -> usize {
        if self.rng.chance(1, 2)
            && let Some(at) = self.some_leader()
        {
            return at;
        }
        self.rng.below(self.nodes.len() as u64) as usize
    }

    fn some_leader(&mut self) -> Option<usize> {
        let shard = ShardId(self.rng.below(u64::from(self.swarm.last_shard()) + 1) as u32);
        self.nodes.iter().find(|node| node.leads(shard)).map(|node| node.at)
    }

    pub(super) fn leads_something(&self, at: usize) -> bool {
        (0..=self.swarm.last_shard()).any(|shard| self.nodes[at].leads(ShardId(shard)))
    }

    fn halves(&mut self, without: Option<usize>) -> [Vec<usize>; 2] {
        let mut halves = [Vec::new(), Vec::new()];
        for at in (0..self.nodes.len()).filter(|at| Some(*at) != without) {
            halves[self.rng.below(2) as usize].push(at);
        }
        halves
    }

    /// Cuts all network links between two groups of hosts.
    fn part(&mut self, sides: &[Vec<usize>; 2]) {
        if sides.iter().any(Vec::is_empty) {
            return;
        }
        for from in &sides[0] {
            for to in &sides[1] {
                self.net.cut(&self.nodes[*from].name, &self.nodes[*to].name);
                self.net.cut(&self.nodes[*to].name, &self.nodes[*from].name);
            }
        }
        self.mend_later();
        self.reached.reach("partition");
    }

    fn mend_later(&mut self) {
        self.mend_at = self.later();
    }

    /// Cuts the power of several hosts at the same time.
    pub(super) fn lose_power(&mut self, which: &[usize]) -> CheckResult {
        for at in which {
            self.nodes[*at].disk.crash();
        }
        for at in which {
            self.after(*at, Ok(()))?;
        }
        Ok(())
    }

    fn hand_over(&mut self) {
        let shard = ShardId(self.rng.below(u64::from(self.swarm.last_shard()) + 1) as u32);
        let Some(at) = self.nodes.iter().position(|node| node.leads(shard)) else { return };
        let shell = self.nodes[at].shell.as_mut().expect("it leads");
        if self.rng.chance(1, 4) {
            shell.driver.hand_over();
            return;
        }
        let Some(members) = shell.driver.members(shard) else { return };
        let voters = members.membership.voters;
        if voters.is_empty() {
            return;
        }
        let to = voters[self.rng.below(voters.len() as u64) as usize];
        if shell.driver.transfer_leader(shard, to).is_ok() && to != members.replica {
            self.reached.reach("leadership handed over");
        }
    }

    fn drain_host(&mut self) {
        let at = self.rng.below(self.nodes.len() as u64) as usize;
        let Some(leader) = self.nodes.iter().position(|node| node.leads(ShardId(0))) else { return };
        let registry = self.nodes[leader].registry().expect("it leads");
        let host = self.nodes[at].name.clone();
        let draining = registry.host(&host).is_some_and(|host| host.status == HostStatus::Draining);
        self.change(if draining {
            RegistryCommand::UndrainHost { host }
        } else {
            RegistryCommand::DrainHost { host }
        });
    }

    /// Sends a command to the leader of the registry, which may refuse it. The answer is ignored.
    pub(super) fn change(&mut self, command: RegistryCommand) {
        if self.is_loss_unnoticed() {
            return;
        }
        if let Some(leader) = self.nodes.iter_mut().find(|node| node.leads(ShardId(0))) {
            let awaited = self.answers.awaited();
            leader.ask(command, Box::new(move |_| drop(awaited)));
        }
    }
}
