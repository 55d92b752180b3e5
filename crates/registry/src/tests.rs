//! Tests of the registry: golden scripts, properties of the plan, a model of Raft groups, and the encoding.

mod buckets;
mod bytes;
mod cluster;
mod forming;
mod operating;
mod placement;
mod random;
mod recorded;
mod regressions;
mod released;
mod script;
mod standby;
mod succession;
mod voter_count;

use std::collections::BTreeMap;

use proptest::prelude::*;
use z4_types::{HostId, Index, ShardId, ShardKind};

use crate::{
    HostLiveness, HostRecord, InitialLayout, PlacementRules, Registry, RegistryCommand, ReplicaFailure,
    ReplicaRole, VoterMove, parse_tags,
};

/// How many hosts there are in random commands.
const HOSTS: u8 = 6;
/// The kind of the shards that these tests add.
const LOCKS: ShardKind = ShardKind::literal("locks");

fn host(n: u8) -> HostId {
    HostId(format!("peer{n}"))
}

fn address(n: u8) -> String {
    format!("peer{n}:6356")
}

fn registry(task_shards: u32) -> Registry {
    let own = HostRecord::new(host(0), address(0));
    Registry::form(z4_types::ClusterId(7), "z4", own, &InitialLayout::of_tasks(task_shards)).expect("forms")
}

/// Returns random commands as an operator or a host could send them. About one in ten is invalid.
fn command() -> impl Strategy<Value = RegistryCommand> {
    let id = || (0..HOSTS).prop_map(host);
    let at = || prop_oneof![9 => (0..HOSTS).prop_map(address), 1 => Just("nowhere".to_owned())];
    let placed = || (0..HOSTS, 0..20u8).prop_map(|(n, odd)| (host(n), address(if odd == 0 { 0 } else { n })));
    let instance = || 0..12u64;
    prop_oneof![
            1 => (id(), at()).prop_map(|(host, address)| RegistryCommand::SetAddress { host, address, doors: BTreeMap::new() }),
            2 => (placed(), instance()).prop_map(|((host, address), instance)| RegistryCommand::Announce {
    secured: false,
                host,
                instance,
                address,
                doors: BTreeMap::from([("api".into(), "door:6355".into())]),
                tags: [("disk".to_owned(), "ssd".to_owned())].into(),
                kinds: [LOCKS].into(),
            }),
            6 => (placed(), proptest::option::of(instance()))
                .prop_map(|((host, address), instance)| RegistryCommand::AddHost { host, address, instance }),
            2 => id().prop_map(|host| RegistryCommand::RemoveHost { host }),
            1 => (placed(), instance())
                .prop_map(|((host, address), instance)| RegistryCommand::ReplaceHost { host, instance, address }),
            1 => (0..6u32).prop_map(|replication| RegistryCommand::SetReplication { replication }),
            2 => id().prop_map(|host| RegistryCommand::DrainHost { host }),
            2 => id().prop_map(|host| RegistryCommand::UndrainHost { host }),
            2 => (pattern(), proptest::collection::vec(any::<u8>(), 0..4))
                .prop_map(|(pattern, settings)| RegistryCommand::SetPolicy { pattern, settings }),
            1 => pattern().prop_map(|pattern| RegistryCommand::DeletePolicy { pattern }),
            1 => shard().prop_map(|(kind, name)| RegistryCommand::CreateShard { kind, name, placement: PlacementRules::new() }),
            2 => (at(), any::<bool>()).prop_map(|(address, learner)| RegistryCommand::Invite { address, learner }),
            1 => at().prop_map(|address| RegistryCommand::Withdraw { address }),
            1 => (0..7u32, proptest::collection::vec(0..40u64, 0..4))
                .prop_map(|(shard, replicas)| RegistryCommand::Left { shard: z4_types::ShardId(shard), term: z4_types::Term(9), replicas }),
        ]
}

/// Like [`command`], but also with placements, changes of single replicas, and failures.
fn any_command() -> impl Strategy<Value = RegistryCommand> {
    let (id, shard) = (|| (0..HOSTS).prop_map(host), || (0..6u32).prop_map(ShardId));
    let liveness =
        proptest::sample::select(vec![HostLiveness::Up, HostLiveness::Missing, HostLiveness::Lost]);
    let of_replica =
        (0..6, shard(), id(), id(), any::<bool>()).prop_map(|(verb, shard, host, to, learner)| match verb {
            0 => RegistryCommand::CreateReplica { shard, host, learner },
            1 => RegistryCommand::DeleteReplica { shard, host },
            2 => RegistryCommand::PromoteReplica { shard, host },
            3 => RegistryCommand::DemoteReplica { shard, host },
            4 => RegistryCommand::MoveReplica { shard, from: host, to },
            _ => RegistryCommand::Level { step: VoterMove { shard, from: host, to } },
        });
    let others = (0..7, shard(), 0..30u32).prop_map(|(verb, shard, n)| match verb {
        0 => RegistryCommand::DeleteShard { shard },
        1 => RegistryCommand::SetGrace { grace_ms: n.into() },
        2 => RegistryCommand::SetLoads { loads: vec![(shard, 100 * n)] },
        3 => RegistryCommand::Observed { shard, members: vec![(n.into(), ReplicaRole::Voter)] },
        4 => RegistryCommand::Claim { shard, term: z4_types::Term(n.into()) },
        5 => RegistryCommand::PreferLeader { shard, replica: n.into() },
        _ => RegistryCommand::SetStopped {
            shard,
            replica: n.into(),
            stop: Some(ReplicaFailure::new(Index(7), "panic")),
        },
    });
    prop_oneof![
        6 => command(),
        6 => of_replica,
        2 => others,
        1 => proptest::option::of(3..6u32).prop_map(|founded_with| RegistryCommand::AutomateReplication { founded_with }),
        4 => (shard(), placement()).prop_map(|(shard, placement)| RegistryCommand::UpdateShard { shard, placement }),
        1 => placement().prop_map(|placement| RegistryCommand::CreateShard { kind: LOCKS, name: "new".into(), placement }),
        2 => (id(), 0..3u8).prop_map(|(host, zone)| {
            RegistryCommand::TagHost { host, set: [("zone".into(), zone.to_string())].into(), remove: vec!["disk".into()] }
        }),
        4 => proptest::collection::vec((id(), liveness), 1..4).prop_map(|hosts| RegistryCommand::SetLiveness { hosts }),
    ]
}

fn placement() -> impl Strategy<Value = PlacementRules> {
    let add = |placement: PlacementRules, (rule, n): (u8, u8)| {
        let zone = (n % 3).to_string();
        match rule {
            0 => placement.voters(n.into()),
            1 => placement.spread("zone"),
            2 => placement.require("zone", zone),
            3 => placement.forbid("zone", zone),
            4 => placement.learners("near", 1, &[("zone", &zone)]),
            5 => placement.learners("any", n.into(), &[]),
            6 => placement.cover(&[("zone", &zone)]),
            7 => placement.pin(host(n).0),
            8 => placement.pin_learner(host(n).0),
            _ => placement.avoid(host(n).0),
        }
    };
    proptest::collection::vec((0..10u8, 0..HOSTS), 0..5)
        .prop_map(move |rules| rules.into_iter().fold(PlacementRules::new(), add))
}

/// Returns the announcement of a member that has these tags and can run [`LOCKS`].
fn announce(registry: &Registry, host: &HostId, tags: &str) -> RegistryCommand {
    let known = registry.host(host).expect("a member");
    RegistryCommand::Announce {
        secured: false,
        host: host.clone(),
        instance: if known.instance == 0 { 100 + known.former.len() as u64 } else { known.instance },
        address: known.address.clone(),
        doors: known.doors.clone(),
        tags: parse_tags(tags).expect("tags"),
        kinds: [LOCKS].into(),
    }
}

/// Returns random kinds and names for new shards. There are few different ones, so some are created twice. One in
/// six is a registry, which is invalid.
fn shard() -> impl Strategy<Value = (ShardKind, String)> {
    let kinds = [ShardKind::TASKS, LOCKS, ShardKind::REGISTRY];
    (prop_oneof![3 => Just(0), 2 => Just(1), 1 => Just(2)], 0..2u8)
        .prop_map(move |(kind, n): (usize, u8)| (kinds[kind], format!("more-{n}")))
}

fn pattern() -> impl Strategy<Value = String> {
    prop_oneof![4 => (0..3u8).prop_map(|n| format!("queue{n}/*")), 1 => Just(String::new())]
}

/// Returns the commands with which the leaders report that their Raft groups have the wanted members.
fn reports(registry: &Registry) -> Vec<RegistryCommand> {
    let mut reports = Vec::new();
    for shard in registry.shards.unsettled() {
        let members =
            shard.replicas.iter().filter(|each| each.is_wanted()).map(|each| (each.id, each.role)).collect();
        reports.push(RegistryCommand::Observed { shard: shard.id, members });
        let replicas: Vec<u64> = shard.with_role(ReplicaRole::Leaving).map(|replica| replica.id).collect();
        reports.extend((!replicas.is_empty()).then_some(RegistryCommand::Left {
            shard: shard.id,
            term: shard.claimed,
            replicas,
        }));
    }
    reports
}

/// Reports that leaving replicas have left, until none is leaving any more. One round is not enough: when a replica
/// has left, the plan may move another one to its host. Returns the reports.
fn settle(registry: &mut Registry) -> Vec<RegistryCommand> {
    let mut all = Vec::new();
    for _ in 0..100 {
        let reports = reports(registry);
        if reports.is_empty() {
            return all;
        }
        for report in reports {
            registry.apply(&report).expect("a replica that leaves can be reported");
            all.push(report);
        }
    }
    panic!("the plan never ends: {registry:?}");
}
