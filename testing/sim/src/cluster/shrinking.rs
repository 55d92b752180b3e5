//! A cluster that is made smaller: its hosts are removed one after the other and never come back.
//!
//! A removed host ends either when nothing is left on it, or too early, as when an operator does not wait. In any
//! order, the remaining hosts must agree and have a leader for every shard. There is one exception: a shard with two
//! voters cannot do without one that crashes too early. Then the host must be started again, and after that the others
//! can do without it.
//!
//! # Not here
//! - Other faults, and clients: normal seeds have them.

use z4_env::Rng;
use z4_multiraft::ReplicaStatus;
use z4_registry::HostRecord;
use z4_types::ShardId;

use super::ClusterSimulation;
use super::joining::Request;
use super::node::{DataDirOrigin, Node};
use super::swarm::ClusterSimConfig;
use crate::checks::{CheckResult, Violation, ensure};

/// How a host goes away after it was removed from the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HostExit {
    /// The host is stopped after its last replica has left.
    Stopped,
    /// The power of the host fails after its last replica has left.
    Crashed,
    /// The host is stopped while it still has replicas that the others need.
    StoppedEarly,
    /// The power of the host fails while it still has replicas that the others need.
    CrashedEarly,
}

/// How many time steps the test waits at most for something to happen.
const MOMENTS_MAX: u32 = 40_000;
/// The length of a time step, nanoseconds.
const MOMENT_NS: u64 = 5_000_000;
/// A host that goes away too early does so within this many steps.
const EARLY_MAX: u64 = 400;

/// Forms a cluster of `hosts` hosts and removes all but one of them, in the order and in the way that `order` says.
/// `seed` decides the sizes and limits of the hosts.
///
/// # Errors
/// What did not happen in time, or a broken promise.
pub fn shrink(seed: u64, hosts: usize, order: &[(usize, HostExit)]) -> Result<(), Violation> {
    let mut swarm = ClusterSimConfig::draw(seed);
    swarm.hosts = hosts;
    swarm.replication = if seed.is_multiple_of(2) { 3 } else { 5 };
    swarm.sizes.task_shards = 1 + (seed % 3) as u32;
    swarm.host_changes = Default::default();
    let mut world = ClusterSimulation::new(swarm, false);
    world.heal();
    world.converge()?;
    for (at, exit) in order {
        world.remove(*at, *exit)?;
        world
            .converge()
            .map_err(|why| Violation::new(why.promise, format!("{order:?}, {at}: {}", why.what)))?;
    }
    Ok(())
}

impl ClusterSimulation {
    fn remove(&mut self, at: usize, exit: HostExit) -> CheckResult {
        let name = self.nodes[at].name.clone();
        let is_removed = |world: &mut Self| {
            world
                .newest_registry()
                .is_some_and(|registry| !registry.host(&name).is_some_and(HostRecord::is_member))
        };
        let is_alone = self.nodes.iter().filter(|node| node.is_up()).count() == 2;
        self.until("it is removed", |world| {
            let removed = is_removed(world);
            if !removed {
                world.request(at, Request::Remove);
            }
            removed
        })?;
        if matches!(exit, HostExit::StoppedEarly | HostExit::CrashedEarly) {
            for _ in 0..self.changes_rng.below(EARLY_MAX) {
                self.moment(MOMENT_NS)?;
            }
        } else {
            self.until_released(at)?;
        }
        if matches!(exit, HostExit::Stopped | HostExit::StoppedEarly) {
            // `z4_host::Host::hand_over` waits for the same.
            self.until("it can be stopped", |world| {
                let released = world.is_released(at);
                let driver = &mut world.nodes[at].shell.as_mut().expect("it runs").driver;
                released
                    || driver.hand_over() == 0 && !driver.status().iter().any(ReplicaStatus::is_irreplaceable)
            })?;
        }
        self.nodes[at].disk.crash();
        self.after(at, Ok(()))?;
        if exit == HostExit::CrashedEarly && is_alone {
            self.until("it is back", |world| world.nodes[at].is_up())?;
            self.until_released(at)?;
            self.nodes[at].disk.crash();
            self.after(at, Ok(()))?;
        }
        // It never comes back.
        self.nodes[at].directories = DataDirOrigin::Absent;
        Ok(())
    }

    fn until_released(&mut self, at: usize) -> CheckResult {
        self.until("nothing is left on it", |world| world.is_released(at))
    }

    /// Returns whether the registry has no more replicas on a host, which is what `remove-peer` waits for.
    fn is_released(&self, at: usize) -> bool {
        let leader = self.nodes.iter().find(|node| node.at != at && node.leads(ShardId(0)));
        let registry = leader.and_then(Node::registry);
        registry.is_some_and(|registry| registry.shards_on(&self.nodes[at].name) == 0)
    }

    fn until(&mut self, what: &str, mut holds: impl FnMut(&mut Self) -> bool) -> CheckResult {
        for _ in 0..MOMENTS_MAX {
            if holds(self) {
                return Ok(());
            }
            self.moment(MOMENT_NS)?;
        }
        ensure!(false, "LIVE", "this did not happen in time: {what}");
        Ok(())
    }
}
