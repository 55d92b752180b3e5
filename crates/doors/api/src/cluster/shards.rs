//! Create, show, update, split or delete a shard.

use std::time::Duration;

use z4_grpc::Call;
use z4_host::{Error, Registry};
use z4_proto::status::Failure;
use z4_proto::{reason, v1};
use z4_types::{Kind, ShardId};

use super::messages::{pb_shard, placement};

/// How long a call that can do without the newest registry waits for it.
const NEWEST_WAIT: Duration = Duration::from_secs(1);

pub(super) async fn create(
    call: Call<'_>,
    request: v1::CreateShardRequest,
) -> Result<v1::ShardPlacement, Failure> {
    let placement = placement(request.placement)?;
    catch_up(call).await?;
    show(call, call.write(call.handle().add_shard(&request.kind, &request.name, placement)).await?)
}

pub(super) async fn get(call: Call<'_>, request: v1::GetShardRequest) -> Result<v1::ShardPlacement, Failure> {
    if request.newest {
        return show(call, find(call, &request.shard).await?);
    }
    let caught_up = catch_up(call.until(call.deadline.part(2).sooner(NEWEST_WAIT))).await;
    match look_up(&call.handle().registry(), &request.shard) {
        Ok(shard) => show(call, shard),
        // Only the newest registry proves that there is no such shard.
        Err(not_found) => caught_up.and(Err(not_found)),
    }
}

pub(super) async fn update(
    call: Call<'_>,
    request: v1::UpdateShardRequest,
) -> Result<v1::ShardPlacement, Failure> {
    let shard = find(call, &request.shard).await?;
    call.write(call.handle().update_shard(shard, placement(request.placement)?)).await?;
    show(call, shard)
}

pub(super) async fn set_replication(
    call: Call<'_>,
    request: v1::SetReplicationRequest,
) -> Result<v1::SetReplicationResponse, Failure> {
    catch_up(call).await?;
    call.write(call.handle().set_replication(request.voters)).await?;
    Ok(v1::SetReplicationResponse {})
}

pub(super) async fn split(
    call: Call<'_>,
    request: v1::SplitShardRequest,
) -> Result<v1::ShardPlacement, Failure> {
    let shard = find(call, &request.shard).await?;
    show(call, call.write(call.handle().split_shard(shard, request.name)).await?)
}

pub(super) async fn delete(
    call: Call<'_>,
    request: v1::DeleteShardRequest,
) -> Result<v1::DeleteShardResponse, Failure> {
    let shard = find(call, &request.shard).await?;
    call.write(call.handle().delete_shard(shard)).await?;
    Ok(v1::DeleteShardResponse {})
}

/// Waits until this host has the newest registry. Changes begin with this, so that without a majority their caller
/// hears that nothing was done, and not that the outcome is unknown.
pub(super) async fn catch_up(call: Call<'_>) -> Result<(), Failure> {
    let newest = tokio::time::timeout_at(call.deadline.part(2).at(), call.handle().newest_registry()).await;
    let newest = newest.unwrap_or(Err(Error::NotLeader(ShardId(0))));
    if newest.map_err(|error| z4_grpc::failure(&error))?.sequence > call.handle().registry().sequence {
        let what = "this host is still catching up with the cluster; try again, or use another host";
        return Err(Failure::new(Kind::Unavailable, reason::STARTING, what).with_retry_after(NEWEST_WAIT));
    }
    Ok(())
}

/// Returns the shard that has this name or number in the newest registry.
pub(super) async fn find(call: Call<'_>, shard: &str) -> Result<ShardId, Failure> {
    catch_up(call).await?;
    look_up(&call.handle().registry(), shard)
}

/// Returns what this host knows about a shard.
pub(super) fn show(call: Call<'_>, id: ShardId) -> Result<v1::ShardPlacement, Failure> {
    let overview = call.handle().overview();
    let shard = overview.registry.shard(id).ok_or_else(|| call.door.failure(&Error::NoSuchShard(id)))?;
    Ok(pb_shard(&overview, shard))
}

fn look_up(registry: &Registry, shard: &str) -> Result<ShardId, Failure> {
    if shard.is_empty() {
        return Err(Failure::invalid(
            "shard",
            reason::FIELD_MISSING,
            "is empty; give the name or number of a shard",
        ));
    }
    let found = registry.shard_named(shard).or_else(|| registry.shard(ShardId(shard.parse().ok()?)));
    found.map(|found| found.id).ok_or_else(|| {
        let what = format!("there is no shard {shard:.100}; `z4t shard list` shows the shards");
        Failure::new(Kind::NotFound, reason::SHARD_NOT_FOUND, what)
    })
}
