//! Work that runs in the background as long as this host leads a shard.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};
use z4_registry::Registry;
use z4_types::{ShardId, ShardKind, Term};

use super::HostHandle;

/// How often we check which shards this host leads, and whether the registry has changed.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What a job of [`HostHandle::while_leading`] gets.
#[derive(Debug)]
pub struct LeaderContext {
    /// The shard that this host leads.
    pub shard: ShardId,
    registries: watch::Receiver<Arc<Registry>>,
}

impl LeaderContext {
    /// Waits until the registry has changed since the job began, or since the last call.
    pub async fn registry_changed(&mut self) {
        if self.registries.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

impl HostHandle {
    /// Runs `job` for each shard of `kind` that this host leads, until the host stops. Must be called in a tokio
    /// runtime.
    ///
    /// A job begins within a tenth of a second after the election, and is dropped as soon after the leadership has
    /// ended. So for a moment it can run on two hosts. If it returns, it is started again.
    pub fn while_leading<Job: Future<Output = ()> + Send + 'static>(
        &self,
        kind: ShardKind,
        job: impl Fn(LeaderContext) -> Job + Send + 'static,
    ) {
        let (handle, registries) = (self.clone(), watch::Sender::new(Arc::new(Registry::unknown())));
        tokio::spawn(async move {
            let (mut jobs, mut shards) = (JoinSet::new(), Vec::new());
            let mut running = BTreeMap::<(ShardId, Option<Term>), AbortHandle>::new();
            while !handle.is_stopping() {
                let registry = handle.registry();
                if !Arc::ptr_eq(&registry, &registries.borrow()) {
                    shards = registry
                        .shards
                        .iter()
                        .filter(|shard| shard.kind == kind)
                        .map(|shard| shard.id)
                        .collect();
                    registries.send_replace(registry);
                }
                let mut before = std::mem::take(&mut running);
                for &shard in shards.iter().filter(|shard| handle.leads(**shard)) {
                    let led = (shard, handle.term(shard));
                    let start =
                        || jobs.spawn(job(LeaderContext { shard, registries: registries.subscribe() }));
                    running.insert(
                        led,
                        before.remove(&led).filter(|job| !job.is_finished()).unwrap_or_else(start),
                    );
                }
                before.values().for_each(AbortHandle::abort);
                while jobs.try_join_next().is_some() {}
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        });
    }
}
