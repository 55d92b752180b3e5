//! Calls that create shards and decide which hosts have their replicas.
//!
//! `shard` is always the name of a shard or its number. A call returns when the cluster has stored what you want. The
//! data moves afterwards, and [`Client::wait_for_shard`] waits for that.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use z4_proto::v1::cluster_client::ClusterClient;
use z4_proto::{MESSAGE_BYTES_MAX, reason, v1};
use z4_types::ErrorKind;

use crate::call::Idempotency;
use crate::channel::Channel;
use crate::endpoints::RouteKey;
use crate::task::pb_duration;
use crate::{Client, Error, Moves, Placement, ShardPlacement};

/// The time between two questions about the progress.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long we wait for a shard that is in trouble and makes no progress. That is enough for several elections.
const STUCK_MAX: Duration = Duration::from_secs(30);

impl Client {
    /// Creates a shard. If there is one with this name, kind and placement, returns that one.
    ///
    /// # Errors
    /// `AlreadyExists` if the name is used with another kind or placement; `Invalid` if no host can run it; any other
    /// kind.
    pub async fn create_shard(
        &self,
        kind: &str,
        name: &str,
        placement: Option<Placement>,
    ) -> Result<ShardPlacement, Error> {
        let request = v1::CreateShardRequest { kind: kind.into(), name: name.into(), placement };
        let send = |c, r| async move { cluster(c).create_shard(r).await };
        self.call(RouteKey::Nothing, Idempotency::Always, request, send).await
    }

    /// Returns a shard. Without a majority of the hosts, the answer is what one host knows.
    ///
    /// # Errors
    /// `NotFound`; any other kind.
    pub async fn get_shard(&self, shard: &str) -> Result<ShardPlacement, Error> {
        self.read_shard(shard, false).await
    }

    /// Returns a shard with every change that was confirmed before. This needs a majority of the hosts.
    ///
    /// # Errors
    /// `NotFound`; any other kind.
    pub async fn get_newest_shard(&self, shard: &str) -> Result<ShardPlacement, Error> {
        self.read_shard(shard, true).await
    }

    async fn read_shard(&self, shard: &str, newest: bool) -> Result<ShardPlacement, Error> {
        let send = |c, r| async move { cluster(c).get_shard(r).await };
        self.call(
            RouteKey::Nothing,
            Idempotency::Always,
            v1::GetShardRequest { shard: shard.into(), newest },
            send,
        )
        .await
    }

    /// Waits until a shard has a leader and its replicas and buckets are where they belong, however long the copying
    /// takes. Calls `progress` several times a second until then.
    ///
    /// # Errors
    /// `NotFound` if the shard was deleted; `Unavailable` with reason `STILL_MOVING` if failures have stopped all
    /// progress for half a minute; any other kind.
    pub async fn wait_for_shard(
        &self,
        shard: &str,
        mut progress: impl FnMut(&ShardPlacement),
    ) -> Result<ShardPlacement, Error> {
        // The host that we ask may fail meanwhile.
        self.look_around();
        let (mut moved, mut buckets) = (Instant::now(), 0);
        loop {
            let trouble = match self.get_newest_shard(shard).await {
                Ok(now) if now.settled && !now.leader.is_empty() => return Ok(now),
                Ok(now) => {
                    progress(&now);
                    if is_copying(&now) || now.buckets_moving != buckets {
                        (moved, buckets) = (Instant::now(), now.buckets_moving);
                    }
                    stuck(&now)
                }
                Err(error) if error.is_retryable() => error,
                Err(error) => return Err(error),
            };
            if moved.elapsed() > STUCK_MAX.max(self.timeout()) {
                return Err(trouble);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Replaces the placement of a shard.
    ///
    /// # Errors
    /// `NotFound`; `Invalid` if no host could have a voter; any other kind.
    pub async fn update_shard(&self, shard: &str, placement: Placement) -> Result<ShardPlacement, Error> {
        let request = v1::UpdateShardRequest { shard: shard.into(), placement: Some(placement) };
        let send = |c, r| async move { cluster(c).update_shard(r).await };
        self.call(RouteKey::Nothing, Idempotency::Always, request, send).await
    }

    /// Sets how many voters the shards have whose placement names no number. Replicas follow in the background.
    ///
    /// # Errors
    /// `Invalid` if the number is not 1 to 7; any other kind.
    pub async fn set_replication(&self, voters: u32) -> Result<(), Error> {
        self.replicate(v1::SetReplicationRequest { voters, automatic: false }).await
    }

    /// Lets the number of voters follow the hosts, as in a new cluster: 3, or 5 with five or six hosts, or 7 with seven
    /// or more.
    ///
    /// # Errors
    /// `Conflict` until the upgrade from 0.1.0 has finished; any other kind.
    pub async fn set_automatic_replication(&self) -> Result<(), Error> {
        self.replicate(v1::SetReplicationRequest { voters: 0, automatic: true }).await
    }

    async fn replicate(&self, request: v1::SetReplicationRequest) -> Result<(), Error> {
        let send = |c, r| async move { cluster(c).set_replication(r).await };
        self.call(RouteKey::Nothing, Idempotency::Always, request, send).await.map(drop)
    }

    /// Waits until the replicas of all shards are in place, so that the cluster tolerates the failures that it should.
    /// If a `host` was added or undrained, also waits until that is up. Calls `progress` several times a second.
    ///
    /// # Errors
    /// As [`Client::wait_for_shard`]. `NotFound` if `host` is no member.
    pub async fn wait_for_replicas(
        &self,
        host: Option<&str>,
        mut progress: impl FnMut(&Moves),
    ) -> Result<(), Error> {
        // The host that we ask may fail meanwhile.
        self.look_around();
        let host = host.unwrap_or_default();
        let (mut moved, mut shards_left) = (Instant::now(), 0);
        loop {
            let trouble = match self.moves(host).await {
                Ok(now) if now.shards_left == 0 && !now.awaits_host => return Ok(()),
                Ok(now) => {
                    progress(&now);
                    if now.shards.iter().any(is_copying) || now.shards_left != shards_left {
                        (moved, shards_left) = (Instant::now(), now.shards_left);
                    }
                    now.shards.first().map_or_else(|| absent(host), stuck)
                }
                Err(error) if error.is_retryable() => error,
                Err(error) => return Err(error),
            };
            if moved.elapsed() > STUCK_MAX.max(self.timeout()) {
                return Err(trouble);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn moves(&self, host: &str) -> Result<Moves, Error> {
        let request = v1::GetMovesRequest { host: host.into() };
        let send = |c, r| async move { cluster(c).get_moves(r).await };
        match self.call(RouteKey::Nothing, Idempotency::Always, request, send).await {
            Err(error) if error.kind() == ErrorKind::Unsupported => {}
            answer => return answer,
        }

        // A host of 0.1.0 can only list all shards. The first call brings its registry up to date.
        self.get_newest_shard("0").await?;
        let mut shards = self.list_shards().await?;
        shards.retain(|shard| !shard.settled);
        Ok(Moves { shards_left: u32::try_from(shards.len()).unwrap_or(u32::MAX), shards, awaits_host: false })
    }

    /// Creates the task shard `name`, which gets half of the buckets of `shard`. Returns the new shard.
    ///
    /// # Errors
    /// `NotFound`; `Invalid` if `shard` is not a task shard; any other kind.
    pub async fn split_shard(&self, shard: &str, name: &str) -> Result<ShardPlacement, Error> {
        let request = v1::SplitShardRequest { shard: shard.into(), name: name.into() };
        let send = |c, r| async move { cluster(c).split_shard(r).await };
        self.call(RouteKey::Nothing, Idempotency::Always, request, send).await
    }

    /// Deletes a shard and its data. A task shard first gives its queues to the other task shards.
    ///
    /// # Errors
    /// `NotFound`; `Invalid` if the cluster needs the shard; any other kind.
    pub async fn delete_shard(&self, shard: &str) -> Result<(), Error> {
        let request = v1::DeleteShardRequest { shard: shard.into() };
        let send = |c, r| async move { cluster(c).delete_shard(r).await };
        self.call(RouteKey::Nothing, Idempotency::IfNotDone, request, send).await.map(drop)
    }

    /// Moves the replica on host `from` to host `to`.
    ///
    /// # Errors
    /// `NotFound` if `from` has no replica; `AlreadyExists` if `to` has one; any other kind.
    pub async fn move_replica(&self, shard: &str, from: &str, to: &str) -> Result<ShardPlacement, Error> {
        let request = v1::MoveReplicaRequest { shard: shard.into(), from: from.into(), to: to.into() };
        let send = |c, r| async move { cluster(c).move_replica(r).await };
        self.call(RouteKey::Nothing, Idempotency::IfNotDone, request, send).await
    }

    /// Adds a replica on `host`. A `learner` gets the data, but does not vote.
    ///
    /// # Errors
    /// `NotFound`; `AlreadyExists` if the host has a replica of the shard; any other kind.
    pub async fn create_replica(
        &self,
        shard: &str,
        host: &str,
        learner: bool,
    ) -> Result<ShardPlacement, Error> {
        let request = v1::CreateReplicaRequest { shard: shard.into(), host: host.into(), learner };
        let send = |c, r| async move { cluster(c).create_replica(r).await };
        self.call(RouteKey::Nothing, Idempotency::IfNotDone, request, send).await
    }

    /// Removes the replica on `host`.
    ///
    /// # Errors
    /// `NotFound`; `Invalid` if it is the last voter; any other kind.
    pub async fn delete_replica(&self, shard: &str, host: &str) -> Result<ShardPlacement, Error> {
        let request = v1::ReplicaRequest { shard: shard.into(), host: host.into() };
        let send = |c, r| async move { cluster(c).delete_replica(r).await };
        self.call(RouteKey::Nothing, Idempotency::IfNotDone, request, send).await
    }

    /// Makes the learner on `host` a voter.
    ///
    /// # Errors
    /// `NotFound`; any other kind.
    pub async fn promote_replica(&self, shard: &str, host: &str) -> Result<ShardPlacement, Error> {
        let request = v1::ReplicaRequest { shard: shard.into(), host: host.into() };
        let send = |c, r| async move { cluster(c).promote_replica(r).await };
        self.call(RouteKey::Nothing, Idempotency::IfNotDone, request, send).await
    }

    /// Makes the voter on `host` a learner.
    ///
    /// # Errors
    /// `NotFound`; `Invalid` if it is the last voter; any other kind.
    pub async fn demote_replica(&self, shard: &str, host: &str) -> Result<ShardPlacement, Error> {
        let request = v1::ReplicaRequest { shard: shard.into(), host: host.into() };
        let send = |c, r| async move { cluster(c).demote_replica(r).await };
        self.call(RouteKey::Nothing, Idempotency::IfNotDone, request, send).await
    }

    /// Sets and removes tags of a host, and returns all its tags.
    ///
    /// # Errors
    /// `NotFound`; `Invalid` if a tag is not valid; any other kind.
    pub async fn tag_host(
        &self,
        host: &str,
        set: BTreeMap<String, String>,
        remove: Vec<String>,
    ) -> Result<BTreeMap<String, String>, Error> {
        let request = v1::TagHostRequest { host: host.into(), set, remove };
        let send = |c, r| async move { cluster(c).tag_host(r).await };
        self.call(RouteKey::Nothing, Idempotency::Always, request, send).await.map(|reply| reply.tags)
    }

    /// Sets how long a host may be missing before its replicas are created again on other hosts.
    ///
    /// # Errors
    /// `Invalid` if the time is out of range; any other kind.
    pub async fn set_grace(&self, grace: Duration) -> Result<(), Error> {
        let request = v1::SetGraceRequest { grace: Some(pb_duration(grace)) };
        let send = |c, r| async move { cluster(c).set_grace(r).await };
        self.call(RouteKey::Nothing, Idempotency::Always, request, send).await.map(drop)
    }

    /// Returns what each host says about its disk, its version and its warnings, by name. Hosts that do not answer at
    /// once are left out.
    ///
    /// # Errors
    /// An error of any kind.
    pub async fn host_reports(&self) -> Result<Vec<v1::HostReport>, Error> {
        let send = |c, r| async move { cluster(c).list_host_reports(r).await };
        let reply =
            self.call(RouteKey::Nothing, Idempotency::Always, v1::ListHostReportsRequest {}, send).await?;
        Ok(reply.reports)
    }
}

pub(crate) fn cluster(channel: Channel) -> ClusterClient<Channel> {
    ClusterClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX)
}

/// Returns whether data is on its way, and no failure is known that would stop it.
fn is_copying(shard: &ShardPlacement) -> bool {
    // A shard is also called moving while it waits for another shard, or for a host that has no vote.
    let is_unhindered =
        shard.state == "moving" && shard.problems.is_empty() && failed_replica(shard).is_none();
    is_unhindered
        || !shard.leader.is_empty() && shard.replicas.iter().any(|replica| replica.state == "copying")
}

fn failed_replica(shard: &ShardPlacement) -> Option<&v1::ReplicaPlacement> {
    shard.replicas.iter().find(|replica| matches!(replica.state.as_str(), "missing" | "impaired"))
}

fn stuck(shard: &ShardPlacement) -> Error {
    let why = match (shard.problems.first(), failed_replica(shard)) {
        (Some(problem), _) => problem.clone(),
        (None, Some(replica)) => format!("host {} is {}", replica.host, replica.state),
        (None, None) => "it has no leader".to_owned(),
    };
    let what = format!(
        "shard {} is making no progress: {why}. The change was saved, and the cluster keeps trying to apply it",
        shard.name
    );
    Error::new(ErrorKind::Unavailable, reason::STILL_MOVING, what)
}

fn absent(host: &str) -> Error {
    let what = format!(
        "host {host} is a member, but is not responding; it will receive its replicas when it returns"
    );
    Error::new(ErrorKind::Unavailable, reason::STILL_MOVING, what)
}
