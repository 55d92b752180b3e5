//! An operator who changes shards, placements and tags while the faults go on, and the troubles that a coordinator has
//! to handle: hosts that stay away beyond their grace, and state machines that hang or panic.
//!
//! The operator does not think. Many commands are refused, and many come while the last one is still being carried out.
//!
//! # Not here
//! - Whether the replicas end up in the right places: `placement.rs`. Adding and removing hosts: `hosts.rs`.

use z4_env::{Clock as _, Rng, SeededRng};
use z4_registry::{HostTags, PlacementRules, Registry, RegistryCommand, ReplicaRole};
use z4_types::{HostId, ShardId, ShardKind};

use super::ClusterSimulation;
use super::node::{DataDirOrigin, Node};
use super::register::{KIND, pick, registers};
use super::swarm::{OperatorAction, choose, zone};
use crate::checks::CheckResult;

/// How many names the operator has for new registers. There are few, so that names are used again.
const NAMES: u64 = 3;
/// The longest grace that the operator sets, milliseconds.
const GRACE_MS_MAX: u64 = 3_000;
/// How long a host stays away at least, milliseconds. It is missing after ten seconds.
const AWAY_MS_MIN: u64 = 14_000;
/// How long state machines hang at most, in ticks. After fifty their replicas give up.
const HANG_TICKS_MAX: u64 = 160;
/// How long callers rest, in ticks. This is enough for shards to hibernate.
const REST_TICKS: u64 = 25;

impl ClusterSimulation {
    /// Sometimes lets the operator act, or causes a trouble; chance decides.
    pub(super) fn operate(&mut self) -> CheckResult {
        let rng = &mut self.operator_rng;
        if self.swarm.actions.is_empty() || !rng.chance(1, self.swarm.action_every) {
            return Ok(());
        }
        let (action, at) = (choose(rng, &self.swarm.actions), rng.below(self.nodes.len() as u64) as usize);
        self.note(format_args!("{action:?}, host {at}"));
        match action {
            OperatorAction::StayAway => self.stay_away(at)?,
            OperatorAction::Hang => self.hang(at)?,
            OperatorAction::Rest => self.rest(action, REST_TICKS * self.swarm.sizes.tick_ms)?,
            OperatorAction::Panic => drop(self.nodes[at].defect.set(true)),
            OperatorAction::PanicEverywhere => self.nodes.iter().for_each(|node| _ = node.defect.set(true)),
            OperatorAction::Mend => self.mend_programs()?,
            OperatorAction::Command => self.command(at),
        }
        Ok(())
    }

    /// Restarts the hosts whose registers panic, with a program in which they do not.
    pub(super) fn mend_programs(&mut self) -> CheckResult {
        for at in 0..self.nodes.len() {
            if self.nodes[at].defect.set(false) && self.nodes[at].is_up() {
                self.nodes[at].disk.kill();
                self.after(at, Ok(()))?;
            }
        }
        Ok(())
    }

    /// Keeps a host down for so long that its replicas may be replaced.
    fn stay_away(&mut self, at: usize) -> CheckResult {
        let is_another_down = self.nodes.iter().any(|node| node.may_start() && !node.is_up());
        if is_another_down || !self.nodes[at].is_up() || self.registry.grace_ms > GRACE_MS_MAX {
            return Ok(());
        }
        self.lose_power(&[at])?;
        let away_ms = AWAY_MS_MIN + self.operator_rng.below(AWAY_MS_MIN);
        self.nodes[at].down_until = self.now() + away_ms * 1_000_000;
        self.rest(OperatorAction::StayAway, AWAY_MS_MIN)
    }

    /// Lets the registers of a host hang, often for so long that their replicas give up.
    fn hang(&mut self, at: usize) -> CheckResult {
        let ms = self.operator_rng.below(HANG_TICKS_MAX) * self.swarm.sizes.tick_ms;
        self.nodes[at].machines_slow_until = self.nodes[at].clock.monotonic_ns() + ms * 1_000_000;
        self.registers.burst(&mut self.nodes, &mut self.reached);
        self.rest(OperatorAction::Hang, ms * 3 / 4)
    }

    /// Lets time pass without new calls or faults. Otherwise something would nearly always happen before a long timeout
    /// ends. This is expensive, so `action` becomes rarer each time.
    fn rest(&mut self, action: OperatorAction, ms: u64) -> CheckResult {
        for (_, weight) in self.swarm.actions.iter_mut().filter(|(each, _)| *each == action) {
            *weight /= 3;
        }
        let step_ms = self.swarm.sizes.tick_ms / 2;
        (0..ms / step_ms).try_for_each(|_| self.step_by(step_ms * 1_000_000))
    }

    /// Sends a random command to the registry. If it names a host, that is host `at`.
    fn command(&mut self, at: usize) {
        // A shard must not be founded on a disk whose loss the registry has not heard of.
        if self.nodes.iter().any(|node| node.directories == DataDirOrigin::Empty && node.lives > 0) {
            return;
        }
        let leader = self.nodes.iter().find(|node| node.leads(ShardId(0)));
        let Some(registry) = leader.and_then(Node::registry) else { return };
        if let Some(command) = draw_command(&mut self.operator_rng, &registry, self.nodes[at].name.clone()) {
            self.note(format_args!("the operator asks for {command:?}"));
            self.change(command);
        }
    }
}

fn draw_command(rng: &mut SeededRng, registry: &Registry, host: HostId) -> Option<RegistryCommand> {
    if registry.grace_ms > GRACE_MS_MAX {
        return Some(RegistryCommand::SetGrace { grace_ms: rng.below(GRACE_MS_MAX) });
    }
    let registers = registers(registry);
    let all: Vec<ShardId> = registry.shards.iter().map(|shard| shard.id).collect();
    let among = if rng.chance(2, 3) { &registers } else { &all };
    let shard = *pick(rng, among)?;
    let replica = pick(rng, registry.replicas_of(shard))?;
    let holder = replica.host.clone();
    Some(match rng.below(12) {
        0..3 => {
            let name = format!("register-{}", rng.below(NAMES));
            RegistryCommand::CreateShard {
                kind: ShardKind::literal(KIND),
                name,
                placement: draw_placement(rng, host),
            }
        }
        // The first register stays, so that every cluster has a long history.
        3 => RegistryCommand::DeleteShard { shard: *pick(rng, registers.get(1..)?)? },
        4..6 => RegistryCommand::UpdateShard { shard, placement: draw_placement(rng, host) },
        6..8 => RegistryCommand::MoveReplica { shard, from: holder, to: host },
        8 => RegistryCommand::CreateReplica { shard, host, learner: rng.chance(1, 2) },
        9 => RegistryCommand::DeleteReplica { shard, host: holder },
        10 if replica.role == ReplicaRole::Learner => RegistryCommand::PromoteReplica { shard, host: holder },
        10 => RegistryCommand::DemoteReplica { shard, host: holder },
        _ => {
            let set = HostTags::from([("zone".into(), zone(rng.below(3) as usize))]);
            RegistryCommand::TagHost {
                host,
                set,
                remove: Vec::from_iter(rng.chance(1, 3).then(|| "disk".into())),
            }
        }
    })
}

/// Returns a placement with up to three random rules.
fn draw_placement(rng: &mut SeededRng, host: HostId) -> PlacementRules {
    (0..rng.below(4)).fold(PlacementRules::new(), |placement, _| match rng.below(9) {
        0 | 1 => placement.voters(1 + rng.below(5) as u32),
        2 => placement.spread("zone"),
        3 => placement.require("disk", "ssd"),
        4 => placement.forbid("zone", zone(rng.below(3) as usize)),
        5 => placement.learners("readers", 1 + rng.below(2) as u32, &[]),
        6 => placement.cover(&[("disk", "ssd")]),
        7 => placement.pin(host.0.clone()),
        _ => placement.pin_learner(host.0.clone()),
    })
}
