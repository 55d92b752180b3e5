//! Freezes a view of each shard on its leader, and gives out its rows part by part.
//!
//! A view stays valid if its host stops leading. It keeps old files on the disk, so it is dropped when nobody reads any
//! more. `backup_barrier.rs` in `z4-task-shard` says why the views of task shards fit together.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join_all, try_join_all};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use z4_host::{Error, Idempotency, Registry, ReplicaFault, RetryBackoff};
use z4_registry::RecoveryCommand;
use z4_tasks::command::Command;
use z4_types::{ErrorKind, Failure, HostId, Millis, ShardId, ShardKind};

use super::jobs::Views;
use super::{JOBS_MAX, RecoveryApi, blocking, refusal, too_slow};
use crate::Service;
use crate::refusals::has_moved;
use crate::rpc::{Proposal, Rpc, RpcContext};

/// The views of a backup are dropped if it has not read anything for so long.
const IDLE_MAX: Duration = Duration::from_secs(300);
/// After so many parts, all hosts hear that the backup goes on.
const KEEP_EVERY: u32 = 8;
/// How often a read that has not ended checks the health of its host.
const READ_CHECK: Duration = Duration::from_secs(3);

/// A backup that can be read now.
#[derive(Debug)]
pub struct Backup {
    /// Names it in the other calls.
    pub id: u64,
    /// It contains everything that was confirmed before this wall time.
    pub at: Millis,
    /// The shards, users and policies.
    pub registry: Arc<Registry>,
    /// All shards except the registry.
    pub shards: Vec<BackupShard>,
}

/// The view of one shard.
#[derive(Debug, Serialize, Deserialize)]
pub struct BackupShard {
    /// The shard.
    pub shard: ShardId,
    /// The host that has the view.
    pub host: HostId,
    /// About how large its rows are.
    pub bytes: u64,
}

static HOLD: Rpc<u64, ()> = Rpc::new("backup.hold", |context, id| {
    Box::pin(async move {
        context
            .read([], move |tasks| {
                tasks.shard.begin_hold(id, tasks.now.elapsed);
                Ok(())
            })
            .await
            .map(drop)
    })
});

static END_HOLD: Rpc<u64, bool> = Rpc::new("backup.end-hold", |context, id| {
    Box::pin(async move { Ok(context.read([], move |tasks| Ok(tasks.shard.end_hold(id))).await?.1) })
});

static FREEZE: Rpc<u64, BackupShard> = Rpc::new("backup.freeze", |context, id| Box::pin(freeze(context, id)));

static READ: Rpc<(u64, u32), (Bytes, bool)> = Rpc::new("backup.read", |context, (id, part)| {
    let reader = context
        .service
        .0
        .jobs
        .backups
        .lock()
        .get(&id)
        .and_then(|views| views.readers.get(&context.shard).cloned());
    let shard = context.shard;
    Box::pin(blocking(move || {
        let gone = || {
            Error::Peer(
                ErrorKind::Conflict,
                "a host restarted or timed out during the backup; start a new backup".into(),
            )
        };
        let (rows, is_last) =
            reader.ok_or_else(gone)?.lock().plain_rows(part).map_err(|error| match error.kind() {
                ErrorKind::Corrupt => Error::damaged(shard, &error.to_string()),
                _ => ReplicaFault::from(error).into(),
            })?;
        Ok((rows.into(), is_last))
    }))
});

/// The arguments are the backup, and whether it goes on.
static KEEP: Rpc<(u64, bool), ()> = Rpc::new("backup.keep", |context, (id, goes_on)| {
    let mut backups = context.service.0.jobs.backups.lock();
    if let Some(views) = backups.remove(&id).filter(|_| goes_on) {
        backups.insert(id, Views { used_at: Instant::now(), ..views });
    }
    Box::pin(async { Ok(()) })
});

pub(super) fn offer(service: &Service) {
    HOLD.offer(service);
    END_HOLD.offer(service);
    FREEZE.offer(service);
    READ.offer(service);
    KEEP.offer(service);
}

async fn freeze(context: RpcContext<'_>, id: u64) -> Result<BackupShard, Error> {
    let (shard, (take, taken)) = (context.shard, tokio::sync::oneshot::channel());
    // A majority confirms that this host has everything.
    context.local().read_view(context.claim, shard, None, |_, _| Ok(())).await?;
    context
        .local()
        .look_at(shard, move |driver| driver.export(shard, move |reader| drop(take.send(reader))))
        .await?;
    let reader = taken.await.map_err(|_| Error::NotLeader(shard))?;
    let (bytes, mut backups) = (reader.bytes_about(), context.service.0.jobs.backups.lock());
    let views = backups.entry(id).or_insert_with(|| {
        tokio::spawn(expire(context.service.clone(), id));
        Views { readers: BTreeMap::new(), used_at: Instant::now() }
    });
    views.readers.insert(shard, Arc::new(Mutex::new(reader)));
    if backups.len() > JOBS_MAX {
        let oldest = backups.values().map(|views| views.used_at).min();
        backups.retain(|_, views| Some(views.used_at) != oldest);
    }
    Ok(BackupShard { shard, host: context.service.handle().identity().host.clone(), bytes })
}

async fn expire(service: Service, id: u64) {
    let is_used =
        || service.0.jobs.backups.lock().get(&id).is_some_and(|views| views.used_at.elapsed() < IDLE_MAX);
    while is_used() && !service.is_stopping() {
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    service.0.jobs.backups.lock().remove(&id);
}

impl RecoveryApi<'_> {
    /// Freezes the state of all shards. Each needs a leader.
    pub async fn begin_backup(self) -> Result<Backup, Failure> {
        self.require_admin()?;
        // It would count as a backup of the original, and push the real ones out.
        self.0.service().require_original()?;
        self.0.audited("backup-begun", "read all data for a backup".into(), self.freeze_with_retries()).await
    }

    async fn freeze_with_retries(self) -> Result<Backup, Failure> {
        let (call, mut pauses) = (self.0, RetryBackoff::default());
        loop {
            let id = u64::from_le_bytes(crate::tokens::random());
            let frozen = self.freeze_all(id).await;
            if let Ok(Some(backup)) = frozen {
                return Ok(backup);
            }
            self.everywhere(&KEEP, (id, false)).await;
            // A shard that was deleted meanwhile is not in the next attempt.
            if !frozen.as_ref().is_err_and(has_moved) {
                frozen?;
            }
            call.pause(&mut pauses, too_slow("the shards keep changing their leaders")).await?;
        }
    }

    /// Returns None if the views may not fit together, or if the cluster is so new that it has no life yet.
    async fn freeze_all(self, id: u64) -> Result<Option<Backup>, Failure> {
        let call = self.0;
        let at = self.0.handle().wall();
        call.cluster().catch_up().await?;
        if call.handle().registry().life().is_none() {
            return Ok(None);
        }
        let state = &call.handle().registry().recovery;
        if state.is_settling || state.is_restoring {
            return Err(refusal("a rescue or restore has not finished; finish it first"));
        }

        let tasks = self.task_shards();
        let way = move |shard| call.route(shard, Idempotency::Reads);
        let hold =
            |shard| async move {
                call.run(way(shard), &HOLD, || id).await?;
                // This is applied after all steps that were accepted before the hold.
                call.propose(shard, Idempotency::Safe, Proposal::own(&Command::Advance { limit: 1 }), |_| {
                    Some(())
                })
                .await
            };
        let freeze = |shards: &[ShardId]| {
            try_join_all(Vec::from_iter(
                shards.iter().map(|shard| call.run(way(*shard), &FREEZE, move || id)),
            ))
        };

        // All task shards are held before any is frozen, so that nothing passes between them meanwhile. The holds are
        // ended even if freezing has failed.
        try_join_all(Vec::from_iter(tasks.iter().copied().map(hold))).await?;
        let frozen = freeze(&tasks).await;
        let lasted =
            join_all(Vec::from_iter(tasks.iter().map(|shard| call.run(way(*shard), &END_HOLD, || id)))).await;

        // If a hold has ended early, or a new shard had none, something may have passed after all.
        call.cluster().catch_up().await?;
        let registry = call.handle().registry();
        if !lasted.iter().all(|lasted| matches!(lasted, Ok(true)))
            || !registry.task_shards().map(|shard| shard.id).eq(tasks.iter().copied())
        {
            return Ok(None);
        }

        // The other kinds of shards do not depend on each other, and need no hold.
        let others = Vec::from_iter(
            registry
                .shards
                .iter()
                .filter(|shard| ![ShardKind::TASKS, ShardKind::REGISTRY].contains(&shard.kind))
                .map(|shard| shard.id),
        );
        let mut shards = frozen?;
        for some in others.chunks(64) {
            shards.extend(freeze(some).await?);
        }
        Ok(Some(Backup { id, at, registry, shards }))
    }

    /// Returns about a megabyte of rows, and whether these are the last ones. Parts count from 0.
    pub async fn read_backup(
        self,
        id: u64,
        shard: ShardId,
        host: &HostId,
        part: u32,
    ) -> Result<(Bytes, bool), Failure> {
        self.require_admin()?;
        if !self.0.handle().registry().hosts_with_data().any(|known| known.id == *host) {
            return Err(refusal("the host of this shard is not a member of the cluster; start a new backup"));
        }
        if part.is_multiple_of(KEEP_EVERY) {
            let session = self.0.session.clone();
            tokio::spawn(async move { session.call().recovery().everywhere(&KEEP, (id, true)).await });
        }

        // No other host has this view. A new backup gets its views from the new leaders.
        let reads_hang = async {
            loop {
                tokio::time::sleep(READ_CHECK).await;
                if let Some(impairment) =
                    self.0.handle().impaired_hosts().get(host).filter(|found| found.is_outlier)
                {
                    return refusal(format!("host {host} is impaired: {impairment}; start a new backup"));
                }
            }
        };
        tokio::select! {
            read = self.0.on_host(host, shard, &READ, (id, part)) => read,
            failure = reads_hang => Err(failure),
        }
    }

    /// Drops the views. If the backup is complete, `saved` is its time, which the metrics then show.
    pub async fn end_backup(self, id: u64, saved: Option<Millis>) -> Result<(), Failure> {
        self.require_admin()?;
        self.everywhere(&KEEP, (id, false)).await;
        match saved {
            Some(at) => self.record(RecoveryCommand::BackedUp { at: at.min(self.0.handle().wall()) }).await,
            None => Ok(()),
        }
    }
}
