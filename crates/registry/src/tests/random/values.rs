//! Generates the values in commands. Most refer to something that exists, and a few are unknown, invalid or extreme.

use std::collections::BTreeMap;

use z4_random::TestCase;
use z4_types::{BucketId, BucketSet, ClusterVersion, HostId, Millis, ShardId, ShardKind};

use super::Test;
use crate::tests::{self, LOCKS};
use crate::{
    FormatVersions, HostTags, LearnerRule, PlacementRules, ProgramVersions, ReplicaRole, TEXT_BYTES_MAX,
};

/// More than a shard can have voters.
const HOSTS: usize = 10;

/// Returns one of the `usual` texts, or rarely one that most commands must refuse.
pub(super) fn text(case: &mut TestCase, usual: &[&str]) -> String {
    if case.one_in(60) {
        return case.pick(&["", " ", "7", "a=b,\n", &"é".repeat(TEXT_BYTES_MAX + 2)]).into();
    }
    case.pick(usual).into()
}

pub(super) fn number(case: &mut TestCase) -> u64 {
    if case.one_in(20) { case.pick(&[1 << 40, u64::MAX]) } else { case.below(12) as u64 }
}

pub(super) fn voters(case: &mut TestCase) -> u32 {
    case.pick(&[1, 2, 3, 3, 4, 5, 7, 8, 0, u32::MAX])
}

pub(super) fn any_host(case: &mut TestCase) -> HostId {
    let usual = tests::host(case.below(HOSTS) as u8);
    HostId(text(case, &[&usual.0]))
}

pub(super) fn host(case: &mut TestCase, test: &Test) -> HostId {
    if case.one_in(20) { any_host(case) } else { case.pick(&test.registry.hosts).id }
}

pub(super) fn address(case: &mut TestCase) -> String {
    let usual = tests::address(case.below(3 * HOSTS) as u8);
    text(case, &[&usual])
}

pub(super) fn doors(case: &mut TestCase) -> BTreeMap<String, String> {
    case.up_to(2, |case| (text(case, &["api", "sql"]), address(case)))
}

pub(super) fn shard(case: &mut TestCase, test: &Test) -> ShardId {
    if case.one_in(20) {
        return ShardId(number(case) as u32);
    }
    case.pick(&Vec::from_iter(&test.registry.shards)).id
}

pub(super) fn shard_name(case: &mut TestCase) -> String {
    text(case, &["one", "two", "three", "locks", "kv", "tasks-1", "registry"])
}

pub(super) fn kind(case: &mut TestCase) -> ShardKind {
    case.weighted(&[
        (4, LOCKS),
        (4, ShardKind::TASKS),
        (1, ShardKind::literal("kv")),
        (1, ShardKind::REGISTRY),
    ])
}

pub(super) fn replica(case: &mut TestCase, test: &Test, shard: ShardId) -> u64 {
    let replicas = test.registry.replicas_of(shard);
    if replicas.is_empty() || case.one_in(20) { number(case) } else { case.pick(replicas).id }
}

pub(super) fn role(case: &mut TestCase) -> ReplicaRole {
    case.weighted(&[(6, ReplicaRole::Voter), (3, ReplicaRole::Learner), (1, ReplicaRole::Leaving)])
}

pub(super) fn buckets(case: &mut TestCase) -> BucketSet {
    let range = case.pick(&[0..1_024, 0..512, 512..1_024, 1..1_024, 1_023..1_024, 0..0]);
    BucketId::all().filter(|bucket| range.contains(&bucket.number())).collect()
}

pub(super) fn tag_key(case: &mut TestCase) -> String {
    text(case, &["zone", "zone", "disk"])
}

fn tag(case: &mut TestCase) -> (String, String) {
    (tag_key(case), text(case, &["0", "1", "2"]))
}

pub(super) fn tags(case: &mut TestCase) -> HostTags {
    case.up_to(2, tag)
}

pub(super) fn placement(case: &mut TestCase, test: &Test) -> PlacementRules {
    let learners = |case: &mut TestCase| {
        (text(case, &["near", "far"]), LearnerRule { count: voters(case), tags: tags(case) })
    };
    let pin = |case: &mut TestCase| (host(case, test), role(case));
    PlacementRules {
        voters: case.maybe(3, voters),
        spread: case.maybe(5, tag_key),
        required: case.maybe(6, tags).unwrap_or_default(),
        forbidden: case.maybe(6, |case| case.up_to(2, tag)).unwrap_or_default(),
        learners: case.maybe(4, |case| case.up_to(2, learners)).unwrap_or_default(),
        cover: case.maybe(6, tags),
        pinned: case.maybe(4, |case| case.up_to(3, pin)).unwrap_or_default(),
        avoided: case.maybe(6, |case| case.up_to(2, |case| host(case, test))).unwrap_or_default(),
    }
}

pub(super) fn program(case: &mut TestCase) -> ProgramVersions {
    // No host reports a version that it does not know, so this build never sees a later one become current.
    let newest = u32::from(ClusterVersion::NEWEST.number());
    let versions = |case: &mut TestCase, number_max| FormatVersions {
        number: case.pick(&[newest, newest, number_max, newest - 1, 0]),
        release: text(case, &["0.3.0"]),
        machines: case.up_to(2, |case| (kind(case), case.pick(&[1, 2, 3, 0, u32::MAX]))),
    };
    ProgramVersions {
        release: text(case, &["0.3.0"]),
        newest: versions(case, newest + 1),
        since: Millis(number(case)),
        required: versions(case, newest),
    }
}
