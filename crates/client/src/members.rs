//! Calls about the hosts of a cluster and its shards.

use std::time::Duration;

use z4_proto::v1;
use z4_types::ShardId;

use crate::call::Idempotency;
use crate::client::admin;
use crate::endpoints::RouteKey;
use crate::task::pb_duration;
use crate::{Client, Error, Info, ShardPlacement, ShardVerdict};

impl Client {
    /// Returns the same as [`Client::info`] without the shards, of which there may be thousands.
    ///
    /// # Errors
    /// An error of any kind.
    pub async fn cluster_info(&self) -> Result<Info, Error> {
        let send = |c, r| async move { admin(c).info(r).await };
        self.call(
            RouteKey::Nothing,
            Idempotency::Always,
            v1::InfoRequest { without_shards: true, addresses_only: false },
            send,
        )
        .await
    }

    /// Returns the names and the addresses of the hosts, and nothing else. Every user may ask for them.
    pub(crate) async fn addresses(&self) -> Result<Info, Error> {
        let request = v1::InfoRequest { without_shards: true, addresses_only: true };
        let send = |c, r| async move { admin(c).info(r).await };
        self.call(RouteKey::Nothing, Idempotency::Always, request, send).await
    }

    /// Adds a host to the cluster. The host must be running and waiting to be added. `id` is its name, and
    /// `address` its address for other hosts. Returns when the host has its replicas and they vote, however long the
    /// copying takes.
    ///
    /// # Errors
    /// Those of [`Client::start_adding_peer`] and [`Client::wait_for_replicas`].
    pub async fn add_peer(&self, id: &str, address: &str) -> Result<(), Error> {
        self.start_adding_peer(id, address).await?;
        self.wait_for_replicas(Some(id), |_| {}).await
    }

    /// Does the same as [`Client::add_peer`], but returns as soon as the host is a member. It does not count yet.
    ///
    /// # Errors
    /// `Invalid` if another member has its name; any other kind. After `OutcomeUnknown`, [`Client::info`] tells whether
    /// it was added.
    pub async fn start_adding_peer(&self, id: &str, address: &str) -> Result<(), Error> {
        let request = v1::AddPeerRequest { id: id.into(), address: address.into(), no_wait: true };
        let send = |c, r| async move { admin(c).add_peer(r).await };
        self.call(RouteKey::Nothing, Idempotency::IfNotDone, request, send).await.map(drop)
    }

    /// Removes a host from the cluster for good. When this returns, nothing is left on the host and it can be stopped.
    /// Calling it again does no harm.
    ///
    /// # Errors
    /// `NotFound` if there never was such a member; `Invalid` if no other host holds the data; `Unavailable` with
    /// reason `STILL_MOVING` if the data has not moved away in time (keep the host running and call again); any other
    /// kind.
    pub async fn remove_peer(&self, id: &str) -> Result<(), Error> {
        self.remove(v1::RemovePeerRequest { id: id.into(), wait: None }).await.map(drop)
    }

    /// Begins to remove a host, or continues with it, and waits up to `wait`, which should be well below the client's
    /// timeout. Returns how many shards still have data on the host. Keep it running until that is 0.
    ///
    /// # Errors
    /// As [`Client::remove_peer`], except `STILL_MOVING`.
    pub async fn start_removing_peer(&self, id: &str, wait: Duration) -> Result<u32, Error> {
        let request = v1::RemovePeerRequest { id: id.into(), wait: Some(pb_duration(wait)) };
        self.remove(request).await
    }

    async fn remove(&self, request: v1::RemovePeerRequest) -> Result<u32, Error> {
        let send = |c, r| async move { admin(c).remove_peer(r).await };
        Ok(self.call(RouteKey::Nothing, Idempotency::Always, request, send).await?.shards_left)
    }

    /// Begins to move all data away from a host, which stays a member. Returns how many shards still need the host.
    /// Keep it running until [`Client::drain_progress`] returns 0. Calling this again does no harm.
    ///
    /// # Errors
    /// `NotFound` if there is no such member; `Invalid` if no other host can take the data; any other kind.
    pub async fn start_draining_host(&self, id: &str) -> Result<u32, Error> {
        Ok(self.drain(v1::DrainHostRequest { id: id.into(), progress_only: false }).await?.shards_left)
    }

    /// Returns how many shards still need a host that is being drained. None if the host is not drained.
    ///
    /// # Errors
    /// `NotFound` if there is no such host; any other kind.
    pub async fn drain_progress(&self, id: &str) -> Result<Option<u32>, Error> {
        let reply = self.drain(v1::DrainHostRequest { id: id.into(), progress_only: true }).await?;
        Ok(reply.draining.then_some(reply.shards_left))
    }

    async fn drain(&self, request: v1::DrainHostRequest) -> Result<v1::DrainHostResponse, Error> {
        let send = |c, r| async move { admin(c).drain_host(r).await };
        self.call(RouteKey::Nothing, Idempotency::Always, request, send).await
    }

    /// Lets a drained host hold data again. [`Client::wait_for_replicas`] waits until it has its share.
    ///
    /// # Errors
    /// `NotFound` if there is no such member; any other kind.
    pub async fn undrain_host(&self, id: &str) -> Result<(), Error> {
        let request = v1::UndrainHostRequest { id: id.into() };
        let send = |c, r| async move { admin(c).undrain_host(r).await };
        self.call(RouteKey::Nothing, Idempotency::Always, request, send).await.map(drop)
    }

    /// Returns all shards: who leads each, and which hosts have a replica.
    ///
    /// # Errors
    /// An error of any kind.
    pub async fn list_shards(&self) -> Result<Vec<ShardPlacement>, Error> {
        let send = |c, r| async move { admin(c).list_shards(r).await };
        let reply = self.call(RouteKey::Nothing, Idempotency::Always, v1::ListShardsRequest {}, send).await?;
        Ok(reply.shards)
    }

    /// Makes the replica on `host` the leader of a shard, and returns when it leads. It stays the preferred leader
    /// until the shard is updated.
    ///
    /// # Errors
    /// `Invalid` if the host has no voting replica of the shard; `OutcomeUnknown` if it did not take over in time; any
    /// other kind.
    pub async fn transfer_leader(&self, shard: u32, host: &str) -> Result<(), Error> {
        let about = RouteKey::Shard(ShardId(shard));
        let request = v1::TransferLeaderRequest { shard, host: host.into() };
        let send = |c, r| async move { admin(c).transfer_leader(r).await };
        self.call(about, Idempotency::IfNotDone, request, send).await.map(drop)
    }

    /// Compares the replicas of `shards`, or of all shards if the list is empty, by digests of their data.
    ///
    /// # Errors
    /// An error of any kind. Replicas that differ are not an error: the verdict says so.
    pub async fn verify_shards(&self, shards: &[u32]) -> Result<Vec<ShardVerdict>, Error> {
        let request = v1::VerifyShardsRequest { shards: shards.to_vec() };
        let send = |c, r| async move { admin(c).verify_shards(r).await };
        Ok(self.call(RouteKey::Nothing, Idempotency::Always, request, send).await?.shards)
    }
}
