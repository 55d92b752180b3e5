//! Background jobs that run as long as this host does, or as long as it leads a shard.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};
use z4_registry::Registry;
use z4_types::{ShardId, ShardKind, Term};

use super::HostHandle;
use crate::supervisor::{JobMonitor, JobResult, JobSpec, Supervisor};

/// How often we check which shards this host leads, and whether the registry has changed.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How often a job checks whether the host is stopping.
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// What a job of [`HostHandle::while_leading`] gets.
#[derive(Debug)]
pub struct LeaderContext {
    /// The shard that this host leads.
    pub shard: ShardId,
    /// Takes the reports of the job.
    pub monitor: JobMonitor,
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
    /// Returns the supervisor of this host's background jobs.
    #[must_use]
    pub fn supervisor(&self) -> &Supervisor {
        &self.router().supervisor
    }

    /// Runs a supervised job until it is finished or the host stops. Each start gets a clone of `state`. Must be called
    /// in a tokio runtime.
    pub fn spawn_job<State, Run>(
        &self,
        spec: JobSpec,
        state: &State,
        job: impl Fn(State, JobMonitor) -> Run + Send + 'static,
    ) where
        State: Clone + Send + 'static,
        Run: Future<Output: JobResult> + Send + 'static,
    {
        let state = state.clone();
        let supervised = self.supervisor().run(spec, move |monitor| job(state.clone(), monitor));
        tokio::spawn(self.clone().until_stopping(supervised));
    }

    /// Runs a supervised job for each shard of `kind` that this host leads, until the host stops. Must be called in a
    /// tokio runtime.
    ///
    /// A job begins within a tenth of a second after the election, and is dropped as soon after the leadership has
    /// ended. So for a moment it can run on two hosts. If it finishes, it is started again only in the next term.
    pub fn while_leading<Run: Future<Output: JobResult> + Send + 'static>(
        &self,
        kind: ShardKind,
        spec: JobSpec,
        job: impl Fn(LeaderContext) -> Run + Clone + Send + Sync + 'static,
    ) {
        let supervisor = self.supervisor().clone();
        let start: StartLeaderJob = Arc::new(move |shard, registries| {
            let job = job.clone();
            supervisor.run(spec.clone().shard(shard), move |monitor| {
                job(LeaderContext { shard, monitor, registries: registries.clone() })
            })
        });
        self.spawn_job(JobSpec::new("leadership"), self, move |handle, _| {
            handle.follow_leadership(kind, Arc::clone(&start))
        });
    }

    async fn until_stopping(self, mut job: BoxFuture<'static, ()>) {
        while !self.is_stopping() && tokio::time::timeout(STOP_POLL_INTERVAL, &mut job).await.is_err() {}
    }

    async fn follow_leadership(self, kind: ShardKind, start: StartLeaderJob) {
        let registries = watch::Sender::new(Arc::new(Registry::unknown()));
        let mut shards = Vec::new();
        let mut jobs = JoinSet::new();
        let mut running = BTreeMap::<(ShardId, Option<Term>), AbortHandle>::new();
        while !self.is_stopping() {
            let registry = self.registry();
            if !Arc::ptr_eq(&registry, &registries.borrow()) {
                shards =
                    registry.shards.iter().filter(|shard| shard.kind == kind).map(|shard| shard.id).collect();
                registries.send_replace(registry);
            }

            let mut before = std::mem::take(&mut running);
            for &shard in shards.iter().filter(|shard| self.leads(**shard)) {
                let led = (shard, self.term(shard));
                let job =
                    before.remove(&led).unwrap_or_else(|| jobs.spawn(start(shard, registries.subscribe())));
                running.insert(led, job);
            }
            before.values().for_each(AbortHandle::abort);

            while jobs.try_join_next().is_some() {}
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

type StartLeaderJob =
    Arc<dyn Fn(ShardId, watch::Receiver<Arc<Registry>>) -> BoxFuture<'static, ()> + Send + Sync>;
