//! Move, create, delete, promote or demote one replica. Each call answers with the shard.

use z4_grpc::Call;
use z4_proto::status::Failure;
use z4_proto::v1;

use super::messages::host_id;
use super::shards::{find, show};

pub(super) async fn move_to(
    call: Call<'_>,
    request: v1::MoveReplicaRequest,
) -> Result<v1::ShardPlacement, Failure> {
    let shard = find(call, &request.shard).await?;
    let (from, to) = (host_id(request.from, "from")?, host_id(request.to, "to")?);
    call.write(call.handle().move_replica(shard, &from, &to)).await?;
    show(call, shard)
}

pub(super) async fn create(
    call: Call<'_>,
    request: v1::CreateReplicaRequest,
) -> Result<v1::ShardPlacement, Failure> {
    let shard = find(call, &request.shard).await?;
    call.write(call.handle().create_replica(shard, &host_id(request.host, "host")?, request.learner)).await?;
    show(call, shard)
}

pub(super) async fn delete(
    call: Call<'_>,
    request: v1::ReplicaRequest,
) -> Result<v1::ShardPlacement, Failure> {
    let shard = find(call, &request.shard).await?;
    call.write(call.handle().delete_replica(shard, &host_id(request.host, "host")?)).await?;
    show(call, shard)
}

pub(super) async fn promote(
    call: Call<'_>,
    request: v1::ReplicaRequest,
) -> Result<v1::ShardPlacement, Failure> {
    let shard = find(call, &request.shard).await?;
    call.write(call.handle().promote_replica(shard, &host_id(request.host, "host")?)).await?;
    show(call, shard)
}

pub(super) async fn demote(
    call: Call<'_>,
    request: v1::ReplicaRequest,
) -> Result<v1::ShardPlacement, Failure> {
    let shard = find(call, &request.shard).await?;
    call.write(call.handle().demote_replica(shard, &host_id(request.host, "host")?)).await?;
    show(call, shard)
}
