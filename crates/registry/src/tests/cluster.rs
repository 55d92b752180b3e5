//! A model of Raft groups. It shows that the steps of the leaders always reach the members that the registry
//! wants, and that no Raft group loses its quorum on the way.
//!
//! For each Raft group the model has the members, the leader, the replicas that lost their disks, and those that have
//! caught up. Between random commands, leaders take their steps in random order. A leader may know an older state
//! of the registry.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use super::{command, registry};
use crate::{
    MembershipStep, RaftMembers, Registry, RegistryCommand, ReplicaRole, ShardRecord, departed, next_step,
    observed,
};

/// After this many rounds of steps, every Raft group must have the members that the registry wants.
const ROUNDS_MAX: usize = 200;

struct Consensus {
    members: RaftMembers,
    leader: u64,
    up: BTreeSet<u64>,
    lost: BTreeSet<u64>,
}

impl Consensus {
    /// Returns the Raft group of a new shard. Its members are the founders, or the only replica of a cluster with
    /// one host.
    fn of(shard: &ShardRecord) -> Self {
        let voters: BTreeSet<u64> = match &shard.founders[..] {
            [] => [shard.replicas[0].id].into(),
            founders => founders.iter().copied().collect(),
        };
        let leader = *voters.first().expect("a shard has voters");
        let members = RaftMembers { voters: voters.clone(), ..RaftMembers::default() };
        Self { members, leader, up: voters, lost: BTreeSet::new() }
    }

    fn has_quorum(&self, voters: &BTreeSet<u64>) -> bool {
        2 * voters.intersection(&self.up).count() > voters.len()
    }

    /// Lets all replicas catch up, except those whose disks were lost.
    fn catch_up(&mut self) {
        let members = self.members.voters.union(&self.members.learners);
        self.up = members.copied().filter(|id| !self.lost.contains(id)).collect();
    }

    /// Returns whether the Raft group still has a quorum if the disks of `ids` are lost.
    fn survives(&self, ids: &BTreeSet<u64>) -> bool {
        let left: BTreeSet<u64> = self.up.difference(ids).copied().collect();
        2 * self.members.voters.intersection(&left).count() > self.members.voters.len()
    }

    fn lose(&mut self, ids: &BTreeSet<u64>) {
        self.up.retain(|id| !ids.contains(id));
        self.lost.extend(ids);
        if self.lost.contains(&self.leader) {
            self.leader = *self.members.voters.intersection(&self.up).next().expect("it survived");
        }
    }

    /// Takes the next step towards the wanted members. Returns false if the leader can only wait.
    fn step(&mut self, known: &Registry, desired: &ShardRecord) -> bool {
        let eventual = known.eventual_voters(desired);
        let step = next_step(desired, &eventual, &self.members, &self.up, self.leader);
        let before = self.members.clone();
        let members = &mut self.members;
        match step {
            MembershipStep::Nothing | MembershipStep::Wait => return false,
            MembershipStep::AddLearner(id) => {
                assert!(!members.voters.contains(&id) && members.learners.insert(id), "a member is added");
            }
            MembershipStep::TransferTo(id) => {
                assert!(members.voters.contains(&id) && self.up.contains(&id) && id != self.leader);
                self.leader = id;
            }
            MembershipStep::Change { promote, demote, remove } => {
                assert!(!(promote.is_empty() && demote.is_empty() && remove.is_empty()));
                for id in promote {
                    assert!(members.learners.remove(&id) && self.up.contains(&id), "{id} cannot vote");
                    members.voters.insert(id);
                }
                for id in demote {
                    assert!(members.voters.remove(&id) && members.learners.insert(id));
                }
                for id in remove {
                    assert!(members.voters.remove(&id) != members.learners.remove(&id));
                    self.up.remove(&id);
                }
                assert!(members.voters.contains(&self.leader), "a leader cannot remove itself");
            }
        }
        let joint = RaftMembers { joint: true, ..self.members.clone() };
        assert_eq!(next_step(desired, &eventual, &joint, &self.up, self.leader), MembershipStep::Wait);
        let wanted = desired.voters().count();
        assert!(
            self.members.voters.len() >= before.voters.len().min(wanted),
            "there are fewer voters than before, although more are wanted"
        );
        assert!(self.has_quorum(&self.members.voters), "{before:?} -> {:?} of {:?}", self.members, self.up);
        true
    }
}

struct Cluster {
    registry: Registry,
    shards: BTreeMap<u32, Consensus>,
}

impl Cluster {
    fn of(registry: Registry) -> Self {
        let shards = registry.shards.iter().map(|shard| (shard.id.0, Consensus::of(shard))).collect();
        Self { registry, shards }
    }

    fn apply(&mut self, command: &RegistryCommand) {
        if let RegistryCommand::ReplaceHost { host, .. } = command {
            let old = self.registry.shards.iter().map(|shard| {
                let id = shard.on(host).map(|replica| replica.id);
                (shard.id.0, id.into_iter().collect::<BTreeSet<u64>>())
            });
            let old: Vec<_> = old.collect();
            // A Raft group that has lost its quorum cannot be saved, and its registry could not be changed either.
            if old.iter().all(|(shard, ids)| self.shards[shard].survives(ids)) {
                let mut next = self.registry.clone();
                if next.apply(command) == Ok(true) && next.next_replica > self.registry.next_replica {
                    old.iter().for_each(|(shard, ids)| {
                        self.shards.get_mut(shard).expect("each shard has a Raft group").lose(ids);
                    });
                }
                self.registry = next;
            }
        } else if !matches!(command, RegistryCommand::Left { .. }) {
            let _ = self.registry.apply(command);
        }
        for shard in &self.registry.shards {
            self.shards.entry(shard.id.0).or_insert_with(|| Consensus::of(shard));
        }
    }

    /// Takes the next step in the Raft group of `shard`. Its leader may know only an older registry, `known`.
    /// Returns whether anything changed.
    fn step(&mut self, shard: u32, known: &Registry) -> bool {
        let Some(consensus) = self.shards.get_mut(&shard) else { return false };
        // A host that does not know the shard yet has no replica of it.
        let Some(desired) = known.shard(z4_types::ShardId(shard)) else { return false };
        let mut moved = consensus.step(known, desired);
        if let Some(members) = observed(desired, &consensus.members, &consensus.up) {
            moved |= self
                .registry
                .apply(&RegistryCommand::Observed { shard: desired.id, members })
                .expect("a report");
        }
        let replicas = departed(desired, &consensus.members);
        let report = RegistryCommand::Left { shard: desired.id, term: desired.claimed, replicas };
        self.registry.apply(&report).expect("a replica that has left can be reported") || moved
    }

    fn rest(&mut self) {
        for _ in 0..ROUNDS_MAX {
            let mut moved = false;
            for shard in 0..u32::try_from(self.shards.len()).expect("few") {
                self.shards.get_mut(&shard).expect("each shard has a Raft group").catch_up();
                moved |= self.step(shard, &self.registry.clone());
            }
            if !moved {
                return self.check_arrived();
            }
        }
        panic!("there are still steps after {ROUNDS_MAX} rounds");
    }

    fn check_arrived(&self) {
        for shard in &self.registry.shards {
            assert!(self.registry.is_placed(shard), "{shard:?}");
            let members = &self.shards[&shard.id.0].members;
            let ids = |role| shard.with_role(role).map(|replica| replica.id).collect::<BTreeSet<u64>>();
            assert_eq!(members.voters, ids(ReplicaRole::Voter), "voters of shard {}", shard.id);
            assert_eq!(members.learners, ids(ReplicaRole::Learner), "learners of shard {}", shard.id);
            assert_eq!(ids(ReplicaRole::Leaving), BTreeSet::new(), "shard {}", shard.id);
        }
    }
}

#[derive(Debug, Clone)]
#[expect(clippy::large_enum_variant, reason = "a test has few of them")]
enum Act {
    Command(RegistryCommand),
    /// One step in the Raft group of the shard with this number. The second value says how many of the latest
    /// registry commands the leader does not know yet.
    Step(u32, usize),
    CatchUp(u32),
    Rest,
}

fn act() -> impl Strategy<Value = Act> {
    prop_oneof![
        4 => command().prop_map(Act::Command),
        8 => (0..6u32, prop_oneof![4 => Just(0usize), 1 => 0..4usize]).prop_map(|(at, ago)| Act::Step(at, ago)),
        6 => (0..6u32).prop_map(Act::CatchUp),
        1 => Just(Act::Rest),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1_024))]

    #[test]
    fn raft_groups_reach_the_wanted_members_and_never_lose_their_quorum(
        acts in proptest::collection::vec(act(), 0..120),
    ) {
        let mut cluster = Cluster::of(registry(3));
        let mut past = vec![cluster.registry.clone()];
        for act in acts {
            match act {
                Act::Command(command) => {
                    cluster.apply(&command);
                    past.push(cluster.registry.clone());
                }
                Act::Step(shard, ago) => {
                    let known = match ago {
                        0 => cluster.registry.clone(),
                        _ => past[past.len().saturating_sub(1 + ago)].clone(),
                    };
                    cluster.step(shard, &known);
                }
                Act::CatchUp(shard) => {
                    if let Some(consensus) = cluster.shards.get_mut(&shard) {
                        consensus.catch_up();
                    }
                }
                Act::Rest => cluster.rest(),
            }
        }
        cluster.rest();
    }
}

/// The new host makes levelling move voters away from all old hosts, just before one of those is drained.
#[test]
fn replacing_a_host_never_leaves_a_shard_with_fewer_voters() {
    let join = |cluster: &mut Cluster, number: u8| {
        let (host, address, instance) = (super::host(number), super::address(number), number.into());
        let (doors, tags, kinds) = Default::default();
        cluster.apply(&RegistryCommand::AddHost {
            host: host.clone(),
            address: address.clone(),
            instance: Some(instance),
        });
        cluster.apply(&RegistryCommand::Announce {
            secured: false,
            host,
            instance,
            address,
            doors,
            tags,
            kinds,
        });
    };

    for (drained, drained_in_round) in (0..3).flat_map(|host| (0..4).map(move |round| (host, round))) {
        let mut cluster = Cluster::of(registry(4));
        (0..3).for_each(|number| join(&mut cluster, number));
        cluster.rest();
        join(&mut cluster, 3);
        assert!(
            cluster.registry.shards.iter().any(|shard| shard.with_role(ReplicaRole::Leaving).count() > 0)
        );

        for round in 0..20 {
            if round == drained_in_round {
                cluster.apply(&RegistryCommand::DrainHost { host: super::host(drained) });
            }
            for shard in 0..5 {
                cluster.step(shard, &cluster.registry.clone());
                let consensus = cluster.shards.get_mut(&shard).expect("exists");
                assert!(consensus.members.voters.len() >= 3, "host {drained}, round {round}, shard {shard}");
                consensus.catch_up();
            }
        }
        cluster.check_arrived();
    }
}

fn shard(voters: &[u64], learners: &[u64], leaving: &[u64]) -> ShardRecord {
    let mut replicas = Vec::new();
    for (ids, role) in
        [(voters, ReplicaRole::Voter), (learners, ReplicaRole::Learner), (leaving, ReplicaRole::Leaving)]
    {
        replicas.extend(ids.iter().map(|id| crate::Replica::new(*id, super::host(*id as u8), role)));
    }
    replicas.sort_by_key(|replica| replica.id);
    ShardRecord { replicas, ..ShardRecord::new(z4_types::ShardId(1), z4_types::ShardKind::TASKS, "tasks-1") }
}

fn members(voters: &[u64], learners: &[u64]) -> RaftMembers {
    RaftMembers {
        voters: voters.iter().copied().collect(),
        learners: learners.iter().copied().collect(),
        joint: false,
    }
}

fn check(desired: &ShardRecord, actual: &RaftMembers, up: &[u64], leader: u64, expected: &MembershipStep) {
    assert_eq!(
        next_step(desired, &BTreeSet::new(), actual, &up.iter().copied().collect(), leader),
        *expected
    );
}

fn change(promote: &[u64], demote: &[u64], remove: &[u64]) -> MembershipStep {
    MembershipStep::Change { promote: promote.into(), demote: demote.into(), remove: remove.into() }
}

#[test]
fn a_new_replica_catches_up_before_it_replaces_another() {
    let desired = shard(&[2, 3, 5], &[], &[1]);
    check(&desired, &members(&[1, 2, 3], &[]), &[1, 2, 3], 1, &MembershipStep::TransferTo(2));
    check(&desired, &members(&[1, 2, 3], &[]), &[1, 2, 3], 2, &MembershipStep::AddLearner(5));
    check(&desired, &members(&[1, 2, 3], &[5]), &[1, 2, 3], 2, &MembershipStep::Wait);
    check(&desired, &members(&[1, 2, 3], &[5]), &[1, 2, 3, 5], 2, &change(&[5], &[], &[1]));
    check(&desired, &members(&[2, 3, 5], &[]), &[2, 3, 5], 2, &MembershipStep::Nothing);
    assert_eq!(departed(&desired, &members(&[1, 2, 3], &[5])), [0; 0]);
    assert_eq!(departed(&desired, &members(&[2, 3, 5], &[])), [1]);
}

#[test]
fn a_single_leader_is_only_removed_after_another_voter_was_added() {
    let desired = shard(&[2], &[], &[1]);
    check(&desired, &members(&[1], &[]), &[], 1, &MembershipStep::AddLearner(2));
    check(&desired, &members(&[1], &[2]), &[], 1, &MembershipStep::Wait);
    check(&desired, &members(&[1], &[2]), &[2], 1, &change(&[2], &[], &[]));
    check(&desired, &members(&[1, 2], &[]), &[2], 1, &MembershipStep::TransferTo(2));
    check(&desired, &members(&[1, 2], &[]), &[1], 2, &change(&[], &[], &[1]));
}

#[test]
fn a_running_voter_is_not_removed_while_the_quorum_needs_it() {
    // 1 should leave, but 3 is down: without 1, nothing could be committed any more.
    let desired = shard(&[2, 3], &[], &[1]);
    check(&desired, &members(&[1, 2, 3], &[]), &[1], 2, &MembershipStep::Wait);
    check(&desired, &members(&[1, 2, 3], &[]), &[1, 3], 2, &change(&[], &[], &[1]));
    // The replica that is down leaves at once.
    check(&shard(&[1, 2], &[], &[3]), &members(&[1, 2, 3], &[]), &[1], 2, &change(&[], &[], &[3]));
}

#[test]
fn one_change_can_turn_voters_into_learners_and_learners_into_voters() {
    let desired = shard(&[2, 3, 4], &[1], &[]);
    check(&desired, &members(&[1, 2, 3], &[4]), &[1, 3, 4], 2, &change(&[4], &[1], &[]));
    check(&desired, &members(&[2, 3, 4], &[1]), &[1, 3, 4], 2, &MembershipStep::Nothing);
}

#[test]
fn unwanted_learners_are_removed_first_and_only_leaders_take_steps() {
    let desired = shard(&[1, 2], &[], &[9]);
    check(&desired, &members(&[1], &[9]), &[], 1, &change(&[], &[], &[9]));
    check(&desired, &members(&[1], &[9]), &[], 2, &MembershipStep::Wait);
}
