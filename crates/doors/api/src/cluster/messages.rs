//! Converts between the registry's types and the messages of the API.

use z4_host::{ClusterOverview, LearnerRule, PlacementRules, ReplicaRole, ShardRecord};
use z4_proto::{reason, v1};
use z4_types::{Failure, HostId};

/// Returns the message for a shard, with its health.
pub(crate) fn pb_shard(overview: &ClusterOverview<'_>, shard: &ShardRecord) -> v1::ShardPlacement {
    let health = overview.shard(shard);
    let count = |buckets: usize| u32::try_from(buckets).expect("there are few buckets");
    let replicas = shard.replicas.iter().map(|replica| {
        let (state, problem) = overview.replica(shard.id, replica);
        v1::ReplicaPlacement {
            id: replica.id,
            host: replica.host.to_string(),
            role: pb_role(replica.role).into(),
            state: state.word().to_owned(),
            problem: problem.unwrap_or_default(),
            group: replica.group.clone(),
        }
    });
    v1::ShardPlacement {
        id: shard.id.0,
        leader: health.leader.map(|host| host.0).unwrap_or_default(),
        replicas: replicas.collect(),
        kind: shard.kind.to_string(),
        name: shard.name.clone(),
        placement: Some(pb_placement(shard.rules().clone())),
        placement_text: shard.rules().to_string(),
        state: health.state.word().to_owned(),
        problems: health.problems,
        settled: health.is_settled,
        buckets: count(health.buckets.held),
        buckets_moving: count(health.buckets.arriving + health.buckets.leaving),
        load: shard.load,
    }
}

pub(crate) fn pb_role(role: ReplicaRole) -> v1::ReplicaRole {
    match role {
        ReplicaRole::Voter => v1::ReplicaRole::Voter,
        ReplicaRole::Learner => v1::ReplicaRole::Learner,
        ReplicaRole::Leaving => v1::ReplicaRole::Leaving,
    }
}

/// Reads a placement. The registry checks whether it makes sense.
pub(super) fn placement(message: Option<v1::Placement>) -> Result<PlacementRules, Failure> {
    let v1::Placement { voters, spread, required, forbidden, learners, cover, pinned, avoided } =
        message.unwrap_or_default();
    let pin = |(host, role)| match v1::ReplicaRole::try_from(role) {
        Ok(v1::ReplicaRole::Voter) => Ok((HostId(host), ReplicaRole::Voter)),
        Ok(v1::ReplicaRole::Learner) => Ok((HostId(host), ReplicaRole::Learner)),
        _ => Err(Failure::invalid(
            "placement.pinned",
            reason::FIELD_INVALID,
            "a role must be voter or learner",
        )),
    };
    let group = |(name, v1::placement::Learners { count, tags })| (name, LearnerRule { count, tags });
    Ok(PlacementRules {
        voters,
        spread,
        required,
        forbidden: forbidden.into_iter().map(|tag| (tag.key, tag.value)).collect(),
        learners: learners.into_iter().map(group).collect(),
        cover: cover.map(|cover| cover.tags),
        pinned: pinned.into_iter().map(pin).collect::<Result<_, _>>()?,
        avoided: avoided.into_iter().map(HostId).collect(),
    })
}

/// Reads the name of a host from the request's `field`.
pub(super) fn host_id(text: String, field: &str) -> Result<HostId, Failure> {
    if text.is_empty() {
        return Err(Failure::invalid(field, reason::FIELD_MISSING, "is empty; give the name of a host"));
    }
    Ok(HostId(text))
}

fn pb_placement(placement: PlacementRules) -> v1::Placement {
    let PlacementRules { voters, spread, required, forbidden, learners, cover, pinned, avoided } = placement;
    let group = |(name, LearnerRule { count, tags })| (name, v1::placement::Learners { count, tags });
    v1::Placement {
        voters,
        spread,
        required,
        forbidden: forbidden.into_iter().map(|(key, value)| v1::placement::Tag { key, value }).collect(),
        learners: learners.into_iter().map(group).collect(),
        cover: cover.map(|tags| v1::placement::Cover { tags }),
        pinned: pinned.into_iter().map(|(host, role)| (host.0, pb_role(role).into())).collect(),
        avoided: avoided.into_iter().map(|host| host.0).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_rule_of_a_placement_survives_the_wire() {
        let rules = PlacementRules::new().voters(5).spread("rack").require("disk", "ssd").forbid("zone", "c");
        let rules =
            rules.learners("far", 2, &[("zone", "d")]).cover(&[]).pin("a").pin_learner("b").avoid("c");
        assert_eq!(placement(Some(pb_placement(rules.clone()))).expect("is valid"), rules);
        let unknown_role = v1::Placement { pinned: [("a".to_owned(), 9)].into(), ..Default::default() };
        assert!(placement(Some(unknown_role)).is_err());
    }
}
