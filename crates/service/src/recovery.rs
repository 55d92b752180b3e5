//! Recovery from disasters: scrub, rescue, backup and restore (ADR-0038).
//!
//! The host that the operator has reached tells the others what to do. It keeps nothing about that on its disk. If it
//! fails, the operator gives the same command again, to any host.
//!
//! # Not here
//! - The files of a backup: `z4-backup`. Repairs, which need no operator: `z4-multiraft`.

mod backup;
mod export_import;
pub(crate) mod fork;
mod jobs;
mod prepare;
mod rescue;
mod restore;
mod salvage;
mod settle;
mod setup;
mod survivor_reports;

use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::watch;
use z4_access::{Resource, Verb};
use z4_host::Error;
use z4_registry::{RecoveryCommand, RegistryCommand};
use z4_types::{CounterFloor, ErrorKind, Failure, HostId, ShardId, reason};

use crate::rpc::{Rpc, RpcMessage};
use crate::{CallContext, Service};

pub use backup::{Backup, BackupShard};
pub use export_import::ExportPage;
pub(crate) use jobs::Jobs;
pub use prepare::RestorePlan;
pub use rescue::{RescueOptions, RescuePlan, RescuePreview, ShardRescuePlan};
pub use restore::RestoreTarget;
pub use salvage::SalvageReport;
pub use setup::ImportedSetup;

/// How long a call waits for long work before it says that the work goes on.
const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(2);
/// How many scrubs and how many backups a host remembers.
const JOBS_MAX: usize = 4;

/// The calls for disasters. See [`CallContext::recovery`].
#[derive(Clone, Copy)]
pub struct RecoveryApi<'a>(CallContext<'a>);

/// Begins the scrub with this id unless it is known, and returns whether it has ended.
static SCRUB: Rpc<u64, bool> = Rpc::new("recovery.scrub", |context, id| {
    let mut scrubs = context.service.0.jobs.scrubs.lock();
    let known = scrubs.iter().find(|scrub| scrub.0 == id).map(|scrub| scrub.1.clone());
    let mut ended = known.unwrap_or_else(|| {
        let (handle, (end, ended)) = (context.service.handle().clone(), watch::channel(false));
        tokio::spawn(async move { end.send(handle.scrub().await.is_ok()) });
        if scrubs.len() == JOBS_MAX {
            scrubs.remove(0);
        }
        scrubs.push((id, ended.clone()));
        ended
    });
    Box::pin(async move {
        let waited = tokio::time::timeout(LONG_POLL_TIMEOUT, ended.wait_for(|ended| *ended)).await;
        waited.map_or(Ok(false), |ended| ended.map(|_| true).map_err(|_| Error::Stopping))
    })
});

pub(crate) fn offer(service: &Service) {
    SCRUB.offer(service);
    fork::UNMUTE.offer(service);
    prepare::IS_CLOSED.offer(service);
    survivor_reports::TESTIFY.offer(service);
    export_import::EXPORT.offer(service);
    export_import::EXPORT_READABLE.offer(service);
    for offer in [backup::offer, rescue::offer, restore::offer, salvage::offer, settle::offer] {
        offer(service);
    }
}

impl<'a> CallContext<'a> {
    /// Returns the calls for disasters.
    #[must_use]
    pub fn recovery(self) -> RecoveryApi<'a> {
        RecoveryApi(self)
    }
}

impl RecoveryApi<'_> {
    /// Lets all hosts read their data now. Returns for each whether it has finished. Repeat the call with the same `id`
    /// until all have.
    pub async fn scrub(self, id: u64) -> Result<Vec<(HostId, Result<bool, Failure>)>, Failure> {
        self.0.authorize(Verb::Operate, Resource::Cluster)?;
        Ok(self.everywhere(&SCRUB, id).await)
    }

    /// A backup contains all data and all users, so only admins may make or restore one. The same goes for rescues.
    fn require_admin(self) -> Result<(), Failure> {
        [Verb::ManageUsers, Verb::Operate]
            .into_iter()
            .try_for_each(|verb| self.0.authorize(verb, Resource::Cluster))
    }

    async fn record(self, command: RecoveryCommand) -> Result<(), Failure> {
        self.0.write(self.0.session.signed_handle().operate(RegistryCommand::Recovery(command))).await?;
        self.0.cluster().catch_up().await
    }

    /// Runs an RPC on all serving hosts. One that is frozen holds up the answer only for a few seconds.
    pub(crate) async fn everywhere<A: RpcMessage + Clone + Sync, R: RpcMessage>(
        self,
        rpc: &Rpc<A, R>,
        arguments: A,
    ) -> Vec<(HostId, Result<R, Failure>)> {
        let call = self.0.until(self.0.deadline.sooner(2 * LONG_POLL_TIMEOUT));

        // A standby whose link is cut must not hold up the main region.
        let (registry, silent) = (call.handle().registry(), call.handle().silent_hosts());
        let mut hosts = call.handle().serving_hosts();
        hosts.retain(|host| !(registry.is_standby(host) && silent.contains(host)));

        let asked: Vec<_> =
            hosts.iter().map(|host| call.on_host(host, ShardId(0), rpc, arguments.clone())).collect();
        let answers = join_all(asked).await;
        hosts.into_iter().zip(answers).collect()
    }

    fn next_floor(self) -> u64 {
        CounterFloor::floor_at(self.0.handle().wall(), self.0.handle().registry().policies.floor)
    }

    fn task_shards(self) -> Vec<ShardId> {
        self.0.handle().registry().task_shards().map(|shard| shard.id).collect()
    }
}

fn refusal(text: impl Into<String>) -> Failure {
    Failure::new(ErrorKind::Conflict, reason::RECOVERY_REFUSED, text)
}

fn too_slow(what: &str) -> Failure {
    Failure::new(ErrorKind::Unavailable, reason::NO_LEADER, format!("{what}; repeat the command"))
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    z4_host::run_blocking(work).await.unwrap_or(Err(Error::Stopping))
}
