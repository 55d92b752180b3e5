//! Fills shards with rows from outside: from a backup, or from a snapshot of etcd.
//!
//! Each shard gets a single empty replica. Its host collects the rows like a snapshot, and installs them at the end.
//! Then the replica takes over, and the coordinator gives it as many copies as this cluster wants.

use std::sync::Arc;

use bytes::Bytes;
use z4_host::{Error, Registry, ReplicaFault, RetryBackoff};
use z4_registry::{RecoveryCommand, ShardToRestore};
use z4_types::{BucketSet, CounterFloor, ErrorKind, Failure, Index, ShardKind};

use super::{RecoveryApi, blocking, refusal, too_slow};
use crate::rpc::{Rpc, RpcContext};
use crate::{KEY_STORE, Service};

/// What a restore fills. The bytes are the encoded registry of a backup.
#[derive(Debug, Clone, Copy)]
pub enum RestoreTarget<'a> {
    /// A new cluster.
    Cluster(&'a [u8]),
    /// A cluster that [`RecoveryApi::prepare_restore`] has closed. Its present data is deleted.
    ClosedCluster(&'a [u8]),
    /// The task shard with this name, which gets the rows of these buckets from any shards of the backup.
    Buckets(&'a [u8], &'a str, &'a BucketSet),
    /// The shard with this name, whose present data is deleted.
    Shard(&'a [u8], &'a str),
    /// The key-value store, which was never written to.
    Keys,
}

/// The floor, the replica, the number of the part, and its rows unless it marks the end.
type Part = (u64, u64, u32, Option<Bytes>);

/// Returns false if the replica does not exist yet.
static WRITE: Rpc<Part, bool> = Rpc::new("restore.write", |context, part| Box::pin(write(context, part)));

static START: Rpc<(u64, bool), ()> = Rpc::new("restore.start", |context, (floor, is_restore)| {
    Box::pin(context.local().look(move |driver| driver.start_loaded(CounterFloor { floor, is_restore })))
});

pub(super) fn offer(service: &Service) {
    WRITE.offer(service);
    START.offer(service);
}

async fn write(context: RpcContext<'_>, (floor, replica, part, rows): Part) -> Result<bool, Error> {
    let shard = context.shard;
    let handle = context.service.handle().clone();

    // The controller may not have created the new replica yet.
    if part == 0
        && !handle.replicas().await?.iter().any(|status| (status.shard, status.replica) == (shard, replica))
    {
        return Ok(false);
    }

    // Loads of earlier restores will never be finished.
    let load = {
        let mut loads = context.service.0.jobs.loads.lock();
        loads.retain(|(other, _), _| *other >= floor);
        Arc::clone(loads.entry((floor, shard)).or_default())
    };

    // This goes on if the caller hangs up. So a part counts either completely or not at all.
    let writing = tokio::spawn(async move {
        let mut load = load.lock().await;

        // This part is repeated, because our answer was lost.
        if part < load.parts {
            return Ok(true);
        }

        let mut loader = match load.loader.take() {
            Some(loader) if part == load.parts => loader,
            // With the floor as their index, the rows are newer than any that a client has seen.
            None if part == 0 => {
                let handle = handle.clone();
                blocking(move || handle.loader(shard, replica, Index(floor))).await?
            }
            _ => {
                return Err(Error::Peer(
                    ErrorKind::Conflict,
                    "a host has lost the data that was already uploaded; repeat the command".into(),
                ));
            }
        };

        // A part without rows is the last one.
        if let Some(rows) = rows {
            let push = move || {
                loader.push(&rows).map_err(ReplicaFault::from)?;
                Ok(loader)
            };
            load.loader = Some(blocking(push).await?);
        } else {
            let staged = blocking(move || Ok(loader.finish().map_err(ReplicaFault::from)?)).await?;
            handle.router().local.look(|driver| driver.load(staged)).await??;
        }
        load.parts += 1;
        Ok(true)
    });
    writing.await.unwrap_or(Err(Error::Stopping))
}

impl RecoveryApi<'_> {
    /// Empties or creates the shards. Returns the floor, which names the restore in the other calls.
    ///
    /// # Errors
    /// `Conflict` if that would delete data.
    pub async fn begin_restore(self, what: RestoreTarget<'_>) -> Result<u64, Failure> {
        self.require_admin()?;
        self.0.cluster().catch_up().await?;
        let own = self.0.settled_versions().await?;

        let read = |bytes| {
            Registry::decode(bytes)
                .map(Arc::new)
                .map_err(|why| refusal(format!("the registry of the backup cannot be read: {why}")))
        };
        let (source, only, registry) = match what {
            RestoreTarget::Cluster(bytes) | RestoreTarget::ClosedCluster(bytes) => {
                (read(bytes)?, None, bytes.to_vec())
            }
            RestoreTarget::Shard(bytes, name) | RestoreTarget::Buckets(bytes, name, _) => {
                (read(bytes)?, Some(name), Vec::new())
            }
            RestoreTarget::Keys => (Arc::clone(&own), Some(KEY_STORE), Vec::new()),
        };

        // The rows of a newer version may have a format that these hosts cannot read.
        if !own.upgrade.current.covers(&source.upgrade.current) {
            let needed = &source.upgrade.current;
            return Err(refusal(format!(
                "the backup has version {needed} (z4 {} or later), and this cluster has {}; start all its hosts, or upgrade it first",
                needed.release, own.upgrade.current
            )));
        }

        // Shard 0 is not replaced, because it lists the hosts of this cluster.
        let listing = if matches!(what, RestoreTarget::Buckets(..)) { &own } else { &source };
        let wanted = listing
            .shards
            .iter()
            .filter(|shard| shard.kind != ShardKind::REGISTRY && only.is_none_or(|name| shard.name == name));
        let shards: Vec<_> = wanted
            .map(|shard| ShardToRestore {
                kind: shard.kind,
                name: shard.name.clone(),
                placement: shard.rules().clone(),
            })
            .collect();

        if let Some(name) = only.filter(|_| shards.is_empty()) {
            return Err(refusal(format!("there is no shard {name:.100} to restore")));
        }

        // An interrupted restore may begin again, because the data that it finds is its own.
        match what {
            RestoreTarget::Cluster(_) | RestoreTarget::ClosedCluster(_) if own.recovery.is_restoring => {}
            _ if own.recovery.is_restoring => {
                return Err(refusal("the restore of the cluster has not finished; run it again first"));
            }
            RestoreTarget::ClosedCluster(_) if own.recovery.is_preparing => {}
            RestoreTarget::Cluster(_) | RestoreTarget::ClosedCluster(_) if self.has_data(&shards).await? => {
                return Err(refusal(
                    "this cluster has data; restore into a new cluster, or restore a single queue with --queue",
                ));
            }
            // An import keeps the revisions of its snapshot, and revisions must not go back.
            RestoreTarget::Keys if self.has_revisions().await? => {
                return Err(refusal("the key-value store has already been used; import into a new cluster"));
            }
            _ => {}
        }

        let check_buckets = || match what {
            RestoreTarget::Shard(_, name) => self.require_buckets(name, &source.buckets_of(name)),
            RestoreTarget::Buckets(_, name, buckets) => self.require_buckets(name, buckets),
            _ => Ok(()),
        };
        check_buckets()?;
        let floor = self.next_floor();
        self.record(RecoveryCommand::Restore { floor, shards, registry }).await?;

        // Only that command stops all moves, so one may have ended in between.
        check_buckets().map(|()| floor)
    }

    async fn has_data(self, replaced: &[ShardToRestore]) -> Result<bool, Failure> {
        let registry = self.0.handle().registry();
        let is_replaced = |name: &String| {
            registry.task_shards().any(|shard| shard.name == *name)
                || replaced.iter().any(|shard| shard.name == *name)
        };
        Ok(self.used_shards().await?.iter().any(is_replaced))
    }

    /// Checks that the task shard `name` holds only buckets whose rows are `coming`. The others would lose their
    /// queues.
    fn require_buckets(self, name: &str, coming: &BucketSet) -> Result<(), Failure> {
        if self.0.handle().registry().buckets_of(name).without(coming) == BucketSet::NONE {
            return Ok(());
        }
        Err(refusal(format!(
            "shard {name:.100} has taken over queues from another shard; repeat the command, with z4t \
             0.2.0 or later"
        )))
    }

    /// Adds rows to a shard, in the order of their keys. Parts count from 0, and the last one has no rows. A repeat
    /// changes nothing.
    pub async fn write_restore(
        self,
        floor: u64,
        shard: &str,
        part: u32,
        rows: Option<Bytes>,
    ) -> Result<(), Failure> {
        let (registry, mut pauses) = (self.of_restore(floor).await?, RetryBackoff::default());
        let waiting =
            registry.shard_named(shard).filter(|shard| registry.recovery.is_settling && shard.awaits_rows());
        let found = waiting
            .and_then(|shard| Some((shard.id, shard.replicas.iter().min_by_key(|replica| replica.id)?)));
        let (id, replica) =
            found.ok_or_else(|| refusal(format!("shard {shard:.100} is not expecting restored rows")))?;
        while !self.0.on_host(&replica.host, id, &WRITE, (floor, replica.id, part, rows.clone())).await? {
            self.0.pause(&mut pauses, too_slow("a host has not created its replica yet")).await?;
        }
        Ok(())
    }

    /// Starts the `shards` once their rows are installed. Revisions jump ahead unless `keeps_revisions` is set, as for
    /// `kv import`.
    ///
    /// # Errors
    /// `Unavailable` if the rows are still being installed at the deadline. Repeat the call then.
    pub async fn finish_restore(
        self,
        floor: u64,
        shards: &[String],
        keeps_revisions: bool,
    ) -> Result<(), Failure> {
        if !self.of_restore(floor).await?.recovery.is_settling {
            return Ok(());
        }
        self.start_loaded(shards, if keeps_revisions { 0 } else { floor }, true).await?;
        if let Some(shard) = self
            .0
            .handle()
            .registry()
            .task_shards()
            .find(|shard| shard.replicas.iter().all(|replica| replica.stopped.is_some()))
        {
            return Err(refusal(format!(
                "the rows are restored, but shard {} has stopped too; restore that shard next",
                shard.name
            )));
        }
        self.settle(floor).await
    }

    async fn of_restore(self, floor: u64) -> Result<Arc<Registry>, Failure> {
        self.require_admin()?;
        self.0.cluster().catch_up().await?;
        Some(self.0.handle().registry())
            .filter(|registry| registry.policies.floor == floor)
            .ok_or_else(|| refusal("another rescue or restore has started in the meantime; let it finish"))
    }

    pub(super) async fn start_loaded(
        self,
        shards: &[String],
        floor: u64,
        is_restore: bool,
    ) -> Result<(), Failure> {
        let mut pauses = RetryBackoff::default();
        loop {
            self.everywhere(&START, (floor, is_restore)).await;
            let registry = self.0.handle().registry();
            // Only a leader tells the registry about its members.
            if shards
                .iter()
                .filter_map(|name| registry.shard_named(name))
                .all(|shard| shard.replicas.iter().any(|replica| replica.observed.is_some()))
            {
                return Ok(());
            }
            self.0.pause(&mut pauses, too_slow("the rows are still being installed")).await?;
        }
    }
}
