//! Three hosts with thousands of shards: they are created, hibernate, lose a host, get it back, and lose all power.
//!
//! Every shard is a register, which is written after each of these events. All checks of consensus run as in any other
//! simulation, and in the end every history must be linearizable.
//!
//! # Not here
//! - Random faults: normal seeds have them. CPU time: `z4-bench shards` measures it with real processes.

use z4_registry::{PlacementRules, RegistryCommand};
use z4_types::ShardKind;

use super::ClusterSimulation;
use super::register::{KIND, registers};
use super::swarm::{ClusterSimConfig, HostChanges};
use crate::checks::{CheckResult, ensure};

/// How many shards are asked for in one tick.
const CREATES_PER_TICK: usize = 1_000;
/// The cluster must be quiet after this many idle ticks. Hosts pad their probes for five seconds after a write.
const QUIET_AFTER_TICKS: u64 = 70;
/// For how many ticks the idle cluster is watched.
const IDLE_TICKS: u64 = 20;
/// How many bytes the idle hosts may send per tick, however many shards they have.
const IDLE_BYTES_MAX: u64 = 2_000;

/// Simulates three hosts with `shards` more registers. `tell` gets each phase with its simulated milliseconds.
///
/// # Errors
/// What did not happen in time, or a broken promise.
pub fn run(seed: u64, shards: usize, mut tell: impl FnMut(&str, u64)) -> CheckResult {
    let mut world = ClusterSimulation::new(settings(seed), false);
    world.heal();
    world.converge()?;
    let mut phase = |name, run: &dyn Fn(&mut ClusterSimulation) -> CheckResult| {
        let began = world.now();
        run(&mut world).map(|()| tell(name, (world.now() - began) / 1_000_000))
    };
    phase("all shards are created and written", &|world| world.create_registers(shards))?;
    phase("all hibernate", &ClusterSimulation::until_registers_hibernate)?;
    phase("the network stays quiet", &ClusterSimulation::stay_idle)?;
    phase("a host dies, and all are written", &|world| {
        world.fail_host(1)?;
        world.write_all_registers()
    })?;
    phase("all hibernate without that host", &ClusterSimulation::until_registers_hibernate)?;
    phase("the host returns and catches up", &ClusterSimulation::bring_back)?;
    phase("all hosts lose power, and all are written", &|world| {
        world.lose_power(&[0, 1, 2])?;
        world.converge()?;
        world.write_all_registers()
    })?;
    world.check_placements()?;
    world.registers.judge(&mut world.reached)
}

/// Returns three hosts whose limits are large enough for many shards.
fn settings(seed: u64) -> ClusterSimConfig {
    let mut swarm = ClusterSimConfig {
        hosts: 3,
        replication: 3,
        host_changes: HostChanges::default(),
        ..ClusterSimConfig::draw(seed)
    };
    (swarm.has_counter, swarm.has_kv) = (false, false);
    let sizes = &mut swarm.sizes;
    (sizes.task_shards, sizes.tick_ms, sizes.checkpoint_age_ms) = (1, 100, 60_000);
    (sizes.segment_bytes, sizes.cache_bytes, sizes.section_bytes) = (4 << 20, 48 << 20, 16 << 20);
    (sizes.checkpoint_bytes, sizes.stall_bytes) = (96 << 20, 112 << 20);
    swarm
}

impl ClusterSimulation {
    fn create_registers(&mut self, count: usize) -> CheckResult {
        for number in 1..=count {
            let (kind, name) = (ShardKind::literal(KIND), format!("register-{number}"));
            self.change(RegistryCommand::CreateShard { kind, name, placement: PlacementRules::new() });
            if number.is_multiple_of(CREATES_PER_TICK) {
                self.tick()?;
            }
        }
        self.converge()?;
        let created = registers(&self.registry).len() - 1;
        ensure!(created == count, "LIVE", "only {created} of {count} shards were created");
        self.write_all_registers()
    }

    fn stay_idle(&mut self) -> CheckResult {
        // First the hosts tell each other that the last claims have arrived.
        (0..QUIET_AFTER_TICKS).try_for_each(|_| self.tick())?;
        let before = self.received_bytes;
        (0..IDLE_TICKS).try_for_each(|_| self.tick())?;
        let bytes = (self.received_bytes - before) / IDLE_TICKS;
        ensure!(bytes <= IDLE_BYTES_MAX, "SLEEP", "idle hosts send {bytes} bytes per tick");
        Ok(())
    }

    /// Starts the host that is down, after a checkpoint has let the others compact their logs.
    fn bring_back(&mut self) -> CheckResult {
        self.nodes
            .iter_mut()
            .filter_map(|node| node.shell.as_mut())
            .for_each(|shell| shell.driver.want_checkpoint());
        (0..2).try_for_each(|_| self.tick())?;
        self.nodes.iter_mut().for_each(|node| node.down_until = 0);
        self.converge()?;
        let snapshots = self.reached.count("snapshot installed");
        ensure!(
            snapshots == 0,
            "LIVE",
            "the host has missed only a few entries, but needed {snapshots} snapshots"
        );
        Ok(())
    }
}
