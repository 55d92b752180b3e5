//! Starts the service of a host: offers its steps to the other hosts, and gives the leaders their jobs.

use std::time::Duration;

use tokio::sync::watch;
use z4_host::Handle;

use crate::service::Service;
use crate::{
    cluster, consumers, ids, leading, queues, quotas, recovery, schedules, step, storage, survey, tasks,
    users,
};

/// How often the background work of a secured host checks whether the host has stopped.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

impl Service {
    /// Starts the service. Every host with task shards needs one, even if it has no doors. When `stopping` becomes
    /// true, calls stop waiting. Must be called once for each host, in a tokio runtime.
    #[must_use]
    pub fn start(handle: Handle, stopping: watch::Receiver<bool>) -> Self {
        let service = Self::new(handle, stopping);
        for offer in [
            step::offer,
            tasks::offer,
            consumers::offer,
            queues::offer,
            schedules::offer,
            cluster::offer,
            recovery::offer,
            crate::cookies::offer,
        ] {
            offer(&service);
        }
        ids::QUEUE_OF.offer(&service);
        crate::upgrades::WORKING.offer(&service);
        quotas::REPORT.offer(&service);
        storage::REPORT.offer(&service);
        users::CONFIRM.offer(&service);
        leading::start(&service);
        survey::start(&service);
        if service.is_secured() {
            tokio::spawn(guard(service.clone()));
        }
        service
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
        () = storage::measure(&service) => {}
        () = storage::compare(&service) => {}
    }
}
