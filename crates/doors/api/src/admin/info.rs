//! Information about the host, its cluster and its replicas.

use z4_host::HostStatus;
use z4_proto::v1;
use z4_service::{API, CallContext};
use z4_types::{DurationMs, Failure, ShardId};

use crate::cluster::pb_role;
use crate::convert::{pb_duration, timestamp};

/// The shard that stores the registry: the hosts of the cluster and its shards.
const REGISTRY: ShardId = ShardId(0);

pub(super) async fn info(
    call: CallContext<'_>,
    request: v1::InfoRequest,
) -> Result<v1::InfoResponse, Failure> {
    if request.addresses_only {
        return addresses(call);
    }
    let handle = call.cluster().inspect()?;
    let replicas = if request.without_shards {
        Vec::new()
    } else {
        call.read(handle.unless_driver_hangs(handle.replicas())).await?
    };
    let registry = handle.registry();
    let identity = handle.identity();
    let leader = handle.leader(REGISTRY);
    let leader_address = leader.as_ref().and_then(|leader| registry.host(leader));
    let silent = handle.silent_hosts();
    let members = registry.members().map(|host| v1::Member {
        id: host.id.to_string(),
        address: host.address.clone(),
        service_address: host.door_for_clients(API).unwrap_or_default().to_owned(),
        role: registry
            .replica_on(REGISTRY, &host.id)
            .map_or(v1::ReplicaRole::Unspecified, |replica| pb_role(replica.role))
            .into(),
        leader: leader.as_ref() == Some(&host.id),
        draining: host.status == HostStatus::Draining,
        silent: silent.contains(&host.id),
        tags: host.tags.clone(),
        kinds: host.kinds.iter().map(ToString::to_string).collect(),
        liveness: host.liveness.to_string(),
        learner: host.status == HostStatus::Learner,
        standby: host.is_standby(),
        standby_lag_ms: handle.standby_lag(&host.id).map(|lag| lag.0),
    });
    let shards = replicas.iter().map(|status| {
        let leader = registry.host_of_replica(status.shard, status.leader);
        let role = match &status.membership {
            members if members.is_voter(status.replica) => v1::ReplicaRole::Voter,
            members if members.is_learner(status.replica) => v1::ReplicaRole::Learner,
            _ => v1::ReplicaRole::Unspecified,
        };
        let digests = status
            .digests
            .iter()
            .map(|(index, digest)| v1::StateDigest { index: index.0, digest: format!("{digest:016x}") });
        v1::Shard {
            id: status.shard.0,
            leader: leader.map(|host| host.id.to_string()).unwrap_or_default(),
            term: status.term.0,
            commit: status.commit.0,
            applied: status.applied.0,
            last_index: status.last.0,
            digest: format!("{:016x}", status.digest),
            replica: status.replica,
            role: role.into(),
            digests: digests.collect(),
        }
    });
    Ok(v1::InfoResponse {
        server_id: identity.host.to_string(),
        leader_address: leader_address.map(|host| host.address.clone()).unwrap_or_default(),
        members: members.collect(),
        cluster_name: identity.cluster_name.clone(),
        cluster_id: identity.cluster.to_string(),
        life: registry.life().map(|life| life.to_string()).unwrap_or_default(),
        backed_up_at: Some(registry.recovery.backed_up_at).filter(|at| at.0 > 0).map(timestamp),
        shards: shards.collect(),
        grace: Some(pb_duration(DurationMs(registry.grace_ms))),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        uptime: Some(pb_duration(DurationMs(
            u64::try_from(call.service().uptime().as_millis()).unwrap_or(u64::MAX),
        ))),
    })
}

/// Returns what a client needs to find the hosts. The standby is left out, because it is far away.
fn addresses(call: CallContext<'_>) -> Result<v1::InfoResponse, Failure> {
    call.session.require_login()?;
    let handle = call.service().handle();
    let (registry, leader) = (handle.registry(), handle.leader(REGISTRY));
    let members = registry.main_hosts().map(|host| v1::Member {
        id: host.id.to_string(),
        service_address: host.door_for_clients(API).unwrap_or_default().to_owned(),
        leader: leader.as_ref() == Some(&host.id),
        ..v1::Member::default()
    });
    Ok(v1::InfoResponse {
        server_id: handle.identity().host.to_string(),
        members: members.collect(),
        ..v1::InfoResponse::default()
    })
}
