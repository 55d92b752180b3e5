//! Creates and removes the replicas of this host.
//!
//! A new replica first gets its record, and is then opened. The controller only sees the record, so it does not ask
//! again if opening fails. This module remembers such replicas and tries again. The others start without them.
//!
//! A host that starts from an old copy of its files lacks the replicas that it got later. They may have voted and
//! confirmed entries, so they must not begin as if they were new. They recover their logs, as the copied replicas do.
//! The copied log stays set aside until they have done that, so a restart does not end their doubt.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::{Relaxed, Release};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::MutexGuard;
use tokio::sync::oneshot;
use z4_multiraft::{Replica, ReplicaFault};
use z4_registry::Registry;
use z4_store::ShardMeta;
use z4_types::{ErrorKind, ShardId};
use z4_wal::{SalvagedShardLog, ShardLog};

use super::Cluster;
use crate::boot::write_identity;
use crate::error::Error;
use crate::identity::HostIdentity;
use crate::machine::HostMachine;
use crate::records::{self, NewReplica, ReplicaRecord, ReplicaRecords};

const REGISTRY_RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Finds out which replicas were created before a copied host has started. Until then, all of them are in doubt. Ends
/// when this host's own registry has all of them.
pub(super) async fn catch_up_with_registry(this: Weak<Cluster>) {
    while let Some(cluster) = this.upgrade().filter(|cluster| !cluster.is_stopped()) {
        if let Ok(newest) = cluster.router.read_newest_registry().await {
            cluster.first_fresh_replica.fetch_min(newest.next_replica, Relaxed);
            if cluster.registry().sequence >= newest.sequence {
                return cluster.has_caught_up.store(true, Release);
            }
        }
        drop(cluster);
        tokio::time::sleep(REGISTRY_RETRY_PAUSE).await;
    }
}

impl Cluster {
    /// Creates the replicas with which this host joins a cluster: writes their records, then its new identity, and
    /// starts them. After an error none of them runs, and the call can be repeated.
    pub(super) async fn add_first_replicas(
        self: &Arc<Self>,
        mut replicas: Vec<NewReplica>,
        told: Option<Registry>,
        identity: HostIdentity,
    ) -> Result<(), Error> {
        let this = Arc::clone(self);
        let opened = blocking(move || {
            let shards: Vec<_> = replicas.iter().map(|new| new.shard).collect();
            this.change_records(|store, records| {
                replicas.retain(|new| records.get(&new.shard).is_none_or(|old| old.replica != new.replica));
                records::add(store, records, replicas, told.as_ref())
            })?;
            write_identity(&this.config, &*this.disk, &identity)
                .map_err(|error| Error::Storage(ErrorKind::Internal, error.to_string()))?;
            let (mut metas, records) = (this.opener.store.shards().map_err(storage)?, this.records());
            shards.into_iter().map(|shard| this.open(shard, records[&shard], metas.remove(&shard))).collect()
        });
        self.start(opened.await?).await
    }

    /// Records new replicas and starts them. Also tries again to start those that could not be opened before.
    pub(super) async fn add_replicas(self: &Arc<Self>, mut replicas: Vec<NewReplica>) -> Result<(), Error> {
        let this = Arc::clone(self);
        let opened = blocking(move || {
            // The first state of an earlier replica must be deleted before the shard gets another one.
            replicas.retain(|new| !this.unopened().contains(&new.shard));
            if !replicas.is_empty() {
                let shards: Vec<_> = replicas.iter().map(|new| new.shard).collect();
                this.change_records(|store, records| {
                    replicas
                        .retain(|new| records.get(&new.shard).is_none_or(|old| old.replica != new.replica));
                    records::add(store, records, replicas, None)
                })?;
                this.unopened().extend(shards);
            }
            this.open_unopened()
        });
        self.start(opened.await?).await
    }

    /// Removes the records of the replicas of `shards`, and then their data.
    pub(super) async fn remove_replicas(self: &Arc<Self>, shards: Vec<ShardId>) {
        let this = Arc::clone(self);
        let remove = move || {
            this.change_records(|store, records| records::remove(store, records, &shards)).map(|()| shards)
        };
        match blocking(remove).await {
            Ok(shards) => self.runner.look(move |driver| {
                for shard in shards {
                    tracing::info!(%shard, "a replica was removed from this host");
                    driver.remove(shard);
                }
            }),
            Err(error) => tracing::warn!(%error, "replicas cannot be removed; will retry"),
        }
    }

    pub(super) fn unopened(&self) -> MutexGuard<'_, BTreeSet<ShardId>> {
        self.unopened.lock()
    }

    /// Returns those of the waiting replicas that can be opened now. Blocks the thread.
    fn open_unopened(&self) -> Result<Vec<Opened>, Error> {
        let (mut metas, records) = (self.opener.store.shards().map_err(storage)?, self.records());
        let (mut waiting, mut opened) = (self.unopened().clone(), Vec::new());
        waiting.retain(|&shard| {
            let done = if records[&shard].replica == 0 {
                // It was removed before the driver got it, so nobody else deletes its first state.
                self.opener.store.delete_shard(shard).map_err(storage)
            } else {
                self.open(shard, records[&shard], metas.remove(&shard)).map(|replica| opened.push(replica))
            };
            if let Err(error) = &done {
                tracing::warn!(%shard, %error, "a new replica cannot be opened; will retry");
            }
            done.is_err()
        });
        *self.unopened() = waiting;
        Ok(opened)
    }

    fn open(&self, shard: ShardId, record: ReplicaRecord, meta: Option<ShardMeta>) -> Result<Opened, Error> {
        let may_have_run = record.replica < self.first_fresh_replica.load(Relaxed);
        // As with a copied log, only the other replicas can tell whether anything is missing.
        let remains = may_have_run.then(|| SalvagedShardLog { has_end: true, ..SalvagedShardLog::default() });
        let log = (ShardLog::default(), remains);
        let opened = self.opener.open(shard, record, &meta.unwrap_or_default(), log);
        Ok((shard, opened.map_err(storage)?.0))
    }

    async fn start(&self, opened: Vec<Opened>) -> Result<(), Error> {
        let (reply, done) = oneshot::channel();
        self.runner.look(move |driver| {
            for (shard, replica) in opened {
                if driver.members(shard).is_none() {
                    tracing::info!(%shard, "this host now has a replica of the shard");
                    driver.add(replica);
                }
            }
            let _ = reply.send(());
        });
        done.await.map_err(|_| Error::Stopping)
    }

    /// Changes the records of replicas, first on disk and then in memory. Blocks the thread.
    pub(super) fn change_records(
        &self,
        change: impl FnOnce(&z4_store::Store, &mut ReplicaRecords) -> Result<(), z4_store::Error>,
    ) -> Result<(), Error> {
        let _turn = self.changing_records.lock();
        let mut records = self.records();
        change(&self.opener.store, &mut records).map_err(storage)?;
        *self.records.write() = records;
        Ok(())
    }
}

type Opened = (ShardId, Replica<HostMachine>);

fn storage(error: impl Into<ReplicaFault>) -> Error {
    let ReplicaFault { kind, what } = error.into();
    Error::Storage(kind, what)
}

pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    crate::blocking::run_blocking(work).await.unwrap_or(Err(Error::Stopping))
}
