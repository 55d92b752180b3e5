//! The service `z4.v1.Cluster`: operators change shards, replicas and the tags of hosts, and follow the changes. A
//! change of a shard or a replica is answered with the shard.

mod changes;
mod messages;

use std::time::Duration;

use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};
use z4_port::ApiContext;
use z4_proto::v1::cluster_server::Cluster;
use z4_proto::v1::{self, ShardPlacement};
use z4_registry::RegistryCommand;
use z4_service::{CallContext, HostReport};
use z4_types::{Failure, HostId, ShardId, reason};

use crate::convert::{duration, timestamp};
use messages::{host_id, placement};
pub(crate) use messages::{pb_role, pb_shard};

/// How many shards an answer about moves describes. That is more than copy their data at a time.
const MOVES_SHOWN_MAX: usize = 64;

pub(crate) struct ClusterService(pub(crate) ApiContext);

z4_port::methods! {
    impl Cluster for ClusterService, in v1 {
        create_shard(CreateShardRequest) -> ShardPlacement = create;
        get_shard(GetShardRequest) -> ShardPlacement = get;
        update_shard(UpdateShardRequest) -> ShardPlacement = update;
        split_shard(SplitShardRequest) -> ShardPlacement = split;
        delete_shard(DeleteShardRequest) -> DeleteShardResponse = delete;
        set_replication(SetReplicationRequest) -> SetReplicationResponse = set_replication;
        get_moves(GetMovesRequest) -> Moves = moves;
        move_replica(MoveReplicaRequest) -> ShardPlacement = move_replica;
        create_replica(CreateReplicaRequest) -> ShardPlacement = create_replica;
        delete_replica(ReplicaRequest) -> ShardPlacement = delete_replica;
        promote_replica(ReplicaRequest) -> ShardPlacement = promote_replica;
        demote_replica(ReplicaRequest) -> ShardPlacement = demote_replica;
        tag_host(TagHostRequest) -> TagHostResponse = tag_host;
        set_grace(SetGraceRequest) -> SetGraceResponse = set_grace;
        list_changes(ListChangesRequest) -> ClusterChanges = changes::list;
        list_host_reports(ListHostReportsRequest) -> ListHostReportsResponse = host_reports;
    }

    type WatchChangesStream = ReceiverStream<Result<v1::ClusterChanges, Status>>;

    async fn watch_changes(
        &self,
        request: Request<v1::WatchChangesRequest>,
    ) -> Result<Response<Self::WatchChangesStream>, Status> {
        let unary = self.0.begin(&request, Duration::ZERO);
        unary.end(changes::watch(unary.call(), request.into_inner()).await)
    }
}

async fn create(call: CallContext<'_>, request: v1::CreateShardRequest) -> Result<ShardPlacement, Failure> {
    show(
        call,
        call.cluster().create_shard(&request.kind, &request.name, placement(request.placement)?).await?,
    )
}

async fn get(call: CallContext<'_>, request: v1::GetShardRequest) -> Result<ShardPlacement, Failure> {
    show(call, call.cluster().find_shard(&request.shard, request.newest).await?)
}

async fn update(call: CallContext<'_>, request: v1::UpdateShardRequest) -> Result<ShardPlacement, Failure> {
    change(call, &request.shard, |shard| {
        Ok(RegistryCommand::UpdateShard { shard, placement: placement(request.placement)? })
    })
    .await
}

async fn split(call: CallContext<'_>, request: v1::SplitShardRequest) -> Result<ShardPlacement, Failure> {
    let shard = call.cluster().shard_to_change(&request.shard).await?;
    show(call, call.cluster().split_shard(shard, &request.name).await?)
}

async fn delete(
    call: CallContext<'_>,
    request: v1::DeleteShardRequest,
) -> Result<v1::DeleteShardResponse, Failure> {
    let shard = call.cluster().shard_to_change(&request.shard).await?;
    call.cluster().operate(RegistryCommand::DeleteShard { shard }).await?;
    Ok(v1::DeleteShardResponse {})
}

async fn set_replication(
    call: CallContext<'_>,
    request: v1::SetReplicationRequest,
) -> Result<v1::SetReplicationResponse, Failure> {
    if request.automatic && request.voters != 0 {
        return Err(Failure::invalid("voters", reason::FIELD_INVALID, "must be 0 if `automatic` is set"));
    }
    call.cluster().set_replication((!request.automatic).then_some(request.voters)).await?;
    Ok(v1::SetReplicationResponse {})
}

async fn moves(call: CallContext<'_>, request: v1::GetMovesRequest) -> Result<v1::Moves, Failure> {
    let host = Some(request.host).filter(|host| !host.is_empty()).map(HostId);
    let moves = call.cluster().moves(host.as_ref()).await?;
    let overview = call.cluster().inspect()?.overview();
    let shown = moves.shards.iter().take(MOVES_SHOWN_MAX).filter_map(|id| overview.registry.shard(*id));
    Ok(v1::Moves {
        shards_left: u32::try_from(moves.shards.len()).unwrap_or(u32::MAX),
        shards: shown.map(|shard| pb_shard(&overview, shard)).collect(),
        awaits_host: moves.awaits_host,
    })
}

async fn move_replica(
    call: CallContext<'_>,
    request: v1::MoveReplicaRequest,
) -> Result<ShardPlacement, Failure> {
    let v1::MoveReplicaRequest { shard, from, to } = request;
    change(call, &shard, |shard| {
        Ok(RegistryCommand::MoveReplica { shard, from: host_id(from, "from")?, to: host_id(to, "to")? })
    })
    .await
}

async fn create_replica(
    call: CallContext<'_>,
    request: v1::CreateReplicaRequest,
) -> Result<ShardPlacement, Failure> {
    let v1::CreateReplicaRequest { shard, host, learner } = request;
    change(call, &shard, |shard| {
        Ok(RegistryCommand::CreateReplica { shard, host: host_id(host, "host")?, learner })
    })
    .await
}

async fn delete_replica(
    call: CallContext<'_>,
    v1::ReplicaRequest { shard, host }: v1::ReplicaRequest,
) -> Result<ShardPlacement, Failure> {
    change(call, &shard, |shard| Ok(RegistryCommand::DeleteReplica { shard, host: host_id(host, "host")? }))
        .await
}

async fn promote_replica(
    call: CallContext<'_>,
    v1::ReplicaRequest { shard, host }: v1::ReplicaRequest,
) -> Result<ShardPlacement, Failure> {
    change(call, &shard, |shard| Ok(RegistryCommand::PromoteReplica { shard, host: host_id(host, "host")? }))
        .await
}

async fn demote_replica(
    call: CallContext<'_>,
    v1::ReplicaRequest { shard, host }: v1::ReplicaRequest,
) -> Result<ShardPlacement, Failure> {
    change(call, &shard, |shard| Ok(RegistryCommand::DemoteReplica { shard, host: host_id(host, "host")? }))
        .await
}

async fn tag_host(
    call: CallContext<'_>,
    request: v1::TagHostRequest,
) -> Result<v1::TagHostResponse, Failure> {
    let host = host_id(request.host, "host")?;
    call.cluster()
        .operate(RegistryCommand::TagHost { host: host.clone(), set: request.set, remove: request.remove })
        .await?;
    let tags =
        call.service().handle().registry().host(&host).map(|host| host.tags.clone()).unwrap_or_default();
    Ok(v1::TagHostResponse { tags })
}

async fn set_grace(
    call: CallContext<'_>,
    request: v1::SetGraceRequest,
) -> Result<v1::SetGraceResponse, Failure> {
    let missing = || Failure::invalid("grace", reason::FIELD_MISSING, "is not set; give a duration");
    let grace_ms = duration(request.grace.ok_or_else(missing)?, "grace")?.0;
    call.cluster().operate(RegistryCommand::SetGrace { grace_ms }).await?;
    Ok(v1::SetGraceResponse {})
}

async fn host_reports(
    call: CallContext<'_>,
    _: v1::ListHostReportsRequest,
) -> Result<v1::ListHostReportsResponse, Failure> {
    let message = |report: HostReport| v1::HostReport {
        host: report.host.0,
        version: report.version,
        started_at: Some(timestamp(report.started_at)),
        disk_bytes: report.disk_bytes,
        disk_free_bytes: report.disk_free_bytes,
        data_bytes: report.data_bytes,
        warnings: report.warnings,
    };
    let reports = call.cluster().host_reports().await?;
    Ok(v1::ListHostReportsResponse { reports: reports.into_iter().map(message).collect() })
}

/// Changes a shard, given by its name or number.
async fn change(
    call: CallContext<'_>,
    shard: &str,
    command: impl FnOnce(ShardId) -> Result<RegistryCommand, Failure>,
) -> Result<ShardPlacement, Failure> {
    let shard = call.cluster().shard_to_change(shard).await?;
    call.cluster().operate(command(shard)?).await?;
    show(call, shard)
}

/// Returns what this host knows about a shard.
fn show(call: CallContext<'_>, id: ShardId) -> Result<ShardPlacement, Failure> {
    let overview = call.service().handle().overview();
    Ok(pb_shard(&overview, overview.registry.shard(id).ok_or(z4_host::Error::NoSuchShard(id))?))
}
