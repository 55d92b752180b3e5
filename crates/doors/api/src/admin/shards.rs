//! List the shards: which hosts should have their replicas, and who leads them.

use z4_grpc::{Call, Door};
use z4_host::Route;
use z4_proto::status::Failure;
use z4_proto::v1;
use z4_types::{HostId, ShardId};

use crate::cluster::pb_shard;

// This function does not need to be async, but all methods are called in the same way.
pub(super) async fn list(
    call: Call<'_>,
    _: v1::ListShardsRequest,
) -> Result<v1::ListShardsResponse, Failure> {
    let overview = call.handle().overview();
    let shards = overview.registry.shards.iter().map(|shard| pb_shard(&overview, shard));
    Ok(v1::ListShardsResponse { shards: shards.collect() })
}

/// Returns who leads `shard`, as far as this host knows.
pub(super) fn leader_of(door: &Door, shard: ShardId) -> Option<HostId> {
    match door.route(shard) {
        Route::Here => Some(door.handle().identity().host.clone()),
        Route::There { host, .. } => Some(host),
        Route::Nowhere => None,
    }
}
