//! Starts the service of a host: offers its steps to the other hosts, and gives the leaders their jobs.

use tokio::sync::watch;
use z4_host::Handle;

use crate::access::{AllowAll, Policy};
use crate::service::Service;
use crate::{cluster, consumers, leading, queues, schedules, step, tasks};

impl Service {
    /// Starts the service, with the policy that allows everything. Every host with task shards needs one, even if it has no
    /// doors. When `stopping` becomes true, calls stop waiting. Must be called once for each host, in a tokio runtime.
    #[must_use]
    pub fn start(handle: Handle, stopping: watch::Receiver<bool>) -> Self {
        Self::with_policy(handle, stopping, AllowAll)
    }

    /// Does the same as [`Service::start`] with another policy.
    #[must_use]
    pub fn with_policy(handle: Handle, stopping: watch::Receiver<bool>, policy: impl Policy) -> Self {
        let service = Self::new(handle, stopping, Box::new(policy));
        for offer in
            [step::offer, tasks::offer, consumers::offer, queues::offer, schedules::offer, cluster::offer]
        {
            offer(&service);
        }
        leading::start(&service);
        service
    }
}
