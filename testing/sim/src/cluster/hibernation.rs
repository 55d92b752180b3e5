//! Checks that idle shards hibernate, and that this does not delay a failover (`SLEEP`).
//!
//! Shards hibernate and wake up during all the faults of a simulation. But every host comes back there sooner or later,
//! which would hide a follower that never wakes up by itself. So here a host stays down until the others have noticed.

use z4_types::ShardId;

use super::ClusterSimulation;
use super::register::registers;
use crate::checks::{CheckResult, Violation, ensure};

/// How many ticks it can take until all idle registers hibernate. Leaders may be handed over first.
const HIBERNATE_TICKS: u64 = 300;
/// After how many ticks no voter believes in a dead leader any more: the longest election timeout, and one tick for the
/// last message. It is the same without hibernation.
const NOTICE_TICKS: u64 = 16;

impl ClusterSimulation {
    /// Lets time pass until all replicas of registers hibernate, on the members that are running.
    pub(super) fn until_registers_hibernate(&mut self) -> CheckResult {
        let outsiders = self.outsiders();
        let shards = registers(&self.registry);
        let mut awake = None;
        for _ in 0..HIBERNATE_TICKS {
            awake = self.nodes.iter().filter(|node| !outsiders.contains(&node.at)).find_map(|node| {
                let driver = &node.shell.as_ref()?.driver;
                let is_awake =
                    |shard: &&ShardId| !driver.is_hibernating(**shard) && driver.members(**shard).is_some();
                Some(format!(
                    "shard {} is idle, but gets ticks on host {}",
                    shards.iter().find(is_awake)?,
                    node.at
                ))
            });
            if awake.is_none() {
                break;
            }
            self.tick()?;
        }
        awake.map_or(Ok(()), |what| Err(Violation::new("SLEEP", what)))
    }

    /// Cuts the power of a host and keeps it down. Checks that the followers of its leaders notice that in time.
    pub(super) fn fail_host(&mut self, at: usize) -> CheckResult {
        let outsiders = self.outsiders();
        let mut led = self.nodes[at].replicas().0;
        led.retain(|status| status.leading);
        self.lose_power(&[at])?;
        self.nodes[at].down_until = u64::MAX;
        for _ in 0..NOTICE_TICKS {
            self.tick()?;
        }
        for node in self.nodes.iter().filter(|node| !outsiders.contains(&node.at)) {
            for dead in &led {
                let Some(own) = node.shell.as_ref().and_then(|shell| shell.driver.members(dead.shard)) else {
                    continue;
                };
                ensure!(
                    own.leader != dead.replica || !own.membership.is_voter(own.replica),
                    "SLEEP",
                    "shard {}: host {} has not noticed after {NOTICE_TICKS} ticks that its leader is dead",
                    dead.shard,
                    node.at
                );
            }
        }
        Ok(())
    }

    /// Waits until the registers hibernate, lets the leader of the first one fail, and starts it again.
    pub(super) fn fail_a_hibernating_leader(&mut self) -> CheckResult {
        self.until_registers_hibernate()?;
        let Some((at, _)) = self.newest_leader(registers(&self.registry)[0]) else { return Ok(()) };
        self.note(format_args!("host {at} fails while it leads a hibernating shard"));
        self.fail_host(at)?;
        self.reached.reach("leader of a hibernating shard died");
        self.nodes[at].down_until = 0;
        self.converge()
    }
}
