//! What a host does for scrubs, rescues and restores. None of it needs a majority.

use z4_store::Loader;
use z4_types::{HostId, Index, ShardId};

use super::Handle;
use crate::{Error, Fenced};

/// How many damaged replicas the warnings name.
const TROUBLES_MAX: usize = 10;

impl Handle {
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

    /// Returns whether `host` runs with the data directory that the registry knows.
    pub async fn answers(&self, host: &HostId) -> bool {
        match self.cluster() {
            Ok(cluster) if *host != self.identity().host => cluster.answers(host).await,
            _ => *host == self.identity().host,
        }
    }

    /// Refuses these data directories from now on, also after a restart.
    ///
    /// # Errors
    /// `Storage`.
    pub async fn fence(&self, lost: Fenced) -> Result<(), Error> {
        match &self.shared.cluster {
            Some(cluster) if !lost.is_empty() => cluster.fence(lost).await,
            _ => Ok(()),
        }
    }

    /// Begins to collect rows for the empty replica `replica`, which will count as applied up to `index`. Blocks the
    /// thread.
    ///
    /// # Errors
    /// `Storage`.
    pub fn loader(&self, shard: ShardId, replica: u64, index: Index) -> Result<Loader, Error> {
        Ok(self
            .shared
            .opener
            .store
            .loader(shard, z4_multiraft::loaded_meta(replica, index))
            .map_err(crate::Fault::from)?)
    }

    /// Returns what to do if a shard has lost its majority.
    #[must_use]
    pub fn majority_advice(&self) -> Option<String> {
        let lost = self.overview().needed_hosts().join(",");
        (!lost.is_empty()).then(|| format!("shards have no majority without {lost}; if their data is gone for good, run `z4t rescue plan --lost {lost}`"))
    }

    pub(super) fn damage_warnings(&self) -> Vec<String> {
        let (registry, host) = (self.registry(), &self.identity().host);
        let troubles = self.runner_metrics().troubles.lock().clone();
        // The registry has its own warning about a replica that has stopped.
        let is_told =
            |shard| registry.replica_on(shard, host).is_some_and(|replica| replica.stopped.is_some());
        let untold = troubles.iter().filter(|(shard, _)| !is_told(*shard)).take(TROUBLES_MAX);
        untold
            .map(|(shard, text)| format!("shard {shard} on host {host}: {text}"))
            .chain(self.majority_advice())
            .collect()
    }
}
