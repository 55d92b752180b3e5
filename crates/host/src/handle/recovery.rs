//! What a host does for scrubs, rescues and restores. None of it needs a majority.

use std::sync::atomic::Ordering::Relaxed;

use z4_store::{ShardSalvage, SnapshotLoader, StagedSnapshot};
use z4_types::alerts::{Alert, Condition};
use z4_types::{HostId, Index, Millis, ShardId};

use super::HostHandle;
use crate::{Error, FencedHosts, Reachability};

/// How many damaged replicas the warnings name.
const TROUBLES_MAX: usize = 10;

impl HostHandle {
    /// Reads all data of this host from the disk now. Damage that is found is being repaired when this returns.
    ///
    /// # Errors
    /// `Stopping`.
    pub async fn scrub(&self) -> Result<(), Error> {
        let (done, ended) = tokio::sync::oneshot::channel();
        self.router().local.runner.scrub(move || _ = done.send(()));
        ended.await.map_err(|_| Error::Stopping)?;
        self.router().local.look(|driver| drop(driver.troubles())).await
    }

    /// Finds out whether another host is running. Takes up to two seconds.
    ///
    /// # Errors
    /// `NoPeerPort`, `Stopping`.
    pub async fn look_for(&self, host: &HostId) -> Result<Reachability, Error> {
        self.cluster()?.look_for(host).await
    }

    /// Returns the connected hosts that joined while this host was down, and are not in its registry yet.
    #[must_use]
    pub fn newer_members(&self) -> Vec<HostId> {
        self.cluster().map(|cluster| cluster.newer_members()).unwrap_or_default()
    }

    /// Returns whether this host is a copy that has not finished becoming a cluster of its own (ADR-0076).
    #[must_use]
    pub fn is_forking(&self) -> bool {
        self.cluster().is_ok_and(|cluster| cluster.is_forking())
    }

    /// Returns the hosts that such a cluster consists of.
    #[must_use]
    pub fn fork_hosts(&self) -> Vec<HostId> {
        self.cluster().map(|cluster| cluster.fork_hosts()).unwrap_or_default()
    }

    /// Returns whether this host drops Raft messages. A new fork does, until its newest copies have been chosen.
    #[must_use]
    pub fn is_muted(&self) -> bool {
        self.cluster().is_ok_and(|cluster| cluster.is_muted.load(Relaxed))
    }

    /// Lets Raft messages through.
    pub fn unmute(&self) {
        if let Ok(cluster) = self.cluster() {
            cluster.is_muted.store(false, Relaxed);
        }
    }

    /// Returns why this host must not touch what a copy would share with its original: backups, the outbox, and the
    /// receivers of webhooks. None if it may.
    #[must_use]
    pub fn copy_hold(&self) -> Option<String> {
        self.cluster().ok()?.copy_hold()
    }

    /// Returns the wall time up to which a host of the standby has everything, as far as this host knows.
    #[must_use]
    pub fn watermark(&self, host: &HostId) -> Option<Millis> {
        self.cluster().ok()?.watermark(host)
    }

    /// Returns how old that watermark is. None also if `host` no longer belongs to the standby.
    #[must_use]
    pub fn standby_lag(&self, host: &HostId) -> Option<z4_types::DurationMs> {
        let watermark = self.watermark(host).filter(|_| self.registry().is_standby(host))?;
        Some(self.wall().since(watermark))
    }

    /// Waits until all hosts of the standby have what `shard` and the registry have now. This has no time limit.
    ///
    /// # Errors
    /// If one of them cannot be asked, or cannot reach the leaders.
    pub async fn wait_for_standby(&self, shard: ShardId) -> Result<(), Error> {
        let Ok(cluster) = self.cluster() else { return Ok(()) };
        cluster.wait_for_standby(shard).await
    }

    /// Refuses these data directories from now on, also after a restart.
    ///
    /// # Errors
    /// `Storage`.
    pub async fn fence(&self, lost: FencedHosts) -> Result<(), Error> {
        match &self.shared.cluster {
            Some(cluster) if !lost.is_empty() => cluster.fence(lost).await,
            _ => Ok(()),
        }
    }

    /// Writes the rows of a salvage to the disk, from where they can be installed. Blocks the thread.
    ///
    /// # Errors
    /// `Storage`.
    pub fn stage_salvage(&self, salvage: ShardSalvage) -> Result<StagedSnapshot, Error> {
        Ok(self.shared.opener.store.stage_salvage(salvage).map_err(crate::ReplicaFault::from)?)
    }

    /// Begins to collect rows for the empty replica `replica`, which will count as applied up to `index`. Blocks the
    /// thread.
    ///
    /// # Errors
    /// `Storage`.
    pub fn loader(&self, shard: ShardId, replica: u64, index: Index) -> Result<SnapshotLoader, Error> {
        Ok(self
            .shared
            .opener
            .store
            .loader(shard, z4_multiraft::loaded_meta(replica, index))
            .map_err(crate::ReplicaFault::from)?)
    }

    /// Returns what to do if a shard has lost its majority.
    #[must_use]
    pub fn majority_advice(&self) -> Option<String> {
        let overview = self.overview();
        let lost = overview.needed_hosts(&self.cluster().ok()?.connected_hosts());
        // The members refuse a removed host, so to that host they all seem lost.
        if lost.is_empty() || self.is_removed() {
            return None;
        }

        let is_standby = overview.registry.is_standby(&self.identity().host);
        if is_standby && overview.registry.main_hosts().all(|host| lost.contains(&&*host.id.0)) {
            let advice = "the standby cannot reach the main region; if the region is permanently lost (not just \
                 unreachable), run `z4t rescue takeover`";
            return Some(advice.to_owned());
        }
        let lost = lost.join(",");
        Some(format!(
            "shards have no majority without {lost}; if their data is permanently lost, run `z4t rescue \
             plan --lost {lost}`"
        ))
    }

    pub(super) fn damage_alerts(&self) -> Vec<Alert> {
        let (registry, host) = (self.registry(), &self.identity().host);
        let troubles = self.runner_metrics().troubles.lock().clone();
        // The registry has its own warning about a replica that has stopped.
        let is_told =
            |shard| registry.replica_on(shard, host).is_some_and(|replica| replica.stopped.is_some());
        let untold = troubles.iter().filter(|(shard, _)| !is_told(*shard)).take(TROUBLES_MAX);
        let untold = untold.map(|(shard, text)| format!("shard {shard} on host {host}: {text}"));

        let mut alerts = Condition::DamageFound.alerts(host, untold);
        alerts.extend(self.shared.cluster.iter().flat_map(|cluster| cluster.recovery_alerts()));
        alerts.extend(Condition::ShardsUnavailable.alerts(host, self.majority_advice()));
        alerts
    }
}
