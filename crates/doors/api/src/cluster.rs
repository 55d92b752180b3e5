//! The service `z4.v1.Cluster`: operators change shards, replicas and the tags of hosts, and follow the changes.
//!
//! No call is forwarded, because the host itself asks the leader of the registry. No call waits for data to move either:
//! that can take hours, so clients ask for the progress.
//!
//! # Not here
//! - Checking whether a change is allowed: the registry does that.

mod changes;
mod hosts;
mod messages;
mod replicas;
mod shards;

use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, async_trait};
use z4_grpc::Door;
use z4_proto::v1;
use z4_proto::v1::cluster_server::Cluster;

pub(crate) use messages::{pb_role, pb_shard};

type Reply<T> = Result<Response<T>, Status>;

pub(crate) struct ClusterService {
    door: Door,
    watches: changes::Watches,
}

impl ClusterService {
    pub(crate) fn new(door: Door) -> Self {
        Self { door, watches: changes::Watches::new() }
    }
}

#[async_trait]
impl Cluster for ClusterService {
    type WatchChangesStream = ReceiverStream<Result<v1::ClusterChanges, Status>>;

    async fn create_shard(&self, request: Request<v1::CreateShardRequest>) -> Reply<v1::ShardPlacement> {
        self.door.unary(request, shards::create).await
    }

    async fn get_shard(&self, request: Request<v1::GetShardRequest>) -> Reply<v1::ShardPlacement> {
        self.door.unary(request, shards::get).await
    }

    async fn update_shard(&self, request: Request<v1::UpdateShardRequest>) -> Reply<v1::ShardPlacement> {
        self.door.unary(request, shards::update).await
    }

    async fn set_replication(
        &self,
        request: Request<v1::SetReplicationRequest>,
    ) -> Reply<v1::SetReplicationResponse> {
        self.door.unary(request, shards::set_replication).await
    }

    async fn split_shard(&self, request: Request<v1::SplitShardRequest>) -> Reply<v1::ShardPlacement> {
        self.door.unary(request, shards::split).await
    }

    async fn delete_shard(&self, request: Request<v1::DeleteShardRequest>) -> Reply<v1::DeleteShardResponse> {
        self.door.unary(request, shards::delete).await
    }

    async fn move_replica(&self, request: Request<v1::MoveReplicaRequest>) -> Reply<v1::ShardPlacement> {
        self.door.unary(request, replicas::move_to).await
    }

    async fn create_replica(&self, request: Request<v1::CreateReplicaRequest>) -> Reply<v1::ShardPlacement> {
        self.door.unary(request, replicas::create).await
    }

    async fn delete_replica(&self, request: Request<v1::ReplicaRequest>) -> Reply<v1::ShardPlacement> {
        self.door.unary(request, replicas::delete).await
    }

    async fn promote_replica(&self, request: Request<v1::ReplicaRequest>) -> Reply<v1::ShardPlacement> {
        self.door.unary(request, replicas::promote).await
    }

    async fn demote_replica(&self, request: Request<v1::ReplicaRequest>) -> Reply<v1::ShardPlacement> {
        self.door.unary(request, replicas::demote).await
    }

    async fn tag_host(&self, request: Request<v1::TagHostRequest>) -> Reply<v1::TagHostResponse> {
        self.door.unary(request, hosts::tag).await
    }

    async fn set_grace(&self, request: Request<v1::SetGraceRequest>) -> Reply<v1::SetGraceResponse> {
        self.door.unary(request, hosts::set_grace).await
    }

    async fn list_changes(&self, request: Request<v1::ListChangesRequest>) -> Reply<v1::ClusterChanges> {
        self.door.unary(request, changes::list).await
    }

    async fn watch_changes(
        &self,
        request: Request<v1::WatchChangesRequest>,
    ) -> Reply<Self::WatchChangesStream> {
        self.door.unary(request, |call, request| self.watches.open(call, request)).await
    }
}
