//! Tests of what the controller reports as time passes: silent hosts, stopped replicas and loads.

use z4_multiraft::ImpairmentCause;
use z4_registry::{HostLiveness, PlacementRules};

use super::*;

/// Host `a`, which leads the registry. Its commands are applied at once.
struct Rig {
    registry: Registry,
    controller: Controller,
    script: Script,
}

impl Rig {
    fn new() -> Self {
        let mut script = Script::default();
        script.members.insert(ShardId(0), leading(1, Membership::of(vec![1, 3]), 9, &[(1, 9), (3, 9)]));
        let mut rig = Self { registry: with_b(), controller: controller("a", 5), script };
        rig.run(1);
        rig
    }

    /// Lets time pass, and returns the commands of the controller.
    fn run(&mut self, seconds: u64) -> Vec<RegistryCommand> {
        let mut commands = Vec::new();
        for _ in 0..seconds {
            self.script.now_ms += 1_000;
            self.script
                .log_bytes
                .iter_mut()
                .for_each(|(_, bytes, _)| *bytes += self.script.kib_per_second << 10);
            for errand in self.controller.pass(&mut self.script, &self.registry, &records_of_a()) {
                if let ControllerAction::Command(command) = errand {
                    self.registry.apply(&command).expect("a report");
                    commands.push(command);
                }
            }
        }
        commands
    }

    fn members(&mut self) -> &mut MembershipStatus {
        self.script.members.get_mut(&ShardId(0)).expect("was inserted")
    }

    fn b_after(&mut self, seconds: u64, answers: bool) -> HostLiveness {
        self.members().progress[1].recent_active = answers;
        self.run(seconds);
        self.registry.hosts[1].liveness
    }
}

#[test]
fn a_silent_host_is_missing_after_ten_seconds_and_lost_after_the_grace() {
    let mut rig = Rig::new();
    for _ in 0..2 {
        assert_eq!(rig.b_after(9, false), HostLiveness::Up);
        assert_eq!(rig.b_after(1, false), HostLiveness::Missing);
        assert_eq!(rig.b_after(299, false), HostLiveness::Missing);
        assert_eq!(rig.b_after(1, false), HostLiveness::Lost);
        assert_eq!(rig.b_after(1, true), HostLiveness::Up);
    }
    rig.script.now_ms += 3_600_000;
    assert_eq!(rig.b_after(1, false), HostLiveness::Up, "it was the leader that was frozen");
}

#[test]
fn p17_an_outlier_is_lost_although_it_answers_unless_a_shard_needs_it() {
    let impaired = |is_outlier| {
        [(host("b"), HostImpairment { cause: ImpairmentCause::Log, delay_ms: 3_000, is_outlier })].into()
    };
    let mut rig = Rig::new();
    rig.controller.set_impaired_hosts(impaired(true));
    assert_eq!(rig.b_after(1_000, true), HostLiveness::Up, "it is one of two voters");

    for shard in [ShardId(0), ShardId(1)] {
        rig.registry.shards.update(shard, |shard| shard.replicas[1].observed = Some(ReplicaRole::Learner));
    }
    // Otherwise the leader would report that it still votes.
    rig.members().settled = false;
    assert_eq!(rig.b_after(10, true), HostLiveness::Missing);
    assert_eq!(rig.b_after(300, true), HostLiveness::Lost);

    rig.controller.set_impaired_hosts(impaired(false));
    assert_eq!(rig.b_after(1, true), HostLiveness::Up, "all disks are slow now");
}

#[test]
fn the_grace_goes_on_under_another_leader_and_pauses_without_one() {
    let mut rig = Rig::new();
    assert_eq!(rig.b_after(10, false), HostLiveness::Missing);
    for (leader, seconds) in [(7, 200), (0, 1_000), (1, 99)] {
        (rig.members().leader, rig.members().leading) = (leader, leader == 1);
        assert_eq!(rig.b_after(seconds, false), HostLiveness::Missing);
    }
    assert_eq!(rig.b_after(1, false), HostLiveness::Lost);
}

#[test]
fn a_stopped_replica_is_reported_once_and_cleared_when_it_has_passed_the_entry() {
    let (mut rig, stop) = (Rig::new(), ReplicaFailure::new(Index(8), &"ä\n".repeat(1_000)));
    let report = |stop| [RegistryCommand::SetStopped { shard: ShardId(1), replica: 2, stop }];
    rig.script.stopped.insert(ShardId(1), stop.clone());
    assert_eq!(rig.run(5), report(Some(stop)));
    rig.script.stopped.clear();
    assert_eq!(rig.run(5), []);
    rig.script.applied = 8;
    assert_eq!(rig.run(5), report(None));
}

#[test]
fn lasting_load_moves_one_replica_and_a_burst_moves_none() {
    let mut rig = Rig::new();
    let kind = ShardKind::literal("locks");
    rig.registry.hosts.iter_mut().for_each(|host| host.kinds = [kind].into());
    for name in ["w", "x", "y", "z"] {
        let create = RegistryCommand::CreateShard {
            kind,
            name: name.into(),
            placement: PlacementRules::new().voters(1),
        };
        rig.registry.apply(&create).expect("is created");
    }
    // With another instance id, the controller does not announce that it lacks the kind.
    rig.controller.own.instance = 99;
    rig.script.log_bytes = vec![(ShardId(2), 0, true), (ShardId(4), 0, true)];
    let mut moves = |kib_per_second, seconds| {
        rig.script.kib_per_second = kib_per_second;
        rig.run(seconds).iter().filter(|command| matches!(command, RegistryCommand::Level { .. })).count()
    };
    assert_eq!([moves(1_000, 70), moves(0, 600), moves(1_000, 600)], [0, 0, 1]);
    assert_eq!(rig.run(600), [], "a steady load is not reported again");
}
