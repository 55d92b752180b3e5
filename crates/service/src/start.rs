//! Starts the service of a host: offers its RPCs to the other hosts, and gives the leaders their jobs.

use std::time::Duration;

use tokio::sync::watch;
use z4_host::HostHandle;

use crate::service::Service;
use crate::{
    cluster, consumers, ids, leader_jobs, queues, quotas, recovery, rpc, schedules, storage, survey, tasks,
    users,
};

/// How often the background work of a secured host checks whether the host has stopped.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A new cluster needs a fraction of this to agree on its version.
const FOUNDING_WAIT: Duration = Duration::from_secs(3);
const FOUNDING_POLL: Duration = Duration::from_millis(2);

impl Service {
    /// Starts the service. Every host with task shards needs one, even if it has no doors. When `stopping` becomes
    /// true, calls stop waiting. Must be called once for each host, in a tokio runtime.
    #[must_use]
    pub fn start(handle: HostHandle, stopping: watch::Receiver<bool>) -> Self {
        let service = Self::new(handle, stopping);
        for offer in [
            rpc::offer,
            tasks::offer,
            consumers::offer,
            queues::offer,
            schedules::offer,
            cluster::offer,
            recovery::offer,
            crate::batches::offer,
            crate::cookies::offer,
        ] {
            offer(&service);
        }
        ids::QUEUE_OF.offer(&service);
        crate::upgrades::WORKING.offer(&service);
        quotas::REPORT.offer(&service);
        storage::REPORT.offer(&service);
        users::CONFIRM.offer(&service);
        leader_jobs::start(&service);
        survey::start(&service);
        crate::bugs::start(&service);
        if service.is_secured() {
            tokio::spawn(guard(service.clone()));
        }
        service
    }

    /// Waits until a cluster that has just been formed has its version, and the shards that this host leads know it.
    /// Tasks that end before that are not kept. Gives up after a few seconds.
    pub async fn until_founded(&self) {
        let handle = self.handle();
        let founded = async {
            while handle.registry().is_new() {
                tokio::time::sleep(FOUNDING_POLL).await;
            }
            let shards = Vec::from_iter(handle.registry().task_shards().map(|shard| shard.id));
            for shard in shards {
                let may_lead = || handle.leads(shard) || handle.leader(shard).is_none();
                while may_lead() && leader_jobs::tell_policies(self, shard).await.is_err() {
                    tokio::time::sleep(FOUNDING_POLL).await;
                }
            }
        };
        let _ = tokio::time::timeout(FOUNDING_WAIT, founded).await;
    }
}

/// Follows the users and their quotas until the host stops.
async fn guard(service: Service) {
    let stopped = async {
        while !service.handle().is_stopping() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        () = stopped => {}
        () = users::follow(&service) => {}
        () = quotas::keep(&service) => {}
        () = crate::sealing::keep(&service) => {}
        () = storage::measure(&service) => {}
        () = storage::compare(&service) => {}
    }
}
